"""A line wakes each waiting call a bounded number of times, and still removes a first call that hangs."""

import pytest

import streamlog
from streamlog.client.services.conflict_lines import PATIENCE_MS, Lines, Place
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock

ROW = "t", b"key"
LEFT_MS = 120_000


class Sleeper:
    """A latch that does not block, but notes when its call would run again."""

    def __init__(self, clock):
        self.clock, self.due_ms = clock, 0
        self.is_set = False

    def set(self):
        self.is_set = True

    def wait(self, timeout_ms):
        self.due_ms = self.clock.monotonic_ms() + timeout_ms


def drain(count, call_ms, hanging=()):
    """Let calls take their turns, and return the order in which they did and the number of wake-ups."""
    clock = ManualClock(10**12)
    with streamlog.open(":memory:", runtime=ThreadedRuntime(clock)) as cluster:
        lines = Lines(cluster)
    waiting = {number: Place(Sleeper(clock)) for number in range(count)}
    for number, place in waiting.items():
        place.join(lines, (number, 0), [ROW])
    order, wakeups = [], 0
    while waiting:
        now_ms = clock.monotonic_ms()
        finished = None
        for number, place in [*waiting.items()]:
            if place.waiter.is_set or place.waiter.due_ms <= now_ms:
                wakeups += 1
                place.waiter.is_set = False
                if not place.wait(0, LEFT_MS):
                    order.append(number)
                    del waiting[number]
                    finished = None if number in hanging else place
        clock.advance(call_ms)
        if finished is not None:
            finished.leave()
    return order, wakeups, clock.monotonic_ms()


@pytest.mark.parametrize("count", [100, 1000])
def test_wakeups_grow_linearly_on_a_slow_machine(count):
    order, wakeups, _ = drain(count, call_ms=100)
    assert order == list(range(count))
    assert wakeups < 5 * count


def test_call_that_hangs_delays_the_line_once():
    _, _, usual_ms = drain(100, call_ms=10)
    order, _, end_ms = drain(100, call_ms=10, hanging={60})
    assert order == list(range(100))
    assert PATIENCE_MS - 10 <= end_ms - usual_ms <= 2 * PATIENCE_MS + 100
