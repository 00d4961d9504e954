"""The timeout of `settle` counts from the last progress, and its checks become rarer. Time is virtual."""

from contextlib import contextmanager

import pytest

import streamlog
from streamlog.testing import NotSettledError, Simulation, settle, settling


@contextmanager
def slow_service(records, seconds_each, kind="consumer_group"):
    """Yield a cluster and its simulation, in which a service handles one record after another."""
    simulation = Simulation(seed=3)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        orders = cluster.declare_topic("orders", value=int, partitions=2)
        group = getattr(cluster, kind)("billing", [orders], max_poll_records=1)
        for number in range(records):
            orders.write(number)
        service = simulation.spawn(lambda: group.run(lambda record: simulation.sleep(seconds_each)))
        try:
            yield cluster, simulation
        finally:
            group.stop()
            service.result()


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_progress_extends_the_timeout(kind):
    with slow_service(8, 1, kind) as (cluster, simulation):
        begun_ms = simulation.now_ms
        settle(cluster, 2, "billing")
        assert 8_000 <= simulation.now_ms - begun_ms < 9_000


def test_overall_limit_ends_the_wait():
    with slow_service(100, 1) as (cluster, _), pytest.raises(NotSettledError, match="still making progress"):
        settle(cluster, 2, "billing")


def test_new_records_are_no_progress_and_checks_back_off(monkeypatch):
    checks, pending_sends = [], settling._pending_sends
    monkeypatch.setattr(
        settling, "_pending_sends", lambda cluster: checks.append(1) or pending_sends(cluster)
    )
    with slow_service(1, 60) as (cluster, simulation):

        def write():
            for number in range(300):
                cluster.topic("orders").write(b"%d" % number)
                simulation.sleep(0.02)

        writer, begun_ms = simulation.spawn(write), simulation.now_ms
        with pytest.raises(NotSettledError, match="within 5 s"):
            settle(cluster, 5, "billing")
        assert simulation.now_ms - begun_ms < 6_000 and len(checks) < 100
        writer.result()


@pytest.mark.exclusive("the listener needs the brokers of this process")
def test_message_names_the_commit_interval_of_a_kafka_client(streamlog_cluster, kafka_bootstrap):
    streamlog_cluster.declare_topic("orders", value=str, partitions=2).write("tea")
    options = {"group.id": "billing", "auto.offset.reset": "earliest", "auto.commit.interval.ms": 600_000}
    consumer = pytest.importorskip("confluent_kafka").Consumer(
        {"bootstrap.servers": kafka_bootstrap, **options}
    )
    try:
        consumer.subscribe(["orders"])
        assert consumer.poll(30).value() == b"tea"
        with pytest.raises(NotSettledError, match=r"auto\.commit\.interval\.ms"):
            settle(streamlog_cluster, 0.1)
    finally:
        consumer.close()
