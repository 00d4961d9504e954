"""The parser for SELECT, with one method for each clause."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Any, Final

from msgspec.structs import replace

from streamlog.sql.lexer import Word, error_at
from streamlog.sql.parsing import phrases, time_windows
from streamlog.sql.parsing.expression_parser import CLAUSES, JOINS, NO_ALIAS, ExpressionParser
from streamlog.sql.parsing.rewriting import parts_of
from streamlog.sql.syntax import (
    Expression,
    Join,
    Literal,
    Over,
    Query,
    Selected,
    Source,
    Star,
    Window,
)

SOURCES_MAX: Final = 1_000
"""The maximum number of sources in a WITH query, after the names of other WITH queries are expanded."""
SET_OPERATORS: Final = ("UNION", "EXCEPT", "INTERSECT")
_OF_ROWS: Final = ("select", "source", "joins", "window", "where", "having")
"""The clauses that are evaluated before DISTINCT."""


def _united(begin: Word, one: Query, others: Sequence[tuple[str, Query]]) -> Query:
    """Combine queries with set operations into one query, positioned at the token `begin`."""
    place: dict[str, Any] = {"at": begin.at, "width": begin.width}
    everything = Selected(Star(**place), **place)
    return Query((everything,), Source("", None, one, tuple(others), **place), **place)


class QueryParser(ExpressionParser):
    def _query(self) -> Query:
        begin, outer = self._word, self._named
        if self._take("WITH"):
            self._named = dict(outer)
            self._list(self._query_with_name)
        made = self._rows()
        others: list[tuple[str, Query]] = []
        while kind := self._take(*SET_OPERATORS):
            is_all = kind == "UNION" and self._take("ALL") is not None
            self._take("DISTINCT")
            other = self._rewritten(self._rows())
            if kind == "INTERSECT" and others:  # INTERSECT binds tighter than UNION and EXCEPT.
                kind, one = others.pop()
                other = _united(begin, one, [("INTERSECT", other)])
            others.append((f"{kind} ALL" if is_all else kind, other))
        if others:
            made = _united(begin, self._rewritten(made), others)
        query: dict[str, Any] = {}
        if self._take("ORDER"):
            self._need("BY")
            query["order_by"] = self._list(self._order)
        if self._take("GRACE"):
            self._need("PERIOD")
            query["grace_ms"] = self._duration_ms()
        if self._take("RETENTION"):
            query["retention_ms"] = self._duration_ms()
        if self._take("EMIT"):
            query["emit"] = self._need("CHANGES", "FINAL")
        query |= self._counts("LIMIT", "OFFSET", "FETCH")
        if not self._ends_query():
            self._fail([*CLAUSES, ";"], [*CLAUSES, "JOIN", "UNION"])
        self._named = outer
        return self._rewritten(replace(made, **query))

    def _rewritten(self, query: Query) -> Query:
        """Rewrite the forms that stand for others: USING, windows in GROUP BY, and DISTINCT after OVER."""
        if any(join.using for join in query.joins):
            query = phrases.without_using(query)
        query = time_windows.with_group_window(self._text, query)
        if query.is_distinct and any(
            isinstance(part, Over) for one in query.select for part in parts_of(one)
        ):
            place: dict[str, Any] = {"at": query.at, "width": query.width}
            rows = {name: getattr(query, name) for name in _OF_ROWS}
            source = Source("", None, Query(**rows, **place), **place)
            rows = dict.fromkeys(("window", "where", "having"), None) | {"joins": (), "source": source}
            return replace(query, select=(Selected(Star(**place), **place),), **rows)
        return query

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
        if self._take("("):
            return _united(begin, self._subquery(begin).query, ())
        self._need("SELECT")
        query: dict[str, Any] = {"is_distinct": self._take("DISTINCT") is not None}
        select = self._list(self._selected)
        if self._take("FROM"):
            source = self._source()
        elif self._ends_query() or self._is(*SET_OPERATORS, "WHERE", "ORDER", "LIMIT"):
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
        query = self._named[name.upper()] = self._subquery(word).query
        # Each reference is a copy of the query, so a chain of names can double in size at every step.
        sources = (part for part in parts_of(query) if isinstance(part, Source))
        if next(islice(sources, SOURCES_MAX, None), None) is not None:
            message = f"{name} expands to more than the limit of {SOURCES_MAX:,} sources"
            raise error_at(self._text, word.at, word.width, message)

    def _selected(self) -> Selected:
        word, expression = self._word, self._expression()
        alias = None if isinstance(expression, Star) else self._alias()
        return Selected(expression, alias, at=word.at, width=word.width)

    def _alias(self) -> str | None:
        if self._take("AS"):
            return self._name("an alias")
        word = self._word
        if self._is_as_of() or (self._is("RETENTION") and self._words[self._place + 1].kind == "number"):
            return None
        is_name = word.kind == "quoted" or (word.kind == "word" and word.upper not in NO_ALIAS)
        return self._name() if is_name else None

    def _is_as_of(self) -> bool:
        return self._is("FOR") and self._words[self._place + 1].upper == "SYSTEM_TIME"

    def _source(self) -> Source:
        is_function = self._is("TABLE", *time_windows.KINDS) and self._is_call()
        source = time_windows.window_table(self) if is_function else self._named_source()
        alias, as_of = self._alias(), None
        if self._is_as_of():
            for word in ("FOR", "SYSTEM_TIME", "AS", "OF"):
                self._need(word)
            as_of = self._expression()
        return replace(source, alias=alias or self._alias(), as_of=as_of)

    def _named_source(self) -> Source:
        """Parse a name or a subquery."""
        word = self._word
        if self._take("("):
            return Source("", None, self._subquery(word).query, at=word.at, width=word.width)
        if self._is("TOPIC") and (text := self._words[self._place + 1]).kind == "text":
            self._place += 2
            return Source(text.text, is_topic=True, at=text.at, width=text.width)
        name = self._topic_name("a stream, table or topic")
        width = self._words[self._place - 1].at + self._words[self._place - 1].width - word.at
        return Source(name, None, self._named.get(name.upper()), at=word.at, width=width)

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
        found: dict[str, Any] = {}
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
