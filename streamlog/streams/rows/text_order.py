"""Warn when numbers that are stored as strings are ordered as text."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from streamlog import pitfalls

SAMPLE_VALUES: Final = 32
_is_number: Final = re.compile(r"-?\d+(\.\d+)?").fullmatch


def check_text_order(subject: object, *columns: Sequence[object]) -> None:
    """Warn if the first values of the columns are all strings of numbers, and their order as text is wrong."""
    strings: list[str] = []
    for column in columns:
        for value in column[:SAMPLE_VALUES]:
            if type(value) is str and _is_number(value):
                strings.append(value)
            elif value is not None:
                return
    for lower, higher in pairwise(sorted(strings)):
        if float(lower) > float(higher):
            message = f"it orders numbers that are stored as strings, so {higher!r} is greater than {lower!r}"
            pitfalls.warn("numbers-ordered-as-text", str(subject), message, count=0)
            return
