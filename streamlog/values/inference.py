"""Infer the kind of column that holds a field's values. Each output maps the kinds to its own types.

    integer --> double --> decimal          date --> timestamp

Nulls have no kind, and any other combination of kinds is `MIXED`.
"""

from collections.abc import Collection, Iterator, Set
from datetime import time, timedelta
from decimal import Decimal
from types import NoneType
from typing import Any, Final

from streamlog.dates import date, datetime

KINDS: Final[dict[type, str]] = {
    bool: "boolean", int: "integer", float: "double", Decimal: "decimal", str: "string", bytes: "bytes",
    date: "date", time: "time", datetime: "timestamp", timedelta: "duration", list: "array", dict: "object",
}  # fmt: skip
LONG: Final = "long"
"""The kind of a 64-bit integer that a double may round."""
MIXED: Final = "mixed"
INTEGERS: Final = range(-(2**63), 2**63)

Path = tuple[str | None, ...]
"""The position of a nested value: the names of fields, and None for the elements of an array."""


def kind_of(value: Any) -> str:
    """Return the kind of a JSON value that is not null. That of an integer depends on its size."""
    if type(value) is int and abs(value) > 2**53:
        return LONG if value in INTEGERS else "decimal"
    return KINDS.get(type(value), MIXED)


def kinds_of(values: Collection[Any]) -> set[str]:
    """Return the kinds of many values. For speed, all integers have the kind `integer`."""
    classes = set(map(type, values)) - {NoneType}
    zones = (
        {value.tzinfo is None for value in values if type(value) is datetime} if datetime in classes else ()
    )
    timestamps = {"timestamp" if is_naive else "timestamptz" for is_naive in zones}
    return timestamps | {KINDS.get(other, MIXED) for other in classes - {datetime}}


def common_kind(kinds: Set[str], *, is_exact: bool = True) -> str:
    """Return the narrowest kind that holds the values of one or more kinds.

    Unless `is_exact`, a double among numbers makes the column one of doubles, as in SQL.
    """
    if not kinds <= {"integer", LONG, "double", "decimal"}:
        return "timestamp" if kinds == {"date", "timestamp"} else MIXED if len(kinds) > 1 else min(kinds)
    if "double" not in kinds:
        return "decimal" if "decimal" in kinds else "integer"
    return "decimal" if is_exact and kinds & {LONG, "decimal"} else "double"


def column_kind(kinds: Set[str], *, is_exact: bool = True) -> str:
    """Return the kind of a column that must hold all these kinds: their common kind, or else `string`."""
    kind = common_kind(kinds, is_exact=is_exact)
    return "string" if kind == MIXED else kind


def promoted(value: Any, kind: str) -> Any:
    """Convert a value to a common kind of its own and others. Nulls stay as they are."""
    if kind == "decimal" and type(value) in (int, float):
        return Decimal(repr(value) if type(value) is float else value)
    if kind == "timestamp" and type(value) is date:
        return datetime.combine(value, time())
    return float(value) if kind == "double" and value is not None else value


def nested_columns(values: list[Any]) -> Iterator[tuple[Path, list[Any]]]:
    """Yield a column, and then a column for each position within its arrays and objects."""
    pending: list[tuple[Path, list[Any]]] = [((), values)]
    for path, column in pending:
        yield path, column
        classes = set(map(type, column))
        children = dict[str | None, list[Any]]()
        if list in classes:
            children[None] = [item for value in column if type(value) is list for item in value]
        for value in column if dict in classes else ():
            for name, item in value.items() if type(value) is dict else ():
                children.setdefault(name, []).append(item)
        pending += [((*path, name), items) for name, items in children.items()]
