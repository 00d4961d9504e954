"""Compare the message schemas with kafka-python's independently written codec.

APIs that kafka-python lacks are covered only by `test_codec`.
"""

import random
from typing import Any
from uuid import UUID

import pytest

from streamlog.wire.protocol.codec import APIS, encode_request, encode_response, read_request_header
from streamlog.wire.protocol.schema import ZERO_UUID, Field, read_message
from tests.wire.messages import ALL, random_message

MISSING_IN_REFERENCE = {
    *("ConsumerGroupHeartbeat", "ConsumerGroupDescribe", "ShareGroupHeartbeat"),
    *("ShareFetch", "ShareAcknowledge", "ShareGroupDescribe", "DescribeShareGroupOffsets"),
    *("AlterShareGroupOffsets", "ReadShareGroupState"),
    *("GetTelemetrySubscriptions", "PushTelemetry", "UnregisterBroker"),
}
SHARED = [one for one in ALL if APIS[one[0]].name not in MISSING_IN_REFERENCE]


def reference_classes() -> dict[str, Any]:
    """Return kafka-python's message classes by name."""
    pytest.importorskip(
        "kafka.protocol.api_message", reason="kafka-python 3 is the other side of the comparison"
    )
    from kafka.protocol import admin, consumer, metadata, producer, sasl

    return {
        name: found
        for part in (admin, consumer, metadata, producer, sasl)
        for name, found in vars(part).items()
    }


def same(actual: Any, reference: Any, field: Field, version: int) -> bool:
    """Return whether kafka-python decoded the value that streamlog encoded, under the same field names.

    Authorized operations are skipped because kafka-python represents them as sets.
    """
    if field.is_array and actual is not None:
        alone = Field(field.name, field.type, False, field.versions, None, None, None, field.fields)
        return len(actual) == len(reference) and all(
            map(lambda a, b: same(a, b, alone, version), actual, reference)
        )
    if actual is None or reference is None:
        return actual is reference or actual in (ZERO_UUID, field.default)  # kafka-python uses None for both
    if field.type == "struct":
        return all(
            same(actual[inner.name], getattr(reference, inner.name), inner, version)
            for inner in field.fields
            if inner.is_in(version) and not inner.name.endswith("authorized_operations")
        )
    if isinstance(reference, UUID):
        return bool(reference.bytes == actual)
    return bool(reference == actual)


@pytest.mark.parametrize(
    ("key", "version", "direction"), SHARED, ids=[f"{APIS[k].name}-{d}-{v}" for k, v, d in SHARED]
)
def test_kafka_python_decodes_and_encodes_messages_identically(
    key: int, version: int, direction: str
) -> None:
    name = APIS[key].name + direction.capitalize()
    reference = reference_classes()[name]
    rng = random.Random(f"{name} {version}")
    for _ in range(3):
        message = random_message(rng, key, version, direction)
        if name == "ApiVersionsResponse":
            message["error_code"] = 0  # kafka-python decodes error responses as version 0
        if direction == "request":
            whole = encode_request(key, version, 7, "me", message)
        else:
            whole = b"".join(encode_response(key, version, 7, message))
        decoded = reference.decode(whole, version=version, header=True, framed=True)
        for field in read_message(APIS[key], direction):
            if field.is_in(version) and not field.name.endswith("authorized_operations"):
                assert same(message[field.name], getattr(decoded, field.name), field, version), field.name
        decoded._header = None  # kafka-python cannot re-encode a response header
        body = decoded.encode(version=version)
        assert whole.endswith(body)
        header_bytes = len(whole) - len(body)
        if direction == "request":
            assert header_bytes == 4 + read_request_header(whole[4:]).body_at
        else:
            assert header_bytes == 8 + (version >= APIS[key].flexible_since and name != "ApiVersionsResponse")
