"""Encoding of records, default values and messages that do not match their schema."""

from typing import Any

import pytest

from streamlog.format.batch_v2 import unsigned_varint
from streamlog.wire.protocol.codec import decode_response, encode_request, encode_response

FETCH, PRODUCE, METADATA = 1, 0, 3


def fetched(records: Any, version: int = 12) -> list[Any]:
    partitions = [{"partition_index": 0, "records": records}]
    return encode_response(FETCH, version, 1, {"responses": [{"topic": "t", "partitions": partitions}]})


@pytest.mark.parametrize("version", [4, 11, 12])
def test_records_are_not_copied(version: int) -> None:
    batches = [memoryview(b"one"), bytearray(b"two" * 60)]
    buffers = fetched(batches, version)
    assert [buffer for buffer in buffers if any(buffer is batch for batch in batches)] == batches
    _, message = decode_response(FETCH, version, b"".join(buffers)[4:])
    (partition,) = message["responses"][0]["partitions"]
    assert isinstance(partition["records"], memoryview)
    assert partition["records"] == b"one" + b"two" * 60


@pytest.mark.parametrize(("records", "decoded"), [(None, None), (b"", b""), ([], b""), (b"x", b"x")])
def test_records_may_be_null_empty_or_a_single_buffer(records: Any, decoded: Any) -> None:
    _, message = decode_response(FETCH, 12, b"".join(fetched(records))[4:])
    assert message["responses"][0]["partitions"][0]["records"] == decoded


@pytest.mark.parametrize(
    ("value", "encoded"), [(0, "00"), (127, "7f"), (128, "8001"), (300, "ac02"), (2**32 - 1, "ffffffff0f")]
)
def test_varint(value: int, encoded: str) -> None:
    assert unsigned_varint(value).hex() == encoded


@pytest.mark.parametrize(
    ("message", "complaint"),
    [
        ({"topics": [{"name": 5}]}, r"topics\[0\]\.name is 5, which is not a valid string"),
        ({"topics": [{"name": None}]}, r"topics\[0\]\.name may not be None in version 9"),
        (
            {"topics": [{"error_code": 40_000}]},
            r"topics\[0\]\.error_code is 40000, which is not a valid int16",
        ),
        ({"topics": {"name": "t"}}, "topics is dict, not a list"),
        ({"topics": ["t"]}, r"topics\[0\] is str, not a dict"),
        ({"controler_id": 1}, "no field 'controler_id'; valid fields: throttle_time_ms, brokers"),
        (
            {"topics": [{"partitions": [{"replica_nodes": ["a"]}]}]},
            r"replica_nodes\[0\] is 'a', which is not a valid int32",
        ),
    ],
)
def test_encoding_error_names_the_invalid_field(message: dict[str, Any], complaint: str) -> None:
    with pytest.raises(TypeError, match=complaint):
        encode_response(METADATA, 9, 1, message)


def test_uuid_of_the_wrong_length_is_rejected() -> None:
    with pytest.raises(TypeError, match="topic_id"):
        encode_response(METADATA, 12, 1, {"topics": [{"topic_id": b"short"}]})


def test_tagged_fields_are_encoded_only_if_not_default() -> None:
    def produced(**leader: Any) -> bytes:
        partition = {"index": 0, **leader}
        response = {"responses": [{"name": "t", "partition_responses": [partition]}]}
        return b"".join(encode_response(PRODUCE, 10, 1, response))

    plain = produced()
    assert produced(current_leader={"leader_id": -1, "leader_epoch": -1}) == plain
    with_leader = produced(current_leader={"leader_id": 2})
    assert len(with_leader) == len(plain) + 2 + 9  # tag and length; two int32 values and no nested tags
    _, message = decode_response(PRODUCE, 10, with_leader[4:])
    (partition,) = message["responses"][0]["partition_responses"]
    assert partition["current_leader"] == {"leader_id": 2, "leader_epoch": -1}


def test_fields_missing_from_a_version_are_omitted() -> None:
    assert encode_request(METADATA, 1, 1, None, {"allow_auto_topic_creation": False}) == encode_request(
        METADATA, 1, 1, None, {}
    )
