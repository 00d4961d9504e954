"""Relate equal keys whose decimals differ in scale, which Protobuf's schemas do not fix.

A sink writes each key with its own scale. It also looks for the key without trailing zeros, and with the scales
of the topic's oldest keys. Other spellings stay apart, so a topic that mixes scales causes a warning.

JSON Schema's timestamps are related in the same way, by their zones and digits.
"""

from __future__ import annotations

import re
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from streamlog import pitfalls
from streamlog.schemas.registry import registry_of
from streamlog.values.numbers import trimmed
from streamlog.values.shapes import TypeShape
from streamlog.values.spellings import NumberSpellings, scaled_like, time_in_style, with_times

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

_STYLES_MAX: Final = 4


class KeyScales:
    """The scales of the keys in the topics of one sink."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._oldest: dict[str, list[Any]] = {}
        self._watched: dict[str, NumberSpellings] = {}
        self._styles: dict[str, list[tuple[str, int]]] = {}
        """For each topic, the first zones and numbers of digits that its keys' timestamps have had."""
        self._traits: dict[tuple[str, str], object] = {}

    def others(self, topic: str, key: Any) -> list[Any]:
        """Return the other spellings under which a destination may hold a decoded key."""
        if topic not in self._oldest:
            self._read_oldest(topic)
        if topic in self._watched and (pair := self._watched[topic].conflict([key])):
            del self._watched[topic]
            pitfalls.warn(
                "key-spellings-differ",
                f"the keys of {topic} have numbers such as {pair[0]} and {pair[1]}",
                "Equal numbers of different types or scales can be different keys in the destination",
                count=0,
                remedy="Write the keys with one scale",
            )
        equal = [key, trimmed(key), *(scaled_like(key, oldest) for oldest in self._oldest[topic])]
        return list({repr(other): other for other in equal}.values())[1:]

    def note_times(self, topic: str, keys: list[Any], shape: TypeShape) -> None:
        """Note the styles of the timestamps in a batch of JSON keys."""
        if topic not in self._styles:
            self._read_oldest(topic)
            self._styles[topic], keys = [], [*self._oldest[topic], *keys]
        for key in keys:
            with_times(key, shape, partial(self._note_time, topic))

    def other_times(self, topic: str, key: Any, shape: TypeShape) -> list[Any]:
        """Return a JSON key with its timestamps in the other styles that have been noted."""
        if len(self._styles.get(topic, ())) < 2:
            return []
        styles = [partial(time_in_style, zone=zone, digits=digits) for zone, digits in self._styles[topic]]
        return [other for spell in styles if (other := with_times(key, shape, spell)) != key]

    def _note_time(self, topic: str, match: re.Match[str]) -> str:
        styles, zone, digits = self._styles[topic], match[3], len(match[2] or "")
        if (zone, digits) not in styles and len(styles) < _STYLES_MAX:
            styles.append((zone, digits))
        # Many writers omit the fraction of a whole second, which alone never spells one time in two ways.
        traits = {"zone": zone, "fraction" if (match[2] or "").strip("0") else "whole": digits}
        is_mixed = any(self._traits.setdefault((topic, name), own) != own for name, own in traits.items())
        if is_mixed:
            subject = f"the keys of {topic} have timestamps with different zones or digits"
            message = f"one is {match[0]}. Equal times can be different keys in the destination"
            pitfalls.warn("key-spellings-differ", subject, message, count=0)
        return match[0]

    def _read_oldest(self, topic: str) -> None:
        first = [record for partition in self._cluster.topic(topic) for record in partition.read(0, 1)]
        groups = registry_of(self._cluster).decoded(first, is_key=True).groups
        self._oldest[topic] = [key for group in groups for key in group.values]
        self._watched[topic] = NumberSpellings(lambda column: set(map(type, column)))
        self._watched[topic].conflict(self._oldest[topic])
