"""The members, states and offsets of a Kafka cluster's groups, in the form that `broker.coordinators` uses.

Invariant: when a consumer looks up its start offsets, it waits for pending transactional commits (KIP-447).

Sources: KIP-396, KIP-222; confluent-kafka's AdminClient.
"""

from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from typing import Any, Final

import msgspec
from confluent_kafka import ConsumerGroupState, ConsumerGroupTopicPartitions, KafkaException
from confluent_kafka import TopicPartition as KafkaTopicPartition

from streamlog.backends.kafka.admin import Admin
from streamlog.backends.kafka.commit_metadata import NO_MEMBER, commit_again, with_exact_metadata
from streamlog.backends.kafka.commits import committable
from streamlog.backends.kafka.failures import kafka_error_of, translated
from streamlog.backends.kafka.handles import AdminClient
from streamlog.core.group.consumer_protocol import Assignment, encode_assignment
from streamlog.core.group.group_events import DeleteGroup, OffsetCommit, OffsetCommitReply
from streamlog.errors import (
    GroupIdNotFoundError,
    StreamlogError,
    UnstableOffsetCommitError,
    UnsupportedOperationError,
)
from streamlog.record import OffsetAndMetadata, TopicPartition
lazy from streamlog.backends.kafka.connection import Connection

COORDINATOR_SECONDS: Final = 3_600
"""The timeout for librdkafka's coordinator lookup, set to the maximum that it allows.

`_request` enforces the real timeout. If the lookup timed out inside librdkafka, a failed assertion would
abort the process as soon as a coordinator became available again.
"""
UNSTABLE_RETRY_MS: Final = 5
UNSTABLE_WAIT_MS: Final = 1_000
_STATES: Final = {
    ConsumerGroupState.EMPTY: "Empty",
    ConsumerGroupState.PREPARING_REBALANCING: "PreparingRebalance",
    ConsumerGroupState.COMPLETING_REBALANCING: "CompletingRebalance",
    ConsumerGroupState.STABLE: "Stable",
}
"""Other states are reported as "Unknown". librdkafka lacks Assigning and Reconciling (KIP-848)."""


class GroupState(msgspec.Struct, frozen=True):
    """A group state, by its Kafka name."""

    value: str


class MemberView(msgspec.Struct, frozen=True):
    """A member of a group."""

    member_id: str
    client_id: str
    group_instance_id: str | None
    partitions: tuple[TopicPartition, ...]

    @property
    def assignment(self) -> bytes:
        """The assigned partitions in Kafka's binary format, as a coordinator stores them."""
        return encode_assignment(Assignment(self.partitions))


class GroupView(msgspec.Struct, frozen=True):
    """A snapshot of a group."""

    state: GroupState
    members: tuple[MemberView, ...]


class DescribedGroup(msgspec.Struct, frozen=True):
    """The group description that `ConsumerGroup` reads."""

    group_id: str
    view: GroupView


class Coordinator:
    """A client for group coordinators. librdkafka finds the coordinator of each group."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        # A separate admin client, so that it can be dropped to cancel a coordinator lookup.
        self._admin = Admin(connection)

    def close(self) -> None:
        self._admin.close()

    def _request(self, group_id: str, request: Callable[[AdminClient], Any], context: str) -> Any:
        """Send a request that is safe to repeat to the group's coordinator and return the result."""
        return self._admin.ask(lambda client: request(client)[group_id], context, group_id=group_id)

    def names(self) -> list[str]:
        """Return the sorted names of all groups that have members or committed offsets."""
        seconds = self._connection.request_seconds
        found = self._admin.ask(
            lambda client: _complete_listing(client.list_consumer_groups(request_timeout=seconds)),
            "the groups could not be listed",
        )
        return sorted({group.group_id for group in found.valid})

    def _describe(self, group_id: str, context: str) -> Any:
        return self._request(
            group_id,
            lambda admin: admin.describe_consumer_groups([group_id], request_timeout=COORDINATOR_SECONDS),
            context,
        )

    def group(self, group_id: str) -> DescribedGroup | None:
        """Describe a group, or return None if it does not exist."""
        try:
            found = self._describe(group_id, f"group {group_id!r} could not be looked up")
        except GroupIdNotFoundError:
            return None
        if found.state is ConsumerGroupState.DEAD:
            return None
        members = tuple(
            MemberView(
                member.member_id,
                member.client_id,
                member.group_instance_id or None,
                _assigned_partitions(member),
            )
            for member in found.members
        )
        return DescribedGroup(group_id, GroupView(GroupState(_STATES.get(found.state, "Unknown")), members))

    def committed(
        self, group_id: str, partitions: Sequence[TopicPartition] | None
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the committed offsets of some partitions, or of all if `partitions` is None.

        Partitions without a committed offset are omitted. If partitions are given, wait for pending
        transactional commits.
        """
        lookups = self._connection.lookups().committed
        if group_id not in lookups:
            lookups[group_id] = self._committed(group_id, partitions is not None)
        found = lookups[group_id]
        return dict(found) if partitions is None else {tp: found[tp] for tp in partitions if tp in found}

    def _committed(self, group_id: str, require_stable: bool) -> dict[TopicPartition, OffsetAndMetadata]:
        """Fetch committed offsets. Wait only briefly for pending commits unless `require_stable`."""
        connection = self._connection
        clock, waiter = connection.runtime.clock, connection.runtime.waiter()
        wait_ms = connection.request_ms if require_stable else UNSTABLE_WAIT_MS
        deadline_ms = clock.monotonic_ms() + wait_ms
        while True:
            is_expired = clock.monotonic_ms() >= deadline_ms
            context = f"the offsets of group {group_id!r} could not be read"
            try:
                found = self._offsets(group_id, require_stable or not is_expired, context)
                for partition in found:
                    if partition.error is not None:
                        raise translated(partition.error, context, group_id=group_id)
            except GroupIdNotFoundError:
                return {}
            except UnstableOffsetCommitError:
                if is_expired:
                    raise
                waiter.wait(UNSTABLE_RETRY_MS)
                continue
            offsets = {
                TopicPartition(partition.topic, partition.partition): OffsetAndMetadata(
                    partition.offset, _metadata_of(partition)
                )
                for partition in found
                if partition.offset >= 0
            }
            if not connection.own_commits.lacks(group_id, offsets):
                return with_exact_metadata(connection, group_id, offsets)
            waiter.wait(UNSTABLE_RETRY_MS)

    def _offsets(self, group_id: str, is_stable: bool, context: str) -> list[KafkaTopicPartition]:
        # librdkafka crashes the process if this OffsetFetch gets NOT_COORDINATOR, as it does on a new cluster
        # or after the group has moved (confluentinc/librdkafka#5040). DescribeGroups handles that error, so
        # it is used first to find a client whose coordinator responds.
        with suppress(GroupIdNotFoundError):
            self._describe(group_id, context)
        wanted = [ConsumerGroupTopicPartitions(group_id)]
        found = self._request(
            group_id,
            lambda admin: admin.list_consumer_group_offsets(
                wanted, require_stable=is_stable, request_timeout=COORDINATOR_SECONDS
            ),
            context,
        )
        return found.topic_partitions or []

    def call(self, group_id: str, event: object) -> Any:
        """Execute an admin request for a group."""
        self._connection.own_commits.forget(group_id)
        if isinstance(event, OffsetCommit):
            return self._alter_offsets(group_id, event)
        if isinstance(event, DeleteGroup):
            return self._delete(group_id)
        raise UnsupportedOperationError(
            f"{type(event).__name__} is not supported on a Kafka cluster: librdkafka manages group membership"
        )

    def _delete(self, group_id: str) -> None:
        requests = 0

        def request(admin: AdminClient) -> Any:
            nonlocal requests
            requests += 1
            return admin.delete_consumer_groups([group_id], request_timeout=COORDINATOR_SECONDS)

        try:
            self._request(group_id, request, f"group {group_id!r} could not be deleted")
        except GroupIdNotFoundError:
            if requests == 1:
                raise  # after a retry, the error means that an earlier attempt deleted the group

    def _alter_offsets(self, group_id: str, event: OffsetCommit) -> OffsetCommitReply:
        wanted = [ConsumerGroupTopicPartitions(group_id, committable(event.offsets))]
        context = f"the offsets of group {group_id!r} could not be changed"
        found = self._request(
            group_id,
            lambda admin: admin.alter_consumer_group_offsets(wanted, request_timeout=COORDINATOR_SECONDS),
            context,
        )
        errors: dict[TopicPartition, StreamlogError | None] = {
            TopicPartition(partition.topic, partition.partition): None
            if partition.error is None
            else translated(partition.error, context, group_id=group_id, topic=partition.topic)
            for partition in found.topic_partitions
        }
        if not any(errors.values()):
            commit_again(self._connection, group_id, event.offsets, NO_MEMBER)
        return OffsetCommitReply(errors)


def _complete_listing(listing: Future[Any]) -> Future[Any]:
    """Return a future that fails if the list is incomplete because a broker returned an error."""
    checked: Future[Any] = Future()

    def check(_: object) -> None:
        if (error := listing.exception()) is not None:
            checked.set_exception(error)
        elif errors := listing.result().errors:
            checked.set_exception(KafkaException(kafka_error_of(errors[0])))
        else:
            checked.set_result(listing.result())

    listing.add_done_callback(check)
    return checked


def _assigned_partitions(member: Any) -> tuple[TopicPartition, ...]:
    partitions = member.assignment.topic_partitions
    return tuple(sorted(TopicPartition(partition.topic, partition.partition) for partition in partitions))


def _metadata_of(partition: KafkaTopicPartition) -> str:
    """Return the metadata of a committed offset, possibly followed by arbitrary characters.

    confluent-kafka reads past the end of the string, because librdkafka does not terminate it.
    """
    try:
        return partition.metadata or ""
    except UnicodeDecodeError as error:
        return error.object[: error.start].decode()
