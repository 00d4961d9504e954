"""Write topics as Parquet files for DuckDB, pandas, Spark and other readers.

    {"city": "Ulm", "amount": 7}    ->    key | city | amount | _partition | _offset | _timestamp

The fields of a JSON object become columns, and any other value goes into the column `value`. A column keeps
the type of its first values, except that integers may widen to floats. Other values that do not fit are
rejected. A new field adds a column to all later files. Lists and objects are stored as JSON strings.

Sources: Apache Parquet and pyarrow; Hive's `field=value` directories and its name for missing values.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime, timezone
from itertools import chain
from types import NoneType
from typing import Any, Final
from urllib.parse import quote

import msgspec

from streamlog.connectors.databases.entries import KEY, fields_of, key_of
from streamlog.connectors.databases.entries import ORIGIN as PLACE
from streamlog.connectors.files.lake_sink import FILES, Encoded, LakeSink
from streamlog.connectors.files.stores import store_at
from streamlog.connectors.running.extras import library
from streamlog.connectors.running.refusals import Refused
from streamlog.connectors.running.sink_connector import BatchLimits
from streamlog.errors import ConfigError
from streamlog.files import FilePath
from streamlog.record import NO_TIMESTAMP, Record

DAY: Final = "day"
MISSING: Final = "__HIVE_DEFAULT_PARTITION__"
FOLDER_BYTES_MAX: Final = 250

INTEGER, FRACTION, TRUTH, TEXT = "int64", "double", "bool", "string"
TAKEN: Final[Mapping[str, frozenset[type]]] = {
    INTEGER: frozenset({NoneType, int}),
    FRACTION: frozenset({NoneType, int, float}),
    TRUTH: frozenset({NoneType, bool}),
    TEXT: frozenset({NoneType, bool, int, float, str, list, dict}),
}
"""The Python types that each column type accepts, narrowest first."""

Row = dict[str, Any]


def parquet(
    place: FilePath,
    *,
    partition_by: str | Iterable[str] = (),
    by_day: bool = False,
    file_records_max: int = FILES.records_max,
    file_bytes_max: int = FILES.bytes_max,
    file_ms_max: int = FILES.ms_max,
) -> LakeSink:
    """Create a sink that writes Parquet files to a directory or bucket.

    Args:
        place: The destination, such as `"lake/"` or `"s3://bucket/orders"`.
        partition_by: The fields to partition by. For example, `"country"` creates `country=de/`.
        by_day: Whether to partition by the UTC date of the record timestamp, as in `day=2026-12-24/`.
        file_records_max: Write a file once this many records are buffered.
        file_bytes_max: Write a file once this many bytes are buffered.
        file_ms_max: Write a file once the oldest buffered record has waited this many milliseconds.

    Raises:
        ConfigError: A limit is not a positive integer, `by_day` is combined with a partition field named
            `day`, or pyarrow is not installed.
    """
    fields = [partition_by] if isinstance(partition_by, str) else list(partition_by)
    if by_day and DAY in fields:
        raise ConfigError(
            "by_day=True names its folders `day`, as partition_by does; allowed: one of them",
            option="partition_by",
            value=DAY,
        )
    bounds = {
        "file_records_max": file_records_max,
        "file_bytes_max": file_bytes_max,
        "file_ms_max": file_ms_max,
    }
    for option, value in bounds.items():
        if not isinstance(value, int) or isinstance(value, bool) or value < 1:
            raise ConfigError(
                f"{option}={value!r:.80}; allowed: a whole number from 1",
                option=option,
                value=repr(value)[:80],
            )
    return LakeSink(store_at(place), ParquetFormat(fields, by_day), BatchLimits(*bounds.values()))


class ParquetFormat:
    """The Parquet file format for `LakeSink`."""

    suffix = ".parquet"

    def __init__(self, partition_by: list[str], by_day: bool) -> None:
        library("pyarrow.parquet", "Parquet needs pyarrow", "arrow", "place")
        import pyarrow

        self._arrow: Any = pyarrow
        self._partition_by = partition_by
        self._by_day = by_day

    def encode(self, records: list[Record], columns: Mapping[str, str]) -> Encoded:
        """Return the file content for each directory, and the updated column types.

        Raises:
            Refused: Some records do not fit the columns or cannot be partitioned.
        """
        rows = [{KEY: key_of(record), **fields_of(record, msgspec.json)} for record in records]
        refused: dict[int, ValueError] = {}
        folders = self._folders(records, rows, refused)
        arrays, kinds = {}, dict(columns)
        shapes = dict.fromkeys(map(tuple, rows))  # usually only a few
        for name in dict.fromkeys(chain(columns, *shapes)):
            values = [row.get(name) for row in rows]
            if name in PLACE:
                wrong = ValueError(f"{name!r} is a column of its own here; rename the field with transform=")
                refused.update({number: wrong for number, row in enumerate(rows) if name in row})
            elif (kind := _kind(set(map(type, values)), columns.get(name))) is not None:
                kinds[name] = kind
                arrays[name] = self._array(name, values, kind, refused)
        if refused:
            raise Refused((records[number], error) for number, error in sorted(refused.items()))
        table = self._arrow.table({**arrays, **self._places(records)})
        if len(folders) == 1:
            return {folder: self._file(table) for folder in folders}, kinds
        return {folder: self._file(table.take(numbers)) for folder, numbers in folders.items()}, kinds

    def _folders(
        self, records: list[Record], rows: list[Row], refused: dict[int, ValueError]
    ) -> dict[str, list[int]]:
        """Group record indexes by destination directory."""
        if not self._partition_by and not self._by_day:
            return {"": [*range(len(rows))]}
        folders: dict[str, list[int]] = {}
        for number, (record, row) in enumerate(zip(records, rows, strict=True)):
            try:
                folders.setdefault(self._folder(record, row), []).append(number)
            except ValueError as error:
                refused[number] = error
        return folders

    def _folder(self, record: Record, row: Row) -> str:
        """Return a record's directory and remove the partition fields from its row.

        Raises:
            ValueError: No directory name can be built for the record.
        """
        said: Row = {}
        if self._by_day:
            if DAY in row:
                raise ValueError(f"{DAY!r} names folders here; rename the field with transform=")
            said[DAY] = _day(record)
        said.update({name: row.pop(name, None) for name in self._partition_by})
        folders = []
        for name, value in said.items():
            if isinstance(value, (dict, list)):
                raise ValueError(f"{name!r} is {value!r:.80}, and names no folder")
            text = value if isinstance(value, str) else msgspec.json.encode(value).decode()
            folder = f"{quote(name, safe='')}={MISSING if value in (None, '') else quote(text, safe='')}"
            if len(folder) > FOLDER_BYTES_MAX:
                raise ValueError(f"{name!r} is {text!r:.80}, too long for a folder's name")
            folders.append(f"{folder}/")
        return "".join(folders)

    def _array(self, name: str, values: list[Any], kind: str, refused: dict[int, ValueError]) -> Any:
        """Build an Arrow column. Values that do not fit are added to `refused` by index."""
        taken, of_kind = TAKEN[kind], self._arrow.type_for_alias(kind)
        if kind == TEXT:
            values = [one if one is None or type(one) is str else _json(one) for one in values]
        if taken.issuperset(map(type, values)):
            try:
                return self._arrow.array(values, of_kind)
            except (self._arrow.ArrowInvalid, OverflowError):  # an integer does not fit exactly
                pass
        for number, value in enumerate(values):
            try:
                if type(value) in taken:
                    self._arrow.scalar(value, of_kind)
                    continue
            except (self._arrow.ArrowInvalid, OverflowError):
                pass
            refused[number] = ValueError(f"column {name!r} is {kind} here, and does not hold {value!r:.80}")
        return None

    def _places(self, records: list[Record]) -> dict[str, Any]:
        arrow = self._arrow
        times = [None if record.timestamp == NO_TIMESTAMP else record.timestamp for record in records]
        columns = (
            arrow.array([record.partition for record in records], arrow.int32()),
            arrow.array([record.offset for record in records], arrow.int64()),
            arrow.array(times, arrow.timestamp("ms", "UTC")),
        )
        return dict(zip(PLACE, columns, strict=True))

    def _file(self, table: Any) -> bytes:
        sink = self._arrow.BufferOutputStream()
        self._arrow.parquet.write_table(table, sink, compression="zstd")
        return bytes(sink.getvalue())


def _day(record: Record) -> str | None:
    if record.timestamp == NO_TIMESTAMP:
        return None
    try:
        return datetime.fromtimestamp(record.timestamp / 1000, timezone.utc).date().isoformat()
    except (OverflowError, OSError) as error:
        raise ValueError(f"its timestamp {record.timestamp} is in no calendar") from error


def _kind(found: set[type], known: str | None) -> str | None:
    """Infer a column's type from its value types. Return `None` if it has only ever been null."""
    found -= {NoneType}
    if not found:
        return known
    kind = next(kind for kind, taken in TAKEN.items() if found <= taken)
    return kind if known is None or (known, kind) == (INTEGER, FRACTION) else known


def _json(value: Any) -> str:
    return msgspec.json.encode(value).decode()
