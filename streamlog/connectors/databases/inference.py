"""Infer the kind of column that each field of a batch needs. Each database maps the kinds to its own types."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from decimal import Decimal
from typing import Any, Final

from streamlog.connectors.databases.entries import RowEntry
from streamlog.connectors.running.schema_headers import value_schema
from streamlog.files.column_types import SCHEMA_TYPES, types_of
from streamlog.values.inference import MIXED, common_kind, kind_of
from streamlog.values.numbers import NON_FINITE, is_exact

_NON_FINITE: Final = "non-finite"
"""The kind of a string such as "NaN", which some databases can store among numbers."""


def inferred_kinds(
    entries: Iterable[RowEntry], spelling: Callable[[str], str], holds_nan: bool
) -> dict[str, str]:
    """Return the kind of each column. A field that is always null gets none, unless a header gives its type.

    Args:
        entries: The rows.
        spelling: A function whose result is equal for names which cannot be separate columns.
        holds_nan: Whether a column of numbers can hold "NaN" and "Infinity".
    """
    kinds: dict[str, set[str]] = {}
    nulls: dict[str, str] = {}
    for entry in entries:
        if entry.fields is not None and (schema := value_schema(entry.record)):
            for name, shape in schema.shapes.items():
                if name not in nulls and (name in entry.fields or name in schema.omitted):
                    other = "object" if shape.kind in ("record", "array", "map") else "string"
                    nulls[name] = SCHEMA_TYPES.get(shape.kind, other).partition(":")[0]
        declared = entry.cells and types_of(entry.record.headers)
        for name, value in (entry.fields or {}).items():
            is_typed = not isinstance(value, str) and _kind_of(value) != "decimal"
            if declared and name in declared.types and is_typed:
                kinds.setdefault(name, set()).add(declared.types[name])
            elif value is not None:
                kinds.setdefault(name, set()).add(_kind_of(value))
    columns: dict[str, tuple[str, set[str]]] = {}
    for name, seen in ({name: {kind} for name, kind in nulls.items()} | kinds).items():
        columns.setdefault(spelling(name), (name, set()))[1].update(seen)
    return {name: _column_kind(seen, holds_nan) for name, seen in columns.values()}


def _column_kind(kinds: set[str], holds_nan: bool) -> str:
    if _NON_FINITE in kinds and len(kinds) > 1 and holds_nan:
        kinds = kinds - {_NON_FINITE} | {"double"}
    if kinds <= {"array", "object"}:
        return "json"
    kind = common_kind(kinds)
    if kind == "decimal" and "decimal" not in kinds:
        return "numeric"  # each value is a 64-bit integer or a double
    return "text" if kind in ("string", "bytes", _NON_FINITE, MIXED) else kind


def _kind_of(value: Any) -> str:
    if type(value) is Decimal and is_exact(value):  # every JSON fraction is decoded as a decimal
        return "double"
    return _NON_FINITE if type(value) is str and value in NON_FINITE else kind_of(value)
