"""Change one partition's leader, ISR or replica assignment (sans-I/O).

    PartitionImage + requested changes --change_partition--> PartitionImage with updated epochs

Every decision about leaders, ISRs and assignments uses `change_partition`, except `broker_states.new_terms`,
which only starts a new leader epoch. `change_partition` takes these steps in order:
 1. It completes a reassignment whose target replicas are all in the ISR.
 2. It chooses the leader (`choose_leader`; see the table in `tests/core/cluster/test_partition_changes.py`).
 3. It keeps the last member of an ISR that would become empty, because only that replica can return without
    data loss.
 4. It increments the partition epoch on any change. It increments the leader epoch when the leader changes,
    including to -1 (no leader). It also does so when a replica leaves the assignment, so that delayed
    requests from that replica are rejected.

Source: Kafka `PartitionChangeBuilder` (without eligible leader replicas), `PartitionReassignmentReplicas`.
The leader epoch is not incremented when the ISR shrinks (KAFKA-15021).
Not implemented: eligible leader replicas and the last known leader (KIP-966).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from enum import Enum
from typing import Final

import msgspec

from streamlog.core.cluster.cluster_image import (
    NO_LEADER,
    MetadataRecord,
    PartitionChange,
    PartitionImage,
    PartitionsChanged,
    TopicImage,
)
from streamlog.errors import StreamlogError

CHANGES_PER_RECORD_MAX: Final = 10_000

IsActive = Callable[[int], bool]
AllowsUnclean = Callable[[TopicImage], bool]
"""A predicate for whether a topic allows unclean elections, by its own option or the cluster default."""


def by_override(topic: TopicImage) -> bool:
    """Return whether the topic itself enables unclean elections. This is the default `AllowsUnclean`."""
    return topic.config.get("unclean.leader.election.enable") == "true"


class Election(Enum):
    """The type of a leader election, which determines the candidates and their order."""

    ONLINE = "online"
    """Keep the current leader if it is still eligible. Otherwise choose from the ISR."""
    PREFERRED = "preferred"
    """Choose from the ISR. Try the first assigned replica first, and then the current leader."""
    UNCLEAN = "unclean"
    """Like ONLINE, but fall back to any active replica. Acknowledged records may be lost."""


def online_or_unclean(topic: TopicImage, allows_unclean: AllowsUnclean) -> Election:
    return Election.UNCLEAN if allows_unclean(topic) else Election.ONLINE


class Outcome(msgspec.Struct, frozen=True):
    """A decision about several partitions, each of which can fail independently."""

    records: list[MetadataRecord]
    errors: dict[tuple[str, int], StreamlogError]
    """The errors by (topic, partition). All other partitions were changed or needed no change."""


def change_partition(
    partition: PartitionImage,
    is_active: IsActive,
    election: Election = Election.ONLINE,
    *,
    isr: Sequence[int] | None = None,
    replicas: Sequence[int] | None = None,
    adding: Sequence[int] | None = None,
    removing: Sequence[int] | None = None,
    is_recovering: bool | None = None,
) -> PartitionImage:
    """Return the partition after a change, or the same object if nothing changes.

    Args:
        is_active: Returns whether a broker may lead after this decision. A broker being fenced may not.
        isr: The new ISR. If it is empty, the last member stays and the partition has no leader.
    """
    new_isr = tuple(partition.isr if isr is None else isr)
    new_replicas = tuple(partition.replicas if replicas is None else replicas)
    new_adding = tuple(partition.adding if adding is None else adding)
    new_removing = tuple(partition.removing if removing is None else removing)
    new_recovering = partition.is_recovering if is_recovering is None else is_recovering
    if new_adding or new_removing:
        staying = without(new_isr, new_removing)
        targets = without(new_replicas, new_removing)
        if targets and set(staying).issuperset(targets):
            new_isr, new_replicas, new_adding, new_removing = staying, targets, (), ()
    leader, is_unclean = choose_leader(partition.leader, new_replicas, new_isr, is_active, election)
    if is_unclean:
        new_isr, new_recovering = (leader,), True
    elif not new_isr:
        # Several members may leave together. Keep the leader, whose log is the longest.
        new_isr = (partition.leader,) if partition.leader in partition.isr else partition.isr[:1]
    has_lost = not set(new_replicas).issuperset(partition.replicas)
    changed = PartitionImage(
        partition.log_id,
        new_replicas,
        new_isr,
        leader,
        partition.leader_epoch + (leader != partition.leader or has_lost),
        partition.partition_epoch,
        new_adding,
        new_removing,
        new_recovering,
    )
    if changed == partition:
        return partition
    return msgspec.structs.replace(changed, partition_epoch=partition.partition_epoch + 1)


def choose_leader(
    leader: int, replicas: Sequence[int], isr: Collection[int], is_active: IsActive, election: Election
) -> tuple[int, bool]:
    """Return the leader, or -1 if there is no candidate, and whether the election was unclean."""
    if election is Election.PREFERRED:
        candidates = (replicas[0], leader, *replicas)
    else:
        candidates = (leader, *replicas)
    for broker_id in candidates:
        if broker_id in isr and is_active(broker_id):
            return broker_id, False
    if election is Election.UNCLEAN:
        for broker_id in replicas:
            if is_active(broker_id):
                return broker_id, True
    return NO_LEADER, False


def without(broker_ids: Sequence[int], gone: Collection[int]) -> tuple[int, ...]:
    return tuple(broker_id for broker_id in broker_ids if broker_id not in gone)


class ChangedPartitions:
    """A collector that packs a decision's partition changes into as few records as possible."""

    def __init__(self) -> None:
        self._changes: list[PartitionChange] = []

    def add(self, topic: TopicImage, number: int, after: PartitionImage) -> None:
        """Add a partition's new state, unless it is the same object as the current state."""
        if after is not topic.partitions[number]:
            self._changes.append(PartitionChange(topic.name, topic.topic_id, number, after))

    def records(self) -> list[MetadataRecord]:
        return [
            PartitionsChanged(self._changes[start : start + CHANGES_PER_RECORD_MAX])
            for start in range(0, len(self._changes), CHANGES_PER_RECORD_MAX)
        ]
