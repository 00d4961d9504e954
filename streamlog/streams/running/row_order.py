"""Apply a table's rows before the records that need them, where the merge by time would apply them too late.

    A record that precedes its key's first row needs the rows that were written before it.
    A record that precedes its table's first import needs all rows of that.
    A row can be stored after newer rows of other keys, as in a history that is sorted by key.

This does not change the result of a lookup by time, which finds the replaced rows as well.

A lookup of the latest row also gets a compacted table first. Its older records would otherwise find no row.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Mapping
from itertools import accumulate
from typing import NamedTuple

from streamlog.record import TopicPartition
from streamlog.streams.rows.batch import running_max
from streamlog.streams.rows.topology import EVERY
from streamlog.streams.steps.joins.lookup_node import LookupNode
from streamlog.streams.tasks.stream_time import UNLIMITED
from streamlog.streams.tasks.written_times import written_times
lazy from streamlog.streams.rows.time_analysis import Timing
lazy from streamlog.streams.rows.topology import Node
lazy from streamlog.streams.steps.joins.lookup_context import LookupContext
lazy from streamlog.streams.tasks.intake import Frontier, PartitionBuffer


class _Lookup(NamedTuple):
    """A topic of a stream and a topic of the table that it looks up.

    Attributes:
        is_free: Whether only lookups by time depend on the order of the two topics.
        may_lead: Whether only lookups depend on that order, and this one wants the latest row.
    """

    join: LookupNode
    stream: str
    table: str
    is_free: bool
    may_lead: bool


class RowOrder:
    """The lookups of one process.

    Attributes:
        awaited: The tables for whose further rows records are waiting.
    """

    def __init__(self, timing: Timing, started_ms: int, contexts: Mapping[Node, LookupContext]) -> None:
        self._timing = timing
        self._contexts = contexts
        self._started_ms = started_ms
        self._lookups: list[_Lookup] = []
        self.awaited: set[str] = set()
        for plan in timing.plans:
            joins = [node for node in plan.nodes if isinstance(node, LookupNode)]
            tables = {join: timing.lineages[join.parents[1]].topics for join in joins}
            unversioned = {topic for join in joins if join.replaced_rows is None for topic in tables[join]}
            ordered = set(timing.ordered - timing.awaited)
            for node in plan.nodes:
                if node.kind == EVERY:
                    ordered.update(plan.sources)
                elif node in tables or (len(node.parents) > 1 and not node.is_table):
                    ordered |= timing.lineages[node].topics
            self._lookups += [
                _Lookup(
                    join,
                    stream,
                    table,
                    is_free=table not in ordered | unversioned,
                    may_lead=table not in ordered and join.wants_latest,
                )
                for join in joins
                for stream in sorted(timing.lineages[join].topics)
                for table in sorted(tables[join] - {stream})
            ]

    def apply(
        self,
        buffers: Mapping[TopicPartition, PartitionBuffer],
        times: dict[TopicPartition, list[int]],
        complete_ms: Mapping[TopicPartition, int],
        latest_ms: int,
    ) -> list[Frontier]:
        """Lower the `times` of rows, and return the points at which records must wait for further rows.

        Args:
            buffers: The partitions of one plan.
            times: The times by which their next records are merged.
            complete_ms: For the partitions that have further records, the time up to which `times` has all.
            latest_ms: The time after which no row is awaited.
        """
        frontiers = []
        self.awaited -= {tp.topic for tp in buffers}
        for lookup in self._lookups:
            for tp, stream in buffers.items():
                place = TopicPartition(lookup.table, tp.partition)
                if tp.topic != lookup.stream or not times[tp] or place not in buffers:
                    continue
                rows, table = times[place], buffers[place]
                if not rows and place not in complete_ms:
                    continue
                written = self._written(lookup, stream, times[tp], table)
                if times[tp][0] < (imported_ms := self._contexts[lookup.join].imported_ms):
                    written = [max(imported_ms, time_ms) for time_ms in written or [-1] * len(times[tp])]
                # Another writer of a repartition topic can still add rows before the later ones.
                count = bisect_right(rows, complete_ms.get(place, UNLIMITED))
                early = rows[:count]
                if lookup.is_free:
                    early = _lowered(early, table.timestamps[: count if count < len(rows) else None])
                tie_ms = self._timing.ranks[lookup.table] > self._timing.ranks[lookup.stream]
                for index in range(bisect_right(rows, written[-1], hi=count) if written else 0):
                    early[index] = min(early[index], times[tp][bisect_left(written, rows[index])] - tie_ms)
                rows[:count] = early
                if written and complete_ms.get(place, latest_ms + 1) <= min(written[-1], latest_ms):
                    count = bisect_left(written, complete_ms[place])
                    frontiers.append((times[tp][count], self._timing.ranks[tp.topic]))
                    del times[tp][count:]
                    self.awaited.add(lookup.table)
        return frontiers

    def _written(
        self, lookup: _Lookup, stream: PartitionBuffer, times: list[int], table: PartitionBuffer
    ) -> list[int]:
        """Return the time up to which each of the next records needs rows, or nothing if that is its own time."""
        if lookup.may_lead and times[0] < (gap_ms := self._contexts[lookup.join].gap_ms):
            return [max(gap_ms, time_ms) for time_ms in times]
        first_ms = self._started_ms if lookup.is_free and lookup.join.is_explicit else -1
        if lookup.table not in self._timing.replayed or stream.columns is None:
            return [first_ms] * len(times) if first_ms >= 0 else []
        # A lookup of the latest row would see the difference, so it applies only to a table that is newer as a whole.
        table_ms = table.bound_ms if table.time_ms < 0 else table.time_ms
        if lookup.join.replaced_rows is None and 0 <= table_ms <= times[-1]:
            return []
        return running_max(written_times(stream.columns, len(times)), first_ms)


def _lowered(times: list[int], timestamps: list[int]) -> list[int]:
    """Give each row the lowest timestamp of itself and the rows after it, if that is below its time."""
    if timestamps != sorted(timestamps):
        timestamps = list(accumulate(reversed(timestamps), min))[::-1]
    return times if timestamps[: len(times)] == times else list(map(min, times, timestamps))
