"""A coroutine that moves between a worker's thread and the event loop, so that many calls share one switch.

    thread --call()--> task: the function, then the coroutine --call()--> next task ... --to_thread()--> thread

Invariants:
 1. The coroutine runs in one place at a time, and always in the same context. The thread waits while it is away.
 2. Each call has a task and a copy of the context to itself, and other tasks run between two calls.
 3. The exception of a call, including its cancellation, reaches the coroutine in the thread.
"""

import asyncio
import types
from collections.abc import Awaitable, Callable, Coroutine, Generator
from contextvars import copy_context
from queue import SimpleQueue
from typing import Any

type Call = Callable[[], Awaitable[Any]]


class Handover:
    """The execution of one coroutine, which may await only `call` and `to_thread`."""

    _coroutine: Coroutine[Call | None, Any, None]

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._context = copy_context()
        self._returned: SimpleQueue[BaseException | None] = SimpleQueue()
        self._task: asyncio.Task[None] | None = None
        self.is_in_loop = False
        """Whether the loop is running the coroutine. It stays true if an exception, such as Ctrl-C, ends that."""

    @types.coroutine
    def call(self, function: Call) -> Generator[Call, Any, Any]:
        """Await a function in a new task, and continue in the loop with its result."""
        return (yield function)

    @types.coroutine
    def to_thread(self) -> Generator[None]:
        """Continue in the thread. The coroutine must do so before it blocks, and before it returns."""
        if self.is_in_loop:
            yield

    def run(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Run the coroutine to its end, starting in this thread."""
        self._coroutine = coroutine
        error: BaseException | None = None
        while True:
            resume: Callable[[Any], Call] = coroutine.send if error is None else coroutine.throw
            try:
                function = self._context.run(resume, error)
            except StopIteration:
                return
            error = self._wait_for_loop(function)
            if error is not None and self.is_in_loop:
                raise error

    def _wait_for_loop(self, function: Call) -> BaseException | None:
        try:
            self._loop.call_soon_threadsafe(self._start, function, context=self._context.copy())
        except RuntimeError:
            return asyncio.CancelledError("the event loop is closed")
        return self._returned.get()

    def _start(self, function: Call) -> None:
        self._task = None
        self._task = self._loop.create_task(self._serve(function))
        self._task.add_done_callback(self._return)

    async def _serve(self, function: Call) -> None:
        if self._task is None:  # an eager task factory would nest the tasks of all calls
            await asyncio.sleep(0)
        if self.is_in_loop:  # the previous task was interrupted after it had created this one
            raise asyncio.CancelledError
        self._context.run(self._resume, await function())

    def _resume(self, result: Any) -> None:
        task = self._task
        assert task is not None
        self.is_in_loop = True
        function = self._coroutine.send(result)
        if function is not None:
            self._start(function)
            task.remove_done_callback(self._return)
        self.is_in_loop = False

    def _return(self, task: asyncio.Task[None]) -> None:
        self._returned.put(asyncio.CancelledError() if task.cancelled() else task.exception())
