"""Delete records that an application no longer needs from its internal topics.

    repartition topics                         records below the committed offset, as in Kafka Streams
    changelogs of windows and stream joins     records whose retention has expired in stream time

Other changelogs are only compacted. No internal topic has a retention time, because an application may be
processing old records.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.services.derived_topics import readable_config
from streamlog.config.durations import format_duration
from streamlog.errors import AuthorizationError, StreamlogError
from streamlog.record import TopicPartition
from streamlog.runtime import INFO, WARNING, Logger

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.builder import ProgramBuilder
    from streamlog.streams.tasks.checkpoint import LoggedStore

EVERY_MS: Final = 30_000
"""The interval between deletions, like Kafka Streams' repartition.purge.interval.ms."""
EXPIRED_RECORDS_MAX: Final = 50_000
"""A changelog with this many expired records is trimmed without waiting for the interval.

Each window has its own keys, so the log cleaner would hold those of all expired windows in memory.
"""


class TopicPurger:
    """The trimming of one application's internal topics: periodically, by volume and at shutdown."""

    def __init__(self, cluster: Cluster, moves: Iterable[str]) -> None:
        """Prepare to trim. `moves` holds the names of the repartition topics."""
        self._cluster, self._repartition_topics = cluster, frozenset(moves)
        self._due_ms: int | None = None
        self._deleted_before: dict[TopicPartition, int] = {}
        self._has_failed = False
        """Whether a deletion has failed in this interval. It can be slow, so it is not repeated for each batch."""

    def is_due(self, now_ms: int) -> bool:
        """Return whether `trim` should be called. The first call starts the interval."""
        if self._due_ms is None:
            self._due_ms = now_ms + EVERY_MS
        return self._due_ms <= now_ms

    def trim(
        self, now_ms: int, positions: Mapping[TopicPartition, int], folds: Iterable[LoggedStore]
    ) -> None:
        """Delete the records that are no longer needed. `positions` holds the committed offsets."""
        self._due_ms, self._has_failed = now_ms + EVERY_MS, False
        for place, offset in positions.items():
            if place.topic in self._repartition_topics:
                self._delete(place, offset)
        for fold in filter(_is_trimmed, folds):
            self._delete(fold.place, fold.expired_offset())

    def keep_up(self, fold: LoggedStore) -> None:
        """Trim a store's changelog if many of its records have expired."""
        if _is_trimmed(fold) and not self._has_failed:
            offset = fold.expired_offset()
            if offset - self._deleted_before.get(fold.place, 0) >= EXPIRED_RECORDS_MAX:
                self._delete(fold.place, offset)

    def _delete(self, place: TopicPartition, before_offset: int) -> None:
        if before_offset <= self._deleted_before.get(place, 0):
            return
        try:
            self._cluster.topic(place.topic)[place.partition].delete_records(before_offset)
            self._deleted_before[place] = before_offset
        except StreamlogError as error:  # the next `trim` retries
            self._has_failed = True
            Logger("streamlog.streams").log(
                WARNING if isinstance(error, AuthorizationError) else INFO,
                "could not delete the records of %s below offset %d: %s",
                place,
                before_offset,
                error,
            )


def _is_trimmed(fold: LoggedStore) -> bool:
    return fold.spec.keep_ms is not None and fold.spec.source_topic is None and not fold.spec.is_lasting


class ExpiringTables:
    """A check that warns if retention deletes the rows of a table that is restored from its topic."""

    def __init__(self, program: ProgramBuilder, cluster: Cluster) -> None:
        self._subject, self._cluster = program.subject, cluster
        self._tables = {spec.source_topic for spec, _ in program.topology.stores.values()}
        for table in program.global_tables:
            self._tables.add(table.topic)
            self.check(table.topic)

    def check(self, topic: str) -> None:
        """Check an input that has records."""
        config = readable_config(self._cluster, topic) if topic in self._tables else None
        if (
            config
            and config["cleanup.policy"] == "delete"
            and (retention_ms := int(config["retention.ms"])) >= 0
        ):
            pitfalls.warn(
                "table-topic-expires",
                f"{self._subject}, topic {topic!r}",
                f"it reads {topic!r} as a table, but the topic deletes records after {format_duration(retention_ms)} "
                "(retention.ms), so those rows will be missing after a restart",
                count=0,
                remedy="To keep the latest record of each key, call "
                f"cluster.topic({topic!r}).alter_config(cleanup_policy='compact')",
            )
