"""`settle` follows what a group's members want to read, on an embedded cluster and on `kafka://`."""

import re

import pytest

import streamlog
from streamlog.testing import NotSettledError, settle
from tests.support.waiting import until
from tests.wire.consumer_group import WireGroup
from tests.wire.wire_client import WireClient


@pytest.fixture(params=["embedded", "kafka"])
def either(request, cluster):
    if request.param == "embedded":
        yield cluster
    else:
        with (
            cluster.listen() as listener,
            streamlog.connect(f"kafka://{listener.bootstrap_servers}") as remote,
        ):
            yield remote


def fill(cluster, topic):
    if topic not in cluster.topics:
        cluster.create_topic(topic, partitions=2)
    with cluster.producer() as producer:
        for number in range(2):
            producer.send(topic, b"value", partition=number)


def polled_until_settled(cluster, consumer):
    records = []

    def is_settled():
        records.extend(consumer.poll(0.02))
        try:
            settle(cluster, 0, "billing")
        except NotSettledError:
            return False
        return True

    until(is_settled)
    return [record.topic for record in records]


@pytest.mark.parametrize("has_pattern", [False, True])
def test_added_topic_is_awaited_before_the_consumer_polls(either, has_pattern, caplog):
    fill(either, "a1")
    with either.consumer(group_id="billing") as consumer:
        consumer.subscribe(re.compile("a.") if has_pattern else "a1")
        assert polled_until_settled(either, consumer) == ["a1"] * 2
        fill(either, "a2")
        if not has_pattern:
            consumer.subscribe(["a1", "a2"])
        with pytest.raises(NotSettledError, match="a2-1: unassigned"):
            settle(either, 0, "billing")
        assert polled_until_settled(either, consumer) == ["a2"] * 2
    assert "settle()" not in caplog.text


def test_records_before_the_start_and_in_former_topics_are_not_awaited(either):
    for topic in "former", "orders":
        fill(either, topic)
    either.consumer_group("billing", "former").reset_offsets("earliest")
    with either.consumer(group_id="billing", auto_offset_reset="latest") as consumer:
        consumer.subscribe("orders")
        assert polled_until_settled(either, consumer) == []
        fill(either, "orders")
        assert polled_until_settled(either, consumer) == ["orders"] * 2


def test_other_clients_on_kafka_are_logged_once(cluster, caplog):
    with (
        cluster.listen() as listener,
        streamlog.connect(f"kafka://{listener.bootstrap_servers}") as remote,
        WireClient(listener.bootstrap_servers) as client,
    ):
        WireGroup(client).join("a")
        settle(remote)
        settle(remote)
    assert caplog.text.count("sees only the assignments and commits") == 1
