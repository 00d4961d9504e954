"""Decoding of truncated, oversized and invalid messages, and the deviations that are tolerated."""

import random
import tracemalloc

import pytest

from streamlog.wire.protocol.codec import (
    MalformedRequestError,
    decode_request,
    decode_response,
    encode_request,
    encode_response,
    read_request_header,
)
from tests.wire.messages import ALL, NAMES, random_message


def decode(frame: bytes) -> object:
    header = read_request_header(frame)
    return decode_request(header.api_key, header.version, frame, header.body_at)


@pytest.mark.parametrize(("key", "version", "direction"), ALL, ids=NAMES)
def test_message_truncated_at_any_position_is_malformed(key: int, version: int, direction: str) -> None:
    message = random_message(random.Random(f"{key} {version}"), key, version, direction)
    if direction == "request":
        frame = encode_request(key, version, 1, "me", message)[4:]
    else:
        frame = b"".join(encode_response(key, version, 1, message))[4:]
    for end in {*range(min(len(frame), 300)), *range(0, len(frame), 41), len(frame) - 1}:
        with pytest.raises(MalformedRequestError):
            decode(frame[:end]) if direction == "request" else decode_response(key, version, frame[:end])


def metadata_request(version: int, body: str) -> bytes:
    tags = "00" if version >= 9 else ""
    return bytes.fromhex(f"0003{version:04x}00000001ffff{tags}" + body.replace(" ", ""))


@pytest.mark.parametrize(
    ("frame", "complaint"),
    [
        (metadata_request(1, "7fffffff 0000"), "topics has 2147483647 elements, but only 2 bytes remain"),
        (metadata_request(9, "ffffffff0f 0000"), "topics has 4294967294 elements, but only 2 bytes"),
        (metadata_request(9, "ffffffffff01 0000"), "varint is longer than 5 bytes"),
        (metadata_request(4, "00000001 ffff 00"), "name must not be null"),
        (metadata_request(4, "00000001 0002c328 00"), "can't decode"),
        (metadata_request(4, "00000001 7fff 61 00"), "requires a buffer of at least"),
        (metadata_request(9, "01 000000 01 05 7f 00"), "tagged field 5 has 127 bytes, but only 1 remain"),
        (
            bytes.fromhex("000a0000 00000001 ffff 7fff 61"),
            r"malformed FindCoordinator request \(version 0\): the message is truncated by 32766 bytes",
        ),
        (b"", "invalid request header"),
        (bytes.fromhex("0003000100000001 7fff 61"), "the request header is truncated"),
    ],
)
def test_decoding_error_describes_the_problem(frame: bytes, complaint: str) -> None:
    with pytest.raises(MalformedRequestError, match=complaint):
        decode(frame)


def test_tagged_field_must_match_its_declared_length() -> None:
    # Tag 0 of Fetch 12 is the cluster ID, here "ab". Decoding the same bytes repeatedly could exhaust memory.
    def fetch(tagged: str) -> bytes:
        body = "ffffffff 00000000 00000000 00000000 00 00000000 00000000 01 01 01" + tagged
        return bytes.fromhex("0001000c00000001ffff00" + body.replace(" ", ""))

    assert decode(fetch("01 00 03 036162"))["cluster_id"] == "ab"  # type: ignore[index]
    for length in ("02", "04"):
        with pytest.raises(MalformedRequestError, match=r"tagged field 0 does not fill|ends|remain"):
            decode(fetch(f"01 00 {length} 036162 00"))


def test_unknown_tagged_fields_are_skipped() -> None:
    known = decode(metadata_request(9, "01 010000 00"))
    assert decode(metadata_request(9, "01 010000 02 05 03 616263 8101 00")) == known


def test_huge_element_count_allocates_no_memory() -> None:
    tracemalloc.start()
    try:
        for version, body in ((1, "7fffffff"), (9, "ffffffff07")):
            with pytest.raises(MalformedRequestError):
                decode(metadata_request(version, body + "00" * 100))
        assert tracemalloc.get_traced_memory()[1] < 1_000_000
    finally:
        tracemalloc.stop()


def test_array_with_too_many_elements_is_rejected() -> None:
    frame = encode_request(0, 9, 1, None, {"topic_data": [{}] * 250_001})[4:]  # three bytes each
    with pytest.raises(MalformedRequestError, match="limit of 250000 array elements"):
        decode(frame)


def test_mutated_request_decodes_or_raises_malformed_request_error() -> None:
    rng = random.Random(1)
    rejected = 0
    for key, version, direction in ALL * 4:
        if direction == "response":
            continue
        frame = bytearray(
            encode_request(key, version, 1, "me", random_message(rng, key, version, direction))[4:]
        )
        for _ in range(5):
            frame[rng.randrange(4, len(frame))] = rng.choice((0, 1, 0x7F, 0x80, 0xFF))
            try:
                header = read_request_header(frame)
                decode_request(key, version, frame, header.body_at)
            except MalformedRequestError:
                rejected += 1
    assert rejected > 1000
