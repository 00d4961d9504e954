"""The `Admin` and the `ClientFactory` of a read-only cluster."""

from functools import partial
from typing import Any, NoReturn
lazy from collections.abc import Callable, Mapping
lazy from pathlib import Path

import msgspec

from streamlog.backends.local.admin import DirectoryAdmin
from streamlog.cluster.readonly.reader import ClusterReader
from streamlog.config import ConsumerConfig, ProducerConfig
lazy from streamlog.backends.local.consumer import LocalBackend
lazy from streamlog.backends.local.reader_consumer import ReaderConsumer
lazy from streamlog.client.admin import Quotas
lazy from streamlog.client.cluster.brokers import BrokerHandle, Brokers
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.cluster.holds.survey import StoredSurvey, load_stalls
lazy from streamlog.cluster.marked_directory import derived_replicas_max
lazy from streamlog.cluster.readonly.opened_reader import OpenedReader
lazy from streamlog.cluster.remote_clients.serving_clients import cluster_id
lazy from streamlog.core.table_holds import Hold


class StoredAdmin(DirectoryAdmin):
    """The lookups of a process that reads the metadata from its store."""

    _backend: ClusterReader

    def cluster_id(self) -> str:
        return self._backend.with_stores(lambda stores: cluster_id(stores.metadata))

    def scram_credentials(self) -> Mapping[tuple[str, str], Any]:
        return self._backend.image().scram_credentials

    def client_quotas(self) -> Quotas:
        return {entity: dict(limits) for entity, limits in self._backend.image().client_quotas.items()}

    def derived_replicas_max(self) -> int | None:
        return derived_replicas_max(self._backend.directory.location, self._backend.image())

    def end_delays(self) -> None:
        """Do nothing, because the brokers run in another process."""


class ReaderAdmin(StoredAdmin):
    """Inspects a directory through a `ClusterReader`. Every operation that writes raises ReadOnlyError."""

    _backend: OpenedReader

    def path(self) -> Path:
        return Path(self._backend.given_location)

    def summary(self) -> str:
        topics = sum(not topic.is_hidden for topic in list(self._backend.topics.values()))
        return f"topics={topics} owner={self._backend.owner()!r}"

    def brokers(self) -> Brokers:
        return Brokers(self, map(BrokerHandle, self._backend.brokers))

    def ensure_coordinator_topic(self, topic: str) -> None:
        """Do nothing, because a reader changes nothing."""

    def holds(self, topics: list[str]) -> dict[str, list[Hold]]:
        stalls = self._backend.with_stores(lambda stores: load_stalls(stores.metadata))
        return StoredSurvey(self._backend).all_holds(topics, stalls)

    def streams_path(self) -> NoReturn:
        self._backend.refuse_write("storing state in it (pass directory= to state_store)")

    def network(self) -> NoReturn:
        self._backend.refuse_write("injecting faults")

    def _reject(self, *_: object) -> NoReturn:
        self._backend.refuse_write("administering the cluster")

    # `ReaderCluster` rejects these first, with a message that names the operation.
    clean = compact = add_broker = reassign = elect_leaders = _reject
    alter_config = listen = alter_client_quotas = _reject


class ReaderClients:
    """Creates consumers that never commit, and no producers."""

    producer_config = ProducerConfig
    consumer_config = ConsumerConfig

    def __init__(self, reader: ClusterReader) -> None:
        self._reader = reader

    def producer(self, *_: object) -> NoReturn:
        self._reader.refuse_write("producing")

    def consumer(self, config: ConsumerConfig, on_close: Callable[[Consumer], None]) -> Consumer:
        config = msgspec.structs.replace(config, enable_auto_commit=False)
        return ReaderConsumer(self._reader, config, on_close, partial(LocalBackend, self._reader))
