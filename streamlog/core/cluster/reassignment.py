"""Partition reassignment: move replicas between brokers (sans-I/O).

    replicas (0, 1) --reassign to (2, 1)--> replicas (2, 1, 0)  adding (2)  removing (0)    2 copies the log
                                                    |
                   2 is in sync (isr_changes) ------+--> replicas (2, 1)                    0 deletes its log
                   cancel --------------------------+--> replicas (1, 0)                    2 deletes its log

Rules:
 1. The original replicas keep the partition until all target replicas are in sync. The old replicas are then
    removed together. `partition_changes` does this in the same change that adds the last target to the ISR.
 2. A new reassignment can replace one in progress. Replicas that the old reassignment added and the new one
    does not need are removed immediately, unless no other replica is in sync. In that case they stay until
    the new one completes, listed both in `adding` (they are not original replicas) and in `removing`.
 3. Canceling restores the original replicas.

Sources: KIP-455; Kafka `changePartitionReassignment`, `cancelPartitionReassignment`,
`PartitionReassignmentRevert`. Kafka's KRaft controller loses track of the original replicas when a
reassignment is replaced; rule 2 follows KIP-455 instead.
Not implemented: throttles. Forbidding a change of the replication factor (KIP-860) is handled in
`wire.handlers.administration`.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final

from streamlog.core.cluster.cluster_image import (
    FLOW_TOPIC,
    INTERNAL_FACTOR_MAX,
    INTERNAL_TOPICS,
    ClusterImage,
    MetadataRecord,
    PartitionImage,
    TopicConfigChanged,
    TopicImage,
)
from streamlog.core.cluster.partition_changes import (
    DEFAULT_RULES,
    ChangedPartitions,
    ElectionRules,
    Outcome,
    change_partition,
    without,
)
from streamlog.core.cluster.topic_changes import validate_assignment
from streamlog.errors import (
    InvalidReplicaAssignmentError,
    NoReassignmentInProgressError,
    StreamlogError,
)

FLOW_OPTIONS: Final = {"min.insync.replicas": "1", "unclean.leader.election.enable": "false"}
"""Every declaration and query needs the flow topic, so one in-sync replica must suffice, and it must lose nothing."""


def reassign(
    image: ClusterImage,
    name: str,
    targets: Mapping[int, Sequence[int] | None],
    rules: ElectionRules = DEFAULT_RULES,
) -> Outcome:
    """Start moving each partition in `targets` to the given brokers, or cancel its move if given None.

    The first broker is the preferred leader. The per-partition errors are UnknownTopicOrPartitionError,
    InvalidReplicaAssignmentError and NoReassignmentInProgressError.

    Raises UnknownTopicOrPartitionError if the topic does not exist.
    """
    topic = image.topic(name)
    changes, errors = ChangedPartitions(), dict[tuple[str, int], StreamlogError]()
    for number, target in sorted(targets.items()):
        try:
            partition = image.partition(name, number)
            if target is None:
                after = _cancelled(image, topic, number, partition, rules)
            else:
                validate_assignment(image, name, number, target)
                after = _begun(image, topic, partition, target, rules)
        except StreamlogError as error:
            errors[name, number] = error
        else:
            changes.add(topic, number, after)
    return Outcome(changes.records(), errors)


def raise_internal_factors(
    image: ClusterImage,
    brokers: Sequence[int],
    rules: ElectionRules = DEFAULT_RULES,
    names: Collection[str] = (*INTERNAL_TOPICS, FLOW_TOPIC),
) -> list[MetadataRecord]:
    """Raise the replication factor of internal topics to at most three, adding replicas on `brokers`.

    Partitions that are being moved off a broker are skipped.
    """
    changes = ChangedPartitions()
    ordered = sorted(brokers)
    for topic, number, partition in image.partitions():
        lacking = min(INTERNAL_FACTOR_MAX, len(ordered)) - len(partition.replicas)
        if topic.name not in names or partition.removing or lacking <= 0:
            continue
        others = without(ordered, partition.replicas)
        rotated = [others[(number + step) % len(others)] for step in range(len(others))]
        chosen = sorted(rotated, key=lambda broker_id: not image.is_active(broker_id))[:lacking]
        after = change_partition(
            partition,
            image.is_active,
            min_isr=rules.min_isr(topic),
            replicas=(*partition.replicas, *chosen),
            adding=(*partition.adding, *chosen),
        )
        changes.add(topic, number, after)
    return changes.records()


def upgrade_flow_topic(image: ClusterImage, rules: ElectionRules) -> list[MetadataRecord]:
    """Give the flow topic of storage format 4 the options and replicas of a new one. Altered options stay."""
    topic = image.topics.get(FLOW_TOPIC)
    if topic is None or FLOW_OPTIONS.keys() <= topic.config.keys():
        return []
    config = topic.config | FLOW_OPTIONS if topic.original is None else FLOW_OPTIONS | topic.config
    return [
        TopicConfigChanged(topic.topic_id, FLOW_TOPIC, config),
        *raise_internal_factors(image, list(image.brokers), rules, [FLOW_TOPIC]),
    ]


def _begun(
    image: ClusterImage,
    topic: TopicImage,
    partition: PartitionImage,
    target: Sequence[int],
    rules: ElectionRules,
) -> PartitionImage:
    before = without(partition.replicas, partition.adding)
    leaving = without(partition.replicas, target)
    needless = without(leaving, before)
    isr = without(partition.isr, needless)
    if isr:
        leaving, needless = without(leaving, needless), ()
    else:
        isr = partition.isr
    return change_partition(
        partition,
        image.is_active,
        rules.election(topic),
        rules.min_isr(topic),
        isr=isr,
        replicas=(*target, *leaving),
        adding=(*without(target, before), *needless),
        removing=leaving,
    )


def _cancelled(
    image: ClusterImage,
    topic: TopicImage,
    number: int,
    partition: PartitionImage,
    rules: ElectionRules,
) -> PartitionImage:
    where = f"{topic.name}-{number}"
    facts: dict[str, object] = {"topic": topic.name, "partition": number}
    if not partition.is_reassigning:
        raise NoReassignmentInProgressError(f"{where} is not being reassigned", **facts)
    before = without(partition.replicas, partition.adding)
    isr = without(partition.isr, partition.adding)
    if not isr:  # an eligible replica has all acknowledged records too
        isr = without(partition.electable, partition.adding)[:1]
    is_recovering = partition.is_recovering
    if not isr:
        # As in Kafka, this is an unclean election: no original replica has all acknowledged records.
        if not rules.allows_unclean(topic):
            raise InvalidReplicaAssignmentError(
                f"the reassignment of {where} cannot be cancelled: none of its original replicas {list(before)} is "
                "in sync, and unclean.leader.election.enable is false",
                **facts,
            )
        isr, is_recovering = before[:1], True  # if that broker is down, the election picks another
    return change_partition(
        partition,
        image.is_active,
        rules.election(topic),
        rules.min_isr(topic),
        isr=isr,
        replicas=before,
        adding=(),
        removing=(),
        is_recovering=is_recovering,
    )
