"""Delete records that an application no longer needs from its internal topics.

    repartition topics                         records below the committed offset, as in Kafka Streams
    changelogs of windows and stream joins     records whose retention has expired in stream time

Other changelogs are only compacted. No internal topic has a retention time, because an application may be
processing old records.
"""

from typing import Final
lazy from collections.abc import Iterable, Mapping

from streamlog.errors import AuthorizationError, StreamlogError
from streamlog.record import TopicPartition
from streamlog.runtime import INFO, WARNING, Logger
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.tasks.checkpoint import LoggedStore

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
