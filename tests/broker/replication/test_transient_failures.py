"""A cluster recovers within seconds from a transient disk failure during a failover or similar change.

Each scenario is simulated once for every commit that it makes. Starting with that commit, the store rejects
writes for a short time. Recovery must not depend on client traffic or on a session or lag timeout.
"""

import itertools
from contextlib import suppress

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators.coordinator_shard import CoordinatorShard
from streamlog.client.services.internals import abandon
from streamlog.errors import DiskFullError, IllegalStateError, StorageError, StreamlogError
from streamlog.storage.env_transactions import WriteTransaction
from streamlog.testing import Simulation

OUTAGE_MS = 300
RECOVERY_SECONDS = 5
OPTIONS = {
    "sync": "off",
    "offsets_topic_num_partitions": 1,
    "transaction_state_log_num_partitions": 1,
    "broker_session_timeout_ms": 60_000,
    "replica_lag_time_max_ms": 60_000,
}


class Outage:
    """Fails commits of one store for `OUTAGE_MS`, starting with commit number `first` after `arm`."""

    def __init__(self, patch, simulation, first):
        self.environment = None
        self._simulation, self._first, self._count, self._until_ms = simulation, first, None, 0
        commit = WriteTransaction.commit

        def checked_commit(transaction):
            if self._fails(transaction.environment):
                transaction.abort()
                raise DiskFullError("injected")
            commit(transaction)

        patch.setattr(WriteTransaction, "commit", checked_commit)

    def arm(self):
        self._count = itertools.count()

    def disarm(self):
        self._count = None

    def _fails(self, environment):
        if self._count is not None and next(self._count) == self._first:
            self.environment, self._until_ms = environment, self._simulation.now_ms + OUTAGE_MS
        return environment is self.environment and self._simulation.now_ms < self._until_ms


def retried(simulation, action):
    """Repeat an administrative call that reports the failure, as an operator would."""
    try:
        action()
    except StorageError:
        simulation.sleep(2 * OUTAGE_MS / 1000)
        with suppress(IllegalStateError):  # the first call had already taken effect
            action()


def leader_of(cluster, topic="t"):
    return cluster.brokers[brokers_of(cluster).topics[topic].partitions[0].leader]


def leader_crashes(cluster, simulation, outage):
    outage.arm()
    with suppress(StorageError):  # the broker is down in any case, so there is no reason to call again
        leader_of(cluster).crash()


def leader_stops(cluster, simulation, outage):
    outage.arm()
    retried(simulation, leader_of(cluster).stop)


def diverged_leader_restarts(cluster, simulation, outage):
    leader = leader_of(cluster)
    cluster.network.partition({leader.id}, {0, 1, 2} - {leader.id})
    with cluster.producer(acks=1) as producer:
        producer.send("t", b"truncated later")
    leader.crash()
    cluster.network.heal()
    with cluster.producer() as producer:
        producer.send("t", b"replacement")
    outage.arm()
    retried(simulation, leader.start)


def partition_moves(cluster, simulation, outage):
    added = cluster.add_broker()
    target = [added.id, *({0, 1, 2} - {leader_of(cluster).id})]
    outage.arm()
    retried(simulation, lambda: cluster.reassign("t", {0: target}))


def preferred_leader_returns(cluster, simulation, outage):
    leader = leader_of(cluster)
    leader.stop()
    leader.start()
    simulation.sleep(2)
    outage.arm()
    retried(simulation, lambda: cluster.elect_leaders("t"))


def leave_transaction_open(cluster):
    producer = cluster.producer(transactional_id="left-open", transaction_timeout_ms=1_000)
    producer.transaction().__enter__()
    producer.send("t", b"aborted").result()
    abandon(cluster, producer)


def transaction_coordinator_crashes(cluster, simulation, outage):
    leave_transaction_open(cluster)
    outage.arm()
    with suppress(StorageError):
        leader_of(cluster, "__transaction_state").crash()


def assert_recovered(cluster):
    brokers = brokers_of(cluster)
    running = {broker.id: broker for broker in brokers.brokers}
    for topic, number, image in brokers.metadata.image.partitions():
        where = f"{topic.name}-{number}: {image}"
        assert image.leader in running and len(image.replicas) <= 3, where
        assert set(image.isr) == set(image.replicas) & set(running), where
        replicas = [running[broker_id].partitions[topic.name, number] for broker_id in image.isr]
        assert {replica.leader_id for replica in replicas} == {image.leader}, where
        view = running[image.leader].partitions[topic.name, number].view
        assert {replica.state.log_end_offset for replica in replicas} == {view.last_stable_offset}, where
    with cluster.producer() as producer:
        producer.send("t", b"after").result(1)


def open_cluster(simulation, path=":memory:", brokers=3):
    cluster = streamlog.open(path, brokers=brokers, runtime=simulation, **OPTIONS)
    cluster.create_topic("t", replication_factor=brokers)
    with cluster.producer() as producer:
        producer.send("t", b"before")
    return cluster


@pytest.mark.parametrize(
    "scenario",
    [
        leader_crashes,
        leader_stops,
        diverged_leader_restarts,
        partition_moves,
        preferred_leader_returns,
        transaction_coordinator_crashes,
    ],
)
def test_cluster_recovers_from_a_failure_at_any_commit(scenario):
    failures = []
    for first in itertools.count():
        simulation = Simulation(first)
        with pytest.MonkeyPatch.context() as patch, open_cluster(simulation) as cluster:
            outage = Outage(patch, simulation, first)
            scenario(cluster, simulation, outage)
            simulation.sleep(2)
            outage.disarm()
            simulation.sleep(RECOVERY_SECONDS)
            try:
                assert_recovered(cluster)
            except (AssertionError, StreamlogError) as error:
                failures.append(f"commit {first}: {str(error).splitlines()[0]}")
        if outage.environment is None:
            break
    assert first >= 2
    assert not failures, "\n".join(failures)


@pytest.mark.parametrize("victim", [1, 2], ids=["new leader", "follower"])
def test_replication_resumes_after_a_disk_was_full_during_failover(victim):
    simulation = Simulation(1)
    with open_cluster(simulation) as cluster:
        replicas = cluster.topic("t")[0].replicas
        cluster.brokers[replicas[victim]].fill_disk()
        cluster.brokers[replicas[0]].crash()
        simulation.sleep(20)
        cluster.brokers[replicas[victim]].fill_disk(False)
        simulation.sleep(2)
        assert_recovered(cluster)


def fail_loading(patch, simulation):
    replay, until_ms = CoordinatorShard.replay, simulation.now_ms + OUTAGE_MS

    def failing_replay(*arguments):
        if simulation.now_ms < until_ms:
            raise StorageError("injected")
        replay(*arguments)

    patch.setattr(CoordinatorShard, "replay", failing_replay)


def test_new_coordinator_retries_loading_and_aborts_the_open_transaction(monkeypatch):
    simulation = Simulation(1)
    with open_cluster(simulation) as cluster:
        leave_transaction_open(cluster)
        fail_loading(monkeypatch, simulation)
        leader_of(cluster, "__transaction_state").crash()
        simulation.sleep(RECOVERY_SECONDS)
        assert_recovered(cluster)


@pytest.mark.parametrize("brokers", [1, 3])
def test_reopened_cluster_retries_loading_and_aborts_the_open_transaction(tmp_path, monkeypatch, brokers):
    with open_cluster(Simulation(1), tmp_path, brokers) as cluster:
        leave_transaction_open(cluster)
    simulation = Simulation(2)
    fail_loading(monkeypatch, simulation)
    with streamlog.open(tmp_path, runtime=simulation, **OPTIONS) as cluster:
        simulation.sleep(RECOVERY_SECONDS)
        view = brokers_of(cluster).partition("t", 0).view
        assert view.last_stable_offset == view.log_end_offset == 3


@pytest.mark.parametrize("brokers", [1, 3])
def test_member_that_closed_while_the_disk_was_full_leaves_its_group(brokers):
    simulation = Simulation(1)
    with open_cluster(simulation, brokers=brokers) as cluster:
        group = cluster.consumer_group("g", ["t"], enable_auto_commit=False)
        consumer = group.consumer()
        assert consumer.poll(10)
        for broker in cluster.brokers:
            broker.fill_disk()
        with suppress(StorageError):
            consumer.close()
        simulation.sleep(OUTAGE_MS / 1000)
        for broker in cluster.brokers:
            broker.fill_disk(False)
        with group.consumer() as successor:
            assert successor.poll(RECOVERY_SECONDS)
