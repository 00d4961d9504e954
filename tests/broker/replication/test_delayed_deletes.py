"""DeleteRecords is acknowledged once all live replicas have deleted the records."""

from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.partitions.maintenance import DropTopic
from streamlog.broker.requests.api import DeleteRecords, DeleteTopic
from streamlog.errors import (
    NetworkError,
    NotLeaderOrFollowerError,
    StreamlogTimeoutError,
    UnknownTopicOrPartitionError,
)
from streamlog.testing import Simulation
from tests.support.waiting import until

PARKED = "kafka.server:type=DelayedOperationPurgatory,name=PurgatorySize,delayedOperation=DeleteRecords"


def starts(cluster: Any) -> dict[int, int]:
    return {
        broker.id: partition.state.log_start_offset
        for broker in brokers_of(cluster).brokers
        if (partition := broker.partitions.get(("t", 0))) is not None
    }


def fill(cluster: Any) -> Any:
    cluster.create_topic("t", replication_factor=len(cluster.brokers))
    with cluster.producer() as producer:
        for number in range(5):
            producer.send("t", b"%d" % number).result(10)
    return cluster.topic("t")[0]


def test_delete_records_returns_after_all_replicas_have_deleted() -> None:
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster:
        assert fill(cluster).delete_records(3) == 3
        assert starts(cluster) == {0: 3, 1: 3, 2: 3}
        until(lambda: cluster.metrics().value(PARKED) == 0)  # the request is removed after its reply


@pytest.mark.parametrize("seed", range(5))
def test_delete_records_takes_almost_no_virtual_time(seed: int) -> None:
    simulation = Simulation(seed)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        partition = fill(cluster)
        before_ms = simulation.now_ms
        assert partition.delete_records(-1) == 5
        assert starts(cluster) == {0: 5, 1: 5, 2: 5}
        assert simulation.now_ms - before_ms <= 10


def test_acknowledged_deletion_survives_a_leader_crash() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        partition = fill(cluster)
        partition.delete_records(4)
        cluster.brokers[partition.leader].crash()
        assert [record.offset for record in partition.read(4)] == [4]
        assert partition.log_start_offset == 4


def test_timeout_error_names_the_live_follower_that_does_not_fetch() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        partition = fill(cluster)
        follower = min({0, 1, 2} - {partition.leader})
        cluster.network.drop(partition.leader, follower)
        leader = brokers_of(cluster).peers.running(partition.leader)
        pending = leader.post(DeleteRecords("t", 0, 2, timeout_ms=1_000))
        simulation.sleep(0.5)
        assert not pending.done and cluster.metrics().value(PARKED) == 1
        simulation.sleep(1)
        with pytest.raises(StreamlogTimeoutError, match=f"brokers {follower} did not delete") as told:
            pending.result()
        assert told.value.facts["brokers"] == [follower]
        assert cluster.metrics().value(PARKED) == 0
        cluster.network.heal()
        simulation.sleep(5)
        assert set(starts(cluster).values()) == {2}


def test_pending_deletion_fails_when_the_leader_crashes() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        partition = fill(cluster)
        leader = partition.leader
        cluster.network.drop(0, 1)
        pending = brokers_of(cluster).peers.running(leader).post(DeleteRecords("t", 0, 2))
        cluster.brokers[leader].crash()
        with pytest.raises(NetworkError):
            pending.result()


@pytest.mark.parametrize("seed", range(5))
def test_deletion_is_rejected_if_the_leader_learns_of_a_reassignment_in_the_same_turn(seed: int) -> None:
    simulation = Simulation(seed)
    with streamlog.open(":memory:", brokers=4, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=2)
        partition = cluster.topic("t")[0]
        with cluster.producer() as producer:
            producer.send("t", b"0").result(10)
        first = partition.leader
        others = sorted({0, 1, 2, 3} - {first})[-2:]
        cluster.brokers[first].pause()
        simulation.spawn(lambda: cluster.reassign("t", {0: others}))
        simulation.sleep(30)
        pending = brokers_of(cluster).peers.running(first).post(DeleteRecords("t", 0, 1))
        cluster.brokers[first].resume()
        simulation.sleep(1)
        assert partition.replicas == tuple(others)
        with pytest.raises(NotLeaderOrFollowerError):
            pending.result()
        assert cluster.metrics().value(PARKED) == 0


def parked_delete(cluster: Any, simulation: Simulation) -> Any:
    """Return a deletion that waits for a follower that cannot fetch."""
    partition = fill(cluster)
    cluster.network.drop(0, 1)
    pending = brokers_of(cluster).peers.running(partition.leader).post(DeleteRecords("t", 0, 2))
    simulation.sleep(0.1)
    assert not pending.done
    return pending


def test_pending_deletion_fails_immediately_when_the_topic_is_deleted() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        pending = parked_delete(cluster, simulation)
        cluster.delete_topic("t")
        with pytest.raises(NotLeaderOrFollowerError):
            pending.result()


def test_pending_deletion_fails_even_if_the_deleted_topic_is_looked_up_before_it_is_dropped() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        pending = parked_delete(cluster, simulation)
        leader = brokers_of(cluster).peers.running(cluster.topic("t")[0].leader)
        image = brokers_of(cluster).ask_controller(DeleteTopic("t"))
        with pytest.raises(UnknownTopicOrPartitionError):
            leader.partition("t", 0)
        leader.call(DropTopic(image))
        with pytest.raises(NotLeaderOrFollowerError):
            pending.result()


def test_pending_deletion_fails_immediately_when_the_leader_becomes_a_follower() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        pending = parked_delete(cluster, simulation)
        partition = cluster.topic("t")[0]
        first, now_ms = partition.leader, simulation.now_ms
        cluster.network.partition({first}, {"metadata"})
        while partition.leader in (first, None, -1):
            simulation.sleep(0.1)
        assert not pending.done
        cluster.network.heal()
        simulation.sleep(0.5)
        assert pending.done and simulation.now_ms - now_ms < 20_000
        with pytest.raises(NotLeaderOrFollowerError):
            pending.result()
