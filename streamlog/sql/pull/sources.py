"""Resolve the sources of a pull query: topics, tables, joins, subqueries, or a single row without FROM.

    SELECT ... FROM clicks c JOIN (SELECT ...) u ON ... WHERE ms > (SELECT AVG(ms) FROM clicks)
                    Scan          Subquery                         scalar, evaluated first

The columns of an undeclared topic come from a sample. If a query is invalid, it is checked again with the types of
those columns unknown. That shows whether more records could make it valid, and only then are they read.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.cell_text import with_cell_text
from streamlog.sql.columns.membership import InSet, InValues
from streamlog.sql.columns.plan import QueryInput
from streamlog.sql.columns.precedence import with_precedence
from streamlog.sql.columns.rare_fields import NewFields, find_fractions, find_unknown_column
from streamlog.sql.columns.scan import Scan
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.columns.window_tables import WindowTable
from streamlog.sql.functions.aggregates import AGGREGATES
from streamlog.sql.functions.registry import FUNCTIONS, SYNONYMS
from streamlog.sql.functions.types import UNKNOWN, SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import changed, name_of, parts_of, shape
from streamlog.sql.pull.joins import JoinedRows, JoinSource
from streamlog.sql.pull.materialized_tables import MaterializedTable
from streamlog.sql.pull.pull_query import ColumnarResult, PullQuery
from streamlog.sql.pull.subqueries import SingleRow, Subquery
from streamlog.sql.typedefs import Block, Parameters

if TYPE_CHECKING:
    from streamlog.sql.context import Context

_OF_NOW: Final = ("NOW", "CURRENT_DATE", "UNIX_TIMESTAMP", "UNIX_DATE")
"""Functions that return the same value for every row of a result if they have no arguments."""
_UNORDERED: Final = (
    *("COUNT", "COUNT_IF", "COUNT_DISTINCT", "SUM", "SUM_DISTINCT", "AVG", "AVG_DISTINCT", "MIN", "MAX"),
    *("STDDEV_SAMP", "VARIANCE", "CORRELATION", "MEDIAN", "PERCENTILE", "PERCENTILE_DISC", "HISTOGRAM"),
)
"""Aggregates whose result does not depend on the order of the rows."""


def ask(context: Context, text: str, query: syntax.Query, parameters: Parameters) -> ColumnarResult:
    """Resolve the sources of a pull query and execute it.

    Raises:
        SqlError: The query is invalid or cannot be evaluated.
    """
    statement = _Statement(context, text, query, parameters)
    result = statement.validated().answer()
    return statement.validated().answer() if statement.add_new_fields() else result


def depends(query: syntax.Query) -> bool:
    """Return whether a query has subqueries or current-time calls that must be evaluated first."""
    return any(
        isinstance(part, syntax.Subquery)
        or (isinstance(part, syntax.Call) and SYNONYMS.get(part.name, part.name) in _OF_NOW)
        for part in parts_of(query)
    )


def _depends_on_order(query: syntax.Query) -> bool:
    """Return whether the values in a result, as opposed to their order, depend on the order of joined rows."""
    unordered = [AGGREGATES[name] for name in _UNORDERED]
    return any(
        isinstance(part, syntax.Over)
        or (isinstance(part, syntax.Call) and AGGREGATES.get(part.name) not in (None, *unordered))
        for part in parts_of(query)
    )


class _Untyped:
    """An empty table with the columns of a topic, in which the inferred fields can have any type."""

    named = None

    def __init__(self, topic: TopicSource) -> None:
        inferred = topic.inferred_fields
        self.shown: Sequence[str] = topic.shown
        self.columns: Mapping[str, SqlType] = {
            name: UNKNOWN if name in inferred else type for name, type in topic.columns.items()
        }

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        return iter(())


class _Statement:
    """The planner of one statement. All its queries share the inferred columns and the current time."""

    def __init__(self, context: Context, text: str, query: syntax.Query, parameters: Parameters) -> None:
        self._context, self._text, self._query, self._parameters = context, text, query, parameters
        self._sources: dict[tuple[str, bool], tuple[TopicSource | MaterializedTable, bool]] = {}
        self._new_fields: list[NewFields] = []
        self._members: dict[Any, InValues] = {}
        self._now: dict[str, Any] = {}
        self._is_dry_run = False
        """Whether the statement is only being checked, with the types of sampled columns unknown."""

    def validated(self) -> PullQuery:
        """Plan the statement, inferring columns from more records if that can make it valid."""
        while True:
            self._new_fields, self._members = [], {}
            try:
                return self._planned(self._query)
            except SqlError:
                if not self._samples or not self._infer_more():
                    raise

    def add_new_fields(self) -> bool:
        """Add what the last execution found beyond the samples, and return whether any columns changed."""
        return any([field.add_to_topic() for field in self._new_fields])  # noqa: C419 (each call is needed)

    # -- sampled columns -------------------------------------------------------------------------------------

    @property
    def _samples(self) -> list[TopicSource]:
        """The topics whose columns were inferred from only some of their records."""
        return [
            source
            for source, _ in self._sources.values()
            if isinstance(source, TopicSource) and source.is_sample
        ]

    def _infer_more(self) -> bool:
        """Read the records that could make the statement valid, and return whether to plan again."""
        self._is_dry_run = True
        try:
            self._planned(self._query)
        except SqlError as remaining:
            return find_unknown_column(self._text, self._query, remaining, self._samples)
        finally:
            self._is_dry_run = False
        return any([topic.look_at_all() for topic in self._samples])  # noqa: C419 (each call is needed)

    # -- planning --------------------------------------------------------------------------------------------

    def _planned(self, query: syntax.Query) -> PullQuery:
        text, parameters = self._text, self._parameters
        query = self._with_values(query)
        sources = [query.source, *(join.source for join in query.joins)]
        tables = [self._table(source) for source in sources]
        topics = [
            None if source.query or not source.name else self._sources[source.name, source.is_topic][0]
            for source in sources
        ]
        query = with_cell_text(query, topics, parameters)
        tables = [
            (
                table if source.windows is None else WindowTable(text, table, source.windows, parameters),
                is_table,
            )
            for source, (table, is_table) in zip(sources, tables, strict=True)
        ]
        names = [source.alias or source.name or f"query_{number}" for number, source in enumerate(sources, 1)]
        query = with_precedence(
            query, names, [topic or table for topic, (table, _) in zip(topics, tables, strict=True)]
        )
        times: tuple[syntax.Expression, ...] = tuple(
            syntax.Name("rowtime", name if query.joins else None, at=source.at, width=source.width)
            for name, source, (table, is_table) in zip(names, sources, tables, strict=True)
            if not is_table and "rowtime" in map(str.lower, table.columns)
        )
        if query.window is not None and query.window.time is None and not times:
            message = "WINDOW requires a stream, or a subquery with a column named rowtime"
            raise error_at(text, query.window.at, query.window.width, message)
        time = times[0] if len(times) == 1 else syntax.Call("GREATEST", times)
        if query.window is not None and query.window.time is not None:
            time = query.window.time
        table = tables[0][0]
        if query.joins:
            sides = [JoinSource(name, table) for name, (table, _) in zip(names, tables, strict=True)]
            keeps_order = _depends_on_order(self._query)
            table = JoinedRows(text, query.joins, sides, parameters, query.where, keeps_order)
        elif isinstance(table, MaterializedTable):
            table = table.narrowed(query.where, parameters)
        return PullQuery(text, query, table, parameters, time)

    def _table(self, source: syntax.TableReference) -> tuple[QueryInput, bool]:
        """Return the rows of a source, and whether it is a table with one row per key."""
        if source.query is not None:
            return self._subquery(source.query, source.united), False
        if not source.name:
            return SingleRow(), False
        key, context = (source.name, source.is_topic), self._context
        if key not in self._sources:
            stored = None
            if not source.is_topic:
                context.catch_up([source.name])
                stored = context.stores.table(source.name)
            self._sources[key] = (
                context.planner.table(self._text, source) if stored is None else (stored, True)
            )
            if isinstance(topic := self._sources[key][0], TopicSource):
                find_fractions(topic, self._query)
        table, is_table = self._sources[key]
        if isinstance(table, MaterializedTable):
            return table, is_table
        if not table.is_sample or not table.inferred_fields:
            return Scan(table), is_table
        if self._is_dry_run:
            return _Untyped(table), is_table
        self._new_fields.append(NewFields(table, self._query))
        return Scan(table, self._new_fields[-1]), is_table

    def _subquery(self, query: syntax.Query, united: Sequence[tuple[str, syntax.Query]]) -> Subquery:
        first = self._planned(query)
        others = []
        for kind, operand in united:
            other = self._planned(operand)
            if len(other.names) != len(first.names):
                counts = f"{len(first.names)} and {len(other.names)}"
                message = f"both sides of {kind} must have the same number of columns, not {counts}"
                raise error_at(self._text, operand.at, operand.width, message)
            others.append((kind, other))
        return Subquery(first, others)

    def _with_values(self, query: syntax.Query) -> syntax.Query:
        """Return the query with its subqueries and current-time calls replaced by their values."""
        if not depends(query):
            return query
        change = self._value
        select = []
        for number, item in enumerate(query.select, 1):
            expression = changed(item.expression, change)
            alias = (
                item.alias
                if expression == item.expression
                else item.alias or name_of(item.expression, number)
            )
            select.append(msgspec.structs.replace(item, expression=expression, alias=alias))
        fields = {
            name: changed(getattr(query, name), change)
            for name in ("where", "group_by", "having", "order_by")
        }
        joins = tuple(msgspec.structs.replace(join, on=changed(join.on, change)) for join in query.joins)
        return msgspec.structs.replace(query, select=tuple(select), joins=joins, **fields)

    def _value(self, node: syntax.Node) -> syntax.Node | None:
        at, width = node.at, node.width
        if isinstance(node, syntax.In) and node.values and isinstance(node.values[0], syntax.Subquery):
            key = shape(node.values[0])  # GROUP BY can repeat a selected expression, and both must be equal.
            if key not in self._members:
                self._members[key] = InValues(self._column(node.values[0]))
            members = self._members[key]
            return InSet(changed(node.operand, self._value), members, node.is_not, at=at, width=width)
        if isinstance(node, syntax.Subquery):
            column = self._column(node)
            value = next(column, None)
            if more := sum(1 for _ in column):
                message = f"a subquery used as a value must return at most one row, not {more + 1}"
                raise error_at(self._text, at, width, message)
            return syntax.Literal(value, at=at, width=width)
        if isinstance(node, syntax.Call) and not node.arguments:
            name = SYNONYMS.get(node.name, node.name)
            if name in _OF_NOW and not FUNCTIONS[name].least:
                return syntax.Literal(self._now.setdefault(name, FUNCTIONS[name].call()), at=at, width=width)
        return None

    def _column(self, node: syntax.Subquery) -> Iterator[Any]:
        planned = self._planned(node.query)
        if len(planned.names) != 1:
            message = f"this subquery must return one column, not {len(planned.names)}"
            raise error_at(self._text, node.at, node.width, message)
        for _, (column,) in () if self._is_dry_run else planned.chunks([0]):
            yield from column
