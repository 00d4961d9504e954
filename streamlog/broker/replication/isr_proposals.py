"""The leader's side of ISR changes: detect lagging followers, propose changes and handle the results.

    a follower lags too long --> propose removing it --+
    a follower has caught up --> propose adding it ----+--> AlterPartition
        accepted: the image changes --> `changed`
        rejected                    --> `leadership.refused`
        no response                 --> sent again

Invariants:
 1. A partition has at most one proposal in flight. It is resent every `PROPOSAL_RETRY_MS` until there is a
    response.
 2. Every partition that may have a lagging follower is in `behind`, until a check finds that all its
    followers have caught up.
 3. Everything except queries and `_send` runs inside the broker's turns (rounds of request processing). That
    code changes this object only after the commit, in `Turn.effects`.
 4. A healthy follower is not removed for lag that its leader has caused. After a slow commit, a pause or a
    jump of the clock, it gets `replica.lag.time.max.ms` to fetch.

Sources: KIP-497; Kafka Partition.maybeShrinkIsr, AlterPartitionManager.
"""

from collections.abc import Callable
from typing import Final

from streamlog.broker.partitions.partition import Partition
from streamlog.broker.requests.replica_requests import IsrRefused, alter_partition
from streamlog.broker.turns.turn import Pending, Turn
from streamlog.core.cluster.cluster_image import is_own_topic
from streamlog.core.replica import leadership as rules
from streamlog.core.replica.leadership import LagLimits, Leadership
from streamlog.errors import NotControllerError, StreamlogError
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.drafts import PartitionDraft
lazy from streamlog.broker.replication.transport import Transport
lazy from streamlog.config import ClusterConfig

PROPOSAL_RETRY_MS: Final = 500
"""The delay before an unanswered proposal is resent."""


class IsrProposals:
    """The ISR management for the partitions that one broker leads."""

    def __init__(
        self, broker: Broker, peers: Transport, move_high_watermark: Callable[[Turn, PartitionDraft], None]
    ) -> None:
        self._broker = broker
        self._peers = peers
        self._move_high_watermark = move_high_watermark
        self.behind: dict[Partition, None] = {}
        self.proposals: dict[Partition, tuple[int, int]] = {}
        """For each proposal in flight, when it was last sent (in ms) and first sent (in us)."""
        self.next_check_ms: int | None = None
        self.stalled_ms = rules.NEVER_MS
        """The end of the last period in which this broker could not serve its followers."""
        self._messages: tuple[Turn, list[tuple[Partition, Leadership]]] | None = None
        """The current turn and the proposals that it has made."""
        self.counts = peers.counts.broker(broker.id)
        self.configure(broker.config)

    def __repr__(self) -> str:
        return f"IsrProposals(broker {self._broker.id}, {len(self.behind)} behind, {len(self.proposals)} proposed)"

    @property
    def is_busy(self) -> bool:
        """Whether any follower may be lagging or any proposal is in flight."""
        return bool(self.behind or self.proposals)

    def configure(self, config: ClusterConfig) -> None:
        self.limits = LagLimits(config.replica_lag_time_max_ms, config.replica_lag_max_messages)
        self.next_check_ms = None

    def monitor(self, partition: Partition) -> None:
        """Start checking a partition for lagging followers."""
        self.behind[partition] = None
        if self.next_check_ms is None:
            self._broker.has_earlier_deadline = True

    def forget(self, partition: Partition) -> None:
        """Stop tracking a partition that was deleted or has another leader. Idempotent."""
        self.behind.pop(partition, None)
        self.proposals.pop(partition, None)

    def changed(self, partition: Partition, old: tuple[int, ...], new: tuple[int, ...]) -> None:
        """Record that the image has a new ISR for a partition."""
        sent = self.proposals.pop(partition, None)
        self.monitor(partition)
        if not is_own_topic(partition.topic):
            self.counts.isr_expands += not set(new) <= set(old)
            self.counts.isr_shrinks += not set(old) <= set(new)
        if sent is not None:
            took_us = self._broker.runtime.clock.monotonic_us() - sent[1]
            self._peers.counts.isr_change_times.update(took_us / 1_000)
        self._peers.trace(f"isr of {partition.name} {list(old)} => {list(new)}")

    # -- proposals -------------------------------------------------------------------------------------------

    def propose(
        self, turn: Turn, draft: PartitionDraft, leadership: Leadership, isr: tuple[int, ...]
    ) -> None:
        """Propose a new ISR to the controller."""
        proposal = rules.proposed(leadership, isr)
        proposal.check_invariants()
        draft.lead(proposal)
        partition = draft.partition
        sent = turn.now_ms, self._broker.runtime.clock.monotonic_us()

        def effect() -> None:
            self.proposals[partition] = sent
            self.next_check_ms = None  # makes `next_deadline_ms` schedule an earlier check
            self._broker.has_earlier_deadline = True

        turn.effects.append(effect)
        self._queue_proposal(turn, partition, proposal)

    def _queue_proposal(self, turn: Turn, partition: Partition, proposal: Leadership) -> None:
        """Queue a proposal to be sent after the turn, together with the turn's other proposals.

        One callback sends them in a loop, and each result is applied before the next proposal is sent. With a
        callback per proposal, the call stack would grow by one level for every partition.
        """
        if self._messages is None or self._messages[0] is not turn:
            messages: list[tuple[Partition, Leadership]] = []
            self._messages = turn, messages
            turn.effects.append(lambda: setattr(self, "_messages", None))
            self._broker.after_turn(turn, lambda: self._send_all(messages, turn.now_ms))
        self._messages[1].append((partition, proposal))

    def _send_all(self, messages: list[tuple[Partition, Leadership]], sent_ms: int) -> None:
        for partition, proposal in messages:
            self._send(partition, proposal, sent_ms)

    def _send(self, partition: Partition, proposal: Leadership, sent_ms: int) -> None:
        """Send a proposal to the controller if it is still current. Called outside turns."""
        if partition.leadership is not proposal and (
            partition.leadership is None or partition.leadership.proposed_isr != proposal.proposed_isr
        ):
            return
        request = alter_partition(self._broker.id, self._broker.epoch, partition, proposal)

        def answered(pending: Pending) -> None:
            # NotControllerError counts as no response: the proposal is resent after PROPOSAL_RETRY_MS.
            error = pending.error
            if isinstance(error, StreamlogError) and not isinstance(error, NotControllerError):
                self._broker.offer(IsrRefused(partition, proposal.partition_epoch, sent_ms, error))

        self._peers.send_to_controller(self._broker.id, request, answered)

    def refused(self, turn: Turn, request: IsrRefused) -> bool:
        """Handle a rejected proposal. Return True if it was for the current partition epoch.

        In that case the image may be more recent than the leader's state, so the caller must reconcile them.
        """
        partition = request.partition
        draft = partition.draft(turn)
        leadership = draft.leadership
        if leadership is None or leadership.partition_epoch != request.partition_epoch:
            return False
        newest_ms, _ = self.proposals.get(partition, (request.sent_ms, 0))
        if newest_ms == request.sent_ms:  # otherwise it has been resent, and may still be accepted
            draft.lead(rules.refused(leadership, request.error))
        self.counts.isr_failures += 1
        return True

    # -- deadlines -------------------------------------------------------------------------------------------

    def on_tick(self, turn: Turn) -> None:
        """Propose removing the followers that have lagged too long, and resend unanswered proposals."""
        if self.next_check_ms is None or self.next_check_ms > turn.now_ms:
            return
        is_late = turn.now_ms - self.next_check_ms > self.limits.time_max_ms // 4
        stalled_ms = turn.now_ms if is_late else self.stalled_ms
        has_stalled = turn.now_ms - stalled_ms <= self.limits.time_max_ms
        level: list[Partition] = []
        for partition in list(self.behind):
            draft = partition.draft(turn)
            leadership = draft.leadership
            state = draft.state
            if leadership is None:
                level.append(partition)
                continue
            out = rules.lagging(leadership, state, turn.now_ms, self.limits)
            if has_stalled:
                out = tuple(b for b in out if not self._peers.is_healthy(b, self._broker.id))
            if out:
                self.propose(turn, draft, leadership, tuple(b for b in leadership.isr if b not in out))
            self._move_high_watermark(turn, draft)  # a lagging non-ISR follower no longer holds it back
            if all(p.log_end_offset == state.log_end_offset for p in leadership.followers.values()):
                level.append(partition)
        late = [p for p, sent in self.proposals.items() if turn.now_ms - sent[0] >= PROPOSAL_RETRY_MS]
        known = {partition: partition.draft(turn).leadership for partition in late}
        again = {p: term for p, term in known.items() if term is not None and term.proposed_isr is not None}
        for partition, leadership in again.items():
            self._queue_proposal(turn, partition, leadership)

        def effect() -> None:
            self.next_check_ms = None
            self.stalled_ms = stalled_ms
            self._broker.has_earlier_deadline = True
            for partition in level:
                self.behind.pop(partition, None)
            for partition in late:
                sent = self.proposals.pop(partition, None)  # None if this turn handled the response
                if sent is not None and partition in again:
                    self.proposals[partition] = turn.now_ms, sent[1]

        turn.effects.append(effect)

    def next_deadline_ms(self, now_ms: int) -> int | None:
        """Return when `on_tick` next has work to do."""
        if not self.is_busy:
            return None
        if self.next_check_ms is None:
            pause_ms = max(1, self.limits.time_max_ms // 2)
            if self.proposals:
                pause_ms = min(pause_ms, PROPOSAL_RETRY_MS)
            self.next_check_ms = now_ms + pause_ms
        return self.next_check_ms
