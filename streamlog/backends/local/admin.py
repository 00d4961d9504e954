"""The `Admin` of a cluster whose brokers run in this process.

Most modules are imported on first use, to keep `import streamlog` fast.
"""

from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Any
lazy from pathlib import Path

from streamlog.cluster.dynamic_config import alter_config
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.errors import UnsupportedOperationError
lazy from streamlog.backends.local.broker_control import LocalBrokerControl
lazy from streamlog.backends.local.kinds import is_broker_cluster, shared_directory_of
lazy from streamlog.backends.local.share_groups import LocalShareGroups
lazy from streamlog.broker.controller.controller import ElectLeaders, Reassign
lazy from streamlog.broker.replication.network import Network
lazy from streamlog.broker.requests.api import GroupRequest, TransactionRequest
lazy from streamlog.client.admin import BrokerControl, Listener, Quotas
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.cluster.brokers import BrokerHandle, Brokers
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.queues.backend import ShareGroups
lazy from streamlog.client.services.internals import backend_of
lazy from streamlog.client.services.topic_options import checked_assignment, different_options
lazy from streamlog.cluster import lifecycle
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.coordinator_client import ensure_topic
lazy from streamlog.cluster.marked_directory import derived_replicas_max
lazy from streamlog.cluster.readonly.reader import ClusterReader
lazy from streamlog.cluster.remote_clients.client_quotas import Alteration, alter_client_quotas
lazy from streamlog.cluster.remote_clients.serving_clients import cluster_id
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.core.cluster.elections import election_of, needs_election
lazy from streamlog.core.table_holds import Hold
lazy from streamlog.storage.cleaner_report import CleanerReport
lazy from streamlog.wire.server import listener


def brokers_of(cluster: Cluster) -> BrokerCluster:
    """Return a cluster's brokers. Raises UnsupportedOperationError if this process does not run them."""
    shared = shared_directory_of(cluster)
    backend = shared.local if shared is not None and shared.is_owner else backend_of(cluster)
    if not is_broker_cluster(backend):
        raise UnsupportedOperationError(
            f"this operation requires brokers that run in this process, but those of "
            f'{backend_of(cluster).directory.location} do not; use streamlog.open(path) with mode="rw"'
        )
    return backend


def election_partitions(
    backend: Backend, topic: str | None, partitions: Iterable[int] | None, election: str
) -> list[tuple[str, int]] | None:
    """Return the partitions that the arguments of `elect_leaders` name, or None for all.

    A whole topic means its partitions that need the election. If none does, the controller reports that.
    """
    if topic is None:
        return None
    images = backend.topic(topic).partitions
    if partitions is None:
        numbers = range(len(images))
        kind = election_of(election)
        partitions = [number for number in numbers if needs_election(images[number], kind)] or numbers
    return [(topic, number) for number in partitions]


class DirectoryAdmin:
    """The operations that need only read access to a cluster's directory."""

    def __init__(self, backend: BrokerCluster | ClusterReader) -> None:
        self._backend = backend

    def path(self) -> Path:
        return Path(self._backend.directory.given_location)

    def groups(self) -> list[str]:
        groups = self._backend.coordinator.groups()
        return [hosted.group_id for hosted in groups if not hosted.machine.is_vacant]

    def share_groups(self) -> ShareGroups:
        return LocalShareGroups(self._backend)

    def backup(self, path: Path) -> None:
        self._backend.backup(path)

    def images(self, names: Iterable[str]) -> dict[str, TopicImage]:
        topics = self._backend.topics
        return {name: topics[name] for name in names if name in topics}

    def wait_for_topic(self, name: str) -> None:
        """Return immediately, because a local topic is usable as soon as it is listed."""

    def different_options(self, topic: str, overrides: Mapping[str, str]) -> list[tuple[str, object, object]]:
        return different_options(self._backend, topic, overrides)

    def config(self) -> dict[str, str]:
        return {"log.retention.ms": "-1", **self._backend.config.dotted()}


class LocalAdmin(DirectoryAdmin):
    """Administers a `BrokerCluster`."""

    _backend: BrokerCluster

    def summary(self) -> str:
        backend = self._backend
        topics = sum(not topic.is_hidden for topic in list(backend.topics.values()))
        return f"brokers={len(backend.brokers)} topics={topics} sync={backend.sync!r}"

    def streams_path(self) -> str:
        return self._backend.directory.streams_path

    def cluster_id(self) -> str:
        return cluster_id(self._backend.metadata.environment)

    def clean(self) -> CleanerReport:
        return self._backend.housekeeping.run_now()

    def holds(self, topics: list[str]) -> dict[str, list[Hold]]:
        return self._backend.housekeeping.holds.current(topics)

    def compact(self, topic: str) -> CleanerReport:
        return self._backend.housekeeping.compact(topic)

    # -- brokers ---------------------------------------------------------------------------------------------

    @cached_property
    def _control(self) -> BrokerControl:
        return LocalBrokerControl(self._backend)

    def brokers(self) -> Brokers:
        ids = sorted(self._backend.metadata.image.brokers)
        return Brokers(self, (BrokerHandle(id_, self._control) for id_ in ids))

    def ensure_coordinator_topic(self, topic: str) -> None:
        ensure_topic(self._backend, GroupRequest if topic == CONSUMER_OFFSETS_TOPIC else TransactionRequest)

    def derived_replicas_max(self) -> int | None:
        return derived_replicas_max(self._backend.directory.location, self._backend.metadata.image)

    def end_delays(self) -> None:
        self._backend.end_delays()

    def add_broker(self) -> BrokerHandle:
        return BrokerHandle(lifecycle.add(self._backend), self._control)

    def network(self) -> Network:
        self._backend.peers.open()  # a single broker would otherwise count as down
        return self._backend.peers.network

    def reassign(self, topic: str, assignment: Mapping[int, Iterable[int] | None]) -> None:
        self._backend.control(Reassign(topic, checked_assignment(assignment)))

    def elect_leaders(self, topic: str | None, partitions: Iterable[int] | None, election: str) -> None:
        keys = election_partitions(self._backend, topic, partitions, election)
        self._backend.control(ElectLeaders(keys, election))

    def alter_config(self, config: Mapping[str, Any], broker: int | None) -> None:
        alter_config(self._backend, config, broker)

    # -- Kafka clients ---------------------------------------------------------------------------------------

    def listen(self, host: str, port: int, options: dict[str, Any]) -> Listener:
        return listener.listen(self._backend, host, port, options)

    def scram_credentials(self) -> Mapping[tuple[str, str], Any]:
        return self._backend.metadata.image.scram_credentials

    def client_quotas(self) -> Quotas:
        return {entity: dict(limits) for entity, limits in self._backend.metadata.image.client_quotas.items()}

    def alter_client_quotas(
        self, quotas: Mapping[str, float | None], user: str | None, client_id: str | None
    ) -> None:
        (error,) = alter_client_quotas(self._backend, [Alteration(user, client_id, dict(quotas))])
        if error is not None:
            raise error
