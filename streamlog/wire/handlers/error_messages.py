"""Phrase the errors of admin requests as Apache Kafka does, because clients and their tests match the text.

Each function takes an error and the part of the request that caused it. An error without an equivalent in
Kafka keeps its own message. Where Kafka sends no message, the result is None or empty, and clients show their
default text for the error code.

Source: the responses of Apache Kafka 4.4. `tests/integration/kafka/test_same_error_messages.py` compares them
with streamlog's, including the one difference: Kafka's message for too many replicas also mentions cordoned
log directories.
"""

from collections.abc import Mapping
from typing import Any, Final

from streamlog.config import TopicConfig
from streamlog.config.option_rules import Choice, Flag, Integer, Real, Rule, Words
from streamlog.config.options import is_known_option
from streamlog.errors import (
    ConfigError,
    ElectionNotNeededError,
    InvalidPartitionsError,
    InvalidReplicaAssignmentError,
    InvalidReplicationFactorError,
    InvalidRequestError,
    InvalidTopicError,
    NoReassignmentInProgressError,
    StreamlogError,
    TopicAlreadyExistsError,
    UnknownTopicOrPartitionError,
)
from streamlog.wire.protocol.codec import Message
lazy from streamlog.cluster.cluster import BrokerCluster

DUPLICATE_TOPIC: Final = "Duplicate topic name."
_NAME_LENGTH_MAX: Final = 249
_INT32_MAX: Final = 2**31 - 1
_CHOICES: Final = {
    "cleanup.policy": "compact, delete",
    "compression.type": "uncompressed, zstd, lz4, snappy, gzip, producer",
}
"""Kafka lists the values of these options in a different order than `TopicConfig`."""


def for_create_topic(error: StreamlogError, topic: Message, cluster: BrokerCluster) -> str:
    """Return the message for a topic of a CreateTopics request."""
    factor, partitions = topic["replication_factor"], topic["num_partitions"]
    if isinstance(error, TopicAlreadyExistsError):
        return f"Topic '{topic['name']}' already exists."
    if isinstance(error, InvalidPartitionsError) and partitions < 1:
        return "Number of partitions was set to an invalid non-positive value."
    if isinstance(error, InvalidReplicationFactorError) and "live_brokers" in error.facts:
        return _replication_factor(error.facts)
    if isinstance(error, InvalidRequestError) and topic["assignments"] and str(error) != DUPLICATE_TOPIC:
        if factor != -1:
            return "A manual partition assignment was specified, but replication factor was not set to -1."
        if partitions != -1:
            return "A manual partition assignment was specified, but numPartitions was not set to -1."
    if isinstance(error, ConfigError):
        return _topic_config(error)
    return _assignment(error, cluster) or for_topic(error)


def for_create_partitions(error: StreamlogError, topic: Message, cluster: BrokerCluster) -> str | None:
    """Return the message for a topic of a CreatePartitions request."""
    if isinstance(error, UnknownTopicOrPartitionError):
        return None
    current = error.facts.get("current")
    if isinstance(error, InvalidPartitionsError) and current is not None:
        if current == topic["count"]:
            return f"Topic already has {current} partition(s)."
        return (
            f"The topic {topic['name']} currently has {current} partition(s); "
            f"{topic['count']} would not be an increase."
        )
    return _assignment(error, cluster) or str(error)


def for_describe_configs(error: StreamlogError) -> str:
    """Return the message for a resource of a DescribeConfigs request."""
    return "" if isinstance(error, UnknownTopicOrPartitionError) else for_topic(error)


def for_alter_topic_configs(error: StreamlogError, topic: str) -> str:
    """Return the message for a topic of an AlterConfigs or IncrementalAlterConfigs request."""
    if isinstance(error, UnknownTopicOrPartitionError):
        return f"The topic '{topic}' does not exist."
    return _topic_config(error) if isinstance(error, ConfigError) else str(error)


def for_election(error: StreamlogError, topic: str, partition: int, cluster: BrokerCluster) -> str:
    """Return the message for a partition of an ElectLeaders request."""
    if isinstance(error, ElectionNotNeededError):
        return "Leader election not needed for topic partition."
    if isinstance(error, UnknownTopicOrPartitionError):
        return (
            f"No such partition as {topic}-{partition}"
            if topic in cluster.topics
            else f"No such topic as {topic}"
        )
    return str(error)


def for_reassignment(error: StreamlogError, topic: str, partition: int, cluster: BrokerCluster) -> str | None:
    """Return the message for a partition of an AlterPartitionReassignments request."""
    if isinstance(error, NoReassignmentInProgressError):
        return None
    if isinstance(error, UnknownTopicOrPartitionError):
        if topic in cluster.topics:
            return f"Unable to find partition {topic}:{partition}."
        return f"Unable to find a topic named {topic}."
    return _assignment(error, cluster) or str(error)


def for_topic(error: StreamlogError) -> str:
    """Return the message for an unknown topic or an invalid topic name."""
    if isinstance(error, UnknownTopicOrPartitionError):
        return "This server does not host this topic-partition."
    name = error.facts.get("topic")
    if not isinstance(error, InvalidTopicError) or not isinstance(name, str):
        return str(error)
    if "other" in error.facts:
        return f"Topic '{name}' collides with existing topic: {error.facts['other']}"
    if not name:
        reason = "the empty string is not allowed"
    elif name in (".", ".."):
        reason = f"'{name}' is not allowed"
    elif len(name) > _NAME_LENGTH_MAX:
        reason = f"the length of '{_short(name)}' is longer than the max allowed length {_NAME_LENGTH_MAX}"
    elif not all(character.isascii() and (character.isalnum() or character in "._-") for character in name):
        reason = f"'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
    else:
        return str(error)
    return f"Topic name is invalid: {reason}"


def _short(value: object) -> str:
    """Truncate a value from the request, so that a message that quotes it fits into a protocol string."""
    return str(value)[:1_000]


def _replication_factor(facts: Mapping[str, Any]) -> str:
    factor = facts["replication_factor"]
    if factor < 1:
        return "Replication factor must be larger than 0, or -1 to use the default value."
    return (
        f"Unable to replicate the partition {factor} time(s): The target replication factor of {factor} "
        f"cannot be reached because only {facts['brokers']} broker(s) are registered."
    )


def _assignment(error: StreamlogError, cluster: BrokerCluster) -> str | None:
    replicas = error.facts.get("replicas")
    if not isinstance(error, InvalidReplicaAssignmentError) or not isinstance(replicas, list):
        return None
    if not replicas:
        return "The manual partition assignment includes an empty replica list."
    for broker in sorted(replicas):
        if broker not in cluster.metadata.image.brokers:
            return (
                f"The manual partition assignment includes broker {broker}, but no such broker is registered."
            )
        if replicas.count(broker) > 1:
            return f"The manual partition assignment includes the broker {broker} more than once."
    return None


def _topic_config(error: ConfigError) -> str:
    """Return Kafka's message for a topic option, followed by a suggestion if there is one."""
    name, value = error.facts.get("option"), error.facts.get("value")
    if name is None:
        return str(error)
    suggestion = error.facts.get("suggestion")
    hint = (
        f" ({suggestion})"
        if " " in str(suggestion)
        else f" (did you mean {suggestion!r}?)"
        if suggestion
        else ""
    )
    option = next((option for option in TopicConfig.options() if name in (option.name, option.dotted)), None)
    if option is None and not is_known_option(TopicConfig, str(name)):
        return f"Unknown topic config name: {_short(name)}{hint}"
    dotted = name if option is None else option.dotted
    if value is None:
        return f"Null value not supported for topic configs: {_short(dotted)}"
    reason = None if option is None else _invalid_value(option.dotted, option.rule, str(value))
    return f"Invalid value {_short(value)} for configuration {_short(dotted)}: {reason + hint if reason else error}"


def _invalid_value(option: str, rule: Rule, value: str) -> str | None:
    """Return Kafka's reason for rejecting a value, or None if the value by itself is valid for the option."""
    if isinstance(rule, (Integer, Real)):
        is_real = isinstance(rule, Real)
        wrong_type = (
            f"Not a number of type {'DOUBLE' if is_real else 'INT' if rule.maximum <= _INT32_MAX else 'LONG'}"
        )
        try:
            number = float(value) if is_real else int(value)
        except ValueError:
            return wrong_type
        if number > rule.maximum:
            return f"Value must be no more than {rule.maximum}" if is_real else wrong_type
        return f"Value must be at least {rule.minimum}" if number < rule.minimum else None
    if isinstance(rule, Flag):
        return None if value.lower() in ("true", "false") else "Expected value to be either true or false"
    choice = rule.choice if isinstance(rule, Words) else rule
    if isinstance(choice, Choice) and any(word.strip() not in choice.words for word in value.split(",")):
        return f"String must be one of: {_CHOICES.get(option, ', '.join(choice.words))}"
    return None
