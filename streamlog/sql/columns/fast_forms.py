"""Faster equivalents of function calls in which all arguments but one are literals.

    HOUR(time)        t.hour if type(t := time) is datetime else hour(t)

A fast form is used only for values of one exact Python type, and must give the same result as the function.
All other values, including NULL, go to the function itself.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from streamlog.dates import datetime
from streamlog.sql.functions.regular_expressions import extractor
from streamlog.sql.functions.signatures import Implementation
from streamlog.sql.functions.time_functions import timestamp_formatter
from streamlog.sql.functions.timestamps import of_ms
from streamlog.sql.functions.types import SqlType
from streamlog.sql.typedefs import SqlValue
from streamlog.streams.for_sql.rows import LAST_MS

_INDEX_MAX: Final = 100


class FastForm(NamedTuple):
    """Python source in which `{0}` is the variable argument, and `{1}` and so on are `values`."""

    kind: type
    template: str
    values: Sequence[SqlValue] = ()


class Variable(NamedTuple):
    """The argument that is not a literal."""

    type: SqlType
    call: Implementation
    """The function, with the other arguments filled in."""


def fast_form(name: str, arguments: Sequence[Any]) -> FastForm | None:
    """Return the fast form of a built-in function, if it has one for these literals and their one `Variable`."""
    if name in _UNARY:
        return _UNARY[name]
    return _BUILDERS[name](arguments) if name in _BUILDERS else None


def _remainder(arguments: Sequence[Any]) -> FastForm | None:
    match arguments:
        case [Variable(), int(divisor)] if divisor:
            return FastForm(int, "({0} % {1} if {0} >= 0 else -(-{0} % {1}))", [abs(divisor)])
    return None


def _quotient(arguments: Sequence[Any]) -> FastForm | None:
    match arguments:
        case [Variable(), int(divisor)] if divisor > 0:
            return FastForm(int, "({0} // {1} if {0} >= 0 else -(-{0} // {1}))", [divisor])
    return None


def _formatted(arguments: Sequence[Any]) -> FastForm | None:
    match arguments:
        case [Variable(type, call), *literals] if all(isinstance(literal, str) for literal in literals):
            kind = int if type.name == "BIGINT" else datetime
            return FastForm(kind, "{1}({0})", [timestamp_formatter(call, kind, *literals)])
    return None


def _timestamp(arguments: Sequence[Any]) -> FastForm:
    return FastForm(int, "({1} if 0 <= {0} <= {2} else {3})({0})", [of_ms, LAST_MS, arguments[0].call])


def _extracted(arguments: Sequence[Any]) -> FastForm | None:
    match arguments:
        case [str(pattern), Variable(), *group] if all(type(literal) is int for literal in group):
            if (results := extractor(pattern, *group)) is not None:
                return FastForm(str, "{1}[{0}]", [results])
    return None


def _part(arguments: Sequence[Any], first: int, missing: str | None) -> FastForm | None:
    """Return SPLIT_PART or SPLIT_INDEX, whose first part has the number `first`."""
    match arguments:
        case [Variable(), str(delimiter), int(number)] if delimiter and first <= number < _INDEX_MAX:
            template = "({0}_[{2}] if {0} and len({0}_ := {0}.split({1}, {3})) > {2} else {4})"
            return FastForm(str, template, [delimiter, number - first, number - first + 1, missing])
    return None


def _searched(template: str, arguments: Sequence[Any]) -> FastForm | None:
    match arguments:
        case [Variable(), str(part)]:
            return FastForm(str, template, [part])
    return None


def _substring(arguments: Sequence[Any]) -> FastForm | None:
    match arguments:
        case [Variable(), int(start), int(length)] if start > 0 and length >= 0:
            return FastForm(str, "{0}[{1}:{2}]", [start - 1, start - 1 + length])
    return None


_UNARY: Final = {
    **{
        name: FastForm(datetime, f"{{0}}.{name.lower()}")
        for name in ("YEAR", "MONTH", "DAY", "HOUR", "MINUTE", "SECOND")
    },
    "LCASE": FastForm(str, "{0}.lower()"),
    "UCASE": FastForm(str, "{0}.upper()"),
    "TRIM": FastForm(str, "{0}.strip()"),
    "LEN": FastForm(str, "len({0})"),
}
_BUILDERS: Final[Mapping[str, Callable[[Sequence[Any]], FastForm | None]]] = {
    "%": _remainder,
    "/": _quotient,
    "REMAINDER": _remainder,
    "FORMAT_TIMESTAMP": _formatted,
    "TIMESTAMPTOSTRING": _formatted,
    "FROM_UNIXTIME": _timestamp,
    "REGEXP_EXTRACT": _extracted,
    "SPLIT_INDEX": partial(_part, first=0, missing=None),
    "SPLIT_PART": partial(_part, first=1, missing=""),
    "CONTAINS": partial(_searched, "({1} in {0})"),
    "STARTS_WITH": partial(_searched, "{0}.startswith({1})"),
    "ENDS_WITH": partial(_searched, "{0}.endswith({1})"),
    "SUBSTRING": _substring,
}
