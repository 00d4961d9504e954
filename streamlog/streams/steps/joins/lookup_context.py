"""The knowledge about a stream-table join's topics that all its tasks in one process share."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from functools import cached_property
from typing import TYPE_CHECKING

from streamlog.client.declarations.descriptions import descriptions_of
from streamlog.client.reading.compacted_offsets import GapFinder
from streamlog.client.services.internals import runtime_of
from streamlog.record import TopicPartition
from streamlog.streams.rows.topology import RepartitionNode, reached
from streamlog.streams.steps.joins.table_history import TableHistory
from streamlog.streams.steps.joins.timed_lookups import GONE, NO_ROW

if TYPE_CHECKING:
    from streamlog.columns import Columns
    from streamlog.streams.rows.time_analysis import Timing
    from streamlog.streams.rows.typedefs import Value
    from streamlog.streams.steps.joins.lookup_node import LookupNode
    from streamlog.streams.steps.joins.rereading import Rereader
    from streamlog.streams.tasks.task import Task


class LookupContext:
    """The gaps and the earlier versions in the topics of one join's table.

    Attributes:
        batches: The number of the current batch.
        gap_read_ms: When records were last found to have been compacted before they were read, or -1.
        has_written_times: Whether the records have an event time, and the rows have the time of their writing.
        dated_moves: The repartition steps that must therefore pass on when each record was written.
        has_waiting_records: Whether records of the stream remain after the current batch.
    """

    def __init__(
        self, join: LookupNode, rereader: Rereader, timing: Timing, is_buffered: Callable[[set[str]], bool]
    ) -> None:
        """Prepare without reading. `is_buffered` returns whether records of some topics have yet to be taken."""
        self.join = join
        self._rereader = rereader
        self._cluster = rereader.cluster
        self._is_buffered = is_buffered
        self._sources = set() if join.wants_latest else {node.topic for node in join.table_sources}
        self._is_moved = join.is_table_moved
        self._partitions: list[TopicPartition] = []
        self._finders: dict[TopicPartition, GapFinder] = {}
        self._history: TableHistory | None = None
        self._history_batches = self.batches = 0
        self.gap_read_ms = -1
        self.has_waiting_records = False
        self.has_written_times = not timing.lineages[join.parents[1]].topics.isdisjoint(timing.replayed)
        steps = reached(join.parents[:1], lambda step: step.time_parents)
        self._stream_topics = {topic for step in steps for topic in timing.lineages[step].topics}
        self.dated_moves = {
            step for step in steps if isinstance(step, RepartitionNode) and self.has_written_times
        }

    # -- for the engine ------------------------------------------------------------------------------------------

    def close(self) -> None:
        if self._history is not None:
            self._history.close()
            self._history = None

    def assign(self, assigned: Collection[TopicPartition], committed: Mapping[TopicPartition, int]) -> None:
        """Handle a rebalance, given the committed offset of every input partition."""
        self.close()
        self._partitions = [
            tp for tp in committed if tp.topic in self._sources and (self._is_moved or tp in assigned)
        ]
        self._finders = {tp: GapFinder(self._cluster, tp, committed[tp]) for tp in self._partitions}
        for tp in self._partitions:
            if tp not in assigned:  # another process repartitions these rows, and cannot pass their gaps on
                for columns in self._rereader.read(tp, committed[tp]):
                    self.on_read(columns)

    def on_read(self, columns: Columns) -> None:
        """Check the records that the application has read from one partition for a gap."""
        finder = self._finders.get(TopicPartition(columns.topic, columns.partition))
        if finder is not None and finder.advance(columns.offsets) is not None:
            now_ms = runtime_of(self._cluster).clock.wall_ms()
            self.gap_read_ms = max(self.gap_read_ms, now_ms, *(columns.timestamps or ()))

    def on_commit(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Note that compaction may now remove the markers and aborted records after the last record read."""
        for tp in self._finders.keys() & offsets.keys():
            self._finders[tp].skip_to(offsets[tp])

    def before_batch(self) -> None:
        self.batches += 1
        self.has_waiting_records = self._is_buffered(self._stream_topics)

    # -- for the tasks -------------------------------------------------------------------------------------------

    @cached_property
    def orders_by_time(self) -> bool:
        """Whether a backdated row is an earlier version. In a computed table, it corrects the latest one."""
        return self.join.is_table_repeatable and not any(
            description.source
            for node in self.join.table_sources
            for description in descriptions_of(self._cluster, str(node.topic), warns=False)
        )

    def table_id(self, task: Task) -> str:
        """Return a string that changes when the table is rebuilt, or is stored in another way."""
        spec = self.join.parents[1].store
        assert spec is not None
        topic_id = self._cluster.topic(task.folds[spec.name].place.topic).topic_id
        return f"{topic_id} {task.plan.partitions} {self.join.row_format.name}"

    def row_in_topic(self, task: Task, key: bytes | None, time_ms: int, has_expired: bool) -> Value:
        """Return a key's row at a time, `NO_ROW` or `GONE`. `has_expired` tells if the task once had its versions."""
        if has_expired and not self.join.is_table_repeatable:
            return GONE
        if self._history is None:
            self._history = TableHistory(self._rereader, self.join, self._partitions, self.orders_by_time)
            self._history_batches = -1
        if self._history_batches != self.batches:
            self._history.catch_up()
            self._history_batches = self.batches
        if (version := self._history.version(key, time_ms)) is not None:
            return version.value
        gaps = [
            gap for tp, gap in self._history.gaps.items() if self._is_moved or tp.partition == task.partition
        ]
        # The tombstone of a key that no partition has may have expired in any of them.
        suspects = [gap for gap in gaps if gap.may_have_key(key)] or gaps
        return GONE if any(gap.may_lack(key, time_ms) for gap in suspects) else NO_ROW
