"""The implementation of `Topic.write`, and the entry to the methods that read or update a topic."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final, cast

from streamlog.client import serde
from streamlog.client.cluster_core import backend_of, check_open, component_of, is_remote, is_shared
from streamlog.client.handles import Formats, check_writable
from streamlog.client.producing.checks import check_headers
from streamlog.client.producing.producer import Producer, place_alone
from streamlog.client.producing.watched_topics import Write, report, watchers
from streamlog.client.reading.record_decoder import RecordDecoder
from streamlog.client.record_serdes import (
    RecordSerializer,
)
from streamlog.client.running_function import check_outside_function
from streamlog.client.services.appender import Appender
from streamlog.client.services.cluster_clients import internal_producer
from streamlog.client.services.record_sizes import any_size, check_fits, explained
from streamlog.client.topics.row_update import RowUpdate
from streamlog.client.topics.topic_reading import TopicReading
from streamlog.client.transactions.queue import check_outside_transaction
from streamlog.errors import RecordTooLargeError, SerializationError, UnsupportedOperationError
from streamlog.errors.wording import invalid_argument
from streamlog.format.batch import seal_columnar
from streamlog.format.compression import CODECS, Codec
from streamlog.record import Record, RecordMetadata

if TYPE_CHECKING:
    from datetime import datetime

    from streamlog.client.backend import SharedBackend
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.client.topics.table_rows import TableRows
    from streamlog.record import HeadersLike

_UNDECLARED: Final = Formats(serde.BYTES, serde.BYTES, False)


class _Writer:
    """Writes single records to all topics of a cluster. A forked child gets a new one.

    A guest's records go through the `Appender`, and the producer only places them. Elsewhere the producer sends
    them too, because its C extension commits a record faster than a request can.
    """

    def __init__(self, cluster: ClusterClients) -> None:
        self._cluster = cluster
        self._shared = cast("SharedBackend", backend_of(cluster)) if is_shared(cluster) else None
        self._created: list[Producer] = []

    def close(self) -> None:
        """Do nothing, since the cluster closes its producers."""

    def write(
        self, record: Record, partition: int | None, timestamp: int | datetime | None
    ) -> RecordMetadata:
        producer = self.producer()
        topic = record.topic
        key = record.key
        value = record.value
        if self._shared is None or self._shared.local is not None:
            return producer.send(topic, value, key, record.headers or None, partition, timestamp).result()
        buffer, number, timestamp_ms = place_alone(producer, record, partition, timestamp)
        batch = seal_columnar(
            [key],
            [value],
            headers=[record.headers] if record.headers else None,
            timestamps=timestamp_ms,
            codec=CODECS[buffer.topic_config.compression_type] or Codec.NONE,
        )
        appender = component_of(self._cluster, Appender)
        produced = appender.append(topic, number, batch, producer.config.delivery_timeout_ms)
        if produced.log_append_time >= 0:
            timestamp_ms = produced.log_append_time
        written = RecordMetadata(topic, number, produced.base_offset, timestamp_ms)
        if watchers.get(topic):
            report(Write(topic, buffer.image.topic_id, [key], [value], [written], is_plain=True))
        return written

    def producer(self) -> Producer:
        """Return the producer, which is created on first use."""
        if not self._created:
            producer = internal_producer(self._cluster, linger_ms=0, **any_size(self._cluster))
            self._created.append(producer)
            if producer is not self._created[0]:  # another thread was faster
                producer.close()
        return self._created[0]


def placing_producer(cluster: ClusterClients) -> Producer:
    """Return the producer that chooses the partitions of the records that a cluster's topics write."""
    return component_of(cluster, _Writer).producer()


class TopicRecords:
    """Writes and reads the records of one topic in its formats. Thread-safe."""

    def __init__(
        self, cluster: ClusterClients, name: str, formats: Formats | None, checks_sizes: bool = False
    ) -> None:
        """With `checks_sizes`, `serialized` rejects what is too large for `write`. Connectors may compress it."""
        self.cluster = cluster
        self._name = name
        self._formats = formats or _UNDECLARED
        self.is_table = self._formats.is_table
        self._is_remote = is_remote(cluster)
        self._serializer = RecordSerializer(
            None,
            None,
            cluster,
            ("key", "value"),
            declared=(name, self._formats),
            keeps_classes=True,
            check_size=partial(check_fits, cluster, name) if checks_sizes else None,
        )
        self.prepares_quickly = not (self._is_remote or self._serializer.may_block)
        """Whether `prepared` waits for no server and no custom serde, so that other writes can wait for it."""

    def write(
        self,
        value: Any,
        key: Any,
        headers: HeadersLike | None,
        partition: int | None,
        timestamp: int | datetime | None,
    ) -> RecordMetadata:
        """Implement `Topic.write`."""
        return self.store(self.prepared(value, key, headers), partition, timestamp)

    def prepared(self, value: Any, key: Any, headers: HeadersLike | None) -> Record:
        """Return the checked record of a `write`. This needs the caller's context."""
        check_open(self.cluster)
        check_outside_transaction("write()", self._name, is_row=self._formats.is_table)
        return self.serialized(value, key, headers)

    def store(
        self, record: Record, partition: int | None, timestamp: int | datetime | None
    ) -> RecordMetadata:
        """Write a prepared record by itself."""
        try:
            return component_of(self.cluster, _Writer).write(record, partition, timestamp)
        except RecordTooLargeError as error:
            raise error if error.indefinite else explained(self.cluster, error) from None

    def updating(self, key: Any, function: object, default: Any, renew: object = None) -> RowUpdate:
        """Check the arguments of `Topic.update`, and return its implementation after the first step."""
        check_open(self.cluster)
        if self._is_remote:
            raise UnsupportedOperationError(
                "update() is not available on kafka://, because Apache Kafka cannot write conditionally; send each "
                "change to a topic with the row's key, and apply it to the table with cluster.process()",
                topic=self._name,
            )
        if not callable(function):
            raise invalid_argument(
                "function", function, "a function that takes a row's value and returns the new one"
            )
        if renew is not None and not isinstance(renew, bool):
            raise invalid_argument("renew", renew, "True, False or None")
        check_outside_transaction("update()", self._name)
        update = RowUpdate(self.cluster, self, placing_producer(self.cluster), key, function, default, renew)
        update.step()
        return update

    def serialized(self, value: Any, key: Any, headers: HeadersLike | None) -> Record:
        """Return a record as bytes. Raise SerializationError if it does not fit the topic."""
        name = self._name
        formats = self._formats
        check_writable(formats)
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
        return Record(
            name,
            key=serde.to_bytes(key_data, "key"),
            value=serde.to_bytes(data, "value"),
            headers=check_headers(headers) if headers else (),
        )

    @cached_property
    def _decoder(self) -> RecordDecoder:
        return RecordDecoder(self.cluster, self._name, self._formats)

    @property
    def has_had_lookup(self) -> bool:
        """Whether `rows` exists. Creating it takes a lock, and imports modules."""
        return "rows" in self.__dict__

    @cached_property
    def rows(self) -> TableRows:
        """The current rows. Raises UnsupportedOperationError unless the topic was declared as a table."""
        from streamlog.client.topics.table_rows import TableRows

        if not self._formats.is_table:
            raise UnsupportedOperationError(
                f"get(), items(), update() and `in` need the result of declare_topic({self._name!r}, table=True); "
                "for the records of any other topic, use read(), as in read(key=..., last=1)",
                topic=self._name,
            )
        return TableRows(self.cluster, self._decoder)

    def reading(
        self,
        key: Any,
        since: object,
        until: object,
        last: int | None,
        on_error: str | Callable[[Record, Exception], Any],
        after: object = None,
    ) -> TopicReading:
        """Check the arguments of `Topic.read`, and return its implementation."""
        check_outside_function("read()")
        if self._formats.is_table:
            self.rows.queries.run_if_due()
        return TopicReading(self.cluster, self._decoder, key, since, until, last, on_error, after)
