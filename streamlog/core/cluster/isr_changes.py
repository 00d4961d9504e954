"""ISR changes, which a partition's leader proposes and the controller decides (sans-I/O).

    leader                              controller
      | AlterPartition(ISR, leader epoch, partition epoch)
      |------------------------------------>|  compare: do the leader's epochs match?
      |<------------------------------------|  swap: set the ISR, which may complete a reassignment
      |   the new partition state, or an error

A leader has at most one proposal in flight. The controller accepts it only if the partition epoch is still
current (compare-and-swap). A proposal that completes a reassignment can move leadership away from the
proposer. The result then has both records and an error.

Sources: KIP-497 (AlterPartition), KIP-704 (recovering), KIP-841 (ineligible replicas), KIP-903 (their broker
epochs); Kafka `ReplicationControlManager.alterPartition` and `validateAlterPartitionData`, whose error
precedence is kept.
"""

from collections.abc import Mapping

import msgspec

from streamlog.core.cluster.broker_states import check_broker_epoch
from streamlog.core.cluster.cluster_image import ClusterImage, MetadataRecord, PartitionImage
from streamlog.core.cluster.partition_changes import (
    DEFAULT_RULES,
    ChangedPartitions,
    ElectionRules,
    change_partition,
)
from streamlog.errors import (
    FencedLeaderEpochError,
    IneligibleReplicaError,
    InvalidRequestError,
    InvalidUpdateVersionError,
    NewLeaderElectedError,
    NotControllerError,
    UnknownTopicIdError,
)


class Proposal(msgspec.Struct, frozen=True):
    """An AlterPartition request for one partition."""

    broker_id: int
    broker_epoch: int
    topic_id: str
    number: int
    leader_epoch: int
    partition_epoch: int
    isr: tuple[int, ...]
    is_recovering: bool = False
    """False ends the recovery of a leader that was elected uncleanly."""
    broker_epochs: Mapping[int, int] = {}
    """Each follower's broker epoch at the time it caught up, as far as the leader knows (KIP-903)."""


class Alteration(msgspec.Struct, frozen=True):
    """The result of an accepted proposal."""

    records: list[MetadataRecord]
    partition: PartitionImage
    """The partition's state after the records are applied."""
    error: NewLeaderElectedError | None = None
    """The error to respond with if the change made another broker the leader."""


def alter_partition(
    image: ClusterImage, proposal: Proposal, rules: ElectionRules = DEFAULT_RULES
) -> Alteration:
    """Validate a proposal and return the resulting change.

    Raises, in this order: StaleBrokerEpochError, UnknownTopicIdError, UnknownTopicOrPartitionError,
    NotControllerError (the leader has newer epochs than this controller), FencedLeaderEpochError,
    InvalidRequestError (not the leader), InvalidUpdateVersionError, InvalidRequestError (invalid ISR),
    IneligibleReplicaError.
    """
    check_broker_epoch(image, proposal.broker_id, proposal.broker_epoch)
    name = image.topic_names.get(proposal.topic_id)
    if name is None:
        raise UnknownTopicIdError(
            f"unknown topic id {proposal.topic_id}: the topic was deleted", topic_id=proposal.topic_id
        )
    topic, partition = image.topic(name), image.partition(name, proposal.number)
    where = f"{name}-{proposal.number}"
    _check_epochs(where, partition, proposal)
    _check_isr(where, partition, proposal)
    _check_eligible(where, image, proposal)
    after = change_partition(
        partition,
        image.is_active,
        rules.election(topic),
        rules.min_isr(topic),
        isr=proposal.isr,
        is_recovering=proposal.is_recovering,
    )
    changes = ChangedPartitions()
    changes.add(topic, proposal.number, after)
    error = None
    if after.leader != proposal.broker_id:
        error = NewLeaderElectedError(
            f"{where}: the proposal completed a reassignment; broker {after.leader} is now the leader",
            topic=name,
            partition=proposal.number,
            leader=after.leader,
        )
    return Alteration(changes.records(), after, error)


def _check_epochs(where: str, partition: PartitionImage, proposal: Proposal) -> None:
    proposed = (proposal.leader_epoch, proposal.partition_epoch)
    known = (partition.leader_epoch, partition.partition_epoch)
    mismatch = f"{where}: the proposal has (leader epoch, partition epoch) {proposed}, but the controller has {known}"
    facts = {"leader_epoch": partition.leader_epoch, "partition_epoch": partition.partition_epoch}
    if proposal.leader_epoch > partition.leader_epoch or proposal.partition_epoch > partition.partition_epoch:
        raise NotControllerError(f"{mismatch}; send it to the current controller", **facts)
    if proposal.leader_epoch < partition.leader_epoch:
        raise FencedLeaderEpochError(f"{mismatch}; look up the current leader", **facts)
    if proposal.broker_id != partition.leader:
        raise InvalidRequestError(
            f"{where}: broker {proposal.broker_id} proposed an ISR, but the leader is broker {partition.leader}",
            **facts,
        )
    if proposal.partition_epoch < partition.partition_epoch:
        raise InvalidUpdateVersionError(f"{mismatch}; refresh the partition state and retry", **facts)


def _check_isr(where: str, partition: PartitionImage, proposal: Proposal) -> None:
    isr = proposal.isr
    reason = ""
    if not isr or len(set(isr)) != len(isr) or not set(isr) <= set(partition.replicas):
        reason = f"expected a non-empty subset of the replicas {list(partition.replicas)} without duplicates"
    elif proposal.broker_id not in isr:
        reason = f"it does not include the leader {proposal.broker_id}"
    elif proposal.is_recovering and len(isr) > 1:
        reason = "a recovering leader must be its only member"
    elif proposal.is_recovering and not partition.is_recovering:
        reason = "the leader has already recovered"
    if reason:
        raise InvalidRequestError(f"{where}: invalid ISR {list(isr)}: {reason}", isr=list(isr))


def _check_eligible(where: str, image: ClusterImage, proposal: Proposal) -> None:
    ineligible = [
        f"{broker_id} {reason}"
        for broker_id in proposal.isr
        if (reason := _why_ineligible(image, broker_id, proposal.broker_epochs.get(broker_id)))
    ]
    if ineligible:
        raise IneligibleReplicaError(
            f"{where}: the ISR {list(proposal.isr)} has ineligible brokers: {', '.join(ineligible)}",
            isr=list(proposal.isr),
        )


def _why_ineligible(image: ClusterImage, broker_id: int, broker_epoch: int | None) -> str:
    broker = image.brokers.get(broker_id)
    if broker is None:
        return "is not registered"
    if broker.shutting_down:
        return "is shutting down"
    if broker.fenced:
        return "is fenced"
    if broker_epoch is not None and broker_epoch != broker.broker_epoch:
        return f"has broker epoch {broker.broker_epoch}, not {broker_epoch}"
    return ""
