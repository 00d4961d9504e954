"""Timing of the join phase, in exact milliseconds: edge cases that the scripted tests omit."""

from streamlog.core.group import group_events as events
from streamlog.core.group.group_machine import GroupMachine
from streamlog.core.group.group_state import NEW_MEMBER_JOIN_TIMEOUT_MS, GroupLimits, State
from streamlog.errors import UnknownMemberIdError
from tests.core.group.driver import Driver


def test_the_initial_delay_grows_up_to_the_rebalance_timeout() -> None:
    """With a delay of 200 and a rebalance timeout of 500, new members extend it by 200, then by only 100."""
    driver = Driver(initial_rebalance_delay_ms=200)
    driver.join()
    assert driver.machine.next_deadline_ms() == 200
    for now_ms, following in ((150, 400), (350, 500)):
        driver.now_ms = now_ms
        driver.join()
        driver.at(200 if now_ms < 200 else 400)
        assert driver.machine.next_deadline_ms() == following
    driver.now_ms = 450
    driver.join()
    driver.at(500)
    assert driver.machine.state is State.COMPLETING_REBALANCE
    assert len(driver.machine.view().members) == 4


def test_initial_delay_does_not_end_early() -> None:
    driver = Driver(initial_rebalance_delay_ms=200)
    token = driver.join()
    driver.at(199)
    assert token not in driver.replies
    driver.at(200)
    assert token in driver.replies


def test_group_becomes_empty_if_all_members_leave_during_the_initial_delay() -> None:
    driver = Driver(initial_rebalance_delay_ms=200)
    token = driver.join()
    driver.post(events.LeaveGroup(token=99, members=(events.LeavingMember("m1"),)))
    assert isinstance(driver.replies[token], UnknownMemberIdError)
    driver.at(200)
    assert driver.machine.view().state is State.EMPTY


def test_parked_join_of_a_new_member_times_out_after_five_minutes() -> None:
    driver = Driver()
    driver.join(session_ms=10**6)
    driver.sync("m1", 1)
    # The new member's session timeout does not apply, because it has not received its ID yet.
    parked = driver.join(session_ms=10, rebalance_ms=10**7)
    driver.at(NEW_MEMBER_JOIN_TIMEOUT_MS - 1)
    assert parked not in driver.replies
    driver.at(NEW_MEMBER_JOIN_TIMEOUT_MS)
    assert isinstance(driver.replies[parked], UnknownMemberIdError)


def test_parked_join_of_a_known_member_outlasts_its_session_timeout() -> None:
    driver = Driver()
    driver.join()
    driver.sync("m1", 1)
    driver.join(session_ms=10, rebalance_ms=10**6)
    driver.join("m1", session_ms=10)  # all have joined, so the next generation starts
    driver.sync("m1", 2)
    driver.sync("m2", 2)
    driver.join("m2", session_ms=10, rebalance_ms=10**6)  # an unchanged follower gets a response
    driver.join("m1", session_ms=10, rebalance_ms=10**6)  # the leader starts a rebalance and is parked
    driver.at(10)  # m2 has not rejoined and its session expires; m1 continues alone
    assert driver.machine.view().generation == 3
    assert [m.member_id for m in driver.machine.view().members] == ["m1"]


def test_session_restarts_when_a_parked_request_is_answered() -> None:
    driver = Driver()
    driver.join()
    driver.sync("m1", 1)
    driver.join()
    driver.now_ms = 400
    driver.join("m1")
    assert driver.machine.next_deadline_ms() == 900  # syncs are awaited for the rebalance timeout
    driver.sync("m2", 2)
    driver.now_ms = 800
    driver.sync("m1", 2)
    assert driver.machine.next_deadline_ms() == 1800


def test_join_phase_waits_for_absent_static_members_until_their_sessions_expire() -> None:
    """No member is available to compute an assignment, so the join phase lasts until the group is empty."""
    driver = Driver()
    driver.join(group_instance_id="i", session_ms=1200)
    driver.sync("m1", 1)
    parked = driver.join()
    driver.post(events.LeaveGroup(token=99, members=(events.LeavingMember("m2"),)))
    assert parked in driver.replies
    driver.at(500)
    assert driver.machine.view().state is State.PREPARING_REBALANCE
    driver.at(1000)
    assert driver.machine.view().state is State.PREPARING_REBALANCE
    driver.at(1200)
    assert driver.machine.view().state is State.EMPTY


def test_several_expired_deadlines_cause_one_rebalance() -> None:
    driver = Driver()
    driver.join()
    driver.sync("m1", 1)
    driver.join()
    driver.join("m1")
    driver.sync("m1", 2)
    driver.sync("m2", 2)
    driver.at(5000)
    assert driver.machine.view().state is State.EMPTY
    assert driver.machine.view().generation == 3


def test_extend_deadlines_postpones_every_deadline() -> None:
    driver = Driver(initial_rebalance_delay_ms=200)
    driver.join()
    driver.join(require_known_member_id=True, session_ms=300)
    driver.post(events.ExtendDeadlines(1000))
    group = driver.machine.group
    assert group.rebalance_deadline_ms == 1200
    assert group.pending["m2"].deadline_ms == 1300
    assert group.sessions == {"m1": NEW_MEMBER_JOIN_TIMEOUT_MS + 1000}
    driver.at(1200)
    driver.post(events.ExtendDeadlines(50))
    assert driver.machine.group.sync_deadline_ms == 1200 + 500 + 50


def test_group_above_the_member_limit_rebalances_after_loading() -> None:
    """The limit was lowered, so the next generation must be smaller."""
    driver, log = Driver(), []
    driver.join()
    driver.join()
    driver.join("m1")
    driver.sync("m2", 2)
    decision = driver.machine.handle(events.SyncGroup(token=9, member_id="m1", generation=2), 0)
    log += decision.records
    loaded = GroupMachine("g", GroupLimits(members_max=1), "x", driver.new_id)
    for key, value in log:
        loaded.replay(key, value, 0)
    decision = loaded.finish_loading(0)
    loaded.apply(decision)
    assert loaded.state is State.PREPARING_REBALANCE
