"""Encode and decode the columns and the window that are stored in a record key.

    Format      One column                       Several columns
    PLAIN       /cart                            ["/cart",5]
    JSON        "/cart"                          {"page":"/cart","n":5}
    DELIMITED   /cart, quoted if necessary       /cart,5
    KAFKA       /cart, and numbers in binary
    AVRO, PROTOBUF, JSON_SR: data with a registered schema; see `schema_encoding`

The PLAIN and JSON formats also read the keys of database sources; see `formats.object_keys`.

A time window appends its start, as in /cart@1700000000000, and a session window its first and last
millisecond, as in /cart@0-2000. Queries compute all their keys in the PLAIN format.
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from math import isfinite
from struct import pack
from typing import Any, Final

import msgspec

from streamlog.files.log_lines import line_of
from streamlog.sql.columns.plan import WINDOW_COLUMNS
from streamlog.sql.formats.column_decoders import (
    NUMBERS,
    Report,
    from_cells,
    identifying,
    json_or_string,
    json_values,
    plain,
    report_losses,
    strings,
    unpacked,
)
from streamlog.sql.formats.value_formats import cells_of
from streamlog.sql.functions.identity import WHOLE_MAX
from streamlog.sql.functions.types import ANY, BIGINT, NESTED, SqlType, text_of
from streamlog.sql.typedefs import Block, Column, SqlValue
from streamlog.values.calendars import Calendar
from streamlog.values.descriptions import Encoding
from streamlog.values.numbers import trimmed, with_finite_numbers
lazy from streamlog.sql.formats.object_keys import has_objects, unwrapped
lazy from streamlog.sql.functions.operators import item
lazy from streamlog.sql.persistent.catalogue.options import SCHEMA_TYPES
lazy from streamlog.sql.persistent.catalogue.row_encoding import delimited_line
lazy from streamlog.sql.persistent.catalogue.schema_encoding import SchemaRows
lazy from streamlog.values.equal_keys import key_identities
lazy from streamlog.values.keys import NULL_KEY, windowed_text_of

IN_KEYS: Final = (
    *("STRING", "BOOLEAN", "INTEGER", "BIGINT", "DOUBLE", "DECIMAL", "DATE", "TIME", "TIMESTAMP"),
    "INTERVAL",
)
"""Types whose values can be recovered from the text of a key."""
_ONE_SPELLING: Final = ("STRING", "BYTES", "ANY")
_AS_JSON: Final = {
    **dict.fromkeys(("INTEGER", "BIGINT"), rb"0|-?[1-9]\d*"),
    "BOOLEAN": rb"true|false",
    "STRING": rb'"[^"\\\n]*"',
    "DATE": rb'"\d{4}-\d\d-\d\d"',
}
"""The usual values of some types, as the PLAIN format writes them."""
EITHER: Final = "PLAIN OR JSON"
"""The key format under `format='JSON'`, which reads JSON keys too but writes PLAIN ones."""
QUOTED: Final = "QUOTED"
"""The format of one STRING column that an application writes in quotes; see `application_outputs`."""


class KeyLayout(msgspec.Struct, frozen=True):
    """The layout of a topic's record keys."""

    columns: tuple[tuple[str, SqlType], ...] = ()
    format: str = "PLAIN"
    window_ms: int | None = None
    """The window size for windowed keys. It is 0 for session windows, whose keys include their end."""
    delimiter: str = ","
    registered: "SchemaRows | None" = None
    """The `SchemaRows` of a format that uses the schema registry; see `Declared.bound`."""
    captured_table: str | None = None
    """For a query that converts object keys, the result of `object_keys.selected_table`."""
    calendar: Calendar | None = None
    """For calendar windows, their periods, which decide where a window ends."""
    declared: Encoding | None = None
    """For a declared table whose keys can have several spellings, their encoding, which decides which are equal."""

    @property
    def names(self) -> list[str]:
        return [name for name, _ in self.columns]

    @property
    def types(self) -> dict[str, SqlType]:
        """The types of all columns that are read from the key, including the window bounds."""
        return dict(self.columns) | ({} if self.window_ms is None else dict.fromkeys(WINDOW_COLUMNS, BIGINT))

    @property
    def reads_objects(self) -> bool:
        """Whether a key may be a JSON object of the columns. One nested column is such an object itself."""
        if self.format not in ("PLAIN", "JSON", EITHER) or self.window_ms is not None:
            return False
        return len(self.columns) > 1 or any(type.name not in (ANY, *NESTED) for _, type in self.columns)

    @property
    def needs_conversion(self) -> bool:
        """Whether the keys are registered data, or JSON or delimited text that differs from the PLAIN format."""
        if self.format in SCHEMA_TYPES or self.captured_table is not None:
            return bool(self.columns)
        if self.format not in ("JSON", "DELIMITED", EITHER, QUOTED) or not self.columns:
            return False
        return len(self.columns) > 1 or self.columns[0][1].name not in ("INTEGER", "BIGINT", "BOOLEAN")

    def read(self, keys: Sequence[bytes | None], names: Sequence[str], report: Report | None = None) -> Block:
        """Decode the named columns from record keys. Names that are not part of the key are ignored."""
        found: Block = {}
        if self.types.keys().isdisjoint(names):
            return found
        if self.window_ms is not None:
            keys, found = without_windows(keys, self.window_ms, self.calendar)
        if not set(self.names).isdisjoint(names):
            found |= zip(self.names, self._decode(keys, report), strict=True)
        return {name: found[name] for name in names if name in found}

    def _decode(self, keys: Sequence[bytes | None], report: Report | None = None) -> list[Column]:
        """Decode all the columns of keys that have no window."""
        given: Sequence[Sequence[Any]]
        if self.format == "PLAIN" and (identify := key_identities(self.declared)):
            keys = identify(keys)
        is_plain = len(self.columns) == 1 and (self.format == "PLAIN" or not self.needs_conversion)
        if self.reads_objects and (len(self.columns) == 1 or self.format == "PLAIN") and has_objects(keys):
            names = self.names
            is_binary = self.columns[0][1].name == "BYTES"
            keys = [unwrapped(key, names, not is_plain, is_binary) for key in keys]
        if is_plain:
            given = [keys]
            columns = [plain(keys, self.columns[0][1], self.format == "KAFKA")]
        else:
            given = self._split(keys, report)
            columns = [
                from_cells(column, type)
                if self.format == "DELIMITED"
                else identifying(unpacked(column, type), type)
                for (_, type), column in zip(self.columns, given, strict=True)
            ]
        if report is not None:
            for (name, type), before, after in zip(self.columns, given, columns, strict=True):
                if NULL_KEY in before:
                    before = [None if value == NULL_KEY else value for value in before]
                report_losses(name, type, before, after, report)
        return columns

    def _split(self, keys: Sequence[bytes | None], report: Report | None) -> Sequence[Column]:
        """Return the unconverted value of each column. A malformed key yields NULL in every column."""
        if self.registered is not None:
            columns: Sequence[Sequence[Any]] = self.registered.read(keys, report)
            return columns
        size = len(self.columns)
        rows = list[Any]()
        is_exact = any(type.contains("DECIMAL") for _, type in self.columns)
        if self.format == "DELIMITED":
            rows = [
                None if key is None or key == NULL_KEY else _cells(line_of(key), self.delimiter)
                for key in keys
            ]
        elif self.format == QUOTED:
            return [strings([key and windowed_text_of(key) for key in keys])]
        elif size == 1:
            return [self._json_scalars(keys, is_exact)]
        else:
            rows = json_values(keys, is_exact)
            if self.format != "PLAIN":
                rows = [
                    [item(row, name) for name in self.names] if type(row) is dict else row for row in rows
                ]
        failed = [index for index, row in enumerate(rows) if type(row) is not list or len(row) != size]
        for index in failed:
            rows[index] = [None] * size
        if report is not None and (
            failed := [index for index in failed if keys[index] not in (None, NULL_KEY)]
        ):
            hint = "; JSON objects need key_format='JSON'" if self.format == "PLAIN" else ""
            report(f"the key (expected {size} columns{hint})", failed, keys)
        return list(zip(*rows, strict=True)) if rows else [()] * size

    def _json_scalars(self, keys: Sequence[bytes | None], is_exact: bool) -> list[Any]:
        """Decode single-column JSON keys. Strings may also be unquoted, as other programs write them."""
        name = self.columns[0][1].name
        if name not in ("STRING", "BYTES"):
            return [json_or_string(key, is_exact) for key in keys]
        unquoted = keys if name == "BYTES" else strings(keys)
        return [
            json_or_string(key) if key is not None and key[:1] == b'"' else text
            for key, text in zip(keys, unquoted, strict=True)
        ]

    def write(self, columns: Sequence[Column]) -> list[bytes | None]:
        """Encode the values of the key columns as one record key per row."""
        rows = zip(*columns, strict=True)
        if self.registered is not None:
            written = self.registered.write(columns, len(columns[0]))
            return [None if row == (None,) else key for row, key in zip(rows, written, strict=True)]
        if self.format == "DELIMITED" and self.needs_conversion:
            return [None if row == (None,) else _line(row, self.delimiter) for row in rows]
        if len(self.columns) == 1:
            return [self._scalar(value) for value in columns[0]]
        if any(type.contains("DOUBLE") for _, type in self.columns):
            rows = zip(*map(with_finite_numbers, map(list, columns)), strict=True)
        if self.format == "JSON":
            return [msgspec.json.encode(dict(zip(self.names, row, strict=True))) for row in rows]
        return [msgspec.json.encode(row, order="deterministic") for row in rows]

    def _scalar(self, value: SqlValue) -> bytes | None:
        key = stored(value, self.columns[0][1], self.format)
        if key is not None and (self.format == "JSON" or (self.format == EITHER and key[:1] == b'"')):
            return msgspec.json.encode(with_finite_numbers(value), order="deterministic")
        return key

    def converted(
        self, keys: Sequence[bytes | None], to: KeyLayout, trims: bool = False
    ) -> list[bytes | None]:
        """Encode keys in another format, keeping their windows. Malformed keys remain unchanged.

        With `trims`, the numbers get the spelling of `trimmed_keys`.
        """
        parts = [
            (key, b"", b"") if key is None or self.window_ms is None else key.rpartition(b"@") for key in keys
        ]
        columns = self._decode([key for key, _, _ in parts])
        if trims:
            pairs = zip(columns, self.columns, strict=True)
            columns = [trimmed_keys(column, type) for column, (_, type) in pairs]
        rows = zip(*columns, strict=True)
        return [
            key if new is None or row.count(None) == len(row) else new + separator + window
            for key, new, row, (_, separator, window) in zip(
                keys, to.write(columns), rows, parts, strict=True
            )
        ]

    def as_plain(self) -> KeyLayout:
        """Return the same layout in the PLAIN format."""
        return KeyLayout(self.columns, window_ms=self.window_ms, calendar=self.calendar)

    def identities(self, keys: list[bytes | None]) -> list[bytes | None]:
        """Return bytes that are equal for equal keys, such as 042 and 42, or objects with other spacing."""
        if not self.columns:
            return keys
        if identify := key_identities(self.declared):
            identities = list(identify(keys))
            return keys if identities == keys else identities
        if not self.needs_conversion and not (self.reads_objects and has_objects(keys)):
            types = tuple(type.name for _, type in self.columns)
            if len(types) == 1 and types[0] in _ONE_SPELLING:
                return keys
            if self.format != "KAFKA" and _are_plain(keys, types):
                return keys
        return self.converted(keys, self.as_plain())


def has_any_scale(type: SqlType) -> bool:
    """Return whether equal values of a type can differ in their trailing zeros, as 7.5 and 7.50 do."""
    return type.name == "DECIMAL" and type.scale is None


def trimmed_keys(column: Column, type: SqlType) -> list[SqlValue]:
    """Give equal keys one spelling. Decimals without a scale, and floats in nested values, lose trailing zeros."""
    if type.name in NESTED:
        return [_trimmed_part(value, type) for value in column]
    values = list(column)
    return trimmed(values) if has_any_scale(type) else values


def _trimmed_part(value: Any, type: SqlType | None) -> Any:
    if type is None or not type.contains("DECIMAL"):
        return trimmed(value, WHOLE_MAX)
    if isinstance(value, list):
        return [_trimmed_part(part, type.element) for part in value]
    if isinstance(value, dict):
        fields = dict(type.fields)
        return {name: _trimmed_part(part, type.element or fields.get(name)) for name, part in value.items()}
    return trimmed(value) if type.scale is None else value


def _line(row: Sequence[SqlValue], delimiter: str) -> bytes:
    """Write a delimited key. An empty string is quoted, because it must not be the same key as NULL."""
    if "" not in row:
        return delimited_line(row, delimiter)
    return delimiter.encode().join(b"" if cell is None else delimited_line([cell], delimiter) for cell in row)


def _cells(line: str, delimiter: str) -> list[str | None] | None:
    """Split a delimited key. An empty cell is NULL unless it is quoted."""
    cells = cells_of(line, delimiter)
    if cells is None:
        return None
    found: list[str | None] = []
    start = 0
    for cell in cells:
        is_quoted = line.startswith('"', start)
        found.append(cell if cell or is_quoted else None)
        start += len(cell) + 1 + is_quoted * (2 + cell.count('"'))
    return found


def _are_plain(keys: Sequence[bytes | None], types: tuple[str, ...]) -> bool:
    """Return True only if all keys are in the PLAIN format. One match for all of them is several times faster."""
    present = list(filter(None, keys))
    lines = b"\n".join([*present, b""])
    return lines.count(b"\n") == len(present) and _plain_pattern(types).fullmatch(lines) is not None


@lru_cache(256)
def _plain_pattern(types: tuple[str, ...]) -> re.Pattern[bytes]:
    """Return a pattern that matches lines of keys in the PLAIN format, except for some unusual ones."""
    parts = [_AS_JSON.get(name, rb"(?!)") for name in types]
    several = rb"\[%b\]" % b",".join(rb"(?:%b|null)" % part for part in parts)
    return re.compile(
        rb"(?:(?:%b)(?:@[-\d]+)?\n)*" % (several if len(parts) > 1 else parts[0].replace(b'"', b""))
    )


def is_null(key: bytes) -> bool:
    """Return whether a PLAIN key of one column that is not BYTES stands for NULL."""
    return key == NULL_KEY


def contains_null(key: bytes) -> bool:
    """Return whether any column of a PLAIN key of several columns is NULL."""
    return b"null" in key and type(parts := json_or_string(key)) is list and None in parts


def stored(value: SqlValue, type: SqlType, format: str) -> bytes | None:
    """Serialize one value as a record key, or as a single-column record value."""
    if value is None or isinstance(value, bytes):
        return value
    if format == "KAFKA" and type.name in NUMBERS:
        return pack(NUMBERS[type.name], value)
    if isinstance(value, float) and not isfinite(value):
        return text_of(value).encode()
    value = msgspec.to_builtins(value)  # Dates and times become strings.
    return value.encode() if isinstance(value, str) else msgspec.json.encode(value, order="deterministic")


def without_windows(
    keys: Sequence[bytes | None], size_ms: int, calendar: Calendar | None
) -> tuple[list[bytes | None], Block]:
    """Split windowed keys into the plain keys and the window start and end columns."""
    parts = [(None, b"", b"") if key is None else key.rpartition(b"@") for key in keys]
    marks = {mark for _, _, mark in parts}
    spans = {mark: _span(mark, size_ms, calendar) for mark in marks}
    found = [spans[mark] for _, _, mark in parts]
    starts, ends = zip(*found, strict=True) if found else ((), ())
    return [key for key, _, _ in parts], dict(zip(WINDOW_COLUMNS, (starts, ends), strict=True))


def _span(mark: bytes, size_ms: int, calendar: Calendar | None) -> tuple[int | None, int | None]:
    start, _, last = mark.partition(b"-")
    if not start.isdigit() or (last and not last.isdigit()):
        return None, None
    if calendar is not None:
        return int(start), calendar.span(int(start))[1]
    return int(start), int(last) if last else int(start) + size_ms
