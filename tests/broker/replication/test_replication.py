"""Replication guarantees under crashes, stops, pauses and reassignments, tested in virtual time."""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.errors import (
    CorruptStoreError,
    IllegalStateError,
    InvalidReplicaAssignmentError,
    LeaderNotAvailableError,
    NotEnoughReplicasError,
    StoreFullError,
    StreamlogTimeoutError,
)
from streamlog.storage import log
from streamlog.testing import Simulation

Opened = tuple[Any, Simulation]


@pytest.fixture(params=[1, 2, 3], ids=lambda seed: f"seed{seed}")
def opened(request: pytest.FixtureRequest) -> Iterator[Opened]:
    simulation = Simulation(request.param)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", partitions=1, replication_factor=3)
        yield cluster, simulation


def values(cluster: Any) -> list[bytes]:
    return [record.value for record in cluster.topic("t")[0].read(0, 10_000)]


def logs(cluster: Any) -> dict[int, tuple[int, int]]:
    """Return (high watermark, log end offset) by broker ID."""
    return {
        broker.id: (partition.state.high_watermark, partition.state.log_end_offset)
        for broker in brokers_of(cluster).brokers
        if (partition := broker.partitions.get(("t", 0))) is not None
    }


def test_acks_all_waits_for_all_in_sync_replicas(opened: Opened) -> None:
    cluster, simulation = opened
    with cluster.producer() as producer:
        assert producer.send("t", b"a").result(5).offset == 0
        assert all(end == 1 for _, end in logs(cluster).values())
    simulation.sleep(1)
    assert logs(cluster) == {0: (1, 1), 1: (1, 1), 2: (1, 1)}, "the high watermark follows"


def test_unreachable_follower_blocks_acks_all_until_it_leaves_the_isr(opened: Opened) -> None:
    cluster, simulation = opened
    with cluster.producer(request_timeout_ms=60_000) as producer:
        producer.send("t", b"a").result(5)
        cluster.network.partition({0, 1, "metadata"}, {2})
        future = producer.send("t", b"b")
        future.batch.producer.end_linger(future.batch)
        simulation.sleep(5)
        assert not future.done()
        future.result(60)  # its 9 s session expires before the 30 s lag limit
    assert 8 < simulation.now_ms / 1000 < 20
    assert cluster.topic("t")[0].isr == (0, 1)
    cluster.network.heal()
    simulation.sleep(5)
    assert set(cluster.topic("t")[0].isr) == {0, 1, 2}
    assert {end for _, end in logs(cluster).values()} == {2}


@pytest.mark.parametrize("fault", ["crash", "stop"])
def test_leader_crash_or_stop_loses_no_records(opened: Opened, fault: str) -> None:
    cluster, simulation = opened
    expected = []
    with cluster.producer() as producer:
        for number in range(30):
            leader = cluster.topic("t")[0].leader
            if number % 10 == 5 and leader is not None:
                getattr(cluster.brokers[leader], fault)()
            producer.send("t", b"%d" % number).result(30)
            expected.append(b"%d" % number)
            if number % 10 == 8:
                for broker in cluster.brokers:
                    if broker.state == "down":
                        broker.start()
                simulation.sleep(0.5)
    assert values(cluster) == expected
    assert cluster.topic("t")[0].leader_epoch == 3


def test_paused_leader_is_fenced_and_returns_as_a_follower(opened: Opened) -> None:
    cluster, simulation = opened
    partition = cluster.topic("t")[0]
    with cluster.producer(request_timeout_ms=2_000) as producer:
        producer.send("t", b"a").result(5)
        cluster.brokers[0].pause()
        producer.send("t", b"b").result(60)
        assert partition.leader == 1 and 0 not in partition.isr
        cluster.brokers[0].resume()
        simulation.sleep(3)
        assert set(partition.isr) == {0, 1, 2}
        assert set(values(cluster)) == {b"a", b"b"}


def test_records_acknowledged_only_by_a_zombie_leader_are_truncated(opened: Opened) -> None:
    cluster, simulation = opened
    with cluster.producer() as producer, cluster.producer(acks=1) as careless:
        producer.send("t", b"a").result(5)
        cluster.network.partition({0}, {1, 2})
        assert careless.send("t", b"lost").result(5).offset == 1  # only the leader has it
        simulation.sleep(12)
        assert cluster.topic("t")[0].leader == 1
        assert producer.send("t", b"kept").result(5).offset == 1
        assert logs(cluster)[0][0] == 1, "the old leader's high watermark stands"
        cluster.network.heal()
        simulation.sleep(3)
        assert values(cluster) == [b"a", b"kept"]
        assert {end for _, end in logs(cluster).values()} == {2}
        old = brokers_of(cluster).peers.running(0).partitions["t", 0]
        assert old.epochs == brokers_of(cluster).peers.running(1).partitions["t", 0].epochs


def test_truncated_records_are_not_replicated_when_the_broker_leads_again(opened: Opened) -> None:
    cluster, simulation = opened
    with cluster.producer() as producer, cluster.producer(acks=1) as careless:
        producer.send("t", b"a").result(5)
        cluster.network.partition({0}, {1, 2})
        careless.send("t", b"lost").result(5)
        simulation.sleep(12)
        cluster.network.heal()
        simulation.sleep(3)
        cluster.elect_leaders("t")
        simulation.sleep(3)
        assert cluster.topic("t")[0].leader == 0 and logs(cluster)[0] == (1, 1)
        large = b"x" * 100_000  # replaces the lost record, and is too large to be cached for followers
        assert producer.send("t", large).result(5).offset == 1
        for broker in brokers_of(cluster).brokers:
            with broker.environment.snapshot() as snapshot:
                [batch] = log.read(snapshot, broker.partitions["t", 0].log_id, 1, 2, 1)
            assert batch.size_bytes > len(large), broker


def test_isr_below_min_insync_replicas_rejects_acks_all_and_hides_acks_1_records(opened: Opened) -> None:
    cluster, _ = opened
    cluster.topic("t").alter_config({"min.insync.replicas": 2})
    cluster.brokers[1].crash()
    cluster.brokers[2].crash()
    with cluster.producer(retries=0) as producer:
        future = producer.send("t", b"x")
        with pytest.raises(NotEnoughReplicasError, match=r"fewer than min\.insync\.replicas=2"):
            future.result(5)
    with cluster.producer(delivery_timeout_ms=3_000, request_timeout_ms=1_000) as producer:
        future = producer.send("t", b"x")
        with pytest.raises(StreamlogTimeoutError, match=r"after \d+ attempt") as caught:
            future.result(30)
        assert isinstance(caught.value.__cause__, NotEnoughReplicasError)
    with cluster.producer(acks=1) as producer:
        producer.send("t", b"y").result(5)
    assert values(cluster) == [], "written, acknowledged, and not readable before the in-sync set recovers"
    cluster.brokers[1].start()
    with cluster.producer() as producer:
        producer.send("t", b"z").result(30)
    assert values(cluster) == [b"y", b"z"]


def test_leaderless_partition_is_unavailable_until_its_last_in_sync_replica_returns(opened: Opened) -> None:
    cluster, _ = opened
    for number in (1, 2, 0):
        cluster.brokers[number].crash()
    assert cluster.topic("t")[0].leader is None
    with pytest.raises(LeaderNotAvailableError, match=r"none of the eligible replicas .* is running"):
        cluster.topic("t")[0].read()
    with cluster.producer(retries=0) as producer:
        future = producer.send("t", b"x")
        with pytest.raises(LeaderNotAvailableError):
            future.result(5)
    cluster.brokers[1].start()
    assert cluster.topic("t")[0].leader is None, "only the last in sync may lead"
    cluster.brokers[0].start()
    with cluster.producer() as producer:
        producer.send("t", b"y").result(10)
    assert values(cluster) == [b"y"]


def test_another_broker_takes_over_when_the_controller_crashes(opened: Opened) -> None:
    cluster, _ = opened
    controller = next(broker for broker in cluster.brokers if broker.is_controller)
    controller.crash()
    cluster.create_topic("u", replication_factor=2)
    assert [broker.id for broker in cluster.brokers if broker.is_controller] != [controller.id]
    assert brokers_of(cluster).metadata.image.controller_epoch == 2


def test_partition_can_be_reassigned_to_an_added_broker(opened: Opened) -> None:
    cluster, simulation = opened
    with cluster.producer() as producer:
        for number in range(20):
            producer.send("t", b"%d" % number).result(5)
    added = cluster.add_broker()
    assert added.id == 3
    cluster.reassign("t", {0: [3, 1]})
    simulation.sleep(2)
    partition = cluster.topic("t")[0]
    assert partition.replicas == (3, 1) and set(partition.isr) == {3, 1}
    cluster.elect_leaders("t") if partition.leader != 3 else None
    assert partition.leader == 3
    assert values(cluster) == [b"%d" % number for number in range(20)]
    assert ("t", 0) not in brokers_of(cluster).peers.running(0).partitions
    with pytest.raises(InvalidReplicaAssignmentError):
        cluster.reassign("t", {0: [9]})


def test_fault_in_the_wrong_broker_state_raises(opened: Opened) -> None:
    cluster, _ = opened
    broker = cluster.brokers[1]
    with pytest.raises(IllegalStateError, match="is already running"):
        broker.start()
    with pytest.raises(IllegalStateError, match="is not paused"):
        broker.resume()
    broker.pause()
    assert broker.state == "paused"
    with pytest.raises(IllegalStateError, match="is already paused"):
        broker.pause()
    broker.stop()
    assert broker.state == "down" and repr(broker) == "<Broker 1 down>"
    for fault in (broker.stop, broker.crash, broker.pause):
        with pytest.raises(IllegalStateError, match=r"start it with cluster.brokers\[1\].start"):
            fault()


def test_a_full_disk_of_a_follower_takes_it_out_of_the_isr(opened: Opened) -> None:
    cluster, simulation = opened
    with cluster.producer(request_timeout_ms=90_000) as producer:
        producer.send("t", b"a").result(5)
        cluster.brokers[2].fill_disk()
        producer.send("t", b"b").result(60)
        assert 2 not in cluster.topic("t")[0].isr
        cluster.brokers[2].fill_disk(False)
        simulation.sleep(5)
        assert 2 in cluster.topic("t")[0].isr
        assert {end for _, end in logs(cluster).values()} == {2}


def test_power_loss_on_one_broker_loses_no_acknowledged_record(opened: Opened) -> None:
    cluster, simulation = opened
    with cluster.producer() as producer:
        producer.send("t", b"a").result(5)
        simulation.sleep(2)  # flush_ms
        for number in range(5):
            producer.send("t", b"%d" % number).result(5)
        cluster.brokers[0].crash(lose_unsynced=True)
        producer.send("t", b"z").result(5)
        cluster.brokers[0].start()
        simulation.sleep(2)
    assert values(cluster) == [b"a", b"0", b"1", b"2", b"3", b"4", b"z"]
    assert {end for _, end in logs(cluster).values()} == {7}


def test_power_loss_keeps_the_records_from_before_a_restart(opened: Opened) -> None:
    cluster, _ = opened
    topic = cluster.create_topic("one", replication_factor=1)
    topic.write(b"synced")
    broker = cluster.brokers[topic[0].leader]
    broker.stop()
    broker.start()
    topic.write(b"unsynced")
    broker.crash(lose_unsynced=True)
    broker.start()
    assert [record.value for record in topic.read()] == [b"synced"]


def test_broker_that_was_down_catches_up_after_reopening(tmp_path: Any) -> None:
    with streamlog.open(tmp_path / "c", brokers=3, sync="off", runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", replication_factor=3)
        with cluster.producer() as producer:
            producer.send("t", b"a").result(5)
            cluster.brokers[0].crash()
            producer.send("t", b"b").result(5)
    simulation = Simulation(2)
    with streamlog.open(tmp_path / "c", runtime=simulation) as cluster:
        assert values(cluster) == [b"a", b"b"]
        simulation.sleep(3)
        assert set(cluster.topic("t")[0].isr) == {0, 1, 2}
        assert {end for _, end in logs(cluster).values()} == {2}


def test_a_broker_that_lost_its_tail_is_not_in_sync_before_it_has_fetched_again(opened: Opened) -> None:
    """What the broker acknowledged before it restarted must not count toward rejoining the ISR."""
    cluster, simulation = opened
    with cluster.producer() as producer:
        producer.send("t", b"a").result(5)
        for broker in (0, 1, 2):
            brokers_of(cluster).peers.running(broker).flushing.flush()
        producer.send("t", b"b").result(5)
        cluster.brokers[2].crash()
        cluster.brokers[1].crash(lose_unsynced=True)
        cluster.network.delay(0, 1, 500)  # its first fetch takes a second
        cluster.brokers[1].start()
        assert logs(cluster)[0] == (2, 2)
        assert cluster.topic("t")[0].isr == (0,)
        simulation.sleep(5)
        assert cluster.topic("t")[0].isr == (0, 1)
        cluster.brokers[0].crash()
        producer.send("t", b"c").result(5)
    assert values(cluster) == [b"a", b"b", b"c"]


def test_single_replica_partition_has_its_leader_epochs_after_gaining_a_replica(opened: Opened) -> None:
    cluster, simulation = opened
    cluster.create_topic("one", replication_factor=1)
    with cluster.producer() as producer:
        for _ in range(3):
            producer.send("one", b"x").result(5)
    home = cluster.topic("one")[0].leader
    cluster.reassign("one", {0: [home, (home + 1) % 3]})
    simulation.sleep(2)
    partition = brokers_of(cluster).peers.running(home).partitions["one", 0]
    assert partition.epochs.entries == ((0, 0),)
    assert len(cluster.topic("one")[0].isr) == 2


def test_leader_applies_retention_and_followers_adopt_its_log_start(
    opened: Opened, caplog: pytest.LogCaptureFixture
) -> None:
    cluster, simulation = opened
    cluster.topic("t").alter_config({"retention.ms": 1_000})
    cluster.create_topic("one", partitions=3, replication_factor=1)
    with cluster.producer() as producer:
        producer.send("t", b"old").result(5)
        simulation.sleep(600)
        producer.send("t", b"new").result(5)
    simulation.sleep(600)
    assert cluster.clean().retained >= 0
    simulation.sleep(1)
    for broker in brokers_of(cluster).brokers:
        state = broker.partition("t", 0).state
        assert state.log_start_offset == 2, broker
        assert sum(key[0] == "one" for key in broker.partitions) <= 1, "only its own replicas are loaded"
    assert brokers_of(cluster).housekeeping.last_error is None and not caplog.records


def test_housekeeping_does_not_wait_for_a_paused_broker(opened: Opened) -> None:
    cluster, simulation = opened
    cluster.brokers[0].pause()
    begun_ms = simulation.now_ms
    cluster.clean()
    cluster.create_topic("u", replication_factor=3)
    cluster.delete_topic("u")
    assert simulation.now_ms - begun_ms < 1_000
    cluster.brokers[0].resume()


def test_leader_that_lost_its_tail_is_restored_from_its_follower(tmp_path: Any) -> None:
    """The leader's log lost its tail and the follower's did not. Later writes must not make them diverge."""
    path = tmp_path / "c"

    def write(tag: str, seed: int) -> dict[int, list[bytes]]:
        simulation = Simulation(seed)
        with streamlog.open(path, brokers=2, sync="off", runtime=simulation) as cluster:
            cluster.create_topic("t", replication_factor=2, exist_ok=True)
            with cluster.producer() as producer:
                for number in range(3):
                    producer.send("t", f"{tag}{number}".encode()).result(30)
            simulation.sleep(3)
            held = {}
            for broker in brokers_of(cluster).brokers:
                _, snapshot = broker.reader.open_as_replica(broker.partition("t", 0))
                with snapshot:
                    log_id = broker.partition("t", 0).log_id
                    batches = log.read(snapshot, log_id, 0, 10_000, 1 << 20)
                    held[broker.id] = [
                        record.value for batch in batches for record in batch.records("t", 0, 0)
                    ]
            return held

    write("a", 1)
    shutil.copytree(path / "broker-0", tmp_path / "older")
    write("b", 2)
    shutil.rmtree(path / "broker-0")
    shutil.copytree(tmp_path / "older", path / "broker-0")
    held = write("c", 3)
    assert held[0] == held[1], "replicas are alike"
    assert held[0] == [b"a0", b"a1", b"a2", b"b0", b"b1", b"b2", b"c0", b"c1", b"c2"]


def test_paused_sole_replica_does_not_write_in_its_old_leader_epoch() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=1)
        leader = cluster.topic("t")[0].leader
        with cluster.producer(delivery_timeout_ms=60_000) as producer:
            producer.send("t", b"a").result(5)
            cluster.brokers[leader].pause()
            future = producer.send("t", b"b")
            future.batch.producer.end_linger(future.batch)
            simulation.sleep(20)
            assert cluster.topic("t")[0].leader is None
            cluster.brokers[leader].resume()
            assert future.result(30).offset == 1
        hosted = brokers_of(cluster).peers.running(leader).partition("t", 0)
        image = brokers_of(cluster).metadata.image.partition("t", 0)
        assert hosted.epochs.entries == ((0, 0), (image.leader_epoch, 1))


def test_reopened_full_store_allows_reading_and_deleting(tmp_path: Path) -> None:
    """The leader must store its new epoch, and uses the space reserved for deletions to do so."""
    options: dict[str, Any] = {"brokers": 2, "sync": "off", "disk_bytes_max": 4 << 20}
    with streamlog.open(tmp_path / "c", runtime=Simulation(1), **options) as cluster:
        cluster.create_topic("t", replication_factor=2)
        with cluster.producer() as producer, pytest.raises(StoreFullError):
            while True:
                producer.send("t", b"x" * 50_000).result(10)
    simulation = Simulation(2)
    with streamlog.open(tmp_path / "c", runtime=simulation, **options) as cluster:
        partition = cluster.topic("t")[0]
        assert len(partition.read(0, 10)) == 10
        partition.delete_records(30)
        simulation.sleep(1)
        with cluster.producer() as producer:
            producer.send("t", b"x" * 50_000).result(10)


@pytest.mark.parametrize("lost", [0, 1])
def test_broker_with_a_deleted_store_replicates_it_from_scratch(tmp_path: Path, lost: int) -> None:
    """If it stayed the in-sync leader, the other replicas would truncate their whole logs."""
    path = tmp_path / "c"
    with streamlog.open(path, brokers=2, sync="off", runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", replication_factor=2)
        with cluster.producer() as producer:
            for _ in range(5):
                producer.send("t", b"x").result(10)
    shutil.rmtree(path / f"broker-{lost}")
    simulation = Simulation(2)
    with streamlog.open(path, sync="off", runtime=simulation) as cluster:
        assert len(values(cluster)) == 5
        simulation.sleep(5)
        assert logs(cluster) == {0: (5, 5), 1: (5, 5)}
        assert set(cluster.topic("t")[0].isr) == {0, 1}


def test_other_replicas_keep_their_records_if_the_only_in_sync_store_is_lost(tmp_path: Path) -> None:
    path = tmp_path / "c"
    with streamlog.open(path, brokers=2, sync="off", runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", replication_factor=2)
        with cluster.producer() as producer:
            for _ in range(5):
                producer.send("t", b"x").result(10)
            cluster.brokers[1].crash()
            producer.send("t", b"of broker 0 only").result(10)
    shutil.rmtree(path / "broker-0")
    simulation = Simulation(2)
    with pytest.raises(CorruptStoreError, match="no other in-sync replica of t-0"):
        streamlog.open(path)
    with streamlog.open(path, sync="off", runtime=simulation, unclean_leader_election_enable=True) as cluster:
        simulation.sleep(5)
        assert values(cluster) == [b"x"] * 5
        assert set(cluster.topic("t")[0].isr) == {0, 1}


def test_open_fails_if_no_broker_store_is_left(tmp_path: Path) -> None:
    with streamlog.open(tmp_path / "c", sync="off") as cluster:
        cluster.create_topic("t")
    shutil.rmtree(tmp_path / "c" / "broker-0")
    for _ in range(2):
        with pytest.raises(CorruptStoreError, match=r"has 1 topic.*restore a backup"):
            streamlog.open(tmp_path / "c")
