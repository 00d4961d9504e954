"""Rotation in small steps, which are interleaved at random with the file source's system calls.

`tests/integration/connectors/test_logrotate.py` runs the real program. This model reaches the short moments
in which a copy is incomplete or a file moves during a scan, and a seed reproduces them.
"""

import gzip
import json
import os
import random
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from streamlog import connectors
from streamlog.connectors.files import file_content, file_listing, file_reader, rotated_files

ROTATIONS = 5


class Program:
    """A writer and its rotation. The seed, not the machine, decides file times and the reuse of inodes."""

    def __init__(self, generator: random.Random, method: str) -> None:
        self.written: list[bytes] = []
        self.destroyed: list[bytes] = []
        self._random, self._method, self._time = generator, method, 10**18
        self._banner = [b"# option_%d = its usual value" % n for n in range(generator.choice([0, 1, 20, 60]))]
        self._archive = Path(generator.choice(["logs", "logs/old"]))
        self._compression = generator.choice(["", "now", "later"])
        self._log = Path("logs/app.log")
        self._unused: list[Path] = []

    def steps(self) -> Iterator[None]:
        yield from self._write(self._log)
        for _ in range(ROTATIONS):
            yield from self._write(self._log)
            if self._compression == "later" and self._rotated(1).exists():
                yield from self._compress(self._rotated(1))
            for number in range(ROTATIONS, 0, -1):
                for suffix in ("", ".gz"):
                    with suppress(FileNotFoundError):
                        self._rotated(number, suffix).rename(self._rotated(number + 1, suffix))
                        yield
            yield from self._rotate(self._rotated(1))
            yield from self._write(self._log)
            if self._compression == "now":
                yield from self._compress(self._rotated(1))

    def _rotated(self, number: int, suffix: str = "") -> Path:
        return self._archive / f"app.log.{number}{suffix}"

    def _rotate(self, target: Path) -> Iterator[None]:
        if self._method.startswith("copy"):
            yield from self._copy(self._log.read_bytes(), target)
            if self._random.random() < 0.5:
                yield from self._write(self._log)
            if self._method == "copytruncate":
                self.destroyed += self._log.read_bytes()[target.stat().st_size :].splitlines()
                os.truncate(self._log, 0)
                self._append(self._log, b"")
                yield
            return
        moved = self._log.rename(target if self._method == "rename" else "logs/app.log.tmp")
        yield
        if self._random.random() < 0.5:
            yield from self._write(moved)
        if moved != target:
            yield from self._write(self._log)
            yield from self._copy(moved.read_bytes(), target)
            self._delete(moved)
            yield

    def _write(self, path: Path) -> Iterator[None]:
        batches = [] if path.exists() and path.stat().st_size else [self._banner]
        for count in self._random.choices([1, 2, 30], k=self._random.randint(1, 3)):
            batches.append([b"request %d was served" % self._random.getrandbits(60) for _ in range(count)])
        for lines in batches:
            self.written += lines
            self._append(path, b"".join(line + b"\n" for line in lines))
            yield

    def _copy(self, content: bytes, target: Path) -> Iterator[None]:
        cut = self._random.randrange(len(content))
        for part in (b"", content[:cut], content[cut:]):
            self._append(target, part)
            yield

    def _compress(self, path: Path) -> Iterator[None]:
        target, status = Path(f"{path}.gz"), path.stat()
        yield from self._copy(gzip.compress(path.read_bytes()), target)
        os.utime(target, ns=(status.st_mtime_ns, status.st_mtime_ns))
        yield
        self._delete(path)
        yield

    def _delete(self, path: Path) -> None:
        self._unused.append(path.rename(f".deleted-{len(self._unused)}"))
        os.truncate(self._unused[-1], 0)

    def _append(self, path: Path, content: bytes) -> None:
        if self._unused and not path.exists() and self._random.random() < 0.7:
            self._unused.pop().rename(path)
        with path.open("ab") as file:
            file.write(content)
        self._time += self._random.choice([0, 4_000_000])
        os.utime(path, ns=(self._time, self._time))


@pytest.mark.parametrize(
    "first_seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(15, 300, 15))]
)
@pytest.mark.parametrize("method", ["rename", "renamecopy", "copy", "copytruncate"])
@pytest.mark.parametrize("is_linked", [False, True])
def test_each_line_arrives_once(
    tmp_path: Path, monkeypatch, caplog, method: str, first_seed: int, is_linked: bool
) -> None:
    for seed in range(first_seed, first_seed + 15):
        (tmp_path / str(seed) / "run/logs/old").mkdir(parents=True)
        monkeypatch.chdir(tmp_path / str(seed) / "run")
        generator = random.Random(f"{method} {seed}")
        program = Program(generator, method)
        paths = generator.choice(["logs/*.log", "logs/app.log*", "logs"])
        if is_linked:
            paths = "../node/containers/*.log"
            Path("../node/containers").mkdir(parents=True)
            Path("../node/containers/web.log").symlink_to("../../run/logs/app.log")
        found = copy_during(program.steps(), generator, paths)
        written = Counter(program.written)
        assert not written - Counter(program.destroyed) - found, f"seed {seed} loses lines"
        assert not found - written, f"seed {seed} repeats lines"
        assert not [message for message in caplog.messages if " bytes were read" in message], seed
        assert "broken symbolic link" not in caplog.text, seed


def copy_during(steps: Iterator[None], generator: random.Random, paths: str) -> Counter[bytes]:
    """Run a source while the steps are taken, with crashes and pauses. Return the lines that it commits."""
    rate = generator.choice([0.02, 0.1, 0.4])
    batches = connectors.files(paths)(None)
    next(steps)
    records, position = next(batches)
    found, stored = Counter(record.value for record in records), json.dumps(position)
    is_running = True

    def take(count: int) -> None:
        nonlocal is_running
        for _ in range(count):
            is_running = next(steps, False) is None

    def interleaved(function):
        return lambda *args, **kwargs: take(generator.random() < rate) or function(*args, **kwargs)

    with pytest.MonkeyPatch.context() as patch:
        for owner, name in [
            (file_content, "open_binary"),
            (file_listing.Listing, "_add"),
            (file_listing.Listing, "other_file"),
            (file_listing, "_status_of"),
            (file_reader.FileReader, "_fill"),
            (rotated_files, "_read"),
        ]:
            patch.setattr(owner, name, interleaved(getattr(owner, name)))
        while True:
            if is_running and generator.random() < 0.2:
                if generator.random() < 0.5:
                    next(batches)  # this batch is never committed
                take(generator.choice([0, 3, 10, 40]))
                batches = connectors.files(paths)(json.loads(stored))
            is_last = not is_running and not records
            records, position = next(batches)
            found.update(record.value for record in records)
            stored = json.dumps(position)
            if is_last and not records:
                return found
            take(1)
