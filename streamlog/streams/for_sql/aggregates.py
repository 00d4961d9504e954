"""The aggregates that SQL uses or extends, and the session windows that merge their states."""

from streamlog.streams.steps.aggregates import (
    Aggregate,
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
from streamlog.streams.steps.sessions import session
lazy from streamlog.streams.rows.typedefs import AggregateState, Partial
lazy from streamlog.streams.steps.aggregates import Aggregates
lazy from streamlog.streams.steps.aggregates.members import DistinctCount, OfSorted, RetractableDistinctCount
lazy from streamlog.streams.steps.aggregates.sorted_values import SortedValues
