"""The events that a group handles and its replies, as plain values with Kafka's fields.

The host is the coordinator that runs the group's state machine. It gives every request a `token`, a number
that identifies the matching response, which may come immediately or while a later event is handled. If the
broker is interrupted (Ctrl-C) while it handles a request, the request is resubmitted with the same token and
has no further effect. A response is one of the `...Reply` values below or a `StreamlogError`.

Sources: JoinGroupRequest.json, SyncGroupRequest.json, HeartbeatRequest.json, LeaveGroupRequest.json,
OffsetCommitRequest.json, OffsetDeleteRequest.json, DeleteGroupsRequest.json,
ConsumerGroupHeartbeatRequest.json and their responses.
Not implemented: the `reason` field (KIP-800).
"""

lazy from collections.abc import Mapping

import msgspec

from streamlog.errors import StreamlogError
from streamlog.record import OffsetAndMetadata, TopicPartition
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.core.group.consumer_members import PartitionId
lazy from streamlog.core.transaction.producer_state import ProducerState

type Owned = frozenset[tuple[str, int]]
"""The partitions that a member reports as its own, as (topic id, partition number) pairs."""

# ----------------------------------------------------------------------------------------------------------
# Requests
# ----------------------------------------------------------------------------------------------------------


class JoinGroup(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A request to join the next generation. The response is delayed until the join phase is complete."""

    token: int
    member_id: str = ""
    """Empty on the first join, when the coordinator assigns the id."""
    new_member_id: str = ""
    """The id to assign, if the caller generates ids. If empty, `GroupMachine` generates one."""
    client_id: str = ""
    client_host: str = ""
    group_instance_id: str | None = None
    """The id of a static member (KIP-345), which can rejoin under that id without a rebalance."""
    session_timeout_ms: int = 45_000
    rebalance_timeout_ms: int = 300_000
    """The time that a rebalance waits for this member: the consumer's max.poll.interval.ms."""
    protocol_type: str = "consumer"
    protocols: tuple[tuple[str, bytes], ...] = ()
    """(assignor name, subscription bytes) pairs, in order of preference."""
    require_known_member_id: bool = False
    """Whether a first join gets MEMBER_ID_REQUIRED and an id to rejoin with (JoinGroup v4+, KIP-394)."""
    supports_skip_assignment: bool = True
    """Whether a returning static leader supports skipping the assignment (JoinGroup v9+, KIP-814)."""
    incarnation: str = ""
    """For an in-process member, the id that the cluster got when it was opened. Empty for remote members."""


class SyncGroup(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A request for a member's assignment. The response waits until the leader sends all assignments."""

    token: int
    member_id: str
    generation: int
    group_instance_id: str | None = None
    protocol_type: str | None = None
    protocol: str | None = None
    assignments: tuple[tuple[str, bytes], ...] = ()
    """(member id, assignment bytes) pairs. They are ignored unless the sender is the leader."""


class Heartbeat(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A request that keeps a session alive. A REBALANCE_IN_PROGRESS response means the member must rejoin."""

    token: int
    member_id: str
    generation: int
    group_instance_id: str | None = None
    awaits_replication: bool = False
    """Whether the reply waits for the coordinator's earlier writes, as on Kafka. A Kafka client can observe that."""


class ConsumerGroupHeartbeat(msgspec.Struct, frozen=True, kw_only=True):
    """A request of the consumer protocol (KIP-848). A field is None if its value has not changed."""

    token: int
    member_id: str
    member_epoch: int
    """The member's current epoch, or one of the epochs for joining and leaving in `consumer_members`."""
    client_id: str = ""
    client_host: str = ""
    group_instance_id: str | None = None
    rack: str | None = None
    rebalance_timeout_ms: int | None = None
    assignor: str | None = None
    topic_names: tuple[str, ...] | None = None
    pattern: str | None = None
    matched_topics: tuple[str, ...] | None = None
    """The sorted topics that currently match the member's pattern."""
    owned: Owned | None = None
    topics: "Mapping[str, TopicImage]" = {}
    """The cluster's topics, which the host fills in."""

    @property
    def is_full(self) -> bool:
        """Whether the request repeats the member's whole state, as it does when joining or after an error."""
        has_subscription = self.topic_names is not None or self.pattern is not None
        return has_subscription and self.rebalance_timeout_ms is not None and self.owned is not None


class LeavingMember(msgspec.Struct, frozen=True, gc=False):
    member_id: str = ""
    """Empty when an administrator removes a static member by its instance id alone."""
    group_instance_id: str | None = None


class LeaveGroup(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A request to remove members without waiting for their sessions to expire."""

    token: int
    members: tuple[LeavingMember, ...]


class OffsetCommit(msgspec.Struct, frozen=True, kw_only=True):
    """A request to commit offsets.

    Administrators and consumers without group management send generation -1 and no member id.
    """

    token: int
    offsets: dict[TopicPartition, OffsetAndMetadata]
    member_id: str = ""
    generation: int = -1
    group_instance_id: str | None = None
    topic_ids: dict[str, str] = {}
    """Topic ids by name. They are stored with the offsets so that a recreated topic does not inherit them."""
    reports_missing_group: bool = False
    """Whether a missing group gives GROUP_ID_NOT_FOUND instead of ILLEGAL_GENERATION (OffsetCommit v9+)."""
    supports_member_epoch: bool = True
    """Whether `generation` may be a member epoch of the consumer protocol (OffsetCommit v9+)."""


class TxnOffsetCommit(OffsetCommit, frozen=True, kw_only=True):
    """A request to commit offsets as part of a producer's transaction (KIP-98, KIP-447)."""

    producer_id: int
    producer_epoch: int
    keeps_epoch: bool = False
    """Whether the client predates KIP-890 and so uses the same epoch for all of its transactions."""
    verified: "ProducerState | None" = None
    """The producer's state in the group's `__consumer_offsets` partition. Used only with `keeps_epoch`.

    It is read before the transaction coordinator is queried, so that `check_verified` can detect that the
    transaction has ended since then.
    """


class OffsetDelete(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A request to delete committed offsets. It is rejected for topics that the group subscribes to."""

    token: int
    partitions: tuple[TopicPartition, ...]


class DeleteGroup(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A request to delete the group and its offsets. It is rejected if the group has members."""

    token: int


# ----------------------------------------------------------------------------------------------------------
# Events from the host, which have no reply
# ----------------------------------------------------------------------------------------------------------


class AwaitReplication(msgspec.Struct, frozen=True, gc=False):
    """A request that changes nothing. The coordinator replies when its earlier writes are replicated."""


class ExpireOffsets(msgspec.Struct, frozen=True, gc=False):
    """An event that expires offsets older than offsets.retention.minutes.

    The host sends it every offsets.retention.check.interval.ms.
    """

    retention_ms: int | None = None
    """The present retention, which can differ from that in the group's limits."""


class TopicsDeleted(msgspec.Struct, frozen=True, gc=False):
    """A notification that topics were deleted. The offsets committed for them are deleted too."""

    topics: tuple[str, ...]


class StaleOffsets(msgspec.Struct, frozen=True, gc=False):
    """An event that deletes offsets committed before their topic was recreated. It is sent after loading."""

    partitions: tuple[TopicPartition, ...]


class ExtendDeadlines(msgspec.Struct, frozen=True, gc=False):
    """An event that extends all deadlines after the coordinator was paused (debugger, suspended laptop)."""

    by_ms: int


class ForceRebalance(msgspec.Struct, frozen=True, gc=False):
    """An injected fault that starts a rebalance although the members and topics are unchanged."""


type Request = (
    JoinGroup
    | SyncGroup
    | Heartbeat
    | ConsumerGroupHeartbeat
    | LeaveGroup
    | OffsetCommit
    | TxnOffsetCommit
    | OffsetDelete
    | DeleteGroup
)
type GroupEvent = Request | ExpireOffsets | TopicsDeleted | StaleOffsets | ExtendDeadlines | ForceRebalance


# ----------------------------------------------------------------------------------------------------------
# Replies
# ----------------------------------------------------------------------------------------------------------


class JoinedMember(msgspec.Struct, frozen=True, gc=False):
    """A member's details, sent to the leader so that it can assign partitions."""

    member_id: str
    group_instance_id: str | None
    metadata: bytes


class JoinGroupReply(msgspec.Struct, frozen=True, gc=False):
    generation: int
    protocol_type: str | None
    protocol: str | None
    leader: str
    member_id: str
    members: tuple[JoinedMember, ...] = ()
    """The group's members. Empty unless the recipient is the leader."""
    skip_assignment: bool = False
    """Whether the leader can skip the assignment because the group kept its current one."""


class SyncGroupReply(msgspec.Struct, frozen=True, gc=False):
    protocol_type: str | None
    protocol: str | None
    assignment: bytes


class HeartbeatReply(msgspec.Struct, frozen=True, gc=False):
    """A confirmation that the member is in the group and that its generation is current."""


class ConsumerGroupHeartbeatReply(msgspec.Struct, frozen=True):
    member_epoch: int
    heartbeat_interval_ms: int = 0
    assignment: "tuple[PartitionId, ...] | None" = None
    """The partitions that the member may read, or None if they have not changed."""


class LeaveGroupReply(msgspec.Struct, frozen=True):
    members: tuple[tuple[LeavingMember, StreamlogError | None], ...]
    """The result for each member, in request order."""


class OffsetCommitReply(msgspec.Struct, frozen=True):
    errors: dict[TopicPartition, StreamlogError | None]
    """The error for each partition, or None if its offset was stored."""


class OffsetDeleteReply(msgspec.Struct, frozen=True):
    errors: dict[TopicPartition, StreamlogError | None]


class DeleteGroupReply(msgspec.Struct, frozen=True, gc=False):
    """A confirmation that the group was deleted."""
