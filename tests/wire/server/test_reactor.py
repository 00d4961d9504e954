import socket
import threading
import time
from collections.abc import Iterator
from selectors import EVENT_READ

import pytest

from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.wire.server.reactor import Reactor


@pytest.fixture
def reactor() -> Iterator[Reactor]:
    reactor = Reactor(ThreadedRuntime(), lambda: False)
    thread = threading.Thread(target=reactor.run)
    thread.start()
    yield reactor
    reactor.stop()
    thread.join(10)
    assert not thread.is_alive()
    reactor.close()


def test_calls_from_other_threads_wake_the_reactor(reactor: Reactor) -> None:
    for _ in range(100):
        called = threading.Event()
        reactor.soon(called.set)
        assert called.wait(60)


def test_calls_run_in_order_and_none_is_lost(reactor: Reactor) -> None:
    seen: list[int] = []
    done = threading.Event()
    for number in range(10_000):
        reactor.soon(lambda number=number: seen.append(number))
    reactor.soon(done.set)
    assert done.wait(60)
    assert seen == list(range(10_000))


def test_timers_fire_in_order_and_can_be_cancelled() -> None:
    seen: list[str] = []
    clock = ManualClock()
    reactor = Reactor(ThreadedRuntime(clock), lambda: False)
    reactor.later(20, lambda: (seen.append("second"), reactor.stop()))
    reactor.later(10, lambda: seen.append("cancelled")).cancel()
    reactor.later(5, lambda: seen.append("first"))
    clock.advance(20)
    reactor.run()
    reactor.close()
    assert seen == ["first", "second"]


def test_timer_counts_a_fraction_of_a_microsecond() -> None:
    class LateClock(ManualClock):
        def monotonic_ns(self) -> int:
            return super().monotonic_ns() + 1

    clock = LateClock()
    reactor = Reactor(ThreadedRuntime(clock), lambda: False)
    timer = reactor.later(2, lambda: None)
    reactor.close()
    assert timer.due_ms == clock.monotonic_ms() + 3


def test_timers_never_fire_early(reactor: Reactor) -> None:
    early, done = [], threading.Event()

    def schedule_again() -> None:
        if not done.is_set():
            reactor.soon(schedule_again)

    def plan(left: int = 100) -> None:
        begun = time.monotonic()

        def check() -> None:
            early.append(time.monotonic() - begun < 0.002)
            plan(left - 1) if left else done.set()

        reactor.later(2, check)

    reactor.soon(plan)
    reactor.soon(schedule_again)
    assert done.wait(60) and not any(early)


def test_sockets_can_be_watched_and_unregistered(reactor: Reactor) -> None:
    reader, writer = socket.socketpair()
    with reader, writer:
        received, arrived = [], threading.Event()

        def read(_: int) -> None:
            received.append(reader.recv(10))
            arrived.set()

        reactor.soon(lambda: reactor.watch(reader, EVENT_READ, read))
        writer.send(b"news")
        assert arrived.wait(60)
        assert received == [b"news"]
        forgotten = threading.Event()
        reactor.soon(lambda: (reactor.unwatch(reader), forgotten.set()))
        assert forgotten.wait(60)


def test_exception_in_a_callback_does_not_stop_the_reactor(
    reactor: Reactor, caplog: pytest.LogCaptureFixture
) -> None:
    def fail() -> None:
        raise ValueError("a mistake of ours")

    called = threading.Event()
    reactor.soon(fail)
    reactor.soon(called.set)
    assert called.wait(60)
    assert "a mistake of ours" in caplog.text
