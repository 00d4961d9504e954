"""Read one file from the position of its log, and split it into records.

A line is complete once its newline is written, or once its file is idle. If such a line continues after all, it is
copied again in full, and from then on the lines of that log wait for their newline.

A run of NUL bytes at the start of a line is passed over. It is a hole, which logrotate's copytruncate leaves if the
writer does not append, or which a crash leaves. It holds no data.

A container's line can be split by a rotation. The reader of the later file then also consumes the rest of the earlier
one, so that both positions move in one batch.

The position moves only past content that was accepted, so a file that is repaired continues where it has stopped.
"""

import io
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from copy import deepcopy
from typing import BinaryIO, Final, NamedTuple
from zlib import crc32

from streamlog.connectors.files.csv_records import OPEN_ROW_BYTES_MAX
from streamlog.connectors.files.file_content import CHUNK_BYTES, HEAD_BYTES, MARK_BYTES, digest, open_listed
from streamlog.connectors.files.file_identity import Logs
from streamlog.connectors.files.file_listing import ListedFile
from streamlog.connectors.files.file_records import Split, lines
from streamlog.errors import StreamlogError, UnsupportedOperationError
from streamlog.files import compression_of
from streamlog.files.bad_rows import BadRow
from streamlog.files.binary_files import reject_known_formats
from streamlog.record import Headers, Record
from streamlog.runtime import platform

LEADING_HOLE: Final = bytes(4)
HOLE: Final = bytes(512)
"""The shortest runs of NUL bytes that count as a hole, at the start of a file and after a newline."""
OPEN_LINE: Final = "open_line"
"""The entry of a log's parser state with a last line that was taken without a newline, or False if one has continued."""


class Rules(NamedTuple):
    """The options for reading a file."""

    split: Split
    bad_rows: list[BadRow]
    """The list to which `split` adds what it rejects."""
    refine: Callable[[Segment, list[tuple[str, BadRow]]], list[Record]]
    """Returns the records to write, given the bad rows with their origins. It raises to stop the file before both."""
    undone_on_error: Callable[[], AbstractContextManager[object]]
    """Guards what `split` changes outside the log's parser state."""
    encoding: str | None
    """The encoding of the records. Positions count the bytes before their conversion, so it can be added later."""
    bytes_max: int
    """The amount of content to buffer for one record."""
    is_complete: bool
    """Whether a last line without a newline is a record."""
    is_quiet: bool
    """Whether the file has stopped growing, so that its last multiline record is complete."""
    format: str | None
    headers: Headers
    """The headers of every record. They share one tuple, which the garbage collector then soon ignores."""
    open_line_bytes_max: int = OPEN_ROW_BYTES_MAX
    """The longest line to store as `OPEN_LINE`."""


class Segment(NamedTuple):
    """Consecutive records of a file."""

    reader: FileReader
    records: list[Record]
    content: bytes
    size: int
    """The records were split from the first `size` bytes of `content`."""
    lines_before: int
    """The number of lines that the reader had consumed before them."""

    def may_exceed(self, size: int) -> bool:
        """Return False if the records are plain lines and a few samples prove that none exceeds `size`."""
        if self.reader.splits_lines:  # a longer line would fill one of these windows
            step = size // 2
            starts = range(0, self.size - step + 1, step)
            return any(self.content.find(b"\n", start, start + step) < 0 for start in starts)
        return True

    def origin(self, record: Record) -> str:
        """Return the file name and line number of a record, or the range of lines that contains it."""
        value = record.value or b""
        start = 0
        for other in self.records:  # pass over equal lines that come earlier
            if other is record:
                break
            if other.value == value:
                start = self.content.find(value, start) + len(value)
        at = self.content.find(value, start)
        if at >= 0:
            return self.reader.origin(self.lines_before + self.content.count(b"\n", 0, at))
        line_count = self.content.count(b"\n", 0, self.size - 1) + 1
        if self.reader.is_csv and line_count >= len(self.records):
            # Each row has a line. The other lines, such as a header or an empty one, may come before or after it.
            index = next(index for index, other in enumerate(self.records) if other is record)
            return self.reader.origin(self.lines_before + index, line_count - len(self.records))
        return self.reader.origin(self.lines_before, line_count - 1)


class FileReader:
    """One pass over the new content of a file. It advances the log's position before each segment.

    Attributes:
        start: The position at which the pass began.
        position: The number of bytes consumed, counted from the beginning of the file.
        splits_lines: Whether each record is one unchanged line.
        is_csv: Whether each record is a CSV row. Holes are not skipped then.
        continues_line: Whether the next content continues a line that was copied without a newline.
        earlier: The finished readers of the log's earlier files, whose remainders precede this file's content.
    """

    def __init__(
        self, file: ListedFile, logs: Logs, number: str, rules: Rules, earlier: Sequence[FileReader] = ()
    ) -> None:
        self.earlier = earlier
        self._file = file
        self._path = file.path
        self._modified_ns = file.modified_ns
        self._logs = logs
        self._number = number
        self._rules = rules
        self.splits_lines = rules.split is lines
        self.is_csv = rules.format == "csv"
        self.continues_line = False
        self.start = self.position = logs[number].last_mark.position
        self._checksum = logs[number].last_checksum
        self._head = b""
        """The log's first bytes, unless an earlier pass has consumed all of them."""
        self._before = b""
        """The last bytes before `position`."""
        self._buffer = b""
        """The content after `position` that has been read."""
        self._lines = 0
        self._lines_before_start: int | None = None

    @property
    def remainder(self) -> bytes:
        """The incomplete record at the end of the file, once all segments have been read."""
        return self._buffer if self._buffer.strip(b"\0") else b""

    def segments(self) -> Iterator[Segment]:
        """Yield the complete records.

        Raises:
            FileNotFoundError: The file was rotated or truncated in the meantime.
            UnsupportedOperationError: The file cannot be read past its position.
        """
        with open_listed(self._file) as file:
            if self.position < HEAD_BYTES:
                self._head = file.read(self.position)
                self._before = self._head[-MARK_BYTES:]
            else:
                file.seek(self.position - MARK_BYTES)
                self._before = file.read(MARK_BYTES)
            if digest(self._before) != self._logs[self._number].last_mark.digest:
                raise FileNotFoundError(f"{self._path} was truncated after the scan")
            self.continues_line = (
                not self._before.endswith(b"\n") and self.position > 0 and not self._rules.format
            )
            # Compressed files are never appended to.
            is_complete = self._rules.is_complete or compression_of(self._path) is not None
            is_json = self._rules.format == "json"
            has_more = True
            while has_more:
                # Double the buffer so that a long record is not rescanned many times.
                size = max(CHUNK_BYTES, len(self._buffer))
                if is_json:
                    size = min(size, max(1, self._rules.bytes_max + 1 - len(self._buffer)))
                has_more = self._fill(file, size)
                if not self.position:
                    reject_known_formats(self._buffer)
                # It has only got its newline.
                if self.continues_line and self._buffer.startswith((b"\n", b"\r\n")):
                    self._lines += 1
                    self._advance(self._buffer.index(b"\n") + 1)
                if not self.is_csv and b"\0" in self._buffer:
                    yield from self._pass_holes(is_final=is_complete and not has_more)
                takes_line = is_complete and not has_more
                takes_record = takes_line or (self._rules.is_quiet and not has_more)
                yield from self._split(self._buffer, takes_line, takes_record)
                if len(self._buffer) > self._rules.bytes_max:  # end the record at its last complete line
                    if is_json:
                        limit = f"{self._rules.bytes_max >> 20} MiB"
                        raise UnsupportedOperationError(
                            f"has a JSON document of more than {limit}; export it as JSON Lines"
                        )
                    yield from self._split(self._buffer[: self._buffer.rfind(b"\n") + 1], True, True)
                if len(self._buffer) > self._rules.bytes_max:
                    has_more = self._skip_line(file, is_complete)

    def origin(self, passed: int, more: int = 0) -> str:
        """Describe the line that follows the first `passed` lines of this pass, and `more` lines after it."""
        try:
            if self._lines_before_start is None:
                self._lines_before_start = self._count_lines(self.start)
        except OSError, StreamlogError:
            return f"{self._path}, line {passed + 1} after byte {self.start}"
        first = self._lines_before_start + passed + 1
        return f"{self._path}, " + (f"one of lines {first} to {first + more}" if more else f"line {first}")

    def _count_lines(self, size: int) -> int:
        count = 0
        with open_listed(self._file) as file:
            while size and (content := file.read(min(size, CHUNK_BYTES))):
                count += content.count(b"\n")
                size -= len(content)
        return count

    def _fill(self, file: BinaryIO, size: int) -> bool:
        """Read more content into the buffer. Return whether there was any."""
        chunk = file.read(size)
        known = (self._before + self._buffer[-MARK_BYTES:])[-MARK_BYTES:]
        try:
            self._modified_ns = os.fstat(file.fileno()).st_mtime_ns
            current = platform.pread(
                file.fileno(), len(known), self.position + len(self._buffer) - len(known)
            )
        except io.UnsupportedOperation:  # compressed or converted content cannot be read at an offset
            current = known
        if current != known:
            raise FileNotFoundError(f"{self._path} was truncated while it was read")
        self._buffer += chunk
        return bool(chunk)

    def _split(self, content: bytes, takes_line: bool, takes_record: bool) -> Iterator[Segment]:
        """Consume the complete records in `content`, which is a prefix of the buffer."""
        if not content:
            return
        rules = self._rules
        log = self._logs[self._number]
        parser = deepcopy(log.parser)
        start = (log.parser.get(OPEN_LINE) or "").encode("latin-1") if self.continues_line else b""
        carried = b"".join(reader.remainder for reader in self.earlier)
        content = text = carried + start + content
        if rules.encoding:
            text = content.decode(rules.encoding, "surrogateescape").encode(errors="surrogateescape")
        rules.bad_rows.clear()
        try:
            with rules.undone_on_error():
                records, size = rules.split(text, rules.headers, takes_line, takes_record)
                if not (size or rules.bad_rows):
                    return
                self._lines -= carried.count(b"\n")
                segment = Segment(self, records, text, size, self._lines)
                bad = [(self.origin(self._lines + row.line), row) for row in sorted(rules.bad_rows)]
                segment = segment._replace(records=rules.refine(segment, bad))
        except Exception:
            log.parser = parser
            raise
        self._lines += len(records) if self.splits_lines else text.count(b"\n", 0, size)
        size = size if text is content else _size_before_decoding(content, text, size)
        if self.continues_line and OPEN_LINE in log.parser:
            log.parser[OPEN_LINE] = False
        elif not rules.format and content[size - 1] not in b"\n" and OPEN_LINE not in log.parser:
            line = content[content.rfind(b"\n", 0, size) + 1 : size]
            if len(line) <= rules.open_line_bytes_max:
                log.parser[OPEN_LINE] = line.decode("latin-1")
        for reader in self.earlier:
            taken = min(size, len(reader.remainder))
            self._lines += reader.remainder.count(b"\n", taken)
            reader._advance(taken)
            size -= taken
        self._advance(size - len(start))
        yield segment

    def _consume(self, size: int) -> None:
        if self.position < HEAD_BYTES:
            self._head += self._buffer[: min(size, HEAD_BYTES)]
        self._before = (self._before + self._buffer[max(0, size - MARK_BYTES) : size])[-MARK_BYTES:]
        if self._checksum is not None:
            self._checksum = crc32(memoryview(self._buffer)[:size], self._checksum)
        self._buffer = self._buffer[size:]
        self.position += size

    def _advance(self, size: int) -> None:
        """Consume content, and store the position after it."""
        self._consume(size)
        if self.continues_line and self._logs[self._number].parser.get(OPEN_LINE):
            del self._logs[self._number].parser[OPEN_LINE]
        self.continues_line = False
        self._logs.advance(
            self._number, self.position, self._before, self._head, self._checksum, self._modified_ns
        )

    def _pass_holes(self, is_final: bool) -> Iterator[Segment]:
        """Consume the holes in the buffer and the records before them.

        A hole alone does not move the stored position, because a preallocated file is filled in later.
        """
        while True:
            if self._buffer.startswith(HOLE if self.position else LEADING_HOLE):
                size = len(self._buffer) - len(self._buffer.lstrip(b"\0"))
                if size == len(self._buffer) and not is_final:  # keep enough to recognize the same hole
                    self._consume(max(0, size - len(HOLE)))
                    return
                self._consume(size)
            end = self._buffer.find(b"\n" + HOLE) + 1
            before = self.position
            yield from self._split(self._buffer[:end], True, True)
            if self.position == before:
                return

    def _skip_line(self, file: BinaryIO, is_complete: bool) -> bool:
        """Reject the line at the start of the buffer. Return False if its end has not been written yet."""
        start = self.position
        while b"\n" not in self._buffer:
            self._consume(max(0, len(self._buffer) - 1))
            if not self._fill(file, CHUNK_BYTES):
                if not is_complete:
                    return False
                break
        size = self._buffer.find(b"\n") + 1 or len(self._buffer)
        limit = f"{self._rules.bytes_max >> 20} MiB per line"
        problem = f"bytes {start} to {self.position + size} exceed the limit of {limit}"
        bad = self.origin(self._lines), BadRow(0, b"", problem)
        self._rules.refine(Segment(self, [], b"", 0, self._lines), [bad])
        self._advance(size)
        self._lines += 1
        return True


def _size_before_decoding(content: bytes, text: bytes, size: int) -> int:
    """Return the size in `content` of `text[:size]`, which is all of it or ends with a line ending."""
    if size == len(text):
        return len(content)
    ending = text[size - 1 : size]
    return len(content) - len(content.split(ending, text.count(ending, 0, size))[-1])
