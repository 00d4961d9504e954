"""Change one partition's leader, ISR or replica assignment (sans-I/O).

    PartitionImage + requested changes --change_partition--> PartitionImage with updated epochs

Every decision about leaders, ISRs and assignments uses `change_partition`, except `new_terms` and
`clear_elrs` in `broker_states`, which elect no leader. `change_partition` takes these steps in order:
 1. It completes a reassignment whose target replicas are all in the ISR.
 2. It chooses the leader (`choose_leader`; see the table in `tests/core/cluster/test_partition_changes.py`).
 3. Without eligible leader replicas, it keeps the last member of an ISR that would become empty, because only
    that replica is known to have had every committed record. With them, it updates the ELR.
 4. It increments the partition epoch on any change. It increments the leader epoch when the leader changes,
    including to -1 (no leader). It also does so when a replica leaves the assignment, so that delayed
    requests from that replica are rejected.

Eligible leader replicas (the ELR): nothing is committed while the ISR is below `min.insync.replicas`, so a
replica that leaves such an ISR, or makes it so small by leaving, still has every committed record. It stays
eligible until the ISR reaches the minimum again, or until it restarts after a crash. An ISR can then become
empty. The leader is chosen from the ELR in that case, and is the last known leader if the ELR is empty too.

Sources: Kafka `PartitionChangeBuilder`, `PartitionReassignmentReplicas`; KIP-966.
The leader epoch is not incremented when the ISR shrinks (KAFKA-15021).
"""

from collections.abc import Callable, Collection, Sequence
from enum import Enum
from typing import Final

import msgspec
from msgspec.structs import replace

from streamlog.core.cluster.cluster_image import (
    NO_LEADER,
    MetadataRecord,
    PartitionChange,
    PartitionImage,
    PartitionsChanged,
    TopicImage,
)
from streamlog.core.replica.leadership import effective_min_isr
from streamlog.errors import StreamlogError

CHANGES_PER_RECORD_MAX: Final = 10_000

type IsActive = Callable[[int], bool]


def by_override(topic: TopicImage) -> bool:
    """Return whether the topic itself enables unclean elections."""
    return topic.config.get("unclean.leader.election.enable") == "true"


class Election(Enum):
    """The type of a leader election, which determines the candidates and their order."""

    ONLINE = "online"
    """Keep the current leader if it is still eligible. Otherwise choose from the ISR."""
    PREFERRED = "preferred"
    """Choose from the ISR. Try the first assigned replica first, and then the current leader."""
    UNCLEAN = "unclean"
    """Like ONLINE, but fall back to any active replica. Acknowledged records may be lost."""


class ElectionRules(msgspec.Struct, frozen=True):
    """The options that affect elections, each as a function of the topic."""

    allows_unclean: Callable[[TopicImage], bool] = by_override
    """Returns whether a topic allows unclean elections, by its own option or the cluster default."""
    min_isr: Callable[[TopicImage], int | None] = lambda topic: None
    """Returns a topic's `min.insync.replicas`, or None if eligible leader replicas are disabled."""

    def election(self, topic: TopicImage) -> Election:
        """Return the type of the elections that the controller holds by itself for a topic."""
        return Election.UNCLEAN if self.allows_unclean(topic) else Election.ONLINE


DEFAULT_RULES: Final = ElectionRules()


class Outcome(msgspec.Struct, frozen=True):
    """A decision about several partitions, each of which can fail independently."""

    records: list[MetadataRecord]
    errors: dict[tuple[str, int], StreamlogError]
    """The errors by (topic, partition). All other partitions were changed or needed no change."""

    @property
    def changed(self) -> list[tuple[str, int]]:
        """The partitions that the records change."""
        return [
            (change.name, change.number)
            for record in self.records
            if isinstance(record, PartitionsChanged)
            for change in record.changes
        ]


def change_partition(
    partition: PartitionImage,
    is_active: IsActive,
    election: Election = Election.ONLINE,
    min_isr: int | None = None,
    *,
    isr: Sequence[int] | None = None,
    replicas: Sequence[int] | None = None,
    adding: Sequence[int] | None = None,
    removing: Sequence[int] | None = None,
    is_recovering: bool | None = None,
    untrusted: Collection[int] = (),
) -> PartitionImage:
    """Return the partition after a change, or the same object if nothing changes.

    Args:
        is_active: Returns whether a broker may lead after this decision. A broker being fenced may not.
        min_isr: The topic's `min.insync.replicas`, or None if eligible leader replicas are disabled.
        isr: The new ISR, which may be empty.
        untrusted: The brokers that may have lost records, and so must not be in the ELR.
    """
    wanted = replace(
        partition,
        isr=tuple(partition.isr if isr is None else isr),
        replicas=tuple(partition.replicas if replicas is None else replicas),
        adding=tuple(partition.adding if adding is None else adding),
        removing=tuple(partition.removing if removing is None else removing),
        is_recovering=partition.is_recovering if is_recovering is None else is_recovering,
    )
    wanted = _with_reassignment_completed(wanted)
    if min_isr is None:
        changed = _elect_without_elr(partition, wanted, is_active, election)
    else:
        changed = _elect_with_elr(partition, wanted, is_active, election, untrusted)
        changed = replace(changed, elr=remaining_elr(changed, min_isr))
    if changed == partition:
        return partition
    has_lost = not set(changed.replicas).issuperset(partition.replicas)
    return replace(
        changed,
        leader_epoch=partition.leader_epoch + (changed.leader != partition.leader or has_lost),
        partition_epoch=partition.partition_epoch + 1,
    )


def remaining_elr(partition: PartitionImage, min_isr: int | None) -> tuple[int, ...]:
    """Return the ELR, or () if the ISR is large enough to commit records that the ELR's members lack."""
    if min_isr is None or len(partition.isr) >= effective_min_isr(min_isr, len(partition.replicas)):
        return ()
    return partition.elr


def _with_reassignment_completed(partition: PartitionImage) -> PartitionImage:
    if not partition.is_reassigning:
        return partition
    staying, targets = without(partition.isr, partition.removing), partition.targets
    if targets and set(staying).issuperset(targets):
        return replace(partition, isr=staying, replicas=targets, adding=(), removing=())
    return partition


def _elect_without_elr(
    before: PartitionImage, wanted: PartitionImage, is_active: IsActive, election: Election
) -> PartitionImage:
    # The ISR was empty already only if an earlier opening had enabled eligible leader replicas.
    isr = wanted.isr if wanted.isr or before.isr else before.electable[:1]
    leader, is_unclean = choose_leader(before.leader, wanted.replicas, isr, is_active, election)
    if is_unclean:
        return _with_unclean_leader(wanted, leader)
    return replace(
        wanted, leader=leader, isr=isr or (_last_leader(before),), elr=(), last_known_leader=NO_LEADER
    )


def _elect_with_elr(
    before: PartitionImage,
    wanted: PartitionImage,
    is_active: IsActive,
    election: Election,
    untrusted: Collection[int],
) -> PartitionImage:
    complete = {*before.isr, *before.elr}.difference(untrusted)
    elr = tuple(broker_id for broker_id in wanted.replicas if broker_id in complete)
    if any(map(is_active, wanted.isr)):
        leader, _ = choose_leader(before.leader, wanted.replicas, wanted.isr, is_active, election)
        return replace(wanted, leader=leader, elr=without(elr, wanted.isr), last_known_leader=NO_LEADER)
    # An ISR of inactive brokers comes from a caller that has chosen the best of the remaining replicas.
    last_leader = wanted.isr[0] if wanted.isr else _last_leader(before)
    offline = replace(wanted, leader=NO_LEADER, isr=(), elr=elr, last_known_leader=last_leader)
    leader, is_unclean = choose_leader(last_leader, wanted.replicas, offline.electable, is_active, election)
    if leader == NO_LEADER:
        return offline
    # Without an ELR, the last known leader was elected, which may have lost records.
    if is_unclean or not elr:
        return _with_unclean_leader(wanted, leader)
    return replace(
        wanted, leader=leader, isr=(leader,), elr=without(elr, [leader]), last_known_leader=NO_LEADER
    )


def _last_leader(partition: PartitionImage) -> int:
    """Return the current leader, whose log is the longest, or else the replica that led last."""
    if partition.leader != NO_LEADER:
        return partition.leader
    return partition.isr[0] if partition.isr else partition.last_known_leader


def _with_unclean_leader(partition: PartitionImage, leader: int) -> PartitionImage:
    return replace(
        partition, leader=leader, isr=(leader,), is_recovering=True, elr=(), last_known_leader=NO_LEADER
    )


def choose_leader(
    leader: int, replicas: Sequence[int], electable: Collection[int], is_active: IsActive, election: Election
) -> tuple[int, bool]:
    """Return the leader, or -1 if there is no candidate, and whether the election was unclean."""
    if election is Election.PREFERRED:
        candidates = (replicas[0], leader, *replicas)
    else:
        candidates = (leader, *replicas)
    for broker_id in candidates:
        if broker_id in electable and is_active(broker_id):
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
