"""The interrupt injector visits each point once, interrupts where requested, and cleans up after itself."""

import sys
import threading
import time
from collections.abc import Callable, Iterator

import pytest

from tests.broker.interrupting import HERE, Interrupt, count_places, interrupted_at, places, watching
from tests.support.waiting import until

SOURCE = """
from contextlib import suppress

def leaf(): return 1

def loop(calls):
    for number in range(3):
        calls.append(number)

def caller(calls):
    leaf()
    loop(calls)
    calls.append("end")

def guarded(calls):
    try:
        calls.append("in")
        leaf()
    finally:
        calls.append("out")

def yielding():
    yield 1
    yield 2

def drawing(calls):
    calls.extend(yielding())

def forever():
    while True:
        pass
"""


@pytest.fixture
def library() -> dict[str, Callable[..., object]]:
    """Return functions whose file name makes them appear to be part of the library."""
    names: dict[str, Callable[..., object]] = {}
    exec(compile(SOURCE, f"{HERE}struck.py", "exec"), names)
    return names


def test_each_point_is_interrupted_once_in_order(library: dict[str, Callable[..., object]]) -> None:
    """There are at least ten points: three function starts, four appends and three loop iterations."""
    caller = library["caller"]
    total = count_places(lambda: caller([]))
    assert 10 <= total <= 25
    reached = []
    for place in range(1, total + 1):
        calls: list[object] = []
        where = interrupted_at(place, lambda calls=calls: caller(calls))
        assert where is not None and where.startswith("struck.py:"), place
        reached.append(len(calls))
    assert reached == sorted(reached) and set(reached) == {0, 1, 2, 3, 4}
    assert interrupted_at(total + 1, lambda: caller([])) is None


def test_point_count_is_repeatable(library: dict[str, Callable[..., object]]) -> None:
    """The first run of a function or generator has the same points as later runs."""
    for name in ("caller", "guarded", "drawing"):
        counts = {count_places(lambda name=name: library[name]([])) for _ in range(3)}
        assert len(counts) == 1 and counts.pop() >= 3, name


def test_finally_block_runs_for_an_interrupt_inside_its_try(
    library: dict[str, Callable[..., object]],
) -> None:
    guarded = library["guarded"]
    outcomes = set()
    for place in range(1, count_places(lambda: guarded([])) + 1):
        calls: list[object] = []
        interrupted_at(place, lambda calls=calls: guarded(calls))
        outcomes.add(tuple(calls))
        assert "in" not in calls or "out" in calls
    assert {("in", "out")} <= outcomes <= {(), ("out",), ("in", "out")}


def test_loop_without_calls_can_be_interrupted(library: dict[str, Callable[..., object]]) -> None:
    assert interrupted_at(1_000, library["forever"]) is not None


def test_other_threads_and_other_files_are_not_watched(library: dict[str, Callable[..., object]]) -> None:
    def elsewhere() -> None:
        thread = threading.Thread(target=library["caller"], args=([],))
        thread.start()
        thread.join()

    assert count_places(elsewhere) == 0
    assert count_places(lambda: [len("not the library's") for _ in range(9)]) == 0


def test_calls_from_a_step_are_not_watched_and_its_exception_ends_the_watching(
    library: dict[str, Callable[..., object]],
) -> None:
    steps: list[int] = []

    def step(frame: object, last: int) -> None:
        steps.append(last)
        library["leaf"]()
        if len(steps) == 5:
            raise Interrupt

    calls: list[object] = []
    with watching(lambda path: path.endswith("/struck.py"), step):
        with pytest.raises(Interrupt):
            library["caller"](calls)
        library["caller"](calls)
    assert len(steps) == 5 and calls == [0, 1, 2, "end"]
    library["caller"](calls)
    assert len(steps) == 5, "still on"


def test_watching_allows_no_thread_switch_between_bytecodes(
    library: dict[str, Callable[..., object]],
) -> None:
    """Code that relies on CPython not switching threads there would fail at random, and only when watched."""
    rounds, ended = [0], threading.Event()

    def run() -> None:
        while not ended.is_set():
            rounds[0] += 1
            time.sleep(0)  # releases the GIL and immediately requests it again

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    interval_s = sys.getswitchinterval()
    between = 0
    for _ in range(20):
        before = rounds[0]
        until(lambda before=before: rounds[0] > before)
        begun_s, seen = time.monotonic(), set()
        while time.monotonic() < begun_s + interval_s / 2:
            pass  # the thread already waits for the GIL and would get it when the interval ends

        def step(frame: object, last: int, begun_s: float = begun_s, seen: set[int] = seen) -> None:
            seen.add(rounds[0])
            if time.monotonic() > begun_s + 3 * interval_s:
                raise Interrupt

        with watching(lambda path: path.endswith("/struck.py"), step), pytest.raises(Interrupt):
            library["forever"]()
        between += len(seen) - 1
    ended.set()
    thread.join()
    assert not between


@pytest.fixture(autouse=True)
def nothing_stays_switched_on() -> Iterator[None]:
    before = sys.gettrace()
    yield
    assert sys.gettrace() is before
    assert all(sys.monitoring.get_tool(number) != "streamlog's interrupts" for number in range(6))


@pytest.mark.parametrize(("total", "count"), [(5, 9), (9, 9), (10, 9), (13, 9), (1_000, 25)])
def test_no_point_is_chosen_twice(total: int, count: int) -> None:
    chosen = list(places(total, count, 7))
    assert chosen == sorted(set(chosen)) and len(chosen) == min(total, count)
    assert chosen[0] >= 1 and chosen[-1] <= total
