"""The knowledge about a stream-table join's topics that all its tasks in one process share."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from streamlog.client.reading.compacted_offsets import GapFinder
from streamlog.client.services.derived_topics import readable_config
from streamlog.client.services.internals import is_remote, runtime_of
from streamlog.record import TopicPartition
from streamlog.streams.rows.reference_tables import reference_time
from streamlog.streams.steps.joins.missing_versions import TableGap, warn_of_missing_version
from streamlog.streams.steps.joins.rereading import RepeatedSteps, Rereader
from streamlog.streams.steps.joins.stale_lookups import EarlierLookups, earlier_lookups
from streamlog.streams.steps.joins.table_history import TableHistory

if TYPE_CHECKING:
    from streamlog.columns import Columns
    from streamlog.streams.rows.batch import RowBatch
    from streamlog.streams.rows.time_analysis import Timing
    from streamlog.streams.rows.typedefs import Value
    from streamlog.streams.steps.joins.as_of import AsOf
    from streamlog.streams.steps.joins.lookup_node import LookupNode
    from streamlog.streams.tasks.task import Task

REMOTE_CONFIG_MS: Final = 10_000
"""The interval at which a query asks Kafka whether a table has got a minimum compaction lag."""
GAPS_MAX: Final = 2
"""The gaps to remember for each partition. The records of one can still be waiting when the next is read."""


class LookupContext:
    """The earlier versions of one join's table, the gaps in them, and the lookups of earlier runs.

    Attributes:
        history: The versions, if the join uses them.
        lacks_versions: Whether a missing version has been reported.
        has_early_lookups: Whether lookups that precede their rows have been reported.
    """

    def __init__(
        self, join: LookupNode, rereader: Rereader, timing: Timing, imported_ms: Callable[[], int | None]
    ) -> None:
        """Prepare without reading. `imported_ms` returns when the first records with an event time were written."""
        self._join = join
        self._rereader = rereader
        self._cluster = rereader.cluster
        self._clock = runtime_of(rereader.cluster).clock
        self._timing = timing
        self._imported_ms = imported_ms
        self._sources = {} if join.rule.wants_latest else {node.topic: node for node in join.table_sources}
        self._is_versioned = join.is_versioned
        self._is_moved = join.is_table_moved
        self._may_replay = not timing.lineages[join.parents[1]].topics.isdisjoint(timing.replayed)
        self._committed: Mapping[TopicPartition, int] = {}
        self._partitions: list[TopicPartition] = []
        self._finders: dict[TopicPartition, GapFinder] = {}
        self._gaps: dict[TopicPartition, list[TableGap]] = {}
        self._earlier: EarlierLookups = None
        self._config_due_ms = 0
        self.history: TableHistory | None = None
        self.lacks_versions = False
        self.has_early_lookups = False

    # -- for the engine ------------------------------------------------------------------------------------------

    def close(self) -> None:
        if self.history is not None:
            self.history.close()
            self.history = None

    def assign(self, assigned: Collection[TopicPartition], committed: Mapping[TopicPartition, int]) -> None:
        """Handle a rebalance, given the committed offset of every input partition."""
        self.close()
        self._committed = committed
        self._earlier = None
        self._config_due_ms = 0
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
        tp = TopicPartition(columns.topic, columns.partition)
        if tp in self._finders and not self.lacks_versions:
            offset = self._finders[tp].advance(columns.offsets)
            if offset is not None:
                self._index_gap(tp, offset)

    def on_commit(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Note that compaction may now remove the markers and aborted records after the last record read."""
        for tp in self._finders.keys() & offsets.keys():
            self._finders[tp].skip_to(offsets[tp])

    def _index_gap(self, tp: TopicPartition, offset: int) -> None:
        """Find the oldest version of each key now, because compaction may remove more once they have been read."""
        join = self._join
        converts_keys = join.is_table_repeatable and not join.has_stored_keys
        steps = RepeatedSteps(self._rereader, join, join.parents[1] if converts_keys else None)
        retention_ms = int(readable_config(self._cluster, tp.topic).get("delete.retention.ms", 0))
        gap = TableGap(offset, self._clock.wall_ms() - retention_ms, converts_keys or join.has_stored_keys)
        for columns in self._rereader.read(tp):
            self._finders[tp].skip_to(columns.offsets[-1] + 1)
            for rows in steps.rows(self._sources[tp.topic], columns):
                gap.add(rows)
        self._gaps[tp] = [*self._gaps.get(tp, ()), gap][-GAPS_MAX:]

    def first_deletions(self, keys: Collection[bytes]) -> dict[bytes | None, int]:
        """Return the time at which the rows of some keys were first deleted, as far as the table's topic shows."""
        join = self._join
        deleted_ms: dict[bytes | None, int] = {}
        if not (join.is_table_repeatable or join.has_stored_keys):
            return deleted_ms
        steps = RepeatedSteps(self._rereader, join, join.parents[1] if join.is_table_repeatable else None)
        sources = {node.topic: node for node in join.table_sources}
        for tp in (tp for tp in self._committed if tp.topic in sources):
            for columns in self._rereader.read(tp):
                for rows in steps.rows(sources[tp.topic], columns):
                    values = rows.shown if join.is_table_repeatable else rows.encoded or []
                    for key, value, timestamp in zip(rows.keys, values, rows.timestamps, strict=True):
                        if value is None and key in keys:
                            deleted_ms[key] = min(timestamp, deleted_ms.get(key, timestamp))
        return deleted_ms

    def before_batch(self) -> None:
        """Read the versions that were written before the records of the next batch."""
        if self.history is None and self._is_versioned and self._partitions and self._keeps_versions():
            self.history = TableHistory(self._rereader, self._join, self._partitions)
        if self.history is not None:
            self.history.catch_up()

    def _keeps_versions(self) -> bool:
        """Return whether to use the versions. Without a lag, a query would be right only until the next compaction."""
        if not self._join.rule.is_versioned:
            return True
        now_ms = self._clock.monotonic_ms()
        if is_remote(self._cluster) and now_ms < self._config_due_ms:
            return False
        self._config_due_ms = now_ms + REMOTE_CONFIG_MS
        return readable_config(self._cluster, self._partitions[0].topic).get("min.compaction.lag.ms") != "0"

    # -- for the tasks -------------------------------------------------------------------------------------------

    def earlier_lookups(self) -> EarlierLookups:
        """Return the lookups before the last rebalance."""
        if self._earlier is None:
            self._earlier = earlier_lookups(self._rereader, self._join, self._committed)
        return self._earlier

    def values(self, task: Task, table: AsOf, rows: RowBatch, changes: RowBatch | None) -> list[Value]:
        """Return the table's row for each record, or None. Warn if the right one may be gone."""
        found = table.values(rows.keys, rows.order, changes)
        if self._gaps and rows:
            self._check_gaps(task, rows, found)
        if self.history is None:
            return found
        versions = self.history.versions
        for index, (key, time_ms) in enumerate(zip(rows.keys, self._times(rows), strict=True)):
            version = None if time_ms is None else versions.nearest(key, time_ms)
            if time_ms is None:
                found[index] = None
            elif version is not None and version.timestamp <= time_ms:
                found[index] = version.value
            elif version is not None or found[index] is not None:
                # The topic has no version that is old enough, but the store may still have one.
                position = rows.order[index]
                (stored_ms,) = table.timestamps([key], [position], changes)
                if 0 <= stored_ms <= time_ms:
                    continue
                oldest_ms = stored_ms if version is None else version.timestamp
                is_late = stored_ms > time_ms or oldest_ms <= table.store.now_ms
                first_ms = stored_ms if version is None else versions.first_ms[version.partition]
                if self._replay_time(task, position, time_ms, first_ms) is None:
                    found[index] = None
                if is_late and (version is None or versions.follows_gap(version)):
                    self._report(time_ms)
        return found

    def _times(self, rows: RowBatch) -> Sequence[int | None]:
        compute = self._join.rule.times
        return rows.timestamps if compute is None or self.history is None else compute(rows.keys, rows.shown)

    def _check_gaps(self, task: Task, rows: RowBatch, values: list[Value]) -> None:
        gaps = [
            gap
            for tp, found in self._gaps.items()
            if self._is_moved or tp.partition == task.partition
            for gap in found
        ]
        until_ms = max((gap.until_ms for gap in gaps), default=-1)
        if self._join.rule.times is None and min(rows.timestamps) >= until_ms:
            return
        for key, time_ms, position, value in zip(
            rows.keys, self._times(rows), rows.order, values, strict=True
        ):
            if key is None or time_ms is None or time_ms >= until_ms:
                continue
            suspects = [gap for gap in gaps if gap.may_have_key(key)]
            if not suspects and value is None:  # its tombstone may have expired in any partition
                suspects = gaps
            for gap in suspects:
                if gap.may_lack(key, self._replay_time(task, position, time_ms, gap.first_ms) or time_ms):
                    self._report(time_ms)
                    return

    def _replay_time(self, task: Task, position: int, time_ms: int, table_ms: int) -> int | None:
        """Return when a record was written, if it is an old event that sees the table as of then."""
        if not (self._may_replay and task.origin.has_records):
            return None
        columns, index = task.origin.records([position])[0]
        if columns.topic in self._timing.moves or columns.timestamps is None:
            written_ms = task.wall_ms
            imported_ms = self._imported_ms()
        else:
            written_ms = imported_ms = columns.timestamps[index]
        if reference_time(time_ms, table_ms, written_ms, imported_ms) is None:
            return None
        return imported_ms or written_ms

    def _report(self, time_ms: int) -> None:
        if not self.lacks_versions:
            self.lacks_versions = True
            self._gaps = {}
            warn_of_missing_version(self._join, time_ms)
