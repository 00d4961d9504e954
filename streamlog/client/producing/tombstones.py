"""The warning about tombstones that go to other partitions than the values which they should delete.

Compaction works within a partition, so such values stay forever. Kafka does not record which partitioner wrote a
topic. A producer therefore samples a compacted topic once, when it first partitions a tombstone for it.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.producing.partitioner import Crc32Partitioner, Murmur2Partitioner
from streamlog.errors import StreamlogError

if TYPE_CHECKING:
    from streamlog.client.admin import Admin
    from streamlog.client.producing.topic_buffer import TopicBuffer
    from streamlog.client.services.cluster_clients import ClusterClients

SAMPLE_PARTITIONS: Final = 8
SAMPLE_RECORDS: Final = 50
_HASHES: Final[dict[str, Callable[[bytes], int]]] = {
    "crc32": Crc32Partitioner.hash,
    "murmur2": Murmur2Partitioner.hash,
}


class TombstoneCheck:
    """The check of one producer."""

    def __init__(self, cluster: ClusterClients, admin: Admin, partitioner: object, may_block: bool) -> None:
        """If sending may not block, as in an event loop, the topics are sampled by `finish` instead."""
        self._cluster = cluster
        self._partitioner = str(partitioner)
        self._may_block = may_block
        self._admin = admin
        self._is_checked: dict[str, bool] = {}

    def note(self, buffer: TopicBuffer) -> None:
        """Note that the partitioner is placing a tombstone."""
        topic = buffer.image.name
        if topic in self._is_checked:
            return
        can_miss = buffer.count > 1 and buffer.topic_config.compacts and self._partitioner in _HASHES
        self._is_checked[topic] = not can_miss
        if self._may_block:
            self.finish()

    def finish(self) -> None:
        """Sample the topics that have been noted since the last call."""
        for topic in [topic for topic, is_checked in self._is_checked.copy().items() if not is_checked]:
            self._is_checked[topic] = True
            with suppress(StreamlogError):  # the user may only be allowed to write
                self._check(topic)

    def _check(self, topic: str) -> None:
        partitions = self._cluster.topic(topic).partitions
        latest = {
            (record.key, partition.number): record.value
            for partition in partitions[:SAMPLE_PARTITIONS]
            if partition.leader is not None
            for record in partition.read(0, SAMPLE_RECORDS)
        }
        rows = [(key, number) for (key, number), value in latest.items() if key and value is not None]
        fitting = [
            name
            for name, hash_of in _HASHES.items()
            if all(hash_of(key) % len(partitions) == number for key, number in rows)
        ]
        if not fitting and topic in self._admin.holds([topic]):
            return  # this cleaner keeps a table's tombstones while they hide such values
        if self._partitioner not in fitting:
            message = (
                f"some of its keys are not in the partitions that the {self._partitioner} partitioner chooses, so "
                "this producer's tombstones do not delete their values"
            )
            remedy = f'Send the tombstones again with partitioner="{fitting[0]}"' if fitting else None
            pitfalls.warn("tombstones-miss-values", f"topic {topic!r}", message, count=0, remedy=remedy)
