"""Keep Kafka's default retention from deleting the records of a declared topic."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.config.cluster_config import FROM_KAFKA_CLIENT, KAFKA_RETENTION_MS
from streamlog.errors import ConfigError, ReadOnlyError
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.services.derived_topics import readable_config

RETENTION: Final = "retention.ms"


def keep_records(cluster: ClusterClients, topic: str) -> Callable[[], None] | None:
    """Remove the default retention of an existing topic that is declared without one.

    On Kafka, the topic may belong to another application, so it is not altered. If it expires only because of the
    brokers' default, return a function to call before each write, which raises until the topic has been altered.
    """
    backend = backend_of(cluster)
    if not is_remote(cluster):
        if FROM_KAFKA_CLIENT in backend.topic(topic).config:
            with suppress(ReadOnlyError):
                backend.alter_topic(topic, {FROM_KAFKA_CLIENT: None})
        return None
    inherited = _inherited_retention(cluster, topic)

    def check_write() -> None:
        nonlocal inherited
        if inherited := inherited and _inherited_retention(cluster, topic):
            raise ConfigError(
                f"topic {topic!r} was declared without a retention, but Kafka would delete its records after the "
                f"brokers' default of {inherited} ms; keep them with topic.alter_config(retention_ms=-1), or pass "
                f"retention_ms={inherited} to declare_topic",
                option="retention_ms",
                topic=topic,
                is_mistake=True,
            )

    return check_write if inherited else None


def default_retention_ms(cluster: ClusterClients, topic: str) -> int | None:
    """Return the age at which a topic deletes its records, if it does so only because it was given no retention."""
    config = readable_config(cluster, topic)
    retention_ms = int(config.get(RETENTION, -1))
    if retention_ms < 0 or "delete" not in config["cleanup.policy"]:
        return None
    return None if RETENTION in cluster.topic(topic).config_overrides else retention_ms


def _inherited_retention(cluster: ClusterClients, topic: str) -> str | None:
    """Return the retention of a Kafka topic if it is finite, and neither the topic nor `connect` has set it."""
    backend, config = backend_of(cluster), readable_config(cluster, topic)
    value = config.get(RETENTION, "-1")
    if value in ("-1", str(backend.config.log_retention_ms)) or "delete" not in config["cleanup.policy"]:
        return None
    return None if RETENTION in backend.topic_overrides(topic) else value


def adopt_week(cluster: ClusterClients, topic: str, overrides: Mapping[str, str]) -> Mapping[str, str]:
    """Set a retention of a week that a program states for a topic without one. Return the other options.

    Before storage format 5, such a topic had that retention, so a program could state it without having set it.
    """
    backend = backend_of(cluster)
    if overrides.get(RETENTION) != str(KAFKA_RETENTION_MS) or is_remote(cluster):
        return overrides
    image = backend.topic(topic)
    if RETENTION in {**image.config, **(image.original or image).config} or backend.config.has_retention:
        return overrides
    with suppress(ReadOnlyError):
        backend.alter_topic(topic, {RETENTION: overrides[RETENTION]})
    return {option: value for option, value in overrides.items() if option != RETENTION}
