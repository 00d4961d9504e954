"""`get`, `write` and `update` are linearizable in four processes, while they are killed and their brokers fail."""

import itertools
import os
import random
import sys
import time
from contextlib import nullcontext
from pathlib import Path

import msgspec
import pytest

import streamlog
from tests.acceptance.crashing_processes import notes_of, open_notes, run_and_kill, start_failing_brokers
from tests.support import registers

MODULE = "tests.acceptance.test_table_registers"


def pause():
    time.sleep(random.choice((0, 0.002)))


def call_for_ever(folder, name, brokers):
    notes = open_notes(folder, name)
    cluster = streamlog.open(Path(folder, "data"), shared=True, brokers=brokers)
    table = registers.declare(cluster, brokers)
    if brokers > 1:
        start_failing_brokers(cluster, notes)
    for number in itertools.count():
        call = registers.random_call(random, f"{name}.{number}", time.monotonic())
        os.write(notes, b"started %b\n" % msgspec.json.encode(call))
        call.result = registers.perform(table, call, pause)
        call.ended = time.monotonic()
        os.write(notes, b"returned %b\n" % msgspec.json.encode(call))
        pause()


def check(folder, brokers):
    calls = {}
    for note in notes_of(folder, "started") + notes_of(folder, "returned"):
        call = msgspec.json.decode(note, type=registers.Call)
        calls[call.name] = call
    with streamlog.open(folder / "data") as cluster:
        registers.check(registers.declare(cluster, brokers), calls.values())


@pytest.mark.storm
@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("kills", [6, pytest.param(100, marks=pytest.mark.long)])
def test_history_is_linearizable(tmp_path, brokers, kills):
    killed_owners = run_and_kill(MODULE, tmp_path, [str(brokers)], kills)
    check(tmp_path, brokers)
    assert killed_owners
    assert brokers == 1 or notes_of(tmp_path, "crashed")


@pytest.mark.storm
def test_leader_without_its_condition_is_detected(tmp_path):
    run_and_kill(MODULE, tmp_path, ["1", "--without-condition"], kills=3)
    with pytest.raises(registers.NotLinearizableError, match="has overwritten"):
        check(tmp_path, 1)


if __name__ == "__main__":
    with registers.without_condition() if "--without-condition" in sys.argv else nullcontext():
        call_for_ever(sys.argv[1], sys.argv[2], int(sys.argv[3]))
