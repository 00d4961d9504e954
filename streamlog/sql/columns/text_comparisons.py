"""Warn when `<`, `>` or BETWEEN gets numbers or durations that are stored as strings, and the result is wrong."""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Final

from streamlog import pitfalls
from streamlog.sql import syntax
from streamlog.sql.columns.scope import CompiledExpression
from streamlog.sql.functions.comparable_forms import INTERNAL
from streamlog.sql.functions.operators import between
from streamlog.sql.functions.types import ANY
from streamlog.sql.typedefs import Parameters, SqlValue
from streamlog.streams.for_sql.rows import check_text_order, is_duration_text, is_number_text

ORDERS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
SAMPLE_ROWS: Final = 1_000
_SUBJECT: Final = "a comparison in SQL"


def may_order_text(
    nodes: Sequence[syntax.Expression], operands: Sequence[CompiledExpression], parameters: Parameters
) -> bool:
    """Return whether a comparison needs a `TextComparison`. A cast to STRING states that text is meant."""
    for node, operand in zip(nodes, operands, strict=True):
        if operand.type.name not in ("STRING", ANY):
            continue
        if isinstance(node, syntax.Cast) or (isinstance(node, syntax.Call) and node.name in INTERNAL):
            return False
        if isinstance(node, syntax.Literal) and not is_number_text(str(node.value)):
            return False
        if isinstance(node, syntax.Parameter) and not is_number_text(str(parameters[node.number])):
            return False
    return any(operand.type.name in ("STRING", ANY) for operand in operands)


def between_text(value: SqlValue, low: SqlValue, high: SqlValue, is_not: bool) -> bool | None:
    """Evaluate BETWEEN, with a fast path for three strings."""
    if type(value) is type(low) is type(high) is str:
        return (low <= value <= high) is not is_not
    return between(value, low, high, is_not)


class TextComparison:
    """A comparison that checks its first rows.

    Attributes:
        compare: The function to call for each row. It becomes the plain comparison when the check has ended.
    """

    def __init__(self, nodes: Sequence[syntax.Expression], plain: Callable[..., SqlValue]) -> None:
        self.compare: Callable[..., SqlValue] = self._checked
        self._plain = plain
        self._rows_left = SAMPLE_ROWS
        # Strings of digits may be meant as text, as in `zip >= '5'` or `a.id < b.id`.
        names = {node.name.upper() for node in nodes if isinstance(node, syntax.Name)}
        self._checks_integers = len(names) > 1

    def _checked(self, value: SqlValue, *others: SqlValue) -> SqlValue:
        limits = others[:2]  # BETWEEN also passes whether it is negated
        if value is not None and None not in limits:
            self._rows_left -= 1
            are_suspect = [self._check(value, limit) for limit in limits]
            if self._rows_left <= 0 or not any(are_suspect):
                self.compare = self._plain
        return self._plain(value, *others)

    def _check(self, *pair: SqlValue) -> bool:
        """Check two operands, and return whether later rows may need a warning."""
        strings = [operand for operand in pair if type(operand) is str]
        if len(strings) == 2 and all(map(is_duration_text, strings)):
            check_text_order(_SUBJECT, strings)
        elif not strings or not all(map(is_number_text, strings)):
            return False
        elif any(type(operand) in (int, float, Decimal) for operand in pair):
            message = f"it compares the string {strings[0]!r} with a number, which gives NULL"
            pitfalls.warn("numbers-ordered-as-text", _SUBJECT, message, count=0)
        elif self._checks_integers or any("." in string for string in strings):
            check_text_order(_SUBJECT, strings)
        return True
