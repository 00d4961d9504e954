"""Four processes increment counters and make transfers, while they are killed and their brokers fail.

Every key's history must be 1, 2, 3 and so on. It must have every append that returned, and none that conflicted.
The ledger's total never changes, no balance is negative, and every confirmed transfer is stored once.
"""

from __future__ import annotations

import itertools
import os
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import StreamlogError, VersionConflictError
from streamlog.testing.fuzz.transfers import Ledger
from tests.support.waiting import until

KEYS = [f"counter-{number}" for number in range(6)]
PROCESSES = 4
SECONDS_MAX = 60
ROOT = Path(__file__).resolve().parents[2]


def open_counters(cluster, **options):
    return cluster.event_store("counters", key="str", value="json", partitions=2, **options)


def increment_for_ever(folder, name, brokers):
    notes = os.open(Path(folder, f"{name}.notes"), os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    cluster = streamlog.open(Path(folder, "data"), shared=True, brokers=brokers)
    store = open_counters(cluster, replication_factor=brokers)
    ledger = Ledger(cluster, replication_factor=brokers)
    if brokers > 1:
        threading.Thread(target=fail_brokers, args=(cluster, notes), daemon=True).start()
    for number in itertools.count():
        key, attempt = random.choice(KEYS), f"{name}.{number}"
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


def fail_brokers(cluster, notes):
    while True:
        time.sleep(random.uniform(0.05, 0.3))
        with suppress(StreamlogError):  # this process is not the owner
            broker = random.choice(cluster.brokers)
            broker.crash()
            os.write(notes, f"crashed {broker.id}\n".encode())
            time.sleep(random.uniform(0, 0.2))
            broker.start()


def notes_of(folder, kind, name="*"):
    lines = (line for path in folder.glob(f"{name}.notes") for line in path.read_text().split("\n")[:-1])
    return [line.split()[1] for line in lines if line.startswith(kind)]


@pytest.mark.storm
@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("kills", [6, pytest.param(100, marks=pytest.mark.long)])
def test_counters_and_transfers_are_stored_once(tmp_path, brokers, kills):
    rng, names, running, killed = random.Random(1), itertools.count(), {}, Counter()

    def start():
        name = f"process-{next(names)}"
        command = [sys.executable, "-m", "tests.acceptance.test_event_store", tmp_path, name, str(brokers)]
        running[name] = subprocess.Popen(command, cwd=ROOT)

    def progress():
        assert [name for name, process in running.items() if process.poll() is not None] == [], "it failed"
        return [len(notes_of(tmp_path, "returned", name)) for name in running]

    def await_progress():
        before = progress()
        until(
            lambda: time.sleep(0.05) or all(map(int.__gt__, progress(), before)), "one is stuck", SECONDS_MAX
        )

    try:
        for _ in range(PROCESSES):
            start()
        for number in range(kills):
            await_progress()
            time.sleep(rng.uniform(0, 0.4))
            with streamlog.open(tmp_path / "data", mode="r") as reader:
                returned, owner = set(notes_of(tmp_path, "returned")), reader.owner
                assert returned <= stored_attempts(reader)
            owners = [name for name, process in running.items() if owner and process.pid == owner.pid]
            victim = rng.choice(owners if owners and number % 3 < 2 else list(running))
            killed[victim in owners] += 1
            running[victim].kill()
            running.pop(victim).wait()
            start()
        await_progress()
    finally:
        for process in running.values():
            process.kill()
            process.wait()
    returned, conflicts = set(notes_of(tmp_path, "returned")), set(notes_of(tmp_path, "conflict"))
    paid, unpaid = notes_of(tmp_path, "paid"), notes_of(tmp_path, "unpaid")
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
        f"{len(returned)} appends, {len(conflicts)} conflicts, {killed[True]} owners killed, {crashes} crashes"
    )
    print(f"{len(paid)} transfers, {len(unpaid)} conflicts")
    assert paid and unpaid
    assert killed[True] and conflicts and (crashes or brokers == 1)


def stored_attempts(cluster):
    store, attempts = open_counters(cluster), set()
    for key in KEYS:
        history = store.read(key)
        assert [event.value[0] for event in history] == list(range(1, len(history) + 1)), key
        attempts.update(event.value[1] for event in history)
    return attempts


if __name__ == "__main__":
    increment_for_ever(sys.argv[1], sys.argv[2], int(sys.argv[3]))
