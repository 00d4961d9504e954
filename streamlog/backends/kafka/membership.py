"""Group membership for a consumer of a Kafka cluster. librdkafka handles heartbeats, joins and rebalances.

    poll --> advance --> librdkafka runs the rebalance callbacks --> partitions are assigned or revoked

Subscriptions are matched against topics here, not in librdkafka. A pattern therefore means the same as on an
embedded cluster, and a topic that is created later is noticed within `TOPICS_CHECK_MS`.

Source: librdkafka, INTRODUCTION.md (consumer groups); KIP-429 (cooperative rebalancing).
"""

from collections.abc import Callable, Iterable
from re import Pattern
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException
lazy from confluent_kafka import Consumer as Librdkafka
lazy from confluent_kafka import TopicPartition as KafkaTopicPartition

from streamlog.backends.kafka.failures import kafka_error_of
from streamlog.backends.kafka.options import has_consumer_protocol, is_cooperative
from streamlog.client.metrics import MemberCounts
from streamlog.errors import StreamlogError
from streamlog.record import TopicPartition
lazy from streamlog.backends.kafka.consumer import KafkaBackend
lazy from streamlog.client.consuming.assignment import Assignment

TOPICS_CHECK_MS: Final = 1_000
LEAVE_POLL_SECONDS: Final = 0.01
LEAVE_MS_MAX: Final = 2_000


class ServeDue:
    """An object that is true whenever librdkafka is due to be polled again."""

    def __init__(self, backend: KafkaBackend) -> None:
        self._backend = backend

    def __bool__(self) -> bool:
        return self._backend.engine.clock.monotonic_ms() >= self._backend.serve_ms


class KafkaMembership:
    """A consumer's membership in a group."""

    is_syncing = False
    must_rejoin = False  # librdkafka reports a rebalance only when it is polled
    is_expelled = False  # librdkafka reports an expulsion through `on_lost`

    def __init__(self, backend: KafkaBackend, assignment: Assignment) -> None:
        self.is_cooperative = is_cooperative(backend.config)
        self.counts = MemberCounts()
        self.last_poll_ms = 0
        self.is_waiting = False
        self.is_advancing = False
        self.is_stable = False
        self.is_leaving = False
        self.generation = -1
        self.changes = ServeDue(backend)
        self._backend = backend
        self._assignment = assignment
        self._subscribed: tuple[str, ...] = ()  # the topics that librdkafka is subscribed to
        self._granted: set[tuple[str, int]] = set()  # the partitions that a callback has yet to revoke
        self._next_topics_check_ms = 0

    @property
    def is_settled(self) -> bool:
        """As `GroupMember.is_settled`."""
        if not self.is_stable or not self.is_cooperative or not self._subscribed:
            return self.is_stable
        connection = self._backend.connection
        group = connection.coordinator.group(str(self._backend.config.group_id))
        if group is None or group.view.state.value != "Stable":
            return False
        members = {member.member_id: set(member.partitions) for member in group.view.members}
        if members.get(self._backend.librdkafka.memberid()) != set(self._assignment.owned()):
            return False  # the latest assignment has not arrived here yet
        owned = set().union(*members.values())
        return all(
            TopicPartition(topic, number) in owned
            for topic in self._subscribed
            for number in range(len(connection.topic(topic).partitions))
        )

    def request_rejoin(self) -> None:
        """Do nothing. librdkafka rejoins by itself when it notices that topics have changed."""

    def recheck_subscription(self) -> None:
        """Make the next `advance` check the topics and update librdkafka's subscription."""
        self._next_topics_check_ms = 0

    def wake_with(self, waiter: object) -> None:
        """Do nothing, because a waiting caller polls librdkafka itself."""

    def is_answered(self) -> bool:
        """Return False, because librdkafka does not report individual responses."""
        return False

    def advance(self) -> None:
        """Run pending rebalance callbacks, and update the subscription for new and deleted topics."""
        if self.is_advancing:
            return  # a listener called poll or commit; the outer call continues afterwards
        self.is_advancing = True
        try:
            self._update_subscription()
            self._backend.receive(0)
        finally:
            self.is_advancing = False

    def _update_subscription(self) -> None:
        assignment, now_ms = self._assignment, self._backend.engine.clock.monotonic_ms()
        is_complete = assignment.pattern is None and set(self._subscribed) == set(assignment.topics)
        if is_complete or now_ms < self._next_topics_check_ms:
            return
        self._next_topics_check_ms = now_ms + TOPICS_CHECK_MS
        try:
            existing = self._backend.connection.topics
        except StreamlogError as error:
            if not error.retriable:
                raise
            return  # the next check retries
        wanted = tuple(name for name in assignment.topics if name in existing)
        if assignment.pattern is not None:
            wanted = matching(assignment.pattern, existing)
        if wanted == self._subscribed:
            return
        librdkafka = self._backend.librdkafka
        if wanted:
            callbacks: Any = {
                "on_assign": self.on_assign,
                "on_revoke": self.on_revoke,
                "on_lost": self.on_lost,
            }
            librdkafka.subscribe(list(wanted), **callbacks)
            self.is_stable = False
        else:
            librdkafka.unsubscribe()
        self._subscribed = wanted

    # -- librdkafka's callbacks ------------------------------------------------------------------------------

    @property
    def _has_released(self) -> bool:
        """Whether the listener has already been notified that all partitions are released."""
        return self.is_leaving or self._assignment.is_leaving

    def on_assign(self, librdkafka: Librdkafka, kafka_partitions: list[KafkaTopicPartition]) -> None:
        """Handle partitions that the group has assigned to this member."""
        self._granted |= {(partition.topic, partition.partition) for partition in kafka_partitions}
        assign = librdkafka.incremental_assign if self.is_cooperative else librdkafka.assign
        if self._has_released:
            assign([])
            return
        partitions = [TopicPartition(partition.topic, partition.partition) for partition in kafka_partitions]
        backend = self._backend
        backend.commits.is_in_callback = True
        try:
            with backend.connection.together():
                self._assignment.on_assigned(partitions)
        finally:  # librdkafka waits for `assign`, so call it even if a listener raised
            backend.commits.is_in_callback = False
            assign(backend.start_positions(partitions))
            self.is_stable = True
            self.generation = 0
            self.counts.rebalances += 1

    def on_revoke(self, librdkafka: Librdkafka, kafka_partitions: list[KafkaTopicPartition]) -> None:
        """Handle partitions that the group has revoked."""
        self._release(librdkafka, kafka_partitions, self._assignment.on_revoked, self.is_cooperative)

    def on_lost(self, librdkafka: Librdkafka, kafka_partitions: list[KafkaTopicPartition]) -> None:
        """Handle lost partitions, which other members may already own."""
        self._release(librdkafka, kafka_partitions, self._assignment.on_lost, False)

    def _release(
        self,
        librdkafka: Librdkafka,
        kafka_partitions: list[KafkaTopicPartition],
        notify: Callable[[list[TopicPartition]], None],
        is_stable: bool,
    ) -> None:
        self._granted -= {(partition.topic, partition.partition) for partition in kafka_partitions}
        commits = self._backend.commits
        commits.is_in_callback = True
        try:
            if not self._has_released:
                self.is_stable = is_stable
                notify(
                    [TopicPartition(partition.topic, partition.partition) for partition in kafka_partitions]
                )
        finally:
            commits.is_in_callback = False
            try:
                if self.is_cooperative:
                    existing = librdkafka.assignment()  # excludes partitions assigned while leaving
                    librdkafka.incremental_unassign(
                        [partition for partition in kafka_partitions if partition in existing]
                    )
                else:
                    librdkafka.unassign()
            except KafkaException as error:
                # A closed consumer has nothing to unassign.
                if kafka_error_of(error).code() != KafkaError._DESTROY:
                    raise

    def leave(self) -> None:
        """Leave the group. A static member that closes keeps its partitions until its session expires.

        No rebalance callback may be pending when librdkafka closes. Its group can then shut down while the
        callback is running, and the callback's `assign` or `unassign` blocks forever with the GIL held.
        librdkafka postpones `unsubscribe` during a rebalance, so poll until it has left.
        """
        self.is_leaving = True
        if not self._subscribed:
            return
        librdkafka, clock = self._backend.librdkafka, self._backend.engine.clock
        if self._backend.config.group_instance_id is not None and self._backend.engine.is_closing:
            librdkafka.poll(0)
            return
        librdkafka.unsubscribe()
        deadline_ms = clock.monotonic_ms() + LEAVE_MS_MAX
        while self._is_in_group() and clock.monotonic_ms() < deadline_ms:
            librdkafka.poll(LEAVE_POLL_SECONDS)

    def _is_in_group(self) -> bool:
        librdkafka = self._backend.librdkafka
        if has_consumer_protocol(self._backend.config.librdkafka):  # the member ID outlives the membership
            librdkafka.poll(0)  # an assignment may be waiting for its callback
            return bool(self._granted)
        return bool(librdkafka.assignment() or librdkafka.memberid())


def matching(pattern: Pattern[str], names: Iterable[str]) -> tuple[str, ...]:
    """Return the sorted topic names that match a pattern, excluding internal topics."""
    return tuple(sorted(name for name in names if pattern.match(name) and not name.startswith("__")))
