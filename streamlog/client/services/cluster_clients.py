"""The upper of the two bases of `Cluster`, and the functions that read its private state.

Topics, groups, queues and their helpers name this class, because `Cluster` itself is built on them.
"""

import os
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Protocol
lazy from pathlib import Path

import msgspec

from streamlog.client import signatures
from streamlog.client.cluster_core import ClusterCore, check_open, without_handle
from streamlog.client.handles import Handle, name_of
from streamlog.client.lifeline import Lifeline
from streamlog.client.retrying import retried
from streamlog.client.services.open_clients import OpenConsumers, OpenProducers
from streamlog.client.signatures import typed_as
from streamlog.config import ConsumerConfig, ProducerConfig
from streamlog.core.cluster.cluster_image import SCHEDULE_PREFIX
lazy from streamlog.broker.replication.network import Network
lazy from streamlog.client.active_runs import ActiveRuns
lazy from streamlog.client.admin import Admin, ClientFactory
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.cluster.brokers import Brokers
lazy from streamlog.client.consuming.consumer import Consumer, consumer_handle
lazy from streamlog.client.producing import write_hooks
lazy from streamlog.client.producing.awaiting import CallersLoop
lazy from streamlog.client.producing.producer import Producer, mark_internal
lazy from streamlog.client.producing.tombstones import TombstoneCheck
lazy from streamlog.client.record_serdes import RecordSerializer, bound_deserializer
lazy from streamlog.client.state_store import StateStore, file_name
lazy from streamlog.client.topic_metadata import PartitionedTopic
lazy from streamlog.record import Record, TopicPartition


class GroupProgress(Protocol):
    """The part of `ConsumerGroup` that only inspects a group."""

    @property
    def topics(self) -> list[str]: ...

    def members(self) -> list[Any]: ...

    def offsets(self) -> dict[TopicPartition, int]: ...

    def lag(self) -> dict[TopicPartition, int]: ...


class ClusterClients(ClusterCore):
    """A cluster that creates producers, consumers, state stores and topics."""

    def __init__(self, backend: Backend, admin: Admin, clients: ClientFactory) -> None:
        super().__init__(backend)
        self._admin = admin
        self._clients = clients
        self._producers = OpenProducers(backend)
        self._consumers = OpenConsumers(backend)
        self._stores: dict[StateStore, None] = {}

    if TYPE_CHECKING:  # `Cluster` implements these, and returns a `Topic` or a `ConsumerGroup`

        def topic(self, name: str) -> PartitionedTopic: ...

        def create_topic(
            self,
            name: str,
            partitions: int | None = None,
            replication_factor: int | None = None,
            config: Mapping[str, Any] | None = None,
            exist_ok: bool = False,
        ) -> PartitionedTopic: ...

        def consumer_group(self, group_id: str) -> GroupProgress: ...

    @property
    def path(self) -> Path:
        """The cluster's directory. For a `":memory:"` cluster, it exists only while the cluster is open."""
        return self._admin.path()

    @property
    def brokers(self) -> Brokers:
        """The brokers, indexed by id. Indexing with an unknown id raises `BrokerIdNotRegisteredError`."""
        return self._admin.brokers()

    @property
    def network(self) -> Network:
        """The network between the brokers. Inject faults with its `partition`, `delay`, `drop` and `heal`."""
        check_open(self)
        return self._admin.network()

    @property
    def config(self) -> dict[str, str]:
        """The effective cluster-wide options, keyed by Kafka's dotted names."""
        check_open(self)
        return self._admin.config()

    @property
    @retried
    def groups(self) -> list[str]:
        """The sorted names of all consumer groups that have members or committed offsets."""
        check_open(self)
        return [name for name in self._admin.groups() if not name.startswith(SCHEDULE_PREFIX)]

    @property
    def share_groups(self) -> list[str]:
        """The sorted names of all share groups."""
        check_open(self)
        return self._admin.share_groups().names()

    def delete_topic(self, name: str | Handle) -> None:
        """Delete a topic and all its records.

        Args:
            name: The topic name.

        Raises:
            UnknownTopicOrPartitionError: The topic does not exist.
        """
        check_open(self)
        self._backend.delete_topic(name_of(name))

    @typed_as(signatures.producer)
    def producer(self, config: Mapping[str, Any] | None = None, **options: Any) -> Producer:
        """Create a producer.

        Args:
            config: Producer options under Kafka's names, such as `{"linger.ms": 20}`.
            **options: Producer options as keywords, such as `linger_ms=20`. They take precedence over
                `config`. See `ProducerConfig`.

        Returns:
            The producer. Close it, or use it as a context manager.

        Raises:
            ConfigError: An option is unknown or has an invalid value.

        Example:
            ```python
            with cluster.producer(key_serializer="str", value_serializer="json") as producer:
                producer.send("orders", {"total": 42}, key="alice")
            ```
        """
        return self._make_producer(self._clients.producer_config.from_options(options, config))

    def _make_producer(
        self, config: ProducerConfig, loop: CallersLoop | None = None, *, defers_fencing: bool = False
    ) -> Producer:
        """Create a producer from parsed options.

        Args:
            loop: The caller's event loop, which must not block.
            defers_fencing: Whether to acquire the transactional ID only for the first transaction, as in a loop.
        """
        check_open(self)
        serializer = RecordSerializer(
            config.key_serializer,
            config.value_serializer,
            without_handle(self),
            bytes_max=config.max_request_size,
        )
        backend = self._clients.producer(config, loop, defers_fencing)
        lifeline = Lifeline()
        tombstones = TombstoneCheck(without_handle(self), self._admin, config.partitioner)
        kind = getattr(write_hooks.observer, "producer_class", Producer)
        producer = kind(backend, self._producers.remove, None, serializer, tombstones)
        handle: Producer = kind(
            backend, lambda _: self._producers.remove(producer), lifeline, serializer, tombstones
        )
        self._producers.add(producer, handle, lifeline)
        return handle

    @typed_as(signatures.consumer)
    def consumer(self, config: Mapping[str, Any] | None = None, **options: Any) -> Consumer:
        """Create a consumer.

        Call `assign` on it to choose partitions, or pass a `group_id` and call `subscribe`. `consumer_group`
        is a more convenient way to consume as a group.

        Args:
            config: Consumer options under Kafka's names, such as `{"max.poll.records": 100}`.
            **options: Consumer options as keywords, such as `max_poll_records=100`. They take precedence over
                `config`. See `ConsumerConfig`.

        Returns:
            The consumer. Close it, or use it as a context manager.

        Raises:
            ConfigError: An option is unknown or has an invalid value.
        """
        check_open(self)
        return self._make_consumer(self._clients.consumer_config.from_options(options, config))

    def _make_consumer(self, config: ConsumerConfig) -> Consumer:
        check_open(self)
        lifeline = Lifeline()
        given = {name: getattr(config, name) for name in ("key_deserializer", "value_deserializer")}
        detached = {name: lifeline.function(name, function) for name, function in given.items()}
        if any(function is not None for function in given.values()):
            detached = {name: bound_deserializer(spec, name, self) for name, spec in detached.items()}
        consumer = self._clients.consumer(msgspec.structs.replace(config, **detached), self._consumers.remove)
        handle = consumer_handle(consumer, msgspec.structs.replace(consumer.config, **given), lifeline, self)
        self._consumers.add(consumer, handle, lifeline)
        return handle

    def state_store(self, name: str, directory: str | os.PathLike[str] | None = None) -> StateStore:
        """Open or create a small key-value store for state that can be recomputed.

        Keys and values are bytes. A store can be open in only one process at a time.

        Args:
            name: The name of the store.
            directory: The directory in which to keep the store. By default, it is kept with the cluster, so
                the store of a `":memory:"` cluster is deleted along with the cluster.

        Returns:
            The open store.

        Raises:
            ClusterLockedError: The store is already open, in this process or another.
            ConfigError: `name` is empty or is not a string.

        Example:
            ```python
            with cluster.state_store("shop") as store:
                store.write([(b"a", b"1"), (b"b", b"2")])
            ```
        """
        check_open(self)
        location = os.path.join(
            self._admin.streams_path() if directory is None else directory, file_name(name)
        )
        store = StateStore(
            name,
            os.path.abspath(location),
            self._backend.runtime,
            self._unregister_store,
            directory is None,
            self._backend.directory.location,
        )
        self._stores[store] = None
        return store

    def _unregister_store(self, closed: StateStore) -> None:
        self._stores.pop(closed, None)


def admin_of(cluster: ClusterClients) -> Admin:
    """Return the operations on the cluster as a whole."""
    return cluster._admin


def runs_of(cluster: ClusterClients) -> ActiveRuns:
    """Return the runs that closing the cluster stops."""
    return cluster._consumers.runs


def fetched_records(cluster: ClusterClients) -> Iterator[Record]:
    """Iterate over the stored form of the records that the open consumers have just delivered or have buffered."""
    for engine in map(OpenConsumers.engine_of, cluster._consumers):
        yield from engine.last_stored
        for assigned in list(engine.assigned.values()):
            yield from assigned.buffer


def internal_producer(cluster: ClusterClients, *config: Any, **options: Any) -> Producer:
    """Create a producer like `cluster.producer`, for the records that streamlog itself sends."""
    return mark_internal(cluster.producer(*config, **options))


def processing_producer(
    cluster: ClusterClients,
    config: Mapping[str, Any] | None = None,
    *,
    defers_fencing: bool = False,
    **options: Any,
) -> Producer:
    """Create a producer for a worker that runs handlers.

    If other processes may run the same program, add a per-process suffix to the transactional id so that they
    do not fence each other.
    """
    name, own_name = options.get("transactional_id"), cluster._backend.own_name
    if name is not None and own_name:
        options["transactional_id"] = f"{name}-{own_name}"
    parsed = cluster._clients.producer_config.from_options(options, config)
    return mark_internal(cluster._make_producer(parsed, defers_fencing=defers_fencing))
