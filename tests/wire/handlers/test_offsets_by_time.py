from threading import Event

import pytest

import streamlog
from streamlog.errors import OffsetNotAvailableError
from streamlog.wire.handlers import offsets_by_time
from tests.wire.wire_client import WireClient, batch, produce


def ask(client: WireClient, timestamp: int, version: int = 9, **fields: int) -> tuple[int, int, int]:
    part = {"partition_index": 0, "timestamp": timestamp, **fields}
    response = client.call("ListOffsets", version, topics=[{"name": "orders", "partitions": [part]}])
    found = response["topics"][0]["partitions"][0]
    return found["error_code"], found["offset"], found["timestamp"]


@pytest.mark.parametrize(
    ("timestamp", "expected"),
    [
        (-1, (0, 4, -1)),
        (-2, (0, 0, -1)),
        (-3, (0, 3, 40)),
        (-4, (0, 0, -1)),
        (-5, (0, -1, -1)),
        (-6, (35, -1, -1)),
        (15, (0, 1, 30)),
        (25, (0, 1, 30)),
        (41, (0, -1, -1)),
    ],
)
def test_offsets_by_time(client: WireClient, timestamp: int, expected: tuple[int, int, int]) -> None:
    produce(client, "orders", batch(*[b"x"] * 4, timestamps=[10, 30, 20, 40]))
    assert ask(client, timestamp) == expected


def test_empty_partition_has_start_and_end_offsets_but_no_timestamp_matches(client: WireClient) -> None:
    assert [ask(client, timestamp)[1] for timestamp in (-1, -2, -3, -4, 0)] == [0, 0, -1, 0, -1]


def test_special_timestamps_require_a_minimum_version(client: WireClient) -> None:
    produce(client, "orders", batch(b"x"))
    assert [ask(client, -4, version)[0] for version in (7, 8)] == [35, 0]
    assert [ask(client, -6, version)[:2] for version in (10, 11)] == [(35, -1), (0, -1)]


@pytest.mark.parametrize(
    ("timestamp", "most", "expected"), [(-1, 1, [2]), (-2, 5, [0]), (25, 1, [1]), (41, 1, []), (-1, 0, [])]
)
def test_version_0_returns_old_style_offsets(
    client: WireClient, timestamp: int, most: int, expected: list[int]
) -> None:
    """librdkafka 1.7 and earlier use version 0 to find start and end offsets."""
    produce(client, "orders", batch(b"x", b"x", timestamps=[10, 30]))
    part = {"partition_index": 0, "timestamp": timestamp, "max_num_offsets": most}
    response = client.call("ListOffsets", 0, topics=[{"name": "orders", "partitions": [part]}])
    found = response["topics"][0]["partitions"][0]
    assert (found["error_code"], found["old_style_offsets"]) == (0, expected)


def test_duplicate_partition_is_rejected(client: WireClient) -> None:
    parts = [{"partition_index": index, "timestamp": -1} for index in (0, 1, 0)]
    response = client.call("ListOffsets", 8, topics=[{"name": "orders", "partitions": parts}])
    assert [one["error_code"] for one in response["topics"][0]["partitions"]] == [42, 0, 42]


@pytest.mark.parametrize(("version", "code"), [(4, 5), (5, 78)])
def test_new_leader_with_unknown_end_offset_returns_an_error(
    client: WireClient, monkeypatch: pytest.MonkeyPatch, version: int, code: int
) -> None:
    def unknown(*_: object) -> None:
        raise OffsetNotAvailableError("not yet")

    monkeypatch.setattr(offsets_by_time, "offset_at", unknown)
    assert ask(client, -1, version)[0] == code


def test_timestamp_search_does_not_block_other_clients(
    cluster: streamlog.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    others_are_served = Event()

    def search(*_: object) -> None:
        assert others_are_served.wait(60)

    monkeypatch.setattr(offsets_by_time, "offset_at", search)
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        part = {"partition_index": 0, "timestamp": 15}
        client.send("ListOffsets", 8, topics=[{"name": "orders", "partitions": [part]}])
        with WireClient(listener.bootstrap_servers, timeout=5) as other:
            other.call("ApiVersions", 3)
        others_are_served.set()
        assert client.receive()["topics"][0]["partitions"][0]["error_code"] == 0


def test_unknown_topic_and_unknown_leader_epoch_return_errors(client: WireClient) -> None:
    wanted = [{"name": "nowhere", "partitions": [{"partition_index": 0, "timestamp": -1}]}]
    assert client.call("ListOffsets", 8, topics=wanted)["topics"][0]["partitions"][0]["error_code"] == 3
    assert ask(client, -1, current_leader_epoch=99)[0] == 75


def test_future_leader_epoch_has_no_end_offset(client: WireClient) -> None:
    produce(client, "orders", batch(b"x"))
    wanted = [
        {"topic": "orders", "partitions": [{"partition": 0, "leader_epoch": epoch}]} for epoch in (0, 7)
    ]
    response = client.call("OffsetForLeaderEpoch", 4, topics=wanted)
    found = [topic["partitions"][0] for topic in response["topics"]]
    assert [(one["leader_epoch"], one["end_offset"]) for one in found] == [(0, 1), (-1, -1)]


def test_offset_for_leader_epoch_returns_the_end_of_each_epoch() -> None:
    def ends(client: WireClient, epoch: int) -> tuple[int, int]:
        wanted = [{"topic": "orders", "partitions": [{"partition": 0, "leader_epoch": epoch}]}]
        found = client.call("OffsetForLeaderEpoch", 4, topics=wanted)["topics"][0]["partitions"][0]
        return found["leader_epoch"], found["end_offset"]

    with streamlog.open(":memory:", brokers=2, sync="off") as cluster, cluster.listen() as listener:
        topic = cluster.create_topic("orders", replication_factor=2)
        with cluster.producer() as producer:
            producer.send_many("orders", [(None, b"x")] * 3)
        first, epoch = topic[0].leader, topic[0].leader_epoch
        assert first is not None
        cluster.brokers[first].stop()
        with cluster.producer(acks=1) as producer:
            producer.send("orders", b"y").result(10)
        with WireClient(listener.bootstrap_servers.split(",")[1 - first]) as client:
            assert ends(client, epoch) == (epoch, 3)
            assert ends(client, topic[0].leader_epoch) == (topic[0].leader_epoch, 4)
