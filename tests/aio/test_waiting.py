"""Tests for waking the event loop from other threads, and for running calls in worker threads."""

import asyncio
import threading

import pytest

from streamlog.aio.waiting import THREADS_MAX, LoopWaiter, Workers, WouldBlock, listener_thread
from streamlog.errors import ClosedError
from tests.aio.loops import in_loop


@in_loop
async def test_set_latch_releases_exactly_one_wait() -> None:
    waiter = Workers().waiter()
    waiter.set()
    assert waiter.wait(None) is True
    with pytest.raises(WouldBlock) as parked:
        waiter.wait(250)
    assert parked.value.timeout_ms == 250


@in_loop
async def test_a_park_ends_when_another_thread_sets_the_latch() -> None:
    waiter = Workers().waiter()
    parked = asyncio.ensure_future(waiter.park(None))
    await asyncio.sleep(0)
    threading.Thread(target=waiter.set).start()
    await parked
    with pytest.raises(WouldBlock):
        waiter.wait(0)  # the latch has been reset


@in_loop
async def test_park_returns_immediately_if_the_latch_is_already_set() -> None:
    waiter = Workers().waiter()
    waiter.set()
    await waiter.park(None)


@in_loop
async def test_park_returns_after_its_timeout() -> None:
    waiter = Workers().waiter()
    await waiter.park(0.001)
    await waiter.park(0)


@in_loop
async def test_a_cancelled_park_leaves_a_latch_that_works() -> None:
    waiter = Workers().waiter()
    parked = asyncio.ensure_future(waiter.park(None))
    await asyncio.sleep(0)
    parked.cancel()
    with pytest.raises(asyncio.CancelledError):
        await parked
    waiter.set()
    await waiter.park(None)


@in_loop
async def test_many_wake_ups_are_one_call_into_the_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    workers = Workers()
    waiters = [workers.waiter() for _ in range(1000)]
    parked = [asyncio.ensure_future(waiter.park(None)) for waiter in waiters]
    await asyncio.sleep(0)
    calls: list[object] = []
    original = workers.loop.call_soon_threadsafe
    monkeypatch.setattr(
        workers.loop, "call_soon_threadsafe", lambda call: (calls.append(call), original(call))[1]
    )
    for waiter in waiters:
        waiter.set()
    await asyncio.gather(*parked)
    assert len(calls) == 1


@in_loop
async def test_no_wakeup_is_lost_between_checking_and_parking() -> None:
    waiter: LoopWaiter = Workers().waiter()
    posted = taken = 0

    def post() -> None:
        nonlocal posted
        for _ in range(20_000):
            posted += 1
            waiter.set()

    thread = threading.Thread(target=post)
    thread.start()
    while taken < 20_000:
        if taken < posted:
            taken = posted
        else:
            await waiter.park(None)
    thread.join()


def test_setting_a_latch_of_a_closed_loop_is_harmless() -> None:
    async def make() -> LoopWaiter:
        return Workers().waiter()

    asyncio.run(make()).set()


@in_loop
async def test_any_number_of_calls_uses_a_bounded_thread_pool() -> None:
    workers = Workers()
    names = await asyncio.gather(*[workers.call(lambda: threading.current_thread().name) for _ in range(200)])
    assert len(set(names)) <= THREADS_MAX and all(name.startswith("streamlog-aio") for name in names)


@in_loop
async def test_call_after_close_raises_closed_error() -> None:
    workers = Workers()
    workers.close()
    with pytest.raises(ClosedError):
        await workers.call(int)


@in_loop
async def test_listener_can_await_calls_while_all_threads_wait_for_listeners() -> None:
    """Every pool thread waits for a listener, so each thread must run its own listener's calls."""
    workers = Workers()
    started: list[int] = []

    async def listen(number: int) -> None:
        started.append(number)
        while len(started) < THREADS_MAX:
            await asyncio.sleep(0)
        assert await workers.call(lambda: number + 1) == number + 1
        assert listener_thread() is not None

    listener = workers.listener(listen)
    assert listener is not None
    await asyncio.gather(*[workers.call(listener, number) for number in range(THREADS_MAX)])
    assert listener_thread() is None


@in_loop
async def test_listener_exception_propagates_to_the_calling_thread() -> None:
    workers = Workers()

    def listen() -> None:
        raise LookupError("listener")

    with pytest.raises(LookupError, match="listener"):
        await workers.call(workers.listener(listen))  # type: ignore[arg-type]


@in_loop
async def test_task_that_outlives_its_listener_uses_the_pool() -> None:
    workers = Workers()
    left: list[asyncio.Task[str]] = []
    go = asyncio.Event()

    async def later() -> str:
        await go.wait()
        return await workers.call(lambda: threading.current_thread().name)

    def listen() -> None:
        left.append(asyncio.ensure_future(later()))

    await workers.call(workers.listener(listen))  # type: ignore[arg-type]
    go.set()
    assert (await left[0]).startswith("streamlog-aio")
