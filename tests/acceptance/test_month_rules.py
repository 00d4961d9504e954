"""The checks of the simulated month can fail."""

import pytest

from tests.acceptance.month import rules, schedule

DAYS = range(len(schedule.MEASURED_DAYS))


@pytest.mark.parametrize(
    "actual, may_repeat, problems",
    [
        ("bab", False, []),
        ("ab", False, ["rows: 1 missing, such as ['b']"]),
        ("aabb", False, ["rows: 1 surplus, such as ['a']"]),
        ("cbb", False, ["rows: 1 missing, such as ['a']", "rows: 1 surplus, such as ['c']"]),
        ("aabb", True, []),
        ("bbb", True, ["rows: 1 missing, such as ['a']"]),
        ("abbc", True, ["rows: 1 surplus, such as ['c']"]),
    ],
)
def test_lost_repeated_and_wrong_rows_are_reported(actual, may_repeat, problems):
    assert rules.differences("rows", list("abb"), list(actual), may_repeat) == problems


LEAKS = {
    "an object for every second order": ("objects", lambda day: day * schedule.ORDERS_A_DAY // 2),
    "40 bytes for every order": ("malloc bytes", lambda day: day * schedule.ORDERS_A_DAY * 40),
    "a thread for each kill of a peer": ("threads", lambda day: day // 6),
    "a leak after a busy first day": ("descriptors", lambda day: day or 100),
}
STEADY = {
    "constant": lambda day: 7,
    "a cache that fills": lambda day: min(day, 7),
    "one step": lambda day: day > 11,
    "busy days": lambda day: day if day % 5 == 2 else 0,
}


@pytest.mark.parametrize("name", LEAKS)
def test_leak_is_reported(name):
    resource, value_on = LEAKS[name]
    assert rules.growth(resource, list(map(value_on, DAYS)), rules.GROWTH_ALLOWED[resource])


@pytest.mark.parametrize("name", STEADY)
def test_usage_that_levels_off_is_accepted(name):
    assert rules.growth("threads", list(map(STEADY[name], DAYS)), allowed=0) == []


def test_only_listed_warnings_are_accepted():
    lines = ["the card for order 7 was declined", "[records-missed]", "[sink-topic-restored]", "Traceback"]
    assert rules.unexpected_warnings(lines) == lines[1:]
    assert rules.unexpected_warnings(lines, ["sink-topic-restored"]) == ["[records-missed]", "Traceback"]
