"""The statement parser, with one method for each kind of statement and each clause of a query."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from streamlog.sql.lexer import Word, error_at
from streamlog.sql.parsing import phrases
from streamlog.sql.parsing.clauses import check_clauses
from streamlog.sql.parsing.expression_parser import CLAUSES, JOINS, NO_ALIAS, RESERVED, ExpressionParser
from streamlog.sql.parsing.rewriting import has_counts
from streamlog.sql.syntax import (
    Assert,
    Column,
    Control,
    Create,
    CreateAs,
    Describe,
    Drop,
    Explain,
    Expression,
    InsertQuery,
    InsertValues,
    Join,
    Literal,
    Options,
    Print,
    Query,
    Selected,
    Show,
    Source,
    Star,
    Statement,
    Type,
    Window,
)

REMEMBERED_CHARS_MAX: Final = 5_000
UNITING: Final = ("UNION", "EXCEPT", "INTERSECT")

STATEMENTS: Final = (
    *("SELECT", "CREATE", "INSERT", "DROP", "SHOW", "LIST", "DESCRIBE", "EXPLAIN", "PRINT"),
    *("TERMINATE", "PAUSE", "RESUME", "ASSERT"),
)
_NOT_HERE: Final = {
    "SET": "options are arguments of cluster.sql(...)",
    "UNSET": "options are arguments of cluster.sql(...)",
    "DEFINE": "pass values as parameters: a ? in the text",
    "UNDEFINE": "pass values as parameters: a ? in the text",
    "ALTER": "CREATE OR REPLACE says the columns anew",
    "UPDATE": "a table changes by the records of its topic: INSERT INTO it",
    "DELETE": "a row of a table is deleted by a record without a value",
    "RUN": "`streamlog sql FILE` runs the statements of a file",
}


class Part(NamedTuple):
    """A single statement of a SQL script, with its text."""

    statement: Statement
    text: str
    parameters: slice
    """The slice of the script's parameters that belongs to this statement."""
    has_counts: bool
    """Whether a placeholder is used for LIMIT or OFFSET."""


def parse(text: str) -> list[Statement]:
    """Parse all statements in `text`.

    Raises:
        SqlError: The text has a syntax error.
    """
    return [part.statement for part in _Parser(text).parts()]


def parse_type(text: str) -> Type:
    """Parse a SQL type, such as `ARRAY<STRING>`.

    Raises:
        SqlError: The text has a syntax error.
    """
    return _Parser(text).only_type()


def parse_parts(text: str) -> list[Part]:
    """Parse newly submitted SQL, and return each statement with its own text.

    Unlike `parse`, this rejects clauses that have no effect. Results for short input are cached because
    applications tend to repeat the same statements.

    Raises:
        SqlError: The text has a syntax error or a clause that has no effect.
    """
    return list(_remembered(text)) if len(text) <= REMEMBERED_CHARS_MAX else _checked(text)


@lru_cache(512)
def _remembered(text: str) -> tuple[Part, ...]:
    return tuple(_checked(text))


def _checked(text: str) -> list[Part]:
    parts = _Parser(text).parts()
    for part in parts:
        check_clauses(text, part.statement)
    return parts


def _united(begin: Word, one: Query, others: Sequence[tuple[str, Query]]) -> Query:
    """Combine queries with set operations into one query, positioned at the token `begin`."""
    place: dict[str, Any] = {"at": begin.at, "width": begin.width}
    everything = Selected(Star(**place), **place)
    return Query((everything,), Source("", None, one, tuple(others), **place), **place)


class _Parser(ExpressionParser):
    # -- queries -----------------------------------------------------------------------------------------

    def _query(self) -> Query:
        begin, outer = self._word, self._named
        if self._take("WITH"):
            self._named = dict(outer)
            self._list(self._query_with_name)
        made = self._rows()
        others: list[tuple[str, Query]] = []
        while kind := self._take(*UNITING):
            is_all = kind == "UNION" and self._take("ALL") is not None
            self._take("DISTINCT")
            other = self._rows()
            if kind == "INTERSECT" and others:  # INTERSECT binds tighter than UNION and EXCEPT.
                kind, one = others.pop()
                other = _united(begin, one, [("INTERSECT", other)])
            others.append((f"{kind} ALL" if is_all else kind, other))
        if others:
            made = _united(begin, made, others)
        query: dict[str, Any] = {}
        if self._take("ORDER"):
            self._need("BY")
            query["order_by"] = self._list(self._order)
        if self._take("EMIT"):
            query["emit"] = self._need("CHANGES", "FINAL")
        query |= self._counts("LIMIT", "OFFSET", "FETCH")
        if not self._ends_query():
            self._fail([*CLAUSES, ";"], [*CLAUSES, "JOIN", "UNION"])
        self._named = outer
        made = replace(made, **query)
        return phrases.without_using(made) if any(join.using for join in made.joins) else made

    def _counts(self, *names: str) -> dict[str, Any]:
        """Parse LIMIT and OFFSET into fields for the enclosing node.

        The standard form `OFFSET 5 ROWS FETCH FIRST 2 ROWS ONLY` is also accepted.
        """
        found: dict[str, Any] = {"counts": ()}
        left = list(names)
        while name := self._take(*left):
            field = "offset" if name == "OFFSET" else "limit"
            left = [one for one in left if (one == "OFFSET") is not (name == "OFFSET")]
            if name == "FETCH":
                self._need("FIRST", "NEXT")
            if self._is("?"):
                found["counts"] += ((field, self._parameter()),)
            else:
                found[field] = 1 if self._is("ROW") and name == "FETCH" else self._count()
            if name != "LIMIT":
                self._take("ROW", "ROWS")
            if name == "FETCH":
                self._need("ONLY")
        return found

    def _rows(self) -> Query:
        """Parse a SELECT up to, but not including, any set operation or ORDER BY."""
        begin = self._word
        self._need("SELECT")
        query: dict[str, Any] = {"is_distinct": self._take("DISTINCT") is not None}
        select = self._list(self._selected)
        if self._take("FROM"):
            source = self._source()
        elif self._ends_query() or self._is(*UNITING, "WHERE", "ORDER", "LIMIT"):
            source = Source("", at=begin.at, width=begin.width)  # A single row: SELECT NOW()
        else:
            self._fail([",", "FROM"])
        joins = []
        while self._is(*JOINS, ","):
            joins.append(self._join())
        window = self._window() if self._take("WINDOW") else None
        if self._take("WHERE"):
            query["where"] = self._expression()
        for clause, field in (("GROUP", "group_by"), ("PARTITION", "partition_by")):
            if self._take(clause):
                self._need("BY")
                query[field] = self._key_list()
        if self._take("HAVING"):
            query["having"] = self._expression()
        if query["is_distinct"] and "group_by" in query:
            message = "SELECT DISTINCT cannot be combined with GROUP BY"
            raise error_at(self._text, begin.at, begin.width, message)
        return Query(select, source, tuple(joins), window, at=begin.at, width=begin.width, **query)

    def _key_list(self) -> tuple[Expression, ...]:
        """Parse the expressions of GROUP BY or PARTITION BY, which may be in parentheses: `(a, b)`."""
        depth = 0
        for word in self._words[self._place :] if self._is("(") else ():
            depth += (word.upper in ("(", "[")) - (word.upper in (")", "]"))
            if not depth or word.upper == "SELECT":
                break
            if depth == 1 and word.upper == ",":
                self._place += 1
                return self._list(self._expression, ")")
        return self._list(self._expression)

    def _ends_query(self) -> bool:
        return self._word.kind == "end" or self._is(";", ")")

    def _query_with_name(self) -> None:
        """Parse `name AS (SELECT ...)`, and make the name available to later FROM clauses."""
        word = self._word
        name = self._name()
        self._need("AS")
        self._need("(")
        self._named[name.upper()] = self._subquery(word).query

    def _selected(self) -> Selected:
        word, expression = self._word, self._expression()
        alias = None if isinstance(expression, Star) else self._alias()
        return Selected(expression, alias, at=word.at, width=word.width)

    def _alias(self) -> str | None:
        if self._take("AS"):
            return self._name("an alias")
        word = self._word
        is_name = word.kind == "quoted" or (word.kind == "word" and word.upper not in NO_ALIAS)
        return self._name() if is_name else None

    def _source(self) -> Source:
        word = self._word
        if self._take("("):
            query = self._subquery(word).query
            return Source("", self._alias(), query, at=word.at, width=word.width)
        name = self._topic_name("a stream, table or topic")
        width = self._words[self._place - 1].at + self._words[self._place - 1].width - word.at
        return Source(name, self._alias(), self._named.get(name.upper()), at=word.at, width=width)

    def _join(self) -> Join:
        word = self._word
        if self._take(","):  # An implicit join has its condition in WHERE.
            return Join("INNER", self._source(), Literal(True), at=word.at, width=word.width)
        kind = self._take("INNER", "LEFT", "RIGHT", "FULL", "CROSS") or "INNER"
        self._take("OUTER")
        self._need("JOIN")
        source = self._source()
        before_ms = after_ms = grace_ms = None
        if self._take("WITHIN"):
            if self._take("("):
                before_ms = self._duration_ms()
                self._need(",")
                after_ms = self._duration_ms()
                self._need(")")
            else:
                before_ms = after_ms = self._duration_ms()
            if self._take("GRACE"):
                self._need("PERIOD")
                grace_ms = self._duration_ms()
        using: tuple[str, ...] = ()
        on: Expression = Literal(True)
        if kind == "CROSS":
            kind = "INNER"
        elif self._need("ON", "USING") == "ON":
            on = self._expression()
        else:
            self._need("(")
            using = self._list(lambda: self._name("a column of both sides"), ")")
        return Join(kind, source, on, before_ms, after_ms, grace_ms, using, at=word.at, width=word.width)

    def _window(self) -> Window:
        word = self._word
        if not self._is("TUMBLING", "HOPPING", "SESSION") and self._is_call(1):
            self._name("a window name")  # ksqlDB accepts a name and never uses it.
        kind = self._need("TUMBLING", "HOPPING", "SESSION")
        self._need("(")
        found: dict[str, int] = {}
        if kind == "SESSION":
            found["size_ms"] = self._duration_ms()
            if not self._take(","):
                self._need(")")
                return Window(kind, at=word.at, width=word.width, **found)
        wanted = {
            "SIZE": "size_ms",
            "ADVANCE": "advance_ms",
            "RETENTION": "retention_ms",
            "GRACE": "grace_ms",
        }
        while True:
            what = self._need(*(name for name, field in wanted.items() if field not in found))
            if what in ("ADVANCE", "GRACE"):
                self._need("BY" if what == "ADVANCE" else "PERIOD")
            found[wanted[what]] = self._duration_ms()
            if not self._take(","):
                break
        if "size_ms" not in found or (kind == "HOPPING" and "advance_ms" not in found):
            self._fail([", SIZE" if "size_ms" not in found else ", ADVANCE BY"])
        if not self._take(")"):
            self._fail([",", ")"])
        return Window(kind, at=word.at, width=word.width, **found)

    # -- statements --------------------------------------------------------------------------------------

    def only_type(self) -> Type:
        type = self._type()
        if self._word.kind != "end":
            self._fail(["the end of the type"])
        return type

    def parts(self) -> list[Part]:
        found: list[Part] = []
        while self._word.kind != "end":
            if self._take(";"):
                continue
            begin, parameters = self._word, self._parameters
            statement = self._statement()
            own = slice(parameters, self._parameters)
            found.append(Part(statement, self._text_from(begin), own, has_counts(statement)))
            if self._word.kind != "end":
                self._need(";")
        return found

    def _statement(self) -> Statement:
        word = self._word
        if self._is("SELECT", "WITH"):
            return self._query()
        make = self._STATEMENTS.get(word.upper)
        if make is None:
            if word.upper in _NOT_HERE:
                raise error_at(
                    self._text, word.at, word.width, f"there is no {word.upper}: {_NOT_HERE[word.upper]}"
                )
            self._fail(["a statement"], STATEMENTS)
        self._place += 1
        return make(self, word)

    def _text_from(self, word: Word) -> str:
        last = self._words[self._place - 1]
        return self._text[word.at : last.at + last.width]

    def _exists(self, *, is_not: bool) -> bool:
        if not self._take("IF"):
            return False
        if is_not:
            self._need("NOT")
        self._need("EXISTS")
        return True

    def _create(self, word: Word) -> Statement:
        or_replace = self._take("OR") is not None and self._need("REPLACE") == "REPLACE"
        is_source = self._take("SOURCE") is not None
        kind = self._need("STREAM", "TABLE")
        if_not_exists = self._exists(is_not=True)
        name = self._name()
        columns = self._list(self._column, ")") if self._take("(") else None
        options = self._options() if self._take("WITH") else ()
        if columns is None and self._take("AS"):
            begin = self._word
            query = self._query()
            return CreateAs(
                kind, name, options, query, self._text_from(begin), or_replace, if_not_exists,
                at=word.at, width=word.width,
            )  # fmt: skip
        if self._word.kind != "end" and not self._is(";"):
            self._fail(
                ["AS", ";"] if options else ["(", "WITH", "AS", ";"] if columns is None else ["WITH", ";"]
            )
        return Create(
            kind, name, columns, options, or_replace, if_not_exists, is_source, at=word.at, width=word.width
        )

    def _column(self) -> Column:
        word = self._word
        name, type, role, header = self._name("a column"), self._type(), None, None
        if self._take("PRIMARY"):
            self._need("KEY")
            role = "PRIMARY KEY"
        elif self._take("KEY", "HEADERS"):
            role = self._words[self._place - 1].upper
        elif self._take("HEADER"):
            self._need("(")
            role, header = "HEADER", self._string()
            self._need(")")
        return Column(name, type, role, header, at=word.at, width=word.width)

    def _string(self) -> str:
        word = self._word
        if word.kind != "text":
            self._fail(["a string in single quotes"])
        self._place += 1
        return word.text

    def _options(self) -> Options:
        self._need("(")

        def option() -> tuple[str, Any]:
            name = self._string() if self._word.kind == "text" else self._name("an option")
            self._need("=")
            value = self._expression()
            if not isinstance(value, Literal):
                raise error_at(self._text, value.at, value.width, f"{name} takes a value, not an expression")
            return name.lower(), value.value

        return self._list(option, ")")

    def _insert(self, word: Word) -> Statement:
        self._need("INTO")
        name = self._name("a stream or table")
        columns = self._list(lambda: self._name("a column"), ")") if self._take("(") else None
        options = self._options() if columns is None and self._take("WITH") else ()
        if options or (columns is None and self._is("SELECT")):
            begin = self._word
            query = self._query()
            return InsertQuery(name, query, self._text_from(begin), options, at=word.at, width=word.width)
        self._need("VALUES") if columns is not None else self._need("SELECT", "VALUES")

        def row() -> tuple[Expression, ...]:
            self._need("(")
            return self._list(self._expression, ")")

        return InsertValues(name, columns, self._list(row), at=word.at, width=word.width)

    def _drop(self, word: Word) -> Statement:
        kind = self._need("STREAM", "TABLE")
        if_exists = self._exists(is_not=False)
        name = self._name()
        deletes_topic = self._take("DELETE") is not None and self._need("TOPIC") == "TOPIC"
        return Drop(kind, name, if_exists, deletes_topic, at=word.at, width=word.width)

    def _show(self, word: Word) -> Statement:
        if self._is("CONNECTORS", "SOURCE", "SINK"):
            message = "connectors are not managed in SQL; use `streamlog connect`"
            raise error_at(self._text, self._word.at, self._word.width, message)
        what = self._need("STREAMS", "TABLES", "TOPICS", "QUERIES", "FUNCTIONS", "PROPERTIES", "ALL")
        if what == "ALL":
            what = f"ALL {self._need('TOPICS')}"
        is_extended = what not in ("FUNCTIONS", "PROPERTIES") and self._take("EXTENDED") is not None
        return Show(what, is_extended, at=word.at, width=word.width)

    def _describe(self, word: Word) -> Statement:
        if self._take("FUNCTION"):
            name = self._take(*RESERVED) or self._name("a function")
            return Describe(name, True, at=word.at, width=word.width)
        name = self._topic_name("a stream, table or topic")
        is_extended = self._take("EXTENDED") is not None
        if name.upper() == "EXTENDED" and not is_extended and not self._ends_query():
            name, is_extended = self._topic_name("a stream, table or topic"), True
        return Describe(name, False, is_extended, at=word.at, width=word.width)

    def _explain(self, word: Word) -> Statement:
        begin = self._word
        if not self._is("SELECT", "WITH", "CREATE", "INSERT"):
            return Explain(None, self._topic_name("SELECT, or a query's name"), at=word.at, width=word.width)
        statement = self._statement()
        if isinstance(statement, (CreateAs, InsertQuery)):
            statement = statement.query
        if not isinstance(statement, Query):
            raise error_at(self._text, begin.at, begin.width, "this statement has no query to explain")
        return Explain(statement, at=word.at, width=word.width)

    def _print(self, word: Word) -> Statement:
        topic = self._string() if self._word.kind == "text" else self._topic_name("a topic")
        from_beginning = self._take("FROM") is not None and self._need("BEGINNING") == "BEGINNING"
        interval = self._count() if self._take("INTERVAL", "SAMPLE") else 1
        if interval < 1:
            raise error_at(self._text, word.at, word.width, "INTERVAL must be at least 1")
        counts = self._counts("LIMIT")
        return Print(topic, from_beginning, **counts, interval=interval, at=word.at, width=word.width)

    def _control(self, word: Word) -> Statement:
        self._take("QUERY")
        name = None if self._take("ALL") else self._topic_name("a query's name, or ALL")
        options = self._options() if word.upper == "RESUME" and self._take("WITH") else ()
        return Control(word.upper, name, options, at=word.at, width=word.width)

    def _assert(self, word: Word) -> Statement:
        exists = not (self._take("NOT") and self._need("EXISTS"))
        kind = self._need("TOPIC", "STREAM", "TABLE", *(["VALUES", "NULL"] if exists else []))
        if kind == "NULL":
            self._need("VALUES")
        name = self._string() if self._word.kind == "text" else self._topic_name("a name")
        fields: dict[str, Any] = {}
        if kind in ("VALUES", "NULL"):
            if self._take("("):
                fields["columns"] = self._list(lambda: self._name("a column"), ")")
            self._need("VALUES" if kind == "VALUES" else "KEY")
            self._need("(")
            fields["values"] = self._list(self._expression, ")")
        else:
            if exists and kind != "TOPIC" and self._take("("):
                fields["schema"] = self._list(self._column, ")")
            if exists and self._take("WITH"):
                fields["options"] = self._options()
            if self._take("TIMEOUT"):
                fields["timeout_ms"] = self._duration_ms()
        return Assert(kind, name, exists, **fields, at=word.at, width=word.width)

    _STATEMENTS: Final[dict[str, Callable[[_Parser, Word], Statement]]] = {
        "CREATE": _create, "INSERT": _insert, "DROP": _drop, "SHOW": _show, "LIST": _show, "DESCRIBE": _describe,
        "DESC": _describe,
        "EXPLAIN": _explain, "PRINT": _print, "TERMINATE": _control, "PAUSE": _control, "RESUME": _control,
        "ASSERT": _assert,
    }  # fmt: skip
