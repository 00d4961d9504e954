"""Pending requests and the turns that complete them."""

import pytest

from streamlog.broker.turns.pending import Pending, Turn, chain
from streamlog.errors import InvalidRequestError
from streamlog.runtime import ThreadedRuntime


def test_pending_repr_shows_its_state() -> None:
    pending = Pending("request", cost_bytes=7)
    assert repr(pending) == "Pending(str, waiting)" and pending.cost_bytes == 7
    pending.taken = True
    assert repr(pending) == "Pending(str, parked)"
    pending.done = True
    assert repr(pending) == "Pending(str, done)"


def test_result_returns_the_reply_or_raises_the_same_error_object() -> None:
    pending = Pending(None)
    pending.reply = [1]
    assert pending.result() is pending.reply
    pending.error = InvalidRequestError("no")
    with pytest.raises(InvalidRequestError) as caught:
        pending.result()
    assert caught.value is pending.error


def test_pending_requests_compare_by_identity() -> None:
    one, other = Pending("same"), Pending("same")
    assert one != other and len({one, other}) == 2 and one not in (other,)


def test_reply_in_a_turn_does_not_complete_the_request_yet() -> None:
    turn, good, bad = Turn(1, 2), Pending("good"), Pending("bad")
    error = InvalidRequestError("no")
    turn.reply(good, "value")
    turn.fail(bad, error)
    assert turn.replies == [(good, "value", None), (bad, None, error)]
    assert not (good.done or bad.done or good.taken or bad.error)


def test_turns_share_nothing() -> None:
    one, other = Turn(1, 2), Turn(1, 2)
    one.partition_drafts["a"] = one.shard_drafts["a"] = 1
    one.requests.append(Pending(None))
    one.effects.append(lambda: None)
    one.reply(Pending(None), None)
    assert not (
        other.partition_drafts or other.shard_drafts or other.requests or other.effects or other.replies
    )
    assert (other.now_ms, other.wall_ms, other.transaction, other.committed) == (1, 2, None, False)


def test_turn_wakes_only_the_first_waiter_and_each_waiter_wakes_the_next() -> None:
    pendings = [Pending(number) for number in range(4)]
    waiters = [ThreadedRuntime().waiter() for _ in pendings]
    for pending, waiter in zip(pendings, waiters, strict=True):
        pending.waiter = waiter
    pendings[1].waiter = None  # this request has no waiter
    chain([(pending, None, None) for pending in pendings])
    assert [pending.is_chained for pending in pendings] == [False, False, True, True]
    assert [pending.following for pending in pendings] == [waiters[2], None, waiters[3], None]
