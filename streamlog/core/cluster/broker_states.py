"""The controller's decisions about broker registration, fencing and shutdown (sans-I/O).

                       register                    unfence
    (unknown) ---------------------> FENCED -----------------> ACTIVE
                                      ^  ^                      |   |
                                      |  +------- fence --------+   | controlled_shutdown
                                      |                             v
                                      +-------- fence ------ SHUTTING DOWN

Invariants:
 1. A broker that becomes inactive loses all leaderships and leaves all ISRs in the same decision. Without
    eligible leader replicas, the last member of an ISR stays in it. Unless there is an unclean election, that
    partition has no leader until the broker returns.
 2. Each registration gets a higher broker epoch and starts in the fenced state.
 3. Fencing a fenced broker, or unfencing an active one, has no effect.
 4. A broker that registers after a crash leaves every ELR, because it may have lost records.

Sources: Kafka `ReplicationControlManager.handleBrokerFenced`, `handleBrokerUnfenced`,
`handleBrokerInControlledShutdown`, `handleBrokerShutdown`, `generateLeaderAndIsrUpdates`; KIP-841, KIP-966.
Kafka keeps the epoch when the same broker process retries its registration. That is unnecessary here, because
the response cannot be lost.
Not implemented: unregistering a broker.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

import msgspec

from streamlog.core.cluster.cluster_image import (
    NO_LEADER,
    BrokerFenced,
    BrokerImage,
    BrokerRegistered,
    BrokerShuttingDown,
    BrokerUnfenced,
    ClusterImage,
    ControllerElected,
    MetadataRecord,
    PartitionImage,
    TopicImage,
)
from streamlog.core.cluster.partition_changes import (
    DEFAULT_RULES,
    ChangedPartitions,
    ElectionRules,
    change_partition,
    remaining_elr,
    without,
)
from streamlog.errors import BrokerIdNotRegisteredError, InvalidRequestError, StaleBrokerEpochError
lazy from streamlog.core.cluster.reassignment import raise_internal_factors


class Shutdown(msgspec.Struct, frozen=True):
    """The controller's decision at the start of a controlled shutdown."""

    records: list[MetadataRecord]
    remaining: list[tuple[str, int]]
    """The partitions whose last in-sync replica is this broker, and that are now offline."""


# -- broker identity -----------------------------------------------------------------------------------------


def registered_broker(image: ClusterImage, broker_id: int) -> BrokerImage:
    """Return a broker's registration. Raises BrokerIdNotRegisteredError if there is none."""
    registered = image.brokers.get(broker_id)
    if registered is None:
        raise BrokerIdNotRegisteredError(
            f"unknown broker {broker_id!r}; registered brokers: {sorted(image.brokers)}", broker_id=broker_id
        )
    return registered


def check_broker_epoch(image: ClusterImage, broker_id: int, broker_epoch: int) -> None:
    """Raise StaleBrokerEpochError unless the broker is registered with this epoch (`checkBrokerEpoch`)."""
    registered = image.brokers.get(broker_id)
    if registered is None or registered.broker_epoch != broker_epoch:
        known = "is not registered" if registered is None else f"has broker epoch {registered.broker_epoch}"
        raise StaleBrokerEpochError(
            f"broker {broker_id} {known}, but the request has broker epoch {broker_epoch}; register the broker again",
            broker_id=broker_id,
            broker_epoch=broker_epoch,
        )


def elect_controller(image: ClusterImage, broker_id: int) -> ControllerElected:
    """Make a broker the controller. `leases.LeaseTable.may_take_control` decides whether it is eligible."""
    return ControllerElected(broker_id, image.controller_epoch + 1)


def new_terms(image: ClusterImage, rules: ElectionRules = DEFAULT_RULES) -> list[MetadataRecord]:
    """Increment the leader epoch of every replicated partition after the directory is reopened.

    After a power failure, a leader may have lost records that its followers still have. If it kept its epoch,
    it would write different records at the same offsets, and the followers could not detect the divergence.
    Kafka does not need this step, because there every restart causes an election.

    This opening may have other options than the last one, so an ELR that they make unsafe is cleared.
    """
    changes = ChangedPartitions()
    for topic, number, partition in image.partitions():
        if partition.leader != NO_LEADER and len(partition.replicas) > 1:
            after = msgspec.structs.replace(
                partition,
                leader_epoch=partition.leader_epoch + 1,
                partition_epoch=partition.partition_epoch + 1,
                elr=remaining_elr(partition, rules.min_isr(topic)),
            )
            changes.add(topic, number, after)
    return changes.records()


# -- decisions -----------------------------------------------------------------------------------------------


def register(
    image: ClusterImage,
    broker_id: int,
    incarnation: str,
    rules: ElectionRules = DEFAULT_RULES,
    *,
    has_crashed: bool = False,
) -> list[MetadataRecord]:
    """Register a broker as fenced, with a new epoch, and remove it from its leaderships and ISRs.

    If the broker's previous run did not end with a clean shutdown (`has_crashed`), it also leaves the ELRs.

    Raises InvalidRequestError if `broker_id` is not a non-negative integer.
    """
    if isinstance(broker_id, bool) or not isinstance(broker_id, int) or broker_id < 0:
        raise InvalidRequestError(
            f"invalid broker id {broker_id!r}: expected an integer >= 0", broker_id=broker_id
        )
    former = image.brokers.get(broker_id)
    broker_epoch = 1 if former is None else former.broker_epoch + 1
    return [
        BrokerRegistered(broker_id, incarnation, broker_epoch, fenced=True),
        *_leave(image, [broker_id], rules, has_crashed),
    ]


def add_broker(
    image: ClusterImage, incarnation: str, rules: ElectionRules = DEFAULT_RULES
) -> list[MetadataRecord]:
    """Register a fenced broker under the next free id.

    Internal topics with fewer than three replicas get a replica on the new broker.
    """
    broker_id = max(image.brokers, default=-1) + 1
    return [
        *register(image, broker_id, incarnation, rules),
        *raise_internal_factors(image, [*image.brokers, broker_id], rules),
    ]


def fence(
    image: ClusterImage, broker_ids: Collection[int], rules: ElectionRules = DEFAULT_RULES
) -> list[MetadataRecord]:
    """Fence brokers whose sessions have expired, in one decision. Raises BrokerIdNotRegisteredError."""
    fenced = [b for b in sorted(set(broker_ids)) if not registered_broker(image, b).fenced]
    records: list[MetadataRecord] = [BrokerFenced(b, image.brokers[b].broker_epoch) for b in fenced]
    return records + _leave(image, fenced, rules)


def unfence(
    image: ClusterImage, broker_ids: Collection[int], rules: ElectionRules = DEFAULT_RULES
) -> list[MetadataRecord]:
    """Unfence brokers, and elect leaders for the leaderless partitions that can now have one.

    Raises BrokerIdNotRegisteredError.
    """
    unfenced = [b for b in sorted(set(broker_ids)) if registered_broker(image, b).fenced]
    records: list[MetadataRecord] = [BrokerUnfenced(b, image.brokers[b].broker_epoch) for b in unfenced]
    returning = {b for b in unfenced if not image.brokers[b].shutting_down}
    if returning:
        records += elect_leaderless(image, rules, returning)
    return records


def controlled_shutdown(
    image: ClusterImage, broker_id: int, rules: ElectionRules = DEFAULT_RULES
) -> Shutdown:
    """Move leaderships off a broker before it stops, where possible. Raises BrokerIdNotRegisteredError."""
    leaving = registered_broker(image, broker_id)
    records: list[MetadataRecord] = []
    if not leaving.shutting_down:
        records.append(BrokerShuttingDown(broker_id, leaving.broker_epoch))
    changes = ChangedPartitions()
    remaining = []
    for topic, number, after in _after_leaving(image, [broker_id], rules):
        changes.add(topic, number, after)
        if after.leader == NO_LEADER:
            remaining.append((topic.name, number))
    return Shutdown(records + changes.records(), remaining)


def catching_up(image: ClusterImage, broker_id: int) -> set[int]:
    """Return the active followers of the partitions for which this broker is the only ISR member.

    Until these followers catch up, a controlled shutdown would leave those partitions without a leader.
    """
    return {
        follower
        for _, _, partition in image.partitions()
        if partition.isr == (broker_id,)
        for follower in partition.replicas
        if follower != broker_id and image.is_active(follower)
    }


def elect_leaderless(
    image: ClusterImage, rules: ElectionRules, returning: Collection[int] = ()
) -> list[MetadataRecord]:
    """Elect leaders for leaderless partitions, when brokers return or unclean elections are enabled.

    `returning` lists the brokers that become active with this decision.
    """
    changes = ChangedPartitions()
    for topic, number, partition in image.partitions():
        if partition.leader == NO_LEADER:
            after = change_partition(
                partition,
                lambda b: b in returning or image.is_active(b),
                rules.election(topic),
                rules.min_isr(topic),
            )
            changes.add(topic, number, after)
    return changes.records()


def clear_elrs(topics: Iterable[TopicImage]) -> list[MetadataRecord]:
    """Clear the ELRs of topics whose `min.insync.replicas` changes, since their leaders may commit more now.

    Kafka also clears those of leaderless partitions, which then need an unclean election. That is
    unnecessary, because a deposed leader keeps its old minimum, and the next election applies the new one.
    """
    changes = ChangedPartitions()
    for topic in topics:
        for number, partition in enumerate(topic.partitions):
            if partition.elr and partition.leader != NO_LEADER:
                after = msgspec.structs.replace(
                    partition, elr=(), partition_epoch=partition.partition_epoch + 1
                )
                changes.add(topic, number, after)
    return changes.records()


def replace_lost(
    image: ClusterImage,
    lost: Collection[int],
    lagging: Mapping[int, Collection[int]] | None = None,
    rules: ElectionRules = DEFAULT_RULES,
) -> list[MetadataRecord]:
    """Remove replicas that have lost records from the ISRs and ELRs.

    If no in-sync or eligible replica remains, an out-of-sync replica becomes the leader. Otherwise it would
    have to truncate its log to match an empty leader, which would destroy the only surviving records.

    Args:
        lost: The brokers whose whole store was lost.
        lagging: For each log id, additional brokers that are missing records of that log.
    """
    changes = ChangedPartitions()
    for topic, number, partition in image.partitions():
        untrusted = {*lost, *(lagging or {}).get(partition.log_id, ())}
        if untrusted.isdisjoint((*partition.electable, partition.last_known_leader)):
            continue
        isr, is_recovering = without(partition.isr, untrusted), partition.is_recovering
        if not isr:
            eligible, left = without(partition.electable, untrusted), without(partition.replicas, lost)
            candidates = eligible or left or partition.electable[:1]
            isr = (next(filter(image.is_active, candidates), candidates[0]),)
            is_recovering |= bool(left and not eligible)
        after = change_partition(
            partition,
            image.is_active,
            min_isr=rules.min_isr(topic),
            isr=isr,
            is_recovering=is_recovering,
            untrusted=untrusted,
        )
        changes.add(topic, number, after)
    return changes.records()


# -- leaving -------------------------------------------------------------------------------------------------


def _leave(
    image: ClusterImage, gone: Sequence[int], rules: ElectionRules, has_crashed: bool = False
) -> list[MetadataRecord]:
    changes = ChangedPartitions()
    for topic, number, after in _after_leaving(image, gone, rules, has_crashed):
        changes.add(topic, number, after)
    return changes.records()


def _after_leaving(
    image: ClusterImage, gone: Sequence[int], rules: ElectionRules, has_crashed: bool = False
) -> Iterator[tuple[TopicImage, int, PartitionImage]]:
    """Yield the partitions that change when `gone` leave the ISRs, and after a crash also the ELRs."""
    leaving = frozenset(gone)
    untrusted = leaving if has_crashed else frozenset()
    for topic, number, partition in image.partitions() if leaving else ():
        if not (leaving.isdisjoint(partition.isr) and untrusted.isdisjoint(partition.elr)):
            yield (
                topic,
                number,
                change_partition(
                    partition,
                    lambda b: b not in leaving and image.is_active(b),
                    rules.election(topic),
                    rules.min_isr(topic),
                    isr=without(partition.isr, leaving),
                    untrusted=untrusted,
                ),
            )
