"""The asyncio cluster, its topics and partitions, and the factory methods for clients.

Values that are read from memory (names, the offsets of a loaded partition, leaders) are plain attributes, as
in the blocking API. Operations that may write, wait or read the disk are coroutines. On an Apache Kafka
cluster, reading such an attribute makes a request that blocks the event loop.

Invariant: a cluster belongs to the event loop in which it was opened, and its threads end with it.
"""

import asyncio
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator, Iterator, Mapping
from contextvars import copy_context
from datetime import timedelta
from functools import partial
from inspect import isawaitable
from pathlib import Path
from re import Pattern
from typing import Any, Literal, Never, Self, Unpack, cast, overload
from weakref import WeakKeyDictionary

from streamlog.aio.call_hooks import methods_outside_transact
from streamlog.aio.consumer import Consumer
from streamlog.aio.event_store import EventStore
from streamlog.aio.group import ConsumerGroup, early_stop
from streamlog.aio.missing_await import NeedsAsyncWith, NeedsAwait
from streamlog.aio.processing import LoopProcessWorker, in_loop, in_thread
from streamlog.aio.producer import Producer
from streamlog.aio.row_commits import transact, update_row, update_rows
from streamlog.aio.schemas import SchemaRegistry
from streamlog.aio.share_consumer import ShareConsumer
from streamlog.aio.share_group import ShareGroup
from streamlog.aio.sql import Statement
from streamlog.aio.topic_reading import FollowedRecords, read_records
from streamlog.aio.waiting import Workers, listener_thread
from streamlog.aio.writes import WriteQueue
from streamlog.backends.connecting import connect as blocking_connect
from streamlog.backends.local.opening import open_cluster
from streamlog.backends.remote import KAFKA
from streamlog.client import signatures
from streamlog.client.cluster.brokers import Brokers
from streamlog.client.cluster.cluster import Cluster as BlockingCluster
from streamlog.client.cluster_core import check_open
from streamlog.client.consuming.consumer import Consumer as BlockingConsumer
from streamlog.client.groups.consumer_group import execute_run
from streamlog.client.groups.error_policy import BACKOFF, ErrorPolicy
from streamlog.client.handles import (
    DEFAULT_BYTES,
    DEFAULT_JSON,
    OMITTED,
    Deletion,
    Formats,
    Handle,
    TopicList,
    formats_of,
)
from streamlog.client.partition import Partition as BlockingPartition
from streamlog.client.partition import PartitionInfo, ReplicaStatus
from streamlog.client.producing.awaiting import CallersLoop
from streamlog.client.producing.failures import attach
from streamlog.client.queues.share_group import ShareGroup as BlockingShareGroup
from streamlog.client.report import Report
from streamlog.client.running_function import check_outside_function
from streamlog.client.services.internals import (
    AsyncCluster,
    backend_of,
    component_of,
    make_producer,
    process_run,
    runs_of,
    runtime_of,
)
from streamlog.client.signatures import typed_as
from streamlog.client.suggestions import SuggestsNames
from streamlog.client.topic_metadata import TopicInfo
from streamlog.client.topics.topic import Topic as BlockingTopic
from streamlog.client.topics.topic import records_of
from streamlog.client.topics.topic_reading import DecodingPolicy, check_selection
from streamlog.dates import datetime
from streamlog.metrics import Metrics
from streamlog.record import HeadersLike, Record, RecordMetadata
from streamlog.runtime.nonblocking import NeedsThread, attempt
lazy from streamlog.client.admin import Listener
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.cluster.flow import Flow
lazy from streamlog.client.cluster.inspecting import Console
lazy from streamlog.client.cluster.partition_states import PartitionState
lazy from streamlog.client.transact.table_transaction import TableTransaction
lazy from streamlog.config.keywords import OpenOptions, TopicOptions
lazy from streamlog.runtime.activity import Event
lazy from streamlog.storage.cleaner_report import CleanerReport


def connect(url: str, **options: Any) -> Opening:
    """Connect to a cluster by URL. This is the asyncio version of `streamlog.connect()`.

    Args:
        url: A path, `streamlog:///path`, `":memory:"` or `kafka://host:port`.
        **options: The options of `streamlog.connect()`.

    Returns:
        An object to use with `async with` or `await`, as for `open()`. Errors are raised at that point.
    """
    return Opening(url, options, blocking_connect, isinstance(url, str) and url.startswith(KAFKA))


def open(path: str | os.PathLike[str], **options: Unpack[OpenOptions]) -> Opening:
    """Open the cluster in a directory. This is the asyncio version of `streamlog.open()`.

    Args:
        path: The data directory, which is created if necessary, or `":memory:"` for a temporary cluster.
        **options: The options of `streamlog.open()`.

    Returns:
        An object that opens the `Cluster` when it is entered or awaited. `async with open(path)` closes the
            cluster at the end of the block. After `await open(path)`, you must close it yourself.

    Raises:
        ClusterLockedError: On opening, another process has the directory open for writing.
        ConfigError: On opening, an option is invalid.

    Example:
        ```python
        async with streamlog.aio.open("data/") as cluster:
            await cluster.create_topic("orders", exist_ok=True)
        ```
    """
    return Opening(path, options, open_cluster)


class Opening(NeedsAsyncWith, NeedsAwait):
    """The result of `open()` or `connect()`, which opens the cluster when it is awaited or entered."""

    _how_to_await = (
        "`async with streamlog.aio.open(...) as cluster:`, or `cluster = await streamlog.aio.open(...)`"
    )

    def __init__(
        self,
        path: str | os.PathLike[str],
        options: Mapping[str, Any],
        opener: Callable[..., BlockingCluster],
        is_remote: bool = False,
    ) -> None:
        self._path = path
        self._options = options
        self._opener = opener
        self._is_remote = is_remote
        self._cluster: Cluster | None = None

    def __repr__(self) -> str:
        return f"<aio cluster {str(self._path)!r}, not opened>"

    def __await__(self) -> Generator[Any, None, Cluster]:
        return self._open().__await__()

    async def __aenter__(self) -> Cluster:
        self._cluster = await self._open()
        return self._cluster

    async def __aexit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        if self._cluster is not None:
            await self._cluster.__aexit__(kind, exception, traceback)

    async def _open(self) -> Cluster:
        workers = Workers(is_remote=self._is_remote)
        try:
            blocking = await workers.create(
                lambda: self._opener(self._path, **self._options), lambda blocking: blocking.close()
            )
        except BaseException:
            workers.close()
            raise
        return Cluster(workers, blocking)


@methods_outside_transact
class Cluster(AsyncCluster, NeedsAsyncWith, SuggestsNames):
    """The asyncio version of `streamlog.Cluster`.

    Create one with `streamlog.aio.open()` or `streamlog.aio.connect()`, and use it only in the event loop
    that opened it. Leaving the `async with` block closes the cluster and its clients.
    """

    def __init__(self, workers: Workers, blocking: BlockingCluster) -> None:
        self._workers = workers
        super().__init__(blocking)
        # Weak references, because the blocking cluster closes clients that the application no longer uses.
        self._producers: WeakKeyDictionary[Producer, None] = WeakKeyDictionary()
        self._consumers: WeakKeyDictionary[Consumer | ShareConsumer, None] = WeakKeyDictionary()
        self._failed_producers: set[Producer] = set()
        """Producers that are kept alive so that closing the cluster reports their failed records."""
        self._closed = False

    def __repr__(self) -> str:
        return f"<aio {repr(self._blocking)[1:]}"

    def __reduce__(self) -> Any:
        return self._blocking.__reduce__()  # it raises an error with advice

    async def __aenter__(self) -> Self:
        check_open(self._blocking)
        return self

    async def __aexit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        try:
            await self._close(exit_exception=exception)
        except Exception as error:
            if exception is None:
                raise
            attach(exception, error)

    @property
    def closed(self) -> bool:
        """Whether the cluster is closed."""
        return self._closed or self._blocking.closed

    @property
    def path(self) -> Path:
        """The data directory. For an in-memory cluster, this directory exists only while it is open."""
        return self._blocking.path

    @property
    def is_owner(self) -> bool:
        """Whether this process runs the cluster's brokers. See `streamlog.Cluster.is_owner`."""
        return self._blocking.is_owner

    @property
    def brokers(self) -> Brokers:
        """The cluster's brokers, indexed by broker ID."""
        return self._blocking.brokers

    @property
    def topics(self) -> list[str]:
        """The sorted names of all topics, excluding internal ones."""
        return self._blocking.topics

    def topic(self, name: str | Handle) -> Topic:
        """Return an existing topic.

        Args:
            name: The name of the topic.

        Returns:
            The topic.

        Raises:
            UnknownTopicOrPartitionError: The topic does not exist.
        """
        return self._topic(self._blocking.topic(name))

    def _topic(self, blocking: BlockingTopic) -> Topic:
        return Topic(
            self._workers,
            backend_of(self._blocking),
            blocking.name,
            self._blocking.consumer,
            self._blocking,
            formats_of(blocking),
        )

    @typed_as(signatures.aio_declare_topic)
    async def declare_topic(
        self,
        name: str,
        *,
        key: Any = None,
        value: Any = None,
        table: bool = False,
        partitions: int | None = None,
        replication_factor: int | None = None,
        config: Mapping[str, Any] | None = None,
        replace: bool = False,
        **options: Any,
    ) -> Topic:
        """Create a topic or find it, and store what it holds. See `streamlog.Cluster.declare_topic`."""
        options.update(key=key, value=value, table=table, replace=replace)
        options.update(partitions=partitions, replication_factor=replication_factor, config=config)
        return self._topic(await self._workers.call(self._blocking.declare_topic, name, **options))

    async def create_topic(
        self,
        name: str,
        partitions: int | None = None,
        replication_factor: int | None = None,
        config: Mapping[str, Any] | None = None,
        exist_ok: bool = False,
        **options: Unpack[TopicOptions],
    ) -> Topic:
        """Create a topic.

        Args:
            name: The name of the topic.
            partitions: The number of partitions. Defaults to the cluster's `num_partitions`.
            replication_factor: The number of replicas. Defaults to the cluster's
                `default_replication_factor`.
            config: Topic options by their Kafka names, such as `{"retention.ms": 3_600_000}`.
            exist_ok: Whether to accept an existing topic that has, or was created with, the given partition
                count, replication factor and options.
            **options: Topic options as keywords, such as `retention_ms=3_600_000`. They override `config`.

        Returns:
            The topic.

        Raises:
            TopicAlreadyExistsError: The topic exists, and `exist_ok` is false or its settings differ.
            InvalidTopicError: The name is invalid.
            InvalidPartitionsError: The number of partitions is invalid.
            InvalidReplicationFactorError: The replication factor is invalid.
            ConfigError: An option is unknown or invalid.
        """
        topic = await self._workers.call(
            self._blocking.create_topic, name, partitions, replication_factor, config, exist_ok, **options
        )
        return self._topic(topic)

    @property
    def config(self) -> dict[str, str]:
        """The effective cluster-wide options, keyed by their dotted Kafka names."""
        return self._blocking.config

    async def alter_config(self, config: Mapping[str, Any], broker: int = OMITTED) -> None:
        """Change cluster options while the cluster is open. The changes persist when it is reopened.

        Args:
            config: The options to change. A value of None resets an option.
            broker: The ID of the broker to change. Defaults to all brokers.

        Raises:
            ConfigError: An option is unknown, is out of range, or cannot be changed without reopening.
            BrokerIdNotRegisteredError: The broker does not exist.
        """
        await self._workers.call(self._blocking.alter_config, config, broker)

    async def delete_topic(self, name: str | Handle) -> None:
        """Delete a topic and its records.

        Args:
            name: The name of the topic.

        Raises:
            UnknownTopicOrPartitionError: The topic does not exist.
        """
        await self._workers.call(self._blocking.delete_topic, name)

    def listen(self, host: str = "127.0.0.1", port: int = 0, **options: Any) -> Listener:
        """Start a Kafka-protocol server so that Kafka clients can connect to this cluster.

        Args:
            host: The address to bind to.
            port: The port to bind to. With 0, a free port is chosen.
            **options: The options of `streamlog.Cluster.listen()`.

        Returns:
            The running listener. Use it in a plain `with` statement to close it at the end of the block.
        """
        return self._blocking.listen(host, port, **options)

    def ui(self, port: int = 0, allow_changes: bool = False, allow_faults: bool = False) -> Console:
        """Start the web console in background threads. See `streamlog.Cluster.ui`.

        Returns:
            The console. Use it in a plain `with` statement to close it at the end of the block.
        """
        return self._blocking.ui(port, allow_changes, allow_faults)

    async def describe_partitions(
        self, topics: TopicList | None = None
    ) -> dict[str, tuple[PartitionState, ...]]:
        """Return the state of many partitions in one call. See `streamlog.Cluster.describe_partitions`."""
        return await self._workers.call(self._blocking.describe_partitions, topics)

    @property
    def client_quotas(self) -> dict[tuple[str | None, str | None], dict[str, float]]:
        """The quotas for Kafka-protocol clients, keyed by `(user, client_id)`."""
        return self._blocking.client_quotas

    async def alter_client_quotas(
        self, quotas: Mapping[str, float | None], user: str | None = None, client_id: str | None = None
    ) -> None:
        """Change the per-broker quotas for Kafka-protocol clients (KIP-546).

        Clients that exceed a quota are throttled. The quotas persist when the cluster is reopened.

        Args:
            quotas: `producer_byte_rate` and `consumer_byte_rate` in bytes per second, and
                `request_percentage` as a share of one thread. A value of None removes a quota, and omitted
                quotas are unchanged.
            user: The user that the quotas apply to, or `""` for all users without their own quotas.
            client_id: The client ID that the quotas apply to, or `""` for all IDs without their own quotas.
                If `user` is also given, the quotas apply to that combination.

        Raises:
            InvalidRequestError: The request is invalid. Nothing is changed.
        """
        await self._workers.call(self._blocking.alter_client_quotas, quotas, user, client_id)

    # -- clients ---------------------------------------------------------------------------------------------

    @typed_as(signatures.aio_producer)
    def producer(self, config: Mapping[str, Any] | None = None, **options: Any) -> Producer:
        """Create a producer.

        A producer with a `transactional_id` fences the previous owner of that ID when you enter its
        `async with` block or begin its first transaction.

        Args:
            config: Producer options by their Kafka names, such as `{"linger.ms": 10}`.
            **options: Producer options as keywords; see `ProducerConfig`.

        Returns:
            The new producer.

        Raises:
            ConfigError: An option is unknown or invalid.
        """
        blocking = make_producer(self._blocking, config, options, CallersLoop())
        producer = Producer(self._workers, blocking, self._unregister_producer, self._failed_producers.add)
        self._producers[producer] = None
        return producer

    @typed_as(signatures.aio_consumer)
    def consumer(self, config: Mapping[str, Any] | None = None, **options: Any) -> Consumer:
        """Create a consumer. Call `assign()` on it or, if it has a `group_id`, `subscribe()`.

        Args:
            config: Consumer options by their Kafka names, such as `{"max.poll.records": 100}`.
            **options: Consumer options as keywords; see `ConsumerConfig`.

        Returns:
            The new consumer.

        Raises:
            ConfigError: An option is unknown or invalid.
        """
        blocking = self._blocking.consumer(config=config, **options)
        return self._adopt(lambda: blocking)

    @typed_as(signatures.aio_consumer_group)
    def consumer_group(
        self,
        group_id: str,
        topics: TopicList | Pattern[str] | None = None,
        *,
        config: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> ConsumerGroup:
        """Return a handle for a consumer group, whose members share the partitions of its topics.

        Args:
            group_id: The name of the group.
            topics: A topic name, several names, or a compiled regular expression.
            config: Options for the group's consumers, by their Kafka names.
            **options: Options for the group's consumers, as keywords; see `ConsumerConfig`.

        Returns:
            The consumer group.
        """
        blocking = self._blocking.consumer_group(group_id, topics, config=config, **options)
        return ConsumerGroup(self._workers, blocking, self._adopt)

    @typed_as(signatures.aio_share_group)
    def share_group(
        self,
        group_id: str,
        topics: TopicList | None = None,
        *,
        config: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> ShareGroup:
        """Return a job queue. See `streamlog.Cluster.share_group` for the arguments.

        Returns:
            The share group. It is created, and its options are stored, by the first call that you await on it
                or on one of its consumers.
        """
        check_open(self._blocking)
        blocking = BlockingShareGroup(self._blocking, group_id, topics, config, options)
        return ShareGroup(self._workers, blocking, self._consumers.setdefault)

    @typed_as(signatures.aio_event_store)
    async def event_store(
        self,
        name: str,
        *,
        key: Any = None,
        value: Any = None,
        partitions: int | None = None,
        replication_factor: int | None = None,
        config: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> EventStore:
        """Return an event store, creating its topic if necessary. See `streamlog.Cluster.event_store`.

        Returns:
            The event store.
        """
        options.update(partitions=partitions, replication_factor=replication_factor, config=config)
        blocking = await self._workers.call(self._blocking.event_store, name, key=key, value=value, **options)
        return EventStore(self._workers, blocking)

    @typed_as(signatures.aio_process)
    async def process(
        self,
        group: ConsumerGroup,
        handler: Callable[[Record], Any],
        to: str | Handle | None = None,
        *,
        exactly_once: bool = True,
        workers: int = 1,
        on_error: str | Callable[[Record, Exception], Any] = "raise",
        retries: int = 0,
        backoff: float | str | timedelta = BACKOFF,
        max_backoff: float | str | timedelta | None = None,
        dead_letters: str | Handle | None = None,
        stop_at_end: bool = False,
        key_serializer: Any = None,
        value_serializer: Any = None,
        producer: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> Report:
        """Run a consume-transform-produce loop, like `streamlog.Cluster.process()`.

        The loop runs until `group.stop()` is called, an error occurs or the task is cancelled. Cancellation
        finishes the records that are being handled, commits the completed work and leaves the group.

        Args:
            group: The consumer group to read from.
            handler: A coroutine function that is called with each record. It returns None, a value (sent with
                the input's key), a `(key, value)` pair, a `Record`, or a list or generator of those. A plain
                function also works, but blocks the event loop while it runs.
            to: The output topic. A returned `Record` that names a topic is sent there instead.
            exactly_once: If true, the output and offsets of each poll are committed in one transaction, and
                only committed records are read. If false, processing is at-least-once.
            workers: The number of group members to run.
            on_error: `"raise"`, `"skip"`, or a function or coroutine function; see `ConsumerGroup.run()`.
            retries: How many more times to call the handler for a record after it raises an exception. The
                worker waits meanwhile, so records stay in order.
            backoff: The delay before the first retry, as seconds, a `timedelta` or a string such as `"2s"`.
                It doubles with each retry, up to `max_backoff`.
            max_backoff: The longest delay. Defaults to one minute.
            dead_letters: A topic for the records that still fail; see `ConsumerGroup.run()`.
            stop_at_end: Whether to return once all records that existed at the start are processed.
            key_serializer: The serializer for the keys of the output, including an input key that is kept.
            value_serializer: The serializer for its values.
            producer: Other options for the producers, such as `{"compression": "zstd"}`.
            **options: Options for the consumers.

        Returns:
            The throughput and latency of the run.
        """
        blocking_group: Any = group._blocking if isinstance(group, ConsumerGroup) else group
        options.update(
            stop_at_end=stop_at_end, key_serializer=key_serializer, value_serializer=value_serializer
        )
        run = process_run(
            self._blocking,
            blocking_group,
            in_loop(handler),
            to,
            exactly_once,
            workers,
            ErrorPolicy(in_loop(on_error), retries, backoff, dead_letters, max_backoff),
            producer,
            options,
        )
        run.make_worker = partial(LoopProcessWorker, asyncio.get_running_loop(), handler)
        with early_stop(run):
            await in_thread(
                runtime_of(self._blocking).spawn, partial(execute_run, blocking_group, run), run.stop
            )
        return run.report()

    async def run(self, app: Any, stop_at_end: bool = False) -> Report:
        """Run a streams application in a background thread. Cancelling the task stops it cleanly.

        Plain functions are called in that thread, and `async def` functions run in this event loop. The
        application's stores can be read as soon as the task has been created. If the application fails, the
        error is logged immediately and its stores raise.

        Args:
            app: An application created with `Streams(cluster, "name")` on this cluster.
            stop_at_end: Whether to return once the existing input has been processed.

        Returns:
            The report of the run. After a cancellation, get it from `app.report()`.
        """
        run = app.program.background_run(stop_at_end, asyncio.get_running_loop())
        await in_thread(runtime_of(self._blocking).spawn, run.run, run.stop)
        report: Report = app.report()
        return report

    def _adopt(self, make: Callable[[], BlockingConsumer]) -> Consumer:
        consumer = Consumer(self._workers, make, self._unregister_consumer)
        self._consumers[consumer] = None
        return consumer

    def _unregister_producer(self, closed: Producer) -> None:
        self._producers.pop(closed, None)
        self._failed_producers.discard(closed)

    def _unregister_consumer(self, closed: Consumer) -> None:
        self._consumers.pop(closed, None)

    # -- administration ------------------------------------------------------------------------------------

    async def groups(self) -> list[str]:
        """List the consumer groups.

        Returns:
            The sorted names of all groups that have members or committed offsets.
        """
        return await self._workers.call(lambda: self._blocking.groups)

    async def share_groups(self) -> list[str]:
        """Return the sorted names of all share groups."""
        return await self._workers.call(lambda: self._blocking.share_groups)

    async def metrics(self) -> Metrics:
        """Take a snapshot of all metrics.

        Returns:
            The metrics, keyed by Kafka's MBean names. Call `prometheus()` on the result for Prometheus text
                format.
        """
        return await self._workers.call(self._blocking.metrics)

    async def owner_metrics(self) -> Metrics:
        """Take a snapshot of the metrics of the process that runs the brokers.

        Returns:
            The metrics, as from `streamlog.Cluster.owner_metrics()`.
        """
        return await self._workers.call(self._blocking.owner_metrics)

    async def events(self, since: int | datetime | None = None) -> list[Event]:
        """Return recent elections, ISR changes, rebalances and state changes.

        Args:
            since: Omit the events before this time, given as milliseconds since the epoch or a `datetime`.

        Returns:
            The events, as from `streamlog.Cluster.events()`.
        """
        return await self._workers.call(self._blocking.events, since)

    async def flow(self) -> Flow:
        """Describe which producers, connectors, applications and groups use which topics.

        Returns:
            The graph, as from `streamlog.Cluster.flow()`.
        """
        return await self._workers.call(self._blocking.flow)

    async def transact[T](self, function: Callable[[TableTransaction], T]) -> T:
        """Store all writes of `function(transaction)` in one commit. See `streamlog.Cluster.transact`.

        The function is a plain one, and runs in a thread. If the task is cancelled, its writes may still be stored.
        """
        result: T = await transact(self._workers, self._blocking, function)
        return result

    async def clean(self) -> CleanerReport:
        """Apply retention and compaction now instead of waiting for the log cleaner.

        Returns:
            A report of the work that was done.
        """
        return await self._workers.call(self._blocking.clean)

    @property
    def schemas(self) -> SchemaRegistry:
        """The schema registry. Its methods are those of `streamlog.Cluster.schemas`, as coroutines."""
        return SchemaRegistry(self._workers, self._blocking.schemas)

    def sql(self, text: str, *parameters: Any) -> Statement:
        """Create a SQL statement, which runs when it is awaited or iterated.

        Args:
            text: The SQL statement.
            *parameters: Values for the statement's placeholders.

        Returns:
            A statement. Await it to get all rows, or iterate over it with `async for`. A push query
                (`EMIT CHANGES`) supports only `async for`.

        Raises:
            SqlError: On running, the statement is invalid or fails.

        Example:
            ```python
            rows = await cluster.sql("SELECT page, COUNT(*) FROM clicks GROUP BY page")
            ```
        """
        check_outside_function("SQL")
        return Statement(self._workers, lambda: self._blocking.sql(text, *parameters), text)

    async def backup(self, path: str | os.PathLike[str]) -> None:
        """Copy the cluster to a new directory while it remains in use.

        Args:
            path: The directory to create.

        Raises:
            StorageError: The directory already exists.
        """
        await self._workers.call(self._blocking.backup, path)

    async def close(self) -> None:
        """Close the consumers, flush and close the producers, and close the cluster.

        Closing a closed cluster has no effect.

        Raises:
            DeliveryError: A producer has failed records whose errors were not retrieved. The cluster is
                closed nevertheless.
        """
        await self._close()

    async def _close(self, *, exit_exception: BaseException | None = None) -> None:
        if self._closed or self._workers.is_foreign:
            return
        self._closed = True
        first: Exception | None = None
        try:
            await self._stop_runs(waits=not isinstance(exit_exception, KeyboardInterrupt))
            for consumer in list(self._consumers):
                try:
                    await consumer._close(exit_exception=exit_exception)
                except Exception as error:
                    first = first or error
            for producer in list(self._producers):
                try:
                    await producer.close()
                except Exception as error:
                    first = first or error
        finally:  # even on cancellation, the directory must not stay locked
            try:
                await self._workers.call(
                    copy_context().run, self._blocking._close, exit_exception=exit_exception
                )
            finally:
                self._workers.close()
        if first is not None:
            raise first

    async def _stop_runs(self, *, waits: bool) -> None:
        runs = runs_of(self._blocking)
        try:
            for pause_ms in runs.stopping(blocks_thread=False) if waits else ():
                await asyncio.sleep(pause_ms / 1000)
        finally:
            runs.abandon()


@methods_outside_transact
class Topic[K = Any, V = Any](TopicInfo[K, V]):
    """The asyncio version of `streamlog.Topic`.

    Get one from `cluster.topic()` or `cluster.create_topic()`. `topic[0]` is the first partition, and
    `len(topic)` is the number of partitions, unless the topic is a table.
    """

    __slots__ = ("_blocking", "_make_partition", "_workers")

    def __init__(
        self,
        workers: Workers,
        backend: Backend,
        name: str,
        make_consumer: Callable[..., BlockingConsumer],
        cluster: BlockingCluster | None = None,
        formats: Formats | None = None,
    ) -> None:
        """Create the handle. `make_consumer` is the blocking `Cluster.consumer` method."""
        super().__init__(backend, name, formats)
        self._blocking = BlockingTopic(backend, name, make_consumer, cluster, formats)
        self._make_partition = partial(Partition, workers, backend, name)
        self._workers = workers

    def __repr__(self) -> str:
        return f"<aio {super().__repr__()[1:]}"

    def __getitem__(self, number: int) -> Partition:
        return self._make_partition(self._blocking[number].number)

    def __iter__(self) -> Iterator[Partition]:
        return iter([self._make_partition(partition.number) for partition in self._blocking])

    def __contains__(self, item: object) -> bool:
        """Find a partition or a table's key. The operator cannot be awaited, so it blocks the loop; prefer `get`."""
        return item in self._blocking

    @property
    def partitions(self) -> tuple[Partition, ...]:
        """The topic's partitions, in order."""
        return tuple(self._make_partition(partition.number) for partition in self._blocking.partitions)

    async def write(
        self,
        value: V,
        key: K | None = None,
        headers: HeadersLike | None = None,
        partition: int | None = None,
        timestamp: int | datetime | None = None,
    ) -> RecordMetadata:
        """Write one record, and wait until it is stored. See `streamlog.Topic.write`.

        If the task is cancelled, the record may still be stored.
        """
        records = records_of(self._blocking)
        if records.prepares_quickly and listener_thread() is None:
            self._workers.check_open()
            writes = component_of(records.cluster, WriteQueue, self._workers)
            return await writes.put(records, value, key, headers, partition, timestamp)

        def write() -> RecordMetadata:
            return records.store(records.prepared(value, key, headers), partition, timestamp)

        return await self._workers.submit(partial(copy_context().run, write), waits=True)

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
    ) -> AsyncGenerator[Record[K, V]]: ...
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
    ) -> AsyncGenerator[Record[K, V]]:
        """Iterate with `async for` over the committed records that the topic has now. See `streamlog.Topic.read`.

        With `follow=True`, `records = await topic.read(...)` fixes the start: every record that is written after
        that await is yielded. Without the await, the first use fixes it. The iterator has `cursor`, `poll` and `aclose`.

        An `on_error` function runs in the event loop, and may be a coroutine function.
        """
        check_outside_function("read()")
        check_selection(key, follow, until, after, since, last)
        arguments = key, since, until, last, on_error, after
        prepare = partial(records_of(self._blocking).reading, *arguments)
        if follow:
            return FollowedRecords(self._workers, prepare)
        return read_records(self._workers, prepare)

    @overload
    async def get(self, key: K) -> V | None: ...
    @overload
    async def get[RowT, T](self: Handle[Any, RowT | None], key: K, default: T) -> RowT | T: ...
    async def get(self, key: K, default: Any = None) -> Any:
        """Return the current value of a key in a table, or `default`. See `streamlog.Topic.get`."""
        if self._workers.must_yield():
            await asyncio.sleep(0)
        self._workers.check_open()
        records = records_of(self._blocking)
        if records.has_had_lookup:
            try:
                return attempt(records.current_rows.get, key, default)
            except NeedsThread:
                pass
        context = copy_context()  # it identifies the task's transaction and its `process` worker
        return await self._workers.submit(partial(context.run, self._blocking.get, key, default), waits=True)

    async def items[RowT](
        self: Handle[Any, RowT | None], *, on_error: str | Callable[[Record, Exception], Any] = "raise"
    ) -> list[tuple[K, RowT]]:
        """Return a snapshot of a table's rows. See `streamlog.Topic.items`.

        An `on_error` function runs in the event loop, and may be a coroutine function.
        """
        topic = cast("Topic", self)
        policy = DecodingPolicy("items", on_error)
        read = partial(copy_context().run, lambda: list(records_of(topic._blocking).current_rows.items()))
        items = []
        for batch in await topic._workers.submit(read, waits=True):
            if isinstance(batch, list):
                items += [(row.key, row.value) for row in batch]
            elif isawaitable(result := policy.give_up(batch)):
                await result
        return items

    async def find[RowT](self: Handle[Any, RowT | None], /, **fields: Any) -> list[tuple[K, RowT]]:
        """Return the rows of a table whose fields equal the given values. See `streamlog.Topic.find`."""
        topic = cast("Topic", self)
        read = partial(copy_context().run, partial(topic._blocking.find, **fields))
        return await topic._workers.submit(read, waits=True)

    @overload
    async def update[RowT, NoneT: None = Never](
        self: Handle[Any, RowT | None],
        key: K,
        function: Callable[
            [RowT | None], Awaitable[RowT | Deletion[NoneT] | NoneT] | RowT | Deletion[NoneT] | NoneT
        ],
        default: None = None,
        *,
        renew: bool | None = None,
    ) -> RowT | NoneT: ...
    @overload
    async def update[RowT, NoneT: None = Never](
        self: Handle[Any, RowT | None],
        key: K,
        function: Callable[[RowT], Awaitable[RowT | Deletion[NoneT]] | RowT | Deletion[NoneT]],
        default: RowT,
        *,
        renew: bool | None = None,
    ) -> RowT | NoneT: ...
    async def update(
        self, key: K, function: Callable[[Any], Any], default: Any = None, *, renew: bool | None = None
    ) -> Any:
        """Change a row of a table atomically, and return its new value. See `streamlog.Topic.update`.

        The function runs in the event loop, and may be a coroutine function. If the task is cancelled after the
        function has returned, its result may still be stored.
        """
        return await update_row(self._workers, records_of(self._blocking), key, function, default, renew)

    async def update_all[RowT](
        self: Handle[Any, RowT | None],
        function: Callable[[K, RowT], Awaitable[RowT | Deletion[Any]] | RowT | Deletion[Any]],
    ) -> int:
        """Correct or migrate every row of a table, and return how many changed. See `streamlog.Topic.update_all`.

        The function runs in the event loop, and may be a coroutine function. It is called for one row at a time.
        """
        topic = cast("Topic", self)
        return await update_rows(topic._workers, records_of(topic._blocking), function)

    async def add_partitions(self, total: int) -> None:
        """Increase the number of partitions.

        Existing records are not moved, so a key may map to a different partition afterwards.

        Args:
            total: The new total number of partitions.

        Raises:
            InvalidPartitionsError: `total` is not greater than the current number.
        """
        await self._workers.call(self._blocking.add_partitions, total)

    async def alter_config(self, config: Mapping[str, Any] | None = None, **options: Any) -> None:
        """Change the topic's options. A value of None resets an option to its default.

        Args:
            config: Topic options by their Kafka names.
            **options: Topic options as keywords.

        Raises:
            ConfigError: An option is unknown or invalid. Nothing is changed.
        """
        await self._workers.call(self._blocking.alter_config, config, **options)

    async def to_arrow(
        self,
        value: str = DEFAULT_JSON,
        *,
        key: str = DEFAULT_BYTES,
        start: int | datetime | None = None,
        end: int | datetime | None = None,
        latest: bool | None = None,
        skip_resent: bool = False,
    ) -> Any:
        """Read the topic's committed records into an Arrow table, in a worker thread.

        This requires the `arrow` extra.

        Args:
            value: `"json"` for one column per field of the values, or `"str"` or `"bytes"` for a single
                `value` column.
            key: The type of the key column, `"str"` or `"bytes"`.
            start: The offset (in every partition) or time to start at. Defaults to the beginning.
            end: The offset or time to stop before. Defaults to the current end.
            latest: Whether to keep only the latest record of each key, omitting deleted keys and records
                without a key. This is the default for a table. Pass False for its history.
            skip_resent: Omit the resent dead letters that repeat a record of the topic, as SQL does.

        Returns:
            The Arrow table.

        Raises:
            DeserializationError: A record does not match the requested format.
        """

        def make() -> Any:
            return self._blocking.to_arrow(
                value, key=key, start=start, end=end, latest=latest, skip_resent=skip_resent
            )

        return await asyncio.shield(self._workers.submit(partial(copy_context().run, make), waits=True))

    async def delete(self) -> None:
        """Delete the topic and its records."""
        await self._workers.call(self._blocking.delete)


@methods_outside_transact
class Partition(PartitionInfo):
    """The asyncio version of `streamlog.Partition`.

    Get one with `topic[number]`. You can read from it without a consumer.
    """

    __slots__ = ("_blocking", "_workers")

    def __init__(self, workers: Workers, backend: Backend, topic: str, number: int) -> None:
        super().__init__(backend, topic, number)
        self._blocking = BlockingPartition(backend, topic, number)
        self._workers = workers

    def __repr__(self) -> str:
        return f"<aio {super().__repr__()[1:]}"

    async def read(
        self, offset: int = 0, max_records: int = 100, *, isolation_level: str = "read_committed"
    ) -> list[Record]:
        """Read records from the partition, skipping control records.

        Args:
            offset: The offset to start at. If compaction removed that record, reading starts at the next one.
            max_records: The maximum number of records to return.
            isolation_level: With `"read_uncommitted"`, also return the records of open and aborted transactions.

        Returns:
            The records, in offset order.

        Raises:
            OffsetOutOfRangeError: The offset is past the end, or is below the log start offset and not 0.
            CorruptRecordError: The first batch is corrupt.
            LeaderNotAvailableError: The partition had no leader for a minute.
        """
        return await self._workers.call(
            lambda: self._blocking.read(offset, max_records, isolation_level=isolation_level)
        )

    async def replica_states(self) -> dict[int, ReplicaStatus]:
        """Return the `log_end_offset`, `lag` and `in_sync` of each replica, by broker id."""
        return await self._workers.call(self._blocking.replica_states)

    async def delete_records(self, before_offset: int) -> int:
        """Delete all records before an offset.

        Args:
            before_offset: The first offset to keep, or -1 to delete all records that are currently readable.

        Returns:
            The new log start offset.

        Raises:
            OffsetOutOfRangeError: The offset is above the high watermark.
            PolicyViolationError: The topic is compacted.
            StreamlogTimeoutError: A follower did not delete its records within 30 seconds.
        """
        return await self._workers.call(self._blocking.delete_records, before_offset)


async def with_blocking(cluster: Cluster, work: Callable[[BlockingCluster], Any]) -> Any:
    """Call `work` with the blocking cluster in a worker thread and return its result."""
    return await cluster._workers.submit(lambda: work(cluster._blocking), waits=True)
