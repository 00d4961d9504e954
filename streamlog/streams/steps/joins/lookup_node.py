"""The node of a stream-table join, and what its steps reveal about the origin of the table."""

from collections.abc import Callable
from functools import cached_property
from typing import Any, Final, NamedTuple, cast

from streamlog.streams.rows.topology import (
    Node,
    RepartitionNode,
    SourceNode,
    StoreSpec,
    topics_of,
    upstream_of,
)
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.tasks.replaced_rows import KEEP_MS, STORE_PREFIX, ReplacedRows
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.rows.formats import Format

STORING: Final = ("table", "to_table", "kept")
"""The kinds of steps that store the latest value of each key, and pass their rows on."""
_KEEPING_KEYS: Final = (*STORING, "stream", "move", "filter", "map", "peek", "batches")


class LookupRule(NamedTuple):
    """The version of a row that a query asks for.

    Attributes:
        wants_latest: Whether a late record finds the latest row instead of the row of its time.
        is_explicit: Whether the query names the time, so that no row applies before its own.
        times: Computes that time from keys and values, if it is not the record's timestamp.
        lost_versions: For a view, finds the times of the rows that may replace a version which it never wrote.
    """

    wants_latest: bool = False
    is_explicit: bool = False
    times: Callable[[list[bytes | None], list[Value]], list[int | None]] | None = None
    lost_versions: Callable[[], set[int]] | None = None


DEFAULT_RULE: Final[LookupRule] = LookupRule()


class LookupNode(Node):
    """A join whose parents are a stream and a materialized table."""

    rule: LookupRule
    program: ProgramBuilder
    row_format: Format
    """The format in which replaced rows are kept."""
    is_reordered = False
    """Whether the plan can apply a change of the table before an earlier record. This is set for each plan."""

    @property
    def table_steps(self) -> set[Node]:
        """The steps that compute the table."""
        return upstream_of(self.parents[1:])

    @property
    def table_names(self) -> str:
        """The topics of the table, for messages."""
        return ", ".join(map(repr, sorted(topics_of(self.table_steps))))

    @property
    def table_sources(self) -> list[SourceNode]:
        """The sources of the table that are read as tables themselves."""
        stored = upstream_of(step for step in self.table_steps if step.kind in ("table", "to_table"))
        return [
            node for node in self.program.topology.nodes if node in stored and isinstance(node, SourceNode)
        ]

    @property
    def has_declared_table(self) -> bool:
        """Whether the table is one of `Program.table_topics`. Its steps are then generated, and can be repeated."""
        return not self.program.table_topics.isdisjoint(topics_of(self.table_steps))

    @property
    def has_stored_keys(self) -> bool:
        """Whether the table's keys have the bytes that they have in its topic."""
        return all(step.kind in _KEEPING_KEYS for step in self.table_steps)

    @property
    def is_table_moved(self) -> bool:
        """Whether a task can have rows from any partition of the table's topic."""
        return any(isinstance(step, RepartitionNode) for step in self.table_steps)

    @property
    def is_table_repeatable(self) -> bool:
        """Whether each row follows from one record, through steps that may run again."""
        if self.has_declared_table:
            return len(self.table_sources) == 1
        return all(
            step.kind in (*STORING, "stream", "move", "convert_keys")
            or (step.is_table and step.kind in ("filter", "map"))
            for step in self.table_steps
        )

    @property
    def _choices(self) -> set[bool]:
        """The `versioned` arguments of the tables that this one is computed from."""
        chosen = self.program.versioned_tables
        return {chosen[step] for step in self.table_steps if step in chosen}

    @property
    def wants_latest(self) -> bool:
        """Whether a late record finds the latest row instead of the row of its time."""
        return self.rule.wants_latest or self._choices == {False}

    @cached_property
    def is_explicit(self) -> bool:
        """Whether the program asks for the row of each record's time, so that no row applies before its own."""
        return self.rule.is_explicit or True in self._choices

    @property
    def backdates_imports(self) -> bool:
        """Whether the rows of its table's first import apply to all earlier times. Rows with an event time do not."""
        return True not in self._choices and not any(node.time_rule for node in self.table_sources)

    @property
    def replaced_rows(self) -> StoreSpec | None:
        """The store of the table's earlier versions, if the join uses them.

        An aggregate changes with every record, so its versions are kept only if a record can follow later ones.
        """
        spec = self.parents[1].store
        assert spec is not None
        computed = {step.store for step in self.table_steps if step.store is not None}
        is_aggregated = any(store.name in self.program.aggregates for store in computed)
        if self.wants_latest or any(store.windows for store in computed):
            return None
        if is_aggregated and not (self.is_reordered or self.rule.is_explicit):
            return None
        raw = self.program.format("bytes", "value")
        return StoreSpec(STORE_PREFIX + spec.name, raw, raw, make=cast(Any, ReplacedRows), join_ms=KEEP_MS)
