"""Find the groups and queues whose holds keep more replaced rows than `table_holds.excess_bytes` allows.

Measuring those rows reads the whole table. It is done only if the unread records alone are large enough, and is
repeated only when the table has grown by enough to change the result.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from streamlog.core.table_holds import Hold, TableReader, excess_bytes
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.holds.stored_batches import unaborted_batches
lazy from streamlog.core.cluster.cluster_image import TopicImage

RECHECK_MS: Final = 86_400_000
"""The time after which a table is measured again although it has not grown. Its live rows may have been deleted."""
KEYS_MAX: Final = 500_000
"""The number of keys in a partition above which the size of its live rows is estimated from a sample."""


class HeldSizes:
    """The sizes of the holds that this process has measured."""

    def __init__(self) -> None:
        self._due: dict[tuple[int, str, bool], tuple[int, int]] = {}
        """For a broker, a table and whether the store is full: the size and the time at which to measure again."""

    def oversized(
        self, table: TopicImage, replicas: Sequence[Partition], holds: Iterable[Hold], is_short: bool
    ) -> list[TableReader]:
        """Return the readers whose hold on versions must end. A short run measures only if the store is full."""
        readers = [
            hold.reader for hold in holds if hold.keeps_versions and hold.reader.is_group and hold.expires_ms
        ]
        if not readers or not replicas:
            return []
        broker = replicas[0].home
        is_full = broker.environment.is_full()
        size_bytes = sum(replica.state.size_bytes for replica in replicas)
        now_ms = broker.clock.wall_ms()
        key = broker.id, table.topic_id, is_full
        due_bytes, due_ms = self._due.get(key, (0, 0))
        is_due = (size_bytes > due_bytes or now_ms >= due_ms) and (is_full or not is_short)
        if not is_due or excess_bytes(size_bytes, 0, is_store_full=is_full) <= 0:
            return []
        unread_bytes = sum(self._unread_bytes(replica, readers) for replica in replicas)
        excess = {reader.key: excess_bytes(unread_bytes, 0, is_store_full=is_full) for reader in readers}
        if max(excess.values()) > 0:
            replaced: Counter[str] = Counter()
            live_bytes = sum(self._measure(replica, readers, replaced) for replica in replicas)
            excess = {
                name: excess_bytes(replaced[name], live_bytes, is_store_full=is_full) for name in excess
            }
        self._due[key] = size_bytes - max(excess.values()), now_ms + RECHECK_MS
        return [reader for reader in readers if excess[reader.key] > 0]

    def _unread_bytes(self, replica: Partition, readers: Sequence[TableReader]) -> int:
        start = min(reader.offset(replica.number) for reader in readers)
        return sum(batch.size_bytes for batch in unaborted_batches(replica, start))

    def _measure(self, replica: Partition, readers: Sequence[TableReader], replaced: Counter[str]) -> int:
        """Return the size of a replica's live rows, and add that of the rows that each reader's unread ones replace.

        That is the size of the unread records, less the amount by which they have increased the live rows.
        """
        sizes: dict[int, int] = {}  # by the hash of the key
        stride = 1
        total_bytes = 0
        waiting = sorted(readers, key=lambda reader: -reader.offset(replica.number))
        behind = []
        for batch in unaborted_batches(replica):
            while waiting and waiting[-1].offset(replica.number) <= batch.last_offset:
                behind.append(waiting.pop().key)
                replaced[behind[-1]] -= total_bytes - stride * sum(sizes.values())
            record_bytes = batch.size_bytes // batch.record_count
            total_bytes += record_bytes * batch.record_count
            sizes.update({key: record_bytes for key in map(hash, batch.columns().keys) if not key % stride})
            if len(sizes) > KEYS_MAX:
                stride *= 2
                sizes = {key: size for key, size in sizes.items() if not key % stride}
        live_bytes = stride * sum(sizes.values())
        replaced.update(dict.fromkeys(behind, total_bytes - live_bytes))
        return live_bytes
