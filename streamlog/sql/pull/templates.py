"""Let queries that differ only in the constants of WHERE share one plan.

    SELECT id FROM orders WHERE customer = 'ada'    -->    SELECT id FROM orders WHERE customer = ?    with 'ada'

Only strings and small integers after a comparison are replaced, because those have the same type as a literal and as
a parameter. Errors and warnings can quote the text, so the original text is executed for them.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple

from streamlog.errors import SqlError
from streamlog.sql.lexer import Token, words_of
from streamlog.sql.pull.prepared import KEPT_MAX, PreparedQueries
from streamlog.sql.typedefs import Parameters
lazy from streamlog.client.rows import Rows
lazy from streamlog.sql.columns.time_strings import is_time_string

_TEXT_CHARS_MAX: Final = 2_000
_DIGITS_MAX: Final = 9
_COMPARISONS: Final = frozenset({"=", "==", "<>", "!=", "<", "<=", ">", ">="})
_CLAUSES: Final = frozenset({"FROM", "GROUP", "HAVING", "QUALIFY", "ORDER", "LIMIT", "OFFSET"})
_AFTER_OPERAND: Final = _CLAUSES | {"AND", "OR", ")", ";"}


class Template(NamedTuple):
    """A query with placeholders in place of some literals, and the values of those."""

    text: str
    parameters: Parameters


@lru_cache(KEPT_MAX)
def template_of(text: str) -> Template | None:
    """Return the template of a single SELECT without placeholders, or None if it has no literal to replace."""
    try:
        words = words_of(text)
    except SqlError:
        return None
    if words[0].upper != "SELECT" or "${" in text:
        return None
    pieces: list[str] = []
    values: list[str | int] = []
    start, is_in_where = 0, False
    for before, word, after in zip(words, words[1:], words[2:], strict=False):
        if word.upper in ("?", "EMIT") or (word.upper == ";" and after.kind != "end"):
            return None
        is_in_where = word.upper == "WHERE" or (is_in_where and word.upper not in _CLAUSES)
        is_operand = before.upper in _COMPARISONS and (after.upper in _AFTER_OPERAND or after.kind == "end")
        if is_in_where and is_operand and (value := _value_of(word)) is not None:
            pieces.append(text[start : word.at])
            values.append(value)
            start = word.at + word.width
    return Template("?".join([*pieces, text[start:]]), tuple(values)) if values else None


def _value_of(word: Token) -> str | int | None:
    """Return the value of a literal that can be a parameter. A time stays, because a plan may have parsed it."""
    if word.kind == "text":
        return None if is_time_string(word.text) else word.text
    is_small = word.kind == "number" and word.text.isdecimal() and len(word.text) <= _DIGITS_MAX
    return int(word.text) if is_small else None


class Templates:
    """The templates that are expected to save planning, because one of their queries had a reusable plan."""

    def __init__(self, prepared: PreparedQueries) -> None:
        self._prepared = prepared
        self._useful: set[str] = set()

    def execute(self, text: str, execute: Callable[[str, Parameters], Rows]) -> Rows:
        """Execute a SQL string that has no parameters, or its template. `execute` takes the SQL and its parameters."""
        is_candidate = len(text) <= _TEXT_CHARS_MAX and "WHERE" in text.upper()
        if not is_candidate or (template := template_of(text)) is None:
            return execute(text, ())
        if template.text in self._useful and (rows := self._by_template(template, execute)) is not None:
            return rows
        # A repeated text keeps its own plan, if its template has turned out to be of no use.
        is_new = not self._prepared.has(text, ())
        rows = execute(text, ())
        if is_new and not rows.warnings and self._prepared.has(text, ()):
            if len(self._useful) >= KEPT_MAX:
                self._useful.clear()
            self._useful.add(template.text)
        return rows

    def _by_template(self, template: Template, execute: Callable[[str, Parameters], Rows]) -> Rows | None:
        """Execute a template. Return None if that gives an error or a warning."""
        with suppress(SqlError):
            rows = execute(*template)
            if not rows.warnings:
                if not self._prepared.has(*template):
                    self._useful.discard(template.text)
                return rows
        self._useful.discard(template.text)
        return None
