"""Tests for interrupting and closing a consumer, including from a signal handler."""

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Any

import pytest

from streamlog import Cluster, Consumer, Topic, TopicPartition
from streamlog.client.consuming.consumer import engine_of
from streamlog.errors import ClosedError, IllegalStateError
from tests.broker.interrupting import KINDS

ORDERS_0, ORDERS_1 = TopicPartition("orders", 0), TopicPartition("orders", 1)
COUNT = 10

KIND = pytest.mark.parametrize("kind", KINDS)
READ = pytest.mark.parametrize(
    "read",
    [
        lambda consumer: consumer.poll(30),
        lambda consumer: consumer.poll_columns(30),
        lambda consumer: next(iter(consumer)),
    ],
    ids=["poll", "poll_columns", "iterate"],
)
Read = Callable[[Consumer], Any]


@pytest.fixture
def filled(cluster: Cluster, orders: Topic) -> Topic:
    with cluster.producer() as producer:
        for partition in (0, 1):
            producer.send_columns("orders", [b"x"] * COUNT, partition=partition)
    return orders


def interrupted_after(fetch: Callable[..., Any], kind: type[BaseException], count: int) -> Callable[..., Any]:
    """Wrap `fetch` so that its `count`-th successful call raises `kind` after fetching."""
    left = [count]

    def interrupting(*arguments: Any) -> Any:
        found = fetch(*arguments)
        left[0] -= found is not None
        if not left[0]:
            raise kind
        return found

    return interrupting


@KIND
@READ
def test_interrupt_during_a_step_propagates_and_invalidates_the_consumer(
    cluster: Cluster, filled: Topic, read: Read, kind: type[BaseException]
) -> None:
    """The records that the step fetched are not committed, so another consumer reads them."""
    group = cluster.consumer_group("g", ["orders"])
    with pytest.raises(kind), group.consumer() as consumer:
        backend: Any = engine_of(consumer).backend
        backend.fetch = interrupted_after(backend.fetch, kind, 1 if read is READ.args[1][2] else 2)
        try:
            read(consumer)
        finally:
            for call in (
                read,
                Consumer.commit,
                Consumer.unsubscribe,
                lambda consumer: consumer.position(ORDERS_0),
            ):
                with pytest.raises(IllegalStateError, match=r"interrupted.*close it and create a new one"):
                    call(consumer)
    assert group.offsets() == {} and group.members() == []
    with group.consumer(stop_at_end=True) as another:
        assert len(list(another)) == 2 * COUNT


@KIND
@READ
def test_interrupt_while_waiting_leaves_the_consumer_usable(
    cluster: Cluster, filled: Topic, read: Read, kind: type[BaseException]
) -> None:
    consumer = cluster.consumer()
    consumer.assign([ORDERS_0, ORDERS_1])
    consumer.seek_to_end()
    assert consumer.poll(0) == []

    def raise_interrupt(*_: object) -> None:
        if engine_of(consumer).is_waiting:
            raise kind
        signal.setitimer(signal.ITIMER_REAL, 0.01)

    before = signal.signal(signal.SIGALRM, raise_interrupt)
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.01)
        with pytest.raises(kind):
            read(consumer)
    finally:
        signal.signal(signal.SIGALRM, before)
    with cluster.producer() as producer:
        producer.send("orders", b"next", partition=0)
    assert [record.value for record in consumer.poll(30)] == [b"next"]


@KIND
def test_interrupt_in_the_loop_body_neither_loses_nor_repeats_records(
    cluster: Cluster, filled: Topic, kind: type[BaseException]
) -> None:
    consumer = cluster.consumer(stop_at_end=True)
    consumer.assign(ORDERS_0)
    read: list[int] = []
    while len(read) < COUNT:
        try:
            for record in consumer:
                read.append(record.offset)
                if len(read) % 3 == 0:
                    raise kind
        except kind:
            pass
    assert read == list(range(COUNT))


@KIND
def test_rebalance_listener_exception_leaves_the_consumer_usable(
    cluster: Cluster, filled: Topic, kind: type[BaseException]
) -> None:
    def fail(partitions: list[TopicPartition]) -> None:
        raise kind

    with cluster.consumer_group("g", ["orders"]).consumer(on_assigned=fail) as consumer:
        with pytest.raises(kind):
            consumer.poll(30)
        assert len(consumer.poll(30)) == 2 * COUNT


# -- closing ------------------------------------------------------------------------------------------------


@pytest.fixture
def handled() -> Iterator[Callable[[Callable[[], object]], None]]:
    """A function that sends the main thread a signal whose handler runs the given call."""
    calls: list[Callable[[], object]] = []
    before = signal.signal(signal.SIGUSR1, lambda *_: calls.pop()())

    def handle(call: Callable[[], object]) -> None:
        calls.append(call)
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)

    yield handle
    signal.signal(signal.SIGUSR1, before)


@READ
def test_signal_handler_can_close_a_waiting_consumer(
    cluster: Cluster, filled: Topic, read: Read, handled: Callable[..., None]
) -> None:
    group = cluster.consumer_group("g", ["orders"])
    consumer = group.consumer()
    while len(consumer.poll(30)) < 2 * COUNT:
        consumer.seek_to_beginning()
    engine = engine_of(consumer)
    wait = engine.backend.wait

    def interrupting(timeout_ms: int | None) -> None:
        handled(consumer.close)
        wait(timeout_ms)

    engine.backend.wait = interrupting  # type: ignore[method-assign]
    with pytest.raises(ClosedError):
        read(consumer)
    assert group.members() == [] and sum(group.offsets().values()) == 2 * COUNT


@READ
def test_close_from_a_signal_handler_is_deferred_until_the_step_ends(
    cluster: Cluster, filled: Topic, read: Read, handled: Callable[..., None]
) -> None:
    """The interrupted step may hold locks, so closing immediately could deadlock."""
    group = cluster.consumer_group("g", ["orders"])
    consumer = group.consumer()
    backend: Any = engine_of(consumer).backend
    fetch = backend.fetch

    def interrupting(*arguments: Any) -> Any:
        if consumer.assignment:
            backend.fetch = fetch
            handled(consumer.close)
            assert consumer.assignment, "it is at work"
        return fetch(*arguments)

    backend.fetch = interrupting
    with suppress(ClosedError):  # only iteration continues and sees the close
        read(consumer)
    with pytest.raises(ClosedError):
        consumer.poll(0)
    assert group.members() == [] and group.offsets() == {}


def test_all_calls_on_a_closed_consumer_raise_closed_error(cluster: Cluster, single: Topic) -> None:
    consumer = cluster.consumer(group_id="g")
    consumer.assign([("single", 0)])
    consumer.close()
    calls = [
        partial(consumer.seek, ("single", 0), 0),
        consumer.seek_to_beginning,
        consumer.seek_to_end,
        partial(consumer.seek_to_timestamp, ("single", 0), 0),
        partial(consumer.position, ("single", 0)),
        partial(consumer.committed, ("single", 0)),
        partial(consumer.beginning_offsets, [("single", 0)]),
        partial(consumer.end_offsets, [("single", 0)]),
        partial(consumer.offsets_for_times, {}),
        partial(consumer.lag, ("single", 0)),
        partial(consumer.pause, ("single", 0)),
        partial(consumer.resume, ("single", 0)),
        partial(consumer.subscribe, "single"),
        consumer.unsubscribe,
        partial(consumer.assign, []),
        consumer.poll,
        consumer.commit,
        partial(list, consumer),
        consumer.__enter__,
    ]
    for call in calls:
        with pytest.raises(ClosedError):
            call()  # type: ignore[operator]
    assert consumer.assignment == frozenset() == consumer.paused()
