"""Kafka's rules for the ISR and the high watermark, with six worked examples."""

import msgspec
import pytest

from streamlog.core.replica import leadership as rules
from streamlog.core.replica.leadership import NEVER_MS, FollowerProgress, LagLimits, Leadership
from streamlog.core.replica.replica import ReplicaState

TEN = LagLimits(time_max_ms=10)


def leader(
    isr: tuple[int, ...] = (1, 2, 3), start: int = 0, ends: dict[int, int] | None = None, now_ms: int = 0
) -> Leadership:
    made = rules.become_leader(1, 4, (1, 2, 3), isr, 0, start, now_ms)
    if ends is None:
        return made
    followers = {
        follower: FollowerProgress(ends[follower], 0, now_ms, 0, made.followers[follower].last_caught_up_ms)
        for follower in (2, 3)
    }
    return msgspec.structs.replace(made, followers=followers)


def log(end: int, high_watermark: int = 0) -> ReplicaState:
    return ReplicaState(0, high_watermark, end)


# -- ISR and follower progress -------------------------------------------------------------------------------


def test_i1_a_follower_one_batch_behind_a_busy_leader_stays_in_sync() -> None:
    """The follower last caught up at time 5, so with a lag limit of 10 it stays in sync until time 15."""
    made = leader()
    caught_up = []
    for now_ms, offset, end in ((0, 10, 10), (5, 10, 20), (8, 20, 30)):
        made = rules.fetched(made, 2, offset, 0, end, now_ms)
        caught_up.append(made.followers[2].last_caught_up_ms)
    assert caught_up == [0, 0, 5]
    made = rules.fetched(made, 3, 30, 0, 30, 8)
    assert rules.lagging(made, log(30), 15, TEN) == ()
    assert rules.lagging(made, log(30), 16, TEN) == (2,)


def test_i2_idle_follower_at_the_log_end_stays_in_sync() -> None:
    """It stays even after an hour without a fetch, as long as nothing is produced."""
    made = leader(ends={2: 10, 3: 10})
    assert rules.lagging(made, log(10), 3_600_000, TEN) == ()


def test_joining_the_isr_requires_the_high_watermark_not_the_log_end() -> None:
    made = leader(isr=(1, 2), ends={2: 9, 3: 8})
    assert not rules.may_join(made, log(30, 9), 3)
    assert rules.may_join(made, log(30, 8), 3)


def test_i5_follower_cannot_join_before_reaching_the_start_of_the_current_epoch() -> None:
    """The epoch starts at offset 20. A follower at 16 must wait, although the high watermark is 15."""
    assert not rules.may_join(leader(isr=(1, 2), start=20, ends={2: 20, 3: 16}), log(20, 15), 3)
    assert rules.may_join(leader(isr=(1, 2), start=20, ends={2: 20, 3: 20}), log(20, 15), 3)


@pytest.mark.parametrize("unavailable", [frozenset(), frozenset({3})])
def test_fenced_or_shutting_down_follower_cannot_join_the_isr(unavailable: frozenset[int]) -> None:
    made = msgspec.structs.replace(leader(isr=(1, 2), ends={2: 9, 3: 9}), unavailable=unavailable)
    assert rules.may_join(made, log(9, 9), 3) is (3 not in unavailable)


def test_no_isr_change_while_one_is_in_flight() -> None:
    made = rules.proposed(leader(isr=(1, 2), ends={2: 9, 3: 9}), (1,))
    assert not rules.may_join(made, log(9, 9), 3)
    assert rules.lagging(made, log(99), 1_000, TEN) == ()


def test_new_leader_treats_only_isr_members_as_caught_up() -> None:
    made = rules.become_leader(1, 4, (1, 2, 3), (1, 2), 0, 0, 77)
    assert [made.followers[b].last_caught_up_ms for b in (2, 3)] == [77, NEVER_MS]


def test_fenced_follower_outside_the_isr_does_not_hold_back_the_high_watermark() -> None:
    """This holds even if the follower caught up within the lag time."""
    made = leader(isr=(1, 2), ends={2: 10, 3: 5})
    followers = {**made.followers, 3: FollowerProgress(5, 0, 0, 0, 0)}
    made = msgspec.structs.replace(made, followers=followers)
    assert rules.high_watermark(made, log(10), 1, 5, TEN) == 5
    fenced = msgspec.structs.replace(made, unavailable=frozenset({3}))
    assert rules.high_watermark(fenced, log(10), 1, 5, TEN) == 10


@pytest.mark.parametrize(("behind", "is_out"), [(4000, False), (4001, True)])
def test_i6_legacy_message_lag_limit_removes_a_follower(behind: int, is_out: bool) -> None:
    """With `replica.lag.max.messages=4000`, a lag of 4000 is in sync and a lag of 4001 is not."""
    limits = LagLimits(time_max_ms=10_000, messages_max=4000)
    made = leader(ends={2: 10_000 - behind, 3: 10_000})
    assert rules.lagging(made, log(10_000), 1, limits) == ((2,) if is_out else ())


# -- the high watermark --------------------------------------------------------------------------------------


def test_i3_lagging_follower_outside_the_isr_does_not_limit_the_high_watermark() -> None:
    """Follower 3 last caught up longer ago than the lag time, so its log end offset of 5 is ignored."""
    made = leader(isr=(1, 2), ends={2: 8, 3: 5})
    assert rules.high_watermark(made, log(10), 1, 1_000, TEN) == 8


def test_i4_follower_about_to_join_the_isr_limits_the_high_watermark() -> None:
    """Follower 3 caught up within the lag time, so its offset counts, but the watermark never decreases."""
    made = leader(isr=(1, 2), ends={2: 8, 3: 5})
    followers = {**made.followers, 3: FollowerProgress(5, 0, 995, 0, 995)}
    made = msgspec.structs.replace(made, followers=followers)
    assert rules.high_watermark(made, log(10), 1, 1_000, TEN) == 5
    assert rules.high_watermark(made, log(10, 7), 1, 1_000, TEN) == 7
    assert rules.high_watermark(made, log(10, 7), 1, 1_006, TEN) == 8


def test_a_pending_shrink_still_counts_the_old_isr() -> None:
    made = rules.proposed(leader(ends={2: 10, 3: 4}), (1, 2))
    assert rules.high_watermark(made, log(10), 1, 1_000, TEN) == 4
    made = rules.updated(made, (1, 2, 3), (1, 2), 1, frozenset(), 1_000)
    assert rules.high_watermark(made, log(10), 1, 1_000, TEN) == 10


def test_pending_isr_expansion_already_limits_the_high_watermark() -> None:
    """The maximal ISR is the committed ISR plus the pending expansion."""
    made = rules.proposed(leader(isr=(1, 2), ends={2: 10, 3: 4}), (1, 2, 3))
    assert rules.high_watermark(made, log(10), 1, 1_000, TEN) == 4


def test_high_watermark_does_not_advance_below_min_isr() -> None:
    made = leader(isr=(1,), ends={2: 0, 3: 0})
    assert rules.high_watermark(made, log(10, 3), 2, 1_000, TEN) == 3
    assert rules.high_watermark(made, log(10, 3), 1, 1_000, TEN) == 10


def test_min_isr_above_the_replication_factor_is_capped() -> None:
    assert rules.effective_min_isr(5, 3) == 3
    assert not rules.is_under_min_isr(leader(), 5)


def test_high_watermark_never_decreases_on_the_leader() -> None:
    assert rules.high_watermark(leader(ends={2: 2, 3: 2}), log(10, 6), 1, 0, TEN) == 6


def test_new_leader_starts_with_its_own_high_watermark() -> None:
    """It advances once the ISR fetches. Consumers get no end offset until it reaches the epoch's start."""
    made = rules.become_leader(1, 4, (1, 2, 3), (1, 2, 3), 0, 10, 0)
    state = log(10, 6)
    assert rules.high_watermark(made, state, 1, 0, TEN) == 6
    assert not rules.is_readable(made, state)
    for follower in (2, 3):
        made = rules.fetched(made, follower, 10, 0, 10, 1)
    state = log(10, rules.high_watermark(made, state, 1, 1, TEN))
    assert state.high_watermark == 10 and rules.is_readable(made, state)
