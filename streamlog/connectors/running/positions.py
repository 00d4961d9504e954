"""Source positions, stored in the compacted topic `connect-offsets`.

    key ["logs", "7", TOPIC ID]    value {"path": ...}      one record per field of a source's position
    key ["logs"]                   value "PAUSED"           the connector is paused until it is resumed

A position is a dict of JSON values. Each field is stored separately, and only when it changes, so a source
that reads ten thousand files writes one record when one file grows. A position is committed in the same
transaction as the records it covers. It is tied to the ID of the destination topic, so a topic that is
deleted and recreated is filled again from the beginning.

Modeled on Kafka Connect's OffsetStorageWriter, which stores the offset under the key [connector, partition].
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

import msgspec

from streamlog.client.cluster.derived_topics import COMPACTED, DerivedTopics
from streamlog.errors import ConfigError

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

TOPIC: Final = "connect-offsets"
OF_ANY_TOPIC: Final = ""
"""The topic ID assumed for legacy keys, which have none. The source's first topic adopts the position."""

Position = Mapping[str, Any]


def stored_positions(cluster: Cluster) -> dict[tuple[str, str], dict[str, Any]]:
    """Return all stored positions by source name and topic name, without modifying the cluster."""
    if TOPIC not in cluster.topics:
        return {}
    topics = {cluster.topic(name).topic_id: name for name in cluster.topics}
    return {
        (name, topics[topic_id]): _decoded(fields)
        for (name, topic_id), fields in _folded(cluster).items()
        if fields and topic_id in topics
    }


def paused_connectors(cluster: Cluster) -> set[str]:
    """Return the names of all paused connectors, whether or not a worker is running them."""
    found: dict[str, bytes | None] = {}
    if TOPIC in cluster.topics:
        found = {key[0]: value for key, value in _records(cluster) if len(key) == 1}
    return {name for name, value in found.items() if value is not None}


def keep_paused(cluster: Cluster, name: str, is_paused: bool) -> None:
    """Store or clear a connector's paused state, so that it applies to later runs."""
    _make_topic(cluster)
    with cluster.producer() as producer:
        producer.send(TOPIC, b'"PAUSED"' if is_paused else None, key=msgspec.json.encode([name])).result()


def begin_behind(cluster: Cluster, other: str, name: str) -> None:
    """Copy the position and paused state of connector `other` to `name`, which has not run yet."""
    fields = {
        msgspec.json.encode([name, field, topic_id]): value
        for (one, topic_id), found in (_folded(cluster) if TOPIC in cluster.topics else {}).items()
        if one == other
        for field, value in found.items()
    }
    if other in paused_connectors(cluster):
        keep_paused(cluster, name, True)
    if fields:
        with cluster.producer(transactional_id=f"connect-{name}") as producer, producer.transaction():
            producer.send_many(TOPIC, list(fields.items()))
    offsets = cluster.consumer_group(f"connect-{other}").offsets()
    if offsets:
        cluster.consumer_group(f"connect-{name}").reset_offsets(offsets)


def check_positions_topic(cluster: Cluster) -> None:
    """Check the settings of the positions topic, if it exists."""
    if TOPIC in cluster.topics:
        DerivedTopics(cluster).check(TOPIC, COMPACTED)


def _make_topic(cluster: Cluster) -> None:
    if TOPIC not in cluster.topics:
        DerivedTopics(cluster).create(TOPIC, 1, COMPACTED)


def _records(cluster: Cluster) -> Iterator[tuple[list[str], bytes | None]]:
    """Yield streamlog's keys and values. Skip those of Kafka Connect, which uses the same topic name."""
    with cluster.consumer(
        stop_at_end=True, isolation_level="read_committed", auto_offset_reset="earliest"
    ) as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(TOPIC)])
        for record in consumer:
            key = msgspec.json.decode(record.key or b"[]")
            if key and all(isinstance(one, str) for one in key):
                yield key, record.value


def _folded(cluster: Cluster) -> dict[tuple[str, str], dict[str, bytes]]:
    """Return the latest fields of all positions, by source name and topic ID."""
    found: dict[tuple[str, str], dict[str, bytes]] = {}
    for key, value in _records(cluster):
        if len(key) == 1:
            continue
        name, field, topic_id = [*key, OF_ANY_TOPIC][:3]
        fields = found.setdefault((name, topic_id), {})
        if value is None:
            fields.pop(field, None)
        else:
            fields[field] = value
    return found


def _decoded(fields: Mapping[str, bytes]) -> dict[str, Any]:
    return {field: msgspec.json.decode(value) for field, value in fields.items()}


class Positions:
    """The stored position of one source for one destination topic."""

    def __init__(self, cluster: Cluster, name: str, topic: str) -> None:
        self._cluster = cluster
        self._name = name
        self._topic = topic
        self._topic_id = ""
        self._fields: dict[str, bytes] = {}
        self._taken_over: dict[str, bytes] = {}

    def read(self) -> dict[str, Any] | None:
        """Return the stored position, or `None` if there is none yet."""
        _make_topic(self._cluster)
        self._topic_id = self._cluster.topic(self._topic).topic_id
        found = _folded(self._cluster)
        self._fields = found.get((self._name, self._topic_id), {})
        self._taken_over = found.get((self._name, OF_ANY_TOPIC), {})
        return _decoded(self._fields or self._taken_over) or None

    def changes(self, position: Position | None) -> dict[bytes, bytes | None]:
        """Return the keys and values to write in order to store `position`."""
        fields = dict(self._encoded(position))
        changed: dict[str, bytes | None] = {
            field: value for field, value in fields.items() if self._fields.get(field) != value
        }
        changed.update(dict.fromkeys(self._fields.keys() - fields.keys()))
        return {
            **{msgspec.json.encode([self._name, field]): None for field in self._taken_over},
            **{
                msgspec.json.encode([self._name, field, self._topic_id]): value
                for field, value in changed.items()
            },
        }

    def stored(self, position: Position | None) -> None:
        """Update the cached position after its changes have been committed."""
        self._fields = dict(self._encoded(position))
        self._taken_over = {}

    def _encoded(self, position: Position | None) -> Iterator[tuple[str, bytes]]:
        if position is None:
            return
        if not isinstance(position, Mapping) or not all(isinstance(field, str) for field in position):
            raise ConfigError(
                f"connector {self._name!r}: position {position!r:.80}; allowed: a dict of JSON values, such as "
                '{"id": 7}',
                option="position",
                value=repr(position)[:80],
                allowed="a dict of JSON values",
            )
        for field, value in position.items():
            yield field, msgspec.json.encode(value)
