"""The requests that brokers send to each other and to themselves for `broker.replication`.

    follower --FollowerFetch--> leader         acknowledge everything below these offsets, and request more
    follower --AppendAsFollower--> itself      append the fetched batches unchanged, or truncate first
    leader   --AlterPartition--> controller    change the ISR by compare-and-swap (KIP-497)
    image    --Reconcile--> each broker        become leader or follower, as the cluster image specifies

Source: Kafka Fetch, AlterPartition, LeaderAndIsr.
"""

import msgspec

from streamlog.core.cluster.isr_changes import Proposal
from streamlog.core.replica.leader_epochs import EpochEnd
from streamlog.core.replica.leadership import Leadership
from streamlog.errors import StreamlogError
from streamlog.format.batch import Batch
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.storage.removed_tombstones import RemovedTombstones


class Reconcile(msgspec.Struct, frozen=True):
    """A request to take the role (leader or follower) assigned for each partition whose metadata changed."""


class ForgetReplica(msgspec.Struct, frozen=True):
    """A request to fail the parked requests of a partition that this broker no longer serves."""

    partition: "Partition"


class FetchPosition(msgspec.Struct, frozen=True, gc=False):
    """A follower's position in one partition."""

    follower_id: int
    broker_epoch: int
    """The follower's current broker epoch, or -1 to skip the check."""
    topic: str
    number: int
    topic_id: str
    fetch_offset: int
    last_fetched_epoch: int
    """The leader epoch of the record before `fetch_offset`, or -1 for an empty log."""
    leader_epoch: int
    """The current leader epoch, as far as the follower knows."""
    log_start_offset: int


class FollowerFetch(msgspec.Struct, frozen=True):
    """A fetch from one leader, which acknowledges all records below the given positions.

    The reply has one `FetchAnswer` per position, in order. When a waiting client thread runs the fetchers of
    several followers, their positions share one request.
    """

    positions: list[FetchPosition]


class FetchAnswer(msgspec.Struct, frozen=True):
    """The leader's reply for one partition.

    It carries no records: the follower reads them from the leader's store, up to `log_end_offset`.
    """

    partition: "Partition | None"
    log_start_offset: int = -1
    high_watermark: int = -1
    log_end_offset: int = -1
    diverging: EpochEnd | None = None
    """Set if the logs have diverged. The follower truncates to the end of this epoch and fetches again."""
    error: StreamlogError | None = None


class CopiedPart(msgspec.Struct, frozen=True):
    """The fetched data that a follower applies to one partition."""

    partition: "Partition"
    position: FetchPosition
    """The follower's position at the time of the fetch. The data is valid only at that position."""
    batches: list[Batch]
    high_watermark: int
    """The leader's high watermark."""
    log_start_offset: int
    """The leader's log start offset."""
    diverging: EpochEnd | None = None
    restart_at: int | None = None
    """The offset to reset the follower's log to, if its log end offset is outside the leader's log."""
    removed: "RemovedTombstones | None" = None
    """The leader's record of removed tombstones, if the follower may never get some of them."""


class AppendAsFollower(msgspec.Struct, frozen=True):
    """A request to apply fetched data to many partitions in one transaction.

    Parts are skipped if their log has changed since the fetch.
    """

    parts: list[CopiedPart]


class AlterPartition(Proposal, frozen=True):
    """A leader's ISR proposal. The controller rejects it unless the broker and the epochs are current."""


def alter_partition(
    broker_id: int, broker_epoch: int, partition: Partition, proposal: Leadership
) -> AlterPartition:
    """Build the `AlterPartition` request for a proposed ISR."""
    assert proposal.proposed_isr is not None
    return AlterPartition(
        broker_id=broker_id,
        broker_epoch=broker_epoch,
        topic_id=partition.topic_id,
        number=partition.number,
        leader_epoch=proposal.leader_epoch,
        partition_epoch=proposal.partition_epoch,
        isr=proposal.proposed_isr,
        broker_epochs={
            follower: proposal.followers[follower].broker_epoch
            for follower in proposal.proposed_isr
            if follower in proposal.followers and proposal.followers[follower].broker_epoch >= 0
        },
    )


class RaiseHighWatermarks(msgspec.Struct, frozen=True):
    """The high watermarks of other replicas, each with its topic, partition and log ID (see `cluster.handover`)."""

    ends: list[tuple[str, int, int, EpochEnd]]


class SaveHighWatermarks(msgspec.Struct, frozen=True):
    """A request to save the high watermarks that advanced without an append, before the broker closes."""


class IsrRefused(msgspec.Struct, frozen=True):
    """A notice that the controller rejected the proposal sent at `sent_ms` in this partition epoch."""

    partition: "Partition"
    partition_epoch: int
    sent_ms: int
    error: StreamlogError
