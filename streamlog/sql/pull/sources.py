"""Resolve the sources of a pull query: topics, tables, joins, subqueries, or a single row without FROM.

    SELECT ... FROM clicks c JOIN (SELECT ...) u ON ... WHERE ms > (SELECT AVG(ms) FROM clicks)
                    Scan          Subquery                         scalar, evaluated first

The columns of an undeclared topic come from a sample. If a query is invalid, it is checked again with the types of
those columns unknown. That shows whether more records could make it valid, and only then are they read.
"""

from collections.abc import Collection, Container, Iterator, Sequence
from contextlib import suppress
from functools import cached_property, partial
from itertools import chain
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.cell_text import with_cell_text
from streamlog.sql.columns.computed_fields import Needs
from streamlog.sql.columns.file_types import with_file_types
from streamlog.sql.columns.in_values import InValues
from streamlog.sql.columns.membership import InSet, Lookup
from streamlog.sql.columns.plan import ExpressionEvaluator, QueryInput
from streamlog.sql.columns.precedence import with_precedence
from streamlog.sql.columns.ranges import END
from streamlog.sql.columns.rare_fields import (
    NewFields,
    find_field,
    find_hidden_fields,
    find_other_spellings,
    find_unknown_column,
    has_star,
)
from streamlog.sql.columns.scan import ROW_ORDER, Scan
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.conversions import is_strict
from streamlog.sql.execution import current_moment
from streamlog.sql.functions.aggregates import AGGREGATES, IN_ROW_ORDER
from streamlog.sql.functions.comparable_forms import TEXT_AS_UUID
from streamlog.sql.functions.held_types import UUIDS
from streamlog.sql.functions.registry import FUNCTIONS, SYNONYMS, built_in_name
from streamlog.sql.functions.types import BOOLEAN, UNKNOWN
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import changed, fingerprint, name_of, parts_of, with_case
from streamlog.sql.pull.dotted_fields import with_dotted_fields
from streamlog.sql.pull.materialized_tables import MaterializedTable
from streamlog.sql.pull.pull_query import ColumnarResult, PullQuery
from streamlog.sql.result_values import ResultValues
from streamlog.sql.typedefs import Block, Fingerprint, Parameters
lazy from streamlog.sql.columns.text_cells import with_text_cell
lazy from streamlog.sql.columns.window_tables import WindowTable
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.common.volatility import is_clock
lazy from streamlog.sql.pull.correlation import KeyedResult, OuterReferences, check_one_row, literal_of
lazy from streamlog.sql.pull.joins import JoinedRows, JoinSource
lazy from streamlog.sql.pull.past_rows import check_unchanged
lazy from streamlog.sql.pull.subqueries import SharedRows, SingleRow, Subquery

_OF_NOW: Final = ("NOW", "CURRENT_DATE", "UNIX_TIMESTAMP", "UNIX_DATE")
"""Functions that return the same value for every row of a result if they have no arguments."""
_UNORDERED: Final = (
    *("COUNT", "COUNT_IF", "COUNT_DISTINCT", "SUM", "SUM_DISTINCT", "AVG", "AVG_DISTINCT", "MIN", "MAX"),
    *("STDDEV_SAMP", "VARIANCE", "CORRELATION", "MEDIAN", "PERCENTILE", "PERCENTILE_DISC", "HISTOGRAM"),
    *("STDDEV_POP", "VAR_POP", "BOOL_AND", "BOOL_OR"),
)
"""Aggregates whose result does not depend on the order of the rows."""


def ask(context: Context, text: str, query: syntax.Query, parameters: Parameters) -> ColumnarResult:
    """Resolve the sources of a pull query and execute it.

    Raises:
        SqlError: The query is invalid or cannot be evaluated.
    """
    statement = Statement(context, text, query, parameters)
    result = statement.answer(statement.validated())
    return statement.answer(statement.validated()) if statement.add_new_fields() else result


def depends(query: syntax.Query) -> bool:
    """Return whether a query has subqueries or current-time calls that must be evaluated first."""
    return any(
        isinstance(part, syntax.Subquery)
        or (isinstance(part, syntax.Call) and SYNONYMS.get(part.name, part.name) in _OF_NOW)
        for part in parts_of(query)
    )


def _depends_on_order(query: syntax.Query) -> bool:
    """Return whether the values in a result, as opposed to their order, depend on the order of joined rows."""
    unordered = [AGGREGATES.get(name) for name in _UNORDERED]
    return any(
        isinstance(part, syntax.Over)
        or (isinstance(part, syntax.Call) and AGGREGATES.get(part.name) not in (None, *unordered))
        for part in parts_of(query)
    )


def _needs_row_order(query: syntax.Query, of_table: bool = False) -> bool:
    """Return whether a statement has an aggregate whose result shows the order of a stream's or a table's rows."""
    calls = (part.name for part in parts_of(query) if isinstance(part, syntax.Call))
    if of_table:
        return any(name.endswith("_BY_OFFSET") for name in calls)
    return any(name in AGGREGATES and AGGREGATES[name].name in IN_ROW_ORDER for name in calls)


def _can_vary(node: syntax.Node) -> bool:
    """Return whether a node calls RANDOM, UUID or a user-defined function."""
    return (
        isinstance(node, syntax.Call)
        and node.name not in AGGREGATES
        and built_in_name(node.name) in (None, "RANDOM", "UUID")
    )


def _definition(source: syntax.TableReference) -> tuple[str, int]:
    """Identify the WITH query that a source names, by its name and its position in the text."""
    return source.name.upper(), -1 if source.query is None else source.query.at


class _NoRows:
    """An empty table with the columns of another. The `untyped` ones can have any type."""

    def __init__(self, table: QueryInput, untyped: Container[str] = ()) -> None:
        self.named = table.named
        self.shown = table.shown
        self.columns = {name: UNKNOWN if name in untyped else type for name, type in table.columns.items()}

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        return iter(())


class _Sources(msgspec.Struct):
    """The FROM and JOIN clauses of one SELECT. Each list has an item for each source."""

    references: list[syntax.TableReference]
    names: list[str]
    tables: list[tuple[QueryInput, bool]]
    """The rows, and whether they are a table with one row per key."""
    topics: list[TopicSource | MaterializedTable | None]


class Statement:
    """The planner of one statement. All its queries share the inferred columns and the current time."""

    def __init__(self, context: Context, text: str, query: syntax.Query, parameters: Parameters) -> None:
        self._context = context
        self._text = text
        self._query = query
        self._parameters = parameters
        self._sources: dict[tuple[str, bool], tuple[TopicSource | MaterializedTable, bool]] = {}
        self._new_fields: list[NewFields] = []
        self._outer: list[ExpressionEvaluator] = []
        """The columns of the queries in whose expressions the current subquery is, innermost last."""
        self._shared: dict[tuple[str, int], SharedRows] = {}
        self._now: dict[str, Any] = {}
        self._has_new_columns = False
        self._is_dry_run = False
        """Whether the statement is only being checked, with the types of sampled columns unknown."""

    def validated(self) -> PullQuery:
        """Plan the statement, inferring columns from more records if that can make it valid."""
        while True:
            try:
                return with_file_types(self._query, self._topics, self._new_plan)
            except SqlError as error:
                if not any(topic.may_lack_columns for topic in self._topics()) or not self._infer_more():
                    raise with_text_cell(error, self._text, self._query, self._topics()) from None

    def answer(self, question: PullQuery) -> ColumnarResult:
        """Execute the plan that `validated` has returned."""
        try:
            result = question.answer()
            return replace(result, columns=ResultValues(result.types, self._shows_zones).of(result.columns))
        except SqlError:  # As in SUM(value), the query may mean a field that the sample lacked.
            if not find_hidden_fields(self._query, self._topics()):
                raise
        self._has_new_columns = True
        return self.answer(self.validated())

    def _shows_zones(self) -> bool:
        return is_strict() or any(topic.is_ksqldb and topic.shows_zones for topic in self._topics())

    def _new_plan(self) -> PullQuery:
        self._new_fields = []
        self._shared = {}
        return self._planned(self._query)

    def _topics(self) -> list[TopicSource]:
        return [source for source, _ in self._sources.values() if isinstance(source, TopicSource)]

    def add_new_fields(self) -> bool:
        """Add what the last execution found beyond the samples, and return whether any columns changed."""
        changes = [field.add_to_topic() for field in self._new_fields]
        changes += [topic.add_hidden_fields() for topic in self._topics()]
        changes += [topic.add_log_columns() for topic in self._topics()]
        return any(changes) or self._has_new_columns

    # -- sampled columns -------------------------------------------------------------------------------------

    @property
    def _samples(self) -> list[TopicSource]:
        """The topics whose columns were inferred from only some of their records."""
        return [topic for topic in self._topics() if topic.is_sample]

    def _infer_more(self) -> bool:
        """Read the records that could make the statement valid, and return whether to plan again."""
        if find_hidden_fields(self._query, self._topics()):
            return True
        self._is_dry_run = True
        self._shared = {}
        try:
            self._planned(self._query)
        except SqlError as remaining:
            return find_unknown_column(self._text, self._query, remaining, self._topics())
        finally:
            self._is_dry_run = False
        return any([topic.look_at_all() for topic in self._samples])  # noqa: C419 (each call is needed)

    # -- planning --------------------------------------------------------------------------------------------

    def _planned(self, query: syntax.Query) -> PullQuery:
        query, sources = self._with_sources(query)
        return self._over(self._with_values(query, sources), sources)

    def _with_sources(self, query: syntax.Query) -> tuple[syntax.Query, _Sources]:
        """Resolve the sources of a query, and the names that refer to fields of their columns."""
        references = [query.source, *(join.source for join in query.joins)]
        tables = [self._table(source) for source in references]
        topics = [
            None if source.query or not source.name else self._sources[source.name, source.is_topic][0]
            for source in references
        ]
        names = [
            source.alias or source.name or f"query_{number}" for number, source in enumerate(references, 1)
        ]
        sources = _Sources([replace(source, windows=None) for source in references], names, tables, topics)
        scopes = [rows.scope() for rows in (self._columns_of(sources), *self._outer)]
        of_lines = {
            name.upper()
            for topic in topics
            if isinstance(topic, TopicSource)
            for name in filter(topic.flattens_json, topic.columns)
        }
        query = with_dotted_fields(query, scopes, of_lines)
        # The time of a window table function can be such a field too.
        return query, replace(sources, references=[query.source, *(join.source for join in query.joins)])

    def _windowed(self, sources: _Sources) -> list[tuple[QueryInput, bool]]:
        """Apply the window table functions to the tables of the sources."""
        text = self._text
        parameters = self._parameters
        return [
            (
                table if source.windows is None else WindowTable(text, table, source.windows, parameters),
                is_table,
            )
            for source, (table, is_table) in zip(sources.references, sources.tables, strict=True)
        ]

    def _columns_of(self, sources: _Sources) -> ExpressionEvaluator:
        """Return an evaluator that resolves names among the columns of all the sources."""
        types = {}
        named = {}
        for number, (source, (table, _)) in enumerate(
            zip(sources.names, self._windowed(sources), strict=True)
        ):
            for name, type in table.columns.items():
                types[f"{number}.{name}"] = type
                named[f"{number}.{name}"] = (source, name)
        return ExpressionEvaluator(self._text, types, self._parameters, named=named)

    def _over(self, query: syntax.Query, sources: _Sources, is_empty: bool = False) -> PullQuery:
        """Plan a query whose subqueries have been evaluated. If `is_empty` is true, it reads no rows."""
        text = self._text
        parameters = self._parameters
        names = sources.names
        topics = sources.topics
        if self._outer:
            OuterReferences(text, self._columns_of(sources), self._outer).reject(query)
        query = with_cell_text(query, topics, parameters)
        tables = self._windowed(sources)
        query = with_precedence(
            query, names, [topic or table for topic, (table, _) in zip(topics, tables, strict=True)]
        )
        times: tuple[syntax.Expression, ...] = tuple(
            syntax.Name("rowtime", name if query.joins else None, at=source.at, width=source.width)
            for name, source, (table, is_table) in zip(names, sources.references, tables, strict=True)
            if not is_table and "rowtime" in map(str.lower, table.columns)
        )
        if query.window is not None and query.window.time is None and not times:
            message = "WINDOW requires a stream, or a subquery with a column named rowtime"
            raise error_at(text, query.window.at, query.window.width, message)
        time = times[0] if len(times) == 1 else syntax.Call("GREATEST", times)
        if query.window is not None and query.window.time is not None:
            time = query.window.time
        table = tables[0][0]
        order: syntax.Expression | None = None
        streams = [(name, rows) for name, (rows, is_table) in zip(names, tables, strict=True) if not is_table]
        if not streams and not query.joins and ROW_ORDER in table.columns:
            order = syntax.Name(ROW_ORDER)
        elif streams and ROW_ORDER in streams[0][1].columns and _needs_row_order(self._query):
            order = syntax.Name(ROW_ORDER, streams[0][0] if query.joins else None)
        if query.joins:
            sides = [JoinSource(name, table) for name, (table, _) in zip(names, tables, strict=True)]
            keeps_order = _depends_on_order(self._query)
            table = JoinedRows(text, query.joins, sides, parameters, query.where, keeps_order)
            # An outer join can add rows that have no order. They come last.
            order = order and syntax.Call("COALESCE", (order, syntax.Literal(END)))
        elif isinstance(table, MaterializedTable):
            table = table.narrowed(query.where, parameters)
        return PullQuery(text, query, _NoRows(table) if is_empty else table, parameters, time, order)

    @cached_property
    def _caught_up_sources(self) -> Collection[tuple[str, bool]]:
        """The keys of all `_sources`. Their queries catch up before the first read fixes the statement's moment."""
        references = (part for part in parts_of(self._query) if isinstance(part, syntax.TableReference))
        keys = dict.fromkeys((one.name, one.is_topic) for one in references if one.name and one.query is None)
        self._context.catch_up([name for name, is_topic in keys if not is_topic])
        if len(keys) > 1 and (moment := current_moment.get()) is not None:
            moment.topics += [
                name if is_topic else self._context.planner.topic_of(name) for name, is_topic in keys
            ]
        return keys

    def _named(self, source: syntax.TableReference) -> tuple[TopicSource | MaterializedTable, bool]:
        """Resolve the name of a source once for the whole statement, and also return whether it is a table."""
        key = (source.name, source.is_topic)
        context = self._context
        if key not in self._sources:
            stored = None
            is_alone = len(self._caught_up_sources) == 1
            if not source.is_topic:
                # Only the topic shows whether rows have changed, which matters for AS OF.
                # A store may also be ahead of the moment at which other sources are read.
                stored = context.stores.table(source.name) if source.as_of is None and is_alone else None
            self._sources[key] = (
                context.planner.table(self._text, source, self._query) if stored is None else (stored, True)
            )
            if isinstance(topic := self._sources[key][0], TopicSource):
                find_other_spellings(self._text, topic, self._query)
                topic.needs = Needs(self._query, source)
                topic.log_reader.has_star = topic.is_log and has_star(self._query)
        return self._sources[key]

    def _table(self, source: syntax.TableReference) -> tuple[QueryInput, bool]:
        """Return the rows of a source, and whether it is a table with one row per key."""
        if source.query is not None:
            if not self._must_share(source):
                return self._subquery(source.query, source.united), False
            if _definition(source) not in self._shared:
                self._shared[_definition(source)] = SharedRows(self._subquery(source.query, source.united))
            return self._shared[_definition(source)], False
        if not source.name:
            return SingleRow(), False
        table, is_table = self._named(source)
        if isinstance(table, MaterializedTable):
            return table, is_table
        if source.as_of is not None and not is_clock(source.as_of) and not self._is_dry_run:
            check_unchanged(self._context.cluster, table)
        needs_order = _needs_row_order(self._query, is_table)
        may_lack_fields = table.inferred_fields or (table.registered and table.registered.may_lack_fields)
        if not table.is_sample or not may_lack_fields:
            return Scan(table, needs_order=needs_order), is_table
        if self._is_dry_run:
            return _NoRows(table, table.inferred_fields), is_table
        self._new_fields.append(NewFields(table, self._query))
        return Scan(table, self._new_fields[-1], needs_order), is_table

    def _must_share(self, source: syntax.TableReference) -> bool:
        """Return whether a source names a WITH query that is used again, and could then have other rows."""
        if not source.name or not any(map(_can_vary, parts_of(source))):
            return False
        sources = (part for part in parts_of(self._query) if isinstance(part, syntax.TableReference))
        return list(map(_definition, sources)).count(_definition(source)) > 1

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

    # -- subqueries in expressions ---------------------------------------------------------------------------

    def _with_values(self, query: syntax.Query, sources: _Sources) -> syntax.Query:
        """Return the query with its subqueries and current-time calls replaced by their values."""
        if not depends(query):
            return query
        self._outer.append(self._columns_of(sources))
        try:
            return self._replaced(query)
        finally:
            self._outer.pop()

    def _replaced(self, query: syntax.Query) -> syntax.Query:
        known: dict[
            Fingerprint, Any
        ] = {}  # GROUP BY can repeat a selected expression, and both must be equal.

        def change(node: syntax.Node) -> syntax.Node | None:
            if isinstance(node, syntax.In) and node.values and isinstance(node.values[0], syntax.Subquery):
                kind = "IN"
                subquery = node.values[0]
            elif isinstance(node, syntax.Exists):
                kind = "EXISTS"
                subquery = node.subquery
            elif isinstance(node, syntax.Subquery):
                kind = "value"
                subquery = node
            else:
                return self._current_time(node)
            key = kind, fingerprint(changed(subquery, with_case))
            if key not in known:
                known[key] = self._evaluated(subquery, kind)
            cached = known[key]
            if not isinstance(node, syntax.In):
                return cached  # type: ignore[no-any-return]
            operand = changed(node.operand, change)
            at = node.at
            width = node.width
            is_uuid = (
                cached.type if isinstance(cached, InValues) else cached.returns
            ).holds in UUIDS or self._is_uuid(node.operand)
            if is_uuid and not self._is_uuid(node.operand):
                operand = syntax.Call(TEXT_AS_UUID, (operand,), at=at, width=width)
            if isinstance(cached, InValues):
                cached = cached.with_standard_uuids() if is_uuid else cached
                return InSet(operand, cached, node.is_not, at=at, width=width)
            cached = replace(cached, operand=operand, find=partial(cached.find, are_uuids=is_uuid))
            return syntax.Unary("NOT", cached, at=at, width=width) if node.is_not else cached

        select = []
        for number, item in enumerate(query.select, 1):
            expression = changed(item.expression, change)
            alias = (
                item.alias
                if expression == item.expression
                else item.alias or name_of(item.expression, number)
            )
            select.append(replace(item, expression=expression, alias=alias))
        fields = {name: changed(getattr(query, name), change) for name in ("where", *syntax.RESULT_CLAUSES)}
        joins = tuple(replace(join, on=changed(join.on, change)) for join in query.joins)
        return replace(query, select=tuple(select), joins=joins, **fields)

    def _is_uuid(self, node: syntax.Expression) -> bool:
        """Return whether an expression over the columns of the innermost query is a UUID."""
        with suppress(SqlError):  # It may have an aggregate, and is checked later.
            return self._outer[-1].type_of(node).holds in UUIDS
        return False

    def _current_time(self, node: syntax.Node) -> syntax.Literal | None:
        if isinstance(node, syntax.Call) and not node.arguments:
            name = SYNONYMS.get(node.name, node.name)
            if name in _OF_NOW and not FUNCTIONS[name].least:
                now = self._now.setdefault(name, FUNCTIONS[name].call())
                return syntax.Literal(now, at=node.at, width=node.width)
        return None

    def _evaluated(self, node: syntax.Subquery, kind: str) -> syntax.Literal | InValues | Lookup:
        """Execute a subquery. Its `kind` is "IN", "EXISTS" or "value"."""
        query, sources = self._with_sources(node.query)
        query = self._with_values(query, sources)
        own = self._columns_of(sources)
        references = OuterReferences(self._text, own, self._outer)
        samples = [topic for topic in self._samples if topic in sources.topics]
        if sum(find_field(topic, name) for name in references.unqualified(query) for topic in samples):
            return self._evaluated(node, kind)  # A field that the sample lacked hides the outer column.
        correlation = references.split(references.without_selected(query) if kind == "EXISTS" else query)
        key_count = len(correlation.inner_keys)
        planned = self._over(correlation.query, sources, is_empty=key_count > 0)
        if kind != "EXISTS" and len(planned.names) != 1:
            message = f"this subquery must return one column, not {len(planned.names)}"
            raise error_at(self._text, node.at, node.width, message)
        chunks = () if self._is_dry_run else planned.chunks([0])
        values = chain.from_iterable(column for _, (column,) in chunks)
        if key_count:
            keyed = self._over(correlation.for_all_keys(own.scope()), sources, is_empty=self._is_dry_run)
            result = KeyedResult(self._text, node, keyed, key_count, list(values))
            find: Any = {"IN": result.contains, "EXISTS": result.exists, "value": result.value}[kind]
            type = BOOLEAN if kind == "EXISTS" else result.type
            return Lookup(find, tuple(correlation.outer_keys), type, at=node.at, width=node.width)
        if kind == "IN":
            return InValues(values, planned.types[0])
        if kind == "EXISTS":
            return syntax.Literal(any(True for _ in values), at=node.at, width=node.width)
        value = next(values, None)
        check_one_row(self._text, node, 1 + sum(1 for _ in values))
        return literal_of(node, value, planned.types[0])
