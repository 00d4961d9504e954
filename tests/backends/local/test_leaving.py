"""Tests that a member that has left its group stays removed when the coordinator fails."""

from types import SimpleNamespace
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, Topic
from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.leaving import Departed
from streamlog.backends.local.membership import Membership
from streamlog.broker.turns.pending import Pending
from streamlog.client.consuming.consumer import engine_of
from streamlog.config import ConsumerConfig
from streamlog.core.group.group_events import LeaveGroup
from streamlog.errors import DiskFullError
from streamlog.runtime.clock import ManualClock
from streamlog.testing import Faults, Simulation
from tests.broker.interrupting import KINDS


def test_new_coordinator_learns_of_a_member_that_left_during_a_network_partition() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", partitions=2, replication_factor=3)
        group = cluster.consumer_group("g", ["t"])
        with group.consumer() as stays:
            with group.consumer() as leaves:
                while len(leaves.assignment) != 1 or len(stays.assignment) != 1:
                    leaves.poll(0.1)
                    stays.poll(0.1)
                coordinator = cluster._backend.coordinator.broker("g").id
                cluster.network.partition({coordinator}, {0, 1, 2} - {coordinator})
            left_ms = simulation.now_ms
            while len(stays.assignment) != 2:
                stays.poll(0.1)
            assert simulation.now_ms - left_ms < 20_000, "less than the session timeout"
            simulation.sleep(60)
            assert cluster._backend.heartbeats.members() == [engine_of(stays).membership], (
                "the departed member must stop resending its LeaveGroup"
            )


def test_coordinator_crash_right_after_a_leave_does_not_delay_the_rebalance() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", partitions=2, replication_factor=3)
        group = cluster.consumer_group("g", ["t"])
        with group.consumer() as stays:
            for _ in range(5):
                with group.consumer() as leaves:
                    while len(leaves.assignment) != 1 or len(stays.assignment) != 1:
                        leaves.poll(0.01)
                        stays.poll(0.01)
                coordinator = cluster._backend.coordinator.broker("g").id
                cluster.brokers[coordinator].crash()
                begun_ms = simulation.now_ms
                while len(stays.assignment) != 2:
                    stays.poll(0.01)
                assert simulation.now_ms - begun_ms < 500, "a heartbeat comes every 3 s"
                cluster.brokers[coordinator].start()
                simulation.sleep(1)


def test_departed_member_has_one_request_in_flight() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=3)
        group = cluster.consumer_group("g", ["t"], max_poll_interval_ms=10_000)
        consumers = [group.consumer() for _ in range(20)]
        while not any(consumer.assignment for consumer in consumers):
            for consumer in consumers:
                consumer.poll(0)
        broker = cluster._backend.coordinator.broker("g")
        cluster.brokers[broker.id].pause()
        simulation.sleep(
            15
        )  # all members leave for lack of polls; the paused broker is replaced and misses their requests
        requests = [
            type(pending.request.event).__name__
            for pending in broker.inbox
            if hasattr(pending.request, "event")
        ]
        assert requests.count("LeaveGroup") <= 20 and requests.count("Heartbeat") <= 20
        cluster.brokers[broker.id].resume()
        simulation.sleep(5)
        assert group.members() == []
        for consumer in consumers:
            consumer.close()


def test_join_that_arrives_after_its_member_left_does_not_delay_the_group() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=3)
        group = cluster.consumer_group("g", ["t"])
        faults = Faults(cluster)
        faults.delay("JoinGroup", 500)
        with group.consumer() as consumer:
            consumer.poll(0.01)
        faults.clear()
        simulation.sleep(1)
        assert len(group.members()) == 1, "the LeaveGroup overtook its own JoinGroup"
        with group.consumer() as consumer:
            begun_ms = simulation.now_ms
            while not consumer.assignment:
                consumer.poll(0.1)
            assert simulation.now_ms - begun_ms < 5_000


@pytest.mark.parametrize("kind", KINDS)
def test_member_interrupted_while_leaving_stops_sending_heartbeats(
    cluster: Cluster, single: Topic, monkeypatch: pytest.MonkeyPatch, kind: type[BaseException]
) -> None:
    """The group removes the member when its session expires."""
    consumer = cluster.consumer_group("g", ["single"]).consumer()
    consumer.poll(0)
    membership: Any = engine_of(consumer).membership
    heartbeats = brokers_of(cluster).heartbeats

    def interrupt(member: object) -> None:
        raise kind

    with monkeypatch.context() as patch:
        patch.setattr(heartbeats, "remove", interrupt)
        with pytest.raises(kind):
            consumer.close()
    before = membership.counts.heartbeats
    membership.heartbeat(membership.last_poll_ms)
    assert membership.counts.heartbeats == before


@pytest.mark.parametrize("kind", KINDS)
def test_member_interrupted_before_leaving_leaves_at_its_next_heartbeat(
    monkeypatch: pytest.MonkeyPatch, kind: type[BaseException]
) -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t")
        group = cluster.consumer_group("g", ["t"])
        leaves = group.consumer()
        while not leaves.assignment:
            leaves.poll(0.1)

        def interrupt(member: object) -> None:
            raise kind

        with monkeypatch.context() as patch:
            patch.setattr(Membership, "leave", interrupt)
            with pytest.raises(kind):
                leaves.close()
        begun_ms = simulation.now_ms
        with group.consumer() as stays:
            while not stays.assignment:
                stays.poll(0.1)
            assert simulation.now_ms - begun_ms < 5_000, "a heartbeat comes every 3 s"
            simulation.sleep(5)
            assert brokers_of(cluster).heartbeats.members() == [engine_of(stays).membership]


def test_rejected_leave_requests_are_retried_with_backoff() -> None:
    """If the coordinator's disk is full, a restarting application can leave hundreds of departed members."""
    clock = ManualClock()
    rejected = Pending(None, done=True, error=DiskFullError("full"))
    sent_ms: list[int] = []
    backend: Any = SimpleNamespace(
        runtime=SimpleNamespace(clock=clock),
        leaders_version=1,
        post_group=lambda group_id, event: sent_ms.append(clock.monotonic_ms()) or rejected,
        heartbeats=SimpleNamespace(remove=lambda member: sent_ms.append(-1)),
    )
    config = ConsumerConfig(session_timeout_ms=10_000, heartbeat_interval_ms=3_000)
    departed = Departed(backend, "g", LeaveGroup(token=0, members=()), config)
    departed.send()
    while sent_ms[-1] >= 0:
        clock.advance(departed.heartbeat_interval_ms)
        departed.heartbeat(clock.monotonic_ms())
    assert sent_ms == [0, 50, 150, 350, 750, 1_550, 3_150, 6_150, 9_150, -1]
