"""Start a contestant's process, read its reports and measure its memory."""

from __future__ import annotations

import json
import subprocess
import tempfile
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

SAMPLE_SECONDS = 0.02


class FailedError(Exception):
    """A contestant could not run a query."""


class Measurement(NamedTuple):
    """The cost of one query."""

    work_s: float
    """The CPU time of the query alone."""
    total_s: float
    """The CPU time of a new process that runs the query once."""
    memory_mb: float
    """The peak anonymous memory of that process, which excludes memory-mapped files."""


def reports_of(command: Sequence[str], expected_status: int = 0) -> tuple[list[dict[str, Any]], float]:
    """Run a command, and return the JSON objects that it prints and its peak memory up to the first one.

    Raises:
        FailedError: The command exited with another status.
    """
    reports, others, peak_kb, is_done = [], [], 0, threading.Event()

    def sample() -> None:
        nonlocal peak_kb
        while not is_done.wait(SAMPLE_SECONDS):
            peak_kb = max(peak_kb, _anonymous_kb(process.pid))

    root = Path(__file__).resolve().parents[2]
    with (
        tempfile.TemporaryFile("w+") as errors,
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=errors, text=True, cwd=root) as process,
    ):
        sampler = threading.Thread(target=sample)
        sampler.start()
        try:
            for line in process.stdout or ():
                if line.startswith("{"):
                    reports.append(json.loads(line))
                    is_done.set()
                else:
                    others.append(line)
        except BaseException:
            process.kill()
            raise
        finally:
            is_done.set()
            sampler.join()
        if process.wait() != expected_status:
            errors.seek(0)
            reason = "".join(others) or errors.read()
            raise FailedError(reason.strip() or f"exit status {process.returncode}")
    return reports, peak_kb / 1024


def _anonymous_kb(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0])
    except (OSError, IndexError):  # The process has exited, or this is not Linux.
        return 0
