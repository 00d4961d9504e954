"""SQL operators whose semantics differ from Python's.

Operands are never None unless a function explicitly handles NULL.
"""

import operator
import re
from collections.abc import Callable, Iterable, Sequence
from datetime import time, timedelta
from decimal import ROUND_DOWN, Context, Decimal
from typing import Any, Final

from streamlog.dates import date, datetime
from streamlog.sql.conversions import is_strict, report_nulls
from streamlog.sql.functions.fitting import fitted, reject_value
from streamlog.sql.functions.identity import as_fraction, written_out
from streamlog.sql.functions.like import like_pattern
from streamlog.sql.functions.limits import check_length
from streamlog.sql.functions.timestamps import Months, moved, to_moment, to_timestamp
from streamlog.sql.functions.types import DECIMAL, DIGITS_MAX, DOUBLE, SqlType, cast, text_of
from streamlog.sql.typedefs import SqlValue
from streamlog.streams.for_sql.rows import is_non_iso_date
from streamlog.values.durations import parse_duration
from streamlog.values.numbers import EXACT
from streamlog.values.times import time_of

_NUMBERS: Final = (int, float, Decimal)
_EXACT_NUMBERS: Final = frozenset({int, Decimal})
_is_iso_date: Final = re.compile(r"\d{4}-\d\d-\d\d").match
_ORDERS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
_SPANS: Final = (timedelta, Months)
_EXACTLY: Final[dict[Any, Callable[[Any, Any], Decimal]]] = {
    operator.add: EXACT.add,
    operator.sub: EXACT.subtract,
    operator.mul: EXACT.multiply,
    operator.truediv: Context(prec=2 * DIGITS_MAX).divide,
}


def _comparable(left: SqlValue, right: SqlValue) -> tuple[SqlValue, SqlValue]:
    """Coerce DECIMAL and DOUBLE, a time or duration and a string, or a date and epoch milliseconds, to one type."""
    if type(left) is type(right):
        return left, right
    if type(left) is Decimal or type(right) is Decimal:
        return (float(left), float(right)) if {type(left), type(right)} == {Decimal, float} else (left, right)
    for first, other, is_swapped in ((left, right, False), (right, left, True)):
        if isinstance(first, time) and isinstance(other, str):
            return (time_of(other), first) if is_swapped else (first, time_of(other))
        if (
            isinstance(first, timedelta)
            and isinstance(other, str)
            and (span := parse_duration(other)) is not None
        ):
            return (span, first) if is_swapped else (first, span)
        if isinstance(first, date) and isinstance(other, (str, int)):
            return to_timestamp(left), to_timestamp(right)
    if type(left) is date or type(right) is date:
        return to_timestamp(left), to_timestamp(right)
    return left, right


def _reject_invalid_time(left: SqlValue, right: SqlValue) -> None:
    """Reject the string operand that could not be converted to a date or time, if there is one."""
    if isinstance(text := left if isinstance(left, str) else right, str):
        check_date_format(text)
        reject_value("arithmetic with a date or time", text, "is not a date or time")


def _comparing(compare: Callable[[SqlValue, SqlValue], bool]) -> Callable[[SqlValue, SqlValue], bool | None]:
    def operate(left: Any, right: Any) -> bool | None:
        try:
            return compare(*_comparable(left, right))
        except ValueError:
            value = left if isinstance(left, str) else right
            if isinstance(value, str):
                check_date_format(value)
            report_nulls("a comparison with a date or time", 1, value)
        except TypeError, OverflowError:
            pass  # Undeclared columns can hold incomparable values.
        return None

    return operate


def _ordering(compare: Callable[[SqlValue, SqlValue], Any]) -> Callable[[SqlValue, SqlValue], bool | None]:
    """Like `_comparing`, for <, <=, > and >=. Values that have no order are rejected."""

    def operate(left: Any, right: Any) -> bool | None:
        if type(left) is type(right) is str and left[4:5] != right[4:5]:
            for text, other in (left, right), (right, left):
                if _is_iso_date(other):
                    check_date_format(text)
        try:
            return bool(compare(*_comparable(left, right)))
        except TypeError, ValueError, OverflowError:
            has_date = isinstance(left, date) or isinstance(right, date)
        if not has_date and (isinstance(left, _NUMBERS) or isinstance(right, _NUMBERS)):
            return _numbers(left, right, compare, "a comparison")  # type: ignore[no-any-return]
        if has_date and "" in (left, right):  # An empty string is a missing date.
            return None
        value, other = (right, left) if isinstance(right, str) or isinstance(left, date) else (left, right)
        if has_date and isinstance(value, str):
            check_date_format(value)
        reject_value("a comparison", value, f"cannot be compared with {other!r:.60}")
        return None

    return operate


def ordered_strings(sign: str) -> Callable[[SqlValue, SqlValue], bool | None]:
    """Return an operator such as `<` for two strings. Two ISO dates, or two strings without a hyphen, need no check."""
    compare, checked = _ORDERS[sign], OPERATORS[sign]

    def operate(left: str, right: str) -> Any:
        is_alike = ("-" not in left and "-" not in right) or left[4:5] == right[4:5]
        return compare(left, right) if is_alike else checked(left, right)

    return operate


def check_date_format(text: str) -> None:
    """Raise SqlError if a string that meets an ISO 8601 date is a date in another format."""
    if is_non_iso_date(text) and is_strict():
        advice = "Convert it with PARSE_DATE or PARSE_TIMESTAMP, as in PARSE_DATE(day, 'MM/dd/yyyy')"
        reject_value("a date", text, "is not in ISO 8601 format, as the other operand is", advice)


def equal_doubles(left: SqlValue, right: SqlValue) -> bool:
    """Compare two values of one type for equality. NaN equals NaN."""
    return bool(left == right or (left != left and right != right))


def _equal(left: SqlValue, right: SqlValue) -> bool:
    """Compare two values for equality.

    In undeclared columns, a string equals a number if both have the same serialized form. A DOUBLE or DECIMAL
    also equals its other spellings, which an integer does not, because '007' is usually a code.
    """
    if left == right or type(left) is type(right):
        return equal_doubles(left, right)
    text, other = (left, right) if isinstance(left, str) else (right, left)
    if not isinstance(text, str) or not isinstance(other, _NUMBERS):
        return False
    if not isinstance(other, int) and as_fraction(text, type(other)) == other:
        return True
    return written_out([text]) == written_out([other])


def _sum(left: SqlValue, right: SqlValue) -> SqlValue:
    if type(left) in _EXACT_NUMBERS and type(right) in _EXACT_NUMBERS:
        return left + right if type(left) is type(right) is int else EXACT.add(left, right)
    if isinstance(left, _SPANS) and isinstance(right, (str, date)):
        left, right = right, left
    if isinstance(left, str) and isinstance(right, str):
        return _join(left, right)
    return _moved(left, right, 1)


def _difference(left: SqlValue, right: SqlValue) -> SqlValue:
    if type(left) in _EXACT_NUMBERS and type(right) in _EXACT_NUMBERS:
        return left - right if type(left) is type(right) is int else EXACT.subtract(left, right)
    if type(right) is timedelta:
        return _moved(left, right, -1)
    is_about_time = isinstance(left, date) or (isinstance(right, date) and isinstance(left, (str, int)))
    if is_about_time and not isinstance(right, (*_SPANS, int)):
        return _apart(left, right)
    return _moved(left, right, -1)


def _moved(left: SqlValue, right: SqlValue, sign: int) -> SqlValue:
    """Add or subtract numbers, dates, timestamps and intervals, depending on `sign`."""
    try:
        if type(left) is datetime and type(right) is timedelta and not left.fold:
            return left + right if sign > 0 else left - right
        if isinstance(right, _SPANS) and isinstance(left, (str, date, int)):
            return moved(left, right, sign)
        if isinstance(left, date) and isinstance(right, int):  # The integer is a number of days.
            return moved(left, timedelta(days=right), sign)
        if isinstance(left, timedelta) and isinstance(right, timedelta):
            return left + sign * right
        if isinstance(left, Months) and isinstance(right, Months):
            return Months(left.count + sign * right.count)
    except ValueError, OverflowError:
        _reject_invalid_time(left, right)
        return None
    return _numbers(left, right, operator.add if sign > 0 else operator.sub)


def _apart(left: SqlValue, right: SqlValue) -> timedelta | int | None:
    """Return the interval between two timestamps, or the number of days between two dates."""
    try:
        first = to_moment(left)
        other = to_moment(right)
    except ValueError, TypeError, OverflowError:
        _reject_invalid_time(left, right)
        return None
    if isinstance(first, datetime) or isinstance(other, datetime):
        return to_timestamp(first) - to_timestamp(other)
    return (first - other).days


def _product(left: SqlValue, right: SqlValue) -> SqlValue:
    if type(left) in _EXACT_NUMBERS and type(right) in _EXACT_NUMBERS:
        return left * right if type(left) is type(right) is int else EXACT.multiply(left, right)
    for first, other in ((left, right), (right, left)):
        if isinstance(first, timedelta) and isinstance(other, _NUMBERS):
            return first * float(other)
        if isinstance(first, Months) and isinstance(other, int):
            return Months(first.count * other)
    return _numbers(left, right, operator.mul)


def _divide(left: SqlValue, right: SqlValue) -> SqlValue:
    if not right and right != "":
        return None
    if isinstance(left, timedelta):
        by = float(right) if isinstance(right, _NUMBERS) else right
        return left / by if isinstance(by, (float, timedelta)) else None
    if isinstance(left, int) and isinstance(right, int):
        quotient = abs(left) // abs(right)
        return quotient if (left < 0) == (right < 0) else -quotient
    return _numbers(left, right, operator.truediv)


def divide_decimals(left: SqlValue, right: SqlValue, type: SqlType) -> SqlValue:
    """Divide exact numbers, and round the quotient to the scale of its type. An exact one is not padded."""
    if not right:
        return None
    quotient = Context(prec=(type.precision or DIGITS_MAX) + 2, rounding=ROUND_DOWN).divide(left, right)
    rounded = cast(quotient, type)
    is_short = rounded is not None and -(type.scale or 0) <= int(quotient.as_tuple().exponent) <= 0
    return EXACT.plus(quotient) if is_short else rounded


def divide_exact(left: SqlValue, right: SqlValue) -> SqlValue:
    """Divide decimals that have no declared scale. Either may be an integer that COALESCE or CASE has chosen."""
    return _divide(Decimal(left) if type(left) is int else left, right)


def divide_parts(left: SqlValue, right: SqlValue) -> SqlValue:
    """Divide without truncating, even if both operands are integers."""
    return _numbers(left, right, operator.truediv) if right or right == "" else None


def divide_undeclared(left: SqlValue, right: SqlValue) -> SqlValue:
    """Divide values of any type, and keep the fraction of a quotient of integers."""
    return (divide_parts if isinstance(left, int) else _divide)(left, right)


def _remainder(left: SqlValue, right: SqlValue) -> SqlValue:
    """Return the remainder with the sign of the dividend, as in Java and SQL. Python uses the divisor's."""
    if type(left) is type(right) is int and left >= 0 and right > 0:
        return left % right
    if not isinstance(left, _NUMBERS) or not isinstance(right, _NUMBERS):
        return _numbers(left, right, _remainder)
    if not right:
        return None
    if Decimal in (type(left), type(right)) and float not in (type(left), type(right)):
        return EXACT.remainder(left, right)  # type: ignore[arg-type]
    remainder = _numbers(abs(left), abs(right), operator.mod)
    return -remainder if left < 0 else remainder


def _numbers(
    left: SqlValue,
    right: SqlValue,
    operate: Callable[[SqlValue, SqlValue], SqlValue],
    user: str = "arithmetic",
) -> SqlValue:
    if not isinstance(left, _NUMBERS) or not isinstance(right, _NUMBERS):
        type = DECIMAL if isinstance(left, Decimal) or isinstance(right, Decimal) else DOUBLE
        left, right = fitted(left, type, user), fitted(right, type, user)
        if left is None or right is None or (operate is operator.truediv and not right):
            return None
    if not isinstance(left, Decimal) and not isinstance(right, Decimal):
        return operate(left, right)
    if isinstance(left, float) or isinstance(right, float):
        return operate(float(left), float(right))
    return _EXACTLY.get(operate, operate)(left, right)


def _join(left: SqlValue, right: SqlValue) -> SqlValue:
    if not isinstance(left, (str, bytes)) or type(left) is not type(right):
        left = text_of(left)
        right = text_of(right)
    check_length("||", len(left) + len(right))
    return left + right


OPERATORS: Final[dict[str, Callable[[SqlValue, SqlValue], SqlValue]]] = {
    "=": _comparing(_equal),
    "<>": _comparing(lambda left, right: not _equal(left, right)),
    **{sign: _ordering(compare) for sign, compare in _ORDERS.items()},
    "+": _sum,
    "-": _difference,
    "*": _product,
    "/": _divide,
    "%": _remainder,
    "||": _join,
}


def opposite(value: SqlValue) -> bool | None:
    """Evaluate NOT. The result is NULL if the value is not a boolean."""
    return not value if isinstance(value, bool) else None


def between(value: SqlValue, low: SqlValue, high: SqlValue, is_not: bool) -> bool | None:
    """Evaluate `value >= low AND value <= high` with three-valued logic."""
    above = None if value is None or low is None else OPERATORS[">="](value, low)
    below = None if value is None or high is None else OPERATORS["<="](value, high)
    if above is False or below is False:
        return is_not
    return None if above is None or below is None else not is_not


def is_in(value: SqlValue, values: Sequence[SqlValue], is_not: bool) -> bool | None:
    """Evaluate IN. The result is NULL if the value is NULL, or if it is not found and the list has a NULL."""
    if value is None:
        return None
    if any(candidate is not None and OPERATORS["="](value, candidate) for candidate in values):
        return not is_not
    return None if None in values else is_not


def distinct(left: SqlValue, right: SqlValue) -> bool:
    """Evaluate IS DISTINCT FROM, which treats two NULLs as equal."""
    if left is None or right is None:
        return left is not right
    return not OPERATORS["="](left, right)


def like(
    text: SqlValue, pattern: SqlValue, escape: SqlValue, ignores_case: bool, is_not: bool
) -> bool | None:
    """Evaluate LIKE for values of unknown type. The result is NULL unless both are strings."""
    if not isinstance(text, str) or not isinstance(pattern, str):
        return None
    found = like_pattern(pattern, escape, ignores_case)
    return None if found is None else (found.fullmatch(text) is None) is is_not


def map_of(entries: Iterable[tuple[SqlValue, SqlValue]]) -> dict[SqlValue, SqlValue]:
    """Create a map. JSON has no null keys, so NULL becomes 'null', as ksqlDB writes it."""
    return {"null" if key is None else key: value for key, value in entries}


def item(holder: SqlValue, index: SqlValue) -> SqlValue:
    """Return an element of an array, map or struct, or None if there is no such element.

    Array indexes are 1-based, and negative indexes count from the end. Names are case-insensitive, but an
    exact match takes precedence.
    """
    if holder is None or index is None:
        return None
    if isinstance(holder, list):
        if not isinstance(index, int) or not index or abs(index) > len(holder):
            return None
        return holder[index - 1 if index > 0 else index]
    if not isinstance(holder, dict):
        return None
    if index in holder:
        return holder[index]
    upper = str(index).upper()
    return next((value for name, value in holder.items() if str(name).upper() == upper), None)
