"""Write topics as Parquet files for DuckDB, pandas, Spark and other readers.

    {"city": "Ulm", "amount": 7}    ->    key | city | amount | _partition | _offset | _timestamp

The fields of a JSON object become columns, and any other value goes into the column `value`. A column keeps
the type of its first values, but may be widened (see `parquet_columns.py`). Other values that do not fit are
rejected. A new field adds a column to all later files. Lists and objects are stored as JSON strings. Once a
value has its own, different field named `key`, record keys go into the column `_key`.

Sources: Apache Parquet and pyarrow; Hive's `field=value` directories and its name for missing values.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from datetime import date, datetime, timezone
from itertools import chain
from operator import attrgetter
from typing import Any, Final
from urllib.parse import quote

import msgspec

from streamlog.config.durations import Duration, in_unit_of
from streamlog.connectors.databases.column_values import json_text, warn_of_text
from streamlog.connectors.databases.entries import ALTERNATE_KEY, KEY, ORIGIN, fields_of, hides_key
from streamlog.connectors.files import parquet_columns
from streamlog.connectors.files.lake_sink import FILES, Encoded, LakeSink, WideningError
from streamlog.connectors.files.parquet_columns import (
    DECIMAL,
    DOUBLE,
    INT64,
    PLAIN_KEY,
    RECORD_KEY,
    STRING,
    STRINGS,
    UNTYPED,
    array_of,
    arrow_type,
    declared_type,
    exact_type,
    header_type,
    inferred_type,
    rescaled_type,
)
from streamlog.connectors.files.stores import store_at
from streamlog.connectors.running.extras import library
from streamlog.connectors.running.refusals import Refused
from streamlog.connectors.running.schema_headers import ValueSchema, key_schema, key_versions, value_schema
from streamlog.connectors.running.sink import BatchLimits
from streamlog.errors import ConfigError
from streamlog.files import FilePath
from streamlog.files.column_types import ColumnTypes, converter, types_of
from streamlog.files.json_numbers import LOSSLESS, may_be_inexact
from streamlog.record import NO_TIMESTAMP, Record
from streamlog.values.keys import unquoted
from streamlog.values.numbers import parse_fraction
from streamlog.values.shapes import TypeShape

DAY: Final = "day"
MISSING: Final = "__HIVE_DEFAULT_PARTITION__"
FOLDER_BYTES_MAX: Final = 250

_FLOATS: Final = msgspec.json.Decoder(dict[str, Any])
_EXACT: Final = msgspec.json.Decoder(dict[str, Any], float_hook=parse_fraction)

Row = dict[str, Any]


def parquet(
    place: FilePath,
    *,
    partition_by: str | Iterable[str] = (),
    by_day: bool = False,
    file_records_max: int = FILES.records_max,
    file_bytes_max: int = FILES.bytes_max,
    file_ms_max: Duration = FILES.ms_max,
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
            `day`, `place` is a URL with another scheme, or pyarrow is not installed.
    """
    fields = [partition_by] if isinstance(partition_by, str) else list(partition_by)
    if by_day and DAY in fields:
        raise ConfigError(
            "by_day=True and partition_by both create directories named `day`; allowed: one of them",
            option="partition_by",
            value=DAY,
        )
    bounds = {
        "file_records_max": file_records_max,
        "file_bytes_max": file_bytes_max,
        "file_ms_max": in_unit_of("ms", file_ms_max),
    }
    for option, value in bounds.items():
        if not isinstance(value, int) or isinstance(value, bool) or value < 1:
            raise ConfigError(
                f"{option}={value!r:.80}; allowed: a positive integer",
                option=option,
                value=repr(value)[:80],
            )
    return LakeSink(store_at(place), ParquetFormat(fields, by_day), BatchLimits(*bounds.values()))


class ParquetFormat:
    """The Parquet file format for `LakeSink`."""

    suffix = ".parquet"
    reads = "columns"

    wider = staticmethod(parquet_columns.wider)

    def __init__(self, partition_by: list[str], by_day: bool) -> None:
        library("pyarrow.parquet", "Parquet needs pyarrow", "arrow", "place")
        import pyarrow

        self._arrow: Any = pyarrow
        self._partition_by = partition_by
        self._by_day = by_day

    def encode(
        self, records: list[Record], columns: Mapping[str, str], fixed: Collection[str] = ()
    ) -> Encoded:
        """Return the file content for each directory, and the updated column types.

        Args:
            records: The records of one partition.
            columns: The column types of the existing files.
            fixed: The columns that must not be widened.

        Raises:
            Refused: Some records do not fit the columns or cannot be partitioned.
        """
        refused: dict[int, ValueError] = {}
        kinds = dict(columns)
        schemas = {
            id(found): found for record in records if record.headers and (found := value_schema(record))
        }
        rows = self._rows(records, _decoded(records, schemas.values()), kinds, refused)
        folders = self._folders(records, rows, refused)
        typed = [
            (index, types)
            for index, record in enumerate(records)
            if record.headers and (types := types_of(record.headers))
        ]
        arrays = {}
        layouts = dict.fromkeys(map(tuple, rows))  # usually only a few
        omitted = [
            name for schema in schemas.values() for name in schema.omitted if name not in self._partition_by
        ]
        for name in dict.fromkeys(chain(columns, [_key_column(kinds)], *layouts, omitted)):
            if name in ORIGIN:
                refused.update({index: _reserved(name) for index, row in enumerate(rows) if name in row})
                continue
            cells = [row.get(name) for row in rows]
            declared = [schema.shapes[name] for schema in schemas.values() if name in schema.shapes]
            known = None if kinds.get(name) == UNTYPED else kinds.get(name)
            is_described = any(name in schema.described for schema in schemas.values())
            column = self._column(name, cells, typed, declared, known, name in fixed, is_described, refused)
            if column is not None:
                kinds[name], arrays[name] = column
            elif name in kinds or _is_field(name, records, rows):
                kinds[name], arrays[name] = UNTYPED, array_of(self._arrow, cells, STRING)
        if refused:
            raise Refused((records[number], error) for number, error in sorted(refused.items()))
        if _has_plain_keys(columns) and kinds.get(_key_column(kinds)) in STRINGS:
            kinds[_key_column(kinds)] = PLAIN_KEY
        table = self._arrow.table({**arrays, **self._origins(records)})
        if len(folders) == 1:
            return {folder: self._file(table) for folder in folders}, kinds
        return {folder: self._file(table.take(numbers)) for folder, numbers in folders.items()}, kinds

    def widened(self, content: bytes, columns: Mapping[str, str]) -> bytes | None:
        """Return a file converted to these column types, or `None` if it has them already.

        Raises:
            WideningError: The file has a value that the new type would change.
        """
        arrow = self._arrow
        try:
            file = arrow.parquet.ParquetFile(arrow.BufferReader(content))
        except arrow.ArrowInvalid:  # another tool has replaced it
            return None
        schema = file.schema_arrow
        names = [
            name
            for name, kind in columns.items()
            if kind != UNTYPED and name in schema.names and schema.field(name).type != arrow_type(arrow, kind)
        ]
        if not names:
            return None
        table = file.read()
        for name in names:
            try:
                values = array_of(arrow, table[name].to_pylist(), columns[name])
            except ValueError:
                raise WideningError(name) from None
            table = table.set_column(schema.get_field_index(name), name, values)
        return self._file(table)

    def _rows(
        self, records: list[Record], rows: list[Row], kinds: dict[str, str], refused: dict[int, ValueError]
    ) -> list[Row]:
        """Add the record keys to the rows. If those move to the column `_key`, record that in `kinds`."""
        keys = [
            None if key is None else key.decode("utf-8", "backslashreplace")
            for key in map(_plain_key if _has_plain_keys(kinds) else attrgetter("key"), records)
        ]
        hidden = [at for at, row in enumerate(rows) if KEY in row and hides_key(row, keys[at])]
        if hidden:
            kinds.setdefault(ALTERNATE_KEY, RECORD_KEY)
        name = _key_column(kinds)
        if name == ALTERNATE_KEY:
            hidden = [at for at, row in enumerate(rows) if name in row]
        refused.update({index: _reserved(name) for index in hidden})
        for record, row, key in zip(records, rows, keys, strict=True):
            if key is not None and (schema := key_schema(record)).is_described:
                key = converter(schema.types.get("", "string"))(key)
                row |= schema.window(record.key, row)
            row.setdefault(name, key)
        return rows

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
        parts: Row = {}
        if self._by_day:
            if DAY in row:
                raise ValueError(f"{DAY!r} is reserved for directory names; rename the field with transform=")
            parts[DAY] = _day(record)
        parts.update({name: row.pop(name, None) for name in self._partition_by})
        folders = []
        for name, value in parts.items():
            if isinstance(value, (dict, list)):
                raise ValueError(f"{name!r} is {value!r:.80}, which cannot be a directory name")
            text = str(value) if isinstance(value, (str, date)) else json_text(value)
            folder = f"{quote(name, safe='')}={MISSING if value in (None, '') else quote(text, safe='')}"
            if len(folder) > FOLDER_BYTES_MAX:
                raise ValueError(f"{name!r} is {text!r:.80}, which is too long for a directory name")
            folders.append(f"{folder}/")
        return "".join(folders)

    def _column(
        self,
        name: str,
        cells: list[Any],
        typed: list[tuple[int, ColumnTypes]],
        shapes: list[TypeShape],
        known: str | None,
        is_fixed: bool,
        is_described: bool,
        refused: dict[int, ValueError],
    ) -> tuple[str, Any] | None:
        """Return a column's type and array, or `None` if it has only ever been null.

        `typed` holds the index and column types of each row that has them in a header, and `shapes` the
        column's types in the schemas. Such a column becomes a string column if its cells have no common type.
        """
        values, native = _typed_values(name, cells, typed, known)
        kind = known if known and is_fixed else inferred_type(values, known)
        if (
            known is None
            and native
            and (kind is None or (kind.startswith(DECIMAL) and native.startswith(DECIMAL)))
        ):
            with suppress(ValueError):
                return native, array_of(self._arrow, values, native)
        declared = declared_type(shapes) if shapes else None
        if kind is None or (known is None and declared and declared.startswith(DECIMAL)):
            kind = declared
        if kind is None:
            return None
        if (values is not cells or is_described) and kind != STRING:
            rescaled = None if is_fixed else rescaled_type(known or kind, declared or inferred_type(values))
            for candidate in filter(None, (kind, rescaled)):
                with suppress(ValueError):
                    return candidate, array_of(self._arrow, values, candidate)
            kind = STRING
        if kind == STRING and (known or declared or native or kind) not in STRINGS:
            warn_of_text(name, "the Parquet files")
        with suppress(ValueError):
            return kind, array_of(self._arrow, cells, kind)
        kind = exact_type(kind, cells, is_fixed)
        return kind, self._array(name, cells, kind, refused)

    def _array(self, name: str, values: list[Any], kind: str, refused: dict[int, ValueError]) -> Any:
        """Build an Arrow column. Values that do not fit are added to `refused` by index."""
        with suppress(ValueError):
            return array_of(self._arrow, values, kind)
        for number, value in enumerate(values):
            try:
                array_of(self._arrow, [value], kind)
            except ValueError:
                shown = repr(value) if isinstance(value, str) else json_text(value)
                refused[number] = ValueError(
                    f"column {name!r} is {arrow_type(self._arrow, kind)} here, and does not hold {shown:.80}"
                )
        return None

    def _origins(self, records: list[Record]) -> dict[str, Any]:
        arrow = self._arrow
        times = [None if record.timestamp == NO_TIMESTAMP else record.timestamp for record in records]
        columns = (
            arrow.array([record.partition for record in records], arrow.int32()),
            arrow.array([record.offset for record in records], arrow.int64()),
            arrow.array(times, arrow.timestamp("ms", "UTC")),
        )
        return dict(zip(ORIGIN, columns, strict=True))

    def _file(self, table: Any) -> bytes:
        sink = self._arrow.BufferOutputStream()
        self._arrow.parquet.write_table(table, sink, compression="zstd")
        return bytes(sink.getvalue())


def _decoded(records: list[Record], schemas: Iterable[ValueSchema]) -> list[Row]:
    """Return the fields of each record, with fractions as floats unless that would lose digits."""
    values = [record.value or b"" for record in records]
    decoder = _EXACT if may_be_inexact(b"".join(values)) else _FLOATS
    if decoder is _EXACT and any(schema.may_have_decimals for schema in schemas):
        return [fields_of(record, LOSSLESS) for record in records]
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        return list(map(decoder.decode, values))
    return [fields_of(record, decoder) for record in records]


def _typed_values(
    name: str, cells: list[Any], typed: list[tuple[int, ColumnTypes]], known: str | None
) -> tuple[list[Any], str | None]:
    """Return a column's converted values, or `cells` itself if no header applies, and its type in a native header.

    A column that was started without such a header keeps its strings, integers or doubles.
    """
    values, native = cells, None
    for index, types in () if known in STRINGS else typed:
        if types.is_native:
            if name not in types.types or (
                known in (INT64, DOUBLE)
                and types.types[name] in ("decimal", "boolean")
                and type(cells[index]) is not str
            ):
                continue
            native = types
        if values is cells:
            values = list(cells)
        if name in types.converters:
            values[index] = types.converters[name](cells[index])
    return values, header_type(native, name) if native else None


def _is_field(name: str, records: list[Record], rows: list[Row]) -> bool:
    """Return whether a column comes from record values, rather than from keys or tombstones."""
    values = (row for record, row in zip(records, rows, strict=True) if record.value is not None)
    return name not in (KEY, ALTERNATE_KEY) and any(name in row for row in values)


def _key_column(kinds: Mapping[str, str]) -> str:
    return ALTERNATE_KEY if kinds.get(ALTERNATE_KEY) in (RECORD_KEY, PLAIN_KEY) else KEY


def _has_plain_keys(kinds: Mapping[str, str]) -> bool:
    return PLAIN_KEY in kinds.values() or _key_column(kinds) not in kinds


def _plain_key(record: Record) -> bytes | None:
    """Return a record's key without quotes, in the oldest version of its schema that holds it."""
    versions = key_versions(record) if record.headers else None
    return record.key and unquoted(versions.spellings[0].encode() if versions else record.key)


def _day(record: Record) -> str | None:
    if record.timestamp == NO_TIMESTAMP:
        return None
    try:
        return datetime.fromtimestamp(record.timestamp / 1000, timezone.utc).date().isoformat()
    except (OverflowError, OSError) as error:
        raise ValueError(f"the timestamp {record.timestamp} is out of range for a date") from error


def _reserved(name: str) -> ValueError:
    return ValueError(f"the column name {name!r} is reserved; rename the field with transform=")
