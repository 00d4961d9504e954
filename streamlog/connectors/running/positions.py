"""Source positions, stored in the compacted topic `connect-offsets`.

    key ["logs", "7", TOPIC ID]    value {"path": ...}      one record per field of a source's position
    key ["logs"]                   value "PAUSED"           the connector is paused until it is resumed
    key ["logs", "", "identity"]   value "ID"               written by a mirror; see `identity_of`

A position is a dict of JSON values. Each field is stored separately, and only when it changes, so a source
that reads ten thousand files writes one record when one file grows. A position is committed in the same
transaction as the records it covers. It is tied to the ID of the destination topic, so a topic that is
deleted and recreated is filled again from the beginning.

Invariant: a source never resumes from a stale position. Another connector's open transaction hides all later
records from `read_committed` consumers, so `wait_until_stable` waits for it if it hides any of this source's.

Modeled on Kafka Connect's OffsetStorageWriter, which stores the offset under the key [connector, partition].
"""

from collections.abc import Iterator, Mapping
from itertools import count
from typing import Any, Final

import msgspec

from streamlog.client.listings import describe_listed
from streamlog.client.services.derived_topics import COMPACTED, DerivedTopics
from streamlog.client.services.internals import internal_producer, runtime_of
from streamlog.connectors.running.connector import IS_STOPPING
from streamlog.errors import ConfigError, IllegalStateError
from streamlog.runtime import WARNING, Logger
lazy from streamlog.client.cluster.cluster import Cluster

TOPIC: Final = "connect-offsets"
_NO_TOPIC: Final = ""
"""The topic ID of stored keys that have none. The source's next transaction moves their fields to its topic."""
IDENTITY: Final = "identity"
CHECKED: Final = "streamlog.checked"
"""A hidden field of a built-in source's position, which shows that it spells keys as a declared topic does.

A source that began before 0.2.0 lacks it. It keeps the spelling of stored keys, so that no row gets a second key.
"""

POLL_MS: Final = 50
WARN_AFTER_POLLS: Final = 40

type Position = Mapping[str, Any]


class TrackedPosition(dict[str, Any]):
    """A position that records which of its fields change, so that storing it does not compare all of them.

    Attributes:
        changed: The fields that were set, modified or deleted since the position was last stored. The source
            adds to it, and `Positions.stored` clears it.
    """

    def __init__(self, fields: Position) -> None:
        super().__init__(fields)
        self.changed: set[str] = set()


def stored_positions(cluster: Cluster) -> dict[tuple[str, str], dict[str, Any]]:
    """Return all stored positions by source name and topic name, without modifying the cluster."""
    if TOPIC not in cluster.topics:
        return {}
    topics = dict(describe_listed(cluster, cluster.topics, lambda name: (cluster.topic(name).topic_id, name)))
    return {
        (name, topics[topic_id]): _decoded(fields)
        for (name, topic_id), fields in stored_fields(cluster).items()
        if fields and topic_id in topics
    }


def paused_connectors(cluster: Cluster) -> set[str]:
    """Return the names of all paused connectors, whether or not a worker is running them."""
    found: dict[str, bytes | None] = {}
    if TOPIC in cluster.topics:
        # These records are not transactional, and an open transaction must not hide them.
        found = {key[0]: value for key, value in _records(cluster, "read_uncommitted") if len(key) == 1}
    return {name for name, value in found.items() if value is not None}


def keep_paused(cluster: Cluster, name: str, is_paused: bool) -> None:
    """Store or clear a connector's paused state, so that it applies to later runs."""
    _make_topic(cluster)
    with internal_producer(cluster) as producer:
        producer.send(TOPIC, b'"PAUSED"' if is_paused else None, key=msgspec.json.encode([name])).result()


def move_position(cluster: Cluster, old: str, name: str) -> None:
    """Give the position and paused state of connector `old` to `name`, which has not run yet."""
    changes: dict[bytes, bytes | None] = {}
    if TOPIC in cluster.topics:
        wait_until_stable(cluster, old)
        for (source, topic_id), fields in stored_fields(cluster).items():
            for field, value in fields.items() if source == old else ():
                changes |= {key_of(name, field, topic_id): value, key_of(old, field, topic_id): None}
    if old in paused_connectors(cluster):
        keep_paused(cluster, name, True)
        keep_paused(cluster, old, False)
    if changes:
        with (
            internal_producer(cluster, transactional_id=f"connect-{name}") as producer,
            producer.transaction(),
        ):
            producer.send_many(TOPIC, list(changes.items()))
    group = cluster.consumer_group(f"connect-{old}")
    if offsets := group.offsets():
        cluster.consumer_group(f"connect-{name}").reset_offsets(offsets)
        group.delete()


def wait_until_stable(cluster: Cluster, name: str) -> None:
    """Block until every position that source `name` has written so far is either readable or aborted.

    Raises:
        IllegalStateError: The calling connector was asked to stop.
    """
    _make_topic(cluster)
    partitions = [partition.topic_partition for partition in cluster.topic(TOPIC)]
    with cluster.consumer(isolation_level="read_committed") as committed:
        with cluster.consumer(
            stop_at_end=True, isolation_level="read_uncommitted", auto_offset_reset="earliest"
        ) as uncommitted:
            stable = committed.end_offsets(partitions)
            if stable == uncommitted.end_offsets(partitions):
                return
            uncommitted.assign(partitions)
            for tp, offset in stable.items():
                uncommitted.seek(tp, offset)
            prefix = msgspec.json.encode([name])[:-1] + b","
            hidden = {
                record.partition: record.offset
                for record in uncommitted
                if (record.key or b"").startswith(prefix)
            }
        waiter = runtime_of(cluster).waiter()
        for polls in count():
            ends = committed.end_offsets(partitions)
            if all(end > hidden.get(tp.partition, -1) for tp, end in ends.items()):
                return
            if IS_STOPPING.get()():
                raise IllegalStateError(f"connector {name!r} was stopped before it could read its position")
            if polls == WARN_AFTER_POLLS:
                message = "connector %s is waiting for an open transaction in %s to finish or time out"
                Logger("streamlog.connectors").log(WARNING, message, name, TOPIC)
            waiter.wait(POLL_MS)


def check_positions_topic(cluster: Cluster) -> None:
    """Check the settings of the positions topic, if it exists."""
    if TOPIC in cluster.topics:
        DerivedTopics(cluster).check(TOPIC, COMPACTED)


def _make_topic(cluster: Cluster) -> None:
    if TOPIC not in cluster.topics:
        DerivedTopics(cluster).create(TOPIC, 1, COMPACTED)


def _records(
    cluster: Cluster, isolation_level: str = "read_committed"
) -> Iterator[tuple[list[str], bytes | None]]:
    """Yield streamlog's keys and values. Skip those of Kafka Connect, which uses the same topic name."""
    with cluster.consumer(
        stop_at_end=True, isolation_level=isolation_level, auto_offset_reset="earliest"
    ) as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(TOPIC)])
        for record in consumer:
            key = msgspec.json.decode(record.key or b"[]")
            if key and all(isinstance(part, str) for part in key):
                yield key, record.value


def stored_fields(cluster: Cluster) -> dict[tuple[str, str], dict[str, bytes]]:
    """Return the latest fields of all positions, by source name and topic ID."""
    found: dict[tuple[str, str], dict[str, bytes]] = {}
    for key, value in _records(cluster):
        if len(key) == 1:
            continue
        name, field, topic_id = [*key, _NO_TOPIC][:3]
        fields = found.setdefault((name, topic_id), {})
        if value is None:
            fields.pop(field, None)
        else:
            fields[field] = value
    return found


def key_of(name: str, field: str, topic_id: str) -> bytes:
    """Return the key of one field of a source's position."""
    return msgspec.json.encode([name, field, topic_id] if topic_id else [name, field])


def identity_of(cluster: Cluster, stored: Mapping[tuple[str, str], Mapping[str, bytes]], name: str) -> str:
    """Return the ID after which a source names external state, such as a replication slot. A move preserves it."""
    moved = stored.get((name, IDENTITY))
    return msgspec.json.decode(moved[""], type=str) if moved else cluster.topic(TOPIC).topic_id


def _decoded(fields: Mapping[str, bytes]) -> dict[str, Any]:
    return {field: msgspec.json.decode(value) for field, value in fields.items() if field != CHECKED}


class Positions:
    """The stored position of one source for one destination topic."""

    def __init__(self, cluster: Cluster, name: str, topic: str, is_built_in: bool = False) -> None:
        self._is_built_in = is_built_in
        self.converts_keys = False
        """Whether the position has the field `CHECKED`, or will be stored with it."""
        self._cluster = cluster
        self._name = name
        self._topic = topic
        self._topic_id = ""
        self.identity = ""
        """The result of `identity_of` at the last `read`."""
        self._fields: dict[str, bytes] = {}
        self._taken_over: dict[str, bytes] = {}
        self._pending: dict[str, bytes | None] = {}
        self._last_stored: Position | None = None

    def read(self) -> dict[str, Any] | None:
        """Return the stored position, or `None` if there is none yet."""
        _make_topic(self._cluster)
        self._topic_id = self._cluster.topic(self._topic).topic_id
        found = stored_fields(self._cluster)
        self.identity = identity_of(self._cluster, found, self._name)
        self._fields = found.get((self._name, self._topic_id), {})
        self._taken_over = found.get((self._name, _NO_TOPIC), {})
        is_new = not (self._fields or self._taken_over)
        self.converts_keys = CHECKED in self._fields or (is_new and self._is_built_in)
        return _decoded(self._fields or self._taken_over) or None

    def changes(self, position: Position | None) -> dict[bytes, bytes | None]:
        """Return the keys and values to write in order to store `position`."""
        fields: dict[str, bytes | None]
        if isinstance(position, TrackedPosition) and position is self._last_stored:
            fields = {
                field: msgspec.json.encode(position[field]) if field in position else None
                for field in sorted(position.changed)
            }
        else:
            fields = {**dict.fromkeys(self._fields), **dict(self._encoded(position))}
        if self.converts_keys and position:
            fields[CHECKED] = b"true"
        self._pending = {field: value for field, value in fields.items() if self._fields.get(field) != value}
        return {
            **{key_of(self._name, field, _NO_TOPIC): None for field in self._taken_over},
            **{key_of(self._name, field, self._topic_id): value for field, value in self._pending.items()},
        }

    def stored(self, position: Position | None) -> None:
        """Update the cached position after the result of the last `changes` call has been committed."""
        for field, value in self._pending.items():
            if value is None:
                del self._fields[field]
            else:
                self._fields[field] = value
        self._pending, self._taken_over, self._last_stored = {}, {}, position
        if isinstance(position, TrackedPosition):
            position.changed.clear()

    def _encoded(self, position: Position | None) -> Iterator[tuple[str, bytes]]:
        if position is None:
            return
        if not isinstance(position, Mapping) or not all(isinstance(field, str) for field in position):
            raise ConfigError(
                f"connector {self._name!r}: invalid position {position!r:.80}: expected a dict of JSON values, "
                'such as {"id": 7}',
                option="position",
                value=repr(position)[:80],
                allowed="a dict of JSON values",
            )
        for field, value in position.items():
            yield field, msgspec.json.encode(value)
