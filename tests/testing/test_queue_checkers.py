"""The queue checkers reject each kind of wrong history."""

from types import SimpleNamespace

import pytest

from streamlog.testing.checkers import InvariantViolatedError
from streamlog.testing.queue_checkers import JobsFinishOnce, ScheduledOnce

A, B = (SimpleNamespace(value=value, timestamp=100) for value in (b"a", b"b"))


@pytest.mark.parametrize(
    ("event", "arguments", "message"),
    [
        ("on_delivered", (b"a", 11), "delivered after"),
        ("on_accepted", (b"a", 11), "again"),
        ("on_drained", ([A, B], []), "neither"),
        ("on_drained", ([A], [A]), "both"),
        ("on_drained", ([], []), "not committed"),
    ],
)
def test_jobs_finish_once(event, arguments, message):
    checker = JobsFinishOnce()
    checker.on_accepted(b"a", 10)
    checker.on_delivered(b"a", 9)
    checker.on_drained([A, B], [B])
    with pytest.raises(InvariantViolatedError, match=message):
        getattr(checker, event)(*arguments)


@pytest.mark.parametrize(
    ("jobs", "message"), [([], "0 times"), ([A, A], "2 times"), ([A, B], "101 ms early")]
)
def test_scheduled_once(jobs, message):
    checker = ScheduledOnce()
    checker.on_scheduling(b"a", 200)
    checker.on_scheduled(b"a")
    checker.on_scheduling(b"b", 201)
    checker.on_clock_set_back(200, 100)
    checker.on_drained([A])
    with pytest.raises(InvariantViolatedError, match=message):
        checker.on_drained(jobs)
