"""The last records of a transaction and its commit are written atomically in one turn."""

from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.broker.requests import api
from streamlog.cluster.cluster import BrokerCluster
from streamlog.cluster.coordinator_client import call_transaction
from streamlog.core.cluster.cluster_image import TRANSACTION_STATE_TOPIC
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.core.transaction.transaction import State
from streamlog.errors import (
    InvalidTxnStateError,
    ProducerFencedError,
    StoreFullError,
)
from streamlog.format.batch import Batch, seal_columnar
from streamlog.storage import log
from tests.broker.builders import in_thread, opened
from tests.broker.interrupting import count_places, interrupted_at, places

SEED = 20_265
NOW_MS = 1_700_000_000_000
Identity = tuple[int, int]


def made(path: Path, runtime: Any = None, **config: str) -> BrokerCluster:
    cluster = opened(path, *([runtime] if runtime else []))
    cluster.create_topic("t", 2, 1, config)
    return cluster


def init(cluster: BrokerCluster, name: str = "x") -> Identity:
    return call_transaction(cluster, name, api.InitProducerId(60_000, cluster.metadata.new_producer_id()))


def batch(identity: Identity, *values: bytes, sequence: int = 0, timestamp: int = NOW_MS) -> Batch:
    return seal_columnar(
        None,
        values,
        timestamps=timestamp,
        producer_id=identity[0],
        producer_epoch=identity[1],
        base_sequence=sequence,
        transactional=True,
    )


def together(
    cluster: BrokerCluster, identity: Identity, one: Batch, number: int = 0, *, is_commit: bool = True
) -> Identity:
    """Enqueue the batch and the EndTxn request before any turn runs.

    Return the producer identity for the next transaction, or raise the error of either request.
    """
    broker = cluster.broker
    produce = broker.enqueue(api.Produce([("t", number, one)], transactional_id="x"))
    after = (produce,) if is_commit else ()
    end = broker.enqueue(api.TransactionRequest("x", api.EndTxn(*identity, is_commit, [], after)))
    broker.advance()
    broker.wait(end, 5_000)
    broker.wait(produce, 5_000)
    answer: Identity = end.result()
    [produced] = produce.result()
    if produced.error is not None:
        raise produced.error
    return answer


def stored(cluster: BrokerCluster, topic: str, number: int) -> list[tuple[Any, ...]]:
    partition = cluster.partition(topic, number)
    with cluster.broker.environment.snapshot() as snapshot:
        found = log.read(snapshot, partition.log_id, 0, partition.state.log_end_offset, 1 << 20)
    return [
        (
            one.base_offset, one.producer_id, one.producer_epoch, one.base_sequence, one.attributes, one.max_timestamp,
            [(record.key, record.value) for record in one.records(topic, number, 0)],
        )
        for one in found
    ]  # fmt: skip


def committed(cluster: BrokerCluster) -> list[bytes]:
    view = cluster.partition("t", 0).view
    assert view is not None and view.first_unstable_offset < 0, "nothing is open"
    return [
        value
        for _, _, _, _, attributes, _, records in stored(cluster, "t", 0)
        for _, value in records
        if not attributes & 0x20
    ]


def test_only_the_last_transaction_state_of_a_turn_is_written(tmp_path: Path) -> None:
    cluster = made(tmp_path)
    try:
        identity = init(cluster)
        place = coordinator_partition("x", len(cluster.topics[TRANSACTION_STATE_TOPIC].partitions))
        for number in range(3):
            identity = together(cluster, identity, batch(identity, b"%d" % number))
            assert len(stored(cluster, TRANSACTION_STATE_TOPIC, place)) == 2 + number
        assert committed(cluster) == [b"0", b"1", b"2"]
        assert cluster.broker.coordinators.transactions.next_deadline_ms() is None
    finally:
        cluster.close()


@pytest.mark.parametrize("earlier", [0, 1])
@pytest.mark.parametrize("count", [1, 2])
def test_new_producer_aborts_the_records_of_its_own_turn(tmp_path: Path, earlier: int, count: int) -> None:
    cluster = made(tmp_path)
    try:
        broker, old = cluster.broker, init(cluster)
        fence = api.TransactionRequest("x", api.InitProducerId(60_000, cluster.metadata.new_producer_id()))
        for number in range(count):
            send = broker.call if number < earlier else broker.enqueue
            send(api.Produce([("t", number, batch(old, b"old"))], transactional_id="x"))
        identity = broker.call(fence)
        unstable = [cluster.partition("t", number).view.first_unstable_offset for number in range(count)]
        assert unstable == [-1] * count
        for number in range(count):
            identity = together(cluster, identity, batch(identity, b"new"), number)
    finally:
        cluster.close()
    with (
        streamlog.open(tmp_path, mode="r") as reopened,
        reopened.consumer(isolation_level="read_committed", stop_at_end=True) as consumer,
    ):
        consumer.assign([("t", 0), ("t", 1)])
        consumer.seek_to_beginning()
        assert [record.value for record in consumer] == [b"new"] * count


def test_aborts_retries_fencing_and_records_too_large(tmp_path: Path) -> None:
    cluster = made(tmp_path)
    try:
        identity = init(cluster)
        identity = together(cluster, identity, batch(identity, b"a"))
        aborted = together(cluster, identity, batch(identity, b"no"), is_commit=False)
        # A transaction that spans two partitions.
        cluster.broker.call(api.Produce([("t", 1, batch(aborted, b"b"))], transactional_id="x"))
        identity = together(cluster, aborted, batch(aborted, b"b"))
        assert stored(cluster, "t", 1)[-1][4] & 0x20, "both have their markers"
        # A retry of a batch that was already written.
        one = batch(identity, b"c")
        cluster.broker.call(api.Produce([("t", 0, one)], transactional_id="x"))
        identity = together(cluster, identity, one)
        # A fenced producer.
        newer = init(cluster)
        with pytest.raises(ProducerFencedError):
            together(cluster, identity, batch(identity, b"late"))
        # A record that cannot be stored fails the whole transaction.
        with pytest.raises(InvalidTxnStateError):
            together(cluster, newer, batch(newer, bytes(2_000_000)))
        assert cluster.broker.coordinators.transactions.states()["x"].state is State.EMPTY
        identity = together(cluster, newer, batch(newer, b"d"))
        assert committed(cluster) == [b"a", b"no", b"b", b"c", b"d"]
    finally:
        cluster.close()


@pytest.mark.parametrize(
    "config", [{"cleanup.policy": "compact,delete"}, {"retention.bytes": "100000"}, {"flush.messages": "1"}]
)
def test_transactions_commit_on_topics_with_config_overrides(tmp_path: Path, config: dict[str, str]) -> None:
    cluster = made(tmp_path, **config)
    try:
        identity = init(cluster)
        for _ in range(2):
            one = seal_columnar(
                [b"k"], [b"v"], timestamps=NOW_MS, producer_id=identity[0], producer_epoch=identity[1],
                base_sequence=0, transactional=True,
            )  # fmt: skip
            identity = together(cluster, identity, one)
        assert committed(cluster) == [b"v", b"v"]
    finally:
        cluster.close()


def test_transaction_on_a_full_store_raises_and_stores_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = made(tmp_path)
    try:
        identity = init(cluster)
        identity = together(cluster, identity, batch(identity, b"a"))
        append = log.append

        def full(*given: Any) -> None:
            append(*given)
            raise StoreFullError("full")

        monkeypatch.setattr(log, "append", full)
        with pytest.raises((StoreFullError, InvalidTxnStateError)):
            together(cluster, identity, batch(identity, b"no room"))
        assert committed(cluster) == [b"a"]
        monkeypatch.undo()
        together(cluster, identity, batch(identity, b"room"))
        assert committed(cluster) == [b"a", b"room"]
    finally:
        cluster.close()


def swept(path: Path, count: int) -> None:
    """Check that an interrupted transaction is atomic and that the next one succeeds."""
    cluster = made(path)
    try:
        identities = [init(cluster)]

        def transact(value: bytes) -> None:
            identities.append(together(cluster, identities[-1], batch(identities[-1], value)))

        transact(b"warm")
        total = count_places(lambda: transact(b"measured"))
        print(f"seed {SEED}, {total} places")
        for place in places(total, count, SEED):
            before = committed(cluster)
            value, after = b"struck %d" % place, b"after %d" % place
            where = interrupted_at(place, lambda value=value: transact(value))
            # Like a producer that does not know the outcome, reinitialize the ID to end any open transaction.
            identities.append(in_thread(lambda: init(cluster)).result())
            in_thread(lambda after=after: transact(after)).result()
            struck = [one for one in committed(cluster) if one not in before]
            assert struck in ([value, after], [after]), where
        expected = committed(cluster)
    finally:
        cluster.close()
    cluster = opened(path)
    try:
        assert committed(cluster) == expected
    finally:
        cluster.close()


def test_transaction_is_atomic_under_sampled_interrupts(tmp_path: Path) -> None:
    swept(tmp_path, 60)


@pytest.mark.long
def test_transaction_is_atomic_under_an_interrupt_at_every_point(tmp_path: Path) -> None:
    swept(tmp_path, 1_000_000)
