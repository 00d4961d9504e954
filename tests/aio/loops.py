"""Helpers that run coroutines as tests and detect blocking calls in the event loop's thread."""

import asyncio
import functools
import sys
import threading
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any
from unittest import mock

from streamlog import runtime
from streamlog.broker.turns import turn
from streamlog.cluster.readonly import reader, stores
from streamlog.cluster.sharing import link
from streamlog.storage import env

SECONDS_MAX = 120
"""Timeout for a whole test. It stops a test that hangs, and is generous enough for a loaded machine."""
WATCHED: list[tuple[type, str]] = [
    (turn.RequestHandler, "_run_turn"),
    (turn.RequestHandler, "wait"),
    (runtime.ThreadWaiter, "wait"),
    (link.Link, "wait"),
    (link.Link, "receive_for"),
    (env.Environment, "write"),
    (env.Environment, "snapshot"),
]
"""Methods that must not run in the event loop's thread: turns, LMDB transactions and blocking waits."""
READING_METADATA = (stores.visible_commit.__code__, reader.ClusterReader._refresh.__code__)
"""The functions with which a guest looks up a topic in the memory-mapped metadata, without waiting for the owner."""


def in_loop(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Wrap a coroutine function so that pytest can run it as an ordinary test."""

    @functools.wraps(test)
    def run(*arguments: Any, **options: Any) -> None:
        async def bounded() -> None:
            await asyncio.wait_for(test(*arguments, **options), SECONDS_MAX)

        asyncio.run(bounded())

    return run


@contextmanager
def watched(monkeypatch: Any) -> Iterator[list[str]]:
    """Record this thread's calls to the `WATCHED` methods, and fail on exit if there were any."""
    here, seen = threading.get_ident(), []

    def watch(owner: type, name: str) -> None:
        original = getattr(owner, name)

        def noting(*arguments: Any, **options: Any) -> Any:
            if threading.get_ident() == here and sys._getframe(1).f_code not in READING_METADATA:
                seen.append(f"{owner.__name__}.{name}")
            return original(*arguments, **options)

        monkeypatch.setattr(owner, name, noting)

    for owner, name in WATCHED:
        watch(owner, name)
    yield seen
    assert seen == []


async def until(condition: Callable[[], bool]) -> None:
    """Run the event loop until `condition` is true."""
    while not condition():
        await asyncio.sleep(0.001)


async def cancelled_at(work: Coroutine[Any, Any, object], *awaits: int) -> bool:
    """Run `work`, and cancel the current task at the given suspension points, counted from 1.

    Return True if the work was cancelled, or False if it finished first.
    """
    task = asyncio.current_task()
    assert task is not None

    @types.coroutine
    def drive() -> Generator[Any]:
        step, count = partial(work.send, None), 0
        while True:
            try:
                waited_for = step()
            except StopIteration:
                return
            count += 1
            if count in awaits:
                task.cancel()  # type: ignore[union-attr]
            try:
                yield waited_for
                step = partial(work.send, None)
            except BaseException as error:
                step = partial(work.throw, error)

    loop = asyncio.get_running_loop()
    run_in_executor = loop.run_in_executor

    def suspending(*arguments: Any) -> asyncio.Future[Any]:
        # The future is already done if the thread was quick, and awaiting it does not suspend.
        future = run_in_executor(*arguments)
        return asyncio.ensure_future(asyncio.wait_for(future, None)) if future.done() else future

    try:
        with mock.patch.object(loop, "run_in_executor", suspending):
            await drive()
    except asyncio.CancelledError:
        return True
    return False
