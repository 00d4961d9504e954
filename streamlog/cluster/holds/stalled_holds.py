"""Warn when a reader without progress has kept a table's replaced rows from being compacted for a week."""

from collections.abc import Iterable, Sequence
from typing import Final
lazy from shlex import quote

from streamlog import pitfalls
from streamlog.core.table_holds import STALLED_DAYS_MAX, STALLED_MS_MAX, Hold
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.holds.stored_batches import unaborted_batches
lazy from streamlog.core.cluster.cluster_image import TopicImage

DAY_MS: Final = 86_400_000
WARNING_MS: Final = 7 * DAY_MS
SAMPLED_RECORDS: Final = 10_000
"""The number of records around the start of a hold that a closing cluster reads."""


class StalledHolds:
    """The stalled holds that this process has examined."""

    def __init__(self, cluster: BrokerCluster) -> None:
        self._cluster = cluster
        self._due_ms: dict[tuple[str, str, int], int] = {}
        """When to examine each hold again. That reads the table, so it is not done in every run of the cleaner."""

    def check(
        self, table: TopicImage, replicas: Sequence[Partition], holds: Iterable[Hold], is_short: bool
    ) -> None:
        """Warn of each hold on some replicas of a table that is overdue. A short run reads only a sample."""
        now_ms = self._cluster.runtime.clock.wall_ms()
        for hold in holds:
            reader = hold.reader
            if hold.expires_ms is None or not hold.keeps_versions:
                continue
            since_ms = hold.expires_ms - STALLED_MS_MAX
            for replica in replicas:
                key = table.topic_id, reader.key, replica.number
                if now_ms < max(since_ms + WARNING_MS, self._due_ms.get(key, 0)):
                    continue
                self._due_ms[key] = now_ms + DAY_MS
                if self._keeps_versions(replica, reader.offset(replica.number), is_short):
                    self._due_ms[key] = hold.expires_ms
                    _warn(table.name, hold, (now_ms - since_ms) // DAY_MS)

    def _keeps_versions(self, replica: Partition, held_offset: int, is_short: bool) -> bool:
        """Return whether a held record replaces an earlier one, and is old enough to be compacted."""
        cleanable_ms = self._cluster.runtime.clock.wall_ms() - replica.config.min_compaction_lag_ms
        hashes: set[int] = set()
        start_offset = max(0, held_offset - SAMPLED_RECORDS // 2) if is_short else 0
        for batch in unaborted_batches(replica, start_offset):
            if is_short and len(hashes) > SAMPLED_RECORDS:
                break
            columns = batch.columns()
            is_held = batch.last_offset >= held_offset and max(columns.timestamps) <= cleanable_ms
            count = len(hashes)
            hashes.update(map(hash, columns.keys))
            if is_held and len(hashes) - count < len(columns.keys):
                return True
        return False


def _warn(table: str, hold: Hold, days: int) -> None:
    reader = hold.reader
    noun = {"group": "groups", "queue": "queues"}.get(reader.kind, "streams")
    command = f"streamlog {noun} delete {quote(reader.name)}"
    if reader.kind == "query":
        command = f"streamlog sql {quote(f'TERMINATE {reader.name}')}"
    message = (
        f"it has made no progress for {days} days, and its hold keeps compaction from removing the table's replaced "
        f"rows. The hold ends after {STALLED_DAYS_MAX} days"
    )
    remedy = f"Run the {reader.kind} again. If it is no longer needed, release its hold with `{command}`"
    subject = f"{reader.kind} {reader.name!r}, table {table!r}"
    pitfalls.warn("hold-stalled", subject, message, count=0, remedy=remedy)
