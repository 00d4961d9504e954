"""Delivery callbacks, which run in the producer's thread, in order per partition, with no lock held.

Invariants:
 1. The callbacks of a partition run in batch order and, within a batch, in the order they were added.
 2. An exception from a callback is logged and does not stop other callbacks. After `close`, callbacks may run
    in the main thread. An exception there may come from a signal handler (Ctrl-C), so it is re-raised once
    the other callbacks have run.
 3. As in Kafka's clients, `flush` returns only after the callbacks of the flushed records have run.
 4. A callback added to a completed record still runs in the producer's thread, or in the caller's thread
    after `close`. Callbacks of records that were still in flight at `close` run in a new thread.
"""

from collections import deque
from collections.abc import Callable
from typing import Any
lazy from contextlib import AbstractContextManager

from streamlog.broker.turns.turn import Pending
from streamlog.client.producing.producer_batch import ProducerBatch, SendFuture
from streamlog.runtime import ERROR, Logger, Runtime, Service, Waiter, may_be_interrupt

type Callback = Callable[[Any], object]  # receives the SendFuture it was added to


class DeliveryCallbacks:
    """The batches of one producer that have pending delivery callbacks."""

    def __init__(self, lock: AbstractContextManager[Any], service: Service, runtime: Runtime) -> None:
        self._lock = lock
        self._runtime = runtime
        self._runs_in: int | None = None  # the thread that is running callbacks
        self._thread: int | None = None  # the producer's thread, which calls `run` until `close`
        self._begun = self._ended = 0  # number of `run` calls started and finished
        self._flushing: list[Waiter] = []
        self._service = service
        self._batches: deque[ProducerBatch] = deque()
        self._closed = False

    @property
    def waiting(self) -> bool:
        return bool(self._batches)

    @property
    def is_their_thread(self) -> bool:
        """Whether the caller runs in the thread that runs the callbacks, for which others may be waiting."""
        return self._thread == self._runtime.caller()

    def add(self, batch: ProducerBatch, callback: Callback, future: SendFuture | None = None) -> None:
        """Schedule `callback` to run when the batch is written or has failed.

        The callback receives `future`, which must be the same object that the user holds.
        """
        with self._lock:
            if batch.callbacks is None:
                batch.callbacks = []
                self._batches.append(batch)
            batch.callbacks.append((future, callback))
            if batch.pending is not None:
                batch.pending.on_done = self.wake
        if self._closed:
            self.run()
        elif batch.settle():
            self._service.wake()

    def wake(self, pending: Pending) -> None:
        if not self._closed:
            return self._service.wake()
        # `close` did not wait for this batch. Use a new thread, because the one that completes the request
        # may hold a lock that a callback needs.
        try:
            self._runtime.spawn("streamlog-producer", self.run)
        except RuntimeError:  # threads cannot be started during interpreter shutdown
            self.run()
        return None

    def run(self) -> None:
        """Run the callbacks of completed batches, in order per partition."""
        self._begun += 1
        self._runs_in = self._runtime.caller()
        if not self._closed:
            self._thread = self._runs_in
        try:
            self._run_settled()
        finally:
            self._runs_in = None
            self._ended = self._begun
            for waiter in list(self._flushing):
                waiter.set()

    def _run_settled(self) -> None:
        waiting: set[tuple[str, int]] = set()
        interrupt: BaseException | None = None
        for batch in list(self._batches):
            tp = (batch.topic, batch.partition)
            if tp in waiting or not batch.settle():
                waiting.add(tp)
                continue
            with self._lock:
                callbacks, batch.callbacks = batch.callbacks or [], None
                try:
                    self._batches.remove(batch)
                except ValueError:
                    continue
            for future, callback in callbacks:
                interrupt = _run(callback, future) or interrupt
        if interrupt is not None:
            raise interrupt

    def wait_run(self, deadline_ms: int) -> None:
        """Wait until the callbacks of all batches completed so far have run.

        Return immediately when called from a callback, which would otherwise wait for itself.
        """
        if not (self._batches or self._runs_in) or self._runs_in == self._runtime.caller():
            return
        # Wait for the next `run`: one in progress may miss batches that completed after it began.
        round_after = self._begun + 1
        waiter = self._runtime.waiter()
        self._flushing.append(waiter)
        try:
            self._wait_for(round_after, waiter, deadline_ms)
        finally:
            self._flushing.remove(waiter)

    def _wait_for(self, round_after: int, waiter: Waiter, deadline_ms: int) -> None:
        while self._ended < round_after and (self._batches or self._runs_in) and not self._closed:
            left_ms = deadline_ms - self._runtime.clock.monotonic_ms()
            if left_ms <= 0:
                return
            self._service.wake()
            waiter.wait(left_ms)

    def close(self) -> None:
        """Run the remaining callbacks in the calling thread, after the producer's thread has stopped."""
        self._closed = True
        self.run()


def _run(callback: Callback, future: SendFuture | None) -> BaseException | None:
    """Run a callback. Return an exception that may come from a signal handler, and log any other."""
    try:
        callback(future)
    except BaseException as error:
        if may_be_interrupt(error):
            return error
        Logger("streamlog.producer").log(
            ERROR, "delivery callback %r of %r failed", callback, future, exc_info=error
        )
    return None
