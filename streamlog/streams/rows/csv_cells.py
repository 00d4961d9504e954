"""Give expressions the values of CSV cells, which records hold as text; see `streamlog.files.column_types`."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from streamlog.errors import ConfigError
from streamlog.files.column_types import ColumnTypes, types_of
from streamlog.streams.rows.typedefs import Value

if TYPE_CHECKING:
    from streamlog.record import Headers
    from streamlog.streams.rows.expressions import ColumnFunction

_SORTABLE: Final = re.compile(r"\d{4}-\d\d-\d\d([T ]\d\d:\d\d[:.\d]*)?|\d\d:\d\d[:.\d]*")
"""A date or time whose text is in the order of its value. It remains text."""


def inputs_of(column: ColumnFunction, values: list[Value], headers: Sequence[Headers]) -> list[Value]:
    """Return the values to apply a column to. Raise ConfigError if a top-N would sort numbers as text."""
    by = column.sorted_by
    if not column.needs_cell_types and (by is None or not by.is_pure):
        return values
    types = {own: types_of(own) for own in dict.fromkeys(headers)}
    if all(found is None or found.is_native for found in types.values()):
        return values
    fields = (by or column).fields
    typed = [_typed(value, types[own], fields) for value, own in zip(values, headers, strict=True)]
    if by is not None and typed != values:
        raise ConfigError(
            f"top(by={by}) would compare CSV cells as text; convert them, as in by=lambda row: float(row['price'])",
            option="by",
            value=repr(by),
            allowed="a function that converts the cell",
        )
    return typed


def _typed(value: Value, types: ColumnTypes | None, fields: frozenset[str] | None) -> Value:
    is_dict = isinstance(value, dict)
    if types is None or types.is_native or not (is_dict or isinstance(value, msgspec.Struct)):
        return value
    cells = {
        name: convert(cell)
        for name, convert in types.converters.items()
        if (fields is None or name in fields)
        and type(cell := value.get(name) if is_dict else getattr(value, name, None)) is str
        and not _SORTABLE.fullmatch(cell)
    }
    return {**value, **cells} if is_dict else msgspec.structs.replace(value, **cells)
