"""Workers that share a sink, and long outages of the target, in simulated time."""

from itertools import pairwise

import pytest

import streamlog
from streamlog import connectors
from streamlog.testing import Simulation

MINUTES_AWAY = 10


def fill(cluster, count: int) -> None:
    cluster.create_topic("t", partitions=2)
    with cluster.producer() as producer:
        for number in range(count):
            producer.send("t", b"%d" % number, partition=number % 2)


def owned(cluster) -> list[int]:
    """Return the number of partitions of each worker."""
    return sorted(len(member.assignment) for member in cluster.consumer_group("connect-s").members())


def test_sink_survives_a_ten_minute_outage() -> None:
    """The sink keeps polling with its partitions paused, so it stays in the group and can rebalance."""
    got: list[bytes] = []
    tries: list[int] = []
    simulation = Simulation(seed=1)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        fill(cluster, 10)
        began_ms = simulation.now_ms

        def sink(records) -> None:
            if simulation.now_ms - began_ms < MINUTES_AWAY * 60_000:
                tries.append(simulation.now_ms)
                raise ConnectionError("away")
            got.extend(record.value for record in records)

        with connectors.Worker(cluster) as worker, connectors.Worker(cluster) as other:
            worker.sink("s", sink, "t")
            simulation.sleep(5 * 60)
            assert worker.status()[0].state == "RETRYING" and owned(cluster) == [2]
            first_tries = [*tries]
            other.sink("s", sink, "t")
            simulation.sleep(5)
            assert owned(cluster) == [1, 1]
            simulation.sleep(MINUTES_AWAY * 60)
            assert sorted(got) == [b"%d" % number for number in range(10)]
            assert [one[0].state for one in (worker.status(), other.status())] == ["RUNNING"] * 2
    pauses_ms = [after - before for before, after in pairwise(first_tries)]
    assert 250 <= pauses_ms[0] < 1_000 and 60_000 <= max(pauses_ms) < 61_000
    assert pauses_ms == sorted(pauses_ms)


@pytest.mark.parametrize("seed", range(3))
def test_a_rebalance_during_a_write(seed) -> None:
    """The write is committed before the partition is revoked, so no record is delivered twice."""
    got: list[bytes] = []
    simulation = Simulation(seed)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        fill(cluster, 40)

        def slow(records) -> None:
            simulation.sleep(60)
            got.extend(record.value for record in records)

        with connectors.Worker(cluster) as worker, connectors.Worker(cluster) as other:
            worker.sink("s", slow, "t", max_poll_records=3)
            simulation.sleep(30)
            other.sink("s", slow, "t", max_poll_records=3)
            simulation.sleep(100)
            assert owned(cluster) == [1, 1]
            simulation.sleep(1200)
            assert min(one[0].records for one in (worker.status(), other.status())) >= 10
    assert sorted(map(int, got)) == list(range(40))
