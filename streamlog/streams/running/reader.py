"""Reads an application's input partitions into buffers."""

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import compress
from operator import is_not
from typing import Any, Final

from msgspec.structs import replace

from streamlog.client.consuming.consumer import engine_of, keep_resent_copies
from streamlog.client.declarations.holds import hold_tables
from streamlog.client.groups.consumer_group import committed_with_metadata
from streamlog.client.groups.resent_copies import Failure, columns_for, failures_in
from streamlog.client.reading.missed_tombstones import note_harmless_ends
from streamlog.client.services.internals import runtime_of
from streamlog.columns import Columns
from streamlog.format.batch_columnar import HAS_VALUE
from streamlog.record import TopicPartition
from streamlog.streams.rows.declared import declared_inputs
from streamlog.streams.rows.topology import reads_values
from streamlog.streams.running.batch_size import ReadAhead
from streamlog.streams.running.planning import check_no_gap
from streamlog.streams.tasks.intake import PartitionBuffer
from streamlog.streams.tasks.progress import TimeProgress, decode_progress
from streamlog.streams.tasks.reorder_buffer import ReorderBuffer
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.schemas.frames import self_contained
lazy from streamlog.streams.rows.event_time import EventTimes, TimeRule
lazy from streamlog.streams.rows.time_analysis import Timing
lazy from streamlog.streams.running.runnable import RunnableProgram

FEW_RECORDS: Final = 100
FEED_SECONDS: Final = 0.01
FEED_POLLS: Final = 25
"""`feed` gives up after this many empty polls."""
FETCH_WAIT_MS: Final = 50
"""On Kafka, a partition that is resumed is not read until the pending fetch for the others returns."""
type Assigned = Callable[[Mapping[TopicPartition, TimeProgress], Mapping[TopicPartition, int]], None]


class InputReader:
    """A member of the application's consumer group, with a buffer for each assigned partition.

    Attributes:
        buffers: The buffer of each assigned partition.
        generation: A number that changes whenever the assignment does. It is 0 before the first and after `close`.
    """

    def __init__(
        self,
        program: RunnableProgram,
        cluster: Cluster,
        timing: Timing,
        on_assigned: Assigned,
        on_read: Callable[[Columns], None],
        extract: Callable[[TimeRule, Columns, int], EventTimes],
        wall_ms: Callable[[], int],
        failures: dict[tuple[TopicPartition, int], Failure],
        until: Mapping[TopicPartition, int] | None = None,
    ) -> None:
        """Join the group.

        Args:
            program: The application.
            cluster: The cluster to read from.
            timing: The event-time properties of the topology.
            on_assigned: Called after a rebalance with the committed progress of each newly assigned
                partition, and with the first offset of the records that have already been polled.
            on_read: Called with the records of each partition as they are read.
            extract: Calls `TimeRule.extract`, and measures it.
            wall_ms: Returns the wall-clock time.
            failures: Receives the failure of each resent dead letter that is read.
            until: Offsets at which to stop reading the input topics.
        """
        self._program = program
        self._cluster = cluster
        self._timing = timing
        self._on_assigned = on_assigned
        self._on_read = on_read
        self._extract = extract
        self._wall_ms = wall_ms
        self._failures = failures
        self._until = until
        self._clock = runtime_of(cluster).clock
        self._fields: tuple[str, ...] = ("key", "value", "timestamp", "headers")
        if not reads_values(program.topology.nodes):
            self._fields = ("key", HAS_VALUE, "timestamp", "headers")
        self._declared = declared_inputs(program.topology.nodes) if "value" in self._fields else {}
        self.has_skipped = False
        """Whether the positions may have passed records that no batch will commit."""
        self.buffers: dict[TopicPartition, PartitionBuffer] = {}
        self.generation = 0
        self._ahead = ReadAhead()
        self._revoked: set[TopicPartition] = set()
        """Revoked partitions are read again from the committed offset, even if they are assigned back."""
        self._is_assigning = False
        self._uncommitted: Consumer | None = None
        self._tables = {
            *program.table_stores.values(),
            *(spec.table_topic for spec, _ in program.topology.stores.values()),
        }
        self._group = cluster.consumer_group(program.name, list(timing.readers))
        self.consumer = self._group.consumer(
            enable_auto_commit=False,
            auto_offset_reset="earliest",
            partition_assignment_strategy="range",  # one member gets the same partition numbers of all topics
            on_assigned=self._hold_tables if until is None else None,
            on_revoked=self._revoked.update,
            session_timeout_ms=program.options.session_timeout_ms,
            config={"fetch.max.wait.ms": FETCH_WAIT_MS} if timing.merged else None,
        )
        keep_resent_copies(self.consumer)  # the engine skips them itself, and commits past them
        engine_of(self.consumer).keeps_key_order = False  # it repartitions such a topic, and merges by time

    def _hold_tables(self, assigned: list[TopicPartition]) -> None:
        inputs = [tp for tp in assigned if tp.topic not in self._timing.moves]
        if tables := [tp for tp in inputs if tp.topic in self._tables]:
            committed = self._group.offsets()
            note_harmless_ends(
                self._cluster, self._group.group_id, {tp: committed.get(tp, 0) for tp in tables}
            )
        hold_tables(self._cluster, self._group, self.consumer, inputs)

    def close(self) -> None:
        self.generation = 0
        self.consumer.close()
        if self._uncommitted is not None:
            self._uncommitted.close()

    @property
    def is_rebalancing(self) -> bool:
        """Whether partitions have been revoked, and the tasks do not reflect that yet."""
        return bool(self._revoked) or self._is_assigning

    @property
    def is_settled(self) -> bool:
        """Whether the reader has joined the group, and the tasks reflect its assignment. Any thread may ask."""
        return self.generation > 0 and not self.is_rebalancing

    @property
    def buffered(self) -> int:
        """The number of records in all buffers."""
        return sum(map(len, self.buffers.values()))

    def offset(self, tp: TopicPartition) -> int:
        """Return the offset at which to resume once the records that have been taken are committed."""
        first = self.buffers[tp].first_offset
        offset = self.consumer.position(tp) if first is None else first
        if self._until is None or tp.topic in self._timing.moves:
            return offset
        return min(offset, self._until.get(tp, 0))  # later records were polled, but dropped

    def end_offsets(self, partitions: Collection[TopicPartition]) -> dict[TopicPartition, int]:
        """Return where partitions end.

        For a repartition topic this is the high watermark, because a transaction's offsets can become visible
        before its records do.
        """
        moves = [tp for tp in partitions if tp.topic in self._timing.moves]
        inputs = [tp for tp in partitions if tp.topic not in self._timing.moves]
        ends: dict[TopicPartition, int] = self.consumer.end_offsets(inputs) if inputs else {}
        if self._until is not None:
            ends = {tp: min(end, self._until.get(tp, 0)) for tp, end in ends.items()}
        for tp, assigned in engine_of(self.consumer).assigned.items():
            if assigned.end_offset is not None and tp in ends:
                ends[tp] = assigned.end_offset
        if moves:
            if self._uncommitted is None:
                self._uncommitted = self._cluster.consumer(isolation_level="read_uncommitted")
            ends |= self._uncommitted.end_offsets(moves)
        return ends

    def stop_at(self, ends: Mapping[TopicPartition, int]) -> bool:
        """Read the inputs only up to these offsets, or as far as compaction requires. Return whether that is done."""
        return self._until is not None or engine_of(self.consumer).ends.stop_at(ends)

    def has_read(self, ends: Mapping[TopicPartition, int]) -> bool:
        """Return whether this process has partitions, and has read them up to these offsets. This never fails."""
        assigned = engine_of(self.consumer).assigned
        return bool(assigned) and all(own.position >= ends.get(tp, -1) for tp, own in assigned.items())

    def unread(self, ends: Mapping[TopicPartition, int]) -> set[TopicPartition]:
        """Return the assigned partitions that have not been read up to the given offsets."""
        return {tp for tp, end in ends.items() if tp in self.buffers and self.consumer.position(tp) < end}

    def committed(
        self, partitions: Iterable[TopicPartition]
    ) -> dict[TopicPartition, tuple[int, TimeProgress]]:
        """Return the committed offset and progress of partitions, which need not be assigned."""
        wanted = list(partitions)
        timing = self._timing
        found = committed_with_metadata(self._group, wanted) if wanted else {}
        result = dict.fromkeys(wanted, (0, TimeProgress()))
        for tp, committed in found.items():
            uses_record_time = tp.topic not in timing.rules and tp.topic not in timing.moves
            result[tp] = committed.offset, decode_progress(committed.metadata, uses_record_time)
        return result

    def gather(self, timeout: float, records_max: int) -> None:
        """Read until no more records are available, the buffers hold a batch, or the commit interval ends."""
        buffered = self.buffered
        if not buffered and self._timing.merged and (paused := self.consumer.paused()):
            self.consumer.resume(*paused)
        room = min(records_max, self._ahead.records) - buffered
        until_ms = self._clock.monotonic_ms() + self._program.options.commit_interval_ms
        # Poll even if the buffers are full, because a rebalance may be what their records are waiting for.
        count = self._read(0.0 if buffered else timeout, max(room, 1))
        # After a few records, another poll would add as much latency as the first one.
        while count >= FEW_RECORDS and (room := room - count) > 0 and self._clock.monotonic_ms() < until_ms:
            count = self._read(0.0, room)

    def feed(self, ends: Mapping[TopicPartition, int]) -> None:
        """Read the partitions that would hold back a merge, even if the buffers hold a batch already.

        Repartition topics that are sorted are read up to `ends`. Return early after a rebalance, or if the
        records do not arrive promptly.
        """
        timing = self._timing
        buffers = self.buffers
        generation = self.generation
        empty_polls = 0
        share = max(1, min(self._program.options.commit_records, self._ahead.records) // len(buffers))
        while generation == self.generation:
            hungry = [
                tp
                for tp in self.unread(ends)
                if tp.topic in timing.ordered
                or (2 * len(buffers[tp]) < share and timing.readers[tp.topic] in timing.merged)
            ]
            self._pause_full(share)
            if not hungry or empty_polls >= FEED_POLLS:
                return
            if not self._read(FEED_SECONDS if empty_polls else 0.0, max(FEW_RECORDS, share * len(hungry))):
                empty_polls += 1

    def _pause_full(self, share: int) -> None:
        """Pause the partitions with twice their share of a batch, until they have less than their share.

        Pausing discards what has been prefetched, so it must not happen for every batch.
        """
        buffers = self.buffers
        paused = self.consumer.paused()
        if drained := [tp for tp in paused if tp in buffers and len(buffers[tp]) < share]:
            self.consumer.resume(*drained)
        if full := [
            tp
            for tp, buffer in buffers.items()
            if len(buffer) >= 2 * share and tp not in paused and tp.topic not in self._timing.ordered
        ]:
            self.consumer.pause(*full)

    def _read(self, timeout: float, count_max: int) -> int:
        """Poll once, and return the number of records."""
        program = self._program
        polled = self.consumer.poll_columns(timeout, max_records=count_max, fields=self._fields)
        if missed := engine_of(self.consumer).gaps.take_count():
            if self._until is None and program.run.engine is not None:
                check_no_gap(program, self._cluster, program.run.engine.plans)
            if program.run.profile is not None:
                program.run.profile.add_missed(missed)
            if program.hooks.faults is not None:
                program.hooks.faults.miss(missed)
        own = [columns_for(program.name, columns) for columns in polled]
        self.has_skipped |= bool(missed)
        for columns in compress(polled, map(is_not, own, polled)):  # those with resent dead letters
            self.has_skipped = True
            self._failures.update(failures_in(program.name, columns))
        if HAS_VALUE in self._fields:  # no step uses the headers
            own = [replace(columns, headers=None) for columns in own]
        parts = self.prepared(own)
        if self._revoked or self.consumer.assignment != self.buffers.keys():
            parts = self._without_revoked(parts)
            self._reassign(parts)
        for columns in parts:
            self._add(TopicPartition(columns.topic, columns.partition), columns)
        return sum(map(len, parts))

    def prepared(self, polled: list[Columns]) -> list[Columns]:
        """Return records in a form that the steps can decode without their headers."""
        return prepared(self._program, self._declared, polled)

    def _without_revoked(self, polled: Sequence[Columns]) -> list[Columns]:
        """Drop the records of revoked partitions, which may have been fetched before the rebalance."""
        consumer = self.consumer
        kept = []
        rewound = set()
        for columns in polled:
            tp = TopicPartition(columns.topic, columns.partition)
            if tp in consumer.assignment and tp in self._revoked:
                rewound.add(tp)
            elif tp in consumer.assignment:
                kept.append(columns)
        if rewound:
            firsts = consumer.beginning_offsets(rewound)
            for tp, (offset, _) in self.committed(rewound).items():
                consumer.seek(tp, max(offset, firsts[tp]))
        return kept

    def _add(self, tp: TopicPartition, columns: Columns) -> None:
        if self._until is not None and tp.topic not in self._timing.moves:
            columns = columns.between(0, bisect_left(columns.offsets, self._until.get(tp, 0)))
            if not len(columns):
                return
        buffer = self.buffers[tp]
        rule = self._timing.rules.get(tp.topic)
        self._program.hooks.on_read(columns)
        self._on_read(columns)
        if len(columns) > 1 and "value" in self._fields:
            self._ahead.measure(columns.values or ())
        wall_ms = self._wall_ms()
        buffer.add(columns, None if rule is None else self._extract(rule, columns, wall_ms), wall_ms)

    def _reassign(self, polled: Iterable[Columns]) -> None:
        assignment = self.consumer.assignment
        timing = self._timing
        self._is_assigning = True  # first, for `is_settled`
        self.generation += 1
        for tp in self.buffers.keys() & (self._revoked | (self.buffers.keys() - assignment)):
            del self.buffers[tp]
        for place in [place for place in self._failures if place[0] not in assignment]:
            del self._failures[place]
        self._revoked.clear()  # before restoring, which can take long enough for another rebalance
        engine_of(
            self.consumer
        ).commits.lost.clear()  # their records were discarded, so the next commit is safe
        added = assignment - self.buffers.keys()
        committed = self.committed(
            tp for tp in added if timing.readers[tp.topic] in timing.tracked or tp.topic in timing.moves
        )
        progress = {tp: committed[tp][1] if tp in committed else TimeProgress() for tp in added}
        for tp in sorted(added):
            if timing.readers[tp.topic] not in timing.tracked:
                progress[tp] = TimeProgress(done=progress[tp].done)
            self.buffers[tp] = (ReorderBuffer if tp.topic in timing.ordered else PartitionBuffer)(
                progress[tp]
            )
            self.buffers[tp].ahead_ms = self._program.ahead_ms
        first_offsets: dict[TopicPartition, int] = {}
        for columns in polled:
            first_offsets.setdefault(TopicPartition(columns.topic, columns.partition), columns.offsets[0])
        self._on_assigned(progress, first_offsets)
        self._is_assigning = False


def prepared(program: RunnableProgram, declared: Mapping[str, Any], polled: list[Columns]) -> list[Columns]:
    """Implement `InputReader.prepared`. `declared` is the result of `declared_inputs`."""
    parts = [columns for columns in polled if columns]
    if declared:
        parts = [
            declared[part.topic].self_contained(part) if part.topic in declared else part for part in parts
        ]
    if id_headers := program.id_headers:
        parts = [
            self_contained(part, names) if (names := id_headers.get(part.topic)) else part for part in parts
        ]
    return parts
