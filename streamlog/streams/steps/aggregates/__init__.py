"""Aggregate functions, such as `count()` and `sum_(col.ms)`, and the state that they keep for each key.

    a key's values in one batch --gather--> partial --join--> state, in the store --result--> output value

Repartitioning sends partials, which are usually far fewer than the records.

Invariants:
 1. join(join(s, gather(a)), gather(b)) == join(s, gather(a + b)), so the batch size does not affect the state.
 2. None is not a value. Only `count()` counts a record whose argument is None.
 3. States and partials keep their types in changelogs and repartition topics.
"""

from streamlog.streams.steps.aggregates.base import Aggregate, Partials, halves
from streamlog.streams.steps.aggregates.functions import (
    aggregate_with,
    average,
    collect,
    count,
    count_distinct,
    first,
    last,
    max_,
    max_by,
    min_,
    min_by,
    reduce,
    sum_,
)
lazy from streamlog.streams.steps.aggregates.composite import Aggregates

__all__ = [
    "Aggregate",
    "Aggregates",
    "Partials",
    "aggregate_with",
    "average",
    "collect",
    "count",
    "count_distinct",
    "first",
    "halves",
    "last",
    "max_",
    "max_by",
    "min_",
    "min_by",
    "reduce",
    "sum_",
]
