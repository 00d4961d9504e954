"""Functions that read a topic's records in a test, immediately or after waiting for them.

They read with `read_committed` isolation, so records of open and aborted transactions are not visible.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

from msgspec.structs import replace

from streamlog.client.consuming.offsets import checked_count
from streamlog.client.handles import Handle, formats_of, name_of
from streamlog.client.record_serdes import bound_deserializer, record_deserializer
from streamlog.client.services.internals import backend_of, is_remote
from streamlog.client.timeouts import milliseconds
from streamlog.config.durations import Seconds
from streamlog.errors import DeserializationError, UnknownTopicOrPartitionError
from streamlog.errors.wording import closest, plural
from streamlog.record import Record, TopicPartition
from streamlog.testing.observing import check_cluster, check_may_wait, observing
from streamlog.testing.replication import WAIT_MS_MAX, wait_for_followers
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer

POLL_MS: Final = 20
"""Interval between checks for a new topic or new partitions."""
SHOWN_MAX: Final = 5


class RecordsMissingError(AssertionError):
    """The error raised by `wait_for_records` when the records do not arrive in time.

    Attributes:
        found: The matching records that arrived before the timeout.
    """

    def __init__(self, message: str, found: list[Record]) -> None:
        super().__init__(message)
        self.found = found


def read_records(cluster: Cluster, topic: str | Handle) -> list[Record]:
    """Return all committed records that a topic currently has.

    This waits for records that were acknowledged with `acks=1`, while healthy followers are copying them.

    Args:
        cluster: The cluster that has the topic.
        topic: The topic's name, or a handle, whose formats then apply.

    Returns:
        The records, sorted by partition and offset.

    Raises:
        UnknownTopicOrPartitionError: The topic does not exist.
        LeaderNotAvailableError: A partition has had no leader for ten seconds.
        OffsetNotAvailableError: For that time, a new leader has had too few in-sync replicas to find its end.
    """
    check_cluster("read_records", cluster)
    wait_for_followers(cluster, [name_of(topic)])
    timeout: dict[str, Any] = {} if is_remote(cluster) else {"default_api_timeout_ms": WAIT_MS_MAX}
    with (
        observing(),
        cluster.consumer(isolation_level="read_committed", stop_at_end=True, **timeout) as reader,
    ):
        reader.assign(partitions := partitions_of(cluster, name_of(topic)))
        if timeout:
            reader.end_offsets(partitions)  # raises if one stays unknown, whereas reading would wait forever
        return deserialized(cluster, topic, in_order(reader))


def wait_for_records(
    cluster: Cluster,
    topic: str | Handle,
    wanted: int | Callable[[Record], object] = 1,
    timeout: Seconds = 10.0,
) -> list[Record]:
    """Wait until a topic has the wanted committed records, and return them.

    The topic is read from its beginning. It does not have to exist yet.

    Args:
        cluster: The cluster that has the topic.
        topic: The topic's name, or a handle, whose formats then apply.
        wanted: The minimum number of records, or a predicate that takes a record. With a predicate, the call
            returns as soon as a record matches, and returns only matching records.
        timeout: Maximum time to wait, in seconds.

    Returns:
        The records read so far, sorted by partition and offset. There may be more than `wanted`.

    Raises:
        RecordsMissingError: The records did not arrive in time. This is an `AssertionError` whose message
            describes what was found instead.
        IllegalStateError: The call would block a running event loop. Use `streamlog.testing.aio` there.

    Example:
        ```python
        records = wait_for_records(cluster, "orders", 3)
        paid = wait_for_records(cluster, "orders", lambda record: record.value == b"paid")
        ```
    """
    __tracebackhide__ = True
    check_cluster("wait_for_records", cluster)
    check_may_wait("wait_for_records")
    is_wanted = wanted if callable(wanted) else None
    count = 1 if callable(wanted) else checked_count("wanted", wanted)
    runtime = backend_of(cluster).runtime
    timeout_ms = milliseconds("wait_for_records", timeout, 0)
    deadline_ms = runtime.clock.monotonic_ms() + timeout_ms

    def read_until_found(reader: Consumer) -> list[Record]:
        found: list[Record] = []
        read = 0
        while True:
            try:
                partitions = partitions_of(cluster, name_of(topic))
            except UnknownTopicOrPartitionError:
                partitions = []
            left_ms = deadline_ms - runtime.clock.monotonic_ms()
            if partitions:
                if len(partitions) != len(reader.assignment):
                    reader.assign(partitions)
                polled = deserialized(cluster, topic, reader.poll(max(0, min(left_ms, POLL_MS)) / 1000))
                read += len(polled)
                found += polled if is_wanted is None else filter(is_wanted, polled)
            elif left_ms > 0:
                runtime.waiter().wait(min(left_ms, POLL_MS))
            if len(found) >= count:
                return sorted(found, key=_position)
            if left_ms <= 0:
                expected = plural(count, "record") if is_wanted is None else "a record matching the predicate"
                raise RecordsMissingError(
                    _missing_message(name_of(topic), expected, timeout_ms, bool(partitions), read, found),
                    found,
                )

    with observing(), cluster.consumer(isolation_level="read_committed") as reader:
        return read_until_found(reader)


def deserialized(cluster: Cluster, topic: str | Handle, records: list[Record]) -> list[Record]:
    """Decode records if the topic is a handle with formats. Raises DeserializationError."""
    if (formats := formats_of(topic)) is None:
        return records
    key_of = record_deserializer(bound_deserializer(formats.key, "key", cluster), "key")
    value_of = record_deserializer(bound_deserializer(formats.value, "value", cluster), "value")

    def decode(record: Record) -> Record:
        try:
            key = key_of(record) if key_of else record.key
            return replace(record, key=key, value=value_of(record) if value_of else record.value)
        except DeserializationError as error:
            raise DeserializationError(f"{record} cannot be read: {error}", record=record) from error

    return list(map(decode, records))


def partitions_of(cluster: Cluster, topic: str) -> list[TopicPartition]:
    """Return all partitions of a topic. Raises UnknownTopicOrPartitionError."""
    if topic not in cluster.topics and (near := closest(topic, cluster.topics)):
        raise UnknownTopicOrPartitionError(
            f"topic {topic!r} does not exist; did you mean {near!r}?", topic=topic
        )
    return [TopicPartition(topic, number) for number in range(len(cluster.topic(topic)))]


def in_order(reader: Consumer) -> list[Record]:
    """Read a consumer to its end and return the records, sorted by partition and offset."""
    records: Iterator[Record] = iter(reader)
    return sorted(records, key=_position)


def _position(record: Record) -> tuple[int, int]:
    return record.partition, record.offset


def _missing_message(
    topic: str, expected: str, timeout_ms: int, topic_exists: bool, read: int, found: list[Record]
) -> str:
    message = f"expected {expected} in topic {topic!r} within {timeout_ms / 1000:g} s; "
    if not topic_exists:
        return message + "the topic does not exist"
    message += f"the topic has {plural(read, 'record') if read else 'no records'}"
    return message + "".join(f"\n  {record}" for record in found[-SHOWN_MAX:])
