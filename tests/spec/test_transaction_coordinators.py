"""Kafka's transaction rules from the perspective of the coordinator and its producers.

test_transactions.py covers the perspective of a partition.
"""

from collections.abc import Iterator
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators.marker_sender import MarkerSender
from streamlog.broker.requests.api import AddPartitions, EndTxn, InitProducerId, Produce, TransactionRequest
from streamlog.client.consuming.consumer import engine_of
from streamlog.cluster.coordinator_client import call_transaction, find_coordinator
from streamlog.core.group.group_events import LeaveGroup, LeavingMember, OffsetCommit, TxnOffsetCommit
from streamlog.core.transaction.transaction import PRODUCER_EPOCH_MAX, State, TransactionState
from streamlog.errors import (
    CommitFailedError,
    ConcurrentTransactionsError,
    IllegalGenerationError,
    InvalidProducerEpochError,
    InvalidProducerIdMappingError,
    InvalidTxnStateError,
    ProducerFencedError,
    StreamlogError,
    StreamlogTimeoutError,
    TransactionAbortableError,
    UnknownMemberIdError,
    UnstableOffsetCommitError,
)
from streamlog.format.batch import Batch, seal_columnar
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.testing import Simulation

T0 = TopicPartition("t", 0)
Stamp = tuple[int, int]


class Client:
    """A client that sends requests for one transactional ID to a cluster of three brokers."""

    def __init__(self, cluster: Any, simulation: Simulation) -> None:
        self.cluster, self.simulation = cluster, simulation
        self.backend = brokers_of(cluster)

    def init(self, timeout_ms: int = 10_000, within_ms: int = 60_000) -> Stamp:
        return call_transaction(
            self.backend, "x", InitProducerId(timeout_ms, self.backend.metadata.new_producer_id()), within_ms
        )

    def add(self, stamp: Stamp, *partitions: tuple[str, int]) -> None:
        call_transaction(self.backend, "x", AddPartitions(*stamp, list(partitions or [T0])), 5_000)

    def end(self, stamp: Stamp, is_commit: bool = True, within_ms: int = 60_000) -> Stamp:
        event = EndTxn(*stamp, is_commit, wait_ms=within_ms)
        return call_transaction(
            self.backend, "x", event, within_ms + 100
        )  # the response can arrive as late as within_ms

    def write(self, stamp: Stamp, value: bytes, sequence: int = 0) -> StreamlogError | None:
        batch: Batch = seal_columnar(
            None,
            [value],
            timestamps=1,
            producer_id=stamp[0],
            producer_epoch=stamp[1],
            base_sequence=sequence,
            transactional=True,
        )
        leader = self.backend.leader("t", 0)
        [produced] = leader.call(Produce([("t", 0, batch)]), 10_000)
        error: StreamlogError | None = produced.error
        return error

    def transact(self, stamp: Stamp, value: bytes, is_commit: bool = True) -> Stamp:
        self.add(stamp)
        assert self.write(stamp, value) is None
        return self.end(stamp, is_commit)

    @property
    def state(self) -> State:
        known: State = (
            find_coordinator(self.backend, TransactionRequest, "x")
            .coordinators.transactions.states()["x"]
            .state
        )
        return known

    def read(self) -> list[bytes]:
        with self.cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
            reader.assign([T0])
            return [record.value for record in reader]


@pytest.fixture(params=[1, *[pytest.param(seed, marks=pytest.mark.long) for seed in (2, 3)]])
def client(request: pytest.FixtureRequest) -> Iterator[Client]:
    simulation = Simulation(request.param)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=3)
        yield Client(cluster, simulation)


# -- InitProducerId ------------------------------------------------------------------------------------------


def test_init_bumps_the_epoch(client: Client) -> None:
    first = client.init()
    assert client.init() == (first[0], first[1] + 1)


def test_init_aborts_the_open_transaction_and_bumps_the_epoch_again(client: Client) -> None:
    old = client.init()
    client.add(old)
    client.write(old, b"left open")
    new = client.init()
    assert new == (old[0], old[1] + 2), "one for the abort, one for the new producer"
    assert client.read() == []


def test_init_must_retry_while_the_previous_transaction_is_completing(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    old = client.init()
    client.add(old)
    with monkeypatch.context() as patched:
        patched.setattr(MarkerSender, "send", lambda *_: None)
        with pytest.raises(ConcurrentTransactionsError):
            client.init(within_ms=1_000)
        assert client.state is State.PREPARE_ABORT
    assert client.init() == (old[0], old[1] + 2)


def test_exhausted_epochs_allocate_a_new_producer_id(client: Client) -> None:
    first = client.init()
    transactions = find_coordinator(client.backend, TransactionRequest, "x").coordinators.transactions
    transactions.find("x").machine.state = TransactionState(first[0], PRODUCER_EPOCH_MAX, 10_000)
    other = client.init()
    assert other[0] != first[0] and other[1] == 0


def test_the_older_producer_is_fenced_by_coordinator_and_partition(client: Client) -> None:
    old = client.init()
    client.add(old)
    client.write(old, b"old")
    client.init()
    with pytest.raises(ProducerFencedError):
        client.end(old)
    with pytest.raises(ProducerFencedError):
        client.add(old)
    assert isinstance(client.write(old, b"late", 1), InvalidProducerEpochError)


# -- EndTxn --------------------------------------------------------------------------------------------------


def test_ending_a_transaction_bumps_the_epoch(client: Client) -> None:
    stamp = client.init()
    for number in range(3):
        after = client.transact(stamp, b"%d" % number, is_commit=number != 1)
        assert after == (stamp[0], stamp[1] + 1)
        stamp = after
    assert client.read() == [b"0", b"2"]


@pytest.mark.parametrize(
    ("before", "retry_abort", "retry_commit"),
    [
        ("empty", ProducerFencedError, ProducerFencedError),
        ("aborted", None, InvalidTxnStateError),
        ("committed", InvalidTxnStateError, None),
    ],
)
def test_retried_end_succeeds_only_with_the_original_outcome(
    client: Client, before: str, retry_abort: Any, retry_commit: Any
) -> None:
    stamp = client.init()
    if before == "empty":
        client.init()
        after = (stamp[0], stamp[1] + 1)
    else:
        after = client.transact(stamp, b"x", is_commit=before == "committed")
    for is_commit, expected in ((False, retry_abort), (True, retry_commit)):
        if expected is None:
            assert client.end(stamp, is_commit) == after, "the answer of then, again"
        else:
            with pytest.raises(expected):
                client.end(stamp, is_commit)
    with pytest.raises(InvalidTxnStateError):
        client.end(after, True)
    assert client.end(after, False) == (after[0], after[1] + 1), (
        "an abort of nothing takes an epoch all the same"
    )


# -- crash recovery ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_commit", [True, False])
def test_prepared_outcome_survives_a_crash_of_all_brokers(
    client: Client, monkeypatch: pytest.MonkeyPatch, is_commit: bool
) -> None:
    stamp = client.init(timeout_ms=3_000)
    client.add(stamp)
    client.write(stamp, b"x")
    with monkeypatch.context() as patched:
        patched.setattr(MarkerSender, "send", lambda *_: None)
        assert client.end(stamp, is_commit, within_ms=500) == (stamp[0], stamp[1] + 1), (
            "answered after Prepare"
        )
        assert client.state is (State.PREPARE_COMMIT if is_commit else State.PREPARE_ABORT)
        assert client.read() == [], "a reader may see it a little later"
        for broker in client.cluster.brokers:
            broker.crash()
    for broker in client.cluster.brokers:
        broker.start()
    client.simulation.sleep(20)
    assert client.state is (State.COMPLETE_COMMIT if is_commit else State.COMPLETE_ABORT)
    assert client.read() == ([b"x"] if is_commit else [])


# -- timeouts and expiry -------------------------------------------------------------------------------------


def test_timed_out_transaction_is_aborted_and_its_epoch_is_fenced(client: Client) -> None:
    stamp = client.init(timeout_ms=2_000)
    client.add(stamp)
    client.write(stamp, b"slow")
    client.simulation.sleep(1.9)
    assert client.state is State.ONGOING
    client.simulation.sleep(1)
    assert client.state is State.COMPLETE_ABORT
    with pytest.raises(TransactionAbortableError):
        client.add(stamp)
    assert isinstance(client.write(stamp, b"slower", 1), InvalidProducerEpochError)


def test_transaction_timeout_continues_after_coordinator_failover(client: Client) -> None:
    stamp = client.init(timeout_ms=4_000)
    client.add(stamp)
    client.simulation.sleep(2)
    broker = client.cluster.brokers[find_coordinator(client.backend, TransactionRequest, "x").id]
    broker.crash()
    client.simulation.sleep(1)
    assert client.state is State.ONGOING
    client.simulation.sleep(2)
    assert client.state is State.COMPLETE_ABORT
    broker.start()


@pytest.mark.parametrize("state", ["empty", "ended", "open"])
def test_unused_transactional_id_expires(client: Client, state: str) -> None:
    stamp = client.init(timeout_ms=800_000)
    if state == "ended":
        stamp = client.transact(stamp, b"x")
    elif state == "open":
        client.add(stamp)
    week_ms = client.backend.config.transactional_id_expiration_ms
    client.simulation.jump_wall_clock(week_ms - 60_000)
    client.simulation.sleep(10)
    client.simulation.jump_wall_clock(60_000)
    client.simulation.sleep(700)  # expiry is checked every ten minutes
    for _ in range(2):
        if state == "open":
            client.add(stamp, ("t", 0))
        else:
            with pytest.raises(InvalidProducerIdMappingError):
                client.add(stamp)
            broker = client.cluster.brokers[find_coordinator(client.backend, TransactionRequest, "x").id]
            broker.crash()  # the expiry must also hold at the next coordinator
            client.simulation.sleep(15)
            broker.start()
    if state != "open":
        other = client.init()
        assert other[0] != stamp[0] and other[1] == 0


# -- transactional offsets -----------------------------------------------------------------------------------


def commit_offsets(client: Client, stamp: Stamp, offset: int, **member: Any) -> Any:
    homes = [("__consumer_offsets", number) for number in range(50)]
    client.add(stamp, *homes)
    event = TxnOffsetCommit(
        token=0,
        offsets={T0: OffsetAndMetadata(offset)},
        producer_id=stamp[0],
        producer_epoch=stamp[1],
        **member,
    )
    return client.backend.call_group("g", event)


@pytest.mark.parametrize("is_commit", [True, False])
def test_offsets_are_pending_until_the_marker(client: Client, is_commit: bool) -> None:
    client.backend.ensure_offsets_topic()
    client.backend.call_group("g", OffsetCommit(token=0, offsets={T0: OffsetAndMetadata(1)}))
    stamp = client.init()
    commit_offsets(client, stamp, 7)
    with pytest.raises(UnstableOffsetCommitError):
        client.backend.coordinator.committed("g", [T0])
    client.end(stamp, is_commit)
    assert client.backend.coordinator.committed("g", [T0])[T0].offset == (7 if is_commit else 1)


@pytest.mark.parametrize(
    ("member", "error"),
    [
        ({"member_id": "nobody", "generation": 1}, UnknownMemberIdError),
        ({"generation": 99}, IllegalGenerationError),
    ],
)
def test_generation_and_member_are_checked(client: Client, member: dict[str, Any], error: type) -> None:
    group = client.cluster.consumer_group("g", ["t"])
    with group.consumer() as consumer:
        while not consumer.assignment:
            consumer.poll(1)
        known = {
            "member_id": engine_of(consumer).membership.member_id,
            "generation": engine_of(consumer).membership.generation,
        }
        stamp = client.init()
        with pytest.raises(error):
            commit_offsets(client, stamp, 7, **{**known, **member})
        client.end(stamp, False)
        stamp = client.init()
        commit_offsets(client, stamp, 7, **known)
        client.end(stamp)
        assert group.offsets() == {T0: 7}


# -- producer and consumer behavior --------------------------------------------------------------------------


def test_producer_is_usable_after_an_abortable_error_but_not_after_a_fatal_one(client: Client) -> None:
    with client.cluster.producer(transactional_id="x", transaction_timeout_ms=2_000) as producer:
        with pytest.raises(TransactionAbortableError), producer.transaction():
            producer.send("t", b"too slow").result()
            client.simulation.sleep(4)
        with producer.transaction():
            producer.send("t", b"good")
        client.cluster.producer(transactional_id="x").close()
        with pytest.raises(ProducerFencedError) as told, producer.transaction():
            producer.send("t", b"fenced")
        assert told.value.fatal
        with pytest.raises(ProducerFencedError), producer.transaction():
            pass
    assert client.read() == [b"good"]


def test_abort_rewinds_the_consumer(client: Client) -> None:
    client.cluster.create_topic("in", replication_factor=3)
    with client.cluster.producer() as plain:
        plain.send_many("in", [(None, b"%d" % number) for number in range(6)])
    group = client.cluster.consumer_group("g", ["in"], enable_auto_commit=False)
    with group.consumer() as consumer, client.cluster.producer(transactional_id="x") as producer:
        for is_aborted in (True, False):
            got: list[bytes] = []
            try:
                with producer.transaction(consumer):
                    while len(got) < 6:
                        for record in consumer.poll(1):
                            got.append(record.value)
                            producer.send("t", record.value)
                    if is_aborted:
                        raise LookupError
            except LookupError:
                continue
        assert sum(group.lag().values()) == 0
    assert client.read() == [b"%d" % number for number in range(6)]


def test_a_member_that_lost_its_partitions_cannot_commit(client: Client) -> None:
    client.cluster.create_topic("in", replication_factor=3)
    with client.cluster.producer() as plain:
        plain.send("in", b"x")
    group = client.cluster.consumer_group("g", ["in"], enable_auto_commit=False)
    consumer = group.consumer()
    producer = client.cluster.producer(transactional_id="x")
    with pytest.raises(CommitFailedError), producer.transaction(consumer):
        while not consumer.poll(1):
            pass
        producer.send("t", b"x")
        gone = LeavingMember(engine_of(consumer).membership.member_id)
        client.backend.call_group("g", LeaveGroup(token=0, members=(gone,)))  # as if its session had expired
    producer.close()
    assert client.read() == [] and group.offsets() == {}


# -- delayed and duplicate requests --------------------------------------------------------------------------


@pytest.mark.parametrize("is_commit", [True, False])
def test_delayed_or_duplicate_end_does_not_affect_a_later_transaction(
    client: Client, is_commit: bool
) -> None:
    first = client.init()
    second = client.transact(first, b"first")
    client.add(second)
    assert client.write(second, b"second") is None
    for _ in range(2):
        with pytest.raises((ProducerFencedError, InvalidTxnStateError)):
            client.end(first, is_commit)
        assert client.state is State.ONGOING and client.read() == [b"first"]
    third = client.end(second)
    assert client.end(second) == third, "doubled: the same answer"
    assert client.read() == [b"first", b"second"]


def test_delayed_or_duplicate_produce_has_no_effect(client: Client) -> None:
    first = client.init()
    client.add(first)
    assert client.write(first, b"first") is None
    assert client.write(first, b"first") is None, "doubled: known again"
    second = client.end(first)
    assert isinstance(client.write(first, b"late", 1), InvalidProducerEpochError)
    client.transact(second, b"second")
    assert isinstance(client.write(first, b"later", 1), InvalidProducerEpochError)
    assert client.read() == [b"first", b"second"]


def test_request_without_its_own_timeout_is_still_bounded(client: Client) -> None:
    stamp = client.init()
    client.add(stamp)
    for broker in client.cluster.brokers:
        broker.pause()
    begun_ms = client.simulation.now_ms
    with pytest.raises(StreamlogTimeoutError):
        client.end(stamp, within_ms=2_000)
    assert client.simulation.now_ms - begun_ms <= 2_200
    for broker in client.cluster.brokers:
        broker.resume()
