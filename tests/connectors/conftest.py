"""Fixtures and helpers for connector tests."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import streamlog
from tests.support import waiting

PROGRAMS = Path(__file__).with_name("programs.py")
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
            # Call `may_kill` first: callers record a baseline for each kill, even if the program has exited.
            due = partial(
                lambda process, count: may_kill(count) or process.poll() is not None, process, count
            )
            try:
                waiting.until(due, "it did nothing", 3 if count else 60)
            except AssertionError:
                if not count:
                    raise
            process.kill()
        _, errors = process.communicate(timeout=120)
        assert process.returncode in ((0, -signal.SIGKILL) if count < kills else (0,)), errors.decode()
