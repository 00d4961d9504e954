"""The quickstart's log aggregation pipeline, from rotating log files through a topic to OpenSearch."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from tests.integration.connectors.opensearch import count, found
from tests.support import waiting

ROOT = Path(__file__).parents[3]
KILLS = 3
LINES = 300
"""The number of lines written to each log before and after each rotation."""


def lines_of(name: str) -> Iterator[str]:
    """Yield realistic log lines, each with a unique ID."""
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


def test_each_line_is_indexed_once_across_rotations_and_kills(opensearch: str, tmp_path: Path) -> None:
    url = f"{opensearch}/aggregated"
    logs = {tmp_path / "logs" / f"{name}.log": lines_of(name) for name in ("web", "db", "auth")}
    (tmp_path / "logs").mkdir()
    command = [sys.executable, "-m", "streamlog", "connect", "logs/*.log*", "lines", url]
    process_options = {"cwd": tmp_path, "env": {**os.environ, "PYTHONPATH": str(ROOT)}}
    written = 0
    for _ in range(KILLS):
        process = subprocess.Popen([*command, "--follow"], stderr=subprocess.PIPE, **process_options)
        indexed = written and count(url)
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
            lambda indexed=indexed, process=process: (
                process.poll() is not None or count_or_zero(url) > indexed
            ),
            seconds=60,
        )
        process.kill()
        _, errors = process.communicate(timeout=60)
        assert process.returncode == -signal.SIGKILL, errors.decode()
    for _ in range(2):
        subprocess.run(command, check=True, timeout=120, **process_options)
        assert count(url) == written
    [document] = found(url, 'message:"id=db-77"')
    assert document["message"].endswith("id=db-77") and document["log.file.path"].startswith("logs/db.log")


def count_or_zero(url: str) -> int:
    """Return the number of documents, or 0 if the index does not exist yet."""
    try:
        return count(url)
    except AssertionError:
        return 0
