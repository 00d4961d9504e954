"""Find the inequalities between the two sides of a join that a `RangeIndex` can search by.

p.at BETWEEN o.at AND o.at + 3000       o.at <= p.at, and o.at + 3000 >= p.at
ABS(p.at - o.at) < 5                    o.at > p.at - 5, and o.at < p.at + 5
DATE_DIFF('second', o.at, p.at) <= 5    o.at >= p.at - 6 seconds

The conditions are still evaluated for each pair that the index returns, so a bound may be wider than its condition.
"""

from collections.abc import Callable, Iterator, Sequence
from datetime import timedelta
from decimal import Decimal
from itertools import combinations
from typing import Any, Final

import msgspec

from streamlog.sql import syntax
from streamlog.sql.columns.plan import ExpressionEvaluator
from streamlog.sql.functions.registry import built_in_name
from streamlog.sql.functions.timestamps import SPANS, unit_of
from streamlog.sql.parsing.tree_transforms import columns_in, parts_of

_MIRRORED: Final = {"<": ">", "<=": ">=", ">": "<", ">=": "<="}
_LIMIT_MAX: Final = 10**300
_RANDOM: Final = ("RANDOM", "UUID")


class Bound(msgspec.Struct):
    """The condition `left sign right + offset`."""

    left: syntax.Expression
    sign: str
    right: syntax.Expression
    offset: Any = None
    """The number or `timedelta` that `left - right` is compared with, or None for a plain comparison."""
    are_times: bool = False
    """Whether both operands are converted to timestamps, whatever their types."""

    def mirrored(self) -> Bound:
        """Return the same condition with its operands exchanged."""
        offset = None if self.offset is None else -self.offset
        return Bound(self.right, _MIRRORED[self.sign], self.left, offset, self.are_times)


def bounds_of(
    conditions: Sequence[syntax.Expression], rows: ExpressionEvaluator, is_right: Callable[[str], bool]
) -> list[Bound]:
    """Return up to two bounds that the conditions imply, preferring two that limit a range from both ends.

    Args:
        conditions: Conditions that every pair must satisfy.
        rows: The columns of both sides.
        is_right: A function that tells whether a column belongs to the right side.
    """
    bounds = []
    for bound in (bound for condition in conditions for bound in _implied(condition, rows)):
        sides = [set(map(is_right, rows.used([operand]))) for operand in (bound.left, bound.right)]
        if sides in ([{False}, {True}], [{True}, {False}]) and _can_be_separated(bound, rows):
            bounds.append(bound if sides[1] == {True} else bound.mirrored())

    def closeness(pair: tuple[Bound, Bound]) -> tuple[bool, int]:
        first, second = pair
        operands = (first.left, second.left), (first.right, second.right)
        shared = sum(
            not set(rows.used([operand])).isdisjoint(rows.used([other])) for operand, other in operands
        )
        return first.sign[0] != second.sign[0], shared

    return list(max(combinations(bounds, 2), key=closeness)) if len(bounds) > 2 else bounds


def _can_be_separated(bound: Bound, rows: ExpressionEvaluator) -> bool:
    """Return whether the operands have the same values on their own as they have in the condition."""
    parts = [*parts_of(bound.left), *parts_of(bound.right)]
    if any(isinstance(part, syntax.Call) and built_in_name(part.name) in (None, *_RANDOM) for part in parts):
        return False
    types = {rows.check(operand).type.name for operand in (bound.left, bound.right)}
    # Next to a DECIMAL, a literal such as 0.1 is exact.
    return types != {"DECIMAL", "DOUBLE"} or not any(getattr(part, "digits", "") for part in parts)


def _implied(condition: syntax.Expression, rows: ExpressionEvaluator) -> Iterator[Bound]:
    if isinstance(condition, syntax.Between) and not condition.is_not:
        yield from _compared(condition.operand, ">=", condition.low, rows)
        yield from _compared(condition.operand, "<=", condition.high, rows)
    elif isinstance(condition, syntax.Binary) and condition.operator in _MIRRORED:
        yield from _compared(condition.left, condition.operator, condition.right, rows)


def _compared(
    left: syntax.Expression, sign: str, right: syntax.Expression, rows: ExpressionEvaluator
) -> Iterator[Bound]:
    if not any(columns_in(left)):
        left, sign, right = right, _MIRRORED[sign], left
    if any(columns_in(right)):
        yield Bound(left, sign, right)
    elif any(columns_in(left)) and _can_be_separated(Bound(right, sign, right), rows):
        limit = rows.compute(right, {}, 1)[0]
        is_number = type(limit) in (int, float, Decimal) and limit == limit and abs(limit) < _LIMIT_MAX
        if is_number or type(limit) is timedelta:
            yield from _of_difference(left, sign, limit, rows)


def _of_difference(
    node: syntax.Expression, sign: str, limit: Any, rows: ExpressionEvaluator
) -> Iterator[Bound]:
    """Yield the bounds of a difference that is compared with a constant."""
    function = built_in_name(node.name) if isinstance(node, syntax.Call) else None
    arguments = node.arguments if isinstance(node, syntax.Call) else ()
    if isinstance(node, syntax.Binary) and node.operator == "-":
        yield Bound(node.left, sign, node.right, limit)
    elif function == "ABS" and sign in ("<", "<="):
        yield from _of_difference(arguments[0], sign, limit, rows)
        yield from _of_difference(arguments[0], _MIRRORED[sign], -limit, rows)
    elif function in ("DATE_DIFF", "TIMESTAMPDIFF") and type(limit) is int:
        unit = rows.constant(arguments[0])
        span = SPANS.get(unit_of(unit)) if isinstance(unit, str) else None
        if span is not None and abs(limit) < timedelta.max // span - 1:
            wider = limit + 1 if sign in ("<", "<=") else limit - 1
            yield Bound(arguments[2], sign, arguments[1], wider * span, are_times=True)
