"""The follower's side of replication: appending fetched data and ignoring stale responses."""

from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.partitions.partition import load_epochs
from streamlog.broker.requests.replica_requests import AppendAsFollower, CopiedPart, FetchPosition
from streamlog.core.replica.leader_epochs import EpochEnd
from streamlog.storage import log
from streamlog.testing import Simulation


def opened(seed: int) -> tuple[Any, Simulation]:
    simulation = Simulation(seed)
    cluster = streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation)
    cluster.create_topic("t", partitions=1, replication_factor=3)
    return cluster, simulation


def position_of(partition: Any, fetch_offset: int) -> FetchPosition:
    return FetchPosition(
        partition.home.id,
        -1,
        "t",
        0,
        partition.topic_id,
        fetch_offset,
        partition.epochs.epoch_of(fetch_offset - 1) if fetch_offset else -1,
        partition.role_epoch,
        0,
    )


def test_stale_fetch_response_is_not_appended_again() -> None:
    """The fetcher timed out and fetched again, and the first response arrives last."""
    cluster, simulation = opened(1)
    with cluster, cluster.producer(acks="all", linger_ms=0) as producer:
        for _ in range(3):
            producer.send("t", b"x").result(10)
        simulation.sleep(2)
        leader, follower = (brokers_of(cluster).peers.running(number) for number in (0, 1))
        partition = follower.partitions["t", 0]
        with leader.environment.snapshot() as snapshot:
            batches = log.read(snapshot, leader.partitions["t", 0].log_id, 0, 3, 1 << 20)
        before = partition.state
        follower.call(AppendAsFollower([CopiedPart(partition, position_of(partition, 0), batches, 3, 0)]))
        assert partition.state == before


def test_stale_truncation_is_ignored() -> None:
    cluster, simulation = opened(2)
    with cluster, cluster.producer(acks="all", linger_ms=0) as producer:
        for _ in range(3):
            producer.send("t", b"x").result(10)
        simulation.sleep(2)
        follower = brokers_of(cluster).peers.running(1)
        partition = follower.partitions["t", 0]
        late = CopiedPart(partition, position_of(partition, 2), [], 0, -1, EpochEnd(0, 1))
        follower.call(AppendAsFollower([late]))
        assert partition.state.log_end_offset == 3
        now = CopiedPart(partition, position_of(partition, 3), [], 0, -1, EpochEnd(0, 2))
        follower.call(AppendAsFollower([now]))
        assert partition.state.log_end_offset == 2, "the same in time cuts"


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_broker_does_not_lead_until_it_has_stored_its_leader_epoch(seed: int) -> None:
    """The new leader's disk is full when it is elected, so it leads only once there is free space.

    An epoch held only in memory would be lost in a crash, along with the offset where the log diverges from
    other replicas.
    """
    cluster, simulation = opened(seed)
    with cluster, cluster.producer(acks="all", linger_ms=0) as producer:
        producer.send("t", b"a").result(10)
        simulation.sleep(2)
        cluster.brokers[1].fill_disk()
        cluster.brokers[0].crash()
        simulation.sleep(0.5)
        assert cluster.topic("t")[0].leader == 1
        elected = brokers_of(cluster).peers.running(1)
        partition = elected.partitions["t", 0]
        assert partition.leadership is None and partition.epochs.latest_epoch == 0
        cluster.brokers[1].fill_disk(False)
        assert producer.send("t", b"b").result(30).offset == 1
        with elected.environment.snapshot() as snapshot:
            assert load_epochs(snapshot, partition.log_id, partition.state) == partition.epochs
        assert partition.epochs.latest_epoch == 1


def test_follower_truncates_below_its_log_start_if_the_leader_log_ends_there() -> None:
    """An uncleanly elected leader was down during a deletion, so its log ends before the others start."""
    cluster, simulation = opened(4)
    with cluster, cluster.producer(acks="all", linger_ms=0) as producer:
        for _ in range(9):
            producer.send("t", b"x").result(10)
        cluster.topic("t")[0].delete_records(6)
        simulation.sleep(2)
        follower = brokers_of(cluster).peers.running(1)
        partition = follower.partitions["t", 0]
        assert partition.state.log_start_offset == 6
        parted = CopiedPart(partition, position_of(partition, 9), [], 0, -1, EpochEnd(0, 4))
        follower.call(AppendAsFollower([parted]))
        state = partition.state
        assert (state.log_start_offset, state.high_watermark, state.log_end_offset) == (4, 4, 4)


def test_full_follower_applies_the_deletions_of_its_leader() -> None:
    """The fetched records do not fit, so the new log start offset must be stored independently of them."""
    simulation = Simulation(5)
    with streamlog.open(
        ":memory:", brokers=2, sync="off", runtime=simulation, disk_bytes_max=4 << 20
    ) as cluster:
        for name, replicas in (("t", [0, 1]), ("fills", [1])):
            cluster.create_topic(name, replication_factor=1)
            cluster.reassign(name, {0: replicas})
        simulation.sleep(3)
        topic, value = cluster.topic("t"), b"x" * 50_000
        follower = brokers_of(cluster).peers.running(1)
        with cluster.producer(acks=1) as producer:
            for _ in range(30):
                producer.send("fills", value).result(10)
            for _ in range(65):
                producer.send("t", value).result(10)
            simulation.sleep(2)
            has = follower.partitions["t", 0].state.log_end_offset
            assert has < 65, "it is full"
            assert topic[0].delete_records(has) == has
            simulation.sleep(10)
        assert follower.partitions["t", 0].state.log_end_offset == 65
