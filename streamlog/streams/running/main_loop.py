"""The main loop of an application, which processes batches until it is stopped or reaches the end."""

import sys
from contextlib import contextmanager, suppress
from typing import Final
lazy from collections.abc import Callable, Iterator

from streamlog.client.active_runs import ActiveRun
from streamlog.client.cluster_core import backend_of
from streamlog.client.producing.failures import rejection_of
from streamlog.client.services.internals import runs_of
from streamlog.client.services.sql_exports import sql_export
from streamlog.client.stalled_reads import StalledRead
from streamlog.errors import (
    CommitFailedError,
    IllegalStateError,
    RebalanceInProgressError,
    StreamlogError,
    TransactionAbortableError,
)
from streamlog.errors.redacting import describe_error
from streamlog.runtime.hooks.signals import stopped_by_signals
from streamlog.streams.rows.topology import SourceNode
from streamlog.streams.running.engine import POLL_SECONDS, Engine
from streamlog.streams.running.flow import publish_error
from streamlog.streams.running.run_state import close_engine, open_engine
lazy from streamlog.record import TopicPartition
lazy from streamlog.streams.running.runnable import RunnableProgram

_RETRIED_ERRORS: Final = (CommitFailedError, RebalanceInProgressError, TransactionAbortableError)
PAUSE_MS: Final = 50
JOIN_PAUSE_MS: Final = 2
FINISH_MS_MAX: Final = 1_000
"""The time after the ends that its inputs had at which a finite run stops accepting new records."""


@contextmanager
def opened(program: RunnableProgram) -> Iterator[Engine]:
    """Open the application's engine for a caller that drives it batch by batch."""
    try:
        yield open_engine(program)
    finally:
        close_engine(program)


def already_running(program: RunnableProgram) -> IllegalStateError:
    """Build the error for an attempt to start an application twice."""
    return IllegalStateError(f"application {program.name!r} is already running; call app.stop() first")


def run(program: RunnableProgram, stop_at_end: bool) -> Callable[[], None]:
    """Run the application in this thread. Return a function that raises if a signal has stopped it."""
    if not stop_at_end:
        _check_no_loop(program)
    engine = open_engine(program)
    if engine.is_running:
        raise already_running(program)
    engine.is_running = True
    active = _EngineRun(engine)
    with runs_of(engine.cluster).including(active):
        try:
            with stopped_by_signals(engine) as raise_signal:
                _run_to_end(engine) if stop_at_end else _run_until_stopped(engine)
        except Exception as error:
            if program.run.last_engine is engine:  # the caller of a rebuild gets its errors
                publish_error(program, describe_error(error))
            raise
        finally:
            close_engine(program)
    active.check_not_interrupted()
    return raise_signal


def _run_until_stopped(engine: Engine) -> None:
    while not engine.stopping:
        step(engine, POLL_SECONDS)
    engine.commit_positions()


def _run_to_end(engine: Engine) -> None:
    ends, program = engine.ends(), engine.program
    engine.expect_no_more_input()
    finish, stall = _Finish(engine, ends), StalledRead(backend_of(engine.cluster))
    while not engine.stopping:
        if step(engine, 0.0):
            stall.on_progress()
            finish.limit_input()
            continue
        stall.on_idle(lambda: engine.reader.unread(ends))
        if ends and engine.is_caught_up(ends):
            # The others' last commits can advance a watermark here, which takes another batch.
            # That step can also receive partitions, whose records have not been fetched yet.
            is_idle = engine.are_others_caught_up(ends) and not step(engine, 0.0)
            if is_idle and engine.is_caught_up(ends) and engine.reader.stop_at(finish.ends or ends):
                break
            engine.pause(PAUSE_MS)
        elif ends and not engine.assignment:
            engine.pause(JOIN_PAUSE_MS)
    engine.commit_positions()
    if program.run.profile is not None:
        program.run.profile.set_reached_end(not (engine.stopping and engine.lag(ends)))


class _Finish:
    """Ends a finite run whose input never pauses, soon after it has read what there was."""

    def __init__(self, engine: Engine, first_ends: dict[TopicPartition, int]) -> None:
        self._engine = engine
        self._first_ends = first_ends
        self._has_cycle = not set(engine.program.outputs).isdisjoint(tp.topic for tp in first_ends)
        self._due_ms: int | None = None
        self.ends: dict[TopicPartition, int] = {}
        """The ends of all inputs at one time, so that no partition is cut off before the records of another."""

    def limit_input(self) -> None:
        engine = self._engine
        now_ms = engine.clock.monotonic_ms()
        if self._due_ms is None:
            if not self._has_cycle and engine.reader.has_read(self._first_ends):
                self._due_ms = now_ms + FINISH_MS_MAX
        elif now_ms >= self._due_ms:
            with suppress(StreamlogError):  # the next step retries it, or reports a lasting error
                self.ends = self.ends or engine.ends()
                engine.reader.stop_at(self.ends)


class _EngineRun(ActiveRun):
    """Lets the cluster stop an engine."""

    def __init__(self, engine: Engine) -> None:
        super().__init__(engine.program.subject)
        self._engine = engine

    def ask_to_stop(self) -> None:
        self.is_stopping, self.is_interrupted = True, not self._engine.stopping
        self._engine.stop()


def release_results(engine: Engine) -> None:
    """Emit the results that only wait for idle partitions, as a run with `stop_at_end` would."""
    engine.expect_no_more_input()
    try:
        while not engine.stopping and step(engine, 0.0):
            pass
    finally:
        engine.expect_no_more_input(False)


def run_feeding_queries(program: RunnableProgram, stop_at_end: bool) -> None:
    """Run the persistent queries that write an application's inputs, which would otherwise be out of date."""
    inputs = [node.topic for node in program.topology.nodes if isinstance(node, SourceNode) and node.topic]
    if program.hooks.kind == "application" and (sql := sql_export(program.cluster, inputs)) is not None:
        sql.catch_up() if stop_at_end else sql.start_queries()


class ThreadedRun:
    """A run in a thread that the caller provides. It can be stopped at any time, even before it starts."""

    def __init__(self, program: RunnableProgram, stop_at_end: bool) -> None:
        self._program, self._stop_at_end = program, stop_at_end
        self._is_stopped = False

    def run(self) -> None:
        run_feeding_queries(self._program, self._stop_at_end)
        engine = open_engine(self._program)
        if self._is_stopped and not engine.is_running:
            close_engine(self._program)
        else:
            run(self._program, self._stop_at_end)

    def stop(self) -> None:
        self._is_stopped = True
        self._program.run.stop()


def _check_no_loop(program: RunnableProgram) -> None:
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
