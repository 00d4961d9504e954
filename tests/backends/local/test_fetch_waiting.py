"""Tests for `fetch_min_bytes`, `fetch_max_wait_ms` and `fetch_max_bytes` (KIP-74), on a manual clock."""

from collections.abc import Iterator
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, Consumer, TopicPartition
from streamlog.backends.local import fetch_waiting
from streamlog.client.consuming.consumer import engine_of
from streamlog.errors import NoOffsetForPartitionError, OffsetOutOfRangeError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.storage import log

PARTITIONS = [TopicPartition("t", number) for number in range(3)]
BODY = b"x" * 200


class World:
    """A cluster with a manual clock, and a producer that writes one record per batch."""

    def __init__(self) -> None:
        self.clock = ManualClock(1_000_000)
        runtime = ThreadedRuntime(clock=self.clock)
        self.cluster: Cluster = streamlog.open(":memory:", sync="off", runtime=runtime)
        self.cluster.create_topic("t", partitions=3)
        self.producer = self.cluster.producer(linger_ms=0)

    def send(self, partition: int = 0, value: bytes = BODY) -> int:
        """Send one record and return the size of its batch in bytes."""
        self.producer.send("t", value, partition=partition).result()
        return self.stored(partition)[-1]

    def stored(self, partition: int) -> list[int]:
        backend: Any = self.cluster._backend
        _, batches = backend.broker.reader.read(backend.partition("t", partition), 0, 1 << 30)
        return [batch.size_bytes for batch in batches]

    def reader(self, **options: Any) -> Consumer:
        consumer = self.cluster.consumer(**options)
        consumer.assign(PARTITIONS)
        return consumer


@pytest.fixture
def world() -> Iterator[World]:
    world = World()
    yield world
    world.cluster.close()


def got(consumer: Consumer, **options: Any) -> list[tuple[int, int]]:
    return [(record.partition, record.offset) for record in consumer.poll(0, **options)]


def test_poll_returns_available_records_without_fetch_min_bytes(world: World) -> None:
    consumer = world.reader()
    world.send()
    assert got(consumer) == [(0, 0)] and engine_of(consumer).backend.gate is None


def test_fetch_waits_for_fetch_min_bytes_across_partitions(world: World) -> None:
    one = world.send(0)
    consumer = world.reader(fetch_min_bytes=3 * one, fetch_max_wait_ms=10_000)
    assert got(consumer) == []
    assert world.send(1) == one
    assert got(consumer) == []
    world.send(0)
    assert sorted(got(consumer)) == [(0, 0), (0, 1), (1, 0)]
    world.send(2)
    assert got(consumer) == [], "the next fetch waits again"
    world.send(2), world.send(2)
    assert got(consumer) == [(2, 0), (2, 1), (2, 2)]


def test_fetch_completes_after_fetch_max_wait_ms(world: World) -> None:
    consumer = world.reader(fetch_min_bytes=1_000_000, fetch_max_wait_ms=500)
    world.send()
    assert got(consumer) == []
    world.clock.advance(499)
    assert got(consumer) == []
    world.clock.advance(1)
    assert got(consumer) == [(0, 0)]
    world.send()
    world.clock.advance(499)
    assert got(consumer) == [], "the next fetch began when that one ended"
    world.clock.advance(1)
    assert got(consumer) == [(0, 1)]


def test_a_fetch_that_found_nothing_is_followed_by_another(world: World) -> None:
    consumer = world.reader(fetch_min_bytes=1_000_000, fetch_max_wait_ms=500)
    assert got(consumer) == []
    world.clock.advance(1_200)
    world.send()
    assert got(consumer) == []
    world.clock.advance(299)
    assert got(consumer) == [], "the third one began at 1000"
    world.clock.advance(1)
    assert got(consumer) == [(0, 0)]


def test_waiting_poll_wakes_when_enough_bytes_arrive(world: World) -> None:
    """The poll really blocks here, until another thread produces the second batch."""
    from threading import Thread

    one = world.send()
    consumer = world.reader(fetch_min_bytes=2 * one, fetch_max_wait_ms=1_000_000)
    assert got(consumer) == []
    sender = Thread(target=world.send, args=(1,))
    sender.start()
    assert len(consumer.poll(30)) == 2
    sender.join()


def test_fetched_records_are_returned_without_waiting(world: World) -> None:
    size = sum(world.send(partition) for partition in (0, 1, 2))
    consumer = world.reader(fetch_min_bytes=size, fetch_max_wait_ms=10_000)
    assert len(got(consumer, max_records=1)) == 1
    assert len(got(consumer)) == 2, "the other partitions of the same fetch are not delayed"


def test_iterating_waits_in_the_same_way(world: World) -> None:
    size = sum(world.send(partition) for partition in (0, 1, 2))
    consumer = world.reader(fetch_min_bytes=size, fetch_max_wait_ms=10_000, stop_at_end=True)
    assert sorted((record.partition, record.offset) for record in consumer) == [(0, 0), (1, 0), (2, 0)]


def test_paused_partitions_count_only_after_resume(world: World) -> None:
    one = world.send(0)
    world.send(1)
    consumer = world.reader(fetch_min_bytes=2 * one, fetch_max_wait_ms=10_000)
    consumer.pause(PARTITIONS[1])
    assert got(consumer) == []
    consumer.resume(PARTITIONS[1])
    assert sorted(got(consumer)) == [(0, 0), (1, 0)]


def test_bytes_are_counted_from_the_seek_position(world: World) -> None:
    one = world.send()
    world.send(), world.send()
    consumer = world.reader(fetch_min_bytes=3 * one, fetch_max_wait_ms=10_000)
    consumer.seek(PARTITIONS[0], 1)
    assert got(consumer) == []
    consumer.seek(PARTITIONS[0], 0)
    assert got(consumer) == [(0, 0), (0, 1), (0, 2)]


def test_each_partition_counts_at_most_max_partition_fetch_bytes(world: World) -> None:
    one = world.send()
    for _ in range(5):
        world.send()
    options = {"fetch_min_bytes": 3 * one, "max_partition_fetch_bytes": 2 * one, "fetch_max_wait_ms": 10_000}
    consumer = world.reader(**options)
    assert got(consumer) == []
    world.send(1)
    assert len(got(consumer, max_records=3)) == 3


def test_fetch_min_bytes_is_at_most_fetch_max_bytes(world: World) -> None:
    one = world.send()
    consumer = world.reader(fetch_min_bytes=100 * one, fetch_max_bytes=one, fetch_max_wait_ms=10_000)
    assert got(consumer) == [(0, 0)]


def test_errors_are_raised_without_waiting(world: World) -> None:
    world.send()
    consumer = world.reader(fetch_min_bytes=10_000, fetch_max_wait_ms=10_000, auto_offset_reset="none")
    for _ in range(2):
        with pytest.raises(NoOffsetForPartitionError):
            consumer.poll(0)
    for tp in PARTITIONS:
        consumer.seek(tp, 0)
    assert got(consumer) == []
    consumer.seek(PARTITIONS[0], 7)
    for _ in range(2):
        with pytest.raises(OffsetOutOfRangeError):
            consumer.poll(0)


def test_each_batch_is_counted_once_across_notifications(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    consumer = world.reader(fetch_min_bytes=1_000_000, fetch_max_wait_ms=10_000)
    starts: list[int] = []
    real = log.iterate_headers

    def counted(reader: Any, log_id: int, start_offset: int = 0) -> Any:
        starts.append(start_offset)
        return real(reader, log_id, start_offset)

    monkeypatch.setattr(fetch_waiting.log, "iterate_headers", counted)
    assert got(consumer) == []
    starts.clear()
    for _ in range(5):
        world.send()
        assert got(consumer) == []
    assert starts == [0, 1, 2, 3, 4]


# -- fetch_max_bytes ---------------------------------------------------------------------------------------


def test_one_poll_fetches_at_most_fetch_max_bytes_over_all_partitions(world: World) -> None:
    one = 0
    for partition in (0, 1, 2):
        for _ in range(4):
            one = world.send(partition)
    consumer = world.reader(fetch_max_bytes=5 * one + one // 2)
    rounds = []
    while records := got(consumer):
        rounds.append(records)
    assert [len(records) for records in rounds] == [5, 5, 2]
    got_all = [tp for records in rounds for tp in records]
    assert sorted(got_all) == [(partition, offset) for partition in (0, 1, 2) for offset in range(4)]


def test_first_batch_is_returned_regardless_of_its_size(world: World) -> None:
    for partition in (0, 1, 2):
        world.send(partition, BODY * 10)
    for bytes_max in (0, 1, 1_000):
        consumer = world.reader(fetch_max_bytes=bytes_max)
        assert [len(got(consumer)) for _ in range(4)] == [1, 1, 1, 0], "KIP-74"


def test_the_next_batch_comes_only_if_it_fits(world: World) -> None:
    small = world.send(0, b"")
    large = world.send(1, BODY * 5)
    world.send(2, b"")
    consumer = world.reader(fetch_max_bytes=large + small - 1, max_partition_fetch_bytes=1 << 20)
    assert [len(got(consumer)) for _ in range(3)] in ([1, 1, 1], [1, 2, 0], [2, 1, 0])
    fits = world.reader(fetch_max_bytes=large + 2 * small)
    assert len(got(fits)) == 3


def test_iterating_reads_everything_under_any_bound(world: World) -> None:
    for _ in range(3):
        for partition in (0, 1, 2):
            world.send(partition)
    consumer = world.reader(fetch_max_bytes=1, stop_at_end=True)
    assert len(list(consumer)) == 9
