"""Initial positions, offset resets and lookups by timestamp, for consumers and groups.

A partition starts at its committed offset. If it has none, `auto_offset_reset` applies:

    earliest -> log start     latest -> log end     none -> error     by_duration -> lookup by timestamp

Sources: Kafka OffsetFetcher, AutoOffsetResetStrategy; KIP-1106 (durations).
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, cast

from streamlog.broker.partitions.reading import check_end_known, end_for, view_of
from streamlog.client.consuming.assigned_partition import UNKNOWN_OFFSET, AssignedPartition
from streamlog.client.handles import Handle
from streamlog.config import ConsumerConfig, DefaultValue
from streamlog.config.durations import AWARE_DATETIME, timestamp_ms
from streamlog.core.replica.leader_epochs import UNDEFINED, EpochEntry, EpochHistory
from streamlog.errors import (
    ConfigError,
    LogTruncationError,
    NoOffsetForPartitionError,
    OffsetOutOfRangeError,
)
from streamlog.errors.wording import invalid_argument
from streamlog.record import OffsetAndMetadata, OffsetAndTimestamp, TopicPartition
lazy from streamlog.broker.partitions.reading import PartitionLog
lazy from streamlog.client.backend import Backend, ReaderBackend
lazy from streamlog.client.consuming.gaps import Gaps

BY_DURATION: Final = "by_duration:"


type PartitionLike = TopicPartition | tuple[str | Handle, int]
type Partitions = PartitionLike | Iterable[PartitionLike]
"""One partition or an iterable of partitions."""


def listed_partitions(partitions: Partitions | Iterable[Any]) -> list[Any]:
    """Return one or more partitions as a list, without checking them."""
    if isinstance(partitions, tuple) and partitions and isinstance(partitions[0], (str, Handle)):
        return [partitions]
    if not isinstance(partitions, Iterable) or isinstance(partitions, (str, bytes)):
        return [partitions]
    return list(partitions)


def checked_partitions(partitions: Partitions | Iterable[Any]) -> list[TopicPartition]:
    """Convert one or more partitions to a list of TopicPartition. Raises ConfigError for invalid ones."""
    checked: list[TopicPartition] = []
    for given in listed_partitions(partitions):
        partition = getattr(given, "topic_partition", given)  # also accept a Partition
        if isinstance(partition, tuple) and partition and isinstance(partition[0], Handle):
            partition = (partition[0].name, *partition[1:])
        if (
            not isinstance(partition, tuple)
            or len(partition) != 2
            or not isinstance(partition[0], str)
            or isinstance(partition[1], bool)
            or not isinstance(partition[1], int)
        ):
            raise ConfigError(
                f"invalid partition {partition!r}: expected TopicPartition(topic, number) or a (str, int) tuple",
                option="partition",
                value=partition,
                allowed="TopicPartition(topic, number)",
            )
        checked.append(partition if isinstance(partition, TopicPartition) else TopicPartition(*partition))
    return checked


def checked_count(argument: str, count: object) -> int:
    """Validate a positive count. Raises ConfigError, naming the argument."""
    if isinstance(count, bool) or not isinstance(count, int) or count < 1:
        raise invalid_argument(argument, count, "an integer >= 1", allowed="an int >= 1")
    return count


class OffsetLookup:
    """Finds committed, first and last offsets and starting positions.

    It uses the isolation level and reset policy of one consumer.
    """

    def __init__(self, backend: Backend, config: ConsumerConfig, gaps: Gaps | None = None) -> None:
        self._gaps = gaps
        self._backend = backend
        self._config = config
        self.may_find_none = config.auto_offset_reset.startswith(BY_DURATION)
        """Whether `auto_offset_reset` may select no offset at all, as `by_duration` does if all records are too old."""

    def beginning_offset(self, partition: PartitionLog) -> int:
        return view_of(partition).log_start_offset

    def end_offset(self, partition: PartitionLog) -> int:
        view = view_of(partition)
        check_end_known(partition, view)
        return end_for(view, self._config.isolation_level)

    def for_timestamp(self, partition: PartitionLog, ms: object) -> OffsetAndTimestamp | None:
        ms = timestamp_ms(ms)
        if isinstance(ms, bool) or not isinstance(ms, int) or ms < 0:
            raise ConfigError(
                f"invalid timestamp {ms!r}: expected milliseconds since the epoch, as an integer >= 0, or "
                f"{AWARE_DATETIME}",
                option="ms",
                value=ms,
                allowed="an int >= 0, or an aware datetime",
            )
        reader = self._backend.leader_of(partition).reader
        return reader.offset_for_timestamp(partition, ms, self._config.isolation_level)

    def committed(self, tp: TopicPartition) -> int | None:
        found = self._committed(tp)
        return None if found is None else found.offset

    def committed_metadata(self, tp: TopicPartition) -> str:
        found = self._committed(tp)
        return "" if found is None else found.metadata

    def _committed(self, tp: TopicPartition) -> OffsetAndMetadata | None:
        group_id = self._config.group_id
        if group_id is None:
            return None
        found: Mapping[TopicPartition, OffsetAndMetadata] = self._backend.coordinator.committed(
            group_id, [tp]
        )
        return found.get(tp)

    def _seek_to_committed(self, assigned: AssignedPartition, committed: OffsetAndMetadata) -> None:
        """Seek to a committed offset or, if the log was truncated since, to where it diverges (KIP-320)."""
        offset = committed.offset
        if committed.leader_epoch != UNDEFINED:
            # Require the leader, because a follower may simply not have those records yet.
            view_of(assigned.partition)
        assigned.seek(offset)
        if committed.leader_epoch != UNDEFINED:
            assigned.epochs = EpochHistory((EpochEntry(committed.leader_epoch, 0),))
            assigned.epochs_end = offset
            truncated_to = assigned.divergence_offset(assigned.partition)
            if truncated_to is not None:
                try:
                    self.on_truncated(assigned, truncated_to)
                except LogTruncationError:
                    assigned.seek(UNKNOWN_OFFSET)  # the error repeats until the application seeks
                    raise
        assigned.committed_position = offset

    def resolve(self, assigned: AssignedPartition) -> bool:
        """Set a partition's position, if it has none, from its committed offset or else from `auto_offset_reset`.

        Return False if the policy is `by_duration` and no record is recent enough yet. Raises
        NoOffsetForPartitionError.
        """
        if assigned.position != UNKNOWN_OFFSET:
            return True
        committed = None if assigned.is_resetting else self._committed(assigned.tp)
        if committed is not None:
            self._seek_to_committed(assigned, committed)
            return True
        offset = self.reset_offset(assigned.partition)
        if offset is None:
            if self._config.auto_offset_reset == "none":
                raise NoOffsetForPartitionError(
                    f"{assigned.tp} has no committed offset for group {self._config.group_id!r} and "
                    "auto_offset_reset is 'none'; "
                    "seek to an offset, or use 'earliest' or 'latest'",
                    topic=assigned.tp.topic,
                    partition=assigned.tp.partition,
                )
            return False
        if self._gaps is not None:
            self._gaps.on_start(assigned, offset)
        assigned.seek(offset)
        assigned.reset_position = offset
        return True

    def reset_offset(self, partition: PartitionLog) -> int | None:
        """Return the offset that `auto_offset_reset` selects.

        Return None if the policy is "none", or if it is `by_duration` and no record is recent enough.
        """
        # Only the current leader knows the end of the log.
        partition = self._backend.partition(partition.topic, partition.number)
        policy = self._config.auto_offset_reset
        if policy == "earliest":
            return self.beginning_offset(partition)
        if policy == "latest":
            return self.end_offset(partition)
        back_ms = self._config.auto_offset_reset_ms
        if back_ms is not None:
            since_ms = self._backend.runtime.clock.wall_ms() - back_ms
            found = self.for_timestamp(partition, max(0, since_ms))
            return None if found is None else found.offset
        return None

    def reset(self, assigned: AssignedPartition, error: OffsetOutOfRangeError) -> None:
        """Apply the reset policy to an out-of-range position, or raise OffsetOutOfRangeError if there is none.

        The default policy does not apply past the end, where it would deliver the whole partition again.
        """
        policy = self._config.auto_offset_reset
        if policy == "none":
            raise error
        if isinstance(policy, DefaultValue) and assigned.position >= (error.log_start_offset or 0):
            if self._backend.kind == "reader":  # the cause may be that the directory was overwritten
                cast("ReaderBackend", self._backend).check_current()
            reader = "this consumer" if self._config.group_id is None else f"group {self._config.group_id!r}"
            raise OffsetOutOfRangeError(
                f"{error}. The position of {reader} is past the end, for example after a restore; choose where to "
                "resume with reset_offsets() or seek(), or pass auto_offset_reset",
                **error.facts,
            )
        offset = self.reset_offset(assigned.partition)
        if self._gaps is not None:
            self._gaps.on_reset(assigned, error.log_start_offset or 0, offset)
        assigned.seek(UNKNOWN_OFFSET if offset is None else offset)
        assigned.is_resetting = offset is None

    def on_truncated(self, assigned: AssignedPartition, end_offset: int) -> None:
        """Seek back to `end_offset` because an unclean election lost the records that were read after it.

        Raises LogTruncationError with auto_offset_reset="none". Source: KIP-320.
        """
        if self._config.auto_offset_reset == "none":
            raise LogTruncationError(
                f"{assigned.tp} was truncated to offset {end_offset} by an unclean leader election, and the "
                f"consumer's position {assigned.position} is past that offset; seek to the offset at which "
                "you want to resume",
                topic=assigned.tp.topic,
                partition=assigned.tp.partition,
                position=assigned.position,
                next_offset=end_offset,
            )
        before = assigned.uncommitted_from
        assigned.seek(end_offset)
        # `seek` cleared this, but an abort must still rewind to the uncommitted records that survived.
        if before < end_offset:
            assigned.uncommitted_from = before

    def unresolved(self, assigned: Mapping[TopicPartition, AssignedPartition]) -> list[AssignedPartition]:
        """Return the unpaused partitions whose position is still unknown and must be looked up again."""
        if not self.may_find_none:
            return []
        return [
            partition
            for partition in assigned.values()
            if partition.position == UNKNOWN_OFFSET and not partition.paused
        ]
