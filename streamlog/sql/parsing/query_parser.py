"""The parser for SELECT, with one method for each clause."""

from collections.abc import Mapping, Sequence
from itertools import islice
from typing import Any, Final

from msgspec.structs import replace

from streamlog.sql.lexer import Token, error_at
from streamlog.sql.parsing import phrases, time_windows, unsupported
from streamlog.sql.parsing.expression_parser import CLAUSES, JOINS, ExpressionParser
from streamlog.sql.parsing.qualifiers import with_full_qualifiers
from streamlog.sql.parsing.time_windows import calendar_of
from streamlog.sql.parsing.tree_transforms import changed, parts_of
from streamlog.sql.syntax import (
    Expression,
    Join,
    Literal,
    Name,
    Node,
    Over,
    Query,
    Selected,
    Star,
    TableReference,
    Window,
)

SOURCES_MAX: Final = 1_000
"""The maximum number of sources in a WITH query, after the names of other WITH queries are expanded."""
JOINS_MAX: Final = 256
"""The maximum number of joins in one FROM clause."""
CHAIN_MAX: Final = 200
"""The maximum number of WITH queries of which each reads the one before."""
SET_OPERATORS: Final = ("UNION", "EXCEPT", "INTERSECT")
_OF_ROWS: Final = ("select", "source", "joins", "window", "where", "group_by", "having", "qualify")
"""The clauses that are evaluated before DISTINCT."""


def _united(begin: Token, first: Query, others: Sequence[tuple[str, Query]]) -> Query:
    """Combine queries with set operations into one query, positioned at the token `begin`."""
    place: dict[str, Any] = {"at": begin.at, "width": begin.width}
    everything = Selected(Star(**place), **place)
    return Query((everything,), TableReference("", None, first, tuple(others), **place), **place)


def _depth_of(query: Query | None) -> int:
    """Return the number of queries that are nested as each other's first source."""
    depth = 0
    while query is not None:
        query, depth = query.source.query, depth + 1
    return depth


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
                kind, previous = others.pop()
                other = _united(begin, previous, [("INTERSECT", other)])
            others.append((f"{kind} ALL" if is_all else kind, other))
        if others:
            made = _united(begin, self._rewritten(made), others)
        query: dict[str, Any] = {}
        if self._take("ORDER"):
            self._need("BY")
            query["order_by"] = self._with_windows(self._list(self._order), {})
            if self._is("LIMIT", "OFFSET", "FETCH"):
                query |= self._counts("LIMIT", "OFFSET", "FETCH")
        if self._take("GRACE"):
            self._need("PERIOD")
            query["grace_ms"] = self._duration_ms()
        if self._take("RETENTION"):
            query["retention_ms"] = self._duration_ms()
        if self._take("EMIT"):
            query["emit"] = self._need("CHANGES", "FINAL")
        if "counts" not in query:
            query |= self._counts("LIMIT", "OFFSET", "FETCH")
        if not self._ends_query():
            self._fail([*CLAUSES, ";"], [*CLAUSES, "JOIN", "UNION"])
        self._named = outer
        return self._rewritten(replace(made, **query))

    def _rewritten(self, query: Query) -> Query:
        """Rewrite the forms that stand for others: USING, windows in GROUP BY, and DISTINCT after those or OVER."""
        query = with_full_qualifiers(self._text, query)
        if any(join.using for join in query.joins):
            query = phrases.without_using(query)
        is_grouped = bool(query.group_by)
        query = time_windows.with_group_window(self._text, query)
        if query.is_distinct and (
            is_grouped
            or query.qualify
            or any(isinstance(part, Over) for item in query.select for part in parts_of(item))
        ):
            place: dict[str, Any] = {"at": query.at, "width": query.width}
            rows = {name: getattr(query, name) for name in _OF_ROWS}
            source = TableReference("", None, Query(**rows, **place), **place)
            rows = dict.fromkeys(("window", "where", "having", "qualify"), None) | {
                "joins": (),
                "group_by": (),
                "source": source,
            }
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
            left = [keyword for keyword in left if (keyword == "OFFSET") is not (name == "OFFSET")]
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
        if query["is_distinct"] and self._take("ON"):
            self._need("(")
            query = {"distinct_on": self._list(self._expression)}
            self._need(")")
        select = self._list(self._selected)
        if self._take("FROM"):
            source = self._source()
        elif self._ends_query() or self._is(*SET_OPERATORS, "WHERE", "ORDER", "LIMIT"):
            source = TableReference("", at=begin.at, width=begin.width)  # A single row: SELECT NOW()
        else:
            self._fail([",", "FROM"])
        joins: list[Join] = []
        while self._is(*JOINS, ","):
            if len(joins) == JOINS_MAX:
                message = f"too many joins; the limit is {JOINS_MAX}"
                raise error_at(self._text, self._word.at, self._word.width, message)
            joins.append(self._join())
        window = self._window() if not self._is_named_window() and self._take("WINDOW") else None
        if self._take("WHERE"):
            query["where"] = self._expression()
        for clause, field in (("GROUP", "group_by"), ("PARTITION", "partition_by")):
            if self._take(clause):
                self._need("BY")
                query[field] = self._key_list()
        if self._take("HAVING"):
            query["having"] = self._expression()
        named = self._list(self._named_window) if self._is_named_window() and self._take("WINDOW") else ()
        if self._take("QUALIFY"):
            (query["qualify"],) = self._with_windows((self._expression(),), dict(named))
        select = self._with_windows(select, dict(named))
        query["distinct_on"] = self._with_windows(query.get("distinct_on", ()), dict(named))
        return Query(select, source, tuple(joins), window, at=begin.at, width=begin.width, **query)

    def _is_named_window(self) -> bool:
        return self._is("WINDOW") and self._is_name(1) and self._words[self._place + 2].upper == "AS"

    def _named_window(self) -> tuple[str, Over]:
        """Parse `name AS (PARTITION BY ...)` into a window function without a name."""
        word, name = self._word, self._name("a window name")
        self._need("AS")
        return name.upper(), phrases.over_definition(self, Over("", (), at=word.at, width=word.width))

    def _with_windows[T](self, nodes: tuple[T, ...], named: Mapping[str, Over]) -> tuple[T, ...]:
        """Replace each `OVER name` with its definition."""

        def defined(node: Node) -> Node | None:
            if not isinstance(node, Over) or node.window is None:
                return node if isinstance(node, Query) else None
            if node.window.upper() not in named:
                message = (
                    f"there is no window {node.window!r} here; only the select list and QUALIFY can use one, after "
                    f"WINDOW {node.window} AS (...) has been added to the query"
                )
                raise error_at(self._text, node.at, node.width, message)
            found = named[node.window.upper()]
            return replace(found, name=node.name, arguments=node.arguments, at=node.at, width=node.width)

        return changed(nodes, defined) if self._uses_named_windows else nodes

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
        columns = self._list(self._name, ")") if self._take("(") else ()
        self._need("AS")
        self._need("(")
        query = self._subquery(word).query
        query = self._named[name.upper()] = self._with_columns(query, columns, word) if columns else query
        # Each reference is a copy of the query, so a chain of names can double in size at every step.
        sources = (part for part in parts_of(query) if isinstance(part, TableReference))
        if next(islice(sources, SOURCES_MAX, None), None) is not None:
            message = f"{name} expands to more than the limit of {SOURCES_MAX:,} sources"
            raise error_at(self._text, word.at, word.width, message)
        if _depth_of(query) > CHAIN_MAX:
            message = f"{name} is a chain of more than the limit of {CHAIN_MAX} queries"
            raise error_at(self._text, word.at, word.width, message)

    def _with_columns(self, query: Query, columns: Sequence[str], word: Token) -> Query:
        """Give the result columns of a query the names in a list such as that of `WITH name (a, b)`."""
        place: dict[str, Any] = {"at": word.at, "width": word.width}
        first = query.select[0]
        is_added = isinstance(first.expression, Star) and first.at == query.at  # around a UNION or DISTINCT
        if is_added and query.source.query is not None and not query.order_by:
            inner = self._with_columns(query.source.query, columns, word)
            return replace(query, source=replace(query.source, query=inner))
        if len(columns) != len(query.select) or any(
            isinstance(item.expression, Star) for item in query.select
        ):
            message = (
                f"a list of {len(columns)} column names requires a query that selects as many, without *"
            )
            raise error_at(self._text, word.at, word.width, message)
        own = [
            replace(item, alias=item.alias or f"column {number}") for number, item in enumerate(query.select)
        ]
        select = tuple(
            Selected(Name(str(item.alias), **place), name, **place)
            for item, name in zip(own, columns, strict=True)
        )
        return Query(select, TableReference("", None, replace(query, select=tuple(own)), **place), **place)

    def _selected(self) -> Selected:
        word, expression = self._word, self._expression()
        alias = None if isinstance(expression, Star) else self._alias()
        return Selected(expression, alias, at=word.at, width=word.width)

    def _alias(self) -> str | None:
        if self._take("AS"):
            return self._name("an alias")
        return self._name() if self._is_alias() and not self._is_qualify() else None

    def _is_alias(self, ahead: int = 0) -> bool:
        """Return whether the current token, or a later one, is a name that starts no clause, except for QUALIFY."""
        if not self._is_name(ahead):
            return False
        word, after = self._words[self._place + ahead : self._place + ahead + 2]
        return (word.upper, after.upper or after.kind) not in (
            ("FOR", "SYSTEM_TIME"),
            ("RETENTION", "number"),
        )

    def _is_qualify(self) -> bool:
        """Return whether QUALIFY and a condition follow. The word is not reserved, so it can also be an alias."""
        if not self._is("QUALIFY"):
            return False
        after = self._words[self._place + 1]
        if after.upper == "(":  # The alias of a subquery can have a list of column names.
            return not (self._is_name(2) and self._words[self._place + 3].upper in (",", ")"))
        if after.upper in ("LEFT", "RIGHT"):
            return self._is_call(1)
        return self._is_alias(1) or after.kind in ("number", "text") or after.upper in ("?", "-", "+")

    def _is_as_of(self) -> bool:
        return self._is("FOR") and self._words[self._place + 1].upper == "SYSTEM_TIME"

    def _source(self) -> TableReference:
        is_function = self._is("TABLE", *time_windows.KINDS) and self._is_call()
        source = time_windows.window_table(self) if is_function else self._named_source()
        word, alias, as_of = self._word, self._alias(), None
        if source.query is not None and source.windows is None and alias is not None and self._take("("):
            source = replace(
                source, query=self._with_columns(source.query, self._list(self._name, ")"), word)
            )
        if self._is_as_of():
            for keyword in ("FOR", "SYSTEM_TIME", "AS", "OF"):
                self._need(keyword)
            as_of = self._expression()
        return replace(source, alias=alias or self._alias(), as_of=as_of)

    def _named_source(self) -> TableReference:
        """Parse a name or a subquery."""
        word = self._word
        if self._take("("):
            return TableReference("", None, self._subquery(word).query, at=word.at, width=word.width)
        if self._is("TOPIC") and (text := self._words[self._place + 1]).kind == "text":
            self._place += 2
            return TableReference(text.text, is_topic=True, at=text.at, width=text.width)
        name = self._topic_name("a stream, table or topic")
        width = self._words[self._place - 1].at + self._words[self._place - 1].width - word.at
        return TableReference(name, None, self._named.get(name.upper()), at=word.at, width=width)

    def _join(self) -> Join:
        word = self._word
        unsupported.check_join(self._text, self._words, self._place)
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
            "TIME": "zone",
        }
        size = ""
        while True:
            what = self._need(*(name for name, field in wanted.items() if field not in found))
            if second := {"ADVANCE": "BY", "GRACE": "PERIOD", "TIME": "ZONE"}.get(what):
                self._need(second)
            if what == "SIZE":
                size = " ".join(part.text.upper() for part in self._words[self._place : self._place + 2])
            if what == "SIZE" and "MONTH" in size:
                found["size_ms"] = self._count()  # The calendar replaces it.
                self._need("MONTH", "MONTHS")
            else:
                found[wanted[what]] = self._string() if what == "TIME" else self._duration_ms()
            if not self._take(","):
                break
        if "size_ms" not in found or (kind == "HOPPING" and "advance_ms" not in found):
            self._fail([", SIZE" if "size_ms" not in found else ", ADVANCE BY"])
        if not self._take(")"):
            self._fail([",", ")"])
        try:
            if calendar := calendar_of(kind, size, found.pop("zone", None)):
                found |= {"calendar": calendar, "size_ms": calendar.longest_ms}
        except ValueError as error:
            raise error_at(self._text, word.at, word.width, str(error)) from None
        return Window(kind, at=word.at, width=word.width, **found)
