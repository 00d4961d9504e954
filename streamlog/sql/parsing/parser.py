"""The statement parser, with one method for each kind of statement."""

from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, NamedTuple

from streamlog.sql.functions.types import NAMES, SYNONYMS
from streamlog.sql.lexer import Token, error_at
from streamlog.sql.parsing import time_windows
from streamlog.sql.parsing.clauses import check_clauses
from streamlog.sql.parsing.expression_parser import RESERVED
from streamlog.sql.parsing.query_parser import QueryParser
from streamlog.sql.parsing.tree_transforms import has_counts, parts_of
from streamlog.sql.syntax import (
    Alter,
    Assert,
    Column,
    Control,
    Create,
    CreateAs,
    CreateType,
    Define,
    Describe,
    Drop,
    DropType,
    Explain,
    Expression,
    InsertQuery,
    InsertValues,
    Literal,
    Options,
    Print,
    Query,
    SetProperty,
    Show,
    Statement,
    Type,
)

CACHED_CHARS_MAX: Final = 5_000

_TYPES: Final = frozenset({*NAMES, *SYNONYMS})
STATEMENTS: Final = (
    *("SELECT", "CREATE", "INSERT", "DROP", "SHOW", "LIST", "DESCRIBE", "EXPLAIN", "PRINT"),
    *("TERMINATE", "PAUSE", "RESUME", "ASSERT", "ALTER", "DEFINE", "UNDEFINE", "SET", "UNSET"),
    *("ACCEPT", "REBUILD"),
)
_UNSUPPORTED: Final = {
    "UPDATE": "INSERT a row with the same key to replace it, or call the table's update_all() in Python",
    "DELETE": "write a tombstone (the row's key with a null value), or call the table's update_all() in Python",
    "RUN": "run a file with `streamlog sql FILE`, or pass its text to cluster.sql()",
}


class ScriptStatement(NamedTuple):
    """A single statement of a SQL script, with its text."""

    statement: Statement
    text: str
    parameters: slice
    """The slice of the script's parameters that belongs to this statement."""
    has_counts: bool
    """Whether a placeholder is used for LIMIT or OFFSET."""
    unknown_types: tuple[Type, ...] = ()
    """The types that are not built in, which may be aliases from CREATE TYPE."""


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


def parse_parts(text: str) -> list[ScriptStatement]:
    """Parse newly submitted SQL, and return each statement with its own text.

    Unlike `parse`, this rejects clauses that have no effect. Results for short input are cached because
    applications tend to repeat the same statements.

    Raises:
        SqlError: The text has a syntax error or a clause that has no effect.
    """
    return list(_cached(text)) if len(text) <= CACHED_CHARS_MAX else _checked(text)


@lru_cache(512)
def _cached(text: str) -> tuple[ScriptStatement, ...]:
    return tuple(_checked(text))


def _checked(text: str) -> list[ScriptStatement]:
    parts = _Parser(text).parts()
    for part in parts:
        check_clauses(text, part.statement)
    return parts


class _Parser(QueryParser):
    def only_type(self) -> Type:
        type = self._type()
        if self._word.kind != "end":
            self._fail(["the end of the type"])
        return type

    def parts(self) -> list[ScriptStatement]:
        found: list[ScriptStatement] = []
        while self._word.kind != "end":
            if self._take(";"):
                continue
            begin, parameters = self._word, self._parameters
            statement = self._statement()
            own = slice(parameters, self._parameters)
            types = tuple(
                part for part in parts_of(statement) if isinstance(part, Type) and part.name not in _TYPES
            )
            found.append(
                ScriptStatement(statement, self._text_from(begin), own, has_counts(statement), types)
            )
            if self._word.kind != "end":
                self._need(";")
        return found

    def _statement(self) -> Statement:
        word = self._word
        if self._is("SELECT", "WITH", "("):
            return self._query()
        make = self._STATEMENTS.get(word.upper)
        if make is None:
            if word.upper in _UNSUPPORTED:
                raise error_at(
                    self._text,
                    word.at,
                    word.width,
                    f"{word.upper} is not supported; {_UNSUPPORTED[word.upper]}",
                )
            self._fail(["a statement"], STATEMENTS)
        self._place += 1
        return make(self, word)

    def _text_from(self, word: Token) -> str:
        last = self._words[self._place - 1]
        return self._text[word.at : last.at + last.width]

    def _exists(self, *, is_not: bool) -> bool:
        if not self._take("IF"):
            return False
        if is_not:
            self._need("NOT")
        self._need("EXISTS")
        return True

    def _create(self, word: Token) -> Statement:
        self._reject_connectors()
        if self._take("TYPE"):
            return self._create_type(word)
        or_replace = self._take("OR") is not None and self._need("REPLACE") == "REPLACE"
        is_source = self._take("SOURCE") is not None
        if self._is("VIEW", "MATERIALIZED", "TEMPORARY"):
            message = "views are not supported; use WITH name AS (SELECT ...), or CREATE STREAM or TABLE ... AS SELECT"
            raise error_at(self._text, self._word.at, self._word.width, message)
        kind = self._need("STREAM", "TABLE")
        if_not_exists = self._exists(is_not=True)
        name = self._name()
        columns, options, grace_ms = self._schema() if self._take("(") else (None, (), None)
        options += self._options() if self._take("WITH") else ()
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
            kind,
            name,
            columns,
            options,
            or_replace,
            if_not_exists,
            is_source,
            grace_ms,
            at=word.at,
            width=word.width,
        )

    def _schema(self) -> tuple[tuple[Column, ...], Options, int | None]:
        """Parse a list of columns. Also return the `timestamp` option and the delay of its WATERMARK, if any."""
        columns: list[Column] = []
        watermarks: list[tuple[str, int]] = []

        def item() -> None:
            if self._is("WATERMARK") and self._words[self._place + 1].upper == "FOR":
                self._place += 2
                watermarks.append(time_windows.watermark(self))
            elif self._is("PRIMARY") and self._words[self._place + 1].upper == "KEY" and self._is_call(1):
                message = "write PRIMARY KEY after the type of each key column, as in (id INT PRIMARY KEY, name STRING)"
                raise error_at(self._text, self._word.at, self._word.width, message)
            else:
                columns.append(self._column())

        self._list(item, ")")
        options = tuple(("timestamp", name) for name, _ in watermarks)
        return tuple(columns), options, watermarks[-1][1] if watermarks else None

    def _reject_connectors(self) -> None:
        following = self._words[min(self._place + 1, len(self._words) - 1)]
        if self._is("CONNECTOR", "CONNECTORS", "SINK") or (
            self._is("SOURCE") and "CONNECTOR" in following.upper
        ):
            message = "connectors are not managed in SQL; use `streamlog connect`"
            raise error_at(self._text, self._word.at, self._word.width, message)

    def _create_type(self, word: Token) -> Statement:
        if_not_exists = self._exists(is_not=True)
        name = self._name("a type name")
        self._need("AS")
        begin, type = self._word, self._type()
        return CreateType(name, type, self._text_from(begin), if_not_exists, at=word.at, width=word.width)

    def _alter(self, word: Token) -> Statement:
        kind, name = self._need("STREAM", "TABLE"), self._name()

        def added() -> tuple[str, Type]:
            self._need("ADD")
            self._take("COLUMN")
            begin, _, type = self._word, self._name("a column"), self._type()
            return self._text_from(begin), type

        columns, types = zip(*self._list(added), strict=True)
        return Alter(kind, name, columns, types, at=word.at, width=word.width)

    def _assignment(self, word: Token) -> Statement:
        """Parse DEFINE, UNDEFINE, SET or UNSET."""
        is_variable, value = word.upper.endswith("DEFINE"), None
        name = self._name("a variable") if is_variable else self._string()
        if not word.upper.startswith("UN"):
            self._need("=")
            value = self._string()
        return (Define if is_variable else SetProperty)(name, value, at=word.at, width=word.width)

    def _column(self) -> Column:
        word = self._word
        name = self._name("a column")
        if self._is("AS"):
            message = (
                f"computed columns are not supported; select the expression AS {name} in a query or subquery"
            )
            raise error_at(self._text, word.at, word.width, message)
        type, role, header = self._type(), None, None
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

    def _insert(self, word: Token) -> Statement:
        self._need("INTO")
        if_not_exists = (
            self._is("IF") and self._words[self._place + 1].upper == "NOT" and self._exists(is_not=True)
        )
        name = self._name("a stream or table")
        columns = (
            self._list(lambda: self._name("a column"), ")") if not if_not_exists and self._take("(") else None
        )
        has_options = columns is None and self._is("WITH") and self._is_call()
        options = self._options() if has_options and self._take("WITH") else ()
        if options or if_not_exists or (columns is None and self._is("SELECT", "WITH")):
            begin = self._word
            query = self._query()
            return InsertQuery(
                name, query, self._text_from(begin), options, if_not_exists, at=word.at, width=word.width
            )
        self._need("VALUES") if columns is not None else self._need("SELECT", "VALUES")

        def row() -> tuple[Expression, ...]:
            self._need("(")
            return self._list(self._expression, ")")

        return InsertValues(name, columns, self._list(row), at=word.at, width=word.width)

    def _drop(self, word: Token) -> Statement:
        self._reject_connectors()
        kind = self._need("STREAM", "TABLE", "TYPE")
        if_exists = self._exists(is_not=False)
        name = self._name()
        if kind == "TYPE":
            return DropType(name, if_exists, at=word.at, width=word.width)
        deletes_topic = self._take("DELETE") is not None and self._need("TOPIC") == "TOPIC"
        return Drop(kind, name, if_exists, deletes_topic, at=word.at, width=word.width)

    def _show(self, word: Token) -> Statement:
        self._reject_connectors()
        not_extended = ("FUNCTIONS", "TYPES", "VARIABLES", "PROPERTIES")
        what = self._need("STREAMS", "TABLES", "TOPICS", "QUERIES", *not_extended, "ALL")
        if what == "ALL":
            what = f"ALL {self._need('TOPICS')}"
        is_extended = what not in not_extended and self._take("EXTENDED") is not None
        return Show(what, is_extended, at=word.at, width=word.width)

    def _describe(self, word: Token) -> Statement:
        if self._take("FUNCTION"):
            name = self._take(*RESERVED) or self._name("a function")
            return Describe(name, True, at=word.at, width=word.width)
        name = self._topic_name("a stream, table or topic")
        is_extended = self._take("EXTENDED") is not None
        if name.upper() == "EXTENDED" and not is_extended and not self._ends_query():
            name, is_extended = self._topic_name("a stream, table or topic"), True
        return Describe(name, False, is_extended, at=word.at, width=word.width)

    def _explain(self, word: Token) -> Statement:
        begin = self._word
        if not self._is("SELECT", "WITH", "CREATE", "INSERT"):
            return Explain(None, self._topic_name("SELECT, or a query's name"), at=word.at, width=word.width)
        statement = self._statement()
        kind = statement.kind if isinstance(statement, CreateAs) else None
        options: Options = ()
        if isinstance(statement, (CreateAs, InsertQuery)):
            options = statement.options
            statement = statement.query
        if not isinstance(statement, Query):
            raise error_at(self._text, begin.at, begin.width, "this statement has no query to explain")
        return Explain(statement, kind=kind, options=options, at=word.at, width=word.width)

    def _print(self, word: Token) -> Statement:
        topic = self._string() if self._word.kind == "text" else self._topic_name("a topic")
        from_beginning = self._take("FROM") is not None and self._need("BEGINNING") == "BEGINNING"
        interval = self._count() if self._take("INTERVAL", "SAMPLE") else 1
        if interval < 1:
            raise error_at(self._text, word.at, word.width, "INTERVAL must be at least 1")
        counts = self._counts("LIMIT")
        return Print(topic, from_beginning, **counts, interval=interval, at=word.at, width=word.width)

    def _control(self, word: Token) -> Statement:
        self._take("QUERY")
        name = None if self._take("ALL") else self._topic_name("a query's name, or ALL")
        options = self._options() if word.upper in ("RESUME", "REBUILD") and self._take("WITH") else ()
        return Control(word.upper, name, options, at=word.at, width=word.width)

    def _assert(self, word: Token) -> Statement:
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

    _STATEMENTS: Final[dict[str, Callable[[_Parser, Token], Statement]]] = {
        "CREATE": _create, "INSERT": _insert, "DROP": _drop, "SHOW": _show, "LIST": _show, "DESCRIBE": _describe,
        "DESC": _describe, "ACCEPT": _control, "REBUILD": _control,
        "EXPLAIN": _explain, "PRINT": _print, "TERMINATE": _control, "PAUSE": _control, "RESUME": _control,
        "ASSERT": _assert, "ALTER": _alter, **dict.fromkeys(("DEFINE", "UNDEFINE", "SET", "UNSET"), _assignment),
    }  # fmt: skip
