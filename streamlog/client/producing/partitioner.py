"""Partitioners, which choose the partition of a record that is sent without one.

    partitioner=      record with a key                     record whose key is None
    "crc32"           crc32(key) % partitions               sticky     (the default; like librdkafka)
    "murmur2"         (murmur2(key) & 0x7fffffff) % parts   sticky     (like the Java client)
    "sticky"          sticky                                sticky     (Java: partitioner.ignore.keys)
    "round_robin"     next partition                        next partition
    callable          callable(topic, key, value, partition_count) -> int, for every record

Sticky partitioning sends all records to one partition until that partition's batch is closed, and then picks
another at random. This produces a few full batches instead of many small ones (KIP-480).

Each producer has one partitioner per topic, so each topic has its own sticky partition. The producer's hot
path passes a list of keys to `assign(keys, partition_count)`. Pass about one batch of records at a time,
because the sticky partition does not change during a call.

Invariants:
 1. 0 <= partition < partition_count. A user's callable that returns anything else causes a ConfigError.
 2. The partition of a key depends only on its bytes and the partition count. An empty key is hashed; only
    None counts as no key.
 3. Keys are hashed over all partitions, including leaderless ones, so a failure never moves a key. Records
    that may go to any partition go to one that has a leader.

Thread safety: the state is a single int. A race on it can make the distribution less even, but cannot violate
invariant 1.

Sources: KIP-480, KIP-794; Java DefaultPartitioner, Utils.murmur2, RoundRobinPartitioner,
StickyPartitionCache; librdkafka rd_kafka_msg_partitioner_consistent_random. Deviation: librdkafka also picks
a random partition for an empty key.

Not implemented: adaptive partitioning by queue length (KIP-794), because an in-process cluster has no
per-broker queue to measure.
"""

import struct
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import lru_cache
from operator import index
from typing import cast
from zlib import crc32

from streamlog.errors import ConfigError
lazy from streamlog.runtime import RandomSource

type PartitionFunction = Callable[[str, "bytes | None", "bytes | None", int], int]
"""A custom partitioner: `(topic, key, value, partition_count) -> partition`, given serialized data."""

MURMUR2_SEED = 0x9747B28C
MURMUR2_CACHE_KEYS_MAX = 16_384
"""Size of the hash cache. Hashing in pure Python takes about 2 us per key, and a cache hit 0.1 us."""


class Partitioner:
    """Base class of partitioners. An instance serves one topic of one producer."""

    def one(self, key: bytes | None, partition_count: int, value: bytes | None = None) -> int:
        """Choose the partition for one record.

        Args:
            key: The serialized key, or None.
            partition_count: The number of partitions in the topic.
            value: The serialized value, or None. Only custom partitioners use it.

        Returns:
            A partition number from 0 to `partition_count - 1`.
        """
        raise NotImplementedError

    def assign(
        self,
        keys: Sequence[bytes | None],
        partition_count: int,
        values: Sequence[bytes | None] | None = None,
    ) -> list[int]:
        """Choose the partitions for many records.

        Args:
            keys: The serialized key of each record, or None for a record without a key.
            partition_count: The number of partitions in the topic.
            values: The serialized value of each record. Only custom partitioners use them.

        Returns:
            One partition number per record, in the order of `keys`.
        """
        partition_of = self.one
        if values is None:
            return [partition_of(key, partition_count) for key in keys]
        return [partition_of(key, partition_count, value) for key, value in zip(keys, values, strict=True)]

    def on_batch_closed(self, partition: int) -> None:
        """Handle the closing of a batch, after which a sticky partitioner switches to another partition.

        Args:
            partition: The partition whose batch was closed.
        """


@lru_cache(maxsize=MURMUR2_CACHE_KEYS_MAX)
def _positive_murmur2(data: bytes) -> int:
    return murmur2(data) & 0x7FFFFFFF


def murmur2(data: bytes) -> int:
    """Compute Kafka's 32-bit murmur2 hash, which the Java client reads as a signed integer."""
    mask = 0xFFFFFFFF
    m = 0x5BD1E995
    length = len(data)
    words = length >> 2
    h = MURMUR2_SEED ^ length
    for k in struct.unpack_from(f"<{words}I", data):
        k = (k * m) & mask
        k = ((k ^ (k >> 24)) * m) & mask
        h = ((h * m) & mask) ^ k
    tail = data[words << 2 :]
    if tail:
        h = ((h ^ int.from_bytes(tail, "little")) * m) & mask
    h = ((h ^ (h >> 13)) * m) & mask
    return h ^ (h >> 15)


class StickyPartitioner(Partitioner):
    """Partitioner that ignores keys and uses one partition until that partition's batch is closed."""

    def __init__(self, rng: RandomSource, leaderless: Collection[int] = ()) -> None:
        self._rng = rng
        self._leaderless = leaderless
        self._partition = -1
        self._partition_count = 0

    def assign(
        self,
        keys: Sequence[bytes | None],
        partition_count: int,
        values: Sequence[bytes | None] | None = None,
    ) -> list[int]:
        return [self.current(partition_count)] * len(keys)

    def one(self, key: bytes | None, partition_count: int, value: bytes | None = None) -> int:
        return self.current(partition_count)

    def current(self, partition_count: int) -> int:
        self._partition_count = partition_count
        partition = self._partition
        if 0 <= partition < partition_count:
            return partition
        # No partition has been chosen yet, or the topic was recreated with fewer partitions.
        partition = self._partition = self._rng.randrange(partition_count)
        if partition in self._leaderless:
            self.on_batch_closed(partition)
        return self._partition

    def on_batch_closed(self, partition: int) -> None:
        if partition != self._partition:
            return  # keyed records filled that batch, or another thread has already switched
        if self._partition_count < 2:
            return
        if self._leaderless:
            led = [number for number in range(self._partition_count) if number not in self._leaderless]
            others = [number for number in led if number != partition] or led
            if others:
                self._partition = others[self._rng.randrange(len(others))]
            return
        # Choose among the other partitions, because this one already has a batch waiting to be written.
        drawn = self._rng.randrange(self._partition_count - 1)
        self._partition = drawn + 1 if drawn >= partition else drawn


class KeyPartitioner(StickyPartitioner):
    """Partitioner that hashes keys and uses sticky partitioning for records without a key."""

    hash: Callable[[bytes], int]

    def assign(
        self,
        keys: Sequence[bytes | None],
        partition_count: int,
        values: Sequence[bytes | None] | None = None,
    ) -> list[int]:
        if partition_count == 1:
            return [0] * len(keys)
        sticky = self.current(partition_count)
        hashed = self.hash
        return [sticky if key is None else hashed(key) % partition_count for key in keys]

    def one(self, key: bytes | None, partition_count: int, value: bytes | None = None) -> int:
        return self.current(partition_count) if key is None else self.hash(key) % partition_count


class Crc32Partitioner(KeyPartitioner):
    """The default partitioner, which hashes keys with CRC-32 like librdkafka."""

    hash = staticmethod(crc32)


class Murmur2Partitioner(KeyPartitioner):
    """Partitioner that hashes keys with murmur2 like the Java client."""

    hash = staticmethod(_positive_murmur2)


class RoundRobinPartitioner(Partitioner):
    """Partitioner that ignores keys and sends each record to the next partition."""

    def __init__(self, leaderless: Collection[int] = ()) -> None:
        self._leaderless = leaderless
        self._next = 0

    def assign(
        self,
        keys: Sequence[bytes | None],
        partition_count: int,
        values: Sequence[bytes | None] | None = None,
    ) -> list[int]:
        if self._leaderless:
            return [self.one(key, partition_count) for key in keys]
        start = self._next
        self._next = start + len(keys)
        return [number % partition_count for number in range(start, start + len(keys))]

    def one(self, key: bytes | None, partition_count: int, value: bytes | None = None) -> int:
        number = self._next
        if len(self._leaderless) < partition_count:
            while number % partition_count in self._leaderless:
                number += 1
        self._next = number + 1
        return number % partition_count


class CallablePartitioner(Partitioner):
    """Partitioner that calls a user's function and validates the result. Its exceptions propagate."""

    def __init__(self, function: PartitionFunction, topic: str) -> None:
        self._function = function
        self._topic = topic

    def one(self, key: bytes | None, partition_count: int, value: bytes | None = None) -> int:
        given = self._function(self._topic, key, value, partition_count)
        try:
            partition = -1 if isinstance(given, bool) else index(given)
        except TypeError:
            partition = -1
        if 0 <= partition < partition_count:
            return partition
        name = getattr(self._function, "__qualname__", None) or type(self._function).__name__
        raise ConfigError(
            f"partitioner {name} returned {given!r} for topic {self._topic!r}; "
            f"it must return an int from 0 to {partition_count - 1}",
            option="partitioner",
            value=repr(given),
            allowed=f"0..{partition_count - 1}",
        )


_BY_NAME: Mapping[str, Callable[[RandomSource, Collection[int]], Partitioner]] = {
    "crc32": Crc32Partitioner,
    "murmur2": Murmur2Partitioner,
    "sticky": StickyPartitioner,
    "round_robin": lambda rng, leaderless: RoundRobinPartitioner(leaderless),
}
_ALLOWED = ('"crc32"', '"murmur2"', '"round_robin"', '"sticky"', "a callable")


def create_partitioner(
    spec: object, topic: str, rng: RandomSource, leaderless: Collection[int] = ()
) -> Partitioner:
    """Create the partitioner for one topic of one producer.

    Args:
        spec: The producer's `partitioner` option.
        topic: The topic name, which is passed to a custom partitioner.
        rng: A seeded `random.Random`, the only source of randomness.
        leaderless: The partitions that currently have no leader.

    Raises:
        ConfigError: `spec` is neither the name of a partitioner nor a callable.
    """
    if isinstance(spec, str) and spec in _BY_NAME:
        return _BY_NAME[spec](rng, leaderless)
    if callable(spec):
        return CallablePartitioner(cast("PartitionFunction", spec), topic)
    raise ConfigError(
        f"invalid partitioner={spec!r}: expected one of {', '.join(_ALLOWED)}",
        option="partitioner",
        value=repr(spec),
        allowed=", ".join(_ALLOWED),
    )
