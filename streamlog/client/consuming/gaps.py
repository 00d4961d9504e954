"""Report the records that a consumer never receives, because they were deleted before it read them.

Counts are differences of offsets, so they include transaction markers and records removed by compaction.
"""

from collections.abc import Callable, Collection

from streamlog import pitfalls
from streamlog.errors import StreamlogError
from streamlog.errors.wording import plural
from streamlog.runtime import WARNING, Logger
lazy from streamlog.client.consuming.assigned_partition import AssignedPartition
lazy from streamlog.client.consuming.engine import ConsumerEngine
lazy from streamlog.record import TopicPartition


class Gaps:
    """The gaps that one consumer has met.

    Attributes:
        total: The number of records that it has missed.
        are_expected: Whether deleted records go unreported, because the consumer only browses a topic.
    """

    def __init__(self, engine: ConsumerEngine) -> None:
        self._cluster = engine.cluster
        self._config = engine.config
        group_id = self._config.group_id
        self._subject = "a consumer" if group_id is None else f"group {group_id!r}"
        self.total = 0
        self._taken = 0
        self.are_expected = False
        self._reported: dict[tuple[TopicPartition, str], int] = {}
        """For each partition and topic ID, the offset up to which missed records were reported.

        This prevents a second report, because a rebalance finds the same gap again until an offset is committed.
        """
        self._topics_read: set[str] = set()
        self.check_resumed: Callable[[str, dict[TopicPartition, int]], None] | None = None
        """Gets each subscribed topic in which the group has committed offsets, with those offsets."""

    def take_count(self) -> int:
        """Return the number of records that were missed since the last call."""
        count = self.total - self._taken
        self._taken = self.total
        return count

    def before_joining(self, subscribed: Callable[[], Collection[str]]) -> None:
        """Record the topics for which the group has committed offsets, before this consumer joins it.

        Checking later would be wrong: other members of a new group may have committed by then.
        """
        try:
            committed = self._cluster.coordinator.committed(str(self._config.group_id), None)
        except StreamlogError:
            return  # joining waits for the coordinator, or reports the error
        self._topics_read = {tp.topic for tp in committed}
        if self.check_resumed is not None and committed:
            for topic in sorted(self._topics_read.intersection(subscribed())):
                offsets = {tp: commit.offset for tp, commit in committed.items() if tp.topic == topic}
                self.check_resumed(topic, offsets)

    def on_start(self, assigned: AssignedPartition, offset: int) -> None:
        """Report missed records if a partition without a committed offset starts at an `offset` above 0.

        This applies only if the group has read the topic before. The partition was then empty or did not exist yet,
        so the group should have received all its records.
        """
        if assigned.tp.topic in self._topics_read and self._config.auto_offset_reset == "earliest":
            self._report(assigned, 0, offset, offset)

    def on_reset(self, assigned: AssignedPartition, log_start_offset: int, offset: int | None) -> None:
        """Warn that a partition's position is outside its log, and will be reset.

        `offset` is the new position, if it is known.
        """
        if assigned.position < log_start_offset:
            self._report(assigned, assigned.position, log_start_offset, offset or log_start_offset)
        else:
            message = "%s: offset %d is past the end of %s, so auto_offset_reset=%r applies"
            details = self._subject, assigned.position, assigned.tp, self._config.auto_offset_reset
            Logger("streamlog.consumer").log(WARNING, message, *details)

    def _report(self, assigned: AssignedPartition, position: int, log_start_offset: int, offset: int) -> None:
        key = assigned.tp, assigned.partition.topic_id
        position = max(position, self._reported.get(key, 0))
        if position >= offset or self.are_expected:
            return
        self._reported[key] = offset
        self.total += offset - position
        message = (
            f"missed {plural(offset - position, 'record')} of {assigned.tp}: those before offset "
            f"{log_start_offset} were deleted before they were read"
        )
        if offset > log_start_offset:
            message += f", and auto_offset_reset={self._config.auto_offset_reset!r} skips to offset {offset}"
        pitfalls.warn("records-missed", self._subject_on(assigned), message, count=offset - position)
        if self._config.group_id is not None:
            self._cluster.metrics.events.add(
                "gap", f"{self._subject} {message}", group=self._config.group_id, partitions=(assigned.tp,)
            )

    def _subject_on(self, assigned: AssignedPartition) -> str:
        return f"{self._subject} on topic {assigned.tp.topic!r}"
