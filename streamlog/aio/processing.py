"""`process` for asyncio: the blocking workers run in their own threads, and the handler in the loop.

    worker thread --record--> handler in the loop --output--> worker thread --> transaction

Invariants:
 1. Handlers run in the loop, one record at a time per worker. Broker work never runs in the loop.
 2. Cancellation stops the workers, and propagates only after the current records are finished and the
    finished work is committed.
 3. If a handler itself is cancelled, as all tasks are at loop shutdown, its record counts as neither finished
    nor failed.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from concurrent import futures
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from streamlog.client.groups.processing import collecting_yields
from streamlog.runtime.hooks.signals import task_ended_by_sigterm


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
            run()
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

    async def called(arguments: tuple[Any, ...]) -> Any:
        result = function(*arguments)
        if isinstance(result, Awaitable):
            result = await result
        if not isinstance(result, (AsyncGenerator, Generator)):
            return result
        with collecting_yields(arguments[0]) as results:
            if isinstance(result, Generator):
                for output in result:
                    results.append(output)
            else:
                async for output in result:
                    results.append(output)
        return results

    def call(*arguments: Any) -> Any:
        if loop.is_closed():
            raise asyncio.CancelledError("the event loop is closed")
        try:
            return asyncio.run_coroutine_threadsafe(called(arguments), loop).result()
        except futures.CancelledError as error:
            # Unlike asyncio's CancelledError, this one is an Exception, so it would be passed to `on_error`.
            raise asyncio.CancelledError from error

    return call
