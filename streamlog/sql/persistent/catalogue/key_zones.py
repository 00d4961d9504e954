"""Give the times in the keys of a declared output the zone that they lose in a query's own keys.

A query computes its keys in naive UTC, and a tombstone has no value that could show whether a time had a zone. The
first such time of the input therefore decides for all keys, so that one key always has one spelling.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.conversions import collecting
from streamlog.sql.functions.types import ANY, SqlType
from streamlog.sql.functions.zone_marks import CLOCK_TYPES, has_marks
from streamlog.sql.parsing.tree_transforms import columns_in, parts_of

with_zone: Final = partial(re.compile(rb'(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d+)?)(?="|$)').sub, rb"\1Z")
"""Marks the naive times in the text or JSON of a key as UTC."""


def names_in_keys(query: syntax.Query, key_columns: Sequence[str]) -> set[str]:
    """Return the input columns, in upper case, from which a query can compute the keys of its results."""
    grouped = (*query.group_by, *query.partition_by)
    names = _names_in(grouped or tuple(join.on for join in query.joins))
    if not grouped:  # Such a query writes its key columns, or the keys of its input again.
        names |= {"KEY", *map(str.upper, key_columns)}
    for item in parts_of(query):
        if isinstance(item, syntax.Selected) and item.alias and item.alias.upper() in names:
            names |= _names_in(item)
    return names


def _names_in(nodes: Any) -> set[str]:
    return {name.name.upper() for name in columns_in(nodes)}


def can_have_zones(type: SqlType) -> bool:
    """Return whether a time that is computed from a column can have a zone. One from milliseconds cannot."""
    return type.contains(*CLOCK_TYPES, "STRING", ANY)


def can_have_zoned_keys(
    query: syntax.Query, keys: Mapping[str, SqlType], sources: Iterable[TopicSource]
) -> bool:
    """Return whether the key columns of a query's result can have times with a zone."""
    times = [name for name, type in keys.items() if type.name in CLOCK_TYPES]
    names = names_in_keys(query, times)
    inputs = (type for source in sources for name, type in source.columns.items() if name.upper() in names)
    return bool(times) and any(map(can_have_zones, inputs))


def has_zones(sources: Callable[[], Iterable[TopicSource]], names: set[str]) -> bool:
    """Return whether the first time in the named columns of a query's sources has a zone."""
    for source in sources():
        times = [
            name
            for name, type in source.columns.items()
            if name.upper() in names and type.contains("TIMESTAMP")
        ]
        with collecting():  # The query itself reports the values that cannot be decoded.
            for part in source.records() if times else ():
                for column in source.block(part, times).values():
                    if present := [time for time in column if time is not None]:
                        return has_marks(present[:1])
    return False
