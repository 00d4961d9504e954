"""Fixtures and helpers for connector tests."""

import math
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import streamlog
from tests.support import waiting

PROGRAMS = Path(__file__).with_name("programs.py")
IDLE_SECONDS = 10
"""A restarted program that makes no progress for this long has nothing left to copy."""
ROOT = PROGRAMS.parents[2]


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


def values(cluster: Any, topic: str) -> list[bytes]:
    """Return the committed values in a topic."""
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        consumer.assign([(topic, partition.number) for partition in cluster.topic(topic)])
        return [record.value for record in consumer]


def _wait_for_kill(process: subprocess.Popen, count: int, may_kill: Callable[[int], object]) -> None:
    # The limit of `until` counts checks, which take minutes in all if each one connects to a database.
    idle_at = time.monotonic() + IDLE_SECONDS if count else math.inf

    def is_due() -> object:
        # Call `may_kill` first: callers record a baseline for each kill, even if the program has exited.
        return may_kill(count) or process.poll() is not None or time.monotonic() > idle_at

    waiting.until(is_due, "it did nothing", 60)


def run_and_kill(program: str, *arguments: object, kills: int, may_kill: Callable[[int], object]) -> None:
    """Run a program from `programs.py`, kill it `kills` times when `may_kill` allows, then let it finish.

    If it has copied everything before a later kill, it is killed while idle.
    """
    words = [sys.executable, str(PROGRAMS), program, *map(str, arguments)]
    for count in range(kills + 1):
        last = ["end"] if count == kills else []
        process = subprocess.Popen(
            [*words, *last], env={**os.environ, "PYTHONPATH": str(ROOT)}, stderr=subprocess.PIPE
        )
        if count < kills:
            _wait_for_kill(process, count, may_kill)
            process.kill()
        _, errors = process.communicate(timeout=120)
        assert process.returncode in ((0, -signal.SIGKILL) if count < kills else (0,)), errors.decode()
