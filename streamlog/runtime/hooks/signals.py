"""Stop the `run` and `process` loops of all threads on SIGTERM or Ctrl-C, after their current records.

    ended_by_sigterm   SIGTERM --> all loops stop --> SystemExit(143) --> cleanup --> exit
                                 '-- STOP_MS_MAX --'                '-- EXIT_MS_MAX --'   or the process is killed
                       Ctrl-C --> all loops stop --> KeyboardInterrupt in the main thread, SystemExit in others
    stopped_by_signals SIGTERM or Ctrl-C --> all loops stop, this one returns, and the program continues

Invariants:
 1. A handler is installed only while the main thread is in a loop, and only in place of the default
    or, for Ctrl-C, that of `asyncio.run`.
 2. Once `ended_by_sigterm` has taken a signal, the process ends, even if a record never finishes, another
    thread remains or SystemExit is caught. A second SIGTERM ends it immediately.
 3. A loop that runs on behalf of another, as in a record's handler, is part of that loop's current record.
 4. A forked child has the default handlers.
"""

import os
import signal
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, Protocol
lazy import asyncio
lazy from asyncio import AbstractEventLoop
lazy from traceback import walk_stack

from streamlog.runtime import (
    ERROR,
    Logger,
    ThreadWaiter,
    is_main_thread,
    is_own_thread,
    platform,
    start_bare_thread,
)
from streamlog.runtime.hooks import forks
lazy from streamlog.runtime.platform.unix import set_signal_blocked

EXIT_CODE: Final = 128 + signal.SIGTERM
STOP_MS_MAX: Final = 300_000
"""The time that runs get to finish their current records after SIGTERM, before the process is killed.

It equals the default `max_poll_interval_ms`. Supervisors have their own, shorter limits.
"""
EXIT_MS_MAX: Final = 5_000
CHECK_MS: Final = 10
_DEFAULTS: Final[dict[int, Any]] = {signal.SIGTERM: signal.SIG_DFL, signal.SIGINT: signal.default_int_handler}


class Stoppable(Protocol):
    """Anything that runs until it is stopped."""

    stopping: bool

    def stop(self) -> None: ...


class _Loop:
    """One active call of `run` or `process`, which a signal can ask to stop. It is not an asyncio event loop."""

    def __init__(self, stop: Callable[[], None], returning: Stoppable | None = None) -> None:
        self.stop = stop
        self.returning = returning
        """The object that is running, if a signal only makes its call return. None if a signal ends the program."""
        self.signals: list[int] = []
        """The signals whose handlers were installed for this run. It is empty outside the main thread."""
        self.is_in_other_thread = not (is_main_thread() or is_own_thread())
        """Whether the run is in a thread that the application started.

        Ctrl-C must stop such a run directly. The value is False in the main thread and in streamlog's own threads.
        A run in one of streamlog's threads is stopped by the code that started it.
        """
        self.interrupted_by = 0
        """The signal that has stopped it without having to end the process, or 0."""
        self.stopped_by = 0
        """The signal that has stopped the main thread's run of `returning`, or 0."""


class _Process:
    """The signal-handling state of this process: its active runs, and whether SIGTERM is terminating it."""

    def __init__(self) -> None:
        self.pid = os.getpid()
        self.loops: dict[_Loop, None] = {}
        self.is_terminating = False
        self.exiting_event_loops: set[AbstractEventLoop] = set()
        self.asyncio_handler: Any = None
        """The Ctrl-C handler that `asyncio.run` installed, saved here while streamlog's replaces it."""
        self.owes_interrupt = False
        """Whether a Ctrl-C is held back until the loops have stopped."""

    def handling(self, number: int) -> list[_Loop]:
        return [loop for loop in self.loops.copy() if number in loop.signals]


_process = _Process()
_enclosing: Final[ContextVar[_Loop | None]] = ContextVar("streamlog.enclosing_loop", default=None)
_blocked_for_fork: Final[ContextVar[bool]] = ContextVar("streamlog.blocked_for_fork", default=False)


@contextmanager
def stopped_by_signals(running: Stoppable) -> Iterator[Callable[[], None]]:
    """During the block, make SIGTERM and Ctrl-C stop `running` and the runs of other threads, but not the program.

    Handlers are installed only if this is the main thread. A second signal raises KeyboardInterrupt.

    Yields:
        A function for after the block, for a caller whose return would mean that its work is complete. If a signal
        has stopped the run, it raises KeyboardInterrupt or SystemExit, like the runs of `ended_by_sigterm`.
    """
    with _registered(_Loop(running.stop, running), signal.SIGTERM, signal.SIGINT) as loop:
        if not (loop.signals or loop.is_in_other_thread):
            _process.loops.pop(loop, None)  # whatever started it also stops it
        is_registered = loop in _process.loops
        yield partial(_raise_signal_of, loop)
        if loop.signals:
            _await_threads()
    if _process.is_terminating and is_registered:
        raise SystemExit(EXIT_CODE)


def _raise_signal_of(loop: _Loop) -> None:
    if loop.stopped_by == signal.SIGINT:
        raise KeyboardInterrupt
    if number := loop.stopped_by or loop.interrupted_by:
        raise SystemExit(128 + number)


@contextmanager
def ended_by_sigterm(stop: Callable[[], None]) -> Iterator[None]:
    """During the block, make SIGTERM end the program gracefully.

    The signal calls `stop` in another thread. SystemExit is raised when the block has ended and the process's other
    runs have finished too.
    """
    is_nested = _enclosing.get() in _process.loops
    with _registered(_Loop(stop), signal.SIGTERM) as loop:
        yield
    if loop.interrupted_by:
        # Returning would let the thread start again, or assume that it has reached the end.
        raise SystemExit(128 + loop.interrupted_by)
    if _process.is_terminating and not is_nested:
        # The event loop of any other run in the main thread is blocked by this call.
        while _process.loops and not (is_main_thread() and _process.handling(signal.SIGTERM)):
            ThreadWaiter().wait(CHECK_MS)
        raise SystemExit(EXIT_CODE)


@asynccontextmanager
async def task_ended_by_sigterm(stop: Callable[[], None]) -> AsyncIterator[None]:
    """During the block, make SIGTERM and Ctrl-C call `stop`, and end the asyncio program after its runs have finished.

    After SIGTERM, the event loop raises SystemExit, and only once. `asyncio.run` then cancels all tasks and waits
    for their cleanup, which a second SystemExit would interrupt. Ctrl-C would cancel the record handlers, so it
    takes effect only after their current records, or if it is repeated.
    """
    event_loop, is_nested = asyncio.get_running_loop(), _enclosing.get() in _process.loops
    try:
        with _registered(_Loop(stop), signal.SIGTERM, signal.SIGINT) as loop:
            yield
    finally:
        if _process.is_terminating and event_loop not in _process.exiting_event_loops:
            _process.exiting_event_loops.add(event_loop)
            event_loop.call_soon(_exit_after_last_loop, event_loop)
    if _process.is_terminating and not is_nested:
        await event_loop.create_future()
    if loop.interrupted_by:
        await _resume_interrupt(loop, event_loop)


async def _resume_interrupt(loop: _Loop, event_loop: AbstractEventLoop) -> None:
    """Let a Ctrl-C that we held back take effect, after waiting for the runs that it stopped.

    In the main thread, the signal is raised again for its original handler. In any other thread, the event loop
    exits with SystemExit. This coroutine never returns normally.
    """
    while any(other.interrupted_by for other in _process.loops.copy()):
        await asyncio.sleep(CHECK_MS / 1000)
    if loop.is_in_other_thread:
        if event_loop not in _process.exiting_event_loops:
            _process.exiting_event_loops.add(event_loop)
            event_loop.call_soon(sys.exit, 128 + loop.interrupted_by)
        await event_loop.create_future()
    if _process.owes_interrupt:
        _process.owes_interrupt = False
        """Whether we have caught a Ctrl-C, and must raise it again once the runs have finished their current records.
        """
        _restore(signal.SIGINT)  # a loop may have started meanwhile
        event_loop.call_soon(signal.raise_signal, signal.SIGINT)
    await asyncio.sleep(CHECK_MS / 1000)
    raise asyncio.CancelledError  # `asyncio.run` cancels only its main task, which may be waiting for this one


def stop_threads_after(error: BaseException | None, *, waits: bool = True) -> None:
    """Stop the runs in the application's other threads if `error` is the main thread's first KeyboardInterrupt.

    With `waits`, block until those runs have ended.
    """
    if (
        isinstance(error, KeyboardInterrupt)
        and not isinstance(error.__context__, KeyboardInterrupt)
        and is_main_thread()
    ):
        _interrupt(signal.SIGINT, [])
        if waits:
            _await_threads()


def _interrupt(number: int, own: list[_Loop]) -> None:
    """Ask runs to stop because of signal `number`: those in `own`, and all in the application's other threads."""
    for loop in _process.loops.copy():
        if (loop.is_in_other_thread or loop in own) and not loop.interrupted_by:
            loop.interrupted_by = number
            """The number of the signal that stopped this run without terminating the whole process, or 0 if none has.
            """
            start_bare_thread(loop.stop)


def _await_threads() -> None:
    while any(loop.interrupted_by and loop.is_in_other_thread for loop in _process.loops.copy()):
        ThreadWaiter().wait(CHECK_MS)


def _exit_after_last_loop(event_loop: AbstractEventLoop) -> None:
    if not _process.loops:
        raise SystemExit(EXIT_CODE)
    event_loop.call_later(CHECK_MS / 1000, _exit_after_last_loop, event_loop)


@contextmanager
def _registered(loop: _Loop, *numbers: int) -> Iterator[_Loop]:
    """Register a run for the duration of the block, and install handlers so that the given signals stop it.

    If the run raises an exception while a signal is stopping it, the exception is logged instead of propagated.
    """
    forks.notice()
    if _enclosing.get() in _process.loops:
        yield loop
        return
    token = _enclosing.set(loop)
    try:
        _process.loops[loop] = None
        _install(loop, numbers)
        if _process.is_terminating and (loop.signals or loop.returning is None or loop.is_in_other_thread):
            loop.stop()
        yield loop
    except KeyboardInterrupt as interrupt:
        stop_threads_after(interrupt)
        raise
    except Exception as error:
        is_ending = _process.is_terminating or loop.interrupted_by
        if not is_ending or (loop.returning is not None and not loop.signals):
            raise
        name = signal.Signals(loop.interrupted_by or signal.SIGTERM).name
        Logger().log(ERROR, "a run failed while it was stopping for %s", name, exc_info=error)
    finally:
        _process.loops.pop(loop, None)
        for number in loop.signals:
            if not _process.handling(number):
                _restore(number)
        with suppress(ValueError):  # an abandoned coroutine is closed in another context
            _enclosing.reset(token)


def _install(loop: _Loop, numbers: tuple[int, ...]) -> None:
    for number in numbers:
        handler = signal.getsignal(number)
        is_default = handler is _DEFAULTS[number]
        if loop.returning is None and number == signal.SIGTERM:
            is_default = is_default and not _is_handled_in_c()
        elif loop.returning is None and _is_of_asyncio_run(handler) and is_main_thread():
            _process.asyncio_handler, is_default = handler, True
        if handler is _on_signal or is_default:
            loop.signals.append(number)
            try:
                signal.signal(number, handler if _process.is_terminating else _on_signal)
            except ValueError:  # only the main thread can install handlers
                loop.signals.clear()
                return


def _is_of_asyncio_run(handler: Any) -> bool:
    """Return whether `handler` is the Ctrl-C handler of an `asyncio.run` call that will still uninstall it.

    After an error such as SystemExit, `asyncio.run` removes its handler first and then cancels the tasks. If one of
    them put the handler back, it would stay forever. Only the call stack distinguishes this phase from another
    cancellation.
    """
    if getattr(getattr(handler, "func", None), "__module__", "") != "asyncio.runners":
        return False
    return any(
        value is handler
        for frame, _ in walk_stack(sys._getframe())
        if frame.f_globals.get("__name__") == "asyncio.runners"
        for value in frame.f_locals.values()
    )


def _is_handled_in_c() -> bool:
    """Return whether C code, such as uWSGI, has installed a SIGTERM handler that Python's `signal` module cannot see."""
    if not platform.IS_LINUX:
        return False
    with suppress(OSError, IndexError), open(platform.proc_file("self/status"), "rb") as file:
        caught = int(file.read().partition(b"SigCgt:")[2].split()[0], 16)
        return bool(caught >> (signal.SIGTERM - 1) & 1)
    return False


def _restore(number: int) -> None:
    handler = _DEFAULTS[number]
    if number == signal.SIGINT:
        replaced, _process.asyncio_handler = _process.asyncio_handler, None
        handler = replaced if _is_of_asyncio_run(replaced) else handler
    if signal.getsignal(number) is _on_signal:  # otherwise the program has installed its own since
        signal.signal(number, handler)


def _on_signal(number: int, frame: object) -> None:
    if signal.getsignal(number) is not _on_signal:
        return  # the program's own handler has called its predecessor
    loops = _process.handling(number) if _process.pid == os.getpid() else []
    if not loops:  # the program has put this handler back after the run, or was forked in C
        _restore(number)
        signal.raise_signal(number)
    elif number == signal.SIGINT and loops[0].returning is None:
        _restore(number)
        _process.owes_interrupt = True
        _interrupt(number, loops)
    elif (running := loops[0].returning) is None:
        _restore(number)
        _process.is_terminating = True
        start_bare_thread(_stop_loops)
        start_bare_thread(_kill_if_overdue)
    elif running.stopping:
        for loop in _process.loops.copy():
            if loop.interrupted_by:
                _process.loops.pop(loop, None)  # a second signal does not wait for it
        raise KeyboardInterrupt
    else:
        loops[0].stopped_by = number
        _interrupt(number, [])
        running.stop()


def _stop_loops() -> None:
    for loop in _process.loops.copy():
        start_bare_thread(loop.stop)  # one that blocks must not delay the others


def _kill_if_overdue() -> None:
    """Kill the process if it does not exit by itself after SIGTERM.

    The runs get `STOP_MS_MAX` to finish their records, and the process then gets `EXIT_MS_MAX` to exit. Our handler
    replaced the default one, which would have ended the process.
    """
    waiter = ThreadWaiter()
    for _ in range(STOP_MS_MAX // 100):
        if not _process.loops:
            waiter.wait(EXIT_MS_MAX)
            reason = f"it has not exited {EXIT_MS_MAX / 1000:g} s after its runs stopped"
            break
        waiter.wait(100)
    else:
        reason = (
            f"its current records did not finish in {STOP_MS_MAX / 1000:g} s, and will be delivered again"
        )

    def log() -> None:
        Logger().log(ERROR, "SIGTERM kills this process, because %s", reason)
        waiter.set()

    start_bare_thread(log)  # a thread that hangs may hold the lock of a log handler
    waiter.wait(1_000)
    platform.terminate_self()
    waiter.wait(1_000)
    os._exit(EXIT_CODE)  # the first process of a container ignores signals that have no handler


def _before_fork() -> None:
    """Block SIGTERM in this thread until the fork is complete, if our handler is installed.

    Python would discard a signal that reaches the child before the child's fork hooks have run.
    """
    if signal.getsignal(signal.SIGTERM) is _on_signal:
        _blocked_for_fork.set(not set_signal_blocked(signal.SIGTERM, True))


def _after_fork() -> None:
    if _blocked_for_fork.get():
        _blocked_for_fork.set(False)
        set_signal_blocked(signal.SIGTERM, False)


def _reset_in_child() -> None:
    global _process
    _process = _Process()
    with suppress(ValueError):  # after a fork in C, this may not be the main thread
        for number in _DEFAULTS:
            _restore(number)


forks.in_child(_reset_in_child)
platform.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_after_fork)
