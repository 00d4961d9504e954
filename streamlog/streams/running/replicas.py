"""Read-only replicas of the store partitions that this process does not own.

A replica is a store that is filled from its partition's log: the changelog, or a table's own topic. It has no
thread. Each `Replicas.update` reads what has been committed since the previous one.

Invariants:
 1. An update waits only for the brokers, never for the application's thread or an event loop.
 2. A replica continues only if it cannot have missed a record. It is rebuilt if it is stale (see `stale_copies`),
    or if unread records were deleted.
 3. The stores of the engine's tasks are never modified here.
"""

from contextlib import closing
from functools import cache, partial
from typing import Any, Final
lazy from collections.abc import Mapping

from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.reading.stale_copies import LogPosition, may_have_diverged
from streamlog.client.services.internals import backend_of, runtime_of
from streamlog.errors import UnknownTopicOrPartitionError
from streamlog.record import TopicPartition
from streamlog.streams.deployment.changes import longest_retention_ms
from streamlog.streams.deployment.manifest import read_evictions, read_recorded
from streamlog.streams.deployment.old_forms import OldForms, old_forms_of
from streamlog.streams.deployment.rewriting import Entries, as_records, keep_latest
from streamlog.streams.deployment.upgrade import evicted_starts
from streamlog.streams.running.final_grace import choose_final_grace
from streamlog.streams.running.table_logs import choose_table_logs
from streamlog.streams.tasks.archive_files import temporary_file
from streamlog.streams.tasks.checkpoint import LoggedStore
from streamlog.streams.tasks.disk_files import REPLICAS, Disks
from streamlog.streams.tasks.progress import decode_progress
from streamlog.streams.tasks.restoration import take_rows
from streamlog.streams.tasks.store_signatures import check_meaning
from streamlog.streams.tasks.stream_time import UNLIMITED
from streamlog.streams.tasks.task import new_store
from streamlog.streams.tasks.watermarks import clock_key
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.columns import Columns
lazy from streamlog.streams.rows.formats import Bytes
lazy from streamlog.streams.rows.topology import StoreSpec
lazy from streamlog.streams.running.runnable import RunnableProgram
lazy from streamlog.streams.tasks.store import Store

MARKER_CHECK_MS: Final = 2
MARKER_CHECKS: Final = 50
"""An update checks this many times whether a transaction that was open at its start has ended."""


class Replica(LoggedStore):
    """A copy of one partition of a store.

    Attributes:
        updated_ms: The wall-clock time at which the replica was last up to date.
        stalled_offset: The start of a transaction that an earlier update has already waited for in vain.
        old: The conversion of old entries, if no run has converted those in the changelog yet.
    """

    updated_ms = 0
    stalled_offset = -1
    old: OldForms | None = None

    def __init__(self, spec: StoreSpec, store: Any, place: TopicPartition) -> None:
        super().__init__(spec, store, place)
        self._old_entries: Entries = {}

    def apply(self, keys: Bytes, values: Bytes, timestamps: list[int]) -> None:
        super().apply(keys, values, timestamps)
        if self.old is not None:
            keep_latest(self._old_entries, keys, values, timestamps, self.old.is_old)

    def convert_old_entries(self) -> None:
        """Apply the records that the next run will append to the changelog."""
        entries, self._old_entries = self._old_entries, {}
        if self.old is not None and entries:
            self.store.restore(*as_records(self.old.converted(entries))[:3])


class Replicas:
    """The replicas of one store on one cluster. This class is not thread-safe."""

    def __init__(self, program: RunnableProgram, cluster: Cluster, spec: StoreSpec, is_global: bool) -> None:
        self.cluster = cluster
        self._program = program
        self._spec = spec
        self._is_global = is_global
        self._runtime = runtime_of(cluster)
        if program.run.engine is None:
            choose_final_grace(program, cluster)
            choose_table_logs(program, cluster, creates=False)
        self.topic = program.log_topic(spec)
        self._topic_id: str | None = None
        self._log_ends: dict[int, LogPosition] = {}
        """The end of each partition at the last update."""
        self._replicas: dict[int, Replica] = {}
        self._follower = LogFollower(cluster, self.topic)
        is_on_disk = program.options.on_disk and not is_global
        self._disks = (
            Disks(cluster, program.name + REPLICAS, program.options.state_dir) if is_on_disk else None
        )

    def exists(self) -> bool:
        """Return whether any process has created this store's log or, for a table, committed an offset."""
        if self._topic_id is not None:
            return True
        if self._spec.source_topic is None:
            return self.topic in self.cluster.topics
        return bool(self.cluster.consumer_group(self._program.name).offsets())

    def update(self, local: Mapping[int, LoggedStore], is_owner: bool) -> list[Store]:
        """Return an up-to-date store for each partition, in partition order.

        Args:
            local: The stores of this process's tasks, by partition.
            is_owner: Whether the process still owns those partitions. If not, a local store is used only if
                its log shows that no other process has changed it.
        """
        try:
            ends = self._look_up_ends()
        except UnknownTopicOrPartitionError:
            if self._spec.source_topic is not None:
                raise
            ends = {}  # the application is creating its topics, or it was reset
        if not is_owner:
            local = {
                number: fold
                for number, fold in local.items()
                if number in ends
                and not self._has_run_diverged(number)
                and fold.is_at_end(fold.next_offset, ends[number], self._program.options.exactly_once)
            }
        wanted = {number: end for number, end in ends.items() if number not in local}
        now_ms = self._runtime.clock.wall_ms()
        self._replicas = {number: replica for number, replica in self._replicas.items() if number in wanted}
        behind = {
            TopicPartition(self.topic, number): end
            for number, end in wanted.items()
            if number not in self._replicas or self._replicas[number].next_offset != end
        }
        try:
            if behind:
                self._catch_up(behind, now_ms)
        finally:
            self._release_disks()
        for replica in self._replicas.values():
            replica.updated_ms = now_ms
        return [fold.store for _, fold in sorted({**self._replicas, **local}.items())]

    def close(self) -> None:
        """Discard the replicas and close the consumer."""
        self._replicas = {}
        if not self.cluster.closed:
            self._release_disks()
            self._follower.close()

    def _look_up_ends(self) -> dict[int, int]:
        """Drop the replicas that have diverged, and return the offset up to which each partition belongs to the store.

        For a table, that is the group's committed offset. Otherwise it is the high watermark.
        """
        with backend_of(self.cluster).together():
            topic = self.cluster.topic(self.topic)
            topic_id = topic.topic_id
            ends = {partition.number: partition.high_watermark for partition in topic}
            log_ends = {
                number: LogPosition(topic_id, topic[number].leader_epoch, end) for number, end in ends.items()
            }
        if topic_id != self._topic_id:
            if self._spec.source_topic is None and topic_id != self._program.run.log_ids.get(self.topic):
                # No engine has checked this changelog.
                check_meaning(self._program, self.cluster, self._spec.name)
            self._topic_id = topic_id
        self._replicas = {
            number: replica
            for number, replica in self._replicas.items()
            if number in log_ends and not may_have_diverged(self._log_ends[number], log_ends[number])
        }
        self._log_ends = log_ends
        if self._spec.source_topic is None or self._is_global:
            return ends
        committed = self.cluster.consumer_group(self._program.name).offsets()
        return {number: committed.get(TopicPartition(self.topic, number), 0) for number in ends}

    def _has_run_diverged(self, number: int) -> bool:
        """Return whether a partition's log may have lost records since this process's last run began."""
        run = self._program.run
        end = self._log_ends[number]
        epoch = run.log_epochs.get((self.topic, number), end.leader_epoch)
        return may_have_diverged(LogPosition(run.log_ids.get(self.topic, ""), epoch, 0), end)

    def _catch_up(self, ends: Mapping[TopicPartition, int], now_ms: int) -> None:
        """Create the missing replicas, and read the committed records before the given offsets."""
        consumer = self._follower.consumer
        with backend_of(self.cluster).together():
            firsts = consumer.beginning_offsets(ends)
            stable = consumer.end_offsets(ends)
        evicted, is_upgraded = cache(self._evicted_starts), cache(self._is_upgraded)
        for tp, end in ends.items():
            replica = self._replicas.get(tp.partition)
            if (
                replica is None
                or not firsts[tp] <= replica.next_offset <= max(end, firsts[tp])
                or self._follower.may_lack_tombstones(
                    [(tp.partition, range(replica.next_offset, end))], replica.updated_ms
                )
            ):
                replica = self._replicas[tp.partition] = self._new_replica(tp)
                replica.next_offset, replica.updated_ms = firsts[tp], now_ms
                if self._spec.name in self._program.aggregates and not is_upgraded():
                    replica.old = old_forms_of(self._program, self._spec.name)
                if self._spec.windows is not None:
                    replica.store.restore_eviction(evicted(), tp.partition)
            replica.wall_ms, replica.ahead_ms = now_ms, self._program.ahead_ms
        stable = self._await_markers(consumer, ends, stable)
        if self._spec.keep_ms is not None:
            self._apply_stream_times()
        # A changelog is read to its last stable offset, which is never inside one of its transactions.
        is_table = self._spec.source_topic is not None and not self._is_global
        self._read({tp: min(stable[tp], ends[tp]) if is_table else stable[tp] for tp in ends})

    def _apply_stream_times(self) -> None:
        """Give each replica its owner's committed stream time, so that both expire the same windows.

        A watermark can hold that time far behind the timestamps in the changelog.
        """
        times: dict[int, int] = {}
        for tp, offset in backend_of(self.cluster).coordinator.committed(self._program.name, None).items():
            if saved := decode_progress(offset.metadata, False).clocks.get(clock_key(self._spec.name)):
                times[tp.partition] = max(saved.now_ms, times.get(tp.partition, -1))
        for number, replica in self._replicas.items():
            replica.store.limit_ms = times.get(number, UNLIMITED)
            if number in times:
                replica.store.pass_time(times[number])

    def _new_replica(self, tp: TopicPartition) -> Replica:
        open_disk = None if self._disks is None else self._disks.open
        open_archive = partial(temporary_file, self.cluster, self._program.options.state_dir)
        return Replica(self._spec, new_store(self._spec, open_disk, open_archive), tp)

    def _is_upgraded(self) -> bool:
        manifest = read_recorded(self.cluster, self._program.name).manifest
        return manifest is not None and self._topic_id in manifest.upgraded

    def _evicted_starts(self) -> dict[int, int] | None:
        """Return the store's evictions, even if no run has recorded yet that its retention has grown."""
        program = self._program
        name = self._spec.name
        manifest = read_recorded(self.cluster, program.name).manifest
        kept_ms = longest_retention_ms(manifest.stores[name]) if manifest and name in manifest.stores else 0
        starts = evicted_starts(program, self.cluster, name, name, kept_ms)
        return starts or read_evictions(self.cluster, program.name).get(name)

    def _await_markers(
        self, consumer: Consumer, ends: Mapping[TopicPartition, int], stable: dict[TopicPartition, int]
    ) -> dict[TopicPartition, int]:
        """Wait briefly for open transactions to end, and return the last stable offsets.

        A transaction's output and offsets can become visible just before its marker reaches this log. One
        that stays open, such as that of a killed process, is not committed and must not block readers.
        """
        waiter = self._runtime.waiter()
        for _ in range(MARKER_CHECKS):
            pending = [
                tp
                for tp, end in ends.items()
                if stable[tp] < end and stable[tp] != self._replicas[tp.partition].stalled_offset
            ]
            if not pending:
                return stable
            waiter.wait(MARKER_CHECK_MS)
            stable |= consumer.end_offsets(pending)
        for tp in pending:
            self._replicas[tp.partition].stalled_offset = stable[tp]
        return stable

    def _read(self, ends: Mapping[TopicPartition, int]) -> None:
        """Apply the records before the given offsets to the replicas."""
        ranges = {
            tp.partition: range(self._replicas[tp.partition].next_offset, end) for tp, end in ends.items()
        }
        unread = {number: offsets for number, offsets in ranges.items() if offsets}
        starts = list(self._log_ends.values())
        try:
            with closing(self._follower.read_whole(list(unread.items()), starts)) as parts:
                for part in parts:
                    self._apply(part)
            for number in unread:
                self._replicas[number].convert_old_entries()
        except BaseException:
            for number in unread:
                del self._replicas[number]  # some of its records may have been applied
            raise
        for number, offsets in unread.items():
            self._replicas[number].next_offset = offsets.stop

    def _apply(self, columns: Columns) -> None:
        replica = self._replicas[columns.partition]
        if self._spec.source_topic is not None:
            take_rows(self._program.name, replica.store, columns)
        else:
            replica.restore(columns)

    def _release_disks(self) -> None:
        if self._disks is not None:
            self._disks.keep(getattr(replica.store, "disk", None) for replica in self._replicas.values())
