"""A consumer's assignment, set manually by `assign` or by the group after `subscribe`.

Invariant: `assign` and `subscribe` are mutually exclusive until `unsubscribe` is called.

Source: Kafka SubscriptionState, ConsumerCoordinator (onJoinPrepare, onJoinComplete, onLeavePrepare).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from re import Pattern

from streamlog.client.handles import TopicList, listed, name_of
from streamlog.client.stored_ends import wait_for_stored_ends
from streamlog.errors import (
    ConfigError,
    IllegalStateError,
    InvalidGroupIdError,
    InvalidTopicError,
    LeaderNotAvailableError,
    NetworkError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import TopicPartition
from streamlog.runtime import WARNING, Logger
lazy from streamlog.broker.coordinators.read_history import Start, history_of
lazy from streamlog.client.consuming.assigned_partition import AssignedPartition
lazy from streamlog.client.consuming.engine import ConsumerEngine
lazy from streamlog.core.cluster.topic_changes import validate_topic_name

type Listener = Callable[[list[TopicPartition]], object]
type Topics = TopicList | Pattern[str]


def checked_topics(topics: Topics) -> tuple[str, ...] | Pattern[str]:
    """Validate topic names or a compiled pattern. Raises ConfigError or InvalidTopicError."""
    if isinstance(topics, Pattern):
        if isinstance(topics.pattern, str):
            return topics
        raise _invalid_topics(topics)
    topics = listed(topics)
    if isinstance(topics, (bytes, Mapping)) or not isinstance(topics, Iterable):
        raise _invalid_topics(topics)
    names: tuple[str, ...] = tuple(name_of(topic) for topic in topics)
    for name in names:
        if isinstance(name, str) and name.startswith("^"):
            raise InvalidTopicError(
                f"{name!r} looks like a regular expression; did you mean re.compile({name[1:]!r})?",
                topic=name,
                suggestion=f"re.compile({name[1:]!r})",
            )
        validate_topic_name(name)
    return names


def check_missing(reader: str, missing: Sequence[str], stops_at_end: bool) -> None:
    """Raise for subscribed topics that do not exist if the reader stops at their end. Otherwise log that it waits."""
    for name in missing:
        if stops_at_end:
            raise UnknownTopicOrPartitionError(
                f"{reader} cannot read topic {name!r} to its end, because it does not exist; check the name, or "
                "declare the topic first if it may be absent",
                topic=name,
            )
        Logger("streamlog.consumer").log(
            WARNING, "%s waits for topic %r, which does not exist yet", reader, name
        )


def _invalid_topics(topics: object) -> ConfigError:
    return ConfigError(
        f"invalid topics={topics!r:.80}: expected a topic name, an iterable of names, or a compiled str pattern",
        option="topics",
        value=topics,
        allowed="topic names or a compiled pattern",
    )


class Assignment:
    """The subscription and the assigned partitions of one consumer."""

    def __init__(self, engine: ConsumerEngine) -> None:
        self._engine = engine
        self.topics: tuple[str, ...] = ()
        """The topics subscribed to by name."""
        self.pattern: Pattern[str] | None = None
        self.is_manual = False
        self.is_known = False
        """Whether `assign` or the group has provided an assignment."""
        self.is_leaving = False
        """Whether the consumer is leaving its group. If so, a commit does not rejoin during a rebalance."""
        self._on_assigned: Listener | None = None
        self._on_revoked: Listener | None = None
        self._on_lost: Listener | None = None

    @property
    def is_subscribed(self) -> bool:
        return bool(self.topics) or self.pattern is not None

    def assign(self, wanted: list[TopicPartition]) -> None:
        """Replace the manually assigned partitions with `wanted`, after auto-committing the current positions."""
        engine = self._engine
        if self.is_subscribed:
            raise IllegalStateError(
                "this consumer is subscribed to topics, and assign() and subscribe() are mutually "
                "exclusive; call unsubscribe() first"
            )
        with engine.cluster.together():
            self._check_exist(wanted)
            if engine.config.stop_at_end:
                wait_for_stored_ends(engine.cluster, (tp for tp in wanted if tp not in engine.assigned))
            engine.commits.maybe_auto_commit(force=True)
            self.is_manual = bool(wanted)
            for tp in list(engine.assigned):
                if tp in wanted:
                    continue
                self.drop(tp)
                engine.ends.forget(tp)
            for tp in wanted:
                if tp in engine.assigned:
                    continue
                self.open_partition(tp)
        self.is_known = True

    def _check_exist(self, wanted: list[TopicPartition]) -> None:
        cluster = self._engine.cluster
        for tp in wanted:
            cluster.topic_for_client(tp.topic)
            try:
                cluster.partition(tp.topic, tp.partition)
            except LeaderNotAvailableError, NetworkError:
                pass  # the partition exists and will be read once it has a leader

    def subscribe(
        self, topics: Topics, listeners: tuple[Listener | None, Listener | None, Listener | None]
    ) -> None:
        """Subscribe to topics or a pattern, and join the group. `listeners` is `(on_assigned, on_revoked, on_lost)`."""
        engine = self._engine
        if engine.config.group_id is None:
            raise InvalidGroupIdError(
                "subscribe() requires a consumer group; use cluster.consumer_group(name, "
                "topics).consumer(), or call assign() instead"
            )
        if self.is_manual:
            raise IllegalStateError(
                "this consumer has manually assigned partitions, and assign() and subscribe() are mutually "
                "exclusive; call unsubscribe() first"
            )
        wanted = checked_topics(topics)
        if isinstance(wanted, tuple):
            if not wanted:
                raise _invalid_topics(topics)
            if engine.cluster.config.auto_create_topics:
                for name in wanted:
                    engine.cluster.topic_for_client(name)
            existing = engine.cluster.topics
            if not engine.cluster.config.auto_create_topics:
                missing = [name for name in wanted if name not in existing]
                check_missing(f"group {engine.config.group_id!r}", missing, engine.config.stop_at_end)
            history_of(engine.cluster).add_topics(engine.config.group_id, wanted, existing)
            self.topics = tuple(sorted(set(wanted)))
            self.pattern = None
        else:
            self.pattern = wanted
            self.topics = ()
        self._on_assigned, self._on_revoked, self._on_lost = listeners
        if engine.membership is None:
            engine.gaps.before_joining(self.topics_wanted)
            engine.membership = engine.backend.join(self)
            engine.membership.counts = engine.traffic.member
        engine.membership.recheck_subscription()
        engine.backend.wake()

    def unsubscribe(self) -> None:
        """Auto-commit, leave the group, and drop the subscription and all assigned partitions."""
        self._engine.commits.maybe_auto_commit(force=True)
        try:
            self.leave()
        finally:
            self.drop_all()
            self.topics = ()
            self.pattern = None
            self.is_manual = False
            self.is_known = False
            self._engine.ends.forget()

    def topics_wanted(self) -> tuple[str, ...]:
        """Return the subscribed topics, resolving a pattern if there is one."""
        pattern = self.pattern
        return self.topics if pattern is None else self._engine.backend.topics_matching(pattern)

    # -- rebalances ----------------------------------------------------------------------------------------

    def owned(self) -> list[TopicPartition]:
        """Return the partitions that this member reports to the group as owned."""
        return list(self._engine.assigned)

    def on_assigned(self, partitions: Sequence[TopicPartition]) -> None:
        """Start reading partitions that the group has assigned, and call the listener."""
        engine = self._engine
        for tp in partitions:
            if tp not in engine.assigned:
                try:
                    self.open_partition(tp)
                except UnknownTopicOrPartitionError:
                    # The topic was deleted, or recreated with fewer partitions. Rejoin to get an assignment
                    # without this partition.
                    if engine.membership is not None:
                        engine.membership.request_rejoin()
        self.is_known = True
        engine.call_listener(self._on_assigned, partitions)

    def on_revoked(self, partitions: Sequence[TopicPartition]) -> None:
        """Commit and give up revoked partitions. This member still owns them until it rejoins."""
        if partitions:
            try:
                self._engine.commits.before_revocation()
                self._engine.call_listener(self._on_revoked, partitions)
            finally:
                self._drop_several(partitions)

    def on_lost(self, partitions: Sequence[TopicPartition]) -> None:
        """Drop partitions after removal from the group. Another member may already own them."""
        if partitions:
            self._engine.commits.forfeit(partitions)
            try:
                self._engine.call_listener(self._on_lost or self._on_revoked, partitions)
            finally:
                self._drop_several(partitions)

    def leave(self) -> None:
        """Leave the group if this consumer is a member."""
        engine = self._engine
        membership = engine.membership
        if membership is None or self.is_leaving:
            return  # `is_leaving` means that a listener called this while the consumer was already leaving
        self.is_leaving = True
        try:
            if engine.assigned:
                # As in Kafka's onLeavePrepare, partitions are revoked if this is still a member, and lost
                # otherwise.
                is_expelled = membership.is_expelled and engine.config.group_instance_id is None
                is_lost = membership.generation < 0 or is_expelled
                engine.call_listener(
                    self._on_lost or self._on_revoked if is_lost else self._on_revoked, self.owned()
                )
        finally:
            try:
                # Leave only after the listener, during which the group may need this member for a rebalance.
                membership.leave()
            finally:
                engine.membership = None
                self.is_leaving = False

    def is_member(self, membership: object) -> bool:
        """Return whether `membership` is still the consumer's current membership."""
        return self._engine.membership is membership

    # -- one partition ---------------------------------------------------------------------------------------

    def open_partition(self, tp: TopicPartition) -> AssignedPartition:
        """Start reading a partition."""
        engine = self._engine
        assigned = engine.backend.open_partition(tp)
        engine.assigned[tp] = assigned
        self._record_start(assigned)
        if engine.config.stop_at_end:
            engine.ends.set(assigned)
        return assigned

    def drop(self, tp: TopicPartition) -> None:
        """Stop reading a partition and discard its decoded records."""
        engine = self._engine
        assigned = engine.assigned.pop(tp, None)
        if assigned is not None:
            if assigned.has_uncommitted:
                engine.commits.lost.add(tp)
            self._record_start(assigned)
            engine.last_poll.decide(tp)
            engine.filled.pop(assigned, None)
            engine.backend.close_partition(assigned)
            assigned.buffer = []
            assigned.next_index = 0

    def _record_start(self, assigned: AssignedPartition) -> None:
        """Save this member's starting offset in the cluster's history of group reads.

        That is the offset of the first record that the member has yet to process. This applies only to a consumer
        that has subscribed to topics.
        """
        if self.is_subscribed:
            engine = self._engine
            has_fetched = assigned.has_uncommitted
            start = Start(assigned.uncommitted_from if has_fetched else assigned.position, has_fetched)
            history = history_of(engine.cluster)
            history.add_start(str(engine.config.group_id), assigned.tp, assigned.partition.topic_id, start)

    def _drop_several(self, partitions: Sequence[TopicPartition]) -> None:
        for tp in partitions:
            self.drop(tp)

    def drop_all(self) -> None:
        """Stop reading all partitions."""
        self._drop_several(list(self._engine.assigned))
