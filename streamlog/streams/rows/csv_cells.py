"""Give expressions the values of the CSV cells, decimals and durations that records hold as text."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from streamlog.errors import ConfigError
from streamlog.files.column_types import ColumnTypes, types_of
from streamlog.streams.rows.typedefs import TextType, Value
lazy from streamlog.record import Headers
lazy from streamlog.streams.rows.expressions import ColumnFunction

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
    fields, computed = (by or column).fields, (by or column).computed_fields
    converters = {own: _cell_converters(found, computed) for own, found in types.items()}
    typed = [
        _converted(value, converters[own], fields) if converters[own] else value
        for value, own in zip(values, headers, strict=True)
    ]
    if by is not None and typed != values:
        raise ConfigError(
            f"top(by={by}) would compare CSV cells as text; convert them, as in by=lambda row: float(row['price'])",
            option="by",
            value=repr(by),
            allowed="a function that converts the cell",
        )
    return typed


def with_text_types(column: ColumnFunction, values: list[Value]) -> list[Value]:
    """Return the values to apply a column to, with its `text_types` in place of their strings."""
    if not column.text_types or not column.is_pure:
        return values
    fields = column.fields
    if fields is not None and fields.isdisjoint(column.text_types):
        return values
    types = {name: type for name, type in column.text_types.items() if fields is None or name in fields}
    return [_with_types(value, types) for value in values]


def _with_types(value: Value, wanted: TextType | None) -> Value:
    if not isinstance(wanted, dict):
        return _parsed(wanted, value) if wanted is not None and type(value) is str else value
    if isinstance(value, list):
        return [_with_types(item, wanted.get(None)) for item in value]
    if isinstance(value, dict):
        return {name: _with_types(item, wanted.get(name) or wanted.get(None)) for name, item in value.items()}
    if not isinstance(value, msgspec.Struct):
        return value
    names = [name for name in value.__struct_fields__ if name in wanted]
    return msgspec.structs.replace(
        value, **{name: _with_types(getattr(value, name), wanted[name]) for name in names}
    )


def retyped(column: ColumnFunction, results: list[Value]) -> list[Value]:
    """Convert the strings that were stored for a column of one field before that field had its `text_types`."""
    wanted: TextType | None = column.text_types
    for name in column.path:
        wanted = wanted.get(name) or wanted.get(None) if isinstance(wanted, dict) else None
    return [_with_types(result, wanted) for result in results] if isinstance(wanted, type) else results


def _parsed(type: type, text: str) -> Value:
    try:
        return msgspec.convert(text, type, strict=type is not float)
    except msgspec.ValidationError:
        return text


def _cell_converters(types: ColumnTypes | None, computed: set[str]) -> dict[str, Callable[[str], Value]]:
    if types is None or types.is_native:
        return {}
    return {name: convert for name, convert in types.converters.items() if name not in computed}


def _converted(
    value: Value, converters: Mapping[str, Callable[[str], Value]], fields: frozenset[str] | None
) -> Value:
    is_dict = isinstance(value, dict)
    if not (is_dict or isinstance(value, msgspec.Struct)):
        return value
    cells = {
        name: convert(cell)
        for name, convert in converters.items()
        if (fields is None or name in fields)
        and type(cell := value.get(name) if is_dict else getattr(value, name, None)) is str
        and not _SORTABLE.fullmatch(cell)
    }
    return {**value, **cells} if is_dict else msgspec.structs.replace(value, **cells)
