"""Relate equal keys whose decimals differ in scale, which Protobuf's schemas do not fix.

A sink writes each key with its own scale. It also looks for the key without trailing zeros, and with the scales
of the topic's oldest keys. Other spellings stay apart, so a topic that mixes scales causes a warning.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from streamlog.runtime import WARNING, Logger
from streamlog.schemas.registry import registry_of
from streamlog.values.numbers import trimmed
from streamlog.values.spellings import NumberSpellings, scaled_like

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster


class KeyScales:
    """The scales of the keys in the topics of one sink."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._oldest: dict[str, list[Any]] = {}
        self._watched: dict[str, NumberSpellings] = {}

    def others(self, topic: str, key: Any) -> list[Any]:
        """Return the other spellings under which a destination may hold a decoded key."""
        if topic not in self._oldest:
            self._read_oldest(topic)
        if topic in self._watched and (pair := self._watched[topic].conflict([key])):
            del self._watched[topic]
            Logger("streamlog.connectors").log(
                WARNING,
                "the keys of %s have numbers such as %s and %s. Equal numbers of different types or scales can "
                "be different keys in the destination. Write the keys with one scale",
                topic,
                *pair,
            )
        equal = [key, trimmed(key), *(scaled_like(key, oldest) for oldest in self._oldest[topic])]
        return list({repr(other): other for other in equal}.values())[1:]

    def _read_oldest(self, topic: str) -> None:
        first = [record for partition in self._cluster.topic(topic) for record in partition.read(0, 1)]
        groups = registry_of(self._cluster).decoded(first, is_key=True).groups
        self._oldest[topic] = [key for group in groups for key in group.values]
        self._watched[topic] = NumberSpellings(lambda column: set(map(type, column)))
        self._watched[topic].conflict(self._oldest[topic])
