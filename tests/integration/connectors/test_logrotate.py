"""The file source under real logrotate, with a busy writer, identical first lines and random stops."""

import gzip
import os
import random
import shutil
import subprocess
import threading
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import pytest

import streamlog
from streamlog import connectors
from tests.connectors.conftest import values
from tests.support import waiting

LOGROTATE = shutil.which("logrotate") or shutil.which("logrotate", path="/usr/sbin")
pytestmark = pytest.mark.skipif(LOGROTATE is None, reason="logrotate is not installed")

ROTATIONS = 12
MODES = [
    "create",
    "nocreate",
    "create, compress",
    "create, compress, delaycompress",
    "create, dateext",
    "create, dateext, compress, extension .log",
    "create, addextension .log",
    "create, addextension .old",
    "create, olddir old",
    "create, olddir old, compress",
    "create, olddir ../archive, compress, delaycompress",
    "renamecopy, olddir old",
    "renamecopy, compress",
    "copy",
    "copy, compress",
    "copytruncate",
    "copytruncate, compress",
    "copytruncate, compress, delaycompress",
    "copytruncate, dateext, olddir old",
    "copytruncate, compress, olddir old",
    "copytruncate, olddir ../archive",
    "copytruncate, compress, addextension .old",
]


class Writer(threading.Thread):
    """A program that logs without pause, begins each file with a banner, and reopens its log on request."""

    def __init__(self, log: Path, request: Path, seed: int) -> None:
        super().__init__()
        self.written: list[bytes] = []
        self.lines = 0
        self.stopping = threading.Event()
        self._log, self._request, self._random = log, request, random.Random(seed)
        self._banner = [b"# option_%d = its usual value" % n for n in range(self._random.choice([1, 20, 60]))]

    def run(self) -> None:
        while not self.stopping.is_set():
            with self._log.open("ab", buffering=0) as file:
                self._request.unlink(missing_ok=True)
                while not self.stopping.wait(self._random.random() / 1000):
                    if self._request.exists():
                        break
                    if not os.fstat(file.fileno()).st_size:
                        self._write(file, self._banner)
                    count = self._random.randint(1, 5)
                    self._write(file, [b"request %d was served" % (self.lines + n) for n in range(count)])
                    self.lines += count

    def _write(self, file, lines: list[bytes]) -> None:
        file.write(b"".join(line + b"\n" for line in lines))
        self.written += lines

    def wait_for_more(self, count: int) -> None:
        target = self.lines + count
        waiting.until(lambda: self.lines >= target)


def rotate(root: Path, mode: str, number: int) -> None:
    """Run logrotate once. Like most configurations, it makes the writer reopen a log that was renamed."""
    directives = [*mode.split(", "), f"rotate {ROTATIONS}", f"dateformat -%Y%m%d-{number:02}"]
    if not mode.startswith("copy"):
        request = root / "reopen"
        directives += [
            "postrotate",
            f"touch {request}; while [ -e {request} ]; do sleep 0.01; done",
            "endscript",
        ]
    configuration = root / "logrotate.conf"
    configuration.write_text("\n".join([f'"{root}/logs/app.log" {{', *directives, "}\n"]))
    configuration.chmod(0o644)
    command = [LOGROTATE, "--force", "--state", root / "logrotate.state", configuration]
    subprocess.run(command, check=True, timeout=120)


def lines_on_disk(root: Path) -> Counter[bytes]:
    found: Counter[bytes] = Counter()
    for path in root.rglob("app*"):
        content = path.read_bytes()
        found.update((gzip.decompress(content) if path.suffix == ".gz" else content).splitlines())
    return found


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 5))])
@pytest.mark.parametrize(
    "paths", ["logs/*.log", "logs/app*", "logs", "node/containers/*.log", "node/linked/*.log"]
)
@pytest.mark.parametrize("mode", MODES)
def test_each_line_arrives_once(tmp_path: Path, caplog, mode: str, paths: str, seed: int) -> None:
    generator = random.Random(f"{mode} {paths} {seed}")
    for name in ("logs", "logs/old", "archive", "node", "node/containers"):
        (tmp_path / name).mkdir(0o755)
    (tmp_path / "node/containers/web.log").symlink_to("../../logs/app.log")
    (tmp_path / "node/linked").symlink_to("../logs")
    writer = Writer(tmp_path / "logs/app.log", tmp_path / "reopen", generator.getrandbits(32))

    def start(stack: ExitStack) -> connectors.Worker:
        worker = stack.enter_context(connectors.Worker(cluster))
        worker.source("logs", connectors.files(tmp_path / paths), to="lines")
        return worker

    with streamlog.open(":memory:") as cluster, ExitStack() as running:
        writer.start()
        try:
            writer.wait_for_more(1)
            start(running)
            waiting.until(lambda: values(cluster, "lines"))
            for number in range(ROTATIONS):
                if generator.random() < 0.5:
                    running.close()
                    if generator.random() < 0.5:
                        start(running)
                writer.wait_for_more(generator.choice([10, 20, 200]))
                rotate(tmp_path, mode, number)
        finally:
            writer.stopping.set()
            writer.join()
        running.close()
        start(running).run(stop_at_end=True)
        found = Counter(values(cluster, "lines"))
    written = Counter(writer.written)
    surviving = lines_on_disk(tmp_path) if "copytruncate" in mode else written
    assert not surviving - found, "lines were lost"
    assert not found - written, "lines were repeated"
    assert not [message for message in caplog.messages if " bytes were read" in message]
