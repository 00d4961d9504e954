"""Threads, locks and waiting. No other module of the library uses `threading` directly.

Other code gets its locks, waiters and threads from a `Runtime`. This module has the implementation with real
threads. The simulation provides a drop-in replacement with a virtual clock and a seeded scheduler.

    Waiter      an auto-reset latch: `set()` releases one current or future `wait()`; sets do not accumulate
    Service     a thread that runs `step()` when it is woken or when the deadline returned by `step` arrives
    Logger      a logger that keeps exceptions from the application's handlers out of the calling thread

Locks are held only briefly and never across a wait, so they are never contended under a runtime that switches
threads only at waits.

A finalizer or signal handler can call the library from a thread that already holds one of its locks, which
defeats any lock order. Calls that are allowed there use `holds_lock` to avoid waiting for a second lock.
"""

import _thread
import gc
import os
import sys
import threading
import weakref
from collections.abc import Callable, Iterable
from typing import Protocol, cast
lazy import logging
lazy from concurrent.futures import Executor, ThreadPoolExecutor
lazy from random import Random
lazy from types import FrameType, TracebackType

from streamlog.errors import StreamlogError
from streamlog.runtime import greenlets, platform, prefork
from streamlog.runtime.address_space import address_space_hint
from streamlog.runtime.clock import Clock, SystemClock, give_way
from streamlog.runtime.hooks import forks
lazy from streamlog.errors.tracebacks import redact_traceback
lazy from streamlog.errors.wording import readable, readable_lines

FAILED_STEP_PAUSE_MS = 1000
DEBUG, INFO, WARNING, ERROR = 10, 20, 30, 40
"""The levels of `logging`, repeated here so that it is only imported when a message is logged."""
SIGNAL_CHECK_MS = 100
_WAIT_MS_MAX = int(threading.TIMEOUT_MAX * 1000) - 1


class Lock(Protocol):
    """The lock operations that the library uses."""

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool: ...
    def release(self) -> None: ...
    def __enter__(self) -> bool: ...
    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
        /,
    ) -> None: ...


class TurnLock(Lock, Protocol):
    """A lock that can report whether the current thread holds it."""

    def _is_owned(self) -> bool: ...
    def _at_fork_reinit(self) -> None: ...


class Waiter(Protocol):
    """A latch for one waiting thread."""

    def set(self) -> None: ...
    def wait(self, timeout_ms: float | None) -> bool:
        """Wait until the latch is set, reset it and return True. Return False if the timeout expires."""


class Task(Protocol):
    """A started thread, either real or simulated."""

    def join(self, timeout_ms: int | None = None) -> bool: ...


class RandomSource(Protocol):
    """The subset of `random.Random` that the library uses."""

    def getrandbits(self, k: int, /) -> int: ...
    def randrange(self, stop: int, /) -> int: ...


class Runtime(Protocol):
    """The provider of the library's clock, random numbers, locks and threads."""

    wakes_cost: bool
    """Whether waking a thread is expensive. If so, a wake-up is skipped when another thread does the work."""

    @property
    def clock(self) -> Clock: ...
    @property
    def random(self) -> RandomSource: ...
    def lock(self) -> Lock: ...
    def turn_lock(self) -> TurnLock: ...
    def waiter(self) -> Waiter: ...
    def spawn(self, name: str, run: Callable[[], None]) -> Task: ...
    def caller(self) -> int:
        """Return the identifier of the current thread."""

    def attach(self, cluster: object) -> None:
        """Register a cluster that was opened with this runtime."""

    def detach(self, cluster: object) -> None:
        """Unregister a cluster that was closed."""

    def may_help(self) -> bool:
        """Return whether a thread waiting for other brokers may do their work, such as replica fetches."""

    def give_way(self) -> None:
        """Let other threads run between two steps of a long background task."""


_frames_lock = threading.RLock()  # reentrant, because a signal handler may call `current_frames` too
forks.in_child(lambda: _frames_lock._at_fork_reinit())  # type: ignore[attr-defined]


def current_frames() -> dict[int, FrameType]:
    """Return each thread's current frame, like `sys._current_frames` but without its deadlock.

    That function locks the interpreter's thread list while it builds its result. If a garbage collection runs
    Python code at that point, another thread can take the GIL, and then blocks forever if it starts a thread
    or calls the same function (gh-106883). Newer Python releases also fix this by disabling the collector.
    """
    with _frames_lock:
        is_collecting = gc.isenabled()
        try:
            gc.disable()
            return sys._current_frames()
        finally:
            if is_collecting:
                gc.enable()


_turn_locks: set[weakref.ref[TurnLock]] = set()
_client_locks: set[weakref.ref[TurnLock]] = set()
"""The turn locks that are held while waiting for a broker, and that no broker needs."""
_starting: set[ThreadTask] = set()
"""The tasks that were spawned but are not running yet.

The thread that spawned each one may be waiting for it to start while it holds locks. In addition, `threading` does
not know the new thread yet, so a `join` in that thread would not notice that it waits for itself.
"""
forks.in_child(_starting.clear)
forks.in_child(_turn_locks.clear)  # the forking thread holds some of the parent's, and never releases them


def client_lock(runtime: Runtime) -> TurnLock:
    """Create a turn lock whose holder may wait for a broker. `interrupts_lock_holder` ignores it."""
    lock = runtime.turn_lock()
    if not _turn_locks.isdisjoint(weakref.getweakrefs(lock)):  # A simulation's locks are not tracked.
        _client_locks.add(weakref.ref(lock, _client_locks.discard))
    return lock


def holds_lock(*, counts_client_locks: bool = True) -> bool:
    """Return whether other threads may be blocked until the current thread continues.

    That is the case if it holds a `turn_lock()` of any cluster, or if it is a new thread whose function has
    not been called yet. The cost is linear in the number of locks, so call this on slow paths only.
    """
    for reference in _turn_locks.copy() if counts_client_locks else _turn_locks - _client_locks:
        lock = reference()
        if lock is not None and lock._is_owned():
            return True
    return bool(_starting) and _is_starting()


def _is_starting() -> bool:
    frame = sys._getframe()
    while frame.f_back is not None:
        frame = frame.f_back
    thread = frame.f_locals.get("self") if frame.f_globals is vars(threading) else None
    return any(task._thread is thread for task in _starting.copy())


def interrupts_lock_holder() -> bool:
    """Return whether the caller is a finalizer or signal handler that runs while its thread holds a lock.

    Only streamlog's locks count. Unlike `holds_lock`, this ignores a lock that an earlier call failed to
    release because it was interrupted repeatedly.
    """
    if not holds_lock(counts_client_locks=False):
        return False
    frame: FrameType | None = sys._getframe()
    has_left_library = False
    while frame is not None:
        is_library = frame.f_globals.get("__name__", "").startswith("streamlog.")
        if is_library and has_left_library:
            return True
        has_left_library |= not is_library
        frame = frame.f_back
    return bool(_starting) and _is_starting()


def call_in_thread(runtime: Runtime, call: Callable[[], object]) -> Task:
    """Run a `close` call in a new thread, because the current one must not block, and return it. Log any error."""

    def run() -> None:
        try:
            call()
        except StreamlogError as error:
            Logger().log(ERROR, "close() from a finalizer or signal handler failed: %s", error)

    return runtime.spawn("streamlog-closer", run)


def start_bare_thread(run: Callable[[], None]) -> None:
    """Start a daemon thread without taking a lock or waiting, so that a signal handler can do it."""
    _thread.start_new_thread(run, ())


class ThreadWaiter:
    """A latch built on one C-level lock, so that `set` and `wait` each cost one lock operation."""

    __slots__ = ("_lock",)

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def set(self) -> None:
        if self._lock.locked():
            try:
                self._lock.release()
            except RuntimeError:
                pass  # another thread released it first

    def wait(self, timeout_ms: float | None) -> bool:
        if timeout_ms is None:
            return self._lock.acquire()
        if timeout_ms <= 0:
            return self._lock.acquire(blocking=False)
        return self._lock.acquire(timeout=min(timeout_ms, _WAIT_MS_MAX) / 1000)

    if platform.IS_WINDOWS:
        _wait_once = wait

        def wait(self, timeout_ms: float | None) -> bool:
            """Wait in slices in the main thread, because Ctrl-C does not interrupt a wait for a lock."""
            while (timeout_ms is None or timeout_ms > SIGNAL_CHECK_MS) and is_main_thread():
                begun_ms = SystemClock().monotonic_ms()
                if self._wait_once(SIGNAL_CHECK_MS):
                    return True
                if timeout_ms is not None:
                    timeout_ms -= SystemClock().monotonic_ms() - begun_ms
            return self._wait_once(timeout_ms)


class GreenletWaiter(ThreadWaiter):
    """The latch of a process whose threads are greenlets."""

    __slots__ = ()

    def wait(self, timeout_ms: float | None) -> bool:
        is_set = super().wait(timeout_ms)
        greenlets.stop_if_inherited()
        return is_set


class ThreadTask:
    """A started daemon thread."""

    def __init__(self, name: str, run: Callable[[], None]) -> None:
        self._run = run
        self._has_run = False
        self._end = ThreadWaiter()
        # A daemon thread, so an unclosed cluster cannot block exit. An exit hook flushes and closes it.
        self._thread = threading.Thread(target=self._main, name=name, daemon=True)
        try:
            _starting.add(self)
            self._thread.start()
        except BaseException as error:
            _starting.discard(self)
            if isinstance(error, RuntimeError):
                error.args = (f"{error}{address_space_hint()}",)
            raise

    def _main(self) -> None:
        try:
            _starting.discard(self)
            greenlets.note_background_task()
            self._run()
        finally:
            del self._run
            self._has_run = True
            self._end.set()

    def join(self, timeout_ms: int | None = None) -> bool:
        """Wait for the thread to finish, and return whether it did."""
        if self._thread is threading.current_thread():
            return False
        try:
            return self._has_run or self._end.wait(timeout_ms)
        finally:
            if self._has_run:
                self._end.set()  # wake the next thread that is joining
                # A greenlet leaves no thread to wait for. Its `join` would never return if a real thread, from
                # before gevent's patches, had started it and ended.
                if not greenlets.are_threads():
                    self._thread.join()  # takes only microseconds


class SystemRandom:
    """Random numbers from `os.urandom`. This avoids importing `random`, which takes a millisecond."""

    def getrandbits(self, k: int, /) -> int:
        return int.from_bytes(os.urandom((k + 7) // 8), "big") >> (-k % 8)

    def randrange(self, stop: int, /) -> int:
        return self.getrandbits(64 + stop.bit_length()) % stop


class ThreadedRuntime:
    """The runtime with real threads and the system's clocks. A seed makes its random numbers reproducible."""

    wakes_cost = True

    def __init__(self, clock: Clock | None = None, seed: int | None = None) -> None:
        self.clock: Clock = SystemClock() if clock is None else clock
        self.random: RandomSource = SystemRandom()
        if seed is not None:
            self.random = Random(seed)

    def lock(self) -> Lock:
        return threading.Lock()

    def turn_lock(self) -> TurnLock:
        lock = new_reentrant_lock()
        _turn_locks.add(weakref.ref(lock, _turn_locks.discard))
        return lock

    def waiter(self) -> Waiter:
        return GreenletWaiter() if "gevent" in sys.modules else ThreadWaiter()

    def spawn(self, name: str, run: Callable[[], None]) -> Task:
        return ThreadTask(name, run)

    def caller(self) -> int:
        return threading.get_ident()

    def attach(self, cluster: object) -> None:
        pass

    def detach(self, cluster: object) -> None:
        pass

    def may_help(self) -> bool:
        return True

    def give_way(self) -> None:
        give_way()


def is_main_thread() -> bool:
    """Return whether the caller runs in the main thread."""
    return threading.get_ident() == threading.main_thread().ident


def is_own_thread() -> bool:
    """Return whether the caller runs in a thread that streamlog has started."""
    return threading.current_thread().name.startswith("streamlog-")


def live_threads() -> list[threading.Thread]:
    """Return the threads that are alive, like `threading.enumerate`.

    No thread can end during that call, so a finalizer that interrupts it must not wait for one. The turn lock
    only serves to tell `interrupts_lock_holder` so.
    """
    with ThreadedRuntime().turn_lock():
        return threading.enumerate()


def may_be_interrupt(error: BaseException) -> bool:
    """Return whether an exception may come from a signal handler, and so must propagate to the caller.

    Examples are KeyboardInterrupt and `sys.exit()` on SIGTERM. Signal handlers run only in the main thread.
    In other threads, even a BaseException such as `pytest.fail()` or `CancelledError` is an ordinary failure
    of the code that was called.
    """
    return not isinstance(error, Exception) and is_main_thread()


def call_all(calls: Iterable[Callable[[], object]]) -> None:
    """Run all cleanup calls, even if some of them raise, and then raise the first error.

    A call that is interrupted, for example by Ctrl-C or a time limit, is repeated once, so the calls must be
    idempotent. A second interrupt during the repetition propagates immediately. Interrupts take precedence
    over other errors.
    """
    errors: list[BaseException] = []
    for call in calls:
        try:
            call()
        except StreamlogError as error:
            errors.append(error)
        except BaseException as exc:
            errors.append(exc)
            try:
                call()
            except Exception:
                continue  # the call itself is failing, and its first error is already recorded
    try:
        if errors:
            raise min(errors, key=lambda error: isinstance(error, Exception))
    finally:
        errors.clear()  # break the reference cycle between this frame and the errors' tracebacks


class Logger:
    """A wrapper around a named `logging` logger that catches exceptions from filters and handlers.

    The application's filters and handlers run in the thread that logs. An exception there, for example from a
    filter that expects a request id, could kill a background thread or leave a connection half closed. It is
    printed to stderr instead, as `logging` does when a handler cannot write.
    """

    __slots__ = ("_name",)

    def __init__(self, name: str = "streamlog") -> None:
        self._name = name

    def level_check(self) -> Callable[[int], bool]:
        """Return a function that tests whether a level is enabled, and is fast enough to call for each record."""
        return logging.getLogger(self._name).isEnabledFor

    def log(
        self, level: int, message: str, *arguments: object, exc_info: BaseException | None = None
    ) -> None:
        """Log a message. Only exceptions from signal handlers propagate."""
        try:
            # Convert exceptions to strings, so that a retained log record does not keep their frames alive.
            values = [str(each) if isinstance(each, BaseException) else each for each in arguments]
            values = [readable(each) if isinstance(each, str) else each for each in values]
            logger = logging.getLogger(self._name)
            if exc_info is not None:
                logger.addFilter(redact_traceback)  # idempotent
            # `stacklevel` attributes the message to the caller.
            logger.log(level, readable_lines(message), *values, exc_info=exc_info, stacklevel=2)
        except BaseException as failure:
            if may_be_interrupt(failure):
                raise
            record = logging.makeLogRecord({"msg": message, "args": arguments})
            try:
                logging.Handler().handleError(record)
            except Exception:
                pass  # stderr is closed, so the failure cannot be reported


def new_lock() -> Lock:
    """Create a lock for process-wide state that belongs to no runtime."""
    return threading.Lock()


def new_reentrant_lock() -> TurnLock:
    """Like `new_lock`, for a lock that knows its owner. `holds_lock` does not check it."""
    return cast(TurnLock, threading.RLock())


def new_process_lock() -> TurnLock:
    """Create a reentrant lock that is free in a forked child, and that may be created before gevent's patches."""
    return cast(TurnLock, greenlets.ProcessLock())


def thread_pool(name: str, threads_max: int) -> Executor:
    """Create a bounded thread pool, for callers that must not block, such as event loops."""
    return ThreadPoolExecutor(threads_max, name)


class Service:
    """A thread that sleeps until its next deadline or until it is woken.

    `step(now_ms)` does the work that is due and returns the next deadline in monotonic ms, or None to sleep
    until woken. The thread starts on the first `wake()`, so an unused service costs nothing.
    """

    def __init__(self, runtime: Runtime, name: str, step: Callable[[int], int | None]) -> None:
        self._runtime = runtime
        self._name = name
        self._step = step
        self._waiter = runtime.waiter()
        self._start_lock = runtime.lock()
        # An interrupted `wake` can lead to two threads. Only the one that holds this lock calls `step`.
        self._claim = runtime.lock()
        self._stepping_thread: int | None = None
        self._task: Task | None = None
        self._stopping = False
        self._process = os.getpid()
        self._thread_kind = greenlets.ThreadKind()
        self.was_woken = True
        """Whether the current step follows a `wake`, and not only its deadline."""

    def __repr__(self) -> str:
        state = "stopped" if self._stopping else "idle" if self._task is None else "running"
        return f"Service({self._name!r}, {state})"

    def wake(self) -> None:
        """Schedule `step`, starting the thread on the first call. Do nothing after `stop`."""
        # Never block on the lock: a signal handler may have interrupted this thread while it starts the task.
        if self._task is None and not self._stopping and self._start_lock.acquire(False):
            try:
                if self._task is None and not self._stopping:
                    self._thread_kind.check()
                    self._task = self._runtime.spawn(self._name, self._run)
            finally:
                self._start_lock.release()
        self._waiter.set()

    def stop(self, timeout_ms: int | None = None) -> bool:
        """Stop the thread after its current step, and return whether it finished in time."""
        self._stopping = True
        if os.getpid() != self._process:
            return True  # in a forked child, the thread does not exist and would never release its locks
        self._waiter.set()
        task = self._task
        if task is not None and not task.join(timeout_ms):
            return False
        if self._stepping_thread in (None, self._runtime.caller()):
            return True
        # `wake` was interrupted before it stored the started thread in `_task`. Wait for that thread.
        return self._claim.acquire(timeout=-1 if timeout_ms is None else timeout_ms / 1000)

    def _run(self) -> None:
        if not self._claim.acquire(False):
            return
        self._stepping_thread = self._runtime.caller()
        try:
            self._step_until_stopped()
        finally:
            self._stepping_thread = None
            self._claim.release()

    def _step_until_stopped(self) -> None:
        clock = self._runtime.clock
        while not self._stopping:
            prefork.stop_if_reloading()
            try:
                deadline_ms = self._step(clock.monotonic_ms())
            except BaseException as error:
                # Other code depends on this thread, so log the error and retry after a pause.
                Logger().log(
                    ERROR, "%s: background task failed and will be retried", self._name, exc_info=error
                )
                deadline_ms = clock.monotonic_ms() + FAILED_STEP_PAUSE_MS
            timeout_ms = None if deadline_ms is None else max(0, deadline_ms - clock.monotonic_ms())
            self.was_woken = self._waiter.wait(timeout_ms)  # returns immediately if `stop` has set the latch
