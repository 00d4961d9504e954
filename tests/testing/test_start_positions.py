"""`settle` waits until a Kafka client has a position, so that it receives records sent afterwards."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from queue import Queue
from threading import Thread

import pytest

from streamlog import Cluster
from streamlog.testing import Faults, NotSettledError, settle
from streamlog.testing.leaks import Leaks
from tests.support.waiting import until
from tests.wire.consumer_group import WireGroup
from tests.wire.wire_client import WireClient, fetch

Connect = Callable[[], WireClient]


@pytest.fixture
def connect(cluster: Cluster) -> Iterator[Connect]:
    """Write a record to each partition, and connect clients that all have the same client ID."""
    cluster.create_topic("other", partitions=2)
    with cluster.producer() as producer:
        for number in range(2):
            producer.send("orders", b"old", partition=number)
    with cluster.listen() as listener, ExitStack() as stack:
        yield lambda: stack.enter_context(WireClient(listener.bootstrap_servers))


def joined(client: WireClient, group: str = "billing") -> WireClient:
    WireGroup(client, group).join("a")
    return client


def read(client: WireClient, offset: int, topic: str = "orders") -> None:
    for number in range(2):
        fetch(client, topic, offset, number)


def assert_stuck(cluster: Cluster, why: str) -> None:
    with pytest.raises(NotSettledError, match=why):
        settle(cluster, 0, "billing")


@pytest.mark.parametrize("has_group", [False, True])
def test_fetches_of_another_consumer_do_not_count(
    cluster: Cluster, connect: Connect, has_group: bool
) -> None:
    other = joined(connect(), "audit") if has_group else connect()
    read(other, 0)
    client = joined(connect())
    read(other, 1)
    assert_stuck(cluster, "has not started")
    read(client, 1)
    settle(cluster, 0, "billing")


def test_uncertain_position_is_reported(cluster: Cluster, connect: Connect) -> None:
    other, client = joined(connect(), "audit"), joined(connect())
    read(other, 0)
    read(client, 1)
    assert_stuck(cluster, "other consumers use its client.id")


def test_new_assignment_needs_a_new_position(cluster: Cluster, connect: Connect) -> None:
    client = joined(connect())
    read(client, 1)
    Faults(cluster).expire_session("billing")
    joined(client)
    assert_stuck(cluster, "has not started")
    read(client, 1)
    settle(cluster, 0)


@pytest.mark.parametrize("in_process", [False, True])
def test_topic_is_awaited_until_its_removed_reader_closes(
    cluster: Cluster, connect: Connect, in_process: bool
) -> None:
    group = cluster.consumer_group("billing", ["orders"], enable_auto_commit=False)
    group.reset_offsets({("orders", 0): 0, ("orders", 1): 0})
    with group.consumer() if in_process else joined(connect()) as removed:
        until(lambda: not in_process or removed.poll(0))
        Faults(cluster).expire_session("billing")
        client = connect()
        WireGroup(client, topic="other").join("b")
        read(client, 0, "other")
        assert_stuck(cluster, "orders-1: its consumer was removed")
    settle(cluster)


def test_static_member_is_a_leak_only_while_connected(cluster: Cluster, connect: Connect) -> None:
    with connect() as client:
        WireGroup(client).join("a", instance_id="host")
        assert "still in its group" in Leaks().found(cluster)[0]
    assert Leaks().found(cluster) == []


def test_stopped_static_member_is_awaited_only_for_unread_records(cluster: Cluster, connect: Connect) -> None:
    group = WireGroup(connect())
    epoch, _ = group.join("a", instance_id="host")
    assert [group.commit("a", epoch, number) for number in range(2)] == [0, 0]
    group.heartbeat("a", -2, instance_id="host")
    settle(cluster, 0)
    with cluster.producer() as producer:
        producer.send("orders", b"new", partition=1)
    assert_stuck(cluster, "orders-1: unread records remain, and its static member has stopped")


@pytest.mark.parametrize(("topics", "warns"), [(["a", "a2"], True), (["^a.*"], True), (["a"], False)])
def test_undiscovered_topic_is_logged(streamlog_cluster, kafka_bootstrap, caplog, topics, warns) -> None:
    confluent_kafka = pytest.importorskip("confluent_kafka")
    streamlog_cluster.create_topic("a", partitions=2)
    options = {"bootstrap.servers": kafka_bootstrap, "group.id": "billing"}
    with closing(confluent_kafka.Consumer(options)) as consumer:
        consumer.subscribe(topics)
        until(lambda: consumer.poll(0.01) is None and consumer.assignment())
        settle(streamlog_cluster, 60)
        assert "settle()" not in caplog.text
        streamlog_cluster.create_topic("a2", partitions=2)
        settle(streamlog_cluster, 60)
        is_discovered = any(tp.topic == "a2" for tp in consumer.assignment())
        assert is_discovered or ("did not wait for group 'billing' to read 'a2'" in caplog.text) == warns


@pytest.mark.parametrize("records_before", [0, 3])
def test_record_sent_after_settle_is_consumed(
    streamlog_cluster: Cluster, kafka_bootstrap: str, records_before: int
) -> None:
    """This holds with `auto.offset.reset=latest` and for a group that has never committed."""
    confluent_kafka = pytest.importorskip("confluent_kafka")
    streamlog_cluster.create_topic("orders", partitions=2)
    with streamlog_cluster.producer() as producer:
        producer.send_many("orders", [(None, b"old")] * records_before)
        producer.flush()
        options = {"group.id": "billing", "auto.offset.reset": "latest"}
        consumer = confluent_kafka.Consumer({"bootstrap.servers": kafka_bootstrap, **options})
        consumer.subscribe(["orders"])
        read: Queue[object] = Queue()
        thread = Thread(target=lambda: read.put(consumer.poll(30)))
        thread.start()
        settle(streamlog_cluster, groups="billing")
        producer.send("orders", b"new").result()
        assert read.get().value() == b"new"  # type: ignore[attr-defined]
        thread.join()
        consumer.close()
