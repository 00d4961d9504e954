"""Check that an interrupt in a library loop cannot bypass an enclosing `try` or `with`.

When an interrupt arrives at a loop's backward jump, CPython attributes it to an instruction that is not
always covered by the enclosing handler. In that case `finally` does not run and locks are not released.

That is the jump itself, and on Python 3.14 a conditional jump has no exception table entry (python/cpython#130279).
This affects `while condition`, a `for` or `while True` whose body ends with an `if`, a comprehension with an `if`,
and the inlined loops of `any` and `all`.

Move such a loop into its own function. The interrupt then propagates from the call, which the handler covers.
"""

import dis
import signal
import threading
from collections.abc import Iterator
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, NamedTuple

import pytest

from tests.broker.interrupting import Interrupt

LIBRARY = Path(__file__).resolve().parents[1] / "streamlog"
EXEMPT = {
    "cli/": "its process ends with the interrupt: the system lets go of what it held",
    "streams/": "an interrupted commit is aborted, and the application goes on from the last one",
    "sql/": "as streams/",
    "connectors/": "as streams/",
    "ui/": "its pages, searches and samples run in background threads, which signals do not interrupt",
    "testing/fuzz/workload.py": "an interrupt ends the whole simulation",
}
_OUTSIDE_EXCEPTION = {"BaseException", "KeyboardInterrupt", "Interrupt", "CancelledError"}


class Handler(NamedTuple):
    """A handler that runs while an interrupt propagates."""

    kind: str
    offset: int


class Handlers:
    """The exception table of one code object, and the handlers that it refers to."""

    def __init__(self, code: CodeType) -> None:
        parse: Any = dis._parse_exception_table  # type: ignore[attr-defined]
        self.entries = parse(code)
        self.steps = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
        self.index = {step.offset: index for index, step in enumerate(self.steps)}

    def met_at(self, offset: int, among: frozenset[int] = frozenset()) -> list[Handler]:
        """Return the handlers for an interrupt raised at this bytecode offset, innermost first."""
        target = next((entry.target for entry in self.entries if entry.start <= offset < entry.end), None)
        if target is None or target in among:
            return []
        among |= {target}
        index = self.index[target]
        if self.steps[index].opname != "PUSH_EXC_INFO":  # compiler-generated cleanup only
            return self._behind(index, among)
        index += 1
        if self.steps[index].opname == "WITH_EXCEPT_START":
            return [Handler("with", target), *self._behind(index, among)]
        while True:
            names, at = set(), index
            while self.steps[at].opname.startswith(
                ("LOAD_", "BUILD_TUPLE", "NOP", "PUSH_NULL", "CALL", "PRECALL")
            ):
                names.add(str(self.steps[at].argval))
                at += 1
            if self.steps[at].opname == "RERAISE":
                return self.met_at(self.steps[at].offset, among)
            if self.steps[at].opname != "CHECK_EXC_MATCH":
                return [Handler("finally", target), *self._behind(index, among)]
            if names & _OUTSIDE_EXCEPTION:
                return [Handler("except", target)]
            while not self.steps[at].opname.startswith("POP_JUMP"):
                at += 1
            index = self.index[self.steps[at].argval]  # the next clause

    def _behind(self, index: int, among: frozenset[int]) -> list[Handler]:
        while self.steps[index].opname not in ("RERAISE", "END_ASYNC_FOR"):
            index += 1
        return self.met_at(self.steps[index].offset, among)


def codes_in(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from codes_in(constant)


def unguarded(source: str, path: str) -> list[str]:
    """Return the loops whose backward jump is covered by fewer handlers than their head."""
    found = []
    for code in codes_in(compile(source, path, "exec")):
        if not code.co_exceptiontable:
            continue
        handlers, line = Handlers(code), code.co_firstlineno
        for step in handlers.steps:
            line = (step.positions.lineno if step.positions else None) or line
            if "JUMP_BACKWARD" not in step.opname or "NO_INTERRUPT" in step.opname:
                continue
            raised_at = step.offset
            met = handlers.met_at(raised_at)
            missing = [handler.kind for handler in handlers.met_at(step.argval) if handler not in met]
            if missing:
                found.append(f"{path}:{line} {code.co_name}: a jump back is outside of its {missing[0]}")
    return sorted(set(found))


def test_no_loop_of_the_library_is_outside_of_its_handlers() -> None:
    complaints = []
    for file in sorted(LIBRARY.rglob("*.py")):
        path = file.relative_to(LIBRARY).as_posix()
        if not path.startswith(tuple(EXEMPT)):
            complaints += unguarded(file.read_text(encoding="utf-8"), path)
    assert not complaints, "\n".join(complaints)


FRAME = """
def loop(events, endless, never):
    try:
        {}
    finally:
        events.append("out")
"""
SHAPES = {
    "while condition": "while endless: pass",
    "while two conditions": "while endless and not never: never = False",
    "while True first": "while True: pass",
    "while True with continue": "while True:\n            if endless: continue\n            events.append(1)",
    "while True with break": "events.clear()\n        while True:\n            if never: break",
    "for": "for each in iter(int, 1): never = each",
    "for with if": "for each in iter(int, 1):\n            if each: events.append(1)",
    "for with continue": "for each in iter(int, 1):\n            if not each: continue\n            events.append(1)",
    "comprehension": "[each for each in iter(int, 1) if each]",
    "in a function": "all(each == 0 for each in iter(int, 1))",
}


@pytest.mark.skipif(
    threading.current_thread() is not threading.main_thread(), reason="signals need the main thread"
)
@pytest.mark.parametrize("shape", SHAPES)
def test_static_check_agrees_with_a_real_interrupt(shape: str) -> None:
    """With a real signal, the `finally` always runs if and only if the check reports nothing."""
    source = FRAME.format(SHAPES[shape])
    names: dict[str, Any] = {}
    exec(compile(source, "shape.py", "exec"), names)

    def strike(_: int, frame: FrameType | None) -> None:
        while frame is not None:
            if (
                frame.f_code.co_filename == "shape.py"
                and frame.f_code.co_name == "loop"
                and (frame.f_lineno or 4) > 3
            ):
                signal.setitimer(signal.ITIMER_REAL, 0)
                raise Interrupt
            frame = frame.f_back  # not in the loop yet; wait for the next signal

    skipped = set()
    before = signal.signal(signal.SIGALRM, strike)
    try:
        for _ in range(3):
            events: list[object] = []
            signal.setitimer(signal.ITIMER_REAL, 0.02, 0.02)
            with pytest.raises(Interrupt):
                names["loop"](events, True, False)
            skipped.add(events != ["out"])
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
    assert (True in skipped) == bool(unguarded(source, "shape.py"))
