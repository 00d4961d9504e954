"""The columns of the database tables that a topic copies, as far as its records cannot show them.

A table without rows has no record that names its columns. And PostgreSQL writes no row when a column is added with a
constant default, so the rows that were captured earlier lack a field whose value is known. A database source therefore
stores its tables' columns next to the topic's description. The structs are stored as JSON, so add fields only with a
default.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

import msgspec

from streamlog.files.column_types import NATIVE_HEADER, ColumnTypes, native_headers, types_of
from streamlog.record import Headers
lazy from streamlog.files.json_paths import fields_of

UNAVAILABLE: Final = "__unavailable"
"""The header that lists, as a JSON array, the columns whose values are in neither the log nor the table."""


class SourceColumn(msgspec.Struct, frozen=True, omit_defaults=True):
    """A column of a copied table."""

    name: str
    type: str | None = None
    """The type as in the native header of `column_types`, if it has one there."""
    default: str | None = None
    """The JSON of the value in the rows that were captured before the column was added."""
    number: int = 0
    """PostgreSQL's `attnum`, which a renamed column keeps."""


class SourceTable(msgspec.Struct, frozen=True, omit_defaults=True):
    """A copied table."""

    columns: tuple[SourceColumn, ...]
    key: str | None = None
    """A key in the form that the table's records have, or None if they have no keys."""
    name: str = ""
    """The schema and the name of a captured table, joined by a dot."""
    last_number: int = 0
    """The highest `number` in the table, including the columns that are not copied."""

    @property
    def added(self) -> tuple[SourceColumn, ...]:
        """The columns that have a default."""
        return tuple(column for column in self.columns if column.default is not None)


def example_row(columns: Sequence[SourceColumn]) -> tuple[bytes, Headers]:
    """Return the value and the headers of a row that has the columns' defaults, and otherwise nulls."""
    row = {column.name: msgspec.Raw(column.default or "null") for column in columns}
    return msgspec.json.encode(row), native_headers({column.name: column.type for column in columns})


class AddedColumns:
    """The conversion that gives the earlier rows of a topic's tables the defaults of added columns."""

    def __init__(self, tables: Sequence[SourceTable]) -> None:
        self._is_shared = len(tables) > 1
        self._fields = {
            table.name if self._is_shared else "": [
                (column, msgspec.json.encode(column.name) + b":") for column in table.added
            ]
            for table in tables
            if table.added
        }

    def __bool__(self) -> bool:
        return bool(self._fields)

    def completed(self, value: bytes | None, headers: Headers) -> tuple[bytes | None, Headers]:
        """Return a record's value and headers with the added columns that it lacks. A null stays null."""
        fields = self._fields.get(_table_name(headers) if self._is_shared else "")
        if not (fields and value and value[:1] == b"{" and (lacking := _lacking(value, headers, fields))):
            return value, headers
        row, types = _additions(lacking, types_of(headers))
        others = (header for header in headers if header[0] != NATIVE_HEADER)
        return row if value == b"{}" else b"%b,%b" % (value[:-1], row[1:]), (*others, *types)


def _table_name(headers: Headers) -> str:
    found = dict(headers)
    return b".".join(found.get(name) or b"" for name in ("__schema", "__table")).decode(errors="replace")


@lru_cache(256)
def _additions(columns: tuple[SourceColumn, ...], types: ColumnTypes | None) -> tuple[bytes, Headers]:
    """Return an object with the defaults of some columns, and a type header that includes those columns."""
    specs = {**(types.specs if types else {}), **{column.name: column.type for column in columns}}
    return example_row(columns)[0], native_headers(specs)


def _lacking(
    value: bytes, headers: Headers, fields: list[tuple[SourceColumn, bytes]]
) -> tuple[SourceColumn, ...]:
    if value.count(b"{") > 1:  # A nested object can have a field of the same name.
        names = fields_of(value)
        lacking = [column for column, _ in fields if column.name not in names]
    else:
        lacking = [column for column, prefix in fields if prefix not in value]
    if lacking and (listed := dict(headers).get(UNAVAILABLE)):
        lacking = [column for column in lacking if column.name not in msgspec.json.decode(listed)]
    return tuple(lacking)
