"""SQL functions on arrays and maps, including those that take lambdas."""

from collections.abc import Callable, Sequence
from decimal import Decimal
from itertools import product, zip_longest
from typing import Any, Final

from streamlog.dates import date
from streamlog.errors import SqlError
from streamlog.sql.functions.limits import Budget, check_elements, counting_steps
from streamlog.sql.functions.numeric import nan_last
from streamlog.sql.functions.signatures import (
    STRING_ARRAY,
    Definitions,
    Implementation,
    element_type,
    first_type,
)
from streamlog.sql.functions.strings import joined
from streamlog.sql.functions.types import BIGINT, BOOLEAN, INTEGER, STRING, UNKNOWN, SqlType, common, text_of
from streamlog.sql.typedefs import SqlValue
lazy from streamlog.sql.functions.operators import map_of

CUBE_COLUMNS_MAX: Final = 16
"""The maximum number of non-NULL elements for CUBE_EXPLODE, each of which doubles the number of rows."""


def _key(value: SqlValue) -> SqlValue:
    """Return a hashable key that is equal for equal values, such as the DECIMAL 7.95 and the DOUBLE 7.95."""
    if isinstance(value, list):
        return tuple(map(_key, value))
    if isinstance(value, dict):
        return frozenset((name, _key(item)) for name, item in value.items())
    if isinstance(value, float) and not value.is_integer():
        return Decimal(repr(value)) if value == value else float
    return value


def _distinct(values: Sequence[SqlValue]) -> list[SqlValue]:
    first: dict[Any, Any] = {}
    for value in values:
        first.setdefault(_key(value), value)
    return list(first.values())


def _select(values: list[SqlValue], others: list[SqlValue], are_in_others: bool) -> list[SqlValue]:
    keys = set(map(_key, others))
    return [value for value in values if (_key(value) in keys) is are_in_others]


def _contains(values: SqlValue, wanted: SqlValue) -> bool:
    if isinstance(wanted, (str, int)):
        return wanted in values
    return _key(wanted) in map(_key, values)


def _concat(first: SqlValue, second: SqlValue) -> SqlValue:
    if first is None or second is None:
        return second if first is None else first
    check_elements("ARRAY_CONCAT", len(first) + len(second))
    return first + second


def _map_union(first: SqlValue, second: SqlValue) -> dict[str, SqlValue] | None:
    return None if first is None and second is None else {**(first or {}), **(second or {})}


def _join(values: list[SqlValue] | None, separator: str | None = ",") -> SqlValue:
    if values is None:
        return None
    return joined(
        "ARRAY_JOIN", separator or "", ["null" if value is None else text_of(value) for value in values]
    )


def _extreme(choose: Callable[..., SqlValue]) -> Implementation:
    return lambda values: choose((value for value in values if value is not None), key=nan_last, default=None)


def _sorted(values: list[SqlValue], direction: str = "ASC") -> list[SqlValue]:
    present = [value for value in values if value is not None]
    present.sort(key=nan_last, reverse=direction.upper().startswith("DESC"))
    return present + [None] * (len(values) - len(present))


def _entries(mapping: dict[str, SqlValue], is_sorted: bool = False) -> list[dict[str, SqlValue]]:
    return [{"K": key, "V": mapping[key]} for key in (sorted(mapping) if is_sorted else mapping)]


def _entries_type(types: Sequence[SqlType]) -> SqlType:
    return SqlType("ARRAY", SqlType("STRUCT", fields=(("K", STRING), ("V", element_type(types)))))


def _series(start: SqlValue, end: int, step: int | None = None) -> list[int]:
    if isinstance(start, date):
        raise SqlError(
            "GENERATE_SERIES takes integers; for dates, write DATEADD(DAYS, n, start) over such a series"
        )
    step = step or (1 if end >= start else -1)
    check_elements("GENERATE_SERIES", (end - start) // step + 1)
    return list(range(start, end + (1 if step > 0 else -1), step))


def _series_type(types: Sequence[SqlType]) -> SqlType:
    return SqlType("ARRAY", INTEGER if set(types[:2]) == {INTEGER} else BIGINT)


@counting_steps
def _transform(collection: SqlValue, *functions: Implementation) -> SqlValue:
    add = Budget("TRANSFORM").add
    if isinstance(collection, dict):
        new_key, new_value = functions
        return {add(new_key(key, value)): add(new_value(key, value)) for key, value in collection.items()}
    return [add(functions[0](value)) for value in collection]


@counting_steps
def _filter(collection: SqlValue, function: Implementation) -> SqlValue:
    if isinstance(collection, dict):
        return {key: value for key, value in collection.items() if function(key, value) is True}
    return [value for value in collection if function(value) is True]


@counting_steps
def _reduce(collection: SqlValue, state: SqlValue, function: Implementation) -> SqlValue:
    if collection is None or state is None:
        return state
    for item in collection.items() if isinstance(collection, dict) else zip(collection):
        state = function(state, *item)
        if type(state) is not int or abs(state) >> 64:
            Budget("REDUCE").add(state)
    return state


def cube(values: list[SqlValue]) -> list[list[SqlValue]]:
    """Return every combination of keeping each element or replacing it with NULL.

    Raises:
        SqlError: There are too many combinations.
    """
    count = len(values) - values.count(None)
    if count > CUBE_COLUMNS_MAX:
        raise SqlError(f"CUBE_EXPLODE got {count} non-NULL elements; the limit is {CUBE_COLUMNS_MAX}")
    check_elements("CUBE_EXPLODE", 2**count * (len(values) - count))
    return [list(row) for row in product(*([None] if value is None else [None, value] for value in values))]


@counting_steps
def _for_each(function: Implementation, *arrays: SqlValue) -> list[SqlValue]:
    """Call a function with each 1-based index and the element of each array, padding short arrays with NULL."""
    add = Budget("EXPLODE").add
    rows = zip_longest(*(array if isinstance(array, list) else () for array in arrays))
    return [add(function(index, *row)) for index, row in enumerate(rows, 1)]


FUNCTIONS: Final[Definitions] = {
    "ARRAY_LENGTH": (lambda array: len(array), INTEGER),
    "ARRAY_CONTAINS": (_contains, BOOLEAN),
    "ARRAY_DISTINCT": (_distinct, first_type),
    "ARRAY_EXCEPT": (lambda first, second: _distinct(_select(first, second, False)), first_type),
    "ARRAY_INTERSECT": (lambda first, second: _distinct(_select(first, second, True)), first_type),
    "ARRAY_UNION": (lambda first, second: _distinct(first + second), common),
    "ARRAY_MAX": (_extreme(max), element_type),
    "ARRAY_MIN": (_extreme(min), element_type),
    "ARRAY_SORT": (_sorted, first_type),
    "SLICE": (lambda array, first, last: array[max(0, first - 1) : last], first_type),
    "ENTRIES": (_entries, _entries_type),
    "GENERATE_SERIES": (_series, _series_type),
    "AS_MAP": (
        lambda keys, values: map_of(zip(keys, values, strict=False)),
        lambda types: SqlType("MAP", element_type(types[1:])),
    ),
    "MAP_KEYS": (lambda mapping: list(mapping), STRING_ARRAY),
    "MAP_VALUES": (
        lambda mapping: list(mapping.values()),
        lambda types: SqlType("ARRAY", element_type(types)),
    ),
    "TRANSFORM": (_transform, UNKNOWN),
    "FILTER": (_filter, first_type),
}
NULL_AWARE: Final[Definitions] = {
    "ARRAY_CONCAT": (_concat, common),
    "ARRAY_JOIN": (_join, STRING),
    "ARRAY_REMOVE": (
        lambda array, element: None if array is None else _select(array, [element], False),
        first_type,
    ),
    "MAP_UNION": (_map_union, common),
    "REDUCE": (_reduce, lambda types: types[1]),
}
FOR_EACH: Final = "FOR EACH"
CUBE: Final = "CUBE OF"


def _for_each_type(types: Sequence[SqlType]) -> SqlType:
    for type in types[1:]:
        if type.name not in ("ARRAY", UNKNOWN.name):
            raise SqlError(f"EXPLODE takes an array, not {type}")
    return SqlType("ARRAY", types[0])


INTERNAL: Final[Definitions] = {
    FOR_EACH: (_for_each, _for_each_type),
    CUBE: (
        lambda array: cube(array) if isinstance(array, list) else None,
        lambda types: SqlType("ARRAY", types[0]),
    ),
}
"""The functions to which `explode` rewrites table functions inside expressions."""
