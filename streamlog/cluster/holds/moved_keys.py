"""Find the tombstones of a table that hide a row in another partition.

After `add_partitions`, a key's tombstone can be in another partition than its last value, as can another
spelling of it. Compaction never removes that value, so the row would return if the tombstone expired.
`client.reading.latest` has the readers' rule.

Memory is proportional to the number of tombstones, and one scan of the table serves all of its partitions.
"""

from collections.abc import Sequence
from typing import Final

from streamlog.cluster.holds.stored_batches import unaborted_batches
from streamlog.cluster.holds.survey import is_outage, leader_replica
from streamlog.errors import StreamlogError
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.values.equal_keys import Identities

SHORT_SCAN_BYTES_MAX: Final = 2 * 1024 * 1024
"""A short run has no time to scan a larger table, and does so only if it has gained partitions."""


class MovedKeys:
    """The rows that the expiring tombstones in one broker's replicas of a table may hide."""

    def __init__(
        self,
        cluster: BrokerCluster,
        table: TopicImage,
        replicas: Sequence[Partition],
        identities: Identities,
        is_short: bool,
    ) -> None:
        self._cluster = cluster
        self._table = table
        self._replicas = replicas
        self._identities = identities
        has_grown = table.original is not None and table.original.partitions < len(table.partitions)
        is_large = sum(replica.state.size_bytes for replica in replicas) > SHORT_SCAN_BYTES_MAX
        self._is_skipped = len(table.partitions) == 1 or (is_short and is_large and not has_grown)
        self._is_scanned = False
        self._deleted: set[bytes | None] = set()
        """The keys that the scan has searched for in all partitions."""
        self._rows: dict[bytes | None, dict[int, int]] = {}
        """For those keys, the timestamp of the last record in each partition where that is no tombstone."""

    def may_hide_row(self, partition: int, key: bytes | None, timestamp: int) -> bool:
        """Return whether another partition has a row that is not newer than this tombstone, or cannot be read."""
        if self._is_skipped:
            return False
        if not self._is_scanned:
            self._is_scanned = True
            try:
                self._scan()
            except StreamlogError as error:
                if not is_outage(error):
                    raise
        [key] = self._identities([key])
        return key not in self._deleted or any(
            other != partition and row_ms <= timestamp for other, row_ms in self._rows.get(key, {}).items()
        )

    def _scan(self) -> None:
        deleted: set[bytes | None] = set()
        for replica in self._replicas:
            for batch in unaborted_batches(replica):
                if batch.delete_horizon_ms is not None:
                    deleted.update(
                        self._identities([key for key, value in batch.entries(0) if value is None])
                    )
        for number in range(len(self._table.partitions)):
            self._find_rows(leader_replica(self._cluster, self._table.name, number), deleted)
        self._deleted = deleted

    def _find_rows(self, partition: Partition, keys: set[bytes | None]) -> None:
        stable_offset = partition.state.last_stable_offset
        for batch in unaborted_batches(partition):
            columns = batch.columns()
            own_keys = self._identities(columns.keys)
            if keys.isdisjoint(own_keys):
                continue
            for key, value, timestamp in zip(own_keys, columns.values, columns.timestamps, strict=True):
                if key not in keys:
                    continue
                if batch.last_offset >= stable_offset:  # it may be aborted, so the earlier row counts too
                    if value is not None:
                        rows = self._rows.setdefault(key, {})
                        rows[partition.number] = min(timestamp, rows.get(partition.number, timestamp))
                elif value is None:
                    self._rows.get(key, {}).pop(partition.number, None)
                else:
                    self._rows.setdefault(key, {})[partition.number] = timestamp
