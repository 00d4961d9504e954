"""Compile a simple persistent query to a `streams` application that is named after the query.

    SELECT ... WHERE ...        rows.filter(where).map(select).to(topic)
    ... GROUP BY ... HAVING     rows.filter(where).group_by(g).window(...).aggregate(...)
                                    .to_stream().batches(results).to(topic)

`streams` provides windows, aggregates, joins, offsets and transactions; this module computes the SQL columns.
For a table, every change is written, and a row that WHERE or HAVING excludes is deleted from the result.
See `NestedQuery` for subqueries, window functions and the other kinds of joins.
"""

from collections.abc import Sequence
from typing import Any, Protocol

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.plan import Plan, QueryInput
from streamlog.sql.functions.types import NESTED, STRING, SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.sql_text import written
from streamlog.sql.parsing.tree_transforms import fingerprint
from streamlog.sql.persistent.catalogue.declarations import Declaration
from streamlog.sql.persistent.catalogue.keys import IN_KEYS
from streamlog.sql.persistent.catalogue.options import SCHEMA_TYPES
from streamlog.sql.persistent.catalogue.rules import EARLIER_OPTIONS, KSQLDB
from streamlog.sql.persistent.catalogue.star_expansion import Expansions, expansions_of
from streamlog.sql.persistent.common.explode import exploded, regrouped
from streamlog.sql.persistent.common.flows import RowFlow
from streamlog.sql.persistent.common.inputs import QuerySource, SingleSource, count_tombstones
from streamlog.sql.persistent.common.outputs import (
    as_declared_number,
    copied,
    encoded_key,
    for_type,
    serialized,
    with_tombstones,
    write_results,
)
from streamlog.sql.persistent.common.row_expressions import RowExpressions, StreamExpression, is_true
from streamlog.sql.persistent.common.volatility import CLOCKS, check_repeatable
from streamlog.sql.persistent.common.windows import choose_limits
from streamlog.sql.persistent.simple.group_by import (
    NULL_STORE,
    STORE,
    GroupBy,
    check_tables,
    deletes_empty_groups,
    limits_count,
)
from streamlog.sql.typedefs import Parameters
from streamlog.streams.for_sql.programs import EACH, HookedStreams, Hooks, StreamOrTable, Streams
from streamlog.streams.for_sql.programs import Table as StreamsTable
from streamlog.streams.for_sql.steps import TOTAL, batches
lazy from streamlog.client.cluster.cluster import Cluster


class SimpleQueryInput(Protocol):
    """The input of a persistent or push query: a single source or a join."""

    @property
    def table(self) -> QueryInput:
        """The columns of the input."""

    @property
    def is_table(self) -> bool:
        """Whether the input is a table, in which only the latest row per key counts."""

    @property
    def partitions(self) -> int:
        """The largest partition count among the input topics."""

    @property
    def topics(self) -> list[str]:
        """The names of the input topics, without duplicates."""

    @property
    def sides(self) -> Sequence[QuerySource]:
        """The sources."""

    @property
    def in_keys(self) -> Sequence[str]:
        """The columns that make up the record key, if there are several."""

    def flow(self, app: Streams, names: Sequence[str], keeps: bool) -> RowFlow:
        """Return the rows with the given columns. If `keeps` is true, table changes include the old row."""


class SimpleQuery:
    """A validated query that runs continuously."""

    options = EARLIER_OPTIONS
    is_ksqldb = False
    """Whether it is in ksqlDB's dialect; see `Planner.is_ksqldb`."""
    has_simple_form = True
    """Whether the simple planner would run it if its joins were lookups and it had no property `semantics`."""

    def __init__(
        self, text: str, query: syntax.Query, source: SimpleQueryInput, parameters: Parameters, rules: str
    ) -> None:
        """Plan and validate the query.

        Raises:
            SqlError: The query is invalid or cannot run continuously.
        """
        self._exploded = exploded(text, query)
        query = self._exploded.query
        plan = Plan(text, query, source.table, parameters)
        self._is_total = plan.is_grouped and not plan.groups
        if self._is_total:
            query = replace(query, group_by=(syntax.Literal(TOTAL),))
            plan = Plan(text, query, source.table, parameters)
        self.query = query
        self.rules = rules
        self.plan = plan
        self._source = source
        self._parameters = parameters
        self._names = plan.rows.used([*plan.inputs, *query.partition_by])
        if query.partition_by and (plan.is_grouped or source.is_table):
            by = query.partition_by[0]
            message = "PARTITION BY is not allowed for a table, whose rows keep their primary key"
            raise error_at(text, by.at, by.width, message)
        if source.is_table or plan.is_grouped:
            self._exploded.refuse_groups(text)
        if query.window is not None and (not plan.is_grouped or source.is_table):
            message = "WINDOW needs GROUP BY over a stream"
            raise error_at(text, query.window.at, query.window.width, message)
        if query.emit == "FINAL" and query.window is None:
            raise error_at(text, query.at, query.width, "EMIT FINAL needs a WINDOW clause")
        if plan.is_grouped and source.is_table:
            check_tables(plan)
        self.is_table = plan.is_grouped or source.is_table
        self.found: dict[str, str | dict[str, str]] = {}
        """The inferred schemas of undeclared sources, in the format of `Entry.found`."""
        self.respelled: list[str] = []
        """The sources whose keys are rewritten, in the format of `Entry.respelled`."""
        self.groups: GroupBy | None = None
        """The grouping of the most recently built application."""

    def check_volatile_calls(self, is_stored: bool) -> None:
        """Raise SqlError if a function such as NOW() would make the result wrong. A push query stores none."""
        plan = self.plan
        query = self.query
        is_table = self._source.is_table
        if is_table and (plan.is_grouped or query.joins):
            arguments = [argument for call in plan.calls for argument in call.arguments]
            conditions = [query.where, *(join.on for join in query.joins)]
            check_repeatable(plan.text, [*conditions, *plan.groups, *arguments])
        if is_stored and query.emit != "FINAL":
            check_repeatable(plan.text, [query.where if is_table else None, plan.having], CLOCKS)

    @property
    def departures(self) -> Sequence[str]:
        """The rules that can make the result differ from that of a pull query."""
        plan = self.plan
        found = []
        if not self._source.is_table and not self.options.reads_tombstones:
            found.append(
                f"the tombstones of a stream are {'ignored' if self._ignores_tombstones else 'passed on'}"
            )
        if plan.is_grouped and not self.query.is_distinct and self.rules == KSQLDB:
            if len(plan.groups) == 1 and not isinstance(plan.groups[0], syntax.Literal):
                found.append("a NULL group is ignored")
            if self._source.is_table and not deletes_empty_groups(plan):
                found.append("an emptied group remains, and its SUM is 0")
        return found

    @property
    def _ignores_tombstones(self) -> bool:
        """Whether the tombstones of a stream give no result. Otherwise they give tombstones."""
        query = self.query
        return bool(self.plan.is_grouped or query.joins or query.where is not None or self._exploded.cubes)

    @property
    def names(self) -> list[str]:
        """The names of the result columns."""
        return self.plan.names

    @property
    def expansions(self) -> Expansions:
        """The columns that each `*` in the query's text stands for."""
        return expansions_of(self.plan, self._source.table)

    @property
    def partitions(self) -> int:
        """The largest partition count among the input topics."""
        return self._source.partitions

    @property
    def columns(self) -> dict[str, SqlType]:
        """The names and types of the result columns."""
        types = [
            self._exploded.type_of(
                self.plan.text, column.expression, self.plan.results.check(column.expression).sure_type
            )
            for column in self.plan.selected
        ]
        return dict(zip(self.plan.names, types, strict=True))

    def keys(self, cluster: Cluster, is_strict: bool = False) -> list[str]:
        """Return the result columns that form the record key, or none if the key is not fully selected.

        Args:
            cluster: The cluster that the query runs on.
            is_strict: Follow ksqlDB, which stores no key column in the value. By default, nested keys and
                the keys of a source with several key columns are stored in the value as well.

        Raises:
            SqlError: `is_strict` is true, but a selected column cannot be read back from the key.
        """
        plan = self.plan
        by = self.query.partition_by
        expressions: list[syntax.Expression] = [
            syntax.Name(f"group {number}") for number in range(len(plan.groups))
        ]
        if not plan.is_grouped:
            expressions = list(by)
        selected = list(zip(plan.names, plan.selected, strict=True))
        if expressions:
            by_fingerprint = {fingerprint(column.expression): name for name, column in selected}
            names = [by_fingerprint.get(fingerprint(expression), "") for expression in expressions]
            readable = (*IN_KEYS, *NESTED) if is_strict else IN_KEYS
            is_readable = len(names) > 1 or plan.results.check(expressions[0]).type.name in readable
        else:
            by_column = {
                plan.rows.used([column.expression])[0]: name
                for name, column in reversed(selected)
                if isinstance(column.expression, syntax.Name)
            }
            if not (is_strict and isinstance(self._source, SingleSource) and self._source.key_columns):
                keys = {by_column[row] for row in self._keys_of_rows(cluster) if row in by_column}
                return [name for name in plan.names if name in keys][:1]
            names = [by_column.get(column, "") for column in self._source.key_columns]
            is_readable = True
        is_complete = is_readable and "" not in names and len(set(names)) == len(names)
        if is_strict and any(names) and not is_complete:
            message = (
                "key_in_value=false needs every key column selected once, with a known type other than BYTES"
            )
            raise error_at(plan.text, self.query.at, self.query.width, message)
        return names if is_complete else []

    @property
    def topics(self) -> list[str]:
        """The names of the input topics."""
        return self._source.topics

    @property
    def needs_order(self) -> bool:
        """Whether the results depend on the order in which records of different partitions interleave."""
        is_scattered = self._source.sides[0].has_scattered_keys
        return len(self.topics) > 1 or is_scattered or (self.query.window is not None and self.partitions > 1)

    def _keys_of_rows(self, cluster: Cluster) -> frozenset[str]:
        """Return the columns whose values equal the key of the input rows."""
        return self._source.flow(Streams(cluster, "keys"), self._names, keeps=False).keys

    def keeps_keys(self, cluster: Cluster, target: Declaration) -> bool:
        """Return whether the rows of a table, and so its tombstones, keep their keys in the target table."""
        types = dict(target.keys.columns)
        if not self.is_table or (target.keys.format == "KAFKA" and set(types.values()) != {STRING}):
            return False
        selected = dict(zip(target.order, self.plan.selected, strict=True))
        by = [selected[name].expression for name in types]
        if not all(isinstance(expression, syntax.Name) for expression in by):
            return False
        names = [self.plan.rows.used([expression])[0] for expression in by]
        return names == list(self._source.in_keys) or (
            len(names) == 1 and names[0] in self._keys_of_rows(cluster)
        )

    def _is_by_key(self, cluster: Cluster) -> bool:
        """Return whether the query groups by the existing record key, which then needs no decoding."""
        plan = self.plan
        groups = self.plan.groups
        if self._source.is_table or len(groups) != 1 or not isinstance(groups[0], syntax.Name):
            return False
        has_outer_join = any(join.kind != "INNER" for join in self.query.joins)
        if self.query.is_distinct or (has_outer_join and self.rules != KSQLDB):  # A record can lack a key.
            return False
        is_text = plan.rows.check(groups[0]).type.name == "STRING"
        return is_text and plan.rows.used(groups)[0] in self._keys_of_rows(cluster)

    def copies_values(self, target: Declaration, names: Sequence[str]) -> bool:
        """Return whether each value column of the target is the input's field of that name. `names` names the results."""
        source = self._source
        plan = self.plan
        if not isinstance(source, SingleSource) or plan.is_grouped or self._exploded.cubes:
            return False
        by_name = {name: column.expression for name, column in zip(names, plan.selected, strict=True)}
        return (
            target.value_format in ("JSON", *SCHEMA_TYPES)
            and set(target.value_names) == set(source.table.value_columns)
            and all(
                isinstance(by_name[name], syntax.Name) and plan.rows.used([by_name[name]]) == [name]
                for name in target.value_names
            )
        )

    def _source_of_tombstones(self, keys: Sequence[syntax.Expression]) -> SingleSource | None:
        """Return the source if its tombstones get a new key, which they do if the old key alone determines it."""
        source = self._source
        used = self.plan.rows.used(keys)
        if not isinstance(source, SingleSource) or self.is_table or self.query.where is not None:
            return None
        return source if used and source.has_values and source.table.are_in_key(used) else None

    def application(
        self,
        cluster: Cluster,
        name: str,
        target: Declaration,
        *,
        inserts: bool = False,
        exactly_once: bool = True,
        hooks: Hooks | None = None,
    ) -> Streams:
        """Build the `streams` application that runs the query.

        Args:
            cluster: The cluster to run on.
            name: The name of the application.
            target: The stream or table to write to. Its columns match the result columns by position.
            inserts: Whether the target exists independently of the query, as with INSERT INTO. Its keys are
                then built from the result columns. Otherwise the
                records already carry its key columns in their keys.
            exactly_once: Whether to process records in transactions.
            hooks: The rules and callbacks of the worker that will run the application.

        Raises:
            SqlError: The query uses an unsupported join or an invalid window.
        """
        target = target.bound(cluster)
        plan, query = self.plan, self.query
        app = HookedStreams(cluster, name, hooks, exactly_once)
        if plan.is_grouped:
            self._add_groups(app, target)
            choose_limits(app, self.query, self._source.sides, self.is_ksqldb, is_read=True)
            return app
        columns = dict(zip(target.order, plan.selected, strict=True))
        keeps_keys = self.keeps_keys(cluster, target) if inserts else self.is_table
        has_own_keys = inserts or target.keys.format == "KAFKA" or target.key_in_value is False
        encodes_keys = bool(target.keys.columns) and has_own_keys and not keeps_keys
        keys = (
            [columns[name].expression for name in target.keys.names] if encodes_keys else query.partition_by
        )
        if keyed := self._source_of_tombstones(keys):
            flow = keyed.flow_with_keys_of_tombstones(app, self._names)
        else:
            flow = self._source.flow(app, self._names, keeps=False)
        rows, of = self._filtered(flow)
        has_changes = isinstance(of, StreamsTable)
        """If false, the rows form a stream in which None is a tombstone."""
        stream = of.to_stream() if isinstance(of, StreamsTable) else of
        if encodes_keys:
            stream = stream.rekey(encoded_key(rows, keys, target, self._parameters))
        elif target.keys.format == "NONE" and not target.keys.columns and not self.is_table:
            stream = stream.rekey(StreamExpression("NULL", lambda some: [None] * len(some)))
        elif query.partition_by:
            stream = stream.rekey(rows.key(query.partition_by))
        if keyed:
            stream = batches(stream, with_tombstones, flow.schema.type, is_by_row=True)
        values = self._typed_values(target, inserts)
        selected = self._selected(rows, values, target)
        if self.copies_values(target, list(columns)):
            stream = batches(stream, copied(selected, target), "bytes", is_by_row=True)
        else:
            stream = (stream.flat_map if self._exploded.cubes else stream.map)(selected, value="bytes")
        if self.is_table and not has_changes and (side := self._source.sides[0]).has_scattered_keys:
            # Order each key's records by time. Keys such as 042 keep their bytes, and so meet only in one partition.
            stream = stream.repartition(1 if side.respells_keys else None, "rows")
        # The retention of an existing target would count from an old event time.
        write_results(stream, target, encodes_keys, sets_time=not inserts)
        choose_limits(app, self.query, self._source.sides, self.is_ksqldb, is_read=True)
        return app

    def _filtered(self, flow: RowFlow) -> tuple[RowExpressions, StreamOrTable]:
        """Apply WHERE to the input. Also return the compiler of expressions over its rows."""
        plan, sides, of = self.plan, self._source.sides, flow.of
        if self._ignores_tombstones:
            count_tombstones(flow, sides)
        rows = RowExpressions(plan.text, plan.rows, flow.schema, self._parameters, sides[0].key_forms)
        if self.query.where is None:
            return rows, of
        where = rows.of(self.query.where)
        if isinstance(of, StreamsTable) or not self.is_table or plan.is_grouped:
            return rows, of.filter(is_true(where))
        return rows, of.map(_or_none(where), value=flow.schema.type)

    def _add_groups(self, app: Streams, target: Declaration) -> None:
        """Add all steps of a query with GROUP BY.

        Grouping by the record key needs no repartitioning, except for the records without a key, which can be in any
        partition. Their group therefore has steps and a store of its own.
        """
        plan, source, is_standard = self.plan, self._source, self.rules != KSQLDB

        def add(flow: RowFlow, store: str, is_by_key: bool) -> GroupBy:
            rows, of = self._filtered(flow)
            groups = GroupBy(
                plan, rows, target, store, is_by_key, is_standard, self.is_ksqldb, self._is_total
            )
            results = groups.changes(of)
            if not source.is_table and limits_count(self.query.having):
                results.node.asks |= {EACH}
            write_results(results, target, has_final_keys=False, sets_time=True)
            return groups

        is_by_key = self._is_by_key(app.program.cluster)
        names = plan.rows.used([part for part in plan.inputs if not (is_by_key and part is plan.groups[0])])
        if is_by_key and is_standard and isinstance(source, SingleSource) and not target.drops_null_keys:
            self.groups = add(source.flow_of_keys(app, names, has_key=True), STORE, True)
            add(source.flow_of_keys(app, self._names, has_key=False), NULL_STORE, False)
        else:
            self.groups = add(source.flow(app, names, keeps=True), STORE, is_by_key)

    def _typed_values(self, target: Declaration, inserts: bool) -> list[syntax.Expression]:
        """Return the expression of each value column, converted to the type that the target has for it."""
        columns = dict(zip(target.order, self.plan.selected, strict=True))
        values = [for_type(columns[name].expression, target.types[name]) for name in target.value_names]
        if inserts:
            return values
        types = dict(zip(target.order, self.columns.values(), strict=True))
        pairs = zip(values, target.value_names, strict=True)
        return [as_declared_number(value, types[name], target.types[name]) for value, name in pairs]

    def _selected(
        self, rows: RowExpressions, columns: Sequence[syntax.Expression], target: Declaration
    ) -> StreamExpression:
        """Return an expression that computes the result columns and serializes them for the target."""
        if not self._exploded.cubes:
            return serialized(rows, columns, target, self._parameters)
        computes = [rows.compute(column) for column in columns]
        encode = target.encoder(keeps_zones=True)

        def explode(some: list[Any]) -> list[Any]:
            """Return a list of results for each input row."""
            found, sizes = self._exploded.rows(columns, [compute(some) for compute in computes], len(some))
            return regrouped(encode(found, sum(sizes)), sizes)

        text = ", ".join(written(column, self._parameters) for column in columns)
        return StreamExpression(text, explode)


def _or_none(condition: StreamExpression) -> StreamExpression:
    """Return an expression that keeps rows matching the condition and replaces the others with None."""
    compute = condition.compute
    return StreamExpression(
        repr(condition),
        lambda rows: [row if value is True else None for row, value in zip(rows, compute(rows), strict=True)],
    )
