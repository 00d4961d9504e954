"""Retention, compaction and expiry in programs that exit before the background cleaner runs."""

import random
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

import streamlog
from streamlog import Cluster
from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.opening import open_for_command
from streamlog.cluster import closing_cleanup
from streamlog.cluster.closing_cleanup import ClosingCleanup
from streamlog.runtime.clock import SystemClock
from streamlog.storage import cleaner, log

MINUTE, DAY = 60_000, 86_400_000


class Cron:
    """Runs short programs on one directory, with a wall clock that jumps between them."""

    def __init__(self, path: Path) -> None:
        self.path, self.skipped_ms = path, 0

    @contextmanager
    def run(self, after_ms: int = 11 * MINUTE, **options: Any) -> Iterator[Cluster]:
        self.skipped_ms += after_ms
        with streamlog.open(self.path, sync="off", **options) as cluster:
            yield cluster

    def idle_run(self, after_ms: int = 11 * MINUTE, **options: Any) -> None:
        with self.run(after_ms, **options):
            pass

    def command(self, after_ms: int = 11 * MINUTE) -> None:
        self.skipped_ms += after_ms
        open_for_command(self.path).close()

    def counts(self) -> list[int]:
        with streamlog.open(self.path, mode="r") as cluster:
            return [len(partition.read(max_records=100_000)) for partition in cluster.topic("t")]


@pytest.fixture
def cron(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Cron:
    cron, wall_ns = Cron(tmp_path), SystemClock.wall_ns
    monkeypatch.setattr(SystemClock, "wall_ns", lambda _: wall_ns() + cron.skipped_ms * 1_000_000)
    monkeypatch.setattr(SystemClock, "wall_ms", lambda clock: clock.wall_ns() // 1_000_000)
    monkeypatch.setattr(closing_cleanup, "JOB_MS", 60_000)  # a busy machine must not run out of time
    return cron


def fill(cluster: Cluster, batches: int = 3, **options: Any) -> None:
    """Create a topic whose partitions have old batches with the same key."""
    cluster.create_topic("t", partitions=2, **options)
    with cluster.producer() as producer:
        for number in range(2 * batches):
            producer.send("t", b"old", key=b"k", partition=number % 2, timestamp=1).result()


@pytest.mark.parametrize("options", [{}, {"shared": True}, {"brokers": 2, "default_replication_factor": 2}])
def test_retention_is_due_by_the_stored_time(cron: Cron, options: dict) -> None:
    with cron.run(**options) as cluster:
        fill(cluster, retention_ms=DAY)
    for _ in range(2):
        cron.idle_run(2 * MINUTE, **options)
    assert cron.counts() == [3, 3]
    cron.idle_run(2 * MINUTE, **options)
    assert cron.counts() == [0, 0]


def test_time_of_a_run_is_stored(cron: Cron) -> None:
    cron.idle_run()
    cron.idle_run()
    with cron.run(MINUTE) as cluster:
        fill(cluster, retention_ms=DAY)
    assert cron.counts() == [3, 3]
    cron.idle_run(-DAY)  # a clock that was set back must not postpone it by a day
    assert cron.counts() == [0, 0]


@pytest.mark.parametrize(
    ("cluster_options", "topic_options", "left"),
    [
        ({}, {}, 3),
        ({}, {"retention_bytes": 1_000_000}, 3),
        ({}, {"cleanup_policy": "compact,delete"}, 2),
        ({"log_cleaner_enable": False}, {"cleanup_policy": "compact"}, 3),
        ({"log_retention_ms": DAY}, {"retention_ms": -1}, 3),
        ({"log_retention_ms": 7 * DAY}, {}, 0),
        ({"log_retention_ms": DAY}, {"cleanup_policy": "compact"}, 2),
    ],
)
def test_only_a_retention_that_was_set_applies(
    cron: Cron, cluster_options: dict, topic_options: dict, left: int
) -> None:
    with cron.run(**cluster_options) as cluster:
        fill(cluster, **topic_options)
    cron.command()
    assert cron.counts() == [left, left]


def test_retention_of_alter_config_applies(cron: Cron) -> None:
    with cron.run() as cluster:
        fill(cluster)
        cluster.alter_config({"log.retention.ms": DAY})
    cron.idle_run()
    assert cron.counts() == [0, 0]


def test_directory_of_an_earlier_release_waits_for_a_program(
    cron: Cron, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(ClosingCleanup, "enable", lambda _: None)
        with cron.run() as cluster:
            fill(cluster, retention_ms=DAY)
    cron.command()
    cron.command()
    cron.idle_run()
    assert cron.counts() == [3, 3]
    cron.command()
    assert cron.counts() == [0, 0]


def test_directory_that_only_commands_use_is_cleaned(cron: Cron) -> None:
    with open_for_command(cron.path) as cluster:
        fill(cluster, retention_ms=DAY)
    cron.command()
    assert cron.counts() == [0, 0]


def test_cleaning_at_exit_needs_no_new_thread(cron: Cron, monkeypatch: pytest.MonkeyPatch) -> None:
    def start(_: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    with cron.run() as cluster:
        fill(cluster, retention_ms=DAY)
    with monkeypatch.context() as patch, cron.run():
        patch.setattr(threading.Thread, "start", start)
    with streamlog.open(cron.path, mode="r") as reader:
        assert [partition.size_bytes for partition in reader.topic("t")] == [0, 0]


def test_transactional_ids_expire(cron: Cron) -> None:
    def known_ids() -> list[str]:
        with cron.run(0) as cluster:
            coordinators = brokers_of(cluster).broker.coordinators
            coordinators.load_unfinished()
            return [hosted.name for hosted in coordinators.transactions.all() if hosted.machine.state]

    with cron.run() as cluster, cluster.producer(transactional_id="job") as producer:
        cluster.create_topic("t", partitions=2)
        with producer.transaction():
            producer.send("t", b"value")
    cron.idle_run(6 * DAY)
    assert known_ids() == ["job"]
    cron.idle_run(2 * DAY)
    assert known_ids() == []


def test_backlog_of_retention_takes_several_runs(cron: Cron, monkeypatch: pytest.MonkeyPatch) -> None:
    with cron.run() as cluster:
        fill(cluster, batches=1500, retention_ms=DAY)
    monkeypatch.setattr(closing_cleanup, "JOB_MS", 0)
    cron.idle_run()
    assert cron.counts() == [1500 - 1024, 1500]
    cron.idle_run(0)
    assert cron.counts() == [1500 - 1024, 1500 - 1024]
    monkeypatch.setattr(closing_cleanup, "JOB_MS", 60_000)
    cron.idle_run(0)
    assert cron.counts() == [0, 0]


def write_transactions(cluster: Cluster, chance: random.Random) -> None:
    """Interleave the committed and aborted transactions of two producers, with some tombstones."""
    with cluster.producer(transactional_id="a") as first, cluster.producer(transactional_id="b") as second:
        for number in range(8):
            with first.transaction() as outer, second.transaction() as inner:
                for producer in chance.choices([first, second], k=8):
                    key, value = b"%d" % chance.randrange(12), chance.choice([None, b"%d" % number, b"x"])
                    producer.send("t", value, key=key).result()
                for transaction in (outer, inner):
                    if chance.random() < 0.3:
                        transaction.abort()


def committed_records(cluster: Cluster) -> list[streamlog.Record]:
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
        consumer.assign([("t", 0), ("t", 1)])
        return list(consumer)


def transactions_without_marker(cluster: Cluster) -> set[tuple[int, int]]:
    broker, unfinished = brokers_of(cluster).broker, set()
    with broker.environment.snapshot() as snapshot:
        for number in range(2):
            for stored in log.iterate_headers(snapshot, broker.partition("t", number).log_id, 0):
                if stored.header.record_count:
                    change = unfinished.discard if stored.header.is_control else unfinished.add
                    change((number, stored.header.producer_id))
    return unfinished


def table(records: list[streamlog.Record]) -> dict:
    return {key: value for key, value in {record.key: record.value for record in records}.items() if value}


@pytest.mark.parametrize("seed", range(2))
def test_compaction_resumes_after_every_batch_without_changing_the_table(
    cron: Cron, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    options = {"cleanup_policy": "compact", "delete_retention_ms": 0, "min_cleanable_dirty_ratio": 0}
    with cron.run(transaction_state_log_num_partitions=1) as cluster:
        cluster.create_topic("t", partitions=2, **options)
        write_transactions(cluster, random.Random(seed))
        before = committed_records(cluster)
    due_compaction, works = closing_cleanup.due_compaction, []

    def in_small_slices(*arguments: Any, **keywords: Any) -> cleaner.CompactionWork | None:
        work = due_compaction(*arguments, **keywords)
        works.append(work)
        return work and msgspec.structs.replace(work, slice_bytes_max=1)

    monkeypatch.setattr(closing_cleanup, "due_compaction", in_small_slices)
    monkeypatch.setattr(closing_cleanup, "JOB_MS", 0)
    monkeypatch.setattr(cleaner, "SAMPLE_BATCHES_MAX", 20)
    with cron.run() as cluster:
        brokers = brokers_of(cluster)
        while works[-8:] != [None] * 8:
            assert len(works) < 2000, "compaction makes no progress"
            ClosingCleanup(brokers).run()  # as if it were closed and opened again
            cron.skipped_ms += MINUTE
            assert table(committed_records(cluster)) == table(before)
            assert transactions_without_marker(cluster) == set()
        after = committed_records(cluster)
    assert any(work and work.paused and work.paused.producer_ids for work in works)
    assert len(after) <= len(table(before)) + 2 < len(before)  # the newest batches are never compacted
    with streamlog.open(cron.path, mode="r") as reader:
        assert not reader.verify().problems
