"""A transactional batch is sent only after its partition has been added to the transaction."""

from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators.transaction_coordinator import TransactionCoordinator
from streamlog.broker.partitions.producing import decide as decide_produce
from streamlog.broker.requests.api import AddPartitions, Produce, TransactionRequest
from streamlog.cluster.coordinator_client import find_coordinator
from streamlog.cluster.transaction_partitions import TransactionPartitions
from streamlog.errors import (
    CoordinatorNotAvailableError,
    DeliveryError,
    InvalidProducerIdMappingError,
    StreamlogError,
    TransactionAbortableError,
)
from streamlog.testing import Simulation


def watch(monkeypatch: pytest.MonkeyPatch, refusals: list[StreamlogError]) -> list[tuple[str, Any]]:
    """Record the requests to coordinators and leaders in order.

    The first AddPartitions requests fail with the errors in `refusals`.
    """
    seen: list[tuple[str, Any]] = []
    decide = TransactionCoordinator.decide_event

    def decided(self: Any, turn: Any, staged: Any, pending: Any, event: Any) -> object:
        if type(event) is AddPartitions:
            seen.append(("add", list(event.partitions)))
            if refusals:
                raise refusals.pop(0)
        return decide(self, turn, staged, pending, event)

    def produced(broker: Any, turn: Any, pending: Any, request: Produce) -> None:
        seen.extend(
            ("produce", (topic, number)) for topic, number, batch in request.entries if batch.is_transactional
        )
        decide_produce(broker, turn, pending, request)

    monkeypatch.setattr(TransactionCoordinator, "decide_event", decided)
    monkeypatch.setattr("streamlog.broker.partitions.producing.decide", produced)
    return seen


def write(cluster: Any, rounds: int = 2) -> None:
    with cluster.producer(transactional_id="t", linger_ms=0) as producer:
        for _ in range(rounds):
            with producer.transaction():
                for partition in (0, 1, 0):
                    producer.send("t", b"x", partition=partition).result()


@pytest.mark.parametrize("seed", range(3))
def test_each_partition_is_added_once_per_transaction_before_its_first_batch(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen = watch(monkeypatch, [])
    with streamlog.open(":memory:", brokers=3, runtime=Simulation(seed)) as cluster:
        cluster.create_topic("t", 2, replication_factor=3)
        write(cluster)
    first, second = ("t", 0), ("t", 1)
    once = [("add", [first]), ("produce", first), ("add", [second]), ("produce", second), ("produce", first)]
    assert seen == once * 2


def test_add_partitions_is_retried_after_a_retriable_error(monkeypatch: pytest.MonkeyPatch) -> None:
    seen = watch(monkeypatch, [CoordinatorNotAvailableError("not now")] * 3)
    with streamlog.open(":memory:", brokers=3, runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", 2, replication_factor=3)
        write(cluster, 1)
    assert [what for what, _ in seen] == ["add"] * 4 + ["produce", "add", "produce", "produce"]


def test_fatal_add_partitions_error_fails_the_records_without_sending_them(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    seen = watch(monkeypatch, [InvalidProducerIdMappingError("expired")])
    with streamlog.open(":memory:", brokers=3, runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", 2, replication_factor=3)
        producer = cluster.producer(transactional_id="t", linger_ms=0)
        with pytest.raises(InvalidProducerIdMappingError), producer.transaction():
            producer.send("t", b"x", partition=0)
        producer.close()
        assert [what for what, _ in seen] == ["add"]
        assert cluster.topic("t")[0].high_watermark == 0


def test_add_partitions_is_retried_when_the_coordinator_is_unresponsive() -> None:
    with streamlog.open(":memory:", brokers=3, runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", 3, replication_factor=3)
        with cluster.producer(transactional_id="t", linger_ms=0, request_timeout_ms=1_000) as producer:
            with producer.transaction():
                producer.send("t", b"x", partition=0).result()
            [silent] = [
                broker.id
                for broker in brokers_of(cluster).brokers
                if broker.coordinators.transactions.states()
            ]
            [number, *_] = [number for number in range(3) if cluster.topic("t")[number].leader != silent]
            cluster.brokers[silent].pause()
            with producer.transaction():
                assert producer.send("t", b"y", partition=number).result().offset >= 0
            cluster.brokers[silent].resume()


def test_add_partitions_error_does_not_block_other_producers_of_the_partition(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The batch at the head of the queue must not wait for a response that only a later batch receives."""
    refusals: list[StreamlogError] = []
    watch(monkeypatch, refusals)
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, runtime=simulation) as cluster:
        topic = cluster.create_topic("t")
        with (
            cluster.producer(transactional_id="a", linger_ms=0) as first,
            cluster.producer(transactional_id="b", linger_ms=0) as second,
            first.transaction(),
            second.transaction(),
        ):
            first.send("t", b"x").result()
            leader = cluster.brokers[topic[0].leader]
            leader.crash()
            refusals.append(CoordinatorNotAvailableError("not now"))
            sent = [producer.send("t", b"y") for producer in (first, second)]
            simulation.sleep(1)
            leader.start()
            begun_ms = simulation.clock.monotonic_ms()
            assert [future.result().offset for future in sent] == [1, 2] and not refusals
            assert simulation.clock.monotonic_ms() - begun_ms < 5_000


def test_fatal_add_partitions_error_is_reported_by_flush_future_and_commit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    watch(monkeypatch, [InvalidProducerIdMappingError("expired")])
    with streamlog.open(":memory:", brokers=3, runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", 2, replication_factor=3)
        producer = cluster.producer(transactional_id="t", linger_ms=0)
        transaction = producer.transaction().__enter__()
        future = producer.send("t", b"x", partition=0)
        with pytest.raises(DeliveryError, match="expired"):
            producer.flush()
        assert isinstance(future.exception(), InvalidProducerIdMappingError)
        with pytest.raises(StreamlogError):
            transaction.commit()
        producer.close()


@pytest.mark.parametrize("seed", range(3))
def test_late_batch_does_not_join_the_next_transaction(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The partition was never added to the batch's transaction, so no marker has ended its epoch there."""
    add, lost = TransactionPartitions.add, []

    def loses_the_first(partitions: Any, producer: Any, keys: Any) -> Any:
        if not lost:
            lost.append(keys)
            return None
        return add(partitions, producer, keys)

    simulation = Simulation(seed)
    with streamlog.open(":memory:", brokers=3, runtime=simulation) as cluster:
        cluster.create_topic("t", 2, replication_factor=3)
        with cluster.producer(transactional_id="t", linger_ms=0) as producer:
            with producer.transaction():
                producer.send("t", b"before", partition=0)
            monkeypatch.setattr(TransactionPartitions, "add", loses_the_first)
            with producer.transaction() as transaction:
                late = producer.send("t", b"aborted", partition=0)
                transaction.abort()
            begun_ms = simulation.clock.monotonic_ms()
            with producer.transaction():
                producer.send("t", b"next", partition=0)
            assert simulation.clock.monotonic_ms() - begun_ms < 1_000, "held up by a question nobody answers"
            assert lost
            with pytest.raises(TransactionAbortableError):
                late.result()
        with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
            reader.assign(("t", 0))
            assert [record.value for record in reader] == [b"before", b"next"]


def test_no_record_waits_for_the_coordinator_of_another_producers_transaction() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        topic = cluster.create_topic("t", 1, replication_factor=1)
        with (
            cluster.producer(linger_ms=0) as producer,
            cluster.producer(transactional_id="t", linger_ms=0) as other,
        ):
            with other.transaction():
                other.send("t", b"first")
            coordinator = find_coordinator(brokers_of(cluster), TransactionRequest, "t").id
            assert coordinator != topic[0].leader
            with other.transaction():
                cluster.brokers[coordinator].pause()
                waiting = [other.send("t", value) for value in (b"second", b"third")]
                begun_ms = simulation.clock.monotonic_ms()
                for _ in range(2):
                    producer.send("t", b"plain").result(5)
                assert simulation.clock.monotonic_ms() - begun_ms < 100
                assert not any(future.done() for future in waiting)
                cluster.brokers[coordinator].resume()
        values = [record.value for record in topic[0].read()]
        assert values == [b"first", b"plain", b"plain", b"second", b"third"]
