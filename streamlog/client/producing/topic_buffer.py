"""The open batches of a topic, and the grouping of records by partition.

    columns --partitioner--> the records of each partition --> its open batch

The code works on whole columns, so Python's call overhead is paid once per `send_many` call and not once per
record.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from streamlog._native import speedups
from streamlog.client.producing.expiry import ExpiredRecords, retention_ms_of
from streamlog.client.producing.outgoing import Outgoing
from streamlog.client.producing.partitioner import Crc32Partitioner, create_partitioner
from streamlog.config import ProducerConfig, TopicConfig
from streamlog.config.durations import AWARE_DATETIME, timestamp_ms
from streamlog.core.cluster.cluster_image import TopicImage
from streamlog.core.replica.timestamps import timestamp_rejection_reason
from streamlog.errors import ConfigError, InvalidTimestampError, UnknownTopicOrPartitionError
from streamlog.runtime import RandomSource

if TYPE_CHECKING:
    from streamlog.client.producing.gate import Gate
    from streamlog.client.producing.producer_batch import ProducerBatch


class TopicBuffer:
    """A topic's partitioner and open batches (one per partition). Replaced when its metadata changes.

    Everything that `send` needs is stored here, in `__slots__`.
    """

    __slots__ = (
        "image", "images", "count", "batches", "partitioner", "place", "hashes", "batch_bytes", "large_bytes",
        "message_bytes_max", "gate", "wall_ns", "serializes", "topic_config", "age_ms_min", "age_ms_max",
        "retention_ms", "expired",
    )  # fmt: skip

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
        self.image = image
        self.images = images
        self.gate = gate
        self.wall_ns = wall_ns
        self.serializes = config.key_serializer is not None or config.value_serializer is not None
        self.message_bytes_max = message_bytes_max = topic_config.max_message_bytes
        self.topic_config = topic_config
        self.age_ms_min = -topic_config.message_timestamp_after_max_ms
        self.age_ms_max = topic_config.message_timestamp_before_max_ms
        self.retention_ms = retention_ms_of(topic_config)
        self.expired = expired
        self.batch_bytes = min(config.batch_size, message_bytes_max // 2)
        # A larger record could push an open batch over the topic's limit, so it starts a new batch.
        self.large_bytes = message_bytes_max // 6
        self.count = len(image.partitions)
        self.batches: list[ProducerBatch | None] = [None] * self.count
        spec = "sticky" if config.partitioner_ignore_keys else config.partitioner
        leaderless = [number for number, partition in enumerate(image.partitions) if partition.leader < 0]
        self.partitioner = create_partitioner(spec, image.name, rng, leaderless)
        partition_of = self.partitioner.one
        count = self.count
        self.hashes = isinstance(self.partitioner, Crc32Partitioner)
        self.place: Callable[[bytes | None, bytes | None], int] = lambda key, value: partition_of(
            key, count, value
        )
        if count == 1 and isinstance(spec, str):
            self.place = lambda key, value: 0

    def open_batches(self) -> list[ProducerBatch]:
        return [batch for batch in self.batches if batch is not None]

    def checked_timestamp(self, timestamp: object, count: int = 1, column: list[int] | None = None) -> int:
        """Return a timestamp in ms. Raises InvalidTimestampError now, so it cannot fail a whole batch.

        Also warn if retention has already expired it. It is the timestamp of `count` records or, if their
        `column` is given, the oldest one.
        """
        if isinstance(timestamp, bool) or not isinstance(timestamp, int) or not 0 <= timestamp < 2**63:
            if (ms := timestamp_ms(timestamp)) is not timestamp:
                return self.checked_timestamp(ms, count, column)
            raise InvalidTimestampError(
                f"invalid timestamp={timestamp!r}: expected milliseconds since the epoch, as an integer "
                f"from 0 to 2**63-1, {AWARE_DATETIME}, or None for the current time",
                timestamp=timestamp,
            )
        config = self.topic_config
        if config.message_timestamp_type == "CreateTime":
            age_ms = self.wall_ns() // 1_000_000 - timestamp
            if not self.age_ms_min <= age_ms <= self.age_ms_max:
                problem = timestamp_rejection_reason(timestamp, timestamp + age_ms, config)
                raise InvalidTimestampError(
                    f"topic {self.image.name!r}: {problem}", topic=self.image.name, timestamp=timestamp
                )
            if age_ms > self.retention_ms and self.expired is not None:
                self.expired.add(self, timestamp, count, column)
        return timestamp

    def checked_partition(self, partition: object) -> int:
        """Validate an explicit partition. Raises UnknownTopicOrPartitionError or ConfigError."""
        if type(partition) is not int:
            raise ConfigError(
                f"invalid partition={partition!r:.80}: expected an integer from 0 to {self.count - 1}, or "
                "None to let the partitioner choose",
                option="partition",
                value=partition,
                allowed=f"0 to {self.count - 1}, or None",
            )
        if 0 <= partition < self.count:
            return partition
        raise UnknownTopicOrPartitionError(
            f"topic {self.image.name!r} has no partition {partition!r}; expected 0 to {self.count - 1}, or None",
            topic=self.image.name,
            partition=partition,
        )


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
