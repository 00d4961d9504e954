"""The `Topic` and `Partition` classes, which query the cluster each time."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast, overload

from streamlog import pitfalls
from streamlog.broker.partitions.min_isr import check_min_isr
from streamlog.broker.partitions.reading import corrupt_at, settled_view_of, view_of
from streamlog.client.handles import DEFAULT_BYTES, DEFAULT_JSON, Formats, Handle, K, NoneT, RowT, T, V
from streamlog.client.retrying import FAILING_OVER, retried, through_failover
from streamlog.client.services.topic_options import topic_overrides
from streamlog.client.suggestions import check_topic_options
from streamlog.client.topics.replicas import ReplicaStatus, replica_states
from streamlog.core.cluster.cluster_image import TRANSACTION_STATE_TOPIC, PartitionImage, TopicImage
from streamlog.core.replica.replica import HIGH_WATERMARK, ReplicaState
from streamlog.errors import (
    ClosedError,
    ConfigError,
    CorruptRecordError,
    InvalidRecordError,
    LeaderNotAvailableError,
    OffsetNotAvailableError,
    SerializationError,
    StoreForkedError,
    UnknownTopicOrPartitionError,
    UnsupportedOperationError,
)
from streamlog.errors.wording import invalid_argument, plural
from streamlog.record import HeadersLike, Record, RecordMetadata, TopicPartition

if TYPE_CHECKING:
    from datetime import datetime, timedelta

    from streamlog.broker.partitions.reading import PartitionLog
    from streamlog.client.arrow.export import TopicView
    from streamlog.client.backend import Backend, LogBackend
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.client.topics.topic_records import TopicRecords

READ_BYTES_MAX = 8 * 1024 * 1024
_VIEW_CONSUMER_OPTIONS: Final[dict[str, Any]] = {"stop_at_end": True, "isolation_level": "read_committed"}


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
        except (ClosedError, StoreForkedError):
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
    def high_watermark(self) -> int:
        """The offset below which all records are replicated and readable.

        During a leader change, this and the other offset properties wait up to 1 second for the new leader.
        If the new leader has not confirmed the high watermark by then, its current value is returned.

        Raises:
            LeaderNotAvailableError: No replica can become the leader.
        """
        return self._readable_view().high_watermark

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

    def _readable_view(self) -> ReplicaState:
        try:
            return self._confirmed_view()
        except OffsetNotAvailableError:
            return view_of(self._hosted())

    @through_failover
    def _confirmed_view(self) -> ReplicaState:
        return settled_view_of(self._hosted())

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
    def read(self, offset: int = 0, max_records: int = 100) -> list[Record]:
        """Read records, starting at an offset.

        Control records are skipped. If the record at `offset` was removed, for example by compaction, reading
        starts at the next one. If the partition has no leader, this method waits up to a minute for one.

        Args:
            offset: The first offset to read. 0 always means the start of the log, even after retention has
                deleted records.
            max_records: The maximum number of records to return.

        Returns:
            The records, with keys and values as bytes. The list ends early at a corrupt batch.

        Raises:
            OffsetOutOfRangeError: `offset` is past the end of the log, or is nonzero and below its start.
            CorruptRecordError: The first batch is corrupt. Read from the error's `next_offset` to skip it.
            LeaderNotAvailableError: No leader was elected in time.
            ConfigError: An argument is invalid.
        """
        from streamlog.client.consuming.offsets import checked_count

        checked_count("max_records", max_records)
        if isinstance(offset, bool) or not isinstance(offset, int) or offset < 0:
            raise invalid_argument("offset", offset, "an integer >= 0", allowed="an int >= 0")
        hosted = self._hosted()
        reader = self._backend.leader_of(hosted).reader
        readable = self._readable_view()
        if offset == 0:
            offset = readable.log_start_offset
        records: list[Record] = []
        while len(records) < max_records:
            bytes_max = min(READ_BYTES_MAX, 256 * (max_records - len(records)) + 1)
            try:
                view, batches = reader.read(hosted, offset, bytes_max)
            except CorruptRecordError:
                if records:
                    break
                raise
            if not batches:
                break
            for batch in batches:
                if not batch.is_control:
                    try:
                        records += batch.records(self.topic, self.number, offset)
                    except (CorruptRecordError, InvalidRecordError) as error:
                        if records:
                            return records[:max_records]
                        raise corrupt_at(self.topic, self.number, offset, error, batch.last_offset) from error
                offset = batch.next_offset
            if offset >= view.high_watermark:
                break
        return records[:max_records]

    def replica_states(self) -> dict[int, ReplicaStatus]:
        """Describe each replica, including those on paused and stopped brokers.

        Returns:
            The `log_end_offset`, `lag` and `in_sync` of each replica, by broker id. For a replicated partition
            on `kafka://`, only `in_sync` is known.
        """
        return replica_states(self._image(), self._backend.replica_end_offsets(self.topic, self.number))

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


def committed_reader(topic: Topic) -> Consumer:
    """Create a consumer, without an assignment, for the committed records that a topic has now."""
    return topic._make_consumer(**_VIEW_CONSUMER_OPTIONS)


def records_of(topic: Topic) -> TopicRecords:
    """Return the object that writes and reads a topic's records."""
    if topic._records is None:
        from streamlog.client.topics.topic_records import TopicRecords

        assert topic._cluster is not None
        topic._records = TopicRecords(topic._cluster, topic.name, topic._formats, checks_sizes=True)
    return topic._records


def record_counts(topic: Topic) -> dict[int, int]:
    """Count the records in each partition.

    Subtracting offsets would also count transaction markers and records removed by compaction.
    """
    from streamlog.broker.partitions.counting import count_records

    backend = cast("LogBackend", topic._backend)
    has_transactions = TRANSACTION_STATE_TOPIC in backend.topics
    hosted = [(number, backend.partition(topic.name, number)) for number in range(len(topic))]
    return {
        number: count_records(
            backend.leader_of(partition).reader, partition, has_transactions=has_transactions
        )
        for number, partition in hosted
    }


class TopicInfo(Handle[K, V]):
    """The metadata and configuration of a topic, shared by the blocking and asyncio APIs.

    Attributes:
        name (str): The topic name.
    """

    __slots__ = ("_backend", "_make_consumer", "_cluster", "_records")

    def __init__(
        self,
        backend: Backend,
        name: str,
        make_consumer: Callable[..., Consumer],
        cluster: Cluster | None = None,
        formats: Formats | None = None,
    ) -> None:
        """Create a handle. Use `Cluster.topic` instead of calling this directly."""
        super().__init__(name, formats)
        self._backend = backend
        self._make_consumer = make_consumer
        self._cluster = cluster
        self._records: TopicRecords | None = None

    def __repr__(self) -> str:
        try:
            partitions = self._image().partitions
        except UnknownTopicOrPartitionError:
            return f"<Topic {self.name!r} deleted>"
        except (ClosedError, StoreForkedError):
            return f"<Topic {self.name!r} of a closed cluster>"
        count = len(partitions)
        summary = plural(count, "partition")
        if any(len(partition.replicas) > 1 or partition.leader < 0 for partition in partitions):
            leaders = sorted({partition.leader for partition in partitions if partition.leader >= 0})
            summary += f" led by {', '.join(map(str, leaders)) or 'no broker'}"
            under_replicated = sum(len(partition.isr) < len(partition.replicas) for partition in partitions)
            leaderless = sum(partition.leader < 0 for partition in partitions)
            summary += (
                f"; {plural(under_replicated, 'partition')} out of sync"
                if under_replicated
                else ", all in sync"
            )
            summary += f", {leaderless} without a leader" if leaderless else ""
        return f"<Topic {self.name!r} {summary}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TopicInfo) and (other._backend, other.name) == (self._backend, self.name)

    def __hash__(self) -> int:
        return self.name.__hash__()

    def __len__(self) -> int:
        return len(self._image().partitions)

    def __bool__(self) -> bool:
        return True

    @property
    def topic_id(self) -> str:
        """The unique id of the topic. A topic that is deleted and recreated gets a new id."""
        return self._image().topic_id

    @property
    def replication_factor(self) -> int:
        """The number of replicas, taken from the first partition."""
        return len(self._image().partitions[0].replicas)

    @property
    def config(self) -> dict[str, str]:
        """The effective options of the topic, including defaults, keyed by Kafka's dotted names."""
        self._backend.check_usable()
        return self._backend.topic_options(self.name)

    @property
    def config_overrides(self) -> dict[str, str]:
        """The options that were explicitly set for this topic, keyed by Kafka's dotted names."""
        self._backend.check_usable()
        return self._backend.topic_overrides(self.name)

    def _image(self) -> TopicImage:
        self._backend.check_usable()
        return self._backend.topic(self.name)


class Topic(TopicInfo[K, V]):
    """A topic, which behaves as a sequence of its partitions.

    Get one from `Cluster.declare_topic`, which gives it formats, or from `Cluster.create_topic` or `Cluster.topic`.
    `topic[0]` is the first partition, and `len(topic)` is the number of partitions.

    Attributes:
        name (str): The topic name.

    Example:
        ```python
        for partition in cluster.topic("orders"):
            print(partition.number, partition.high_watermark)
        ```
    """

    __slots__ = ()

    def _repr_html_(self) -> str | None:
        """Return a table of the partitions for notebooks."""
        from streamlog.client.notebook_tables import topic_html

        return topic_html(self)

    def __getitem__(self, number: int) -> Partition:
        count = len(self._image().partitions)
        if isinstance(number, bool) or not isinstance(number, int):
            raise ConfigError(
                f"invalid partition number {number!r}: expected an integer{self._lookup_hint(number)}",
                option="partition",
                value=number,
                allowed="an int",
            )
        if not -count <= number < count:
            raise UnknownTopicOrPartitionError(
                f"topic {self.name!r} has no partition {number}; expected 0 to {count - 1}"
                + self._lookup_hint(number),
                topic=self.name,
                partition=number,
            )
        return Partition(self._backend, self.name, number % count)

    def _lookup_hint(self, key: object) -> str:
        is_table = self._formats is not None and self._formats.is_table
        return f"; to look up a row, call get({key!r:.80})" if is_table else ""

    def __iter__(self) -> Iterator[Partition]:
        return iter(self.partitions)

    def __contains__(self, item: object) -> bool:
        """Return whether `item` is one of the partitions, or a key that has a row in this table."""
        if isinstance(item, PartitionInfo):
            return item in self.partitions
        try:
            return records_of(self).rows.contains(item)
        except (
            SerializationError,
            UnsupportedOperationError,
        ) as error:  # as for a dict, `in` accepts any object
            pitfalls.warn(
                "key-never-matches", f"topic {self.name!r}", f"`in` is always false: {error}", count=0
            )
            return False

    @property
    def partitions(self) -> tuple[Partition, ...]:
        """The partitions, in order of their numbers."""
        return tuple(Partition(self._backend, self.name, number) for number in range(len(self)))

    def write(
        self,
        value: V,
        key: K | None = None,
        headers: HeadersLike | None = None,
        partition: int | None = None,
        timestamp: int | datetime | None = None,
    ) -> RecordMetadata:
        """Write one record, and wait until it is stored. This method is thread-safe, and works after a fork.

        It is never part of a transaction. To write many records quickly, or atomically, pass the topic to a producer.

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
        """
        return records_of(self).write(value, key, headers, partition, timestamp)

    def read(
        self,
        *,
        key: K | None = None,
        since: datetime | timedelta | str | int | None = None,
        last: int | None = None,
        on_error: str | Callable[[Record, Exception], Any] = "raise",
    ) -> Iterator[Record[K, V]]:
        """Iterate over the committed records that the topic has now. Those of each partition are in order.

        Args:
            key: Read only the records with this key. This scans the keys of all partitions.
            since: Read only the records with this timestamp or a later one. It is an aware `datetime`, milliseconds
                since the epoch, or a duration before now, as a `timedelta` or a string such as `"15m"`.
            last: Take this many matching records from the end of each partition, and yield as many of the newest
                among them. They are ordered by timestamp, oldest first. Skipped records count too.
            on_error: The policy for a record that cannot be decoded: `"raise"`, `"skip"`, or a function that is
                called as `on_error(record, exception)` with the key and value as bytes, and may raise to stop.

        Returns:
            The records, with keys and values of the declared types. For a table, these are its changes.

        Raises:
            DeserializationError: A record does not have the declared type, and `on_error` is `"raise"`.
            SerializationError: `key` does not have the declared type.
            ConfigError: Another argument is invalid.
        """
        return records_of(self).reading(key, since, last, on_error).records()

    @overload
    def get(self, key: K) -> V | None: ...
    @overload
    def get(self: Handle[Any, RowT | None], key: K, default: T) -> RowT | T: ...
    def get(self, key: K, default: Any = None) -> Any:
        """Return the current value of a key in a table. This method is thread-safe, and works after a fork.

        The result includes everything that any process has committed, unless the row has expired. On `kafka://`, it
        stops at the first open transaction of each partition. In a `process` handler, it also includes that worker's
        pending outputs. The first call loads the table into memory.

        Args:
            key: The key, of the declared type.
            default: The result if the key has no row.

        Returns:
            A new object of the declared type, or `default`.

        Raises:
            UnsupportedOperationError: The topic was not declared with `table=True`. Use `read` instead.
            SerializationError: The key does not have the declared type.
            DeserializationError: The row does not have the declared type.
        """
        return records_of(self).rows.get(key, default)

    def items(
        self: Handle[Any, RowT | None], *, on_error: str | Callable[[Record, Exception], Any] = "raise"
    ) -> list[tuple[K, RowT]]:
        """Return a snapshot of a table's rows, as `get` sees them.

        Args:
            on_error: The policy for a row that cannot be decoded, as in `read`.

        Returns:
            The key and value of each row, in no particular order.

        Raises:
            UnsupportedOperationError: The topic was not declared with `table=True`. Use `read` instead.
            DeserializationError: A row does not have the declared type, and `on_error` is `"raise"`.
        """
        from streamlog.client.topics.topic_reading import DecodingPolicy

        rows = DecodingPolicy("items", on_error).records(records_of(cast("Topic", self)).rows.items())
        return [(row.key, row.value) for row in rows]

    @overload
    def update(
        self: Handle[Any, RowT | None],
        key: K,
        function: Callable[[RowT | None], RowT | NoneT],
        default: None = None,
    ) -> RowT | NoneT: ...
    @overload
    def update(
        self: Handle[Any, RowT | None], key: K, function: Callable[[RowT], RowT | NoneT], default: RowT
    ) -> RowT | NoneT: ...
    def update(self, key: K, function: Callable[[Any], Any], default: Any = None) -> Any:
        """Change a row of a table atomically, whatever other threads and processes write.

        If another transaction has written to the key, this waits until it ends. Like `write`, it is never part of
        a transaction. The row of a JSON class keeps the fields that only other declarations of the topic know.

        Args:
            key: The key, of the declared type.
            function: Takes the current value, and returns the new one, or None to delete the row. It is called
                again if the row has changed meanwhile, so it should have no side effects. If it raises an
                exception, nothing is written. Nor is an unchanged row, unless the table's rows expire.
            default: The function gets a copy of this if the key has no row.

        Returns:
            The new value.

        Raises:
            UnsupportedOperationError: The topic was not declared with `table=True`, the cluster is on `kafka://`,
                or a process of streamlog 0.2.0 owns the directory.
            ConfigError: The function returns None, and its source shows that it has omitted a result.
            IllegalStateError: The caller's own open transaction has written to the key.
            StreamlogTimeoutError: The delivery timeout of two minutes has passed. If the error is `indefinite`,
                the new value may have been stored.
            SerializationError: The key or the new value does not have the declared type.
            DeserializationError: The row does not have the declared type.

        Example:
            ```python
            left = stock.update("tea", lambda count: count - 1, default=0)
            ```
        """
        return records_of(self).updating(key, function, default).run()

    def add_partitions(self, total: int) -> None:
        """Increase the number of partitions.

        Existing records are not moved, so new records may go to a different partition than earlier records
        with the same key. A warning is logged if a consumer group has yet to read such earlier records.

        Args:
            total: The new total number of partitions.

        Raises:
            InvalidPartitionsError: `total` is not greater than the current number.
        """
        from streamlog.client.topics.backlogs import warn_of_backlogs

        self._backend.create_partitions(self.name, total)
        if self._cluster is not None:
            warn_of_backlogs(self._cluster, self.name)

    def alter_config(self, config: Mapping[str, Any] | None = None, **options: Any) -> None:
        """Change options of the topic. A value of `None` resets an option to its default.

        Args:
            config: Topic options under Kafka's names, such as `{"retention.ms": 3_600_000}`.
            **options: Topic options as keywords, such as `retention_ms=3_600_000`. They take precedence over
                `config`. See `TopicConfig`.

        Raises:
            ConfigError: An option is unknown or has an invalid value. Nothing was changed.
        """
        check_topic_options(self.alter_config, options)
        changes = {**topic_overrides(config, resets=True), **topic_overrides(options, resets=True)}
        self._backend.alter_topic(self.name, changes)
        if "min.insync.replicas" in changes:
            check_min_isr(self._backend, self.name, changes)

    def to_arrow(
        self,
        value: str = DEFAULT_JSON,
        *,
        key: str = DEFAULT_BYTES,
        start: int | datetime | None = None,
        end: int | datetime | None = None,
        latest: bool = False,
        skip_resent: bool = False,
    ) -> Any:
        """Read the topic's committed records into an Arrow table, for use with DuckDB, Polars or pandas.

        The table has the columns `offset`, `partition`, `timestamp`, `key` and `headers`, followed by the
        value columns. Records that were read from CSV get their inferred column types. A field of mixed types
        becomes text, with a warning. This method requires the `arrow` extra.

        The handle of a declared topic gives the key and the columns their declared types, unless `key` or `value`
        is passed.

        Args:
            value: The format of the values. `"json"` creates a column for each field of the JSON objects.
                It also decodes values that have a registered schema, whose types the columns then have.
                `"str"` and `"bytes"` create a single column named `value`.
            key: The format of the keys, `"str"` or `"bytes"`.
            start: The offset (in every partition) or time to start at. Defaults to the beginning.
            end: The offset or time to stop at, exclusive. Defaults to the current end.
            latest: Keep only the latest record of each key, omitting deleted keys and records without a key.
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
        latest: bool = False,
        skip_resent: bool = False,
    ) -> Any:
        """Stream the topic as Arrow record batches, for topics too large to load with `to_arrow`.

        Args:
            value: The format of the values: `"json"`, `"str"` or `"bytes"`, as in `to_arrow`.
            key: The format of the keys, `"str"` or `"bytes"`.
            start: The offset (in every partition) or time to start at. Defaults to the beginning.
            end: The offset or time to stop at, exclusive. Defaults to the current end.
            latest: Keep only the latest record of each key, omitting deleted keys and records without a key.
            skip_resent: Omit the resent dead letters that repeat a record of the topic, as SQL does.

        Returns:
            A `pyarrow.RecordBatchReader`.

        Raises:
            DeserializationError: A record cannot be decoded.
            UnsupportedOperationError: The `arrow` extra is not installed.
            ConfigError: An argument is invalid.
        """
        return self._view(value, key, start, end, latest, skip_resent).batches()

    def _view(self, *arguments: Any) -> TopicView:
        from streamlog.client.arrow.export import TopicView

        make_consumer = partial(self._make_consumer, **_VIEW_CONSUMER_OPTIONS)
        return TopicView(
            self.name, make_consumer, len(self), *arguments, cluster=self._cluster, formats=self._formats
        )

    def delete(self) -> None:
        """Delete the topic and all its records.

        Raises:
            UnknownTopicOrPartitionError: The topic no longer exists.
        """
        self._backend.delete_topic(self.name)
