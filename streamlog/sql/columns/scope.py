"""Resolve the column names in an expression, and describe compiled expressions."""

from collections.abc import Sequence
from typing import Any

import msgspec

from streamlog.errors import SqlError
from streamlog.errors.wording import closest
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import OF_RECORDS
from streamlog.sql.functions.types import ANY, UNKNOWN, SqlType
from streamlog.sql.lexer import error_at, quoted
from streamlog.sql.typedefs import Parameters


class ParameterValues(list[Any]):
    """The values of a statement's `?` placeholders, which may differ between executions."""

    are_fixed = False
    """Whether a value was used as a compile-time constant, so that it cannot be rebound."""


class ScopeColumn(msgspec.Struct, frozen=True):
    """A column that expressions can refer to, with its type and the Python source that reads it."""

    name: str
    """The name in its original letter case."""
    source: str
    type: SqlType = UNKNOWN
    has_null: bool = True
    expected: SqlType | None = None
    """The type of the whole column, if `type` is that of its values in one block."""


class Scope:
    """The columns visible to a query, looked up by case-insensitive name and optional source name."""

    def __init__(
        self, text: str, columns: Sequence[tuple[str | None, ScopeColumn]], parameters: Parameters = ()
    ) -> None:
        self.text = text
        self.parameters = parameters
        self.columns = columns
        self._by_name: dict[str, list[tuple[str | None, ScopeColumn]]] = {}
        for source, known in columns:
            self._by_name.setdefault(known.name.upper(), []).append((source, known))

    def _matches(self, name: syntax.Name) -> list[ScopeColumn]:
        return [
            known
            for source, known in self._by_name.get(name.name.upper(), [])
            if name.source is None or (source or "").upper() == name.source.upper()
            if not name.among or source is None or source.upper() in name.among
        ]

    @property
    def case_sensitive(self) -> set[str]:
        """The names, in upper case, that several columns spell differently."""
        return {
            name
            for name, same in self._by_name.items()
            if any(known.name != same[0][1].name for _, known in same)
        }

    def has(self, name: syntax.Name) -> bool:
        """Return whether a name matches any column."""
        return bool(self._matches(name))

    def has_fields(self, column: str) -> bool:
        """Return whether there is a column with this name whose values can have fields."""
        return any(known.type.name in ("STRUCT", "MAP", ANY) for known in self._matches(syntax.Name(column)))

    def find(self, name: syntax.Name) -> ScopeColumn:
        """Resolve a column reference.

        Raises:
            SqlError: The column is ambiguous or unknown. The message lists the available columns.
        """
        found = self._matches(name)
        if not found and name.source is not None and self.has_fields(name.source):
            raise self.error(name, f"{name.source} is a column: write {name.source}->{name.name}")
        if not found:
            self.check_quotes(name)
        if not found and name.source is None and name.among:
            raise self.error(name, f"no source on the left of this JOIN has a column {name.name!r}")
        if len(found) > 1:  # Prefer the name whose case matches exactly.
            found = [known for known in found if known.name == name.name] or found
        if len(found) > 1 and len({known.source for known in found}) > 1:
            same = self._by_name[name.name.upper()]
            sources = " or ".join(
                f"{source}.{known.name}" if source else known.name for source, known in same
            )
            raise self.error(name, f"{name.name} is ambiguous: write {sources}")
        if not found:
            raise self._unknown(name)
        return found[0]

    def check_quotes(self, expression: syntax.Expression) -> None:
        """Raise SqlError if an unknown column, with any fields after it, spells a column name that has dots."""
        fields = ""
        while isinstance(expression, syntax.Field):
            fields, expression = f".{expression.name}{fields}", expression.operand
        if not isinstance(expression, syntax.Name) or expression.source is None or self.has(expression):
            return
        source, name = expression.source, expression.name + fields
        for dotted in syntax.Name(name, source), syntax.Name(f"{source}.{name}"):
            if found := self._matches(dotted):
                spelling = ".".join(filter(None, (dotted.source, quoted(found[0].name))))
                raise self.error(expression, f"a column name with a dot needs quotes: write {spelling}")

    def _unknown(self, name: syntax.Name) -> SqlError:
        names = list(dict.fromkeys(known.name for _, known in self.columns))
        near = closest(name.name.upper(), [candidate.upper() for candidate in names])
        hint = (
            f"; did you mean {next(candidate for candidate in names if candidate.upper() == near)}?"
            if near
            else ""
        )
        message = f"there is no column {name.name!r}{hint}; the columns are {', '.join(names) or 'none'}"
        if name.source is not None and (same := self._by_name.get(name.name.upper())):
            others = " or ".join(f"{source}.{known.name}" if source else known.name for source, known in same)
            message = f"there is no column {name.name!r} in {name.source}; did you mean {others}?"
            if all(name.source.upper() != (source or "").upper() for source, _ in self.columns):
                message += (
                    f" This SELECT has no source {name.source}. Only the WHERE clause of a subquery in an expression "
                    "of a pull query can use those of an outer query; otherwise, JOIN the sources"
                )
        elif self.text[name.at : name.at + 1] == '"':
            message = f"there is no column {name.name!r}; use single quotes for a string"
        elif names and not near and set(names) == set(OF_RECORDS):
            message += (
                ". More columns are inferred once the topic has imported rows, JSON objects or log lines in a known "
                "format. For raw lines of CSV, write CREATE STREAM name (column type, ...) "
                "WITH (kafka_topic='...', value_format='DELIMITED')"
            )
        return self.error(name, message)

    def error(self, node: syntax.Node, message: str) -> SqlError:
        return error_at(self.text, node.at, node.width, message)


class CompiledExpression(msgspec.Struct):
    """An expression compiled to Python source, which refers to values through `Compiler.names`."""

    source: str
    type: SqlType
    has_null: bool = True
    """Whether the result can be NULL. If not, NULL checks are omitted."""
    is_sure: bool = True
    """Whether all values are guaranteed to have `type`. An undeclared column may supply other types."""

    @property
    def sure_type(self) -> SqlType:
        """The type with which a column of these values can safely be declared."""
        return self.type if self.is_sure else UNKNOWN

    @property
    def may_be_anything(self) -> bool:
        """Whether the result can have any type. This is false for the NULL literal."""
        return self.type.name == ANY and self.source != "None"
