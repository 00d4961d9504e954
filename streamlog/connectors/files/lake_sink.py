"""Write topics exactly once to files in a directory or bucket.

    orders-0-00000000000000000000-5c1f7d9a03be.parquet     topic, partition, first offset
    orders-0-00000000000000100000-5c1f7d9a03be.parquet
    _positions/orders-0-5c1f7d9a03be.json                  {"offset": 200000, "writing": [], ...}

A batch becomes one file per destination directory. The file names are recorded before the files are written,
and the next offset is recorded once all of them exist. If the process is killed in between, the next worker
deletes the recorded files and writes them again. Readers therefore never see duplicate rows, and other tools
may merge, move or delete the files.

Readers such as DuckDB take the columns from the first file and cast the other files to them. Before a column
is added or widened, the topic's earlier files are therefore converted, each one atomically.

Invariants:
 1. `offset` never advances past a record that has not been written to a file.
 2. Every file with records at or after `offset` is listed in `writing`.

Not implemented: compare-and-swap on object stores. A worker that stalls for longer than its group's timeout
between reading the position and writing may duplicate its successor's output.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import partial
from hashlib import blake2b
from itertools import groupby
from operator import attrgetter
from typing import Final, Protocol, runtime_checkable

import msgspec

from streamlog import pitfalls
from streamlog.connectors.databases.entries import table_of
from streamlog.connectors.files.stores import Store
from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.running.sink import BatchLimits, Sink, Written
from streamlog.files.arrow_types import ARROW_TYPES
from streamlog.files.change_headers import warn_of_exported_history
from streamlog.files.source_tables import SourceTable
from streamlog.record import Record

POSITIONS: Final = "_positions"
"""The directory for positions. Tools that read whole directories skip names that start with `_`."""

NAME_MAX: Final = 180
"""The maximum length of the topic part of a file name. File systems limit names to 255 bytes."""
_KINDS: Final = {"string": "string", **{stored: kind for kind, stored in ARROW_TYPES.items()}}
FILES: Final = BatchLimits(records_max=100_000, bytes_max=64 * 1024 * 1024, ms_max=60_000)
"""The default limits for one file."""


Files = dict[str, bytes]
Columns = dict[str, str]
Encoded = tuple[Files, Columns]
"""The file content for each directory (`""` for the root), and the updated column types."""


class Format(Protocol):
    """A file format for `LakeSink`."""

    suffix: str

    def encode(self, records: list[Record], columns: Mapping[str, str]) -> Encoded:
        """Encode records as files. `columns` holds the column types of the existing files.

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


class LakeSink(Sink):
    """A sink that writes each batch to new files and stores the offsets alongside them."""

    keeps_positions = only_appends = True

    def __init__(self, store: Store, format: Format, batch_limits: BatchLimits = FILES) -> None:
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
        for name in self._store.names(POSITIONS):
            self._remember(self._read(name))
        return {place: progress.offset for place, progress in self._progress.items()}

    def write(self, records: list[Record], positions: Mapping[str, int]) -> None:
        if self._typed:
            for name in self._store.names(POSITIONS):  # another worker may have widened a column
                self._merge_columns(self._read(name))
        files, columns = self._encode_all(records, list(positions))
        while not self._widen_all(columns, list(positions), records):
            files, columns = self._encode_all(records, list(positions))
        for place, offset in positions.items():
            self._write(LakePosition(place, offset, columns=columns[_topic(place)]), files[place])
        warn_of_exported_history(records)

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
        if self._typed:
            return self._typed.encode(
                records, columns, self._fixed.get(_topic(place), ()), self.stops_at_misfits
            )
        return self._format.encode(records, columns)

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
                pitfalls.warn(
                    "parquet-types-differ",
                    f"column {name!r} of topic {topic!r}",
                    "the existing files differ in its type",
                    count=0,
                )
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
        marks = set(map(_mark, places))
        pattern = re.compile(rf".*-\d{{20}}-(\w+){re.escape(self._format.suffix)}")
        names = [
            name for name in self._store.walk() if (match := pattern.fullmatch(name)) and match[1] in marks
        ]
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
                    self._store.put(name, converted)

    def _write(self, progress: LakePosition, files: Mapping[str, bytes]) -> None:
        known = self._progress.get(progress.place, LakePosition(progress.place))
        if self._read(_positions_of(progress.place)) not in (known, LakePosition()):
            raise ConnectionError("another worker has written these records")
        for name in known.writing:
            self._store.delete(name)
        if files:
            self._keep(msgspec.structs.replace(known, writing=tuple(files)))
        for name, content in files.items():
            self._store.put(name, content)
        self._keep(progress)

    def _read(self, name: str) -> LakePosition:
        content = self._store.get(name)
        return LakePosition() if content is None else msgspec.json.decode(content, type=LakePosition)

    def _keep(self, progress: LakePosition) -> None:
        progress = msgspec.structs.replace(progress, suffix=self._format.suffix)
        self._store.put(_positions_of(progress.place), msgspec.json.encode(progress))
        self._remember(progress)

    def _remember(self, progress: LakePosition) -> None:
        self._progress[progress.place] = progress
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
