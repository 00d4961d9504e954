"""Write topics exactly once to files in a directory or bucket.

    orders-0-00000000000000000000-5c1f7d9a03be.parquet     topic, partition, first offset
    orders-0-00000000000000100000-5c1f7d9a03be.parquet
    _positions/orders-0-5c1f7d9a03be.json                  {"offset": 200000, "writing": [], ...}
    _checksums/orders-0-00000000000000000000-5c1f7d9a03be.parquet.json      for a file with keys

A batch becomes one file per destination directory. The file names are recorded before the files are written,
and the next offset is recorded once all of them exist. If the process is killed in between, the next worker
deletes the recorded files and writes them again. Readers therefore never see duplicate rows, and other tools
may merge, move or delete the files.

Readers such as DuckDB take the columns from the first file and cast the other files to them. Before a column
is added or widened, the topic's earlier files are therefore converted, each one atomically.

When the rows of a table change, each file is replaced with those of its rows that are still current, and then the
new ones are written. `own_files.py` tells whether all files are still as the sink has left them.

Invariants:
 1. `offset` never advances past a record that has not been written to a file.
 2. Every file with records at or after `offset` is listed in `writing`.

Not implemented: compare-and-swap on object stores. A worker that stalls for longer than its group's timeout
between reading the position and writing may duplicate its successor's output.
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from hashlib import blake2b
from itertools import chain, groupby, pairwise
from operator import attrgetter
from typing import Final, Protocol, runtime_checkable

import msgspec

from streamlog.connectors.files.output_formats import Layout
from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.running.sink import BatchLimits, CurrentRows, GroupUse, Sink, Written
from streamlog.errors import ConnectorError
from streamlog.files.arrow_types import ARROW_TYPES
from streamlog.record import Record
lazy from streamlog.client.reading.view_rows import WINDOW
lazy from streamlog.connectors.files.exported_keys import UNDECIDED
lazy from streamlog.connectors.files.own_files import OwnFiles
lazy from streamlog.connectors.files.stores import Store
lazy from streamlog.connectors.running.replaced_rows import has_keys
lazy from streamlog.connectors.running.sink_positions import current_positions
lazy from streamlog.files.change_headers import table_of
lazy from streamlog.files.source_tables import SourceTable

POSITIONS: Final = "_positions"
"""The directory for positions. Tools that read whole directories skip names that start with `_`."""

NAME_MAX: Final = 180
"""The maximum length of the topic part of a file name. File systems limit names to 255 bytes."""
_KINDS: Final = {"string": "string", **{stored: kind for kind, stored in ARROW_TYPES.items()}}
FILES: Final = BatchLimits(records_max=100_000, bytes_max=64 * 1024 * 1024, ms_max=60_000)
"""The default limits for one file."""


type Files = dict[str, bytes]
type Columns = dict[str, str]
type Encoded = tuple[Files, Columns]
"""The file content for each directory (`""` for the root), and the updated column types."""


class Format(Protocol):
    """A file format for `LakeSink`."""

    suffix: str

    def encode(self, records: list[Record], columns: Mapping[str, str], layout: Layout) -> Encoded:
        """Encode records as files. `columns` holds the column types of the existing files. `layout` may be changed.

        Raises:
            Refused: Some records cannot be encoded.
        """


class WideningError(Exception):
    """A column cannot be widened without changing a stored value. The argument is the column's name."""


@runtime_checkable
class TypedFormat(Protocol):
    """A file format whose column types can be widened."""

    def encode(
        self,
        records: list[Record],
        columns: Mapping[str, str],
        layout: Layout,
        fixed: Collection[str] = (),
        stops_at_misfits: bool = False,
    ) -> Encoded:
        """Like `Format.encode`, but do not widen the `fixed` columns. See `Sink.stops_at_misfits`."""

    def wider(self, first: str, second: str) -> str:
        """Return the wider of two column types."""

    def widening(
        self,
        columns: Mapping[str, str],
        records: list[Record],
        written: Callable[[], Iterable[Record]],
        table: SourceTable | None,
    ) -> Callable[[bytes], bytes | None]:
        """Return a function that converts a file to the columns that a topic's new `records` need.

        The function returns `None` if the file has them, and raises `WideningError` if a value would change.
        `written` returns the records of the files, as far as the topic still has them. `table` has the
        defaults of the columns that were added to the topic's source.
        """


class LakePosition(msgspec.Struct, frozen=True):
    """The stored progress of one partition."""

    place: str = ""
    offset: int = 0
    writing: tuple[str, ...] = ()
    columns: dict[str, str] = {}
    suffix: str = ""
    """The ending of the files. If it is empty, they are neither TSV nor compressed."""
    row_count: int | None = None
    layout: Layout = msgspec.field(default_factory=Layout)


class LakeSink(Sink):
    """A sink that writes each batch to new files and stores the offsets alongside them."""

    keeps_positions = only_appends = checks_topic_ids = True

    def __init__(
        self, store: Store, format: Format, batch_limits: BatchLimits = FILES, append: bool = False
    ) -> None:
        self.appends = append
        self.row_counts = {}
        self._files = OwnFiles(store)
        self._connector = ""
        self._layouts: dict[str, Layout] = {}
        self.batch_limits = batch_limits
        self._store = store
        self._use(format)
        self._progress: dict[str, LakePosition] = {}
        """The progress by place, a string that identifies the connector, partition and topic ID."""
        self._columns: dict[str, dict[str, str]] = {}
        """The column types of each topic's files, merged across its partitions."""
        self._fixed: dict[str, set[str]] = {}
        """The columns of each topic that could not be widened."""
        self._tables: dict[str, SourceTable] = {}
        """The source table of each topic, if it has added columns."""
        self._written: Written = lambda positions=None: iter(())

    def prepare(self, connector: str, written: Written) -> None:
        self._connector = connector
        self._written = written

    def expect_defaults(self, example: Record, table: SourceTable) -> Collection[str]:
        # A file with the rows of several tables would need different values, so it is not given any later.
        if table_of(example) is None:
            self._tables[example.topic] = table
        return super().expect_defaults(example, table)

    def column_kinds(self, record: Record) -> Mapping[str, str]:
        return {
            name.lower(): _KINDS.get(kind, "") for name, kind in self._columns.get(record.topic, {}).items()
        }

    def group_use(self, example: Record, names: list[str], has_windows: bool) -> GroupUse:
        # Parquet files get the columns of their windows from any windowed key.
        return GroupUse([*names, *WINDOW * (has_windows and self.reads == "json")] if self.reads else ())

    def is_taken_over(self, topic: str) -> bool:
        return topic in self._layouts and not self._layouts[topic].keys

    def _written_records(self, topic: str, stored: list[LakePosition]) -> Iterator[Record]:
        for records in self._written(positions={progress.place: progress.offset for progress in stored}):
            yield from (record for record in records or () if record.topic == topic)

    def _use(self, format: Format) -> None:
        self.reads = getattr(format, "reads", None)
        self.stores_keys_as_text = self.reads == "columns"
        self._format = format
        self._typed = format if isinstance(format, TypedFormat) else None

    def positions(self) -> Mapping[str, int]:
        self._progress = {}
        self._columns = {}
        self._layouts = {}
        for name in self._store.names(POSITIONS):
            self._remember(self._read(name))
        positions = {place: progress.offset for place, progress in self._progress.items()}
        counts = {
            place: self._progress[at.key].row_count for place, at in current_positions(positions).items()
        }
        self.row_counts = {place: count for place, count in counts.items() if count is not None}
        return positions

    def has_rows(self, places: list[str]) -> bool:
        return bool(self._names(key for key in self._progress if key.startswith(tuple(places))))

    def _names(self, places: Iterable[str], names: Iterable[str] | None = None) -> dict[str, int]:
        """Return the files of some places with their first offsets, from among `names` or those of the store."""
        marks = set(map(_mark, places))
        pattern = re.compile(rf".*-(\d{{20}})-(\w+){re.escape(self._format.suffix)}")
        matches = filter(None, map(pattern.fullmatch, self._store.walk() if names is None else names))
        return {match[0]: int(match[1]) for match in matches if match[2] in marks}

    def write(self, records: list[Record], positions: Mapping[str, int]) -> None:
        files, columns = self._prepared(records, list(positions))
        is_checked = not self.appends and has_keys(records)
        for place, offset in positions.items():
            self._write(LakePosition(place, offset, columns=columns[_topic(place)]), files[place], is_checked)

    def _prepared(
        self, records: list[Record], places: list[str]
    ) -> tuple[dict[str, Files], dict[str, Columns]]:
        """Like `_encode_all`, but also convert the earlier files to the new types."""
        if self._typed:
            for name in self._store.names(POSITIONS):  # another worker may have widened a column
                self._merge_columns(self._read(name))
        files, columns = self._encode_all(records, places)
        while not self._widen_all(columns, places, records):
            files, columns = self._encode_all(records, places)
        return files, columns

    # -- the current rows of a table -------------------------------------------------------------------------

    def obstacle_to_replacing(self, topic: str) -> str | None:
        own = [at for at in self._progress.values() if _topic(at.place) == topic]
        if any(not progress.place.startswith(f"{self._connector} ") for progress in own):
            return f"another connector has also written the topic to {self._store}"
        if any(progress.offset and not progress.layout.keys for progress in own):
            return f"an earlier release has started {self._store}"
        places = [progress.place for progress in own]
        names = {*self._names(places), *self._names(places, self._files.names())}
        changed = self._files.first_changed(names.difference(*(progress.writing for progress in own)))
        return changed and f"{changed} was written with --append, or another program has changed or moved it"

    def replace(self, rows: CurrentRows, positions: Mapping[str, int]) -> None:
        for place, tp, end in rows.start(positions):
            stored = self._progress.get(place, LakePosition(place))
            self._write(stored, {}, is_checked=True, counts_rows=False)  # this undoes an interrupted write
            # After a restore or a move, the files of the earlier keys may have any of the rows.
            for name in self._names(
                key for key in self._progress if key != place and _partition(key) == _partition(place)
            ):
                self._files.delete(name)
            by_start: dict[int, list[str]] = {0: []}
            for name, start in self._names([place]).items():
                by_start.setdefault(start, []).append(name)
            # After a reset, files may start past the position. Their rows are written again as new ones.
            starts = sorted(start for start in by_start if start < stored.offset)
            for start, stop in pairwise([*starts, stored.offset]):
                self._rewrite(
                    rows, place, self._batches(rows.rows(tp, start, stop)), start, by_start.pop(start)
                )
            for name in chain.from_iterable(by_start.values()):
                self._files.delete(name)
            for records in self._batches(rows.rows(tp, stored.offset, end)):
                offset = records[-1].offset + 1
                files, columns = self._accepted(rows, records, place, are_new=True)
                self._write(
                    LakePosition(place, offset, columns=columns), files, is_checked=True, counts_rows=False
                )
            self._write(LakePosition(place, end, columns=self._columns[tp.topic]), {}, is_checked=True)

    def _rewrite(
        self, rows: CurrentRows, place: str, batches: Iterable[list[Record]], start: int, names: list[str]
    ) -> None:
        """Replace the files that begin at one offset. The new ones keep their names, so that no row is there twice."""
        obsolete = set(names)
        for index, records in enumerate(batches):
            files, columns = self._accepted(rows, records, place, are_new=False)
            for name, content in files.items():
                name = name if index else re.sub(r"-\d{20}(?=-\w+\.[^/-]*$)", f"-{start:020}", name)
                self._files.put(name, content)
                obsolete.discard(name)
            if _has_changed(self._progress[place].columns, columns):
                self._keep(msgspec.structs.replace(self._progress[place], columns=columns))
        for name in obsolete:
            self._files.delete(name)

    def _accepted(self, rows: CurrentRows, records: list[Record], place: str, are_new: bool) -> Encoded:
        """Return the files for the rows that are not rejected, and the column types."""
        while True:
            try:
                files, columns = self._prepared(records, [place])
                return files[place], columns[_topic(place)]
            except Refused as error:
                records = rows.without(records, error, are_new)

    def _batches(self, parts: Iterable[list[Record]]) -> Iterator[list[Record]]:
        """Join or split lists of records to the size of one file."""
        limits = self.batch_limits or FILES
        batch: list[Record] = []
        size = 0
        for record in chain.from_iterable(parts):
            batch.append(record)
            size += len(record.value or b"")
            if len(batch) >= limits.records_max or size >= limits.bytes_max:
                yield batch
                batch, size = [], 0
        if batch:
            yield batch

    # -- encoding and writing --------------------------------------------------------------------------------

    def _encode_all(
        self, records: list[Record], places: list[str]
    ) -> tuple[dict[str, Files], dict[str, Columns]]:
        """Return the files by place and the column types by topic."""
        parts: dict[str, list[Record]] = {}
        for (topic, partition), run in groupby(records, attrgetter("topic", "partition")):
            parts.setdefault(f"{topic}-{partition}", []).extend(run)
        columns = {_topic(place): self._columns.get(_topic(place), {}) for place in places}
        while True:  # repeat if one partition adds or widens a column after another was encoded
            files: dict[str, Files] = {}
            used: dict[str, Columns] = {}
            refused: list[Refusal] = []
            for place in places:
                part = parts.get(_partition(place), [])
                topic = _topic(place)
                try:
                    contents, columns[topic] = self._encode(place, part, columns[topic])
                except Refused as error:
                    refused += error.refusals
                    continue
                used[place] = columns[topic]
                files[place] = {
                    f"{folder}{_name(place, part)}{self._format.suffix}": content
                    for folder, content in contents.items()
                }
            if refused:
                raise Refused(refused)
            if not any(_has_changed(used[place], columns[_topic(place)]) for place in places):
                return files, columns

    def _encode(self, place: str, records: list[Record], columns: Columns) -> Encoded:
        if not records:
            return {}, columns
        layout = self._layouts.setdefault(_topic(place), Layout(UNDECIDED))
        if self._typed:
            return self._typed.encode(
                records, columns, layout, self._fixed.get(_topic(place), ()), self.stops_at_misfits
            )
        return self._format.encode(records, columns, layout)

    def _widen_all(self, columns: dict[str, Columns], places: list[str], records: list[Record]) -> bool:
        """Convert earlier files to the new types. If a column does not permit it, fix its type and return `False`."""
        for topic in columns:
            try:
                self._widen_files(
                    topic, columns[topic], [place for place in places if _topic(place) == topic], records
                )
            except WideningError as error:
                [name] = error.args
                fixed = self._fixed.setdefault(topic, set())
                if name not in fixed:
                    fixed.add(name)
                    return False
                raise ConnectorError(
                    f"the files of topic {topic!r} differ in the type of column {name!r}, and cannot be converted "
                    "without loss. Export to a new directory"
                ) from None
        return True

    def _widen_files(self, topic: str, columns: Columns, places: list[str], records: list[Record]) -> None:
        """Convert the topic's files if `columns` differs from their types. Check them all before changing any."""
        if not self._typed:
            return
        if _has_changed(self._columns.get(topic, {}), columns):
            stored = [self._read(name) for name in self._store.names(POSITIONS)]
            places = [written.place for written in stored if _topic(written.place) == topic]
        else:  # a file may have been written while another worker was converting the others
            stored = [self._progress[place] for place in places if place in self._progress]
            places = [written.place for written in stored if _has_changed(written.columns, columns)]
        if not places:
            return
        names = self._names(places)
        new_records = [record for record in records if record.topic == topic]
        widened = self._typed.widening(
            columns, new_records, partial(self._written_records, topic, stored), self._tables.get(topic)
        )
        may_fail = any(
            columns.get(name, kind) != kind for progress in stored for name, kind in progress.columns.items()
        )
        for is_trial in (True, False) if may_fail else (False,):
            for name in names:
                content = self._store.get(name)
                converted = content and widened(content)
                if converted and not is_trial:
                    self._files.convert(name, content or b"", converted)

    def _write(
        self, progress: LakePosition, files: Mapping[str, bytes], is_checked: bool, counts_rows: bool = True
    ) -> None:
        """Write files and a position. If `is_checked`, the files get checksums."""
        known = self._progress.get(progress.place, LakePosition(progress.place))
        if self._read(_positions_of(progress.place)) not in (known, LakePosition()):
            raise ConnectionError("another worker has written these records")
        for name in known.writing:
            self._files.delete(name)
        place = next(iter(current_positions({progress.place: 0})), "")
        if files:
            self._keep(msgspec.structs.replace(known, writing=tuple(files)))
        for name, content in files.items():
            (self._files if is_checked or place in self.row_counts else self._store).put(name, content)
        row_count = self.row_counts.get(place) if counts_rows else known.row_count
        self._keep(msgspec.structs.replace(progress, writing=(), row_count=row_count))

    def _read(self, name: str) -> LakePosition:
        content = self._store.get(name)
        return LakePosition() if content is None else msgspec.json.decode(content, type=LakePosition)

    def _keep(self, progress: LakePosition) -> None:
        layout = self._layouts.get(_topic(progress.place), Layout(UNDECIDED)).copy()
        progress = msgspec.structs.replace(progress, suffix=self._format.suffix, layout=layout)
        self._store.put(_positions_of(progress.place), msgspec.json.encode(progress))
        self._remember(progress)

    def _remember(self, progress: LakePosition) -> None:
        self._progress[progress.place] = progress
        layout = self._layouts.setdefault(_topic(progress.place), Layout(UNDECIDED))
        if layout.keys == UNDECIDED and progress.offset:
            layout.keys = progress.layout.keys
        layout.spellings = progress.layout.spellings | layout.spellings
        self._merge_columns(progress)

    def _merge_columns(self, progress: LakePosition) -> None:
        columns = self._columns.setdefault(_topic(progress.place), {})
        for name, kind in progress.columns.items():
            if columns.setdefault(name, kind) != kind:
                columns[name] = self._typed.wider(columns[name], kind) if self._typed else kind


def _has_changed(old: Mapping[str, str], new: Mapping[str, str]) -> bool:
    return any(old.get(name) != kind for name, kind in new.items())


def _partition(place: str) -> str:
    return place.split(" ")[1]


def _topic(place: str) -> str:
    return _partition(place).rpartition("-")[0]


def _name(place: str, records: list[Record]) -> str:
    return f"{_partition(place)[-NAME_MAX:]}-{records[0].offset:020}-{_mark(place)}"


def _positions_of(place: str) -> str:
    return f"{POSITIONS}/{_partition(place)[-NAME_MAX:]}-{_mark(place)}.json"


def _mark(place: str) -> str:
    """Return a short hash of `place`, so that recreated topics and other connectors use distinct names."""
    return blake2b(place.encode(), digest_size=6).hexdigest()
