"""Build `TopicImage` objects for a Kafka cluster's topics, and compare topic options."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from confluent_kafka.admin import ConfigResource

from streamlog.core.cluster.cluster_image import PartitionImage, TopicImage
from streamlog.core.cluster.topic_changes import INDEX
from streamlog.errors import UnknownTopicOrPartitionError
lazy from streamlog.backends.kafka.connection import Connection

TOPIC_CONFIG_SOURCE: Final = 1
"""The ConfigSource value of an option that was set on the topic itself."""


def without_index[ValueT](options: Mapping[str, ValueT]) -> dict[str, ValueT]:
    """Omit the topic option `index`, which Kafka would reject. Lookups give the same results without it."""
    return {option: value for option, value in options.items() if option != INDEX}


def different_options(
    connection: Connection, topic: str, overrides: Mapping[str, str]
) -> list[tuple[str, object, object]]:
    """Return (option, wanted value, effective value) for each override that the topic does not match."""
    effective = connection.configs("TOPIC", topic) if overrides else {}
    pairs = [
        (name, wanted, effective[name].value if name in effective else None)
        for name, wanted in without_index(overrides).items()
    ]
    return [(name, wanted, found) for name, wanted, found in pairs if wanted != found]


def images_of(connection: Connection, names: Iterable[str]) -> dict[str, TopicImage]:
    """Describe topics and their overrides with two requests in total. Missing topics are omitted."""
    wanted = list(dict.fromkeys(names))
    if not wanted:
        return {}
    context = "the topics could not be looked up"
    described = connection.describe_topics(wanted, context)
    resources = [ConfigResource(ConfigResource.Type.TOPIC, name) for name in described]
    configs = connection.admin.ask_all(
        lambda client: client.describe_configs(resources, request_timeout=connection.request_seconds), context
    )
    images = {}
    for resource, request in configs.items():
        name = resource.name
        context = f"topic {name!r} could not be looked up"
        try:
            found = connection.result(described[name], context, topic=name)
            images[name] = image_of(found, overrides_in(connection.result(request, context, topic=name)))
        except UnknownTopicOrPartitionError:
            continue
    return images


def image_of(found: Any, overrides: dict[str, str]) -> TopicImage:
    """Convert a confluent-kafka topic description to a TopicImage."""
    partitions = tuple(
        PartitionImage(
            0,
            tuple(node.id for node in partition.replicas),
            tuple(node.id for node in partition.isr),
            -1 if partition.leader is None else partition.leader.id,
            -1,
            -1,
        )
        for partition in sorted(found.partitions, key=lambda partition: int(partition.id))
    )
    # Use streamlog's ID format, so that a topic has the same ID whether it is opened directly or reached
    # through a listener.
    halves = found.topic_id.get_most_significant_bits(), found.topic_id.get_least_significant_bits()
    topic_id = "".join(f"{half & 0xFFFF_FFFF_FFFF_FFFF:016x}" for half in halves)
    return TopicImage(found.name, topic_id, overrides, partitions)


def overrides_in(configs: Mapping[str, Any]) -> dict[str, str]:
    return {
        name: entry.value for name, entry in sorted(configs.items()) if entry.source == TOPIC_CONFIG_SOURCE
    }
