"""Server-side assignment for the consumer protocol (KIP-848).

    group epoch rises --`update_targets`--> each member's target --`reconciled`, per heartbeat--> assigned

Invariants:
 1. A member gets a partition only if no other member holds it.
 2. A member reaches the target's epoch only after it has released the partitions that are not in its target.

Sources: Kafka TargetAssignmentBuilder, CurrentAssignmentBuilder.
Not implemented: custom assignors, and a minimum interval between assignments.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from streamlog.core.group.assignor import assign_range, assign_sticky
from streamlog.core.group.consumer_members import ConsumerMember, PartitionId, TargetMetadata
from streamlog.core.group.consumer_protocol import Subscription
from streamlog.record import TopicPartition
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.core.group.group_events import Owned
lazy from streamlog.core.group.group_state import GroupState

SERVER_ASSIGNORS: Final = {"uniform": assign_sticky, "range": assign_range}


def preferred_assignor(members: Iterable[ConsumerMember]) -> str:
    """Return the assignor that most members request. A tie goes to `uniform`, the default."""
    votes = Counter(member.assignor for member in members)
    return max(SERVER_ASSIGNORS, key=votes.__getitem__)


def topic_metadata(names: Iterable[str], topics: Mapping[str, TopicImage]) -> dict[str, tuple[str, int]]:
    """Return the id and partition count of each named topic that exists."""
    return {name: (image.topic_id, len(image.partitions)) for name in names if (image := topics.get(name))}


def update_targets(group: GroupState, topics: Mapping[str, TopicImage]) -> None:
    """Compute the target assignment of every member for the current group epoch."""
    members = group.consumers
    metadata = topic_metadata(sorted(group.subscribed_topics() or ()), topics)
    subscriptions = {
        member_id: Subscription(
            member.topics,
            owned=tuple(TopicPartition(topic, number) for topic, number, _ in member.target),
            group_instance_id=member.group_instance_id,
        )
        for member_id, member in members.items()
    }
    assign = SERVER_ASSIGNORS[preferred_assignor(members.values())]
    counts = {name: count for name, (_, count) in metadata.items()}
    for member_id, partitions in assign(counts, subscriptions).items():
        target = sorted(PartitionId(topic, number, metadata[topic][0]) for topic, number in partitions)
        members[member_id] = replace(members[member_id], target=tuple(target))
    group.target = TargetMetadata(group.generation, metadata)


def reconciled(group: GroupState, member: ConsumerMember, owned: Owned | None) -> ConsumerMember:
    """Return the member after one step toward its target, which must be that of the current group epoch."""
    epoch = group.generation
    if member.is_reconciled(epoch):
        return member
    if _may_own(owned, member.revoking):
        topics = set(member.topics)
        return _revoke(member, {partition for partition in member.assigned if partition.topic not in topics})
    revoked = member.assigned.keys() - set(() if member.must_revoke_all else member.target)
    member = replace(member, previous_epoch=member.epoch, revoking={}, must_revoke_all=False)
    if _may_own(owned, revoked):
        return _revoke(member, revoked)
    taken = _held_by_others(group, member)
    free = [partition for partition in member.target if partition not in taken]
    assigned = {partition: member.assigned.get(partition, epoch) for partition in free}
    return replace(member, epoch=epoch, assigned=assigned)


def _may_own(owned: Owned | None, partitions: Collection[PartitionId]) -> bool:
    """Return whether the member may be reading any of the partitions. Without a report, assume that it is."""
    return any(owned is None or (topic_id, number) in owned for _, number, topic_id in partitions)


def _revoke(member: ConsumerMember, partitions: Collection[PartitionId]) -> ConsumerMember:
    assigned, revoking = dict(member.assigned), dict(member.revoking)
    for partition in sorted(partitions):
        revoking[partition] = assigned.pop(partition)
    return replace(member, assigned=assigned, revoking=revoking)


def _held_by_others(group: GroupState, member: ConsumerMember) -> set[PartitionId]:
    others = [other for other in group.consumers.values() if other.member_id != member.member_id]
    return {partition for other in others for partition in other.held}
