"""Support for `await producer.send(...)`, with both the blocking and the asyncio producer.

    await future --> BatchWaiters for (batch, loop): one asyncio future per awaiting task
    batch completes --producer's thread--> one call into the loop --> all futures are resolved

Invariants:
 1. Awaiting never runs a turn (a round of broker request processing) in the loop's thread. The producer's
    thread sends the batch and notifies the loop when it completes.
 2. Completing a batch costs one call into the loop, however many tasks await its records.
 3. Cancelling a task only stops the wait. The record is still sent, and `flush` still reports its failure.
 4. No task waits longer than `delivery_timeout_ms` plus one second. The extra second lets the delivery
    timeout, whose error gives the cause, fire first.

asyncio is imported lazily, only by code that already runs in an event loop.
"""

from collections.abc import Callable, Iterable
from typing import NoReturn
lazy import asyncio

from streamlog.client.timeouts import DELIVERY_GRACE_MS
from streamlog.errors import IllegalStateError, StreamlogTimeoutError, UnknownNameError
from streamlog.errors.wording import plural
from streamlog.runtime.clock import monotonic_seconds
lazy from streamlog.client.producing.producer_batch import ProducerBatch


class BatchWaiters:
    """The tasks of one loop that await one batch. Only `notify` is called outside the loop's thread."""

    __slots__ = ("batch", "deadline", "futures", "loop", "timer")

    def __init__(self, loop: asyncio.AbstractEventLoop, batch: ProducerBatch) -> None:
        self.loop = loop
        self.batch = batch
        self.futures: list[asyncio.Future[None]] = []
        seconds = (batch.producer.config.delivery_timeout_ms + DELIVERY_GRACE_MS) / 1000
        self.deadline = monotonic_seconds() + seconds
        self.timer = loop.call_later(seconds, self._expire)

    def notify(self, _: object) -> None:
        """Notify the loop that the batch has completed. Called in the producer's thread."""
        try:
            self.loop.call_soon_threadsafe(self._resolve)
        except RuntimeError:
            pass  # the loop is closed, so no task is waiting

    def _resolve(self) -> None:
        self.timer.cancel()
        futures, self.futures = self.futures, []
        for future in futures:
            if not future.done():
                future.set_result(None)

    def _expire(self) -> None:
        left = self.deadline - monotonic_seconds()
        if left > 0:  # the loop's clock jumped, for example because a test froze time
            self.timer = self.loop.call_later(left, self._expire)
            return
        batch = self.batch
        timeout_ms = batch.producer.config.delivery_timeout_ms
        futures, self.futures = self.futures, []
        for future in futures:
            if not future.done():
                future.set_exception(
                    StreamlogTimeoutError(
                        f"{plural(batch.record_count, 'record')} for {batch.topic}-{batch.partition} not "
                        f"written within delivery_timeout_ms={timeout_ms}; the write may still succeed",
                        topic=batch.topic,
                        partition=batch.partition,
                        timeout_ms=timeout_ms,
                    )
                )


async def settled(batch: ProducerBatch) -> None:
    """Wait until a batch is written or has failed. Raises StreamlogTimeoutError."""
    if batch.settle():
        return
    loop = asyncio.get_running_loop()
    arrivals = batch.arrivals
    if arrivals is None or arrivals.loop is not loop or not arrivals.futures:
        # This may replace another loop's `BatchWaiters`, whose tasks are still notified through its callback.
        arrivals = batch.arrivals = BatchWaiters(loop, batch)
        future = loop.create_future()
        arrivals.futures.append(future)
        producer = batch.producer
        producer.callbacks.add(batch, arrivals.notify)
        producer.end_linger(batch)
    else:
        future = loop.create_future()
        arrivals.futures.append(future)
    await future


async def all_settled(batches: Iterable[ProducerBatch]) -> None:
    """Wait until every batch is written or has failed."""
    waiting = [batch for batch in dict.fromkeys(batches) if not batch.settle()]
    for batch in waiting:
        batch.producer.end_linger(batch)
    for batch in waiting:
        await settled(batch)


class CallersLoop:
    """The event loop in which a producer was created. Its thread must never block or do a broker's work."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()

    def is_running(self) -> bool:
        """Return whether the current thread is running this loop."""
        try:
            return asyncio.get_running_loop() is self._loop
        except RuntimeError:
            return False  # another thread, or interpreter shutdown after the loop has ended

    def refuse_waiting(self, batches: Iterable[ProducerBatch]) -> None:
        """Raise IllegalStateError if waiting for these batches would block the loop."""
        if self.is_running() and not all(batch.settle() for batch in batches):
            raise_would_block()


def raise_would_block() -> NoReturn:
    """Raise the error for calling `result()` on a pending future in an event loop."""
    raise IllegalStateError(
        "result() would block the event loop; await the future instead, or call result() once done() is true"
    )


def reject_futures_wait(future: object) -> NoReturn:
    """Reject `concurrent.futures.wait` and `as_completed`, which need a lock that these futures lack."""
    raise UnknownNameError(
        f"{future!r} is not a concurrent.futures.Future; to wait for several records, use "
        "`producer.flush()` or `[future.result() for future in futures]`",
        suggestion="result()",
    )


def reject_asyncio_wait(callback: Callable[..., object]) -> None:
    """Reject `asyncio.wait`, which would hang because its callbacks must run in the loop's thread."""
    if getattr(callback, "__module__", None) == "asyncio.tasks":
        raise TypeError(
            "asyncio.wait() requires tasks, but send() does not return a task; use `await "
            "asyncio.gather(*futures)`, or wrap each future with asyncio.ensure_future(future)"
        )
