"""Read topics as tables: infer the columns from the records, and decode them block by block.

    Record value                                                      Columns
    {"level": "INFO", "ms": 4}                                        level, ms
    [Sun Dec 04 04:47:44 2005] [error] mod_jk child workerEnv ...     time, level, message (see `log_lines`)
    anything else                                                     value

Every topic also has the columns `key`, `value`, `rowtime`, `rowpartition`, `rowoffset` and `headers`.

Invariants:
 1. A field that is missing or cannot be decoded is NULL, so a malformed record never fails a pull query.
 2. Only the fields that a query refers to are decoded.
"""

from __future__ import annotations

import re
from base64 import b64decode
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import date, datetime
from decimal import Decimal
from functools import lru_cache
from itertools import repeat
from struct import calcsize, unpack
from types import NoneType
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.columns import Columns
from streamlog.record import TopicPartition
from streamlog.sql.columns import log_lines
from streamlog.sql.functions.operators import item
from streamlog.sql.functions.types import (
    BIGINT,
    DATE,
    DOUBLE,
    INTEGER,
    STRING,
    TIMESTAMP,
    UNKNOWN,
    SqlType,
    cast,
    type_of_value,
)
from streamlog.streams.rows.formats import Format, format_of

if TYPE_CHECKING:
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.sql.persistent.keys import Keys
    from streamlog.streams.app import Streams
    from streamlog.streams.steps.processing import Batch
    from streamlog.streams.stream import Stream

SAMPLE_RECORDS: Final = 1_000
Block = dict[str, Sequence[Any]]
"""Columns by name, all of the same length."""

OF_RECORDS: Final[dict[str, SqlType]] = {
    "key": UNKNOWN,
    "value": UNKNOWN,
    "rowtime": BIGINT,
    "rowpartition": INTEGER,
    "rowoffset": BIGINT,
    "headers": SqlType("MAP", UNKNOWN),
}
_type_of: Final[Callable[[object], type]] = type
_FIELDS: Final = {"key": "key", "rowtime": "timestamp", "headers": "headers"}


class Values:
    """A decoder for record values. This base class reads them as strings and defines no columns."""

    columns: dict[str, SqlType]
    needs_times = False

    def __init__(self) -> None:
        self.columns = {}

    def read(
        self, values: list[bytes | None], names: Sequence[str], times_ms: Sequence[int] = ()
    ) -> list[Sequence[Any]]:
        """Decode the named columns. `times_ms` holds the record timestamps if `needs_times` is true."""
        return []

    def whole(self, values: list[bytes | None]) -> Sequence[Any]:
        """Decode the entire values, for the `value` column."""
        return texts(values)


class LineValues(Values):
    """A decoder for log lines in a known format."""

    def __init__(self, format: str) -> None:
        self.format = format
        types = {**dict.fromkeys(log_lines.WHOLE, BIGINT), "time": TIMESTAMP}
        self.columns = {name: types.get(name, STRING) for name in log_lines.columns_of(format)}

    needs_times = True

    def read(
        self, values: list[bytes | None], names: Sequence[str], times_ms: Sequence[int] = ()
    ) -> list[Sequence[Any]]:
        return list(log_lines.read(_lines(values), self.format, names, times_ms))


def _lines(values: list[bytes | None]) -> Sequence[str | None]:
    """Decode values as lines of text, without line endings or color codes."""
    try:
        text = b"\n".join(values).decode()  # type: ignore[arg-type]
        lines = text.split("\n")
        if len(lines) == len(values) and "\r" not in text and "\x1b" not in text:
            return lines
    except (TypeError, UnicodeDecodeError):  # A value is null or is not UTF-8.
        pass
    return [None if value is None else _line(value) for value in values]


_COLOURS: Final = re.compile(r"\x1b\[[\d;]*m")
"""ANSI color escape sequences."""


def _line(value: bytes) -> str:
    text = value.decode("utf-8", "backslashreplace").rstrip("\r\n")
    return _COLOURS.sub("", text) if "\x1b" in text else text


_NO_FIELD: Final = re.compile(r'["\\\x00-\x1f]')


def can_be_field(name: str) -> bool:
    """Return whether msgspec accepts this field name. Other fields require decoding the entire object."""
    return _NO_FIELD.search(name) is None


class JsonValues(Values):
    """A decoder for JSON objects."""

    def __init__(self, columns: dict[str, SqlType], nonce: str, is_declared: bool = False) -> None:
        self.columns = columns
        self._nonce, self._is_declared = nonce, is_declared
        self._whole = format_of("json", "value", nonce)
        self._formats: dict[tuple[str, ...], tuple[Any, Format]] = {}

    def read(
        self, values: list[bytes | None], names: Sequence[str], times_ms: Sequence[int] = ()
    ) -> list[Sequence[Any]]:
        if all(map(can_be_field, names)):
            columns = self._at_once(values, names)
        else:
            rows = [row if isinstance(row, dict) else {} for row in self.whole(values)]
            columns = [[row.get(name) for row in rows] for name in names]
        if not self._is_declared:
            return columns
        for number, name in enumerate(names):
            if None in columns[number]:  # The case may differ: declared as PAGE, stored as page.
                columns[number] = [item(row, name) for row in self.whole(values)]
            columns[number] = from_texts(columns[number], self.columns[name])
        return columns

    def _at_once(self, values: list[bytes | None], names: Sequence[str]) -> list[Sequence[Any]]:
        format = self._formats.get(tuple(names))
        if format is None:
            format = self._formats[tuple(names)] = self._fields_as(names)
        fields, read = format
        rows = decoded(read, values)
        if None in rows:
            rows = [fields() if row is None else row for row in rows]
        return [_reader_of(f"f{number}")(rows) for number in range(len(names))]

    def _fields_as(self, names: Sequence[str]) -> tuple[Any, Format]:
        """Create a struct type with the named fields, and a format that decodes it."""
        places = [f"f{number}" for number in range(len(names))]
        fields: Any = msgspec.defstruct(
            "Fields",
            [(place, Any, None) for place in places],
            rename=dict(zip(places, names, strict=True)),
            gc=False,
        )
        return fields, format_of(fields, "value", self._nonce)

    def whole(self, values: list[bytes | None]) -> Sequence[Any]:
        return decoded(self._whole, values)


class DelimitedValues(Values):
    """A decoder for delimited text, such as CSV."""

    def __init__(self, columns: dict[str, SqlType], delimiter: str) -> None:
        self.columns, self._delimiter = columns, delimiter

    def read(
        self, values: list[bytes | None], names: Sequence[str], times_ms: Sequence[int] = ()
    ) -> list[Sequence[Any]]:
        rows = [[] if value is None else self._fields(_line(value)) for value in values]
        places = [list(self.columns).index(name) for name in names]
        columns = [
            [row[place] if place < len(row) and row[place] else None for row in rows] for place in places
        ]
        return [from_texts(column, self.columns[name]) for name, column in zip(names, columns, strict=True)]

    def _fields(self, line: str) -> list[str]:
        from csv import Error, reader

        try:
            return next(reader([line], delimiter=self._delimiter), [])
        except Error:  # The value has several lines, or a field is too long.
            return []


class PlainValues(Values):
    """A decoder for a single column written by Kafka's primitive serializers."""

    def __init__(self, columns: dict[str, SqlType]) -> None:
        self.columns = columns

    def read(
        self, values: list[bytes | None], names: Sequence[str], times_ms: Sequence[int] = ()
    ) -> list[Sequence[Any]]:
        return [plain(values, self.columns[name], is_binary=True) for name in names]


NUMBERS: Final = {"INTEGER": ">i", "BIGINT": ">q", "DOUBLE": ">d"}
"""The `struct` formats of Kafka's numeric serializers."""


_NUMBER: Final = re.compile(rb"-?\d+(\.\d+)?([eE][+-]?\d+)?")


def plain(column: Sequence[bytes | None], type: SqlType, is_binary: bool = False) -> Sequence[Any]:
    """Decode byte strings that each hold a single value.

    Args:
        column: The raw values.
        type: The SQL type to convert them to.
        is_binary: Prefer Kafka's binary encoding over text for numbers that have the right size.
    """
    if type.name == "BYTES":
        return column
    if type.name not in NUMBERS:
        return conformed(texts(column), type)
    if not is_binary:
        try:
            found: Sequence[Any] = msgspec.json.decode(b"[" + b",".join(column) + b"]")  # type: ignore[arg-type]
            if len(found) == len(column):
                return identifying(found, type)
        except (TypeError, msgspec.DecodeError):
            pass  # The column contains binary data or NULLs.
    size = calcsize(NUMBERS[type.name])
    values = [
        unpack(NUMBERS[type.name], one)[0]
        if one is not None and len(one) == size and (is_binary or not _NUMBER.fullmatch(one))
        else _value(one)
        for one in column
    ]
    return identifying(values, type)


def _value(data: bytes | None) -> Any:
    """Decode a value as JSON, falling back to plain text."""
    try:
        return None if data is None else msgspec.json.decode(data)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return _text(data or b"")


_PYTHON: Final = {"INTEGER": int, "BIGINT": int, "DOUBLE": float, "STRING": str, "BOOLEAN": bool}


def identifying(column: Sequence[Any], to: SqlType) -> Sequence[Any]:
    """Convert key values to a type. Keys identify rows, so 5.5 and '5.5' are not truncated to integers."""
    found = conformed(column, to)
    if found is column or to.name not in ("INTEGER", "BIGINT"):
        return found
    return [
        key if key is None or type(one) is int else _exact(one, key)
        for one, key in zip(column, found, strict=True)
    ]


def _exact(value: Any, whole: int) -> int | float:
    """Return `whole` if it equals the original value, or else the original value as a float."""
    number = Decimal(value.strip()) if isinstance(value, str) else value
    return whole if number == whole else float(number)


def conformed(column: Sequence[Any], type: SqlType) -> Sequence[Any]:
    """Cast values to a declared type. Values that cannot be cast become NULL."""
    if type == UNKNOWN or set(map(_type_of, column)) <= {_PYTHON.get(type.name), NoneType}:
        return column
    return [cast(one, type) for one in column]


def from_texts(column: Sequence[Any], type: SqlType) -> Sequence[Any]:
    """Cast values from JSON or delimited text to a declared type, decoding base64 for BYTES."""
    return conformed(with_bytes(column, type), type)


def with_bytes(column: Sequence[Any], type: SqlType) -> Sequence[Any]:
    """Decode BYTES values, which are base64-encoded in JSON and delimited text."""
    return [_with_bytes(one, type) for one in column] if "BYTES" in str(type) else column


def _with_bytes(value: Any, type: SqlType) -> Any:
    if type.name == "BYTES" and isinstance(value, str):
        try:
            return b64decode("".join(value.split()), validate=True)  # Some encoders wrap lines.
        except ValueError:
            return value
    if type.element is not None and isinstance(value, list):
        return [_with_bytes(one, type.element) for one in value]
    if type.element is not None and isinstance(value, dict):
        return {name: _with_bytes(one, type.element) for name, one in value.items()}
    if type.fields and isinstance(value, dict):
        return {name: _with_bytes(item(value, name), one) for name, one in type.fields}
    return value


@lru_cache(1024)
def _reader_of(field: str) -> Callable[[list[Any]], list[Any]]:
    """Return a function that extracts the given attribute from each row."""
    loop: Callable[[list[Any]], list[Any]] = eval(f"lambda rows: [row.{field} for row in rows]")
    return loop


def decoded(format: Format, values: list[bytes | None]) -> list[Any]:
    """Decode all values, using None for those that cannot be decoded."""
    try:
        return format.decode(values)
    except Exception:  # A Serde can raise any exception.
        return [_decoded_one(format, value) for value in values]


def _decoded_one(format: Format, value: bytes | None) -> Any:
    try:
        return None if value is None else format.decode_one(value)
    except Exception:
        return None


def texts(column: Sequence[bytes | None]) -> list[Any]:
    """Decode values as UTF-8. Values that are not valid UTF-8 remain bytes."""
    try:
        return [None if one is None else one.decode() for one in column]
    except UnicodeDecodeError:
        return [one if one is None else _text(one) for one in column]


def _text(data: bytes) -> str | bytes:
    try:
        return data.decode()
    except UnicodeDecodeError:
        return data


Found = str | dict[str, SqlType]
"""An inferred schema: the name of a log format, or JSON fields and their types."""


class Layout(msgspec.Struct):
    """The schema of a topic, which maps the parts of its records to columns."""

    values: Values
    keys: Keys | None = None
    """The columns that are stored in the record keys."""
    is_table: bool = False
    """Whether only the latest record for each key is a row."""
    shown: Sequence[str] = ()
    """The names of all columns, in order."""
    headers: Mapping[str, tuple[str | None, SqlType]] = {}
    """The header name and type of each header column. A name of None selects all headers."""


class TopicSource:
    """A topic as the input of a query."""

    def __init__(
        self,
        make_consumer: Callable[..., Consumer],
        topic: str,
        partitions: int,
        nonce: str,
        layout: Layout | None = None,
        remembered: Found | None = None,
    ) -> None:
        """Create a source, sampling the topic if it has no declared schema.

        Args:
            make_consumer: A factory for the consumers that read the topic.
            topic: The name of the topic.
            partitions: The number of partitions.
            nonce: The nonce to pass to the value formats.
            layout: The declared schema, or None to infer it from the records.
            remembered: The schema that was inferred when the query was created. Its columns stay the same
                regardless of the records added or deleted since.
        """
        self.name = topic
        self._make_consumer, self.partitions, self._nonce = make_consumer, partitions, nonce
        self._has_keys = self._is_sample = False
        self._is_declared, self._remembered = layout is not None, remembered
        self._layout = layout or Layout(self._found(SAMPLE_RECORDS))

    @property
    def named(self) -> None:
        """Always None, because the columns of a single topic keep their own names."""

    @property
    def found(self) -> Found | None:
        """The inferred schema to store with a query, or None if the schema is declared or empty."""
        values = self._layout.values
        if self._is_declared or not values.columns:
            return None
        return values.format if isinstance(values, LineValues) else values.columns

    @property
    def is_declared(self) -> bool:
        """Whether the column types were declared rather than inferred."""
        return self._is_declared

    def are_fields(self, names: Sequence[str]) -> bool:
        """Return whether all the named columns are fields of the record values."""
        return all(map(self._is_own, names))

    def rows_as(self, row: type[Any]) -> Format | None:
        """Return a format that decodes values directly into `row`, or None if they are not JSON objects."""
        is_json = isinstance(self._layout.values, JsonValues)
        return format_of(row, "value", self._nonce) if is_json else None

    @property
    def columns(self) -> dict[str, SqlType]:
        """All columns that a query can refer to, with their types.

        A built-in column takes precedence over an inferred field of the same name, and a declared column
        takes precedence over a built-in one.
        """
        keys, own = self._layout.keys, self._layout.values.columns
        if keys is None:
            return {**own, **OF_RECORDS}
        headers = {name: type for name, (_, type) in self._layout.headers.items()}
        found = {**OF_RECORDS, **keys.types, **headers, **own}
        return {name: found[name] for name in dict.fromkeys([*self._layout.shown, *found])}

    @property
    def shown(self) -> list[str]:
        """The columns that `*` expands to."""
        if self._is_declared:
            return list(self._layout.shown)
        own = [name for name in self._layout.values.columns if name not in OF_RECORDS]
        return [*(["key"] if self._has_keys else []), *(own or ["value"])]

    def look_at_all(self) -> bool:
        """Infer the schema from all records, to find fields that the sample missed.

        Returns:
            Whether there were records beyond the sample to scan.
        """
        if not self._is_sample:
            return False
        self._layout = Layout(self._found(None))
        return True

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        """Yield the current contents of the topic as pairs of a row count and a block.

        Args:
            names: The columns to read.
            follows: Continue with new records as they arrive. For a table, yield every change.
        """
        fields = {field for name in names if (field := self._field(name)) is not None}
        if self._layout.values.needs_times and "time" in names:
            fields.add("timestamp")
        if self._layout.is_table and not follows:
            for part in self._newest(fields | {"key", "value"}):
                yield len(part), self.block(part, names)
            return
        for part in self._parts(fields, follows=follows):
            yield len(part), self.block(part, names)

    def read_with(self, make_consumer: Callable[..., Consumer]) -> None:
        """Replace the consumer factory, so that the caller can track and close the consumers."""
        self._make_consumer = make_consumer

    def records(self) -> Iterator[Columns]:
        """Return all raw records, including tombstones."""
        return self._parts({"key", "value", "timestamp", "headers"})

    def is_in_values(self, names: Sequence[str]) -> bool:
        """Return whether all the named columns can be read from the record key and value alone."""
        return all(self._field(name) in ("key", "value") for name in names)

    def _field(self, name: str) -> str | None:
        """Return the name of the record field that stores a column."""
        if self._is_own(name) or name == "value":
            return "value"
        if name in self._layout.headers:
            return "headers"
        return "key" if name in self._in_keys else _FIELDS.get(name)

    @property
    def _in_keys(self) -> Mapping[str, SqlType]:
        return {} if self._layout.keys is None else self._layout.keys.types

    def _is_own(self, name: str) -> bool:
        return name in self._layout.values.columns and (self._is_declared or name not in OF_RECORDS)

    def block(self, part: Columns, names: Sequence[str]) -> Block:
        """Decode the named columns from a batch of records."""
        own = [name for name in names if self._is_own(name)]
        values = part.values or []
        read = self._layout.values.read(values, own, part.timestamps or [0] * len(values)) if own else []
        block: Block = dict(zip(own, read, strict=True))
        in_keys = [name for name in names if name not in block and name in self._in_keys]
        if in_keys and self._layout.keys is not None:
            block |= self._layout.keys.read(part.keys or (), in_keys)
        for name in names:
            if name in block:
                continue
            if name == "value":
                block[name] = self._layout.values.whole(part.values or [])
            elif name in self._layout.headers:
                block[name] = _header(part, *self._layout.headers[name])
            elif name == "rowoffset":
                block[name] = part.offsets
            elif name == "rowpartition":
                block[name] = list(repeat(part.partition, len(part)))
            else:
                block[name] = _of_records(part, name)
        return block

    def stream(self, app: Streams, names: Sequence[str]) -> Stream[Any, Any]:
        """Return the topic as a stream of raw records, for a persistent or push query."""
        return app.stream(self.name)

    def columns_of(self, batch: Batch, names: Sequence[str]) -> Block:
        """Decode the named columns from the batch of a stream processing step."""
        values: list[Any] = batch.records
        part = Columns(self.name, 0, range(len(values)), batch.timestamps, batch.stored_keys, values)
        if self.needs_headers(names) or {"rowoffset", "rowpartition"}.intersection(names):
            read = batch.read_from
            part = replace(
                part,
                partition=read[0][0].partition,
                offsets=[columns.offsets[index] for columns, index in read],
                headers=[(columns.headers or {index: ()})[index] for columns, index in read],
            )
        return self.block(part, names)

    def needs_headers(self, names: Sequence[str]) -> bool:
        """Return whether any of the named columns is read from the record headers."""
        return any(self._field(name) == "headers" for name in names)

    def _newest(self, fields: set[str]) -> Iterator[Columns]:
        """Yield the latest record for each key, omitting deleted keys."""
        newest: dict[int, dict[bytes | None, tuple[Any, ...]]] = {}
        for part in self._parts(fields | {"timestamp", "headers"}):
            rows = zip(
                part.offsets,
                part.timestamps or (),
                part.keys or (),
                part.values or (),
                part.headers or (),
                strict=True,
            )
            newest.setdefault(part.partition, {}).update(zip(part.keys or (), rows, strict=True))
        for partition, records in newest.items():
            there = [record for key, record in records.items() if key is not None and record[3] is not None]
            if there:
                yield Columns(self.name, partition, *map(list, zip(*there, strict=True)))

    def _parts(self, fields: set[str], count: int | None = None, follows: bool = False) -> Iterator[Columns]:
        partitions = [TopicPartition(self.name, number) for number in range(self.partitions)]
        with self._make_consumer(stop_at_end=not follows, isolation_level="read_committed") as consumer:
            consumer.assign(partitions)
            consumer.seek_to_beginning(partitions)
            while not consumer.at_end:
                yield from consumer.poll_columns(max_records=count, fields=fields)

    def _found(self, count: int | None) -> Values:
        """Infer the columns from about `count` records, or from all records if `count` is None."""
        seen = 0
        lines: list[bytes] = []
        columns: dict[str, SqlType | None] = {}  # None means that only NULLs have been seen.
        format = format_of("json", "value", self._nonce)
        for part in self._parts({"key", "value"}, count):
            there = [value for value in part.values or () if value is not None]
            self._has_keys = self._has_keys or any(key is not None for key in part.keys or ())
            for row in decoded(format, there):  # type: ignore[arg-type]
                if isinstance(row, dict):
                    for name, value in row.items():
                        columns[name] = _both(columns.get(name), value)
            if len(lines) < SAMPLE_RECORDS:
                lines += there[:SAMPLE_RECORDS]
            seen += len(part)
            self._is_sample = count is not None and seen >= count
            if self._is_sample:
                break
        if isinstance(self._remembered, str):
            return LineValues(self._remembered)
        columns |= self._remembered or {}
        if columns:
            return JsonValues({name: type or UNKNOWN for name, type in columns.items()}, self._nonce)
        line_format = log_lines.format_of(list(map(_line, lines)))
        return Values() if line_format is None else LineValues(line_format)


def _of_records(part: Columns, name: str) -> Sequence[Any]:
    if name == "key":
        return texts(part.keys or ())
    if name == "headers":
        return [
            dict(zip([key for key, _ in one], texts([data for _, data in one]), strict=True))
            for one in part.headers or ()
        ]
    return part.timestamps or ()


def _header(part: Columns, name: str | None, type: SqlType) -> Sequence[Any]:
    """Return each record's last header called `name`, or all its headers if `name` is None."""
    every = part.headers or ()
    if name is None:
        return [[{"KEY": key, "VALUE": value} for key, value in one] for one in every]
    return plain([dict(one).get(name) for one in every], type)


WHOLE: Final = SqlType("BIGINT", may_have_fractions=True)


def _type(value: Any) -> SqlType:
    """Return the type of a value without element or field types, which may differ between records."""
    found = type_of_value(value)
    if found.name in ("INTEGER", "BIGINT"):
        return WHOLE
    return SqlType(found.name) if found.name in ("ARRAY", "STRUCT") else found


def _both(known: SqlType | None, value: Any) -> SqlType | None:
    """Widen the inferred type of a column to include another value."""
    if value is None:
        return known
    found = _type(value)
    if known is None or known == found:
        return found
    return DOUBLE if known.is_number and found.is_number else UNKNOWN


KINDS: Final = {
    int: BIGINT,
    float: DOUBLE,
    str: STRING,
    bool: SqlType("BOOLEAN"),
    dict: SqlType("STRUCT"),
    list: SqlType("ARRAY"),
    datetime: TIMESTAMP,
    date: DATE,
}


def exact_type(column: Sequence[Any], expected: SqlType) -> tuple[SqlType, bool]:
    """Return the actual type of a column in one block, and whether the column contains NULL."""
    if isinstance(column, range):
        return BIGINT, False
    kinds = set(map(type, column))
    has_null = type(None) in kinds
    kinds.discard(type(None))
    if kinds == {int, float}:
        return DOUBLE, has_null
    found = KINDS.get(kinds.pop(), UNKNOWN) if len(kinds) == 1 else UNKNOWN
    if found.is_number and expected.is_number:  # In a DOUBLE column, 5 is treated as 5.0.
        return (DOUBLE if expected.name == "DOUBLE" else found), has_null
    return (expected if found.name == expected.name else found), has_null
