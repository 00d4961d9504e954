"""The open batches of a topic, and the grouping of records by partition.

    columns --partitioner--> the records of each partition --> its open batch

The code works on whole columns, so Python's call overhead is paid once per `send_many` call and not once per
record.
"""

from collections.abc import Callable, Mapping

from streamlog._native import speedups
from streamlog.client.producing.expiry import ExpiredRecords
from streamlog.client.producing.outgoing import Outgoing
from streamlog.client.producing.partitioner import Crc32Partitioner
from streamlog.client.producing.topic_plan import TopicPlan
from streamlog.config import ProducerConfig, TopicConfig
from streamlog.core.cluster.cluster_image import TopicImage
from streamlog.runtime import RandomSource
lazy from streamlog.client.producing.gate import Gate
lazy from streamlog.client.producing.producer_batch import ProducerBatch


class TopicBuffer(TopicPlan):
    """A producer's plan of a topic, with its open batches (one per partition).

    Everything that `send` needs is stored here, in `__slots__`.
    """

    __slots__ = ("images", "batches", "batch_bytes", "large_bytes", "gate", "serializes")

    def __init__(
        self,
        image: TopicImage,
        images: Mapping[str, TopicImage],
        config: ProducerConfig,
        topic_config: TopicConfig,
        rng: RandomSource,
        gate: Gate,
        wall_ns: Callable[[], int],
        expired: ExpiredRecords | None = None,
    ) -> None:
        """Create the buffer. `images` maps topic names to current metadata, and `gate` applies backpressure.

        Batch sizes are estimates, so batches are kept well below the topic's `max.message.bytes`.
        """
        super().__init__(image, config, topic_config, rng, wall_ns, expired)
        self.images = images
        self.gate = gate
        self.serializes = config.key_serializer is not None or config.value_serializer is not None
        self.batch_bytes = min(config.batch_size, self.message_bytes_max // 2)
        # A larger record could push an open batch over the topic's limit, so it starts a new batch.
        self.large_bytes = self.message_bytes_max // 6
        self.batches: list[ProducerBatch | None] = [None] * self.count

    def open_batches(self) -> list[ProducerBatch]:
        return [batch for batch in self.batches if batch is not None]


def by_partition(
    buffer: TopicBuffer, records: Outgoing
) -> tuple[list[tuple[int, Outgoing]], list[int] | None]:
    """Group records by partition.

    Also return the input index of each record in the grouped order, or None if the order is unchanged.
    """
    count = buffer.count
    total = len(records.keys)
    is_dense = count <= 4 * total
    partitioner = buffer.partitioner
    if speedups is not None and is_dense and count > 1 and isinstance(partitioner, Crc32Partitioner):
        found: list[list[int]] | None = speedups.by_partition(records.keys, count, partitioner.current(count))
        if found is not None:
            return _parts_of(records, [(number, indexes) for number, indexes in enumerate(found) if indexes])
    partitions = partitioner.assign(records.keys, count, records.values)
    first = partitions[0]
    if partitions.count(first) == total:
        return [(first, records)], None
    if is_dense:
        indexes_of: list[list[int]] = [[] for _ in range(count)]
        for index, partition in enumerate(partitions):
            indexes_of[partition].append(index)
        numbered = [(partition, indexes) for partition, indexes in enumerate(indexes_of) if indexes]
    else:
        sparse: dict[int, list[int]] = {}
        for index, partition in enumerate(partitions):
            sparse.setdefault(partition, []).append(index)
        numbered = sorted(sparse.items())
    return _parts_of(records, numbered)


def _parts_of(
    records: Outgoing, numbered: list[tuple[int, list[int]]]
) -> tuple[list[tuple[int, Outgoing]], list[int] | None]:
    if len(numbered) == 1:
        return [(numbered[0][0], records)], None
    parts = [(partition, records.chosen(indexes)) for partition, indexes in numbered]
    return parts, [index for _, indexes in numbered for index in indexes]
