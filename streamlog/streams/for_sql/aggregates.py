"""The aggregates that SQL uses or extends, and the session windows that merge their states."""

from streamlog.streams.rows.typedefs import AggregateState, Partial
from streamlog.streams.steps.aggregates import (
    Aggregate,
    Aggregates,
    Partials,
    average,
    collect,
    count,
    first,
    halves,
    last,
    max_,
    min_,
    sum_,
)
from streamlog.streams.steps.aggregates.functions import (
    Average,
    Count,
    Max,
    Min,
    exact_add,
    exact_subtract,
    exact_sum,
)
from streamlog.streams.steps.aggregates.members import DistinctCount, OfSorted, RetractableDistinctCount
from streamlog.streams.steps.aggregates.sorted_values import SortedValues
from streamlog.streams.steps.sessions import session
