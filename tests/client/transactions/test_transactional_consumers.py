"""Tests for consumer positions after a transaction ends, and while its outcome is unknown."""

import threading
from typing import Any

import pytest

import streamlog
from streamlog import TopicPartition
from streamlog.backends.local import transaction_manager
from streamlog.backends.local.transaction_manager import call_transaction
from streamlog.client.consuming.consumer import engine_of
from streamlog.errors import ConfigError, StreamlogTimeoutError
from tests.support.waiting import SECONDS_MAX

IN = TopicPartition("in", 0)


class Setting:
    """Ten records, a member of a group that reads them, and a transactional producer."""

    def __init__(self, cluster: Any) -> None:
        self.cluster = cluster
        cluster.create_topic("in")
        cluster.create_topic("out")
        with cluster.producer() as producer:
            producer.send_many("in", [(None, b"%d" % number) for number in range(10)])
        self.group = cluster.consumer_group("g", ["in"], enable_auto_commit=False)
        self.consumer = self.group.consumer()
        self.producer = cluster.producer(transactional_id="t")

    def poll(self, count: int) -> list[int]:
        return [record.offset for record in self.consumer.poll(5, max_records=count)]


@pytest.fixture
def setting() -> Any:
    with streamlog.open(":memory:", sync="off") as cluster:
        yield Setting(cluster)


@pytest.mark.parametrize("to", [0, 1, 3, 8])
@pytest.mark.parametrize("polled_before", [False, True])
def test_abort_rewinds_to_the_first_uncommitted_record_despite_seeks(
    setting: Setting, to: int, polled_before: bool
) -> None:
    with setting.producer.transaction(setting.consumer):
        assert setting.poll(2) == [0, 1]
    if polled_before:
        assert setting.poll(2) == [2, 3]
    with setting.producer.transaction(setting.consumer) as transaction:
        setting.poll(1)
        setting.consumer.seek(IN, to)
        setting.poll(1)
        setting.consumer.seek(IN, to + 1)
        transaction.abort()
    assert setting.consumer.position(IN) == 2
    assert setting.poll(3) == [2, 3, 4]


@pytest.mark.parametrize("exc", [StreamlogTimeoutError("no coordinator"), KeyboardInterrupt()])
@pytest.mark.parametrize("has_begun", [False, True])
def test_polled_records_are_redelivered_if_a_transaction_fails_to_begin(
    setting: Setting, monkeypatch: pytest.MonkeyPatch, exc: BaseException, has_begun: bool
) -> None:
    """Otherwise the next transaction would commit records that were never processed."""
    begin = transaction_manager.TransactionManager.begin

    def interrupting(manager: Any, ongoing: Any) -> None:
        monkeypatch.undo()
        if has_begun:
            begin(manager, ongoing)
        raise exc

    assert setting.poll(2) == [0, 1]
    monkeypatch.setattr(transaction_manager.TransactionManager, "begin", interrupting)
    with pytest.raises(type(exc)), setting.producer.transaction(setting.consumer):
        pytest.fail("it has not begun")
    assert setting.poll(2) == [0, 1]
    with setting.producer.transaction(setting.consumer):
        setting.producer.send("out", b"x")
    assert setting.poll(2) == [2, 3]


@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("is_recreated", [False, True])
def test_transaction_commits_even_if_its_input_topic_is_deleted(brokers: int, is_recreated: bool) -> None:
    with streamlog.open(":memory:", sync="off", brokers=brokers) as cluster:
        setting = Setting(cluster)
        with setting.producer.transaction(setting.consumer):
            assert len(setting.poll(10)) == 10
            setting.producer.send("out", b"x")
            cluster.delete_topic("in")
            if is_recreated:
                cluster.create_topic("in")
        assert len(cluster.topic("out")[0].read(0)) == 1 and setting.group.offsets() == {}


def test_a_seek_without_a_poll_is_undone_too(setting: Setting) -> None:
    assert setting.poll(1) == [0]
    setting.consumer.commit()
    with setting.producer.transaction(setting.consumer) as transaction:
        setting.consumer.seek_to_end()
        transaction.abort()
    assert setting.poll(2) == [1, 2]


def test_seek_inside_a_transaction_is_committed_and_seek_outside_survives_an_abort(setting: Setting) -> None:
    with setting.producer.transaction(setting.consumer):
        setting.poll(1)
        setting.consumer.seek(IN, 5)
    assert setting.group.offsets()[IN] == 5
    setting.consumer.seek(IN, 7)
    with setting.producer.transaction(setting.consumer) as transaction:
        assert setting.poll(1) == [7]
        transaction.abort()
    assert setting.poll(1) == [7]


@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("next_step", ["poll", "iterate", "begin", "seek", "commit"])
def test_no_records_are_returned_until_the_outcome_is_known(
    setting: Setting, monkeypatch: pytest.MonkeyPatch, is_committed: bool, next_step: str
) -> None:
    """For a while, the coordinator responds to neither the commit nor the abort that follows it."""
    silent = True

    def intercept(backend: Any, transactional_id: str, event: Any, timeout_ms: int) -> Any:
        if not silent:
            return call_transaction(backend, transactional_id, event, timeout_ms)
        if is_committed and event.is_commit:
            call_transaction(backend, transactional_id, event, timeout_ms)
        raise StreamlogTimeoutError("not answered", timeout_ms=timeout_ms)

    setting.producer.transaction().__enter__().abort()
    monkeypatch.setattr(transaction_manager, "call_transaction", intercept)
    with pytest.raises(StreamlogTimeoutError), setting.producer.transaction(setting.consumer):
        assert setting.poll(3) == [0, 1, 2]
        setting.producer.send("out", b"x")
    with pytest.raises(StreamlogTimeoutError):
        setting.poll(1)
    silent = False
    expected = 3 if is_committed else 0
    if next_step == "iterate":
        assert next(iter(setting.consumer)).offset == expected
    elif next_step == "seek":
        setting.consumer.seek(IN, 6)
        assert setting.poll(1) == [6]
    elif next_step == "commit":
        setting.consumer.commit()
        assert setting.group.offsets().get(IN, 0) == expected
    elif next_step == "begin":
        with setting.producer.transaction(setting.consumer):
            assert setting.poll(1) == [expected]
    else:
        assert setting.poll(1) == [expected]
    with setting.cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
        reader.assign(("out", 0))
        assert len(list(reader)) == is_committed


@pytest.mark.parametrize("is_committed", [False, True])
def test_committed_offsets_resolve_the_outcome_if_the_producer_is_fenced(
    setting: Setting, monkeypatch: pytest.MonkeyPatch, is_committed: bool
) -> None:
    def intercept(backend: Any, transactional_id: str, event: Any, timeout_ms: int) -> Any:
        if is_committed and event.is_commit:
            call_transaction(backend, transactional_id, event, timeout_ms)
        raise StreamlogTimeoutError("not answered", timeout_ms=timeout_ms)

    monkeypatch.setattr(transaction_manager, "call_transaction", intercept)
    with pytest.raises(StreamlogTimeoutError), setting.producer.transaction(setting.consumer):
        assert setting.poll(3) == [0, 1, 2]
        setting.producer.send("out", b"x")
    monkeypatch.undo()
    with (
        setting.cluster.producer(transactional_id="t") as successor,
        successor.transaction(setting.consumer),
    ):
        assert setting.poll(1) == [3 if is_committed else 0]


@pytest.mark.parametrize("is_sent_late", [False, True])
def test_poll_can_resolve_an_outcome_while_the_next_transaction_is_open(
    setting: Setting, monkeypatch: pytest.MonkeyPatch, is_sent_late: bool
) -> None:
    asks, may_go_on = threading.Event(), threading.Event()
    poller = threading.Thread(target=setting.poll, args=(1,))
    is_silent = True

    def intercept(backend: Any, transactional_id: str, event: Any, timeout_ms: int) -> Any:
        if is_silent:
            raise StreamlogTimeoutError("not answered", timeout_ms=timeout_ms)
        if threading.current_thread() is not poller:
            return call_transaction(backend, transactional_id, event, timeout_ms)
        response = None if is_sent_late else call_transaction(backend, transactional_id, event, timeout_ms)
        asks.set()
        assert may_go_on.wait(SECONDS_MAX)
        return response or call_transaction(backend, transactional_id, event, timeout_ms)

    monkeypatch.setattr(transaction_manager, "call_transaction", intercept)
    with pytest.raises(StreamlogTimeoutError), setting.producer.transaction(setting.consumer):
        setting.poll(3)
        setting.producer.send("out", b"aborted")
    is_silent = False
    poller.start()
    assert asks.wait(SECONDS_MAX)
    for value in (b"first", b"second"):
        with setting.producer.transaction():
            setting.producer.send("out", value).result()
            may_go_on.set()
            poller.join(SECONDS_MAX)
    with setting.cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
        reader.assign(("out", 0))
        assert [record.value for record in reader] == [b"first", b"second"]


def test_partitions_lost_in_an_aborted_transaction_do_not_abort_the_next(setting: Setting) -> None:
    with setting.producer.transaction(setting.consumer) as transaction:
        assert setting.poll(3) == [0, 1, 2]
        with setting.group.consumer() as other:
            while engine_of(setting.consumer).commits.lost == set():
                other.poll(0.01)
                setting.consumer.poll(0)
        transaction.abort()
    with setting.producer.transaction(setting.consumer):
        assert setting.poll(3) == [0, 1, 2]
    assert setting.group.offsets()[IN] == 3


def test_commit_offsets_rejects_unsuitable_consumers(setting: Setting) -> None:
    for consumer in (None, setting.group, setting.cluster.consumer(), setting.cluster.consumer(group_id="g")):
        with setting.producer.transaction() as transaction, pytest.raises(ConfigError):
            transaction.commit_offsets(consumer)


@pytest.mark.parametrize("brokers", [1, 3])
def test_the_first_offsets_of_a_cluster_may_be_committed_by_a_transaction(brokers: int) -> None:
    """No group has been used yet, because the consumer seeks to its start offset explicitly."""
    with streamlog.open(":memory:", brokers=brokers) as cluster:
        cluster.create_topic("t", partitions=1)
        with cluster.producer(transactional_id="x", transaction_timeout_ms=5_000) as producer:
            with producer.transaction():
                producer.send("t", b"in")
            consumer = cluster.consumer(group_id="g", enable_auto_commit=False)
            consumer.assign([("t", 0)])
            consumer.seek(("t", 0), 0)
            assert [record.value for record in consumer.poll(SECONDS_MAX)] == [b"in"]
            with producer.transaction(consumer):
                producer.send("t", b"out")
        assert cluster.consumer_group("g").offsets() == {TopicPartition("t", 0): 2}, "behind the first marker"


def test_explicit_offsets_are_committed_instead_of_the_positions(setting: Setting) -> None:
    group, consumer, producer = setting.group, setting.consumer, setting.producer
    setting.poll(6)
    with producer.transaction() as transaction:
        transaction.commit_offsets(consumer, {IN: 2})
        transaction.commit_offsets(consumer, {TopicPartition("out", 0): 0, IN: 3})
        transaction.commit_offsets(consumer, {})
    assert consumer.committed(IN) == 3 and consumer.committed(("out", 0)) == 0
    with producer.transaction(consumer) as transaction:
        assert setting.poll(2) == [6, 7]
        transaction.commit_offsets(consumer, {IN: 7})
    assert consumer.committed(IN) == 7 and consumer.position(IN) == 8
    with producer.transaction(consumer) as transaction:
        transaction.abort()
    assert consumer.position(IN) == 7, "an abort goes back over what was handed out and not committed"
    with producer.transaction(consumer):
        assert setting.poll(2) == [7, 8]
    assert consumer.committed(IN) == 9
    consumer.close()
    with group.consumer() as other:
        assert other.poll(5)[0].offset == 9


def test_invalid_offsets_leave_the_transaction_usable(setting: Setting) -> None:
    setting.poll(1)
    with setting.producer.transaction() as transaction:
        for wrong in (7, {IN: -1}, {"in": 3}):
            with pytest.raises(ConfigError):
                transaction.commit_offsets(setting.consumer, wrong)  # type: ignore[arg-type]
        transaction.commit_offsets(setting.consumer)
    assert setting.consumer.committed(IN) == 1
