"""Tests that leader and coordinator failover keeps acknowledged records, ordering and groups intact."""

import sys
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators.group_coordinator import GroupCoordinator
from streamlog.client.consuming.assigned_partition import UNKNOWN_OFFSET
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.producing.producer import backend_of as producer_backend_of
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.errors import (
    ClosedError,
    CoordinatorNotAvailableError,
    LogTruncationError,
    NotLeaderOrFollowerError,
)
from streamlog.testing import Simulation


def pipeline(seed: int, faults: Any, seconds: float) -> tuple[list[tuple[int, int, bytes]], list[bytes], Any]:
    """Run a producer and two group members while `faults(cluster, simulation)` injects faults."""
    simulation = Simulation(seed)
    acked: list[tuple[int, int, bytes]] = []
    seen: list[bytes] = []
    stopping: list[bool] = []
    with streamlog.open(
        ":memory:", brokers=3, sync="off", runtime=simulation, offsets_topic_num_partitions=4
    ) as cluster:
        cluster.create_topic("t", partitions=3, replication_factor=3)
        group = cluster.consumer_group("g", ["t"])

        def produce() -> None:
            with cluster.producer() as producer:
                number = 0
                while not stopping:
                    value = b"%d" % number
                    metadata = producer.send("t", value, key=b"%d" % (number % 7)).result(60)
                    acked.append((metadata.partition, metadata.offset, value))
                    number += 1
                    if number % 10 == 0:
                        simulation.sleep(0.1)

        def consume() -> None:
            with group.consumer() as consumer:
                while not stopping or len(set(seen)) < len(acked):
                    records = consumer.poll(0.3)
                    seen.extend(record.value for record in records)
                    if records:
                        consumer.commit()

        tasks = [simulation.spawn(run) for run in (produce, consume, consume)]
        faults(cluster, simulation)
        simulation.sleep(seconds)
        stopping.append(True)
        for task in tasks:
            task.result()
        for partition in cluster.topic("t"):
            log = {record.offset: record.value for record in partition.read(0, 10_000)}
            mine = [(offset, value) for number, offset, value in acked if number == partition.number]
            assert all(log.get(offset) == value for offset, value in mine), "an acknowledged record is gone"
            assert mine == sorted(mine), "one producer's records are in the order they were sent"
        return acked, seen, group.lag()


def crashes(cluster: Any, simulation: Simulation) -> None:
    for number in range(4):
        simulation.sleep(0.4)
        cluster.brokers[number % 3].crash()
        simulation.sleep(0.3)
        cluster.brokers[number % 3].start()


def stops(cluster: Any, simulation: Simulation) -> None:
    for number in range(4):
        simulation.sleep(0.4)
        cluster.brokers[number % 3].stop()
        simulation.sleep(0.3)
        cluster.brokers[number % 3].start()


def silence(cluster: Any, simulation: Simulation) -> None:
    simulation.sleep(0.5)
    cluster.brokers[0].pause()
    simulation.sleep(14)
    cluster.brokers[0].resume()
    cluster.network.partition({1}, {0, 2})
    simulation.sleep(14)
    cluster.network.heal()


@pytest.mark.parametrize("faults", [crashes, stops, silence])
@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.long)])
def test_pipeline_survives_faults(faults: Any, seed: int) -> None:
    acked, seen, lag = pipeline(seed, faults, 1.0)
    assert len(acked) > 50
    assert {value for _, _, value in acked} <= set(seen)
    assert sum(lag.values()) == 0


def unclean(simulation: Simulation, **options: Any) -> Any:
    """Return a cluster after an unclean election, and a consumer at offset 2.

    Only the crashed leader had the second record that the consumer read; the new leader never saw it.
    """
    cluster = streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation)
    cluster.create_topic("t", replication_factor=2, config={"unclean.leader.election.enable": True})
    with cluster.producer() as producer:
        producer.send("t", b"a").result(5)
        cluster.brokers[1].crash()
        producer.send("t", b"b").result(5)
    consumer = cluster.consumer(**options)
    consumer.assign([("t", 0)])
    consumer.seek_to_beginning()
    values = [record.value for _ in range(3) for record in consumer.poll(1)]
    assert values == [b"a", b"b"]
    cluster.brokers[0].crash()
    cluster.brokers[1].start()
    assert cluster.topic("t")[0].leader == 1, "elected uncleanly"
    with cluster.producer() as producer:
        producer.send("t", b"c").result(5)
    return cluster, consumer


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_consumer_rewinds_to_the_divergence_point_after_an_unclean_election(seed: int) -> None:
    """KIP-320: with a reset policy it seeks to the first diverging offset."""
    cluster, consumer = unclean(Simulation(seed))
    with cluster:
        assert [record.value for _ in range(3) for record in consumer.poll(1)] == [b"c"]


@pytest.mark.parametrize("polls", [1, 3])
def test_stop_at_end_does_not_wait_for_records_lost_in_an_unclean_election(polls: int) -> None:
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", replication_factor=2, config={"unclean.leader.election.enable": True})
        with cluster.producer() as producer:
            producer.send("t", b"a").result(5)
            cluster.brokers[1].crash()
            producer.send_many("t", [(None, b"b"), (None, b"c"), (None, b"d")]).result(5)
        consumer = cluster.consumer(stop_at_end=True)
        consumer.assign([("t", 0)])
        for _ in range(polls):
            assert len(consumer.poll(1, max_records=1)) == 1
        cluster.brokers[0].crash()
        cluster.brokers[1].start()
        for _ in range(10):
            consumer.poll(1)
        assert consumer.at_end


def test_records_buffered_before_a_pause_do_not_hide_the_new_leaders_records() -> None:
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", replication_factor=2, config={"unclean.leader.election.enable": True})
        with cluster.producer() as producer:
            producer.send("t", b"a").result(5)
            cluster.brokers[1].crash()
            producer.send_many("t", [(None, b"b"), (None, b"c")]).result(5)
        consumer = cluster.consumer()
        consumer.assign([("t", 0)])
        assert [record.value for record in consumer.poll(1, max_records=1)] == [b"a"]
        consumer.pause(("t", 0))
        cluster.brokers[0].crash()
        cluster.brokers[1].start()
        assert consumer.poll(1) == []
        with cluster.producer() as producer:
            producer.send_many("t", [(None, b"B"), (None, b"C"), (None, b"D")]).result(5)
        consumer.resume(("t", 0))
        assert [record.value for _ in range(3) for record in consumer.poll(1)] == [b"B", b"C", b"D"]


def test_paused_partition_stays_paused_when_its_topic_is_recreated() -> None:
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", replication_factor=1)
        consumer = cluster.consumer()
        consumer.assign([("t", 0)])
        consumer.pause(("t", 0))
        cluster.delete_topic("t")
        leader = cluster.create_topic("t", replication_factor=1)[0].leader
        assert leader is not None
        cluster.reassign("t", {0: [1 - leader]})
        with cluster.producer() as producer:
            while cluster.topic("t")[0].leader == leader:
                assert consumer.poll(0.1) == []
            producer.send("t", b"x").result(5)
        assert consumer.poll(1) == []
        assert consumer.paused() == {("t", 0)}
        consumer.resume(("t", 0))
        assert [record.value for record in consumer.poll(1)] == [b"x"]


def lead_at_0_then_1(cluster: Any, simulation: Simulation) -> None:
    """Create a topic on brokers 0 and 1 that allows unclean elections; broker 2 keeps groups available."""
    topic = cluster.create_topic("t", config={"unclean.leader.election.enable": True})
    cluster.reassign("t", {0: [0, 1]})
    simulation.sleep(1)
    cluster.elect_leaders()
    assert topic[0].leader == 0


def test_abort_rewinds_to_the_input_that_survived_an_unclean_election() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        lead_at_0_then_1(cluster, simulation)
        consumer = cluster.consumer_group("g", ["t"]).consumer(enable_auto_commit=False)
        with cluster.producer() as producer, cluster.producer(transactional_id="x") as transactional:
            producer.send("t", b"a").result(5)
            simulation.sleep(1)
            cluster.brokers[1].crash()
            producer.send("t", b"b").result(5)
            read: list[bytes] = []
            with pytest.raises(ZeroDivisionError), transactional.transaction(consumer):
                while len(read) < 2:
                    read += [record.value for record in consumer.poll(1)]
                cluster.brokers[0].crash()
                cluster.brokers[1].start()
                producer.send("t", b"c").result(5)
                while len(read) < 3:
                    read += [record.value for record in consumer.poll(1)]
                raise ZeroDivisionError
            assert read == [b"a", b"b", b"c"]
            assert [record.value for _ in range(3) for record in consumer.poll(1)] == [b"a", b"c"]


@pytest.mark.parametrize("policy", ["earliest", "none"])
def test_group_reads_records_that_replaced_those_below_its_committed_offset(policy: str) -> None:
    """KIP-320: a commit stores the leader epoch, so the next member can find where the logs diverge."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        lead_at_0_then_1(cluster, simulation)
        group = cluster.consumer_group("g", ["t"])
        with cluster.producer() as producer:
            producer.send("t", b"a").result(5)
            simulation.sleep(1)
            cluster.brokers[1].crash()
            producer.send_many("t", [(None, b"b"), (None, b"c")]).result(5)
            with group.consumer() as consumer:
                read = [record.value for _ in range(5) for record in consumer.poll(1)]
                assert read == [b"a", b"b", b"c"]
            cluster.brokers[0].crash()
            cluster.brokers[1].start()
            producer.send_many("t", [(None, b"B"), (None, b"C"), (None, b"D")]).result(5)
        with group.consumer(auto_offset_reset=policy) as consumer:
            if policy == "none":
                for _ in range(2):
                    with pytest.raises(LogTruncationError) as caught:
                        for _ in range(5):
                            consumer.poll(1)
                    assert caught.value.next_offset == 1
                consumer.seek(("t", 0), 1)
            read = [record.value for _ in range(5) for record in consumer.poll(1)]
            assert read == [b"B", b"C", b"D"]


def test_log_truncation_error_is_raised_until_the_application_seeks() -> None:
    """KIP-320: with `auto_offset_reset="none"`, `poll` raises and does not move the position."""
    cluster, consumer = unclean(Simulation(1), auto_offset_reset="none")
    with cluster:
        for _ in range(2):
            with pytest.raises(LogTruncationError) as caught:
                for _ in range(3):
                    consumer.poll(1)
            assert caught.value.next_offset == 1
        with cluster.producer() as producer:
            producer.send("t", b"d").result(5)  # the new log now extends past the position
        with pytest.raises(LogTruncationError):
            consumer.poll(1)
        consumer.seek(("t", 0), 1)
        assert [record.value for _ in range(3) for record in consumer.poll(1)] == [b"c", b"d"]


@pytest.mark.parametrize("fault", ["pause", "partition"])
@pytest.mark.parametrize("grouped", [False, True])
@pytest.mark.parametrize("fetch_min_bytes", [1, 100])
def test_consumer_switches_away_from_an_unresponsive_leader(
    fault: str, grouped: bool, fetch_min_bytes: int
) -> None:
    """The old leader never responds, so the consumer learns of the new one from the metadata image."""
    simulation = Simulation(4)
    with streamlog.open(
        ":memory:", brokers=3, sync="off", runtime=simulation, offsets_topic_num_partitions=1
    ) as cluster:
        cluster.create_topic("t", replication_factor=3)
        options = {"fetch_min_bytes": fetch_min_bytes}
        consumer = (
            cluster.consumer_group("g", ["t"]).consumer(**options) if grouped else cluster.consumer(**options)
        )
        if not grouped:
            consumer.assign([("t", 0)])
        with cluster.producer(request_timeout_ms=2_000) as producer:
            producer.send("t", b"a").result(5)
            assert [record.value for _ in range(3) for record in consumer.poll(1)] == [b"a"]
            if fault == "pause":
                cluster.brokers[0].pause()
            else:
                cluster.network.partition({0}, {1, 2})
            producer.send("t", b"b").result(60)
            assert cluster.topic("t")[0].leader == 1
            values = [record.value for _ in range(30) for record in consumer.poll(1)]
            assert b"b" in values and values.count(b"b") == 1
            if grouped:
                consumer.commit()
        consumer.close()


def test_partition_unassigned_while_leaderless_is_not_read_after_it_gets_a_leader() -> None:
    """`poll` must not return records of a partition that has moved to another member."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", partitions=2, replication_factor=1)
        with cluster.producer() as producer:
            for number in range(2):
                producer.send("t", b"%d" % number, partition=number).result()
        leader = cluster.topic("t")[0].leader
        consumer = cluster.consumer()
        consumer.assign([("t", 0)])
        cluster.brokers[leader].crash()
        assert consumer.poll(1) == []  # the consumer now knows that it has no leader
        consumer.assign([("t", 1)])
        cluster.brokers[leader].start()
        simulation.sleep(2)
        assert [(record.partition, record.value) for _ in range(3) for record in consumer.poll(1)] == [
            (1, b"1")
        ]


@pytest.mark.exclusive("uses the owner's dispatcher")
def test_response_handling_does_not_recurse() -> None:
    """A response triggers the next queued request in the same thread, which must loop rather than recurse."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t")
        dispatcher = brokers_of(cluster).peers.dispatcher
        depths: list[int] = []
        on_response = dispatcher._on_answer

        def answering(request: Any) -> None:
            depth, frame = 0, sys._getframe()
            while frame is not None:
                depth += frame.f_code.co_name == "answering"
                frame = frame.f_back
            depths.append(depth)
            if len(depths) < 500:
                producer.send("t", b"next")
                producer_backend_of(producer).send_all()
            on_response(request)

        dispatcher._on_answer = answering
        with cluster.producer() as producer:
            producer.send("t", b"first").result(10)
            simulation.sleep(5)
        assert len(depths) >= 500 and max(depths) <= 2


def test_member_that_joins_while_there_is_no_leader_rereads_nothing() -> None:
    """The only running replica lags, and knows fewer leader epochs than the one that restarts."""
    simulation = Simulation(3)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        topic = cluster.create_topic("t", replication_factor=2)
        lagging, ahead = topic[0].replicas
        with cluster.producer() as producer, cluster.consumer_group("g", ["t"]).consumer() as consumer:
            for value in (b"0", b"1", b"2"):
                producer.send("t", value).result(10)
            cluster.brokers[lagging].stop()
            for value in (b"3", b"4"):
                producer.send("t", value).result(10)
            while sum(cluster.consumer_group("g", ["t"]).lag().values()):
                consumer.poll(1)
                consumer.commit()
        cluster.brokers[ahead].stop()
        cluster.brokers[lagging].start()
        with cluster.consumer_group("g", ["t"]).consumer() as consumer:
            assert consumer.poll(1) == []
            assert topic[0].leader is None and len(consumer.assignment) == 1
            cluster.brokers[ahead].start()
            simulation.sleep(1)
            assert consumer.poll(1) == []


@pytest.mark.parametrize("auto_offset_reset", ["earliest", "latest"])
def test_stale_leader_does_not_put_a_new_member_out_of_range(auto_offset_reset: str) -> None:
    """The broker still considers itself the leader, and its log ends before the group's committed offset."""
    simulation = Simulation(3)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        topic = cluster.create_topic("t", replication_factor=2)
        first, second = topic[0].replicas
        group = cluster.consumer_group("g", ["t"], auto_offset_reset=auto_offset_reset)
        with cluster.producer() as producer, group.consumer() as consumer:
            producer.send("t", b"0").result(10)
            assert len(consumer.poll(1)) == (auto_offset_reset == "earliest")
            cluster.brokers[first].pause()
            for value in (b"1", b"2"):
                producer.send("t", value).result(60)
            while consumer.position(topic[0]) < 3:
                consumer.poll(1)
            consumer.commit()
        assert topic[0].leader == second
        cluster.brokers[second].stop()
        with group.consumer() as consumer, cluster.consumer(auto_offset_reset="latest") as other:
            other.assign([topic[0]])
            assert consumer.poll(1) == other.poll(1) == []
            assert topic[0].leader is None and len(consumer.assignment) == 1
            cluster.brokers[second].start()
            simulation.sleep(1)
            assert consumer.poll(1) == other.poll(1) == []
            assert consumer.position(topic[0]) == 3


def test_member_created_while_its_group_has_no_coordinator_joins_later() -> None:
    """A new member retries by itself, just as an existing member does."""
    simulation = Simulation(5)
    handled: list[bytes] = []
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=3)
        with cluster.producer() as producer:
            producer.send("t", b"one")
        group = cluster.consumer_group("g", ["t"], enable_auto_commit=False)
        with group.consumer() as consumer:
            consumer.poll(0)  # creates __consumer_offsets
        for broker in cluster.brokers:
            broker.crash()
        working = simulation.spawn(
            lambda: group.run(lambda record: handled.append(record.value), workers=2, stop_at_end=True)
        )
        simulation.sleep(3)
        for broker in cluster.brokers:
            broker.start()
        working.result()
    assert handled == [b"one"]


def test_listing_groups_raises_until_every_coordinator_is_ready() -> None:
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster:
        cluster.create_topic("t", replication_factor=3)
        cluster.consumer_group("g", ["t"]).run(print, stop_at_end=True)
        coordinator: Any = brokers_of(cluster).coordinator.broker("g")
        [number] = {group.partition.number for group in coordinator.coordinators.groups.groups()}
        partition = coordinator.partition(CONSUMER_OFFSETS_TOPIC, number)
        partition.serves = False  # as on a follower that has not yet learned of its election
        with pytest.raises(CoordinatorNotAvailableError):
            brokers_of(cluster).coordinator.groups()
        partition.serves = True
        assert cluster.groups == ["g"]


def test_coordinator_that_stops_while_loading_a_group_is_reported_unavailable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def stopped(*arguments: Any, **options: Any) -> Any:
        raise ClosedError("the store is closed")

    with streamlog.open(":memory:", brokers=3, sync="off") as cluster:
        cluster.create_topic("t", replication_factor=3)
        group = cluster.consumer_group("g", ["t"])
        with group.consumer() as consumer:
            consumer.poll(0)
            with monkeypatch.context() as patched:
                patched.setattr(GroupCoordinator, "get_or_create", stopped)
                patched.setattr(GroupCoordinator, "committed", stopped)
                with pytest.raises(CoordinatorNotAvailableError, match="currently has no coordinator"):
                    brokers_of(cluster).coordinator.get_or_create("g")
                with pytest.raises(CoordinatorNotAvailableError, match="currently has no coordinator"):
                    brokers_of(cluster).coordinator.committed("g", None)


def reading_half(cluster: Any) -> tuple[Any, Any]:
    """Return two members with five records each; the first has read its five, and nothing is committed."""
    cluster.create_topic("t", partitions=2, replication_factor=3)
    group = cluster.consumer_group("g", ["t"])
    first, second = group.consumer(), group.consumer()
    while len(first.assignment) != 1 or len(second.assignment) != 1:
        first.poll(0.1)
        second.poll(0.1)
    with cluster.producer() as producer:
        for number in range(10):
            producer.send("t", b"%d" % number, partition=number % 2)
    while first.position(*first.assignment) < 5:
        first.poll(0.1)
    return first, second


@pytest.mark.parametrize("leave", [streamlog.Consumer.close, streamlog.Consumer.unsubscribe])
def test_member_that_leaves_during_coordinator_failover_commits_and_is_removed(leave: Any) -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        first, second = reading_half(cluster)
        metadata = brokers_of(cluster).metadata
        metadata.paused = True  # the controller will not notice the coordinator's crash yet
        crashing = simulation.spawn(cluster.brokers[brokers_of(cluster).coordinator.broker("g").id].crash)
        simulation.sleep(0.1)

        def go_on() -> None:
            simulation.sleep(1)
            metadata.paused = False
            metadata.advance()

        simulation.spawn(go_on)
        leave(first)
        crashing.result()
        assert sum(cluster.consumer_group("g", ["t"]).lag().values()) == 5
        second.poll(1)
        assert len(second.assignment) == 2
        first.close()
        second.close()


def test_commit_waits_until_an_unresponsive_coordinator_is_replaced() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        first, second = reading_half(cluster)
        cluster.brokers[brokers_of(cluster).coordinator.broker("g").id].pause()
        simulation.sleep(6)  # auto-commit is due
        begun_ms = simulation.now_ms
        first.poll(0)
        assert simulation.now_ms == begun_ms
        first.commit()
        assert simulation.now_ms - begun_ms < 20_000
        assert sum(cluster.consumer_group("g", ["t"]).lag().values()) == 5
        first.close()
        second.close()


def test_member_that_leaves_while_there_is_no_coordinator_is_removed_later(
    caplog: pytest.LogCaptureFixture,
) -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        first, second = reading_half(cluster)
        for broker in cluster.brokers:
            broker.crash()
        first.close()
        assert "final offset commit failed" in caplog.text and "that a member has left;" in caplog.text
        for broker in cluster.brokers:
            broker.start()
        while len(second.assignment) < 2:
            second.poll(1)
        second.close()


def test_offsets_committed_while_brokers_were_down_are_replicated_later() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=3)
        cluster.brokers[1].crash()
        cluster.brokers[2].crash()
        group = cluster.consumer_group("g", ["t"])
        with cluster.producer() as producer, group.consumer() as consumer:
            producer.send("t", b"a")
            assert len(consumer.poll(1)) == 1
        cluster.brokers[1].start()
        cluster.brokers[2].start()
        simulation.sleep(3)
        cluster.brokers[0].crash()
        assert group.offsets() == {("t", 0): 1}


def test_lagging_follower_is_not_used_to_validate_a_committed_offset() -> None:
    """Records that the follower has not yet copied are not a truncation, so the group must not rewind."""
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", replication_factor=2)
        group = cluster.consumer_group("g", ["t"])
        with cluster.producer(acks="all") as producer, group.consumer() as consumer:
            for number in range(3):
                producer.send("t", b"%d" % number).result(5)
            assert len(consumer.poll(5)) == 3
        with group.consumer() as consumer:
            consumer.poll(0)
            [assigned] = engine_of(consumer).assigned.values()
            leader = assigned.partition
            assigned.seek(UNKNOWN_OFFSET)
            leader.serves = False
            with pytest.raises(NotLeaderOrFollowerError):
                engine_of(consumer).offsets.resolve(assigned)
            assert assigned.position == UNKNOWN_OFFSET
            leader.serves = True
            assert engine_of(consumer).offsets.resolve(assigned) and assigned.position == 3


def test_retried_delete_records_keeps_records_written_in_the_meantime() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        topic = cluster.create_topic("t", replication_factor=3)
        with cluster.producer() as producer:
            for _ in range(5):
                producer.send("t", b"old").result(5)
            leader = topic[0].leader
            assert leader is not None
            for other in {0, 1, 2} - {leader}:
                cluster.network.delay(leader, other, 400)
            deleting = simulation.spawn(lambda: topic[0].delete_records(-1))
            simulation.sleep(0.1)
            cluster.brokers[leader].crash()
            cluster.network.heal()
            for _ in range(5):
                producer.send("t", b"new").result(10)
            deleting.result()
        assert [record.value for record in topic[0].read()] == [b"new"] * 5
