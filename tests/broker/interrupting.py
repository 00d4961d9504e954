"""Inject interrupts at a chosen bytecode of the library, or asynchronously from another thread.

`interrupted_at(n, act)` runs `act` and raises KeyboardInterrupt at the n-th point inside `streamlog/` where
CPython checks for signals and asynchronous exceptions. Sweeping n over all points of an operation covers
every possible interrupt, including one between the storage commit and the next step.

`watching` observes the bytecodes. It uses `sys.monitoring`, because opcode tracing does not reach every frame.
"""

import contextlib
import ctypes
import dis
import functools
import gc
import os
import random
import sys
import threading
from collections.abc import Callable, Iterator
from types import CodeType, FrameType
from typing import Any

import streamlog

HERE = os.path.dirname(streamlog.__file__) + os.sep
_TOOLS = (
    4,
    3,
)  # IDs that debuggers, coverage and profilers do not use; the second is for a nested watch
WATCHED_SWITCH_S = 3600.0
_BEGIN = -1  # the "previous offset" of a frame's first bytecode

Step = Callable[[FrameType, int], object]


class Interrupt(KeyboardInterrupt):
    """An injected interrupt, distinguishable from a real Ctrl-C during the test run."""


class TimeLimit(Exception):
    """An ordinary exception, like those that job runners raise from a signal handler."""


KINDS: tuple[type[BaseException], ...] = (Interrupt, TimeLimit)


# -- observing every bytecode --------------------------------------------------------------------------------


@contextlib.contextmanager
def watching(ours: Callable[[str], bool], step: Step) -> Iterator[None]:
    """Call `step(frame, previous_offset)` before each bytecode that this thread runs in matching files.

    `ours` selects the files. An exception from `step` is raised at that bytecode and ends the watching. Code
    that `step` calls is not watched. Other threads run only while this thread is blocked.
    """
    watch = _Monitoring(ours, step)
    interval_s = sys.getswitchinterval()
    # Calling `step` would allow a thread switch between any two bytecodes, whereas CPython normally switches
    # only after some. A record being appended to its batch without the lock could then be lost.
    sys.setswitchinterval(WATCHED_SWITCH_S)
    _let_another_run()  # or a thread that already waits for the GIL would still use the old interval
    # A collection would run the finalizers of unrelated clients here, and they would swallow what `step`
    # raises.
    was_collecting = gc.isenabled()
    gc.disable()
    watch.begin()
    try:
        yield
    finally:
        watch.end()
        if was_collecting:
            gc.enable()
        sys.setswitchinterval(interval_s)


def _let_another_run() -> None:
    thread = threading.Thread(target=int)
    thread.start()
    thread.join()


class _Monitoring:
    """A watcher that receives events from all threads and skips other threads and unselected files."""

    def __init__(self, ours: Callable[[str], bool], step: Step) -> None:
        self.ours, self.step = ours, step
        self.previous: dict[int, int] = {}
        self.thread = threading.get_ident()
        self.codes: set[CodeType] = set()
        self.ended = False
        self.tool = next(tool for tool in _TOOLS if sys.monitoring.get_tool(tool) is None)

    def begin(self) -> None:
        events = sys.monitoring.events
        sys.monitoring.use_tool_id(self.tool, "streamlog's interrupts")
        sys.monitoring.register_callback(self.tool, events.PY_START, self.enter)
        sys.monitoring.register_callback(self.tool, events.PY_RESUME, self.enter)
        sys.monitoring.register_callback(self.tool, events.INSTRUCTION, self.instruction)
        sys.monitoring.restart_events()
        sys.monitoring.set_events(self.tool, events.PY_START | events.PY_RESUME)

    def end(self) -> None:
        self.ended = True
        events = sys.monitoring.events
        sys.monitoring.set_events(self.tool, 0)
        for code in tuple(self.codes):
            sys.monitoring.set_local_events(self.tool, code, 0)
        for event in (events.PY_START, events.PY_RESUME, events.INSTRUCTION):
            sys.monitoring.register_callback(self.tool, event, None)
        sys.monitoring.free_tool_id(self.tool)

    def enter(self, code: CodeType, offset: int) -> Any:
        if self.ended or not self.ours(code.co_filename):
            return sys.monitoring.DISABLE
        if threading.get_ident() != self.thread:
            return None
        if code not in self.codes:
            self.codes.add(code)
            sys.monitoring.set_local_events(self.tool, code, sys.monitoring.events.INSTRUCTION)
        self.previous[id(sys._getframe(1))] = offset
        return None

    def instruction(self, code: CodeType, offset: int) -> Any:
        if self.ended:
            return sys.monitoring.DISABLE
        if threading.get_ident() != self.thread:
            return None
        frame = sys._getframe(1)
        last, self.previous[id(frame)] = self.previous.get(id(frame), _BEGIN), offset
        try:
            self.step(frame, last if offset else _BEGIN)
        except BaseException:
            self.ended = True
            raise
        return None


# -- where CPython checks for interrupts ---------------------------------------------------------------------


def _is_struck(name: str) -> bool:
    """Return whether CPython checks for interrupts right after this bytecode.

    It checks after calls, after backward jumps and at the start of a function.
    """
    if "INTRINSIC" in name or "NO_INTERRUPT" in name:
        return False
    return name.startswith("CALL") or name == "RESUME" or "JUMP_BACKWARD" in name


_STRUCK = frozenset(code for name, code in dis.opmap.items() if _is_struck(name))
_JUMPS_BACK = frozenset(code for name, code in dis.opmap.items() if "JUMP_BACKWARD" in name)
_RESUME = dis.opmap["RESUME"]
_RESUMES_STRUCK = (0, 1)  # at function start and after `yield`, but not after `yield from` or `await`

_bytecode = functools.cache(lambda code: code.co_code)


@functools.cache
def _handlers(code: CodeType) -> list[tuple[int, int, int]]:
    return [(entry.start, entry.end, entry.target) for entry in dis._parse_exception_table(code)]


def _handler(code: CodeType, offset: int) -> int:
    """Return the offset of the exception handler for this bytecode, or -1 if the frame has none for it."""
    return next((target for start, end, target in _handlers(code) if start <= offset < end), -1)


@functools.cache
def _is_place(code: CodeType, last: int, offset: int) -> bool:
    """Return whether an interrupt can occur between these two bytecodes of a frame."""
    bytecode = _bytecode(code)
    if bytecode[offset] in _JUMPS_BACK:
        return True
    if last == _BEGIN:
        return False
    while bytecode[last] == dis.EXTENDED_ARG:  # a prefix and its instruction count as one step
        last += 2
    opcode = bytecode[last]
    if last == offset or opcode not in _STRUCK:
        return False
    if opcode == _RESUME:
        return bytecode[last + 1] & 3 in _RESUMES_STRUCK
    if opcode in _JUMPS_BACK:
        return False
    # This module raises at the next bytecode and CPython at the previous one, so both must have the same
    # handler.
    return _handler(code, last) == _handler(code, offset)


class _Strikes:
    def __init__(self, strike_at: int, kind: type[BaseException] = Interrupt) -> None:
        self.kind = kind
        self.seen = 0
        self.strike_at = strike_at
        self.struck: str | None = None

    def __call__(self, frame: FrameType, last: int) -> None:
        if frame.f_code.co_name == "__del__":
            return  # CPython discards an exception in a finalizer, so the code under test would never see it
        if self.struck is None and _is_place(frame.f_code, last, frame.f_lasti):
            self.seen += 1
            if self.seen == self.strike_at:
                place = (
                    f"{frame.f_code.co_filename.rsplit('/', 1)[1]}:{frame.f_lineno} {frame.f_code.co_name}"
                )
                self.struck = place
                raise self.kind(place)


def _is_librarys(path: str) -> bool:
    return path.startswith(HERE)


def interrupted_at(
    strike_at: int, act: Callable[[], object], kind: type[BaseException] = Interrupt, must_raise: bool = False
) -> str | None:
    """Run `act` and return where it was interrupted, or None if it finished first.

    Other errors propagate. With `must_raise`, assert that `act` does not swallow the interrupt.
    """
    strikes = _Strikes(strike_at, kind)
    try:
        with watching(_is_librarys, strikes):
            act()
    except kind:
        return strikes.struck
    assert strikes.struck is None or not must_raise, f"it vanished: {strikes.struck}"
    return strikes.struck


def count_places(act: Callable[[], object]) -> int:
    strikes = _Strikes(0)
    with watching(_is_librarys, strikes):
        act()
    return strikes.seen


def places(total: int, count: int, seed: int) -> Iterator[int]:
    """Yield `count` distinct points from 1..total, evenly spread with random jitter.

    Yield all of them if `count` is at least `total`.
    """
    assert total > 0, "there is nowhere to strike"
    if count >= total:
        yield from range(1, total + 1)
        return
    chance = random.Random(seed)
    step = total / count
    for index in range(count):
        low, high = int(index * step), int((index + 1) * step)
        yield 1 + low + int(chance.random() * (high - low))


def raise_in(thread: threading.Thread) -> bool:
    """Raise Interrupt asynchronously in another thread with `PyThreadState_SetAsyncExc`."""
    ident = thread.ident
    if ident is None or not thread.is_alive():
        return False
    return ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(ident), ctypes.py_object(Interrupt)) == 1
