"""Fault injection for client requests: errors, lost responses, delays and broken connections.

    in-process client --- put(request) --+
                                         +--> Faults: fail, delay, drop or pass --> broker
    Kafka client --- handle(exchange) ---+

The same rules apply to both kinds of client. Creating a `Faults` installs them by replacing methods on the
cluster's own objects, so a cluster without faults runs no extra code.

Invariants:
 1. A request is matched against the rules once, and not again when a listener forwards it to a broker.
 2. A failed or dropped request has no effect. The exception is `drop_next(after=True)`, which executes the
    request and drops only the response. An error that makes a client rejoin its group under a new ID also
    removes the old one.
 3. Clients behave as they would with Kafka: they retry retriable errors and raise the others to the user.

Requests between brokers are not affected. Use `cluster.network` and `cluster.brokers[i]` for those.

Sources: librdkafka's mock cluster (push_request_errors, broker_set_rtt); the Kafka protocol for API names.
"""

from collections.abc import Callable
from contextlib import suppress
from threading import Lock
from typing import Any, Final
from weakref import WeakSet

import msgspec

from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.kinds import shared_directory_of
from streamlog.broker.partitions.reading import LogReader
from streamlog.broker.requests import api
from streamlog.broker.requests.commits import Commit
from streamlog.broker.turns.pending import Pending
from streamlog.client.consuming.offsets import checked_count
from streamlog.client.handles import OMITTED, Handle, name_of, selection
from streamlog.client.services.internals import backend_of, blocking_of
from streamlog.config.durations import Duration, in_unit_of
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.core.share.share_events import ShareFetch
from streamlog.errors import (
    ConfigError,
    LeaderNotAvailableError,
    NetworkError,
    NotLeaderOrFollowerError,
    StreamlogError,
    UnknownMemberIdError,
    UnsupportedOperationError,
)
from streamlog.errors.protocol import error_class
from streamlog.errors.wording import closest
from streamlog.testing.group_faults import (
    all_members,
    find_member,
    force_rebalance,
    removal_of,
    remove_members,
)
from streamlog.testing.observing import is_observing
from streamlog.wire.protocol.codec import APIS
lazy from streamlog.aio.cluster import Cluster as AsyncCluster
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.turns.turn import RequestHandler
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.groups.consumer_group import GroupMember
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.runtime import Runtime
lazy from streamlog.testing.wire_faults import FaultyRequests
lazy from streamlog.wire.server.listener import Listener

API_NAMES: Final = {known.name.lower(): known.name for known in APIS.values()}
MEMBERSHIP_APIS: Final = ("JoinGroup", "SyncGroup", "Heartbeat")
GROUP_APIS: Final = (*MEMBERSHIP_APIS, "LeaveGroup", "OffsetCommit", "TxnOffsetCommit")
IN_PROCESS: Final[dict[type, str]] = {
    api.Produce: "Produce",
    api.CreateTopic: "CreateTopics",
    api.DeleteTopic: "DeleteTopics",
    api.CreatePartitions: "CreatePartitions",
    api.AlterTopicConfig: "IncrementalAlterConfigs",
    api.DeleteRecords: "DeleteRecords",
    api.InitProducerId: "InitProducerId",
    api.AddPartitions: "AddPartitionsToTxn",
    api.EndTxn: "EndTxn",
}
"""Kafka's API name for each request of an in-process client, apart from Fetch, share requests and `GROUP_APIS`."""
ALWAYS: Final = -1


class Fault:
    """A fault injection rule, as returned by the methods of `Faults`.

    Attributes:
        met: The number of requests that the rule has affected.
    """

    def __init__(self, kind: str, api: str, topic: str | None, left: int = ALWAYS, ms: int = 0) -> None:
        self.kind = kind  # "fail", "drop", "lose answer", "delay"
        self.api = api
        self.topic = topic
        self.left = left
        self.ms = ms
        self.error: StreamlogError | None = None
        self.met = 0

    def __repr__(self) -> str:
        where = "" if self.topic is None else f" of topic {self.topic!r}"
        how = f" with {type(self.error).__name__}" if self.error else f" by {self.ms} ms" if self.ms else ""
        left = "" if self.left == ALWAYS else f", {self.left} left"
        return f"<Fault: {self.kind} {self.api}{where}{how}, met {self.met}{left}>"

    def strikes(self, api: str, topics: frozenset[str]) -> bool:
        """Return whether the rule is still active and matches a request for this API and these topics."""
        # A run describes itself when it starts, which must not use up a fault that is meant for its handler.
        is_target = topics != {FLOW_TOPIC} if self.topic is None else self.topic in topics
        return self.left != 0 and self.api == api and is_target


class Faults:
    """Fault injection for the clients of a cluster: request errors, dropped connections, delays and rebalances.

    Faults affect both in-process clients and Kafka clients that are connected to a listener. As with Kafka,
    clients retry retriable errors and raise the others.

    Requests between brokers are not affected; use `cluster.network` and `cluster.brokers` for those. Neither
    are the reads made by `settle`, `read_records` and the other helpers in this package.

    Args:
        cluster: A blocking or asyncio cluster whose brokers run in this process.

    Example:
        ```python
        faults = Faults(cluster)
        fault = faults.fail_next("Produce", NotLeaderOrFollowerError, times=2)
        producer.send("orders", b"order-1").result()  # succeeds after two retries
        assert fault.met == 2
        ```
    """

    def __init__(self, cluster: Cluster | AsyncCluster) -> None:
        self._lock = Lock()
        self._rules: list[Fault] = []
        self.judged_threads: set[int] = set()
        """The threads that are handling a Kafka client's request, to which the rules were already applied.

        For internal use.
        """
        self._wrapped: dict[BrokerCluster, list[RequestHandler]] = {}
        self._readers: WeakSet[Any] = WeakSet()
        self._attach(cluster)

    def _attach(self, cluster: Cluster | AsyncCluster) -> None:
        self._cluster: Cluster = blocking_of(cluster)
        brokers_of(self._cluster).check_usable()
        self._install(self._cluster)

    def _install(self, cluster: Cluster) -> None:
        shared = shared_directory_of(cluster)
        # The consumers of a shared directory read through its guest, even in the owner.
        self._wrap_reads(backend_of(cluster) if shared is None else shared.connect())
        with suppress(UnsupportedOperationError):  # it is read-only, or another process runs the brokers
            self._install_in_brokers(brokers_of(cluster))

    def _install_in_brokers(self, backend: BrokerCluster) -> None:
        if backend in self._wrapped:
            return
        # This makes in-process producers look up leaders and retry like Kafka clients, even with one broker.
        backend.peers.open()
        self._wrap_brokers(backend)
        set_running_brokers = backend.set_running_brokers

        def know_and_wrap(brokers: list[Any]) -> None:
            set_running_brokers(brokers)
            self._wrap_brokers(backend)

        backend.set_running_brokers = know_and_wrap  # type: ignore[method-assign]
        self._wrap_reads(backend)
        for listener in backend.listeners:
            self._wrap_listener(listener)
        on_listen = backend.on_listen

        def listen(listener: Listener) -> None:
            on_listen(listener)
            self._wrap_listener(listener)

        backend.on_listen = listen

    def __repr__(self) -> str:
        return f"<Faults {self.rules}>"

    @property
    def rules(self) -> list[Fault]:
        """The rules that are still active."""
        return [rule for rule in self._rules if rule.left != 0]

    # -- public methods --------------------------------------------------------------------------------------

    def fail_next(
        self,
        api: str,
        error: type[StreamlogError] | StreamlogError | int,
        times: int = 1,
        topic: str | Handle | None = None,
    ) -> Fault:
        """Make the next matching requests fail with an error, without executing them.

        Args:
            api: The name of a Kafka API, such as `"Produce"`, `"Fetch"`, `"JoinGroup"`, `"OffsetCommit"` or
                `"Metadata"`.
            error: An error class from `streamlog.errors`, an instance of one, or a Kafka error code.
            times: The number of requests to fail.
            topic: If given, only requests for this topic match. In a request for several topics, only the
                part for this topic fails.

        Returns:
            The new rule. Its `met` attribute counts the requests that it has affected.

        Raises:
            ConfigError: `api`, `error` or `times` is invalid.
        """
        fault = self._rule("fail", api, topic, checked_count("times", times))
        fault.error = _error(error, fault.api)
        return self._add(fault)

    def drop_next(
        self, api: str, times: int = 1, topic: str | Handle | None = None, *, after: bool = False
    ) -> Fault:
        """Drop the connection instead of responding to the next matching requests.

        In-process clients have no connection, and get a `NetworkError` instead.

        Args:
            api: The name of a Kafka API, such as `"Produce"`.
            times: The number of requests to drop.
            topic: If given, only requests for this topic match.
            after: If true, execute the request first, so that only the response is lost and the client
                retries a request that has already taken effect.

        Returns:
            The new rule. Its `met` attribute counts the requests that it has affected.

        Raises:
            ConfigError: `api` or `times` is invalid.
        """
        return self._add(
            self._rule("lose answer" if after else "drop", api, topic, checked_count("times", times))
        )

    def delay(self, api: str, ms: Duration, topic: str | Handle | None = None) -> Fault:
        """Delay all matching requests until `clear` is called.

        For a Kafka client, later requests on the same connection have to wait too.

        Args:
            api: The name of a Kafka API, such as `"Fetch"`.
            ms: The delay, in milliseconds.
            topic: If given, only requests for this topic match.

        Returns:
            The new rule. Its `met` attribute counts the requests that it has affected.

        Raises:
            ConfigError: `api` or `ms` is invalid.
        """
        return self._add(self._rule("delay", api, topic, ms=checked_count("ms", in_unit_of("ms", ms))))

    def drop_connections(self) -> int:
        """Close all connections of Kafka clients.

        Returns:
            The number of connections that were open.
        """
        connections = [
            connection
            for backend in list(self._wrapped)
            for listener in list(backend.listeners)
            for endpoint in list(listener.endpoints.values())
            for connection in list(endpoint.connections)
        ]
        for connection in connections:
            connection.listener.reactor.soon(lambda connection=connection: connection.close("injected fault"))
        return len(connections)

    def rebalance(self, group: str) -> None:
        """Start a rebalance, in which the members revoke their partitions and are assigned partitions again.

        In-process consumers notice it in their next poll, and Kafka clients in their next heartbeat. Members
        that use `cooperative-sticky` rejoin, but keep their partitions.

        Args:
            group: The name of the group.

        Raises:
            UnknownMemberIdError: The group has no members.
        """
        force_rebalance(self._cluster_of(group), group)

    def expel_member(self, group: str, member: GroupMember | str) -> None:
        """Remove a member from its group, so that its commits fail and its partitions are reassigned.

        A member that is still running reports its partitions as lost, and then rejoins.

        Args:
            group: The name of the group.
            member: An item of `ConsumerGroup.members`, or its member id, group instance id or client id.

        Raises:
            UnknownMemberIdError: `member` does not identify exactly one member of the group.
        """
        cluster = self._cluster_of(group)
        remove_members(cluster, group, [find_member(cluster, group, member)])

    def expire_session(self, group: str, member: GroupMember | str = OMITTED) -> None:
        """End sessions without waiting for their timeout, for example after the test has killed a consumer.

        As in Kafka, a member cannot distinguish this from being expelled.

        Args:
            group: The name of the group.
            member: The member, as for `expel_member`. By default, the sessions of all members expire.

        Raises:
            UnknownMemberIdError: The group has no members, or `member` does not identify exactly one.
        """
        if selection("member", member) is None:
            cluster = self._cluster_of(group)
            remove_members(cluster, group, all_members(cluster, group))
        else:
            self.expel_member(group, member)

    def clear(self) -> None:
        """Remove all rules. Requests that are already delayed still wait for their full delay."""
        self._rules = []

    # -- rules -----------------------------------------------------------------------------------------------

    def _cluster_of(self, group: str) -> Cluster:
        return self._cluster

    def _rule(
        self, kind: str, api: str, topic: str | Handle | None, left: int = ALWAYS, ms: int = 0
    ) -> Fault:
        name = API_NAMES.get(api.lower()) if isinstance(api, str) else None
        if name is None:
            near = closest(str(api).lower(), API_NAMES)
            hint = f"; did you mean {API_NAMES[near]!r}?" if near else ""
            raise ConfigError(
                f"unknown Kafka API {api!r}{hint}", option="api", value=api, allowed="the name of an API"
            )
        return Fault(kind, name, name_of(topic), left, ms)

    def _add(self, fault: Fault) -> Fault:
        with self._lock:
            self._rules = [*self.rules, fault]
        return fault

    def judge(self, api: str, topics: frozenset[str]) -> tuple[Fault | None, int]:
        """Match a request against the rules and count the matches. For internal use.

        Args:
            api: The name of the request's Kafka API.
            topics: The topics that the request refers to.

        Returns:
            The first matching rule that is not a delay, or `None`, and the total delay in milliseconds.
        """
        rules = self._rules
        if not rules:
            return None, 0
        ms = 0
        with self._lock:
            for rule in rules:
                if not rule.strikes(api, topics):
                    continue
                rule.met += 1
                if rule.kind == "delay":
                    ms += rule.ms
                    continue
                rule.left -= 1
                return rule, ms
        return None, ms

    # -- in-process clients ----------------------------------------------------------------------------------

    def _wrap_reads(self, backend: Backend) -> None:
        if backend not in self._readers:
            self._readers.add(backend)
            self._waiter = backend.runtime.waiter
            leader_of = backend.leader_of
            backend.leader_of = lambda partition: FaultyLeader(leader_of(partition), self)  # type: ignore[method-assign]

    def _wrap_brokers(self, backend: BrokerCluster) -> None:
        handlers: list[RequestHandler] = [backend.metadata, *backend.brokers]
        wrapped = self._wrapped.get(backend, [])
        self._wrapped[backend] = handlers
        for handler in handlers:
            if handler not in wrapped:
                handler.put = FaultyInbox(handler, self).put  # type: ignore[method-assign]

    def judge_fetch(self, partition: Partition) -> None:
        """Apply the rules to a fetch by an in-process consumer. For internal use.

        Args:
            partition: The partition being read.

        Raises:
            StreamlogError: The injected error, if a rule matches.
        """
        if not self._rules or is_observing():
            return
        fault, ms = self.judge("Fetch", frozenset([partition.topic]))
        if ms:
            self._waiter().wait(ms)  # in the consumer's own thread
        if fault is not None and isinstance(fault.error, NotLeaderOrFollowerError):
            # After NotLeaderOrFollowerError the consumer would wait for a leader change that never happens.
            # Raise LeaderNotAvailableError instead, which it retries.
            raise LeaderNotAvailableError(str(fault.error)) from fault.error
        if fault is not None:
            raise fault.error or connection_lost(fault)

    def _wrap_listener(self, listener: Listener) -> None:
        FaultyRequests(listener, self)


class FaultyInbox:
    """A wrapper around a broker's inbox that applies the rules to requests of in-process clients."""

    def __init__(self, handler: RequestHandler, faults: Faults) -> None:
        self._handler = handler
        self._put = handler.put
        self._faults = faults
        self._matched: WeakSet[Pending] = WeakSet()

    def put(self, pending: Pending) -> None:
        """Apply the rules to a request. Replaces `RequestHandler.put`."""
        faults = self._faults
        if pending.posted_us or pending in self._matched:
            return None  # a repeated call: the request is already queued, or was already matched
        if not faults._rules or is_observing():
            return self._put(pending)
        name, topics = api_and_topics(pending.request)
        if not name or self._handler.runtime.caller() in faults.judged_threads:
            return self._put(pending)
        self._matched.add(pending)
        fault, ms = faults.judge(name, topics)
        if not ms:
            return self._apply(pending, fault)

        def resume() -> None:
            self._apply(pending, fault)
            self._handler.advance()

        run_later(self._handler.runtime, ms, resume)

    def _apply(self, pending: Pending, fault: Fault | None) -> None:
        if fault is None:
            self._put(pending)
        elif fault.kind == "lose answer":
            self._put(
                Pending(
                    pending.request,
                    pending.cost_bytes,
                    lambda _: self._reject(pending, connection_lost(fault)),
                )
            )
        elif isinstance(pending.request, api.Produce):
            self._reject_entries(pending, pending.request, fault)
        elif isinstance(pending.request, Commit) and fault.error is not None:
            self._count(fault.error, 1)
            self._handler.answer(pending, [api.Produced(-1, -1, -1, fault.error)], None)
        elif isinstance(fault.error, UnknownMemberIdError) and fault.api in MEMBERSHIP_APIS:
            self._reject_member(pending, fault.error)
        else:
            self._reject(pending, fault.error or connection_lost(fault))

    def _count(self, error: StreamlogError, batches: int) -> None:
        """Count rejected batches in the metrics, since the broker never sees them."""
        if (times := self._handler.request_times) is not None:
            times.produced.failed(error, batches)

    def _reject(self, pending: Pending, error: StreamlogError) -> None:
        self._handler.answer(pending, None, error)

    def _reject_member(self, pending: Pending, error: StreamlogError) -> None:
        """Remove the sender from its group, and then respond."""
        request: Any = pending.request
        removal = msgspec.structs.replace(request, event=removal_of(request.event.member_id))
        self._put(Pending(removal, pending.cost_bytes, lambda _: self._reject(pending, error)))

    def _reject_entries(self, pending: Pending, produce: api.Produce, fault: Fault) -> None:
        """Fail only the entries for the fault's topic, since each entry of a Produce has its own result."""
        if fault.error is None:
            return self._reject(pending, connection_lost(fault))
        rejected = api.Produced(-1, -1, -1, fault.error)
        matches = [fault.topic in (None, topic) for topic, _, _ in produce.entries]
        self._count(fault.error, sum(matches))
        if all(matches):
            return self._handler.answer(pending, [rejected] * len(matches), None)
        entries = [entry for entry, is_match in zip(produce.entries, matches, strict=True) if not is_match]
        rest = msgspec.structs.replace(produce, entries=entries)

        def on_response(done: Pending) -> None:
            if done.error is not None:
                return self._handler.answer(pending, None, done.error)
            others = iter(done.reply)
            self._handler.answer(
                pending, [rejected if is_match else next(others) for is_match in matches], None
            )

        self._put(Pending(rest, pending.cost_bytes, on_response))


class FaultyLeader:
    """A leader as in-process consumers see it, with a reader that applies the Fetch rules."""

    def __init__(self, leader: Any, faults: Faults) -> None:
        self.reader = FaultyReader(leader.reader, faults)


class FaultyReader(LogReader):
    """A reader that applies the rules to consumer fetches. Direct reads and timestamp lookups bypass them."""

    __slots__ = ("_faults", "_reader")

    def __init__(self, reader: LogReader, faults: Faults) -> None:
        self._reader = reader
        self._faults = faults

    def open(self, partition: Partition) -> Any:
        self._faults.judge_fetch(partition)
        return self._reader.open(partition)

    def open_follower(self, partition: Partition) -> Any:
        self._faults.judge_fetch(partition)
        return self._reader.open_follower(partition)

    def read(self, *arguments: Any, **options: Any) -> Any:
        return self._reader.read(*arguments, **options)

    def offset_for_timestamp(self, *arguments: Any) -> Any:
        return self._reader.offset_for_timestamp(*arguments)


def run_later(runtime: Runtime, ms: int, action: Callable[[], None]) -> None:
    """Run an action after a delay, in a new thread."""

    def wait() -> None:
        runtime.waiter().wait(ms)
        action()

    runtime.spawn("streamlog-delay", wait)


def api_and_topics(request: object) -> tuple[str, frozenset[str]]:
    """Return a request's Kafka API name and topics. The name is "" for requests that clients never send."""
    if isinstance(request, api.GroupRequest):
        name = type(request.event).__name__
        offsets = getattr(request.event, "offsets", ())
        return (name if name in GROUP_APIS else ""), frozenset([topic for topic, _ in offsets])
    if isinstance(request, api.ShareRequest) and isinstance(event := request.event, ShareFetch):
        if event.member is None:  # from the listener, which has applied the rules
            return "", frozenset()
        if event.acknowledgements or event.renews or event.leaves:
            return "ShareAcknowledge", frozenset([given.partition[0] for given in event.acknowledgements])
        if event.ranges or event.records_max:  # otherwise it only joins
            return "ShareFetch", frozenset([log.partition[0] for log in event.ranges])
    if isinstance(request, api.TransactionRequest):
        partitions = getattr(request.event, "partitions", ())
        return IN_PROCESS.get(type(request.event), ""), frozenset([topic for topic, _ in partitions])
    name = IN_PROCESS.get(type(request), "")
    if isinstance(request, Commit):  # one without batches only claims or checks rows
        return "Produce" if request.entries else "", frozenset([topic for topic, _, _ in request.entries])
    if isinstance(request, api.Produce):
        return name, frozenset([topic for topic, _, _ in request.entries])
    topic = getattr(request, "name", None) or getattr(request, "topic", None)
    return name, frozenset([topic] if isinstance(topic, str) else ())


def connection_lost(fault: Fault) -> NetworkError:
    """Return the error that an in-process client gets in place of a broken connection."""
    return NetworkError(f"{fault.api}: connection lost (injected fault)")


def _error(error: object, api: str) -> StreamlogError:
    if isinstance(error, StreamlogError):
        return error
    if isinstance(error, int) and not isinstance(error, bool) and error != 0:
        error = error_class(error)
    if isinstance(error, type) and issubclass(error, StreamlogError):
        return error(f"{api} request failed (injected fault)")
    raise ConfigError(
        f"invalid error={error!r}: expected a class from streamlog.errors, an instance of one, or a Kafka error code",
        option="error",
        value=error,
        allowed="a class of streamlog.errors",
    )
