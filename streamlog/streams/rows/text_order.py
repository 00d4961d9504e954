"""Warn when numbers, durations or dates that are stored as strings are ordered as text."""

from __future__ import annotations

import re
from collections.abc import Sequence
from datetime import timedelta
from itertools import pairwise
from typing import Final

import msgspec

from streamlog import pitfalls
from streamlog.values.times import parse_timestamp

SAMPLE_VALUES: Final = 32
DURATION_REMEDY: Final = (
    "Order them by `msgspec.convert(text, timedelta).total_seconds()`. "
    "In SQL, call that in a user-defined function."
)
_DATE_ORDERS: Final = ("dmy", "mdy")
is_number_text: Final = re.compile(r"-?\d+(\.\d+)?").fullmatch
is_duration_text: Final = re.compile(
    r"-?P(?=.)(\d{1,8}D)?(T(?=.)(\d{1,8}H)?(\d{1,8}M)?(\d{1,8}(\.\d+)?S)?)?", re.ASCII
).fullmatch
_may_be_date: Final = re.compile(
    r"\d\d?([-/]\d|\. ?\d\d?\. ?\d{4})|\d{4}[/.]"
    r"|(\d\d?[-/ ])?(jan|feb|ma[ry]|apr|ju[nl]|aug|sep|oct|nov|dec|mon|tue|wed|thu|fri|sat|sun)[a-z]*[-/., ]+\d",
    re.IGNORECASE,
).match
"""A fast test that rejects ISO 8601, version numbers and most other text."""


def is_non_iso_date(value: str) -> bool:
    """Return whether a string is a date or timestamp in a form such as 01/25/2026 or 25 Jan 2026."""
    return bool(_may_be_date(value)) and any(parse_timestamp(value, order) for order in _DATE_ORDERS)


def check_text_order(subject: object, *columns: Sequence[object]) -> None:
    """Warn if the columns start with strings of numbers, durations or dates, and their order as text is wrong."""
    strings: list[str] = []
    for column in columns:
        for value in column[:SAMPLE_VALUES]:
            if type(value) is str and is_number_text(value):
                strings.append(value)
            elif value is not None:
                if type(value) is str and _may_be_date(value):
                    _check_dates(subject, columns)
                elif type(value) is str and is_duration_text(value):
                    _check_durations(subject, columns)
                return
    for lower, higher in pairwise(sorted(strings)):
        if float(lower) > float(higher):
            message = f"it orders numbers that are stored as strings, so {higher!r} is greater than {lower!r}"
            pitfalls.warn("numbers-ordered-as-text", str(subject), message, count=0)
            return


def _check_durations(subject: object, columns: Sequence[Sequence[object]]) -> None:
    """Warn if ISO 8601 durations, as JSON stores a `timedelta`, are out of order as text."""
    sample = {value for column in columns for value in column[:SAMPLE_VALUES] if type(value) is str}
    for lower, higher in pairwise(sorted(filter(is_duration_text, sample))):
        if msgspec.convert(lower, timedelta) > msgspec.convert(higher, timedelta):
            message = (
                f"it orders durations that are stored as strings, so {higher!r} is greater than {lower!r}"
            )
            pitfalls.warn("numbers-ordered-as-text", str(subject), message, count=0, remedy=DURATION_REMEDY)
            return


def _check_dates(subject: object, columns: Sequence[Sequence[object]]) -> None:
    """Warn if dates are out of order as text, whichever of day and month comes first.

    Neighboring records usually have the same date, so the sample is spread over each column.
    """
    sample = [
        value for column in columns for value in (*column[:: len(column) // SAMPLE_VALUES + 1], *column[-1:])
    ]
    strings = sorted({value for value in sample if type(value) is str and is_non_iso_date(value)})
    example = None
    for order in _DATE_ORDERS:
        times = [time.replace(tzinfo=None) for text in strings if (time := parse_timestamp(text, order))]
        if len(times) == len(strings):
            position = next((at for at, (time, other) in enumerate(pairwise(times)) if time > other), None)
            if position is None:
                return
            example = f"{strings[position + 1]!r} is greater than {strings[position]!r}"
    if example is not None:
        message = f"it orders dates that are stored as strings, so {example}"
        pitfalls.warn("dates-compared-as-text", str(subject), message, count=0)
