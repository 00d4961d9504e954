"""Eligible leader replicas prevent the loss of committed records, and a directory with an empty ISR still works."""

import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.requests.api import AlterTopicConfig
from streamlog.cluster import lifecycle
from streamlog.cluster.readonly.verification import verify_directory
from streamlog.errors import LeaderNotAvailableError, NotEnoughReplicasError
from streamlog.testing import Simulation

COMMITTED = [[b"a", b"b"], [b"a", b"b"]]
ELECTIONS = "kafka.controller:type=ControllerStats,name="


@contextmanager
def opened(path=":memory:", seed=0, is_enabled=True, min_isr=2):
    simulation = Simulation(seed)
    options = {"min_insync_replicas": min_isr, "flush_ms": 3_600_000}
    options |= {} if is_enabled else {"eligible_leader_replicas": False}
    with streamlog.open(path, brokers=3, sync="off", runtime=simulation, **options) as cluster:
        yield cluster, simulation


def send(cluster, value, acks="all"):
    with cluster.producer(acks=acks) as producer:
        for number in range(2):
            producer.send("t", value, partition=number).result(30)


def values(cluster):
    return [[record.value for record in partition.read()] for partition in cluster.topic("t")]


def states(cluster):
    """Return the distinct values of (leader, ISR, ELR) among the partitions."""
    return {(image.leader, image.isr, image.elr) for image in brokers_of(cluster).topic("t").partitions}


def commit_and_stop_followers(cluster, simulation, pause_seconds=1):
    """Leave broker 0 as the only in-sync replica. Broker 1 is the last follower to stop."""
    cluster.create_topic("t", 2, 3)
    cluster.reassign("t", {0: [0, 1, 2], 1: [0, 1, 2]})
    cluster.elect_leaders("t")
    for value in COMMITTED[0]:
        send(cluster, value)
    simulation.sleep(pause_seconds)  # the followers learn the high watermark
    cluster.brokers[2].stop()
    cluster.brokers[1].stop()


def assert_recovers(cluster, simulation, expected=COMMITTED):
    simulation.sleep(5)
    assert [sorted(partition.isr) for partition in cluster.topic("t")] == [[0, 1, 2]] * 2
    assert not any(elr for _, _, elr in states(cluster))
    send(cluster, b"z")
    assert values(cluster) == [[*records, b"z"] for records in expected]


# -- a running cluster -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("order", [(1, 2), (2, 1)])
@pytest.mark.parametrize(("is_enabled", "expected"), [(True, COMMITTED), (False, [[], []])])
def test_power_loss_of_the_last_in_sync_replica(is_enabled, expected, order):
    with opened(is_enabled=is_enabled) as (cluster, simulation):
        commit_and_stop_followers(cluster, simulation)
        cluster.brokers[0].crash(lose_unsynced=True)
        for broker_id in (0, *order):
            cluster.brokers[broker_id].start()
            simulation.sleep(1)
        assert_recovers(cluster, simulation, expected)


def test_partition_without_a_leader_names_the_replica_to_start():
    with opened() as (cluster, simulation):
        commit_and_stop_followers(cluster, simulation)
        cluster.brokers[0].crash()
        cluster.brokers[0].start()
        assert (cluster.topic("t")[0].leader, cluster.topic("t")[0].isr) == (None, ())
        with pytest.raises(LeaderNotAvailableError, match=r"none of the eligible replicas \(1,\) is running"):
            cluster.topic("t")[0].read()
        assert (
            cluster.metrics().value("kafka.controller:type=KafkaController,name=OfflinePartitionsCount") == 2
        )
        cluster.brokers[1].start()
        assert cluster.metrics().value(ELECTIONS + "ElectionFromEligibleLeaderReplicasPerSec") == 2
        assert cluster.metrics().value(ELECTIONS + "UncleanLeaderElectionsPerSec") == 0
        assert not any("unclean" in event.message for event in cluster.events())


@pytest.mark.parametrize("lose_unsynced", [False, True])
@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
@pytest.mark.parametrize("min_isr", [1, 2])
def test_return_of_the_last_leader_is_unclean_only_if_it_has_lost_records(min_isr, order, lose_unsynced):
    with opened(min_isr=min_isr) as (cluster, simulation):
        commit_and_stop_followers(cluster, simulation)
        cluster.brokers[1].start()
        simulation.sleep(5)
        cluster.brokers[1].crash()
        cluster.brokers[0].crash(lose_unsynced=lose_unsynced)
        for broker_id in order:
            cluster.brokers[broker_id].start()
        assert {leader for leader, _, _ in states(cluster)} == {0}
        assert cluster.metrics().value(ELECTIONS + "UncleanLeaderElectionsPerSec") == 2 * lose_unsynced
        assert any("unclean" in event.message for event in cluster.events()) == lose_unsynced


@pytest.mark.parametrize("min_isr", [1, 2])
def test_reader_has_all_acknowledged_records_after_every_broker_has_crashed(tmp_path, min_isr):
    with opened(tmp_path, min_isr=min_isr) as (cluster, _):
        cluster.create_topic("t", 2, 3)
        for value in COMMITTED[0]:
            send(cluster, value)
        for broker in cluster.brokers:
            broker.crash()
    with streamlog.open(tmp_path, mode="r") as reader:
        assert values(reader) == COMMITTED


def test_paused_follower_stays_eligible_and_a_crash_is_forgotten_after_a_clean_stop():
    with opened() as (cluster, simulation):
        commit_and_stop_followers(cluster, simulation)
        follower = cluster.brokers[1]
        for change in (follower.start, follower.crash, follower.start, follower.pause):
            change()
            simulation.sleep(15)
        cluster.brokers[0].crash()
        follower.resume()
        simulation.sleep(15)
        assert states(cluster) == {(1, (1,), (0,))}
        follower.stop()
        follower.start()
        assert cluster.metrics().value(ELECTIONS + "UncleanLeaderElectionsPerSec") == 0
        assert states(cluster) == {(1, (1,), (0,))}


@pytest.mark.parametrize(
    ("change", "elr"),
    [
        (lambda cluster: cluster.topic("t").alter_config(min_insync_replicas=1), ()),
        (lambda cluster: cluster.alter_config({"min.insync.replicas": 1}), ()),
        (lambda cluster: cluster.topic("t").alter_config(retention_ms=10**9), (1,)),
        (lambda cluster: cluster.alter_config({"log.retention.ms": 10**9}), (1,)),
    ],
)
def test_changing_the_minimum_clears_the_elr(change, elr):
    with opened() as (cluster, simulation):
        commit_and_stop_followers(cluster, simulation)
        change(cluster)
        assert states(cluster) == {(0, (0,), elr)}


@pytest.mark.parametrize("is_default", [True, False])
@pytest.mark.parametrize("successor", [0, 1])
def test_isolated_leader_commits_nothing_under_a_lowered_minimum(successor, is_default):
    """The minimum changes after the controller has deposed the leader, which does not know that yet."""
    with opened() as (cluster, simulation):
        commit_and_stop_followers(cluster, simulation)
        send(cluster, b"x", acks=1)
        zombie = brokers_of(cluster).partition("t", 0)
        cluster.network.partition({0}, {1, 2, "metadata"})
        cluster.brokers[2].start()  # it becomes the controller
        simulation.sleep(15)
        (cluster if is_default else cluster.topic("t")).alter_config({"min.insync.replicas": 1})
        assert zombie.state.high_watermark == len(COMMITTED[0])
        if successor:
            cluster.brokers[successor].start()
        cluster.network.heal()
        simulation.sleep(15)
        for broker in cluster.brokers:
            if broker.state != "running":
                broker.start()
        assert_recovers(cluster, simulation, COMMITTED if successor else [[b"a", b"b", b"x"]] * 2)


def test_leader_applies_a_raised_minimum_as_soon_as_it_has_eligible_replicas():
    with opened(min_isr=1) as (cluster, simulation):
        cluster.create_topic("t", 2, 3)
        send(cluster, b"a")
        # This is the first half of `alter_config`. Another thread can stop brokers before the second.
        brokers_of(cluster).ask_controller(AlterTopicConfig("t", {"min.insync.replicas": "2"}))
        cluster.brokers[2].stop()
        cluster.brokers[1].stop()
        simulation.sleep(1)
        assert states(cluster) == {(0, (0,), (1,))}
        with cluster.producer(retries=0) as producer, pytest.raises(NotEnoughReplicasError):
            producer.send("t", b"b", partition=0).result(30)


def test_dynamic_default_of_the_minimum_decides_who_is_eligible():
    with opened(min_isr=1) as (cluster, simulation):
        cluster.alter_config({"min.insync.replicas": 3})
        commit_and_stop_followers(cluster, simulation)
        assert states(cluster) == {(0, (0,), (1, 2))}


@pytest.mark.parametrize("ending", ["stop", "crash"])
@pytest.mark.parametrize("is_enabled", [True, False])
def test_sole_broker_leads_again(tmp_path, ending, is_enabled):
    with streamlog.open(tmp_path, eligible_leader_replicas=True) as cluster:
        cluster.create_topic("t", 2)
        send(cluster, b"a")
        getattr(cluster.brokers[0], ending)()
        cluster.brokers[0].start()
        send(cluster, b"b")
        getattr(cluster.brokers[0], ending)()
        assert states(cluster) == {(-1, (), (0,))}
    with streamlog.open(tmp_path, eligible_leader_replicas=is_enabled) as cluster:
        assert states(cluster) == {(0, (0,), ())}
        assert values(cluster) == COMMITTED


# -- reopening -------------------------------------------------------------------------------------------------


def all_stop(brokers):
    brokers[0].stop()


def leader_returns_without_its_records(brokers):
    brokers[0].crash(lose_unsynced=True)
    brokers[0].start()


@pytest.mark.parametrize("is_enabled", [True, False])
@pytest.mark.parametrize(("history", "leader"), [(all_stop, 0), (leader_returns_without_its_records, 1)])
def test_directory_with_an_empty_isr_is_readable_and_gets_a_leader(tmp_path, history, leader, is_enabled):
    path, backup = tmp_path / "data", tmp_path / "backup"
    with opened(path) as (cluster, simulation):
        commit_and_stop_followers(cluster, simulation)
        history(cluster.brokers)
        brokers_of(cluster).metadata.save_checkpoint()
        cluster.backup(backup)
    for directory in (path, backup):
        assert verify_directory(directory).problems == []
        with streamlog.open(directory, mode="r") as reader:
            assert [(partition.leader, partition.isr) for partition in reader.topic("t")] == [(None, ())] * 2
            assert values(reader) == COMMITTED
        with opened(directory, seed=1, is_enabled=is_enabled) as (cluster, simulation):
            assert [partition.leader for partition in cluster.topic("t")] == [leader] * 2
            assert_recovers(cluster, simulation)


KILLED = """
import os, sys, streamlog
cluster = streamlog.open(sys.argv[1], brokers=3, sync="off", eligible_leader_replicas=True, flush_ms=3_600_000)
topic = cluster.create_topic("t", 2, 3, {"min.insync.replicas": 2})
for value in (b"a", b"b"):
    for number in range(2):
        topic.write(value, partition=number)
cluster.brokers[2].stop()
cluster.brokers[1].stop()
cluster.brokers[0].crash(lose_unsynced=True)
cluster.brokers[0].start()
assert [partition.isr for partition in topic] == [(), ()]
os._exit(9)
"""


def test_directory_with_an_empty_isr_gets_a_leader_after_its_process_was_killed(tmp_path):
    killed = subprocess.run([sys.executable, "-c", KILLED, tmp_path / "data"])
    assert killed.returncode == 9
    for is_enabled in (True, False):
        path = shutil.copytree(tmp_path / "data", tmp_path / str(is_enabled))
        with opened(path, seed=1, is_enabled=is_enabled) as (cluster, simulation):
            assert_recovers(cluster, simulation)


@pytest.mark.parametrize(
    ("options", "elr"), [({}, (1,)), ({"min_isr": 1}, ()), ({"is_enabled": False}, ())], ids=str
)
def test_reopening_keeps_the_elr_only_if_nothing_can_be_committed_without_it(tmp_path, options, elr):
    with opened(tmp_path) as (cluster, simulation):
        commit_and_stop_followers(cluster, simulation)
    with opened(tmp_path, seed=1, **options) as (cluster, _):
        assert states(cluster) == {(0, (0,), elr)}


@pytest.mark.parametrize("is_enabled", [True, False])
@pytest.mark.parametrize("leader_stops", [True, False])
def test_lost_store_of_the_leader_is_restored_from_an_eligible_replica(tmp_path, leader_stops, is_enabled):
    with opened(tmp_path) as (cluster, simulation):
        commit_and_stop_followers(cluster, simulation)
        if leader_stops:
            cluster.brokers[0].stop()
        store = brokers_of(cluster).directory.broker_path(0)
    shutil.rmtree(store)
    with streamlog.open(tmp_path, mode="r") as reader:
        assert values(reader) == COMMITTED
    with opened(tmp_path, seed=1, is_enabled=is_enabled) as (cluster, simulation):
        assert_recovers(cluster, simulation)


@pytest.mark.parametrize("leader_crashes", [True, False])
def test_real_power_loss_of_the_leader_is_found_when_the_directory_opens(tmp_path, leader_crashes):
    """The controller sees no restart, and the follower's high watermark does not cover the lost record."""
    with opened(tmp_path) as (cluster, simulation):
        commit_and_stop_followers(cluster, simulation, pause_seconds=0)
        if leader_crashes:
            cluster.brokers[0].crash()
        log_ids = [image.log_id for image in brokers_of(cluster).topic("t").partitions]
        store = brokers_of(cluster).directory.broker_path(0)
    with streamlog.open(":memory:") as other:
        backend = brokers_of(other)
        environment = backend.open_environment(store)
        lifecycle._cut_tails(backend, backend.new_broker(0, environment), dict.fromkeys(log_ids, 1))
    with opened(tmp_path, seed=1) as (cluster, simulation):
        assert_recovers(cluster, simulation)


def test_uncommitted_records_of_a_former_leader_do_not_discredit_the_new_one(tmp_path, caplog):
    with opened(tmp_path) as (cluster, simulation):
        commit_and_stop_followers(cluster, simulation)
        send(cluster, b"uncommitted", acks=1)
        cluster.brokers[0].stop()
        cluster.brokers[1].start()
        assert states(cluster) == {(1, (1,), (0,))}
    caplog.clear()
    with opened(tmp_path, seed=1) as (cluster, simulation):
        assert "lack records" not in caplog.text
        assert_recovers(cluster, simulation)
