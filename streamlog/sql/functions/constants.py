"""Validate the constant arguments of built-in functions, so that a mistake is an error instead of NULLs."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

from streamlog.sql.functions.binary import check_encoding
from streamlog.sql.functions.date_patterns import check_pattern
from streamlog.sql.functions.json_functions import parse_path
from streamlog.sql.functions.registry import PATTERN_FIRST, built_in_name
from streamlog.sql.functions.regular_expressions import compile_pattern
from streamlog.sql.functions.time_functions import TAKE_PATTERNS, TAKE_UNITS
from streamlog.sql.functions.timestamps import unit_of
from streamlog.values.zones import zone_of

type Checks = Mapping[str, Mapping[int, Callable[[str], object]]]
"""For each function, the check for the argument at each index. A check raises `ValueError`."""

_ALWAYS: Final[Checks] = {
    **{name: {0: partial(unit_of, units=units)} for name, units in TAKE_UNITS.items()},
    **{name: {0: compile_pattern} for name in PATTERN_FIRST},
    **{name: {1: compile_pattern} for name in ("REGEXP_MATCHES", "REGEXP_REPLACE", "REGEXP_SPLIT_TO_ARRAY")},
}
IN_NEW_STATEMENTS: Final[Checks] = {
    **{name: {1: check_pattern, 2: zone_of} for name in TAKE_PATTERNS},
    "CONVERT_TZ": {1: zone_of, 2: zone_of},
    "EXTRACTJSONFIELD": {1: parse_path},
    "ENCODE": {1: check_encoding, 2: check_encoding},
    "TO_BYTES": {1: check_encoding},
    "FROM_BYTES": {1: check_encoding},
}
"""Checks that earlier releases lacked. Stored queries are exempt, because they must still load."""


def check_constants(
    name: str, constant: Callable[[int], object], count: int, checks: Checks = _ALWAYS
) -> tuple[int, str] | None:
    """Validate the constant arguments of a function call.

    Args:
        name: The name of the function.
        constant: A function that returns the argument at an index, or None if it is not constant.
        count: The number of arguments.
        checks: The checks to apply.

    Returns:
        The index of the first invalid argument and an error message, or None if all are valid.
    """
    for index, check in checks.get(built_in_name(name) or "", {}).items():
        if index < count and isinstance(value := constant(index), str):
            try:
                check(value)
            except ValueError as error:
                return index, str(error)
    return None
