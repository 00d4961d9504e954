"""Replica states, truncation events, elections for a whole topic, and `min.insync.replicas`."""

import asyncio
import subprocess
import sys

import pytest
from msgspec.structs import astuple

import streamlog
import streamlog.aio
from streamlog.errors import ElectionNotNeededError, PreferredLeaderNotAvailableError
from streamlog.testing import MovingClock, wait_until
from tests.support.backend_kinds import KINDS, cluster_of_kind
from tests.support.named_warnings import warnings_as_errors

pytestmark = pytest.mark.exclusive("injects faults into brokers")
TOO_FEW = "min-insync-above-replicas"


def declare(cluster, name="orders", **options):
    return cluster.declare_topic(name, value=str, partitions=3, **{"replication_factor": 3, **options})


def states(partition):
    found = partition.replica_states()
    return [astuple(found[broker]) for broker in partition.replicas]


def truncations(cluster):
    events = [event for event in cluster.events() if event.kind == "truncation"]
    return [(e.broker, *e.partitions, e.offsets) for e in events if e.partitions[0].topic == "orders"]


@pytest.mark.parametrize("shared", [False, True])
def test_states_of_paused_and_stopped_replicas(tmp_path, shared):
    with streamlog.open(tmp_path, brokers=3, sync="off", shared=shared) as cluster:
        orders = declare(cluster)
        leader, paused, stopped = (cluster.brokers[number] for number in orders[1].replicas)
        orders.write("a", partition=1)
        assert states(orders[1]) == [(1, 0, True)] * 3
        stopped.stop()
        orders.write("b", partition=1)
        paused.pause()
        with cluster.producer(acks=1) as producer:
            producer.send(orders, "c", partition=1)
        assert states(orders[1]) == [(3, 0, True), (2, 1, True), (1, 2, False)]
        program = f"from streamlog import *; print(open({str(tmp_path)!r}, mode='r').topic('orders')[1].replica_states())"
        printed = subprocess.check_output([sys.executable, "-c", program], text=True)
        assert printed.strip() == str(orders[1].replica_states())
        paused.crash()
        leader.crash()
        assert [state[:2] for state in states(orders[1])][::2] == [(3, None), (1, None)]


@pytest.mark.parametrize("kind", KINDS)
def test_states_on_each_backend(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path, brokers=3) as cluster:
        orders, single = declare(cluster), declare(cluster, "single", replication_factor=1)
        for topic in orders, single:
            topic.write("a", partition=2)
        assert states(single[2]) == [(1, 0, True)]
        assert states(orders[2]) == [(None, None, True) if kind == "kafka" else (1, 0, True)] * 3


def test_states_with_asyncio():
    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            orders = await declare(cluster, replication_factor=1)
            await orders.write("a", partition=1)
            return await orders[1].replica_states()

    assert astuple(asyncio.run(main())[0]) == (1, 0, True)


def test_former_leader_reports_its_truncation():
    clock = MovingClock()
    with streamlog.open(":memory:", brokers=3, runtime=clock.runtime()) as cluster:
        orders = declare(cluster)
        leader, *followers = orders[1].replicas
        orders.write("kept", partition=1)
        cluster.network.partition({leader}, followers)
        with cluster.producer(acks=1) as producer:
            for value in "ab":
                producer.send(orders, value, partition=1)
        clock.advance(10)
        assert states(orders[1])[0] == (3, 0, False)
        cluster.network.heal()
        wait_until(lambda: states(orders[1]) == [(1, 0, True)] * 3)
        assert truncations(cluster) == [(leader, ("orders", 1), (1, 3))]


@pytest.mark.parametrize("loses_power", [False, True])
def test_restart_is_a_truncation_only_after_a_power_loss(tmp_path, loses_power):
    with streamlog.open(tmp_path, brokers=3, sync="off", flush_ms=600_000) as cluster:
        orders = declare(cluster)
        orders.write("a", partition=1)
        leader = cluster.brokers[orders[1].leader]
        leader.crash(lose_unsynced=loses_power)
        assert states(orders[1])[0] == ((0, 1, False) if loses_power else (1, 0, False))
        leader.start()
        wait_until(lambda: states(orders[1]) == [(1, 0, True)] * 3)
        assert truncations(cluster) == [(leader.id, ("orders", 1), (0, 1))] * loses_power


@pytest.mark.parametrize("kind", KINDS)
def test_election_for_a_topic_ignores_partitions_that_need_none(kind, tmp_path):
    with streamlog.open(tmp_path, brokers=3, sync="off", shared=kind == "guest") as cluster:
        orders, admin = declare(cluster), cluster
        preferred = [partition.leader for partition in orders]
        cluster.brokers[preferred[1]].stop()
        if kind == "kafka":
            pytest.importorskip("confluent_kafka")
            admin = streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}")
        with admin:
            with pytest.raises(PreferredLeaderNotAvailableError):
                admin.elect_leaders("orders")
            cluster.brokers[preferred[1]].start()
            wait_until(lambda: all(len(partition.isr) == 3 for partition in orders))
            with pytest.raises(ElectionNotNeededError):
                admin.elect_leaders("orders", [0])
            admin.elect_leaders("orders")
            assert [partition.leader for partition in orders] == preferred
            with pytest.raises(ElectionNotNeededError):
                admin.elect_leaders("orders")


@pytest.mark.parametrize("kind", KINDS)
def test_minimum_above_the_replicas_warns(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path, brokers=3) as cluster:
        with warnings_as_errors():
            orders = declare(cluster, min_insync_replicas=3)
        with warnings_as_errors(TOO_FEW):
            declare(cluster, "single", replication_factor=None, min_insync_replicas=2)
        with warnings_as_errors(TOO_FEW):
            orders.alter_config(min_insync_replicas=4)


def test_default_minimum_and_reassignment_warn():
    with streamlog.open(":memory:", brokers=3, min_insync_replicas=2) as cluster:
        with warnings_as_errors():
            orders, _ = declare(cluster), declare(cluster, "double", replication_factor=2)
            declare(cluster, "lowered", replication_factor=1, min_insync_replicas=1)
            cluster.share_group("mailers", [orders], dead_letters="dead").schedule(orders, "a", delay=60)
            cluster.sql("CREATE STREAM copied AS SELECT * FROM lowered")
        with warnings_as_errors(TOO_FEW):
            declare(cluster, "single", replication_factor=1)
        with warnings_as_errors(TOO_FEW):
            cluster.reassign(orders, {1: [0]})
        with warnings_as_errors(TOO_FEW):
            cluster.alter_config({"min.insync.replicas": 3})
