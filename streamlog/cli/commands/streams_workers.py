"""`streamlog streams run --workers`: run a program's applications in several processes.

Each worker runs the program, and shares its directory with this process, which opened it first and only runs
the brokers. A worker that dies is restarted. Workers exit when their stdin pipe closes, so they stop even if
this process is killed.
"""

import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import streamlog
from streamlog.cli.failures import CommandError, Terminated
from streamlog.cli.interrupts import WAIT_MS_MAX
from streamlog.cli.terminal import Terminal
from streamlog.client.services.internals import backend_of
from streamlog.runtime import Runtime, Task, ThreadedRuntime, platform
from streamlog.streams import Streams

RESTART_DELAY_MS: Final = 1_000
"""The delay before a worker is restarted."""


class WorkerProcess:
    """A worker process that is restarted until it exits successfully or `stop` is called."""

    def __init__(
        self, number: int, command: Sequence[str], environment: dict[str, str], terminal: Terminal
    ) -> None:
        self._number, self._command, self._environment = number, command, environment
        self._terminal = terminal
        self._runtime: Runtime = ThreadedRuntime()
        self._stop_requested = self._runtime.waiter()
        self._stopping = False
        self.starts = 0
        self._process = self._start()

    def _start(self) -> subprocess.Popen[bytes]:
        self.starts += 1
        # Use a new process group so that only the parent receives Ctrl-C. The parent then stops the workers.
        process = subprocess.Popen(
            self._command, stdin=subprocess.PIPE, env=self._environment, **platform.OWN_PROCESS_GROUP
        )
        if self._stopping and process.stdin is not None:
            process.stdin.close()  # `stop` was called meanwhile and closed only the previous process's stdin
        return process

    def supervise(self) -> None:
        while (code := self._process.wait()) != 0:
            if self._stopping:
                return
            how = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
            self._terminal.warn(f"worker {self._number} (pid {self._process.pid}) {how}; restarting it")
            if self._stop_requested.wait(RESTART_DELAY_MS):
                return
            self._process = self._start()

    def stop(self) -> None:
        """Ask the worker to commit and exit."""
        self._stopping = True
        self._stop_requested.set()
        if self._process.stdin is not None:
            self._process.stdin.close()


def run_workers(found: Sequence[Streams], count: int, arguments: Sequence[str], terminal: Terminal) -> int:
    """Run a program's applications in `count` processes, each with the command line `arguments`.

    Return the number of processes started, including restarts.
    """
    if any(backend_of(app.cluster).directory.in_memory for app in found):
        raise CommandError(
            "--workers requires a data directory: an in-memory cluster cannot be shared between processes"
        )
    package_parent = str(Path(streamlog.__file__).resolve().parent.parent)
    environment = {
        **os.environ,
        "PYTHONPATH": os.pathsep.join(filter(None, [package_parent, os.environ.get("PYTHONPATH", "")])),
    }
    command = [sys.executable, "-m", "streamlog", *arguments]
    workers = [WorkerProcess(number, command, environment, terminal) for number in range(1, count + 1)]
    runtime = ThreadedRuntime()
    supervisors = [runtime.spawn("streamlog-worker", worker.supervise) for worker in workers]
    try:
        for supervisor in supervisors:
            _join(supervisor)
    except KeyboardInterrupt, Terminated:
        if "--stop-at-end" in arguments:  # otherwise this is the normal way to stop
            raise
    finally:
        for worker in workers:
            worker.stop()
        for supervisor in supervisors:
            supervisor.join()
    return sum(worker.starts for worker in workers)


def _join(thread: Task) -> None:
    """Wait until a thread ends, or a signal raises an exception."""
    while not thread.join(WAIT_MS_MAX):
        pass
