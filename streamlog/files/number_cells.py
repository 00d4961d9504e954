"""Parse numbers as people and spreadsheets write them in CSV cells.

    1,234.50   1.234,50   1 234,50   1'234.50   12,34,567     digit groups
    -5   (5)   5-                                             negative numbers
    $5   5 €   EUR 5   5%                                     units; 5% is 0.05
    $-   - €                                                  zero in a spreadsheet's accounting format

A cell with a leading zero (007) or the form of an international phone number is an identifier, not a number.
"""

import re
from decimal import Decimal
from typing import Final, NamedTuple

_SPACES: Final = " \u00a0\u202f\u2009"
_MINUS: Final = "-\u2212\u2013"
_CURRENCY: Final = (
    r"(?:(?:US|[ACR])?\$|[€£¥₹₩₽₺₪]|USD|EUR|GBP|CHF|JPY|CNY|INR|CAD|AUD|SEK|NOK|DKK|PLN|kr\.?|zł|Kč)"
)
_IDENTIFIER: Final = re.compile(r"[+-]?0[0-9]|\+[0-9 ]{8,}\Z")
_ACCOUNTING_ZERO: Final = re.compile(rf"({_CURRENCY})[{_SPACES}]*-|-[{_SPACES}]*({_CURRENCY})")


def _pattern(decimal: str, group: str) -> re.Pattern[str]:
    indian = "[1-9][0-9]?(?:,[0-9]{2})+,[0-9]{3}|" if group == "," else ""
    return re.compile(
        rf"(?P<open>\()?(?P<sign>[{_MINUS}+])?(?:(?P<prefix>{_CURRENCY})[{_SPACES}]*(?P<inner>[{_MINUS}(])?)?"
        rf"(?P<digits>[1-9][0-9]{{0,2}}(?P<group>[{group}{_SPACES}'\u2019])(?:[0-9]{{3}}(?P=group))*[0-9]{{3}}"
        rf"|{indian}[0-9]*)"
        rf"(?:[{decimal}](?P<fraction>[0-9]+))?(?P<exponent>[eE][+-]?[0-9]{{1,3}})?"
        rf"(?:[{_SPACES}]?(?P<suffix>%|{_CURRENCY}))?(?P<close>[-)])?"
    )


_PATTERNS: Final = {".": _pattern(".", ","), ",": _pattern(",", ".")}


class Number(NamedTuple):
    """A parsed number."""

    literal: str
    """The number in Python's syntax."""
    unit: str
    """The currency, a percent sign, or an empty string."""


def is_identifier(cell: str) -> bool:
    """Return whether a cell has digits that converting it to a number would lose or misrepresent."""
    return _IDENTIFIER.match(cell) is not None


def parse_number(cell: str, decimal: str) -> Number | None:
    """Parse a cell with the decimal mark `decimal`. Return None if it is not a number."""
    if "-" in cell and (zero := _ACCOUNTING_ZERO.fullmatch(cell.strip())):
        return Number("0", zero[1] or zero[2])
    found = _PATTERNS[decimal].fullmatch(cell.strip())
    if found is None:
        return None
    opening, sign, prefix, inner, digits, group, fraction, exponent, suffix, close = found.groups("")
    signs = opening + sign + inner + close
    if not (digits or fraction) or (prefix and suffix) or (len(signs) > 1 and signs != "()"):
        return None
    if signs in ("(", ")"):
        return None
    literal = digits.replace(group or ",", "") or "0"
    if signs not in ("", "+"):
        literal = f"-{literal}"
    literal += f".{fraction}{exponent}" if fraction else exponent
    if suffix == "%":
        literal = f"{Decimal(literal).scaleb(-2):f}"
    return Number(literal, prefix or suffix)
