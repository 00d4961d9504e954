"""SQL functions on numbers. DECIMAL arguments stay exact, except in functions that return a DOUBLE."""

import math
from collections.abc import Callable, Sequence
from decimal import ROUND_CEILING, ROUND_DOWN, ROUND_FLOOR, ROUND_HALF_DOWN, ROUND_HALF_UP, Decimal
from typing import Any, Final

from streamlog.runtime import SystemRandom
from streamlog.sql.conversions import is_strict, is_strict_without
from streamlog.sql.functions.signatures import Definitions, Implementation, first_type
from streamlog.sql.functions.types import BIGINT, BOOLEAN, DIGITS_MAX, DOUBLE, INTEGER, SqlType, common
from streamlog.sql.typedefs import SqlValue
from streamlog.values.numbers import EXACT, PRECISION_MAX
lazy from streamlog.sql.functions.operators import OPERATORS
lazy from streamlog.sql.semantics import ROUNDED_UP

_BIGINT_DIGITS: Final = 18
_PLACES_MIN: Final = -400
"""Every number rounds to zero at this many places, so smaller arguments need no larger powers of ten."""
_HALF_DIGITS_MAX: Final = 13
"""A DOUBLE has 15 reliable digits. With two to spare, a number that matches a half does not do so by chance."""
_EARTH_RADIUS: Final = {"KM": 6371, "KI": 6371, "MI": 3959}
"""The radius in each unit, by the first two letters of the unit's name."""


def _rounded(value: SqlValue, places: int | None, rounding: str) -> SqlValue:
    """Round a number to `places` decimal places, or to an integer if `places` is None.

    A DECIMAL with fewer places is padded with zeros.
    """
    exact = value if isinstance(value, Decimal) else Decimal(str(value))
    if not exact.is_finite():
        return None if places is None else value
    scale = max(places or 0, _PLACES_MIN)
    is_padded = isinstance(value, Decimal) and scale <= DIGITS_MAX
    if is_padded or scale < -int(exact.as_tuple().exponent):
        exact = exact.quantize(Decimal((0, (1,), -scale)), rounding, EXACT)
    if isinstance(value, Decimal) and places is not None:
        return EXACT.plus(exact) if scale >= 0 else Decimal(int(exact))
    return int(exact) if not places or isinstance(value, int) else float(exact) + 0.0


def _round(value: SqlValue, places: int | None = None) -> SqlValue:
    """Round half away from zero, so that a refund cancels its sale. In ksqlDB's dialect, -1.5 rounds to -1."""
    rounds_inwards = str(value).startswith("-") and not (
        is_strict() if isinstance(value, Decimal) else is_strict_without(ROUNDED_UP)
    )
    return _rounded(value, places, ROUND_HALF_DOWN if rounds_inwards else ROUND_HALF_UP)


def round_to_double(value: SqlValue, places: int) -> SqlValue:
    """Round a value of a DOUBLE or undeclared column. The result is a float, even for the JSON number 2."""
    result = _round(value, places)
    return float(result) if places and isinstance(result, int) and abs(result) < 2**53 else result


def with_near_halves(round: Implementation) -> Implementation:
    """Make ROUND ignore the binary error of a DOUBLE next to a half, such as 1.15 * 0.1 = 0.11499999999999999."""

    def call(value: SqlValue, *places: SqlValue) -> SqlValue:
        if isinstance(value, float) and (text := f"{value:.15g}").endswith("5"):
            _, digits, exponent = Decimal(text).as_tuple()
            if len(digits) <= _HALF_DIGITS_MAX and (places or (0,)) == (-int(exponent) - 1,):
                value = float(text)
        return round(value, *places)

    return call


def _to_integral(function: Callable[[SqlValue], int], rounding: str) -> Implementation:
    """Return CEIL or FLOOR, whose result has the same type as its argument."""

    def to_integral(value: Any) -> Any:
        if isinstance(value, Decimal):
            return _rounded(value, 0, rounding)
        return type(value)(function(value)) if math.isfinite(value) else value

    return to_integral


def _type_with_carry(types: Sequence[SqlType]) -> SqlType:
    """Return the argument's type. A DECIMAL gets one more digit, because 9.9 can round to 10.

    `DIGITS_MAX` is the precision of sums, and the limit of many other systems, so it does not grow.
    """
    type = types[0]
    if type.precision is None or type.precision in (DIGITS_MAX, PRECISION_MAX):
        return type
    return SqlType(type.name, precision=type.precision + 1, scale=type.scale)


def _round_type(types: Sequence[SqlType]) -> SqlType:
    if len(types) > 1:
        return _type_with_carry(types)
    digits = (types[0].precision or 0) - (types[0].scale or 0)
    precision = DIGITS_MAX if digits <= DIGITS_MAX else min(PRECISION_MAX, digits + 1)
    return BIGINT if digits <= _BIGINT_DIGITS else SqlType("DECIMAL", precision=precision, scale=0)


def _log(base_or_value: SqlValue, value: SqlValue = None) -> float:
    return math.log(base_or_value) if value is None else math.log(value) / math.log(base_or_value)


def _cube_root(number: SqlValue) -> float:
    """Return the cube root. It is exact for perfect cubes, so 64 gives 4 rather than 3.999..."""
    size = math.fabs(number)
    root = size ** (1 / 3)
    return math.copysign(round(root) if math.isfinite(root) and round(root) ** 3 == size else root, number)


def _distance(
    lat1: SqlValue, lon1: SqlValue, lat2: SqlValue, lon2: SqlValue, unit: str | None = None
) -> float | None:
    """Return the great-circle distance between two points. A NULL unit means kilometres."""
    if None in (lat1, lon1, lat2, lon2):
        return None
    a, b = math.radians(lat1), math.radians(lat2)
    haversine = math.sin((b - a) / 2) ** 2
    haversine += math.cos(a) * math.cos(b) * math.sin((math.radians(lon2) - math.radians(lon1)) / 2) ** 2
    return 2 * _EARTH_RADIUS[(unit or "KM")[:2].upper()] * math.asin(math.sqrt(min(haversine, 1)))


def nan_last(value: SqlValue) -> tuple[bool, SqlValue]:
    """Return a sort key with which NaN is larger than every number."""
    return value != value, value


def _extreme(choose: Callable[..., SqlValue]) -> Implementation:
    return lambda *values: choose(
        (value for value in values if value is not None), key=nan_last, default=None
    )


def _ieee(function: Implementation, on_error: Implementation = lambda *values: math.nan) -> Implementation:
    """Wrap a function so that it returns the IEEE 754 result `on_error` where Python raises an exception."""

    def call(*values: Any) -> Any:
        numbers = [float(value) for value in values]
        try:
            return function(*numbers)
        except ValueError, ArithmeticError:
            return on_error(*numbers)

    return call


def _undefined_log(*values: float) -> float:
    *base, value = values
    return -math.inf if value == 0 and all(number > 0 and number != 1 for number in base) else math.nan


def _undefined_power(base: float, exponent: float) -> float:
    if base < 0 and not exponent.is_integer():
        return math.nan
    return math.copysign(math.inf, base) if exponent % 2 == 1 else math.inf


UNARY: Final[Definitions] = {
    "ABS": (lambda x: x.copy_abs() if isinstance(x, Decimal) else abs(x), first_type),
    "CEIL": (_to_integral(math.ceil, ROUND_CEILING), _type_with_carry),
    "FLOOR": (_to_integral(math.floor, ROUND_FLOOR), _type_with_carry),
    "SIGN": (lambda x: (x > 0) - (x < 0), INTEGER), "EXP": (math.exp, DOUBLE), "LN": (math.log, DOUBLE),
    "SQRT": (math.sqrt, DOUBLE), "CBRT": (_cube_root, DOUBLE),
    "SIN": (math.sin, DOUBLE), "COS": (math.cos, DOUBLE), "TAN": (math.tan, DOUBLE), "ASIN": (math.asin, DOUBLE),
    "ACOS": (math.acos, DOUBLE), "ATAN": (math.atan, DOUBLE), "SINH": (math.sinh, DOUBLE),
    "COSH": (math.cosh, DOUBLE), "TANH": (math.tanh, DOUBLE), "COT": (lambda x: 1 / math.tan(x), DOUBLE),
    "DEGREES": (math.degrees, DOUBLE), "RADIANS": (math.radians, DOUBLE),
    "LOG10": (math.log10, DOUBLE), "LOG2": (math.log2, DOUBLE),
    "ISNAN": (math.isnan, BOOLEAN), "ISINF": (math.isinf, BOOLEAN),
}  # fmt: skip
FUNCTIONS: Final[Definitions] = {
    "ROUND": (_round, _round_type),
    "TRUNC": (lambda value, places=0: _rounded(value, places, ROUND_DOWN), first_type),
    "LOG": (_log, DOUBLE),
    "POWER": (lambda x, y: math.pow(float(x), y), DOUBLE),
    "ATAN2": (lambda y, x: math.atan2(y, x), DOUBLE),
    "PI": (lambda: math.pi, DOUBLE),
    "RANDOM": (lambda: SystemRandom().getrandbits(53) / 2**53, DOUBLE),
    "REMAINDER": (lambda x, y: OPERATORS["%"](x, y), common),
}
NULL_AWARE: Final[Definitions] = {
    "GREATEST": (_extreme(max), common),
    "LEAST": (_extreme(min), common),
    "GEO_DISTANCE": (_distance, DOUBLE),
}
KSQL_FORMS: Final[dict[str, Implementation]] = {
    **{name: _ieee(UNARY[name][0]) for name in ("SQRT", "ASIN", "ACOS", "SIN", "COS", "TAN")},
    **{name: _ieee(UNARY[name][0], lambda x: math.inf) for name in ("EXP", "COSH")},
    "SINH": _ieee(math.sinh, lambda x: math.copysign(math.inf, x)),
    "COT": _ieee(UNARY["COT"][0], lambda x: math.nan if x else math.copysign(math.inf, x)),
    "LN": _ieee(math.log, _undefined_log),
    "LOG": _ieee(_log, _undefined_log),
    "POWER": _ieee(math.pow, _undefined_power),
}
"""The functions that return NaN or an infinity in ksqlDB where they return NULL here."""
