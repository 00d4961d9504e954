"""Protocol pitfalls that broke other brokers with real clients. These tests need no client library.

`test_matrix.py` covers some of them with real clients: the five codecs (17) and membership changes (9).
"""

import gzip
import time
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import pytest
from google_crc32c import value as crc32c

import streamlog
from streamlog.format.batch import CRC_START, parse_batch
from streamlog.wire.protocol.codec import encode_request
from tests.support.waiting import until
from tests.wire.wire_client import KEYS, WireClient, batch, fetch, fetch_fields, produce, produce_fields

pytestmark = pytest.mark.integration
MS = 1_700_000_000_000


@pytest.fixture
def cluster() -> Iterator[streamlog.Cluster]:
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("orders", partitions=2)
        yield cluster


@pytest.fixture
def address(cluster: streamlog.Cluster) -> Iterator[str]:
    with cluster.listen() as listener:
        with WireClient(listener.bootstrap_servers) as client:
            assert client.call("FindCoordinator", 3, key="billing", key_type=0)["error_code"] == 0
        yield listener.bootstrap_servers


@pytest.fixture
def client(address: str) -> Iterator[WireClient]:
    with WireClient(address) as client:
        yield client


def raw(client: WireClient, name: str, version: int, body: bytes = b"", **fields: Any) -> bytes:
    """Send a request, with a raw body if given, and return the response bytes after the correlation ID."""
    request = encode_request(KEYS[name], version, 7, None, fields)
    if body:  # after a flexible header without a client ID
        request = (12 + len(body) - 1).to_bytes(4, "big") + request[4:14] + b"\0" + body
    client.socket.sendall(request)
    frame = client._read(int.from_bytes(client._read(4), "big"))
    assert frame[:4] == b"\0\0\0\7"
    return frame[4:]


def test_01_unknown_api_versions_version_gets_a_response(client: WireClient) -> None:
    header = KEYS["ApiVersions"].to_bytes(2, "big") + b"\0\x63" + b"\0\0\0\7" + b"\xff\xff" + b"\0"
    client.socket.sendall(len(header).to_bytes(4, "big") + header)
    answer = client._read(int.from_bytes(client._read(4), "big"))
    count = int.from_bytes(answer[6:10], "big")
    assert (answer[4:6], len(answer)) == (
        b"\0\x23",
        10 + 6 * count,
    )  # a version 0 body: error code 35 and the list of APIs
    assert count > 30


def test_02_api_versions_response_header_has_no_tagged_fields(client: WireClient) -> None:
    assert raw(client, "ApiVersions", 3)[:2] == b"\0\0"  # the error code comes first
    assert raw(client, "ListGroups", 3)[:5] == b"\0" + bytes(4)  # tags, then the throttle time


def test_03_trailing_bytes_from_librdkafka_are_ignored(client: WireClient) -> None:
    # librdkafka writes four bytes for a one-byte null, which leaves three extra bytes.
    answer = raw(client, "Metadata", 12, bytes.fromhex("00000000010000"), topics=None)
    assert b"\x07orders" in answer


def test_04_null_struct_is_one_byte_not_a_varint(client: WireClient) -> None:
    answer = raw(client, "DescribeTopicPartitions", 0, topics=[])
    assert answer.endswith(b"\xff\0")  # no cursor, no tags


def test_05_responses_keep_request_order_and_acks_0_gets_none(client: WireClient) -> None:
    client.send("Fetch", 12, **fetch_fields("orders", 0, max_wait_ms=100))
    client.send("Produce", 9, **produce_fields("orders", batch(b"one"), acks=0))
    client.send("Metadata", 9, topics=[])
    assert "responses" in client.receive()
    assert "brokers" in client.receive()


@pytest.mark.parametrize("version", [5, 7])
def test_06_configs_of_a_created_topic_are_never_null(client: WireClient, version: int) -> None:
    topic = {"name": "bills", "num_partitions": 1, "replication_factor": 1}
    answer = client.call("CreateTopics", version, topics=[topic], timeout_ms=1_000)
    assert isinstance(answer["topics"][0]["configs"], list)


def test_07_fetches_have_no_session_and_whole_batches(client: WireClient) -> None:
    produce(client, "orders", batch(b"0", b"1", b"2"))
    fields = fetch_fields("orders", 1, max_bytes=1, session_id=0, session_epoch=0)
    answer = client.call("Fetch", 12, **fields)
    assert answer["session_id"] == 0
    found = parse_batch(bytes(answer["responses"][0]["partitions"][0]["records"]))
    assert (found.base_offset, found.record_count) == (0, 3)
    unknown = {"topic_id": b"?" * 16, "partitions": fields["topics"][0]["partitions"]}
    answer = client.call("Fetch", 13, **fields | {"topics": [unknown]})
    assert answer["responses"][0]["partitions"][0]["error_code"] == 100


def test_08_produce_version_12_implies_transaction_version_2(client: WireClient) -> None:
    answer = client.call("ApiVersions", 3)
    produce_max = {api["api_key"]: api["max_version"] for api in answer["api_keys"]}[0]
    levels = {feature["name"]: feature["max_version_level"] for feature in answer["finalized_features"]}
    assert (produce_max >= 12) == (levels.get("transaction.version", 0) >= 2)


def join(client: WireClient, member_id: str = "", **fields: Any) -> None:
    protocols = [{"name": "range", "metadata": b""}]
    timeouts = {"session_timeout_ms": 10_000, "rebalance_timeout_ms": 10_000}
    who = {"group_id": "billing", "member_id": member_id, "protocol_type": "consumer", "protocols": protocols}
    client.send("JoinGroup", 9, **timeouts | who | fields)


def sync(client: WireClient, joined: Any, *members: str) -> bytes:
    assignments = [{"member_id": member, "assignment": member.encode()} for member in members]
    who = {"generation_id": joined["generation_id"], "member_id": joined["member_id"]}
    return bytes(
        client.call("SyncGroup", 5, group_id="billing", assignments=assignments, **who)["assignment"]
    )


def test_09_join_responses_are_built_when_the_rebalance_completes(address: str) -> None:
    """No member is left waiting if the next rebalance starts before the responses have been read."""
    with ExitStack() as stack:
        one, two, late = [stack.enter_context(WireClient(address)) for _ in range(3)]
        for member in (one, two):
            join(member)
        ids = [member.receive()["member_id"] for member in (one, two)]
        join(one, ids[0])
        generation = one.receive()["generation_id"]
        sync(one, {"generation_id": generation, "member_id": ids[0]}, ids[0])

        def wait_for(state: str) -> None:
            asked = {"groups": ["billing"]}
            until(lambda: late.call("DescribeGroups", 5, **asked)["groups"][0]["group_state"] == state)

        for _ in range(10):
            join(one, ids[0])  # the leader starts a rebalance
            wait_for("PreparingRebalance")
            join(two, ids[1])  # completes it
            wait_for("CompletingRebalance")
            join(late)
            late_id = late.receive()["member_id"]
            join(late, late_id)  # starts the next one
            assert [member.receive()["generation_id"] for member in (one, two)] == [generation + 1] * 2
            for member, member_id in ((one, ids[0]), (two, ids[1])):
                join(member, member_id)
            assert {member.receive()["generation_id"] for member in (one, two, late)} == {generation + 2}
            gone = [{"member_id": late_id, "group_instance_id": None}]
            assert late.call("LeaveGroup", 5, group_id="billing", members=gone)["error_code"] == 0
            join(one, ids[0])
            wait_for("PreparingRebalance")
            join(two, ids[1])
            generation = {member.receive()["generation_id"] for member in (one, two)}.pop()
            assert sync(one, {"generation_id": generation, "member_id": ids[0]}, *ids) == ids[0].encode()


def test_10_member_id_is_required_except_for_static_members(client: WireClient) -> None:
    join(client)
    answer = client.receive()
    assert (answer["error_code"], bool(answer["member_id"])) == (79, True)
    join(client, group_instance_id="one")
    first = client.receive()
    assert first["error_code"] == 0
    assert sync(client, first, first["member_id"]) == first["member_id"].encode()
    join(client, group_instance_id="one")  # the member restarts
    again = client.receive()
    assert again["member_id"] != first["member_id"]
    assert (again["generation_id"], again["skip_assignment"]) == (first["generation_id"], True)
    assert sync(client, again) == first["member_id"].encode()


def test_11_a_new_group_does_not_wait_for_others(client: WireClient) -> None:
    took_s = []
    for group_id in ("a", "b", "c", "d", "e"):
        began = time.monotonic()
        join(client, group_id=group_id, group_instance_id="one")
        client.receive()
        took_s.append(time.monotonic() - began)
    assert min(took_s) < 2, "Kafka's own default is to wait three seconds"


def test_12_timeouts_and_topics_of_groups_are_checked(client: WireClient) -> None:
    join(client, session_timeout_ms=1)
    assert client.receive()["error_code"] == 26
    partitions = [{"partition_index": 0, "committed_offset": 1}]
    committed = client.call(
        "OffsetCommit", 8, group_id="g", topics=[{"name": "no", "partitions": partitions}]
    )
    assert committed["topics"][0]["partitions"][0]["error_code"] == 3


def test_13_last_five_batches_are_deduplicated_and_gaps_are_rejected(client: WireClient) -> None:
    known = client.call("InitProducerId", 4, transactional_id=None)
    stamp = {"producer_id": known["producer_id"], "producer_epoch": 0}
    batches = [batch(b"%d" % number, base_sequence=number, **stamp) for number in range(7)]
    assert [produce(client, "orders", one)["base_offset"] for one in batches[:5]] == [0, 1, 2, 3, 4]
    assert [produce(client, "orders", one)["base_offset"] for one in batches[:5]] == [0, 1, 2, 3, 4]
    assert produce(client, "orders", batches[6])["error_code"] == 45


def test_14_transactions_end_with_a_control_batch(client: WireClient) -> None:
    known = client.call("InitProducerId", 4, transactional_id="t", transaction_timeout_ms=10_000)
    stamp = {"producer_id": known["producer_id"], "producer_epoch": known["producer_epoch"]}
    who = {f"v3_and_below_{name}": value for name, value in stamp.items()}
    topics = [{"name": "orders", "partitions": [0]}]
    client.call("AddPartitionsToTxn", 3, v3_and_below_transactional_id="t", v3_and_below_topics=topics, **who)
    records = batch(b"one", transactional=True, base_sequence=0, **stamp)
    assert produce(client, "orders", records, transactional_id="t")["error_code"] == 0
    latest = [{"name": "orders", "partitions": [{"partition_index": 0, "timestamp": -1}]}]

    def ends() -> list[int]:
        answers = [client.call("ListOffsets", 7, isolation_level=level, topics=latest) for level in (0, 1)]
        return [answer["topics"][0]["partitions"][0]["offset"] for answer in answers]

    assert ends() == [1, 0]
    assert client.call("EndTxn", 3, transactional_id="t", committed=False, **stamp)["error_code"] == 0
    assert ends() == [2, 2]
    found = fetch(client, "orders", 1, isolation_level=1)
    assert found["aborted_transactions"] == [{"producer_id": stamp["producer_id"], "first_offset": 0}]
    marker = parse_batch(bytes(found["records"]))
    assert marker.attributes & 0x30 == 0x30
    assert bytes(found["records"])[61:].count(b"\0\0\0\0") >= 1  # key: version 0, type 0 (abort)


def test_15_timestamp_lookup_finds_individual_records(client: WireClient) -> None:
    produce(client, "orders", batch(b"0", b"1", b"2", timestamps=[MS, MS + 50, MS + 20]))

    def found(timestamp: int) -> tuple[int, int]:
        wanted = [{"name": "orders", "partitions": [{"partition_index": 0, "timestamp": timestamp}]}]
        answer = client.call("ListOffsets", 7, topics=wanted)["topics"][0]["partitions"][0]
        return answer["offset"], answer["timestamp"]

    assert found(MS + 1) == (1, MS + 50)
    assert found(-3) == (1, MS + 50)  # the record with the maximum timestamp


def test_16_errors_use_kafka_error_codes(cluster: streamlog.Cluster, client: WireClient) -> None:
    cluster.create_topic("profiles", config={"cleanup.policy": "compact"})
    assert produce(client, "orders", batch(b"x" * 2_000_000))["error_code"] == 10
    keyless = produce(client, "profiles", batch(b"x"))
    assert (keyless["error_code"], [one["batch_index"] for one in keyless["record_errors"]]) == (87, [0])

    def created(name: str, **config: str) -> int:
        configs = [{"name": option.replace("_", "."), "value": value} for option, value in config.items()]
        topic = {"name": name, "num_partitions": 1, "replication_factor": 1, "configs": configs}
        return int(client.call("CreateTopics", 7, topics=[topic])["topics"][0]["error_code"])

    assert (created("no/slash"), created("bills", cleanup_policy="burn")) == (17, 40)
    known = client.call("InitProducerId", 4, transactional_id="t", transaction_timeout_ms=2**31 - 1)
    assert known["error_code"] == 50


def test_17_batch_body_is_stored_unchanged_in_its_codec(client: WireClient) -> None:
    plain = batch(b"compressed by the client")
    sent = bytearray(plain[:61] + gzip.compress(plain[61:], compresslevel=1))
    sent[8:12] = (len(sent) - 12).to_bytes(4, "big")
    sent[CRC_START + 1] |= 1
    sent[17:21] = crc32c(bytes(sent[CRC_START:])).to_bytes(4, "big")
    assert produce(client, "orders", bytes(sent))["error_code"] == 0
    assert bytes(fetch(client, "orders", 0)["records"])[CRC_START:] == sent[CRC_START:]


@pytest.mark.parametrize(("is_allowed", "code"), [(True, 0), (False, 3)])
def test_18_topic_is_auto_created_only_if_the_client_allows_it(
    client: WireClient, is_allowed: bool, code: int
) -> None:
    topics = [{"name": "bills"}]
    answer = client.call("Metadata", 9, topics=topics, allow_auto_topic_creation=is_allowed)
    assert answer["topics"][0]["error_code"] == code


def test_19_metadata_advertises_an_ip_address_not_a_host_name(address: str, client: WireClient) -> None:
    (broker,) = client.call("Metadata", 9, topics=[])["brokers"]
    assert f"{broker['host']}:{broker['port']}" == address
    assert broker["host"] == "127.0.0.1"
