"""A persistent or push query with subqueries, window functions or joins that `SimpleQuery` does not cover.

Once its input is processed, its result equals that of the pull query, except for late records, open windows under
EMIT FINAL, lookups in tables that have changed since, and state that RETENTION has dropped.

The result is a stream if rows are only ever added. Otherwise it is a table, whose record keys identify its rows. If
no selected columns do, as after a join of many rows with many, the keys have no meaning of their own.
"""

from collections.abc import Callable, Sequence
from typing import Final

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.functions.types import STRING, SqlType
from streamlog.sql.parsing.tree_transforms import fingerprint, parts_of, with_counts
from streamlog.sql.persistent.catalogue.key_forms import KeyForms
from streamlog.sql.persistent.catalogue.keys import IN_KEYS
from streamlog.sql.persistent.catalogue.rules import EARLIER_OPTIONS, STANDARD
from streamlog.sql.persistent.common.flows import RowFlow, StepContext, updating
from streamlog.sql.persistent.common.inputs import QuerySource
from streamlog.sql.persistent.common.outputs import encoded_key, for_type, serialized, write_results
from streamlog.sql.persistent.common.row_expressions import StreamExpression
from streamlog.sql.persistent.common.windows import choose_limits
from streamlog.sql.persistent.nested.builder import FlowBuilder
from streamlog.sql.persistent.nested.pushdown import Pushdown
from streamlog.sql.persistent.nested.relations import (
    Filter,
    Group,
    Project,
    Relation,
    Scan,
    names_in,
    relations_in,
    renamed,
    signature,
)
from streamlog.sql.persistent.nested.translator import QueryTranslator
from streamlog.sql.typedefs import Fingerprint, Parameters
from streamlog.streams.for_sql.programs import HookedStreams, Hooks, Streams
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.sql.persistent.catalogue.declarations import Declaration

PARTS_MAX: Final = 50
"""The limit on SELECTs and joins, counting each use of a WITH query. Steps are planned recursively."""
_EXACT_KEYS: Final = ("STRING", "INTEGER", "BIGINT", "BOOLEAN", "DATE")
"""The types whose values have only one spelling as a key."""


class NestedQuery:
    """A validated query that runs continuously. See `SimpleQuery` for the attributes that both have."""

    rules = STANDARD
    options = EARLIER_OPTIONS
    is_ksqldb = False
    has_simple_form = False
    departures: Sequence[str] = ()

    def __init__(
        self,
        cluster: Cluster,
        text: str,
        query: syntax.Query,
        side_of: Callable[[syntax.TableReference], QuerySource],
        parameters: Parameters,
        key_forms: KeyForms,
        replaces_simple: bool,
    ) -> None:
        """Plan and validate the query. `side_of` resolves the name of a stream, table or topic.

        For `replaces_simple`, see `QueryOptions`.

        Raises:
            SqlError: The query is invalid or cannot run continuously.
        """
        self.replaces_simple = self.has_simple_layout = replaces_simple
        """Whether it has the key columns of a simple query."""
        self.query = query = with_counts(text, query, parameters)
        self._step = step = StepContext(
            text, parameters, "", query.retention_ms, query.emit == "FINAL", key_forms
        )
        if step.is_final and not any(
            isinstance(part, (syntax.Window, syntax.Over)) for part in parts_of(query)
        ):
            raise step.error(query, "EMIT FINAL needs a WINDOW clause, a window table function or OVER")
        if sum(isinstance(part, (syntax.Query, syntax.Join)) for part in parts_of(query)) > PARTS_MAX:
            message = (
                f"a persistent or push query can have {PARTS_MAX} subqueries and joins; split it into several"
            )
            raise step.error(query, message)
        nesting = QueryTranslator(text, parameters, side_of, groups_distinct=replaces_simple)
        rows = nesting.statement(query)
        self.expansions = nesting.expansions
        self._partition_by = nesting.partition_by
        top = Pushdown(text, parameters)(rows.relation)
        if not isinstance(top, Project) or top.exploded:
            if self._partition_by:
                raise step.error(query.partition_by[0], "PARTITION BY needs EXPLODE to be in a subquery")
            top = renamed(top, {name: name for name in top.columns})
        self._relation = top.inputs[0]
        self.names = list(rows.shown)
        self.columns: dict[str, SqlType] = {name: top.columns[rows.names[name]] for name in self.names}
        self._values = {name: top.values[rows.names[name]] for name in self.names}
        self._used = names_in(*self._values.values(), *self._partition_by)
        self._sides = [relation.side for relation in relations_in(top) if isinstance(relation, Scan)]
        sources = [side.source for side in self._sides]
        self.topics = list(dict.fromkeys(source.name for source in sources))
        self.partitions = max(source.partitions for source in sources)
        self.found: dict[str, str | dict[str, str]] = {}
        self.respelled: list[str] = []
        builder = FlowBuilder(Streams(cluster, "check"), step, query.grace_ms)
        flow = builder.build(self._relation, self._used)
        self._windowed = builder.windowed
        self.is_table = flow.is_table
        self.is_unbounded = builder.is_unbounded and query.retention_ms is None
        """Whether a join keeps the rows of a stream indefinitely."""
        if self._partition_by and flow.is_table:
            message = "PARTITION BY is not allowed for a table, whose rows keep their primary key"
            raise step.error(query.partition_by[0], message)
        self.key_columns = self._key_columns(flow)
        """The result columns that the record keys encode, if all of them are selected."""

    def _key_columns(self, flow: RowFlow) -> list[str]:
        keys = [*map(syntax.Name, flow.key_columns)] if flow.is_table else self._partition_by
        by_fingerprint = {fingerprint(value): name for name, value in reversed(self._values.items())}
        names = [by_fingerprint.get(fingerprint(key), "") for key in keys]
        return names if all(names) and len(set(names)) == len(names) else []

    @property
    def needs_order(self) -> bool:
        return len(self.topics) > 1 or self.partitions > 1

    @property
    def _last_step(self) -> Relation:
        relation = self._relation
        while isinstance(relation, (Project, Filter)):
            relation = relation.inputs[0]
        return relation

    @property
    def has_opaque_keys(self) -> bool:
        """Whether the record keys of its table only identify rows, and are not the values of any columns."""
        return not self.is_table or not (self.key_columns or isinstance(self._last_step, (Group, Scan)))

    @property
    def state(self) -> Fingerprint:
        """A value that is equal for queries that differ only in what follows their last stateful step."""
        relation = self._last_step
        if isinstance(relation, Group):  # its aggregates are compared with those of its store
            relation = replace(relation, columns={}, calls={})
        return None if isinstance(relation, Scan) else signature(relation, {}, is_of_state=True)

    def key_layout(self, is_table: bool, needs_key: bool) -> tuple[list[str], str | None]:
        """Return the columns to declare as the key of the result, or else the value column that equals the key.

        A key of one column cannot hold NULL, so a table keeps that column in the value unless `needs_key` is true.
        """
        names = self.key_columns if is_table == self.is_table else []
        types = [self.columns[name] for name in names]
        if is_table and len(names) == 1 and not (needs_key or self.has_simple_layout):
            return [], names[0] if types[0].name in _EXACT_KEYS and not types[0].may_have_fractions else None
        is_array = self.replaces_simple and len(names) > 1
        return names if is_array or all(type.name in IN_KEYS for type in types) else [], None

    def keeps_keys(self, cluster: Cluster, target: Declaration) -> bool:
        """Return whether the rows of a table, and so its tombstones, keep their keys in the target table."""
        selected = dict(zip(target.order, self.names, strict=True))
        types = dict(target.keys.columns)
        if not self.is_table or (target.keys.format == "KAFKA" and set(types.values()) != {STRING}):
            return False
        return bool(types) and [selected[name] for name in types] == self.key_columns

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
        """Build the `streams` application that runs the query. See `SimpleQuery.application`."""
        target = target.bound(cluster)
        app = HookedStreams(cluster, name, hooks, exactly_once)
        flow = FlowBuilder(app, self._step, self.query.grace_ms, self._windowed).build(
            self._relation, self._used
        )
        if target.kind == "TABLE":
            flow = updating(flow)
        rows = self._step.rows(flow.schema)
        parameters = self._step.parameters
        values = dict(zip(target.order, self._values.values(), strict=True))
        stream = flow.table.to_stream() if flow.is_table else flow.stream
        encodes_keys = bool(target.keys.columns) and not flow.is_table
        if encodes_keys:
            keys = [values[key] for key in target.keys.names]
            stream = stream.rekey(encoded_key(rows, keys, target, parameters))
        elif target.keys.format == "NONE" and not flow.is_table:
            stream = stream.rekey(StreamExpression("NULL", lambda some: [None] * len(some)))
        elif self._partition_by:
            stream = stream.rekey(rows.key(self._partition_by))
        selected = [for_type(values[column], target.types[column]) for column in target.value_names]
        if self.replaces_simple:  # A rounded average of decimals is a number.
            selected = [
                syntax.Cast(value, syntax.Type("DOUBLE"))
                if isinstance(value, syntax.Call)
                and value.name == "ROUND"
                and target.types[column].name == "DOUBLE"
                else value
                for column, value in zip(target.value_names, selected, strict=True)
            ]
        results = stream.map(serialized(rows, selected, target, parameters), value="bytes")
        write_results(results, target, encodes_keys, sets_time=not inserts)
        choose_limits(app, self.query, self._sides, self.is_ksqldb, is_read=False)
        return app
