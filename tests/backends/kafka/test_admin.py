"""Admin requests when a broker is dead, slow or lagging. The listener acts as the Kafka cluster."""

import socket
import threading
from collections import Counter
from concurrent.futures import Future
from types import SimpleNamespace

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

from confluent_kafka import TopicCollection

import streamlog
from streamlog.backends.kafka.admin import Admin
from streamlog.backends.kafka.connection import Connection
from streamlog.client.services.internals import backend_of
from streamlog.errors import (
    CoordinatorLoadInProgressError,
    TopicAuthorizationError,
    UnknownTopicOrPartitionError,
)
from streamlog.testing import Faults
from streamlog.wire.handlers import configs, metadata
from streamlog.wire.handlers.exchange import Exchange


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster:
        cluster.create_topic("orders", partitions=3)
        yield cluster


@pytest.fixture
def connected(cluster):
    with streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as connected:
        yield connected


@pytest.fixture
def dead_controller(monkeypatch):
    """Return a function that makes the next metadata response name a dead broker as the controller."""
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))  # does not listen, so connections are refused
        dead = {"node_id": 77, "host": "127.0.0.1", "port": unused.getsockname()[1], "rack": None}
        brokers_of, answer, remaining = metadata.brokers_of, Exchange.answer, []

        def name_dead_controller(exchange, message, *arguments, **options):
            if message and "controller_id" in message and remaining:
                message = {**message, "controller_id": remaining.pop()}
            return answer(exchange, message, *arguments, **options)

        monkeypatch.setattr(metadata, "brokers_of", lambda exchange: [*brokers_of(exchange), dead])
        monkeypatch.setattr(Exchange, "answer", name_dead_controller)
        yield lambda: remaining.append(dead["node_id"])


LOOKUPS = {
    "describe": lambda connected: len(connected.topic("orders")) == 3,
    "brokers": lambda connected: connected.brokers,
    "config": lambda connected: backend_of(connected).topic_options("orders"),
}
CHANGES = {
    "create": lambda connected: len(connected.create_topic("bills", partitions=2)) == 2,
    "delete": lambda connected: connected.delete_topic("orders") is None,
    "grow": lambda connected: backend_of(connected).create_partitions("orders", 4) is None,
    "alter": lambda connected: backend_of(connected).alter_topic("orders", {"retention.ms": "5"}) is None,
}


@pytest.mark.parametrize("call", CHANGES)
def test_change_succeeds_when_the_controller_is_dead(dead_controller, connected, call):
    client = backend_of(connected).changes.client
    client.describe_cluster().result()
    dead_controller()
    client.describe_topics(TopicCollection(["orders"]))["orders"].result()
    del client
    assert CHANGES[call](connected)


@pytest.mark.parametrize("call", CHANGES)
def test_change_succeeds_when_a_dead_controller_is_named_after_the_probe(
    dead_controller, cluster, monkeypatch, call
):
    """librdkafka also refreshes its metadata by itself, for example when it loses a connection."""
    ask_all = Admin.ask_all

    def refresh_afterwards(admin, *arguments, **facts):
        futures = ask_all(admin, *arguments, **facts)
        if admin is backend_of(connected).changes:
            dead_controller()
            assert admin.client.list_topics(timeout=30).controller_id == 77
        return futures

    # With automatic creation, a careless refresh would create the topic before `create_topic` does.
    url = f"kafka://{cluster.listen(auto_create_topics=True).bootstrap_servers}"
    with streamlog.connect(url, allow_auto_create_topics=True) as connected:
        monkeypatch.setattr(Admin, "ask_all", refresh_afterwards)
        assert CHANGES[call](connected)


def test_concurrent_lookup_does_not_redirect_a_change(dead_controller, connected, monkeypatch):
    ask_all = Admin.ask_all

    def look_up_afterwards(*arguments, **facts):
        futures = ask_all(*arguments, **facts)
        monkeypatch.setattr(Admin, "ask_all", ask_all)
        dead_controller()
        backend_of(connected).topic("orders")
        return futures

    monkeypatch.setattr(Admin, "ask_all", look_up_afterwards)
    backend_of(connected).delete_topic("orders")
    assert connected.topics == []


@pytest.mark.parametrize("call", LOOKUPS)
def test_lookup_succeeds_when_the_controller_is_dead(dead_controller, connected, call):
    dead_controller()
    backend_of(connected).topic("orders")
    assert LOOKUPS[call](connected)


def test_broker_options_are_changed_while_a_dead_broker_is_listed(dead_controller, connected):
    connected.alter_config({"log.retention.ms": 5_000})
    assert connected.config["log.retention.ms"] == "5000"


def test_producer_sees_partitions_that_were_added_while_it_was_sending(connected, monkeypatch):
    change = Admin.change
    with connected.producer() as producer:

        def send_first(*arguments, **facts):
            producer.send("orders", b"x").result()
            return change(*arguments, **facts)

        monkeypatch.setattr(Admin, "change", send_first)
        connected.topic("orders").add_partitions(4)
        assert producer.send("orders", b"x", partition=3).result().partition == 3


def test_slow_response_is_accepted_after_the_request_was_repeated(connected):
    futures = []

    def request(client):
        futures.append(Future())
        if len(futures) == 2:
            futures[0].set_result("slow")
        return futures[-1]

    assert backend_of(connected).admin.ask(request, "no response") == "slow"


def test_topics_are_listed_when_a_broker_is_silent(connected):
    end = threading.Event()
    backend_of(connected).admin._client = SimpleNamespace(list_topics=lambda timeout: end.wait(timeout))
    try:
        assert connected.topics == ["orders"]
    finally:
        end.set()


def test_group_list_is_complete_when_a_broker_is_still_loading(cluster, connected):
    names = [f"group-{number}" for number in range(6)]
    for name in names:
        cluster.consumer_group(name, ["orders"]).reset_offsets("earliest")
    fault = Faults(cluster).fail_next("ListGroups", CoordinatorLoadInProgressError)
    assert connected.groups == names
    assert fault.met == 1


@pytest.mark.parametrize("exists", [False, True])
def test_create_topic_waits_for_a_broker_that_is_behind(cluster, connected, monkeypatch, exists):
    entries, requests = configs._entries, Counter()
    lagging = next(broker.id for broker in cluster.brokers if not broker.is_controller)

    def lagging_entries(exchange, kind, name):
        requests[exchange.broker.id] += 1
        if exchange.broker.id == lagging and requests[lagging] <= 5:
            raise UnknownTopicOrPartitionError("not yet")
        return entries(exchange, kind, name)

    monkeypatch.setattr(configs, "_entries", lagging_entries)
    connected.create_topic("orders" if exists else "bills", exist_ok=exists)
    assert requests[lagging] > 5


def test_topics_are_created_and_deleted_without_permission_to_read_options(connected, monkeypatch):
    def deny(*arguments):
        raise TopicAuthorizationError("denied")

    monkeypatch.setattr(configs, "_entries", deny)
    assert len(connected.create_topic("bills", partitions=2)) == 2
    connected.delete_topic("bills")
    assert connected.topics == ["orders"]


def test_add_partitions_waits_until_responses_agree(connected, monkeypatch):
    topic = connected.topic("orders")
    describe, old = Connection.describe_topic, backend_of(connected).topic("orders")
    is_stale = [False, False, True, False, False, False, True]

    def sometimes_stale(connection, name):
        return old if is_stale and is_stale.pop(0) else describe(connection, name)

    monkeypatch.setattr(Connection, "describe_topic", sometimes_stale)
    topic.add_partitions(5)
    assert not is_stale
