"""Keep the order of each key's records in a consumer group when a topic has gained partitions.

Adding partitions moves keys, also among the older partitions. The topic's metadata therefore has the end offsets at
each growth, and a member fetches no record that was written after a growth until all older partitions are past them.

    partition 0  |old old old|new new     The new records wait for the old ones of both partitions: for this member's
    partition 1  |old|new                 position if it owns the partition, and otherwise for the committed offset.
    partition 2  |new new

Invariants:
 1. Limits change only between polls, so one poll never has records from both sides of a growth.
 2. Old records wait only for those of an earlier growth, so members cannot wait for each other's records.
 3. A member never waits for its own commit, or for a partition that it has paused.
"""

from typing import Final, cast

from streamlog.broker.partitions.reading import end_for, view_of
from streamlog.client.consuming.assigned_partition import UNKNOWN_OFFSET, read_block
from streamlog.client.retrying import TRANSIENT_ERRORS
from streamlog.errors import OffsetOutOfRangeError, StreamlogTimeoutError, UnknownTopicOrPartitionError
from streamlog.record import TopicPartition
lazy from streamlog.client.backend import LogBackend, WritableBackend
lazy from streamlog.client.consuming.assigned_partition import AssignedPartition
lazy from streamlog.client.consuming.engine import ConsumerEngine
lazy from streamlog.client.reading.growths import Ends, first_after

CHECK_MS: Final = 20
"""The interval at which a waiting member checks the older partitions again."""
_UNAVAILABLE: Final = (
    *TRANSIENT_ERRORS,
    StreamlogTimeoutError,
    UnknownTopicOrPartitionError,
    OffsetOutOfRangeError,
)


class KeyOrder:
    """Sets the `limit` of one group member's partitions."""

    def __init__(self, cluster: LogBackend, engine: ConsumerEngine) -> None:
        self._cluster = cluster
        self._brokers = cast("WritableBackend", cluster)  # a read-only cluster has no group members
        self._engine = engine
        self.awaited: dict[str, Ends] = {}
        """For each topic whose partitions have limits, the growth that is not passed yet."""
        self._version: int | None = None
        self._growths: dict[str, tuple[Ends, ...]] = {}
        self._is_stale = False
        self._passed: dict[TopicPartition, int] = {}
        """For partitions of other members, the offset before which no record is left."""
        self._progress: dict[TopicPartition, tuple[int, int]] = {}
        """For those that are awaited, their last known offset and the time at which it was first seen."""

    def on_moved(self) -> None:
        """Note that a partition was rewound, paused or resumed."""
        self._is_stale = bool(self._growths)

    def on_assignment(self) -> None:
        """Note that the member has gained or lost a partition."""
        self._version = None
        if self._engine.membership is None:
            self.awaited = {}

    def update(self) -> None:
        """Set or lift the limits. Call this at the start of a poll.

        Raises:
            StreamlogTimeoutError: Another member has committed nothing for `max_poll_interval_ms`.
        """
        version = self._brokers.metadata_version
        if version != self._version:
            self._load_growths()
            self._version = version
        if self._is_stale or self.awaited:
            for topic in list(self._growths if self._is_stale else self.awaited):
                self._update_topic(topic)
            self._is_stale = False

    def _load_growths(self) -> None:
        engine = self._engine
        images = map(
            self._cluster.topics.get, {tp.topic for tp in engine.assigned} if engine.keeps_key_order else ()
        )
        self._growths = {image.name: image.growths for image in images if image is not None and image.growths}
        for assigned in engine.assigned.values():
            self._set_limit(assigned, None)
        self.awaited = {}
        self._passed = {}
        self._is_stale = bool(self._growths)

    def _update_topic(self, topic: str) -> None:
        before = self.awaited.get(topic)
        growths = self._growths[topic]
        unchecked = growths if self._is_stale or before is None else growths[growths.index(before) :]
        ends = next((ends for ends in unchecked if not self._is_passed(topic, ends)), None)
        if ends != before:
            for assigned in self._partitions(topic):
                self._set_limit(assigned, None if ends is None else first_after(ends, assigned.tp.partition))
            if ends is None:
                del self.awaited[topic]
            else:
                self.awaited[topic] = ends
            if before is not None:
                self._engine.commits.make_due()  # other members may be waiting for this one

    def _partitions(self, topic: str) -> list[AssignedPartition]:
        return [assigned for tp, assigned in self._engine.assigned.items() if tp.topic == topic]

    def _set_limit(self, assigned: AssignedPartition, limit: int | None) -> None:
        if limit != assigned.limit:
            assigned.limit = limit
            if limit is not None:
                assigned.refetch()
            self._engine.backend.fetch_again(assigned)

    def _is_passed(self, topic: str, ends: Ends) -> bool:
        """Return whether no record is left that was written before a growth."""
        older = [TopicPartition(topic, number) for number, end in enumerate(ends) if end]
        for tp in sorted(older, key=lambda tp: tp not in self._engine.assigned):
            try:
                if (offset := self._unread_offset(tp, ends[tp.partition])) is None:
                    continue
                self._stop_unless_reachable(tp, ends)
            except _UNAVAILABLE:
                return False
            if tp not in self._engine.assigned:
                self._wait_for_owner(tp, offset)
            return False
        return True

    def _unread_offset(self, tp: TopicPartition, end: int) -> int | None:
        """Return the offset that the group has reached in a partition, or None if it has no record left before `end`."""
        engine = self._engine
        assigned = engine.assigned.get(tp)
        if assigned is not None:
            if assigned.paused or (
                assigned.position == UNKNOWN_OFFSET and not engine.offsets.resolve(assigned)
            ):
                return None
            # An unclean election may have shortened the log.
            is_passed = (
                assigned.position >= end or assigned.position >= view_of(assigned.partition).log_end_offset
            )
            return None if is_passed else assigned.position
        if self._passed.get(tp, 0) >= end:
            return None
        partition = self._cluster.partition(*tp)
        view = view_of(partition)
        offset = engine.offsets.committed(tp)
        if offset is None:  # its owner starts where this member would
            offset = (
                0 if engine.config.auto_offset_reset == "none" else engine.offsets.reset_offset(partition)
            )
        offset = end if offset is None else max(offset, view.log_start_offset, self._passed.get(tp, 0))
        # The owner need not commit past markers and aborted records.
        while offset < min(end, view.log_end_offset):
            self._passed[tp] = offset
            records, next_offset = read_block(
                self._cluster, partition, offset, engine.config.isolation_level, 1
            )
            if next_offset == offset or (records and records[0].offset < end):
                return offset
            offset = next_offset
        self._passed[tp] = end
        return None

    def _stop_unless_reachable(self, tp: TopicPartition, ends: Ends) -> None:
        """With `stop_at_end`, leave the new records for a later run if this one does not read all old ones.

        That happens behind an open transaction, and if the topic has grown during the run.
        """
        engine = self._engine
        if not engine.config.stop_at_end:
            return
        own = engine.assigned.get(tp)
        if own is None:
            view = view_of(self._cluster.partition(*tp))
            is_reachable = (
                view.last_stable_offset == view.high_watermark
                or end_for(view, engine.config.isolation_level) >= ends[tp.partition]
            )
        else:
            is_reachable = own.end_offset is None or own.position < own.end_offset
        if not is_reachable:
            for assigned in self._partitions(tp.topic):
                if assigned.end_offset is not None:
                    assigned.end_offset = min(assigned.end_offset, first_after(ends, assigned.tp.partition))

    def _wait_for_owner(self, tp: TopicPartition, offset: int) -> None:
        """Raise StreamlogTimeoutError if another member's partition stays at an offset for too long."""
        engine = self._engine
        config = engine.config
        engine.commits.make_due()  # its owner may be waiting for this member too
        now_ms = engine.clock.monotonic_ms()
        known, since_ms = self._progress.get(tp, (UNKNOWN_OFFSET, 0))
        limit_ms = config.max_poll_interval_ms + config.enable_auto_commit * config.auto_commit_interval_ms
        if known != offset or engine.is_worker:
            self._progress[tp] = offset, now_ms
        elif now_ms - since_ms > limit_ms:
            del self._progress[tp]
            raise StreamlogTimeoutError(
                f"topic {tp.topic!r} has gained partitions, so its newer records wait for the older ones in {tp}, but "
                f"the member of group {config.group_id!r} that reads {tp} has committed nothing after offset {offset} "
                f"for max_poll_interval_ms={config.max_poll_interval_ms}; make every member commit when a poll is "
                "empty, or enable auto-commit",
                topic=tp.topic,
                partition=tp.partition,
                group_id=config.group_id,
            )
