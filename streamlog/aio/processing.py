"""`process` for asyncio: the blocking workers run in their own threads, and the handler in the loop.

    worker thread --a poll's records--> handler in the loop, for each --outputs--> worker thread --> transaction

Invariants:
 1. Handlers run in the loop, one record at a time per worker. Broker work never runs in the loop.
 2. Cancellation stops the workers, and propagates only after the current records are finished and the
    finished work is committed.
 3. If a handler itself is cancelled, as all tasks are at loop shutdown, its record counts as neither finished
    nor failed.
 4. A signal can interrupt a worker in the loop between a record's outputs and its offset. Nothing of that poll
    is then committed.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from concurrent import futures
from contextlib import suppress
from contextvars import copy_context
from functools import lru_cache, partial
from types import CoroutineType
from typing import Any

from streamlog.aio.handover import Handover
from streamlog.aio.waiting import without_stop_iteration
from streamlog.client.groups.processing import (
    Outputs,
    ProcessRun,
    ProcessWorker,
    collecting_yields,
    handler_call,
)
from streamlog.client.groups.worker import NextAttempt
from streamlog.errors import InvalidTimestampError, UnknownTopicOrPartitionError
from streamlog.runtime.hooks.signals import task_ended_by_sigterm
from streamlog.runtime.nonblocking import NeedsThread, attempt
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.record import Record


async def in_thread(
    spawn: Callable[[str, Callable[[], None]], object], run: Callable[[], object], stop: Callable[[], None]
) -> None:
    """Call the blocking `run` in a new thread and wait for it. On cancellation or SIGTERM, `stop` it and wait.

    `spawn(name, function)` starts the thread.
    """
    loop = asyncio.get_running_loop()
    ended: asyncio.Future[None] = loop.create_future()

    def report(error: BaseException | None) -> None:
        if not ended.done():
            if error is None:
                ended.set_result(None)
            else:
                ended.set_exception(error)

    def work() -> None:
        error: BaseException | None = None
        try:
            without_stop_iteration(run)
        except BaseException as failure:
            error = failure
        with suppress(RuntimeError):  # the event loop has ended without waiting for a stuck handler
            loop.call_soon_threadsafe(report, error)

    async with task_ended_by_sigterm(stop):
        spawn("streamlog-aio-process", partial(copy_context().run, work))
        try:
            await asyncio.shield(ended)
        except asyncio.CancelledError:
            stop()
            await asyncio.wait([ended])
            if not ended.cancelled():
                ended.exception()  # discard any error from stopping; the cancellation takes precedence
            raise


def in_loop(function: Any) -> Any:
    """Wrap a function or coroutine function so that a thread can call it and have it run in the loop.

    Values that are not callable are returned unchanged.
    """
    if not callable(function):
        return function
    loop = asyncio.get_running_loop()

    def call(*arguments: Any) -> Any:
        if loop.is_closed():
            raise asyncio.CancelledError("the event loop is closed")
        try:
            return asyncio.run_coroutine_threadsafe(_result_of(function, *arguments), loop).result()
        except futures.CancelledError as error:
            # Unlike asyncio's CancelledError, this one is an Exception, so it would be passed to `on_error`.
            raise asyncio.CancelledError from error

    return call


@lru_cache(maxsize=64)  # abstract classes are slow to check for each record
def _is_generator_class(cls: type) -> bool:
    return issubclass(cls, (AsyncGenerator, Generator))


async def _result_of(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call a handler of any kind in its own task, and return its result or a list of what it yields."""
    handler_call.set(call := [arguments[0]])
    try:
        result = function(*arguments)
        if type(result) is CoroutineType or isinstance(result, Awaitable):
            result = await result
        return await _yields_of(result, call[0]) if _is_generator_class(result.__class__) else result
    finally:
        call.clear()


async def _yields_of(generator: Any, record: Record) -> list[Any]:
    with collecting_yields(record) as results:
        if isinstance(generator, Generator):
            for output in generator:
                results.append(output)
        else:
            async for output in generator:
                results.append(output)
    return results


class LoopProcessWorker(ProcessWorker):
    """A worker that stays in the event loop for the records of a poll, except where it would block."""

    awaited = (CoroutineType,)
    _handover: Handover

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        handler: Callable[[Record], Any],
        run: ProcessRun,
        consumer: Consumer,
        producer: Producer,
    ) -> None:
        super().__init__(run, consumer, producer)
        self._loop = loop
        self._handler = handler
        self._attempt = self._checked_outputs if run.to is None else self.outputs_of

    async def _handle_each(self, records: list[Record], times_ns: list[int]) -> None:
        self._handover = Handover(self._loop)
        try:
            self._handover.run(self._handle_and_return(records, times_ns))
        finally:
            if self._handover.is_in_loop:  # invariant 4
                self.take_outputs()
                del times_ns[1:]

    async def _handle_and_return(self, records: list[Record], times_ns: list[int]) -> None:
        await super()._handle_each(records, times_ns)
        await self._handover.to_thread()

    async def outputs_of(self, record: Record) -> Outputs:
        """Call the handler, and return its outputs."""
        result = await self._handover.call(partial(_result_of, self._handler, record))
        if self.must_rerun:
            await self._handover.to_thread()  # `_accept` will raise PollEnded, and cannot move to the thread
        if self._handover.is_in_loop:
            try:
                return attempt(self._run.serialized, self.buffer_of, record, result)
            except NeedsThread, UnknownTopicOrPartitionError, InvalidTimestampError:
                pass  # these errors may be due to a topic that has changed during the poll
            await self._handover.to_thread()
        return self._run.serialized(self.buffer_of, record, result)

    async def outputs_from_thread(self, record: Record) -> Outputs:
        """Do the same, but run only the handler itself in the loop."""
        await self._handover.to_thread()
        return self._run.outputs_of(self.buffer_of, record)

    async def _checked_outputs(self, record: Record) -> Outputs:
        outputs = await self.outputs_of(record)
        if not all(topic for topic, _ in outputs):
            await self._handover.to_thread()  # `_accept` will raise an error, and cannot move to the thread
        return outputs

    async def _takes_copy(self, copy: Record, records: list[Record]) -> bool:
        await self._handover.to_thread()
        return await super()._takes_copy(copy, records)

    async def _after_error(
        self, record: Record, error: Exception, attempts: int, uncounted_retries: int
    ) -> NextAttempt | None:
        await self._handover.to_thread()
        return await super()._after_error(record, error, attempts, uncounted_retries)

    async def _retry(self, record: Record, retry: NextAttempt | None) -> Any:
        await self._handover.to_thread()
        return await super()._retry(record, retry)
