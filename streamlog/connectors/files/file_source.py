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
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.client.declarations.cell_types import takes_cell_types
from streamlog.client.declarations.descriptions import declarations_of, descriptions_of
from streamlog.client.reading.topic_types import TopicTypes
from streamlog.connectors.files.csv_records import FINISHED_MS, CsvRecords
from streamlog.connectors.files.earlier_reads import EarlierReads
from streamlog.connectors.files.excluded_fields import ExcludedFields
from streamlog.connectors.files.export_changes import (
    RenamedColumns,
    check_cumulative_files,
    check_rewritten_folders,
    corrected_paths,
)
from streamlog.connectors.files.file_content import CHUNK_BYTES, is_prefix, open_listed
from streamlog.connectors.files.file_identity import Log, Logs
from streamlog.connectors.files.file_listing import (
    ListedFile,
    Listing,
    in_date_order,
    reading_order,
    reason_of,
)
from streamlog.connectors.files.file_names import CSV_NAME, has_data_extension, stem_of
from streamlog.connectors.files.file_reader import FileReader, Rules, Segment
from streamlog.connectors.files.file_records import (
    DOCUMENT_BYTES_MAX,
    LINE_BYTES_MAX,
    Split,
    json_documents,
    lines,
    refined,
    rows,
    without_returns,
)
from streamlog.connectors.files.file_reports import (
    SKIPPED_FIELD,
    Reports,
    warn_of_content,
    warn_of_new_export,
)
from streamlog.connectors.files.last_rows import LastRows
from streamlog.connectors.files.line_times import AcceptedTimes, LineTimes
from streamlog.connectors.files.multiline_records import MultilineRecords
from streamlog.connectors.files.parquet_reader import RowSegment, parquet_segments
from streamlog.connectors.files.pattern_records import PatternRecords, time_group
from streamlog.connectors.files.repeated_keys import RepeatedKeys
from streamlog.connectors.files.rotated_files import RotatedFiles
from streamlog.connectors.files.row_keys import with_keys
from streamlog.connectors.files.source_options import FileOptions
from streamlog.connectors.old_positions import upgraded_files
from streamlog.connectors.running.destination import TABLE_TOPIC, Destination
from streamlog.connectors.running.replaced_rows import has_row_keys
from streamlog.connectors.running.row_descriptions import described_files
from streamlog.connectors.running.source import Batch, Source
from streamlog.errors import ConnectorError, StreamlogError
from streamlog.errors.schemas import is_mistake
from streamlog.files import line_ending_warning
from streamlog.files.binary_files import NUL_WARNING
from streamlog.files.column_states import ColumnStates
from streamlog.files.column_types import DATE_ORDERS, types_of
from streamlog.files.csv_inference import Column
from streamlog.files.csv_layout import Layout
from streamlog.files.csv_reader import Exclusion, had_other_options
from streamlog.record import Headers, Record
from streamlog.runtime import INFO, Logger
from streamlog.runtime.clock import SystemClock
from streamlog.values.descriptions import FILES, TABLE

QUIET_MS: Final = 2_000
"""A multiline record is considered complete once its file has not grown for this long."""
GROWING_MESSAGE: Final = (
    "the last record of %s may still grow, so it is left for the next run; "
    "if the file is finished, --complete (complete=True) copies it now"
)
BATCH_FILES_MAX: Final = 1_000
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

    _needs_whole_documents = False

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
        self._has_data = all(map(options.holds_data, found or paths))
        self.topic_config = TABLE_TOPIC if options.format or options.line_time or self._has_data else None
        self._renamed_columns: RenamedColumns | None = None
        self._new_paths: set[str] = set()
        """The files that were read from their start since the source was last idle."""
        csv = options.csv._replace(declared_kind=self._declared_kind, earlier_order=self._earlier_order)
        self._options = options._replace(csv=csv)
        self._seen_types: set[tuple[str, str]] = set()
        """The name and type of each column that this source has read."""
        self._topic_types: TopicTypes | None = None
        self._accepted_times: AcceptedTimes | None = None
        self._clock = SystemClock()
        self._last_rows = LastRows(self._clock)
        self._reports = Reports()
        self._excluded = ExcludedFields(
            options.excluded, self._reports, are_optional=options.format == "json"
        )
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
        cluster = destination.cluster
        topic = destination.topic
        key = self._options.key
        has_rows = self._options.format in ("csv", "parquet") or (self._options.format and key)
        table = next(
            (
                description
                for description in descriptions_of(cluster, topic)
                if description.location == FILES and description.kind
            ),
            None,
        )
        if table is not None and not (key and key == table.key_columns):
            raise ConnectorError(
                f"topic {topic!r} was imported with --replace (replace=True); repeat its options, or use a new topic"
            )
        if self._has_data:
            destination.open_table(topic)
        if self._options.line_time:
            self._accepted_times = AcceptedTimes(cluster, topic)
        self._compare_columns_with(destination)
        described = described_files(key, is_table=table is not None)
        if has_rows and key and table is None and not destination.is_transformed:
            described = replace(described, has_row_keys=has_row_keys(cluster, topic))
            self._repeated_keys = RepeatedKeys(destination, described)
        destination.describe(topic, described if has_rows else None)
        if has_rows and not destination.is_transformed:
            self._check_declared_key(destination, "its rows have no keys")
        if self.has_cells and takes_cell_types(cluster, topic):
            self._topic_types = TopicTypes.of(cluster, topic)
            self._start_from(ColumnStates(self._topic_types.state, key))

    def _compare_columns_with(self, destination: Destination | None) -> None:
        """Start to check for renamed columns, among the next files and against the topic of `destination`."""
        options = self._options
        if options.format in ("csv", "parquet"):
            confirmed = [*(options.csv.types or ()), *(options.csv.columns or ())]
            self._renamed_columns = RenamedColumns(confirmed, destination)

    def _start_from(self, states: ColumnStates | None) -> None:
        """Set the column types from which the next files start."""
        self._options = self._options._replace(csv=self._options.csv._replace(states=states))

    def _check_declared_key(self, destination: Destination, effect: str) -> None:
        """Warn if the topic is declared as a table with typed keys, and the source has no key column."""
        declarations = () if self._options.key else declarations_of(destination.cluster, destination.topic)
        if any(
            declaration.kind == TABLE and declaration.key and declaration.key.format != "bytes"
            for declaration in declarations
        ):
            message = f"it is declared as a table, but the import names no key column, so {effect}"
            pitfalls.warn("import-lacks-key", f"topic {destination.topic!r}", message, count=0)

    def expects_more(self) -> bool:
        return self._last_rows.should_wait()

    def report_unread(self) -> None:
        for path in sorted(self.growing):
            Logger("streamlog.connectors").log(INFO, GROWING_MESSAGE, path)
        for path in sorted(self.unfinished - self.growing):
            remedy = "If the file is finished, use --complete (complete=True) to copy it now"
            if self._options.format is None and has_data_extension(path) and not CSV_NAME.search(path):
                remedy += ". An import with --format json (format='json') needs no last newline"
            pitfalls.warn(
                "file-not-read",
                f"the end of {path} was left for the next run",
                "its last line has no newline yet, or its last record may be incomplete",
                count=0,
                remedy=remedy,
            )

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
        listing = Listing(self._paths, self._hidden, self._options.may_rotate)
        names = (self.destination.connector, self.destination.topic) if self.destination else ("", "")
        position = upgraded_files(position or {}, *names, listing.targets)
        if self.earlier_reads is not None:
            position = self.earlier_reads.resume(
                position, listing, self._options.parsing, self.has_generated_name
            )
        self._logs = Logs(position)
        if self._repeated_keys is not None:
            others = self.earlier_reads.logs_of_others if self.earlier_reads else []
            logs = [*others, *self._logs.by_number.values()]
            self._repeated_keys.note_paths(log.link or log.name for log in logs if log.last_mark.position)
        self._last_rows = LastRows(self._clock)
        self._excluded.has_found = any(log.last_mark.position for log in self._logs.by_number.values())
        self._done = {}
        self._copies = {}
        self._segments = []
        self._missing = set()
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
        self._last_rows.start_scan()
        listing = Listing(self._paths, self._hidden, self._options.may_rotate)
        self._links = listing.links
        rotated = self._rotated_files.scan(listing, self._logs, self._done, self._clock.wall_ms())
        files = sorted([*listing.files, *rotated], key=reading_order)
        if self._options.key and any(self._done.get(file.path) != file for file in files):
            files = in_date_order(files)  # the last row of a key wins, and downloads finish in any order
        self._files = {file.path: file for file in files}
        paths = self._files.keys()
        self._report_unreadable(listing, rotated)
        self.unfinished &= paths
        self.growing &= paths
        for path in self._done.keys() - paths:
            file = self._done.pop(path)
            number = self._logs.of_file(file)
            if number is not None and self._is_older(file, FINISHED_MS):
                self._idle.add(number)
        for path in listing.linked_directories:
            pitfalls.warn(
                "file-not-read",
                f"{path} is a link to a directory",
                "it is not followed",
                count=0,
                remedy="Name it in the paths to read its files",
            )
        return listing

    def _report_unreadable(self, listing: Listing, rotated: list[ListedFile]) -> None:
        """Report the paths that cannot be read. A link is not broken while its target is only rotated away."""
        rotated_away: set[str] = set()
        still_sought: set[str] = set()
        if listing.unreadable.keys() & listing.targets:
            missing = self._logs.missing()
            for number, log in self._logs.by_number.items():
                if not log.is_gone:
                    (still_sought if number in missing else rotated_away).add(log.name)
            rotated_away.update(self._logs.name_of(file) for file in rotated)
        unreadable = [path for path in listing.unreadable if listing.targets.get(path) not in rotated_away]
        self._unreadable = tuple(listing.targets.get(path, path) for path in unreadable)
        self._reports.keep_files({*self._files, *unreadable})
        for path in unreadable:
            may_recover = listing.targets.get(path) in still_sought
            self._reports.skip_file(path, f"{path}: {listing.unreadable[path]}", may_recover)

    def _batches(self, listing: Listing) -> Iterator[Batch]:
        """Yield the new records of the scanned files, or one empty batch if another scan would find none."""
        is_idle = True
        is_stable = True
        size = 0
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
            if self._repeated_keys is not None and not self._options.append:
                self._repeated_keys.report()
            if self._new_paths and self._options.format and self._may_repeat_rows():
                self._check_new_files()
            self._new_paths.clear()
            self._logs.evict(unreadable=self._unreadable)
            yield [], self._position()

    def _check_new_files(self) -> None:
        """Warn if the files that were just read from their start repeat rows of earlier ones."""
        options = self._options
        logs = self._logs.by_number.values()
        check_rewritten_folders(self._new_paths, logs)
        new_files = [
            file
            for path, file in self._files.items()
            if path in self._new_paths and options.holds_data(path) and self._logs.has_read(file)
        ]
        if not new_files:
            return
        for path in corrected_paths(new_files, logs):
            self._report_new_export(path)
        if options.format != "parquet":
            others = self.earlier_reads.logs_of_others if self.earlier_reads else []
            check_cumulative_files(
                new_files, [*others, *logs], options.csv if options.format == "csv" else None
            )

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
            path = log.path
            size = log.last_mark.position
            may_have_more = self._logs.give_up(number)
            if path.startswith(self._unreadable):
                continue
            if log.is_unfinished:
                pitfalls.warn(
                    "log-lines-lost",
                    f"{path} has disappeared",
                    "its unread rows are lost"
                    if self._options.holds_table(path)
                    else f"the incomplete line after byte {size} is lost",
                )
            if not may_have_more:
                continue
            if path in listing and (self._options.append or self._options.holds_table(path)):
                self._report_new_export(path)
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

    def _may_repeat_rows(self) -> bool:
        """Return whether neither an option nor the keys show if a file that replaces another has new rows."""
        return not (self._options.append or (self._repeated_keys and self._repeated_keys.knows_rows))

    def _report_new_export(self, path: str) -> None:
        if self._may_repeat_rows():
            effect = "it is copied from its start, and the topic also keeps the earlier rows"
            warn_of_new_export(path, effect, has_key=bool(self._options.key))

    def _flush(self) -> Iterator[Batch]:
        """Yield the buffered records, if there are any: an empty batch would signal the end of the data."""
        records: list[Record] = []
        for segment in self._segments:
            records += segment.records
        if records:
            if self._repeated_keys is not None:
                self._repeated_keys.check(records)
            yield records, self._position()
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
        if is_mistake(error):
            raise error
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
        path = file.path
        given_path = self._links.get(path, path)
        options = self._options
        self.unfinished.discard(path)
        self.growing.discard(path)
        number, original = self._logs.identify(
            file, options.holds_data(given_path), options.append, bool(options.key)
        )
        if number is None:
            self._reports.clear_file(path)
            if original is not None:
                self._copies[file] = original
            if original is None or self._logs.is_copy(file):
                self._done[path] = file
            return
        log = self._logs[number]
        if not log.last_mark.position:
            self._start_file(path)
        elif (
            options.holds_table(path)
            and log.has_all_of(file)
            and not had_other_options(log.parser, options.csv)
        ):
            # An inbox may keep years of exports, so a finished one gets a reader only if that must warn.
            self._reports.clear_file(path)
            self._done[path] = file
            return
        headers = (("file", os.fsencode(given_path)), *options.record_headers)
        if options.format == "parquet":
            segments = parquet_segments(file, self._logs, number, headers, partial(self._refined, path, log))
            yield from self._read_rows(file, number, segments)
        else:
            yield from self._read_text(file, number, headers)

    def _read_text(self, file: ListedFile, number: str, headers: Headers) -> Iterator[Segment]:
        """Yield the new records of a text file, and then note whether its end is still to be read."""
        path = file.path
        options = self._options
        log = self._logs[number]
        is_quiet = self._is_older(file, QUIET_MS)
        is_finished = self._is_older(file, FINISHED_MS)
        has_moved = log.name != path
        # A writer may complete its line just after the rename, which sets only the status change time.
        is_closed = has_moved and is_finished and self._age_ms(os.stat(path).st_ctime_ns) >= FINISHED_MS
        splitter = self._splitter(file, log, is_finished)
        split = self._refined_splitter(splitter, file, log)
        is_plain = splitter is lines and options.pattern is None
        bytes_max = DOCUMENT_BYTES_MAX if options.format == "json" else LINE_BYTES_MAX
        rules = Rules(
            split,
            bytes_max,
            options.complete or is_closed,
            is_quiet,
            is_csv=options.format == "csv",
            headers=headers,
            needs_whole_documents=self._needs_whole_documents and options.format == "json",
        )
        reader = FileReader(file, self._logs, number, rules, self._reports)
        is_first = not reader.start
        for segment in reader.segments():
            if is_first and options.format != "csv":
                self._check_first_line(path, segment.content, is_plain)
            if reader.continues_line and not (options.complete or options.format):
                warn_of_content(
                    path, "has grown after its last line was read without a newline, so that line is split"
                )
            is_first = False
            self._note_rows(path, number, segment.records)
            yield segment._replace(records=without_returns(segment.records)) if options.strip_cr else segment
        self._reports.clear_file(path)
        if isinstance(splitter, CsvRecords) and splitter.is_only_header(reader.remainder):
            return  # a later scan reads it, when it has rows or is quiet
        if bool(reader.remainder.strip()) != log.is_unfinished:
            self._logs.edit(number).is_unfinished = not log.is_unfinished
        if reader.remainder:
            self.unfinished.add(path)
            if options.first_line and reader.remainder.rstrip(b"\0").endswith(b"\n"):
                self.growing.add(path)
            if isinstance(splitter, CsvRecords) and not is_finished and splitter.would_take(reader.remainder):
                self._last_rows.add(path, FINISHED_MS - self._age_ms(file.modified_ns))
            if is_first and options.format is None:
                self._check_first_line(path, reader.remainder, False)
            if has_moved and not is_closed:
                return
        may_wait = not is_plain and options.format != "json"  # the last record may only need more time
        if not reader.remainder or not may_wait or (is_finished if options.format == "csv" else is_quiet):
            self._done[path] = file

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

    def _start_file(self, path: str) -> None:
        """Note that a file is read from its start."""
        self._new_paths.add(path)
        if self._repeated_keys is not None:
            self._repeated_keys.start_file(self._links.get(path, path))

    def _note_rows(self, path: str, number: str, records: list[Record]) -> None:
        """Check the columns of a file's next records, and mark an export as unfinished until its end is reached."""
        options = self._options
        destination = self.destination
        if options.holds_table(path):
            self._logs.edit(number).is_unfinished = True
        if records and (types := types_of(records[0].headers)):
            self._seen_types.update(types.specs.items())
        if not records or destination is None or destination.is_transformed:
            return
        declared = destination.declared_rows(destination.topic)
        if declared and options.format in ("csv", "parquet") and not options.csv.columns:
            declared.check_header(path, records[0].value, options.key)
        if (
            self._renamed_columns is not None
            and path in self._new_paths
            and not (declared and declared.has_fields)
        ):
            self._renamed_columns.check(path, records[0])

    def _refined(self, path: str, log: Log, records: list[Record]) -> list[Record]:
        """Return the next records of a file with their keys, and without the excluded columns."""
        records = self._excluded.removed_from(records, path)
        return with_keys(records, self._options.key, path, is_first=not log.last_mark.position)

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
        orders = {order for name, order in dates if name == column}
        if not orders and self._topic_types and self.destination and self.destination.is_only_source():
            is_key = column.casefold() in map(str.casefold, self._options.key)
            return None if is_key else self._topic_types.date_order(column)
        return orders.pop() if len(orders) == 1 else None

    def _splitter(self, file: ListedFile, log: Log, is_finished: bool) -> Split:
        options = self._options
        warn = partial(warn_of_content, file.path)
        if options.format == "json":
            return json_documents(
                warn, options.envelopes, options.items, reports_invalid=not options.excluded
            )
        if options.format == "csv":
            exclusion = Exclusion(options.excluded.matches, partial(self._excluded.skip, file.path))
            records = CsvRecords(
                log.parser, options.csv, warn, is_finished, exclusion if options.excluded else None
            )
            if log.last_mark.position and "layout" not in log.parser:  # it was read as plain lines so far
                with open_listed(file) as content:
                    records.look(content.read(CHUNK_BYTES))
            return records
        if options.first_line is not None:
            return MultilineRecords(options.first_line, file, log)
        return rows if CSV_NAME.search(self._links.get(file.path, file.path)) else lines

    def _refined_splitter(self, split: Split, file: ListedFile, log: Log) -> Split:
        """Add the steps that follow splitting. A line is dated before a pattern or `exclude` can drop its time."""
        options = self._options
        if options.line_time:
            group = None if options.pattern is None else partial(time_group, options.pattern)
            split = LineTimes(split, file, log.parser, options.csv.date_order, self._accepted_times, group)
        if options.pattern is not None:
            split = PatternRecords(
                split,
                options.pattern,
                log.parser,
                options.csv,
                partial(warn_of_content, file.path),
                file.modified_ns // 1_000_000,
                reports_unmatched=not options.excluded,
            )
        if options.key or options.excluded:
            split = refined(split, partial(self._refined, file.path, log), log)
        return split

    def _check_first_line(self, path: str, content: bytes, is_plain: bool) -> None:
        """Warn if the start of a file suggests that it is not read as its owner expects."""
        line, newline, _ = content.partition(b"\n")
        warning = line_ending_warning(line.rstrip(b"\r"), not newline)  # Windows line endings are correct
        if b"\0" in line:
            warn_of_content(path, NUL_WARNING)
        elif warning is not None:
            warn_of_content(path, warning)
        elif is_plain and line.strip() in (b"[", b"{"):
            warn_of_content(
                path,
                "contains multi-line JSON, and each line became a record; use format='json' (--format json)",
            )
