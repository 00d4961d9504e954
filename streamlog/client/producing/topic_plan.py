"""A topic's partitioner and limits, with which `send`, `write`, `update` and `transact` check each record.

Invariant: a plan describes one `TopicImage`. When the topic's metadata changes, its user replaces the plan.
"""

from collections.abc import Callable
from typing import Protocol
from zlib import crc32

from streamlog.client.producing.expiry import ExpiredRecords, retention_ms_of
from streamlog.client.producing.outgoing import RECORD_OVERHEAD_BYTES, headers_bytes
from streamlog.client.producing.partitioner import Crc32Partitioner, create_partitioner
from streamlog.config.durations import AWARE_DATETIME, timestamp_ms
from streamlog.errors import ConfigError, InvalidTimestampError, UnknownTopicOrPartitionError
from streamlog.format.compression import CODECS
lazy from streamlog.client.producing.checks import check_size
lazy from streamlog.config import ProducerConfig, TopicConfig
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.core.replica.timestamps import timestamp_rejection_reason
lazy from streamlog.record import Headers
lazy from streamlog.runtime import RandomSource


class TombstoneRule(Protocol):
    """The part of `TombstoneCheck` that a plan needs."""

    def check(self, plan: TopicPlan, key: bytes, partition: int | None = None) -> None: ...


class TopicPlan:
    """Everything about a topic that a writer needs for each record."""

    __slots__ = (
        "image", "topic_config", "count", "partitioner", "place", "hashes", "record_bytes_max", "message_bytes_max",
        "codec", "wall_ns", "age_ms_min", "age_ms_max", "retention_ms", "expired",
    )  # fmt: skip

    def __init__(
        self,
        image: TopicImage,
        config: ProducerConfig,
        topic_config: TopicConfig,
        rng: RandomSource,
        wall_ns: Callable[[], int],
        expired: ExpiredRecords | None = None,
    ) -> None:
        self.image = image
        self.topic_config = topic_config
        self.record_bytes_max = config.max_request_size
        self.message_bytes_max = topic_config.max_message_bytes
        self.codec = CODECS[topic_config.compression_type]
        """The topic's compression, or None if it keeps the producer's."""
        self.wall_ns = wall_ns
        self.age_ms_min = -topic_config.message_timestamp_after_max_ms
        self.age_ms_max = topic_config.message_timestamp_before_max_ms
        self.retention_ms = retention_ms_of(topic_config)
        self.expired = expired
        self.count = len(image.partitions)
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

    def checked(
        self,
        key: bytes | None,
        value: bytes | None,
        headers: Headers,
        partition: object,
        timestamp: object,
        tombstones: TombstoneRule,
    ) -> tuple[int, int, int]:
        """Validate a serialized record, and return its partition, its timestamp in ms and its size in a batch."""
        size_bytes = RECORD_OVERHEAD_BYTES + len(key or b"") + len(value or b"")
        if headers:
            size_bytes += headers_bytes(headers)
        if size_bytes > self.record_bytes_max:
            check_size(size_bytes, self.record_bytes_max, self.image.name)
        number = None if partition is None else self.checked_partition(partition)
        if key is not None and value is None:
            tombstones.check(self, key, number)
        if number is None:
            # Two Python calls would cost more than the hash.
            number = crc32(key) % self.count if self.hashes and key is not None else self.place(key, value)
        if timestamp is not None:
            return number, self.checked_timestamp(timestamp), size_bytes
        wall_ns = self.wall_ns  # calling a local is twice as fast as using method syntax
        return number, wall_ns() // 1_000_000, size_bytes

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
