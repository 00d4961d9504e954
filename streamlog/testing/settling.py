"""`settle`, which waits until a test's consumers have finished, so that the test needs no sleep.

    check each group: assigned, caught up, committed? --yes--> any new writes? --no--> return
              ^                        | no                          | yes
              +---- pause, and wait for a notification or a poll ----+

A commit is a record in `__consumer_offsets`, so watching that topic's partitions detects the commits of both
in-process and Kafka clients. Changes that send no notification (a new topic, an error) are detected by
polling. A check takes the interpreter from the service under test, so pauses and polls grow with the time waited.

Progress is measured by commits and not by fetches, because a fetched record may not have been processed yet.
In-process consumers with auto-commit are asked to commit in their next poll. Kafka clients commit every
`auto.commit.interval.ms`.

A Kafka cluster (`streamlog.connect`) sends no notifications, so it is only polled.
"""

from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

import msgspec

from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.membership import Membership
from streamlog.broker.coordinators.read_history import Start
from streamlog.broker.partitions.reading import settled_view_of
from streamlog.broker.turns.watching import Watch, Watched, Watcher
from streamlog.client.consuming.assigned_partition import UNKNOWN_OFFSET
from streamlog.client.consuming.consumer import engine_of, keep_resent_copies
from streamlog.client.services.internals import backend_of, consumers_of, producers_of
from streamlog.client.timeouts import milliseconds
from streamlog.cluster.cluster import BrokerCluster
from streamlog.cluster.remote_clients.access_control import Operation, ResourceType
from streamlog.config.durations import Seconds
from streamlog.core.cluster.cluster_image import (
    CONSUMER_OFFSETS_TOPIC,
    SCHEDULE_PREFIX,
    TRANSACTION_STATE_TOPIC,
)
from streamlog.core.group.consumer_protocol import decode_subscription
from streamlog.core.group.group_state import State
from streamlog.core.group.lag import partitions_read
from streamlog.errors import ConfigError, StreamlogError
from streamlog.errors.wording import plural
from streamlog.record import TopicPartition
from streamlog.runtime import WARNING, Logger
from streamlog.testing.leaks import listeners_of
from streamlog.testing.observing import check_cluster, check_may_wait, observing
from streamlog.testing.replication import unreplicated
from streamlog.testing.settling_members import (
    known_starts,
    unfinished_joins,
    with_unchecked_timers,
)
from streamlog.testing.settling_queues import QueueCheck
from streamlog.wire.handlers.authorized_operations import is_client_authorized
from streamlog.wire.handlers.patterns import matching_topics
lazy from streamlog.broker.coordinators.hosted_group import HostedGroup
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.groups.consumer_group import GroupMember
lazy from streamlog.core.group.group_state import GroupView, MemberView
lazy from streamlog.wire.handlers.readers import ConnectedMember

POLL_MS: Final = 20
REMOTE_POLL_MS: Final = 50
PAUSE_SHARE: Final = 0.1
"""The pause after a check, as a share of the time waited so far. It limits how late the call can return."""
PAUSE_MS_MAX: Final = 200
TIMEOUTS_MAX: Final = 6
"""The overall limit, as a multiple of the timeout."""
AUTO_COMMIT: Final = (
    "a Kafka client with auto-commit commits only every auto.commit.interval.ms (5 s by default), so lower that "
    "in tests"
)
NO_GROUPS: Final = "no consumer group exists; consumers without a group are not tracked"
UNASSIGNED: Final = "unassigned, because the members have not discovered it yet"
NOT_STARTED: Final = "assigned, but the consumer has not started reading"
REMOVED: Final = "its consumer was removed from the group, and has neither rejoined nor closed"
NO_MEMBERS: Final = "unread records remain, and the group has no members"
NEVER_COMMITTED: Final = (
    "a member fetched records and left without committing them; if that is intended, name the other groups "
    "in groups="
)
UNKNOWN_PROGRESS: Final = (
    "has neither members nor commits, so its consumer may be joining or may have failed; if it is unused, "
    "name the other groups in groups="
)
SHARED_ID: Final = (
    "; its position is uncertain because other consumers use its client.id, so give each its own"
)
_warned_groups: Final[WeakKeyDictionary[Cluster, set[str]]] = WeakKeyDictionary()


class Stuck(msgspec.Struct, frozen=True):
    """One reason why the cluster has not settled. Fields that do not apply are None or empty."""

    group: str | None
    why: str
    partition: TopicPartition | None = None
    committed: int | None = None
    position: int | None = None
    """The next offset that an in-process consumer will read, or that a Kafka client will fetch."""
    end: int | None = None
    member: str = ""
    error: str = ""
    advice: str = ""

    def __str__(self) -> str:
        words = [] if self.group is None else [f"group {self.group!r}"]
        if self.partition is not None:
            words.append(f"{self.partition}:")
        words.append(self.why)
        facts = [
            f"{name} {value}"
            for name, value in (("committed", self.committed), ("position", self.position), ("end", self.end))
            if value is not None
        ]
        if self.member:
            facts.append(f"member {self.member}")
        if self.error:
            facts.append(f"last error: {self.error}")
        return (
            " ".join(words)
            + (f" ({', '.join(facts)})" if facts else "")
            + f"; {self.advice}" * bool(self.advice)
        )


class NotSettledError(AssertionError):
    """The error raised by `settle` when the cluster does not settle in time.

    Attributes:
        stuck: One entry for each cause. Its `why` field describes the cause. The fields `group`, `partition`,
            `committed`, `position`, `end`, `member` and `error` give details where they apply.
    """

    def __init__(self, timeout_ms: int, stuck: list[Stuck], is_progressing: bool = False) -> None:
        details = "\n".join(f"  {problem}" for problem in stuck)
        limit = f"{timeout_ms / 1000:g} s"
        if is_progressing:
            limit = f"{TIMEOUTS_MAX} times the timeout of {limit}, although it was still making progress"
        super().__init__(f"the cluster did not settle within {limit}:\n{details}")
        self.stuck = stuck


class Progress:
    """Recognizes progress in the results of successive checks. Only a state that is new counts, so a loop does not."""

    def __init__(self) -> None:
        self._seen: set[object] = set()
        self._unfinished: set[tuple[str | None, TopicPartition]] = set()

    def has_advanced(self, stuck: Iterable[Stuck]) -> bool:
        """Return whether a group has read, committed or finished more of a partition. New records are no progress."""
        offsets = {
            (one.group, one.partition): (one.committed, one.position) for one in stuck if one.partition
        }
        states = {*offsets.items(), *((place, "finished") for place in self._unfinished - offsets.keys())}
        self._unfinished = set(offsets)
        has_advanced = not states <= self._seen
        self._seen |= states
        return has_advanced


def settle(cluster: Cluster, timeout: Seconds = 10.0, groups: str | Iterable[str] | None = None) -> None:
    """Wait until every consumer group has its assignment and has read and committed all records.

    The call also waits for the pending records of streamlog's own producers in this process, and for
    acknowledged records that healthy followers are still copying. Unless it is
    named in `groups`, a group without members counts as finished if it has nothing left to read in the topics
    that its members subscribed to. A member that is joining is awaited, and so are the due timers of streams
    applications in this process.

    The call sees only commits. A Kafka client that commits before it flushes its producer has output that no
    broker knows of yet, and auto-commit can precede the work itself. Use `wait_for_records`, `wait_until` or
    `assert_records(..., quiet=True)` for such a service. A service that has not begun to join is invisible
    too, so pass `groups` if there are several.

    A job queue has settled when it has no waiting or running job. That includes scheduled jobs that are due
    and, if it has members, retries that fall due within nine tenths of the timeout.

    When the call returns, the records that the groups' transactions wrote are readable. On an Apache Kafka
    cluster they may become readable slightly later.

    Args:
        cluster: The cluster to wait for.
        timeout: Maximum time to wait without progress, in seconds. Progress is a read, a commit or a finished job.
            The whole call takes at most six times as long.
        groups: The consumer groups and share groups to wait for. They do not have to exist yet. By default
            the call waits for all groups, and if there are none, for the first one to appear.

    Raises:
        NotSettledError: The timeout expired. This is an `AssertionError` whose message explains which group
            is stuck on which partition, and why. It also names the requests that a listener has rejected
            as unsupported.
        ConfigError: An argument is invalid.
        IllegalStateError: The call would block a running event loop. Use `streamlog.testing.aio` there.

    Example:
        ```python
        producer.send("orders", b"order-1")
        settle(cluster, groups="billing")
        assert_records(cluster, "invoices", [b"invoice-1"])
        ```
    """
    __tracebackhide__ = True
    check_cluster("settle", cluster)
    check_may_wait("settle")
    backend = backend_of(cluster)
    timeout_ms = milliseconds("settle", timeout, 0)
    if groups is not None:
        groups = [groups] if isinstance(groups, str) else list(groups)
        if not groups or not all(isinstance(name, str) and name for name in groups):
            raise ConfigError(
                f"invalid groups={groups!r} for settle(): expected one or more group names, or None for all groups",
                option="groups",
                value=groups,
                allowed="names of groups",
            )
    clock = backend.runtime.clock
    begun_us = clock.monotonic_us()
    begun_ms = advanced_ms = clock.monotonic_ms()
    progress = Progress()
    brokers = backend if isinstance(backend, BrokerCluster) else None
    changes = Poller(backend) if brokers is None else ChangeWatcher(brokers)
    queues = QueueCheck(cluster, groups, timeout_ms)
    try:
        while True:
            changes.follow(groups)
            try:
                names = queues.names()
                written = _written(cluster) + queues.written(names)
                stuck = [Stuck(name, why) for name, why in queues.stuck(names)]
                timers = _unchecked_timers(cluster, groups, begun_us)
                stuck += timers if timeout_ms else []
                stuck += [*_stuck_consumers(cluster, groups, names), *_pending_sends(cluster)]
                for copy in unreplicated(cluster, cluster.topics):
                    stuck.append(Stuck(None, "followers are still copying its records", copy.partition))
                # Check markers last: if a transaction's offsets were seen as committed above, it is already
                # decided, so any markers that it still has to write are found here.
                if brokers is not None and not stuck:
                    stuck = list(_pending_markers(brokers))
                if not stuck and _written(cluster) + queues.written(names) != written:
                    # One group's output may be the input of a group that was already checked.
                    stuck = [Stuck(None, "records are still being written")]
            except StreamlogError as error:  # a coordinator or a leader is being replaced
                backend.check_usable()
                stuck = [Stuck(None, f"cannot inspect the consumer groups: {error}")]
            now_ms = clock.monotonic_ms()
            if progress.has_advanced(stuck) | queues.has_advanced():
                advanced_ms = now_ms
            left_ms = min(advanced_ms + timeout_ms, begun_ms + TIMEOUTS_MAX * timeout_ms) - now_ms
            if not stuck or left_ms <= 0:
                _warn_of_limits(cluster, brokers, groups)
                if not stuck:
                    return
                is_progressing = now_ms < advanced_ms + timeout_ms
                raise NotSettledError(timeout_ms, [*stuck, *_unsupported_requests(cluster)], is_progressing)
            if pause_ms := min(int(PAUSE_SHARE * (now_ms - begun_ms)), PAUSE_MS_MAX, left_ms):
                backend.runtime.waiter().wait(pause_ms)
            changes.wait(left_ms - pause_ms)
    finally:
        changes.close()


def _stuck_consumers(cluster: Cluster, groups: list[str] | None, queues: list[str]) -> Iterable[Stuck]:
    """Check the consumer groups, without expecting one to appear in place of a queue."""
    find_stuck = _stuck if isinstance(backend_of(cluster), BrokerCluster) else _stuck_remote
    if groups is not None and queues:
        groups = [name for name in groups if name not in queues or name in cluster.groups]
    # A join may end or begin while the groups are checked, so joins are checked before and afterwards.
    joining = list(_stuck_joins(cluster, groups))
    found = list(find_stuck(cluster, groups))
    joining = joining or list(_stuck_joins(cluster, groups))
    return [*(stuck for stuck in found if not ((queues or joining) and stuck.why == NO_GROUPS)), *joining]


def _stuck_joins(cluster: Cluster, groups: list[str] | None) -> Iterator[Stuck]:
    for name, is_trying in sorted(set(unfinished_joins(cluster))):
        if is_trying and (groups is None or name in groups):
            yield Stuck(name, "has a member that is still joining")
        elif groups is None and name not in cluster.groups:  # the join has left no trace at the coordinator
            yield from _stuck_without_members(cluster, name, ())


def _unfinished(cluster: Cluster, group: str, tp: TopicPartition, start: Start) -> Iterator[Stuck]:
    """Yield an entry if former members have left work in a partition that has no commit."""
    partition = cluster.topic(tp.topic)[tp.partition]
    offset, end = max(start.offset, partition.log_start_offset), partition.high_watermark
    if offset < end and _has_records(cluster, tp, offset):
        yield Stuck(group, NEVER_COMMITTED if start.has_fetched else NO_MEMBERS, tp, end=end)


def _stuck_without_members(
    cluster: Cluster, group: str, committed: Container[TopicPartition]
) -> Iterator[Stuck]:
    for tp, start in known_starts(cluster, group).items():
        if tp not in committed:
            yield from _unfinished(cluster, group, tp, start)


def _warn_of_limits(cluster: Cluster, brokers: BrokerCluster | None, groups: list[str] | None) -> None:
    """Log what the checks could not see."""
    if brokers is not None:
        _warn_of_undiscovered_topics(cluster, brokers, groups)
    else:
        with suppress(StreamlogError):  # the checks have reported it, if it matters
            _warn_of_other_members(cluster, groups)


def _warn_of_undiscovered_topics(cluster: Cluster, brokers: BrokerCluster, groups: list[str] | None) -> None:
    """Log the topics that a Kafka client may still subscribe to. The evidence is too weak to wait for them."""
    existing = set(cluster.topics)
    for group in (hosted.view for hosted in _hosted_groups(brokers, groups)):
        if (group.group_type, group.protocol_type) != ("classic", "consumer"):
            continue
        names: set[str] = set()
        for listener in list(brokers.listeners):
            for member in listener.readers.members(group.group_id).values():
                names |= listener.readers.undiscovered(member.client_id, _subscribed(group), existing)
        if names:
            Logger("streamlog.testing").log(
                WARNING,
                "settle() did not wait for group %r to read %s, which its client has not discovered; if the "
                "group should read a topic, create it before subscribing, or set group.protocol=consumer",
                group.group_id,
                ", ".join(map(repr, sorted(names))),
            )


def _subscribed(group: GroupView) -> set[str]:
    subscriptions = [decode_subscription(member.metadata) for member in group.members if member.metadata]
    return {name for subscription in subscriptions for name in subscription.topics}


def _written(cluster: Cluster) -> int:
    """Return a number that increases with every record written to any topic."""
    return sum([partition.high_watermark for name in cluster.topics for partition in cluster.topic(name)])


def _unsupported_requests(cluster: Cluster) -> Iterator[Stuck]:
    """Yield an entry for each unsupported request, which may be the reason why a client is stuck."""
    for listener in listeners_of(cluster):
        for rejection in listener.rejections.unsupported:
            yield Stuck(None, f"the listener rejected an unsupported request from {rejection}")


def _unchecked_timers(cluster: Cluster, groups: list[str] | None, begun_us: int) -> list[Stuck]:
    return [
        Stuck(name, "may have timers or windows that are due")
        for name in with_unchecked_timers(cluster, begun_us)
        if groups is None or name in groups
    ]


def _pending_sends(cluster: Cluster) -> Iterator[Stuck]:
    """Yield an entry for each in-process producer that has pending records."""
    for producer in producers_of(cluster):
        if producer.pending_records:
            yield Stuck(None, f"{producer!r} has {plural(producer.pending_records, 'pending record')}")


def _pending_markers(backend: BrokerCluster) -> Iterator[Stuck]:
    """Yield an entry for each partition that is still waiting for a transaction marker."""
    if not backend.is_replicated:
        return  # a single broker writes all markers of a transaction atomically
    topic = backend.metadata.image.topics.get(TRANSACTION_STATE_TOPIC)
    leaders = set() if topic is None else {partition.leader for partition in topic.partitions}
    for number in sorted(leaders):
        broker = backend.peers.running(number)
        if broker is None:
            yield Stuck(None, "a transaction coordinator is not available")
            continue
        transactions = broker.coordinators.transactions
        transactions.load_all()
        for partition in transactions.marker_sender.pending_markers():
            yield Stuck(None, "waiting for a transaction marker", TopicPartition(*partition))


class ChangeWatcher:
    """A subscription to changes of partitions, groups and committed offsets."""

    def __init__(self, backend: BrokerCluster) -> None:
        self._backend = backend
        self._watcher = Watcher(backend.runtime, backend.watch_lock)
        self._watches: dict[object, Watch] = {}

    def __repr__(self) -> str:
        return f"ChangeWatcher({len(self._watches)} sources)"

    def follow(self, groups: list[str] | None = None) -> None:
        """Watch everything that currently exists. Any change after this call ends the next `wait`."""
        self._watcher.ready.clear()
        for key, source in self._sources(groups):
            known = self._watches.get(key)
            if known is not None and known.source is source:
                continue
            if known is not None:  # the leader changed, or the topic was recreated
                self._watcher.unwatch(known)
            self._watches[key] = self._watcher.watch(source, key)

    def wait(self, timeout_ms: int) -> None:
        """Wait for a notification, but no longer than the polling interval."""
        self._watcher.wait(min(timeout_ms, POLL_MS))

    def close(self) -> None:
        """Stop watching."""
        for watch in self._watches.values():
            self._watcher.unwatch(watch)
        self._watches.clear()

    def _sources(self, groups: list[str] | None) -> Iterator[tuple[object, Watched]]:
        backend = self._backend
        for topic in list(backend.topics.values()):
            for number in range(len(topic.partitions)):
                try:
                    yield (topic.name, number), backend.partition(topic.name, number)
                except StreamlogError:
                    continue  # it has no leader, or was just deleted
        if CONSUMER_OFFSETS_TOPIC in backend.topics:
            for hosted in _hosted_groups(backend, groups):
                yield hosted.group_id, hosted


class Poller(ChangeWatcher):
    """The polling substitute for `ChangeWatcher` on a remote cluster, which sends no notifications."""

    def __init__(self, backend: Backend) -> None:
        self._waiter = backend.runtime.waiter()

    def __repr__(self) -> str:
        return "Poller()"

    def follow(self, groups: list[str] | None = None) -> None:
        """Do nothing, since there is nothing to watch."""

    def wait(self, timeout_ms: int) -> None:
        self._waiter.wait(min(timeout_ms, REMOTE_POLL_MS))

    def close(self) -> None:
        """Do nothing, since nothing is being watched."""


def _hosted_groups(backend: BrokerCluster, groups: list[str] | None) -> list[HostedGroup]:
    if CONSUMER_OFFSETS_TOPIC not in backend.topics:
        return []  # the topic is created with the first group
    coordinator = backend.coordinator
    try:
        if groups is None:
            return [
                hosted
                for hosted in coordinator.groups()
                if not (hosted.machine.is_vacant or hosted.group_id.startswith(SCHEDULE_PREFIX))
            ]
        return [hosted for name in groups if (hosted := coordinator.group(name)) is not None]
    except StreamlogError:
        return []  # `_stuck` then reports the groups as missing, so `settle` retries


def _stuck(cluster: Cluster, groups: list[str] | None) -> Iterator[Stuck]:
    """Yield an entry for each group or partition that has not finished."""
    found = {hosted.group_id: hosted for hosted in _hosted_groups(brokers_of(cluster), groups)}
    if groups is None and not found:
        yield Stuck(None, NO_GROUPS)
    progress = _ProgressCheck(cluster)
    for name in found if groups is None else groups:
        hosted = found.get(name)
        if hosted is None or (groups is not None and not hosted.view.members):
            yield Stuck(name, "has no members")
        elif _is_rebalancing(view := hosted.view):
            yield Stuck(name, f"is rebalancing ({view.state.value})")
        else:
            yield from progress.check_group(view)
            if hosted.view != view:
                yield Stuck(name, "changed during the check")


def _is_rebalancing(group: GroupView) -> bool:
    """A stopped static member keeps its group in a rebalance until it returns, so only the others count."""
    if group.group_type == "consumer":
        return not all(member.is_reconciled or member.is_stopped for member in group.members)
    return group.state not in (State.STABLE, State.EMPTY)


class _ProgressCheck:
    """A single check of the groups' progress."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._backend = brokers_of(cluster)
        self._consumers: dict[str, Consumer] = {
            membership.member_id: consumer
            for consumer in consumers_of(cluster)
            if isinstance(membership := engine_of(consumer).membership, Membership)
        }
        self._starts: dict[TopicPartition, Start] = {}
        """The starts of the group that is being checked."""
        # The fetches of Kafka clients: (client, topic, partition) -> offset
        self._fetches: dict[tuple[str, str, int], int] = {}
        for listener in list(self._backend.listeners):
            for client_id, offsets in listener.waiting_fetches():
                self._fetches.update({(client_id, *where): offset for where, offset in offsets.items()})

    def check_group(self, group: GroupView) -> Iterator[Stuck]:
        """Yield an entry for each partition that a group has not finished."""
        are_consumers = group.protocol_type == "consumer"
        owners = group.owners() if are_consumers else {}
        names = _subscribed(group) if are_consumers else set()
        for member in group.members if are_consumers else ():
            names.update(self._wanted_topics(group, member))
        committed = self._backend.coordinator.committed(group.group_id, None)
        topics = self._backend.topics
        for missing in sorted(names - set(topics)):
            yield Stuck(group.group_id, f"is subscribed to topic {missing!r}, which does not exist")
        wanted = {
            TopicPartition(name, number)
            for name in names & set(topics)
            for number in range(len(topics[name].partitions))
        }
        abandoned = {
            TopicPartition(name, number)
            for name in (set(self._topics_of_removed(group)) - names) & set(topics)
            for number in range(len(topics[name].partitions))
        }
        # Committed offsets show what a group reads only if it has no subscription.
        former = set() if names else {tp for tp in committed if tp.topic in topics}
        if not group.members:
            yield from _stuck_without_members(self._cluster, group.group_id, {*committed, *abandoned})
        self._starts = known_starts(self._cluster, group.group_id)
        for tp in sorted(wanted | owners.keys() | abandoned | former):
            owner, where = owners.get(tp), committed.get(tp)
            if owner is None and tp in wanted:
                yield Stuck(group.group_id, UNASSIGNED, tp)
            elif owner is None and tp in abandoned:
                if where is None or any(self._check_partition(group, tp, None, where.offset)):
                    yield Stuck(group.group_id, REMOVED, tp)
            else:
                yield from self._check_partition(group, tp, owner, None if where is None else where.offset)

    def _wanted_topics(self, group: GroupView, member: MemberView) -> Iterable[str]:
        """Return the topics that a member will read once it has noticed all changes."""
        if (consumer := self._consumers.get(member.member_id)) is not None:
            return consumer.subscription
        matching = matching_topics(member.pattern, self._backend)
        if (client := self._kafka_members(group).get(member.member_id)) is None:
            return () if self._backend.metadata.image.acls else matching
        may_describe = partial(
            is_client_authorized, client.connection, Operation.DESCRIBE, ResourceType.TOPIC
        )
        return filter(may_describe, matching)

    def _kafka_members(self, group: GroupView) -> dict[str, ConnectedMember]:
        found: dict[str, ConnectedMember] = {}
        for listener in list(self._backend.listeners):
            found |= listener.readers.members(group.group_id)
        return found

    def _topics_of_removed(self, group: GroupView) -> Iterator[str]:
        """Yield the topics of consumers that were removed from a group, but are still open and may rejoin."""
        current = {member.member_id for member in group.members}
        for member_id, member in self._kafka_members(group).items():
            if member_id not in current and not member.connection.closed:
                yield from (topic for topic, _ in member.assignment)
        for consumer in consumers_of(self._cluster):
            membership = engine_of(consumer).membership
            if isinstance(membership, Membership) and membership.member_id not in current:
                hosted = membership.hosted
                if hosted is not None and hosted.group_id == group.group_id:
                    yield from consumer.subscription

    def _check_partition(
        self, group: GroupView, tp: TopicPartition, owner: MemberView | None, committed: int | None
    ) -> Iterator[Stuck]:
        view = settled_view_of(self._backend.partition(*tp))
        end = view.high_watermark
        reader = None if owner is None or owner.is_stopped else self._reader(group, tp, owner, end)
        if reader is not None and committed is None:
            if not reader.has_position:  # with auto.offset.reset=latest it could miss a record sent now
                why = NOT_STARTED + reader.doubt
                yield Stuck(group.group_id, why, tp, None, None, end, reader.name, reader.error)
                return
            if reader.started_at_end:  # no records have arrived since, but it may have skipped some
                if tp in self._starts and self._starts[tp].has_fetched:
                    yield from _unfinished(self._cluster, group.group_id, tp, self._starts[tp])
                return
        start = view.log_start_offset if committed is None else max(committed, view.log_start_offset)
        if start >= end:
            return
        if view.last_stable_offset < end:
            why = f"a transaction that starts at offset {view.last_stable_offset} is still open"
        elif not _has_records(self._cluster, tp, start):
            return  # only transaction markers and aborted records remain
        elif reader is None:
            why = NO_MEMBERS if owner is None else "unread records remain, and its static member has stopped"
        elif reader.position is None or reader.position < end:
            why = "not read to the end"
        else:
            why = "fetched but not committed"
        if reader is None:
            yield Stuck(group.group_id, why, tp, committed, None, end)
        else:
            advice = ""
            if owner is not None and (consumer := self._consumers.get(owner.member_id)) is not None:
                engine_of(consumer).commits.make_due()
                engine_of(consumer).backend.wake()
            elif view.last_stable_offset == end and (reader.position is None or reader.position >= end):
                advice = AUTO_COMMIT  # its position is unknown between two fetches
            why += reader.doubt if committed is None else ""
            yield Stuck(
                group.group_id, why, tp, committed, reader.position, end, reader.name, reader.error, advice
            )

    def _reader(self, group: GroupView, tp: TopicPartition, owner: MemberView, end: int) -> _Reader:
        name = f"{owner.member_id} of client {owner.client_id!r}"
        consumer = self._consumers.get(owner.member_id)
        if consumer is None:
            position = self._fetches.get((owner.client_id, *tp))
            member = self._kafka_members(group).get(owner.member_id)
            start = None if member is None else member.starts.get(tp)
            if start is None:
                return _Reader(name, None, False, False)
            doubt = SHARED_ID if start.is_shared else ""
            return _Reader(name, position, start.has_started, start.offset == end, doubt=doubt)
        return _own_reader(consumer, name, tp, end)


def _own_reader(consumer: Consumer, name: str, tp: TopicPartition, end: int) -> _Reader:
    """Describe a consumer of this process."""
    engine = engine_of(consumer)
    error = engine.traffic.last_error
    assigned = engine.assigned.get(tp)
    if assigned is None or assigned.position == UNKNOWN_OFFSET:
        return _Reader(name, None, assigned is not None and assigned.paused, False, error)
    started_at_end = assigned.position == end and not assigned.has_uncommitted
    return _Reader(name, assigned.position, True, started_at_end, error)


class _Reader(NamedTuple):
    """The group member that reads a partition."""

    name: str
    position: int | None
    has_position: bool
    """Whether it has determined its starting position."""
    started_at_end: bool
    """Whether it started at the current end of the partition."""
    error: str = ""
    doubt: str = ""
    """The reason why its starting position is uncertain, as the end of a message."""


def _stuck_remote(cluster: Cluster, groups: list[str] | None) -> Iterator[Stuck]:
    """Like `_stuck`, but for a Kafka cluster, using the admin API."""
    names = cluster.groups if groups is None else groups
    if not names:
        yield Stuck(None, NO_GROUPS)
    for name in names:
        group = cluster.consumer_group(name)
        state, members = group.state, group.members()
        if not members and groups is not None:
            yield Stuck(name, "has no members")
            continue
        if state not in ("Stable", "Empty"):
            yield Stuck(name, f"is rebalancing ({state})")
            continue
        yield from _stuck_remote_partitions(cluster, name, members)
    for consumer in consumers_of(cluster):
        engine_of(consumer).commits.make_due()


def _stuck_remote_partitions(cluster: Cluster, name: str, members: Sequence[GroupMember]) -> Iterator[Stuck]:
    """Check the partitions of a group. Only this cluster's own consumers reveal subscriptions and positions."""
    own = _started_consumers(cluster, name) if members else []
    readers = {tp: consumer for consumer in own for tp in consumer.assignment}
    owners = {
        tp: f"{member.member_id} of client {member.client_id!r}"
        for member in members
        for tp in member.assignment
    }
    topics = {tp.topic for tp in owners}.union(*(consumer.subscription for consumer in own))
    committed, existing = cluster.consumer_group(name).offsets(), cluster.topics
    starts = known_starts(cluster, name)
    if not members:
        yield from _stuck_without_members(cluster, name, committed)
        if not (committed or starts):
            yield Stuck(name, UNKNOWN_PROGRESS)
    # Committed offsets show what a group reads only if nothing else does.
    for tp in partitions_read(
        topics,
        {} if topics else committed,
        lambda topic: len(cluster.topic(topic)) if topic in existing else 0,
    ):
        if topics and (tp not in owners or (len(own) >= len(members) and tp not in readers)):
            yield Stuck(name, UNASSIGNED, tp)
            continue
        partition, owner = cluster.topic(tp.topic)[tp.partition], owners.get(tp, "")
        end = partition.high_watermark
        reader = _own_reader(readers[tp], owner, tp, end) if tp in readers and tp not in committed else None
        if reader is not None and not reader.has_position:
            yield Stuck(name, NOT_STARTED, tp, None, None, end, owner, reader.error)
        elif reader is not None and reader.started_at_end:
            if tp in starts and starts[tp].has_fetched:
                yield from _unfinished(cluster, name, tp, starts[tp])
        elif committed.get(tp, 0) < end and (members or tp in committed or tp not in starts):
            start = max(committed.get(tp, 0), partition.log_start_offset)
            if _has_records(cluster, tp, start):
                advice = AUTO_COMMIT if owner and tp not in readers else ""
                why = "not read and committed to the end"
                yield Stuck(name, why, tp, committed.get(tp), None, end, owner, advice=advice)


def _started_consumers(cluster: Cluster, group: str) -> list[Consumer]:
    return [
        consumer
        for consumer in consumers_of(cluster)
        if (engine := engine_of(consumer)).config.group_id == group
        and engine.membership is not None
        and (engine.membership.generation >= 0 or engine.traffic.last_poll_ms is not None)
    ]


def _warn_of_other_members(cluster: Cluster, groups: list[str] | None) -> None:
    """Log once for each group that has members whose subscriptions and positions are unknown."""
    warned = _warned_groups.setdefault(cluster, set())
    for name in sorted(set(cluster.groups if groups is None else groups) - warned):
        if len(cluster.consumer_group(name).members()) > len(_started_consumers(cluster, name)):
            warned.add(name)
            Logger("streamlog.testing").log(
                WARNING,
                "settle() sees only the assignments and commits of other clients in group %r; create their "
                "topics before they subscribe, and set auto.offset.reset=earliest",
                name,
            )


def _has_records(cluster: Cluster, tp: TopicPartition, offset: int) -> bool:
    """Return whether there is a committed record at or after an offset."""
    with (
        observing(),
        cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader,
    ):
        keep_resent_copies(reader).assign([tp])
        reader.seek(tp, offset)
        return next(iter(reader), None) is not None
