"""Recognize logs across rotation, truncation and compression.

    logs/app.log  --rename--> app.log.1 --gzip--> app.log.2.gz     the same log: resume at its position
                  --copy----> app.log.1, then truncated            the copy is the old log; the file is new

A log is the content that was read from a file. A file continues the longest log that it begins with, unless
another file still holds that log. A file with a rotated name that only repeats the beginning of that log is a
copy, and is not read. Any other file is a new log. Otherwise names count only where content proves too little;
see `Logs._may_continue`. For an export that is downloaded again, see `Logs._earlier_download`.
"""

import os
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from copy import deepcopy
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgspec

from streamlog.connectors.files.file_content import (
    HEAD_BYTES,
    MARK_BYTES,
    Mark,
    checksum_of,
    digest,
    digests_at,
    end_of,
    head_of,
    is_prefix,
)
from streamlog.connectors.files.file_listing import ListedFile
from streamlog.connectors.files.file_names import (
    COMPRESSED,
    has_rotation_suffix,
    is_named_after,
    is_rotated_name,
    masked_name,
    names_before_rotation,
    stem_of,
    stems_in,
)
from streamlog.connectors.running.positions import TrackedPosition
from streamlog.errors import StreamlogError
from streamlog.files.dated_names import DatedName, first_download

MARKS_MAX: Final = 4
HEAD_STEP: Final = 16
"""The length of a head is rounded down to a multiple of this, to limit the number of lengths to try."""
HEAD_LINES: Final = 32
GONE_MAX: Final = 100
"""The number of logs to remember after their files disappear, since a compressed copy may appear later."""
ORIGINALS_MAX: Final = 8
"""The number of files from one series of names that a possible copy is compared with, the newest first."""
TRUNCATION_NS: Final = 60 * 10**9
"""The longest time that copytruncate is assumed to take between the copy and the truncation."""
COMPARED_BYTES_MAX: Final = 1 << 20
"""The size up to which a log is compared in full whenever its file grows."""


class Checksum(NamedTuple):
    """The CRC-32 of a log's first `size` bytes."""

    size: int
    crc: int


NO_CHECKSUM: Final = Checksum(0, 0)


class Log(msgspec.Struct, omit_defaults=True, rename=lambda name: name.removeprefix("is_")):
    """A numbered field of the source's position."""

    path: str
    inode: int  # 0 once its file has other content
    marks: list[Mark]  # the first and the latest positions
    head: Checksum = NO_CHECKSUM
    checksum: Checksum = NO_CHECKSUM  # of all that was read, if that is known
    line_sums: str | None = None  # a short checksum of each line in the head
    name: str = ""  # the path that it had before rotation
    link: str = ""  # the symbolic link that leads to that path, or has led to it; see `linked_logs`
    since: int | None = None  # when the source began to read that path
    written: tuple[int, ...] = ()  # its modification times when it was first seen and last read, if known
    copied: int | None = None  # the modification time of the latest copy that rotation made
    superseded: int | None = None  # when a later log began with all of it, so that it is only a common header
    finished: tuple[int, ...] = ()  # its rotated file's modification time and size at its end, and the time
    is_copy: bool = False  # its file is a copy, which is never read
    is_unfinished: bool = False  # the last read left an incomplete record, or some rows of an export
    is_gone: bool = False  # the search for its file has ended
    is_stopped: bool = False  # its content after the position could not be read, and awaits a repair
    is_overwritten: bool = False  # another file has taken its path, and it was not found elsewhere
    parser: dict[str, Any] = {}  # the state of its splitter, such as `CsvRecords`, stored at the top level

    @classmethod
    def from_stored(cls, stored: Mapping[str, Any]) -> Log:
        parser = {key: value for key, value in stored.items() if key not in cls.__struct_encode_fields__}
        return msgspec.convert({**stored, "parser": parser}, cls)

    def stored(self) -> dict[str, Any]:
        fields: dict[str, Any] = msgspec.to_builtins(self)
        return {**fields.pop("parser", {}), **fields}

    @property
    def last_mark(self) -> Mark:
        """The mark up to which the log has been read."""
        return self.marks[-1]

    @property
    def last_checksum(self) -> int | None:
        """The checksum of all that was read, if it is known."""
        return self.checksum.crc if self.checksum.size == self.last_mark.position else None

    @property
    def progress(self) -> tuple[int, int, int]:
        """The bytes and Parquet rows that have been read, and a checksum that distinguishes other content."""
        return self.last_mark.position, self.parser.get("rows", 0), self.checksum.crc

    @property
    def lineage(self) -> tuple[object, ...]:
        """An identity that a log keeps when it grows, moves or is adopted by another connector."""
        return os.path.basename(self.name), *self.written[:1]

    def has_all_of(self, file: ListedFile) -> bool:
        """Return whether an export that holds this log was read to its end, and has not changed since."""
        is_unchanged = (self.last_mark.position, *self.written[1:]) == (file.size, file.modified_ns)
        return is_unchanged and not self.is_unfinished

    @property
    def may_have_more(self) -> bool:
        """Whether a log that has lost its file may have had further lines, because it was not rotated."""
        was_copied = self.copied is not None and self.written[1] - self.copied < TRUNCATION_NS
        return not (self.path != self.name or has_rotation_suffix(self.path) or was_copied or self.is_copy)

    def set_head(self, content: bytes) -> None:
        """Set `head` and `line_sums` from the log's first bytes, if there are any."""
        size = min(len(content), HEAD_BYTES)
        size -= size % HEAD_STEP if size > HEAD_STEP else 0
        if size:
            self.head = Checksum(size, crc32(content[:size]))
            self.line_sums = _line_checksums(content[:size])


def holds(file: ListedFile, log: Log) -> bool:
    """Return whether a file begins with the bytes that were read from a log."""
    position, expected = log.last_mark
    return not position or (
        digests_at(file, [position]).get(position) == expected and not _differs_earlier(file, log)
    )


def _differs_earlier(file: ListedFile, log: Log) -> bool:
    """Return whether a file that matches a log's last mark has other content before it."""
    position = log.last_mark.position
    checksum = log.last_checksum
    if position <= MARK_BYTES or file.modified_ns in log.written[-1:]:
        return False
    if checksum is None or COMPARED_BYTES_MAX < position < file.size:
        position, checksum = log.head
    return checksum_of(file, position) != checksum


class Logs:
    """The logs of one source, by number.

    Attributes:
        position: The source's position, whose logs may be out of date.
        by_number: The logs.
    """

    def __init__(self, position: Mapping[str, Any]) -> None:
        self.position = TrackedPosition(position)
        numbers = sorted(filter(str.isdecimal, position), key=int)
        self.by_number = {number: Log.from_stored(position[number]) for number in numbers}
        self._last_number = max(map(int, self.by_number), default=0)
        self._by_inode = {log.inode: number for number, log in self.by_number.items() if log.inode}
        self._files: dict[int, ListedFile] = {}
        """The files of the current scan, by inode."""
        self._origins: Mapping[str, tuple[str, int]] = {}
        self._links: Mapping[str, str] = {}
        self._verified: set[ListedFile] = set()
        self._homeless: set[str] = set()
        """The logs that no file of the current scan holds."""
        self._by_head: dict[int, dict[int, set[str]]] = {}
        """The homeless logs, by the size and checksum of their head."""
        self._by_name: dict[tuple[str, str], set[str]] = {}
        """The homeless logs, by the directory and stem of their last path."""
        self._by_stem: dict[tuple[str | None, str], dict[str, deque[ListedFile]]] = {}
        """The newest files by directory (None for all), stem and masked name. It is filled on first use."""
        self._rotated: dict[str, set[str]] = {}
        """The logs that have left their path, by that path."""
        self._downloads: dict[str, set[str]] = {}
        """The logs by their name without a download number. It is filled on first use."""

    def __getitem__(self, number: str) -> Log:
        return self.by_number[number]

    def of_file(self, file: ListedFile) -> str | None:
        """Return the number of the log that was last seen in a file's inode."""
        return self._by_inode.get(file.inode)

    def name_of(self, file: ListedFile) -> str:
        """Return the path that a file of the current scan is taken to have had before rotation."""
        return self._origins.get(file.path, (file.path, 0))[0]

    def is_copy(self, file: ListedFile) -> bool:
        """Return whether a file is a copy whose content has all been read from the original."""
        number = self.of_file(file)
        return number is not None and self[number].is_copy

    def edit(self, number: str) -> Log:
        """Return a log for the caller to change, and have it stored with the next position."""
        self.position.changed.add(number)
        return self[number]

    def updated_position(self) -> TrackedPosition:
        """Write the changed logs to `position`, and return it."""
        for number in self.position.changed & self.by_number.keys():
            self.position[number] = self[number].stored()
        return self.position

    def advance(
        self, number: str, position: int, before: bytes, head: bytes, checksum: int | None, modified_ns: int
    ) -> None:
        """Move a log's position. `before` holds the bytes that precede it, and `head` the log's first bytes."""
        log = self.edit(number)
        log.marks = [*log.marks[:1], *log.marks[1:][2 - MARKS_MAX :], Mark(position, digest(before))]
        log.written = (log.written[0], modified_ns)
        log.superseded = None
        log.is_stopped = False
        log.checksum = NO_CHECKSUM if checksum is None else Checksum(position, checksum)
        log.set_head(head)

    # -- scans -----------------------------------------------------------------------------------------------

    def begin_scan(self) -> None:
        """Discard what is known about the files of the previous scan."""
        self._files = {}
        self._by_head = {}
        self._by_stem = {}
        self._downloads = {}
        self._verified = set()
        self._homeless = set(self.by_number)
        self._by_name = {}

    def add_files(self, files: Iterable[ListedFile], unchanged: Mapping[str, ListedFile]) -> None:
        """Add files to the scan, and check that those that have changed still hold their logs."""
        for file in files:
            self._files[file.inode] = file
            number = self.of_file(file)
            if number is None:
                continue
            path = self[number].path
            # Rotation never moves a log back, so that is probably a new file in a reused inode.
            if path == file.path or not is_named_after(path, file.path):
                self._homeless.discard(number)
            try:
                if unchanged.get(file.path) != file:
                    self._verify(file)
            except OSError, StreamlogError:  # this is reported when the file is read
                if file.path != path:  # the inode may have been reused
                    self._homeless.add(number)

    def end_scan(self, origins: Mapping[str, tuple[str, int]], links: Mapping[str, str]) -> None:
        """Prepare for `identify`. New logs get their `name` and `since` by path, and their `link` by name."""
        self._origins = origins
        self._links = links
        for number in self._homeless:
            self._index(number)
        self._rotated = {}
        for number, log in self.by_number.items():
            if log.path != log.name:
                self._rotated.setdefault(log.name, set()).add(number)

    def missing(self) -> set[str]:
        """Return the logs that have lost their file, and whose search has not ended."""
        return {number for number in self._homeless if not self[number].is_gone}

    def has_file(self, number: str) -> bool:
        """Return whether a file of the current scan holds a log."""
        return number not in self._homeless

    def evict(self, unreadable: tuple[str, ...]) -> None:
        """Evict the oldest logs whose files were deleted.

        Nothing is evicted while all files are missing, because their disk may only be unmounted. Nor are
        logs below the `unreadable` paths.
        """
        if self._files:
            gone = [number for number in self._homeless if not self[number].path.startswith(unreadable)]
            for number in sorted(gone, key=int)[:-GONE_MAX]:
                self._by_inode.pop(self.by_number.pop(number).inode, None)
                self._homeless.remove(number)
                self.position.pop(number, None)
                self.position.changed.add(number)

    def _verify(self, file: ListedFile) -> bool:
        """Detach a file from its log if it has other content now. Return False in that case."""
        number = self.of_file(file)
        if number is not None:
            log = self[number]
            is_reused = file.path.endswith(COMPRESSED) and not log.path.endswith(COMPRESSED)
            # A file that was listed as empty may have been given the same first lines since.
            was_emptied = not file.size and log.last_mark.position and file not in self._verified
            if is_reused or not holds(file, log) or (was_emptied and os.path.getsize(file.path)):
                self._detach(number)
                return False
        self._verified.add(file)
        return True

    def _detach(self, number: str, is_gone: bool = False) -> None:
        log = self.edit(number)
        self._by_inode.pop(log.inode, None)
        log.inode = 0
        log.is_gone = is_gone or log.is_gone
        self._homeless.add(number)
        self._index(number)

    def _index(self, number: str) -> None:
        log = self[number]
        self._by_head.setdefault(log.head.size, {}).setdefault(log.head.crc, set()).add(number)
        self._by_name.setdefault((os.path.dirname(log.path), stem_of(log.path)), set()).add(number)

    # -- identification --------------------------------------------------------------------------------------

    def identify(
        self,
        file: ListedFile,
        is_export: bool = False,
        reuses_names: bool = False,
        has_keys: bool = False,
        is_table: bool = False,
    ) -> tuple[str | None, ListedFile | None]:
        """Decide which log a file holds.

        Args:
            file: A file of the current scan.
            is_export: Whether the file may be a second download of an earlier one.
            reuses_names: Whether the user has said that new rows arrive under the names of earlier files.
            has_keys: Whether its rows have keys, so that a later export may have overwritten them.
            is_table: Whether each key has one current row, which a download under another number would revert.

        Returns:
            The number of the log to read from the file, or None if it has nothing to read. If the file is a
            copy, also its original. A copy has no log of its own until the original has been read that far.

        Raises:
            FileNotFoundError: A file has changed since the scan in a way that affects the result.
        """
        if file not in self._verified:
            self._verify(file)
        own = self.of_file(file)
        if own is not None and self._is_settled(self[own], file):
            return own, None
        head = head_of(file)
        if not head:
            self._attach(own, file)  # it may become a copy, so it is identified again before it is read
            return None, None
        number, is_complete = self._longest(file, head, own)
        if is_export and has_keys and number is not None and self._was_overwritten(number, file.path):
            number = None
            is_complete = False
        continued_bytes = 0 if number is None else self[number].last_mark.position
        if is_export and (number != own or not continued_bytes):
            earlier = self._earlier_download(file, self._earlier_logs(file.path), reuses_names)
            if earlier is None and is_table:
                earlier = self._earlier_download(file, self._downloads_of(file.path), reuses_names)
            if earlier is not None and self[earlier].last_mark.position >= continued_bytes:
                return self._attach(
                    earlier if earlier in self._homeless else self._duplicate(earlier, file.path), file
                ), None
        log = self[number] if number is not None and self[number].last_mark.position else None
        is_known = log is not None and number == own and (is_complete or log.path == file.path)
        original = None if is_known else self._original(file)
        if original is not None:
            self.identify(original)
            if not is_complete or self.of_file(original) == number:  # else it only has the same first lines
                self._add_copy(file, head, original)
                return None, original
        if log is None and self._add_short_copy(file, head):
            return None, None
        if number is None:
            self._mark_superseded(file, head)
        number = self._attach(number, file)
        if self[number].line_sums is None:
            self.edit(number).set_head(head[: self[number].last_mark.position])
        return None if self[number].is_copy else number, None

    def _was_overwritten(self, number: str, path: str) -> bool:
        """Return whether a log has disappeared from a path, and other content was read there afterwards."""
        log = self[number]
        if not log.is_gone or log.name != path:
            return False
        return any(int(later) > int(number) for later in self._earlier_logs(path))

    def _earlier_logs(self, path: str) -> list[str]:
        """Return the logs that were read at a path and have left it."""
        homeless = self._by_name.get((os.path.dirname(path), stem_of(path)), ())
        return [
            number
            for number in (*homeless, *self._rotated.get(path, ()))
            if self[number].name == path and self[number].last_mark.position
        ]

    def _downloads_of(self, path: str) -> list[str]:
        """Return the logs that were read at a path with any download number, such as sales.csv and sales (1).csv."""
        if not self._downloads:
            for number, log in self.by_number.items():
                self._downloads.setdefault(first_download(log.name), set()).add(number)
        numbers = self._downloads.get(first_download(path), ())
        return [number for number in numbers if self[number].last_mark.position]

    def _earlier_download(self, file: ListedFile, numbers: list[str], reuses_names: bool) -> str | None:
        """Return the last of the logs `numbers` if a file repeats it, even if that is short or was archived."""
        if not numbers:
            return None
        number: str = max(numbers, key=int)
        log = self[number]
        if log.is_copy or _is_rotation_of(log.path, log) or not holds(file, log):
            return None
        if DatedName.of(os.path.basename(file.path)).dates:
            return number
        # A name such as today.csv may have the rows of another day, which happen to begin in the same way.
        return number if not reuses_names and end_of(file) == log.last_mark else None

    def _duplicate(self, number: str, name: str) -> str:
        """Add a log with the progress of one that keeps its own file, and return its number."""
        self._last_number += 1
        duplicate = str(self._last_number)
        self.by_number[duplicate] = msgspec.structs.replace(
            deepcopy(self[number]), inode=0, name=name, written=()
        )
        return duplicate

    def may_hold(self, file: ListedFile, number: str) -> bool:
        """Return whether a file outside the scan continues a homeless log, or is its short copy."""
        log = self[number]
        if self._may_continue(file, log) and holds(file, log):
            return True
        return self._is_short_copy(file, head_of(file), log)

    def _is_settled(self, log: Log, file: ListedFile) -> bool:
        """Return whether a file that holds a log cannot be anything else, as when it has only grown."""
        is_doubtful = log.is_copy or log.is_gone or log.superseded is not None
        return log.path == file.path and log.line_sums is not None and not is_doubtful

    def _longest(self, file: ListedFile, head: bytes, own: str | None) -> tuple[str | None, bool]:
        """Return the longest log that a file can continue, and whether the file ends with that log."""
        groups = [by_checksum.get(crc32(head[:size]), set()) for size, by_checksum in self._by_head.items()]
        if sum(map(len, groups)) > GONE_MAX:  # many logs have moved at once, as in a restored directory
            directory = os.path.dirname(file.path)
            stems = (stem_of(file.path), *stems_in(file.path))
            nearby = {number for stem in stems for number in self._by_name.get((directory, stem), ())}
            longest = self._longest_of(file, {n for group in groups for n in group & nearby}, own)
            if longest[0] not in (None, own):
                return longest
        return self._longest_of(file, set().union(*groups), own)

    def _longest_of(self, file: ListedFile, numbers: set[str], own: str | None) -> tuple[str | None, bool]:
        numbers &= self._homeless
        marks = {
            number: self[number].last_mark
            for number in (numbers if own is None else {*numbers, own})
            if self._may_continue(file, self[number])
        }
        if not marks:
            return None, False
        digests = digests_at(file, [mark.position + more for mark in marks.values() for more in (0, 1)])
        matches = []
        for number, (position, expected) in marks.items():
            log = self[number]
            is_complete = position + 1 not in digests
            has_moved = number != own or log.path != file.path
            is_superseded = has_moved and log.superseded is not None and file.modified_ns >= log.superseded
            if digests.get(position) == expected and (is_complete or not (log.is_copy or is_superseded)):
                rank = position, number == own, self._is_related(file, log), int(number)
                matches.append((rank, number, is_complete))
        for _, number, is_complete in sorted(matches, reverse=True):
            if number == own or not _differs_earlier(file, self[number]):  # `_verify` has compared its own
                return number, is_complete
        return None, False

    def _may_continue(self, file: ListedFile, log: Log) -> bool:
        """Return whether equal content would prove that a file continues a log. A few bytes alone do not."""
        position = log.last_mark.position
        if file.inode == log.inode or position >= MARK_BYTES:
            return True
        # An editor has saved its repair as a new file.
        if log.is_stopped and position and file.path == log.path:
            return True
        if is_named_after(file.path, log.path):
            return position > 0 or not log.is_gone
        return position > 0 and not log.is_gone and _is_renumbered(file, log)

    def _is_related(self, file: ListedFile, log: Log) -> bool:
        return file.path == log.path or any(is_named_after(file.path, path) for path in (log.path, log.name))

    def _original(self, file: ListedFile) -> ListedFile | None:
        """Return a file of which this one has a rotated name, and whose beginning it only repeats."""
        for other in self._namesakes(file):
            if is_prefix(file, other):
                return other
            if not other.path.endswith(COMPRESSED) and not self._verify(other):
                raise FileNotFoundError(f"{other.path} was truncated after the scan")
        return None

    def _namesakes(self, file: ListedFile) -> Iterator[ListedFile]:
        if not self._by_stem:
            for other in sorted(self._files.values()):
                for directory in (os.path.dirname(other.path), None):
                    by_mask = self._by_stem.setdefault((directory, stem_of(other.path)), {})
                    by_mask.setdefault(masked_name(other.path), deque(maxlen=ORIGINALS_MAX)).appendleft(other)
        candidates = dict.fromkeys(
            other
            for directory in (os.path.dirname(file.path), None)
            for stem in reversed(stems_in(file.path))
            for series in self._by_stem.get((directory, stem), {}).values()
            for other in series
        )
        return (
            other
            for other in candidates
            if other.inode != file.inode
            and is_named_after(file.path, other.path)
            and is_rotated_name(file.path, other.path)
        )

    def _is_short_copy(self, file: ListedFile, head: bytes, log: Log) -> bool:
        """Return whether rotation copied a log to this file before the last lines were read from the original.

        Only some of the content can be compared. But unlike an earlier or a later log with the same first
        lines, such a copy was written while the log was growing. A log that was read only once has no such period,
        so it needs a full head instead.
        """
        if log.line_sums is None:
            return False
        is_read_once = log.written[0] == log.written[1] and log.copied is None and log.path == log.name
        if not log.written[0] <= file.modified_ns <= log.written[1] and not (
            is_read_once and not log.is_gone and len(head) == log.head.size == HEAD_BYTES
        ):
            return False
        lines = _line_checksums(head[: log.head.size])
        if not _is_rotation_of(file.path, log) or not log.line_sums.startswith(lines):
            return False
        if len(head) >= log.head.size and crc32(head[: log.head.size]) != log.head.crc:
            return False
        marks = dict(log.marks)
        digests = digests_at(file, marks)
        return len(digests) < len(marks) and digests.items() <= marks.items()

    def _add_short_copy(self, file: ListedFile, head: bytes) -> bool:
        """Record a file as the copy of a homeless log if it is one. Return whether it is."""
        for number in sorted(self._homeless):
            if self._is_short_copy(file, head, self[number]) and not self._has_successor(self[number], file):
                self._record_copy(file, head, end_of(file), number)
                return True
        return False

    def _has_successor(self, log: Log, file: ListedFile) -> bool:
        """Return whether a rotated file holds all of a homeless log, or is a later short copy than `file`.

        Rotation makes one copy before it truncates. So `file` is then another log with the same first lines.
        """
        for other in self._files.values():
            if _is_rotation_of(other.path, log):
                is_later = file.modified_ns < other.modified_ns <= log.written[1]
                with suppress(StreamlogError):
                    if holds(other, log) or (is_later and self._is_short_copy(other, head_of(other), log)):
                        return True
        return False

    def _add_copy(self, file: ListedFile, head: bytes, original: ListedFile) -> None:
        end = end_of(file)
        if digests_at(original, [end.position]).get(end.position) != end.digest:
            raise FileNotFoundError(f"{original.path} was truncated after the scan")
        self._record_copy(file, head, end, self.of_file(original))

    def _record_copy(self, file: ListedFile, head: bytes, end: Mark, original: str | None) -> None:
        """Give a copy its own log once its content has been read, so that it can outlive the original."""
        own = self.of_file(file)
        if original is not None:
            log = self.edit(original)
            log.written = min(log.written[0], file.modified_ns), log.written[1]
            if _is_rotation_of(file.path, log):
                log.copied = file.modified_ns
        if original is not None and end.position <= self[original].last_mark.position:
            log = self.edit(self._attach(own if self.is_copy(file) else None, file))
            log.marks = [Mark(0, ""), end]
            log.is_copy = True
            log.set_head(head)
        elif own is not None:
            self._detach(own, is_gone=True)

    def _mark_superseded(self, file: ListedFile, head: bytes) -> None:
        """Find the rotated logs that consist only of the lines with which the next log at their path begins."""
        for number in self._rotated.get(self.name_of(file), ()):
            log = self[number]
            if log.superseded is not None or not _is_rotation_of(log.path, log):
                continue
            if log.head.size and crc32(head[: log.head.size]) == log.head.crc and holds(file, log):
                self.edit(number).superseded = file.modified_ns

    def _attach(self, number: str | None, file: ListedFile) -> str:
        """Make a file the holder of a log, or of a new log. Return the log's number."""
        own = self.of_file(file)
        if own is not None and own != number:
            self._detach(own, is_gone=True)
        name, since = self._origins.get(file.path, (file.path, None))
        if number is None:
            self._last_number += 1
            number = str(self._last_number)
            self.by_number[number] = Log(file.path, 0, [Mark(0, "")], name=name)
        log = self.edit(number)
        self._by_inode.pop(log.inode, None)
        self._by_inode[file.inode] = number
        self._homeless.discard(number)
        if is_named_after(file.path, log.name):
            name = log.name
        log.path = file.path
        log.inode = file.inode
        log.name = name
        log.link = self._links.get(name, log.link)
        log.is_gone = log.is_overwritten = False
        log.finished = ()
        if name != file.path:
            self._rotated.setdefault(name, set()).add(number)
        if self._downloads:
            self._downloads.setdefault(first_download(name), set()).add(number)
        if not log.written or (not log.last_mark.position and log.copied is None):
            log.written = file.modified_ns, file.modified_ns
        if log.since is None:
            log.since = since
        return number


def _is_rotation_of(path: str, log: Log) -> bool:
    return is_rotated_name(path, log.name)


def _is_renumbered(file: ListedFile, log: Log) -> bool:
    """Return whether rotation may have renamed and then compressed a log, as from app.1.log to app.2.log.gz."""
    if not file.path.endswith(COMPRESSED) or log.path.endswith(COMPRESSED):
        return False
    old, new = (set(names_before_rotation(os.path.basename(path))) for path in (log.path, file.path))
    return _is_rotation_of(file.path, log) or (bool(old & new) and file.modified_ns in log.written)


def _line_checksums(content: bytes) -> str:
    return "".join(f"{crc32(line) & 0xFFFF:04x}" for line in content.split(b"\n", HEAD_LINES)[:-1])
