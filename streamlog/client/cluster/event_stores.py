"""The `event_store` method of `Cluster`. Its implementation builds on this package, so its import is lazy."""

from typing import Any, cast
lazy from collections.abc import Mapping

from streamlog.client import signatures
from streamlog.client.cluster_core import ClusterCore, check_open
from streamlog.client.signatures import typed_as
lazy from streamlog.client.events.event_store import EventStore
lazy from streamlog.client.events.opening import open_event_store
lazy from streamlog.client.services.cluster_clients import ClusterClients


class EventStoresMixin(ClusterCore):
    """The `event_store` method of `Cluster`."""

    @typed_as(signatures.event_store)
    def event_store(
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
        """Return an event store: a topic whose records are read by key, and appended if the key has not changed.

        The topic is created if necessary. An existing topic becomes an event store, and this call waits until
        its records are indexed. From then on the topic keeps every record, and its partition count is fixed.

        Args:
            name: The topic name.
            key: The type or format of the keys, as in `declare_topic`. By default, keys are bytes.
            value: That of the events, such as `Deposit | Withdrawal` or `"json"`. By default, they are bytes.
            partitions: The number of partitions. Defaults to the cluster's `num_partitions`.
            replication_factor: The number of replicas. Defaults to the cluster's `default_replication_factor`.
            config: Topic options under Kafka's names.
            **options: Topic options as keywords, such as `min_insync_replicas=2`.

        Returns:
            The event store.

        Raises:
            ConfigError: A serde or an option is invalid, or the topic sets a retention limit or is compacted.
            TopicAlreadyExistsError: The topic does not match the arguments, as with `create_topic(exist_ok=True)`.
            ReadOnlyError: The cluster is read-only, and the topic is not an event store yet.
            UnsupportedOperationError: The cluster is Apache Kafka.
        """
        check_open(self)
        return open_event_store(
            cast("ClusterClients", self), name, key, value, partitions, replication_factor, config, options
        )
