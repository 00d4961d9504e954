"""The implementation of `Topic.write` and `Topic.read`."""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING, Any, Final

from streamlog.client import serde
from streamlog.client.cluster.duplicates import duplicates_among
from streamlog.client.cluster.internals import check_open, component_of
from streamlog.client.cluster.record_sizes import any_size, explaining_sizes
from streamlog.client.handles import Formats
from streamlog.client.producing.checks import check_headers
from streamlog.client.record_serdes import (
    RecordSerializer,
    bound_deserializer,
    check_readable,
    record_deserializer,
)
from streamlog.client.transactions.queue import warn_if_in_transaction
from streamlog.errors import SerializationError
from streamlog.record import Record, RecordMetadata, TopicPartition

if TYPE_CHECKING:
    from datetime import datetime

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.producing.producer import Producer
    from streamlog.record import HeadersLike

POLL_SECONDS: Final = 1.0
_UNDECLARED: Final = Formats(serde.BYTES, serde.BYTES, False)


class _SharedProducer:
    """The producer that all topics of a cluster write with. A forked child gets a new one."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._created: list[Producer] = []

    def close(self) -> None:
        """Do nothing, since the cluster closes its producers."""

    def get(self) -> Producer:
        if not self._created:
            producer = self._cluster.producer(linger_ms=0, **any_size(self._cluster))
            self._created.append(producer)
            if producer is not self._created[0]:  # another thread was faster
                producer.close()
        return self._created[0]


class TopicRecords:
    """Writes and reads the records of one topic in its formats. Thread-safe."""

    def __init__(self, cluster: Cluster, name: str, formats: Formats | None) -> None:
        self._cluster, self._name = cluster, name
        self._formats = key, value, _ = formats or _UNDECLARED
        self._serializer = RecordSerializer(key, value, cluster, ("key", "value"))
        self._key_of = record_deserializer(bound_deserializer(key, "key", cluster), "key")
        self._value_of = record_deserializer(bound_deserializer(value, "value", cluster), "value")

    def write(
        self,
        value: Any,
        key: Any,
        headers: HeadersLike | None,
        partition: int | None,
        timestamp: int | datetime | None,
    ) -> RecordMetadata:
        """Implement `Topic.write`."""
        check_open(self._cluster)
        record = self.serialized(value, key, headers)
        warn_if_in_transaction("write()", self._name)
        producer = component_of(self._cluster, _SharedProducer, _SharedProducer).get()
        with explaining_sizes(self._cluster):
            sent = producer.send(
                self._name, record.value, record.key, record.headers or None, partition, timestamp
            )
            return sent.result()

    def serialized(self, value: Any, key: Any, headers: HeadersLike | None) -> Record:
        """Return a record as bytes. Raise SerializationError if it does not fit the topic."""
        name, formats = self._name, self._formats
        if formats.is_table and key is None:
            raise SerializationError(
                f"topic {name!r} is a table, so each record needs a key; pass key=", topic=name
            )
        if value is None and not formats.is_table and formats.value is not serde.BYTES:
            raise SerializationError(
                f"cannot write None to {name!r}: it deletes a row, but the topic was not declared with table=True",
                topic=name,
            )
        key_data, data, headers = self._serializer.serialize(name, key, value, headers)
        record: Record = Record(
            name,
            key=serde.to_bytes(key_data, "key"),
            value=serde.to_bytes(data, "value"),
            headers=check_headers(headers or ()),
        )
        check_readable("write", value, record, self._key_of, self._value_of)
        return record

    def batches(self) -> Generator[list[Record], None, None]:
        """Yield the committed records that exist at the first call, without the copies of resent dead letters."""
        cluster = self._cluster
        with cluster.consumer(
            stop_at_end=True,
            isolation_level="read_committed",
            key_deserializer=self._formats.key,
            value_deserializer=self._formats.value,
        ) as consumer:
            partitions = [partition.topic_partition for partition in cluster.topic(self._name)]
            consumer.assign(partitions)
            consumer.seek_to_beginning(partitions)
            while not consumer.at_end:
                yield self._without_copies(consumer.poll(POLL_SECONDS))

    def _without_copies(self, records: list[Record]) -> list[Record]:
        copies: set[tuple[int, int]] = set()
        for number in {record.partition for record in records if record.headers}:
            own = ((record.offset, record.headers) for record in records if record.partition == number)
            offsets = duplicates_among(TopicPartition(self._name, number), own, self._cluster.consumer)
            copies.update((number, offset) for offset in offsets)
        return (
            [record for record in records if (record.partition, record.offset) not in copies]
            if copies
            else records
        )
