"""The fields of a table's rows that only its other declarations know, and that `update` and `process` keep."""

from functools import cached_property
from typing import NamedTuple

import msgspec

from streamlog.client.declarations.descriptions import declarations_of
from streamlog.client.declared_formats import encoding_of
from streamlog.client.reading.log_follower import LogFollower
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.errors import AuthorizationError, UnknownTopicOrPartitionError
from streamlog.runtime.nonblocking import check_may_block
from streamlog.values.accepted_types import Types
from streamlog.values.foreign_fields import may_drop_fields, may_know_more, with_foreign_fields
lazy from streamlog.client.handles import Formats
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.values.descriptions import Encoding


class _Others(NamedTuple):
    """The value types of a topic's other declarations that may have other fields."""

    every: list[Types]
    later: list[Types]


class ClassVersions:
    """One declaration of a table among the others. Thread-safe."""

    def __init__(self, cluster: ClusterClients, topic: str, formats: Formats) -> None:
        self._cluster = cluster
        self._topic = topic
        self._formats = formats
        self._descriptions = LogFollower(cluster, FLOW_TOPIC)
        self._cached: tuple[object, _Others] = None, _Others([], [])

    @cached_property
    def _own(self) -> Encoding:
        return encoding_of(self._formats.value)

    def merged(self, old: bytes, new: bytes, *, only_later: bool = False) -> bytes:
        """Return a new value with the fields of the old one that other declarations know, and this one does not."""
        if b"{" not in old or self._own.format != "json" or not may_drop_fields(old, new):
            return new
        others = self._others()
        chosen = others.later if only_later else others.every
        return with_foreign_fields(old, new, self._own.types, chosen) if chosen else new

    def has_others(self) -> bool:
        """Return whether `merged` can change a value. This is faster than calling it for many rows."""
        return self._own.format == "json" and bool(self._others().every)

    def _others(self) -> _Others:
        check_may_block()
        try:
            version = self._descriptions.views()
        except UnknownTopicOrPartitionError, AuthorizationError:
            return _Others([], [])
        cached = self._cached
        if cached[0] != version:
            cached = self._cached = version, self._read_others()
        return cached[1]

    def _read_others(self) -> _Others:
        stored = declarations_of(self._cluster, self._topic)
        declared = [own.value for own in stored if own.value and not own.repetition]
        # A stored description has been through JSON, which turns the tuples of its defaults into lists.
        own = msgspec.json.encode(self._own)
        others = _Others([], [])
        for encoding in declared:
            if msgspec.json.encode(encoding) == own:
                others.later.clear()
            elif may_know_more(encoding.types, self._own.types):
                others.every.append(encoding.types)
                others.later.append(encoding.types)
        return others
