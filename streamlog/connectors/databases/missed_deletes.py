"""Warn when the topic of a polling source keeps rows that the database no longer has.

Each key in the topic was read from a row, so there are more keys than rows only after a deletion. This needs no
stored state, and so also covers rows that an earlier release has copied. Rows that have not been copied yet can hide
as many deletions, so the check follows a poll.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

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


class MissedDeletes:
    """The check of one run. It happens when the source first has no new rows, and then at intervals."""

    def __init__(
        self, destination: Destination, count_rows: Callable[[], int | None], now_ms: Callable[[], int]
    ) -> None:
        """Create the check. `count_rows` returns None if the topic is meant to have more keys."""
        self._destination, self._count_rows, self._now_ms = destination, count_rows, now_ms
        self._due_ms = now_ms() + INTERVAL_MS
        self._has_been_idle = self._has_warned = False

    def after_poll(self, is_idle: bool) -> None:
        """Compare the topic with the database if that is due. The polled rows must have been written."""
        is_due = (is_idle and not self._has_been_idle) or self._now_ms() >= self._due_ms
        self._has_been_idle |= is_idle
        if not is_due or self._has_warned or pitfalls.is_ignored(_NAME):
            return
        destination = self._destination
        keys = _count_keys(destination.cluster, destination.topic) if destination.is_only_source() else 0
        if keys and (rows := self._count_rows()) is not None and keys > rows:
            message = (
                f"it keeps {plural(keys - rows, 'row')} that the source lacks, and polling misses deletes"
            )
            pitfalls.warn(_NAME, f"topic {destination.topic!r}", message, count=0, remedy=_REMEDY)
            self._has_warned = True
        self._due_ms = self._now_ms() + INTERVAL_MS


def _count_keys(cluster: Cluster, topic: str) -> int:
    """Return the number of keys whose latest record has a value, or 0 if the topic cannot be checked."""
    partitions = [partition.topic_partition for partition in cluster.topic(topic)]
    keys: set[bytes | None] = set()
    try:
        with cluster.consumer(
            isolation_level="read_committed", auto_offset_reset="earliest", stop_at_end=True
        ) as consumer:
            firsts, ends = consumer.beginning_offsets(partitions), consumer.end_offsets(partitions)
            if sum(ends.values()) - sum(firsts.values()) > RECORDS_MAX:
                return 0
            consumer.assign(partitions)
            while not consumer.at_end:
                if IS_STOPPING.get()():
                    return 0
                for part in consumer.poll_columns(fields=("key", "has_value")):
                    for key, value in zip(part.keys or (), part.values or (), strict=True):
                        (keys.discard if value is None else keys.add)(key)
    except StreamlogError:  # a source needs only the right to write, and the check must not stop it
        return 0
    return len(keys) - (None in keys)
