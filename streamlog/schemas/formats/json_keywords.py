r"""Adapt the keywords that `jsonschema` would evaluate with Python's rules instead of JSON Schema's.

The schema is rewritten because `jsonschema` abandons a customized validator at each `$schema` that it meets.

Not implemented: Unicode properties other than the short names of general categories, such as `\p{Script=Greek}`.
"""

import re
import sys
from decimal import Decimal
from fractions import Fraction
from functools import cache
from itertools import groupby
from typing import Any, Final
from unicodedata import category

OF_NAMED_SCHEMAS: Final = (
    *("properties", "patternProperties", "dependentSchemas", "dependencies", "definitions", "$defs"),
)
_OF_VALUES: Final = ("const", "enum", "default", "examples")
_ESCAPE: Final = re.compile(
    r"\\([pP])\{(L[ultmo]?|M[nce]?|N[dlo]?|P[cdseifo]?|S[mcko]?|Z[slp]?|C[cfson]?)\}|\\."
)
_ESCAPE_OR_SET: Final = re.compile(rf"{_ESCAPE.pattern}|\[(?:\\.|[^\]\\])*\]?")


class _Divisor(Decimal):
    """A `multipleOf` that divides numbers as they are written. As floats, 19.99 is no multiple of 0.01."""

    def __rmod__(self, number: Any) -> Any:
        return Fraction(str(number)) % Fraction(self)


class _Pattern(str):
    """A translated pattern, which error messages show as it was written."""

    written: str

    def __repr__(self) -> str:
        return repr(self.written)


def for_validation(node: Any) -> Any:
    """Return a copy of a schema with exact divisors, and with patterns that `re` understands."""
    if isinstance(node, list):
        return list(map(for_validation, node))
    if not isinstance(node, dict):
        return node
    copy = dict(node)
    for keyword, value in node.items():
        if keyword == "multipleOf" and type(value) is float:
            copy[keyword] = _Divisor(str(value))
        elif keyword == "pattern" and isinstance(value, str):
            copy[keyword] = python_pattern(value)
        elif keyword in OF_NAMED_SCHEMAS and isinstance(value, dict):
            names = map(python_pattern, value) if keyword == "patternProperties" else value
            copy[keyword] = dict(zip(names, map(for_validation, value.values()), strict=True))
        elif keyword not in _OF_VALUES:
            copy[keyword] = for_validation(value)
    return copy


def python_pattern(written: str) -> str:
    r"""Replace Unicode categories, such as `\p{L}`, with their ranges of characters."""

    def in_set(match: re.Match[str]) -> str:
        return _ranges(match[2], match[1] == "p") if match[1] else match[0]

    def translated(match: re.Match[str]) -> str:
        return f"[{in_set(match)}]" if match[1] else _ESCAPE.sub(in_set, match[0])

    pattern = _Pattern(_ESCAPE_OR_SET.sub(translated, written))
    pattern.written = written
    return written if pattern == written else pattern


@cache
def _ranges(name: str, is_included: bool) -> str:
    ranges, start = [], 0
    for is_member, run in groupby(category(chr(code)).startswith(name) for code in range(sys.maxunicode + 1)):
        end = start + len(list(run))
        if is_member == is_included:
            ranges.append(f"{re.escape(chr(start))}-{re.escape(chr(end - 1))}")
        start = end
    return "".join(ranges)
