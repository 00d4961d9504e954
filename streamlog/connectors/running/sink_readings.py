"""The description by which a sink reads each of its topics.

A description changes the keys that a sink writes, as from eight bytes to `42`. A sink that adopted one later would
store each key twice. So it chooses before its first record, and keeps that choice through resets. The topic of
`flow_registry` has the choice, unless it was to use no description:

    reading:CONNECTOR:TOPIC    the `Reading` as JSON

The parts that were known then follow the topic's later descriptions, such as a class's new fields.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final

import msgspec

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import TIMEOUT_MS, description_of
from streamlog.client.services.flow_registry import end_offset, latest_values, write_values
from streamlog.client.services.sql_exports import sql_export
from streamlog.connectors.running.key_forms import forms_key
from streamlog.errors import AuthorizationError
from streamlog.values.descriptions import Description
lazy from streamlog.client.cluster.cluster import Cluster

_UNDECLARED_MAX: Final = 1_000
"""The number of undeclared fields after which no more are stored, for records whose fields vary freely."""


class Reading(Description, frozen=True, omit_defaults=True):
    """A description as a sink has chosen it."""

    has_group_columns: bool = False
    """Whether the rows of a view get its grouping columns. The targets that 0.5.0 has begun lack them."""
    undeclared: frozenset[str] = frozenset()
    """The fields that the sink has received while the class lacked them. Their columns were added without a default."""


class SinkReadings:
    """The choices of one sink connector."""

    def __init__(self, cluster: Cluster, connector: str, has_started: Callable[[str], bool]) -> None:
        """Create the readings. `has_started` returns whether the sink has a position in a topic."""
        self._cluster, self._connector, self._has_started = cluster, connector, has_started
        self._chosen: dict[str, Reading | None] = {}
        self._flow_end = -1

    def start(self, topics: Iterable[str]) -> None:
        """Choose for the described topics. A source may still describe the others before their first record."""
        self._chosen = {topic: chosen for topic in topics if (chosen := self._choose(topic))}

    def current(self, topics: Iterable[str]) -> Mapping[str, Description]:
        """Return the descriptions for a batch that has just been polled from these topics."""
        self._chosen |= {topic: self._choose(topic) for topic in topics if topic not in self._chosen}
        described = {topic: chosen for topic, chosen in self._chosen.items() if chosen}
        if described and (end := end_offset(self._cluster)) != self._flow_end:
            described = {topic: self._updated(topic, chosen) for topic, chosen in described.items()}
            self._chosen |= described
            self._flow_end = end
        return described

    def has_group_columns(self, topic: str) -> bool:
        """Return whether a view's rows get its grouping columns, after `current` was called for its topic."""
        return (chosen := self._chosen.get(topic)) is not None and chosen.has_group_columns

    def note_undeclared(self, topic: str, names: set[str]) -> None:
        """Store that the sink is about to write fields which a topic's class lacks."""
        if (
            (chosen := self._chosen[topic])
            and len(chosen.undeclared) < _UNDECLARED_MAX
            and names - chosen.undeclared
        ):
            self._set_undeclared(topic, chosen, chosen.undeclared | names)

    def check_declared(self, check: Callable[[Description, str, str], None]) -> None:
        """Call `check` with the description, topic and name of each undeclared field that its class has gained."""
        for topic, chosen in self._chosen.items():
            if chosen and (names := chosen.undeclared & {field.name for field in chosen.columns}):
                for name in sorted(names):
                    check(chosen, topic, name)
                self._set_undeclared(topic, chosen, chosen.undeclared - names)

    def _set_undeclared(self, topic: str, chosen: Reading, names: frozenset[str]) -> None:
        key = _key(self._connector, topic)
        if stored := _stored(self._cluster).get(key):
            reading = msgspec.structs.replace(msgspec.json.decode(stored, type=Reading), undeclared=names)
            with suppress(AuthorizationError):  # missing rights must not stop the copy
                write_values(self._cluster, {key: msgspec.json.encode(reading)}, TIMEOUT_MS)
        self._chosen[topic] = msgspec.structs.replace(chosen, undeclared=names)

    def _choose(self, topic: str) -> Reading | None:
        self._flow_end = -1
        has_started = self._has_started(topic)  # first, as another worker stores its choice before a position
        key = _key(self._connector, topic)
        if stored := _stored(self._cluster).get(key):
            return msgspec.json.decode(stored, type=Reading)
        if has_started:
            return None
        found = description_of(self._cluster, topic)
        # A view has no description if its topic is older than its query, or than descriptions.
        if found is None and not ((sql := sql_export(self._cluster, [topic])) and sql.view_keys(topic)):
            return None
        description = Reading(**msgspec.structs.asdict(found or Description()), has_group_columns=True)
        try:
            write_values(self._cluster, {key: msgspec.json.encode(description)}, TIMEOUT_MS)
        except AuthorizationError as error:
            message = (
                f"connector {self._connector!r} cannot store its description, so it infers the types: {error}"
            )
            pitfalls.warn("description-unavailable", f"topic {topic!r}", message, count=0)
            return None
        return description

    def _updated(self, topic: str, chosen: Reading) -> Reading:
        latest = description_of(self._cluster, topic) or Description()
        # Keys keep their form even if the topic's writers no longer agree on it.
        key = chosen.key and (latest.key or chosen.key)
        return msgspec.structs.replace(chosen, key=key, value=chosen.value and latest.value)


def copy_readings(source: Cluster, target: Cluster, connector: str, topics: Mapping[str, str]) -> None:
    """Give a sink its choices on a mirror's target. `topics` has the name of each topic's copy."""
    stored, present = _stored(source), _stored(target)
    copies = {
        key(connector, copy): stored.get(key(connector, topic))
        for topic, copy in topics.items()
        for key in (_key, forms_key)
    }
    if missing := {key: value for key, value in copies.items() if value and key not in present}:
        write_values(target, missing, TIMEOUT_MS)


def _stored(cluster: Cluster) -> dict[bytes | None, bytes | None]:
    with suppress(AuthorizationError):
        return latest_values(cluster)
    return {}


def _key(connector: str, topic: str) -> bytes:
    return f"reading:{connector}:{topic}".encode()
