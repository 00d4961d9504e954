"""The compacted topic in which applications, queries, connectors and handlers describe what they read and write.

The descriptions serve `Cluster.flow`, the warnings of `resend`, and the cleaner (`core.table_holds`).
A component runs even if it cannot write its description, for
example because its user may not create the topic. `descriptions`, `offset_history`, `sink_positions` and
`missed_tombstones` keep their records in the same topic.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import msgspec

from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.client.services.cluster_clients import internal_producer
from streamlog.client.services.derived_topics import COMPACTED, DerivedTopics
from streamlog.client.services.flow_values import check_current, current_values
from streamlog.core.cluster.cluster_image import (
    FLOW_TOPIC,
    INTERNAL_FACTOR_MAX,
    SHARE_STATE_TOPIC,
)
from streamlog.errors import ConfigError, PolicyViolationError, StreamlogError
from streamlog.errors.redacting import without_passwords
from streamlog.runtime import INFO, Logger
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.core.cluster.reassignment import FLOW_OPTIONS

TIMEOUT_MS: Final = 2_000


class FlowStep(msgspec.Struct, frozen=True):
    """One step of a streams application or persistent query.

    Attributes:
        name: The kind of step, such as `"filter"` or `"repartition"`.
        detail: Its arguments.
        parents: The indexes of the steps that it reads from, in `FlowNode.steps`.
        store: The name of its state store, if it has one.
    """

    name: str
    detail: str = ""
    parents: tuple[int, ...] = ()
    store: str | None = None


class Component(msgspec.Struct, frozen=True, kw_only=True):
    """The stored description of something that reads or writes topics. Add fields only with a default."""

    kind: str
    """One of "application", "query", "source", "sink" and "group"."""
    name: str
    detail: str = ""
    """A short description. It must not contain credentials."""
    group: str | None = None
    """The consumer group that it reads with. The description is ignored once the group has been deleted."""
    inputs: tuple[str, ...] = ()
    outputs: tuple[str, ...] = ()
    tables: tuple[str, ...] = ()
    """The outputs in which a record replaces the earlier one with its key."""
    dead_letters: str | None = None
    internal: tuple[str, ...] = ()
    steps: tuple[FlowStep, ...] = ()
    error: str = ""
    """Why an application refuses to run, or the error that it keeps retrying."""
    global_inputs: tuple[str, ...] = ()
    """The inputs that it reads only as global tables."""
    lookups: tuple[str, ...] | None = None
    """The inputs from which the tables of its lookup joins are computed. Earlier releases did not record them."""

    @property
    def key(self) -> str:
        """The record key. A newer description replaces any other that uses the same consumer group."""
        return f"{self.kind}:{self.name}" if self.group is None else f"group:{self.group}"


def publish(cluster: ClusterClients, component: Component, *, error: str | None = None) -> None:
    """Store a description unless it is already stored. A failure is only logged.

    With `error`, change only that in the stored description, if there is one.
    """
    try:
        stored = components(cluster).get(component.key)
        if error is not None:
            component = msgspec.structs.replace(stored or component, error=without_passwords(error))
        if stored == component:
            return
        write_values(cluster, {component.key.encode(): msgspec.json.encode(component)})
    except (StreamlogError, UnicodeError) as failure:
        message = "cluster.flow() may not show the topics of %s %r: %s"
        Logger("streamlog.topics").log(INFO, message, component.kind, component.name, failure)


def note_handler(cluster: ClusterClients, group_id: str) -> None:
    """Record that a group runs a handler without outputs, unless the group is already described.

    Nothing is written to a cluster that has neither descriptions nor queues.
    """
    component = Component(kind="group", name=group_id, group=group_id)
    with suppress(StreamlogError):
        topics = backend_of(cluster).topics
        if FLOW_TOPIC in topics and cluster.topic(FLOW_TOPIC)[0].leader is None:
            return  # reading it would delay the run for a minute
        if (FLOW_TOPIC in topics or SHARE_STATE_TOPIC in topics) and component.key not in components(cluster):
            publish(cluster, component)


def components(cluster: ClusterClients) -> dict[str, Component]:
    """Return the latest descriptions by key, ignoring records that are not descriptions."""
    found = {}
    for value in filter(None, latest_values(cluster).values()):
        with suppress(msgspec.DecodeError):
            component = msgspec.json.decode(value, type=Component)
            found[component.key] = component
    return found


def write_values(
    cluster: ClusterClients, values: Mapping[bytes, bytes | None], timeout_ms: int = TIMEOUT_MS
) -> None:
    """Write records to the topic, which is created if necessary."""
    if FLOW_TOPIC not in backend_of(cluster).topics:
        _create_topic(cluster)
    check_current()
    with internal_producer(
        cluster, max_block_ms=timeout_ms, request_timeout_ms=timeout_ms, delivery_timeout_ms=2 * timeout_ms
    ) as producer:
        for sent in [producer.send(FLOW_TOPIC, value, key=key) for key, value in values.items()]:
            sent.result()


def _create_topic(cluster: ClusterClients) -> None:
    # Brokers that are down get replicas too. A remote cluster does not list them.
    replicas = None if is_remote(cluster) else min(INTERNAL_FACTOR_MAX, len(cluster.brokers))
    try:
        DerivedTopics(cluster).create(FLOW_TOPIC, 1, COMPACTED | FLOW_OPTIONS, replicas)
    except PolicyViolationError, ConfigError:  # a hosted Kafka service may prescribe these options
        DerivedTopics(cluster).create(FLOW_TOPIC, 1, COMPACTED, replicas)


def end_offset(cluster: ClusterClients) -> int:
    """Return a number that changes with each write to the topic, which must exist."""
    return cluster.topic(FLOW_TOPIC)[0].high_watermark


def latest_values(cluster: ClusterClients) -> dict[bytes | None, bytes | None]:
    """Return the latest value of each key in the topic, in the order in which the keys were added."""
    if FLOW_TOPIC not in backend_of(cluster).topics:
        return {}
    return current_values(cluster)
