"""Run the manual's shell commands as a reader would, including those that keep running."""

import os
import re
import signal
import socket
import subprocess
import sys
from pathlib import Path

SECONDS_MAX = 60
PROGRAMS = {"python": "", "streamlog": "-m streamlog", "flask": "-m flask", "pytest": "-m pytest"}
PORT = re.compile(r"(?:(?<=--port )|(?<=127\.0\.0\.1:))\d+")
# A suite that was started in the background ignores SIGINT, and its children would inherit that.
WITH_CTRL_C = (
    "import os, signal, sys; signal.signal(signal.SIGINT, signal.SIG_DFL); os.execvp('bash', sys.argv[1:])"
)


class Terminals:
    """The shells of one example. Each port in the manual is replaced with a free one."""

    def __init__(self, tools: Path) -> None:
        tools.mkdir()
        for name, arguments in PROGRAMS.items():
            (tools / name).write_text(f'#!/bin/sh\nexec "{sys.executable}" {arguments} "$@"\n')
            (tools / name).chmod(0o755)
        self._tools = tools
        self._environment = {
            **os.environ,
            "PATH": f"{tools}{os.pathsep}{os.environ['PATH']}",
            "COLUMNS": "200",
            "PYTHONUNBUFFERED": "1",
            "PYTHONWARNINGS": "error",
            "no_proxy": "127.0.0.1",
        }
        self._ports: dict[str, str] = {}
        self._running: list[tuple[str, subprocess.Popen[bytes]]] = []
        self._started = 0

    def with_free_ports(self, text: str) -> str:
        for port in set(PORT.findall(text)) - set(self._ports):
            with socket.create_server(("127.0.0.1", 0)) as server:
                self._ports[port] = str(server.getsockname()[1])
        return PORT.sub(lambda port: self._ports[port[0]], text)

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            ["bash", "-c", self.with_free_ports(command)],
            capture_output=True,
            text=True,
            timeout=SECONDS_MAX,
            env=self._environment,
        )

    def start(self, command: str) -> Path:
        """Start a command, and return the file that receives its stdout and stderr."""
        self._started += 1
        log = self._tools / f"{self._started}.log"
        shell = ["bash", "-c", f"exec {self.with_free_ports(command)}"]
        with log.open("wb") as output:
            process = subprocess.Popen(
                [sys.executable, "-S", "-c", WITH_CTRL_C, *shell],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                env=self._environment,
            )
        self._running.append((command, process))
        return log

    def interrupt(self, word: str) -> None:
        """Press Ctrl-C in the latest command that contains the word, and wait for it to exit."""
        process = next(process for command, process in reversed(self._running) if word in command)
        assert process.poll() is None, f"{word} had already exited"
        process.send_signal(signal.SIGINT)
        assert process.wait(SECONDS_MAX) in (0, 130), f"{word} did not stop cleanly"

    def close(self) -> None:
        for _, process in self._running:
            process.kill()
            process.wait()
