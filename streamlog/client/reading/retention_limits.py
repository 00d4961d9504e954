"""The options that limit how long a topic's rows and tombstones last, cached for lookups."""

from typing import Final, NamedTuple, cast

from streamlog.client.cluster_core import backend_of, is_remote, runtime_of
from streamlog.client.services.derived_topics import readable_config
from streamlog.runtime.nonblocking import check_may_block
lazy from streamlog.client.backend import RemoteBackend
lazy from streamlog.client.services.cluster_clients import ClusterClients

ASSUMED_TOMBSTONE_RETENTION_MS: Final = 600_000
"""A cautious value for `delete.retention.ms` if the user may not read the topic's options."""
REFRESH_MS: Final = 1_000
"""The time within which a new default of the cluster applies, or a change by another client of Apache Kafka."""
_NEVER: Final = range(0)


class Limits(NamedTuple):
    """A topic's limits."""

    tombstone_ms: int
    row_ms: int | None
    """The topic's own `retention.ms`, if its policy includes `delete`. A default of the cluster hides no rows."""


class RetentionLimits:
    """The limits of one topic. Thread-safe."""

    def __init__(self, cluster: ClusterClients, topic: str) -> None:
        self._cluster = cluster
        self._topic = topic
        self._backend = backend_of(cluster)
        self._clock = runtime_of(cluster).clock
        self._is_remote = is_remote(cluster)
        self._views: object = None
        self._cached: tuple[object, int, Limits] | None = None
        """The version of the topic's metadata, the time of the next refresh, and the limits."""

    def current(self) -> Limits:
        """Return the limits. Raises UnknownTopicOrPartitionError."""
        backend = self._backend
        version = (
            cast("RemoteBackend", backend).version if self._is_remote else backend.topic(self._topic).config
        )
        now_ms = self._clock.monotonic_ms()
        cached = self._cached
        if cached is None or cached[0] != version or now_ms >= cached[1]:
            cached = self._cached = version, now_ms + REFRESH_MS, self._read()
        return cached[2]

    def expired_times(self, views: object = None, wall_ms: int | None = None) -> range:
        """Return the timestamps of the rows that have expired, now or at `wall_ms`. The range is empty if none can.

        A lookup passes the topic's `views`. A shared directory returns the same object until anything is committed,
        which saves a check of the metadata that would double the time of the lookup.
        """
        cached = self._cached
        if cached and views is not None and views is self._views and self._clock.monotonic_ms() < cached[1]:
            row_ms = cached[2].row_ms
        else:
            row_ms = self.current().row_ms
            self._views = views
        if row_ms is None:
            return _NEVER
        return range((self._clock.wall_ms() if wall_ms is None else wall_ms) - row_ms)

    def _read(self) -> Limits:
        check_may_block()
        config = readable_config(self._cluster, self._topic)
        row_ms = int(config.get("retention.ms", -1))
        deletes = row_ms >= 0 and "delete" in config.get("cleanup.policy", "")
        expires = deletes and "retention.ms" in self._backend.topic_overrides(self._topic)
        tombstone_ms = int(config.get("delete.retention.ms", ASSUMED_TOMBSTONE_RETENTION_MS))
        return Limits(tombstone_ms, row_ms if expires else None)
