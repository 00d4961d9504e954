"""Construction of a member's SyncGroup request, which for the leader includes all assignments.

    JoinGroupReply, topics --> SyncGroup, and the partition counts that the assignment is based on
                           --> the member ID and generation to use in heartbeats

The functions are pure, so any thread may call them on behalf of a member (see `Membership.sync_early`).

Source: Kafka ConsumerCoordinator.onLeaderElected, AbstractCoordinator.onLeaderElected.
"""

from collections.abc import Mapping

from streamlog.broker.turns.turn import Pending
from streamlog.core.cluster.cluster_image import TopicImage
from streamlog.core.group import assignor, consumer_protocol
from streamlog.core.group import group_events as events


def sync_after(
    reply: events.JoinGroupReply, group_instance_id: str | None, topics: Mapping[str, TopicImage]
) -> tuple[events.SyncGroup, dict[str, int]]:
    """Return the SyncGroup and, for the leader, each topic's partition count (0 if it does not exist)."""
    assignments: tuple[tuple[str, bytes], ...] = ()
    counts: dict[str, int] = {}
    if reply.leader == reply.member_id:
        assignments, counts = _assign(reply, topics)
        if reply.skip_assignment:
            # A returning static leader sends no assignment, but needs the counts to detect later changes
            # (KIP-814).
            assignments = ()
    event = events.SyncGroup(
        token=0,
        member_id=reply.member_id,
        generation=reply.generation,
        group_instance_id=group_instance_id,
        protocol_type=reply.protocol_type,
        protocol=reply.protocol,
        assignments=assignments,
    )
    return event, counts


def joined_as(join: Pending | None) -> tuple[str, int] | None:
    """Return the member ID and generation from a completed join, even if the member has not seen it.

    Heartbeats use them, so a member that processes records for longer than its session timeout still stays
    alive in the new generation.
    """
    if join is None or not isinstance(join.reply, events.JoinGroupReply):
        return None
    return join.reply.member_id, join.reply.generation


def _assign(
    reply: events.JoinGroupReply, topics: Mapping[str, TopicImage]
) -> tuple[tuple[tuple[str, bytes], ...], dict[str, int]]:
    """Assign the partitions of all subscribed topics to the members."""
    subscriptions = {
        member.member_id: consumer_protocol.decode_subscription(member.metadata, member.group_instance_id)
        for member in reply.members
    }
    wanted = sorted({topic for subscription in subscriptions.values() for topic in subscription.topics})
    counts = {topic: len(topics[topic].partitions) for topic in wanted if topic in topics}
    assigned = assignor.ASSIGNORS[reply.protocol or "range"].assign(counts, subscriptions)
    encoded = tuple(
        (
            member_id,
            consumer_protocol.encode_assignment(consumer_protocol.Assignment(partitions=tuple(partitions))),
        )
        for member_id, partitions in assigned.items()
    )
    return encoded, {topic: counts.get(topic, 0) for topic in wanted}
