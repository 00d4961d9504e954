"""Repeatedly kill a writer of the same directory with SIGKILL at random times, in each sync mode.

Each acknowledged record must be stored once, at its offset and in order, with no offset gaps or partial
writes. Topics and committed offsets must match their acknowledgements. Reopening must take less than a second
and clean up unfinished deletions.
"""

import json
import os
import random
import subprocess
import sys
import time
from pathlib import Path

import pytest

from streamlog.runtime import platform
from tests.integration.judging import Said, judge

ROOT = Path(__file__).resolve().parent.parent.parent
WRITER = Path(__file__).with_name("writer.py")
SEED = 20_263
MODES = ("full", "normal", "off")
ROUNDS_SHORT = {"full": 7, "normal": 7, "off": 6}
ROUNDS_LONG = {"full": 67, "normal": 67, "off": 66}
LINES_BEFORE_KILL_MAX = 400


def run_and_kill(
    path: Path, sync: str, number: int, chance: random.Random, said: Said, brokers: int = 1
) -> None:
    """Start a writer, read its output for a while, and kill it at a random time."""
    command = [sys.executable, str(WRITER), str(path), sync, str(SEED + number), str(number)]
    if brokers > 1:
        command.append(json.dumps({"brokers": brokers}))
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment, cwd=ROOT
    ) as writer:
        assert writer.stdout is not None and writer.stderr is not None
        pipe, heard = writer.stdout.fileno(), b""
        lines_wanted = chance.randrange(LINES_BEFORE_KILL_MAX)
        deadline = time.monotonic() + 120
        # The producers can fill a round before the first commit or topic, so some rounds wait for those.
        awaited = (b"\nG ", b"\nC ") if number % 3 == 1 else ()
        while heard.count(b"\n") <= lines_wanted or not all(mark in heard for mark in awaited):
            if time.monotonic() > deadline:
                break
            if platform.is_readable(pipe, 0.5):
                some = os.read(pipe, 1 << 16)
                if not some:
                    break
                heard += some
        # Kill it at an arbitrary point in its work, not right after it printed a line.
        pause = time.perf_counter() + chance.random() * 0.004
        while time.perf_counter() < pause:
            pass
        has_ended = writer.poll() is not None
        writer.kill()
        while some := os.read(pipe, 1 << 16):
            heard += some
        errors = writer.stderr.read().decode()
    assert not has_ended, f"the writer ended by itself: {errors}"
    assert heard.startswith(b"R\n"), errors
    said.hear(heard.decode())


def rounds(path: Path, sync: str, count: int, brokers: int = 1) -> None:
    chance = random.Random(f"{SEED} {sync}")
    said, records = Said(), 0
    for number in range(count):
        run_and_kill(path, sync, number, chance, said, brokers)
        records = judge(path, said, alike=brokers > 1)
    print(
        f"seed {SEED}, sync={sync}, {brokers} brokers: {count} rounds, {records} records, "
        f"{len(said.acked)} acknowledged one by one"
    )
    assert len(said.acked) > 20 * count and said.commit_acked > 0 and said.topics


@pytest.mark.integration
@pytest.mark.parametrize("sync", MODES)
def test_killed_writers_lose_nothing_acknowledged(tmp_path: Path, sync: str) -> None:
    rounds(tmp_path / "data", sync, ROUNDS_SHORT[sync])


@pytest.mark.integration
@pytest.mark.parametrize("sync", ["off"])
def test_a_killed_process_with_three_brokers_loses_nothing_acknowledged(tmp_path: Path, sync: str) -> None:
    rounds(tmp_path / "data", sync, 2, brokers=3)


@pytest.mark.long
@pytest.mark.integration
@pytest.mark.parametrize("sync", MODES)
def test_a_killed_process_with_three_brokers_loses_nothing_acknowledged_long(
    tmp_path: Path, sync: str
) -> None:
    rounds(tmp_path / "data", sync, 40, brokers=3)


@pytest.mark.long
@pytest.mark.integration
@pytest.mark.parametrize("sync", MODES)
def test_killed_writers_lose_nothing_acknowledged_long(tmp_path: Path, sync: str) -> None:
    rounds(tmp_path / "data", sync, ROUNDS_LONG[sync])
