"""The file source with `replace=True`, which makes a topic's current rows equal to those of its files.

    all rows of the files --> those that differ from the topic's --> temporary file --> tombstones, then those rows

The rows are compared with the topic. So an export may have a new name each time, and an interrupted run is completed
by the next one. Nothing is written unless every file was read to its end, and did not change meanwhile.
"""

import os
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from hashlib import blake2b
from itertools import count
from tempfile import TemporaryFile
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.client.declarations.cell_types import takes_cell_types
from streamlog.client.declarations.descriptions import declarations_of, description_of
from streamlog.client.services.internals import runtime_of
from streamlog.connectors.files.failed_exports import check_first_rows, check_header, check_items, columns_of
from streamlog.connectors.files.file_content import chunks_of
from streamlog.connectors.files.file_identity import Logs
from streamlog.connectors.files.file_listing import ListedFile, Listing
from streamlog.connectors.files.file_reader import Segment
from streamlog.connectors.files.file_source import QUIET_MS, FileSource
from streamlog.connectors.files.source_options import FileOptions
from streamlog.connectors.running.connector import IS_STOPPING
from streamlog.connectors.running.destination import Destination
from streamlog.connectors.running.refusals import Refusal
from streamlog.connectors.running.row_descriptions import described_files, file_of
from streamlog.connectors.running.source import Batch
from streamlog.errors import ConfigError, ConnectorError, SerializationError, StreamlogError
from streamlog.files import compression_of
from streamlog.files.column_states import ColumnStates
from streamlog.files.column_types import HEADER, NATIVE_HEADER, column_types
from streamlog.files.csv_layout import Layout
from streamlog.files.csv_reader import BATCH_BYTES, CsvReader
from streamlog.record import Record
from streamlog.values.described_values import readable
from streamlog.values.descriptions import EVENTS

NEWLINES: Final = "has_newlines"
SAMPLE_ROWS: Final = 1_000
TOMBSTONES_MAX: Final = 10_000
"""The number of deletions per batch."""


class TableFiles(FileSource):
    """A source that reads its files completely whenever they change, and emits the differences."""

    has_own_schedule = True
    needs_conversion = False
    """The rows are converted before they are compared with those of the topic."""

    def __init__(self, paths: list[str], options: FileOptions) -> None:
        super().__init__(paths, options._replace(complete=True))
        self._is_confirmed = options.complete
        """Whether the user has confirmed that a last row needs no newline."""
        self._has_newlines = False
        """Whether every CSV file of the last import ended with a newline. A file that lacks it may be cut off."""

    def attach(self, destination: Destination) -> None:
        self.destination = destination
        self._check_declared_key(destination)
        self._read_limits(destination)

    def listing(self) -> Listing:
        return Listing(self._paths, self._hidden, encoding=self._options.wide_encoding)

    def may_exceed(self, size: int) -> bool:
        return True

    def origin(self, record: Record) -> str:
        return f"{os.fsdecode(file_of(record) or b'')}, row {(record.key or b'').decode(errors='replace')}"

    def __call__(self, position: Mapping[str, Any] | None) -> Iterator[Batch]:
        destination = self.destination
        if destination is None or destination.is_transformed:
            message = "replace=True compares the files with the topic, so only a sink can transform the rows"
            raise ConfigError(message, option="replace")
        destination.open_table(destination.topic)
        position = {**(position or {}), "replaces": True}
        self._has_newlines = position.get(NEWLINES, False)
        pause = runtime_of(destination.cluster).waiter()
        listing = self.listing()
        while not IS_STOPPING.get()():
            for records in self._changes(destination, listing):
                yield records, position
            position = position | {NEWLINES: self._has_newlines}
            while (latest := self.listing()).files == listing.files:
                yield [], position
            while latest.files != listing.files and not IS_STOPPING.get()():  # an export is being written
                pause.wait(QUIET_MS)
                listing, latest = latest, self.listing()

    def _changes(self, destination: Destination, listing: Listing) -> Iterator[list[Record]]:
        """Yield the differences. Deletions come first, because a new row may reuse a unique value."""
        self._reports.keep_files(())
        for path, reason in listing.unreadable.items():
            self._reports.skip_file(path, f"{path}: {reason}")
        if listing.unmatched or listing.unreadable or not listing.files:
            for path in listing.unmatched or ([] if listing.unreadable else self._paths):
                self._reports.skip_file(path, f"{path}: it matches no file, so no rows were replaced")
            return
        (earlier, columns) = self._topic_rows(destination)
        numbers = count(1)
        rejected = self._rejected
        self._excluded.has_found = bool(earlier)
        destination.refresh_declarations()
        self._spell_columns_like(destination)
        self._start_from(self._shared_states(destination, listing))
        self._compare_columns_with(None)
        misfits: list[Refusal] = []
        keys: set[bytes] = set()
        with TemporaryFile() as spool:
            sizes = []
            has_updates = False
            has_newlines = self._options.format == "csv"
            for file in sorted(listing.files, key=lambda file: file.path):
                try:
                    has_newlines = has_newlines and self._ends_with_newline(file)
                    for rows in self._file_rows(file, numbers, columns):
                        stored = self._converted(destination, rows, misfits)
                        if changed := list(_changed(stored, earlier, keys)):
                            sizes.append(spool.write(msgspec.msgpack.encode(changed)))
                            has_updates = has_updates or any(row.key in earlier for row in changed)
                except (OSError, StreamlogError, ValueError, RecursionError) as error:
                    self._skip(file, error)
                    self._reports.flush()
                    return
            if self.listing().files != listing.files:
                return
            self._has_newlines = has_newlines
            destination.describe(destination.topic, described_files(self._options.key, is_table=True))
            if destination.misfits is not None:
                destination.misfits += misfits
            if misfits and not keys:  # no row fits, so this is not an export of the table
                return
            # A rejected row keeps its earlier version.
            rejected_keys = [Record(key=row.key) for row, _ in misfits]
            keys.update(row.key for row in self._converted(destination, rejected_keys, []))
            # The key of a rejected line is unknown, so any missing row may still be in the files.
            deleted = [key for key in earlier if key not in keys] if self._rejected == rejected else []
            if has_updates or deleted:
                _check_kind(destination)
            for start in range(0, len(deleted), TOMBSTONES_MAX):
                yield [
                    Record(key=key, headers=(("__op", b"d"),))
                    for key in deleted[start : start + TOMBSTONES_MAX]
                ]
            spool.seek(0)
            for size in sizes:
                yield msgspec.msgpack.decode(spool.read(size), type=list[Record[bytes | None, bytes | None]])

    def _ends_with_newline(self, file: ListedFile) -> bool:
        """Return whether a file is certainly whole. Raise `ValueError` if it is not, although the last ones were."""
        if compression_of(file.path) or not file.size:  # its reader finds a missing end
            return True
        with open(file.path, "rb") as content:
            content.seek(max(0, file.size - 4))
            is_whole = content.read(4).rstrip(b"\0").endswith((b"\n", b"\r"))  # UTF-16 and UTF-32 have zeros
        if self._has_newlines and not (is_whole or self._is_confirmed):
            raise ValueError(
                "may be cut off, because it lacks the final newline that the last export had, so no rows were "
                "replaced; if it is whole, add --complete (complete=True)"
            )
        return is_whole

    def _shared_states(self, destination: Destination, listing: Listing) -> ColumnStates | None:
        """Return the types of a table that consists of several CSV files. The rows that it replaces do not count."""
        has_parts = self._options.format == "csv" and len(listing.files) > 1
        if not has_parts or not takes_cell_types(destination.cluster, destination.topic):
            return None
        states = ColumnStates(key_columns=self._options.key, marks_all=False)
        options = self._options.csv._replace(states=states)
        for file in sorted(listing.files, key=lambda file: file.path):
            # Problems are reported when the file is read in full.
            with (
                suppress(OSError, StreamlogError, ValueError),
                closing(chunks_of(file, options.encoding)) as chunks,
            ):
                head = next(chunks, b"")
                is_whole = len(head) < BATCH_BYTES
                batch = CsvReader({}, options, lambda message: None).read(head, is_whole, is_whole)
                for header in filter(None, set(batch.types)):
                    self._seen_types.update(column_types(header).specs.items())
                if self._spellings is not None:
                    self._spellings.add(batch.values[:1])
        return states

    def _converted(
        self, destination: Destination, rows: list[Record], misfits: list[Refusal]
    ) -> list[Record]:
        """Convert rows for a declared topic. Add those that do not fit to `misfits`, if they may be skipped."""
        declared = destination.declared_rows(destination.topic)
        if declared is None:
            return rows
        converted = []
        for row in rows:
            try:
                converted.append(declared.convert(row, self.has_cells))
            except SerializationError as error:
                if destination.misfits is None:
                    key = (row.key or b"").decode(errors="replace")
                    problem = f"has an unfit row with the key {key!r}, so no rows were replaced"
                    raise SerializationError(f"{problem}: {error}") from None
                misfits.append((row, error))
        return converted

    def _topic_rows(self, destination: Destination) -> tuple[dict[bytes, bytes], set[str]]:
        """Return a digest of the topic's current row for each key, and the columns of its rows.

        Raises:
            ConnectorError: The topic has records that are not such rows.
        """
        cluster = destination.cluster
        topic = destination.topic
        described = description_of(cluster, topic)
        has_other_key = described and not described.is_declared and described.key_columns != self._options.key
        rows: dict[bytes, bytes] = {}
        columns: set[str] = set()
        # The last rows are a sample, because decoding all of them would slow down each run.
        latest: deque[bytes] = deque(maxlen=SAMPLE_ROWS)
        for record in cluster.topic(topic).read():
            if record.value is None:
                rows.pop(record.key, None)
            elif record.key is None or has_other_key or file_of(record) is None:
                raise ConnectorError(
                    f"cannot replace the records of topic {topic!r}, because they were not imported from files with "
                    "the same key. To keep them and add the files' rows, use --append (append=True) instead. Otherwise "
                    f"use a new topic, or first run `streamlog topics delete {topic}`"
                )
            else:
                rows[record.key] = _digest(record)
                latest.append(record.value)
        for value in latest if rows else ():
            columns |= columns_of(readable(value, described.value if described else None))
        return rows, columns

    def _file_rows(
        self, file: ListedFile, numbers: Iterator[int], columns: set[str]
    ) -> Iterator[list[Record]]:
        """Yield all rows of a file with their keys. Raise `ValueError` if the export seems to have failed."""
        self._logs = Logs({})  # so that the file is neither resumed nor taken for a copy
        is_empty = True
        has_rows = False
        rejected = self._rejected
        for segment in self._read(file):
            is_empty = is_empty and isinstance(segment, Segment) and not segment.content.strip()
            rows = segment.records
            if rows and not has_rows:
                check_first_rows(rows, self._options, columns)
                has_rows = True
            elif not rows and self._options.items and isinstance(segment, Segment):
                check_items(segment.content[: segment.size], self._options.items)
            if not self._options.key:
                rows = [replace(row, key=b"%d" % next(numbers)) for row in rows]
            for keyless in (row for row in rows if row.key is None):
                raise ValueError(f"{segment.origin(keyless)}: a row has no key, so no rows were replaced")
            yield rows
        if self._rejected > rejected and not self._options.key:  # the later rows would get other numbers
            raise ValueError("has a line that cannot be read, so no rows were replaced")
        for log in self._logs.by_number.values():
            if not has_rows and "layout" in log.parser:
                check_header(Layout(*log.parser["layout"]).columns, self._options, columns)
        if not file.size or (is_empty and self._options.format != "parquet"):
            raise ValueError("is empty, so no rows were replaced")


def _check_kind(destination: Destination) -> None:
    """Raise if the topic is declared to hold events, so that an update or a delete replaces nothing."""
    if any(
        declaration.kind == EVENTS for declaration in declarations_of(destination.cluster, destination.topic)
    ):
        raise ConnectorError(
            f"topic {destination.topic!r} is declared without table=True, so its rows cannot be replaced; import the "
            "files into a new topic that is declared with table=True"
        )


def _changed(rows: list[Record], earlier: Mapping[bytes, bytes], keys: set[bytes]) -> Iterator[Record]:
    """Yield the new and changed rows with the header of a table import, and add all keys to `keys`."""
    for row in rows:
        assert row.key is not None
        if row.key in keys:
            raise ValueError(
                f"repeats the key {row.key.decode(errors='replace')!r}, so no rows were replaced"
            )
        keys.add(row.key)
        if row.key not in earlier or earlier[row.key] != _digest(row):
            yield replace(row, headers=(("__op", b"u" if row.key in earlier else b"r"), *row.headers))


def _digest(row: Record) -> bytes:
    """Return a digest of a row's cells and of their types, which decide what the cells mean."""
    headers = dict(row.headers)
    types = headers.get(HEADER) or headers.get(NATIVE_HEADER) or b""
    return blake2b(types + (row.value or b""), digest_size=8).digest()
