"""Tests for the partitioners: exact hash compatibility, bounds and sticky partitioning."""

import random
import zlib
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import streamlog
from streamlog.client.producing.partitioner import Partitioner, create_partitioner, murmur2
from streamlog.errors import ConfigError
from streamlog.testing import Simulation

NAMES = ["crc32", "murmur2", "sticky", "round_robin"]

# Rows 2 to 7 come from Kafka's UtilsTest.java.
MURMUR2 = [
    (b"", 275646681),
    (b"21", -973932308),
    (b"foobar", -790332482),
    (b"a-little-bit-long-string", -985981536),
    (b"a-little-bit-longer-string", -1486304829),
    (b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58897971),
    (b"abc", 479470107),
    (b"key", -1079937367),
    (b"1", -1993445489),
    (b"user-1", 1404122828),
    (b"\x00", 375494588),
    (b"\xff\xff\xff\xff", 644171429),
]
# key, {partition count: partition}
PLACED = [
    (b"user-1", {3: 2, 6: 2, 10: 8}),
    (b"foobar", {3: 0, 6: 0, 10: 6}),
    (b"key", {2: 1, 3: 1, 4: 1, 6: 1, 10: 1}),
]


def partitioner(name: object, seed: int = 1, topic: str = "t") -> Partitioner:
    return create_partitioner(name, topic, random.Random(seed))


@pytest.mark.parametrize(("key", "expected"), MURMUR2)
def test_murmur2_matches_the_java_client(key: bytes, expected: int) -> None:
    assert murmur2(key) == expected & 0xFFFFFFFF


@pytest.mark.parametrize(("key", "placed"), PLACED)
def test_murmur2_placement(key: bytes, placed: dict[int, int]) -> None:
    java = partitioner("murmur2")
    for partition_count, partition in placed.items():
        assert java.one(key, partition_count) == partition
        assert java.assign([key, None, key], partition_count)[::2] == [partition, partition]


def test_crc32_placement() -> None:
    default = partitioner("crc32")
    assert default.one(b"123456789", 1000) == 0xCBF43926 % 1000  # the check value of CRC-32
    assert default.one(b"", 7) == 0  # the empty key is hashed
    assert default.assign([b"123456789", b""], 1000) == [0xCBF43926 % 1000, 0]


@pytest.mark.parametrize(
    ("local_name", "librdkafka_name"), [("crc32", "consistent_random"), ("murmur2", "murmur2_random")]
)
def test_keyed_placement_matches_librdkafka(local_name: str, librdkafka_name: str) -> None:
    """Check the documented compatibility against confluent-kafka itself."""
    confluent_kafka = pytest.importorskip("confluent_kafka")
    placed: dict[bytes, int] = {}
    producer = confluent_kafka.Producer(
        {
            "bootstrap.servers": "ignored:1",
            "test.mock.num.brokers": 1,
            "partitioner": librdkafka_name,
            "linger.ms": 0,
            "log_level": 0,
        }
    )
    keys = [f"user-{number}".encode() * (1 + number % 5) for number in range(100)]
    for key in keys:
        producer.produce(
            "t",
            key=key,
            on_delivery=lambda error, message: placed.update({message.key(): message.partition()}),
        )
    assert producer.flush(10) == 0
    partition_count = len(producer.list_topics("t", timeout=10).topics["t"].partitions)
    assert partition_count > 1
    assert [placed[key] for key in keys] == partitioner(local_name).assign(keys, partition_count)


keys_lists = st.lists(st.none() | st.binary(max_size=40), max_size=30)


@given(keys_lists, st.integers(1, 12), st.sampled_from(NAMES), st.integers(0, 3))
def test_assign_matches_repeated_single_calls_and_stays_in_bounds(
    keys: list[bytes | None], count: int, name: str, seed: int
) -> None:
    in_bulk = partitioner(name, seed).assign(keys, count)
    single = partitioner(name, seed)
    assert in_bulk == [single.one(key, count) for key in keys]
    assert all(0 <= partition < count for partition in in_bulk)


@given(st.binary(max_size=100), st.integers(1, 50))
def test_partition_depends_only_on_the_key_bytes(key: bytes, count: int) -> None:
    assert (
        partitioner("crc32", 1).one(key, count)
        == partitioner("crc32", 2).one(key, count)
        == zlib.crc32(key) % count
    )
    assert partitioner("murmur2", 1).one(key, count) == (murmur2(key) & 0x7FFFFFFF) % count


@pytest.mark.parametrize("name", ["crc32", "murmur2", "sticky"])
def test_keyless_records_stay_together_until_the_batch_is_closed(name: str) -> None:
    sticky = partitioner(name)
    seen = []
    for _ in range(200):
        chosen = sticky.one(None, 4)
        assert sticky.assign([None] * 5, 4) == [chosen] * 5
        sticky.on_batch_closed((chosen + 1) % 4)  # closing another partition's batch has no effect
        assert sticky.one(None, 4) == chosen
        sticky.on_batch_closed(chosen)
        assert sticky.one(None, 4) != chosen
        seen.append(chosen)
    assert sorted(set(seen)) == [0, 1, 2, 3]
    assert all(30 <= seen.count(partition) <= 70 for partition in range(4))


def test_sticky_choice_follows_the_seed() -> None:
    def walk(seed: int) -> list[int]:
        sticky, walked = partitioner("sticky", seed), []
        for _ in range(20):
            walked.append(sticky.one(None, 10))
            sticky.on_batch_closed(walked[-1])
        return walked

    assert walk(7) == walk(7)
    assert walk(7) != walk(8)


def test_sticky_ignores_keys_like_kafkas_partitioner_ignore_keys() -> None:
    sticky = partitioner("sticky")
    assert len(set(sticky.assign([b"a", b"b", None, b"c"], 100))) == 1


def test_sticky_handles_one_partition_and_a_reduced_partition_count() -> None:
    sticky = partitioner("crc32")
    assert sticky.one(None, 1) == 0
    sticky.on_batch_closed(0)
    assert sticky.one(None, 1) == 0
    for seed in range(20):
        sticky = partitioner("crc32", seed)
        sticky.one(None, 100)
        assert 0 <= sticky.one(None, 2) < 2


def test_round_robin_ignores_keys() -> None:
    turns = partitioner("round_robin")
    assert turns.assign([b"a", b"a", None, b"b"], 3) == [0, 1, 2, 0]
    assert [turns.one(b"a", 3), turns.one(None, 3)] == [1, 2]
    assert turns.assign([], 3) == []
    turns.on_batch_closed(1)
    assert turns.one(b"a", 3) == 0


def test_a_callable_gets_topic_key_value_and_count() -> None:
    calls: list[tuple[object, ...]] = []

    def by_value(topic: str, key: bytes | None, value: bytes | None, partition_count: int) -> int:
        calls.append((topic, key, value, partition_count))
        return len(value or b"")

    mine = partitioner(by_value, topic="orders")
    assert mine.one(b"k", 5, b"vv") == 2
    assert mine.assign([b"k", None], 5, [b"v", None]) == [1, 0]
    assert mine.assign([b"k"], 5) == [0]
    mine.on_batch_closed(0)
    assert calls == [
        ("orders", b"k", b"vv", 5),
        ("orders", b"k", b"v", 5),
        ("orders", None, None, 5),
        ("orders", b"k", None, 5),
    ]


def always(result: Any) -> Any:
    def choose(topic: str, key: bytes | None, value: bytes | None, partition_count: int) -> Any:
        return result

    return choose


@pytest.mark.parametrize("result", [-1, 3, 2**40, None, "1", 1.0, True])
def test_invalid_result_of_a_custom_partitioner_is_named_in_the_error(result: object) -> None:
    wrong = partitioner(always(result), topic="orders")
    with pytest.raises(ConfigError, match=r"choose returned .* for topic 'orders'.*from 0 to 2") as caught:
        wrong.one(b"k", 3)
    assert caught.value.option == "partitioner"
    assert caught.value.allowed == "0..2"
    with pytest.raises(ConfigError):
        wrong.assign([b"k"], 3)


def test_custom_partitioner_exception_propagates() -> None:
    def fails(topic: str, key: bytes | None, value: bytes | None, partition_count: int) -> int:
        raise LookupError("no route")

    with pytest.raises(LookupError, match="no route"):
        partitioner(fails).one(b"k", 3)


@pytest.mark.parametrize("spec", ["murmur3", "", None, 5, "CRC32"])
def test_invalid_partitioner_error_lists_the_allowed_values(spec: object) -> None:
    with pytest.raises(ConfigError, match='"crc32", "murmur2", "round_robin", "sticky"') as caught:
        partitioner(spec)
    assert caught.value.option == "partitioner"


@pytest.mark.parametrize("name", NAMES)
def test_keyless_records_avoid_leaderless_partitions(name: str) -> None:
    chooser = create_partitioner(name, "t", random.Random(1), [1, 2])
    placed = []
    for _ in range(20):
        placed.append(chooser.one(None, 4))
        placed += chooser.assign([None] * 3, 4)
        chooser.on_batch_closed(placed[-1])
    assert set(placed) == {0, 3}
    nowhere = create_partitioner(name, "t", random.Random(1), [0, 1])
    assert nowhere.one(None, 2) in (0, 1) and set(nowhere.assign([None] * 2, 2)) <= {0, 1}


@pytest.mark.parametrize("name", ["crc32", "murmur2"])
def test_keys_stay_in_their_partition_while_it_has_no_leader(name: str) -> None:
    keys = [b"%d" % number for number in range(50)]
    healthy, troubled = partitioner(name), create_partitioner(name, "t", random.Random(1), [1, 2])
    assert healthy.assign(keys, 4) == troubled.assign(keys, 4)


def test_no_record_without_a_key_waits_for_a_broker_that_is_down() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        topic = cluster.create_topic("t", 3, replication_factor=1)
        with cluster.producer(linger_ms=0) as producer:
            producer.send("t", b"before").result()
            cluster.brokers[topic[1].leader].crash()
            while topic[1].leader is not None:
                simulation.sleep(0.1)
            assert {producer.send("t", b"x").result(5).partition for _ in range(20)} == {0, 2}
