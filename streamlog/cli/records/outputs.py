"""The destinations of `consume`: stdout, or a directory with one file per key."""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import IO, Final

from streamlog.cli.failures import CommandError, about
from streamlog.cli.records.formats import Format
from streamlog.cli.records.input_lines import terminator
from streamlog.cli.terminal import Terminal
from streamlog.errors.wording import plural, readable
from streamlog.files import local_path
from streamlog.record import Record
from streamlog.runtime import platform

OPEN_FILES_MAX: Final = 64
NO_KEY_FILE: Final = "no-key"


class Output:
    """A destination for records. When `flush` returns, they have been passed to the operating system."""

    def __enter__(self) -> Output:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.close()

    def write(self, records: list[Record]) -> None:
        raise NotImplementedError

    def flush(self) -> None:
        raise NotImplementedError

    def close(self) -> None:
        """Release any open files."""

    def report(self, terminal: Terminal, count: int) -> None:
        """Print a summary to stderr."""
        if terminal.shows_progress:
            terminal.note(f"{plural(count, 'record')}")


class StdoutOutput(Output):
    """Writes records to stdout in the order in which they are read.

    With `preserve_missing_newline`, a single input file without a final newline is reproduced exactly. The
    first value that lacked a newline in the input is followed by one only if more records come after it. All
    later values end with a newline.
    """

    def __init__(self, terminal: Terminal, write: Format, *, preserve_missing_newline: bool = False) -> None:
        self._terminal = terminal
        self._format = write
        self._preserve_missing_newline = preserve_missing_newline
        self._pending_newline = b""

    def write(self, records: list[Record]) -> None:
        text = self._pending_newline + self._format(records)
        self._pending_newline = b""
        if self._preserve_missing_newline:
            unterminated = sum(not terminator(record) for record in records if record.headers)
            if unterminated == 1 and not terminator(records[-1]):
                text, self._pending_newline = text[:-1], b"\n"
            self._preserve_missing_newline = not unterminated
        self._terminal.out.write(text)

    def flush(self) -> None:
        self._terminal.flush()


class OutputDirectory(Output):
    """Writes one file per key, named after the key.

    The key is used as a relative path. "..", "." and leading slashes are dropped, so nothing is written
    outside the directory. An existing file is an error unless `append` is true, as it is for a group.
    """

    def __init__(self, path: str, write: Format, *, append: bool) -> None:
        self._root = Path(local_path(path, "--output-dir"))
        self._format = write
        self._append = append
        self._open: dict[bytes | None, IO[bytes]] = {}
        self._paths: dict[Path, bytes | None] = {}

    def write(self, records: list[Record]) -> None:
        by_key: dict[bytes | None, list[Record]] = {}
        for record in records:
            by_key.setdefault(record.key, []).append(record)
        for key, group in by_key.items():
            file = self._file(key)
            with about(file.name):
                file.write(self._format(group))

    def _file(self, key: bytes | None) -> IO[bytes]:
        file = self._open.pop(key, None)
        if file is None:
            if len(self._open) >= OPEN_FILES_MAX:
                self._close(next(iter(self._open)))
            file = self._opened(key)
        self._open[key] = file  # keep the most recently used file last
        return file

    def _opened(self, key: bytes | None) -> IO[bytes]:
        path = self._root / file_name(key)
        known = path in self._paths
        if known and self._paths[path] != key:
            raise CommandError(
                f"the keys {_shown(self._paths[path])} and {_shown(key)} would both be written to {path}; "
                "use --format json"
            )
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            if not (known or self._append) and path.is_file():
                raise CommandError(
                    f"{path} already exists; choose another --output-dir (files are appended to only with --group)"
                )
            file = open(path, "ab")  # noqa: SIM115
        except OSError as error:
            raise CommandError(f"cannot write {path}: {error.strerror}") from error
        self._paths[path] = key
        return file

    def flush(self) -> None:
        for file in self._open.values():
            with about(file.name):
                file.flush()

    def close(self) -> None:
        while self._open:
            self._close(next(iter(self._open)))

    def _close(self, key: bytes | None) -> None:
        file = self._open.pop(key)
        with about(file.name):
            file.close()

    def report(self, terminal: Terminal, count: int) -> None:
        files: Iterable[Path] = self._paths
        if terminal.json:
            terminal.document({"records": count, "files": sorted(map(str, files))})
        elif not terminal.quiet:
            terminal.line(
                f"{plural(count, 'record')} written to {plural(len(self._paths), 'file')} in {self._root}"
            )


def file_name(key: bytes | None) -> str:
    """Return the relative path for a key."""
    if key is None:
        return NO_KEY_FILE
    parts = [platform.as_file_name(part) for part in key.split(b"/") if part not in (b"", b".", b"..")]
    return os.path.join(*parts) if parts else NO_KEY_FILE + "-empty"


def _shown(key: bytes | None) -> str:
    return "(none)" if key is None else readable(key)
