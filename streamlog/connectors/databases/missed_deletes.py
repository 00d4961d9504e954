"""Warn when the topic of a polling source keeps rows that the database no longer has, or lacks some that it has.

Each key in the topic was read from a row, so there are more keys than rows only after a deletion. This needs no
stored state, and so also covers rows that earlier runs have copied. Rows that have not been copied yet can hide
as many deletions, so the check follows a poll. In turn, fewer keys than the database has up to the position mean that
a row was inserted with an earlier value. One such row and one deletion cancel out.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

from streamlog import pitfalls
from streamlog.connectors.running.connector import IS_STOPPING
from streamlog.errors import StreamlogError
from streamlog.errors.wording import plural

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.connectors.running.destination import Destination

RECORDS_MAX: Final = 1_000_000
"""A larger topic is not checked, because polling is chosen to avoid reading all rows."""
INTERVAL_MS: Final = 60_000
_NAME: Final = "import-misses-changes"
_REMEDY: Final = (
    "To copy deletes, import the table or a view into a new topic with --table NAME (connectors.tables). If the "
    "topic should keep deleted rows, or has other writers, add --append (append=True)"
)
_LATE_REMEDY: Final = (
    "Import the table or a view into a new topic with --table NAME (connectors.tables). If the topic need not "
    "have those rows, add --append (append=True)"
)


class TopicKeys(NamedTuple):
    """The keys of a topic."""

    has_value: dict[bytes | None, bool]
    """Whether the latest record of each key has a value."""
    is_whole: bool
    """Whether all partitions still begin at their first record."""


class MissedDeletes:
    """The check of one run. It happens when the source first has no new rows, and then at intervals."""

    def __init__(
        self,
        destination: Destination,
        count_rows: Callable[[], int | None],
        count_passed_keys: Callable[[], int],
        now_ms: Callable[[], int],
    ) -> None:
        """Create the check. `count_rows` returns None if the topic is meant to have more keys."""
        self._destination = destination
        self._count_rows = count_rows
        self._now_ms = now_ms
        self._count_passed_keys = count_passed_keys
        self._due_ms = now_ms() + INTERVAL_MS
        self._has_been_idle = self._has_warned = False

    def after_poll(self, is_idle: bool) -> None:
        """Compare the topic with the database if that is due. The polled rows must have been written."""
        is_due = (is_idle and not self._has_been_idle) or self._now_ms() >= self._due_ms
        self._has_been_idle |= is_idle
        if not is_due or self._has_warned or pitfalls.is_ignored(_NAME):
            return
        destination = self._destination
        keys = read_keys(destination.cluster, destination.topic) if destination.is_only_source() else None
        if keys is not None and keys.has_value and (rows := self._count_rows()) is not None:
            self._compare(keys, rows)
        self._due_ms = self._now_ms() + INTERVAL_MS

    def _compare(self, keys: TopicKeys, rows: int) -> None:
        deleted = sum(keys.has_value.values()) - rows
        copied = len(keys.has_value)
        if deleted > 0:
            self._warn(
                f"it keeps {plural(deleted, 'row')} that the source lacks, and polling misses deletes",
                _REMEDY,
            )
        elif rows > copied and keys.is_whole and not self._destination.may_skip_rows:
            missed = self._count_passed_keys() - copied
            if missed > 0:
                message = (
                    f"it lacks {plural(missed, 'row')} of the source, and polling misses rows that are inserted "
                    "with an earlier value"
                )
                self._warn(message, _LATE_REMEDY)

    def _warn(self, message: str, remedy: str) -> None:
        pitfalls.warn(_NAME, f"topic {self._destination.topic!r}", message, count=0, remedy=remedy)
        self._has_warned = True


def read_keys(cluster: Cluster, topic: str) -> TopicKeys | None:
    """Return a topic's keys, or None if it cannot be checked."""
    partitions = [partition.topic_partition for partition in cluster.topic(topic)]
    has_value: dict[bytes | None, bool] = {}
    try:
        with cluster.consumer(
            isolation_level="read_committed", auto_offset_reset="earliest", stop_at_end=True
        ) as consumer:
            firsts = consumer.beginning_offsets(partitions)
            ends = consumer.end_offsets(partitions)
            if sum(ends.values()) - sum(firsts.values()) > RECORDS_MAX:
                return None
            consumer.assign(partitions)
            while not consumer.at_end:
                if IS_STOPPING.get()():
                    return None
                for part in consumer.poll_columns(fields=("key", "has_value")):
                    for key, value in zip(part.keys or (), part.values or (), strict=True):
                        has_value[key] = value is not None
    except StreamlogError:  # a source needs only the right to write, and the check must not stop it
        return None
    has_value.pop(None, None)
    return TopicKeys(has_value, is_whole=not any(firsts.values()))
