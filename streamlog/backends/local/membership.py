"""The non-blocking client side of the group protocol: join, sync, heartbeat and leave.

    UNJOINED --JoinGroup--> JOINING --reply--> SYNCING --reply--> STABLE --group rebalances--> UNJOINED ...

`advance` processes the responses that have arrived and then returns. The consumer calls it from `poll`, so
listeners run in the caller's thread, a join can span several polls, and a rebalance completes even if one
thread polls all members in rotation.

Invariants:
 1. At most one JoinGroup or SyncGroup is in flight, and its response is processed exactly once.
 2. With eager rebalancing, the member owns nothing between revocation and the next assignment. With
    cooperative rebalancing, it never gives up the partitions that it keeps.
 3. If the coordinator removes the member, its partitions are reported as lost, never as revoked.

Sources: Kafka AbstractCoordinator, ConsumerCoordinator; KIP-429 (cooperative), KIP-345 (static members).
Not implemented: KIP-848.
"""

from enum import Enum
from typing import Any, Final

import msgspec

from streamlog.backends.local.leaving import leave_group, warn_poll_timeout
from streamlog.backends.local.syncing import joined_as, sync_after
from streamlog.broker.turns.turn import Pending
from streamlog.broker.turns.watching import Watch, Watcher
from streamlog.client.metrics import MemberCounts
from streamlog.client.retrying import COORDINATOR_MOVES
from streamlog.config import ConsumerConfig
from streamlog.core.group import assignor, consumer_protocol
from streamlog.core.group import group_events as events
from streamlog.core.group.group_state import State as GroupPhase
from streamlog.errors import (
    FencedInstanceIdError,
    IllegalGenerationError,
    MemberIdRequiredError,
    RebalanceInProgressError,
    StreamlogError,
    StreamlogTimeoutError,
    UnknownMemberIdError,
)
from streamlog.record import TopicPartition
from streamlog.runtime import WARNING, Logger
lazy from streamlog.broker.coordinators.hosted_group import HostedGroup
lazy from streamlog.client.backend import WritableBackend
lazy from streamlog.client.consuming.assignment import Assignment
lazy from streamlog.core.group.group_state import GroupView
lazy from streamlog.runtime import Waiter

CLIENT_ID: Final = "streamlog"
TOPICS_CHECK_MS: Final = 200
"""Interval at which a waiting member checks for created, deleted or expanded topics."""


class Phase(Enum):
    """A member's state in the group protocol.

    UNJOINED  Send JoinGroup at the next poll.   sent => JOINING
    JOINING   Wait for the join to complete.     reply => SYNCING; error => UNJOINED
    SYNCING   Wait for the assignment.           reply => STABLE; error => UNJOINED
    STABLE    Read and send heartbeats.          rebalance, removal or new subscription => UNJOINED
    """

    UNJOINED = "unjoined"
    JOINING = "joining"
    SYNCING = "syncing"
    STABLE = "stable"


class Membership:
    """One member of one group, driven by its consumer."""

    has_left = False

    def __init__(
        self,
        backend: WritableBackend,
        config: ConsumerConfig,
        watcher: Watcher,
        assignment: Assignment,
    ) -> None:
        """Create a member. The consumer waits on `watcher`, and `assignment` receives rebalance events."""
        self.group_id = str(config.group_id)
        self.config = config
        self.member_id = ""
        self.generation = -1
        self.phase = Phase.UNJOINED
        # An in-process member generates its own ID, so it can leave before its first join is answered.
        self._generated_id = ""
        self.counts = MemberCounts()
        self.last_poll_ms = backend.runtime.clock.monotonic_ms()
        self.is_expelled = False
        self.is_waiting = False
        self.is_advancing = False  # true during `advance`, including its rebalance listeners
        self._has_ended = False
        self._backend = backend
        self._watcher = watcher
        self._assignment = assignment
        self._pending: Pending | None = None
        self._heartbeat: Pending | None = None  # the latest heartbeat
        self._heartbeat_leaders = -1  # the cluster's `leaders_version` when that heartbeat was sent
        self._last_reported: Pending | None = None
        # The JoinGroup whose response no thread has handled yet. The thread that pops it sends the SyncGroup.
        self._unclaimed: dict[Pending, bool] = {}
        # Set if another thread sent this member's SyncGroup: the join, the sync, and the partition counts
        # that the assignment is based on.
        self._early_sync: tuple[Pending, Pending, dict[str, int]] | None = None
        self._is_leader = False
        # The partitions owned before the last revocation, which the sticky assignor reports to the leader.
        self._last_owned: list[TopicPartition] = []
        self._assigned_counts: dict[str, int] = {}
        self._joined_topics: tuple[str, ...] = ()
        # The end offset of the metadata log at the last check for topic changes. -1 forces a check.
        self._topics_version = -1
        backend.ensure_offsets_topic()
        self._leaders_seen = -1
        self._not_before_ms = 0  # the earliest time to retry, for example when there is no coordinator
        self._join_deadline_ms = 0  # 0 unless the lack of a coordinator is keeping this member from joining
        self.hosted: HostedGroup | None = None  # None until a coordinator has been found
        self._group_watch: Watch | None = None
        # A separate watcher for the group, so that iteration need not check partition notifications.
        self._group_watcher = backend.watcher()
        self._group_watcher.waiter = watcher.waiter
        self.changes = self._group_watcher.ready
        """Non-empty once the group's state has changed."""
        self._find_coordinator()
        self.is_cooperative = all(
            assignor.ASSIGNORS[name].protocol is assignor.RebalanceProtocol.COOPERATIVE
            for name in config.partition_assignment_strategy
        )

    def __repr__(self) -> str:
        return f"Membership({self.group_id!r}, {self.member_id!r}, generation={self.generation}, {self.phase.value})"

    @property
    def heartbeat_interval_ms(self) -> int:
        return self.config.heartbeat_interval_ms

    @property
    def is_stable(self) -> bool:
        return self.phase is Phase.STABLE

    @property
    def is_joining(self) -> bool:  # the group may already be in a generation that this member has not seen
        return self.phase is Phase.JOINING

    @property
    def is_syncing(self) -> bool:
        """Whether the member has joined the new generation but has not received its assignment."""
        return self.phase is Phase.SYNCING

    @property
    def must_rejoin(self) -> bool:
        """Whether a rebalance is waiting for this member's next poll."""
        if self.phase is not Phase.STABLE:
            return self._pending is None or self._pending.done
        return self.is_expelled or (self.hosted is not None and self._is_outdated(self.hosted.view))

    def _is_outdated(self, view: GroupView) -> bool:
        is_running = view.state in (GroupPhase.STABLE, GroupPhase.COMPLETING_REBALANCE)
        return view.generation != self.generation or not is_running

    @property
    def is_settled(self) -> bool:
        """Whether the member is stable and no partition is waiting for a second cooperative rebalance."""
        if self.phase is not Phase.STABLE or self.hosted is None:
            return False
        if not self.is_cooperative:
            return True
        owners = self.hosted.view.owners()
        images = self._backend.topics
        counts = {topic: len(images[topic].partitions) for topic in self._joined_topics if topic in images}
        return all(
            TopicPartition(topic, number) in owners
            for topic, count in counts.items()
            for number in range(count)
        )

    @property
    def known_as(self) -> tuple[str, int]:
        # The member ID and generation, including those from an unprocessed join response.
        return joined_as(self._pending) or (self.member_id, self.generation)

    # -- advancing -----------------------------------------------------------------------------------------

    def advance(self) -> None:
        """Implement `GroupMember.advance`. Raises fatal group errors such as FencedInstanceIdError."""
        if (
            self.phase is Phase.STABLE
            and not self.changes
            and not self.is_expelled
            and self._topics_version == self._backend.metadata_version
            and self._leaders_seen == self._backend.leaders_version
            and self.hosted is not None
            and not self.hosted.is_gone
        ):
            return  # fast path: nothing has changed since the last call
        if self.is_advancing:
            return  # a listener called poll or commit; the outer call continues afterwards
        self.is_advancing = True
        self.changes.clear()
        try:
            self._take_steps()
        finally:
            self.is_advancing = False

    def recheck_subscription(self) -> None:
        """Force a check of the subscription, which may have changed."""
        self._topics_version = -1

    def next_check_in_ms(self) -> int:
        """Return how long to wait before checking for changes that send no notification. At least 1 ms."""
        if not self._not_before_ms:
            return TOPICS_CHECK_MS
        left_ms = self._not_before_ms - self._backend.runtime.clock.monotonic_ms()
        return left_ms if left_ms > 0 else TOPICS_CHECK_MS

    def _take_steps(self) -> None:
        while self._step():
            pass
        if self.phase is Phase.STABLE:
            self._join_deadline_ms = 0

    def wake_with(self, waiter: Waiter) -> None:
        """Wake `waiter` whenever the group's state changes."""
        self._group_watcher.waiter = waiter

    def sync_local_members(self) -> bool:
        """Send SyncGroup for this process's members whose joins have completed. Return whether any was sent.

        The members need not be polled for this. Without it, members that share a thread would all have to
        wait until the group leader is polled.
        """
        members = self._backend.heartbeats.members()
        local_members = [
            member
            for member in members
            if isinstance(member, Membership) and member.group_id == self.group_id
        ]
        return True in [member.sync_early() for member in local_members]

    def sync_early(self) -> bool:
        """Send this member's SyncGroup if its join has completed. Return whether it was sent.

        Any thread may call this. It only records the request; the consumer's own thread continues from there
        and runs the listeners.
        """
        join = self._pending
        if self.phase is not Phase.JOINING or join is None or not join.done or join.error is not None:
            return False
        if join not in self._unclaimed:
            return False  # another thread has sent it, or is sending it and will wake the consumer
        try:
            if not self._unclaimed.pop(join, False):
                return False
            event, counts = sync_after(join.reply, self.config.group_instance_id, self._backend.topics)
            self._early_sync = join, self._post_event(event), counts
        except BaseException as error:
            self._unclaimed[join] = True
            if not isinstance(error, StreamlogError):
                raise
            return False  # the consumer's own thread will get the same error
        finally:
            self._watcher.wake()
        return True

    def _find_coordinator(self) -> bool:
        """Find the group's current coordinator and watch the group there. Return False if there is none."""
        version = self._backend.leaders_version
        try:
            hosted = self._backend.coordinator.get_or_create(self.group_id)
        except StreamlogError as error:
            if not error.retriable:
                raise
            self._await_coordinator(error)
            return False
        self._leaders_seen = version
        if hosted is not self.hosted:
            if self._group_watch is not None:
                self._group_watcher.unwatch(self._group_watch)
            self.hosted = hosted
            self._group_watch = self._group_watcher.watch(hosted, self)
        return True

    def _await_coordinator(self, error: BaseException) -> None:
        """Retry later. With `stop_at_end`, raise `error` once the member has tried to join for the API timeout."""
        self._back_off()
        if self.config.stop_at_end and self.phase is not Phase.STABLE:
            now_ms = self._backend.runtime.clock.monotonic_ms()
            self._join_deadline_ms = self._join_deadline_ms or now_ms + self.config.default_api_timeout_ms
            if now_ms >= self._join_deadline_ms:
                self._join_deadline_ms = 0
                raise error

    def _back_off(self) -> None:
        self._not_before_ms = self._backend.runtime.clock.monotonic_ms() + self.config.retry_backoff_ms

    def _step(self) -> bool:
        """Take one protocol step. Return False if the member has to wait."""
        if self._has_ended:  # a listener or signal handler left the group between steps
            return False
        if self._not_before_ms and self._not_before_ms > self._backend.runtime.clock.monotonic_ms():
            return False
        is_gone = self.hosted is None or self.hosted.is_gone
        if (is_gone or self._leaders_seen != self._backend.leaders_version) and not self._find_coordinator():
            return False
        if self.phase is Phase.STABLE:
            return self._notice_change()
        if self.phase is Phase.UNJOINED:
            if self.is_expelled:
                self._lose()
                self.is_expelled = False
            self._join()
            return True
        pending = self._pending
        if pending is None:  # the request could not be sent
            self.phase = Phase.UNJOINED
            return True
        if not pending.done:
            return False
        self._pending = None
        if pending.error is not None:
            self._on_error(pending.error)
            return True
        if self.phase is Phase.JOINING:
            early = self._early_sync
            if early is not None and early[0] is pending:
                self._on_joined(pending.reply, early)
            elif self._unclaimed.pop(pending, False):
                self._on_joined(pending.reply)
                self.sync_local_members()
            else:
                self._pending = pending  # another thread is sending the SyncGroup and will wake the consumer
                return False
        else:
            self._on_synced(pending.reply)
        return True

    def _notice_change(self) -> bool:
        """Check whether the member must rejoin because the group or its topics changed."""
        version = self._backend.metadata_version
        assert self.hosted is not None, "a stable member must have found its coordinator"
        view = self.hosted.view
        if self.is_expelled:
            self.phase = Phase.UNJOINED
            return True
        if self._is_outdated(view):
            if not any(member.member_id == self.member_id for member in view.members):
                self._lose()
            self.phase = Phase.UNJOINED
            return True
        name = self.config.group_instance_id
        # Another static member has replaced this one, without a rebalance.
        if name is not None and view.holder_of(name) != self.member_id:
            message = (
                f"another member of {self.group_id!r} has taken over group_instance_id={name!r}; "
                "each member needs a unique group_instance_id"
            )
            self._on_error(FencedInstanceIdError(message, group_instance_id=name))
        topics = self._assignment.topics_wanted()
        if topics != self._joined_topics or (self._is_leader and self._counts_changed()):
            self.phase = Phase.UNJOINED
            return True
        if name is None:  # a static member must keep checking, as it is not notified of being replaced
            self._topics_version = version
        return False

    def _counts_changed(self) -> bool:
        images = self._backend.topics
        return any(
            count != (len(images[topic].partitions) if topic in images else 0)
            for topic, count in self._assigned_counts.items()
        )

    def is_answered(self) -> bool:
        """Return whether the latest request has a response to process. True at most once per request."""
        pending = self._pending
        if pending is None or pending is self._last_reported:
            return False
        self._last_reported = pending
        return self._backend.coordinator.wait_until_accepted(self.group_id, pending)

    # -- the protocol --------------------------------------------------------------------------------------

    def _join(self) -> None:
        self._last_owned = self._assignment.owned() or self._last_owned
        topics = self._joined_topics = self._assignment.topics_wanted()
        kept = topics if self.is_cooperative else ()
        self._assignment.on_revoked([tp for tp in self._assignment.owned() if tp.topic not in kept])
        if self._has_ended:
            return  # the listener left the group
        config = self.config
        owned = tuple(self._assignment.owned())
        subscription = consumer_protocol.Subscription(
            topics=topics, owned=owned, generation=self.generation, rack=config.client_rack
        )
        protocols = []
        for name in config.partition_assignment_strategy:
            user_data = assignor.ASSIGNORS[name].user_data(self._last_owned, self.generation)
            for_strategy = msgspec.structs.replace(subscription, user_data=user_data)
            protocols.append((name, consumer_protocol.encode_subscription(for_strategy)))
        if not (self.member_id or self._generated_id):  # a join whose response was lost may have added it
            self._generated_id = f"{CLIENT_ID}-{self._backend.runtime.random.getrandbits(128):032x}"
        self._post(
            Phase.JOINING,
            events.JoinGroup(
                token=0,
                member_id=self.member_id,
                new_member_id=self._generated_id,
                client_id=CLIENT_ID,
                group_instance_id=config.group_instance_id,
                session_timeout_ms=config.session_timeout_ms,
                rebalance_timeout_ms=config.max_poll_interval_ms,
                protocols=tuple(protocols),
                incarnation=self._backend.incarnation,
            ),
        )

    def _on_joined(
        self, reply: events.JoinGroupReply, early: tuple[Pending, Pending, dict[str, int]] | None = None
    ) -> None:
        if self.config.group_instance_id is not None and 0 <= self.generation < reply.generation - 1:
            # This member missed a generation, in which its partitions went to others.
            self._assignment.on_lost(self._assignment.owned())
        self.member_id = reply.member_id
        self.generation = reply.generation
        self._is_leader = reply.leader == reply.member_id
        self._early_sync = None
        if early is None:
            event, self._assigned_counts = sync_after(
                reply, self.config.group_instance_id, self._backend.topics
            )
            self._post(Phase.SYNCING, event)
            return
        self.counts.syncs += 1
        self._assigned_counts = early[2]
        self._pending = early[1]
        self.phase = Phase.SYNCING

    def _on_synced(self, reply: events.SyncGroupReply) -> None:
        self.phase = Phase.STABLE
        self.counts.rebalances += 1
        self.counts.last_rebalance_ms = self._backend.runtime.clock.monotonic_ms()
        target = consumer_protocol.decode_assignment(reply.assignment).partitions
        owned = set(self._assignment.owned())
        if not self.is_cooperative:
            try:
                self._assignment.on_revoked(sorted(owned))
            finally:
                self._assignment.on_assigned(list(target))
            return
        revoked = sorted(owned.difference(target))
        try:
            if revoked:
                self._assignment.on_revoked(revoked)
        finally:  # take the new partitions even if the listener raised
            if revoked:
                self.phase = Phase.UNJOINED  # KIP-429: a second round reassigns the revoked partitions
            self._assignment.on_assigned([tp for tp in target if tp not in owned])

    def _on_error(self, error: BaseException) -> None:
        self.phase = Phase.UNJOINED
        self.counts.failed_rebalances += 1
        if isinstance(error, MemberIdRequiredError):
            self.member_id = str(error.facts.get("member_id", ""))
        elif isinstance(error, IllegalGenerationError) and self._is_ahead_of(error):
            # The coordinator failed before it stored this generation. Its successor still has this member,
            # with the same partitions, and would wait for it if it rejoined under a new ID.
            self.generation = error.current_generation
        elif isinstance(error, (UnknownMemberIdError, IllegalGenerationError)):
            self._lose()
        elif isinstance(error, FencedInstanceIdError):
            self._lose(self.member_id or self._generated_id)  # keep the ID, so that a rejoin is fenced too
            raise error
        elif isinstance(error, COORDINATOR_MOVES):
            self._await_coordinator(error)
        elif not isinstance(error, RebalanceInProgressError) and not (
            isinstance(error, StreamlogError) and error.retriable
        ):
            raise error

    def _is_ahead_of(self, error: IllegalGenerationError) -> bool:
        current = error.facts.get("current_generation")
        return isinstance(current, int) and current < self.generation

    def _lose(self, member_id: str = "") -> None:
        """Handle removal from the group. The member's partitions may already belong to others."""
        self.member_id, self._generated_id = member_id, ""
        self.generation = -1
        self._assignment.on_lost(self._assignment.owned())

    def request_rejoin(self) -> None:
        """Rejoin after a backoff because an assigned topic was deleted and may be recreated."""
        self._joined_topics = ()
        self._topics_version = -1
        self._back_off()

    def _post(self, phase: Phase, event: Any) -> None:
        self._pending = pending = self._post_event(event)
        self.phase = phase
        if phase is Phase.JOINING:
            self.counts.joins += 1
            self._unclaimed = {pending: True}
        else:
            self.counts.syncs += 1

    def _post_event(self, event: Any) -> Pending:
        return self._backend.post_group(self.group_id, event, lambda _: self._watcher.wake())

    # -- between polls -------------------------------------------------------------------------------------

    def heartbeat(self, now_ms: int) -> None:
        """Send a heartbeat, or leave if `max_poll_interval_ms` has expired. Runs in the heartbeat thread."""
        member_id, generation = self.known_as
        if self.phase is Phase.UNJOINED or not member_id or self.is_expelled:
            return
        if not self._assignment.is_member(self):  # the consumer was interrupted before it could leave
            self.member_id = member_id
            self._backend.heartbeats.remove(self)
            self._send_leave(wait=False)
            return
        if self.is_waiting:
            self.last_poll_ms = now_ms
        if now_ms - self.last_poll_ms > self.config.max_poll_interval_ms:
            self.is_expelled = True
            warn_poll_timeout(self.group_id, self.config)
            self._send_leave(wait=False)
            return
        if generation < 0:
            return
        self.sync_early()
        leaders = self._backend.leaders_version
        if self._heartbeat is not None and not self._heartbeat.done and self._heartbeat_leaders == leaders:
            return  # do not queue more heartbeats at a busy coordinator
        self.counts.heartbeats += 1
        self.counts.last_heartbeat_ms = now_ms
        name = self.config.group_instance_id
        event = events.Heartbeat(token=0, member_id=member_id, generation=generation, group_instance_id=name)
        self._heartbeat_leaders = leaders
        self._heartbeat = self._backend.post_group(self.group_id, event)

    def excuse(self, late_ms: int) -> None:
        """Extend the poll deadline by the time that the process was suspended (by a debugger or SIGSTOP)."""
        self.last_poll_ms += late_ms

    def leave(self) -> None:
        """Implement `GroupMember.leave`. Without a coordinator, the session just expires, as in Kafka."""
        self._has_ended = True
        self.member_id = self.member_id or self._generated_id
        try:
            self._backend.heartbeats.remove(self)
            self._send_leave(wait=True)
        except (StreamlogTimeoutError, *COORDINATOR_MOVES) as error:
            Logger("streamlog.consumer").log(
                WARNING,
                "could not notify group %s that a member has left; the other members will wait until its session "
                "expires: %s",
                self.group_id,
                error,
            )
        finally:
            if self._group_watch is not None:
                self._group_watcher.unwatch(self._group_watch)
            self.member_id, self.generation, self.phase = "", -1, Phase.UNJOINED

    def _send_leave(self, *, wait: bool) -> None:
        """Send LeaveGroup, unless this is a static member, which may return soon (KIP-345)."""
        if self.member_id and self.config.group_instance_id is None:
            leave_group(self._backend, self.group_id, self.member_id, self.config, wait=wait)
