"""Infer the kind of column that each field of a batch needs. Each database maps the kinds to its own types."""

from collections.abc import Callable, Iterable
from decimal import Decimal
from typing import Any, Final

from streamlog.connectors.databases.entries import RowEntry
from streamlog.connectors.running.schema_headers import value_schema
from streamlog.files.column_types import SCHEMA_TYPES, ColumnTypes, types_of
from streamlog.values.inference import LONG, column_kind, kind_of, kinds_of
from streamlog.values.numbers import NON_FINITE, is_exact

UNTYPED: Final = "untyped"
"""The kind of a field that has only been null, and whose type no header gives."""
_NON_FINITE: Final = "non-finite"
"""The kind of a string such as "NaN", which some databases can store among numbers."""


def inferred_kinds(
    entries: Iterable[RowEntry], spelling: Callable[[str], str], holds_nan: bool
) -> dict[str, str]:
    """Return the kind of each column. That of a declared decimal may have digits, as in `decimal:10,2`.

    Args:
        entries: The rows.
        spelling: A function whose result is equal for names which cannot be separate columns.
        holds_nan: Whether a column of numbers can hold "NaN" and "Infinity".
    """
    kinds: dict[str, set[str]] = {}
    nulls: dict[str, str] = {}
    described: dict[str, None] = {}
    numeric_flags: set[str] = set()
    native: set[str] = set()
    for entry in entries:
        schema = value_schema(entry.record)
        if entry.fields is not None and schema:
            described |= dict.fromkeys(schema.described)
            for name, shape in schema.shapes.items():
                if name not in nulls and (name in entry.fields or name in schema.omitted):
                    other = "object" if shape.kind in ("record", "array", "map") else "string"
                    nulls[name] = SCHEMA_TYPES.get(shape.kind, other).partition(":")[0]
                    if schema.described and shape.kind in ("bytes", "decimal"):  # as in a native header
                        nulls[name] = "binary" if shape.kind == "bytes" else "decimal:"
            for name in schema.omitted:
                kinds.setdefault(name, set())
        declared = types_of(entry.record.headers)
        for name, value in (entry.fields or {}).items():
            seen = kinds.setdefault(name, set())
            if declared and declared.is_text(name) and isinstance((entry.cells or {}).get(name), str):
                seen.add("string")
            elif declared and name in declared.types and (kind := _declared_kind(declared, name, value)):
                seen.add(kind)
                if declared.is_native:
                    native.add(name)
                if declared.is_native and kind == "boolean" and type(value) is int:
                    numeric_flags.add(name)
            elif value is not None:
                seen.add(_kind_of(value))
    columns: dict[str, tuple[str, set[str]]] = {}
    for name in {**described, **nulls, **kinds}:
        seen = kinds.get(name) or ({nulls[name]} if name in nulls else set())
        if name in numeric_flags and "integer" in seen:  # a BOOLEAN of MySQL or SQLite may hold any integer
            seen = seen - {"boolean"}
        columns.setdefault(spelling(name), (name, set()))[1].update(seen)
    return {name: _database_kind(seen, holds_nan, name in native) for name, seen in columns.values()}


def _declared_kind(declared: ColumnTypes, name: str, value: Any) -> str | None:
    """Return the kind that a header gives a field, unless the value has another, as after a transform."""
    kind = declared.types[name]
    if not declared.is_native:
        return None if isinstance(value, str) or _kind_of(value) == "decimal" else kind
    if kind == "decimal" and _kind_of(value) == "decimal" and name not in declared.digits:
        return kind
    is_special = isinstance(value, str) and value.lower().lstrip("-") in ("nan", "infinity")
    actual = kinds_of([declared.converters[name](value)])
    if kind == "timestamp" and actual == {"timestamptz"}:
        return "timestamptz"
    if is_special or actual <= {kind, "bytes"}:
        return "decimal:" if declared.specs[name] == "decimal" else declared.specs[name]
    return None


def _database_kind(kinds: set[str], holds_nan: bool, is_native: bool) -> str:
    if not kinds:
        return UNTYPED
    if declared := {kind for kind in kinds if kind.startswith("decimal:")}:
        if len(kinds) == 1 and kinds != {"decimal:"}:
            return min(kinds)
        kinds = kinds - declared | {LONG, "double"}
    if _NON_FINITE in kinds and len(kinds) > 1 and holds_nan:
        kinds = kinds - {_NON_FINITE} | {"double"}
    if kinds == {"timestamp", "timestamptz"} and is_native:
        return "timestamptz"
    if kinds <= {"array", "object"}:
        return "json"
    kind = column_kind(kinds)
    if kind == "decimal" and "decimal" not in kinds:
        return "numeric"  # each value is a 64-bit integer or a double
    return "text" if kind in ("string", "bytes", _NON_FINITE) else kind


def _kind_of(value: Any) -> str:
    if type(value) is Decimal and is_exact(value):  # every JSON fraction is decoded as a decimal
        return "double"
    return _NON_FINITE if type(value) is str and value in NON_FINITE else kind_of(value)
