"""Kafka's rules for `acks` and `min.insync.replicas`, on a simulated cluster led by broker 0."""

import pytest

from streamlog.broker.requests import api
from streamlog.errors import (
    NotEnoughReplicasAfterAppendError,
    NotEnoughReplicasError,
    NotLeaderOrFollowerError,
    StreamlogTimeoutError,
)
from streamlog.format.batch import seal_columnar
from tests.spec.replicas import Replicas, replicated

SEEDS = pytest.mark.parametrize("seed", [1, 2, 3])


@SEEDS
def test_acks_all_waits_for_the_whole_isr(seed: int) -> None:
    """With three in-sync replicas, `min.insync.replicas=2` does not lower the number of required copies."""
    with replicated(seed, config={"min.insync.replicas": 2}) as replicas:
        replicas.cluster.network.delay(0, 1, 100)
        replicas.cluster.network.delay(0, 2, 300)
        pending = replicas.post(b"a")
        replicas.sleep(0.45)  # broker 1 has acknowledged; broker 2's data is in transit
        assert replicas.end(1) == 1 and replicas.end(2) == 0 and not pending.done
        assert replicas.outcome(pending, 5).base_offset == 0
        assert replicas.end(1) == replicas.end(2) == 1


@SEEDS
def test_slow_follower_delays_acks_all_until_the_isr_shrinks(seed: int) -> None:
    with replicated(
        seed,
        config={"min.insync.replicas": 2},
        replica_lag_time_max_ms=4_000,
        broker_session_timeout_ms=60_000,
    ) as replicas:
        replicas.append(b"a")
        replicas.cluster.network.drop(0, 2)  # broker 2 is alive but receives nothing from the leader
        pending = replicas.post(b"b")
        replicas.sleep(3.9)
        assert not pending.done and replicas.high_watermark(0) == 1 and replicas.isr == {0, 1, 2}
        assert replicas.outcome(pending, 3).base_offset == 1
        assert replicas.isr == {0, 1}


@SEEDS
def test_acks_all_succeeds_when_the_isr_is_at_min_isr(seed: int) -> None:
    with replicated(seed, config={"min.insync.replicas": 2}) as replicas:
        replicas.crash(2)
        assert replicas.isr == {0, 1}
        assert replicas.append(b"a") == 0
        assert replicas.end(1) == 1 and replicas.values() == [b"a"]


@SEEDS
def test_acks_all_below_min_isr_is_rejected_and_not_written(seed: int) -> None:
    """The error is NOT_ENOUGH_REPLICAS."""
    with replicated(seed, config={"min.insync.replicas": 2}) as replicas:
        replicas.crash(1, 2)
        error = replicas.outcome(replicas.post(b"a")).error
        assert isinstance(error, NotEnoughReplicasError)
        assert error.code == 19 and error.retriable and not error.indefinite
        assert error.facts["isr"] == (0,) and error.facts["min_insync_replicas"] == 2
        assert replicas.end(0) == 0


@SEEDS
@pytest.mark.parametrize("acks", [0, 1])
def test_acks_0_or_1_below_min_isr_is_written_but_not_readable(seed: int, acks: int) -> None:
    """As in Kafka 3.7 and later, the high watermark does not advance below the minimum ISR."""
    with replicated(seed, config={"min.insync.replicas": 2}) as replicas:
        replicas.crash(1, 2)
        assert replicas.outcome(replicas.post(b"a", acks=acks)).error is None
        replicas.sleep(60)
        assert replicas.end(0) == 1 and replicas.high_watermark(0) == 0 and replicas.values() == []
        replicas.start(1)
        replicas.sleep(2)
        assert replicas.high_watermark(0) == 1 and replicas.values() == [b"a"]


@SEEDS
def test_acks_all_times_out_if_a_required_follower_dies_before_fetching(seed: int) -> None:
    """The high watermark cannot advance, even after the ISR shrinks, because of the strict minimum ISR.

    The request fails with REQUEST_TIMED_OUT. The record stays in the log and can be committed later.
    """
    with replicated(seed, config={"min.insync.replicas": 2}) as replicas:
        replicas.crash(2)
        replicas.cluster.network.drop(0, 1)  # before its fetch
        pending = replicas.post(b"a", timeout_ms=3_000)
        replicas.crash(1)
        assert replicas.isr == {0}
        replicas.sleep(1)
        assert not pending.done and replicas.high_watermark(0) == 0
        error = replicas.outcome(pending, 3).error
        assert isinstance(error, StreamlogTimeoutError)
        assert error.code == 7 and error.retriable and error.indefinite
        assert replicas.end(0) == 1 and replicas.values() == []
        replicas.cluster.network.heal()
        replicas.start(1)
        replicas.sleep(2)
        assert replicas.values() == [b"a"], "it became committed later"


@SEEDS
def test_isr_shrink_before_the_acknowledgement_gives_not_enough_replicas_after_append(seed: int) -> None:
    """The high watermark reaches the record, but the ISR drops below the minimum before it is checked."""
    with replicated(seed, brokers=2, config={"min.insync.replicas": 2}) as replicas:
        replicas.cluster.network.delay(0, 1, 300)
        pending = replicas.post(b"a")
        while replicas.end(1) == 0:
            replicas.sleep(0.01)
        replicas.cluster.brokers[0].pause()
        replicas.sleep(0.5)  # the acknowledging fetch waits in its inbox
        replicas.crash(1)
        replicas.cluster.brokers[0].resume()
        error = replicas.outcome(pending, 1).error
        assert isinstance(error, NotEnoughReplicasAfterAppendError)
        assert error.code == 20 and error.retriable and error.indefinite
        assert replicas.isr == {0} and replicas.values() == [b"a"], "written, and to be read"


@pytest.mark.exclusive("a guest is always idempotent")
@SEEDS
def test_retry_after_timeout_writes_a_duplicate_without_idempotence(seed: int) -> None:
    with replicated(seed, brokers=2, config={"min.insync.replicas": 2}) as replicas:
        offset = _retried_after_a_timeout(replicas, enable_idempotence=False)
        assert replicas.values() == [b"a"] * len(replicas.values()) and len(replicas.values()) > 1
        assert offset > 0, "the offset of the one that was acknowledged"


@SEEDS
def test_retry_after_timeout_writes_no_duplicate_with_idempotence(seed: int) -> None:
    with replicated(seed, brokers=2, config={"min.insync.replicas": 2}) as replicas:
        assert _retried_after_a_timeout(replicas) == 0
        assert replicas.values() == [b"a"]


def _retried_after_a_timeout(replicas: Replicas, **options: object) -> int:
    with replicas.cluster.producer(request_timeout_ms=1_000, **options) as producer:
        future = producer.send("t", b"a")
        replicas.cluster.network.drop(0, 1)
        future.batch.producer.end_linger(future.batch)
        replicas.sleep(1.5)
        replicas.cluster.network.heal()
        offset: int = future.result(30).offset
    replicas.sleep(1)
    return offset


@SEEDS
def test_min_isr_is_capped_by_the_replication_factor(seed: int) -> None:
    """With three replicas, `min.insync.replicas=5` has an effective value of 3."""
    with replicated(seed, config={"min.insync.replicas": 5}) as replicas:
        assert replicas.append(b"a") == 0
        replicas.crash(2)
        assert isinstance(replicas.outcome(replicas.post(b"b")).error, NotEnoughReplicasError)


@SEEDS
def test_acks_all_succeeds_with_only_the_leader_when_min_isr_is_1(seed: int) -> None:
    """`acks="all"` requires the ISR, not a majority of the replicas."""
    with replicated(seed) as replicas:
        replicas.crash(1, 2)
        assert replicas.append(b"a") == 0
        assert replicas.values() == [b"a"]


@SEEDS
def test_waiting_produce_fails_when_the_leader_is_deposed(seed: int) -> None:
    """The error is NOT_LEADER_OR_FOLLOWER."""
    with replicated(seed) as replicas:
        replicas.append(b"a")
        replicas.cut(0)
        pending = replicas.post(b"b", to=0, timeout_ms=60_000)
        replicas.sleep(12)
        assert replicas.partition.leader != 0 and not pending.done
        replicas.cluster.network.heal()
        error = replicas.outcome(pending, 5).error
        assert isinstance(error, NotLeaderOrFollowerError) and error.code == 6 and error.retriable
        replicas.sleep(2)
        assert replicas.values() == [b"a"]


@SEEDS
def test_produce_response_waits_for_all_partitions_and_has_an_error_per_partition(seed: int) -> None:
    with replicated(seed) as replicas:
        cluster = replicas.cluster
        cluster.create_topic("strict", replication_factor=3, config={"min.insync.replicas": 3})
        cluster.reassign("strict", {0: replicas.partition.replicas})
        if cluster.topic("strict")[0].leader != 0:
            cluster.elect_leaders("strict")
        replicas.sleep(1)
        assert replicas.partition.leader == cluster.topic("strict")[0].leader == 0
        cluster.brokers[2].crash()
        cluster.network.drop(0, 1)
        entries = [(name, 0, seal_columnar([None], [b"x"], timestamps=1)) for name in ("strict", "t")]
        pending = replicas.broker(0).post(api.Produce(entries, -1, 30_000))
        replicas.sleep(1)
        assert not pending.done, "the one that is refused is told with the one that waits"
        cluster.network.heal()
        replicas.sleep(2)
        refused, written = pending.result()
        assert isinstance(refused.error, NotEnoughReplicasError)
        assert written.error is None and written.base_offset == 0
