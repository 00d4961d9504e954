"""Tests for waiters, services and tasks, through which streamlog manages all of its threads."""

import asyncio
import gc
import io
import logging
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from streamlog import runtime
from streamlog.errors import ClosedError
from streamlog.runtime import (
    ERROR,
    Logger,
    Service,
    ThreadedRuntime,
    ThreadTask,
    ThreadWaiter,
    call_all,
    current_frames,
    new_lock,
    thread_pool,
)
from tests.broker.builders import in_thread
from tests.support.waiting import until

NO_EXCEPTIONS = (SystemExit, KeyboardInterrupt, asyncio.CancelledError, pytest.fail.Exception)
"""Exceptions that an application can raise and that `except Exception` does not catch."""


def test_setting_a_waiter_releases_one_wait() -> None:
    waiter = ThreadWaiter()
    assert not waiter.wait(0)
    waiter.set(), waiter.set()
    assert waiter.wait(0) and not waiter.wait(0)


def test_waiter_wakes_a_thread_waiting_without_a_timeout() -> None:
    waiter = ThreadWaiter()
    waiting = in_thread(lambda: waiter.wait(None))
    waiter.set()
    assert waiting.result() is True


def test_wait_accepts_a_timeout_above_the_threading_maximum() -> None:
    waiter = ThreadWaiter()
    waiting = in_thread(lambda: waiter.wait(2**62))
    waiter.set()
    assert waiting.result() is True


def test_concurrent_sets_are_equivalent_to_one_set() -> None:
    waiter = ThreadWaiter()
    for thread in [in_thread(lambda: [waiter.set() for _ in range(300)]) for _ in range(4)]:
        thread.result()
    assert waiter.wait(0) and not waiter.wait(0)


def test_a_turn_lock_knows_its_owner() -> None:
    lock = ThreadedRuntime().turn_lock()
    with lock:
        assert lock._is_owned() and not in_thread(lock._is_owned).result()
        assert not in_thread(lambda: lock.acquire(False)).result()
    assert not lock._is_owned()


def test_current_frames_disables_garbage_collection(monkeypatch: pytest.MonkeyPatch) -> None:
    """Python code run by the collector could switch to other threads, which would deadlock (gh-106883)."""
    collecting: list[bool] = []
    monkeypatch.setattr(sys, "_current_frames", lambda: collecting.append(gc.isenabled()) or {})
    assert current_frames() == {} and collecting == [False] and gc.isenabled()
    gc.disable()
    try:
        assert current_frames() == {} and not gc.isenabled()
    finally:
        gc.enable()


def test_signal_during_current_frames_leaves_garbage_collection_enabled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disable = gc.disable

    def interrupted() -> None:
        monkeypatch.setattr(gc, "disable", disable)
        disable()
        assert current_frames()  # as if called by a signal handler
        raise KeyboardInterrupt

    monkeypatch.setattr(gc, "disable", interrupted)
    with pytest.raises(KeyboardInterrupt):
        in_thread(current_frames).result()
    assert gc.isenabled()


def test_seeded_runtime_is_deterministic() -> None:
    assert ThreadedRuntime(seed=7).random.getrandbits(64) == ThreadedRuntime(seed=7).random.getrandbits(64)
    assert ThreadedRuntime().random.getrandbits(64) != ThreadedRuntime().random.getrandbits(64)


@pytest.mark.parametrize("bits", [1, 7, 8, 9, 128])
def test_system_random_numbers_stay_within_bounds(bits: int) -> None:
    rng = ThreadedRuntime().random
    assert max(rng.getrandbits(bits).bit_length() for _ in range(200)) == bits
    assert {rng.randrange(3) for _ in range(200)} == {0, 1, 2}


def test_task_can_be_joined_and_joining_itself_does_not_block() -> None:
    inside: list[bool] = []
    tasks: list[ThreadTask] = []
    ready = threading.Event()
    tasks.append(ThreadTask("t", lambda: (ready.wait(60), inside.append(tasks[0].join()))[1]))
    assert not tasks[0].join(1)
    ready.set()
    assert tasks[0].join(10_000) and inside == [False]


def test_a_join_that_was_interrupted_does_not_end_the_task() -> None:
    main, end = threading.get_ident(), threading.Event()

    handled: list[None] = []

    def raise_once(*_: object) -> None:
        if not handled:
            handled.append(None)
            raise KeyboardInterrupt

    def interrupt() -> None:
        until(lambda: "join" in functions_of(main))
        # A signal that arrives just before a thread blocks on a lock does not wake it.
        until(lambda: handled or signal.pthread_kill(main, signal.SIGINT))
        end.wait(60)

    previous = signal.signal(signal.SIGINT, raise_once)
    try:
        task = ThreadTask("t", interrupt)
        with pytest.raises(KeyboardInterrupt):
            task.join()
        assert not task.join(1)
        end.set()
        assert task.join(10_000) and task.join(0)
    finally:
        signal.signal(signal.SIGINT, previous)


def functions_of(thread: int) -> set[str]:
    frame, names = current_frames()[thread], set()
    while frame is not None:
        names.add(frame.f_code.co_name)
        frame = frame.f_back  # type: ignore[assignment]
    return names


def test_new_lock_is_a_plain_lock() -> None:
    assert new_lock().acquire(False)


def test_a_thread_pool_is_bounded() -> None:
    with thread_pool("p", 1) as pool:
        assert pool.submit(threading.current_thread).result().name.startswith("p")


# -- services ------------------------------------------------------------------------------------------------------------


class Stepping:
    def __init__(self, deadlines: list[int | None]) -> None:
        self.deadlines = deadlines
        self.stepped = threading.Semaphore(0)
        self.steps = 0

    def __call__(self, now_ms: int) -> int | None:
        self.steps += 1
        self.stepped.release()
        return self.deadlines.pop(0) if self.deadlines else None


def test_a_service_starts_with_its_first_wake() -> None:
    step = Stepping([])
    service = Service(ThreadedRuntime(), "s", step)
    assert "idle" in repr(service)
    service.wake()
    assert step.stepped.acquire(timeout=10)
    assert service.stop(10_000) and "stopped" in repr(service)


def test_service_that_was_never_woken_stops_immediately() -> None:
    service = Service(ThreadedRuntime(), "s", Stepping([]))
    assert service.stop()
    service.wake()
    assert service._task is None, "woken after its end"


class InterruptedOnce(ThreadedRuntime):
    """A runtime that raises `KeyboardInterrupt` in the caller just after starting its first thread."""

    def __init__(self) -> None:
        super().__init__()
        self.begun: list[ThreadTask] = []

    def spawn(self, name: str, run: Callable[[], None]) -> ThreadTask:
        self.begun.append(ThreadTask(name, run))
        if len(self.begun) == 1:
            raise KeyboardInterrupt
        return self.begun[-1]


@pytest.mark.parametrize("wakes", [1, 2])
def test_service_with_an_interrupted_start_runs_one_thread_and_stops_it(wakes: int) -> None:
    runtime = InterruptedOnce()
    entered, leave = threading.Semaphore(0), threading.Event()

    def step(now_ms: int) -> None:
        entered.release()
        leave.wait(60)

    service = Service(runtime, "s", step)
    with pytest.raises(KeyboardInterrupt):
        service.wake()
    assert entered.acquire(timeout=10)
    for _ in range(wakes - 1):
        service.wake()
    assert not service.stop(1), "the step is still under way"
    assert all(task.join(10_000) for task in runtime.begun[1:]) and not entered.acquire(blocking=False)
    leave.set()
    assert service.stop(10_000) and runtime.begun[0].join(10_000)


def test_a_service_steps_again_at_its_deadline() -> None:
    runtime = ThreadedRuntime()
    step = Stepping([runtime.clock.monotonic_ms() + 1, None])
    service = Service(runtime, "s", step)
    service.wake()
    assert step.stepped.acquire(timeout=10) and step.stepped.acquire(timeout=10)
    service.stop()


def test_a_wake_during_a_step_is_not_lost() -> None:
    service: Service
    steps: list[int] = []
    second = threading.Event()

    def step(now_ms: int) -> None:
        steps.append(now_ms)
        if len(steps) == 1:
            service.wake()
        else:
            second.set()

    service = Service(ThreadedRuntime(), "s", step)
    service.wake()
    assert second.wait(60)
    service.stop()


def test_a_step_that_fails_does_not_end_the_thread(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runtime, "FAILED_STEP_PAUSE_MS", 1)
    good = threading.Event()
    fails = [ZeroDivisionError("a bug"), OSError("a full disk"), *(kind("raised") for kind in NO_EXCEPTIONS)]

    def step(now_ms: int) -> None:
        if fails:
            raise fails.pop()
        good.set()

    service = Service(ThreadedRuntime(), "the service", step)
    with caplog.at_level(logging.ERROR, "streamlog"):
        service.wake()
        assert good.wait(60)
    service.stop()
    assert caplog.text.count("the service") == 2 + len(NO_EXCEPTIONS) and "a bug" in caplog.text


# -- exceptions raised by the application --------------------------------------------------------------------


class Listening(logging.Handler):
    """An application's log handler that raises an exception."""

    def __init__(self, error: BaseException) -> None:
        super().__init__()
        self.error = error

    def emit(self, record: logging.LogRecord) -> None:
        raise self.error


@pytest.fixture
def listening() -> Iterator[Callable[[BaseException], None]]:
    handlers: list[Listening] = []

    def listen(error: BaseException) -> None:
        handlers.append(Listening(error))
        logging.getLogger("streamlog").addHandler(handlers[-1])

    yield listen
    for handler in handlers:
        logging.getLogger("streamlog").removeHandler(handler)


@pytest.mark.parametrize("kind", [KeyError, *NO_EXCEPTIONS])
def test_log_handler_exception_is_printed_to_stderr_and_not_propagated(
    kind: type[BaseException], listening: Any, capfd: pytest.CaptureFixture[str]
) -> None:
    listening(kind("no request here"))
    in_thread(lambda: Logger().log(ERROR, "%s broke", "something")).result()
    stderr = capfd.readouterr().err
    assert "no request here" in stderr and "'%s broke'" in stderr and "something" in stderr


def test_keyboard_interrupt_in_a_log_handler_propagates_in_the_main_thread(listening: Any) -> None:
    listening(KeyboardInterrupt())
    with pytest.raises(KeyboardInterrupt):
        Logger().log(ERROR, "x")
    listening(KeyError())
    in_thread(lambda: Logger().log(ERROR, "x")).result()


def test_call_all_makes_every_call_and_retries_interrupted_ones() -> None:
    raised: dict[str, list[BaseException]] = {
        "refused": [ClosedError("already")],
        "interrupted": [KeyboardInterrupt()],
        "broken": [ValueError(), ValueError()],
        "fine": [],
    }
    called: list[str] = []

    def call(name: str) -> None:
        called.append(name)
        if raised[name]:
            raise raised[name].pop()

    with pytest.raises(KeyboardInterrupt):
        call_all([partial(call, name) for name in raised])
    assert called == ["refused", "interrupted", "interrupted", "broken", "broken", "fine"]
    raised["interrupted"] = [KeyboardInterrupt(), KeyboardInterrupt()]
    with pytest.raises(KeyboardInterrupt):
        call_all([partial(call, name) for name in ("interrupted", "fine")])
    assert called[6:] == ["interrupted", "interrupted"], "a second interrupt propagates immediately"


def test_log_handler_exception_is_ignored_when_stderr_is_closed(
    listening: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    listening(KeyError())
    closed = io.StringIO()
    closed.close()
    monkeypatch.setattr(sys, "stderr", closed)
    Logger().log(ERROR, "x")


def test_log_record_holds_no_reference_to_an_exception_argument(caplog: pytest.LogCaptureFixture) -> None:
    Logger().log(ERROR, "%s: %d", KeyError("y"), 1)
    assert caplog.records[0].args == ("'y'", 1)


def test_log_record_has_the_logger_name_and_calling_file(caplog: pytest.LogCaptureFixture) -> None:
    Logger("streamlog.consumer").log(ERROR, "x %d", 1, exc_info=KeyError("y"))
    [record] = caplog.records
    assert (record.name, record.filename, record.getMessage()) == (
        "streamlog.consumer",
        "test_runtime.py",
        "x 1",
    )
    assert record.exc_info is not None and record.exc_info[0] is KeyError
