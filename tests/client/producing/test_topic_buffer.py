"""Tests for validating records and splitting columns into batches by partition and size."""

import random
from typing import Any
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from streamlog import Cluster
from streamlog.backends.local.admin import brokers_of
from streamlog.client.producing.checks import check_headers, split_items
from streamlog.client.producing.gate import Gate
from streamlog.client.producing.outgoing import RECORD_OVERHEAD_BYTES, Outgoing, of_each, record_sizes
from streamlog.client.producing.topic_buffer import TopicBuffer, by_partition
from streamlog.config import ProducerConfig, TopicConfig
from streamlog.errors import SerializationError, UnknownTopicOrPartitionError


def buffer_of(cluster: Cluster, partitions: int, **options: Any) -> TopicBuffer:
    cluster.create_topic("t", partitions=partitions)
    image = brokers_of(cluster).topic("t")
    config, gate = ProducerConfig.from_options(options), Gate(1_048_576)
    return TopicBuffer(image, {"t": image}, config, TopicConfig(), random.Random(7), gate, lambda: 0)


def test_pairs_become_columns() -> None:
    columns = split_items([(b"a", b"1"), (None, b"2")])
    assert columns is not None and columns[:2] == ([b"a", None], [b"1", b"2"])
    assert split_items([]) == ([], [], True)


def test_wrong_tuple_length_is_named_in_the_error() -> None:
    with pytest.raises(SerializationError, match="tuple of length 3"):
        split_items([(b"a", b"1"), (b"a", b"b", b"c")])


@given(st.lists(st.integers(0, 400), min_size=1, max_size=60), st.integers(0, 1500))
def test_a_piece_takes_what_fits_and_at_least_one(sizes: list[int], capacity: int) -> None:
    records = Outgoing([None] * len(sizes), [b"x" * size for size in sizes], list(range(len(sizes))))
    seen: list[int] = []
    for piece, piece_bytes in records.pieces(records.size_bytes(), capacity):
        count, start = len(piece.values), len(seen)
        assert piece_bytes == piece.size_bytes() == sum(sizes[start : start + count]) + 8 * count
        assert piece_bytes <= capacity or count == 1, "took more than fits"
        end = start + count
        left_out = end < len(sizes) and piece_bytes + sizes[end] + RECORD_OVERHEAD_BYTES <= capacity
        assert not left_out, "left out what fits"
        seen += piece.timestamps  # type: ignore[operator]
    assert seen == list(range(len(sizes)))


@given(st.lists(st.tuples(st.none() | st.binary(max_size=9), st.none() | st.binary(max_size=9)), min_size=1))
def test_record_sizes_handles_null_keys_and_values(
    pairs: list[tuple[bytes | None, bytes | None]],
) -> None:
    keys, values = [key for key, _ in pairs], [value for _, value in pairs]
    estimated = record_sizes(keys, values)
    assert estimated == [RECORD_OVERHEAD_BYTES + len(key or b"") + len(value or b"") for key, value in pairs]
    assert estimated == [record_sizes([key], [value])[0] for key, value in pairs]


@given(st.lists(st.one_of(st.none(), st.binary(max_size=3)), min_size=1, max_size=80), st.integers(1, 40))
def test_grouping_by_partition_keeps_every_record_in_order(keys: list[bytes | None], partitions: int) -> None:
    import streamlog

    with streamlog.open(":memory:gathering") as cluster:
        if "t" in cluster.topics:
            cluster.delete_topic("t")
        buffer = buffer_of(cluster, partitions)
        values: list[bytes | None] = [b"%d" % number for number in range(len(keys))]
        parts, order = by_partition(buffer, Outgoing(keys, values, 0))
    flat = [value for _, part in parts for value in part.values]
    assert flat == [values[index] for index in (range(len(keys)) if order is None else order)]
    assert sorted(flat, key=lambda value: int(value or b"")) == values
    for partition, part in parts:
        assert 0 <= partition < partitions
        assert part.values == sorted(part.values, key=lambda value: int(value or b"")), (
            "reordered within a partition"
        )
        assert part.keys == [keys[int(value or b"")] for value in part.values]
        assert {crc32(key) % partitions for key in part.keys if key is not None} <= {partition}


def test_batch_size_is_capped_well_below_the_topic_limit(cluster: Cluster) -> None:
    buffer = buffer_of(cluster, 1, batch_size=10_000_000)
    assert buffer.batch_bytes + buffer.large_bytes < 1_048_588 * 0.7
    assert buffer_of.__defaults__ is None and buffer.batch_bytes < 10_000_000


def test_chosen_partitions_are_checked(cluster: Cluster) -> None:
    buffer = buffer_of(cluster, 2)
    assert buffer.checked_partition(1) == 1
    with pytest.raises(UnknownTopicOrPartitionError, match="0 to 1"):
        buffer.checked_partition(2)


def test_headers_become_a_tuple_of_pairs() -> None:
    assert check_headers([("a", b"1"), ["b", None]]) == (("a", b"1"), ("b", None))  # type: ignore[list-item]
    assert check_headers({"a": bytearray(b"1")}) == (("a", b"1"),)  # type: ignore[arg-type]
    assert check_headers(iter(())) == ()


def test_consecutive_identical_headers_are_checked_once() -> None:
    calls = []
    one, other = [("file", b"a")], [("file", b"a")]
    found = of_each(lambda headers: calls.append(headers) or len(calls), [one, one, other, one])
    assert list(found) == [1, 1, 2, 3]
    assert [id(headers) for headers in calls] == [id(one), id(other), id(one)]
