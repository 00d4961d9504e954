"""End offsets for `stop_at_end`: the end of each partition when it was first assigned to the consumer.

An end moves only if compaction passes it, by the rule of `read_ends`.
"""

from collections.abc import Mapping

from streamlog.broker.partitions.reading import view_of
from streamlog.client.consuming.assigned_partition import UNKNOWN_OFFSET, AssignedPartition
from streamlog.client.retrying import TRANSIENT_ERRORS, UNAVAILABLE_ERRORS
from streamlog.client.stalled_reads import StalledRead
from streamlog.core.replica.leader_epochs import UNDEFINED
from streamlog.errors import StreamlogTimeoutError
lazy from streamlog.client.consuming.engine import ConsumerEngine
lazy from streamlog.record import TopicPartition


class EndOffsets:
    """The offsets at which one consumer stops reading."""

    def __init__(self, engine: ConsumerEngine) -> None:
        self._engine = engine
        self._first: dict[TopicPartition, tuple[str, int]] = {}  # (topic ID, end offset)
        # Partitions that had not reached their end at the last check. With thousands of partitions, checking
        # them all for each record would take longer than reading.
        self._unfinished: list[AssignedPartition] = []
        self._stall = StalledRead(engine.cluster, engine.config.default_api_timeout_ms)

    def set(self, assigned: AssignedPartition) -> None:
        """Set the end offset of a newly assigned partition."""
        tp = assigned.tp
        topic_id = assigned.partition.topic_id
        known_id, end_offset = self._first.get(tp, ("", None))
        if end_offset is None or known_id != topic_id:
            end_offset = None
            try:
                end_offset = self._engine.offsets.end_offset(assigned.partition)
                self._first[tp] = topic_id, end_offset
            except (StreamlogTimeoutError, *TRANSIENT_ERRORS):
                pass  # `_is_reached` looks up the end once there is a leader
        assigned.end_offset = end_offset

    def forget(self, tp: TopicPartition | None = None) -> None:
        """Discard a partition's end offset (all if None), so that its next assignment sets it again."""
        if tp is None:
            self._first.clear()
        else:
            self._first.pop(tp, None)

    def are_reached(self) -> bool:
        """Return whether every partition has been read to its end offset.

        Raises OffsetNotAvailableError or LeaderNotAvailableError if an outage has stalled the read for too long.
        """
        are_reached = self._are_reached()
        if are_reached or not self._engine.is_drained:
            self._stall.on_progress()
        else:
            self._stall.on_idle(lambda: [self._unfinished[-1].tp])
        return are_reached

    def _are_reached(self) -> bool:
        unfinished = self._unfinished
        partitions = self._engine.assigned
        while unfinished:
            assigned = unfinished[-1]
            if partitions.get(assigned.tp) is assigned and not self._is_reached(assigned):
                return False
            unfinished.pop()
        # Each partition has reached its end at some point, but a seek or a new assignment may have changed
        # that.
        unfinished += [assigned for assigned in partitions.values() if not self._is_reached(assigned)]
        return not unfinished

    def _is_reached(self, assigned: AssignedPartition) -> bool:
        offsets = self._engine.offsets
        try:
            if assigned.end_offset is None:
                assigned.end_offset = offsets.end_offset(assigned.partition)
            if assigned.position == UNKNOWN_OFFSET and not offsets.resolve(assigned):
                return True  # by_duration: no existing record is recent enough
            is_past = assigned.position > assigned.end_offset and not assigned.paused
            if is_past and assigned.position > view_of(assigned.partition).log_end_offset:
                return False  # the next poll raises an error or resets the position
            has_arrived = assigned.position >= assigned.end_offset and not assigned.is_in_doubt
            return assigned.paused or (has_arrived and self._moved_end(assigned) is None)
        except (StreamlogTimeoutError, *UNAVAILABLE_ERRORS):
            return False  # the next poll reports any error

    def stop_at(self, ends: Mapping[TopicPartition, int]) -> bool:
        """Give ends to a consumer without `stop_at_end`, unless it has them. Return whether all are reached."""
        partitions = [assigned for tp, assigned in self._engine.assigned.items() if tp in ends]
        for assigned in partitions:
            if assigned.end_offset is None:
                assigned.end_offset = ends[assigned.tp]
        try:
            return all(
                assigned.position >= (assigned.end_offset or 0) and self._moved_end(assigned) is None
                for assigned in partitions
            )
        except TRANSIENT_ERRORS:
            return False

    def _moved_end(self, assigned: AssignedPartition) -> int | None:
        """Return the new end of a partition that has been read to its end, or None if the read is complete."""
        engine = self._engine
        read_end = assigned.read_end
        position = assigned.position
        if assigned.replica is not assigned.partition:
            read_end.leader_epoch = UNDEFINED  # the leader cannot tell what a follower has removed
        rest = read_end.rest(engine.cluster, assigned.partition, position, engine.config.isolation_level)
        if rest is None:
            return None
        assigned.end_offset = rest.end_offset
        self._first[assigned.tp] = assigned.partition.topic_id, rest.end_offset
        engine.rewind(assigned, position if rest.records is None else rest.end_offset)
        assigned.read_end = read_end  # the seek has started a new read
        if rest.records:
            assigned.position = position
            assigned.buffer = rest.records
            engine.filled[assigned] = None
            engine.backend.wake()
        return rest.end_offset
