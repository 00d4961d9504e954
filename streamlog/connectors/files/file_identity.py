"""Recognize log files across rotation, truncation and compression.

    logs/app.log  --rename--> app.log.1 --gzip--> app.log.2.gz     the same log: resume at its position
                  --copy----> app.log.1, then truncated            the copy is the old log; the file is new

A log is identified by its inode as long as the 256 bytes before its position are unchanged. If they differ,
the file was truncated or the inode was reused, and the file is read from the start as a new log.

A file with an unknown inode continues a known log if it contains the same bytes at a recorded position and
its name could result from rotation. That name is either longer than the old one or identical to it (a file
replaced by a longer version of itself). Each log keeps several marks, pairs of a position and a digest,
because a copy may be shorter than the data read before the truncation.

    position: {"7": {"path": "logs/app.log", "inode": 1234, "marks": [[bytes, digest], ...],
                     "head": [bytes, checksum]}, ...}

`head` describes the first bytes of the log. It only serves as an index, so that a new file is not compared
with every known log. Positions from earlier releases lack it until their file has been seen again.

Sources: logrotate(8) for file names and rotation methods.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Mapping
from hashlib import blake2b
from typing import Any, BinaryIO, Final, NamedTuple
from zlib import crc32

from streamlog.connectors.files.file_listing import INODES
from streamlog.connectors.running.positions import TrackedPosition
from streamlog.files import Report, open_binary

MARK_BYTES: Final = 256
MARKS_MAX: Final = 4
HEAD_BYTES: Final = 1024
HEAD_STEP: Final = 16
"""The length of a head is rounded down to a multiple of this, to limit the number of lengths to try."""
CHUNK_BYTES: Final = 1 << 20
GONE_MAX: Final = 100
"""The number of logs to remember after their files disappear, since a compressed copy may appear later."""
_NUMBERS: Final = re.compile(r"(?<![0-9a-f])[0-9a-f]+(?![0-9a-f])(?<=[0-9a-f]{4})|\d+")
_BOUNDARY: Final = re.compile(r"[\W_]")

Log = dict[str, Any]
_Head = tuple[int, ...]


class Copy(NamedTuple):
    """The result of `Logs.identify` for a file that only repeats the beginning of another file."""

    original: str


class Logs:
    """The logs of one source, by number.

    Attributes:
        position: The source's position. Its numbered fields are the logs.
        live: The path of each inode in the latest scan.
        releases: The number of times that a log has lost its file. A `Copy` may then continue that log.
    """

    def __init__(self, position: Mapping[str, Any]) -> None:
        self.position = TrackedPosition(position)
        self.live: dict[int, str] = {}
        self.releases = 0
        self._logs: dict[str, Log] = {number: log for number, log in position.items() if number.isdecimal()}
        self._last_number = max(map(int, self._logs), default=0)
        self._by_inode = {log["inode"]: number for number, log in self._logs.items() if log["inode"]}
        self._by_path: dict[str, set[str]] = {}
        self._by_root: dict[str, dict[_Head, dict[str, set[str]]]] = {}
        """The logs by the root of their name, their head and the shape of their name."""
        self._head_sizes: set[int] = set()
        for number in self._logs:
            self._index(number)

    def __getitem__(self, number: str) -> Log:
        return self._logs[number]

    def set_live(self, live: dict[int, str]) -> None:
        """Record which files exist."""
        self.releases += bool(self.live.keys() - live.keys())
        self.live = live

    def identify(self, path: str, inode: int) -> str | Copy:
        """Return the number of the log that a file continues, or that of a new log."""
        with open_listed(path, inode) as file:
            head = file.read(HEAD_BYTES)
        number = self._by_inode.get(inode)
        if number is not None and not _holds(path, inode, self[number]):
            self._release(number)
            found = self._predecessor(path, inode, head, excluded=number)
        else:
            found = number or self._predecessor(path, inode, head, excluded=None)
        if isinstance(found, Copy):
            return found
        if found is None:
            self._last_number += 1
            found = str(self._last_number)
            self._logs[found] = self.position[found] = {"path": path, "inode": inode, "marks": [[0, ""]]}
            self._index(found)
        log = self[found]
        if log["inode"] != inode:
            self._release(found)
        self._by_inode[inode] = found
        self._update(found, path=path, inode=inode)
        if "head" not in log:
            self.set_head(found, head[: min((size for size, _ in log["marks"] if size), default=0)])
        return found

    def has_replaced_another(self, number: str) -> bool:
        """Return whether a log has the path of an earlier one that was overwritten rather than renamed."""
        others = (self[other] for other in self._by_path[self[number]["path"]] if other != number)
        return any(log["marks"][-1][0] and log["inode"] not in self.live for log in others)

    def set_head(self, number: str, content: bytes) -> None:
        """Index a log by its first bytes, all of which must have been consumed."""
        size = min(len(content), HEAD_BYTES)
        size -= size % HEAD_STEP if size > HEAD_STEP else 0
        if size:
            self._update(number, head=[size, crc32(content[:size])])

    def advance(self, number: str, position: int, before: bytes) -> None:
        """Move a log's position. `before` holds the `MARK_BYTES` that precede it."""
        log = self[number]
        marks = log["marks"]
        log["marks"] = [*marks[:1], *marks[1:][2 - MARKS_MAX :], [position, _digest(before)]]
        self.position.changed.add(number)

    def evict(self, unreadable: tuple[str, ...]) -> None:
        """Evict the oldest logs whose files were deleted.

        Nothing is evicted while all files are missing, because their disk may only be unmounted. Nor are
        logs below the `unreadable` paths.
        """
        if self.live:
            gone = [
                number
                for number, log in self._logs.items()
                if log["inode"] not in self.live and not log["path"].startswith(unreadable)
            ]
            for number in gone[:-GONE_MAX]:
                self._unindex(number)
                self._by_inode.pop(self._logs.pop(number)["inode"], None)
                del self.position[number]
                self.position.changed.add(number)

    def _predecessor(self, path: str, inode: int, head: bytes, excluded: str | None) -> str | Copy | None:
        """Return the log that a file with an unknown inode continues, if there is one."""
        numbers = sorted(self._candidates(path, head) - {excluded}, key=int)
        if not numbers:
            return None
        digests = _digests(path, inode, [size for number in numbers for size, _ in self[number]["marks"]])
        for number in sorted(numbers, key=lambda number: -int(self[number]["marks"][-1][0])):
            log = self[number]
            if not _continues(log, path, digests):
                continue
            original = self.live.get(log["inode"])
            if original is None or not _holds(original, log["inode"], log):
                return number
            if _may_be_copy(log["path"], path) and _is_prefix(path, inode, original, log["inode"]):
                return Copy(original)
        return None

    def _candidates(self, path: str, head: bytes) -> set[str]:
        """Return the logs that had this path, or that begin with `head` and could have been rotated to it.

        Names that differ only in their numbers, such as job.9.log and job.10.log, are different logs.
        """
        found = set(self._by_path.get(path, ()))
        start = len(path) - len(os.path.basename(path))
        roots = [self._by_root.get(path[: end.start()]) for end in _BOUNDARY.finditer(path, start)]
        if not any(roots):
            return found
        heads = [(), *((size, crc32(head[:size])) for size in self._head_sizes if size <= len(head))]
        shape = _shape(path)
        for by_head in filter(None, roots):
            for candidate in heads:
                for other_shape, numbers in by_head.get(candidate, {}).items():
                    if other_shape != shape:
                        found.update(number for number in numbers if len(self[number]["path"]) < len(path))
        return found

    def _release(self, number: str) -> None:
        """Detach a log from its inode, which no longer holds it."""
        self.releases += self._by_inode.pop(self[number]["inode"], None) is not None
        self._update(number, inode=0)

    def _update(self, number: str, **fields: Any) -> None:
        log = self[number]
        if any(log.get(name) != value for name, value in fields.items()):
            self._unindex(number)
            log.update(fields)
            self._index(number)
        self.position.changed.add(number)

    def _index(self, number: str) -> None:
        log = self[number]
        path, head = log["path"], tuple(log.get("head", ()))
        self._by_path.setdefault(path, set()).add(number)
        self._head_sizes.update(head[:1])
        if head or log["marks"][-1][0]:  # a log of which nothing was read cannot be continued
            by_shape = self._by_root.setdefault(_root(path), {}).setdefault(head, {})
            by_shape.setdefault(_shape(path), set()).add(number)

    def _unindex(self, number: str) -> None:
        log = self[number]
        path = log["path"]
        _discard(self._by_path, [path], number)
        _discard(self._by_root, [_root(path), tuple(log.get("head", ())), _shape(path)], number)


def _discard(index: dict[Any, Any], keys: list[Any], number: str) -> None:
    """Remove a number from the set at `keys` in nested dicts, and the containers that become empty."""
    key, *rest = keys
    if key in index:
        if rest:
            _discard(index[key], rest, number)
        else:
            index[key].discard(number)
        if not index[key]:
            del index[key]


def _root(path: str) -> str:
    """Return the part of a path that rotation keeps: logs/app, for app.log.1 or app-20260102.log.gz."""
    name = os.path.basename(path)
    return path[: len(path) - len(name)] + name.partition(".")[0]


def _shape(path: str) -> str:
    """Return a file name with its decimal and hexadecimal numbers masked."""
    return _NUMBERS.sub("#", os.path.basename(path))


def _may_be_copy(path: str, other: str) -> bool:
    """Return whether a copy of `path` could be named `other`, such as app.log.1 or app.old for app.log."""
    stem = os.path.splitext(path)[0]
    return other.startswith(stem) and not other[len(stem) : len(stem) + 1].isalnum()


def open_listed(path: str, inode: int, report: Report | None = None) -> BinaryIO:
    """Open a file's decoded content. Raise `FileNotFoundError` if another file has replaced it."""
    file = open_binary(path, report)
    try:
        if os.stat(path).st_ino != inode % INODES:
            raise FileNotFoundError(path)
    except OSError:
        file.close()
        raise
    return file


def _digest(content: bytes) -> str:
    return blake2b(content, digest_size=8).hexdigest()


def _digests(path: str, inode: int, positions: Iterable[int]) -> dict[int, str]:
    """Return the digest of the bytes before each position that the file reaches, in one forward pass."""
    found: dict[int, str] = {}
    before, at = b"", 0
    with open_listed(path, inode) as file:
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


def _holds(path: str, inode: int, log: Log) -> bool:
    """Return whether a file contains the bytes that were last read from `log`."""
    position, digest = log["marks"][-1]
    return not position or _digests(path, inode, [position]).get(position) == digest


def _continues(log: Log, path: str, digests: Mapping[int, str]) -> bool:
    """Return whether a file matches the last of the log's marks that it is long enough to reach."""
    reached = [mark for mark in log["marks"] if mark[0] in digests]
    if not reached or digests[reached[-1][0]] != reached[-1][1]:
        return False
    # Under the same name the file must contain the whole log: two logs may share a first line.
    return log["path"] != path or (reached[-1] is log["marks"][-1] and reached[-1][0] >= MARK_BYTES)


def _is_prefix(path: str, inode: int, other: str, other_inode: int) -> bool:
    """Return whether the whole content of a file is a prefix of another file."""
    with open_listed(path, inode) as file:
        size = 0
        while content := file.read(CHUNK_BYTES):
            size += len(content)
    return _digests(path, inode, [size]).get(size) == _digests(other, other_inode, [size]).get(size)
