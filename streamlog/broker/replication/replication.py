"""Replication within one broker: leader and follower roles, follower fetches, the ISR and acknowledgements.

    cluster image --Reconcile--> become the leader (and record the epoch at the log end) or a follower
    Produce acks=all --append--> parked (`acknowledgements`) --followers fetch past it--> reply
    FollowerFetch --> check epochs, record progress, move the high watermark, grow the ISR (`isr_proposals`)

`core.replica` makes the decisions. This module runs them inside the broker's turns, and manages the drafts,
the checkpoints and the parked (delayed) requests. Partitions with one replica bypass the replication
protocol. The glossary in docs/internals/architecture.md defines turn, draft and image.

Invariants:
 1. A leader durably records its epoch in the partition's epoch list before it appends in that epoch.
 2. A partition whose metadata changed stays in `dirty` until a turn has updated its role, and remains there
    if it changed again in the meantime. If that turn cannot write, it is retried until it can.
 3. A high watermark that moved without an append is written within
    `replica.high.watermark.checkpoint.interval.ms`.

Sources: Kafka Partition, ReplicaManager, DelayedProduce.
Not implemented: replication quotas, tiered storage.
"""

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from streamlog.broker.partitions.drafts import PartitionDraft
from streamlog.broker.partitions.leader_minimum import with_minimum
from streamlog.broker.partitions.maintenance import MoveHighWatermarks
from streamlog.broker.partitions.partition import Partition, known_epochs, load_epochs, save_epochs
from streamlog.broker.replication.acknowledgements import Acknowledgements
from streamlog.broker.replication.copying import append_as_follower
from streamlog.broker.replication.delayed_deletes import DelayedDeletes
from streamlog.broker.replication.fetch_scheduler import Need
from streamlog.broker.replication.isr_proposals import IsrProposals
from streamlog.broker.replication.serving_followers import not_leader, serve_follower
from streamlog.broker.requests.replica_requests import (
    AppendAsFollower,
    FollowerFetch,
    ForgetReplica,
    IsrRefused,
    RaiseHighWatermarks,
    Reconcile,
    SaveHighWatermarks,
)
from streamlog.broker.turns.retries import is_transient
from streamlog.broker.turns.turn import Pending, Turn
from streamlog.core.cluster.cluster_image import NO_LEADER, PartitionImage
from streamlog.core.replica import leadership as rules
from streamlog.core.replica.leader_epochs import UNDEFINED, EpochHistory
from streamlog.core.replica.leadership import Leadership
from streamlog.core.replica.replica import ReplicaState, committed_up_to
from streamlog.errors import NotCoordinatorError, NotEnoughReplicasError, StreamlogError
from streamlog.errors.wording import plural
from streamlog.storage import log
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.replication.transport import Transport
lazy from streamlog.config import ClusterConfig
lazy from streamlog.format.batch import Batch

type Key = tuple[str, int]

RECONCILE_PARTITIONS_MAX: Final = 512
"""The most partitions to reconcile in one turn. The rest follow in later turns."""
NEWEST_BYTES_MAX: Final = 64 * 1024
"""The largest batch to cache in `newest`.

Larger batches are read from the store: the read is cheap compared with replicating them, and the cache could
hold on to them indefinitely.
"""
ROLE_WAIT_MS: Final = 1_000
POLL_INTERVAL_MS: Final = 10
"""An append counts a fetch for the followers at the log end if their last one is older than this."""
_FOLLOWER_REQUESTS: Final = (AppendAsFollower, FollowerFetch)
_REQUESTS: Final = (
    Reconcile,
    IsrRefused,
    MoveHighWatermarks,
    RaiseHighWatermarks,
    ForgetReplica,
    SaveHighWatermarks,
)


LAG_TIME_MS_MIN: Final = 100
"""With a lower `replica.lag.time.max.ms`, a delayed copy would be a noticeable part of a follower's lag."""


def has_default_timing(config: ClusterConfig) -> bool:
    """Return whether a broker's options leave it open when followers fetch, as the defaults do."""
    return (
        config.replica_fetch_min_bytes <= 1
        and config.replica_lag_time_max_ms >= LAG_TIME_MS_MIN
        and config.replica_lag_max_messages is None
    )


class Replication:
    """The replication state of one broker. Everything except `mark` and the queries runs in its turns."""

    def __init__(self, broker: Broker, peers: Transport) -> None:
        self._broker = broker
        self.peers = peers
        self.isr_proposals = IsrProposals(broker, peers, self.move_high_watermark)
        self.dirty: dict[Key, int] = {}
        self.acknowledgements = Acknowledgements(broker)
        self.deletes = DelayedDeletes(broker)
        self.unsaved: dict[Partition, None] = {}
        """Partitions whose high watermark has moved without an append."""
        self._unsaved_since_ms = 0
        self.truncations = 0
        self.trace = peers.trace
        self.newest: dict[Partition, Batch] = {}
        """A one-entry cache of the most recently stored batch, which followers are about to fetch."""
        self.has_default_timing = has_default_timing(broker.config)
        broker.deciders.update(dict.fromkeys(_REQUESTS, self.decide))
        broker.deciders[FollowerFetch] = partial(serve_follower, broker, self)
        broker.deciders[AppendAsFollower] = partial(append_as_follower, broker, self)

    def __repr__(self) -> str:
        return f"Replication(broker {self._broker.id}, {self.acknowledgements.count} parked, {len(self.dirty)} dirty)"

    def configure(self, config: ClusterConfig) -> None:
        self.peers.clear_fetcher_cache()
        self.isr_proposals.configure(config)
        self.has_default_timing = has_default_timing(config)

    def decide(self, turn: Turn, pending: Pending, request: object) -> None:
        """Handle one of the less frequent replication requests."""
        match request:
            case Reconcile():
                return self.reconcile(turn, pending)
            case IsrRefused():
                if self.isr_proposals.refused(turn, request):
                    self.take_role(turn, request.partition)
            case MoveHighWatermarks():
                for partition in list(self._broker.partitions.values()):
                    self.move_high_watermark(turn, partition.draft(turn))
            case RaiseHighWatermarks():
                for topic, number, log_id, end in request.ends:
                    with suppress(StreamlogError):  # the replica was deleted, or is corrupt
                        draft = self._broker.partition(topic, number).draft(turn)
                        if draft.partition.log_id == log_id:
                            draft.state = committed_up_to(draft.state, draft.epochs, end)
            case ForgetReplica():
                turn.effects.append(lambda: self.forget(request.partition))
            case SaveHighWatermarks():
                if self.unsaved:
                    self._save_marks(turn)
        turn.reply(pending, None)

    def only_replicates(self, turn: Turn) -> bool:
        """Return whether a turn only writes or copies records that no client can see or rely on yet."""
        for pending, _, error in turn.replies:
            if error is not None or type(pending.request) not in _FOLLOWER_REQUESTS:
                return False
        for draft in turn.partition_drafts.values():
            state = draft.state
            before = draft.before
            if state.log_start_offset != before.log_start_offset or state.leader_epoch != before.leader_epoch:
                return False
            is_leader = draft.leadership is not None or draft.has_one_replica
            if is_leader and state.high_watermark != before.high_watermark:
                return False
        return not self.deletes.parked

    def apply(self, turn: Turn) -> None:
        """Apply a turn's drafts, and notify the followers and the parked requests. Idempotent."""
        for draft in turn.partition_drafts.values():
            partition = draft.partition
            leadership = draft.leadership
            state = draft.state
            before = draft.before
            if draft.producers and partition.producers is not None:
                partition.producers.take(draft, turn.wall_ms)
            partition.leadership = leadership
            partition.epochs = draft.epochs
            if state is before:
                continue
            partition.publish(state)
            if partition.view is None:
                continue  # this turn dropped the partition
            if leadership is not None:
                if draft.is_written:  # otherwise only the high watermark moved, so there is nothing to fetch
                    self._notify_lagging_followers(turn, partition, leadership, before)
                if state.high_watermark != before.high_watermark:
                    self.acknowledgements.release(partition, leadership, state)
            if not draft.is_written and partition not in self.unsaved:
                self.unsaved[partition] = None
                if len(self.unsaved) == 1:
                    self._unsaved_since_ms = turn.now_ms
                    self._broker.due_by(self._save_deadline_ms())
        if self.deletes.parked:
            self.deletes.release(turn)
        if turn.slow_commit_ms is not None:
            self.isr_proposals.stalled_ms = self._broker.clock.monotonic_ms()

    # -- roles -----------------------------------------------------------------------------------------------

    def mark(self, keys: list[Key], version: int) -> None:
        """Mark partitions whose metadata changed. Thread-safe; the caller must then post `Reconcile`."""
        for key in keys:
            self.dirty[key] = version

    def wait_for_role(self, partition: Partition) -> None:
        """Wait for a newly loaded partition to become a leader or follower.

        Inside a turn, return immediately, because that turn assigns the role.
        """
        broker = self._broker
        if broker.is_runner or broker.paused:
            return
        # Mark it again: another thread's turn may have cleared the mark before the partition was visible.
        self.dirty.setdefault((partition.topic, partition.number), 0)
        try:
            broker.call(Reconcile(), ROLE_WAIT_MS)
        except StreamlogError:
            return  # reads and writes will report that the partition is not served
        if partition.leadership is not None:
            # Let the followers confirm what is already replicated before a client requests the end offset.
            self.peers.fetch_scheduler.fetch_until(lambda: None, lambda: is_readable(partition))

    def reconcile(self, turn: Turn, pending: Pending) -> None:
        """Give each partition in `dirty` the role that the cluster image assigns to it."""
        pending.on_done = self._on_reconciled
        # Copied atomically, since other threads can add marks at any time.
        taken = list(self.dirty.items())[:RECONCILE_PARTITIONS_MAX]
        for key, _ in taken:
            partition = self._broker.partitions.get(key)
            if partition is not None:
                self.take_role(turn, partition)
        turn.effects.append(lambda: self._clean(taken))
        turn.reply(pending, None)

    def _on_reconciled(self, pending: Pending) -> None:
        if is_transient(pending.error):
            self.peers.reconcile_later(self._broker)

    def _clean(self, taken: list[tuple[Key, int]]) -> None:
        for key, version in taken:
            newest = self.dirty.pop(key, version)  # also atomic
            if newest != version:
                self.dirty.setdefault(key, newest)
        if self.dirty:
            self._broker.force_enqueue(Reconcile())

    def take_role(self, turn: Turn, partition: Partition) -> None:
        """Give this replica the role that the cluster image assigns to it."""
        if turn.shard_drafts:
            self._broker.coordinators.write_staged(turn)  # staged under the previous role
        topic = self._broker.image.topics.get(partition.topic)
        if topic is None or topic.topic_id != partition.topic_id or partition.number >= len(topic.partitions):
            return  # a DropTopic will follow, or this broker is isolated and has not heard of the partition
        of = topic.partitions[partition.number]
        if self._broker.id not in of.replicas:
            if self._broker.is_isolated:
                return  # it may have been given the replica since
            self._broker.on_coordinator_moved(turn, partition)
            partition.draft(turn).lead(None)  # rejects later requests in this turn
            turn.effects.append(lambda: self._broker.drop_logs([partition.log_id]))  # it was reassigned
            return
        draft = partition.draft(turn)
        leadership = draft.leadership
        if of.leader == self._broker.id:
            config = with_minimum(partition.config, self._broker.metadata.min_isr_for_elr(topic))
            if config is not partition.config:
                partition.configure(config)
            if leadership is None or leadership.leader_epoch < of.leader_epoch:
                self._become_leader(turn, draft, of)
            else:
                self._update_leadership(turn, draft, leadership, of)
        elif (
            leadership is not None
            or partition.leader_id != of.leader
            or partition.role_epoch != of.leader_epoch
        ):
            self._become_follower(turn, draft, of)

    def forget(self, partition: Partition) -> None:
        """Stop tracking a partition that was deleted or reassigned. Runs in a turn. Idempotent."""
        partition.leadership = None
        self.acknowledgements.fail(partition, not_leader(partition, self._broker.id))
        self.isr_proposals.forget(partition)
        self.unsaved.pop(partition, None)
        self.newest.pop(partition, None)

    def _become_leader(self, turn: Turn, draft: PartitionDraft, of: PartitionImage) -> None:
        partition = draft.partition
        state = draft.state
        entered = known_epochs(draft.epochs, state).entered(of.leader_epoch, state.log_end_offset)
        leadership = rules.become_leader(
            broker_id=self._broker.id,
            leader_epoch=of.leader_epoch,
            replicas=of.replicas,
            isr=of.isr,
            partition_epoch=of.partition_epoch,
            log_end_offset=state.log_end_offset,
            now_ms=turn.now_ms,
            unavailable=self._unavailable(of),
        )
        leadership.check_invariants()
        # Begin the transaction first, so that nothing is staged if the disk is full. It may use the reserved
        # space, because a full store needs a leader to serve reads and deletions.
        self._broker.transaction(turn, reclaiming=True)
        self.stage_epochs(turn, draft, entered)
        draft.lead(leadership)
        draft.state = msgspec.structs.replace(state, leader_epoch=of.leader_epoch)
        self.move_high_watermark(turn, draft)

        def lead() -> None:
            partition.take_role(self._broker.id, of.leader_epoch, True, len(of.replicas) == 1)
            self.isr_proposals.monitor(partition)
            self.trace(f"broker {self._broker.id} leads {partition.name} in epoch {of.leader_epoch}")

        turn.effects.append(lead)
        if partition.internal:
            # Resume the previous coordinator's unfinished work now, since no client may ever ask for it.
            load = partial(self._broker.coordinators.take_over, partition)
            self._broker.after_turn(turn, lambda: self.peers.retries.attempt(partition, load))

    def _become_follower(self, turn: Turn, draft: PartitionDraft, of: PartitionImage) -> None:
        partition = draft.partition
        state = draft.state
        self.stage_epochs(turn, draft, known_epochs(draft.epochs, state))
        draft.lead(None)
        draft.state = msgspec.structs.replace(state, leader_epoch=max(state.leader_epoch, of.leader_epoch))

        def follow() -> None:
            was_leader = partition.leadership is not None
            partition.take_role(of.leader, of.leader_epoch, False, False)
            self.isr_proposals.forget(partition)
            if was_leader:
                self.acknowledgements.fail(partition, not_leader(partition, self._broker.id))
            self.trace(
                f"broker {self._broker.id} follows {of.leader} in {partition.name}, epoch {of.leader_epoch}"
            )

        turn.effects.append(follow)
        key = (partition.topic, partition.number)
        self._broker.after_turn(turn, lambda: self.peers.notify_followers([self._broker.id], of.leader, key))
        self._broker.on_coordinator_moved(turn, partition)

    def _update_leadership(
        self, turn: Turn, draft: PartitionDraft, leadership: Leadership, of: PartitionImage
    ) -> None:
        """Update the ISR, replicas and unavailable brokers of a partition that this broker still leads."""
        partition = draft.partition
        epochs = {broker_id: known.broker_epoch for broker_id, known in self._broker.image.brokers.items()}
        updated = rules.updated(
            leadership=leadership,
            replicas=of.replicas,
            isr=of.isr,
            partition_epoch=of.partition_epoch,
            unavailable=self._unavailable(of),
            now_ms=turn.now_ms,
            broker_epochs=epochs,
        )
        if updated is leadership:
            return
        updated.check_invariants()
        draft.lead(updated)
        if updated.replicas != leadership.replicas:  # it may now have, or no longer have, a single replica
            role = (self._broker.id, partition.role_epoch, True, updated.has_one_replica)
            turn.effects.append(lambda: partition.take_role(*role))
        if updated.isr != leadership.isr:
            turn.effects.append(lambda: self.isr_proposals.changed(partition, leadership.isr, updated.isr))
        self.move_high_watermark(turn, draft)
        # A follower that was ineligible at its last fetch may be eligible now, but it will not fetch
        # again while the partition is idle, so check here. It must not be lagging: below the minimum ISR the
        # high watermark stands still, so a follower that was just removed would otherwise qualify again.
        end_offset = draft.state.log_end_offset
        limits = self.isr_proposals.limits
        joining = [
            follower
            for follower, progress in updated.followers.items()
            if rules.may_join(updated, draft.state, follower)
            and rules.is_caught_up(progress, end_offset, turn.now_ms, limits)
        ]
        if joining:
            self.isr_proposals.propose(turn, draft, updated, (*updated.isr, *joining))

    def on_loaded(self, partition: Partition, of: PartitionImage) -> None:
        """Initialize a loaded partition and schedule its role assignment.

        If this broker is the only replica and still leads in epoch 0, the partition skips role assignment and
        can serve requests immediately.
        """
        with self._broker.environment.snapshot() as snapshot:
            epochs = load_epochs(snapshot, partition.log_id, partition.state)
        partition.epochs = epochs
        # The broker's previous run wrote these records, and synced them when it closed its store.
        self._broker.flushing.synced_ends.setdefault(partition.log_id, partition.state.log_end_offset)
        is_sole_leader = of.replicas == (self._broker.id,) and of.leader == self._broker.id
        if is_sole_leader and epochs.latest_epoch in (of.leader_epoch, UNDEFINED) and of.leader_epoch == 0:
            return
        partition.take_role(NO_LEADER, -1, False, False)
        self.mark([(partition.topic, partition.number)], 0)
        self._broker.force_enqueue(Reconcile())

    def _unavailable(self, of: PartitionImage) -> frozenset[int]:
        image = self._broker.image
        return frozenset(broker for broker in of.replicas if not image.is_active(broker))

    # -- appending as the leader -----------------------------------------------------------------------------

    def check_leads(self, turn: Turn, draft: PartitionDraft, acks: int) -> Leadership | None:
        """Check that this broker may append a client's batch, and return the leadership state.

        Return None if the partition has one replica.

        Raises:
            NotLeaderOrFollowerError: This broker is not the leader.
            NotEnoughReplicasError: `acks` is all and the ISR is smaller than `min.insync.replicas`.
        """
        if self.dirty:
            self._catch_up(turn, draft.partition)
        if draft.has_one_replica:
            return None
        partition = draft.partition
        if draft.leadership is None:
            self.take_role(turn, partition)
        leadership = draft.leadership
        if leadership is None:
            raise not_leader(partition, self._broker.id)
        minimum = partition.config.min_insync_replicas
        if acks == -1 and len(leadership.isr) < minimum and rules.is_under_min_isr(leadership, minimum):
            raise NotEnoughReplicasError(
                f"{partition.name} has {plural(len(leadership.isr), 'in-sync replica')} "
                f"({_brokers(leadership.isr)}), fewer than min.insync.replicas={minimum}; writes with "
                "acks='all' are rejected until more replicas are in sync",
                topic=partition.topic,
                partition=partition.number,
                isr=leadership.isr,
                min_insync_replicas=minimum,
            )
        return leadership

    def check_coordinates(self, turn: Turn, partition: Partition) -> None:
        """Raise NotCoordinatorError unless this broker leads the given coordinator partition."""
        if self.dirty:
            self._catch_up(turn, partition)
        draft = partition.draft(turn)
        if draft.has_one_replica:
            return
        if draft.leadership is None:
            self.take_role(turn, partition)
        if draft.leadership is None:
            raise NotCoordinatorError(
                f"broker {self._broker.id} is not the leader of {partition.name}; the leader is broker "
                f"{partition.leader_id}",
                leader=partition.leader_id,
            )

    def _catch_up(self, turn: Turn, partition: Partition) -> None:
        """Apply a pending role change, so that a former leader does not execute queued writes."""
        if (partition.topic, partition.number) in self.dirty and self.peers.can_reach_metadata(
            self._broker.id
        ):
            self.take_role(turn, partition)

    def appended(self, turn: Turn, draft: PartitionDraft, batch: Batch, base_offset: int) -> None:
        """After the leader has staged a batch, update the high watermark and cache the batch in `newest`."""
        leadership = draft.leadership
        if leadership is None or len(leadership.isr) == 1:  # otherwise it moves when the ISR fetches
            self.move_high_watermark(turn, draft)
        else:
            draft.leadership = self._with_idle_polls(leadership, base_offset, turn.now_ms)
        if batch.size_bytes <= NEWEST_BYTES_MAX:
            newest = {draft.partition: batch.with_offsets(base_offset, draft.state.leader_epoch)}
            turn.effects.append(partial(setattr, self, "newest", newest))

    def _with_idle_polls(self, leadership: Leadership, end_offset: int, now_ms: int) -> Leadership:
        """Keep the time before an append out of the lag of the in-sync followers that are at `end_offset`."""
        for follower, progress in leadership.followers.items():
            if (
                now_ms - progress.last_caught_up_ms > POLL_INTERVAL_MS
                and progress.log_end_offset == end_offset
                and follower in leadership.isr
            ):
                polled_ms = self.peers.last_poll_ms(follower, self._broker.id, now_ms)
                leadership = rules.polled(leadership, follower, polled_ms)
        return leadership

    def move_high_watermark(self, turn: Turn, draft: PartitionDraft) -> None:
        """Stage the high watermark that results from the draft's current state."""
        leadership = draft.leadership
        state = draft.state
        if leadership is None:
            return
        mark = rules.high_watermark(
            leadership,
            state,
            draft.partition.config.min_insync_replicas,
            turn.now_ms,
            self.isr_proposals.limits,
        )
        if mark > state.high_watermark:
            draft.state = msgspec.structs.replace(state, high_watermark=mark)

    def _notify_lagging_followers(
        self, turn: Turn, partition: Partition, leadership: Leadership, before: ReplicaState
    ) -> None:
        """Notify the followers that are behind that there is data to fetch."""
        state = partition.state
        late: Iterable[int] = leadership.followers  # after an append, all followers are behind
        if state.log_end_offset <= before.log_end_offset:
            late = [
                follower
                for follower, progress in leadership.followers.items()
                if progress.log_end_offset != state.log_end_offset
                or progress.log_start_offset < state.log_start_offset
            ]
        if not late:
            return
        self.isr_proposals.monitor(partition)
        copy_delay = self.peers.copy_delay
        is_append = state.log_end_offset > before.log_end_offset
        if not is_append or partition.internal or self.acknowledgements.waits_for(partition):
            need = Need.REQUEST
        elif self._has_readers(partition, leadership):
            need = Need.READER
        elif (
            self.peers.runtime.wakes_cost
            and len(leadership.isr) > 1
            and self.peers.allows_shortcuts(self._broker.id, late)
            and copy_delay.delays(partition, before.log_end_offset, turn.requests[0].posted_us)
        ):
            return
        else:
            need = Need.NONE
        if copy_delay.first_offsets:
            copy_delay.end()
        self.peers.notify_followers(late, self._broker.id, (partition.topic, partition.number), need)

    def _has_readers(self, partition: Partition, leadership: Leadership) -> bool:
        """Return whether a consumer watches a partition, at its leader or at a follower in its rack."""
        if partition.watches:
            return True
        for follower_id in leadership.followers:
            follower = self.peers.running(follower_id)
            replica = (
                None if follower is None else follower.partitions.get((partition.topic, partition.number))
            )
            if replica is not None and replica.watches:
                return True
        return False

    def has_parked_requests(self) -> bool:
        """Return whether this broker holds a request until its followers have fetched."""
        return self.acknowledgements.is_waiting() or bool(self.deletes.parked)

    # -- epochs, checkpoints, deadlines ----------------------------------------------------------------------

    def stage_epochs(self, turn: Turn, draft: PartitionDraft, epochs: EpochHistory) -> None:
        """Write a changed epoch list in this turn's transaction."""
        if epochs is draft.epochs or epochs == draft.epochs:
            return
        epochs.check_invariants()
        transaction = self._broker.transaction(turn, reclaiming=True)  # first, as in `_become_leader`
        draft.epochs = epochs
        save_epochs(transaction, draft.partition.log_id, epochs)

    def on_tick(self, turn: Turn) -> None:
        """Do the work that is due: expire parked requests, shrink ISRs and write high watermarks."""
        turn.effects.append(lambda: self.acknowledgements.expire(turn.now_ms))
        self.isr_proposals.on_tick(turn)
        if self.unsaved and turn.now_ms >= self._save_deadline_ms():
            self._save_marks(turn)

    def _save_marks(self, turn: Turn) -> None:
        """Write the high watermarks that moved without an append."""
        saved = [partition for partition in self.unsaved if partition.view is not None]
        transaction = self._broker.transaction(turn, reclaiming=True)
        for partition in saved:
            log.put_checkpoint(transaction, partition.log_id, partition.draft(turn).state)
        turn.effects.append(self.unsaved.clear)

    def _save_deadline_ms(self) -> int:
        return self._unsaved_since_ms + self._broker.config.replica_high_watermark_checkpoint_interval_ms

    def next_deadline_ms(self, now_ms: int) -> int | None:
        """Return when `on_tick` next has work to do."""
        deadlines = (
            self.acknowledgements.next_deadline_ms(),
            self.deletes.next_deadline_ms(),
            self.isr_proposals.next_deadline_ms(now_ms),
            self._save_deadline_ms() if self.unsaved else None,
        )
        return min([deadline_ms for deadline_ms in deadlines if deadline_ms is not None], default=None)


def is_readable(partition: Partition) -> bool:
    """Return whether the end of the log may be reported to clients."""
    leadership = partition.leadership
    return leadership is None or rules.is_readable(leadership, partition.state)


def _brokers(ids: tuple[int, ...]) -> str:
    return "brokers " + ", ".join(map(str, ids)) if ids else "no broker"
