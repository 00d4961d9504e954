"""Mutual exclusion for a producer's calls that wait for brokers: closing, and beginning or ending a transaction."""

from collections.abc import Callable
from typing import cast

from streamlog.config.option_rules import INT32_MAX
from streamlog.errors import StreamlogTimeoutError
from streamlog.runtime import Runtime, ThreadedRuntime, TurnLock, new_reentrant_lock
lazy from streamlog.client.producing.callbacks import DeliveryCallbacks


class Exclusion:
    """Runs one thread's call at a time.

    Two callers do not wait, because the running call could not finish before them: a signal handler that has
    interrupted it, and the producer's thread, which runs the delivery callbacks.
    """

    def __init__(self, runtime: Runtime, callbacks: DeliveryCallbacks, activity: str) -> None:
        """Create the exclusion. `activity` describes the calls, for the message of a timeout."""
        # Not a `turn_lock`, whose holder must not wait for a broker. A simulation's locks are all reentrant.
        is_threaded = isinstance(runtime, ThreadedRuntime)
        self._lock = new_reentrant_lock() if is_threaded else cast(TurnLock, runtime.lock())
        self._callbacks = callbacks
        self._activity = activity
        self.is_running = False

    def run(self, call: Callable[[], None], timeout_ms: int) -> None:
        """Run `call` once no other thread is running one. Raises StreamlogTimeoutError."""
        lock = self._lock
        if lock._is_owned() or self._callbacks.is_their_thread:
            return call()
        try:
            if not lock.acquire(timeout=min(timeout_ms, INT32_MAX) / 1000):
                raise StreamlogTimeoutError(
                    f"another thread did not finish {self._activity} within {timeout_ms} ms",
                    timeout_ms=timeout_ms,
                )
            try:
                self.is_running = True
                return call()
            finally:
                self.is_running = False
        finally:
            try:  # make no call before `release`, or an interrupt could leak the lock
                lock.release()
            except RuntimeError:
                pass  # it was not acquired
