"""Subqueries in expressions, including those that are correlated with the outer query by equalities.

    (SELECT SUM(cents) FROM payments p WHERE p.order_id = o.id)

runs once, as `SELECT SUM(cents), p.order_id FROM payments p GROUP BY p.order_id`. Each outer row then looks up
its `o.id` in that result. LIMIT and OFFSET apply to the rows of each key.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from msgspec.structs import replace

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.held_values import with_uuid_keys
from streamlog.sql.columns.in_values import InValues
from streamlog.sql.columns.plan import WINDOW_COLUMNS, ExpressionEvaluator, is_aggregate
from streamlog.sql.columns.scope import Scope
from streamlog.sql.formats.inference import actual_type
from streamlog.sql.functions.types import MOMENTS, UNKNOWN, SqlType, type_of_value
from streamlog.sql.functions.uuids import standard_uuids
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import changed, columns_in, conditions_of, conjunction, parts_of
from streamlog.sql.pull.hash_join import KeyIndex
from streamlog.sql.pull.pull_query import PullQuery, concatenated
from streamlog.sql.typedefs import Column, SqlValue

_IS_KEPT: Final = "satisfies having"
_IN_CONDITION: Final = (
    "a subquery can be correlated only by equalities that are combined with AND, as in p.order_id = o.id. For "
    "other conditions, JOIN the sources and use GROUP BY or DISTINCT; for NOT EXISTS, use LEFT JOIN and IS NULL"
)
_ELSEWHERE: Final = (
    "a subquery can use a column of an outer query only in its own WHERE clause, and not in a UNION or in a "
    "subquery in FROM. Move the comparison to WHERE or the calculation out of the subquery, or JOIN the sources"
)


class Correlation(msgspec.Struct):
    """A subquery without its references to outer queries. Each inner key must equal its outer key."""

    query: syntax.Query
    inner_keys: list[syntax.Expression]
    outer_keys: list[syntax.Expression]

    def for_all_keys(self, own: Scope) -> syntax.Query:
        """Return the query that computes the result for every key. The keys are its last selected columns.

        Without GROUP BY, a key that fails HAVING differs from one that has no rows, so the condition becomes a
        column. `own` has the columns of the query's sources.
        """
        query = self.query
        keys = tuple(self.inner_keys)

        def partitioned(node: syntax.Node) -> syntax.Node | None:
            if isinstance(node, syntax.Over):
                return replace(node, partition_by=(*node.partition_by, *keys))
            return None

        by_all = [getattr(item, "name", "").upper() for item in query.group_by] == ["ALL"]
        clauses = [*query.select, *query.order_by, *filter(None, [query.having, query.qualify])]
        is_grouped = query.group_by or any(is_aggregate(part) for item in clauses for part in parts_of(item))
        added = [syntax.Selected(key, f"key {number}") for number, key in enumerate(keys)]
        having = query.having
        if having is not None and not query.group_by:
            aliases = {item.alias.upper(): item.expression for item in query.select if item.alias}

            def resolved(node: syntax.Node) -> syntax.Node | None:
                is_alias = isinstance(node, syntax.Name) and not own.has(node)
                return aliases.get(getattr(node, "name", "").upper()) if is_alias else None

            added = [*added, syntax.Selected(changed(having, resolved), _IS_KEPT)]
            having = None
        return replace(
            query,
            select=(*changed(query.select, partitioned), *added),
            having=having,
            group_by=(*query.group_by, *keys) if is_grouped and not by_all else query.group_by,
            order_by=changed(query.order_by, partitioned),
            qualify=changed(query.qualify, partitioned),
            distinct_on=(*changed(query.distinct_on, partitioned), *keys) if query.distinct_on else (),
            limit=None,
            offset=0,
        )


class OuterReferences:
    """The names in a query that refer to the sources of the queries around it."""

    def __init__(self, text: str, own: ExpressionEvaluator, outer: Sequence[ExpressionEvaluator]) -> None:
        """Take the columns of the query itself, and those of each enclosing query, innermost last."""
        self._text = text
        self._own = own
        self._outer = outer

    def _is_outer(self, name: syntax.Node) -> bool:
        if not isinstance(name, syntax.Name) or self._own.scope().has(name):
            return False
        return any(rows.scope().has(name) for rows in self._outer)

    def _names_in(self, tree: object) -> Iterator[syntax.Name]:
        return filter(self._is_outer, columns_in(tree))

    def reject(self, query: syntax.Query) -> None:
        """Raise `SqlError` if a query refers to an outer query."""
        results = {item.alias.upper() for item in query.select if item.alias}
        bounds = set(map(str.upper, WINDOW_COLUMNS if query.window else ()))
        for tree, own in (
            ((query.where, *(join.on for join in query.joins)), set()),
            (query.select, bounds),
            (tuple(getattr(query, name) for name in syntax.RESULT_CLAUSES), results | bounds),
        ):
            for name in self._names_in(tree):
                if name.source is not None or name.name.upper() not in own:
                    raise error_at(self._text, name.at, name.width, _ELSEWHERE)

    def unqualified(self, query: syntax.Query) -> list[str]:
        """Return the outer columns that WHERE uses without the name of their source."""
        return [name.name for name in self._names_in(query.where) if name.source is None]

    def _as_null(self, node: syntax.Node) -> syntax.Node | None:
        return syntax.Literal(None) if self._is_outer(node) else None

    def without_selected(self, query: syntax.Query) -> syntax.Query:
        """Replace the outer columns in the select list with NULL. EXISTS does not use their values."""
        return replace(query, select=changed(query.select, self._as_null))

    def split(self, query: syntax.Query) -> Correlation:
        """Remove the conditions that refer to outer queries from WHERE, and return them as pairs of keys.

        Raises:
            SqlError: Such a condition is not an equality, or compares incompatible types.
        """
        own: list[syntax.Expression] = []
        pairs = []
        for condition in conditions_of(query.where) if query.where is not None else ():
            if any(self._names_in(condition)):
                pairs.append(self._pair(condition))
            else:
                own.append(condition)
        rest = replace(query, where=conjunction(own)) if pairs else query
        return Correlation(rest, [inner for inner, _ in pairs], [outer for _, outer in pairs])

    def _pair(self, condition: syntax.Expression) -> tuple[syntax.Expression, syntax.Expression]:
        """Return the inner and the outer key of a condition."""
        if all(map(self._is_outer, columns_in(condition))):
            return self._comparable(syntax.Literal(True), condition, condition)
        if isinstance(condition, syntax.Binary) and condition.operator == "=":
            for inner, outer in ((condition.left, condition.right), (condition.right, condition.left)):
                if not any(self._names_in(inner)) and all(map(self._is_outer, columns_in(outer))):
                    return self._comparable(inner, outer, condition)
        self._own.used([changed(condition, self._as_null)])  # Report a misspelled name first.
        raise error_at(self._text, condition.at, condition.width, _IN_CONDITION)

    def _comparable(
        self, inner: syntax.Expression, outer: syntax.Expression, condition: syntax.Node
    ) -> tuple[syntax.Expression, syntax.Expression]:
        """Check the types of two keys. If only one is a date or timestamp, convert both to timestamps."""
        at = condition.at
        width = condition.width
        types = {"inner": self._own.check(inner).type, "outer": UNKNOWN}
        for rows in self._outer:
            with suppress(SqlError):  # The key belongs to another query, or is checked as part of its own.
                types["outer"] = rows.check(outer).type
        equality = syntax.Binary("=", syntax.Name("inner"), syntax.Name("outer"), at=at, width=width)
        ExpressionEvaluator(self._text, types, ()).check(equality)
        pair = replace(equality, left=inner, right=outer)
        pair = with_uuid_keys(pair, lambda key: types["inner" if key is inner else "outer"])
        inner, outer = pair.left, pair.right
        names = {type.name for type in types.values()}
        if (types["inner"].name, types["outer"].name) == ("DECIMAL", "DOUBLE"):
            # Several decimals can equal one DOUBLE, and must then form one group.
            return syntax.Cast(inner, syntax.Type("DOUBLE"), at=at, width=width), outer
        if len(names) == 1 or names.isdisjoint((*MOMENTS, "TIME")):
            return inner, outer
        to = syntax.Type("TIME" if "TIME" in names else "TIMESTAMP")
        return syntax.Cast(inner, to, at=at, width=width), syntax.Cast(outer, to, at=at, width=width)


class KeyedResult:
    """The result of a subquery for each value of its outer keys."""

    def __init__(
        self, text: str, node: syntax.Subquery, keyed: PullQuery, key_count: int, unmatched: Column
    ) -> None:
        """Execute the query of `Correlation.for_all_keys`. `unmatched` is the result for any other key."""
        self._text = text
        self._node = node
        self._unmatched = unmatched
        names = [*(f"key {number}" for number in range(key_count)), _IS_KEPT]
        positions = [0, *(keyed.names.index(name) for name in names if name in keyed.names)]
        count, (self._values, *added) = concatenated(keyed.chunks(positions), len(positions))
        self._index = KeyIndex(added[:key_count], count)
        self._dropped = {
            row for column in added[key_count:] for row in range(count) if column[row] is not True
        }
        offset = node.query.offset
        limit = node.query.limit
        self._wanted = slice(offset, None if limit is None else offset + limit)
        self._members: dict[int | None, InValues] = {}
        self.type = keyed.types[0]
        """The type of the first column."""
        kinds = {*map(type, self._values), *map(type, unmatched)} - {type(None)}
        if not _are_of_type(kinds, self.type):
            self.type = UNKNOWN

    def exists(self, *keys: SqlValue) -> bool:
        """Return whether the subquery has a row."""
        rows = self._index.rows_of(keys)
        return bool(self._kept(rows) if rows else self._unmatched)

    def value(self, *keys: SqlValue) -> SqlValue:
        """Return the value of the subquery, or raise `SqlError` if it has several rows."""
        values = self._column(self._index.rows_of(keys))
        check_one_row(self._text, self._node, len(values))
        return values[0] if values else None

    def contains(self, value: SqlValue, *keys: SqlValue, are_uuids: bool) -> bool | None:
        """Evaluate `value IN (subquery)`."""
        rows = self._index.rows_of(keys)
        first = rows[0] if rows else None
        if first not in self._members:
            self._members[first] = InValues(
                standard_uuids(self._column(rows)) if are_uuids else self._column(rows)
            )
        return self._members[first].contains(value, False)

    def _kept(self, rows: Sequence[int]) -> range:
        """Return the indexes among the rows of a key that HAVING, OFFSET and LIMIT leave."""
        return range(0 if rows[0] in self._dropped else len(rows))[self._wanted]

    def _column(self, rows: Sequence[int]) -> Column:
        return [self._values[rows[index]] for index in self._kept(rows)] if rows else self._unmatched


def _are_of_type(kinds: set[type], type: SqlType) -> bool:
    """Return whether values of these Python types have a SQL type. In an undeclared column, they need not."""
    name = {"INTEGER": "BIGINT", "MAP": "STRUCT"}.get(type.name, type.name)
    return all(actual_type(kind, type).name in (name, type.name) for kind in kinds)


_WIDER: Final = {
    "INTEGER": ("BIGINT", "DECIMAL", "DOUBLE"),
    "BIGINT": ("DECIMAL", "DOUBLE"),
    "DECIMAL": ("DOUBLE",),
    "STRUCT": ("MAP",),
}
"""The other types whose columns can hold a value that looks like one of each type."""


def literal_of(node: syntax.Subquery, value: SqlValue, declared: SqlType) -> syntax.Literal:
    """Return the value of an uncorrelated subquery. It keeps its type if the value alone would suggest another."""
    known = type_of_value(value)
    if value is None or declared.name == known.name or declared.name in _WIDER.get(known.name, ()):
        known = declared
    return syntax.Literal(value, type=known, at=node.at, width=node.width)


def check_one_row(text: str, node: syntax.Subquery, count: int) -> None:
    """Raise `SqlError` if a subquery that is used as a value has several rows."""
    if count > 1:
        message = f"a subquery used as a value must return at most one row, not {count}"
        raise error_at(text, node.at, node.width, message)
