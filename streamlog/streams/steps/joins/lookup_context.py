"""The knowledge about a stream-table join's topics that all its tasks in one process share."""

from collections.abc import Callable, Collection, Mapping
from functools import cached_property
from typing import cast

from streamlog.client.declarations.descriptions import descriptions_of, first_import_of
from streamlog.client.reading.compacted_offsets import GapFinder
from streamlog.record import TopicPartition
from streamlog.streams.rows.topology import RepartitionNode, reached
from streamlog.streams.steps.joins.rereading import RepeatedSteps, Rereader
from streamlog.streams.steps.joins.table_history import TableHistory
from streamlog.streams.steps.joins.timed_lookups import GONE, NO_ROW
lazy from streamlog.columns import Columns
lazy from streamlog.streams.rows.time_analysis import Timing
lazy from streamlog.streams.rows.topology import StoreSpec
lazy from streamlog.streams.rows.typedefs import Value
lazy from streamlog.streams.steps.joins.lookup_node import LookupNode
lazy from streamlog.streams.tasks.replaced_rows import ReplacedRows
lazy from streamlog.streams.tasks.task import Task


class LookupContext:
    """The gaps and the earlier versions in the topics of one join's table.

    Attributes:
        batches: The number of the current batch.
        tasks: The tasks that have opened the join, by partition.
        stores: The replaced rows of each task, if the join keeps them.
        gap_ms: The time before which compaction has removed versions that had not been read, or -1.
        imported_ms: The end of the table's first import, at which all earlier records look rows up, or -1.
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
        self._sources = {node.topic: node for node in join.table_sources}
        self._is_moved = join.is_table_moved
        self._partitions: list[TopicPartition] = []
        self._finders: dict[TopicPartition, GapFinder] = {}
        self._history: TableHistory | None = None
        self._history_batches = self.batches = 0
        self.tasks: dict[int, Task] = {}
        self._is_adopted = False
        self.stores: dict[int, ReplacedRows] = {}
        self.gap_ms = self.imported_ms = -1
        self.has_waiting_records = False
        self.has_written_times = not timing.lineages[join.parents[1]].topics.isdisjoint(timing.replayed)
        self._task_topics = timing.readers[min(timing.lineages[join].topics)].sources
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
        numbers = {tp.partition for tp in assigned if tp.topic in self._task_topics}
        self.tasks = {number: task for number, task in self.tasks.items() if number in numbers}
        self.stores, self._is_adopted = {}, False
        self._partitions = [
            tp for tp in committed if tp.topic in self._sources and (self._is_moved or tp in assigned)
        ]
        if not any(committed[tp] for tp in self._partitions):
            self.gap_ms = max([self.gap_ms, *self._lost_versions])
        imports = (first_import_of(self._cluster, str(topic)) for topic in self._sources)
        if self.join.backdates_imports:
            self.imported_ms = max((first.until_ms for first in imports if first), default=-1)
        self._finders = {tp: GapFinder(self._cluster, tp, committed[tp]) for tp in self._partitions}
        for tp in self._partitions:
            if tp not in assigned:  # another process repartitions these rows, and cannot pass their gaps on
                for columns in self._rereader.read(tp, committed[tp]):
                    self._check_gap(columns)

    def on_read(self, columns: Columns) -> None:
        """Check the records that the application has read from one partition for a gap."""
        self._adopt_stores()
        self._check_gap(columns)

    def _check_gap(self, columns: Columns) -> None:
        tp = TopicPartition(columns.topic, columns.partition)
        finder = self._finders.get(tp)
        if finder is None or (offset := finder.advance(columns.offsets)) is None:
            return
        # Each removed version precedes a record that exists now.
        steps = RepeatedSteps(self._rereader, self.join, None)
        for later in self._rereader.read(tp, offset):
            finder.skip_to(later.offsets[-1] + 1)
            for rows in steps.rows(self._sources[tp.topic], later):
                self.gap_ms = max(self.gap_ms, rows.newest_ms)
        for store in self.stores.values():
            store.note_gap(self.gap_ms)

    def _adopt_stores(self) -> None:
        """Take the replaced rows of the tasks that have been restored since the last call."""
        if self._is_adopted or (spec := self.join.replaced_rows) is None:
            return
        self._is_adopted = True
        for number, task in self.tasks.items():
            table = task.folds[cast("StoreSpec", self.join.parents[1].store).name]
            topic_id = self._cluster.topic(table.place.topic).topic_id  # a rebuild creates the topic again
            identity = f"{topic_id} {task.plan.partitions} {self.join.row_format.name}"
            store = self.stores[number] = task.folds[spec.name].store
            store.follow(identity, table.store.now_ms, self.orders_by_time)
            store.note_gap(self.gap_ms)

    def on_commit(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Note that compaction may now remove the markers and aborted records after the last record read."""
        for tp in self._finders.keys() & offsets.keys():
            self._finders[tp].skip_to(offsets[tp])

    def before_batch(self) -> None:
        self._adopt_stores()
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

    @cached_property
    def _lost_versions(self) -> set[int]:
        find = self.join.rule.lost_versions
        return set() if find is None or self.join.wants_latest else find()

    def is_missing_in_view(self, key: bytes | None, time_ms: int) -> bool:
        """Return whether the query that computes the table never wrote the version that a key had at a time."""
        return (
            bool(self._lost_versions) and self._current_history().next_ms(key, time_ms) in self._lost_versions
        )

    def _current_history(self) -> TableHistory:
        if self._history is None:
            self._history = TableHistory(self._rereader, self.join, self._partitions, self.orders_by_time)
            self._history_batches = -1
        if self._history_batches != self.batches:
            self._history.catch_up()
            self._history_batches = self.batches
        return self._history

    def row_in_topic(self, task: Task, key: bytes | None, time_ms: int, has_expired: bool) -> Value:
        """Return a key's row at a time, `NO_ROW` or `GONE`. `has_expired` tells if the task once had its versions."""
        if has_expired and not self.join.is_table_repeatable:
            return GONE
        history = self._current_history()
        if (version := history.version(key, time_ms)) is not None:
            return version.value
        gaps = [gap for tp, gap in history.gaps.items() if self._is_moved or tp.partition == task.partition]
        # The tombstone of a key that no partition has may have expired in any of them.
        suspects = [gap for gap in gaps if gap.may_have_key(key)] or gaps
        return GONE if any(gap.may_lack(key, time_ms) for gap in suspects) else NO_ROW
