"""The interfaces through which a `Cluster` administers its backend and creates clients.

Each kind of backend in `streamlog.backends` implements `Admin` and `ClientFactory`. An operation that a
backend does not support raises `UnsupportedOperationError` or `ReadOnlyError`. The public methods of
`Cluster` and `BrokerHandle` document the arguments and errors, and check that the cluster is open.
"""

from typing import Any, Protocol, Self
lazy from collections.abc import Callable, Iterable, Mapping
lazy from pathlib import Path

lazy from streamlog.broker.replication.network import Network
lazy from streamlog.client.cluster.brokers import BrokerHandle, Brokers
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.producing.awaiting import CallersLoop
lazy from streamlog.client.producing.backend import ProducerBackend
lazy from streamlog.client.queues.backend import ShareGroups
lazy from streamlog.config import ConsumerConfig, ProducerConfig
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.core.table_holds import Hold
lazy from streamlog.storage.cleaner_report import CleanerReport

type Quotas = dict[tuple[str | None, str | None], dict[str, float]]
"""The quotas of Kafka clients, keyed by `(user, client_id)`."""


class Listener(Protocol):
    """A running Kafka-protocol server, returned by `Cluster.listen`. It closes when a `with` block exits."""

    @property
    def bootstrap_servers(self) -> str:
        """The value for the `bootstrap.servers` option of Kafka clients."""

    @property
    def port(self) -> int:
        """The port of the first broker."""

    def close(self) -> None:
        """Close all connections and release the ports. This method is idempotent."""

    def __enter__(self) -> Self: ...
    def __exit__(self, *_: object) -> None: ...


class ClientFactory(Protocol):
    """Creates the producers and consumers of one cluster."""

    @property
    def producer_config(self) -> type[ProducerConfig]:
        """The class that parses producer options."""

    @property
    def consumer_config(self) -> type[ConsumerConfig]:
        """The class that parses consumer options."""

    def producer(
        self, config: ProducerConfig, loop: CallersLoop | None, defers_fencing: bool = False
    ) -> ProducerBackend:
        """Create a producer's backend. See `ClusterClients._make_producer`. Only a directory defers fencing."""

    def consumer(self, config: ConsumerConfig, on_close: Callable[[Consumer], None]) -> Consumer:
        """Create a consumer."""


class Admin(Protocol):
    """The operations on a cluster as a whole."""

    def summary(self) -> str:
        """Return the summary for the cluster's `repr`, such as the number of topics."""

    def path(self) -> Path:
        """Return the cluster's directory."""

    def streams_path(self) -> str:
        """Return the default directory for state stores."""

    def cluster_id(self) -> str: ...

    def groups(self) -> list[str]:
        """Return the sorted names of all groups that have members or committed offsets."""

    def share_groups(self) -> ShareGroups: ...

    def clean(self) -> CleanerReport: ...

    def compact(self, topic: str) -> CleanerReport:
        """Compact a topic up to its end."""

    def holds(self, topics: list[str]) -> dict[str, list[Hold]]:
        """Return the readers for which compaction waits, for each topic that the cleaner treats as a table."""

    def backup(self, path: Path) -> None: ...

    # -- topics ----------------------------------------------------------------------------------------------

    def images(self, names: Iterable[str]) -> dict[str, TopicImage]:
        """Return the metadata of several topics from one lookup, omitting those that do not exist."""

    def wait_for_topic(self, name: str) -> None:
        """Wait until a topic that another client may have just created is usable."""

    def different_options(self, topic: str, overrides: Mapping[str, str]) -> list[tuple[str, object, object]]:
        """Return (option, requested, effective) for each override that the topic does not match."""

    # -- brokers ---------------------------------------------------------------------------------------------

    def brokers(self) -> Brokers: ...

    def ensure_coordinator_topic(self, topic: str) -> None:
        """Create the internal topic of groups or transactions if it is missing, as far as this client can."""

    def derived_replicas_max(self) -> int | None:
        """Return the most replicas that a derived topic may get now, or None if the brokers decide that."""

    def end_delays(self) -> None:
        """Remove the injected delays of brokers that run in this process, because the cluster is about to close."""

    def add_broker(self) -> BrokerHandle: ...

    def network(self) -> Network: ...

    def reassign(self, topic: str, assignment: Mapping[int, Iterable[int] | None]) -> None: ...

    def elect_leaders(self, topic: str | None, partitions: Iterable[int] | None, election: str) -> None: ...

    def config(self) -> dict[str, str]: ...

    def alter_config(self, config: Mapping[str, Any], broker: int | None) -> None: ...

    # -- Kafka clients ---------------------------------------------------------------------------------------

    def listen(self, host: str, port: int, options: dict[str, Any]) -> Listener: ...

    def scram_credentials(self) -> Mapping[tuple[str, str], Any]:
        """Return the stored credentials by user and mechanism."""

    def client_quotas(self) -> Quotas: ...

    def alter_client_quotas(
        self, quotas: Mapping[str, float | None], user: str | None, client_id: str | None
    ) -> None: ...


class BrokerControl(Protocol):
    """Inspects the brokers that run in this process, and injects faults into them."""

    def check_usable(self) -> None:
        """Raise ClosedError if the cluster is closed, or StoreForkedError in a forked child."""

    def state(self, broker_id: int) -> str: ...

    def controller_id(self) -> int: ...

    def rack(self, broker_id: int) -> str | None: ...

    def set_rack(self, broker_id: int, rack: str | None) -> None: ...

    def start(self, broker_id: int) -> None: ...

    def stop(self, broker_id: int) -> None: ...

    def crash(self, broker_id: int, lose_unsynced: bool) -> None: ...

    def pause(self, broker_id: int) -> None: ...

    def resume(self, broker_id: int) -> None: ...

    def fill_disk(self, broker_id: int, full: bool) -> None: ...

    def slow_disk(self, broker_id: int, ms: int) -> None: ...
