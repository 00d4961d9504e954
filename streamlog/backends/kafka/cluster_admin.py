"""The `Admin` of an Apache Kafka cluster.

Operations that only an embedded cluster supports raise an error that names an alternative.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NoReturn

from confluent_kafka import ElectionType

from streamlog.backends.kafka.connection import SETTLE_MS_MAX, Connection, kafka_partitions
from streamlog.backends.kafka.failures import translated
from streamlog.backends.kafka.propagation import accepts_connections
from streamlog.backends.kafka.topic import different_options, images_of
from streamlog.client.cluster.brokers import BrokerHandle, Brokers
from streamlog.config import ProducerConfig
from streamlog.config.durations import in_unit_of
from streamlog.config.options import kafka_text
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.errors import (
    BrokerIdNotRegisteredError,
    BrokerNotAvailableError,
    ConfigError,
    ElectionNotNeededError,
    InvalidRequestError,
    UnsupportedOperationError,
)
from streamlog.errors.wording import invalid_argument, plural
lazy from streamlog.backends.kafka.forking import CurrentConnection
lazy from streamlog.backends.kafka.share_groups import KafkaShareGroups
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.queues.backend import ShareGroups
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.core.table_holds import Hold

ANY_TOPIC: Final = "__consumer_offsets"


class KafkaBroker(BrokerHandle):
    """A broker of an Apache Kafka cluster.

    Fault injection is not supported and raises `UnsupportedOperationError`.

    Attributes:
        host: The host name that the broker advertises.
        port: The port that the broker advertises.
        rack: The broker's rack, or `None`.
        is_controller: Whether the cluster reported this broker as its controller.
    """

    __slots__ = ("host", "is_controller", "port", "rack")

    def __init__(self, node: Any, is_controller: bool) -> None:
        super().__init__(node.id)
        self.host = node.host
        self.port = node.port
        self.is_controller = is_controller  # type: ignore[misc]
        self.rack = node.rack

    def __repr__(self) -> str:
        return f"<Broker {self.id} {self.host}:{self.port}{' controller' if self.is_controller else ''}>"

    @property
    def state(self) -> str:
        """The broker's state, which is always `"running"` because only registered brokers are listed."""
        return "running"

    def _owner(self) -> NoReturn:
        raise UnsupportedOperationError(
            f"fault injection is not supported on Kafka broker {self.id} at {self.host}:{self.port}, which is a separate "
            "process; use streamlog.open(':memory:', brokers=3) to test failures"
        )


class KafkaBrokers(Brokers):
    """A list of brokers that is indexed by broker ID, so that `brokers[partition.leader]` works."""

    def __getitem__(self, key: Any) -> Any:
        if not isinstance(key, int):
            return super().__getitem__(key)
        for broker in self:
            if broker.id == key:
                return broker
        broker_ids = ", ".join(str(broker.id) for broker in self)
        raise BrokerIdNotRegisteredError(
            f"broker {key} does not exist; valid broker IDs: {broker_ids}", broker_id=key
        )


class KafkaAdmin:
    """Administers a Kafka cluster through a `Connection`."""

    def __init__(self, current: CurrentConnection, cluster: Cluster) -> None:
        self._current = current
        self._cluster = cluster
        self._share_groups: ShareGroups | None = None

    @property
    def _connection(self) -> Connection:
        return self._current.get()

    def summary(self) -> str:
        return plural(sum(not topic.is_hidden for topic in self._connection.topics.values()), "topic")

    def streams_path(self) -> str:
        raise ConfigError(
            "a Kafka cluster cannot hold state stores; pass a local directory: state_store(name, directory=...)",
            option="directory",
            value=None,
            allowed="a directory of this machine",
        )

    def groups(self) -> list[str]:
        return self._connection.coordinator.names()

    def share_groups(self) -> ShareGroups:
        self._share_groups = self._share_groups or KafkaShareGroups(self._cluster, self._current)
        return self._share_groups

    # -- topics ----------------------------------------------------------------------------------------------

    def images(self, names: Iterable[str]) -> dict[str, TopicImage]:
        self._connection.check_usable()
        return images_of(self._connection, names)

    def wait_for_topic(self, name: str) -> None:
        # If the topic was deleted in the meantime, the next lookup reports that.
        self._connection.wait_for_topic(name, min(SETTLE_MS_MAX, self._connection.request_ms))

    def different_options(self, topic: str, overrides: Mapping[str, str]) -> list[tuple[str, object, object]]:
        return different_options(self._connection, topic, overrides)

    # -- brokers ---------------------------------------------------------------------------------------------

    def brokers(self) -> Brokers:
        """Return the registered brokers, indexed by broker ID.

        For example, `cluster.brokers[partition.leader]` is the leader of a partition.
        """
        self._connection.check_usable()
        found = self._connection.describe_cluster()
        controller = None if found.controller is None else found.controller.id
        nodes = sorted(found.nodes, key=lambda node: int(node.id))
        return KafkaBrokers(self, (KafkaBroker(node, node.id == controller) for node in nodes))

    def ensure_coordinator_topic(self, topic: str) -> None:
        # librdkafka looks a transaction's coordinator up only to start a producer, which would fence the user's.
        if topic == CONSUMER_OFFSETS_TOPIC:
            self._connection.coordinator.group("streamlog-coordinator-lookup")
            self.wait_for_topic(topic)

    def cluster_id(self) -> str:
        """Return the cluster ID that the brokers report."""
        return self._connection.cluster_id

    def config(self) -> dict[str, str]:
        """Return the configuration of the first reachable broker, keyed by Kafka's option names.

        Sensitive options are omitted, because brokers do not report their values.
        """
        found = self._connection.configs("BROKER", str(next(self._running_brokers())))
        return {name: entry.value for name, entry in sorted(found.items()) if entry.value is not None}

    def alter_config(self, config: Mapping[str, Any], broker: int | None) -> None:
        """Change the configuration of running brokers, like `kafka-configs.sh --alter` (KIP-226).

        Args:
            config: The options to change. A value of `None` resets an option.
            broker: The ID of the broker to change. By default, each reachable broker is changed separately,
                because librdkafka cannot set Kafka's cluster-wide default.

        Raises:
            ConfigError: An option is unknown, is out of range or cannot be changed without a restart.
            BrokerNotAvailableError: No broker accepts connections.
        """
        if not isinstance(config, Mapping):
            raise ProducerConfig.not_a_mapping_error(config)
        changes = {
            str(name).replace("_", "."): None if value is None else kafka_text(in_unit_of(str(name), value))
            for name, value in config.items()
        }
        for number in self._running_brokers() if broker is None else [broker]:
            try:
                self._connection.alter_configs("BROKER", str(number), changes)
            except InvalidRequestError as error:  # brokers report an unparsable value this way
                raise ConfigError(str(error), value=dict(config)) from error

    def _running_brokers(self) -> Iterator[int]:
        """Yield the broker ids in order, without the dead brokers that the cluster still lists."""
        has_yielded = False
        for broker in self.brokers():
            if accepts_connections(broker):
                has_yielded = True
                yield broker.id
        if not has_yielded:
            raise BrokerNotAvailableError(
                f"no broker at {self._connection.directory.location} is accepting connections"
            )

    def elect_leaders(self, topic: str | None, partitions: Iterable[int] | None, election: str) -> None:
        """Trigger a leader election (KIP-460)."""
        kinds = {"preferred": ElectionType.PREFERRED, "unclean": ElectionType.UNCLEAN}
        if election not in kinds:
            raise invalid_argument("election", election, "'preferred' or 'unclean'")
        wanted = None
        if topic is not None:
            count = len(self._connection.topic(topic).partitions)
            wanted = kafka_partitions(
                (topic, number) for number in (range(count) if partitions is None else partitions)
            )
        context = f"the {election} leader election failed"
        results = self._connection.changes.change(
            topic or ANY_TOPIC, lambda client: client.elect_leaders(kinds[election], wanted), context
        )
        if partitions is None:  # ignore those that need no election, unless none does
            code = ElectionNotNeededError.code
            results = {
                tp: error for tp, error in results.items() if error is None or error.code() != code
            } or results
        for partition, error in results.items():
            if error is not None:
                raise translated(
                    error, f"{context} for {partition.topic}-{partition.partition}", topic=partition.topic
                )

    # -- unsupported operations ------------------------------------------------------------------------------

    def path(self) -> NoReturn:
        self._unsupported("has no local directory", "its logs are in the brokers' log.dirs")

    def derived_replicas_max(self) -> None:
        return None

    def end_delays(self) -> None:
        """Do nothing, because Kafka has no injected delays."""

    def network(self) -> NoReturn:
        self._unsupported("does not support fault injection", "use streamlog.open(':memory:', brokers=3)")

    def listen(self, *_: object) -> NoReturn:
        self._unsupported(
            "already accepts Kafka clients", f"set their bootstrap.servers to {self._connection.servers}"
        )

    def scram_credentials(self) -> Mapping[tuple[str, str], Any]:
        return {}  # Kafka does not reveal them

    def client_quotas(self) -> NoReturn:
        self._unsupported("cannot report quotas through librdkafka", "use kafka-configs.sh --describe")

    def alter_client_quotas(self, *_: object) -> NoReturn:
        self._unsupported("cannot change quotas through librdkafka", "use kafka-configs.sh --alter")

    def add_broker(self) -> NoReturn:
        self._unsupported(
            "cannot add a broker by itself",
            "start a broker process with the cluster's controller.quorum.voters",
        )

    def reassign(self, *_: object) -> NoReturn:
        self._unsupported("cannot reassign partitions through librdkafka", "use kafka-reassign-partitions.sh")

    def clean(self) -> NoReturn:
        self._unsupported(
            "cleans its logs on its own schedule",
            "see log.retention.check.interval.ms and log.cleaner.backoff.ms",
        )

    def compact(self, *_: object) -> NoReturn:
        self.clean()

    def holds(self, topics: list[str]) -> dict[str, list[Hold]]:
        return {}  # Kafka's cleaner waits for no reader

    def backup(self, *_: object) -> NoReturn:
        self._unsupported(
            "cannot be backed up as files", "replicate it, or copy its topics with streamlog.mirror"
        )

    def _unsupported(self, problem: str, advice: str) -> NoReturn:
        raise UnsupportedOperationError(
            f"the Kafka cluster at {self._connection.servers} {problem}; {advice}"
        )
