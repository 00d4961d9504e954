"""Leader elections on request: preferred, unclean, and automatic leader rebalancing (sans-I/O).

Elections caused by brokers joining or leaving are in `broker_states`. The choice of leader is in
`partition_changes`.

    elect_leaders(image, [("orders", 0), ...], Election.PREFERRED) --> Outcome(records, errors by partition)

Sources: Kafka `ReplicationControlManager.electLeaders` (the errors and their order), KIP-460 (manual unclean
elections ignore the topic's option). The per-broker imbalance follows the pre-KRaft `KafkaController`, since
KRaft does not use `leader.imbalance.per.broker.percentage`.
"""

from collections.abc import Iterable

from streamlog.core.cluster.cluster_image import NO_LEADER, ClusterImage, PartitionImage
from streamlog.core.cluster.partition_changes import (
    DEFAULT_RULES,
    ChangedPartitions,
    Election,
    ElectionRules,
    Outcome,
    change_partition,
)
from streamlog.errors import (
    ElectionNotNeededError,
    EligibleLeadersNotAvailableError,
    InvalidRequestError,
    PreferredLeaderNotAvailableError,
    StreamlogError,
)


def elect_leaders(
    image: ClusterImage,
    partitions: Iterable[tuple[str, int]] | None,
    election: Election | str,
    rules: ElectionRules = DEFAULT_RULES,
) -> Outcome:
    """Elect the preferred leader of each partition, or any live replica if `election` is "unclean".

    If `partitions` is None, all partitions are considered, and those that need no election are not reported
    as errors. The per-partition errors are UnknownTopicOrPartitionError, ElectionNotNeededError,
    PreferredLeaderNotAvailableError and EligibleLeadersNotAvailableError.

    Raises InvalidRequestError for any other election type.
    """
    kind = election_of(election)
    wanted = partitions
    if wanted is None:
        wanted = [(topic.name, number) for topic, number, _ in image.partitions()]
    changes, errors = ChangedPartitions(), dict[tuple[str, int], StreamlogError]()
    for name, number in dict.fromkeys(wanted):
        try:
            after = _elected(name, number, image.partition(name, number), image, kind, rules)
        except ElectionNotNeededError as error:
            if partitions is not None:
                errors[name, number] = error
        except StreamlogError as error:
            errors[name, number] = error
        else:
            changes.add(image.topics[name], number, after)
    return Outcome(changes.records(), errors)


def election_of(election: Election | str) -> Election:
    """Parse an election type. Raises InvalidRequestError unless it is "preferred" or "unclean"."""
    for kind in (Election.PREFERRED, Election.UNCLEAN):
        if election in (kind, kind.value):
            return kind
    raise InvalidRequestError(
        f"invalid election={election!r}: expected 'preferred' or 'unclean'", election=election
    )


def imbalanced_partitions(image: ClusterImage, percentage: int) -> list[tuple[str, int]]:
    """Return the partitions that `elect_leaders` should move back to their preferred replica.

    A broker is skipped unless other brokers lead more than `percentage` percent of the partitions for which
    it is the preferred leader.
    """
    preferred_by: dict[int, int] = {}
    lost: dict[int, list[tuple[str, int, PartitionImage]]] = {}
    for topic, number, partition in image.partitions():
        broker_id = partition.replicas[0]
        preferred_by[broker_id] = preferred_by.get(broker_id, 0) + 1
        if partition.leader != broker_id:
            lost.setdefault(broker_id, []).append((topic.name, number, partition))
    return [
        (name, number)
        for broker_id, partitions in sorted(lost.items())
        if image.is_active(broker_id) and 100 * len(partitions) > percentage * preferred_by[broker_id]
        for name, number, partition in partitions
        if broker_id in partition.isr and not partition.is_reassigning
    ]


def needs_election(partition: PartitionImage, election: Election) -> bool:
    """Return whether a partition lacks the leader that this kind of election is for."""
    if election is Election.UNCLEAN:
        return partition.leader == NO_LEADER
    return partition.leader != partition.replicas[0]


def _elected(
    name: str,
    number: int,
    partition: PartitionImage,
    image: ClusterImage,
    election: Election,
    rules: ElectionRules,
) -> PartitionImage:
    preferred = partition.replicas[0]
    facts = {"topic": name, "partition": number, "leader": partition.leader}
    if not needs_election(partition, election):
        raise ElectionNotNeededError(f"{name}-{number} is already led by broker {partition.leader}", **facts)
    after = change_partition(partition, image.is_active, election, rules.min_isr(image.topics[name]))
    if after is not partition:
        return after
    if election is Election.PREFERRED:
        raise PreferredLeaderNotAvailableError(
            f"broker {preferred}, the preferred leader of {name}-{number}, is "
            + ("not in sync" if image.is_active(preferred) else "not alive"),
            **facts,
        )
    raise EligibleLeadersNotAvailableError(
        f"none of the replicas {list(partition.replicas)} of {name}-{number} is alive", **facts
    )
