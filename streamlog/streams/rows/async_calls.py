"""Run an application's `async def` functions from the engine's synchronous thread.

Clients such as `httpx.AsyncClient` are bound to the event loop that first uses them, so all coroutines of a
running application share one loop. If the application was started from asyncio, that is the caller's loop
(`use_loop`). Otherwise the engine's `AsyncRunner` starts a loop in a background thread when it is first needed.

Invariants:
 1. A thread never waits for the loop that it is running itself, because that would deadlock.
 2. `AsyncRunner.close` ends every thread and loop that the runner started.
 3. A call that is cancelled, or whose loop is closed, stops the application. It never counts as a failed
    record, because `on_error="skip"` would then lose records during shutdown.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar, copy_context
from functools import lru_cache, partial
from opcode import opname
from types import AsyncGeneratorType, BuiltinFunctionType, CodeType, MethodDescriptorType
from typing import Any, Final, cast
lazy import asyncio
lazy from asyncio import CancelledError
lazy from concurrent.futures import Executor
lazy from inspect import isasyncgenfunction, iscoroutinefunction, unwrap
lazy from queue import Empty, SimpleQueue

from streamlog.errors import IllegalStateError
from streamlog.runtime import ThreadTask, new_lock, thread_pool
from streamlog.streams.rows.copies import copied
from streamlog.streams.rows.typedefs import Value

type Outcome = tuple[Value, BaseException | None]
"""The result of a call and the exception that it raised. One of them is None."""

CHECK_SECONDS: Final = 0.25
"""The interval at which a waiting thread checks whether the loop has been closed."""

_runner: Final[ContextVar[AsyncRunner | None]] = ContextVar("streamlog_runner", default=None)
_caller_loop: Final[ContextVar[asyncio.AbstractEventLoop | None]] = ContextVar("streamlog_loop", default=None)


def is_async(function: object) -> bool:
    """Return whether a function, partial or callable object is declared with `async def`."""
    while isinstance(function, partial):
        function = function.func
    return callable(function) and any(
        iscoroutinefunction(candidate) or isasyncgenfunction(candidate)
        for candidate in (function, type(function).__call__)
    )


def may_return_awaitable(function: object) -> bool:
    """Return whether a plain function could create an awaitable, as `lambda url: fetch(url)` does.

    Built-in functions, classes and functions that call nothing do not, so their results need no check.
    """
    code = getattr(function, "__code__", None)
    if isinstance(code, CodeType):
        return any("CALL" in opname[operation] for operation in code.co_code[::2])
    return not isinstance(function, (BuiltinFunctionType, MethodDescriptorType, type))


@lru_cache(maxsize=256)
def needs_await(kind: type) -> bool:
    """Return whether results of this type must be awaited, or collected if they are async generators.

    Futures that belong to no event loop, such as the one from `Producer.send`, complete without being
    awaited and are treated as ordinary values.
    """
    if hasattr(kind, "result") and not hasattr(kind, "get_loop"):
        return False
    return kind is AsyncGeneratorType or hasattr(kind, "__await__")


def resolved(result: Value) -> Value:
    """Wait for an awaitable's result, or collect an async generator in a list. Return other values as is."""
    kind: type = type(result)
    if not needs_await(kind):
        return result
    with pending_calls() as calls:
        calls.start_on_loop(0, lambda: result)
        _, (value, error) = calls.wait()
    if error is not None:
        raise error
    return value


def resolving(function: Callable[..., Value]) -> Callable[..., Value]:
    """Return a function with the same name that passes each result of `function` through `resolved`."""

    def call(*arguments: Any) -> Any:
        return resolved(function(*arguments))

    call.__name__ = call.__qualname__ = getattr(function, "__name__", type(function).__name__)
    return call


def blocking[F](function: F) -> F:
    """Return a synchronous version of an async function with the same name, or any other object unchanged.

    A plain decorator around an async function counts as async if it uses `functools.wraps`.
    """
    if callable(function) and (is_async(function) or is_async(unwrap(function))):
        return cast(F, resolving(function))
    return function


@contextmanager
def use_loop(loop: asyncio.AbstractEventLoop | None) -> Iterator[None]:
    """Run the coroutines that this thread waits for on `loop`, which must be running in another thread."""
    token = _caller_loop.set(loop)
    try:
        yield
    finally:
        _caller_loop.reset(token)


class _Abandoned(BaseException):
    """A call cannot finish. This is not an `Exception`, so that no step handles it as a failed record."""


class AsyncRunner:
    """The event loop and the thread pools of one running application. Each is created on first use."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._lock = new_lock()  # pool threads also request the loop
        self._own: tuple[asyncio.AbstractEventLoop, ThreadTask] | None = None
        self._pools: dict[int, Executor] = {}
        self._is_closed = False
        self._slowest_us: dict[object, int] = {}

    @contextmanager
    def active(self) -> Iterator[None]:
        """Use this runner for the calls that the current thread makes inside the block.

        Raises:
            IllegalStateError: A call was cancelled, or its loop was closed.
        """
        token = _runner.set(self)
        try:
            yield
        except _Abandoned as reason:
            raise IllegalStateError(
                f"an async function of application {self._name!r} could not finish because {reason}. "
                "Its batch was not committed and is processed again on the next run"
            ) from None
        finally:
            _runner.reset(token)

    def loop(self) -> asyncio.AbstractEventLoop:
        """Return the caller's loop if the current thread can wait for it, or else the runner's own."""
        loop = _caller_loop.get()
        if loop is not None and loop is not asyncio._get_running_loop():
            return loop
        with self._lock:
            if self._is_closed:
                raise _Abandoned("the application was closed")
            if self._own is None:
                loop = asyncio.new_event_loop()
                self._own = loop, ThreadTask(f"streamlog-{self._name}-loop", partial(_serve, loop))
            return self._own[0]

    def pool(self, threads: int) -> Executor:
        """Return a pool of this size. Steps run one at a time, so they can share it."""
        if threads not in self._pools:
            self._pools[threads] = thread_pool(f"streamlog-{self._name}-call", threads)
        return self._pools[threads]

    def note_call(self, caller: object, duration_us: int) -> None:
        """Record the duration of a call that a step of one task (`caller`) could overlap with others."""
        self._slowest_us[caller] = max(duration_us, self._slowest_us.get(caller, 0))

    def take_latency_us(self) -> int:
        """Return and reset the sum of each caller's slowest call, which a smaller batch would not shorten."""
        slowest_us, self._slowest_us = self._slowest_us, {}
        return sum(slowest_us.values())

    def close(self) -> None:
        """Cancel the tasks on the runner's own loop, and wait for all threads to finish."""
        with self._lock:
            self._is_closed = True
            own, self._own = self._own, None
        if own is not None:
            loop, thread = own
            _call_soon(loop, loop.stop)
            thread.join()
        while self._pools:
            self._pools.popitem()[1].shutdown()


def _serve(loop: asyncio.AbstractEventLoop) -> None:
    """Run a loop until it is stopped, and then clean up as `asyncio.run` does."""
    asyncio.set_event_loop(loop)
    try:
        loop.run_forever()
    finally:
        try:
            tasks = asyncio.all_tasks(loop)
            for task in tasks:
                task.cancel()
            if tasks:
                loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))
            loop.run_until_complete(loop.shutdown_asyncgens())
            loop.run_until_complete(loop.shutdown_default_executor())
        finally:
            loop.close()


def _call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    try:
        loop.call_soon_threadsafe(callback)
    except RuntimeError:
        pass  # the loop is closed, which `PendingCalls.wait` detects


class PendingCalls:
    """Calls that one thread has started and not yet waited for. A number identifies each of them."""

    def __init__(self, runner: AsyncRunner) -> None:
        self.runner = runner
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: dict[int, asyncio.Task[Outcome]] = {}  # accessed only in the loop's thread
        self._finished: SimpleQueue[tuple[int, Outcome]] = SimpleQueue()
        self.count = 0

    def start_on_loop(self, number: int, call: Callable[[], Value]) -> None:
        """Make a call on the event loop and await its result."""
        loop = self._loop = self._loop or self.runner.loop()

        def start() -> None:
            task = self._tasks[number] = loop.create_task(_awaited(call))
            task.add_done_callback(finish)

        def finish(task: asyncio.Task[Outcome]) -> None:
            del self._tasks[number]
            outcome = (None, _Abandoned("it was cancelled")) if task.cancelled() else task.result()
            self._finished.put((number, outcome))

        _call_soon(loop, start)
        self.count += 1

    def start_in_thread(self, number: int, call: Callable[[], Value], threads: int) -> None:
        """Make a blocking call in a pool of `threads` threads."""

        def run() -> None:
            try:
                self._finished.put((number, (call(), None)))
            except BaseException as error:
                self._finished.put((number, (None, error)))

        self.runner.pool(threads).submit(copy_context().run, run)
        self.count += 1

    def wait(self) -> tuple[int, tuple[Value, Exception | None]]:
        """Wait for any call to finish, and return its number and outcome.

        Exceptions such as `SystemExit`, which are not failures of a record, are raised instead.
        """
        number, (result, error) = self._next()
        if error is None or isinstance(error, Exception):
            return number, (result, error)
        raise error

    def cancel(self) -> None:
        """Cancel the calls on the loop. Blocking calls cannot be cancelled."""
        if self.count and self._loop is not None:
            _call_soon(self._loop, lambda: [task.cancel() for task in self._tasks.values()])

    def drain(self) -> None:
        """Wait for all calls to finish, and discard their outcomes."""
        while self.count:
            self._next()

    def _next(self) -> tuple[int, Outcome]:
        while True:
            try:
                finished = self._finished.get(timeout=CHECK_SECONDS)
            except Empty:
                if self._loop is not None and self._loop.is_closed() and self._finished.empty():
                    raise _Abandoned("its event loop was closed") from None
            else:
                self.count -= 1
                return finished


async def _awaited(call: Callable[[], Any]) -> Outcome:
    """Return the outcome of a call. Exceptions are caught because `SystemExit` would stop the loop."""
    # The call inherits the waiting thread's context, but must not wait for the loop that it runs on.
    _runner.set(None)
    _caller_loop.set(None)
    try:
        result = call()
        while needs_await(cast(type, type(result))):
            is_generator = type(result) is AsyncGeneratorType  # it may still change what it has yielded
            result = [copied(item) async for item in result] if is_generator else await result
    except CancelledError, GeneratorExit:
        raise
    except BaseException as error:
        return None, error
    return result, None


@contextmanager
def pending_calls() -> Iterator[PendingCalls]:
    """Start and wait for calls on the active runner, or on a temporary one outside the engine.

    If the block raises, the remaining calls are cancelled and awaited, so that they cannot overlap with a
    retry of the same records. An interrupt does not wait for them.
    """
    runner = _runner.get()
    if runner is None:
        runner = AsyncRunner("streams")
        try:
            with runner.active(), pending_calls() as calls:
                yield calls
        finally:
            runner.close()
        return
    calls = PendingCalls(runner)
    try:
        yield calls
    except BaseException as error:
        calls.cancel()
        if isinstance(error, Exception):
            calls.drain()
        raise
