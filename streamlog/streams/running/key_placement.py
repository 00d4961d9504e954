"""Infer which partitioner wrote a topic from the keys in its partitions, and partition records the same way.

Kafka does not record a topic's partitioner. streamlog and librdkafka hash keys with CRC-32; the Java client,
kafka-python and KafkaJS use murmur2.
"""

from typing import Final
lazy from collections.abc import Callable, Iterable, Mapping

from streamlog.client.producing.partitioner import Crc32Partitioner, Murmur2Partitioner
from streamlog.client.services.internals import backend_of
from streamlog.record import TopicPartition
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.columns import Columns
lazy from streamlog.streams.rows.records import OutputRecords

CRC32: Final = "crc32"
MURMUR2: Final = "murmur2"
HASHES: Final[Mapping[str, Callable[[bytes], int]]] = {
    CRC32: Crc32Partitioner.hash,
    MURMUR2: Murmur2Partitioner.hash,
}
SAMPLE_OFFSETS: Final = 100
"""The number of offsets that are sampled at each end of a partition."""
CERTAIN_KEYS: Final = 16
"""The probability that so many keys fit a hash function by coincidence is at most 1 in 65,536."""
KEYS_MAX: Final = 10_000


class KeyPlacement:
    """The evidence of how one topic's keys are assigned to partitions."""

    def __init__(self, partitions: int) -> None:
        self._partitions = partitions
        self._misses = dict.fromkeys(HASHES, 0)
        self.keys: dict[bytes, int] = {}
        """The partition in which each key was last seen, for up to `KEYS_MAX` keys."""

    def __str__(self) -> str:
        fitting = [name for name in HASHES if self.fits(name)]
        return " or ".join(fitting) or "a custom partitioner, several partitioners or another partition count"

    def add(self, partition: int, keys: Iterable[bytes]) -> None:
        for key in keys:
            if self.keys.get(key) != partition:
                if len(self.keys) < KEYS_MAX:
                    self.keys[key] = partition
                for name, function in HASHES.items():
                    self._misses[name] += function(key) % self._partitions != partition

    def fits(self, partitioner: str) -> bool:
        """Return whether every key so far is in the partition that this partitioner chooses."""
        return not self._misses[partitioner]

    @property
    def partitioner(self) -> str | None:
        """The partitioner that explains the most keys, or None if the keys do not favor either."""
        if self._misses[CRC32] == self._misses[MURMUR2]:
            return None
        return min(HASHES, key=self._misses.__getitem__)

    @property
    def is_certain(self) -> bool:
        """Whether one partitioner explains all keys, and there are too many of them for a coincidence."""
        return len(self.keys) >= CERTAIN_KEYS and self.partitioner is not None and self.fits(self.partitioner)


def has_moved_keys(sample: list[Columns], partitions: int) -> bool:
    """Return whether a sample looks as if partitions were added after its first records were written.

    That is so if no partitioner explains all keys with this partition count, but one does with lower counts that
    never decrease within a partition.
    """
    distinct = [(key, columns.partition) for columns in sample for key in set(columns.keys or ()) if key]
    if any(
        all(function(key) % partitions == partition for key, partition in distinct)
        for function in HASHES.values()
    ):
        return False
    places = [(key, columns.partition) for columns in sample for key in columns.keys or () if key]
    for function in HASHES.values():
        counts: dict[int, int] = {}
        for key, partition in places:
            fitting = range(counts.get(partition, partition + 1), partitions + 1)
            counts[partition] = next((count for count in fitting if function(key) % count == partition), 0)
            if not counts[partition]:
                break
        else:
            return True
    return False


def sample_keys(
    cluster: Cluster, topics: Iterable[str], next_offsets: dict[TopicPartition, int]
) -> list[Columns]:
    """Read the keys of the oldest and the newest records of each partition.

    Args:
        next_offsets: The offsets to start at instead of the beginning. They are advanced to the end offsets.
    """
    oldest = {}
    newest = {}
    with backend_of(cluster).together():
        for topic in topics:
            for partition in cluster.topic(topic):
                tp = partition.topic_partition
                end = partition.high_watermark
                start = max(partition.log_start_offset, next_offsets.get(tp, 0))
                if end - start > 2 * SAMPLE_OFFSETS:
                    oldest[tp] = range(start, start + SAMPLE_OFFSETS)
                    start = end - SAMPLE_OFFSETS
                if start < end:
                    newest[tp] = range(start, end)
    if not newest:
        return []
    # Open transactions must not delay the sample, and their records are partitioned like any others.
    with cluster.consumer(
        isolation_level="read_uncommitted", auto_offset_reset="earliest", stop_at_end=True
    ) as reader:
        reader.assign(list(newest))
        sample = _read(reader, oldest) + _read(reader, newest)
    next_offsets.update({tp: offsets.stop for tp, offsets in newest.items()})
    return sample


def _read(reader: Consumer, ranges: Mapping[TopicPartition, range]) -> list[Columns]:
    """Read the keys at a range of offsets in each partition."""
    reader.pause(*reader.assignment)
    for tp, offsets in ranges.items():
        reader.seek(tp, offsets.start)
        reader.resume(tp)
    sample = []
    while not reader.at_end:
        for columns in reader.poll_columns(1.0, max_records=2 * SAMPLE_OFFSETS, fields=("key",)):
            tp = TopicPartition(columns.topic, columns.partition)
            sample.append(columns)
            if columns.offsets[-1] + 1 >= ranges[tp].stop:
                reader.pause(tp)
    return sample


def split_by_murmur2(send: OutputRecords, partitions: int, keyless_partition: int) -> list[OutputRecords]:
    """Split records by the partition that the Java client would choose, keeping their order within each."""
    indexes: dict[int, list[int]] = {}
    function = HASHES[MURMUR2]
    for index, key in enumerate(send.keys):
        indexes.setdefault(keyless_partition if key is None else function(key) % partitions, []).append(index)
    keys = send.keys
    values = send.values
    times = send.timestamps
    headers = send.headers
    return [
        send._replace(
            keys=[keys[index] for index in chosen],
            values=[values[index] for index in chosen],
            timestamps=times if isinstance(times, int) else [times[index] for index in chosen],
            headers=None if headers is None else [headers[index] for index in chosen],
            partition=partition,
        )
        for partition, chosen in indexes.items()
    ]
