"""The registry of SQL scalar functions, which follow the names and semantics of ksqlDB.

A function returns None if any argument is None, unless it is registered with `sees_null`. One of the
`CONVERTING` functions rejects input that it cannot read, such as a malformed date. For the others, invalid input has
no result, as in SQRT(-1), so it gives None and is counted in the result's warnings. Where a result deliberately
differs from ksqlDB's, the prefix `ksql.` selects ksqlDB's form. Use `register` to add a function.
"""

from annotationlib import Format
from collections.abc import Iterable, Sequence
from inspect import signature
from typing import Any, Final

import msgspec

from streamlog.errors import SqlError
from streamlog.errors.wording import closest
from streamlog.sql.conversions import TRY_CALL, is_strict, is_strict_without, reject, report_nulls
from streamlog.sql.functions import (
    arrays,
    binary,
    comparable_forms,
    conditionals,
    json_functions,
    numeric,
    regular_expressions,
    strings,
    time_functions,
    urls,
)
from streamlog.sql.functions.signatures import Definitions, Implementation, TypeRule
from streamlog.sql.functions.types import BIGINT, BYTES, UNKNOWN, SqlType
from streamlog.sql.provenance import locate
lazy from streamlog.sql.functions.other_dialects import EQUIVALENTS
lazy from streamlog.sql.semantics import INVALID_JSON


class ScalarFunction(msgspec.Struct, frozen=True):
    """A registered scalar function."""

    name: str
    call: Implementation
    """The implementation, wrapped to apply SQL's NULL semantics."""
    returns: SqlType | TypeRule
    least: int
    most: int | None
    about: str
    is_user_defined: bool = False

    def type(self, arguments: Sequence[SqlType]) -> SqlType:
        return self.returns if isinstance(self.returns, SqlType) else self.returns(arguments)


class ResolvedFunction(msgspec.Struct, frozen=True):
    """A function resolved for specific argument types."""

    call: Implementation
    type: SqlType
    is_always: bool
    """Whether the result type is independent of the argument types."""


FUNCTIONS: Final[dict[str, ScalarFunction]] = {}
SYNONYMS: Final = {
    "UPPER": "UCASE", "LOWER": "LCASE", "LENGTH": "LEN", "CHAR_LENGTH": "LEN", "SUBSTR": "SUBSTRING", "CHAR": "CHR",
    "STRPOS": "INSTR", "REGEXP_LIKE": "REGEXP_MATCHES", "STRING_SPLIT": "SPLIT",
    "JSON_EXTRACT": "EXTRACTJSONFIELD", "JSON_EXTRACT_STRING": "EXTRACTJSONFIELD",
    "CEILING": "CEIL", "POW": "POWER", "TRUNCATE": "TRUNC", "MOD": "REMAINDER", "NVL": "IFNULL", "IIF": "IF",
    "DATE_PART": "EXTRACT", "DATEDIFF": "DATE_DIFF", "DATETRUNC": "DATE_TRUNC",
    "DAYOFMONTH": "DAY", "WEEKOFYEAR": "WEEK", "CURRENT_TIMESTAMP": "NOW", "PROCTIME": "NOW",
    "DATE_FORMAT": "FORMAT_TIMESTAMP",
}  # fmt: skip
"""Function names from other SQL dialects, mapped to their registered names."""
PATTERN_FIRST: Final = ("REGEXP_EXTRACT", "REGEXP_EXTRACT_ALL")
"""Functions that take the pattern first in ksqlDB but the string first in other databases.

Both orders are accepted. The constant argument is taken to be the pattern.
"""
KSQL_FORMS: Final = {
    f"KSQL.{name}": function
    for module in (numeric, strings, binary, json_functions, urls)
    for name, function in module.KSQL_FORMS.items()
}
"""The implementations that return ksqlDB's result where the unprefixed function returns another."""

CONVERTING: Final = frozenset({*time_functions.FUNCTIONS, *binary.FUNCTIONS, "EXTRACTJSONFIELD"})
"""The functions that read a time, an encoding or JSON. A NULL from them would hide a value, as one from CAST would."""
PARSING_FUNCTIONS: Final = frozenset(
    {"PARSE_TIMESTAMP", "PARSE_DATE", "PARSE_TIME", "STRPTIME", "STRINGTOTIMESTAMP", "STRINGTODATE", "DATE"}
)
"""Those that only convert their first argument. The compiler reports their failures, as it does for a CAST."""
_INVALID_INPUT: Final = (
    *(
        ValueError,
        TypeError,
        LookupError,
        ArithmeticError,
        AttributeError,
        RecursionError,
        msgspec.MsgspecError,
    ),
)


def register(
    name: str,
    function: Implementation,
    returns: SqlType | TypeRule = UNKNOWN,
    about: str = "",
    *,
    sees_null: bool = False,
    takes: tuple[int, int | None] | None = None,
    is_user_defined: bool = False,
) -> None:
    """Register a scalar function.

    Args:
        name: The case-insensitive SQL name.
        function: The implementation.
        returns: The result type, or a function that derives it from the argument types.
        about: A description of the function.
        sees_null: Call the function even if an argument is NULL.
        takes: The minimum and maximum number of arguments. By default they are read from the signature, which
            some Python built-ins lack.
        is_user_defined: Let exceptions propagate. A built-in function reports invalid input instead.
    """
    call = _wrapped(name.upper(), function, sees_null, hides_errors=not is_user_defined)
    least, most = takes or _arity(function)
    FUNCTIONS[name.upper()] = ScalarFunction(name.upper(), call, returns, least, most, about, is_user_defined)


def _wrapped(
    name: str, function: Implementation, sees_null: bool, hides_errors: bool = True
) -> Implementation:
    def call(*values: Any) -> Any:
        if not sees_null:
            for value in values:  # Unlike `None in values`, this calls no comparison methods.
                if value is None:
                    return None
        try:
            return function(*values)
        except _INVALID_INPUT as error:
            if not hides_errors or isinstance(error, SqlError):  # An exceeded limit is never hidden.
                raise
            if name not in PARSING_FUNCTIONS:
                _report_invalid(name, values)
            return None

    return call


def _report_invalid(name: str, values: Sequence[Any]) -> None:
    """Reject or count the arguments on which a built-in function has failed."""
    shown = values[0] if len(values) == 1 else values
    if name in CONVERTING and (
        is_strict_without(INVALID_JSON) if name == "EXTRACTJSONFIELD" else is_strict()
    ):
        operands = values[1:] if name in time_functions.TAKE_UNITS else values
        encoded = (value for value in operands if isinstance(value, (str, bytes)))
        reject(f"{name}(...)", 1, shown, locate(next(encoded, operands[-1])), "cannot be converted", TRY_CALL)
    report_nulls(f"{name}(...)", 1, shown)


def _arity(function: Implementation) -> tuple[int, int | None]:
    parameters = list(signature(function, annotation_format=Format.FORWARDREF).parameters.values())
    plain = [
        parameter
        for parameter in parameters
        if parameter.kind in (parameter.POSITIONAL_ONLY, parameter.POSITIONAL_OR_KEYWORD)
    ]
    is_variadic = any(parameter.kind is parameter.VAR_POSITIONAL for parameter in parameters)
    return sum(parameter.default is parameter.empty for parameter in plain), None if is_variadic else len(
        plain
    )


def _register_all(*tables: Definitions, **options: Any) -> None:
    for table in tables:
        for name, (function, returns) in table.items():
            register(name, function, returns, **options)


_register_all(numeric.UNARY, strings.UNARY, takes=(1, 1))
_register_all(
    *(module.FUNCTIONS for module in (numeric, strings, regular_expressions, binary, arrays)),
    *(module.FUNCTIONS for module in (json_functions, urls, time_functions)),
)
_register_all(
    *(module.NULL_AWARE for module in (numeric, strings, arrays, conditionals, json_functions)),
    sees_null=True,
)
_BUILT_IN: Final = dict(FUNCTIONS)
_ROUND_TO_DOUBLE: Final = _wrapped("ROUND", numeric.round_to_double, False)
_UNLISTED: Final = {
    **{
        name: msgspec.structs.replace(
            FUNCTIONS[name.partition(".")[2]], call=_wrapped(name, function, name == "KSQL.TO_JSON_STRING")
        )
        for name, function in KSQL_FORMS.items()
    },
    **{
        name: ScalarFunction(name, function, returns, 1, None, "")
        for name, (function, returns) in {**arrays.INTERNAL, **comparable_forms.INTERNAL}.items()
    },
}


def _lookup(name: str) -> ScalarFunction | None:
    name = name.upper()
    return FUNCTIONS.get(name) or FUNCTIONS.get(SYNONYMS.get(name, "")) or _UNLISTED.get(name)


def is_function(name: str) -> bool:
    return _lookup(name) is not None


def built_in_name(name: str) -> str | None:
    """Return the registered name of a built-in function, or None if `name` is unknown or user-defined."""
    function = _lookup(name)
    is_built_in = function is not None and (function is _BUILT_IN.get(function.name) or name in _UNLISTED)
    return function.name if function is not None and is_built_in else None


def unknown_function(name: str, others: Iterable[str] = ()) -> str:
    """Return the error message for an unknown function. `others` are additional names to suggest."""
    if name in EQUIVALENTS:
        return f"there is no function {name}; write {EQUIVALENTS[name]}"
    near = closest(name.upper(), [*FUNCTIONS, *SYNONYMS, *others])
    return f"there is no function {name}" + (
        f"; did you mean {near}?" if near else "; SHOW FUNCTIONS lists them"
    )


def wrong_argument_count(name: str, least: int, most: int | None, count: int) -> str | None:
    """Return an error message if `count` is not between `least` and `most`, or else None."""
    if least <= count and (most is None or count <= most):
        return None
    expected = f"at least {least}" if most is None else f"{least}" if most == least else f"{least} to {most}"
    return f"{name} takes {expected} argument{'' if (most or least) == 1 else 's'}, not {count}"


def find_function(name: str, arguments: Sequence[SqlType]) -> ResolvedFunction | str:
    """Resolve a function for the given argument types, or return an error message if the call is invalid."""
    function = _lookup(name)
    if function is None:
        return unknown_function(name)
    if message := wrong_argument_count(name, function.least, function.most, len(arguments)):
        return message
    call = function.call
    if function is _BUILT_IN.get(function.name) and function.name == "ROUND":
        is_integer = (
            arguments[0].name == "INTEGER"
            or msgspec.structs.replace(arguments[0], keeps_fractions=False) == BIGINT
        )
        is_double = len(arguments) == 2 and not is_integer
        call = numeric.with_near_halves(_ROUND_TO_DOUBLE if is_double else call)
    if BYTES in arguments and (overload := _bytes_overload(function, arguments)):
        return overload
    return ResolvedFunction(call, function.type(arguments), isinstance(function.returns, SqlType))


def _bytes_overload(function: ScalarFunction, arguments: Sequence[SqlType]) -> ResolvedFunction | None:
    """Return the form of a string function that returns BYTES, if the arguments select it."""
    name = function.name
    if function is not _BUILT_IN.get(name):
        return None
    if name in strings.BYTES_RESULTS and arguments[0] == BYTES:
        return ResolvedFunction(function.call, strings.BYTES_RESULTS[name], True)
    if (
        name in strings.BYTES_CONCATENATIONS
        and arguments.count(BYTES) > 1
        and {*arguments} <= {BYTES, UNKNOWN}
    ):
        return ResolvedFunction(_wrapped(name, strings.BYTES_CONCATENATIONS[name], True), BYTES, True)
    return None
