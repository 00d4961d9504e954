"""Check the values that a calculation gets from a column, which can differ from the type of that column.

An undeclared field, a cell of a CSV file and a record from another writer are selected as they were written. In a
calculation, a string that holds a number counts as that number, and any other value of the wrong type is rejected.
"""

import re
from datetime import time, timedelta
from decimal import Decimal
from typing import Any, Final

from streamlog.dates import date
from streamlog.errors import SqlError
from streamlog.sql.conversions import TRY_CAST, is_counted, is_strict, is_strict_without, reject
from streamlog.sql.functions.timestamps import Months
from streamlog.sql.functions.types import DOUBLE, SqlType
from streamlog.sql.provenance import locate
from streamlog.sql.semantics import SMALL_TIMES
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.streams.for_sql.rows import SECONDS

_NUMBER: Final = re.compile(r"\s*[-+]?(?:(\d{1,100})|(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d{1,4})?)\s*", re.ASCII)


def fitted(value: SqlValue, type: SqlType, user: str) -> SqlValue:
    """Return a value for a calculation with numbers, times or durations, depending on `type`.

    Args:
        value: The value as it was read.
        type: The type that the calculation expects.
        user: The column, operator or function, for the error message.

    Raises:
        SqlError: The value does not fit. Where such values count as NULL, the result is None instead.
    """
    if value is None or isinstance(value, (int, float, Decimal) if type.is_number else _classes(type)):
        return value
    # The import of a file has already parsed the cells that are numbers in its notation.
    is_text = isinstance(value, str) and type.is_number and not type.is_from_text
    if is_text and is_strict() and (match := _NUMBER.fullmatch(value)):
        return int(value) if match[1] else Decimal(value) if type.name == "DECIMAL" else float(value)
    article = "an" if type.name in ("ARRAY", "INTERVAL") else "a"
    reject_value(user, value, "is not a number" if type.is_number else f"is not {article} {type}")
    return None


def _classes(type: SqlType) -> tuple[Any, ...]:
    return (timedelta, Months) if type.name == "INTERVAL" else (date, time)


def reject_value(user: str, value: SqlValue, problem: str, advice: str = TRY_CAST) -> None:
    """Call `conversions.reject` for one value of the current block."""
    reject(user, 1, value, None if is_counted(user) else locate(value), problem, advice)


def is_in_seconds(value: SqlValue) -> bool:
    """Return whether a value is a number that is a recent time in seconds, and early 1970 in milliseconds."""
    return type(value) in (int, float, Decimal) and value == value and SECONDS.start <= value < SECONDS.stop


def seconds_error(value: SqlValue) -> SqlError:
    """Build the error for such a value. It is a mistake in the program, so no error policy skips it."""
    message = f"{value} is a time in seconds, but would be read as milliseconds, in early 1970"
    advice = (
        "Read it as a BIGINT, and write FROM_UNIXTIME(x * 1000), or CAST(x AS TIMESTAMP) if 1970 is meant"
    )
    return SqlError(f"{message}. {advice}", is_mistake=True)


def checked_milliseconds(value: SqlValue) -> SqlValue:
    """Return a value that is about to become a timestamp, or raise SqlError if it is in seconds."""
    if is_in_seconds(value) and is_strict():
        raise seconds_error(value)
    return value


def may_be_other_number(type: SqlType) -> bool:
    """Return whether a column can have inferred numbers, whose unit of time is unknown. Any DOUBLE may be one."""
    return type.name in ("ANY", "DOUBLE") or type.may_have_fractions or (type.is_from_text and type.is_number)


def checked_time(value: SqlValue, call: str, gives_null: bool) -> SqlValue:
    """Return the time argument of a call, or reject a number that would be a time in the first weeks of 1970."""
    is_small = type(value) in (int, float, Decimal) and value == value and abs(value) < SECONDS.stop
    if not is_small or not is_strict_without(SMALL_TIMES):
        return value
    if not gives_null:
        advice = (
            "For a spreadsheet's serial date, write FROM_DAYS(x - 25569). For seconds, write FROM_UNIXTIME(x * 1000), "
            "and for milliseconds, CAST(x AS TIMESTAMP)"
        )
        reject_value(call, value, "would be read as milliseconds, near the start of 1970", advice)
    return None


def number_for(value: SqlValue, function: str) -> SqlValue:
    """Return the argument of a numeric function as a number, if it is a string."""
    return fitted(value, DOUBLE, function) if isinstance(value, str) else value


def comparable_column(column: Column, type: SqlType) -> Column:
    """Return the values for an aggregate that orders them, such as MAX, if their type is a time or unknown."""
    kinds = set(map(_type_of, column))
    if type.name == "ANY":
        has_numbers = str in kinds and not kinds.isdisjoint((int, float, Decimal)) and is_strict()
        return [number_for(value, "a minimum or maximum") for value in column] if has_numbers else column
    if all(kind is _type_of(None) or issubclass(kind, _classes(type)) for kind in kinds):
        return column
    return [fitted(value, type, "a minimum or maximum") for value in column]


_type_of: Final = type
