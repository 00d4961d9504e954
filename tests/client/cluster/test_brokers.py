"""Tests for broker handles: lookup by ID, stopping and starting, and restrictions outside the owner."""

import asyncio
from contextlib import ExitStack
from typing import Any

import pytest

import streamlog
import streamlog.aio
from streamlog.backends.local.opening import open_for_command
from streamlog.client.cluster.brokers import BrokerHandle
from streamlog.errors import (
    BrokerIdNotRegisteredError,
    ConfigError,
    CoordinatorNotAvailableError,
    IllegalStateError,
    LeaderNotAvailableError,
    UnsupportedOperationError,
)
from streamlog.testing import Simulation
from tests.wire.wire_client import WireClient


@pytest.mark.parametrize("fault", ["stop", "crash"])
@pytest.mark.parametrize("with_threads", [True, False])
def test_single_broker_can_be_restarted(fault: str, with_threads: bool) -> None:
    with streamlog.open(":memory:", runtime=None if with_threads else Simulation(1)) as cluster:
        cluster.create_topic("t")
        with cluster.producer() as producer:
            producer.send("t", b"a").result(5)
            [broker] = cluster.brokers
            getattr(broker, fault)()
            assert broker.state == "down"
            with pytest.raises(LeaderNotAvailableError):
                _ = cluster.topic("t")[0].high_watermark
            broker.start()
            assert broker.state == "running" and broker.is_controller
            producer.send("t", b"b").result(10)
        assert [record.value for record in cluster.topic("t")[0].read()] == [b"a", b"b"]


@pytest.mark.parametrize("with_threads", [True, False])
def test_broker_can_be_added_to_a_running_cluster(with_threads: bool) -> None:
    with streamlog.open(":memory:", runtime=None if with_threads else Simulation(1)) as cluster:
        cluster.create_topic("t")
        consumer = cluster.consumer_group("g", ["t"]).consumer()
        with cluster.producer() as producer:
            producer.send("t", b"a").result(5)
            assert [record.value for record in consumer.poll(2)] == [b"a"]
            added = cluster.add_broker()
            assert [broker.id for broker in cluster.brokers] == [0, 1] and added.state == "running"
            producer.send("t", b"b").result(5)
            assert [record.value for record in consumer.poll(2)] == [b"b"]
            cluster.create_topic("u", replication_factor=2)
            assert producer.send("u", b"c").result(5).offset == 0
            assert cluster.topic("u")[0].isr == cluster.topic("u")[0].replicas
        consumer.close()


def test_fault_injection_is_rejected_outside_the_owning_process() -> None:
    for operation in ("stop", "start", "crash", "pause", "resume", "fill_disk"):
        with pytest.raises(UnsupportedOperationError, match="runs in the process that owns"):
            getattr(BrokerHandle(1), operation)()
    assert BrokerHandle(1).state == "elsewhere" and not BrokerHandle(1).is_controller


@pytest.mark.parametrize("ms", [-1, 60_001, 1.5, True])
def test_slow_disk_rejects_invalid_delays(ms: Any) -> None:
    with (
        streamlog.open(":memory:") as cluster,
        pytest.raises(ConfigError, match="expected an integer from 0 to 60000"),
    ):
        cluster.brokers[0].slow_disk(ms)


def test_handles_are_equal_by_id() -> None:
    assert BrokerHandle(1) == BrokerHandle(1) != BrokerHandle(2)
    assert {BrokerHandle(1), BrokerHandle(1)} == {BrokerHandle(1)}
    assert repr(BrokerHandle(3)) == "<Broker 3>"


def test_topic_and_partition_reprs_show_replica_state() -> None:
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=Simulation(seed=1)) as cluster:
        alone, topic = cluster.create_topic("alone"), cluster.create_topic("t", 3, 3)
        assert repr(alone) == "<Topic 'alone' 1 partition>" and repr(alone[0]) == "<Partition alone-0 [0, 0)>"
        with cluster.producer() as producer:
            producer.send("t", b"x", partition=0).result()
        first = topic[0]
        assert first.leader is not None
        assert repr(topic) == "<Topic 't' 3 partitions led by 0, 1, 2, all in sync>"
        replicas = list(first.replicas)
        assert repr(first) == f"<Partition t-0 [0, 1) leader={first.leader} isr={replicas} of {replicas}>"
        cluster.brokers[replicas[1]].crash()
        left = sorted(b for b in replicas if b != replicas[1])
        assert (
            repr(topic) == f"<Topic 't' 3 partitions led by {left[0]}, {left[1]}; 3 partitions out of sync>"
        )
        for broker in left:
            cluster.brokers[broker].crash()
        assert (
            repr(topic)
            == "<Topic 't' 3 partitions led by no broker; 3 partitions out of sync, 3 without a leader>"
        )
        assert repr(first).startswith("<Partition t-0 unavailable leader=None isr=[")
        assert repr(cluster.brokers[0]).startswith("<Broker 0 down")


@pytest.mark.parametrize("is_on", [True, False])
def test_preferred_leaders_are_restored_if_auto_rebalance_is_enabled(is_on: bool) -> None:
    simulation = Simulation(seed=2)
    options = {"auto.leader.rebalance.enable": is_on, "leader.imbalance.check.interval.seconds": 60}
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation, config=options) as cluster:
        topic = cluster.create_topic("t", 6, 3)
        preferred = [partition.replicas[0] for partition in topic]
        simulation.sleep(70)  # between two imbalance checks
        lost = preferred[0]
        cluster.brokers[lost].stop()
        cluster.brokers[lost].start()
        simulation.sleep(20)
        moved = [partition.leader for partition in topic]
        assert lost not in moved and all(len(partition.isr) == 3 for partition in topic)
        simulation.sleep(60)
        assert [partition.leader for partition in topic] == (preferred if is_on else moved)
        if not is_on:
            cluster.alter_config({"auto.leader.rebalance.enable": True})
            simulation.sleep(70)
            assert [partition.leader for partition in topic] == preferred


def test_an_imbalance_within_the_percentage_is_left_alone() -> None:
    simulation = Simulation(seed=2)
    options = {"leader.imbalance.per.broker.percentage": 50, "leader.imbalance.check.interval.seconds": 5}
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation, config=options) as cluster:
        topic = cluster.create_topic("t", 4, 2)
        cluster.brokers[0].stop()
        cluster.brokers[0].start()
        simulation.sleep(1)
        mine = [partition for partition in topic if partition.replicas[0] == 0]
        cluster.elect_leaders("t", [mine[0].number])  # the imbalance is now 50%, which is within the limit
        simulation.sleep(30)
        assert [partition.leader for partition in mine] == [0, 1]


def test_unknown_broker_id_is_named_in_the_error() -> None:
    with streamlog.open(":memory:", brokers=2) as cluster:
        assert cluster.brokers[-1].id == 1 and [broker.id for broker in cluster.brokers[:1]] == [0]
        with pytest.raises(
            BrokerIdNotRegisteredError, match="broker 2 does not exist; valid ids are 0 to 1"
        ) as raised:
            cluster.brokers[2].stop()
        assert raised.value.facts["broker_id"] == 2


def test_rolling_restart_leaves_no_partition_without_a_leader() -> None:
    """The caller does not pause between restarts, so `stop` waits for restarted brokers to catch up."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, runtime=simulation) as cluster:
        topic = cluster.create_topic("t", replication_factor=2)
        cluster.network.delay(0, 1, 50)
        with cluster.producer() as producer:
            for value in range(6):
                producer.send("t", b"%d" % value).result(5)
                leader = topic[0].leader
                assert leader is not None
                cluster.brokers[leader].stop()
                assert topic[0].leader == 1 - leader
                cluster.brokers[leader].start()
                assert topic[0].isr == (1 - leader,), "it is in sync already: nothing is shown"
        assert [record.value for record in topic[0].read()] == [b"%d" % value for value in range(6)]


@pytest.mark.parametrize(
    ("hindered", "waited_ms"),
    [
        (lambda cluster: cluster.network.drop(0, 1), 5_000),
        (lambda cluster: cluster.brokers[1].pause(), 0),
        (lambda cluster: cluster.brokers[0].pause(), 0),
        (lambda cluster: cluster.brokers[1].crash(), 0),
    ],
)
def test_stop_waits_a_bounded_time_and_only_for_replicas_that_can_catch_up(
    hindered: Any, waited_ms: int
) -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, runtime=simulation) as cluster:
        topic = cluster.create_topic("t", replication_factor=2)
        cluster.brokers[1].crash()
        cluster.network.delay(0, 1, 50)
        cluster.brokers[1].start()
        hindered(cluster)
        begun_ms = simulation.now_ms
        cluster.brokers[0].stop()
        assert waited_ms <= simulation.now_ms - begun_ms < waited_ms + 100
        assert topic[0].leader is None


def test_pending_stop_does_not_stop_the_restarted_broker() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=2)
        cluster.brokers[1].crash()
        cluster.network.drop(0, 1)
        cluster.brokers[1].start()
        stopping = simulation.spawn(cluster.brokers[0].stop)
        simulation.sleep(1)
        cluster.brokers[0].crash()
        cluster.brokers[0].start()
        with pytest.raises(IllegalStateError, match="another thread"):
            stopping.result()
        assert cluster.brokers[0].state == "running" and cluster.topic("t")[0].leader == 0


@pytest.mark.parametrize("route", ["owner", "shared", "guest", "reader", "kafka"])
@pytest.mark.parametrize("kind", ["group", "transactional_id"])
def test_coordinator_is_the_broker_that_kafka_clients_find(route: str, kind: str, tmp_path: Any) -> None:
    with ExitStack() as stack:
        owner = stack.enter_context(
            streamlog.open(tmp_path, brokers=3, sync="off", shared=route in ("shared", "guest"))
        )
        address = owner.listen().bootstrap_servers
        cluster: Any = owner
        if route == "kafka":
            pytest.importorskip("confluent_kafka")
            cluster = stack.enter_context(streamlog.connect(f"kafka://{address}"))
        elif route == "reader":
            cluster = stack.enter_context(streamlog.open(tmp_path, mode="r"))
        elif route == "guest":
            cluster = stack.enter_context(open_for_command(tmp_path))
            assert not cluster.is_owner
        if route == "reader" or (route, kind) == ("kafka", "transactional_id"):
            with pytest.raises(CoordinatorNotAvailableError, match="does not exist yet"):
                cluster.brokers.coordinator(**{kind: "a"})
            owner.brokers.coordinator(**{kind: "a"})
        found = {name: cluster.brokers.coordinator(**{kind: name}).id for name in "abcdef"}
        assert len(set(found.values())) == 3 and owner.groups == []
        with WireClient(address.split(",")[0]) as client:
            for name, number in found.items():
                assert (
                    client.call("FindCoordinator", 2, key=name, key_type=int(kind != "group"))["node_id"]
                    == number
                )


def test_coordinator_follows_failovers() -> None:
    with streamlog.open(":memory:", brokers=3) as cluster:
        brokers, seen = cluster.brokers, []
        for _ in range(3):
            seen.append(brokers.coordinator(group="billing"))
            assert seen[-1].state == "running"
            seen[-1].crash()
        with pytest.raises(
            CoordinatorNotAvailableError, match=r"'billing'.*__consumer_offsets-\d+ has no leader"
        ):
            brokers.coordinator(group="billing")
        for options in {}, {"group": ""}, {"group": 1}, {"group": "a", "transactional_id": "b"}:
            with pytest.raises(ConfigError, match="exactly one"):
                brokers.coordinator(**options)


def test_coordinator_with_asyncio_and_one_broker() -> None:
    async def main() -> None:
        async with streamlog.aio.open(":memory:") as cluster:
            brokers = cluster.brokers
            assert brokers.coordinator(group="g") == brokers.coordinator(transactional_id="t") == brokers[0]

    asyncio.run(main())
