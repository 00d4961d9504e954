"""The file source, which tails log files across rotation, truncation and compression.

    file_listing.py --> rotated_files.py --> file_identity.py --> file_reader.py --> batches of about 1 MiB
    which files match   where logs moved     which log each is    its new records

A file that cannot be read is skipped and reported (`file_reports.py`), and the other files are still copied.
Its position does not move, so it is read once it has been repaired. A rejected row stops its file in the same way,
unless the connector's error policy skips it.

With copytruncate rotation, lines written between the copy and the truncation are lost.
"""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import nullcontext, suppress
from functools import partial
from glob import has_magic
from typing import Any, Final

from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.client.declarations.cell_types import takes_cell_types
from streamlog.client.declarations.descriptions import declarations_of, descriptions_of
from streamlog.client.reading.topic_types import TopicTypes
from streamlog.client.services.derived_topics import readable_config
from streamlog.client.services.sql_exports import sql_export
from streamlog.connectors.files.column_spellings import ColumnSpellings
from streamlog.connectors.files.csv_records import FINISHED_MS, OPEN_ROW_BYTES_MAX, CsvRecords
from streamlog.connectors.files.earlier_reads import EarlierReads
from streamlog.connectors.files.excluded_fields import ExcludedFields
from streamlog.connectors.files.export_changes import EarlierFiles, RenamedColumns
from streamlog.connectors.files.file_content import CHUNK_BYTES, check_utf_8, chunks_of, head_of
from streamlog.connectors.files.file_identity import Log, Logs
from streamlog.connectors.files.file_listing import (
    BROKEN_LINK,
    ListedFile,
    Listing,
    in_date_order,
    in_rotation_order,
    log_of,
    next_in_rotation,
    reading_order,
    reason_of,
)
from streamlog.connectors.files.file_names import CSV_NAME, has_data_extension, is_log_path, stem_of
from streamlog.connectors.files.file_reader import OPEN_LINE, FileReader, Rules, Segment
from streamlog.connectors.files.file_records import (
    DOCUMENT_BYTES_MAX,
    LINE_BYTES_MAX,
    Split,
    container_records,
    json_documents,
    lines,
    rows,
    without_returns,
)
from streamlog.connectors.files.file_reports import SKIPPED_FIELD, Reports, note
from streamlog.connectors.files.last_rows import LastRows
from streamlog.connectors.files.rotated_files import RotatedFiles
from streamlog.connectors.files.row_keys import with_keys
from streamlog.connectors.files.source_options import FileOptions
from streamlog.connectors.old_positions import LOCAL_TIMES_FIELD, upgraded_files
from streamlog.connectors.running.destination import TABLE_TOPIC, Destination
from streamlog.connectors.running.row_descriptions import described_files
from streamlog.connectors.running.source import Batch, Source
from streamlog.connectors.running.source_part import REQUEST_BYTES_MAX, REQUEST_BYTES_MIN
from streamlog.errors import (
    ConnectorError,
    RecordTooLargeError,
    SerializationError,
    StreamlogError,
    UnsupportedOperationError,
)
from streamlog.errors.schemas import is_mistake
from streamlog.errors.wording import plural
from streamlog.files import compression_of
from streamlog.files.bad_rows import BadRow
from streamlog.files.binary_files import NO_NEWLINE
from streamlog.files.column_states import ColumnStates
from streamlog.files.column_types import DATE_ORDERS, types_of
from streamlog.files.csv_inference import AmbiguousDates, Column
from streamlog.files.csv_layout import Layout
from streamlog.files.csv_reader import had_other_options
from streamlog.record import Headers, Record
from streamlog.runtime import INFO, Logger
from streamlog.runtime.clock import SystemClock
from streamlog.values.descriptions import FILES, TABLE
lazy from streamlog.connectors.files.line_times import AcceptedTimes, LineTimes
lazy from streamlog.connectors.files.multiline_records import MultilineRecords
lazy from streamlog.connectors.files.parquet_reader import RowSegment, parquet_segments
lazy from streamlog.connectors.files.pattern_records import PatternRecords, time_group
lazy from streamlog.connectors.files.repeated_keys import RepeatedKeys
lazy from streamlog.files.container_logs import may_be_container_log
lazy from streamlog.files.log_zones import ORDER_HEADER, ZONE_HEADER, local_zone

QUIET_MS: Final = 2_000
"""A multiline record is considered complete once its file has not grown for this long."""
GROWING_MESSAGE: Final = (
    "the last record of %s may still grow, so it is left for the next run; "
    "if the file is finished, --complete (complete=True) copies it now"
)
BATCH_FILES_MAX: Final = 1_000
STRIPS_CR: Final = "strips_cr"
"""The entry of a log's parser state that is set if its carriage returns have been removed from its start."""
LAKE_HIDDEN: Final = "._"
"""In a directory of Parquet files, names such as `_SUCCESS` and `_positions` are not data."""


class FileSource(Source):
    """A source that tails files.

    Attributes:
        unfinished: The files that ended in an incomplete record when they were last read.
        growing: Those of them whose last record has only whole lines, and is copied once the file is idle.
        earlier_reads: Set by the worker, so that files which the topic already has are not copied again.
        has_generated_name: Whether `streamlog connect` has named the connector after its paths.
        topic_config: The options for a new topic. Rows of a table do not expire, unlike log lines. Nor do lines
            with their own times, because a backfill would expire immediately.
    """

    awaits_first_rows = True

    def __init__(self, paths: list[str], options: FileOptions) -> None:
        self.unfinished: set[str] = set()
        self.growing: set[str] = set()
        self.earlier_reads: EarlierReads | None = None
        self.has_generated_name = False
        self.has_cells = options.format == "csv" or options.pattern is not None
        self.reporter = self
        self._repeated_keys: RepeatedKeys | None = None
        self._paths = paths
        self._hidden = LAKE_HIDDEN if options.format == "parquet" else "."
        found = [file.path for file in Listing(paths, self._hidden).files]
        self._has_data = bool(options.format) or all(map(has_data_extension, found or paths))
        retention = TABLE_TOPIC if self._has_data or options.line_time else {}
        self.topic_config = {**retention, "max.message.bytes": str(REQUEST_BYTES_MAX)}
        self._renamed_columns: RenamedColumns | None = None
        self._spellings: ColumnSpellings | None = None
        self._earlier_files: EarlierFiles | None = None
        self._skips_bad_rows = False
        self._value_bytes_max: int | None = None
        """The size above which a value stops its file, unless the connector decides about such records."""
        self._rejected = 0
        """The number of rows that were left to the error policy."""
        self._has_more = False
        """Whether the latest batch had only rejected rows, so that it does not signal the end of the data."""
        csv = options.csv._replace(
            declared_kind=self._declared_kind,
            earlier_order=self._earlier_order,
            earlier_mark=self._earlier_mark,
        )
        self._options = options._replace(csv=csv)
        self._seen_types: set[tuple[str, str]] = set()
        """The name and type of each column that this source has read."""
        self._topic_types: TopicTypes | None = None
        self._accepted_times: AcceptedTimes | None = None
        self._clock = SystemClock()
        self._last_rows = LastRows(self._clock)
        self._reports = Reports()
        self._excluded = ExcludedFields(options.excluded, are_optional=options.format == "json")
        self._logs = Logs({})
        self._rotated_files = RotatedFiles()
        self._files: dict[str, ListedFile] = {}
        """The files of the latest scan by path, in reading order."""
        self._links: Mapping[str, str] = {}
        """The path that the user has given for each of those files that is the target of a link."""
        self._unreadable: tuple[str, ...] = ()
        """The files and directories that the latest scan could not read."""
        self._done: dict[str, ListedFile] = {}
        """The files that need not be read again until they change."""
        self._first_seen: dict[str, ListedFile] = {}
        """The state in which each file was first read. A file that has grown since then has a live writer."""
        self._undated: set[str] = set()
        """The files with ambiguous dates, which are read again after any other file, since that may show the order."""
        self._unmatched: list[str] = []
        self._missing: set[str] = set()
        """The logs that the previous scan did not find."""
        self._idle: set[str] = set()
        """The missing logs that were seen to have stopped growing, so that their deletion loses nothing."""
        self._carried: dict[str, list[FileReader]] = {}
        """The readers of this scan that ended in fragments of a container's line, by the file that continues them."""
        self._segments: list[Segment | RowSegment] = []
        """The current batch."""

    @property
    def skipped(self) -> int:
        """The number of files that were skipped."""
        return self._reports.count

    def attach(self, destination: Destination) -> None:
        super().attach(destination)
        if self._options.is_format_implied and self.earlier_reads is not None:
            format = self.earlier_reads.implied_format(self.listing(), self._options)
            self._options = self._options._replace(format=format)
        cluster = destination.cluster
        topic = destination.topic
        key = self._options.key
        has_rows = self._options.format in ("csv", "parquet") or (self._options.format and key)
        own = next((found for found in descriptions_of(cluster, topic) if found.location == FILES), None)
        has_own_key = own is not None and bool(key) and key == own.key_columns
        if own is not None and own.kind and not own.key_use and not has_own_key:
            raise ConnectorError(
                f"topic {topic!r} was imported with --replace (replace=True); repeat its options, or use a new topic"
            )
        if self._has_data:
            destination.open_table(topic)
        if self._options.line_time:
            self._accepted_times = AcceptedTimes(cluster, topic)
        self._compare_columns_with(destination)
        self._spell_columns_like(destination)
        self._read_limits(destination)
        described = described_files(key, is_table=False)
        if own is not None and has_own_key:
            described = replace(described, kind=own.kind, key_use=own.key_use, has_row_keys=own.has_row_keys)
            described = replace(described, has_versions=own.kind == TABLE)
        is_plain = not destination.is_transformed
        if has_rows and is_plain:
            self._check_declared_key(destination)
        if has_rows and key and destination.knows_keys(topic) and (self._options.append or is_plain):
            self._repeated_keys = RepeatedKeys(destination, described, self._options.append)
            described = self._repeated_keys.rows
        destination.describe(topic, described if has_rows else None)
        if self.has_cells and takes_cell_types(cluster, topic):
            self._topic_types = TopicTypes.of(cluster, topic)
            self._start_from(ColumnStates(self._topic_types.state, key))

    def _read_limits(self, destination: Destination) -> None:
        """Find out which records stop their file."""
        self._skips_bad_rows = destination.misfits is not None
        is_filtered = self.earlier_reads is None or self.earlier_reads.is_filtered
        if not (self._skips_bad_rows or is_filtered):
            allowed = int(readable_config(destination.cluster, destination.topic).get("max.message.bytes", 0))
            self._value_bytes_max = min(max(allowed, REQUEST_BYTES_MIN), REQUEST_BYTES_MAX)

    def _compare_columns_with(self, destination: Destination | None) -> None:
        """Start to check for renamed columns, among the next files and against the topic of `destination`."""
        options = self._options
        if options.format in ("csv", "parquet"):
            confirmed = [*(options.csv.types or ()), *(options.csv.columns or ())]
            self._renamed_columns = RenamedColumns(confirmed, destination)

    def _spell_columns_like(self, destination: Destination) -> None:
        """Give the columns of the next files the topic's letter case. A transform expects the names of its file."""
        cluster, topic, options = destination.cluster, destination.topic, self._options
        has_columns = options.format in ("csv", "parquet") and not destination.is_transformed
        self._spellings = None
        if has_columns and takes_cell_types(cluster, topic):
            self._spellings = ColumnSpellings(cluster, topic, options.excluded.matches)
        spelled = None if self._spellings is None else self._spellings.spelled
        self._options = options._replace(csv=options.csv._replace(spelled=spelled))

    def _start_from(self, states: ColumnStates | None) -> None:
        """Set the column types from which the next files start."""
        self._options = self._options._replace(csv=self._options.csv._replace(states=states))

    def _check_declared_key(self, destination: Destination) -> None:
        """Raise if the topic is declared as a table with typed keys, and the source has no key column."""
        declarations = () if self._options.key else declarations_of(destination.cluster, destination.topic)
        if any(
            declaration.kind == TABLE and declaration.key and declaration.key.format != "bytes"
            for declaration in declarations
        ):
            raise ConnectorError(
                f"topic {destination.topic!r} is declared as a table, so the import needs --key (key=) to name the "
                "column that has the keys"
            )

    def expects_more(self) -> bool:
        return self._has_more or self._last_rows.should_wait()

    def report_unread(self) -> None:
        for path in sorted(self.growing):
            Logger("streamlog.connectors").log(INFO, GROWING_MESSAGE, path)
        for path in sorted(self.unfinished - self.growing):
            note(GROWING_MESSAGE % path)
        names = [log.link or log.name for log in self._logs.by_number.values()]
        for path in self._unmatched:
            # An inbox is empty once its files have been archived, and so is a folder of logs before their rotation.
            if not any(has_magic(path) or name.startswith(path) for name in names):
                self._reports.skip_file(path, f"{path}: it matches no file")

    def check_complete(self) -> None:
        """Raise `ConnectorError` if the latest run has skipped a file."""
        if summary := self._reports.summary():
            raise ConnectorError(
                f"the copy is incomplete, because {plural(self.skipped, 'file')} could not be read: {summary[0]}"
            )

    def details(self) -> dict[str, Any]:
        """Return the skipped files, for the connector's status."""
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

    def __call__(self, position: Mapping[str, Any] | None) -> Iterator[Batch]:
        """Yield batches indefinitely, resuming after `position`."""
        listing = self.listing()
        names = (self.destination.connector, self.destination.topic) if self.destination else ("", "")
        position = upgraded_files(position or {}, *names, listing.targets)
        if self.earlier_reads is not None:
            position = self.earlier_reads.resume(position, listing, self._options, self.has_generated_name)
        self._logs = Logs(position)
        self._last_rows = LastRows(self._clock)
        self._excluded.has_found = any(log.last_mark.position for log in self._logs.by_number.values())
        self._done = {}
        self._segments = []
        self._missing = set()
        try:
            listing = self._scan()
            for path in listing.unmatched:
                note(f"{path} does not match any file yet")
            for path in listing.linked_directories:
                note(f"{path} is a link to a directory; to read its files, name it in the paths")
            while True:
                yield from self._batches(listing)
                listing = self._scan()
        finally:
            self._reports.flush()
            if self._repeated_keys is not None:
                self._repeated_keys.close()

    def listing(self) -> Listing:
        """Scan the source's paths."""
        return Listing(self._paths, self._hidden, self._options.may_rotate, self._options.wide_encoding)

    def _scan(self) -> Listing:
        self._last_rows.start_scan()
        listing = self.listing()
        self._links = listing.links
        self._unmatched = listing.unmatched
        self._earlier_files = None
        self._carried = {}
        rotated = self._rotated_files.scan(listing, self._logs, self._done, self._clock.wall_ms())
        files = sorted([*listing.files, *rotated], key=reading_order)
        unread = [file.path for file in files if self._done.get(file.path) != file]
        if len(unread) > 1 and not all(map(self._options.holds_data, unread)):
            files = in_rotation_order(files, self._logs.name_of)
        if self._options.key and unread:
            files = in_date_order(files)  # the last row of a key wins, and downloads finish in any order
        self._files = {file.path: file for file in files}
        paths = self._files.keys()
        self._report_unreadable(listing, rotated)
        self.unfinished &= paths
        self.growing &= paths
        self._undated &= paths
        for path in self._first_seen.keys() - paths:
            del self._first_seen[path]
        for path in self._done.keys() - paths:
            file = self._done.pop(path)
            number = self._logs.of_file(file)
            if number is not None and self._is_older(file, FINISHED_MS):
                self._idle.add(number)
        return listing

    def _report_unreadable(self, listing: Listing, rotated: list[ListedFile]) -> None:
        """Report the paths that cannot be read. A link may lose its target to rotation, or once that has been read."""
        rotated_away: set[str] = set()
        still_sought: set[str] = set()
        finished: set[str] = set()
        if listing.unreadable.keys() & listing.targets:
            missing = self._logs.missing()
            for number, log in self._logs.by_number.items():
                if log.is_unfinished or log.is_stopped:
                    finished.discard(log.name)
                else:
                    finished.add(log.name)
                if not log.is_gone:
                    (still_sought if number in missing else rotated_away).add(log.name)
            rotated_away.update(self._logs.name_of(file) for file in rotated)
        unreadable = [path for path in listing.unreadable if listing.targets.get(path) not in rotated_away]
        self._unreadable = tuple(listing.targets.get(path, path) for path in unreadable)
        unreadable = [
            path
            for path in unreadable
            if listing.unreadable[path] != BROKEN_LINK or listing.targets.get(path) not in finished
        ]
        self._reports.keep_files({*self._files, *unreadable})
        for path in unreadable:
            may_recover = listing.targets.get(path) in still_sought
            self._reports.skip_file(path, f"{path}: {listing.unreadable[path]}", may_recover)

    def _batches(self, listing: Listing) -> Iterator[Batch]:
        """Yield the new records of the scanned files, or one empty batch if another scan would find none."""
        is_idle = True
        rotating: set[tuple[str, str]] = set()
        size = 0
        for file in self._files.values():
            if self._done.get(file.path) == file:
                continue
            if rotating and log_of(file, self._logs.name_of) in rotating:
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
                # It was rotated after the scan. The log's later files wait for the next one, to keep their order.
                rotating.add(log_of(file, self._logs.name_of))
            except (OSError, StreamlogError, ValueError, RecursionError) as error:
                self._skip(file, error)
            else:
                if file.path not in listing:
                    self._finish(file)
        yield from self._flush()
        for path in () if is_idle else self._undated:
            self._done.pop(path, None)
        if not rotating:
            self._report_missing(listing)
        if is_idle and not rotating and not self._missing:
            self._logs.evict(unreadable=self._unreadable)
            yield [], self._position()

    def _finish(self, file: ListedFile) -> None:
        """Record that a rotated file has been read, so that later runs need not decompress it again."""
        number = self._logs.of_file(file)
        is_read = self._done.get(file.path) == file and file.path not in self.unfinished
        if number is not None and is_read and self._is_older(file, QUIET_MS):
            self._logs.edit(number).finished = file.modified_ns, file.size, self._clock.wall_ms()

    def _report_missing(self, listing: Listing) -> None:
        """Warn about the logs that two scans in a row have not found. A scan can miss a file that moves."""
        missing = self._logs.missing()
        lost = missing & self._missing
        moving = self._rotated_files.moving_stems() if lost else set()
        lost = {number for number in lost if stem_of(self._logs[number].name) not in moving}
        for number in sorted(lost, key=int):
            log = self._logs.edit(number)
            log.is_gone = True
            path = log.path
            size = log.last_mark.position
            if path.startswith(self._unreadable) or (log.is_stopped and not size and path in listing):
                continue
            if log.is_unfinished:
                pitfalls.warn(
                    "log-lines-lost",
                    f"{path} has disappeared",
                    "its unread rows are lost"
                    if self._options.holds_table(path)
                    else f"the incomplete line after byte {size} is lost",
                )
            if not log.may_have_more:
                continue
            if path in listing and (self._options.append or self._holds_rows(path)):
                log.is_overwritten = True
            elif path in listing:
                pitfalls.warn(
                    "log-lines-lost",
                    f"{path} was replaced or truncated after {size} bytes were read",
                    "no rotated file continues them; it is copied from its start, so lines may be missing or repeated",
                )
            elif not (number in self._idle or self._was_complete(log) or os.path.lexists(path)):
                pitfalls.warn(
                    "log-lines-lost",
                    f"{path} was deleted or moved away after {size} bytes were read",
                    "any later lines are missing",
                )
        self._missing = missing - lost
        self._idle &= self._missing

    def _was_complete(self, log: Log) -> bool:
        """Return whether a deleted file is taken to have no unread rows. A file that has grown is a log."""
        is_export = self._options.holds_table(log.path) and not log.path.endswith(".log")
        return self._options.complete or (is_export and len(set(log.written)) == 1)

    def _holds_rows(self, path: str) -> bool:
        """Return whether a file is an export, whose new version would repeat rows."""
        return self._options.format is not None and self._options.holds_data(self._links.get(path, path))

    def _flush(self) -> Iterator[Batch]:
        """Yield the buffered records, if there are any: an empty batch would signal the end of the data."""
        records: list[Record] = []
        for segment in self._segments:
            records += segment.records
        if records or (self.destination is not None and self.destination.misfits):
            self._has_more = not records
            yield records, self._position()
            self._has_more = False
        self._segments = []

    def _position(self) -> Mapping[str, Any]:
        position = self._logs.updated_position()
        summary = self._reports.summary()
        if position.get(SKIPPED_FIELD, []) != summary:
            position.changed.add(SKIPPED_FIELD)
            position[SKIPPED_FIELD] = summary
            if not summary:
                del position[SKIPPED_FIELD]
        return position

    def _skip(self, file: ListedFile, error: Exception) -> None:
        if is_mistake(error) or getattr(error, "retriable", False):
            raise error
        self.unfinished.discard(file.path)
        if (number := self._logs.of_file(file)) is not None and not self._logs[number].is_stopped:
            self._logs.edit(number).is_stopped = True
        reason = reason_of(error).removeprefix(f"{file.path} ")
        if reason.startswith(("is ", "has ", "begins ", "ends ")):
            reason = f"it {reason}"
        description = reason if reason.startswith(file.path) else f"{file.path}: {reason}"
        if isinstance(error, StreamlogError) or not isinstance(error, OSError):
            is_quiet = self._is_older(file, QUIET_MS)  # otherwise it may be in the middle of compression
            may_recover = not is_quiet
            if isinstance(error, AmbiguousDates) and file.path not in self._undated:
                self._undated.add(file.path)
                may_recover, is_quiet = True, False
            self._reports.skip_file(file.path, description, may_recover)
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
        path = file.path
        given_path = self._links.get(path, path)
        options = self._options
        self.unfinished.discard(path)
        self.growing.discard(path)
        is_table = self._repeated_keys is not None and self._repeated_keys.is_table
        number, original = self._logs.identify(
            file, options.holds_data(given_path), options.append, bool(options.key), is_table
        )
        if number is None:
            self._reports.clear_file(path)
            if original is None or self._logs.is_copy(file):
                self._done[path] = file
            return
        log = self._logs[number]
        if self._repeated_keys is not None:
            self._repeated_keys.start_reading(given_path, is_new=not log.last_mark.position)
        if not log.last_mark.position:
            self._check_new_file(file)
        elif (
            options.holds_table(path)
            and log.has_all_of(file)
            and not had_other_options(log.parser, options.csv)
        ):
            # An inbox may keep years of exports, so a finished one gets a reader only to report other options.
            self._reports.clear_file(path)
            self._done[path] = file
            return
        headers = (("file", os.fsencode(given_path)), *self._time_headers(file), *options.record_headers)
        is_new = not log.last_mark.position
        try:
            if options.format == "parquet":
                segments = parquet_segments(
                    file, self._logs, number, headers, partial(self._refined, file, log), options.csv.spelled
                )
                yield from self._read_rows(file, number, segments)
            else:
                yield from self._read_text(file, number, headers)
        finally:
            if is_new and self._earlier_files is not None:
                self._earlier_files.add(number)

    def _time_headers(self, file: ListedFile) -> Headers:
        """Return the headers that complete the times of a log. A container does not have the zone of its host."""
        options = self._options
        path = self._links.get(file.path, file.path)
        is_data = options.holds_data(path) and not (options.line_time or options.csv.date_order)
        if options.holds_table(path) or is_data:
            return ()
        zone = None if LOCAL_TIMES_FIELD in self._logs.position else local_zone(self._clock.wall_ms())
        topic = self.destination.topic if self.destination else ""
        stated = {
            ZONE_HEADER: None if zone is None or may_be_container_log(head_of(file)) else f"{zone} {topic}",
            ORDER_HEADER: options.csv.date_order,
        }
        return tuple((name, value.encode()) for name, value in stated.items() if value)

    def _earlier(self) -> EarlierFiles:
        others = self.earlier_reads.logs_of_others if self.earlier_reads else []
        self._earlier_files = self._earlier_files or EarlierFiles(self._logs, others)
        return self._earlier_files

    def _check_new_file(self, file: ListedFile) -> None:
        """Raise if a file that is read from its start has another encoding, or would leave the topic with old rows."""
        options = self._options
        keys = self._repeated_keys
        if options.format in ("csv", "json") and (file.size > CHUNK_BYTES or compression_of(file.path)):
            check_utf_8(chunks_of(file, options.csv.encoding))
        if options.append or not self._holds_rows(file.path):
            return
        files = "the current files"
        problem = self._earlier().replacement(file)
        if problem and keys and keys.is_table:
            given_path = self._links.get(file.path, file.path)
            problem = None if keys.keeps_rows(given_path, partial(self._all_records, file)) else problem
        if not problem and options.format != "parquet":
            files = "the files, without that earlier one,"
            problem = self._earlier().repetition(file, options.csv if options.format == "csv" else None)
            problem = None if problem and keys and keys.is_table else problem
        if problem:
            is_correctable = keys is not None and keys.takes_corrections
            into = "" if is_correctable else " into a new topic"
            option = " with --replace (replace=True)" if is_correctable or self._may_number_rows() else ""
            raise ConnectorError(
                f"{file.path} {problem}, and the topic would also keep the earlier rows. To correct or delete rows, "
                f"import {files}{into}{option}. "
                f"If it has only new{' or corrected' if is_correctable else ''} rows, add --append (append=True)"
            )

    def _may_number_rows(self) -> bool:
        """Return whether `replace` could make a table of these files, with the numbers of their rows as keys."""
        destination = self.destination
        if destination is None or destination.is_transformed or self._options.key:
            return False
        return not declarations_of(destination.cluster, destination.topic)

    def _all_records(self, file: ListedFile) -> Iterator[Record]:
        """Yield the readable records of a whole file, without changing or reporting anything."""
        source = FileSource([], self._options)
        source._options = self._options._replace(csv=self._options.csv._replace(states=None), complete=True)
        source._skips_bad_rows = source._excluded.has_found = source._reports.is_silent = True
        with suppress(StreamlogError):
            for segment in source._read(file):
                yield from segment.records

    def _read_text(self, file: ListedFile, number: str, headers: Headers) -> Iterator[Segment]:
        """Yield the new records of a text file, and then note whether its end is still to be read."""
        path = file.path
        options = self._options
        log = self._logs[number]
        is_finished = self._is_older(file, FINISHED_MS)
        has_moved = log.name != path
        # A writer may complete its line just after the rename, which sets only the status change time.
        is_closed = has_moved and is_finished and self._age_ms(os.stat(path).st_ctime_ns) >= FINISHED_MS
        is_live = self._is_live(file, log)
        is_complete = options.complete or is_closed
        is_idle = is_finished and not (is_live or has_moved)
        if options.strip_cr is not False and options.format is None and not log.last_mark.position:
            log.parser[STRIPS_CR] = True
        bad_rows: list[BadRow] = []
        splitter = self._splitter(file, log, bad_rows, is_finished, is_complete)
        rules = Rules(
            self._refined_splitter(splitter, file, log),
            bad_rows,
            partial(self._refined, file, log),
            options.csv.states.undone_on_error if options.csv.states else nullcontext,
            None if options.wide_encoding else options.csv.encoding,
            DOCUMENT_BYTES_MAX if options.format == "json" else LINE_BYTES_MAX,
            is_complete or (is_idle and options.format != "csv"),
            self._is_older(file, QUIET_MS),
            options.format,
            headers,
            0 if options.excluded or options.complete else OPEN_ROW_BYTES_MAX,
        )
        earlier = () if log.last_mark.position else self._carried.pop(path, ())
        reader = FileReader(file, self._logs, number, rules, earlier)
        for segment in reader.segments():
            self._note_rows(path, number, segment.records)
            yield segment
        if reader.remainder.endswith(b"\n") and (following := self._continuation(file)):
            self._carried[following.path] = [*earlier, reader]
            return  # the next scan reads what that file's reader has left
        if isinstance(splitter, CsvRecords) and splitter.is_only_header(reader.remainder):
            self._reports.clear_file(path)
            return  # a later scan reads it, when it has rows or is quiet
        has_rest = bool(reader.remainder.strip())
        if has_rest != log.is_unfinished:
            self._logs.edit(number).is_unfinished = has_rest
        if has_rest and is_idle:
            raise UnsupportedOperationError(
                "ends in an incomplete row; if that is its end, use --complete (complete=True)"
            )
        self._reports.clear_file(path)
        if has_rest:
            self.unfinished.add(path)
            if options.first_line and reader.remainder.rstrip(b"\0").endswith(b"\n"):
                self.growing.add(path)
            elif not (is_finished or is_live) and (
                options.format == "csv" or not is_log_path(log.link or path)
            ):
                self._last_rows.add(path, FINISHED_MS - self._age_ms(file.modified_ns))
        # The last record may only need more time.
        if not reader.remainder or (is_closed if has_moved else is_finished):
            self._done[path] = file

    def _continuation(self, file: ListedFile) -> ListedFile | None:
        """Return the next file of a container's log, unless some of it has been read."""
        if self._options.format or not may_be_container_log(head_of(file)):
            return None
        following = next_in_rotation(file, self._files.values(), self._logs.name_of)
        if following is None or self._done.get(following.path) == following:
            return None
        number = self._logs.of_file(following)
        return None if number is not None and self._logs[number].last_mark.position else following

    def _is_live(self, file: ListedFile, log: Log) -> bool:
        """Return whether a file is known to have a writer that may pause in the middle of a line."""
        first = self._first_seen.get(file.path)
        if first is None or first.inode != file.inode:
            first = self._first_seen[file.path] = file
        has_continued = False in (log.parser.get(OPEN_LINE), log.parser.get("open_row"))
        return has_continued or (first.size != file.size and not self._holds_rows(file.path))

    def _read_rows(
        self, file: ListedFile, number: str, segments: Iterator[RowSegment]
    ) -> Iterator[RowSegment]:
        """Yield the rows of a Parquet file, and then mark it as read."""
        log = self._logs[number]
        for segment in segments:
            self._note_rows(file.path, number, segment.records)
            yield segment
        if log.is_unfinished:
            self._logs.edit(number).is_unfinished = False
        self._reports.clear_file(file.path)
        self._done[file.path] = file

    def _note_rows(self, path: str, number: str, records: list[Record]) -> None:
        """Note the columns of a file's next records, and mark an export as unfinished until its end is reached."""
        if self._options.holds_table(path):
            self._logs.edit(number).is_unfinished = True
        if records and (types := types_of(records[0].headers)):
            self._seen_types.update(types.specs.items())
        if records and self._spellings is not None:
            self._spellings.add([records[0].value])

    def _refined(
        self,
        file: ListedFile,
        log: Log,
        segment: Segment | RowSegment,
        bad: Iterable[tuple[str, BadRow]] = (),
    ) -> list[Record]:
        """Return a file's next records as they are written, and pass its `bad` rows to the error policy.

        Raises:
            StreamlogError: The file stops before this segment.
        """
        options = self._options
        keys = self._repeated_keys
        given_path = self._links.get(file.path, file.path)
        is_first = not log.last_mark.position
        rejected: list[tuple[Record, Exception]] = []

        def reject(origin: str, row: BadRow) -> None:
            error = SerializationError(f"{origin}: {row.problem}")
            if row.is_fatal:
                raise error
            if not self._skips_bad_rows:
                raise SerializationError(
                    f"{error}. Correct it, or skip such records with --dead-letters TOPIC"
                )
            value = None if options.excluded else row.text or None
            rejected.append((Record(value=value, headers=(("file", os.fsencode(given_path)),)), error))

        for origin, row in bad:
            reject(origin, row)
        records = segment.records
        if options.format is None and isinstance(segment, Segment):
            self._check_lines(file.path, log, segment)
            if b"\r" in segment.content and (
                log.parser.get(STRIPS_CR) if options.strip_cr is None else options.strip_cr
            ):
                records = without_returns(records)
        unfit: list[Record] = []
        records = with_keys(self._excluded.removed_from(records, unfit), options.key, is_first)
        for _ in unfit:
            reject(
                file.path, BadRow(0, b"", "a line has no fields, so the excluded columns cannot be removed")
            )
        segment = segment._replace(records=records)
        if options.key and (keyless := [record for record in records if record.key is None]):
            problem = f"no value for the key {', '.join(options.key)}"
            if keys and keys.needs_keys(records):
                for record in keyless:
                    reject(
                        segment.origin(record),
                        BadRow(0, record.value or b"", f"a row of a table has {problem}"),
                    )
                records = [record for record in records if record.key is not None]
            else:
                self._reports.note(file.path, f"has rows with {problem}, which got no key")
        self._check_records(file.path, segment, is_first)
        if keys is not None and records:
            is_late = self._earlier().is_late(given_path)
            records = keys.checked(given_path, records, is_late, partial(self._all_records, file))
        self._rejected += len(rejected)
        if self.destination is not None and self.destination.misfits is not None:
            self.destination.misfits += rejected
        return records

    def _check_records(self, path: str, segment: Segment | RowSegment, is_first: bool) -> None:
        """Raise if the topic would reject a record for its size, or the columns are not those of the topic."""
        options = self._options
        destination = self.destination
        records = segment.records
        limit = self._value_bytes_max
        if limit is not None and segment.size > limit // 2:
            for record in (record for record in records if len(record.value or b"") > limit):
                raise RecordTooLargeError(
                    f"{segment.origin(record)}: {len(record.value)} bytes are too large for the topic; raise its "
                    f"max.message.bytes, up to {REQUEST_BYTES_MAX >> 20} MiB, or skip such records with "
                    "--dead-letters TOPIC"
                )
        if not records or destination is None or destination.is_transformed:
            return
        declared = destination.declared_rows(destination.topic)
        if options.format in ("csv", "parquet") and not options.csv.columns:
            if declared:
                declared.check_header(path, records[0].value, options.key)
            if is_first and (sql := sql_export(destination.cluster, [destination.topic])):
                sql.check_header(path, records[0].value, options.key)
        if self._renamed_columns is not None and is_first and not (declared and declared.has_fields):
            self._renamed_columns.check(path, records[0])

    def _declared_kind(self, column: str) -> str:
        """Return the kind that the topic's class gives a column. Keys are always spelled by their inferred types."""
        destination = self.destination
        is_key = column.casefold() in map(str.casefold, self._options.key)
        if destination is None or destination.is_transformed or is_key:
            return "any"
        rows = destination.declared_rows(destination.topic)
        return "any" if rows is None else rows.kind_of(column)

    def _earlier_order(self, column: str) -> str | None:
        """Return the date order of a column, if the earlier files agree and it cannot change the spelling of keys."""
        known = self._seen_types.union(self.destination.written_types().items() if self.destination else ())
        for state in (log.parser for log in self._logs.by_number.values() if "types" in log.parser):
            known.update(zip(Layout(*state["layout"]).columns, state["types"], strict=True))
        dates = {
            (name, order) for name, spec in known if (order := Column.parse(spec).spelling) in DATE_ORDERS
        }
        if any(name.casefold() in map(str.casefold, self._options.key) for name, _ in dates):
            return None
        orders = {order for name, order in dates if name.casefold() == column.casefold()}
        if not orders and self._topic_types and self.destination and self.destination.is_only_source():
            is_key = column.casefold() in map(str.casefold, self._options.key)
            return None if is_key else self._topic_types.date_order(column)
        return orders.pop() if len(orders) == 1 else None

    def _earlier_mark(self, column: str, delimiter: str) -> str | None:
        """Return the decimal mark of a column, if the earlier files with the same delimiter agree and it is no key."""
        marks = set()
        for state in (log.parser for log in self._logs.by_number.values() if "types" in log.parser):
            layout = Layout(*state["layout"])
            names = list(map(str.casefold, layout.columns))
            if layout.delimiter == delimiter and column.casefold() in names:
                known = Column.parse(state["types"][names.index(column.casefold())])
                if known.kind in ("double", "decimal"):
                    marks.add(known.spelling or ".")
        is_key = column.casefold() in map(str.casefold, self._options.key)
        return marks.pop() if len(marks) == 1 and not is_key else None

    def _splitter(
        self, file: ListedFile, log: Log, bad_rows: list[BadRow], is_finished: bool, is_complete: bool
    ) -> Split:
        options = self._options
        note_on_file = partial(self._reports.note, file.path)
        if options.format == "json":
            may_grow = not (is_complete or compression_of(file.path))
            return json_documents(bad_rows, options.envelopes, options.items, may_grow)
        if options.format == "csv":
            excludes = options.excluded.matches if options.excluded else None
            reread = partial(chunks_of, file, options.csv.encoding)
            records = CsvRecords(
                log.parser, options.csv, note_on_file, bad_rows, is_finished, excludes, reread
            )
            if log.last_mark.position and "layout" not in log.parser:  # it was read as plain lines so far
                records.look(next(reread()))
            return records
        is_of_container = may_be_container_log(head_of(file))

        def is_continued() -> bool:
            return self._continuation(file) is not None

        if options.first_line is not None:
            return MultilineRecords(
                options.first_line, file, log, note_on_file, is_of_container, is_continued
            )
        if is_of_container:
            return partial(container_records, is_continued)
        return rows if CSV_NAME.search(self._links.get(file.path, file.path)) else lines

    def _refined_splitter(self, split: Split, file: ListedFile, log: Log) -> Split:
        """Add the steps that follow splitting. A line is dated before a pattern or `exclude` can drop its time."""
        options = self._options
        note_on_file = partial(self._reports.note, file.path)
        if options.line_time:
            group = None if options.pattern is None else partial(time_group, options.pattern)
            split = LineTimes(
                split, file, log.parser, options.csv.date_order, self._accepted_times, note_on_file, group
            )
        if options.pattern is not None:
            split = PatternRecords(
                split,
                options.pattern,
                log.parser,
                options.csv,
                None if options.excluded else note_on_file,
                file.modified_ns // 1_000_000,
            )
        return split

    def _check_lines(self, path: str, log: Log, segment: Segment) -> None:
        """Reject a file whose lines end in carriage returns, and report lines that may be unexpected."""
        if segment.reader.continues_line and not self._options.complete:
            outcome = (
                "it was copied again in full"
                if log.parser.get(OPEN_LINE)
                else "the rest became a separate record"
            )
            self._reports.note(
                path, f"continued its last line after that was copied without a newline; {outcome}"
            )
        if log.last_mark.position:
            return
        line, newline, _ = segment.content.partition(b"\n")
        if not newline and b"\r" in line[:-1] and (has_data_extension(path) or not self._options.complete):
            raise UnsupportedOperationError(NO_NEWLINE)
        if segment.reader.splits_lines and line.strip() in (b"[", b"{"):
            message = (
                "contains multi-line JSON, and each line became a record; use --format json (format='json')"
            )
            self._reports.note(path, message)
