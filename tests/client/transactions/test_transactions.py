"""Tests for the public transaction API: atomicity, offsets, fencing, timeouts and errors."""

import threading
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.backends.local import transaction_manager
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.requests import api
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.producing.producer import backend_of as producer_backend_of
from streamlog.cluster.coordinator_client import call_transaction
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.errors import (
    CommitFailedError,
    ConfigError,
    IllegalStateError,
    InvalidTransactionTimeoutError,
    InvalidTxnStateError,
    NotLeaderOrFollowerError,
    ProducerFencedError,
    RebalanceInProgressError,
    TransactionAbortableError,
)
from streamlog.testing import Faults, Simulation
from tests.client.transactions.helpers import cluster as cluster
from tests.client.transactions.helpers import fill, read
from tests.support.waiting import until


def identity_of(producer: Any) -> Any:
    transactions: Any = producer_backend_of(producer).transactions
    return transactions.identity


# -- atomicity -----------------------------------------------------------------------------------------------


def test_committed_records_are_visible_in_all_partitions(cluster: Any) -> None:
    with cluster.producer(transactional_id="t") as producer:
        with producer.transaction():
            producer.send_many("out", [(b"%d" % number, b"%d" % number) for number in range(9)])
            single = producer.send("in", b"single")
            assert read(cluster) == []
        assert read(cluster) == [b"%d" % number for number in range(9)]
        assert single.result().offset == 0 and read(cluster, topic="in") == [b"single"]


def test_exception_aborts_the_transaction_and_propagates(cluster: Any) -> None:
    with cluster.producer(transactional_id="t") as producer:
        with pytest.raises(KeyError), producer.transaction():
            producer.send("out", b"never").result()
            raise KeyError("the user's")
        with producer.transaction():
            producer.send("out", b"after")
    assert read(cluster) == [b"after"]
    assert read(cluster, "read_uncommitted") == [b"after", b"never"]


def test_transaction_can_be_ended_explicitly_only_once(cluster: Any) -> None:
    with cluster.producer(transactional_id="t") as producer:
        with producer.transaction() as transaction:
            producer.send("out", b"1")
            transaction.commit()
            for again in (transaction.commit, transaction.abort):
                with pytest.raises(IllegalStateError, match="has ended"):
                    again()
        with producer.transaction() as transaction:
            producer.send("out", b"2")
            transaction.abort()
        with pytest.raises(IllegalStateError, match="used only once"):
            transaction.__enter__()
        with pytest.raises(IllegalStateError, match="has not begun"):
            producer.transaction().commit()
    assert read(cluster) == [b"1"]


def test_an_empty_transaction_writes_nothing(cluster: Any) -> None:
    with cluster.producer(transactional_id="t") as producer:
        with producer.transaction():
            pass
        with pytest.raises(ZeroDivisionError), producer.transaction():
            1 / 0  # noqa: B018
        assert identity_of(producer).producer_epoch == 0
    assert all(partition.log_end_offset == 0 for partition in cluster.topic("out"))


def test_outside_of_a_transaction_nothing_is_sent(cluster: Any) -> None:
    with cluster.producer(transactional_id="t") as producer:
        for send in (
            lambda: producer.send("out", b"x"),
            lambda: producer.send_many("out", [(None, b"x")] * 5),
        ):
            with pytest.raises(IllegalStateError, match="can only send inside a transaction"):
                send()
        with producer.transaction():
            producer.send("out", b"1")
        with pytest.raises(IllegalStateError):
            producer.send("out", b"x")
    assert read(cluster, "read_uncommitted") == [b"1"]


def test_only_one_transaction_can_be_open_at_a_time(cluster: Any) -> None:
    with cluster.producer(transactional_id="t") as producer, producer.transaction():
        producer.send("out", b"1")
        with (
            pytest.raises(IllegalStateError, match="already has an open transaction"),
            producer.transaction(),
        ):
            pass
        producer.send("out", b"2")
    assert read(cluster) == [b"1", b"2"]


def test_failed_record_prevents_the_commit(cluster: Any) -> None:
    cluster.create_topic("latest", config={"cleanup.policy": "compact"})
    with cluster.producer(transactional_id="t", linger_ms=0) as producer:
        for is_read in (True, False):
            with (
                pytest.raises(TransactionAbortableError, match="could not be written"),
                producer.transaction(),
            ):
                future = producer.send("latest", b"without a key")
                if is_read:
                    assert future.exception() is not None
                producer.send("out", b"right")
        with producer.transaction():
            producer.send("out", b"later")
    assert read(cluster) == [b"later"]


def test_closing_aborts_the_open_transaction(cluster: Any) -> None:
    producer = cluster.producer(transactional_id="t")
    producer.transaction().__enter__()
    producer.send("out", b"1").result()
    assert "in a transaction" in repr(producer)
    producer.close()
    assert read(cluster) == [] and read(cluster, "read_uncommitted") == [b"1"]
    assert "closed" in repr(producer)


def test_failures_of_aborted_records_are_not_reported_again(cluster: Any) -> None:
    """The record is awaiting a retry when it is aborted; neither `flush` nor `close` may report it."""
    with cluster.producer(transactional_id="t", linger_ms=0) as producer:
        for _ in range(2):
            with pytest.raises(KeyError), producer.transaction():
                producer.send("out", b"1", partition=0).result()
                Faults(cluster).fail_next("Produce", NotLeaderOrFollowerError, times=9)
                future = producer.send("out", b"2", partition=0)
                raise KeyError
            Faults(cluster).clear()
            producer.flush()
            assert isinstance(future.exception(), TransactionAbortableError)
    assert read(cluster) == []


def test_many_concurrent_transactions_from_several_producers(cluster: Any) -> None:
    expected: list[bytes] = []
    lock = threading.Lock()

    def work(number: int) -> None:
        with cluster.producer(transactional_id=f"t-{number}", linger_ms=0) as producer:
            for round_number in range(30):
                values = [b"%d-%02d-%d" % (number, round_number, part) for part in range(3)]
                try:
                    with producer.transaction():
                        for value in values:
                            producer.send("out", value, key=value)
                        if round_number % 3 == 0:
                            raise LookupError
                    with lock:
                        expected.extend(values)
                except LookupError:
                    pass

    threads = [threading.Thread(target=work, args=(number,)) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert read(cluster) == sorted(expected)


def test_commit_wakes_a_waiting_consumer(cluster: Any) -> None:
    with cluster.consumer(isolation_level="read_committed") as consumer:
        consumer.assign([("out", number) for number in range(3)])
        with cluster.producer(transactional_id="t") as producer, producer.transaction():
            producer.send("out", b"1").result()
            assert consumer.poll(0.05) == []
        assert [record.value for record in consumer.poll(5)] == [b"1"]


# -- with offsets --------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_polled_inside", [True, False])
def test_read_process_write_is_exactly_once_whatever_fails(cluster: Any, is_polled_inside: bool) -> None:
    fill(cluster, 60)
    group = cluster.consumer_group("g", ["in"], enable_auto_commit=False)
    failures = iter([False, True, False, False, True, True, False, True])
    done = 0
    with group.consumer() as consumer, cluster.producer(transactional_id="rpw") as producer:
        while done < 60:
            records = [] if is_polled_inside else consumer.poll(5, max_records=10)
            try:
                with producer.transaction(consumer):
                    if is_polled_inside:
                        records = consumer.poll(5, max_records=10)
                    for record in records:
                        producer.send("out", record.value, key=record.key)
                    if next(failures, False):
                        raise LookupError
                done += len(records)
            except LookupError:
                pass
    assert read(cluster) == [b"%03d" % number for number in range(60)]
    assert set(group.lag().values()) == {0}


def test_transaction_can_contain_only_offsets(cluster: Any) -> None:
    fill(cluster, 5)
    group = cluster.consumer_group("g", ["in"], enable_auto_commit=False)
    with group.consumer() as consumer, cluster.producer(transactional_id="t") as producer:
        with producer.transaction() as transaction:
            assert consumer.poll(5)
            while consumer.poll(0.1):
                pass
            transaction.commit_offsets(consumer)
            assert set(group.offsets().values()) <= {0, None} or not group.offsets()
        assert sum(group.offsets().values()) == 5


def test_a_member_that_lost_its_partitions_commits_nothing(cluster: Any) -> None:
    """KIP-447: a zombie's transaction must not move the offsets of the partitions' new owner."""
    fill(cluster, 20)
    group = cluster.consumer_group("g", ["in"], enable_auto_commit=False, session_timeout_ms=6_000)
    with cluster.producer(transactional_id="zombie") as producer:
        zombie = group.consumer()
        records = zombie.poll(5, max_records=20)
        transaction = producer.transaction(zombie)
        transaction.__enter__()
        for record in records:
            producer.send("out", b"zombie " + record.value, key=record.key)
        engine_of(zombie).assignment.leave()  # as if its session had expired
        with group.consumer() as successor, cluster.producer(transactional_id="other") as other:
            done = 0
            while done < 20:
                with other.transaction(successor):
                    for record in successor.poll(5):
                        other.send("out", record.value, key=record.key)
                        done += 1
            with pytest.raises((CommitFailedError, RebalanceInProgressError)):
                transaction.commit()
        zombie.close()
    assert read(cluster) == [b"%03d" % number for number in range(20)]
    assert sum(group.offsets().values()) == 20


def test_unsuitable_consumers_are_rejected_with_the_reason(cluster: Any) -> None:
    with cluster.producer(transactional_id="t") as producer:
        automatic = cluster.consumer_group("g", ["in"]).consumer()
        with automatic, pytest.raises(ConfigError, match="enable_auto_commit=False"):
            producer.transaction(automatic)
        with cluster.consumer() as consumer, pytest.raises(ConfigError, match="has no group"):
            producer.transaction(consumer)
        with pytest.raises(ConfigError, match="expected a consumer that belongs to a group"):
            producer.transaction("g")


# -- fencing, timeouts, restarts -----------------------------------------------------------------------------


def test_newer_producer_fences_the_older_one_and_aborts_its_transaction(cluster: Any) -> None:
    older = cluster.producer(transactional_id="t")
    transaction = older.transaction()
    transaction.__enter__()
    older.send("out", b"zombie").result()
    newer = cluster.producer(transactional_id="t")
    assert read(cluster) == []
    with newer.transaction():
        newer.send("out", b"newer")
    older.send("out", b"late")
    with pytest.raises(ProducerFencedError) as raised:
        transaction.commit()
    assert raised.value.fatal and "fenced" in repr(older)
    with pytest.raises(ProducerFencedError), older.transaction():
        pass
    with pytest.raises(ProducerFencedError):
        older.send("out", b"x")
    older.close()
    newer.close()
    assert read(cluster) == [b"newer"]


def test_timed_out_transaction_is_aborted() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", sync="off", runtime=simulation) as cluster:
        cluster.create_topic("out")
        producer = cluster.producer(transactional_id="t", transaction_timeout_ms=5_000)
        transaction = producer.transaction()
        transaction.__enter__()
        producer.send("out", b"slow").result()
        with cluster.producer() as plain:
            plain.send("out", b"plain").result()
        view = brokers_of(cluster).broker.partition("out", 0)
        simulation.sleep(4.9)
        assert view.view.last_stable_offset == 0
        simulation.sleep(0.2)
        assert view.view.last_stable_offset == 3
        with pytest.raises(TransactionAbortableError, match="longer than transaction_timeout_ms=5000"):
            transaction.commit()
        producer.close()
        assert read(cluster) == [b"plain"]


def test_timeout_above_the_cluster_maximum_is_rejected(tmp_path: Path) -> None:
    with streamlog.open(tmp_path / "c", transaction_max_timeout_ms=1_000) as cluster:
        with pytest.raises(
            InvalidTransactionTimeoutError, match=r"expected 1 to 1000 \(transaction\.max\.timeout\.ms\)"
        ):
            cluster.producer(transactional_id="t")
        cluster.producer(transactional_id="t", transaction_timeout_ms=1_000).close()


def test_restart_keeps_committed_transactions_and_aborts_open_ones(tmp_path: Path) -> None:
    with streamlog.open(tmp_path / "c", sync="off") as cluster:
        cluster.create_topic("out", partitions=3)
        with cluster.producer(transactional_id="t") as producer, producer.transaction():
            producer.send("out", b"1")
        open_one = cluster.producer(transactional_id="left open")
        open_one.transaction().__enter__()
        open_one.send("out", b"left").result()
        identity = identity_of(producer)
        # Simulate a process crash by skipping the producer's orderly shutdown.
        producer_backend_of(open_one).is_closed = True
    with streamlog.open(tmp_path / "c", sync="off") as cluster:
        with cluster.producer() as plain:
            plain.send_many("out", [(b"%d" % number, b"2") for number in range(9)])
        until(lambda: read(cluster) == [b"1"] + [b"2"] * 9, "nobody aborted what a dead process had open")
        with cluster.producer(transactional_id="t") as producer, producer.transaction():
            assert identity_of(producer).producer_id == identity.producer_id
            assert identity_of(producer).producer_epoch == identity.producer_epoch + 1
            producer.send("out", b"3")
        assert read(cluster) == [b"1"] + [b"2"] * 9 + [b"3"]


def test_retried_end_txn_is_idempotent(cluster: Any) -> None:
    """A delayed EndTxn does not affect a later transaction."""
    backend = brokers_of(cluster)
    with cluster.producer(transactional_id="t") as producer:
        with producer.transaction():
            producer.send("out", b"1")
            first = identity_of(producer).producer_id, identity_of(producer).producer_epoch
        assert call_transaction(backend, "t", api.EndTxn(*first, True)) == (first[0], first[1] + 1)
        with pytest.raises(InvalidTxnStateError):
            call_transaction(backend, "t", api.EndTxn(*first, False))
        with producer.transaction():
            producer.send("out", b"2").result()
            for is_commit in (True, False):
                with pytest.raises(ProducerFencedError):
                    call_transaction(backend, "t", api.EndTxn(*first, is_commit))
            assert read(cluster) == [b"1"]
    assert read(cluster) == [b"1", b"2"]


@pytest.mark.parametrize("is_done", [True, False])
@pytest.mark.parametrize("with_records", [True, False])
def test_interrupt_during_commit_keeps_the_transaction_atomic(
    cluster: Any, monkeypatch: pytest.MonkeyPatch, is_done: bool, with_records: bool
) -> None:
    """Ctrl-C arrives before the request or after the response; the position matches the outcome."""
    fill(cluster, 10)
    group = cluster.consumer_group("g", ["in"], enable_auto_commit=False)
    requests: list[Any] = []

    def interrupting(backend: Any, transactional_id: str, event: Any, timeout_ms: int) -> tuple[int, int]:
        if isinstance(event, api.EndTxn) and not requests:
            requests.append(event)
            if is_done:
                backend.call_transaction(transactional_id, event, timeout_ms)
            raise KeyboardInterrupt
        return backend.call_transaction(transactional_id, event, timeout_ms)

    with group.consumer() as consumer, cluster.producer(transactional_id="t") as producer:
        monkeypatch.setattr(transaction_manager, "call_transaction", interrupting)
        done = 0
        while done < 10 or sum(group.lag().values()):
            try:
                with producer.transaction(consumer):
                    records = consumer.poll(5, max_records=4) if sum(group.lag().values()) else []
                    for record in records if with_records else ():
                        producer.send("out", record.value, key=record.key)
                done += len(records)
            except KeyboardInterrupt:
                done += len(records) if is_done else 0
    assert read(cluster) == ([b"%03d" % number for number in range(10)] if with_records else [])


def test_send_while_the_transaction_is_ending_is_rejected(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    rejections: list[BaseException] = []

    def sends(backend: Any, transactional_id: str, event: Any, timeout_ms: int) -> tuple[int, int]:
        if isinstance(event, api.EndTxn):
            with pytest.raises(IllegalStateError) as raised:
                producer.send("out", b"late")
            rejections.append(raised.value)
        return backend.call_transaction(transactional_id, event, timeout_ms)

    with cluster.producer(transactional_id="t") as producer:
        monkeypatch.setattr(transaction_manager, "call_transaction", sends)
        with producer.transaction():
            producer.send("out", b"1")
    assert len(rejections) == 1 and read(cluster, "read_uncommitted") == [b"1"]


def test_transaction_accepts_offsets_from_only_one_member_of_a_group(cluster: Any) -> None:
    fill(cluster, 20)
    group = cluster.consumer_group("g", ["in"], enable_auto_commit=False)
    with (
        group.consumer() as one,
        group.consumer() as other,
        cluster.producer(transactional_id="t") as producer,
    ):
        until(
            lambda: (
                [len(member.poll(0.05)) >= 0 and len(member.assignment) for member in (one, other)] == [1, 1]
            )
        )
        for member in (one, other):
            engine_of(member).commits.lost.clear()
            member.seek_to_beginning()
            assert member.poll(5)
        with producer.transaction() as transaction:
            transaction.commit_offsets(one)
            transaction.commit_offsets(one)
            with pytest.raises(IllegalStateError, match="only one member of each group"):
                transaction.commit_offsets(other)


def test_partitions_lost_between_polls_prevent_the_commit(cluster: Any) -> None:
    """Their new owner processes the same records, so committing would duplicate the output."""
    fill(cluster, 20)
    group = cluster.consumer_group("g", ["in"], enable_auto_commit=False)
    with (
        group.consumer() as one,
        group.consumer() as other,
        cluster.producer(transactional_id="one") as producer,
        cluster.producer(transactional_id="other") as another,
    ):
        waiting: list[Any] = []
        with (
            pytest.raises(CommitFailedError, match="reassigned to another member"),
            producer.transaction(one),
        ):
            for _ in range(6):
                for record in one.poll(0.2):
                    producer.send("out", record.value, key=record.key)
                waiting += other.poll(0.05)
        with another.transaction(other):
            for record in waiting:
                another.send("out", record.value, key=record.key)
        while sum(group.lag().values()):
            for consumer, sender in ((one, producer), (other, another)):
                try:
                    with sender.transaction(consumer):
                        for record in consumer.poll(0.1):
                            sender.send("out", record.value, key=record.key)
                except CommitFailedError:
                    pass
    assert read(cluster) == [b"%03d" % number for number in range(20)]


def test_producer_can_stay_idle_past_transactional_id_expiration() -> None:
    simulation = Simulation(0)
    with (
        streamlog.open(
            ":memory:", sync="off", runtime=simulation, transactional_id_expiration_ms=600_000
        ) as cluster,
        cluster.producer(transactional_id="t") as producer,
    ):
        cluster.create_topic("out")
        for number in range(3):
            for _ in range(20):
                simulation.sleep(60)
                with producer.transaction():
                    pass  # nothing to do
            with producer.transaction():
                producer.send("out", b"%d" % number)
        assert read(cluster) == [b"0", b"1", b"2"]
        simulation.sleep(1_200)
        with cluster.producer(transactional_id="t") as successor, successor.transaction():
            successor.send("out", b"3")
        with pytest.raises(ProducerFencedError), producer.transaction():
            producer.send("out", b"never")


def test_rejected_offsets_prevent_the_commit(cluster: Any) -> None:
    fill(cluster, 20)
    group = cluster.consumer_group("g", ["in"], enable_auto_commit=False)
    with (
        group.consumer() as one,
        cluster.producer(transactional_id="t") as producer,
        pytest.raises(CommitFailedError),
        producer.transaction() as transaction,
    ):
        producer.send_many("out", [(record.key, record.value) for record in one.poll(5)])
        with group.consumer() as other:
            while not other.assignment:
                other.poll(0.01)
                one.poll(0.01)
            with pytest.raises(CommitFailedError, match="reassigned to another member"):
                transaction.commit_offsets(one)
    assert read(cluster) == []


def test_interrupted_abort_leaks_no_records_into_the_next_transaction(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    with cluster.producer(transactional_id="t", linger_ms=60_000) as producer:
        transaction = producer.transaction()
        transaction.__enter__()
        producer.send("out", b"written").result()
        producer.send("out", b"gathered")

        def interrupting(transaction: Any) -> None:
            monkeypatch.undo()
            raise KeyboardInterrupt

        monkeypatch.setattr(producer_backend_of(producer).transactions, "_abort_or_confirm", interrupting)
        with pytest.raises(KeyboardInterrupt):
            transaction.abort()
        with producer.transaction():
            producer.send("out", b"next")
    assert read(cluster) == [b"next"] and read(cluster, "read_uncommitted") == [b"next", b"written"]


def test_late_append_from_another_thread_joins_no_transaction(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another thread passes the open-transaction check, but appends only after the transaction has ended."""
    with cluster.producer(transactional_id="t", linger_ms=60_000) as producer:
        buffer = producer_backend_of(producer).buffer_of("out")
        late = (buffer, 0, None, b"late", (), 1, 100)

        def appends(backend: Any, transactional_id: str, event: Any, timeout_ms: int) -> tuple[int, int]:
            response = backend.call_transaction(transactional_id, event, timeout_ms)
            if isinstance(event, api.EndTxn):
                with pytest.raises(IllegalStateError, match="can only send inside a transaction"):
                    producer_backend_of(producer).append(*late)
            return response

        monkeypatch.setattr(transaction_manager, "call_transaction", appends)
        for value in (b"1", b"2"):
            with producer.transaction():
                producer.send("out", value, partition=0)
    assert read(cluster, "read_uncommitted") == [b"1", b"2"]


def test_records_aborted_before_they_are_sent_fail(cluster: Any) -> None:
    with cluster.producer(transactional_id="t", linger_ms=60_000) as producer:
        with producer.transaction() as transaction:
            future = producer.send("out", b"gathered")
            transaction.abort()
        with pytest.raises(TransactionAbortableError):
            future.result(5)
    assert all(partition.log_end_offset == 0 for partition in cluster.topic("out"))


# -- adding brokers, and commit cost -------------------------------------------------------------------------


def test_broker_can_be_added_during_a_transaction(cluster: Any) -> None:
    """Records sent directly to the single broker and later through the dispatcher form one transaction."""
    with cluster.producer(transactional_id="t", linger_ms=0) as producer:
        for number in range(2):
            with producer.transaction():
                producer.send("out", b"%d1" % number, partition=0).result()
                if not number:
                    cluster.add_broker()
                producer.send("out", b"%d2" % number, partition=0).result()
                producer.send("out", b"%d3" % number, partition=0)
    assert read(cluster) == [b"01", b"02", b"03", b"11", b"12", b"13"]


def test_broker_can_be_added_during_a_commit(cluster: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """The last records go through the dispatcher, although the commit was prepared for a single broker."""
    with cluster.producer(transactional_id="t", linger_ms=60_000) as producer:
        accumulator = producer_backend_of(producer)
        send_all = accumulator.send_all

        def send_all_later() -> Any:
            monkeypatch.undo()
            cluster.add_broker()
            return send_all()

        monkeypatch.setattr(accumulator, "send_all", send_all_later)
        with producer.transaction():
            producer.send("out", b"1", partition=0)
    assert read(cluster) == [b"1"]


def test_last_records_and_end_txn_share_one_lmdb_commit(tmp_path) -> None:
    # With real threads, the producer's own may happen to wake during the commit, and send the records first.
    with (
        streamlog.open(tmp_path / "c", sync="off", runtime=Simulation(0)) as cluster,
        cluster.producer(transactional_id="t", linger_ms=60_000) as producer,
    ):
        cluster.create_topic("out", partitions=3)
        for _ in range(2):  # the first iteration creates __transaction_state
            before = brokers_of(cluster).broker.environment.last_transaction_id()
            with producer.transaction():
                producer.send_many("out", [(b"%d" % number, b"x") for number in range(50)])
        assert brokers_of(cluster).broker.environment.last_transaction_id() == before + 1
        states = (
            brokers_of(cluster).broker.partition("__transaction_state", coordinator_partition("t", 50)).state
        )
        assert states.log_end_offset == 3, "the new producer, and one record a transaction"
