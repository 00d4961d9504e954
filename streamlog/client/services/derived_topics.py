"""Create the topics that streams, SQL and connectors need, with settings that follow their input topics.

Broker defaults are often unsuitable for such topics: one replica, timestamps assigned by the broker, or a
size limit below that of the inputs.

    replication factor     the highest among the inputs; without inputs, 3 or the number of brokers if that is
                           lower. Never below the brokers' default or their `min.insync.replicas`. Never above the
                           number of streamlog's brokers that are up.
    min.insync.replicas    the highest among the inputs, and never above the replication factor
    max.message.bytes      the highest among the inputs, the brokers' default and Kafka's default

Reading the options of an input or a broker needs the DescribeConfigs permission. Options that may not be read
are left out of these rules.
"""

from functools import cached_property
from typing import Final
lazy from collections.abc import Iterable, Mapping

from streamlog import pitfalls
from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.client.services.cluster_clients import admin_of
from streamlog.errors import (
    AuthorizationError,
    ConfigError,
    InvalidReplicationFactorError,
    PolicyViolationError,
    TopicAlreadyExistsError,
    TopicAuthorizationError,
)
from streamlog.runtime import INFO, WARNING, Logger
lazy from streamlog.client.services.cluster_clients import ClusterClients

LOGGER: Final = "streamlog.topics"
REPLICAS_WITHOUT_INPUTS: Final = 3
MESSAGE_BYTES_DEFAULT: Final = 1_048_588
MESSAGE_BYTES: Final = "max.message.bytes"
MIN_ISR: Final = "min.insync.replicas"
UNLIMITED_MS: Final = str(2**63 - 1)
TIMESTAMP_LIMITS: Final = ("message.timestamp.before.max.ms", "message.timestamp.after.max.ms")
_OLD_TIMESTAMP_LIMIT: Final = "message.timestamp.difference.max.ms"
"""The option that the other two replace. Kafka 3.6 added them, and Kafka 4.0 removed this one."""

EVENT_TIME: Final[dict[str, str]] = {
    "message.timestamp.type": "CreateTime",
    **dict.fromkeys(TIMESTAMP_LIMITS, UNLIMITED_MS),
}
"""The options of a topic that must store every record with the timestamp that its producer set."""
COMPACTED: Final[dict[str, str]] = {"cleanup.policy": "compact"}


def readable_config(cluster: ClusterClients, topic: str) -> dict[str, str]:
    """Return a topic's effective options, or an empty dict if the user may not read them."""
    try:
        return cluster.topic(topic).config
    except TopicAuthorizationError:
        return {}


def is_compacted(cluster: ClusterClients, topic: str) -> bool:
    """Return whether a topic is compacted, or False if the user may not read its options."""
    return "compact" in readable_config(cluster, topic).get("cleanup.policy", "")


def readable_broker_config(cluster: ClusterClients) -> dict[str, str]:
    """Return the options of the brokers, or an empty dict if the user may not read them."""
    try:
        return cluster.config
    except AuthorizationError:
        return {}


def missing_brokers(cluster: ClusterClients, topic: str, prefix: str) -> str:
    """Return why Kafka cannot create the topic of one of its coordinators, or an empty string if it can.

    `prefix` is that of the brokers' options for the topic.
    """
    if not is_remote(cluster) or topic in backend_of(cluster).topics:
        return ""
    config, brokers = readable_broker_config(cluster), len(cluster.brokers)
    factor = int(config.get(f"{prefix}.replication.factor", 1))
    if factor <= brokers or _is_listener(config):  # the listener reports a factor, but ignores it
        return ""
    return (
        f"{topic} needs {factor} brokers, and the cluster has {brokers}; set {prefix}.replication.factor "
        f"and {prefix}.min.isr to at most {brokers} on the brokers"
    )


class DerivedTopics:
    """Creates and checks topics whose records are computed from the same inputs."""

    def __init__(self, cluster: ClusterClients, inputs: Iterable[str] = ()) -> None:
        self._cluster = cluster
        self._inputs = list(dict.fromkeys(inputs))

    @property
    def unreadable_inputs(self) -> list[str]:
        """The inputs whose options the user may not read."""
        return [topic for topic, config in self._input_configs.items() if not config]

    def ensure(self, name: str, partitions: int, config: Mapping[str, str]) -> None:
        """Create an internal topic if it is missing, and check its settings."""
        if name not in self._cluster.topics:
            self.create(name, partitions, config)
        self.check(name, config)

    def create(
        self, name: str, partitions: int | None, config: Mapping[str, str], replicas: int | None = None
    ) -> None:
        """Create a topic. It is not an error if another process has just created it.

        Args:
            config: Options that override the inherited ones.
            replicas: The replication factor that the user requested, if any.
        """
        try:
            if replicas is None:
                self._create_replicated(name, partitions, config)
            else:
                self._create(name, partitions, replicas, config)
        except TopicAlreadyExistsError:
            self._cluster.create_topic(name, exist_ok=True)  # waits until every broker knows the topic
        except TopicAuthorizationError as error:
            raise TopicAuthorizationError(
                f"topic {name!r} does not exist or is not visible to this user, who may not create it; ask "
                "an administrator to create it and allow Write on it, or to allow Create as well",
                topic=name,
            ) from error

    def check(self, name: str, config: Mapping[str, str], *, is_internal: bool = True) -> None:
        """Correct the unsuitable options that an internal topic has inherited from the brokers.

        Log a warning for what cannot be corrected: options that were set on the topic itself, options that
        the user may not change, and too few replicas.

        Raises:
            ConfigError: An inherited option that cannot be corrected would delete or alter an internal topic's records.
        """
        topic, log = self._cluster.topic(name), Logger(LOGGER).log
        replicas = topic.replication_factor
        if replicas < self._input_replicas:
            message = (
                f"it has a replication factor of {replicas} instead of {self._input_replicas}, so the loss of a "
                "broker can destroy its records"
            )
            pitfalls.warn("internal-topic-under-replicated", f"topic {name!r}", message, count=0)
        effective = readable_config(self._cluster, name)
        # A limit above Kafka's default was inherited from the inputs, and theirs may have been raised since.
        if int(effective.get(MESSAGE_BYTES, 0)) > MESSAGE_BYTES_DEFAULT and self.raise_size_limit(name):
            effective = readable_config(self._cluster, name)
        wrong = self._corrections(effective, config, replicas)
        if not wrong:
            return
        explicit = topic.config_overrides
        if inherited := {option: value for option, value in wrong.items() if option not in explicit}:
            try:
                topic.alter_config(inherited)
            except (AuthorizationError, PolicyViolationError, ConfigError) as error:
                if is_internal and (harmful := _harmful(effective, inherited)):
                    raise ConfigError(
                        f"topic {name!r} has inherited {_listed({option: effective[option] for option in harmful})} "
                        f"from the brokers, which deletes or alters its records, and that could not be corrected "
                        f"({error}); ask an administrator to set {_listed(harmful)} on the topic",
                        option=min(harmful),
                        topic=name,
                    ) from error
                log(INFO, "the options of topic %r could not be corrected: %s", name, error)
            else:
                log(INFO, "set %s on topic %r", _listed(inherited), name)
                wrong = {option: value for option, value in wrong.items() if option in explicit}
        if wrong:
            unsuitable = _listed({option: effective[option] for option in wrong})
            message = "topic %r has %s, which can lose, alter or reject its records. Set %s"
            log(WARNING, message, name, unsuitable, _listed(wrong))

    def raise_size_limit(self, name: str) -> bool:
        """Give an internal topic the highest size limit among the inputs. Return whether that has raised it."""
        limit = self._of_inputs(MESSAGE_BYTES)
        if limit <= int(readable_config(self._cluster, name).get(MESSAGE_BYTES, limit)):
            return False
        try:
            self._cluster.topic(name).alter_config({MESSAGE_BYTES: limit})
        except (AuthorizationError, PolicyViolationError, ConfigError) as error:
            Logger(LOGGER).log(INFO, "the size limit of topic %r could not be raised: %s", name, error)
            return False
        Logger(LOGGER).log(INFO, "set %s=%d on topic %r", MESSAGE_BYTES, limit, name)
        return True

    def for_letters(self, config: Mapping[str, str]) -> dict[str, str]:
        """Add a size limit to a dead-letter topic's options that fits any input record with its error headers."""
        return {**config, MESSAGE_BYTES: str(min(self._message_bytes + MESSAGE_BYTES_DEFAULT, 2**31 - 1))}

    def _corrections(
        self, effective: Mapping[str, str], config: Mapping[str, str], replicas: int
    ) -> dict[str, str]:
        """Return the required value of each option whose effective value is unsuitable."""
        required = dict(config)
        if TIMESTAMP_LIMITS[0] in config:
            required[_OLD_TIMESTAMP_LIMIT] = UNLIMITED_MS
        if MESSAGE_BYTES in effective:
            required[MESSAGE_BYTES] = str(
                max(self._message_bytes, int(effective[MESSAGE_BYTES]), int(config.get(MESSAGE_BYTES, 0)))
            )
        if MIN_ISR in effective:
            required[MIN_ISR] = str(min(replicas, max(self._of_inputs(MIN_ISR), int(effective[MIN_ISR]))))
        return {
            option: value
            for option, value in required.items()
            if _items(effective.get(option, value)) != _items(value)
        }

    def _create_replicated(self, name: str, partitions: int | None, config: Mapping[str, str]) -> None:
        """Create a topic with the intended number of replicas, or with as many as there are live brokers."""
        default = int(self._broker_config.get("default.replication.factor", 1))
        wanted = max(self._input_replicas, default, int(self._broker_config.get(MIN_ISR, 1)))
        if wanted == 1 and not self._broker_config:  # the unknown default may be higher
            self._create(name, partitions, None, config)
            return
        wanted = min(wanted, self._replicas_max() or wanted)
        try:
            self._create(name, partitions, wanted, config)
        except InvalidReplicationFactorError:
            live = sum(broker.state == "running" for broker in self._cluster.brokers)
            if not 0 < live < wanted:
                raise
            self._create(name, partitions, live, config)

    def _replicas_max(self) -> int | None:
        """Return the number of streamlog's brokers that are up, or None if that is not a limit.

        Brokers that are down could get replicas too. But the topic inherits its inputs' `min.insync.replicas`,
        so it might then reject every write until they are back.
        """
        if is_remote(self._cluster) and self._broker_config and _is_listener(self._broker_config):
            return len(self._cluster.brokers)
        return admin_of(self._cluster).derived_replicas_max()

    def _create(
        self, name: str, partitions: int | None, replicas: int | None, config: Mapping[str, str]
    ) -> None:
        options = dict(config)
        if self._message_bytes > int(self._broker_config.get("message.max.bytes", MESSAGE_BYTES_DEFAULT)):
            options.setdefault(MESSAGE_BYTES, str(self._message_bytes))
        default_isr = int(self._broker_config.get(MIN_ISR, 1))
        min_isr = min(replicas or 1, max(self._of_inputs(MIN_ISR), default_isr))
        if min_isr != default_isr:
            options.setdefault(MIN_ISR, str(min_isr))
        try:
            self._cluster.create_topic(name, partitions, replicas, options)
        except ConfigError as error:
            if not any(option in str(error) for option in TIMESTAMP_LIMITS):
                raise
            older = {option: value for option, value in options.items() if option not in TIMESTAMP_LIMITS}
            self._cluster.create_topic(name, partitions, replicas, older)

    @property
    def _message_bytes(self) -> int:
        return max(MESSAGE_BYTES_DEFAULT, self._of_inputs(MESSAGE_BYTES))

    def _of_inputs(self, option: str) -> int:
        """Return the highest value of an option among the inputs, or 0 if none is known."""
        return max((int(config.get(option, 0)) for config in self._input_configs.values()), default=0)

    @cached_property
    def _input_configs(self) -> dict[str, dict[str, str]]:
        return {topic: readable_config(self._cluster, topic) for topic in self._inputs}

    @cached_property
    def _input_replicas(self) -> int:
        if not self._inputs:
            return min(REPLICAS_WITHOUT_INPUTS, len(self._cluster.brokers))
        return max(self._cluster.topic(topic).replication_factor for topic in self._inputs)

    @cached_property
    def _broker_config(self) -> dict[str, str]:
        return readable_broker_config(self._cluster)


def _is_listener(broker_config: Mapping[str, str]) -> bool:
    """Return whether a remote broker's options are those of streamlog's listener, and not of Apache Kafka."""
    return "background.threads" not in broker_config


def _items(value: str) -> set[str]:
    """Split an option's value, so that "compact,delete" equals "delete, compact"."""
    return {item.strip() for item in value.split(",")}


def _harmful(effective: Mapping[str, str], required: Mapping[str, str]) -> dict[str, str]:
    """Return the required options whose effective values delete or alter records, instead of rejecting them."""
    policy = effective.get("cleanup.policy", "")
    limits = ("retention.ms", "retention.bytes")
    expires = "delete" in policy and any(effective.get(option, "-1") != "-1" for option in limits)
    compacts = "compact" in policy and "compact" not in required.get("cleanup.policy", policy)
    options = ("message.timestamp.type", *limits * expires, *("cleanup.policy",) * (expires or compacts))
    return {option: value for option, value in required.items() if option in options}


def _listed(options: Mapping[str, str]) -> str:
    return ", ".join(f"{option}={value}" for option, value in options.items())
