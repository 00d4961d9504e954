"""Start a contestant's process, read its reports and measure its memory."""

import json
import subprocess
import tempfile
import threading
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

SAMPLE_SECONDS = 0.02


class FailedError(Exception):
    """A contestant could not run a query."""


class Measurement(NamedTuple):
    """The cost of one query."""

    work_s: float
    """The CPU time of the query alone."""
    elapsed_s: float
    """The elapsed time of the query alone."""
    total_s: float
    """The CPU time of a new process that runs the query once."""
    memory_mb: float
    """The peak anonymous memory of that process, which excludes memory-mapped files."""


class Process:
    """A contestant's process, which prints each report as a line of JSON.

    Attributes:
        memory_mb: The peak anonymous memory up to the first report.
    """

    def __init__(self, command: Sequence[str]) -> None:
        self.memory_mb = 0.0
        self._other_lines: list[str] = []
        self._errors = tempfile.TemporaryFile("w+")  # noqa: SIM115
        pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": self._errors}
        root = Path(__file__).resolve().parents[2]
        self._process = subprocess.Popen(command, text=True, cwd=root, **pipes)
        self._has_reported = threading.Event()
        self._sampler = threading.Thread(target=self._sample)
        self._sampler.start()

    def close(self) -> None:
        self._has_reported.set()
        self._process.kill()
        self._process.communicate()
        self._sampler.join()
        self._errors.close()

    def write(self, line: str) -> None:
        print(line, file=self._process.stdin, flush=True)

    def report(self) -> dict[str, Any]:
        """Wait for the next report.

        Raises:
            FailedError: The process has exited.
        """
        for line in self._process.stdout or ():
            if line.startswith("{"):
                self._has_reported.set()
                return json.loads(line)
            self._other_lines.append(line)
        raise self._failure()

    def wait(self, expected_status: int) -> None:
        """Wait until the process exits, and raise FailedError if it has another status."""
        if self._process.wait() != expected_status:
            raise self._failure()

    def _failure(self) -> FailedError:
        status = self._process.wait()
        self._errors.seek(0)
        reason = "".join(self._other_lines) or self._errors.read()
        return FailedError(reason.strip() or f"exit status {status}")

    def _sample(self) -> None:
        while not self._has_reported.wait(SAMPLE_SECONDS):
            self.memory_mb = max(self.memory_mb, _anonymous_kb(self._process.pid) / 1024)


def only_report(command: Sequence[str], expected_status: int = 0) -> tuple[dict[str, Any], float]:
    """Run a command that prints one report, and return that report and the peak memory.

    Raises:
        FailedError: The command exited with another status.
    """
    with closing(Process(command)) as process:
        report = process.report()
        process.wait(expected_status)
        return report, process.memory_mb


def _anonymous_kb(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/status").read_text().split("RssAnon:")[1].split()[0])
    except OSError, IndexError:  # The process has exited, or this is not Linux.
        return 0
