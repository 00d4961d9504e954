"""Overlap the calls of a step's function, as in `map(function, concurrency=32)`.

The engine's thread schedules the calls. Async functions run on the application's event loop, and blocking
functions in a thread pool.

Invariants:
 1. A call starts only after the previous call for its key has finished and any error from it has been
    handled. Records without a key do not wait for each other.
 2. Results are returned and errors are handled in record order, as they are without concurrency.
"""

from collections.abc import Callable, Sequence
from functools import partial
from heapq import heappop, heappush
from typing import Any

from streamlog.errors import ConfigError
from streamlog.runtime.clock import SystemClock
from streamlog.streams.rows.async_calls import is_async, pending_calls, resolved
from streamlog.streams.rows.copies import copied_column
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.evaluation import elements_of, kept
lazy from streamlog.streams.rows.batch import RowBatch
lazy from streamlog.streams.tasks.task import Task


def check_concurrency(concurrency: object, step: str) -> None:
    """Raise `ConfigError` unless `concurrency` is a positive integer."""
    if type(concurrency) is not int or concurrency < 1:
        raise ConfigError(
            f"{step}(..., concurrency={concurrency!r:.80}): expected the maximum number of simultaneous "
            "calls, as an integer of at least 1",
            option="concurrency",
            value=repr(concurrency)[:80],
            allowed="an integer of at least 1",
        )


class ConcurrentCalls:
    """A function that is called for up to `limit` records at the same time."""

    def __init__(self, function: Callable[[Value], Value], limit: int, returns_iterable: bool) -> None:
        self._function, self._limit, self._returns_iterable = function, limit, returns_iterable
        self._is_async = is_async(function)
        self._now_us = SystemClock().monotonic_us

    def computed(
        self, task: Task, rows: RowBatch, step: object, on_copies: bool = False
    ) -> tuple[list[Value], RowBatch]:
        """Return the results and their rows, omitting the rows that failed and were skipped."""
        values = copied_column(rows.shown) if on_copies else rows.shown
        ready, successors = _chains(rows.keys)
        finished: dict[int, tuple[Any, Exception | None]] = {}
        started_us: dict[int, int] = {}
        results: list[Any] = []
        failed: set[int] = set()

        def release(index: int) -> None:
            if index in successors:
                heappush(ready, successors[index])

        with pending_calls() as calls:
            while len(results) < len(values):
                while ready and calls.count < self._limit:
                    index = heappop(ready)
                    started_us[index] = self._now_us()
                    if self._is_async:
                        calls.start_on_loop(index, partial(self._function, values[index]))
                    else:
                        calls.start_in_thread(index, partial(self._call, values[index]), self._limit)
                index, (result, error) = calls.wait()
                calls.runner.note_call((task, self), self._now_us() - started_us.pop(index))
                finished[index] = result, error
                if error is None:
                    release(index)
                while (index := len(results)) in finished:
                    result, error = finished.pop(index)
                    if error is not None:
                        task.judge(rows.order[index], error, step)
                        failed.add(index)
                        release(index)
                    results.append(result)
        (results,), rows = kept([results], rows, failed)
        return results, rows

    def _call(self, value: Value) -> Value:
        result = resolved(self._function(value))
        # A generator does its work while it is iterated, so that must also happen in the pool's thread.
        return elements_of(result) if self._returns_iterable else result


def _chains(keys: Sequence[bytes | None]) -> tuple[list[int], dict[int, int]]:
    """Return the sorted indexes of the rows that can start immediately, and each row's successor by key."""
    ready: list[int] = []
    successors: dict[int, int] = {}
    last: dict[bytes | None, int] = {}
    for index, key in enumerate(keys):
        if key is not None and key in last:
            successors[last[key]] = index
        else:
            ready.append(index)
        last[key] = index
    return ready, successors
