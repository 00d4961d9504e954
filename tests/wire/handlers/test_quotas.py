"""Requests that alter and describe client quotas."""

from typing import Any

import pytest

import streamlog
from tests.wire.wire_client import WireClient

PRODUCER = "producer_byte_rate"


def entry(entity: dict[str, str | None], **quotas: float | None) -> dict[str, Any]:
    return {
        "entity": [{"entity_type": kind, "entity_name": name} for kind, name in entity.items()],
        "ops": [{"key": key, "value": value or 0, "remove": value is None} for key, value in quotas.items()],
    }


def alter(client: WireClient, *entries: dict[str, Any], version: int = 1, **fields: Any) -> list[int]:
    response = client.call("AlterClientQuotas", version, entries=list(entries), **fields)
    assert [one["entity"] for one in response["entries"]] == [one["entity"] for one in entries]
    return [one["error_code"] for one in response["entries"]]


def describe(client: WireClient, *components: tuple[str, int, str | None], **fields: Any) -> Any:
    """Return the matching entities with their quotas, or the error code."""
    filters = [{"entity_type": kind, "match_type": how, "match": name} for kind, how, name in components]
    response = client.call("DescribeClientQuotas", 1, components=filters, **fields)
    if response["error_code"]:
        return response["error_code"]
    return [
        (
            {one["entity_type"]: one["entity_name"] for one in found["entity"]},
            {one["key"]: one["value"] for one in found["values"]},
        )
        for found in response["entries"]
    ]


@pytest.mark.parametrize("version", [0, 1])
def test_quotas_are_altered_and_described(client: WireClient, version: int) -> None:
    alice, default = {"user": "alice"}, {"user": None, "client-id": "etl"}
    entries = [
        entry(alice, producer_byte_rate=9, request_percentage=12.5),
        entry(default, consumer_byte_rate=7),
    ]
    assert alter(client, *entries, version=version, validate_only=True) == [0, 0]
    assert describe(client) == []
    assert alter(client, *entries, version=version) == [0, 0]
    of_alice, of_default = (
        (alice, {PRODUCER: 9, "request_percentage": 12.5}),
        (default, {"consumer_byte_rate": 7}),
    )
    assert describe(client) == [of_alice, of_default]
    assert describe(client, ("user", 0, "alice")) == [of_alice]
    assert describe(client, ("user", 1, None)) == [of_default]
    assert describe(client, ("user", 2, None)) == [of_alice, of_default]
    assert describe(client, ("user", 2, None), strict=True) == [of_alice]
    assert describe(client, ("client-id", 0, "etl"), ("user", 1, None), strict=True) == [of_default]
    assert describe(client, strict=True) == []
    assert alter(client, entry(alice, producer_byte_rate=None, request_percentage=None)) == [0]
    assert describe(client) == [of_default]


def test_invalid_entries_are_rejected_individually(client: WireClient, cluster: streamlog.Cluster) -> None:
    twice = entry({"user": "alice"}, producer_byte_rate=1)
    twice["ops"] *= 2
    wrong = [
        entry({}, producer_byte_rate=1),
        entry({"ip": "127.0.0.1"}, connection_creation_rate=1),
        entry({"user": ""}, producer_byte_rate=1),
        entry({"user": "alice"}, controller_mutation_rate=1),
        twice,
    ]
    assert alter(client, *wrong, entry({"user": "bob"}, producer_byte_rate=1)) == [42] * 5 + [0]
    assert cluster.client_quotas == {("bob", None): {PRODUCER: 1}}


@pytest.mark.parametrize(
    ("components", "code"),
    [
        ([("user", 0, None)], 42),
        ([("user", 0, "")], 42),
        ([("user", 1, "alice")], 42),
        ([("user", 2, "alice")], 42),
        ([("user", 3, "alice")], 42),
        ([("user", 2, None), ("user", 1, None)], 42),
        ([("ip", 2, None)], 35),
    ],
)
def test_invalid_filters_are_rejected(client: WireClient, components: Any, code: int) -> None:
    assert describe(client, *components) == code


def test_quotas_are_altered_through_the_python_api(cluster: streamlog.Cluster) -> None:
    cluster.alter_client_quotas({PRODUCER: 1_000, "consumer_byte_rate": 5}, user="alice")
    cluster.alter_client_quotas({PRODUCER: 2_000, "consumer_byte_rate": None}, user="alice")
    cluster.alter_client_quotas({PRODUCER: 1}, user="", client_id="etl")
    assert cluster.client_quotas == {("alice", None): {PRODUCER: 2_000}, ("", "etl"): {PRODUCER: 1}}
    with pytest.raises(streamlog.errors.InvalidRequestError, match="requires a user, a client id or both"):
        cluster.alter_client_quotas({PRODUCER: 1})
