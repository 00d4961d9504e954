"""Broker leases: expiry, broken connections, a stalled checker, and controller eligibility."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from streamlog.core.cluster.leases import LeaseTable

SESSION_MS, CHECK_MS = 9_000, 2_000


def table(*broker_ids: int, now_ms: int = 0) -> LeaseTable:
    leases = LeaseTable(SESSION_MS, CHECK_MS)
    for broker_id in broker_ids:
        leases.renew(broker_id, now_ms)
    return leases


def watch(leases: LeaseTable, start_ms: int, end_ms: int) -> list[int]:
    """Check for expired leases at the regular interval and return the last result."""
    expired: list[int] = []
    for now_ms in range(start_ms, end_ms + 1, CHECK_MS):
        expired = leases.expired(now_ms)
    return expired


def test_lease_expires_after_a_session_timeout_unless_it_is_renewed() -> None:
    leases = table(1, 2)
    for now_ms in range(1_000, 9_000, 1_000):
        assert leases.expired(now_ms) == []
        leases.renew(2, now_ms)
    assert leases.expired(9_000) == [1]
    assert leases.live(9_000) == [2]


def test_expired_lease_stays_expired_until_it_is_renewed() -> None:
    leases = table(1, 2)
    leases.drop(2)
    assert [leases.expired(0), leases.expired(1), leases.expired(5_000_000)] == [[2], [2], [2]]
    leases.renew(2, 5_000_001)
    assert leases.live(5_000_001) == [1, 2]


def test_broken_connection_ends_a_lease_immediately_even_for_an_unknown_broker() -> None:
    leases = table(1)
    leases.drop(1)
    leases.drop(7)
    assert leases.expired(0) == [1, 7]


def test_late_check_extends_the_sessions() -> None:
    leases = table(1, 2)
    assert leases.expired(1_000) == []
    # A debugger suspends all threads for an hour, so no broker could renew its lease.
    hour_ms = 3_600_000
    assert leases.expired(hour_ms) == []
    leases.renew(2, hour_ms)
    # Broker 1 is still silent. 3000 ms of its silence were observed, so 6000 ms remain.
    assert watch(leases, hour_ms + 1_999, hour_ms + 5_999) == []
    assert leases.expired(hour_ms + 6_000) == [1]


def test_late_check_revives_no_lease_and_grants_at_most_one_session() -> None:
    leases = table(1, 2)
    assert watch(leases, 2_000, 8_000) == []
    leases.renew(2, 8_500)
    assert leases.expired(9_000) == [1]
    leases.renew(2, 99_000)
    assert leases.expired(100_000) == [1]
    assert watch(leases, 102_000, 108_000) == [1]
    assert leases.expired(109_000) == [1, 2]


def test_stopped_or_backward_clock_expires_nothing() -> None:
    leases = table(1)
    leases.expired(1_000)
    assert (leases.expired(1_000), leases.expired(900)) == ([], [])


@pytest.mark.parametrize(
    ("candidate", "controller", "gone", "may"),
    [
        (1, 1, (), True),  # it already is the controller
        (2, 1, (), False),  # the controller is alive
        (2, 1, (1,), True),  # the controller's lease has ended, so any live broker may
        (0, 1, (1,), True),
        (1, 1, (1,), False),  # a dead broker may not
        (2, 1, (1, 2), False),
        (2, 1, (0, 1), True),  # only one live broker is left
        (2, -1, (), True),  # there was no controller
        (7, 1, (1,), False),  # an unknown broker
    ],
)
def test_controller_eligibility(candidate: int, controller: int, gone: tuple[int, ...], may: bool) -> None:
    leases = table(0, 1, 2)
    for broker_id in gone:
        leases.drop(broker_id)
    assert leases.may_take_control(candidate, controller, 0) is may


def test_first_of_several_candidates_becomes_the_controller() -> None:
    leases, controller = table(0, 1, 2), 1
    leases.drop(1)
    for candidate in (2, 0, 1):
        if leases.may_take_control(candidate, controller, 0):
            controller = candidate
    assert controller == 2


def test_session_timeout_must_be_at_least_the_check_interval() -> None:
    with pytest.raises(AssertionError):
        LeaseTable(1_000, 1_001)


@given(
    st.lists(st.tuples(st.sampled_from(["look", "renew", "drop"]), st.integers(0, 2), st.integers(0, 20_000)))
)
def test_lease_expires_after_a_session_of_observed_silence(steps: list[tuple[str, int, int]]) -> None:
    """Compare with a naive model that counts each broker's observed silence."""
    leases, now_ms, checked_ms = table(0, 1, 2), 0, 0
    silent_ms: dict[int, float] = dict.fromkeys(range(3), 0)
    for verb, broker_id, after_ms in steps:
        now_ms += after_ms
        if verb == "drop":
            leases.drop(broker_id)
            silent_ms[broker_id] = float("inf")
            continue
        # The time since the last check counts up to the check interval. A renewal resets the count.
        passed_ms = now_ms - checked_ms
        unwatched_ms = max(0, passed_ms - CHECK_MS)
        for each in silent_ms:
            if silent_ms[each] < SESSION_MS:
                silent_ms[each] = max(0, silent_ms[each] + passed_ms - unwatched_ms)
        checked_ms = now_ms
        expected = [each for each in silent_ms if silent_ms[each] >= SESSION_MS]
        assert leases.expired(now_ms) == expected
        if verb == "renew":
            leases.renew(broker_id, now_ms)
            silent_ms[broker_id] = 0
