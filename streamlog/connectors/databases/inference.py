"""Infer the kind of column that each field of a batch needs. Each database maps the kinds to its own types."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timezone
from decimal import Decimal
from typing import Any, Final

from streamlog.connectors.databases.column_values import INT64_LIMIT
from streamlog.connectors.databases.entries import RowEntry
from streamlog.connectors.running.schema_headers import value_schema
from streamlog.files.column_types import SCHEMA_TYPES, types_of
from streamlog.values.numbers import NON_FINITE, is_exact

_CSV_TYPES: Final[dict[str, type]] = {
    "boolean": bool,
    "integer": int,
    "double": float,
    "decimal": Decimal,
    "date": date,
    "time": time,
    "timestamp": datetime,
    "timestamptz": timezone,
}
"""The class that represents each type during inference. `timezone` represents an aware `datetime`."""


def inferred_kinds(
    entries: Iterable[RowEntry], spelling: Callable[[str], str], holds_nan: bool
) -> dict[str, str]:
    """Return the kind of each column. A field that is always null gets none, unless a header gives its type.

    Args:
        entries: The rows.
        spelling: A function whose result is equal for names which cannot be separate columns.
        holds_nan: Whether a column of numbers can hold "NaN" and "Infinity".
    """
    classes: dict[str, set[type]] = {}
    nulls: dict[str, type] = {}
    for entry in entries:
        if entry.fields is not None and (schema := value_schema(entry.record)):
            for name, shape in schema.shapes.items():
                if name not in nulls and (name in entry.fields or name in schema.omitted):
                    nulls[name] = _class_of_kind(shape.kind)
        declared = entry.cells and types_of(entry.record.headers)
        for name, value in (entry.fields or {}).items():
            is_typed = not isinstance(value, str) and _class_of(value) is not Decimal
            if declared and name in declared.types and is_typed:
                classes.setdefault(name, set()).add(_CSV_TYPES[declared.types[name]])
            elif value is not None:
                classes.setdefault(name, set()).add(_class_of(value))
    columns: dict[str, tuple[str, set[type]]] = {}
    for name, seen in ({name: {kind} for name, kind in nulls.items()} | classes).items():
        columns.setdefault(spelling(name), (name, set()))[1].update(seen)
    return {name: _kind_for(seen, holds_nan) for name, seen in columns.values()}


def _kind_for(classes: set[type], holds_nan: bool) -> str:
    if _NonFinite in classes and len(classes) > 1 and holds_nan:
        classes = classes - {_NonFinite} | {float}
    if classes == {bool}:
        return "boolean"
    if classes <= {int, _LongInteger}:
        return "integer"
    if classes <= {int, float}:
        return "double"
    if classes <= {int, _LongInteger, float, Decimal}:
        return "decimal" if Decimal in classes else "numeric"
    if classes == {date}:
        return "date"
    if classes <= {date, datetime}:
        return "timestamp"
    if classes == {timezone}:
        return "timestamptz"
    if classes == {time}:
        return "time"
    return "json" if classes <= {dict, list} else "text"


class _LongInteger:
    """Represents a 64-bit integer that a float would round."""


class _NonFinite:
    """Represents a string such as "NaN", which PostgreSQL can store among numbers."""


def _class_of_kind(kind: str) -> type:
    if kind in SCHEMA_TYPES:
        return _CSV_TYPES[SCHEMA_TYPES[kind].partition(":")[0]]
    return dict if kind in ("record", "array", "map") else str


def _class_of(value: Any) -> type:
    kind = type(value)
    if kind is Decimal:
        return float if is_exact(value) else Decimal
    if kind is int and not -(2**53) <= value <= 2**53:
        return _LongInteger if -INT64_LIMIT <= value < INT64_LIMIT else Decimal
    return _NonFinite if kind is str and value in NON_FINITE else kind
