"""Derive from a WHERE clause the ranges of integers that its columns can take.

    rowoffset IN (5, 9) AND rowtime >= 1000    -->    {"rowoffset": [(5, 6), (9, 10)], "rowtime": [(1000, END)]}

The ranges may include rows that fail the condition, but never exclude a row that satisfies it. A source uses them
to skip records, and the query still evaluates the whole condition on the rows that it reads.
"""

import math
from collections.abc import Iterable, Mapping
from decimal import Decimal
from functools import reduce
from typing import Any, Final, Protocol, runtime_checkable

from streamlog.dates import date
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.coercion import parse_constant
from streamlog.sql.columns.membership import InSet
from streamlog.sql.columns.plan import ExpressionEvaluator
from streamlog.sql.functions.registry import SYNONYMS
from streamlog.sql.functions.timestamps import to_ms
from streamlog.sql.functions.types import TIMESTAMP
from streamlog.sql.parsing.tree_transforms import operands_of, parts_of
from streamlog.sql.typedefs import SqlValue

END: Final = 1 << 63
type Ranges = list[tuple[int, int]]
"""Sorted, disjoint ranges. Each includes its start and excludes its end."""
EVERYTHING: Final[Ranges] = [(-END, END)]

_MIRRORED: Final = {"=": "=", "<": ">", ">": "<", "<=": ">=", ">=": "<="}
_DETERMINISTIC: Final = frozenset({
    "UNIX_TIMESTAMP", "EPOCH", "EPOCH_MS", "FROM_UNIXTIME", "STRINGTOTIMESTAMP", "PARSE_TIMESTAMP", "PARSE_DATE",
    "STRPTIME", "TIMESTAMPADD", "TIMESTAMPSUB", "DATEADD", "DATESUB", "DATE", "DATE_TRUNC", "TIME_BUCKET",
    "CONVERT_TZ", "GREATEST", "LEAST", "COALESCE", "IFNULL", "FLOOR", "CEIL", "ROUND",
})  # fmt: skip
"""Functions that may appear in a bound. Others, such as UDFs, could return a different value for each row."""


@runtime_checkable
class Seekable(Protocol):
    """A table that can skip rows without decoding them."""

    def restrict(self, ranges: Mapping[str, Ranges]) -> None:
        """Allow the table to omit the rows in which a column is outside its ranges.

        The ranges are only meaningful for columns that always hold integers, such as a record's offset.
        """


def union(ranges: Iterable[tuple[int, int]], gap: int = 0) -> Ranges:
    """Sort ranges, and merge those that overlap or are at most `gap` apart."""
    merged: Ranges = []
    for start, end in sorted(bounds for bounds in ranges if bounds[0] < bounds[1]):
        if merged and start <= merged[-1][1] + gap:
            merged[-1] = merged[-1][0], max(end, merged[-1][1])
        else:
            merged.append((start, end))
    return merged


def intersection(left: Ranges, right: Ranges) -> Ranges:
    """Return the ranges that both lists cover."""
    found: Ranges = []
    first = second = 0
    while first < len(left) and second < len(right):
        start, end = max(left[first][0], right[second][0]), min(left[first][1], right[second][1])
        if start < end:
            found.append((start, end))
        if left[first][1] == end:
            first += 1
        else:
            second += 1
    return found


def ranges_of(condition: syntax.Expression, rows: ExpressionEvaluator) -> dict[str, Ranges]:
    """Return the ranges of each column that a validated condition restricts."""
    if isinstance(condition, syntax.Binary) and condition.operator in ("AND", "OR"):
        terms = [ranges_of(term, rows) for term in operands_of(condition)]
        if condition.operator == "AND":
            return reduce(_both, terms)
        names = [name for name in terms[0] if all(name in term for term in terms)]
        return {name: union(bounds for term in terms for bounds in term[name]) for name in names}
    if isinstance(condition, syntax.Binary) and condition.operator in _MIRRORED:
        left, sign, right = condition.left, condition.operator, condition.right
        return _compared(left, sign, right, rows) or _compared(right, _MIRRORED[sign], left, rows)
    if isinstance(condition, syntax.Between) and not condition.is_not:
        operand = condition.operand
        return _both(
            _compared(operand, ">=", condition.low, rows), _compared(operand, "<=", condition.high, rows)
        )
    if isinstance(condition, (syntax.In, InSet)) and not condition.is_not:
        return _listed(condition, rows)
    return {}


def _both(left: dict[str, Ranges], right: dict[str, Ranges]) -> dict[str, Ranges]:
    return left | {name: intersection(left.get(name, EVERYTHING), ranges) for name, ranges in right.items()}


def _compared(
    operand: syntax.Expression, sign: str, bound: syntax.Expression, rows: ExpressionEvaluator
) -> dict[str, Ranges]:
    column = _column(operand, rows)
    span = None if column is None else _span(constant_of(bound, rows), operand)
    if column is None or span is None:
        return {}
    low, high = span
    start = -END if sign in ("<", "<=") else low + (sign == ">" and low == high)
    end = END if sign in (">", ">=") else high + (sign != "<" or low != high)
    return {column: union([(start, end)])}


def _listed(condition: syntax.In | InSet, rows: ExpressionEvaluator) -> dict[str, Ranges]:
    column = _column(condition.operand, rows)
    if column is None:
        return {}
    if isinstance(condition, InSet):
        values = condition.members.values
    else:
        values = [constant_of(value, rows) for value in condition.values]
    found = []
    for value in values:
        span = _span(value, condition.operand)
        if span is None:
            return {}
        found.append((span[0], span[1] + 1))
    return {column: union(found)}


def _column(operand: syntax.Expression, rows: ExpressionEvaluator) -> str | None:
    """Return the column that an operand refers to, directly or converted from milliseconds to a timestamp."""
    if isinstance(operand, syntax.Call) and operand.name == "FROM_UNIXTIME" and len(operand.arguments) == 1:
        operand = operand.arguments[0]
    elif isinstance(operand, syntax.Cast) and operand.to.name == "TIMESTAMP":
        operand = operand.operand
    return rows.used([operand])[0] if isinstance(operand, syntax.Name) else None


def constant_of(expression: syntax.Expression, rows: ExpressionEvaluator) -> Any:
    """Evaluate an expression that is the same for every row, or return None."""
    if isinstance(expression, syntax.Literal):
        return expression.value
    for part in parts_of(expression):
        if isinstance(part, (syntax.Name, syntax.Over)):
            return None
        if isinstance(part, syntax.Call) and SYNONYMS.get(part.name, part.name) not in _DETERMINISTIC:
            return None
    try:
        return rows.compute(expression, {}, 1)[0]
    except SqlError:
        return None


def _span(value: SqlValue, operand: syntax.Expression) -> tuple[int, int] | None:
    """Return the integers just below and above a bound, which are equal if it is an integer, or else None."""
    if isinstance(value, str) and (not isinstance(operand, syntax.Name) or operand.name.lower() == "rowtime"):
        value = parse_constant(value, TIMESTAMP)
    try:
        if isinstance(value, date):  # Timestamps are finer than the milliseconds of a record.
            return to_ms(value), to_ms(value) + 1
        if type(value) in (int, float, Decimal) and -END < value < END:
            return math.floor(value), math.ceil(value)
    except ValueError, ArithmeticError:
        pass
    return None
