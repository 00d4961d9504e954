"""UNION, EXCEPT and INTERSECT. The result takes its column names from the first operand."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from streamlog.sql.columns.ordering import keys_of
from streamlog.sql.functions.types import SqlType, wider
from streamlog.sql.pull.pull_query import Answer


def united(kind: str, one: Answer, other: Answer) -> Answer:
    """Combine two results that have the same number of columns. Only UNION ALL keeps duplicate rows."""
    columns: Sequence[Sequence[Any]] = [
        [*ours, *theirs] for ours, theirs in zip(one.columns, other.columns, strict=True)
    ]
    types = [_both(ours, theirs) for ours, theirs in zip(one.types, other.types, strict=True)]
    if kind == "UNION ALL":
        return Answer(one.names, types, list(columns))
    size = len(one.columns[0])
    rows = keys_of(columns, len(columns[0]))
    first = {row: place for place, row in reversed(list(enumerate(rows)))}
    there = set(rows[size:])
    places = [
        place
        for row, place in sorted(first.items(), key=lambda pair: pair[1])
        if kind == "UNION" or (place < size and (row in there) is (kind == "INTERSECT"))
    ]
    return Answer(one.names, types, [[column[place] for place in places] for column in columns])


def _both(ours: SqlType, theirs: SqlType) -> SqlType:
    return ours if ours == theirs else wider(ours, theirs)
