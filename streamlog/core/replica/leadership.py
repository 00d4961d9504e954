"""A partition leader's view of its followers, which determines the ISR and high watermark (sans-I/O).

    follower fetches at offset n   =>  it has every record below n

    ISR              the in-sync replicas; changed by compare-and-swap at the controller
    maximal ISR      the union of the ISR and the proposed ISR; either may be current at the controller
    high watermark   the smallest log end offset in the maximal ISR and among followers about to join it

A `Leadership` is immutable, like `ReplicaState`. Each command returns a new value, which the broker keeps as
an uncommitted change and makes current in `apply`, after the commit.

Invariants (checked by `check_invariants`):
 1. The leader is in its ISR. The ISR and the proposal contain only replicas of the partition.
 2. At most one proposal is in flight.
 3. The computed high watermark is never below the previous one and never above the log end offset.

Sources: Kafka Replica, Partition (maybeIncrementLeaderHW, maybeExpandIsr, maybeShrinkIsr,
checkEnoughReplicasReachOffset), KIP-497, KIP-966 (strict min ISR).
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from streamlog.core.replica.replica import ReplicaState
from streamlog.errors import IneligibleReplicaError, InvalidRequestError, StreamlogError

UNKNOWN_OFFSET: Final = -1
NEVER_MS: Final = -(1 << 62)
"""A time earlier than any other, used for a follower that has not caught up under this leader."""


class FollowerProgress(msgspec.Struct, frozen=True, gc=False):
    """A follower's progress as seen by the leader. The `last_fetch_*` fields describe its previous fetch."""

    log_end_offset: int = UNKNOWN_OFFSET
    log_start_offset: int = UNKNOWN_OFFSET
    last_fetch_ms: int = NEVER_MS
    last_fetch_leader_end_offset: int = 0
    last_caught_up_ms: int = NEVER_MS
    broker_epoch: int = -1
    """The follower's broker epoch at its last fetch, or -1 if it has not fetched from this leader."""


class Leadership(msgspec.Struct, frozen=True):
    """The leader's state for one term, from its election in `leader_epoch` until it loses leadership."""

    broker_id: int
    leader_epoch: int
    epoch_start_offset: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    partition_epoch: int
    followers: dict[int, FollowerProgress]
    proposed_isr: tuple[int, ...] | None = None
    unavailable: frozenset[int] = frozenset()
    """The brokers that are fenced or stopping.

    They cannot join the ISR, and they hold back the high watermark only while they are in the maximal ISR.
    """

    @property
    def maximal_isr(self) -> tuple[int, ...]:
        """All replicas that the controller may currently consider to be in the ISR."""
        if self.proposed_isr is None:
            return self.isr
        return tuple(sorted({*self.isr, *self.proposed_isr}))

    @property
    def has_one_replica(self) -> bool:
        """Whether the leader is the only replica, so that the high watermark equals the log end offset."""
        return len(self.replicas) == 1

    def check_invariants(self) -> None:
        assert self.broker_id in self.isr, self
        assert set(self.isr) <= set(self.replicas), self
        assert self.proposed_isr is None or set(self.proposed_isr) <= set(self.replicas), self
        assert self.proposed_isr is None or self.broker_id in self.proposed_isr, self


class LagLimits(msgspec.Struct, frozen=True, gc=False):
    """Limits on follower lag: replica.lag.time.max.ms, and Kafka 0.8's optional replica.lag.max.messages."""

    time_max_ms: int
    messages_max: int | None = None


# -- queries -------------------------------------------------------------------------------------------------


def effective_min_isr(min_insync_replicas: int, replicas: int) -> int:
    """Return min.insync.replicas, capped at the number of replicas."""
    return min(min_insync_replicas, replicas)


def is_under_min_isr(leadership: Leadership, min_insync_replicas: int) -> bool:
    """Return whether the ISR is too small, so that acks=all is rejected and the high watermark stops."""
    return len(leadership.isr) < effective_min_isr(min_insync_replicas, len(leadership.replicas))


def is_caught_up(progress: FollowerProgress, leader_end_offset: int, now_ms: int, limits: LagLimits) -> bool:
    """Return whether a follower is at the leader's log end, or is behind it but within the lag limits."""
    if progress.log_end_offset == leader_end_offset:
        return True
    if now_ms - progress.last_caught_up_ms > limits.time_max_ms:
        return False
    if limits.messages_max is None or progress.log_end_offset == UNKNOWN_OFFSET:
        return True  # as in Kafka 0.8, the message limit does not apply until the offset is known
    return leader_end_offset - progress.log_end_offset <= limits.messages_max


def high_watermark(
    leadership: Leadership, state: ReplicaState, min_insync_replicas: int, now_ms: int, limits: LagLimits
) -> int:
    """Compute the high watermark from the followers' progress. It is never below the current one."""
    if len(leadership.isr) < min_insync_replicas and is_under_min_isr(leadership, min_insync_replicas):
        return state.high_watermark
    mark = state.log_end_offset
    maximal = leadership.isr if leadership.proposed_isr is None else leadership.maximal_isr
    for follower, progress in leadership.followers.items():
        if progress.log_end_offset >= mark:
            continue
        if follower in maximal or (
            follower not in leadership.unavailable
            and is_caught_up(progress, state.log_end_offset, now_ms, limits)
        ):
            mark = progress.log_end_offset
    return mark if mark > state.high_watermark else state.high_watermark


def lagging(leadership: Leadership, state: ReplicaState, now_ms: int, limits: LagLimits) -> tuple[int, ...]:
    """Return the ISR members that exceed the lag limits. Return () while a proposal is in flight."""
    if leadership.proposed_isr is not None:
        return ()
    return tuple(
        follower
        for follower in leadership.isr
        if follower != leadership.broker_id
        and not is_caught_up(leadership.followers[follower], state.log_end_offset, now_ms, limits)
    )


def may_join(leadership: Leadership, state: ReplicaState, follower: int) -> bool:
    """Return whether a follower can be proposed for the ISR.

    It must have reached both the high watermark and the start of this leader's epoch. It need not reach the
    log end, which the followers of a busy leader never do.
    """
    progress = leadership.followers.get(follower)
    return (
        progress is not None
        and leadership.proposed_isr is None
        and follower not in leadership.isr
        and follower not in leadership.unavailable
        and progress.log_end_offset >= state.high_watermark
        and progress.log_end_offset >= leadership.epoch_start_offset
    )


def low_watermark(leadership: Leadership, state: ReplicaState) -> int:
    """Return the smallest log start offset of the live replicas, or -1 until all have reported theirs.

    Source: Kafka Partition.lowWatermarkIfLeader.
    """
    starts = [
        progress.log_start_offset
        for follower, progress in leadership.followers.items()
        if follower not in leadership.unavailable
    ]
    return min([state.log_start_offset, *starts])


def is_readable(leadership: Leadership, state: ReplicaState) -> bool:
    """Return whether the high watermark has reached the start of this leader's epoch.

    Until then the end offset must not be reported to consumers, because it may be lower than the one that the
    previous leader reported.
    """
    return state.high_watermark >= leadership.epoch_start_offset


# -- commands ------------------------------------------------------------------------------------------------


def become_leader(
    broker_id: int,
    leader_epoch: int,
    replicas: tuple[int, ...],
    isr: tuple[int, ...],
    partition_epoch: int,
    log_end_offset: int,
    now_ms: int,
    unavailable: frozenset[int] = frozenset(),
) -> Leadership:
    """Start a leader's term. Only ISR members are initially considered caught up, as of `now_ms`."""
    followers = {
        follower: FollowerProgress(last_caught_up_ms=now_ms if follower in isr else NEVER_MS)
        for follower in replicas
        if follower != broker_id
    }
    return Leadership(
        broker_id, leader_epoch, log_end_offset, replicas, isr, partition_epoch, followers, None, unavailable
    )


def fetched(
    leadership: Leadership,
    follower: int,
    fetch_offset: int,
    follower_start_offset: int,
    leader_end_offset: int,
    now_ms: int,
    broker_epoch: int = -1,
) -> Leadership:
    """Record a follower's fetch at `fetch_offset`, which shows that it has every record below that offset.

    `leader_end_offset` is the leader's log end offset before the fetch reads anything. If the follower has
    reached it, the follower is caught up now. If it has reached the end offset recorded at its previous
    fetch, it was caught up at the time of that fetch.
    """
    before = leadership.followers[follower]
    caught_up_ms = before.last_caught_up_ms
    target_offset = before.last_fetch_leader_end_offset
    if fetch_offset >= leader_end_offset:
        caught_up_ms = now_ms if now_ms > caught_up_ms else caught_up_ms
    elif fetch_offset >= target_offset:
        caught_up_ms = max(caught_up_ms, before.last_fetch_ms)
    # The follower must reach this offset to count as caught up. As in Kafka, it never decreases, even if a
    # repeated fetch arrives late.
    if target_offset < leader_end_offset:
        target_offset = leader_end_offset
    progress = FollowerProgress(
        fetch_offset, follower_start_offset, now_ms, target_offset, caught_up_ms, broker_epoch
    )
    return msgspec.structs.replace(leadership, followers={**leadership.followers, follower: progress})


def polled(leadership: Leadership, follower: int, polled_ms: int) -> Leadership:
    """Record that a follower at the log end was still caught up at `polled_ms`, although it has not fetched.

    In Kafka, such a follower repeats its fetch every `replica.fetch.wait.max.ms`. Here an idle partition has
    no fetches, so its idle time would otherwise count as lag as soon as the next record is appended.
    """
    progress = leadership.followers[follower]
    if polled_ms <= progress.last_caught_up_ms:
        return leadership
    progress = msgspec.structs.replace(progress, last_caught_up_ms=polled_ms)
    return msgspec.structs.replace(leadership, followers={**leadership.followers, follower: progress})


def proposed(leadership: Leadership, isr: tuple[int, ...]) -> Leadership:
    """Record that an ISR change has been proposed to the controller."""
    assert leadership.proposed_isr is None, leadership
    return msgspec.structs.replace(leadership, proposed_isr=tuple(sorted(isr)))


def refused(leadership: Leadership, error: StreamlogError) -> Leadership:
    """Handle the controller's rejection of the proposal.

    An epoch mismatch may mean that the controller already accepted an earlier attempt of this proposal. The
    proposal then stays in the maximal ISR until the cluster image is updated. It is dropped only if the
    epochs match and the proposed ISR itself is invalid.

    Source: Kafka Partition.handleAlterPartitionError (only OPERATION_NOT_ATTEMPTED and INELIGIBLE_REPLICA
    reset it).
    """
    if isinstance(error, (IneligibleReplicaError, InvalidRequestError)):
        return msgspec.structs.replace(leadership, proposed_isr=None)
    return leadership


def updated(
    leadership: Leadership,
    replicas: tuple[int, ...],
    isr: tuple[int, ...],
    partition_epoch: int,
    unavailable: frozenset[int],
    now_ms: int,
    broker_epochs: Mapping[int, int] = {},
) -> Leadership:
    """Apply a cluster image update in which the leader stays the same. An older image is ignored.

    `broker_epochs` holds the brokers' current epochs. A follower's progress from an earlier broker epoch is
    discarded, because it may have lost those records, for example in a power failure (KIP-841, KIP-903).
    """
    if partition_epoch < leadership.partition_epoch:
        return leadership
    is_newer = partition_epoch > leadership.partition_epoch
    followers = {
        follower: _progress_in_epoch(leadership.followers.get(follower), broker_epochs.get(follower, -1))
        for follower in replicas
        if follower != leadership.broker_id
    }
    return msgspec.structs.replace(
        leadership,
        replicas=replicas,
        isr=isr,
        partition_epoch=partition_epoch,
        followers=followers,
        proposed_isr=None if is_newer else leadership.proposed_isr,
        unavailable=unavailable,
    )


def _progress_in_epoch(progress: FollowerProgress | None, broker_epoch: int) -> FollowerProgress:
    if progress is None or -1 < progress.broker_epoch < broker_epoch:
        return FollowerProgress()
    return progress
