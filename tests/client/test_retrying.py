"""Tests that lookups during a failover wait for a leader, up to their timeout."""

from typing import Any

import pytest

import streamlog
from streamlog.errors import LeaderNotAvailableError
from streamlog.testing import Simulation


class Client:
    """A fake client, replicated or not, whose lookup fails a given number of times."""

    def __init__(self, simulation: Simulation, failures: int, is_replicated: bool = True) -> None:
        self.runtime = simulation
        self.is_replicated = is_replicated
        self._backend = self
        self.failures = failures
        self.calls = 0

    from streamlog.client.retrying import retried

    @retried
    def look_up(self, what: str, *, how: str = "") -> tuple[str, str]:
        """Its own docstring."""
        self.calls += 1
        if self.calls <= self.failures:
            raise LeaderNotAvailableError("nobody")
        return what, how


def test_lookup_is_retried_until_there_is_a_leader() -> None:
    simulation = Simulation()
    client = Client(simulation, 3)
    assert client.look_up("a", how="b") == ("a", "b")
    assert client.calls == 4 and simulation.now_ms == 10 + 20 + 40
    assert Client.look_up.__doc__ == "Its own docstring."


def test_retries_stop_after_the_default_timeout() -> None:
    simulation = Simulation()
    with pytest.raises(LeaderNotAvailableError):
        Client(simulation, 10**9).look_up("a")
    assert 60_000 <= simulation.now_ms < 61_000


def test_lookup_is_not_retried_with_a_single_broker() -> None:
    simulation = Simulation()
    with pytest.raises(LeaderNotAvailableError):
        Client(simulation, 1, is_replicated=False).look_up("a")
    assert simulation.now_ms == 0


@pytest.mark.parametrize(
    "lookup",
    [
        lambda cluster, group: cluster.groups,
        lambda cluster, group: group.offsets(),
        lambda cluster, group: group.lag(),
        lambda cluster, group: group.members(),
        lambda cluster, group: group.state,
        lambda cluster, group: group.reset_offsets("earliest"),
        lambda cluster, group: cluster.consumer(group_id="g").committed(("t", 0)),
        lambda cluster, group: cluster.consumer().end_offsets([("t", 0)]),
        lambda cluster, group: cluster.consumer().beginning_offsets([("t", 0)]),
        lambda cluster, group: cluster.consumer().offsets_for_times({("t", 0): 0}),
    ],
)
def test_lookups_wait_while_there_is_no_leader(lookup: Any) -> None:
    simulation = Simulation(1)
    with streamlog.open(
        ":memory:", brokers=2, sync="off", runtime=simulation, offsets_topic_num_partitions=1
    ) as cluster:
        cluster.create_topic("t", replication_factor=2)
        group = cluster.consumer_group("g", ["t"])
        with cluster.producer() as producer:
            producer.send("t", b"a").result(5)
        with group.consumer(stop_at_end=True) as consumer:
            assert len(list(consumer)) == 1
        expected = lookup(cluster, group)
        for number in (0, 1):
            cluster.brokers[number].crash()

        def repair() -> None:
            simulation.sleep(3)
            for number in (0, 1):
                cluster.brokers[number].start()

        simulation.spawn(repair)
        begun_ms = simulation.now_ms
        assert lookup(cluster, group) == expected
        assert 3_000 <= simulation.now_ms - begun_ms < 10_000


def test_property_waits_for_the_next_leader_but_fails_fast_if_none_is_eligible() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        partition = cluster.create_topic("t", replication_factor=2)[0]
        with cluster.producer() as producer:
            producer.send("t", b"a").result(5)
        first, second = partition.replicas
        cluster.brokers[first].crash()
        assert partition.high_watermark == 1
        cluster.brokers[second].crash()
        begun_ms = simulation.now_ms
        with pytest.raises(LeaderNotAvailableError):
            _ = partition.high_watermark
        assert simulation.now_ms - begun_ms < 100
