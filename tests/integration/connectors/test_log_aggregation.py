"""Log aggregation as the quickstart shows it: files that are written and rotated, into a topic and on into OpenSearch."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests import waiting
from tests.integration.connectors.opensearch import count, found

ROOT = Path(__file__).parents[3]
KILLS = 3
LINES = 300
"""In each log, between two rotations."""


def lines_of(name: str) -> Iterator[str]:
    """Such as programs write; each is there once."""
    number = 0
    while True:
        number += 1
        kind = ("INFO  request served", "WARN  slow request", "ERROR connection reset by peer")[number % 3]
        yield f"2026-05-01 12:{number // 60 % 60:02}:{number % 60:02} {kind} [{name}] id={name}-{number}\n"


def rotate(log: Path) -> None:
    """app.log --> app.log.1 --> app.log.2"""
    for number in range(9, 0, -1):
        older = log.with_name(f"{log.name}.{number}")
        if older.exists():
            older.rename(log.with_name(f"{log.name}.{number + 1}"))
    log.rename(log.with_name(f"{log.name}.1"))


def test_log_files_that_are_rotated_while_the_program_is_killed(opensearch: str, tmp_path: Path) -> None:
    url = f"{opensearch}/aggregated"
    logs = {tmp_path / "logs" / f"{name}.log": lines_of(name) for name in ("web", "db", "auth")}
    (tmp_path / "logs").mkdir()
    words = [sys.executable, "-m", "streamlog", "connect", "logs/*.log*", "lines", url]
    place = {"cwd": tmp_path, "env": {**os.environ, "PYTHONPATH": str(ROOT)}}
    written = 0
    for _ in range(KILLS):
        process = subprocess.Popen([*words, "--follow"], stderr=subprocess.PIPE, **place)
        there = written and count(url)
        for log, lines in logs.items():
            with log.open("a") as file:
                for _ in range(LINES):
                    file.write(next(lines))
                    file.flush()
            rotate(log)
            with log.open("a") as file:
                file.writelines(next(lines) for _ in range(LINES))
            written += 2 * LINES
        waiting.until(
            lambda there=there, process=process: process.poll() is not None or documents(url) > there,
            seconds=60,
        )
        process.kill()
        _, errors = process.communicate(timeout=60)
        assert process.returncode == -signal.SIGKILL, errors.decode()
    for _ in range(2):
        subprocess.run(words, check=True, timeout=120, **place)
        assert count(url) == written
    [document] = found(url, 'message:"id=db-77"')
    assert document["message"].endswith("id=db-77") and document["log.file.path"].startswith("logs/db.log")


def documents(url: str) -> int:
    """How many there are, if there is an index yet."""
    try:
        return count(url)
    except AssertionError:
        return 0
