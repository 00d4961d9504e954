"""Tail log files across rotation, truncation and compression.

    logs/app.log  --rename--> app.log.1 --gzip--> app.log.2.gz     the same log: resume at its position
                  --copy----> app.log.1, then truncated            the copy is the old log; the file is new

A log is identified by its inode as long as the 256 bytes before its position are unchanged. If they differ,
the file was truncated or the inode was reused, and the file is read from the start as a new log.

A file with an unknown inode continues a known log if it contains the same bytes at a recorded position and
its name could result from rotation. That name is either longer than the old one or identical to it (a file
replaced by a longer version of itself). Each log keeps several marks, pairs of a position and a digest,
because a copy may be shorter than the data read before the truncation.

    position: {"7": {"path": "logs/app.log", "inode": 1234, "marks": [[bytes, digest], ...]}, ...}

A line is complete once its newline is written. With copytruncate rotation, lines written between the copy and
the truncation are lost.

Sources: `streamlog.files` for compressed and UTF-16 input; logrotate(8) for file names and rotation methods.
"""

from __future__ import annotations

import io
import os
import re
from collections.abc import Iterable, Iterator, Mapping
from glob import glob, has_magic
from hashlib import blake2b
from stat import S_ISREG
from typing import Any, BinaryIO, Final

from streamlog.connectors.files.csv_records import CsvRecords, check_encoding
from streamlog.connectors.files.file_records import (
    DOCUMENT_BYTES_MAX,
    LINE_BYTES_MAX,
    Split,
    documents,
    lines,
    lines_from,
    rows,
)
from streamlog.connectors.running.source_connector import Batch
from streamlog.errors import ConfigError, StreamlogError
from streamlog.files import FilePath, Report, line_ending_warning, open_binary
from streamlog.files.csv_cells import SPREADSHEETS
from streamlog.record import Record
from streamlog.runtime import INFO, WARNING, Logger
from streamlog.runtime.clock import SystemClock

MARK_BYTES: Final = 256
MARKS_MAX: Final = 4
CHUNK_BYTES: Final = 1 << 20
QUIET_MS: Final = 2_000
"""A multiline record is considered complete once its file has not grown for this long."""
_CSV: Final = re.compile(r"\.(csv|tsv)(\.[^/]*)?$", re.IGNORECASE)
INODES: Final = 1 << 64
"""An upper bound on inode numbers, used to combine a device and an inode into one integer."""
GONE_MAX: Final = 100
"""The number of logs to remember after their files disappear, since a compressed copy may appear later."""

Log = dict[str, Any]
Signature = tuple[int, int, int]
"""A file's inode, size and modification time."""


def files(
    paths: FilePath | Iterable[FilePath],
    *,
    first_line: str | None = None,
    format: str | None = None,
    complete: bool = False,
    encoding: str | None = None,
) -> FileSource:
    """Create a source that tails files.

    Args:
        paths: Files, directories (read recursively) or glob patterns such as `"logs/*.log"`.
        first_line: A regular expression that matches the first line of each multiline record, such as
            `r"^\\d{4}-"` for logs with stack traces. Other lines belong to the preceding record.
        format: `"json"` reads single-line or multiline documents and array elements, as `streamlog produce
            --format json` does. `"csv"` reads rows as JSON objects keyed by the header. By default each line
            is a record.
        complete: Whether to accept a last line without a newline. Do not use this for files that are still
            being written.
        encoding: The encoding of CSV files that are not UTF-8 and have no byte order mark. Defaults to
            Windows-1252, which covers Latin-1.

    Raises:
        ConfigError: An option is invalid or conflicts with another, or a CSV path names a spreadsheet.
    """
    if format not in (None, "json", "csv") or (format and first_line):
        allowed = "'json', 'csv'; without it also first_line"
        raise ConfigError(
            f"format={format!r}; allowed: {allowed}", option="format", value=format, allowed=allowed
        )
    if encoding is not None:
        check_encoding(encoding, format)
    listed = [paths] if isinstance(paths, (str, os.PathLike)) else list(paths)
    names = [os.path.expanduser(os.fspath(path)) for path in listed]
    for name in names:
        if format == "csv" and name.lower().endswith(SPREADSHEETS):
            told = f"{name}: a spreadsheet's own format is not read; save it as CSV"
            raise ConfigError(told, option="paths", value=name)
    try:
        pattern = None if first_line is None else re.compile(first_line.encode())
    except re.error as error:
        raise ConfigError(
            f"first_line={first_line!r} is no regular expression: {error}",
            option="first_line",
            value=first_line,
        ) from error
    return FileSource(names, pattern, format, complete, encoding)


class FileSource:
    """A source that tails files.

    Attributes:
        unfinished: The files that ended in an incomplete record when they were last read.
    """

    def __init__(
        self,
        paths: list[str],
        first_line: re.Pattern[bytes] | None,
        format: str | None,
        complete: bool,
        encoding: str | None,
    ) -> None:
        self.unfinished: set[str] = set()
        self._paths = paths
        self._is_json, self._is_csv, self._encoding = format == "json", format == "csv", encoding
        self._waits = first_line is not None
        """Whether a record may continue on the next line."""
        self._split: Split = lines
        if self._is_json:
            self._split = documents(lambda why: self._tell(f"has a line that became a value as it is: {why}"))
        elif first_line is not None:
            self._split = lines_from(first_line)
        self._path = ""
        self._has_told = False
        self._complete = complete
        self._clock = SystemClock()
        self._logger = Logger("streamlog.connectors")
        self._begin({})

    def _begin(self, position: Mapping[str, Log]) -> None:
        self._logs = dict(position)
        self._by_inode = {log["inode"]: log for log in self._logs.values() if log["inode"]}
        self._live: dict[int, str] = {}
        self._seen: dict[str, Signature] = {}
        """Files to skip until they change or another log loses its file."""

    def __call__(self, position: Mapping[str, Log] | None) -> Iterator[Batch]:
        """Yield batches indefinitely, resuming after `position`."""
        self._begin(position or {})
        while True:
            is_news = False
            found = self._look()
            live = {signature[0]: path for path, signature in found}
            if self._live.keys() - live.keys():
                self._seen = {}  # a skipped copy may now be the only remaining file of a log
            self._live, seen = live, self._seen
            for path, signature in found:
                if self._seen.get(path) == signature:
                    continue
                try:
                    for records in self._read(path, signature):
                        is_news = True
                        yield records, self._logs
                except FileNotFoundError:
                    is_news = True  # rotated during the read, so scan again
                except (OSError, StreamlogError) as error:  # the file may be in the middle of compression
                    self._seen[path] = signature
                    self._logger.log(INFO, "%s is left out until it changes: %s", path, error)
            if not is_news and self._seen is seen:
                self._forget()
                yield [], self._logs

    def _look(self) -> list[tuple[str, Signature]]:
        """Return all matching files, ordered by modification time with the oldest first."""
        found = []
        devices: dict[int, int] = {}
        for path in _expanded(self._paths):
            try:
                status = os.stat(path)
            except OSError:
                continue
            if S_ISREG(status.st_mode):
                inode = status.st_ino
                if devices.setdefault(inode, status.st_dev) != status.st_dev:  # inodes are per device
                    inode += status.st_dev * INODES
                found.append((status.st_mtime_ns, path, inode, status.st_size))
        return [(path, (inode, size, changed_ns)) for changed_ns, path, inode, size in sorted(found)]

    # -- reading ---------------------------------------------------------------------------------------------

    def _read(self, path: str, signature: Signature) -> Iterator[list[Record]]:
        """Yield a file's records after the position of its log."""
        inode, _, changed_ns = signature
        log = self._log_of(path, inode)
        self.unfinished.discard(path)
        if log is None:
            self._seen[path] = signature
            return
        log["path"] = self._path = path
        headers = (("file", os.fsencode(path)),)
        is_csv = self._is_csv or (self._split is lines and _CSV.search(path) is not None)
        split = rows if is_csv else self._split
        if self._is_csv:
            split = self._csv_records(path, inode, log)
        is_quiet = self._clock.wall_ms() - changed_ns // 1_000_000 >= QUIET_MS
        packed: list[str] = []
        with _opened(path, inode, lambda _, done: packed.append(done)) as file:
            position = log["marks"][-1][0]
            file.seek(max(0, position - MARK_BYTES))
            before = file.read(min(position, MARK_BYTES))
            rest = b""
            while True:
                # Double the buffer so that a long record is not rescanned many times.
                chunk = file.read(max(CHUNK_BYTES, len(rest)))
                if not _is_behind(file, position + len(rest), (before + rest)[-MARK_BYTES:]):
                    raise FileNotFoundError(f"{path} was truncated while it was read")
                rest += chunk
                # Compressed files are never appended to.
                is_whole = self._complete or "decompressed" in "".join(packed)
                bytes_max = DOCUMENT_BYTES_MAX if self._is_json else LINE_BYTES_MAX
                is_cut = len(rest) > bytes_max or (not chunk and is_whole)
                records, size = split(rest, headers, is_cut, is_cut or (not chunk and is_quiet))
                if size:
                    if not position and not self._is_csv:
                        self._tell_line_end(rest)
                    position += size
                    before = (before + rest[max(0, size - MARK_BYTES) : size])[-MARK_BYTES:]
                    marks = log["marks"]
                    log["marks"] = [*marks[:1], *marks[1:][2 - MARKS_MAX :], [position, _digest(before)]]
                    rest = rest[size:]
                    yield records
                if not chunk:
                    break
        if rest:
            self.unfinished.add(path)
        if not rest or not (self._waits or is_csv) or is_quiet:
            self._seen[path] = signature

    def _csv_records(self, path: str, inode: int, log: Log) -> CsvRecords:
        """Return a CSV splitter that uses the file's stored header, detecting it if necessary."""
        found = CsvRecords(log, self._encoding, self._tell)
        if log["marks"][-1][0] and "layout" not in log:
            with _opened(path, inode) as file:
                found.look(file.read(CHUNK_BYTES))
        return found

    def _tell_line_end(self, content: bytes) -> None:
        line, newline, _ = content.partition(b"\n")
        told = line_ending_warning(line, not newline)
        if told is not None and not (self._is_json and newline):
            self._tell(told)
        elif self._split is lines and line.strip() in (b"[", b"{"):
            self._tell(
                "has JSON over several lines, and each line became a record: format='json' takes documents"
            )

    def _tell(self, text: str) -> None:
        """Log a warning about the current file. Each source logs only its first warning."""
        if not self._has_told:
            self._has_told = True
            self._logger.log(WARNING, "%s %s", self._path, text)

    # -- log identity ----------------------------------------------------------------------------------------

    def _log_of(self, path: str, inode: int) -> Log | None:
        """Return the log that a file continues, or a new log.

        Return `None` if the file is a copy of another file that still exists.
        """
        own = self._by_inode.get(inode)
        if own is not None:
            if _holds(path, inode, own):
                return own
            self._release(own)
        older = [log for log in self._logs.values() if log is not own and _may_become(log["path"], path)]
        if older:
            positions = [position for log in older for position, _ in log["marks"]]
            digests = _digests(path, inode, positions)
            for log in sorted(older, key=lambda log: -int(log["marks"][-1][0])):
                if not _continues(log, path, digests):
                    continue
                if (original := self._live.get(log["inode"])) and _holds(original, log["inode"], log):
                    if _is_beginning(path, inode, original, log["inode"]):
                        return None
                    continue
                self._release(log)
                log["inode"] = inode
                self._by_inode[inode] = log
                return log
        new: Log = {"path": path, "inode": inode, "marks": [[0, ""]]}
        self._logs[str(max(map(int, self._logs), default=0) + 1)] = new
        self._by_inode[inode] = new
        return new

    def _release(self, log: Log) -> None:
        """Detach a log from its inode, which now belongs to another log."""
        if self._by_inode.pop(log["inode"], None) is not None:
            self._seen = {}
        log["inode"] = 0

    def _forget(self) -> None:
        """Evict the oldest logs whose files were deleted.

        Nothing is evicted while all files are missing, because their disk may only be unmounted.
        """
        gone = [name for name, log in self._logs.items() if log["inode"] not in self._live]
        if self._live:
            for name in gone[:-GONE_MAX]:
                self._by_inode.pop(self._logs.pop(name)["inode"], None)


def _expanded(paths: list[str]) -> Iterator[str]:
    """Yield each matching file once. Hidden files are included only if they are named explicitly."""
    found: dict[str, None] = {}
    for given in paths:
        for path in (
            sorted(glob(given, recursive=True)) if has_magic(given) and not os.path.exists(given) else [given]
        ):
            if not os.path.isdir(path):
                found[path] = None
                continue
            for folder, folders, names in os.walk(path):
                folders[:] = [name for name in folders if name[0] != "."]
                found.update((os.path.join(folder, name), None) for name in sorted(names) if name[0] != ".")
    yield from found


def _opened(path: str, inode: int, report: Report | None = None) -> BinaryIO:
    """Open a file's decoded content. Raise `FileNotFoundError` if another file has replaced it."""
    file = open_binary(path, report)
    if os.stat(path).st_ino != inode % INODES:
        file.close()
        raise FileNotFoundError(path)
    return file


def _digest(content: bytes) -> str:
    return blake2b(content, digest_size=8).hexdigest()


def _digests(path: str, inode: int, positions: Iterable[int]) -> dict[int, str]:
    """Return the digest of the bytes before each position that the file reaches, in one forward pass."""
    found: dict[int, str] = {}
    before, at = b"", 0
    with _opened(path, inode) as file:
        for position in sorted({*positions} - {0}):
            if position - MARK_BYTES > at:
                before, at = b"", position - MARK_BYTES
                if file.seek(at) != at:
                    break
            content = file.read(position - at)
            before, at = (before + content)[-MARK_BYTES:], at + len(content)
            if at < position:
                break
            found[position] = _digest(before)
    return found


def _is_behind(file: BinaryIO, position: int, before: bytes) -> bool:
    """Return whether the bytes just before `position` still equal `before`.

    This is always true for compressed files, which are not appended to.
    """
    try:
        return os.pread(file.fileno(), len(before), position - len(before)) == before
    except io.UnsupportedOperation:
        return True


def _holds(path: str, inode: int, log: Log) -> bool:
    """Return whether a file contains the bytes that were last read from `log`."""
    position, digest = log["marks"][-1]
    return not position or _digests(path, inode, [position]).get(position) == digest


def _may_become(path: str, other: str) -> bool:
    """Return whether rotation could rename `path` to `other`, as in app.log.1 or app-20260102.log.gz."""
    if path == other:
        return True
    folder, name = os.path.split(path)
    root = os.path.join(folder, name.split(".")[0])
    return len(other) > len(path) and other.startswith(root) and not other[len(root)].isalnum()


def _continues(log: Log, path: str, digests: Mapping[int, str]) -> bool:
    """Return whether a file matches the last of the log's marks that it is long enough to reach."""
    reached = [mark for mark in log["marks"] if mark[0] in digests]
    if not reached or digests[reached[-1][0]] != reached[-1][1]:
        return False
    # Under the same name the file must contain the whole log: two logs may share a first line.
    return log["path"] != path or (reached[-1] is log["marks"][-1] and reached[-1][0] >= MARK_BYTES)


def _is_beginning(path: str, inode: int, other: str, other_inode: int) -> bool:
    """Return whether the whole content of a file is a prefix of another file."""
    with _opened(path, inode) as file:
        size = 0
        while content := file.read(CHUNK_BYTES):
            size += len(content)
    return _digests(path, inode, [size]).get(size) == _digests(other, other_inode, [size]).get(size)
