"""Heartbeats and session expiry, in exact milliseconds."""

from streamlog.core.group import group_events as events
from streamlog.core.group.group_state import State
from streamlog.errors import IllegalGenerationError, RebalanceInProgressError, UnknownMemberIdError
from tests.core.group.driver import Driver


def stable(session_ms: int = 1_000) -> Driver:
    """Return a stable group whose only member, m1, has its assignment."""
    driver = Driver()
    driver.join(session_ms=session_ms)
    driver.sync("m1", 1)
    assert driver.machine.state is State.STABLE
    return driver


def beat(driver: Driver, member_id: str = "m1", generation: int = 1) -> object:
    driver.token += 1
    driver.post(events.Heartbeat(token=driver.token, member_id=member_id, generation=generation))
    return driver.replies[driver.token]


def test_member_is_removed_exactly_when_its_session_expires() -> None:
    driver = stable()
    assert driver.at(999).machine.state is State.STABLE
    assert beat(driver) == events.HeartbeatReply()
    assert driver.at(1_998).machine.state is State.STABLE
    assert driver.at(1_999).machine.state is State.EMPTY
    assert type(beat(driver)) is UnknownMemberIdError


def test_heartbeat_reports_a_wrong_generation_or_a_rebalance() -> None:
    driver = stable()
    assert type(beat(driver, generation=7)) is IllegalGenerationError
    driver.join()
    assert driver.machine.state is State.PREPARING_REBALANCE
    assert type(beat(driver)) is RebalanceInProgressError
    driver.at(499)
    assert "m1" in driver.machine.group.members, "it lives, and has time to join again"


def test_member_with_a_parked_join_needs_no_heartbeat() -> None:
    driver = stable()
    driver.join("m1", rebalance_ms=50_000)
    driver.join(rebalance_ms=50_000)  # m2 waits for m1
    driver.at(20_000)
    assert "m2" in driver.machine.group.members
