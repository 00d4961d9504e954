"""Tests that replicated transactions are atomic under broker faults and visible as soon as they commit."""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.transaction_manager import hold_offsets
from streamlog.broker.requests.api import InitProducerId, TransactionRequest
from streamlog.cluster.coordinator_client import call
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.errors import (
    ClosedError,
    ConcurrentTransactionsError,
    ProducerFencedError,
    StreamlogError,
    TransactionAbortableError,
    UnstableOffsetCommitError,
)
from streamlog.testing import Simulation

SEEDS = pytest.mark.parametrize(
    "seed", [0, *[pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 12)]]
)
ROUNDS = 12


@contextmanager
def opened(seed: int, **options: Any) -> Iterator[tuple[Any, Simulation]]:
    simulation = Simulation(seed)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation, **options) as cluster:
        cluster.create_topic("out", 3, replication_factor=3, config={"min.insync.replicas": 2})
        yield cluster, simulation


def read(cluster: Any, level: str = "read_committed") -> list[bytes]:
    with cluster.consumer(isolation_level=level, stop_at_end=True) as reader:
        reader.assign([("out", number) for number in range(3)])
        return [record.value for record in reader]


@SEEDS
def test_committed_records_are_visible_immediately_and_aborted_ones_never(seed: int) -> None:
    with opened(seed) as (cluster, _), cluster.producer(transactional_id="t") as producer:
        committed: list[bytes] = []
        for number in range(6):
            values = [b"%d-%d" % (number, partition) for partition in range(3)]
            try:
                with producer.transaction():
                    for partition, value in enumerate(values):
                        producer.send("out", value, partition=partition)
                    if number % 3 == 1:
                        producer.flush()
                        raise LookupError
            except LookupError:
                continue
            committed += values
            assert sorted(read(cluster)) == sorted(committed)
        assert len(read(cluster, "read_uncommitted")) == 18


@SEEDS
def test_newer_producer_fences_the_older_one_and_aborts_its_transaction(seed: int) -> None:
    with opened(seed) as (cluster, _):
        old = cluster.producer(transactional_id="t")
        transaction = old.transaction().__enter__()
        old.send("out", b"old").result()
        with cluster.producer(transactional_id="t") as new, new.transaction():
            new.send("out", b"new")
        assert read(cluster) == [b"new"]
        with pytest.raises(ProducerFencedError):
            transaction.commit()
        old.close()


def test_commit_of_a_transaction_aborted_by_a_newer_producer_reports_the_cause() -> None:
    """This holds even while the newer producer has no epoch yet and is waiting for the abort to finish."""
    with opened(1) as (cluster, _), cluster.producer(transactional_id="t") as old:
        transaction = old.transaction().__enter__()
        old.send("out", b"old").result()
        with pytest.raises(ConcurrentTransactionsError):
            call(brokers_of(cluster), TransactionRequest("t", InitProducerId(60_000, 1_000)), 5_000)
        with pytest.raises(TransactionAbortableError, match="aborted: another producer took over its"):
            transaction.commit()
        assert read(cluster) == []


@SEEDS
def test_timed_out_transaction_is_aborted_and_the_producer_can_continue(seed: int) -> None:
    with opened(seed) as (cluster, simulation):
        producer = cluster.producer(transactional_id="t", transaction_timeout_ms=2_000)
        transaction = producer.transaction().__enter__()
        producer.send("out", b"slow", partition=0).result()
        with cluster.producer() as plain:
            plain.send("out", b"behind", partition=0)
        assert read(cluster) == []  # blocked by the open transaction
        simulation.sleep(4)
        assert read(cluster) == [b"behind"]
        with pytest.raises(TransactionAbortableError, match="longer than transaction_timeout_ms=2000"):
            transaction.commit()
        with producer.transaction():
            producer.send("out", b"again", partition=0)
        assert read(cluster) == [b"behind", b"again"]
        producer.close()


@pytest.mark.parametrize("brokers", [1, 3])
def test_adding_a_partition_after_the_timeout_raises_an_abortable_error(brokers: int) -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=brokers, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("out", 3, replication_factor=brokers)
        with cluster.producer(transactional_id="t", transaction_timeout_ms=2_000) as producer:
            with (
                pytest.raises(TransactionAbortableError, match="transaction_timeout_ms=2000"),
                producer.transaction(),
            ):
                producer.send("out", b"slow", partition=0).result()
                simulation.sleep(4)
                producer.send("out", b"too late", partition=1)
            with producer.transaction():
                producer.send("out", b"again", partition=1)
        assert read(cluster) == [b"again"]


def crash_the_coordinator(cluster: Any, simulation: Simulation, number: int) -> None:
    leader = coordinator(cluster)
    cluster.brokers[leader].crash()
    simulation.sleep(3)
    cluster.brokers[leader].start()


def crash_a_leader(cluster: Any, simulation: Simulation, number: int) -> None:
    leader = cluster.topic("out")[number % 3].leader
    if leader >= 0:
        cluster.brokers[leader].crash()
        simulation.sleep(2)
        cluster.brokers[leader].start()


def cut_the_coordinator_off(cluster: Any, simulation: Simulation, number: int) -> None:
    cluster.network.partition({coordinator(cluster)}, {0, 1, 2} - {coordinator(cluster)})
    simulation.sleep(15)
    cluster.network.heal()


def lose_messages(cluster: Any, simulation: Simulation, number: int) -> None:
    for a, b in ((0, 1), (1, 2), (0, 2)):
        cluster.network.drop(a, b, 0.4)
    simulation.sleep(5)
    cluster.network.heal()


def pause_a_leader(cluster: Any, simulation: Simulation, number: int) -> None:
    broker = cluster.brokers[number % 3]
    broker.pause()
    simulation.sleep(12)
    broker.resume()


def coordinator(cluster: Any) -> int:
    [image] = [
        image
        for number, image in enumerate(brokers_of(cluster).topic("__transaction_state").partitions)
        if number == coordinator_partition("t", 50)
    ]
    return int(max(image.leader, 0))


FAULTS = [crash_the_coordinator, crash_a_leader, cut_the_coordinator_off, lose_messages, pause_a_leader]


@SEEDS
@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
def test_transactions_are_atomic_under_faults(seed: int, fault: Any) -> None:
    """Each transaction is atomic: fully visible if its commit returned, and invisible if it was aborted."""
    with opened(seed) as (cluster, simulation):
        outcomes: dict[int, str] = {}

        def writes() -> None:
            options = {"request_timeout_ms": 2_000, "delivery_timeout_ms": 20_000}
            with cluster.producer(transactional_id="t", **options) as producer:
                for number in range(ROUNDS):
                    try:
                        with producer.transaction():
                            for partition in range(3):
                                producer.send("out", b"%d" % number, partition=partition)
                            if number % 4 == 3:
                                raise LookupError
                        outcomes[number] = "committed"
                    except LookupError:
                        outcomes[number] = "aborted"
                    except StreamlogError:
                        outcomes[number] = "in doubt"
                    simulation.sleep(0.5)

        writing = simulation.spawn(writes)
        for number in range(3):
            simulation.sleep(1 + number / 3)
            fault(cluster, simulation, number)
        writing.result()
        simulation.sleep(30)
        seen: dict[int, int] = defaultdict(int)
        for value in read(cluster):
            seen[int(value)] += 1
        assert set(seen.values()) <= {3}, seen
        for number, outcome in outcomes.items():
            assert outcome == "in doubt" or (number in seen) == (outcome == "committed"), (
                number,
                outcome,
                seen,
            )
        assert len(outcomes) == ROUNDS and "committed" in outcomes.values()


# -- consume, transform, produce -----------------------------------------------------------------------------


def fill(cluster: Any, count: int) -> None:
    cluster.create_topic("in", 3, replication_factor=3, config={"min.insync.replicas": 2})
    with cluster.producer() as producer:
        for number in range(count):
            producer.send("in", b"%04d" % number, key=b"%d" % number)


def process(cluster: Any, simulation: Simulation, name: str, is_finished: Any, **options: Any) -> Any:
    """Start a worker that copies "in" to "out" exactly once, and recreates its clients after an error."""

    def work() -> None:
        group = cluster.consumer_group("g", ["in"], enable_auto_commit=False, session_timeout_ms=6_000)
        rng = simulation.random
        while not is_finished():
            try:
                with (
                    group.consumer() as consumer,
                    cluster.producer(transactional_id=name, **options) as producer,
                ):
                    while not is_finished():
                        with producer.transaction(consumer):
                            for record in consumer.poll(0.5, max_records=7):
                                producer.send("out", record.value, key=record.key)
                            if rng.random() < 0.1:
                                raise LookupError
            except LookupError:
                continue
            except StreamlogError:
                simulation.sleep(0.2)

    return simulation.spawn(work)


@SEEDS
@pytest.mark.parametrize("fault", [None, *FAULTS], ids=lambda fault: getattr(fault, "__name__", "no fault"))
def test_each_input_record_is_output_exactly_once_under_faults(seed: int, fault: Any) -> None:
    with opened(seed) as (cluster, simulation):
        fill(cluster, 200)
        finished: list[bool] = []
        options = {
            "request_timeout_ms": 2_000,
            "delivery_timeout_ms": 20_000,
            "transaction_timeout_ms": 15_000,
        }
        workers = [
            process(cluster, simulation, f"t{n}" if n else "t", lambda: bool(finished), **options)
            for n in range(2)
        ]
        for number in range(3):
            simulation.sleep(1 + number / 3)
            if fault is not None:
                fault(cluster, simulation, number)
        group = cluster.consumer_group("g", ["in"])
        for _ in range(240):
            if sum(group.lag().values()) == 0 and len(group.lag()) == 3:
                break
            simulation.sleep(0.5)
        finished.append(True)
        for worker in workers:
            worker.result()
        simulation.sleep(20)
        assert sorted(read(cluster)) == [b"%04d" % number for number in range(200)]


@SEEDS
def test_new_partition_owner_waits_for_pending_transactional_offsets(seed: int) -> None:
    """KIP-447: otherwise it would reread records whose offsets an open transaction is about to commit."""
    with opened(seed) as (cluster, simulation):
        fill(cluster, 30)
        group = cluster.consumer_group("g", ["in"], enable_auto_commit=False)
        with cluster.producer(transactional_id="t", transaction_timeout_ms=5_000) as producer:
            first = group.consumer()
            transaction = producer.transaction().__enter__()
            got: list[Any] = []
            while len(got) < 30:
                got += first.poll(1)
            transaction.commit_offsets(first)
            hold_offsets(transaction)  # the offsets are now pending, and the transaction stalls
            first.close()
            second = group.consumer()
            assert second.poll(2) == [] and group.offsets() == {}
            with pytest.raises(UnstableOffsetCommitError, match="has a pending transactional offset commit"):
                group.consumer(default_api_timeout_ms=500).committed(("in", 0))
            simulation.sleep(5)  # the transaction times out and is aborted
            got = []
            while len(got) < 30:
                got += second.poll(1)
            second.close()
            with pytest.raises(TransactionAbortableError, match="transaction_timeout_ms=5000"):
                transaction.commit()


@SEEDS
def test_transactional_offsets_survive_a_group_coordinator_crash(seed: int) -> None:
    with opened(seed) as (cluster, simulation):
        fill(cluster, 30)
        group = cluster.consumer_group("g", ["in"], enable_auto_commit=False)
        with group.consumer() as consumer, cluster.producer(transactional_id="t") as producer:
            with producer.transaction(consumer) as transaction:
                got: list[Any] = []
                while len(got) < 30:
                    got += consumer.poll(1)
                transaction.commit_offsets(consumer)
                hold_offsets(transaction)
                home = brokers_of(cluster).coordinator.broker("g").id
                cluster.brokers[home].crash()
                simulation.sleep(1)
            assert sum(group.lag().values()) == 0
            cluster.brokers[home].start()
        simulation.sleep(1)
        assert sum(group.offsets().values()) == 30


@pytest.mark.parametrize("timeout", [1, None])
def test_close_respects_its_timeout_if_the_transaction_cannot_be_aborted(
    timeout: int | None,
) -> None:
    with opened(0) as (cluster, simulation):
        producer = cluster.producer(transactional_id="t")
        producer.transaction().__enter__()
        producer.send("out", b"x").result()
        for broker in cluster.brokers[:2]:
            broker.stop()
        begun_ms = simulation.clock.monotonic_ms()
        with suppress(StreamlogError):
            producer.close(timeout)
        assert simulation.clock.monotonic_ms() - begun_ms <= (3_000 if timeout else 65_000)
        with pytest.raises(ClosedError):
            producer.flush()
