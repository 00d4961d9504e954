"""The node of a stream-table join, and what its steps reveal about the origin of the table."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from streamlog.streams.rows.topology import Node, RepartitionNode, SourceNode, topics_of, upstream_of
from streamlog.streams.rows.typedefs import Value

if TYPE_CHECKING:
    from streamlog.streams.builder import ProgramBuilder

STORING: Final = ("table", "to_table", "kept")
"""The kinds of steps that store the latest value of each key, and pass their rows on."""
_KEEPING_KEYS: Final = (*STORING, "stream", "move", "filter", "map", "peek", "batches")


class LookupRule(NamedTuple):
    """The version of a row that a query asks for.

    Attributes:
        wants_latest: Whether a late record may find a newer row without a warning.
        is_versioned: Whether it gets the row of its time instead, if the table has a minimum compaction lag.
        times: Computes that time from keys and values, if it is not the record's timestamp.
        view: The name of the table, if a change after a lookup needs a warning.
    """

    wants_latest: bool = False
    is_versioned: bool = False
    times: Callable[[list[bytes | None], list[Value]], list[int | None]] | None = None
    view: str | None = None


DEFAULT_RULE: Final = LookupRule()


class LookupNode(Node):
    """A join whose parents are a stream and a materialized table."""

    rule: LookupRule
    program: ProgramBuilder

    @property
    def table_steps(self) -> set[Node]:
        """The steps that compute the table."""
        return upstream_of(self.parents[1:])

    @property
    def subject(self) -> str:
        """The subject of warnings about the join."""
        topics = ", ".join(map(repr, sorted(topics_of(self.table_steps))))
        return f"{self.program.subject}, lookup in {topics}"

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
    def is_versioned(self) -> bool:
        """Whether the program asks for the row of each record's time."""
        is_declared = not self.program.versioned_tables.isdisjoint(self.table_steps)
        return self.rule.is_versioned or (is_declared and self.is_table_repeatable)
