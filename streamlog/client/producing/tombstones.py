"""Reject a tombstone that would go to another partition than the value which it should delete.

Compaction works within a partition, so such a value would stay forever. Kafka does not record which partitioner wrote
a topic. When a producer first places a tombstone in a compacted topic, it therefore reads the topic's keys. A large or
remote topic is read only if a sample shows a key that the producer would place elsewhere.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from streamlog.client.cluster_core import is_remote
from streamlog.client.handles import declared_tables
from streamlog.client.producing.partitioner import Crc32Partitioner, Murmur2Partitioner
from streamlog.errors import IllegalStateError, StreamlogError
lazy from streamlog.client.admin import Admin
lazy from streamlog.client.producing.outgoing import Outgoing
lazy from streamlog.client.producing.topic_plan import TopicPlan
lazy from streamlog.client.services.cluster_clients import ClusterClients

SMALL_OFFSETS_MAX: Final = 50_000
SAMPLE_PARTITIONS: Final = 8
SAMPLE_RECORDS: Final = 50
READ_RECORDS: Final = 10_000
_HASHES: Final[dict[str, Callable[[bytes], int]]] = {
    "crc32": Crc32Partitioner.hash,
    "murmur2": Murmur2Partitioner.hash,
}


class _StrayValues:
    """The values of one topic that are outside the partitions which a hash chooses for their keys."""

    def __init__(self, cluster: ClusterClients, topic: str, place: Callable[[bytes], int]) -> None:
        self._cluster = cluster
        self._topic = topic
        self._place = place
        self._next_offsets: dict[int, int] = {}
        self.partitions: dict[bytes, set[int]] = {}
        """The partitions that have such a value, by key."""

    def may_exist(self) -> bool:
        partitions = self._cluster.topic(self._topic).partitions
        if any(partition.leader is None for partition in partitions):
            return False  # a read would wait for an election
        if (
            not is_remote(self._cluster)
            and sum(one.high_watermark for one in partitions) <= SMALL_OFFSETS_MAX
        ):
            return True
        return any(
            record.key and record.value is not None and self._place(record.key) != partition.number
            for partition in partitions[:SAMPLE_PARTITIONS]
            for record in partition.read(0, SAMPLE_RECORDS)
        )

    def catch_up(self) -> None:
        for partition in self._cluster.topic(self._topic).partitions:
            number = partition.number
            offset = max(self._next_offsets.get(number, 0), partition.log_start_offset)
            end = partition.high_watermark
            while offset < end and (records := partition.read(offset, READ_RECORDS)):
                self._add(number, {record.key: record.value for record in records})
                offset = self._next_offsets[number] = records[-1].offset + 1

    def _add(self, number: int, latest: dict[bytes | None, bytes | None]) -> None:
        for key, value in latest.items():
            if key and self._place(key) != number:
                if value is None:
                    self.discard(key, number)
                else:
                    self.partitions.setdefault(key, set()).add(number)

    def discard(self, key: bytes, number: int) -> None:
        numbers = self.partitions.get(key, set())
        numbers.discard(number)
        if not numbers:
            self.partitions.pop(key, None)


class TombstoneCheck:
    """The check of one producer."""

    def __init__(self, cluster: ClusterClients, admin: Admin, partitioner: object) -> None:
        self._cluster = cluster
        self._hash = _HASHES.get(str(partitioner))
        self._admin = admin
        self._strays: dict[tuple[str, int], _StrayValues | None] = {}
        """By topic ID and number of partitions. None means that a topic has no such values."""

    def check(self, plan: TopicPlan, key: bytes, partition: int | None = None) -> None:
        """Take a tombstone that is being sent. Raise IllegalStateError if it has no partition, but needs one."""
        if not plan.topic_config.compacts:
            return
        version = plan.image.topic_id, plan.count
        if partition is not None:
            if (strays := self._strays.get(version)) is not None:
                strays.discard(key, partition)
            return
        if version not in self._strays:
            self._strays[version] = None
            with suppress(StreamlogError):  # the user may only be allowed to write
                self._strays[version] = self._find(plan.image.name, plan.count)
        if (strays := self._strays[version]) is not None and key in strays.partitions:
            strays.catch_up()
            if numbers := strays.partitions.get(key):
                raise IllegalStateError(
                    f"a tombstone for the key {key!r:.80} would not delete its value in partition {min(numbers)} of "
                    f"{plan.image.name!r}, which another partitioner or partition count has placed there; first "
                    f"send one with partition={min(numbers)}, or send it to every partition",
                    topic=plan.image.name,
                    partition=min(numbers),
                )

    def check_all(self, plan: TopicPlan, records: Outgoing, partition: int | None) -> None:
        """Apply `check` to the tombstones among many records."""
        if plan.topic_config.compacts and None in records.values:
            for key, value in zip(records.keys or (), records.values, strict=False):
                if key is not None and value is None:
                    self.check(plan, key, partition)

    def _find(self, topic: str, count: int) -> _StrayValues | None:
        hash_of = self._hash
        # The cleaner of a directory keeps a table's tombstones while they hide such values.
        if hash_of is None or count == 1 or (topic in declared_tables and not is_remote(self._cluster)):
            return None
        strays = _StrayValues(self._cluster, topic, lambda key: hash_of(key) % count)
        if strays.may_exist():
            strays.catch_up()
        return strays if strays.partitions and topic not in self._admin.holds([topic]) else None
