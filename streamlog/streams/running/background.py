"""Run an application alongside other code: `with app`, `async with app` and `await cluster.run(app)`.

No caller is waiting for such a run, so a failure is logged immediately, and the application's stores raise
until it is started again.
"""

from contextlib import contextmanager
from contextvars import copy_context
from functools import partial
from typing import Final
lazy import asyncio
lazy from asyncio import AbstractEventLoop
lazy from collections.abc import Callable, Iterator

from streamlog.runtime import ERROR, Logger
from streamlog.streams.rows.async_calls import use_loop
from streamlog.streams.running.main_loop import ThreadedRun, already_running
from streamlog.streams.running.run_state import close_engine, open_engine
lazy from streamlog.runtime import Task
lazy from streamlog.streams.running.runnable import RunnableProgram

JOIN_CHECKS: Final = 500
CHECK_MS: Final = 2
"""A start waits for an assignment for up to `JOIN_CHECKS` times this interval."""


@contextmanager
def reporting_failure(program: RunnableProgram) -> Iterator[None]:
    """Log an exception that ends the application, and make its stores raise."""
    try:
        yield
    except BaseException as error:
        if program.run.engine is None:  # otherwise this call was rejected, and another run continues
            program.run.failure = error
            Logger("streamlog.streams").log(
                ERROR, "application %r has failed and stopped: %s", program.name, error, exc_info=error
            )
        raise


class BackgroundRun(ThreadedRun):
    """A run that reports its failure. If `loop` is given, async steps run on that event loop."""

    def __init__(self, program: RunnableProgram, stop_at_end: bool, loop: AbstractEventLoop | None) -> None:
        super().__init__(program, stop_at_end)
        self._loop = loop
        program.run.is_started = True
        program.run.failure = None

    def run(self) -> None:
        with reporting_failure(self._program), use_loop(self._loop):
            super().run()


class ContextRun:
    """The run that belongs to one `with app` or `async with app` block, and its thread."""

    def __init__(self, program: RunnableProgram, loop: AbstractEventLoop | None = None) -> None:
        if program.run.engine is not None and program.run.engine.is_running:
            raise already_running(program)
        self._program = program
        self._run = BackgroundRun(program, False, loop)
        self._thread: Task | None = None
        self._failure: BaseException | None = None

    def enter(self) -> None:
        """Start the application, and wait until it has restored its stores.

        Joining a group can take as long as a session timeout, so the wait for an assignment is limited. Until
        then, the stores are read from their changelogs.
        """
        try:
            engine = open_engine(self._program)
        except Exception as error:
            self._program.run.failure = error
            raise
        unassigned = engine.readable
        try:
            self._thread = thread = self._program.runtime.spawn(
                f"streamlog-{self._program.name}", partial(copy_context().run, self._work)
            )
            checks = 0
            while engine.readable is unassigned and (engine.restoring is not None or checks < JOIN_CHECKS):
                checks += 1
                if thread.join(CHECK_MS):
                    break
        except BaseException:
            self._stop_and_join()
            close_engine(self._program)
            raise

    def exit(self, exception: BaseException | None) -> None:
        """Stop the application, and raise its failure unless the block raised an unrelated exception."""
        self._stop_and_join()
        self._raise_failure(exception)

    async def enter_async(self) -> None:
        """Like `enter`, without blocking the event loop."""
        try:
            await _in_thread(self.enter)
        except BaseException:
            await _in_thread(self._stop_and_join)
            raise

    async def exit_async(self, exception: BaseException | None) -> None:
        """Like `exit`, without blocking the event loop, which the current batch may still need."""
        await _in_thread(self._stop_and_join)
        self._raise_failure(exception)

    def _work(self) -> None:
        try:
            self._run.run()
        except BaseException as error:
            self._failure = error

    def _stop_and_join(self) -> None:
        if self._thread is not None and not self._thread.join(0):
            self._run.stop()
            while not self._thread.join(1000):
                pass

    def _raise_failure(self, exception: BaseException | None) -> None:
        # The error that a store raises after a failure has that failure as its cause.
        if self._failure is not None and (exception is None or exception.__cause__ is self._failure):
            raise self._failure


async def _in_thread(call: Callable[[], None]) -> None:
    """Make a blocking call in another thread. A cancellation propagates only after the call has finished."""
    future = asyncio.get_running_loop().run_in_executor(None, call)
    cancellation: BaseException | None = None
    while not future.done():
        try:
            await asyncio.wait([future])
        except asyncio.CancelledError as error:
            cancellation = error
    if cancellation is not None:
        future.exception()  # discard any error; the cancellation takes precedence
        raise cancellation
    future.result()
