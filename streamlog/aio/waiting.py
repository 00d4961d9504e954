"""The bridge between the blocking API and an event loop: thread pools, and wake-ups into the loop.

    publish --LoopWaiter.set--> LoopWaker --one call_soon_threadsafe--> a parked task retries in a thread
    a thread would block --LoopWaiter.wait--> WouldBlock --> the task parks in the loop; the thread is freed

A task "parks" when it waits in the loop, without a thread, for its latch (a `LoopWaiter`) to be set.

Invariants:
 1. No wake-up is lost. A task clears its latch before it checks for new work. If the latch is set after
    that, the next `park` returns immediately.
 2. Any number of wake-ups that arrive before the loop handles them cost one call into the loop.
 3. A worker thread never waits for new records. It waits only for a broker turn, or for a rebalance listener
    that runs in the loop. That same thread executes any calls that the listener makes, so a few threads are
    always enough. Work that may wait for replicas or coordinators uses a separate pool, so that it does not
    delay readers. In that pool, a few share consumers may wait briefly for jobs (`aio.share_consumer`).
 4. On an Apache Kafka cluster, each consumer waits for records in its own thread, because librdkafka offers
    no alternative.
"""

import asyncio
import contextvars
import os
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

from streamlog.errors import ClosedError, IllegalStateError
from streamlog.runtime import thread_pool

type Call = Callable[[], object]

THREADS_MAX: Final = 4
"""Size of the main pool. More threads would only contend for the broker's turn lock and the GIL."""

WAITING_THREADS_MAX: Final = 32
"""Size of the pool for work that waits for replicas or a coordinator.

That includes flushes and beginning or ending transactions. On an Apache Kafka cluster, where any call may
wait for a broker, the main pool has this size too.
"""

QUICK_CALLS_MAX: Final = 16
"""The number of lookups after which a task yields. Doing so at each would double their cost."""


class WouldBlock(BaseException):
    """Signal that the caller should wait for a notification, or at most `timeout_ms`. Not an error."""

    def __init__(self, timeout_ms: float | None) -> None:
        super().__init__(timeout_ms)
        self.timeout_ms = timeout_ms


def without_stop_iteration[ResultT](work: Callable[[], ResultT]) -> ResultT:
    """Call `work`, and replace a StopIteration as a coroutine does. A future rejects it, and would never be done."""
    try:
        return work()
    except StopIteration as error:
        raise RuntimeError("a function raised StopIteration, which cannot pass through `await`") from error


class LoopWaker:
    """Helper that wakes parked tasks from any thread, with one call into the loop for all of them."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._woken: deque[LoopWaiter] = deque()
        self._is_waking = False

    def wake(self, waiter: LoopWaiter) -> None:
        self._woken.append(waiter)
        if not self._is_waking:
            self._is_waking = True
            try:
                self._loop.call_soon_threadsafe(self._wake_all)
            except RuntimeError:
                pass  # the loop is closed, so no task is parked

    def _wake_all(self) -> None:
        self._is_waking = False  # clear first, so that a later wake-up schedules another call
        woken = self._woken
        while woken:
            woken.popleft().wake()


class LoopWaiter:
    """A latch like `ThreadWaiter`, but for a task: `wait` raises WouldBlock, and `park` does the waiting."""

    __slots__ = ("_waker", "_is_set", "_sleeper")

    def __init__(self, waker: LoopWaker) -> None:
        self._waker = waker
        self._is_set = False
        self._sleeper: asyncio.Future[None] | None = None

    def set(self) -> None:
        """End the current or next `wait` or `park`. Never blocks; safe in any thread and inside turns."""
        if not self._is_set:
            self._is_set = True
            self._waker.wake(self)

    def wait(self, timeout_ms: float | None) -> bool:
        """Clear the latch and return True if it is set. Otherwise raise WouldBlock instead of blocking."""
        if self._is_set:
            self._is_set = False
            return True
        raise WouldBlock(timeout_ms)

    async def park(self, seconds: float | None) -> None:
        """Wait until the latch is set or the timeout expires, and then clear it."""
        if not self._is_set and (seconds is None or seconds > 0):
            loop = asyncio.get_running_loop()
            self._sleeper = loop.create_future()
            timer = None if seconds is None else loop.call_later(seconds, self.wake)
            try:
                await self._sleeper
            finally:
                self._sleeper = None
                if timer is not None:
                    timer.cancel()
        self._is_set = False

    def wake(self) -> None:
        """End the current park, if there is one. Must be called in the loop's thread."""
        sleeper = self._sleeper
        if sleeper is not None and not sleeper.done():
            sleeper.set_result(None)


class Workers:
    """The thread pools of one cluster in one event loop."""

    def __init__(self, *, is_remote: bool = False) -> None:
        """Create the pools. `is_remote` means that the cluster is not in this process."""
        self.loop = asyncio.get_running_loop()
        self.waker = LoopWaker(self.loop)
        self._is_remote = is_remote
        self._process = os.getpid()
        self._pool = thread_pool("streamlog-aio", WAITING_THREADS_MAX if is_remote else THREADS_MAX)
        self._waiting_pool = thread_pool("streamlog-aio-waiting", WAITING_THREADS_MAX)
        self._transact_pool = thread_pool("streamlog-aio-transact", WAITING_THREADS_MAX)
        self._closed = False
        self._quick_calls = 0
        self.share_polls: set[object] = set()
        """The share consumers that are polling in a thread of the waiting pool."""

    @property
    def is_foreign(self) -> bool:
        """Whether this is a forked child, which would wait forever for the parent's threads."""
        return os.getpid() != self._process

    def of_consumer(self) -> Workers:
        """Return the workers for a new consumer's calls. Call their `end_consumer` when it is closed."""
        return ConsumerThread(self) if self._is_remote else self

    def end_consumer(self) -> None:
        """Release the resources of a closed consumer. The shared pools have none to release."""

    def waiter(self) -> LoopWaiter:
        return LoopWaiter(self.waker)

    def submit[ResultT](
        self, work: Callable[[], ResultT], *, waits: bool = False, transacts: bool = False
    ) -> asyncio.Future[ResultT]:
        """Run `work` in a thread. Cancelling the future does not stop work that has started.

        Set `waits` if `work` may wait for longer than one broker turn. `transact` has its own threads, so that a burst
        of its calls delays no other work.
        """
        work = partial(without_stop_iteration, work)
        thread = listener_thread()
        if thread is not None:
            return thread.submit(work)
        self.check_open()
        pool = self._transact_pool if transacts else self._waiting_pool if waits else self._pool
        return self.loop.run_in_executor(pool, work)

    def start(self, work: Callable[[], None]) -> None:
        """Start work that may wait, and that reports its own outcome. Any thread may call this.

        Raises RuntimeError once the cluster is closed or the interpreter is exiting.
        """
        self._waiting_pool.submit(work)

    def must_yield(self) -> bool:
        """Count a call that may not suspend its task. Return True if it is time to let other tasks run."""
        self._quick_calls += 1
        return self._quick_calls % QUICK_CALLS_MAX == 0

    def check_open(self) -> None:
        """Raise an error if the cluster or its loop is closed."""
        if self._closed:
            raise ClosedError("the cluster is closed; open it again with streamlog.aio.open(...)")
        if self.loop.is_closed():
            raise IllegalStateError(
                "this cluster was opened in an event loop that is now closed; each asyncio.run() creates a "
                "new loop, so open the cluster inside it"
            )

    async def call[ResultT](
        self, function: Callable[..., ResultT], *arguments: Any, **options: Any
    ) -> ResultT:
        """Run a function in a thread and wait for it. It keeps running if the caller is cancelled."""
        return await asyncio.shield(self.submit(lambda: function(*arguments, **options)))

    async def create[ResultT](
        self, make: Callable[[], ResultT], undo: Callable[[ResultT], object]
    ) -> ResultT:
        """Call `make` in a thread and return its result.

        If the caller is cancelled, pass the result to `undo` in a thread, even if the loop has ended.
        """
        creating = self._pool.submit(without_stop_iteration, make)
        try:
            return await asyncio.wrap_future(creating)
        except asyncio.CancelledError:
            self._pool.submit(lambda: undo(creating.result()))
            raise

    def listener(self, handler: Callable[..., Any] | None) -> Callable[..., None] | None:
        """Wrap a user's function or coroutine function so that a thread can call it to run in the loop."""
        if handler is None:
            return None
        return lambda *arguments: ListenerThread(self.loop).run(handler, arguments)

    def close(self) -> None:
        self._closed = True
        self._pool.shutdown(wait=False)
        self._waiting_pool.shutdown(wait=False)
        self._transact_pool.shutdown(wait=False)


class ConsumerThread(Workers):
    """The dedicated thread in which one consumer of an Apache Kafka cluster runs and blocks."""

    def __init__(self, workers: Workers) -> None:
        self.loop = workers.loop
        self.waker = workers.waker
        self._process = workers._process
        self._pool = self._waiting_pool = self._transact_pool = thread_pool("streamlog-aio-consumer", 1)
        self.share_polls = set()
        self._closed = False

    def end_consumer(self) -> None:
        """Stop the thread."""
        self.close()


class ListenerThread:
    """A thread that waits for a listener running in the loop and executes that listener's calls."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._inbox: SimpleQueue[Call | None] = SimpleQueue()
        self._error: BaseException | None = None
        self.is_waiting = True

    def run(self, handler: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        """Run the handler in the loop, execute its calls until it finishes, and re-raise its exception."""
        self._loop.call_soon_threadsafe(self._start, handler, arguments)
        while (work := self._inbox.get()) is not None:
            work()
        if self._error is not None:
            raise self._error

    def submit[ResultT](self, work: Callable[[], ResultT]) -> asyncio.Future[ResultT]:
        """Queue `work` for this thread. Must be called in the loop's thread."""
        future: asyncio.Future[ResultT] = self._loop.create_future()

        def settle(result: ResultT | None, error: BaseException | None) -> None:
            if future.done():
                return
            if error is None:
                future.set_result(result)  # type: ignore[arg-type]
            else:
                future.set_exception(error)

        def serve() -> None:
            try:
                outcome: tuple[ResultT | None, BaseException | None] = (work(), None)
            except BaseException as error:
                outcome = (None, error)
            self._loop.call_soon_threadsafe(settle, *outcome)

        self._inbox.put(serve)
        return future

    def _start(self, handler: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        context = contextvars.copy_context()
        context.run(_listener_thread.set, self)
        self._task = context.run(self._loop.create_task, self._handle(handler, arguments))

    async def _handle(self, handler: Callable[..., Any], arguments: tuple[Any, ...]) -> None:
        try:
            result = handler(*arguments)
            if isinstance(result, Awaitable):
                await result
        except BaseException as error:
            self._error = error
            if not isinstance(error, Exception):
                raise
        finally:
            self.is_waiting = False
            self._inbox.put(None)


_listener_thread: contextvars.ContextVar[ListenerThread | None] = contextvars.ContextVar(
    "streamlog_serving", default=None
)


def listener_thread() -> ListenerThread | None:
    """Return the thread that is waiting for the current task, if the task belongs to a running listener."""
    thread = _listener_thread.get()
    return thread if thread is not None and thread.is_waiting else None
