"""The file source, which tails log files across rotation, truncation and compression.

    file_listing.py --> rotated_files.py --> file_identity.py --> file_reader.py --> batches of about 1 MiB
    which files match   where logs moved     which log each is    its new records

A file that cannot be read is skipped and reported (`file_reports.py`), and the other files are still copied.
Its position does not move, so it is read once it has been repaired.

With copytruncate rotation, lines written between the copy and the truncation are lost.

Sources: `streamlog.files` for compressed and UTF-16 input.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, NamedTuple

from streamlog import pitfalls
from streamlog.connectors.files.csv_records import FINISHED_MS, CsvRecords
from streamlog.connectors.files.earlier_reads import EarlierReads
from streamlog.connectors.files.file_content import CHUNK_BYTES, is_prefix, open_listed
from streamlog.connectors.files.file_identity import Log, Logs
from streamlog.connectors.files.file_listing import ListedFile, Listing, reading_order, reason_of
from streamlog.connectors.files.file_names import stem_of
from streamlog.connectors.files.file_reader import FileReader, Rules, Segment
from streamlog.connectors.files.file_records import (
    DOCUMENT_BYTES_MAX,
    LINE_BYTES_MAX,
    Split,
    json_documents,
    lines,
    lines_from,
    rows,
)
from streamlog.connectors.files.file_reports import SKIPPED_FIELD, Reports, warn_of_content
from streamlog.connectors.files.parquet_reader import RowSegment, parquet_segments
from streamlog.connectors.files.pattern_records import PatternRecords, compile_pattern
from streamlog.connectors.files.rotated_files import RotatedFiles
from streamlog.connectors.files.row_keys import keyed
from streamlog.connectors.running.destination import TABLE_TOPIC, Destination
from streamlog.connectors.running.row_descriptions import described_rows
from streamlog.connectors.running.source import Batch, Source
from streamlog.errors import ConfigError, StreamlogError
from streamlog.files import FilePath, line_ending_warning, local_path
from streamlog.files.binary_files import NUL_WARNING, implied_format
from streamlog.files.csv_cells import SPREADSHEETS
from streamlog.files.csv_options import CsvOptions, csv_options
from streamlog.files.parquet_rows import arrow
from streamlog.record import Record
from streamlog.runtime.clock import SystemClock

QUIET_MS: Final = 2_000
"""A multiline record is considered complete once its file has not grown for this long."""
BATCH_FILES_MAX: Final = 1_000
LAKE_HIDDEN: Final = "._"
"""In a directory of Parquet files, names such as `_SUCCESS` and `_positions` are not data."""
_CSV: Final = re.compile(r"\.(csv|tsv)(\.[^/]*)?$", re.IGNORECASE)


def files(
    paths: FilePath | Iterable[FilePath],
    *,
    first_line: str | None = None,
    pattern: str | None = None,
    format: str | None = None,
    complete: bool = False,
    encoding: str | None = None,
    header: bool | None = None,
    skip_rows: int | None = None,
    columns: Sequence[str] | None = None,
    delimiter: str | None = None,
    decimal: str | None = None,
    date_order: str | None = None,
    types: Mapping[str, str] | None = None,
    envelopes: bool = True,
    items: str | None = None,
    key: str | Sequence[str] | None = None,
) -> FileSource:
    """Create a source that tails files.

    Unreadable and corrupt files are skipped, as are lines that are too large for the topic unless
    `errors_tolerance` is `"none"`. Each is logged as a warning and listed in `Status.details["skipped"]`.

    Args:
        paths: Files, directories (read recursively) or glob patterns such as `"logs/*.log"`.
        first_line: A regular expression that matches the first line of each multiline record, such as
            `r"^\\d{4}-"` for logs with stack traces. Other lines belong to the preceding record.
        pattern: A regular expression with named groups, such as `r"(?P<time>\\S+) (?P<message>.*)"`. Each
            line that matches becomes a JSON object with one field per group. Their types are inferred as for
            CSV, and `types`, `decimal` and `date_order` apply. Other lines are copied unchanged.
        format: `"json"` reads single-line or multiline documents and array elements, as `streamlog produce
            --format json` does. `"csv"` reads rows as JSON objects keyed by the header. `"parquet"` reads
            rows with their types, and is the default if all files are named `.parquet`. Otherwise each line is
            a record by default.
        complete: Whether to accept a last line without a newline. Do not use this for files that are still
            being written.
        encoding: The encoding of CSV files that are not UTF-8 and have no byte order mark. Defaults to
            Windows-1252, which covers Latin-1.
        header: Whether the first row of a CSV file names its columns. Detected by default.
        skip_rows: The number of rows above the table of a CSV file, including empty ones. Detected by
            default.
        columns: The column names, for a CSV file without a header row or to replace its names.
        delimiter: The CSV field delimiter. By default a comma, semicolon, tab or `|` is detected.
        decimal: The decimal mark of numbers in CSV files, `"."` or `","`. Detected by default.
        date_order: `"dmy"`, `"mdy"` or `"ymd"`, for CSV dates such as 01/02/2024. Detected by default.
        types: The types of CSV columns, such as `{"zip": "string", "price": "decimal"}`. The name `"*"`
            matches all other columns. By default the types are inferred.
        envelopes: Whether a JSON object that has only record fields, such as `timestamp` and `value`,
            describes a record. If false, every document is stored whole as the value.
        items: The path of an array in each JSON document, such as `"data"` or `"result.rows"`. Each element
            becomes a record's value. This implies `format="json"`.
        key: The column, or list of columns, that becomes the record key. It requires a format or a pattern.

    Raises:
        ConfigError: An option is invalid or conflicts with another, or a CSV path names a spreadsheet.
    """
    listed = [paths] if isinstance(paths, (str, os.PathLike)) else list(paths)
    names = [os.path.expanduser(local_path(path, "paths")) for path in listed]
    if format is None:
        found = [file.path for file in Listing(names, LAKE_HIDDEN).files]
        format = implied_format(found or names, items)
    if items is not None and (format != "json" or not isinstance(items, str)):
        raise ConfigError(f"items={items!r}: expected a path, and JSON files", option="items", value=items)
    if format == "parquet":
        arrow()
    if format not in (None, "json", "csv", "parquet") or (format and (first_line or pattern)):
        allowed = "'json', 'csv', 'parquet'; first_line and pattern require that no format is set"
        raise ConfigError(
            f"format={format!r}; allowed: {allowed}", option="format", value=format, allowed=allowed
        )
    groups = None if pattern is None else compile_pattern(pattern)
    layout: dict[str, Any] = {
        "encoding": encoding,
        "header": header,
        "skip_rows": skip_rows,
        "columns": columns,
        "delimiter": delimiter,
    }
    if groups is not None:
        csv_options(format, **layout)  # raises if any is set
    csv = csv_options(
        "csv" if groups else format, **layout, decimal=decimal, date_order=date_order, types=types
    )
    for name in names:
        if format == "csv" and name.lower().endswith(SPREADSHEETS):
            message = f"{name}: spreadsheet files cannot be read; save it as CSV"
            raise ConfigError(message, option="paths", value=name)
    try:
        start = None if first_line is None else re.compile(first_line.encode())
    except re.error as error:
        raise ConfigError(
            f"first_line={first_line!r} is not a valid regular expression: {error}",
            option="first_line",
            value=first_line,
        ) from error
    keys = _key_columns(key, has_columns=bool(format or pattern))
    envelopes = envelopes and items is None
    return FileSource(names, FileOptions(format, complete, start, groups, csv, envelopes, items, keys))


def _key_columns(key: object, has_columns: bool) -> tuple[str, ...]:
    if key is None:
        return ()
    columns: tuple[Any, ...] = tuple(key) if isinstance(key, (list, tuple)) else (key,)
    if not columns or not all(isinstance(name, str) and name for name in columns):
        raise ConfigError(f"key={key!r:.80}: expected a column name or a list of them", option="key")
    if not has_columns:
        message = (
            f"key={key!r}: plain lines have no columns; set a format, such as --format csv, or a pattern"
        )
        raise ConfigError(message, option="key")
    return columns


class FileOptions(NamedTuple):
    """The validated options of `files`."""

    format: str | None
    complete: bool
    first_line: re.Pattern[bytes] | None
    pattern: re.Pattern[str] | None
    csv: CsvOptions
    envelopes: bool
    items: str | None
    key: tuple[str, ...]

    @property
    def parsing(self) -> str:
        """A description of the options that decide what a record is."""
        given = {"format": self.format, "items": self.items, "key": ",".join(self.key)}
        return " ".join(f"{name}={value}" for name, value in given.items() if value) or "no format"


class FileSource(Source):
    """A source that tails files.

    Attributes:
        unfinished: The files that ended in an incomplete record when they were last read.
        earlier_reads: Set by the worker, so that files which the topic already has are not copied again.
        topic_config: The options for a new topic. Rows of a table do not expire, unlike log lines.
    """

    def __init__(self, paths: list[str], options: FileOptions) -> None:
        self.unfinished: set[str] = set()
        self.earlier_reads: EarlierReads | None = None
        self.reporter = self
        self.topic_config = TABLE_TOPIC if options.format else None
        self._paths = paths
        self._hidden = LAKE_HIDDEN if options.format == "parquet" else "."
        self._options = options
        self._clock = SystemClock()
        self._reports = Reports()
        self._logs = Logs({})
        self._rotated_files = RotatedFiles()
        self._files: dict[str, ListedFile] = {}
        """The files of the latest scan by path, in reading order."""
        self._done: dict[str, ListedFile] = {}
        """The files that need not be read again until they change."""
        self._copies: dict[ListedFile, ListedFile] = {}
        """The original of each copy that has not been reported yet."""
        self._missing: set[str] = set()
        """The logs that the previous scan did not find."""
        self._idle: set[str] = set()
        """The missing logs that were seen to have stopped growing, so that their deletion loses nothing."""
        self._segments: list[Segment | RowSegment] = []
        """The current batch."""

    @property
    def skipped(self) -> int:
        """The number of files and lines that were skipped."""
        return self._reports.count

    def attach(self, destination: Destination) -> None:
        super().attach(destination)
        key = self._options.key
        has_rows = self._options.format in ("csv", "parquet") or (self._options.format and key)
        # The types of the key columns may differ between files.
        rows = described_rows(dict.fromkeys(key), is_object=len(key) > 1, is_unique=False)
        destination.describe(destination.topic, rows if has_rows else None)

    def details(self) -> dict[str, Any]:
        """Return the skipped files and lines, for the connector's status."""
        summary = self._reports.summary()
        return {"skipped": summary} if summary else {}

    def may_exceed(self, size: int) -> bool:
        """Return False if no value in the current batch can be larger than `size` bytes."""
        return any(segment.may_exceed(size) for segment in self._segments)

    def origin(self, record: Record) -> str:
        """Return the file name and line number of a record in the current batch."""
        segment = next(
            segment for segment in self._segments if any(other is record for other in segment.records)
        )
        return segment.origin(record)

    def report_skipped(self, origin: str, reason: str) -> None:
        """Report that the topic did not accept a record."""
        self._reports.skip_line(origin, reason)

    def __call__(self, position: Mapping[str, Any] | None) -> Iterator[Batch]:
        """Yield batches indefinitely, resuming after `position`."""
        if self.earlier_reads is not None:
            listing = Listing(self._paths, self._hidden)
            position = self.earlier_reads.resume(position or {}, listing, self._options.parsing)
        self._logs = Logs(position or {})
        self._done, self._copies, self._segments, self._missing = {}, {}, [], set()
        try:
            listing = self._scan()
            for path in listing.unmatched:
                pitfalls.warn(
                    "file-not-read", f"{path} does not match any file yet", "nothing is read from it", count=0
                )
            while True:
                yield from self._batches(listing)
                listing = self._scan()
        finally:
            self._report_copies(0)
            self._reports.flush()

    def _scan(self) -> Listing:
        listing = Listing(self._paths, self._hidden)
        rotated = self._rotated_files.scan(listing, self._logs, self._done, self._clock.wall_ms())
        self._files = {file.path: file for file in sorted([*listing.files, *rotated], key=reading_order)}
        paths = self._files.keys()
        self._reports.keep_files(paths | listing.unreadable.keys())
        self.unfinished &= paths
        for path in self._done.keys() - paths:
            file = self._done.pop(path)
            number = self._logs.of_file(file)
            if number is not None and self._is_older(file, FINISHED_MS):
                self._idle.add(number)
        for path, reason in listing.unreadable.items():
            self._reports.skip_file(path, f"{path}: {reason}")
        for path in listing.linked_directories:
            pitfalls.warn(
                "file-not-read",
                f"{path} is a link to a directory",
                "it is not followed",
                count=0,
                remedy="Name it in the paths to read its files",
            )
        return listing

    def _batches(self, listing: Listing) -> Iterator[Batch]:
        """Yield the new records of the scanned files, or one empty batch if another scan would find none."""
        is_idle, is_stable, size = True, True, 0
        for file in self._files.values():
            if self._done.get(file.path) == file:
                continue
            try:
                for segment in self._read(file):
                    is_idle = False
                    self._segments.append(segment)
                    size += segment.size
                    if size >= CHUNK_BYTES // 2 or len(self._segments) >= BATCH_FILES_MAX:
                        yield from self._flush()
                        size = 0
            except FileNotFoundError:
                is_stable = False  # it was rotated during the read
            except (OSError, StreamlogError, ValueError, RecursionError) as error:
                self._skip(file, error)
            else:
                if file.path not in listing:
                    self._finish(file)
        yield from self._flush()
        self._report_copies(QUIET_MS)
        self._report_incomplete_documents()
        if is_stable:
            self._report_missing(listing)
        if is_idle and is_stable and not self._missing:
            self._logs.evict(unreadable=tuple(listing.unreadable))
            yield [], self._position()

    def _finish(self, file: ListedFile) -> None:
        """Record that a rotated file has been read, so that later runs need not decompress it again."""
        number = self._logs.of_file(file)
        is_read = self._done.get(file.path) == file and file.path not in self.unfinished
        if number is not None and is_read and self._is_older(file, QUIET_MS):
            self._logs.edit(number).finished = file.modified_ns, file.size, self._clock.wall_ms()

    def _report_copies(self, age_ms: int) -> None:
        """Warn about the copies that are not part of a rotation in progress."""
        for file, original in list(self._copies.items()):
            is_current = self._files.get(file.path) == file and original.path in self._files
            if is_current and age_ms and not self._is_older(file, age_ms):
                continue
            del self._copies[file]
            with suppress(OSError, StreamlogError):
                if is_current and is_prefix(file, original):
                    subject = f"{file.path} is a copy of {original.path}"
                    pitfalls.warn("file-is-copy", subject, "its lines are not read again", count=0)

    def _report_incomplete_documents(self) -> None:
        """Warn about idle files that end inside a document, which may hold any number of records."""
        for path in sorted(self.unfinished) if self._options.format == "json" else ():
            log = self._logs.by_number.get(self._logs.of_file(self._files[path]) or "")
            if log is not None and log.is_unfinished and self._is_older(self._files[path], FINISHED_MS):
                pitfalls.warn(
                    "file-not-read",
                    f"{path} ends in incomplete or invalid JSON",
                    "that part has not been read",
                    count=0,
                )

    def _report_missing(self, listing: Listing) -> None:
        """Warn about the logs that two scans in a row have not found. A scan can miss a file that moves."""
        missing = self._logs.missing()
        lost = missing & self._missing
        moving = self._rotated_files.moving_stems() if lost else set()
        lost = {number for number in lost if stem_of(self._logs[number].name) not in moving}
        for number in sorted(lost, key=int):
            log = self._logs[number]
            path, size = log.path, log.last_mark.position
            may_have_more = self._logs.give_up(number)
            if path.startswith(tuple(listing.unreadable)):
                continue
            if log.is_unfinished:
                pitfalls.warn(
                    "log-lines-lost",
                    f"{path} has disappeared",
                    f"the incomplete line after byte {size} is lost",
                )
            if not may_have_more:
                continue
            if path in listing:
                remedy = (
                    "In SQL, declare the topic with CREATE TABLE and a PRIMARY KEY, or queries also read the "
                    "earlier rows. Tables and database sinks keep the latest row of each key. Delete the rows "
                    "that the new file lacks"
                )
                pitfalls.warn(
                    "log-lines-lost",
                    f"{path} was replaced or truncated after {size} bytes were read",
                    "no rotated file continues them; it is copied from its start, so lines may be missing or repeated",
                    remedy=remedy if self._options.key else None,
                )
            elif not (number in self._idle or self._options.complete or os.path.lexists(path)):
                pitfalls.warn(
                    "log-lines-lost",
                    f"{path} was deleted or moved away after {size} bytes were read",
                    "any later lines are missing",
                )
        self._missing = missing - lost
        self._idle &= self._missing

    def _flush(self) -> Iterator[Batch]:
        """Yield the buffered records, if there are any: an empty batch would signal the end of the data."""
        records: list[Record] = []
        for segment in self._segments:
            records += segment.records
        if records:
            yield records, self._position()
        self._segments = []

    def _position(self) -> Mapping[str, Any]:
        position, summary = self._logs.updated_position(), self._reports.summary()
        if position.get(SKIPPED_FIELD, []) != summary:
            position.changed.add(SKIPPED_FIELD)
            position[SKIPPED_FIELD] = summary
            if not summary:
                del position[SKIPPED_FIELD]
        return position

    def _skip(self, file: ListedFile, error: Exception) -> None:
        reason = reason_of(error).removeprefix(f"{file.path} ")
        if reason.startswith(("is ", "has ")):
            reason = f"it {reason}"
        description = reason if reason.startswith(file.path) else f"{file.path}: {reason}"
        if isinstance(error, StreamlogError) or not isinstance(error, OSError):
            is_quiet = self._is_older(file, QUIET_MS)  # otherwise it may be in the middle of compression
            self._reports.skip_file(file.path, description, may_recover=not is_quiet)
            if is_quiet:
                self._done[file.path] = file
        else:  # retried in each scan, because a change of permissions does not show in the listing
            self._reports.skip_file(file.path, description)

    def _is_older(self, file: ListedFile, ms: int) -> bool:
        return self._age_ms(file.modified_ns) >= ms

    def _age_ms(self, time_ns: int) -> int:
        return self._clock.wall_ms() - time_ns // 1_000_000

    def _read(self, file: ListedFile) -> Iterator[Segment | RowSegment]:
        """Yield a file's records after the position of its log."""
        path, options = file.path, self._options
        self.unfinished.discard(path)
        number, original = self._logs.identify(file)
        if number is None:
            self._reports.clear_file(path)
            if original is not None:
                self._copies[file] = original
            if original is None or self._logs.is_copy(file):
                self._done[path] = file
            return
        if options.format == "parquet":
            yield from parquet_segments(file, self._logs, number, options.key)
            self._reports.clear_file(path)
            self._done[path] = file
            return
        is_quiet, is_finished = self._is_older(file, QUIET_MS), self._is_older(file, FINISHED_MS)
        log = self._logs[number]
        has_moved = log.name != path
        # A writer may complete its line just after the rename, which sets only the status change time.
        is_closed = has_moved and is_finished and self._age_ms(os.stat(path).st_ctime_ns) >= FINISHED_MS
        split = self._splitter(file, log, is_finished)
        if options.key:
            split = keyed(split, options.key, path, log)
        bytes_max = DOCUMENT_BYTES_MAX if options.format == "json" else LINE_BYTES_MAX
        rules = Rules(
            split, bytes_max, options.complete or is_closed, is_quiet, skips_holes=options.format != "csv"
        )
        reader = FileReader(file, self._logs, number, rules, self._reports)
        is_first = not reader.start
        for segment in reader.segments():
            if is_first and options.format != "csv":
                self._check_first_line(path, segment.content, split is lines)
            if reader.continues_line and not (options.complete or options.format):
                warn_of_content(
                    path, "has grown after its last line was read without a newline, so that line is split"
                )
            is_first = False
            yield segment
        self._reports.clear_file(path)
        if bool(reader.remainder.strip()) != log.is_unfinished:
            self._logs.edit(number).is_unfinished = not log.is_unfinished
        if reader.remainder:
            self.unfinished.add(path)
            if is_first and options.format is None:
                self._check_first_line(path, reader.remainder, False)
            if has_moved and not is_closed:
                return
        may_wait = split is not lines and options.format != "json"  # the last record may only need more time
        if not reader.remainder or not may_wait or (is_finished if options.format == "csv" else is_quiet):
            self._done[path] = file

    def _splitter(self, file: ListedFile, log: Log, is_finished: bool) -> Split:
        options, warn = self._options, partial(warn_of_content, file.path)
        if options.format == "json":
            return json_documents(warn, options.envelopes, options.items)
        if options.format == "csv":
            records = CsvRecords(log.parser, options.csv, warn, is_finished)
            if log.last_mark.position and "layout" not in log.parser:  # it was read as plain lines so far
                with open_listed(file) as content:
                    records.look(content.read(CHUNK_BYTES))
            return records
        split: Split = rows if _CSV.search(file.path) else lines
        if options.first_line is not None:
            split = lines_from(options.first_line)
        if options.pattern is not None:
            return PatternRecords(
                split, options.pattern, log.parser, options.csv, warn, file.modified_ns // 1_000_000
            )
        return split

    def _check_first_line(self, path: str, content: bytes, is_plain: bool) -> None:
        """Warn if the start of a file suggests that it is not read as its owner expects."""
        line, newline, _ = content.partition(b"\n")
        warning = line_ending_warning(line, not newline)
        if b"\0" in line:
            warn_of_content(path, NUL_WARNING)
        elif warning is not None and not (newline and (self._options.format or self._options.pattern)):
            warn_of_content(path, warning, f"files {', '.join(self._paths)}" if newline else None)
        elif is_plain and line.strip() in (b"[", b"{"):
            warn_of_content(
                path,
                "contains multi-line JSON, and each line became a record; use format='json' (--format json)",
            )
