"""Four processes increment counters and make transfers, while they are killed and their brokers fail.

Every key's history must be 1, 2, 3 and so on. It must have every append that returned, and none that conflicted.
The ledger's total never changes, no balance is negative, and every confirmed transfer is stored once.
"""

import itertools
import os
import random
import sys
import time
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import VersionConflictError
from streamlog.testing.fuzz.transfers import Ledger
from tests.acceptance.crashing_processes import notes_of, open_notes, run_and_kill, start_failing_brokers

KEYS = [f"counter-{number}" for number in range(6)]


def open_counters(cluster, **options):
    return cluster.event_store("counters", key="str", value="json", partitions=2, **options)


def increment_for_ever(folder, name, brokers):
    notes = open_notes(folder, name)
    cluster = streamlog.open(Path(folder, "data"), shared=True, brokers=brokers)
    store = open_counters(cluster, replication_factor=brokers)
    ledger = Ledger(cluster, replication_factor=brokers)
    if brokers > 1:
        start_failing_brokers(cluster, notes)
    for number in itertools.count():
        key = random.choice(KEYS)
        attempt = f"{name}.{number}"
        last = store.last(key)
        count, expected = (0, 0) if last is None else (last.value[0], last.offset + 1)
        try:
            store.append(key, [[count + 1, attempt]], expected=expected)
        except VersionConflictError:
            os.write(notes, f"conflict {attempt}\n".encode())
        else:
            os.write(notes, f"returned {attempt}\n".encode())
            assert store.read(key, after=expected)[0].value[1] == attempt
        result = "paid" if ledger.transfer(random, attempt) else "unpaid"
        os.write(notes, f"{result} {attempt}\n".encode())
        time.sleep(0.002)


@pytest.mark.storm
@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("kills", [6, pytest.param(100, marks=pytest.mark.long)])
def test_counters_and_transfers_are_stored_once(tmp_path, brokers, kills):
    def check(reader):
        assert set(notes_of(tmp_path, "returned")) <= stored_attempts(reader)

    killed_owners = run_and_kill("tests.acceptance.test_event_store", tmp_path, [str(brokers)], kills, check)
    returned = set(notes_of(tmp_path, "returned"))
    conflicts = set(notes_of(tmp_path, "conflict"))
    paid = notes_of(tmp_path, "paid")
    unpaid = notes_of(tmp_path, "unpaid")
    for mode in ("r", "rw"):
        with streamlog.open(tmp_path / "data", mode=mode) as cluster:
            stored = stored_attempts(cluster)
            assert returned <= stored
            assert not conflicts & stored
            Ledger(cluster).verify(dict.fromkeys(paid, True) | dict.fromkeys(unpaid, False))
    with streamlog.open(tmp_path / "data", mode="r") as reader:
        assert reader.verify().problems == []
    crashes = len(notes_of(tmp_path, "crashed"))
    print(
        f"{len(returned)} appends, {len(conflicts)} conflicts, {killed_owners} owners killed, {crashes} crashes"
    )
    print(f"{len(paid)} transfers, {len(unpaid)} conflicts")
    assert paid and unpaid
    assert killed_owners and conflicts and (crashes or brokers == 1)


def stored_attempts(cluster):
    store = open_counters(cluster)
    attempts = set()
    for key in KEYS:
        history = store.read(key)
        assert [event.value[0] for event in history] == list(range(1, len(history) + 1)), key
        attempts.update(event.value[1] for event in history)
    return attempts


if __name__ == "__main__":
    increment_for_ever(sys.argv[1], sys.argv[2], int(sys.argv[3]))
