"""Round trips of every message version, and decoding of requests captured from real clients."""

import random

import pytest

from streamlog.errors import StreamlogError
from streamlog.format.batch import parse_batch
from streamlog.wire.protocol.codec import (
    APIS,
    MalformedRequestError,
    decode_request,
    decode_response,
    encode_request,
    encode_response,
    read_request_header,
)
from streamlog.wire.protocol.schema import read_message
from tests.wire.messages import ALL, NAMES, completed, random_message


@pytest.mark.parametrize(("key", "version", "direction"), ALL, ids=NAMES)
def test_every_message_round_trips(key: int, version: int, direction: str) -> None:
    rng = random.Random(f"{key} {version} {direction}")
    for _ in range(5):
        message = random_message(rng, key, version, direction)
        if direction == "request":
            frame = encode_request(key, version, 7, "clïent", message)[4:]
            header = read_request_header(frame)
            assert (header.api_key, header.version, header.correlation_id) == (key, version, 7)
            assert header.client_id == "clïent"
            decoded = decode_request(key, version, frame, header.body_at)
        else:
            whole = b"".join(encode_response(key, version, 7, message))
            assert int.from_bytes(whole[:4], "big") == len(whole) - 4
            correlation_id, decoded = decode_response(key, version, whole[4:])
            assert correlation_id == 7
        assert decoded == completed(read_message(APIS[key], direction), message)


def test_unknown_field_name_raises_type_error() -> None:
    topics = [{"name": "orders", "partition_responses": [{"index": 0, "eror_code": 3}]}]
    with pytest.raises(TypeError, match=r"responses\[0\]\.partition_responses\[0\] has no field 'eror_code'"):
        encode_response(0, 9, 1, {"responses": topics})


def test_an_unknown_api_or_version_is_malformed() -> None:
    with pytest.raises(MalformedRequestError, match="unsupported API key 999"):
        decode_request(999, 0, b"", 0)
    with pytest.raises(MalformedRequestError, match="version 2: expected 3 to 13") as caught:
        decode_request(0, 2, b"", 0)
    assert isinstance(caught.value, StreamlogError)
    assert (caught.value.api_key, caught.value.version) == (0, 2)


# Requests captured from confluent-kafka 2.16.2 and kafka-python 3.0.12, with their expected fields.
SENT = {
    "librdkafka, ApiVersions 3": (
        "0012000300000001000772646b61666b610017636f6e666c75656e742d6b61666b612d707974686f6e"
        "16322e31362e322d72646b61666b612d322e31362e3000",
        {
            "client_software_name": "confluent-kafka-python",
            "client_software_version": "2.16.2-rdkafka-2.16.0",
        },
    ),
    "kafka-python, ApiVersions 4": (
        "001200040000000100026b70000d6b61666b612d707974686f6e07332e302e313200",
        {"client_software_name": "kafka-python", "client_software_version": "3.0.12"},
    ),
    "librdkafka, Metadata 12, no topics": (
        "0003000c00000002000772646b61666b610001000000",
        {"topics": [], "allow_auto_topic_creation": False},
    ),
    # Null is sent as four zero bytes instead of one, which shifts later fields and leaves trailing bytes.
    "librdkafka, Metadata 12, all topics": (
        "0003000c00000003000772646b61666b610000000000010000",
        {"topics": None, "allow_auto_topic_creation": False},
    ),
    "librdkafka, Metadata 9, all topics": (
        "0003000900000003000772646b61666b61000000000001000000",
        {"topics": None, "allow_auto_topic_creation": False},
    ),
    "librdkafka, FindCoordinator 2": (
        "000a000200000003000772646b61666b6100016700",
        {"key": "g", "key_type": 0},
    ),
    "kafka-python, InitProducerId 4": (
        "001600040000000200026b70000000000000ffffffffffffffffffff00",
        {"transactional_id": None, "producer_id": -1, "producer_epoch": -1},
    ),
}


@pytest.mark.parametrize("sent", SENT)
def test_captured_client_requests_are_decoded(sent: str) -> None:
    frame, expected = bytes.fromhex(SENT[sent][0]), SENT[sent][1]
    header = read_request_header(frame)
    assert header.client_id == ("kp" if "kafka-python" in sent else "rdkafka")
    message = decode_request(header.api_key, header.version, frame, header.body_at)
    assert message.items() >= expected.items()


def test_captured_librdkafka_batch_is_decoded() -> None:
    frame = bytes.fromhex(
        "0000000a00000004000772646b61666b610000ffff0000753002076f72646572730200000000"
        "4700000000000000000000003a00000000025c1c3d2d000000000000000001a28738eb20000001a28738eb20"
        "ffffffffffffffffffffffffffff0000000110000000026b027600000000"
    )
    header = read_request_header(frame)
    message = decode_request(header.api_key, header.version, frame, header.body_at)
    assert (message["acks"], message["timeout_ms"]) == (-1, 30_000)
    (topic,) = message["topic_data"]
    (partition,) = topic["partition_data"]
    assert (topic["name"], partition["index"]) == ("orders", 0)
    assert partition["records"].obj is frame  # a view, not a copy
    (record,) = parse_batch(bytes(partition["records"])).records("orders", 0)
    assert (record.key, record.value) == (b"k", b"v")


def test_api_versions_response_header_has_no_tagged_fields() -> None:
    # KIP-511: unlike other flexible responses, ApiVersions has no tagged fields in its header.
    response = {"api_keys": [{"api_key": 18, "min_version": 0, "max_version": 4}]}
    (flexible,) = encode_response(18, 3, 9, response)
    assert flexible.hex() == "0000001300000009000002001200000004000000000000"
    (other,) = encode_response(12, 4, 9, {})
    assert other.hex() == "0000000c000000090000000000000000"
