"""The group coordinator client: `poll(0)` delivers its pending group requests before it returns."""

import threading
from typing import Any

import pytest

import streamlog
from streamlog import Cluster
from streamlog.backends.local.admin import brokers_of

BROKERS = pytest.mark.parametrize("brokers", [1, 3])


def rounds_of(cluster: Cluster, group_id: str) -> list[int]:
    """Return how many partitions each of two members owns after three rounds of `poll(0)`."""
    group = cluster.consumer_group(group_id, ["orders"])
    with group.consumer() as one, group.consumer() as two:
        for _ in range(3):
            one.poll(0)
            two.poll(0)
        return [len(one.assignment), len(two.assignment)]


@BROKERS
def test_members_polled_alternately_converge_within_three_rounds(brokers: int) -> None:
    with streamlog.open(":memory:", sync="off", brokers=brokers) as cluster:
        cluster.create_topic("orders", partitions=4)
        assert [rounds_of(cluster, f"g{number}") for number in range(20)] == [[2, 2]] * 20


@BROKERS
def test_members_converge_within_three_rounds_on_busy_brokers(
    brokers: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The thread that runs a turn may be descheduled for longer than the default limit.
    monkeypatch.setattr("streamlog.cluster.group_coordinator_client.ACCEPTANCE_MS_MAX", 10_000)
    with streamlog.open(":memory:", sync="off", brokers=brokers) as cluster:
        cluster.create_topic("orders", partitions=4)
        rounds_of(cluster, "before")
        for broker in cluster.brokers:
            broker.slow_disk(2)
        done = threading.Event()

        def write() -> None:
            with cluster.producer() as producer:
                while not done.is_set():
                    producer.send("orders", b"x").result()

        writer = threading.Thread(target=write)
        writer.start()
        try:
            assert [rounds_of(cluster, f"g{number}") for number in range(10)] == [[2, 2]] * 10
        finally:
            done.set()
            writer.join()


def test_poll_does_not_block_on_a_stuck_turn() -> None:
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("orders", partitions=4)
        group = cluster.consumer_group("g", ["orders"])
        with group.consumer() as consumer:
            broker: Any = brokers_of(cluster).broker
            is_held, may_end = threading.Event(), threading.Event()

            def hold() -> None:
                with broker.turn_lock:
                    is_held.set()
                    may_end.wait(60)
                broker.advance()  # as every thread does after it releases the turn lock

            holder = threading.Thread(target=hold)
            holder.start()
            is_held.wait()
            assert consumer.poll(0) == [] and not consumer.assignment, "this poll had to come back"
            may_end.set()
            holder.join()
            consumer.poll(0)
            assert len(consumer.assignment) == 4
