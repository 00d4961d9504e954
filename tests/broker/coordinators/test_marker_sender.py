"""Transaction markers are written despite broker crashes, and never before the decision is replicated."""

from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators import marker_sender
from streamlog.broker.coordinators.marker_sender import (
    MARKERS_RESEND_MS,
    DecidedTransaction,
    MarkerSender,
)
from streamlog.broker.partitions import transaction_markers
from streamlog.broker.requests.api import AddPartitions, EndTxn, InitProducerId, Produce, TransactionRequest
from streamlog.cluster import lifecycle
from streamlog.cluster.coordinator_client import call_transaction, find_coordinator
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.core.transaction.producer_state import admit_marker
from streamlog.core.transaction.transaction import State, TransactionState
from streamlog.errors import UnknownTopicOrPartitionError
from streamlog.format.batch import seal_columnar
from streamlog.record import TopicPartition
from streamlog.testing import Simulation

SEEDS = pytest.mark.parametrize("seed", range(3))


def opened(seed: int = 1, **options: Any) -> tuple[Any, Simulation]:
    simulation = Simulation(seed)
    cluster = streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation, **options)
    cluster.create_topic("t", 3, replication_factor=3)
    return cluster, simulation


def state_of(cluster: Any) -> State | None:
    known = (
        find_coordinator(brokers_of(cluster), TransactionRequest, "t")
        .coordinators.transactions.states()
        .get("t")
    )
    return None if known is None else known.state


def read(cluster: Any) -> list[bytes]:
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
        reader.assign([("t", number) for number in range(3)])
        return [record.value for record in reader]


def keep_markers(monkeypatch: pytest.MonkeyPatch) -> list[DecidedTransaction]:
    """Stop sending markers, and return a list that collects the transactions whose markers were withheld."""
    kept: list[DecidedTransaction] = []
    monkeypatch.setattr(MarkerSender, "send", lambda self, completing: kept.append(completing))
    return kept


@SEEDS
def test_new_coordinator_writes_the_markers_after_the_old_one_crashes(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, simulation = opened(seed)
    with cluster:
        producer = cluster.producer(transactional_id="t", max_block_ms=1_000)
        with monkeypatch.context() as patched:
            kept = keep_markers(patched)
            with producer.transaction():
                for partition in range(3):
                    producer.send("t", b"%d" % partition, partition=partition)
            assert kept and state_of(cluster) is State.PREPARE_COMMIT and read(cluster) == []
            first = find_coordinator(brokers_of(cluster), TransactionRequest, "t").id
            cluster.brokers[first].crash()
        simulation.sleep(12)
        assert state_of(cluster) is State.COMPLETE_COMMIT
        assert sorted(read(cluster)) == [b"0", b"1", b"2"]
        with producer.transaction():
            producer.send("t", b"next", partition=0)
        assert b"next" in read(cluster)
        producer.close()
        cluster.brokers[first].start()


@SEEDS
def test_restarted_coordinator_completes_a_decided_transaction(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All brokers crash after the decision is in their logs."""
    cluster, simulation = opened(seed)
    with cluster:
        producer = cluster.producer(transactional_id="t", max_block_ms=1_000)
        with monkeypatch.context() as patched:
            keep_markers(patched)
            with producer.transaction():
                producer.send("t", b"x", partition=0)
            for broker in cluster.brokers:
                broker.crash()
        for broker in cluster.brokers:
            broker.start()
        simulation.sleep(12)
        assert read(cluster) == [b"x"]
        producer.close()


def test_commit_returns_after_max_block_ms_and_the_transaction_completes_later(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster, simulation = opened()
    with cluster, cluster.producer(transactional_id="t", max_block_ms=2_000) as producer:
        with monkeypatch.context() as patched:
            keep_markers(patched)
            begun_ms = simulation.now_ms
            with producer.transaction():
                producer.send("t", b"x", partition=0)
            assert 2_000 <= simulation.now_ms - begun_ms <= 2_200
        simulation.sleep(1)
        assert read(cluster) == [b"x"]


def test_stale_marker_response_does_not_complete_the_next_transaction_of_the_same_epoch(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Markers are resent, so a duplicate response can arrive after the next transaction is decided."""
    cluster, simulation = opened()
    with cluster:
        backend = brokers_of(cluster)
        stamp = call_transaction(backend, "t", InitProducerId(60_000, 4711))

        def commit() -> None:
            call_transaction(backend, "t", AddPartitions(*stamp, [("t", 0)]))
            assert (
                call_transaction(backend, "t", EndTxn(*stamp, True, wait_ms=1_000, keeps_epoch=True)) == stamp
            )

        sent: list[DecidedTransaction] = []
        with monkeypatch.context() as patched:
            send = MarkerSender.send
            patched.setattr(MarkerSender, "send", lambda self, one: (sent.append(one), send(self, one)))
            commit()
        with monkeypatch.context() as patched:
            keep_markers(patched)
            commit()
            completions = find_coordinator(
                backend, TransactionRequest, "t"
            ).coordinators.transactions.marker_sender
            completions.report(sent[0], [("t", 0)])
            simulation.sleep(0.1)
            assert state_of(cluster) is State.PREPARE_COMMIT
        simulation.sleep(2)
        assert state_of(cluster) is State.COMPLETE_COMMIT


def test_resent_marker_does_not_end_the_next_transaction_of_the_same_epoch() -> None:
    """Otherwise the records written since would be committed even if their transaction aborts."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=5, sync="off", runtime=simulation) as cluster:
        backend: Any = brokers_of(cluster)
        stamp = call_transaction(backend, "t", InitProducerId(60_000, 4711))
        coordinator = find_coordinator(backend, TransactionRequest, "t")
        homes = backend.topic("__transaction_state").partitions
        deciding = homes[coordinator_partition("t", len(homes))].replicas
        topic = cluster.create_topic("lone", 5, replication_factor=1)
        number, leader = next((at, topic[at].leader) for at in range(5) if topic[at].leader not in deciding)
        cluster.network.delay(coordinator.id, leader, MARKERS_RESEND_MS * 4 // 5)

        def write(sequence: int) -> None:
            call_transaction(backend, "t", AddPartitions(*stamp, [("lone", number)]))
            batch = seal_columnar(
                None, [b"%d" % sequence], timestamps=1, producer_id=stamp[0], producer_epoch=stamp[1],
                base_sequence=sequence, transactional=True,
            )  # fmt: skip
            request = Produce([("lone", number, batch)], transactional_id="t", keeps_epoch=True)
            assert backend.peers.running(leader).call(request)[0].error is None

        write(0)
        call_transaction(backend, "t", EndTxn(*stamp, True, keeps_epoch=True))
        write(1)
        simulation.sleep(2)
        call_transaction(backend, "t", EndTxn(*stamp, False, keeps_epoch=True))
        cluster.network.heal()
        with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
            reader.assign([("lone", number)])
            assert [record.value for record in reader] == [b"0"]


def test_leaderless_partition_gets_its_marker_once_it_has_a_leader() -> None:
    cluster, simulation = opened()
    with cluster, cluster.producer(transactional_id="t", max_block_ms=2_000) as producer:
        cluster.create_topic("lone", replication_factor=1)
        leader = cluster.topic("lone")[0].leader
        transaction = producer.transaction().__enter__()
        producer.send("lone", b"x").result()
        producer.send("t", b"y", partition=(leader + 1) % 3).result()
        cluster.brokers[leader].crash()
        transaction.commit()
        assert state_of(cluster) is State.PREPARE_COMMIT
        cluster.brokers[leader].start()
        simulation.sleep(3)
        assert state_of(cluster) is State.COMPLETE_COMMIT
        with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
            reader.assign([("lone", 0)])
            assert [record.value for record in reader] == [b"x"]


def test_a_deleted_topic_needs_no_marker() -> None:
    cluster, _ = opened()
    with cluster, cluster.producer(transactional_id="t") as producer:
        cluster.create_topic("gone", replication_factor=3)
        with producer.transaction():
            producer.send("gone", b"x").result()
            producer.send("t", b"y", partition=0).result()
            cluster.delete_topic("gone")
        assert state_of(cluster) is State.COMPLETE_COMMIT and read(cluster) == [b"y"]


def test_markers_are_resent_until_acknowledged(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, simulation = opened()
    with cluster, cluster.producer(transactional_id="t") as producer:
        with producer.transaction():
            producer.send("t", b"0", partition=0)
        lost: list[object] = []
        ask = MarkerSender.ask

        def loses(
            self: MarkerSender, completing: DecidedTransaction, leader_id: int, partitions: Any
        ) -> None:
            if len(lost) < 3:
                lost.append(partitions)
            else:
                ask(self, completing, leader_id, partitions)

        monkeypatch.setattr(MarkerSender, "ask", loses)
        begun_ms = simulation.now_ms
        with producer.transaction():
            producer.send("t", b"1", partition=0)
        assert len(lost) == 3
        assert simulation.now_ms - begun_ms >= 3 * marker_sender.MARKERS_RESEND_MS
        assert sorted(read(cluster)) == [b"0", b"1"]


def test_no_marker_is_sent_before_the_decision_is_replicated() -> None:
    cluster, _ = opened()
    with cluster:
        with cluster.producer(transactional_id="t") as producer, producer.transaction():
            producer.send("t", b"0", partition=0)
        broker = find_coordinator(brokers_of(cluster), TransactionRequest, "t")
        [partition] = [
            one
            for one in broker.partitions.values()
            if one.topic == "__transaction_state" and one.state.log_end_offset
        ]
        asked: list[object] = []
        completions = MarkerSender(broker)
        completions.ask = lambda *arguments: asked.append(arguments)  # type: ignore[method-assign]
        prepared = TransactionState(7, 1, 1_000, State.PREPARE_COMMIT, (TopicPartition("t", 0),), 1, 1)
        for behind, count in ((1, 0), (0, 1)):
            end_offset = partition.state.high_watermark + behind
            completing = DecidedTransaction("x", prepared, partition, end_offset, 0)
            completions.resume(completing)
            completions.send(completing)
            assert len(asked) == count


def test_decided_transaction_is_completed_after_reopening(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cleaner must not load the partition before the brokers are connected, or it is never replicated."""
    opening = lifecycle.open_peers

    def watched(cluster: Any, peers: Any) -> None:
        cluster.housekeeping.wake()  # as a fold does when its checkpoint is due
        opening(cluster, peers)
        assert not cluster.housekeeping.has_loaded_unfinished

    monkeypatch.setattr("streamlog.cluster.peers.open_peers", watched)
    for number in range(3):
        simulation = Simulation(number)
        with streamlog.open(tmp_path / "c", brokers=3, sync="off", runtime=simulation) as cluster:
            cluster.create_topic("t", 3, replication_factor=3, exist_ok=True)
            simulation.sleep(3)
            assert sorted(read(cluster)) == [b"%d" % before for before in range(number)]
            with monkeypatch.context() as patched:
                keep_markers(patched)
                producer = cluster.producer(transactional_id="t", max_block_ms=1_000)
                with producer.transaction():
                    producer.send("t", b"%d" % number, partition=number)
                assert state_of(cluster) is State.PREPARE_COMMIT
                producer.close()


@SEEDS
def test_marker_is_retried_if_the_leader_does_not_know_the_partition_yet(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Without its marker, the partition would block `read_committed` consumers forever."""
    unknown: list[int] = []

    def admit(known: Any, marker: Any, epoch: int, topic: str, number: int, *rest: bool) -> bool:
        if topic == "t" and len(unknown) < 2:
            unknown.append(number)
            raise UnknownTopicOrPartitionError("never heard of it", topic=topic, partition=number)
        return admit_marker(known, marker, epoch, topic, number, *rest)

    monkeypatch.setattr(transaction_markers, "admit_marker", admit)
    cluster, _ = opened(seed)
    with cluster, cluster.producer(transactional_id="t") as producer:
        with producer.transaction():
            for partition in range(3):
                producer.send("t", b"%d" % partition, partition=partition)
        assert len(unknown) == 2
        assert read(cluster) == [b"0", b"1", b"2"]


@SEEDS
def test_a_partition_whose_topic_was_deleted_needs_no_marker(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster, simulation = opened(seed)
    with cluster, cluster.producer(transactional_id="t", max_block_ms=1_000) as producer:
        cluster.create_topic("gone", replication_factor=3)
        with monkeypatch.context() as patched:
            keep_markers(patched)
            with producer.transaction():
                producer.send("gone", b"x")
                producer.send("t", b"x", partition=0)
            cluster.delete_topic("gone")
        simulation.sleep(2)
        assert state_of(cluster) is State.COMPLETE_COMMIT and read(cluster) == [b"x"]
