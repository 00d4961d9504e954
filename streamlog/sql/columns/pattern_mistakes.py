"""Reject the date patterns that mean something else in Java than in other databases, such as 'YYYY-MM-DD'.

They give plausible but wrong dates, some of them only around New Year. Each rule needs two letters that contradict
each other, so a pattern that uses such a letter on purpose is accepted.
"""

import re
from typing import Final

from streamlog.sql import syntax
from streamlog.sql.functions.registry import built_in_name
from streamlog.sql.functions.time_functions import TAKE_PATTERNS
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import parts_of

_FUNCTION: Final = re.compile("FORMAT|PARSE_|TOSTRING|STRINGTO", re.IGNORECASE)


def mentions_patterns(text: str) -> bool:
    """Return whether SQL text may call a function that takes a date pattern."""
    return _FUNCTION.search(text) is not None


def check_patterns(text: str, statement: syntax.Node) -> None:
    """Raise SqlError if a statement has such a pattern as a literal."""
    for call in parts_of(statement):
        if isinstance(call, syntax.Call) and (name := built_in_name(call.name)) in TAKE_PATTERNS:
            match call.arguments:
                case [_, syntax.Literal(value=str(pattern)) as literal, *_]:
                    if mistake := _mistake(pattern, is_parsed=name.startswith(("PARSE_", "STRINGTO"))):
                        raise error_at(text, literal.at, literal.width, f"in a date pattern, {mistake}")


def _mistake(pattern: str, *, is_parsed: bool) -> str | None:
    unquoted = re.sub(r"'[^']*'", " ", pattern)
    letters = set(unquoted)
    if "Y" in letters and "w" not in letters and not is_parsed:  # Parsing takes it for the year.
        return "Y is the year of the week, which differs around New Year; write yyyy for the year"
    if "D" in letters and "M" in letters and "d" not in letters:
        return "D is the day of the year; write dd for the day of the month"
    if "m" in letters and letters & set("yuY") and not letters & set("MLDw"):
        return "m is the minute; write MM for the month"
    if re.search("[Hh]:M", unquoted):
        return "M is the month; write mm for the minute"
    return None
