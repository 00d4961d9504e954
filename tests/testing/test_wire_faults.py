"""Injected error responses for Kafka clients, for every API and version."""

from typing import Any

import pytest

import streamlog
from streamlog.testing import Faults
from streamlog.testing.wire_faults import METADATA, error_response
from streamlog.wire.handlers.requests import SERVED
from streamlog.wire.protocol.codec import (
    APIS,
    decode_request,
    decode_response,
    encode_request,
    encode_response,
    read_request_header,
)
from streamlog.wire.protocol.schema import Field, read_message
from tests.support.waiting import until
from tests.wire.wire_client import WireClient, batch, produce_fields

EXAMPLES: dict[str, Any] = {
    "string": "a name",
    "bytes": b"",
    "uuid": bytes(range(16)),
    "records": None,
    "bool": True,
}
CODE = 7


def example(fields: tuple[Field, ...], version: int) -> dict[str, Any]:
    """Build a message with one entry in each list."""
    message: dict[str, Any] = {}
    for field in fields:
        if field.is_in(version):
            value = example(field.fields, version) if field.fields else EXAMPLES.get(field.type, 3)
            message[field.name] = [value] if field.is_array else value
    return message


def codes(response: Any) -> list[int]:
    """Return all error codes in a response."""
    if isinstance(response, list):
        return [code for entry in response for code in codes(entry)]
    if not isinstance(response, dict):
        return []
    own = [code for name, code in response.items() if name.endswith("error_code")]
    return own + [code for value in response.values() for code in codes(value)]


VERSIONS = [
    (key, version)
    for key, served in sorted(SERVED.items())
    if key != METADATA
    for version in range(served.versions_min, served.versions_max + 1)
]


@pytest.mark.parametrize(("key", "version"), VERSIONS, ids=[f"{APIS[key].name}-{v}" for key, v in VERSIONS])
def test_every_request_type_can_be_rejected(key: int, version: int) -> None:
    frame = encode_request(key, version, 5, "client", example(read_message(APIS[key], "request"), version))[
        4:
    ]
    request = decode_request(key, version, frame, read_request_header(frame).body_at)
    sent = b"".join(encode_response(key, version, 5, error_response(key, version, request, CODE)))
    _, response = decode_response(key, version, sent[4:])
    errors = [code for code in codes(response) if code]
    assert errors and set(errors) == {CODE}


def test_error_response_names_the_rejected_partitions() -> None:
    request = {"topics": [{"topic": "orders", "partitions": [{"partition": 4}, {"partition": 5}]}]}
    assert error_response(1, 11, request, CODE) == {
        "responses": [
            {
                "topic": "orders",
                "partitions": [
                    {"partition_index": 4, "error_code": CODE, "records": []},
                    {"partition_index": 5, "error_code": CODE, "records": []},
                ],
            }
        ]
    }


def test_request_after_a_delayed_produce_also_waits() -> None:
    with (
        streamlog.open(":memory:", sync="off") as cluster,
        cluster.listen() as listener,
        WireClient(listener.bootstrap_servers) as client,
    ):
        cluster.create_topic("orders")
        stamp = {"producer_id": client.call("InitProducerId", 4)["producer_id"], "producer_epoch": 0}
        faults = Faults(cluster)
        fault = faults.delay("Produce", 100)
        for number in (0, 1):
            records = batch(b"x", base_sequence=number, **stamp)
            client.send("Produce", 9, **produce_fields("orders", records))
            until(lambda: fault.met == 1)
            faults.clear()
        responses = [client.receive()["responses"][0]["partition_responses"][0] for _ in range(2)]
        assert [(response["error_code"], response["base_offset"]) for response in responses] == [
            (0, 0),
            (0, 1),
        ]
