"""`GroupDraft`, which collects the changes of one group decision."""

from typing import Any

import pytest

from streamlog.core.group.group_draft import GroupDraft
from streamlog.core.group.group_records import decode_group_value
from streamlog.core.group.group_state import GroupLimits, GroupState, Member, State
from streamlog.errors import FencedInstanceIdError, UnknownMemberIdError


def draft(group: GroupState | None = None) -> GroupDraft:
    base = group or GroupState()
    return GroupDraft("g", base, base.copy(), GroupLimits(), lambda prefix: prefix, 100, 5000)


def member(member_id: str, **fields: Any) -> Member:
    return Member(member_id, None, "c", "/h", 60, 10, "consumer", (("range", b""),), **fields)


def test_unchanged_draft_gives_an_empty_decision() -> None:
    assert draft().finish().is_empty


def test_repeated_store_group_writes_one_record() -> None:
    one = draft()
    one.store_group()
    one.store_group()
    one.group.generation = 3
    decision = one.finish()
    assert len(decision.records) == 1
    assert decode_group_value(decision.records[0][1] or b"").generation == 3
    assert decision.changes[0].state.version == 1


def test_become_checks_the_transition_and_records_the_wall_time() -> None:
    one = draft()
    one.become(State.PREPARING_REBALANCE)
    assert one.group.state_timestamp_ms == 5000
    with pytest.raises(AssertionError, match="PREPARING_REBALANCE -> STABLE"):
        one.become(State.STABLE)


def test_session_starts_only_for_members_that_must_send_heartbeats() -> None:
    one = draft()
    for m in (member("a"), member("b", is_joining=True), member("c", sync_token=1), member("d", is_new=True)):
        one.start_session(m)
    assert one.group.sessions == {"a": 110}


def test_parked_requests_are_answered_once() -> None:
    one = draft()
    joining = one.put(member("a", join_token=7, is_joining=True, is_new=True))
    joined = one.reply_to_join(joining, "yes")
    one.reply_to_join(joined, "again")
    waiting = one.put(member("b", sync_token=8))
    one.reply_to_sync(one.reply_to_sync(waiting, "yes"), "again")
    assert one.replies == [(7, "yes"), (8, "yes")]
    assert one.group.sessions == {"a": 110, "b": 110}


def test_removing_a_member_fails_its_parked_request_and_picks_a_new_leader() -> None:
    one = draft()
    one.put(member("a", sync_token=1))
    one.put(member("b"))
    one.group.leader = "a"
    one.remove("a")
    assert one.group.leader == "b"
    assert [(token, type(response)) for token, response in one.replies] == [(1, UnknownMemberIdError)]
    one.remove("b")
    assert one.group.leader is None
    assert one.group.members == {}


def test_validate_member() -> None:
    one = draft()
    one.put(member("a"))
    one.group.static_members["i"] = "a"
    assert one.validate_member("a", None) is None
    assert one.validate_member("a", "i") is None
    assert type(one.validate_member("b", None)) is UnknownMemberIdError
    assert type(one.validate_member("b", "i")) is FencedInstanceIdError
    assert type(one.validate_member("a", "other")) is UnknownMemberIdError
