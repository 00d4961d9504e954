"""The `Partition` class, which queries the cluster each time."""

from collections.abc import Mapping
from itertools import filterfalse
from typing import Any, cast

import msgspec

from streamlog.broker.partitions.reading import READ_UNCOMMITTED, end_for, settled_view_of, view_of
from streamlog.client.retrying import FAILING_OVER, retried, through_failover
from streamlog.config import ConsumerConfig
from streamlog.core.cluster.cluster_image import PartitionImage
from streamlog.core.replica.replica import HIGH_WATERMARK
from streamlog.errors import (
    ClosedError,
    ConfigError,
    CorruptRecordError,
    LeaderNotAvailableError,
    StoreForkedError,
    UnknownTopicOrPartitionError,
    UnsupportedOperationError,
)
from streamlog.errors.wording import invalid_argument
from streamlog.record import Record, TopicPartition
lazy from streamlog.broker.partitions.reading import PartitionLog
lazy from streamlog.client.backend import Backend, LogBackend
lazy from streamlog.client.consuming.assigned_partition import read_block
lazy from streamlog.client.consuming.offsets import checked_count
lazy from streamlog.format.resent_headers import is_copy_for_group

READ_BYTES_MAX = 8 * 1024 * 1024


class ReplicaStatus(msgspec.Struct, frozen=True):
    """One broker's copy of a partition, as returned by `Partition.replica_states`.

    Attributes:
        log_end_offset: The offset after its last record, or `None` if that is unknown.
        lag: The number of offsets by which it is behind the leader, or `None` if either end is unknown.
        in_sync: Whether it is in the ISR. A follower stays there for a while after it has begun to lag.
    """

    log_end_offset: int | None
    lag: int | None
    in_sync: bool


def _replica_states(image: PartitionImage, end_offsets: Mapping[int, int]) -> dict[int, ReplicaStatus]:
    """Describe each replica, given the end offsets that are known."""
    states, leader_end = {}, end_offsets.get(image.leader)
    for broker_id in sorted(image.replicas):
        end = end_offsets.get(broker_id)
        # A former leader can be ahead, until it truncates its log.
        lag = None if end is None or leader_end is None else max(0, leader_end - end)
        states[broker_id] = ReplicaStatus(end, lag, broker_id in image.isr)
    return states


class PartitionInfo:
    """The metadata and offsets of a partition, shared by the blocking and asyncio APIs.

    Attributes:
        topic (str): The topic name.
        number (int): The partition number.
    """

    __slots__ = ("topic", "number", "_backend")

    def __init__(self, backend: Backend, topic: str, number: int) -> None:
        self.topic = topic
        self.number = number
        self._backend = backend

    def __repr__(self) -> str:
        try:
            image = self._image()
            try:
                view = settled_view_of(self._hosted())
                state = f"[{view.log_start_offset}, {view.high_watermark})"
            except (*FAILING_OVER, LeaderNotAvailableError):
                state = "unavailable"
            if len(image.replicas) > 1 or image.leader < 0:
                state += f" leader={self.leader} isr={list(image.isr)} of {list(image.replicas)}"
        except UnknownTopicOrPartitionError:
            state = "deleted"
        except ClosedError, StoreForkedError:
            state = "of a closed cluster"
        return f"<Partition {self.topic}-{self.number} {state}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, PartitionInfo) and (other._backend, other.topic, other.number) == (
            self._backend,
            self.topic,
            self.number,
        )

    def __hash__(self) -> int:
        return self.topic_partition.__hash__()

    @property
    def topic_partition(self) -> TopicPartition:
        """The topic name and partition number as a `TopicPartition`."""
        return TopicPartition(self.topic, self.number)

    @property
    def leader(self) -> int | Any:  # not `| None`, so that `cluster.brokers[leader]` passes a type check
        """The id of the leader broker, or `None` if the partition has no leader."""
        leader = self._image().leader
        return None if leader < 0 else leader

    @property
    def replicas(self) -> tuple[int, ...]:
        """The ids of the brokers that have a replica. The first is the preferred leader."""
        return self._image().replicas

    @property
    def isr(self) -> tuple[int, ...]:
        """The broker ids of the in-sync replicas (ISR)."""
        return self._image().isr

    @property
    def leader_epoch(self) -> int:
        """The leader epoch, which increases with each change of leader."""
        epoch = self._image().leader_epoch
        return epoch if epoch >= 0 else view_of(self._hosted()).leader_epoch

    @property
    @through_failover
    def log_start_offset(self) -> int:
        """The lowest offset that can be read."""
        return view_of(self._hosted()).log_start_offset

    @property
    @through_failover
    def high_watermark(self) -> int:
        """The offset below which all records are replicated and readable.

        During a leader change, this and the other offset properties wait up to 1 second for the new leader.

        Raises:
            LeaderNotAvailableError: No replica can become the leader.
            OffsetNotAvailableError: The new leader does not know yet which records are replicated.
        """
        return settled_view_of(self._hosted()).high_watermark

    @property
    @through_failover
    def log_end_offset(self) -> int:
        """The offset that the next record will get."""
        return view_of(self._hosted()).log_end_offset

    @property
    @through_failover
    def size_bytes(self) -> int:
        """The total size of the stored batches, in bytes.

        Raises:
            UnsupportedOperationError: The partition belongs to an Apache Kafka cluster.
        """
        size_bytes = view_of(self._hosted()).size_bytes
        if size_bytes < 0:
            raise UnsupportedOperationError(
                "partition sizes are not available for an Apache Kafka cluster; use `kafka-log-dirs.sh --describe`"
            )
        return size_bytes

    def _image(self) -> PartitionImage:
        self._backend.check_usable()
        image = self._backend.topic(self.topic)
        if not 0 <= self.number < len(image.partitions):
            raise UnknownTopicOrPartitionError(
                f"topic {self.topic!r} has no partition {self.number}; expected 0 to {len(image.partitions) - 1}",
                topic=self.topic,
                partition=self.number,
            )
        return image.partitions[self.number]

    def _hosted(self) -> PartitionLog:
        return self._backend.partition(self.topic, self.number)


class Partition(PartitionInfo):
    """One partition of a topic, which can be read directly without a consumer.

    Get one by indexing a topic, as in `topic[0]`.

    Attributes:
        topic (str): The topic name.
        number (int): The partition number.
    """

    __slots__ = ()

    @retried
    def read(
        self, offset: int = 0, max_records: int = 100, *, isolation_level: str = "read_committed"
    ) -> list[Record]:
        """Read records, starting at an offset.

        Control records are skipped. If the record at `offset` was removed, for example by compaction, reading
        starts at the next one. If the partition has no leader, this method waits up to a minute for one.

        Args:
            offset: The first offset to read. 0 always means the start of the log, even after retention has
                deleted records.
            max_records: The maximum number of records to return.
            isolation_level: With `"read_uncommitted"`, return every stored record: also those of open and aborted
                transactions, and the dead letters that were resent for one group.

        Returns:
            The records, with keys and values as bytes. The list ends early at a corrupt batch.

        Raises:
            OffsetOutOfRangeError: `offset` is past the end of the log, or is nonzero and below its start.
            CorruptRecordError: The first batch is corrupt. Read from the error's `next_offset` to skip it.
            LeaderNotAvailableError: No leader was elected in time.
            OffsetNotAvailableError: The new leader did not learn in time which records are replicated.
            ConfigError: An argument is invalid.
        """
        checked_count("max_records", max_records)
        if isinstance(offset, bool) or not isinstance(offset, int) or offset < 0:
            raise invalid_argument("offset", offset, "an integer >= 0", allowed="an int >= 0")
        level = ConsumerConfig.from_options({"isolation_level": isolation_level}).isolation_level
        readable = settled_view_of(self._hosted())
        if offset == 0:
            offset = readable.log_start_offset
        records: list[Record] = []
        while len(records) < max_records:
            bytes_max = min(READ_BYTES_MAX, 256 * (max_records - len(records)) + 1)
            try:
                block, next_offset = self._read_block(offset, level, bytes_max)
            except CorruptRecordError:
                if records:
                    break
                raise
            records += block if level == READ_UNCOMMITTED else filterfalse(is_copy_for_group, block)
            if next_offset <= offset or next_offset >= end_for(readable, level):
                break
            offset = next_offset
        return records[:max_records]

    def _read_block(self, offset: int, isolation_level: str, bytes_max: int) -> tuple[list[Record], int]:
        """Return the records of one fetch and the offset after them."""
        backend = self._backend
        hosted: Any = self._hosted()
        if backend.kind == "kafka":
            _, batches = backend.leader_of(hosted).reader.read(hosted, offset, bytes_max, isolation_level)
            return (batches[0].found, batches[0].next_offset) if batches else ([], offset)
        return read_block(cast("LogBackend", backend), hosted, offset, isolation_level, bytes_max)

    def replica_states(self) -> dict[int, ReplicaStatus]:
        """Describe each replica, including those on paused and stopped brokers.

        Returns:
            The `log_end_offset`, `lag` and `in_sync` of each replica, by broker id. For a replicated partition
            on `kafka://`, only `in_sync` is known.
        """
        return _replica_states(self._image(), self._backend.replica_end_offsets(self.topic, self.number))

    def delete_records(self, before_offset: int) -> int:
        """Delete all records before an offset.

        Args:
            before_offset: The first offset to keep, or -1 to delete all records that are currently readable.

        Returns:
            The new log start offset, which all replicas on live brokers have reached.

        Raises:
            OffsetOutOfRangeError: The offset is above the high watermark.
            PolicyViolationError: The topic is compacted and its `cleanup.policy` does not include `delete`.
            StreamlogTimeoutError: A follower did not delete the records within 30 seconds. It will do so on
                its next fetch.
            ConfigError: `before_offset` is not an integer.
        """
        if isinstance(before_offset, bool) or not isinstance(before_offset, int):
            raise ConfigError(
                f"invalid before_offset={before_offset!r}: expected an offset, or -1 for all records that "
                "are currently readable",
                option="before_offset",
                value=before_offset,
                allowed="an int >= -1",
            )
        if before_offset == HIGH_WATERMARK and self._backend.is_replicated:
            before_offset = self._replicated_end()  # resolve once, so a retry cannot delete newer records
        return self._delete_below(before_offset)

    @retried
    def _delete_below(self, before_offset: int) -> int:
        if self._backend.is_replicated:
            settled_view_of(self._hosted())  # a new leader rejects offsets until it knows its high watermark
        return self._backend.delete_records(self.topic, self.number, before_offset)

    @retried
    def _replicated_end(self) -> int:
        return settled_view_of(self._hosted()).high_watermark
