"""Kafka's ISR rules that need a whole cluster to test. test_isr.py tests the rules in isolation."""

from typing import Any

import pytest

from streamlog.broker.requests.api import LATEST, MAX_TIMESTAMP
from streamlog.broker.requests.replica_requests import FetchPosition, FollowerFetch
from streamlog.cluster.remote_clients.serving_clients import offset_at
from streamlog.errors import (
    NotLeaderOrFollowerError,
    OffsetNotAvailableError,
    OffsetOutOfRangeError,
)
from tests.spec.replicas import replicated

SEEDS = pytest.mark.parametrize("seed", [1, 2, 3])


# -- ISR and follower progress -------------------------------------------------------------------------------


@SEEDS
def test_a_follower_always_behind_a_busy_leader_stays_in_sync(seed: int) -> None:
    with replicated(seed, brokers=2, replica_lag_time_max_ms=3_000) as replicas:
        replicas.cluster.network.delay(0, 1, 500)
        level = 0
        for number in range(200):
            replicas.post(b"%d" % number, acks=1)
            replicas.sleep(0.1)
            progress = replicas.replica(0).leadership.followers[1]
            level += progress.log_end_offset == replicas.end(0)
            assert replicas.isr == {0, 1}
        assert level == 0, "not once was it known to be at the end"


@SEEDS
def test_follower_that_never_catches_up_leaves_the_isr(seed: int) -> None:
    """It is removed after the lag time, although it keeps fetching."""
    with replicated(seed, brokers=2, replica_lag_time_max_ms=3_000, replica_fetch_max_bytes=1) as replicas:
        replicas.cluster.network.delay(0, 1, 1_000)  # copies one batch per two seconds; ten per second arrive
        for number in range(100):
            replicas.post(b"%d" % number, acks=1)
            replicas.sleep(0.1)
        assert replicas.isr == {0}
        assert replicas.end(1) > 0


@SEEDS
def test_isr_of_an_idle_topic_does_not_shrink(seed: int) -> None:
    """A follower at the log end stays in sync without fetching, until the controller fences it."""
    with replicated(seed) as replicas:
        replicas.append(b"a")
        replicas.cluster.network.drop(0, 2)  # from the leader only; the controller is still reachable
        replicas.sleep(600)  # twenty times replica_lag_time_max_ms
        assert replicas.isr == {0, 1, 2}
        replicas.cluster.brokers[2].pause()
        replicas.sleep(12)
        assert replicas.isr == {0, 1}


@SEEDS
def test_only_one_isr_change_is_in_flight(seed: int) -> None:
    """The leader proposes nothing else until the controller responds."""
    with replicated(seed, replica_lag_time_max_ms=2_000, broker_session_timeout_ms=60_000) as replicas:
        replicas.append(b"a")
        replicas.cluster.network.drop(0, "metadata")
        replicas.cluster.network.drop(0, 1)
        replicas.post(b"b", acks=1)
        replicas.sleep(5)
        assert replicas.replica(0).leadership.proposed_isr == (0, 2)
        replicas.cluster.network.drop(0, 2)
        replicas.post(b"c", acks=1)
        replicas.sleep(5)
        assert replicas.replica(0).leadership.proposed_isr == (0, 2)
        assert replicas.high_watermark(0) == 1, "a pending shrink still counts the old ISR"
        replicas.cluster.network.heal()
        replicas.sleep(3)
        assert replicas.isr == {0, 1, 2} and replicas.high_watermark(0) == 3


@SEEDS
def test_fetch_with_a_stale_broker_epoch_updates_nothing(seed: int) -> None:
    """The error is NOT_LEADER_OR_FOLLOWER."""
    with replicated(seed) as replicas:
        replicas.append(b"a")
        epoch = replicas.broker(2).epoch
        replicas.crash(2)
        replicas.start(2)
        replicas.sleep(2)
        assert replicas.broker(2).epoch > epoch
        before = replicas.replica(0).leadership.followers[2]
        position = FetchPosition(2, epoch, "t", 0, replicas.replica(0).topic_id, 0, 0, 0, 0)
        [answer] = replicas.broker(0).call(FollowerFetch([position]), 1_000)
        assert isinstance(answer.error, NotLeaderOrFollowerError)
        assert replicas.replica(0).leadership.followers[2] == before


@SEEDS
def test_fenced_follower_leaves_the_isr_after_the_session_timeout_not_the_lag_time(seed: int) -> None:
    """The controller removes the follower as soon as its 9-second session expires."""
    with replicated(seed) as replicas:
        replicas.append(b"a")
        replicas.cluster.brokers[2].pause()
        begun_ms = replicas.simulation.now_ms
        pending = replicas.post(b"b", timeout_ms=60_000)
        assert replicas.outcome(pending, 60).error is None
        assert 5_000 < replicas.simulation.now_ms - begun_ms < 12_000, "the lag time is 30 s"
        assert replicas.isr == {0, 1}


@SEEDS
@pytest.mark.parametrize("fault", ["crash", "stop"])
def test_stopped_or_crashed_broker_leaves_the_isr_immediately(seed: int, fault: str) -> None:
    """Both a controlled shutdown and a broken connection remove it."""
    with replicated(seed) as replicas:
        getattr(replicas.cluster.brokers[2], fault)()
        begun_ms = replicas.simulation.now_ms
        assert replicas.isr == {0, 1}
        assert replicas.outcome(replicas.post(b"a"), 1).error is None
        assert replicas.simulation.now_ms - begun_ms < 100


# -- the high watermark --------------------------------------------------------------------------------------


@SEEDS
def test_follower_learns_the_high_watermark_one_fetch_later(seed: int) -> None:
    """Its high watermark is the smaller of the one in the fetch response and its own log end offset."""
    with replicated(seed, brokers=2) as replicas:
        replicas.cluster.network.delay(0, 1, 100)
        replicas.post(b"a")
        seen = []
        for _ in range(60):
            seen.append((replicas.end(1), replicas.high_watermark(1)))
            replicas.sleep(0.01)
        assert list(dict.fromkeys(seen)) == [(0, 0), (1, 0), (1, 1)]
        assert 15 <= seen.count((1, 0)) <= 25, "a round trip of 200 ms"


@SEEDS
def test_new_leader_reports_no_end_offset_until_its_high_watermark_catches_up(seed: int) -> None:
    """ListOffsets fails with OFFSET_NOT_AVAILABLE until the high watermark reaches the epoch's start.

    A new leader starts with its own, lagging high watermark, and consumers must not see offsets go backwards.
    """
    with replicated(seed) as replicas:
        replicas.append(b"a")
        replicas.sleep(1)
        behind_a = replicas.partition.read(0)[0].timestamp + 1
        replicas.cluster.network.delay(0, 1, 50)
        replicas.cluster.network.delay(0, 2, 50)
        told = replicas.append(b"b") + 1  # committed, but neither follower knows that yet
        replicas.cluster.network.drop(1, 2)
        replicas.crash(0)
        leader = replicas.partition.leader
        assert leader is not None and replicas.high_watermark(leader) < told
        consumer = replicas.cluster.consumer(default_api_timeout_ms=500)
        with pytest.raises(OffsetNotAvailableError):
            consumer.end_offsets([("t", 0)])
        hosted = replicas.replica(leader)
        with pytest.raises(OffsetNotAvailableError):  # it cannot rule out a record this recent
            consumer.offsets_for_times({("t", 0): behind_a})
        for time in (LATEST, MAX_TIMESTAMP, behind_a):  # the lookups that Kafka clients send
            with pytest.raises(OffsetNotAvailableError):
                offset_at(hosted.home, hosted, time)
        replicas.cluster.network.heal()
        replicas.sleep(2)
        assert list(consumer.end_offsets([("t", 0)]).values()) == [told]
        found = consumer.offsets_for_times({("t", 0): behind_a})
        assert [one.offset for one in found.values() if one] == [told - 1]


@pytest.mark.parametrize(
    ("ask", "answer"),
    [
        (lambda replicas: replicas.partition.high_watermark, 3),
        (lambda replicas: replicas.partition.log_end_offset, 3),
        (lambda replicas: len(replicas.partition.read()), 3),
        (lambda replicas: replicas.cluster.consumer_group("g", ["t"]).lag(), {("t", 0): 3}),
        (lambda replicas: replicas.cluster.consumer_group("g", ["t"]).reset_offsets(3), {("t", 0): 3}),
        (lambda replicas: replicas.partition.delete_records(2), 2),
        (lambda replicas: replicas.partition.delete_records(-1), 3),
    ],
)
def test_acknowledged_records_are_never_missing_after_a_failover(ask: Any, answer: object) -> None:
    """Calls wait until the new leader knows that the records are replicated, instead of omitting them."""
    with replicated() as replicas:
        replicas.cluster.network.delay(0, 1, 50)
        replicas.cluster.network.delay(0, 2, 50)
        replicas.append(b"a", b"b", b"c")
        replicas.crash(0)
        leader = replicas.partition.leader
        assert replicas.high_watermark(leader) < 3, "it has heard already: nothing is shown"
        # `repr` does not wait. A guest computes the high watermark from the replicas' stores.
        assert (" unavailable " if replicas.cluster.is_owner else " [0, 3) ") in repr(replicas.partition)
        assert ask(replicas) == answer


def test_below_min_isr_an_unknown_high_watermark_is_an_error() -> None:
    """The strict minimum ISR can block the high watermark indefinitely, below acknowledged records."""
    with replicated(brokers=2, config={"min.insync.replicas": 2}) as replicas:
        replicas.cluster.network.delay(0, 1, 50)
        replicas.append(b"a")
        replicas.crash(0)
        begun_ms = replicas.simulation.now_ms
        with pytest.raises(OffsetNotAvailableError, match=r"t-0 .* start broker 0$"):
            _ = replicas.partition.high_watermark
        assert replicas.partition.log_end_offset == 1
        assert replicas.simulation.now_ms - begun_ms < 2_000
        replicas.start(0)
        replicas.sleep(1)
        assert replicas.values() == [b"a"]


@SEEDS
def test_consumers_read_to_the_high_watermark_and_followers_to_the_log_end(seed: int) -> None:
    """A fetch between the two offsets is empty. A fetch past the log end gets OFFSET_OUT_OF_RANGE."""
    with replicated(seed) as replicas:
        replicas.append(b"a")
        replicas.cluster.network.drop(0, 2)
        replicas.post(b"b")
        replicas.sleep(1)
        assert replicas.values() == [b"a"] and replicas.values(1) == [b"a", b"b"]
        assert replicas.partition.read(1) == [] and replicas.partition.read(2) == []
        with pytest.raises(OffsetOutOfRangeError):
            replicas.partition.read(3)


@SEEDS
def test_high_watermark_of_a_single_replica_advances_with_each_append(seed: int) -> None:
    with replicated(seed) as replicas:
        replicas.cluster.create_topic("one", replication_factor=1)
        with replicas.cluster.producer(acks=1) as producer:
            producer.send("one", b"a").result(5)
        assert replicas.cluster.topic("one")[0].high_watermark == 1
