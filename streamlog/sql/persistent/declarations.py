"""Declarations from CREATE statements: a topic's columns and the formats of its keys and values.

    Format      Values                                  Keys (see `keys`)
    JSON        an object with a field per column       same as PLAIN
    DELIMITED   the columns, separated by a delimiter   same as PLAIN

KAFKA stores one column: strings as UTF-8, and numbers in the binary form of Kafka's serializers. NONE stores
no columns. PLAIN stores strings as UTF-8 and everything else as JSON, like the rest of streamlog.
"""

from __future__ import annotations

import io
from base64 import b64encode
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

import msgspec

from streamlog.errors.wording import closest
from streamlog.sql import syntax
from streamlog.sql.columns.plan import WINDOW_COLUMNS
from streamlog.sql.columns.topic_source import (
    DelimitedValues,
    JsonValues,
    Layout,
    PlainValues,
    Values,
    can_be_field,
)
from streamlog.sql.functions.types import STRING, SqlType, type_of
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.expression_parser import UNITS_MS
from streamlog.sql.persistent.keys import Keys, stored
from streamlog.streams.rows.formats import json_column

FORMATS: Final = ("JSON", "DELIMITED", "KAFKA", "NONE")
OF_KEYS: Final = ("key", "window_type", "window_size")
"""The options that describe the contents of the record key."""
OPTIONS: Final = (
    *("kafka_topic", "value_format", "key_format", "format", "partitions", "replicas", "value_delimiter"),
    *OF_KEYS,
)
Encode = Callable[[Sequence[Sequence[Any]], int], list[bytes | None]]
_DELIMITERS: Final = {"SPACE": " ", "TAB": "\t"}


class Declared(msgspec.Struct, frozen=True):
    """The declaration of a stream or table over a topic."""

    kind: str
    name: str
    topic: str
    columns: dict[str, SqlType] | None = None
    """The columns in the record value, or None if they are inferred from the records."""
    keys: Keys = Keys()
    """The layout of the record key."""
    order: tuple[str, ...] = ()
    """All column names, in declaration order."""
    value_format: str = "JSON"
    delimiter: str = ","
    partitions: int | None = None
    replicas: int | None = None
    key_column: str | None = None
    """The single column whose value equals the record key, if there is one."""
    headers: dict[str, tuple[str | None, SqlType]] = {}
    """The columns read from record headers, each with its header name (None for all headers) and type."""
    is_source: bool = False
    """Whether it was declared as SOURCE: other programs write the topic, and statements cannot."""

    @property
    def types(self) -> dict[str, SqlType]:
        """The types of all writable columns, in declaration order."""
        known = {**dict(self.keys.columns), **(self.columns or {})}
        return {name: known[name] for name in self.order if name in known}

    def layout(self, nonce: str) -> Layout | None:
        if self.columns is None:
            return None
        values = Values()
        if self.value_format == "JSON":
            values = JsonValues(self.columns, nonce, is_declared=True)
        elif self.value_format == "DELIMITED":
            values = DelimitedValues(self.columns, self.delimiter)
        elif self.value_format == "KAFKA":
            values = PlainValues(self.columns)
        windows = (
            [] if self.keys.window_ms is None else [name for name in WINDOW_COLUMNS if name not in self.order]
        )
        return Layout(values, self.keys, self.kind == "TABLE", [*self.order, *windows], self.headers)

    def encoder(self) -> Encode:
        """Return a function that serializes rows to record values.

        The function takes the value columns, in declaration order, and the number of rows.
        """
        names = list(self.columns or ())
        if self.value_format == "NONE":
            return lambda columns, count: [None] * count
        if not names:
            return lambda columns, count: [b"{}" if self.value_format == "JSON" else b""] * count
        if self.value_format == "KAFKA":
            type = (self.columns or {})[names[0]]
            return lambda columns, count: [stored(one, type, "KAFKA") for one in columns[0]]
        if self.value_format == "DELIMITED":
            return lambda columns, count: [self._line(row) for row in zip(*columns, strict=True)]
        if not all(map(can_be_field, names)):
            return lambda columns, count: json_column(
                [dict(zip(names, row, strict=True)) for row in zip(*columns, strict=True)]
            )
        fields = [f"f{number}" for number in range(len(names))]
        row = msgspec.defstruct("Row", fields, rename=dict(zip(fields, names, strict=True)), gc=False)
        return lambda columns, count: json_column(list(map(row, *columns)))

    def _line(self, row: Sequence[Any]) -> bytes:
        from csv import writer

        text = io.StringIO()
        cells = [b64encode(one).decode() if isinstance(one, bytes) else one for one in row]
        writer(text, delimiter=self.delimiter, lineterminator="").writerow(cells)
        return text.getvalue().encode()


def declared(text: str, create: syntax.Create) -> Declared:
    """Validate a parsed CREATE statement and return its declaration.

    Raises:
        SqlError: A column or option is invalid.
    """
    options = options_of(text, create, create.options)
    columns: dict[str, SqlType] = {}
    keys: dict[str, SqlType] = {}
    headers: dict[str, tuple[str | None, SqlType]] = {}
    wanted = "PRIMARY KEY" if create.kind == "TABLE" else "KEY"
    for column in create.columns or ():
        type = type_of(column.type)
        if isinstance(type, str):
            raise error_at(text, column.type.at, column.type.width, type)
        if column.name.upper() in {name.upper() for name in [*columns, *keys]}:
            raise error_at(text, column.at, column.width, f"{column.name} is there twice")
        if column.name in headers:
            raise error_at(text, column.at, column.width, f"{column.name} is there twice")
        if column.role in ("HEADERS", "HEADER"):
            headers[column.name] = _header(text, column, type)
            continue
        if column.role not in (None, wanted):
            told = f"the key of a {create.kind.lower()} is its {wanted}"
            raise error_at(text, column.at, column.width, told)
        (columns if column.role is None else keys)[column.name] = type
    if create.kind == "TABLE" and not keys and "key" not in options:
        told = "a table has a key: write PRIMARY KEY behind its column"
        raise error_at(text, create.at, create.width, told)
    format = options.get("value_format", options.get("format", "JSON"))
    if format == "KAFKA" and len(columns) != 1:
        raise error_at(text, create.at, create.width, "value_format='KAFKA' is for one column")
    key_format = options.get("key_format", "PLAIN")
    if key_format == "KAFKA" and len(keys) > 1:
        raise error_at(text, create.at, create.width, "key_format='KAFKA' is for one column")
    delimiter = str(options.get("value_delimiter", ","))
    window_ms = _window_ms(text, create, options)
    only_key = next(iter(keys)) if len(keys) == 1 and window_ms is None else None
    return Declared(
        create.kind,
        create.name,
        str(options.get("kafka_topic", create.name)),
        None if create.columns is None else columns,
        Keys(tuple(keys.items()), key_format, window_ms),
        tuple(column.name for column in create.columns or ()),
        format,
        _DELIMITERS.get(delimiter.upper(), delimiter),
        options.get("partitions"),
        options.get("replicas"),
        only_key if keys else options.get("key") or None,
        headers,
        create.is_source,
    )


def _header(text: str, column: syntax.Column, type: SqlType) -> tuple[str | None, SqlType]:
    """Return the header name and type of a column. Raise SqlError if a header cannot have that type."""
    if column.header is None and str(type).upper() != "ARRAY<STRUCT<KEY STRING, VALUE BYTES>>":
        told = "all headers are ARRAY<STRUCT<key STRING, value BYTES>> HEADERS; one of them is BYTES HEADER('name')"
        raise error_at(text, column.type.at, column.type.width, told)
    if column.header is not None and type.name not in ("BYTES", "STRING"):
        raise error_at(text, column.type.at, column.type.width, "a header is BYTES or STRING")
    return column.header, type


def _window_ms(text: str, create: syntax.Node, options: Mapping[str, Any]) -> int | None:
    """Return the size of the window in the key: 0 for session windows, None if keys are not windowed."""
    kind, size = options.get("window_type"), str(options.get("window_size", ""))
    if kind is None:
        return None
    if str(kind).upper() == "SESSION":
        return 0
    count, _, unit = size.strip().upper().partition(" ")
    if (
        str(kind).upper() not in ("TUMBLING", "HOPPING")
        or not count.isdecimal()
        or unit.rstrip("S") not in UNITS_MS
    ):
        told = (
            f"window_type={kind!r}, window_size={size!r}: allowed: 'TUMBLING' or 'HOPPING' with a size such as "
            "'1 MINUTE', or 'SESSION'"
        )
        raise error_at(text, create.at, create.width, told)
    return int(count) * UNITS_MS[unit.rstrip("S")]


def options_of(text: str, node: syntax.Node, given: syntax.Options) -> dict[str, Any]:
    """Validate the options of a WITH clause and return them by name.

    Raises:
        SqlError: An option is unknown or has an invalid value.
    """
    found: dict[str, Any] = {}
    for name, value in given:
        if name not in OPTIONS:
            near = closest(name, OPTIONS)
            hint = f"did you mean {near}?" if near else f"allowed: {', '.join(OPTIONS)}"
            raise error_at(text, node.at, node.width, f"there is no option {name!r}; {hint}")
        if "format" in name:
            value = str(value).upper()
            if value not in FORMATS:
                told = f"{name}={value!r}: allowed: {', '.join(FORMATS)}"
                raise error_at(text, node.at, node.width, told)
        if name in ("partitions", "replicas") and (type(value) is not int or value < 1):
            raise error_at(text, node.at, node.width, f"{name}={value!r}: allowed: a whole number from 1 on")
        found[name] = value
    return found


def check_options(text: str, made: syntax.Create | syntax.CreateAs, known: Declared) -> None:
    """Reject options that would have no effect or that contradict the declaration.

    Only new statements are checked, so entries that are already in the catalogue remain valid.

    Args:
        text: The SQL text, for error positions.
        made: The parsed statement.
        known: The declaration that the statement creates.

    Raises:
        SqlError: An option is repeated, has no effect or is contradictory.
    """

    def refuse(told: str) -> None:
        raise error_at(text, made.at, made.width, told)

    names = ["value_format" if name == "format" else name for name, _ in made.options]
    options = dict(made.options)
    for name in names:
        if names.count(name) > 1:
            refuse(f"{name} is there twice")
    if known.columns is None and known.value_format != "JSON":
        refuse(
            f"value_format={known.value_format!r} is of columns: write them, such as (id INT, city STRING)"
        )
    if known.value_format == "NONE" and known.columns:
        refuse(f"value_format='NONE' has no room for {', '.join(known.columns)}: only for what is in the key")
    if "key_format" in options:
        if not known.keys.columns:
            put = (
                "PARTITION BY one that is selected"
                if isinstance(made, syntax.CreateAs)
                else "write KEY behind one"
            )
            refuse(f"key_format is of columns in the key, and here is none: {put}")
        is_query = isinstance(made, syntax.CreateAs) and known.kind == "TABLE"
        if is_query and known.keys.format == "KAFKA" and {type for _, type in known.keys.columns} != {STRING}:
            refuse(
                "key_format='KAFKA' is not for tables that a query keeps, but for texts: their keys are texts"
            )
    if "value_delimiter" in options:
        if known.value_format != "DELIMITED":
            refuse(f"value_delimiter is of value_format='DELIMITED', and this is {known.value_format!r}")
        if len(known.delimiter) != 1 or known.delimiter in '"\r\n':
            refuse(f"value_delimiter={known.delimiter!r}: allowed: a character, 'TAB' or 'SPACE'")
    if "window_size" in options and not _window_ms(text, made, options):
        refuse("window_size is of window_type='TUMBLING' or 'HOPPING'")
    if "window_type" in options and _window_ms(text, made, options) != known.keys.window_ms:
        refuse("window_type and window_size are what the query says: WINDOW stands behind FROM")
    may_be_key = known.keys.names or ([] if isinstance(made, syntax.CreateAs) else list(known.columns or ()))
    if "key" in options and options["key"] not in may_be_key:
        refuse(
            f"key={options['key']!r}: allowed here: {', '.join(may_be_key) or 'none: PARTITION BY makes keys'}"
        )
