"""Fetch requests: whole batches, long polling and errors."""

import pytest

import streamlog
from streamlog.format.batch import ControlType, parse_batch, parse_header
from streamlog.wire.handlers import fetching
from tests.wire.wire_client import WireClient, batch, fetch, fetch_fields, produce, produce_fields


def values(records: memoryview) -> list[bytes | None]:
    found: list[bytes | None] = []
    at = 0
    while at < len(records):
        size = parse_header(records, at).size_bytes
        found += [record.value for record in parse_batch(bytes(records[at : at + size])).records("", 0)]
        at += size
    return found


def test_in_process_records_are_fetched_in_kafka_format(
    cluster: streamlog.Cluster, client: WireClient
) -> None:
    with cluster.producer(compression="zstd") as producer:
        for number in range(3):
            producer.send("orders", b"%d" % number, key=b"k", headers=[("h", b"1"), ("h", None)], partition=0)
            producer.flush()
    found = fetch(client, "orders", 0)
    assert values(found["records"]) == [b"0", b"1", b"2"]
    assert found["records"][16] == 2


def test_fetch_returns_the_whole_batch_containing_the_offset(client: WireClient) -> None:
    produce(client, "orders", batch(b"0", b"1", b"2"))
    produce(client, "orders", batch(b"3"))
    assert values(fetch(client, "orders", 1)["records"]) == [b"0", b"1", b"2", b"3"]
    assert values(fetch(client, "orders", 3)["records"]) == [b"3"]


def test_first_batch_is_returned_even_if_it_exceeds_the_limit(client: WireClient) -> None:
    produce(client, "orders", batch(b"x" * 1_000))
    produce(client, "orders", batch(b"y" * 1_000))
    produce(client, "orders", batch(b"z" * 1_000), partition=1)
    parts = [{"partition": index, "fetch_offset": 0, "partition_max_bytes": 10} for index in (0, 1)]
    response = client.call(
        "Fetch", 12, **fetch_fields("orders", 0) | {"topics": [{"topic": "orders", "partitions": parts}]}
    )
    first, second = response["responses"][0]["partitions"]
    assert [len(values(first["records"])), len(second["records"])] == [1, 0]


def test_response_size_is_capped_regardless_of_the_requested_limits(
    client: WireClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fetching, "FETCH_BYTES_MAX", 2_500)
    for _ in range(4):
        produce(client, "orders", batch(b"x" * 1_000))
    part = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 2**31 - 1}
    fields = fetch_fields("orders", 0, max_bytes=2**31 - 1, min_bytes=2**31 - 1, max_wait_ms=60_000)
    response = client.call("Fetch", 12, **fields | {"topics": [{"topic": "orders", "partitions": [part]}]})
    assert len(values(response["responses"][0]["partitions"][0]["records"])) == 2


def test_duplicate_partition_is_read_once(client: WireClient) -> None:
    produce(client, "orders", batch(b"0"))
    part = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}
    wanted = [{"topic": "orders", "partitions": [part] * 3}]
    response = client.call("Fetch", 12, **fetch_fields("orders", 0) | {"topics": wanted})
    assert [values(one["records"]) for one in response["responses"][0]["partitions"]] == [[b"0"]]


def test_incremental_fetch_returns_session_id_not_found(client: WireClient) -> None:
    produce(client, "orders", batch(b"x"))
    for session_id, epoch, code in ((0, -1, 0), (7, 0, 0), (7, 3, 70)):
        fields = fetch_fields("orders", 0, session_id=session_id, session_epoch=epoch)
        response = client.call("Fetch", 12, **fields)
        assert (response["error_code"], response["session_id"], len(response["responses"])) == (
            code,
            0,
            not code,
        )


@pytest.mark.parametrize(
    ("topic", "partition", "offset", "code"),
    [("nowhere", 0, 0, 3), ("orders", 9, 0, 3), ("orders", 0, 1, 1), ("orders", 0, -5, 1)],
)
def test_missing_partition_or_offset_fails_immediately(
    client: WireClient, topic: str, partition: int, offset: int, code: int
) -> None:
    found = fetch(client, topic, offset, partition, max_wait_ms=60_000, min_bytes=1_000_000)
    assert found["error_code"] == code


def test_fetch_waits_for_new_records(cluster: streamlog.Cluster, client: WireClient) -> None:
    for number in range(50):
        client.send("Fetch", 12, **fetch_fields("orders", number, max_wait_ms=60_000))
        with cluster.producer() as producer:
            producer.send("orders", b"%d" % number, partition=0)
        found = client.receive()["responses"][0]["partitions"][0]
        assert values(found["records"]) == [b"%d" % number]


@pytest.mark.parametrize("version", [4, 11, 12])
def test_listener_survives_a_response_that_ends_with_records(client: WireClient, version: int) -> None:
    produce(client, "orders", batch(b"0"))
    for _ in range(2):  # before version 12, the records are the last field
        response = client.call("Fetch", version, **fetch_fields("orders", 0))
        assert values(response["responses"][0]["partitions"][0]["records"]) == [b"0"]


def test_fetch_below_min_bytes_returns_after_max_wait(client: WireClient) -> None:
    produce(client, "orders", batch(b"one"))
    found = fetch(client, "orders", 0, min_bytes=1_000_000, max_wait_ms=30)
    assert values(found["records"]) == [b"one"]


def test_fetch_at_its_size_limit_does_not_wait_for_min_bytes(client: WireClient) -> None:
    for _ in range(3):
        produce(client, "orders", batch(b"x" * 1_000))
    part = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 2_500}
    fields = fetch_fields("orders", 0, min_bytes=2_500, max_wait_ms=60_000)
    response = client.call("Fetch", 12, **fields | {"topics": [{"topic": "orders", "partitions": [part]}]})
    assert len(values(response["responses"][0]["partitions"][0]["records"])) == 2


def test_deleting_the_topic_completes_a_waiting_fetch(cluster: streamlog.Cluster, client: WireClient) -> None:
    client.send("Fetch", 12, **fetch_fields("orders", 0, max_wait_ms=60_000))
    cluster.delete_topic("orders")
    assert client.receive()["responses"][0]["partitions"][0]["error_code"] in (3, 6)


def test_read_committed_fetch_lists_aborted_transactions(
    cluster: streamlog.Cluster, client: WireClient
) -> None:
    with cluster.producer(transactional_id="t") as producer:
        with pytest.raises(ZeroDivisionError), producer.transaction():
            producer.send("orders", b"aborted", partition=0)
            producer.flush()
            raise ZeroDivisionError
        with producer.transaction():
            producer.send("orders", b"committed", partition=0)
        with producer.transaction():
            producer.send("orders", b"open", partition=0)
            producer.flush()
            committed = fetch(client, "orders", 0, isolation_level=1)
            everything = fetch(client, "orders", 0)
    assert [aborted["first_offset"] for aborted in committed["aborted_transactions"]] == [0]
    assert committed["last_stable_offset"] == 4
    assert everything["aborted_transactions"] is None
    assert len(everything["records"]) > len(committed["records"])


@pytest.mark.parametrize("continues", [False, True])
def test_compacted_abort_does_not_hide_later_records(
    cluster: streamlog.Cluster, client: WireClient, continues: bool
) -> None:
    """Clients skip a producer's records from the first aborted one to its marker (CompletedFetch)."""
    cluster.create_topic("c", config={"cleanup.policy": "compact", "delete.retention.ms": "0"})
    with cluster.producer(transactional_id="x") as producer, cluster.producer() as other:
        with pytest.raises(RuntimeError), producer.transaction():
            producer.send("c", b"aborted", key=b"a").result()
            raise RuntimeError
        for number in range(4):
            if continues and number == 2:
                with producer.transaction():
                    producer.send("c", b"committed", key=b"b").result()
            other.send("c", b"other", key=b"c").result()
            cluster._backend.housekeeping.run_now()
        if not continues:
            with producer.transaction():
                producer.send("c", b"committed", key=b"b").result()
    found = fetch(client, "c", 0, isolation_level=1)
    aborted = {one["producer_id"]: one["first_offset"] for one in found["aborted_transactions"]}
    read: list[bytes | None] = []
    records = found["records"]
    while records:
        one = parse_batch(records[: parse_header(records).size_bytes])
        records = records[one.size_bytes :]
        if one.is_control and one.control_record().kind is ControlType.ABORT:
            aborted.pop(one.producer_id, None)
        elif not one.is_control and aborted.get(one.producer_id, one.next_offset) > one.last_offset:
            read += one.columns().values
    assert b"committed" in read and b"aborted" not in read


def test_fetch_with_a_future_leader_epoch_is_rejected(client: WireClient) -> None:
    part = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 10, "current_leader_epoch": 99}
    fields = fetch_fields("orders", 0) | {"topics": [{"topic": "orders", "partitions": [part]}]}
    assert client.call("Fetch", 12, **fields)["responses"][0]["partitions"][0]["error_code"] == 75


def test_not_leader_error_includes_the_current_leader() -> None:
    with streamlog.open(":memory:", brokers=2, sync="off") as cluster, cluster.listen() as listener:
        topic = cluster.create_topic("orders", replication_factor=2)
        leader = topic[0].leader
        assert leader is not None
        with WireClient(listener.bootstrap_servers.split(",")[1 - leader]) as client:
            leader_hint = {"leader_id": leader, "leader_epoch": topic[0].leader_epoch}
            fields = fetch_fields("orders", 0)
            described = client.call("Metadata", 12, topics=[{"name": "orders"}])
            fields["topics"][0]["topic_id"] = described["topics"][0]["topic_id"]
            found = client.call("Fetch", 16, **fields)["responses"][0]["partitions"][0]
            assert (found["error_code"], found["current_leader"]) == (6, leader_hint)
            response = client.call("Produce", 10, **produce_fields("orders", batch(b"x")))
            written = response["responses"][0]["partition_responses"][0]
            assert (written["error_code"], written["current_leader"]) == (6, leader_hint)


def test_client_is_redirected_to_the_replica_in_its_rack() -> None:
    options = {"replica_selector_class": "rack-aware"}
    with (
        streamlog.open(":memory:", brokers=2, sync="off", **options) as cluster,
        cluster.listen() as listener,
    ):
        topic = cluster.create_topic("orders", replication_factor=2)
        leader = topic[0].leader
        assert leader is not None
        for broker in cluster.brokers:
            broker.rack = f"r{broker.id}"
        with cluster.producer() as producer:
            producer.send("orders", b"x").result(10)
        addresses = listener.bootstrap_servers.split(",")
        with WireClient(addresses[leader]) as client:
            assert fetch(client, "orders", 0, rack_id=f"r{leader}")["preferred_read_replica"] == -1
            redirected = fetch(client, "orders", 0, rack_id=f"r{1 - leader}")
            assert (redirected["preferred_read_replica"], len(redirected["records"])) == (1 - leader, 0)
        with WireClient(addresses[1 - leader]) as client:
            # A follower learns of the high watermark one fetch later.
            found = fetch(client, "orders", 0, rack_id=f"r{1 - leader}", max_wait_ms=30_000)
            assert values(found["records"]) == [b"x"]
