"""Exact arithmetic on decimals, and the comparison of numbers of different types."""

from collections.abc import Iterable, Iterator
from decimal import ROUND_HALF_UP, Context, Decimal
from math import inf, isfinite
from typing import Any, Final

import msgspec

PRECISION_MAX: Final = 1_000
"""The largest precision of a decimal."""
EXACT: Final = Context(prec=PRECISION_MAX, rounding=ROUND_HALF_UP)
"""The context for decimal arithmetic. Python's default context rounds to 28 digits."""
_UNSCALED_LIMIT: Final = 10**PRECISION_MAX
FLOAT_DIGITS: Final = 15
"""The number of significant digits that a float always preserves."""
NON_FINITE: Final = ("NaN", "Infinity", "-Infinity")
"""The strings that stand for these numbers in JSON."""

DECODER: Final = msgspec.json.Decoder(float_hook=Decimal)
"""A JSON decoder that preserves the full precision of numbers."""
ENCODER: Final = msgspec.json.Encoder(decimal_format="number")


def is_exact(number: Decimal | int) -> bool:
    """Return whether the number survives a round trip through `float`, in its shortest or 17-digit form."""
    literal = str(Decimal(number))
    if len(literal) <= FLOAT_DIGITS and "E" not in literal:
        return True
    rounded = float(literal)
    if ENCODER.encode(rounded) == literal.encode():  # much faster than `repr`
        return True
    return Decimal(repr(rounded)) == number or Decimal(f"{rounded:.17g}") == number


def is_binary_error(number: Decimal, rounded: Decimal) -> bool:
    """Return whether rounding has removed only the error of a float, as from 0.30000000000000004 to 0.30."""
    return is_exact(number) and rounded == Decimal(f"{number:.{FLOAT_DIGITS}g}")


def digits_of(numbers: Iterable[Decimal]) -> tuple[int, int]:
    """Return the digits that a decimal type needs before and after the point to hold all finite `numbers`."""
    sizes = [
        (number.adjusted() + 1, -int(number.as_tuple().exponent)) for number in numbers if number.is_finite()
    ]
    before, after = map(max, zip((0, 0), *sizes, strict=True))
    return before, after


def decimal_from_bytes(unscaled: bytes, scale: int) -> Decimal:
    """Decode a decimal from its digits, a big-endian signed integer. Raise ValueError if it is too large."""
    number = int.from_bytes(unscaled, "big", signed=True)
    if not -_UNSCALED_LIMIT < number < _UNSCALED_LIMIT or abs(scale) > PRECISION_MAX:
        raise ValueError(f"a decimal has more than {PRECISION_MAX:,} digits, or a larger scale")
    return Decimal(number).scaleb(-scale, EXACT)


def parse_fraction(literal: str) -> float | Decimal:
    """Parse a JSON fraction as a float, unless that would lose digits."""
    number = float(literal)
    if len(literal) <= FLOAT_DIGITS and 1e-300 < abs(number) < 1e300:
        return number
    return (
        number
        if ENCODER.encode(number) == literal.encode() or is_exact(Decimal(literal))
        else Decimal(literal)
    )


def with_finite_numbers(value: Any) -> Any:
    """Replace NaN and the infinities in a value with strings, because JSON would turn them into null."""
    if isinstance(value, float):
        return value if isfinite(value) else str(Decimal(value))
    if isinstance(value, dict):
        return {name: with_finite_numbers(item) for name, item in value.items()}
    return list(map(with_finite_numbers, value)) if isinstance(value, (list, tuple)) else value


def trimmed(value: Any, whole_max: float = inf) -> Any:
    """Give equal numbers one spelling, at any depth: 5.0 becomes 5, and decimals lose their trailing zeros.

    Floats with a magnitude of `whole_max` or more remain floats.
    """
    if isinstance(value, Decimal):
        return _without_zeros(value)
    if isinstance(value, float):
        return int(value) if value.is_integer() and abs(value) < whole_max else value
    if isinstance(value, dict):
        return {name: trimmed(item, whole_max) for name, item in value.items()}
    return [trimmed(item, whole_max) for item in value] if isinstance(value, list) else value


def _without_zeros(number: Decimal) -> Decimal:
    if not number.is_finite() or abs(number.adjusted()) >= PRECISION_MAX:
        return number
    text = f"{number:f}" if number else "0"
    return Decimal(text.rstrip("0").rstrip(".") if "." in text else text)


def paired_scalars(given: Any, converted: Any) -> Iterator[tuple[Any, Any]]:
    """Yield each scalar within the result of a conversion, after the value that it came from."""
    if isinstance(given, list) and isinstance(converted, list):
        for old, new in zip(given, converted, strict=False):
            yield from paired_scalars(old, new)
    elif isinstance(given, dict) and isinstance(converted, dict):
        by_name = {str(name).upper(): item for name, item in given.items()}
        for name, new in converted.items():
            yield from paired_scalars(given.get(name, by_name.get(str(name).upper())), new)
    else:
        yield given, converted


def is_altered(given: Any, converted: Any) -> bool:
    """Return whether a conversion has changed a number, at any depth. Becoming None is not a change."""
    if isinstance(given, list) and isinstance(converted, list):
        return any(map(is_altered, given, converted))
    if isinstance(given, dict) and isinstance(converted, dict):
        return any(is_altered(given.get(name), item) for name, item in converted.items())
    kinds = {type(given), type(converted)}
    if not kinds <= {int, float, Decimal} or given == converted or given != given:
        return False
    if kinds == {float, Decimal}:
        return Decimal(str(given)) != Decimal(str(converted))
    return True
