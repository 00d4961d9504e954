"""Track the group members that use a listener, and where they start to read each assigned partition.

A consumer with `auto.offset.reset=latest` commits nothing until a record arrives, so only its fetches show
that it has a position. A Fetch names its client ID, which consumers often share, but not its group. Therefore:

    A member has started once the partition has been fetched, since its assignment, on as many connections as
    there are members that hold it under that client ID. It started at the lowest of those offsets, or later.

A connection that no member accounts for belongs to a consumer without a group, and is ignored.
Only the reactor thread changes this state. Any thread may call the methods that only read it.

Not implemented: recognizing a consumer without a group that has the client ID of a member, and that begins to
read between that member's assignment and its first fetch.
"""

from contextlib import suppress
from typing import Any, Final
lazy from collections.abc import Collection, Iterable

from streamlog.broker.coordinators.read_history import Start, history_of
from streamlog.broker.requests.coordinator_api import (
    JOIN_EPOCH,
    ConsumerGroupHeartbeat,
    Heartbeat,
    JoinGroup,
    LeaveGroup,
    SyncGroup,
    decode_assignment,
    decode_subscription,
)
from streamlog.errors import (
    FencedInstanceIdError,
    FencedMemberEpochError,
    MemberIdRequiredError,
    UnknownMemberIdError,
)
lazy from streamlog.wire.handlers.exchange import Exchange
lazy from streamlog.wire.protocol.codec import Message
lazy from streamlog.wire.server.connection import Connection

type Partition = tuple[str, int]
JOIN_GROUP: Final = 11
CONSUMER_GROUP_HEARTBEAT: Final = 68
RECONNECT_US: Final = 600_000_000
"""The time for which a disconnected member is remembered."""


class StartPosition:
    """The evidence of where a member started to read one assigned partition."""

    def __init__(self) -> None:
        self.has_started = self.has_fetched = False
        self.offset: int | None = None
        """The lowest offset at which it may have started."""
        self.is_shared = False
        """Whether fetches of other members could not be distinguished from its own."""
        self._holders: set[StartPosition] = set()
        self._connections: set[Connection] = set()

    def add_fetch(self, connection: Connection, offset: int, holders: set[StartPosition]) -> None:
        """Count a fetch that one of the holders sent."""
        counted = self._connections if holders == self._holders else ()
        self._holders, self._connections = (
            holders,
            {connection, *(peer for peer in counted if not peer.closed)},
        )
        self.offset = offset if self.offset is None else min(offset, self.offset)
        self.is_shared |= len(holders) > 1
        if len(self._connections) >= len(holders):
            self.has_started, self._holders, self._connections = True, set(), set()


class ConnectedMember:
    """A member as its client sees it. The coordinator may already have removed it."""

    def __init__(self, exchange: Exchange, group_id: str) -> None:
        self.group_id, self.client_id, self.connection = group_id, exchange.client_id, exchange.connection
        self.assignment: set[Partition] = set()
        """The last assignment that it received."""
        self.starts: dict[Partition, StartPosition] = {}
        """The partitions that it holds, including those that it has yet to revoke."""


class TopicLookups:
    """The topics that Metadata responses have reported to one client ID as existing or missing."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.listed: set[str] | None = None
        """The result of its last request for all topics."""
        self.found: set[str] = set()
        self.missing: set[str] = set()
        """With `found`, the result of its last request in which only some of the named topics existed."""


class Readers:
    """The members and fetching connections of a listener."""

    def __init__(self) -> None:
        self._groups: dict[str, dict[str, ConnectedMember]] = {}
        self._holders: dict[tuple[str, Partition], dict[StartPosition, ConnectedMember]] = {}
        self._fetchers: dict[tuple[str, Partition], dict[Connection, bool]] = {}
        """The connections by client ID and partition, and whether each may belong to a member."""
        self._lookups: dict[str, TopicLookups] = {}
        self._joins: dict[tuple[str, str], tuple[Connection, bool]] = {}
        """The joins that have not succeeded, by group and client ID, and whether each may still do so."""
        self.fetches_with_records = 0
        """The number of times that a fetch has found records in a partition."""

    def group_ids(self) -> list[str]:
        """Return the groups that have members, as `members` defines them."""
        return list(self._groups.copy())

    def members(self, group_id: str) -> dict[str, ConnectedMember]:
        """Return the members that have joined a group and have not asked to leave, by member ID."""
        return self._groups.get(group_id, {}).copy()

    def unfinished_joins(self) -> list[tuple[str, bool]]:
        """Return the group of each client that has begun to join, and whether it is still trying."""
        joins = self._joins.copy().items()
        return [(group_id, is_trying and not peer.closed) for (group_id, _), (peer, is_trying) in joins]

    def fetched(self) -> set[Partition]:
        """Return the partitions that current or recent connections have fetched."""
        return {partition for _, partition in self._fetchers.copy()}

    def undiscovered(self, client_id: str, subscribed: set[str], existing: set[str]) -> set[str]:
        """Return the topics that a classic consumer may add to its subscription once it learns of them.

        It resolves patterns itself, and librdkafka also leaves out the named topics that do not exist.
        """
        lookups = self._lookups.get(client_id)
        if lookups is None:
            return set()
        named = lookups.missing & existing if lookups.found & subscribed else set()
        return (named if lookups.listed is None else named | (existing - lookups.listed)) - subscribed

    def on_metadata(self, exchange: Exchange, topics: list[Message], is_listing: bool) -> None:
        """Record the topics of a Metadata response."""
        found = {topic["name"] for topic in topics if topic["partitions"]}
        lookups = self._lookups.setdefault(exchange.client_id, TopicLookups(exchange.connection))
        lookups.connection = exchange.connection
        if is_listing:
            lookups.listed = found
        elif 0 < len(found) < len(topics):
            lookups.found, lookups.missing = found, {topic["name"] for topic in topics} - found

    def on_fetch(self, exchange: Exchange, partition: Partition, offset: int) -> None:
        """Record a new, valid fetch of a partition."""
        key, connection = (exchange.client_id, partition), exchange.connection
        holders, fetchers = self._holders.get(key, {}), self._fetchers.setdefault(key, {})
        waiting = [start for start in holders if not start.has_started]
        if not waiting and connection in fetchers:
            return
        connected = {start for start, member in holders.items() if not member.connection.closed}
        if connection not in fetchers:
            peers = [peer for peer in fetchers if peer.endpoint is connection.endpoint and not peer.closed]
            fetchers[connection] = bool(waiting) or sum(fetchers[peer] for peer in peers) < len(holders)
        for start in waiting if fetchers[connection] else ():
            start.add_fetch(connection, offset, connected | {start})
            _record_start(exchange, holders[start], partition, start)

    def on_records(self, exchange: Exchange, partition: Partition) -> None:
        """Record that a fetch has found records."""
        self.fetches_with_records += 1
        for start, member in self._holders.get((exchange.client_id, partition), {}).items():
            if start.has_started and not (start.has_fetched or start.is_shared):
                start.has_fetched = True
                _record_start(exchange, member, partition, start)

    def on_arrival(self, exchange: Exchange) -> None:
        """Record a request if it is an attempt to join a group. Idempotent."""
        request = exchange.message
        names: Iterable[str] = ()
        if exchange.api_key == JOIN_GROUP and request["protocol_type"] == "consumer":
            with suppress(ValueError, IndexError):
                names = decode_subscription(bytes(request["protocols"][0]["metadata"])).topics
        elif exchange.api_key == CONSUMER_GROUP_HEARTBEAT and request["member_epoch"] == JOIN_EPOCH:
            names = request["subscribed_topic_names"] or ()
        else:
            return
        self._joins[request["group_id"], exchange.client_id] = exchange.connection, True
        history_of(exchange.cluster).add_topics(request["group_id"], names, exchange.cluster.topics)

    def on_request(self, exchange: Exchange, group_id: str, event: Any) -> None:
        """Record what a member gives up with a group request."""
        self.on_arrival(exchange)
        members = self._groups.get(group_id, {})
        if isinstance(event, LeaveGroup):
            for name in {leaving.member_id for leaving in event.members} & members.keys():
                if members[name].connection is exchange.connection:  # otherwise an admin client sent it
                    self._remove(group_id, name)
            return
        if not isinstance(event, (JoinGroup, SyncGroup, Heartbeat, ConsumerGroupHeartbeat)):
            return  # a commit may come from a producer's connection
        member = members.get(event.member_id)
        if member is None:
            return
        member.connection = exchange.connection
        if isinstance(event, JoinGroup):
            owned: Iterable[Partition] = ()
            with suppress(ValueError, IndexError):  # the metadata need not be a subscription
                owned = decode_subscription(event.protocols[0][1]).owned
            self._keep(member, set(owned))
        elif isinstance(event, ConsumerGroupHeartbeat):
            if event.member_epoch < JOIN_EPOCH:
                self._remove(group_id, event.member_id)
            elif event.member_epoch == JOIN_EPOCH:
                self._keep(member, ())
            elif event.owned is not None:
                topics = exchange.cluster.metadata.image.topics
                known = [tp for tp in member.starts if tp[0] in topics]
                reported = {tp for tp in known if (topics[tp[0]].topic_id, tp[1]) in event.owned}
                self._keep(member, member.assignment | reported)

    def on_reply(self, exchange: Exchange, group_id: str, event: Any, reply: Any) -> None:
        """Record what a member learns from the coordinator's reply or error."""
        if isinstance(event, (JoinGroup, LeaveGroup, ConsumerGroupHeartbeat)):
            self._end_join(exchange, group_id, event, reply)
        if isinstance(reply, BaseException):
            is_lost = isinstance(reply, (UnknownMemberIdError, FencedMemberEpochError, FencedInstanceIdError))
            if is_lost and (member := self.members(group_id).get(getattr(event, "member_id", ""))):
                self._keep(member, ())
        elif isinstance(event, JoinGroup):
            self._member(exchange, group_id, reply.member_id)
        elif isinstance(event, SyncGroup):
            member = self._member(exchange, group_id, event.member_id)
            with suppress(ValueError):  # the group need not consist of consumers
                self._assign(exchange, member, decode_assignment(reply.assignment).partitions)
        elif isinstance(event, ConsumerGroupHeartbeat) and event.member_epoch >= JOIN_EPOCH:
            member = self._member(exchange, group_id, event.member_id)
            if reply.assignment is not None:
                self._assign(
                    exchange, member, [(assigned.topic, assigned.number) for assigned in reply.assignment]
                )

    def prune(self, now_us: int) -> None:
        """Remove closed connections, and members that have not reconnected."""
        for group_id in list(self._groups):
            for name, member in self.members(group_id).items():
                if member.connection.closed and now_us - member.connection.used_us > RECONNECT_US:
                    self._remove(group_id, name)
        self._joins = {
            key: (connection, is_trying)
            for key, (connection, is_trying) in self._joins.items()
            if now_us - connection.used_us <= RECONNECT_US
        }
        clients = {member.client_id for members in self._groups.values() for member in members.values()}
        self._lookups = {
            client_id: lookups
            for client_id, lookups in self._lookups.items()
            if client_id in clients
            or (not lookups.connection.closed and lookups.connection.client_id == client_id)
        }
        self._fetchers = {
            key: remaining
            for key, fetchers in self._fetchers.items()
            if (remaining := {peer: is_member for peer, is_member in fetchers.items() if not peer.closed})
        }

    def _end_join(self, exchange: Exchange, group_id: str, event: Any, reply: Any) -> None:
        key = group_id, exchange.client_id
        if self._joins.get(key) != (exchange.connection, True):
            return  # the join, if any, is that of another client with the same ID
        if not isinstance(event, LeaveGroup) and not isinstance(reply, BaseException):
            del self._joins[key]
        elif not (isinstance(reply, MemberIdRequiredError) or getattr(reply, "retriable", False)):
            self._joins[key] = exchange.connection, False

    def _member(self, exchange: Exchange, group_id: str, member_id: str) -> ConnectedMember:
        if member_id not in self._groups.get(group_id, ()):
            for name, member in self.members(group_id).items():
                if member.connection is exchange.connection:  # the client has rejoined with a new ID
                    self._remove(group_id, name)
            self._groups.setdefault(group_id, {})[member_id] = ConnectedMember(exchange, group_id)
        return self._groups[group_id][member_id]

    def _assign(self, exchange: Exchange, member: ConnectedMember, partitions: Iterable[Partition]) -> None:
        topics = exchange.cluster.metadata.image.topics
        member.assignment = {
            (name, number)
            for name, number in partitions
            if name in topics and 0 <= number < len(topics[name].partitions)
        }
        for partition in member.assignment - member.starts.keys():
            start = member.starts[partition] = StartPosition()
            self._holders.setdefault((member.client_id, partition), {})[start] = member
            _record_start(exchange, member, partition, start)

    def _keep(self, member: ConnectedMember, partitions: Collection[Partition]) -> None:
        for partition in member.starts.keys() - partitions:
            key = member.client_id, partition
            del self._holders[key][member.starts.pop(partition)]
            if not self._holders[key]:
                del self._holders[key]

    def _remove(self, group_id: str, member_id: str) -> None:
        self._keep(self._groups[group_id].pop(member_id), ())
        if not self._groups[group_id]:
            del self._groups[group_id]


def _record_start(
    exchange: Exchange, member: ConnectedMember, partition: Partition, start: StartPosition
) -> None:
    """Copy a start to the history, which outlives the member."""
    if (topic := exchange.cluster.topics.get(partition[0])) is not None:
        known = Start(start.offset or 0, start.has_fetched)
        history_of(exchange.cluster).add_start(member.group_id, partition, topic.topic_id, known)
