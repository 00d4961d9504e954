"""Read offsets, timestamps and records from a Kafka cluster for callers that have no consumer.

    Partition.high_watermark, ConsumerGroup.lag --view_of--> KafkaPartitionLog.view --ListOffsets--> leader
    Partition.read(offset) --> PartitionReader.read --Fetch, with a dedicated consumer--> leader

Clients can see three offsets of a partition: the log start offset, the last stable offset and the high
watermark. Only replicas see past the high watermark, so it is also reported as the log end offset.

Sources: KIP-79, KIP-98 (ListOffsets and isolation).
"""

from collections.abc import Iterable
from typing import Any, Final
lazy from concurrent.futures import Future

import msgspec
from confluent_kafka import IsolationLevel, KafkaError, KafkaException
from confluent_kafka import TopicPartition as KafkaTopicPartition
from confluent_kafka.admin import OffsetSpec

from streamlog.backends.kafka.admin import only
from streamlog.backends.kafka.failures import translated
from streamlog.backends.kafka.handles import Consumer
from streamlog.backends.kafka.options import NO_GROUP
from streamlog.broker.partitions.reading import check_range, end_for
from streamlog.core.replica.replica import ReplicaState
from streamlog.errors import (
    LeaderNotAvailableError,
    StreamlogError,
    StreamlogTimeoutError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import OffsetAndTimestamp, Record, TopicPartition
lazy from streamlog.backends.kafka.connection import Connection
lazy from streamlog.config import TopicConfig

READ_MESSAGES: Final = 1_000
READ_SLICE_SECONDS: Final = 0.1
READ_SECONDS_MAX: Final = 30
VISIBILITY_POLL_MS: Final = 2
READ_COMMITTED: Final = "read_committed"
_VIEW_OFFSETS: Final = (
    (OffsetSpec.earliest(), IsolationLevel.READ_UNCOMMITTED),
    (OffsetSpec.latest(), IsolationLevel.READ_UNCOMMITTED),
    (OffsetSpec.latest(), IsolationLevel.READ_COMMITTED),
)
"""The requests for the log start offset, the high watermark and the last stable offset."""


class KafkaPartitionLog:
    """A partition of a Kafka cluster, the counterpart of `broker.partitions.partition.Partition`."""

    serves = True
    leadership = None
    epochs = None
    topic_id = ""  # librdkafka identifies topics by name
    __slots__ = ("_connection", "tp")

    def __init__(self, connection: Connection, tp: TopicPartition) -> None:
        self._connection = connection
        self.tp = tp

    @property
    def topic(self) -> str:
        return self.tp.topic

    @property
    def number(self) -> int:
        return self.tp.partition

    @property
    def name(self) -> str:
        return str(self.tp)

    @property
    def config(self) -> TopicConfig:
        """The topic's configuration."""
        return self._connection.topic_config(self.topic)

    @property
    def view(self) -> ReplicaState:
        """The partition's current offsets."""
        return self._connection.view(self.tp)


class FetchedBatch(msgspec.Struct, frozen=True):
    """The records of one fetch, in the form that `Partition.read` expects."""

    found: list[Record]
    next_offset: int
    is_control: bool = False

    def records(self, topic: str, number: int, offset: int) -> list[Record]:
        return self.found


class PartitionReader:
    """Reads partitions for callers that have no consumer."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._lock = connection.runtime.lock()
        self._consumers: dict[str, Consumer] = {}
        """One client for each isolation level that has been used."""

    def views(self, wanted: Iterable[TopicPartition]) -> dict[TopicPartition, ReplicaState | StreamlogError]:
        """Return the offsets or an error for each partition, using three concurrent requests per broker.

        Poll, for a limited time, until the last stable offsets include this connection's own commits.
        """
        tps = list(dict.fromkeys(wanted))
        found = self._views(tps)
        is_behind = self._connection.own_commits.is_behind
        while behind := [
            tp
            for tp, view in found.items()
            if not isinstance(view, StreamlogError) and is_behind(tp, view.last_stable_offset)
        ]:
            self._connection.runtime.waiter().wait(VISIBILITY_POLL_MS)
            found.update(self._views(behind))
        return found

    def _views(self, tps: list[TopicPartition]) -> dict[TopicPartition, ReplicaState | StreamlogError]:
        def request(client: Any) -> dict[tuple[TopicPartition, int], Future[Any]]:
            futures = {}
            for kind, (spec, isolation) in enumerate(_VIEW_OFFSETS):
                sent = client.list_offsets(
                    {KafkaTopicPartition(*tp): spec for tp in tps},
                    isolation_level=isolation,
                    request_timeout=self._connection.request_seconds,
                )
                futures.update({(tp, kind): sent[KafkaTopicPartition(*tp)] for tp in tps})
            return futures

        try:
            futures = self._connection.admin.ask_all(request, "the offsets could not be read")
        except StreamlogTimeoutError:
            return {tp: self._offsets_error(tp, KafkaError(KafkaError._TIMED_OUT)) for tp in tps}
        found: dict[TopicPartition, ReplicaState | StreamlogError] = {}
        for tp in tps:
            try:
                start, end, stable = (futures[tp, kind].result() for kind in range(len(_VIEW_OFFSETS)))
            except KafkaException as error:
                found[tp] = self._why_no_offsets(tp, error)
                continue
            first_unstable = stable.offset if stable.offset < end.offset else -1
            epoch = end.leader_epoch
            found[tp] = ReplicaState(
                start.offset,
                end.offset,
                end.offset,
                -1 if epoch is None else epoch,
                first_unstable_offset=first_unstable,
                size_bytes=-1,  # not known
            )
        return found

    def _why_no_offsets(self, tp: TopicPartition, error: KafkaException) -> StreamlogError:
        try:
            self._connection.partition(*tp)
        except UnknownTopicOrPartitionError as missing:
            return missing
        if error.args[0].code() == KafkaError._NOENT:
            return LeaderNotAvailableError(f"{tp} has no leader", topic=tp.topic, partition=tp.partition)
        return self._offsets_error(tp, error)

    def _offsets_error(self, tp: TopicPartition, error: KafkaException | KafkaError) -> StreamlogError:
        context = f"the offsets of {tp} could not be read"
        return self._connection.translated(error, context, topic=tp.topic, partition=tp.partition)

    def offset_for_timestamp(
        self, partition: KafkaPartitionLog, timestamp: int, isolation_level: str = "read_uncommitted"
    ) -> OffsetAndTimestamp | None:
        """Return the offset of the first record at or after a timestamp, or None if there is none."""
        isolation = (
            IsolationLevel.READ_COMMITTED
            if isolation_level == READ_COMMITTED
            else IsolationLevel.READ_UNCOMMITTED
        )
        tp = partition.tp
        wanted = {KafkaTopicPartition(*tp): OffsetSpec.for_timestamp(timestamp)}
        seconds = self._connection.request_seconds
        found = self._connection.admin.ask(
            lambda client: only(
                client.list_offsets(wanted, isolation_level=isolation, request_timeout=seconds)
            ),
            f"the offset for timestamp {timestamp} in {tp} could not be looked up",
            topic=tp.topic,
            partition=tp.partition,
        )
        if found.offset < 0:
            return None
        epoch = -1 if found.leader_epoch is None else found.leader_epoch
        return OffsetAndTimestamp(found.offset, found.timestamp, epoch)

    def read(
        self,
        partition: KafkaPartitionLog,
        offset: int,
        bytes_max: int,
        isolation_level: str = "read_uncommitted",
    ) -> tuple[ReplicaState, list[FetchedBatch]]:
        """Fetch once from `offset`, and return the partition's current offsets and the records.

        May raise OffsetOutOfRangeError.
        """
        view = partition.view
        check_range(partition, view, offset)
        end = end_for(view, isolation_level)
        if offset >= end:
            return view, []
        with self._lock:
            if isolation_level not in self._consumers:
                options = {**_OPTIONS, "isolation.level": isolation_level}
                self._consumers[isolation_level] = self._connection.create_client(Consumer, options)
            consumer = self._consumers[isolation_level]
            consumer.assign([KafkaTopicPartition(*partition.tp, offset)])
            try:
                return view, [self._read(consumer, partition.tp, offset, end)]
            finally:
                consumer.unassign()

    def _read(self, consumer: Consumer, tp: TopicPartition, offset: int, end: int) -> FetchedBatch:
        clock = self._connection.runtime.clock
        deadline_ms = clock.monotonic_ms() + READ_SECONDS_MAX * 1000
        while True:
            first = consumer.poll(READ_SLICE_SECONDS)
            if first is not None and not _concerns_group(first):
                break
            if clock.monotonic_ms() >= deadline_ms:
                raise StreamlogTimeoutError(
                    f"{tp} could not be read at offset {offset} within {READ_SECONDS_MAX} s",
                    topic=tp.topic,
                    partition=tp.partition,
                )
        records: list[Record] = []
        for message in [first, *consumer.consume(READ_MESSAGES, 0)]:
            error = message.error()
            if error is None:
                if message.offset() >= end:
                    return FetchedBatch(records, end)
                records.append(record_of(message))
                offset = message.offset() + 1
            elif error.code() == KafkaError._PARTITION_EOF:
                offset = max(offset, message.offset())
            elif _concerns_group(message):
                continue
            elif records:
                break  # the next read raises the error
            else:
                raise translated(
                    error,
                    f"{tp} could not be read at offset {offset}",
                    topic=tp.topic,
                    partition=tp.partition,
                )
        return FetchedBatch(records, offset)

    def close(self) -> None:
        with self._lock:
            consumers, self._consumers = self._consumers, {}
        for consumer in consumers.values():
            self._connection.close_client(consumer)


_OPTIONS: Final = {
    "group.id": NO_GROUP,
    "auto.offset.reset": "error",
    "check.crcs": True,
    "enable.auto.commit": False,
    "enable.auto.offset.store": False,
    "enable.partition.eof": True,
    "fetch.wait.max.ms": 10,
}


def _concerns_group(message: Any) -> bool:
    """Return whether a message only reports that the user may not access the placeholder `NO_GROUP`."""
    error = message.error()
    return error is not None and error.code() == KafkaError.GROUP_AUTHORIZATION_FAILED


def record_of(message: Any) -> Record:
    """Convert a librdkafka message to a Record."""
    headers = message.headers()
    return Record(
        message.topic(),
        message.partition(),
        message.offset(),
        message.timestamp()[1],
        message.key(),
        message.value(),
        tuple(headers) if headers else (),
    )
