"""The `Topic` class, which writes and reads a topic's records."""

from collections.abc import Callable, Generator
from datetime import timedelta
from functools import partial
from typing import Any, Final, Literal, Never, cast, overload

from streamlog.client.handles import (
    DEFAULT_BYTES,
    DEFAULT_JSON,
    OMITTED,
    Deletion,
    Formats,
    Handle,
)
from streamlog.client.partition import PartitionInfo
from streamlog.client.topic_metadata import PartitionedTopic
from streamlog.core.cluster.cluster_image import TRANSACTION_STATE_TOPIC
from streamlog.dates import datetime
from streamlog.errors import UnsupportedOperationError
from streamlog.errors.schemas import as_mistake
from streamlog.record import HeadersLike, Record, RecordMetadata
lazy from streamlog.broker.partitions.counting import count_records
lazy from streamlog.client.arrow.export import TopicView
lazy from streamlog.client.backend import Backend, LogBackend
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.notebook_tables import topic_html
lazy from streamlog.client.running_function import check_outside_function
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.services.superseded_copies import check_compactable
lazy from streamlog.client.topics.stale_reads import await_own_outputs, caught_up_export
lazy from streamlog.client.topics.topic_following import FollowedRecords
lazy from streamlog.client.topics.topic_reading import DecodingPolicy, check_selection
lazy from streamlog.client.topics.topic_records import TopicRecords

_VIEW_CONSUMER_OPTIONS: Final[dict[str, Any]] = {"stop_at_end": True, "isolation_level": "read_committed"}


def committed_reader(topic: Topic) -> Consumer:
    """Create a consumer, without an assignment, for the committed records that a topic has now."""
    return topic._make_consumer(**_VIEW_CONSUMER_OPTIONS)


def records_of(topic: Topic) -> TopicRecords:
    """Return the object that writes and reads a topic's records."""
    if topic._records is None:
        assert topic._cluster is not None
        topic._records = TopicRecords(topic._cluster, topic.name, topic._formats, checks_sizes=True)
    return topic._records


def record_counts(topic: Topic) -> dict[int, int]:
    """Count the records in each partition.

    Subtracting offsets would also count transaction markers and records removed by compaction.
    """
    backend = cast("LogBackend", topic._backend)
    has_transactions = TRANSACTION_STATE_TOPIC in backend.topics
    hosted = [(number, backend.partition(topic.name, number)) for number in range(len(topic.partitions))]
    return {
        number: count_records(
            backend.leader_of(partition).reader, partition, has_transactions=has_transactions
        )
        for number, partition in hosted
    }


class Topic[K = Any, V = Any](PartitionedTopic[K, V]):
    """A topic, which behaves as a sequence of its partitions.

    Get one from `Cluster.declare_topic`, which gives it formats, or from `Cluster.create_topic` or `Cluster.topic`.
    `topic[0]` is the first partition, and `len(topic)` is the number of partitions. For a table, `len` and iteration
    raise TypeError: use `items()` or `partitions`.

    Attributes:
        name (str): The topic name.

    Example:
        ```python
        for partition in cluster.topic("orders"):
            print(partition.number, partition.high_watermark)
        ```
    """

    __slots__ = ("_make_consumer", "_cluster", "_records")

    def __init__(
        self,
        backend: Backend,
        name: str,
        make_consumer: Callable[..., Consumer],
        cluster: ClusterClients | None = None,
        formats: Formats | None = None,
    ) -> None:
        """Create a handle. Use `Cluster.topic` instead of calling this directly."""
        super().__init__(backend, name, formats)
        self._make_consumer = make_consumer
        self._cluster = cluster
        self._records: TopicRecords | None = None

    def _repr_html_(self) -> str | None:
        """Return a table of the partitions for notebooks."""
        return topic_html(self)

    def __contains__(self, item: object) -> bool:
        """Return whether `item` is one of the partitions, or a key that has a row. Raise the errors of `get`."""
        if isinstance(item, PartitionInfo):
            return item in self.partitions
        try:
            return records_of(self).current_rows.contains(item)
        except UnsupportedOperationError as error:
            as_mistake(error)
            raise

    def write(
        self,
        value: V,
        key: K | None = None,
        headers: HeadersLike | None = None,
        partition: int | None = None,
        timestamp: int | datetime | None = None,
    ) -> RecordMetadata:
        """Write one record, and wait until it is stored. This method is thread-safe, and works after a fork.

        To write many records quickly, or in a transaction, pass the topic to a producer.

        Args:
            value: The value, of the declared type. In a table, None deletes the row of `key`.
            key: The key, of the declared type. A table requires one.
            headers: A dict or `(name, value)` pairs, as in `Producer.send`.
            partition: The partition to write to. By default, the key determines it.
            timestamp: An aware `datetime`, or milliseconds since the epoch. Defaults to the current time.

        Returns:
            The partition, offset and timestamp of the record.

        Raises:
            SerializationError: The key or value has the wrong type, or its class could not read it back.
            RecordTooLargeError: The record is larger than the topic's `max.message.bytes`.
            UnknownTopicOrPartitionError: The topic or partition does not exist.
            IllegalStateError: The caller is in a transaction. A `process` handler may write a table's rows.
        """
        records = self._records or records_of(self)
        return records.store(records.prepared(value, key, headers), partition, timestamp)

    @overload
    def read(
        self,
        *,
        key: K = OMITTED,
        since: datetime | timedelta | str | int | None = None,
        last: int | None = None,
        after: str | None = None,
        follow: Literal[True],
        on_error: str | Callable[[Record, Exception], Any] = "raise",
    ) -> FollowedRecords[K, V]: ...
    @overload
    def read(
        self,
        *,
        key: K = OMITTED,
        since: datetime | timedelta | str | int | None = None,
        until: datetime | timedelta | str | int | Record[Any, Any] | tuple[int, int, int] | None = None,
        last: int | None = None,
        after: str | None = None,
        follow: bool = False,
        on_error: str | Callable[[Record, Exception], Any] = "raise",
    ) -> Generator[Record[K, V]]: ...
    def read(
        self,
        *,
        key: K = OMITTED,
        since: datetime | timedelta | str | int | None = None,
        until: datetime | timedelta | str | int | Record[Any, Any] | tuple[int, int, int] | None = None,
        last: int | None = None,
        after: str | None = None,
        follow: bool = False,
        on_error: str | Callable[[Record, Exception], Any] = "raise",
    ) -> Generator[Record[K, V]]:
        """Iterate over the committed records that the topic has now. Those of each partition are in order.

        Args:
            key: Read only the records with this key, which cannot be None. Without `index=True`, this scans the
                keys of all partitions.
            since: Read only the records with this timestamp or a later one. It is an aware `datetime`, milliseconds
                since the epoch, or a duration before now, as a `timedelta` or a string such as `"15m"`.
            until: Read only the records before a time, given like `since`, or before a record or its
                `(timestamp, offset, partition)`. Pass the first record of a page to get the page before it.
            last: Read only this many of the newest matching records, in the order of their
                `(timestamp, offset, partition)`. Records that `on_error` passes over do not count.
            after: Read only the records after the `cursor` of a feed of this topic, whatever their timestamps.
            follow: Continue with the records that are committed after this call, until the iterator or the cluster
                is closed. Any thread may close it. With `last=0`, yield only those records. The iterator is a feed:
                it has `cursor` and `poll`, and the records of `last` come in the order of each partition's offsets.
            on_error: The policy for a record that cannot be decoded: `"raise"`, `"skip"`, or a function that is
                called as `on_error(record, exception)` with the key and value as bytes, and may raise to stop.

        Returns:
            The records, with keys and values of the declared types. For a table, these are its changes.

        Raises:
            DeserializationError: A record does not have the declared type, and `on_error` is `"raise"`.
            SerializationError: `key` does not have the declared type.
            ConfigError: Another argument is invalid, as is a time in seconds, or both `until` and `follow` are given.
                Or `after` is damaged, belongs to another topic, or is combined with `since` or `last`.
            OffsetOutOfRangeError: Records or tombstones after the cursor are gone, or it is past the end.
        """
        check_selection(key, follow, until, after, since, last)
        reading = records_of(self).reading(key, since, until, last, on_error, after)
        if not follow:
            return reading.records()
        return FollowedRecords(reading)

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get[RowT, T](self: Handle[Any, RowT | None], key: K, default: T) -> RowT | T: ...
    def get(self, key: K, default: Any = None) -> Any:
        """Return the current value of a key in a table. This method is thread-safe, and works after a fork.

        The result includes everything that any process has committed, unless the row has expired. On `kafka://`, it
        stops at the first open transaction of each partition. In a `process` handler, it also includes that worker's
        pending outputs. Without `index=True`, the first call loads the table into memory. With a handle from
        `Cluster.topic`, keys and values are bytes.

        Args:
            key: The key, of the declared type.
            default: The result if the key has no row.

        Returns:
            A new object of the declared type, or `default`.

        Raises:
            UnsupportedOperationError: The topic is not a table. Use `read` instead.
            SerializationError: The key does not have the declared type.
            DeserializationError: The row does not have the declared type.
        """
        return records_of(self).current_rows.get(key, default)

    def items[RowT](
        self: Handle[Any, RowT | None], *, on_error: str | Callable[[Record, Exception], Any] = "raise"
    ) -> list[tuple[K, RowT]]:
        """Return a snapshot of a table's rows, as `get` sees them.

        Args:
            on_error: The policy for a row that cannot be decoded, as in `read`.

        Returns:
            The key and value of each row, in no particular order.

        Raises:
            UnsupportedOperationError: The topic is not a table. Use `read` instead.
            DeserializationError: A row does not have the declared type, and `on_error` is `"raise"`.
        """
        rows = DecodingPolicy("items", on_error).records(records_of(cast("Topic", self)).current_rows.items())
        return [(row.key, row.value) for row in rows]

    def find[RowT](self: Handle[Any, RowT | None], /, **fields: Any) -> list[tuple[K, RowT]]:
        """Return the rows of a table whose top-level fields equal the given values, as `==` compares them.

        The result is that of filtering `items`. The first call for a field reads every row, and later ones do not.

        Args:
            **fields: The value of each field. None finds the rows where the field is None.

        Returns:
            The key and value of each row, in no particular order.

        Raises:
            ConfigError: No field was given, the rows have no such field, or its type cannot hold the value.
            UnsupportedOperationError: The topic was not declared with `table=True`.
            DeserializationError: A row does not have the declared type.
        """
        return records_of(cast("Topic", self)).rows.find(fields)

    @overload
    def update[RowT, NoneT: None = Never](
        self: Handle[Any, RowT | None],
        key: K,
        function: Callable[[RowT | None], RowT | Deletion[NoneT] | NoneT],
        default: None = None,
        *,
        renew: bool | None = None,
    ) -> RowT | NoneT: ...
    @overload
    def update[RowT, NoneT: None = Never](
        self: Handle[Any, RowT | None],
        key: K,
        function: Callable[[RowT], RowT | Deletion[NoneT]],
        default: RowT,
        *,
        renew: bool | None = None,
    ) -> RowT | NoneT: ...
    def update(
        self, key: K, function: Callable[[Any], Any], default: Any = None, *, renew: bool | None = None
    ) -> Any:
        """Change a row of a table atomically, whatever other threads and processes write.

        If an open transaction has written to the key, this waits until it ends. The row of a JSON class keeps the
        fields that only other declarations of the topic know.

        Args:
            key: The key, of the declared type.
            function: Takes the current value, and returns the new one, or `streamlog.DELETE` to delete the row. It
                is called again if the row has changed meanwhile, so it should have no side effects. If it raises an
                exception, nothing is written. Nor is an unchanged row, unless that renews it.
            default: The function gets a copy of this if the key has no row.
            renew: With False, an existing row keeps its timestamp, and so its expiry. With True, its retention
                restarts, even if it is unchanged. By default, only a change restarts it.

        Returns:
            The new value, or None if the key has no row now.

        Raises:
            UnsupportedOperationError: The topic was not declared with `table=True`, or the cluster is on `kafka://`.
            ConfigError: The function returns None for a row or a default. Or `renew` is False, and the table uses
                `LogAppendTime`.
            IllegalStateError: The caller is in a transaction, or in an exactly-once `process` handler.
            StreamlogTimeoutError: The delivery timeout of two minutes has passed. If the error is `indefinite`,
                the new value may have been stored.
            SerializationError: The key or the new value does not have the declared type.
            DeserializationError: The row does not have the declared type.

        Example:
            ```python
            left = stock.update("tea", lambda count: count - 1, default=0)
            ```
        """
        return records_of(self).update(key, function, default, renew)

    def update_all[RowT](
        self: Handle[Any, RowT | None], function: Callable[[K, RowT], RowT | Deletion[Any]]
    ) -> int:
        """Correct or migrate every row of a table, while it is in use.

        The whole call is not atomic. After an error or a kill, some rows have changed, so it is safe to call it again
        only if the function leaves a corrected row as it is.

        Each row changes as in `update` with `renew=False`: no concurrent change is lost, and it keeps its timestamp.
        Every row that exists throughout the call is visited, and is changed at most once. An equal row is written only
        if its stored form changes, as when it lacks a newer field.

        Args:
            function: Takes a row's key and value, and returns the new value, or `streamlog.DELETE` to delete the row.
                It is called again if the row has changed meanwhile, so it should have no side effects.

        Returns:
            The number of rows that were written or deleted.

        Raises:
            ConfigError: The function returns None. Or the rows expire, and the table uses `LogAppendTime`.
            StreamlogError: Any error of `update`.

        Example:
            ```python
            users.update_all(lambda key, user: replace(user, email=user.email.lower()))
            ```
        """
        return records_of(cast("Topic", self)).updating_all(function).run()

    def add_partitions(self, total: int) -> None:
        """Increase the number of partitions.

        Existing records are not moved, so new records may go to a different partition than earlier records
        with the same key. In a directory, consumer groups still receive the earlier records first.

        Args:
            total: The new total number of partitions.

        Raises:
            InvalidPartitionsError: `total` is not greater than the current number.
        """
        self._backend.create_partitions(self.name, total)

    def to_arrow(
        self,
        value: str = DEFAULT_JSON,
        *,
        key: str = DEFAULT_BYTES,
        start: int | datetime | None = None,
        end: int | datetime | None = None,
        latest: bool | None = None,
        skip_resent: bool = False,
    ) -> Any:
        """Read a topic's committed records, or a table's current rows, into an Arrow table for DuckDB, Polars or pandas.

        The table has the columns `offset`, `partition`, `timestamp`, `key` and `headers`, followed by the
        value columns. Records that were read from CSV get their inferred column types. A field of mixed types
        becomes text, with a warning. This method requires the `arrow` extra.

        Unless `value` is passed, the columns of a declared topic, or of a SQL query's result, have their declared
        types. So does the key with a handle from `declare_topic`, unless `key` is passed.

        Args:
            value: The format of the values. `"json"` creates a column for each field of the JSON objects.
                It also decodes values that have a registered schema, whose types the columns then have.
                `"str"` and `"bytes"` create a single column named `value`.
            key: The format of the keys, `"str"` or `"bytes"`.
            start: The offset (in every partition) or time to start at. Defaults to the beginning.
            end: The offset or time to stop at, exclusive. Defaults to the current end.
            latest: Keep only the latest record of each key, omitting deleted keys and records without a key.
                This is the default for a table. Pass False for its history, in which a tombstone has null fields.
            skip_resent: Omit the resent dead letters that repeat a record of the topic, as SQL does.

        Returns:
            A `pyarrow.Table`.

        Raises:
            DeserializationError: A record cannot be decoded. The error has the offset of the first such record.
            UnsupportedOperationError: The `arrow` extra is not installed.
            ConfigError: An argument is invalid.
        """
        return self._view(value, key, start, end, latest, skip_resent).table()

    def arrow_batches(
        self,
        value: str = DEFAULT_JSON,
        *,
        key: str = DEFAULT_BYTES,
        start: int | datetime | None = None,
        end: int | datetime | None = None,
        latest: bool | None = None,
        skip_resent: bool = False,
    ) -> Any:
        """Stream the topic as Arrow record batches, for topics too large to load with `to_arrow`.

        Args:
            value: The format of the values: `"json"`, `"str"` or `"bytes"`, as in `to_arrow`.
            key: The format of the keys, `"str"` or `"bytes"`.
            start: The offset (in every partition) or time to start at. Defaults to the beginning.
            end: The offset or time to stop at, exclusive. Defaults to the current end.
            latest: Keep only the latest record of each key, omitting deleted keys and records without a key.
                This is the default for a table. Pass False for its history, in which a tombstone has null fields.
            skip_resent: Omit the resent dead letters that repeat a record of the topic, as SQL does.

        Returns:
            A `pyarrow.RecordBatchReader`.

        Raises:
            DeserializationError: A record cannot be decoded.
            UnsupportedOperationError: The `arrow` extra is not installed.
            ConfigError: An argument is invalid.
        """
        return self._view(value, key, start, end, latest, skip_resent).batches()

    def _check_compactable(self) -> None:
        if self._cluster is not None:
            check_compactable(self._cluster, self.name)

    def _view(self, *arguments: Any) -> TopicView:
        check_outside_function("a read of Arrow data")
        sql = None
        if self._cluster is not None:
            sql = caught_up_export(self._cluster, self.name)
            await_own_outputs(self._cluster, self.name)
        make_consumer = partial(self._make_consumer, **_VIEW_CONSUMER_OPTIONS)
        return TopicView(
            self.name,
            make_consumer,
            len(self.partitions),
            *arguments,
            cluster=self._cluster,
            formats=self._formats,
            sql=sql,
        )

    def delete(self) -> None:
        """Delete the topic and all its records.

        Raises:
            UnknownTopicOrPartitionError: The topic no longer exists.
        """
        self._backend.delete_topic(self.name)
