"""Tests for the position, buffer and fetch offset invariants of an assigned partition."""

import random

import pytest

from streamlog import Cluster, Topic, TopicPartition
from streamlog.client.consuming.assigned_partition import FIRST_FETCH_BYTES, UNKNOWN_OFFSET, AssignedPartition
from streamlog.errors import DeserializationError, OffsetOutOfRangeError
from streamlog.record import Record


def check_invariants(assigned: AssignedPartition) -> None:
    assert assigned.position <= assigned.fetch_offset, assigned
    assert 0 <= assigned.next_index <= len(assigned.buffer), assigned
    if assigned.kept is not None:
        assert not assigned.buffered and assigned.position == assigned.fetch_offset, assigned
        assert assigned.position <= assigned.kept.columns.offsets[assigned.kept.start], assigned


@pytest.fixture
def assigned(cluster: Cluster, single: Topic) -> AssignedPartition:
    """An assigned partition with 100 records in batches of 10."""
    with cluster.producer(linger_ms=10_000) as producer:
        for number in range(100):
            producer.send("single", b"%d" % number)
            if number % 10 == 9:
                producer.flush()
    return AssignedPartition(TopicPartition("single", 0), cluster._backend.partition("single", 0))


def fetch(cluster: Cluster, assigned: AssignedPartition, bytes_max: int = 1) -> bool:
    return assigned.fetch(cluster._backend.broker.reader, bytes_max, "read_uncommitted", True)


def test_initial_position_is_unknown(assigned: AssignedPartition) -> None:
    assert assigned.position == assigned.fetch_offset == UNKNOWN_OFFSET and assigned.buffered == 0
    assert "single" in repr(assigned)


def test_fetch_buffers_whole_batches_starting_at_the_position(
    cluster: Cluster, assigned: AssignedPartition
) -> None:
    assigned.seek(13)
    assert fetch(cluster, assigned)
    assert (assigned.position, assigned.fetch_offset, assigned.buffered) == (13, 20, 7)
    assert [record.offset for record in assigned.take(3, None, None)] == [13, 14, 15]
    assert (assigned.position, assigned.buffered) == (16, 4)
    assert [record.offset for record in assigned.take(99, None, None)] == [16, 17, 18, 19]
    assert assigned.position == assigned.fetch_offset == 20


def test_fetch_is_empty_at_the_end_and_raises_past_it(cluster: Cluster, assigned: AssignedPartition) -> None:
    assigned.seek(100)
    assert not fetch(cluster, assigned) and assigned.buffered == 0
    assigned.seek(101)
    with pytest.raises(OffsetOutOfRangeError):
        fetch(cluster, assigned)
    assert (assigned.position, assigned.fetch_offset) == (101, 101)


def test_fetch_size_starts_small_and_grows_to_the_limit(cluster: Cluster, single: Topic) -> None:
    size = FIRST_FETCH_BYTES // 2
    with cluster.producer(linger_ms=0) as producer:
        for _ in range(16):
            producer.send("single", b"v" * size).result()
    assigned = AssignedPartition(TopicPartition("single", 0), cluster._backend.partition("single", 0))

    def batches_fetched(bytes_max: int) -> int:
        fetch(cluster, assigned, bytes_max)
        return len(assigned.take(99, None, None))

    assigned.seek(0)
    assert [batches_fetched(8 * size) for _ in range(3)] == [1, 7, 7]
    assigned.seek(0)  # after a seek, the first record should again arrive quickly
    assert [batches_fetched(1 << 30) for _ in range(3)] == [1, 7, 8]
    assigned.seek(0)
    assert [batches_fetched(1) for _ in range(3)] == [1, 1, 1]


def test_any_sequence_of_steps_returns_each_record_once(
    cluster: Cluster, assigned: AssignedPartition
) -> None:
    rng = random.Random(7)
    for _ in range(30):
        start = rng.randrange(100)
        assigned.seek(start)
        got: list[int] = []
        while assigned.position < 100:
            if not assigned.buffered:
                fetch(cluster, assigned, rng.choice([1, 500, 10**6]))
            got += [record.offset for record in assigned.take(rng.randrange(1, 15), None, None)]
            check_invariants(assigned)
            assert assigned.position == (got[-1] + 1 if got else start)
        assert got == list(range(start, 100))


def test_records_that_are_put_back_are_returned_first(cluster: Cluster, assigned: AssignedPartition) -> None:
    assigned.seek(10)
    fetch(cluster, assigned)
    for start, count in ((10, 3), (13, 7), (20, 1)):  # part of a batch, its rest, then the next record
        if not assigned.buffered:
            fetch(cluster, assigned)
        for _ in range(2):
            taken = assigned.take(count, None, None)
            assert [record.offset for record in taken] == list(range(start, start + count))
            uncommitted_from = assigned.uncommitted_from
            assigned.put_back(taken)
            check_invariants(assigned)
            assert assigned.position == start
            assert assigned.has_uncommitted == (start > 10) and uncommitted_from == 10
        assigned.take(count, None, None)


def test_take_stops_before_an_undeserializable_record_and_then_raises(
    cluster: Cluster, assigned: AssignedPartition
) -> None:
    def failing_deserializer(record: Record) -> int:
        if record.value == b"5":
            raise DeserializationError("no")
        return int(record.value)

    assigned.seek(0)
    fetch(cluster, assigned)
    assert [record.value for record in assigned.take(99, None, failing_deserializer)] == [0, 1, 2, 3, 4]
    for _ in range(2):
        with pytest.raises(DeserializationError) as caught:
            assigned.take(99, None, failing_deserializer)
        assert (caught.value.offset, caught.value.next_offset, assigned.position) == (5, 6, 5)
    assert caught.value.record.value == b"5"  # type: ignore[attr-defined]
    assert [record.value for record in assigned.take(2, None, None)] == [b"5", b"6"], (
        "the bytes are still there"
    )
    assert [record.value for record in assigned.take(99, None, failing_deserializer)] == [7, 8, 9]


def test_an_interrupt_while_deserializing_loses_nothing(
    cluster: Cluster, assigned: AssignedPartition
) -> None:
    calls = 0

    def interrupted(record: Record) -> bytes:
        nonlocal calls
        calls += 1
        if calls == 4:
            raise KeyboardInterrupt
        return record.value

    assigned.seek(0)
    fetch(cluster, assigned)
    with pytest.raises(KeyboardInterrupt):
        assigned.take(99, None, interrupted)
    assert assigned.position == 0
    assert [record.offset for record in assigned.take(99, None, interrupted)] == list(range(10))


def test_seek_discards_buffered_records(cluster: Cluster, assigned: AssignedPartition) -> None:
    assigned.seek(0)
    fetch(cluster, assigned)
    assigned.take(3, None, None)
    assigned.seek(50)
    assert (assigned.position, assigned.fetch_offset, assigned.buffered) == (50, 50, 0)


def test_traffic_is_counted(cluster: Cluster, assigned: AssignedPartition) -> None:
    before = assigned.partition.meters.messages_out.count
    assigned.seek(0)
    fetch(cluster, assigned, 10**6)
    assert assigned.partition.meters.messages_out.count == before + 100
