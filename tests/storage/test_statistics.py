"""Environment statistics from `streamlog.storage.statistics`."""

import os

from streamlog.storage.env import Environment
from streamlog.storage.statistics import OldReader
from tests.storage.builders import OwnedLog


def test_stats_reflect_the_stored_data(environment: Environment) -> None:
    empty = environment.stats()
    assert (empty.entries, empty.live_bytes, empty.snapshots, empty.reader_slots) == (0, 0, 0, 0)
    OwnedLog(environment).append((b"k", b"v" * 10_000, 1))
    stats = environment.stats()
    assert stats.entries == 2
    assert 12_000 < stats.live_bytes < stats.file_bytes <= stats.map_bytes


def test_stats_report_the_age_of_the_oldest_reader(environment: Environment) -> None:
    owned = OwnedLog(environment)
    owned.append((b"k", b"v", 1))
    with environment.snapshot():
        for _ in range(3):
            owned.append((b"k", b"v", 1))
        with environment.snapshot():
            stats = environment.stats()
    assert (stats.snapshots, stats.reader_slots, stats.oldest_reader_transactions) == (2, 2, 3)
    assert environment.stats().oldest_reader_transactions == 0


def test_oldest_reader_is_identified(environment: Environment) -> None:
    owned = OwnedLog(environment)
    owned.append((b"k", b"v", 1))
    with environment.snapshot() as snapshot:
        assert environment.oldest_reader() is None, "it shows the newest commit"
        owned.append((b"k", b"v", 1))
        with environment.snapshot():
            owned.append((b"k", b"v", 1))
            assert environment.oldest_reader() == OldReader(os.getpid(), snapshot.transaction.id(), 2)
    assert environment.oldest_reader() is None
