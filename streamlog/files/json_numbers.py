"""Decode JSON so that writing it again changes no number."""

import re
from decimal import Decimal
from typing import Final

import msgspec

from streamlog.values.numbers import FLOAT_DIGITS, parse_fraction

_DIGITS_TO_ZERO: Final = bytes.maketrans(b"123456789.E", b"0000000000e")
_STRING_OR_NON_FINITE: Final = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*"?|(NaN|-?Infinity)')


def quote_non_finite(content: bytes, prefix: bytes = b"") -> bytes:
    """Turn the bare NaN and Infinity that Python's `json` writes into strings, which begin with `prefix`."""
    if b"NaN" not in content and b"Infinity" not in content:
        return content
    return _STRING_OR_NON_FINITE.sub(
        lambda found: b'"%b%b"' % (prefix, found[1]) if found[1] else found[0], content
    )


def may_be_inexact(content: bytes) -> bool:
    """Return whether JSON may contain a number that `float` would round. This is much faster than parsing."""
    digits = content.translate(_DIGITS_TO_ZERO)
    return b"0" * (FLOAT_DIGITS + 1) in digits or (b"-" in digits and b"e-000" in digits)


def _fraction(literal: str) -> float | Decimal:
    """Like `parse_fraction`, but do not take a decimal of 17 digits for the long form of a float."""
    number = parse_fraction(literal)
    return (
        number
        if len(literal) <= FLOAT_DIGITS or Decimal(str(number)) == Decimal(literal)
        else Decimal(literal)
    )


LOSSLESS: Final = msgspec.json.Decoder(float_hook=_fraction)
"""A decoder whose fractions are floats if those are written back as the same number, and otherwise decimals."""
