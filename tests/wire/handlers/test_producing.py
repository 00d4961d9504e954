"""Produce requests: a client's batches are stored byte for byte, or rejected per partition."""

import pytest

import streamlog
from streamlog.errors import KafkaStorageError
from streamlog.format.batch import CRC_START, seal_columnar, seal_v2_columns
from streamlog.format.batch_sealed import BODY_START
from streamlog.format.compression import Codec, compress
from tests.wire.wire_client import WireClient, batch, fetch, produce, produce_fields


def with_body(change, codec=Codec.NONE):
    """Return a batch whose checksum is right, although its body has been changed."""
    sealed = seal_v2_columns(None, [b"one"], timestamps=1)
    return sealed._with_header(change(sealed.payload[BODY_START:]), codec).encode()


def test_records_of_a_real_client_are_read_in_process(cluster: streamlog.Cluster, client: WireClient) -> None:
    response = produce(client, "orders", batch(b"one", b"two", keys=[b"k", None]))
    assert (response["error_code"], response["base_offset"], response["log_start_offset"]) == (0, 0, 0)
    assert [(r.offset, r.key, r.value) for r in cluster.topic("orders")[0].read()] == [
        (0, b"k", b"one"),
        (1, None, b"two"),
    ]


def test_batches_are_fetched_byte_for_byte_as_produced(client: WireClient) -> None:
    sent = [batch(b"one"), batch(b"two", b"three")]
    for records in sent:
        produce(client, "orders", records)
    found = bytes(fetch(client, "orders", 0)["records"])
    # The leader sets the offset and epoch. The bytes from `CRC_START` on are the client's.
    assert found[CRC_START : len(sent[0])] == sent[0][CRC_START:]
    assert found[len(sent[0]) + CRC_START :] == sent[1][CRC_START:]


@pytest.mark.parametrize(
    ("records", "code"),
    [
        (None, 87),
        (b"", 87),
        (b"short", 87),
        (batch(b"one") + batch(b"two"), 87),  # only one batch per partition is allowed
        (batch(b"one")[:-1], 2),
        (batch(b"one")[:-1] + b"?", 2),  # a flipped byte
        (seal_columnar(None, [b"one"], timestamps=1).encode(), 87),  # columnar is in-process only
        (batch(b"one", b"two", offsets=[0, 5]), 87),
        (batch(b"one", producer_id=7, producer_epoch=0), 87),  # without a sequence
        (seal_v2_columns(None, [b"one"], timestamps=1).with_log_append_time(5).encode(), 32),
        (batch(b"x" * 2_000_000), 10),
        (with_body(lambda body: body[:-1]), 87),
        (with_body(lambda body: body + body), 87),
        (with_body(lambda body: body, Codec.GZIP), 87),
        pytest.param(
            with_body(lambda body: compress(Codec.ZSTD, bytes(129 << 20), 1), Codec.ZSTD), 87, id="129 MiB"
        ),
    ],
)
def test_invalid_batch_is_rejected_and_other_partitions_are_written(
    cluster: streamlog.Cluster, client: WireClient, records: bytes | None, code: int
) -> None:
    parts = [{"index": 0, "records": records}, {"index": 1, "records": batch(b"good")}]
    fields = produce_fields("orders", None) | {"topic_data": [{"name": "orders", "partition_data": parts}]}
    response = client.call("Produce", 9, **fields)
    wrong, good = response["responses"][0]["partition_responses"]
    assert (wrong["error_code"], wrong["base_offset"], good["error_code"]) == (code, -1, 0)
    assert wrong["error_message"]
    assert [
        len(partition.read()) for partition in (cluster.topic("orders")[0], cluster.topic("orders")[1])
    ] == [0, 1]


def test_unknown_partition_and_invalid_acks_return_errors(client: WireClient) -> None:
    assert produce(client, "nowhere", batch(b"one"))["error_code"] == 3
    assert produce(client, "orders", batch(b"one"), partition=7)["error_code"] == 3
    assert produce(client, "orders", batch(b"one"), acks=5)["error_code"] == 21
    assert produce(client, "__consumer_offsets", batch(b"one"))["error_code"] in (3, 17)


def test_full_disk_returns_a_retriable_storage_error(cluster: streamlog.Cluster, client: WireClient) -> None:
    cluster.brokers[0].fill_disk()
    rejected = produce(client, "orders", batch(b"x"))
    assert (rejected["error_code"], rejected["base_offset"]) == (KafkaStorageError.code, -1)
    cluster.brokers[0].fill_disk(False)
    assert produce(client, "orders", batch(b"x"))["base_offset"] == 0


def test_produce_with_acks_0_gets_no_response(cluster: streamlog.Cluster, client: WireClient) -> None:
    client.send("Produce", 9, **produce_fields("orders", batch(b"one"), acks=0))
    # The next response belongs to the next request.
    assert fetch(client, "orders", 0)["high_watermark"] == 1


def test_failed_produce_with_acks_0_closes_the_connection(client: WireClient) -> None:
    client.send("Produce", 9, **produce_fields("nowhere", batch(b"one"), acks=0))
    assert client.is_closed()


def test_pipelined_requests_get_responses_in_order(client: WireClient) -> None:
    for number in range(20):
        client.send("Produce", 9, **produce_fields("orders", batch(b"%d" % number)))
    offsets = [client.receive()["responses"][0]["partition_responses"][0]["base_offset"] for _ in range(20)]
    assert offsets == list(range(20))


def test_compacted_topic_reports_each_record_without_a_key(
    cluster: streamlog.Cluster, client: WireClient
) -> None:
    cluster.create_topic("profiles", config={"cleanup.policy": "compact"})
    response = produce(client, "profiles", batch(b"a", b"b", b"c", keys=[b"k", None, None]))
    assert response["error_code"] == 87
    assert [error["batch_index"] for error in response["record_errors"]] == [1, 2]


def test_idempotent_retry_returns_the_original_offset(client: WireClient) -> None:
    producer = client.call("InitProducerId", 4, transactional_id=None, transaction_timeout_ms=1)
    stamp = {"producer_id": producer["producer_id"], "producer_epoch": producer["producer_epoch"]}
    first = batch(b"one", base_sequence=0, **stamp)
    assert [produce(client, "orders", first)["base_offset"] for _ in range(2)] == [0, 0]
    assert produce(client, "orders", batch(b"three", base_sequence=2, **stamp))["error_code"] == 45
    assert produce(client, "orders", batch(b"two", base_sequence=1, **stamp))["base_offset"] == 1
