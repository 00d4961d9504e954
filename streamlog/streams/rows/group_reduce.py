"""Reduce columns by group, with the C extension if it is available.

    keys     a  b  a        number_keys    0  1  0
    column   5  7  1        reduce_groups  6  7        with SUM

Keys are hashed once, and each aggregate then finds its groups by index.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from streamlog._native import speedups
lazy from streamlog.streams.rows.typedefs import Value

COUNT, SUM, MIN, MAX, LISTS = range(5)
"""The operations of `reduce_groups`."""
_REDUCERS: Final[tuple[Callable[[list[Any]], Any], ...]] = (len, sum, min, max)

_number_keys = getattr(speedups, "number_keys", None)
_reduce_groups = getattr(speedups, "reduce_groups", None)


def number_keys(numbers: dict[Any, int], keys: Sequence[object]) -> list[int]:
    """Return the number of each key. A key that is not in `numbers` is added with the next number."""
    groups: list[int] | None = None if _number_keys is None else _number_keys(numbers, keys)
    if groups is not None:
        return groups
    for key in dict.fromkeys(keys):
        if key not in numbers:
            numbers[key] = len(numbers)
    return list(map(numbers.__getitem__, keys))


def reduce_groups(operation: int, groups: Sequence[int], count: int, column: Sequence[Value]) -> list[Value]:
    """Reduce the values of each group, in order.

    Args:
        operation: COUNT, SUM, MIN, MAX, or LISTS to collect the values.
        groups: The group of each row, as a number below `count`.
        count: The number of groups.
        column: The value of each row. None is ignored.

    Returns:
        The result of each group, or None for a group without values.
    """
    results: list[Any] | None = (
        None if _reduce_groups is None else _reduce_groups(operation, groups, count, column)
    )
    if results is not None:
        return results
    lists: list[list[Any]] = [[] for _ in range(count)]
    for group, value in zip(groups, column, strict=True):
        if value is not None:
            lists[group].append(value)
    if operation == LISTS:
        return [values or None for values in lists]
    reduce = _REDUCERS[operation]
    return [reduce(values) if values else None for values in lists]
