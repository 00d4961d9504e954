"""The group coordinator: it runs the rules of `core.group` and stores their state in `__consumer_offsets`.

    JoinGroup, SyncGroup, Heartbeat, OffsetCommit, ... --> GroupMachine --> members, generations, offsets

The shared logic is in `coordinator`. This module adds what is specific to groups: checking that committed
partitions exist, handling deleted topics, dropping unused groups, and lookups for in-process members.

Sources: Kafka GroupCoordinatorService, GroupCoordinatorShard.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import msgspec

from streamlog.broker.coordinators.coordinator import Coordinator, not_coordinator
from streamlog.broker.coordinators.coordinator_shard import CoordinatorShard, MachineDraft, ShardDraft
from streamlog.broker.coordinators.hosted_group import HostedGroup
from streamlog.broker.coordinators.offset_commits import check_stable, of_known_partitions
from streamlog.broker.requests.api import GroupRequest
from streamlog.broker.turns.pending import DEFER, Pending, Turn, wait_until_processed
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.core.group import group_events as events
from streamlog.core.group.group_draft import GroupChanged, OffsetsHeld, OffsetsStored
from streamlog.core.group.group_machine import GroupMachine
from streamlog.core.group.group_records import decode_key
from streamlog.core.group.group_state import GroupLimits, State
from streamlog.core.machine import IMMEDIATE_TOKEN, Decision
from streamlog.errors import InvalidProducerEpochError, StreamlogError
from streamlog.record import OffsetAndMetadata, TopicPartition
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.partitions.producer_states import check_verified, state_of

MEMBER_NAME_CHARACTERS_MAX: Final = 1_000


class GroupCoordinator(Coordinator):
    """The groups that one broker coordinates. Everything except lookups runs inside the broker's turn."""

    topic = CONSUMER_OFFSETS_TOPIC
    has_only_sessions = True

    def __init__(self, broker: Broker) -> None:
        super().__init__(broker)
        config = broker.config
        self._limits = GroupLimits(
            session_timeout_min_ms=config.group_min_session_timeout_ms,
            session_timeout_max_ms=config.group_max_session_timeout_ms,
            members_max=config.group_max_size,
            initial_rebalance_delay_ms=config.group_initial_rebalance_delay_ms,
            offsets_retention_ms=config.offsets_retention_minutes * 60_000,
            consumer_session_timeout_ms=config.group_consumer_session_timeout_ms,
            consumer_heartbeat_interval_ms=config.group_consumer_heartbeat_interval_ms,
        )

    # -- lookups, from any thread ----------------------------------------------------------------------------

    def group(self, group_id: str) -> HostedGroup | None:
        """Return the group, or None if it does not exist."""
        found: HostedGroup | None = self.find(group_id)
        return found

    def get_or_create(self, group_id: str) -> HostedGroup:
        """Return the group, creating an empty one if needed, so that a member can watch it before joining."""
        partition = self.home_of(group_id)
        shard = self.load(partition)
        with self._load_lock:  # otherwise a concurrent unload would not notify the new watcher
            if self._shards.get(partition.number) is not shard:
                raise not_coordinator(group_id, partition)
            found: HostedGroup = shard.machines.get(group_id) or self.make(group_id, shard)
            found.is_idle = False
            return found

    def groups(self) -> list[HostedGroup]:
        """Return all groups that this broker coordinates, sorted by name."""
        self.load_all()
        return sorted(self.all(), key=lambda hosted: hosted.name)

    def committed(
        self, group_id: str, partitions: Sequence[TopicPartition] | None, *, for_guest: bool = False
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the replicated committed offsets of `partitions`, or of all partitions if it is None.

        Partitions without a committed offset are omitted. As in Kafka, the records of a transaction whose
        offsets are returned are below any high watermark that is read afterwards. That can take a short wait,
        except `for_guest`, because a guest reads high watermarks from the stores.

        Raises:
            UnstableOffsetCommitError: A requested partition has a pending offset in a transaction (KIP-447).
            CoordinatorLoadInProgressError: A new leader does not yet know which records are replicated.
        """
        hosted = self.group(group_id)
        if hosted is None:
            return {}
        self.check_readable(hosted.partition)

        def ask(machine: GroupMachine) -> dict[TopicPartition, OffsetAndMetadata]:
            check_stable(machine, partitions or ())
            return machine.current_offsets(partitions, self._broker.metadata.image.topics)

        offsets = hosted.replicated(ask)
        # One turn can write a whole transaction, and it applies the offsets before it publishes the records.
        turn = self._broker.unfinished
        if not for_guest and turn is not None and turn.committed and hosted.shard in turn.shard_drafts:
            self._broker.wait_until_finished(turn)
        return offsets

    def has_unreplicated_writes(self, group_id: str) -> bool:
        """Return whether this broker coordinates a group, and its partition has records above the high watermark."""
        partition = self.home_of(group_id)
        state = partition.state
        return partition.serves and state.high_watermark < state.log_end_offset

    def expire(self) -> None:
        """Ask every group to expire its old offsets, without waiting for the result."""
        event = events.ExpireOffsets(self._broker.config.offsets_retention_minutes * 60_000)
        for hosted in self.groups():
            self._broker.post(GroupRequest(hosted.name, event))

    def forget_topic(self, topic: str) -> None:
        """Delete the offsets of a deleted topic, so that they do not apply to a new one with the same name.

        This waits for completion, because another thread may be running the turns. If a group cannot be
        written now, or its broker does not respond, its offsets are deleted when it is next loaded.
        """
        posted = [
            self._broker.post(GroupRequest(hosted.name, events.TopicsDeleted((topic,))))
            for hosted in self.groups()
            if topic in hosted.machine.topics_with_offsets()
        ]
        wait_until_processed(self._broker, posted)

    # -- deciding --------------------------------------------------------------------------------------------

    def new_machine(self, name: str) -> GroupMachine:
        return GroupMachine(name, self._limits, self._broker.incarnation, self.new_member_id)

    def new_member_id(self, client_id: str) -> str:
        # Truncate the client id so that the member id always fits in a record.
        name = client_id[:MEMBER_NAME_CHARACTERS_MAX] or "consumer"
        return f"{name}-{self._broker.runtime.random.getrandbits(128):032x}"

    def name_of(self, key: bytes) -> str | None:
        decoded = decode_key(key)
        return None if decoded is None else decoded.group_id

    def host(self, name: str, shard: CoordinatorShard) -> HostedGroup:
        return HostedGroup(name, self.new_machine(name), shard)

    def event_when_late(self, late_ms: int) -> object:
        return events.ExtendDeadlines(late_ms + self._limits.session_timeout_min_ms)

    def decide_event(self, turn: Turn, staged: MachineDraft, pending: Pending, event: Any) -> object:
        if staged.decisions and staged.machine.state is State.DEAD:
            return DEFER  # the group was deleted in this turn; the next turn gets a new one
        if type(event) is events.AwaitReplication:
            self.stage(
                turn, staged, Decision([], [], [(IMMEDIATE_TOKEN, None)], awaits_replication=True), pending
            )
            return None
        hosted = staged.hosted
        unknown = None
        if isinstance(event, events.OffsetCommit):
            event, unknown = self._with_known_topics(turn, staged, pending, event)
        elif isinstance(event, events.ConsumerGroupHeartbeat):
            event = self.with_token(pending, event, topics=self._broker.metadata.image.topics)
        else:
            event = self.with_token(pending, event)
        decision = staged.machine.handle(event, self._time_of(turn), turn.wall_ms)
        if type(event) is events.Heartbeat and event.awaits_replication:
            decision = msgspec.structs.replace(decision, awaits_replication=True)
        if unknown:
            for _, answer in decision.replies:
                if type(answer) is events.OffsetCommitReply:
                    answer.errors.update(unknown)
        self.stage(turn, staged, decision, pending)
        if type(event) is events.ExpireOffsets:
            turn.effects.append(partial(self._drop_if_idle, hosted, hosted.is_idle))
        hosted.is_idle = False
        return None

    def _with_known_topics(
        self, turn: Turn, staged: MachineDraft, pending: Pending, commit: events.OffsetCommit
    ) -> tuple[events.OffsetCommit, dict[TopicPartition, StreamlogError | None]]:
        """Add topic ids to a commit and remove unknown partitions. Also return an error for each of them."""
        if type(commit) is events.TxnOffsetCommit:
            _check_epoch(turn, staged.hosted.partition, commit)
        member = staged.machine.group.consumers.get(commit.member_id)
        if member is not None:  # its offsets belong to the assigned topics, even if they have been recreated
            assigned_ids = {topic: topic_id for topic, _, topic_id in member.held}
            commit = msgspec.structs.replace(commit, topic_ids=assigned_ids)
        topic_ids, unknown = of_known_partitions(commit, self._broker.metadata.image.topics)
        commit = self.with_token(pending, commit, topic_ids=topic_ids)
        if unknown:
            known = {tp: offset for tp, offset in commit.offsets.items() if tp not in unknown}
            commit = msgspec.structs.replace(commit, offsets=known)
        return commit, unknown

    def consider(self, turn: Turn, name: str, event: Any) -> tuple[MachineDraft, Decision[Any]]:
        """Decide a commit without staging it. Offsets of topics deleted in the meantime are left out."""
        topic_ids, unknown = of_known_partitions(event, self._broker.metadata.image.topics)
        known = {tp: offset for tp, offset in event.offsets.items() if tp not in unknown}
        event = msgspec.structs.replace(event, offsets=known, topic_ids=topic_ids)
        staged, decision = super().consider(turn, name, event)
        for _, answer in decision.replies:
            for error in answer.errors.values():  # type: ignore[union-attr]
                if error is not None:
                    raise error
        return staged, decision

    def _drop_if_idle(self, hosted: HostedGroup, was_idle: bool) -> None:
        """Drop a group with no members or stored state if it was not used since the last expiry check."""
        hosted.is_idle = hosted.machine.is_vacant and not hosted.watches
        if hosted.is_idle and was_idle:
            self.drop(hosted)

    def count(self, draft: ShardDraft) -> None:
        counters = self._broker.group_counters
        if counters is None:
            return
        for staged in draft.machines.values():
            for decision in staged.decisions:
                for change in decision.changes:
                    kind = type(change)
                    if kind is OffsetsStored:
                        if change.counted_as:
                            counters.offsets[change.counted_as] += len(change.offsets)
                    elif kind is OffsetsHeld:
                        counters.offsets["commit"] += len(change.records)
                    elif kind is GroupChanged and change.state.state in (State.STABLE, State.EMPTY):
                        hosted = staged.hosted
                        generation = change.state.generation
                        if generation != hosted.stable_generation:
                            counters.rebalanced(
                                hosted.name, len(change.state.members or change.state.consumers)
                            )
                        hosted.stable_generation = generation

    # -- loading ---------------------------------------------------------------------------------------------

    def on_loaded(self, shard: CoordinatorShard) -> None:
        now_ms = self._clock.monotonic_ms()
        wall_ms = self._broker.clock.wall_ms()
        topics = self._broker.metadata.image.topics
        topic_ids = {name: image.topic_id for name, image in topics.copy().items()}
        for hosted in shard.machines.values():
            # Remove the members of a killed process. Every load does this again, so it need not be written to
            # the log.
            machine = hosted.machine
            machine.apply(machine.finish_loading(now_ms, wall_ms, self._broker.metadata.member_survives))
            stale = machine.drop_stale_offsets(topic_ids) + machine.stale_held_offsets(topic_ids)
            if stale:
                self._broker.force_enqueue(GroupRequest(hosted.name, events.StaleOffsets(stale)))
            # A crash may have occurred between deleting a topic and deleting its offsets.
            gone = sorted(machine.topics_with_offsets() - topic_ids.keys())
            if gone:
                self._broker.force_enqueue(GroupRequest(hosted.name, events.TopicsDeleted(tuple(gone))))
            hosted.publish()
            hosted.stable_generation = machine.generation


def _check_epoch(turn: Turn, partition: Partition, event: events.TxnOffsetCommit) -> None:
    """Raise InvalidProducerEpochError or InvalidTxnStateError if the commit's transaction has ended."""
    known = state_of(turn, partition, event.producer_id)
    if known is not None and known.producer_epoch > event.producer_epoch:
        raise InvalidProducerEpochError(
            f"producer {event.producer_id} cannot commit offsets with stale epoch {event.producer_epoch}: "
            f"its current epoch in {partition.name} is {known.producer_epoch}",
            producer_id=event.producer_id,
            producer_epoch=event.producer_epoch,
            current_epoch=known.producer_epoch,
        )
    if event.keeps_epoch:
        check_verified(known, partition, event.verified)
