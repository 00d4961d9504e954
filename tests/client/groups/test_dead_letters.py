"""The contents of dead letters, and the topics that keep them."""

import os

import pytest

import streamlog
import streamlog.aio
from streamlog import connectors
from streamlog.errors import (
    ConfigError,
)
from streamlog.testing import Simulation, read_records
from tests.client.groups.runners import DAY_MS, WAYS, delete_orders, fail, opened, put, run, send, values


@pytest.fixture
def cluster():
    with opened() as cluster:
        yield cluster


@pytest.mark.parametrize("way", ["run", "process", "aio run", "aio process"])
@pytest.mark.parametrize("options", [{}, {"value_deserializer": "json"}])
@pytest.mark.parametrize("is_callback", [False, True])
def test_letter_has_the_bytes_that_were_polled(cluster, way, options, is_callback):
    def handle(record):
        delete_orders(cluster)
        raise ValueError

    send(cluster, 3, partitions=[1])
    letters = (
        {"on_error": connectors.dead_letters(cluster, "dead")} if is_callback else {"dead_letters": "dead"}
    )
    run(way, cluster, handle, **options, **letters)
    assert values(cluster, "dead") == [b"0", b"1", b"2"]


@pytest.mark.parametrize("way", ["run", "sink"])
def test_large_record_is_kept_and_resent_if_it_fits_when_compressed(cluster, way):
    cluster.topic("orders").alter_config(max_message_bytes=3_000_000)
    with cluster.producer(max_request_size=3_000_000) as producer:
        producer.send("orders", os.urandom(2_000_000), partition=0)
        producer.send("orders", b"a" * 2_000_000, partition=1)
    run(way, cluster, fail, dead_letters="dead")
    assert list(map(len, values(cluster, "dead"))) == [2_000_000] * 2
    cluster.topic("orders").alter_config(max_message_bytes=1_000_000)
    with pytest.raises(ConfigError, match=r"increase the topic's max.message.bytes"):
        connectors.resend(cluster, "dead")
    assert connectors.resend(cluster, "dead", skip=True).skipped == 1
    stored = [
        record.value
        for own in cluster.topic("orders")
        for record in own.read(isolation_level="read_uncommitted")
    ]
    assert stored.count(b"a" * 2_000_000) == 2


def test_sink_may_not_read_its_own_letters(cluster):
    with connectors.Worker(cluster) as worker, pytest.raises(ConfigError, match="its own dead letters"):
        worker.sink("s", print, ["orders"], errors_deadletterqueue_topic_name="orders")


def test_existing_topic_accepts_and_keeps_every_letter():
    with streamlog.open(":memory:", log_cleanup_policy="compact") as cluster:
        cluster.create_topic("in", 2, cleanup_policy="delete")
        cluster.create_topic("dead")
        sent = [b"1", b"2", b"3", b"4" * 1_048_400]
        for value in sent:
            put(cluster, "in", value)
        cluster.consumer_group("g", ["in"]).run(fail, dead_letters="dead", stop_at_end=True)
        cluster.clean()
        assert values(cluster, "dead") == sent


@pytest.mark.parametrize("is_recreated", [False, True])
def test_letters_are_kept_after_their_topic_was_deleted_during_the_run(is_recreated):
    simulation = Simulation(1)
    with streamlog.open(":memory:", runtime=simulation) as cluster:
        cluster.create_topic("in", 2)
        group = cluster.consumer_group("g", ["in"])
        worker = simulation.spawn(lambda: group.run(fail, dead_letters="dead"))
        put(cluster, "in", b"1")
        simulation.sleep(2)
        cluster.delete_topic("dead")
        if is_recreated:
            cluster.create_topic("dead")
        put(cluster, "in", b"2")
        simulation.sleep(2)
        group.stop()
        worker.result()
        assert values(cluster, "dead") == [b"2"] and cluster.topic("dead").config["retention.ms"] == "-1"


def test_letter_topic_can_be_deleted_between_two_failures(cluster):
    def handle(record):
        if record.value == b"2":
            cluster.delete_topic("dead")
        raise ValueError

    put(cluster, "orders", b"1"), put(cluster, "orders", b"2")
    cluster.consumer_group("g", ["orders"]).run(handle, dead_letters="dead", stop_at_end=True)
    assert values(cluster, "dead") == [b"2"]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("existing", [None, {}, {"retention_ms": 30 * DAY_MS}])
def test_letter_of_an_old_record_and_its_copy_survive_retention(cluster, way, existing):
    if existing is not None:
        cluster.create_topic("dead", **existing)
    send(cluster, 1, timestamp=1_000, headers=[("trace", b"7")])
    run(way, cluster, fail, dead_letters="dead")
    cluster.clean()
    assert len(read_records(cluster, "dead")) == 2
    assert cluster.topic("dead").config["retention.ms"] == str(30 * DAY_MS if existing else -1)
    seen = []
    for _ in range(2):  # the copies fail too
        assert connectors.resend(cluster, "dead").topics == {"orders": 2}
        cluster.clean()
        run(way, cluster, lambda record: seen.append(record) or fail(record), dead_letters="dead")
    assert [(record.timestamp, tuple(record.headers)) for record in seen] == [(1_000, (("trace", b"7"),))] * 4
