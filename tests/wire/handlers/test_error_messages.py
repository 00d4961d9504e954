"""Error messages of admin requests. tests/integration/kafka compares all of them with a real broker."""

import pytest

import streamlog
from tests.wire.admin_requests import REQUESTS, TOPIC, alter, create, messages_in, reassign
from tests.wire.wire_client import WireClient


@pytest.fixture
def send():
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        cluster.create_topic(TOPIC, partitions=2)
        with WireClient(listener.bootstrap_servers) as client:
            yield lambda request: list(messages_in(client.call(request[0], request[1], **request[2])))


def test_message_is_null_on_success(send):
    names = [
        "create",
        "create, validate only",
        "delete",
        "alter config",
        "replace configs",
        "list reassignments",
    ]
    for request in [*map(REQUESTS.get, names), reassign(replicas=[0])]:
        assert set(send(request)) == {(0, None)}, request


def test_errors_have_kafkas_messages(send):
    expected = {
        "create existing topic": (36, f"Topic '{TOPIC}' already exists."),
        "create with unknown config": (40, "Unknown topic config name: bad_option"),
        "alter unknown config": (40, "Unknown topic config name: bad_option"),
        "grow to same count": (37, "Topic already has 2 partition(s)."),
        "delete missing topic": (3, "This server does not host this topic-partition."),
    }
    assert {name: send(REQUESTS[name])[0] for name in expected} == expected


def test_suggestion_follows_kafkas_message(send):
    assert send(alter("retension.ms")) == [
        (40, "Unknown topic config name: retension.ms (did you mean 'retention.ms'?)")
    ]


def test_long_values_are_truncated_to_fit_the_response(send):
    long = "x" * 32_767
    for request, code in ((create(long), 17), (alter(long), 40), (alter(value=long), 40)):
        [(error_code, message)] = send(request)
        assert error_code == code and len(message) < 2_000
