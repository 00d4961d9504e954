"""Recognize forms of other SQL dialects that are not supported, and explain what to write instead."""

import re
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from streamlog.errors import SqlError
from streamlog.sql.lexer import Token, error_at

_WORDS_AROUND: Final = 4
_BY_SUBQUERY: Final = "number the rows with ROW_NUMBER() OVER (PARTITION BY ...) in a subquery"
_BY_UNION: Final = "write one SELECT for each grouping, and combine them with UNION ALL"
_BY_EXPLODE: Final = "select EXPLODE(array) in a subquery"
FUNCTIONS: Final = {"ROLLUP": _BY_UNION, "CUBE": _BY_UNION, "GROUPING": _BY_UNION, "UNNEST": _BY_EXPLODE}
"""The forms that are parsed as function calls, and their replacements."""
_FORMS: Final = {
    r"(ANY|SOME|ALL)(?= \( (SELECT|WITH))": (
        "write IN for = ANY and NOT IN for <> ALL, or compare with (SELECT MIN(...) ...) or (SELECT MAX(...) ...)"
    ),
    r"LATERAL|(CROSS|OUTER) APPLY": f"use a correlated subquery in the select list, or {_BY_EXPLODE}",
    r"UNNEST(?= \()": _BY_EXPLODE,
    r"(EXCEPT|INTERSECT) ALL": f"{_BY_SUBQUERY} on each side, and omit ALL",
    r"WITH RECURSIVE": "JOIN the source once for each level, or repeat the query from Python",
    r"GROUPING SETS|WITH ROLLUP": _BY_UNION,
    r"NATURAL(?= (JOIN|INNER|LEFT|RIGHT|FULL))": "name the columns with JOIN ... USING (column, ...)",
    r"SEMI JOIN": "use WHERE EXISTS (SELECT ...)",
    r"ANTI JOIN": "use WHERE NOT EXISTS (SELECT ...)",
    r"ASOF( LEFT)? JOIN": "JOIN with an inequality, and select the latest match with ARG_MAX and GROUP BY",
    r"(?<=\( )VALUES": "write SELECT ... UNION ALL SELECT ...",
    r"IS( NOT)? (TRUE|FALSE)": "write IS NOT DISTINCT FROM TRUE, or COALESCE(condition, FALSE)",
    r"GROUPS(?= (BETWEEN|UNBOUNDED|CURRENT|number))": "select DENSE_RANK() in a subquery, and use RANGE over it",
    r"EXCLUDE (CURRENT|GROUP|TIES)": "combine the results of a frame before the row and of one after it",
    r"IGNORE NULLS": "use LATEST_BY_OFFSET(x) OVER (...) or EARLIEST_BY_OFFSET(x) OVER (...), which skip NULL",
    r"AT TIME ZONE": "write CONVERT_TZ(time, 'UTC', 'Europe/Berlin') for the local time in a zone",
    r"SIMILAR TO": "use REGEXP_MATCHES(string, pattern)",
    r"(UN)?PIVOT": "use aggregates with FILTER (WHERE ...) to make columns, and UNION ALL to make rows",
    r"(?<=SELECT )TOP(?= number)": "use LIMIT",
}
_JOINS: Final = ("SEMI", "ANTI", "ASOF")


def unsupported_near(text: str, words: Sequence[Token], place: int) -> SqlError | None:
    """Return the error for an unsupported form around the token at `place`, at which parsing has failed."""
    first = max(0, place - _WORDS_AROUND)
    near = words[first : place + _WORDS_AROUND]
    phrase = " ".join(word.upper or word.kind for word in near)
    for pattern, instead in _FORMS.items():
        if match := re.search(rf"(?<!\S)(?:{pattern})(?!\S)", phrase):
            word = near[phrase.count(" ", 0, match.start())]
            return error_at(text, word.at, word.width, f"{match[0]} is not supported; {instead}")
    return None


def check_join(text: str, words: Sequence[Token], place: int) -> None:
    """Raise `SqlError` if the word before a JOIN clause is a kind of join that was taken for an alias."""
    word = words[place - 1]
    if word.upper not in _JOINS or words[place - 2].upper in ("AS", "FROM", "JOIN", ",", "."):
        return
    is_used = any(first.upper == word.upper and second.upper == "." for first, second in pairwise(words))
    if not is_used and (error := unsupported_near(text, words, place)):
        raise error
