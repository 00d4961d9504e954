"""Derive from expressions and join conditions how they relate to event time, and so when state is obsolete.

    b.time BETWEEN a.time AND a.time + INTERVAL 1 HOUR   a pair's records are 0 to 1 hour apart
    b.time <= a.expires                                  a row of `a` is obsolete after `expires`
    a.window_end = b.window_end                          a pair's records are less than a window apart

The results are conservative: they may allow more pairs than the conditions, which are still evaluated.
"""

from collections.abc import Iterator, Sequence
from datetime import timedelta
from typing import Final, NamedTuple

from streamlog.sql import syntax
from streamlog.sql.columns.plan import ExpressionEvaluator
from streamlog.sql.functions.types import TIMESTAMP, type_of
from streamlog.sql.persistent.common.flows import ExpiryTime, RowFlow
from streamlog.sql.persistent.nested.relations import names_in

type Range = tuple[int, int]
_MS: Final = timedelta(milliseconds=1)
_INTEGERS: Final = ("BIGINT", "INTEGER")
_CONVERSIONS: Final = ("FROM_UNIXTIME", "UNIX_TIMESTAMP")


class _Shifted(NamedTuple):
    """An expression plus a constant number of milliseconds."""

    base: syntax.Expression
    offset_ms: int


class _AtMost(NamedTuple):
    """A condition that `low <= high + slack_ms`."""

    low: syntax.Expression
    high: syntax.Expression
    slack_ms: int


def _shifted(expression: syntax.Expression, scope: ExpressionEvaluator) -> _Shifted:
    """Remove the constant offsets, and the conversions between timestamps and milliseconds."""
    if isinstance(expression, syntax.Binary) and expression.operator in ("+", "-"):
        left, right = expression.left, expression.right
        if expression.operator == "+" and scope.constant(right) is None:
            left, right = right, left
        amount, kind = scope.constant(right), scope.check(left).type.name
        if isinstance(amount, timedelta) and kind == "TIMESTAMP" and not amount % _MS:
            amount, kind = amount // _MS, "BIGINT"
        if type(amount) is int and kind in _INTEGERS:
            base, offset_ms = _shifted(left, scope)
            return _Shifted(base, offset_ms + (amount if expression.operator == "+" else -amount))
    elif (
        isinstance(expression, syntax.Call)
        and expression.name in _CONVERSIONS
        and len(expression.arguments) == 1
    ):
        return _shifted(expression.arguments[0], scope)
    elif isinstance(expression, syntax.Cast) and type_of(expression.to) == TIMESTAMP:
        return _shifted(expression.operand, scope)
    return _Shifted(expression, 0)


def range_of(expression: syntax.Expression, flow: RowFlow, scope: ExpressionEvaluator) -> Range | None:
    """Return the range of an expression's value minus the record's timestamp, or None if it is unknown."""
    base, offset_ms = _shifted(expression, scope)
    ranges: list[Range | None] = [flow.times.get(base.name) if isinstance(base, syntax.Name) else None]
    if isinstance(base, syntax.Call) and base.name in ("GREATEST", "LEAST", "COALESCE"):
        ranges = [range_of(argument, flow, scope) for argument in base.arguments]
    known = [time_range for time_range in ranges if time_range is not None]
    if len(known) < len(ranges):
        return None
    return min(low for low, _ in known) + offset_ms, max(high for _, high in known) + offset_ms


def is_bound(expression: syntax.Expression, flow: RowFlow, scope: ExpressionEvaluator) -> bool:
    """Return whether an expression is a bound of the rows' windows, apart from a constant offset."""
    base, _ = _shifted(expression, scope)
    return isinstance(base, syntax.Name) and base.name in flow.bounds


def closing(
    keys: Sequence[syntax.Expression], flow: RowFlow, scope: ExpressionEvaluator
) -> ExpiryTime | None:
    """Return the time after which rows with the same keys stop arriving, if a key is a bound of their window."""
    found = [(key, range_of(key, flow, scope)) for key in keys if is_bound(key, flow, scope)]
    ranges = [
        (high - low, -low, expression)
        for expression, known in found
        if known is not None
        for low, high in [known]
    ]
    if not ranges:
        return None
    _, offset_ms, key = min(ranges, key=lambda candidate: candidate[0])
    return ExpiryTime(key, offset_ms, flow.grace_ms)


class JoinTimes:
    """The limits that the conditions of a join put on the times of matching rows."""

    def __init__(
        self,
        conditions: Sequence[syntax.Expression],
        flows: tuple[RowFlow, RowFlow],
        scope: ExpressionEvaluator,
    ) -> None:
        self._flows, self._scope = flows, scope
        self._limits: tuple[list[_AtMost], list[_AtMost]] = ([], [])
        """For each side, the conditions in which it has the higher value."""
        for condition in conditions:
            for limit in self._inequalities(condition):
                low, high = names_in(limit.low), names_in(limit.high)
                for side, flow in enumerate(flows):
                    other = flows[1 - side]
                    if (
                        low
                        and high
                        and high <= flow.schema.columns.keys()
                        and low <= other.schema.columns.keys()
                    ):
                        self._limits[side].append(limit)

    def _inequalities(self, condition: syntax.Expression) -> Iterator[_AtMost]:
        pairs = []
        if isinstance(condition, syntax.Between) and not condition.is_not:
            pairs = [(condition.low, condition.operand), (condition.operand, condition.high)]
        elif isinstance(condition, syntax.Binary):
            pairs += [(condition.left, condition.right)] * (condition.operator in ("<", "<=", "="))
            pairs += [(condition.right, condition.left)] * (condition.operator in (">", ">=", "="))
        for pair in pairs:
            if all(self._scope.check(operand).type.name in (*_INTEGERS, "TIMESTAMP") for operand in pair):
                low, high = (_shifted(operand, self._scope) for operand in pair)
                yield _AtMost(low.base, high.base, high.offset_ms - low.offset_ms)

    def _reach_ms(self, side: int) -> int | None:
        """Return how much later than a record of one side a matching record can be."""
        found = []
        for low, high, slack_ms in self._limits[side]:
            own = range_of(high, self._flows[side], self._scope)
            other = range_of(low, self._flows[1 - side], self._scope)
            if own is not None and other is not None:
                found.append(own[1] + slack_ms - other[0])
        return max(0, min(found)) if found else None

    @property
    def span_ms(self) -> tuple[int, int] | None:
        """For two streams, how much earlier and later than a left record a matching record can be."""
        before_ms, after_ms = self._reach_ms(1), self._reach_ms(0)
        if before_ms is None or after_ms is None or any(flow.is_table for flow in self._flows):
            return None
        return before_ms, after_ms

    def until(self, side: int, grace_ms: int) -> ExpiryTime | None:
        """Return the time after which a row of one side neither changes nor gets another match."""
        flow = self._flows[side]
        for low, high, slack_ms in self._limits[side]:
            own, other = range_of(high, flow, self._scope), range_of(low, self._flows[1 - side], self._scope)
            if other is not None and not flow.is_table:
                return ExpiryTime(high, slack_ms - other[0], grace_ms)
            if other is not None and own is not None:
                return ExpiryTime(high, max(slack_ms - other[0], -own[0]), grace_ms)
        return None
