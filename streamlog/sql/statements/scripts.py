"""Run the statements of a script in order, substituting variables and type aliases in each.

Both are replaced in the text before a statement runs, so the catalogue never refers to them.
"""

import re
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from streamlog.client.rows import Rows
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.execution import check_may_change
from streamlog.sql.lexer import TEXT_CHARS_MAX, error_at, words_of
from streamlog.sql.parsing.parser import ScriptStatement, parse_parts
from streamlog.sql.persistent.workers.supervisor import is_runnable
from streamlog.sql.statements.definitions import done, waiting_views
from streamlog.sql.statements.leftovers import earlier_inserts
from streamlog.sql.statements.type_aliases import definition_of
from streamlog.sql.typedefs import Parameters
lazy from streamlog.sql.context import Context

type Execute = Callable[[str, ScriptStatement, Parameters], Rows]
_VARIABLE: Final = re.compile(r"\$\{(\w+)\}")
_PROPERTIES: Final = {
    "auto.offset.reset": ("earliest",),
    "processing.guarantee": ("exactly_once_v2", "exactly_once", "at_least_once"),
    "ksql.query.pull.table.scan.enabled": ("true",),
}
"""The ksqlDB properties that SET accepts, with the values that always hold here."""


class Scripts:
    """The script runner of one `cluster.sql`, which holds the variables from DEFINE."""

    def __init__(self, context: Context, execute: Execute) -> None:
        """Run statements with `execute`, which takes the SQL text, one statement in it and the parameters."""
        self._context, self._execute = context, execute
        self._variables: dict[str, str] = {}

    def run(self, text: str, parameters: Parameters) -> Rows:
        """Run all statements, and return the rows of the last."""
        return deque(self.results(text, parameters), 1)[0]

    def results(self, text: str, parameters: Parameters) -> Iterator[Rows]:
        """Run one statement at a time, and yield its rows.

        Raises:
            SqlError: A statement is invalid, or there is none.
        """
        rows = None
        inserts: list[syntax.InsertQuery] = []
        for piece in self._pieces(text):
            parts = parse_parts(piece)
            for rows in self._run_parts(piece, parts, parameters, inserts):
                yield rows
            parameters = parameters[parts[-1].parameters.stop :] if parts else parameters
        if rows is None:
            raise SqlError("the text contains no SQL statement", line=1, column=1)

    def _run_parts(
        self,
        text: str,
        parts: Sequence[ScriptStatement],
        parameters: Parameters,
        inserts: list[syntax.InsertQuery],
    ) -> Iterator[Rows]:
        """Run some statements. The views that precede a persistent join start after it, so that it sees every update."""
        last_join = max((index for index, part in enumerate(parts) if _creates_join(part)), default=0)
        views: list[str] = []
        try:
            for index, part in enumerate(parts):
                tokens = earlier_inserts.set(inserts), waiting_views.set(views if index < last_join else None)
                try:
                    rows = self._run_part(text, part, parameters)
                finally:
                    earlier_inserts.reset(tokens[0])
                    waiting_views.reset(tokens[1])
                if isinstance(part.statement, syntax.InsertQuery):
                    inserts.append(part.statement)
                if index == last_join:
                    self._start(views)
                yield rows
        finally:
            self._start(views)

    def _start(self, names: list[str]) -> None:
        """Start those of some queries that later statements have not stopped, and empty the list."""
        entries = [self._context.catalogue.find(name) for name in names]
        names.clear()
        if entries:
            self._context.workers.start(entry for entry in entries if entry and is_runnable(entry))

    def _pieces(self, text: str) -> Iterator[str]:
        """Yield the whole text or, if it can use variables, each statement once the previous one has run."""
        words = words_of(text) if "${" in text else []
        if not words or not (self._variables or any(word.upper == "DEFINE" for word in words)):
            yield text
            return
        start = 0
        for word in words:
            if word.upper == ";" or word.kind == "end":
                found = _VARIABLE.finditer(text, start, word.at)
                values = [(*match.span(), self._variables.get(match[1].upper(), match[0])) for match in found]
                yield _substituted(text, start, word.at, values)
                start = word.at + 1

    def _run_part(self, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
        statement = part.statement
        if isinstance(statement, syntax.Define):
            check_may_change(part.text)
            return self._define(text, statement)
        if isinstance(statement, syntax.SetProperty):
            return _set_property(text, statement)
        if isinstance(statement, syntax.Show) and statement.what == "VARIABLES":
            return Rows(["name", "value"], sorted(self._variables.items()))
        aliases = [
            (type.at, type.at + type.width, definition)
            for type in part.unknown_types
            if (definition := definition_of(self._context, type.name)) is not None
        ]
        if aliases:
            text = _substituted(text, statement.at, statement.at + len(part.text), sorted(aliases))
            parameters = parameters[part.parameters]
            (part,) = parse_parts(text)
        return self._execute(text, part, parameters)

    def _define(self, text: str, statement: syntax.Define) -> Rows:
        name = statement.name.upper()
        if statement.value is not None:
            self._variables[name] = statement.value
            return done(f"defined {statement.name}")
        if self._variables.pop(name, None) is None:
            raise error_at(text, statement.at, statement.width, f"there is no variable {statement.name!r}")
        return done(f"removed {statement.name}")


def _creates_join(part: ScriptStatement) -> bool:
    statement = part.statement
    return isinstance(statement, (syntax.CreateAs, syntax.InsertQuery)) and "JOIN" in statement.text.upper()


def _substituted(text: str, start: int, end: int, replacements: Sequence[tuple[int, int, str]]) -> str:
    """Return `text[start:end]` with ranges replaced, and padded so that errors keep their line numbers."""
    if sum(len(new) for _, _, new in replacements) > TEXT_CHARS_MAX:
        raise error_at(text, start, 1, f"substitution exceeds the limit of {TEXT_CHARS_MAX:,} characters")
    pieces = ["\n" * text.count("\n", 0, start), " " * (start - text.rfind("\n", 0, start) - 1)]
    for low, high, new in replacements:
        pieces += text[start:low], new
        start = high
    return "".join([*pieces, text[start:end]])


def _set_property(text: str, statement: syntax.SetProperty) -> Rows:
    """Accept SET or UNSET if it asks for the existing behavior, so that scripts written for ksqlDB run."""
    values = _PROPERTIES.get(statement.name.lower().removeprefix("ksql.streams."))
    if values is None:
        message = f"the property {statement.name!r} is not supported; supported: {', '.join(_PROPERTIES)}"
    elif statement.value is not None and statement.value.lower() not in values:
        message = f"{statement.name} cannot be changed; it is always {values[0]!r}"
    else:
        return done(f"{statement.name} is always {values[0]!r}")
    raise error_at(text, statement.at, statement.width, message)
