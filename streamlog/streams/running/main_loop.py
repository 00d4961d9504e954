"""The main loop of an application, which processes batches until it is stopped or reaches the end."""

from __future__ import annotations

import signal
import sys
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, Final
from weakref import WeakKeyDictionary

from streamlog.client.cluster.internals import backend_of
from streamlog.client.producing.failures import rejection_of
from streamlog.errors import (
    CommitFailedError,
    IllegalStateError,
    RebalanceInProgressError,
    StreamlogError,
    TransactionAbortableError,
)
from streamlog.runtime import forks
from streamlog.streams.running.engine import POLL_SECONDS, Engine

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import FrameType
    from typing import Protocol

    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.program import Program

    Rest = Callable[[Engine], None]

    class Stoppable(Protocol):
        """Anything that runs until it is stopped."""

        stopping: bool

        def stop(self) -> None: ...


_RETRIED_ERRORS: Final = (CommitFailedError, RebalanceInProgressError, TransactionAbortableError)
PAUSE_MS: Final = 50
JOIN_PAUSE_MS: Final = 2
SLEEP_SECONDS: Final = 60.0
"""The poll timeout of an engine that is woken explicitly."""


_running: Final[WeakKeyDictionary[object, dict[str, Program]]] = WeakKeyDictionary()
"""The applications that are running in this process, by cluster and name."""

forks.in_child(_running.clear)  # a child inherits no running threads


def topics_read(program: Program) -> set[str]:
    """Return the application's input topics."""
    return {node.topic for node in program.topology.nodes if node.topic is not None}


def wake(program: Program) -> None:
    """Interrupt a running application's wait for records."""
    if (engine := program.engine) is not None:
        engine.wake()


@contextmanager
def opened(program: Program) -> Iterator[Engine]:
    """Open the application's engine for a caller that drives it batch by batch."""
    try:
        yield program.open_engine()
    finally:
        program.close_engine()


def claim(program: Program, cluster: Cluster) -> None:
    """Reserve the application's name in this process, or raise IllegalStateError.

    Two applications with the same name would take over each other's partitions and transactions.
    """
    if try_claim(program, cluster) is not program:
        raise name_in_use(program)


def try_claim(program: Program, cluster: Cluster) -> Program:
    """Reserve the application's name if it is free, and return the application that has it."""
    return _running.setdefault(backend_of(cluster), {}).setdefault(program.name, program)


def name_in_use(program: Program) -> IllegalStateError:
    """Build the error for two applications with the same name in one process."""
    return IllegalStateError(
        f"another application called {program.name!r} runs in this process; give each a unique name. To "
        "share one application's work, use more processes: streamlog streams run PROGRAM --workers 4"
    )


def claimant(name: str, cluster: Cluster) -> Program | None:
    """Return the application that has reserved a name in this process, if any."""
    return _running.get(backend_of(cluster), {}).get(name)


def give_back(program: Program, cluster: Cluster) -> None:
    """Release the name that `claim` reserved."""
    names = _running.get(backend_of(cluster), {})
    if names.get(program.name) is program:
        del names[program.name]


def already_running(program: Program) -> IllegalStateError:
    """Build the error for an attempt to start an application twice."""
    return IllegalStateError(f"application {program.name!r} is already running; call app.stop() first")


def run(program: Program, stop_at_end: bool, rest: Rest | None = None) -> int | None:
    """Run the application in this thread, and return the number of the signal that stopped it, if any.

    `rest` is called whenever the application is idle. A caller that passes it must also wake the engine,
    which then waits up to `SLEEP_SECONDS` for records.
    """
    if not stop_at_end:
        _check_no_loop(program)
    engine = program.open_engine()
    if engine.is_running:
        raise already_running(program)
    engine.is_running = True
    signals = Signals(engine)
    try:
        with signals:
            ends = None
            if stop_at_end:
                ends = engine.ends()
                engine.expect_no_more_input()
            timeout = 0.0 if stop_at_end else POLL_SECONDS if rest is None else SLEEP_SECONDS
            while not engine.stopping:
                if step(engine, timeout):
                    continue
                if ends and engine.is_caught_up(ends):
                    # The others' last commits can advance a watermark here, which takes another batch.
                    if engine.are_others_caught_up(ends) and not step(engine, timeout):
                        break
                    engine.pause(PAUSE_MS)
                elif ends and not engine.assignment:
                    engine.pause(JOIN_PAUSE_MS)
                if rest is not None:
                    rest(engine)
            engine.commit_positions()
    finally:
        program.close_engine()
    return signals.received


def release_results(engine: Engine) -> None:
    """Emit the results that only wait for idle partitions, as a run with `stop_at_end` would."""
    engine.expect_no_more_input()
    try:
        while not engine.stopping and step(engine, 0.0):
            pass
    finally:
        engine.expect_no_more_input(False)


class ThreadedRun:
    """A run in a thread that the caller provides. It can be stopped at any time, even before it starts."""

    def __init__(self, program: Program, stop_at_end: bool, rest: Rest | None = None) -> None:
        self._program, self._stop_at_end, self._rest = program, stop_at_end, rest
        self._is_stopped = False

    def run(self) -> None:
        engine = self._program.open_engine()
        if self._is_stopped and not engine.is_running:
            self._program.close_engine()
        else:
            run(self._program, self._stop_at_end, self._rest)

    def stop(self) -> None:
        self._is_stopped = True
        self._program.stop()


def _check_no_loop(program: Program) -> None:
    """Reject an endless run inside an event loop. A finite one is allowed, because notebooks have a loop."""
    asyncio = sys.modules.get("asyncio")
    if asyncio is not None and asyncio._get_running_loop() is not None:
        raise IllegalStateError(
            f"run() of application {program.name!r} would block the event loop forever; use "
            "`async with app:`, `await cluster.run(app)` with a streamlog.aio cluster, or "
            "run(stop_at_end=True)"
        )


def step(engine: Engine, timeout: float) -> int:
    """Process one batch. After a transient error, pause; the next call processes the batch again."""
    try:
        count = engine.step(timeout)
        if engine.retries.error is not None and engine.has_recovered:
            engine.retries.on_success()
    except StreamlogError as error:
        if (rejection := rejection_of(error)) is not None:
            raise rejection from None
        if not error.retriable and not isinstance(error, _RETRIED_ERRORS):
            raise
        engine.retries.on_error(error)
        engine.pause(PAUSE_MS)
        return 1
    return count


class Signals:
    """A context manager in which SIGTERM and Ctrl-C stop a run after the current batch.

    A second signal raises KeyboardInterrupt immediately, which aborts the batch.
    """

    def __init__(self, running: Stoppable) -> None:
        self._running = running
        self._previous_handlers: dict[int, Any] = {}
        self.received: int | None = None

    def __enter__(self) -> None:
        for number, default in (
            (signal.SIGTERM, signal.SIG_DFL),
            (signal.SIGINT, signal.default_int_handler),
        ):
            if signal.getsignal(number) is default:
                try:
                    self._previous_handlers[number] = signal.signal(number, self._stop)
                except ValueError:  # only the main thread can install handlers
                    return

    def __exit__(self, *_: object) -> None:
        for number, handler in self._previous_handlers.items():
            signal.signal(number, handler)

    def _stop(self, number: int, frame: FrameType | None) -> None:
        if self._running.stopping:
            raise KeyboardInterrupt
        self.received = number
        self._running.stop()
