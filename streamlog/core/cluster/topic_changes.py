"""The controller's decisions about topics, their replica assignments and their options (sans-I/O).

    decide_create_topic(image, ...) --> TopicCreated --appended to the metadata log--> image.apply(record)

A decision reads the `ClusterImage` without modifying it, and either returns a record or raises the same error
as Kafka. Error precedence also follows Kafka (see the table in `tests/core/cluster/test_topic_changes.py`).

Leaders are assigned round-robin. The followers shift by one in each round, so that they are spread evenly
too. With 3 brokers and a replication factor of 2:

    partition  0  1  2 | 3  4  5
    leader     0  1  2 | 0  1  2
    follower   1  2  0 | 2  0  1

Sources: Kafka `ReplicationControlManager.createTopics`, `createPartitions`, `Topic.java` (names),
`AdminUtils.assignReplicasToBrokers` (replica placement).
Not implemented: racks, mutation quotas, create-topic policies.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from streamlog.core.cluster.cluster_image import (
    CLUSTER_DEFAULT,
    FIRST_LOG_ID,
    INTERNAL_TOPICS,
    ClusterImage,
    ConfigChanged,
    MetadataRecord,
    PartitionsAdded,
    ProducerIdsAllocated,
    TopicConfigChanged,
    TopicCreated,
    TopicDeleted,
)
from streamlog.errors import (
    BrokerIdNotRegisteredError,
    InvalidPartitionsError,
    InvalidReplicaAssignmentError,
    InvalidReplicationFactorError,
    InvalidRequestError,
    InvalidTopicError,
    PolicyViolationError,
    TopicAlreadyExistsError,
    UnknownTopicOrPartitionError,
)
from streamlog.errors.wording import plural

LOG_ID_MAX: Final = 2**32 - 2
PRODUCER_ID_BLOCK_SIZE: Final = 1_000
TOPIC_NAME_CHARACTERS_MAX: Final = 249
PARTITIONS_PER_TOPIC_MAX: Final = 200_000
NOT_GIVEN: Final = -1
"""Kafka's placeholder for the partition count and replication factor when assignments are given."""
EVENT_STORE: Final = "event.store"
"""The topic option that makes a topic an event store."""
INDEX: Final = "index"

_TOPIC_NAME = re.compile(r"[a-zA-Z0-9._-]+")


def validate_topic_name(name: object) -> str:
    """Return `name` if Kafka allows it. Otherwise raise InvalidTopicError, naming the broken rule."""
    if not isinstance(name, str):
        raise InvalidTopicError(
            f"a topic name must be a str, not {type(name).__name__}: {name!r}", topic=name
        )
    allowed = f"use 1 to {TOPIC_NAME_CHARACTERS_MAX} characters from a-z A-Z 0-9 . _ -"
    if not name:
        raise InvalidTopicError(f"a topic name cannot be empty; {allowed}", topic=name)
    if name in (".", ".."):
        raise InvalidTopicError(f"a topic name cannot be {name!r}", topic=name)
    if len(name) > TOPIC_NAME_CHARACTERS_MAX:
        raise InvalidTopicError(f"a topic name of {len(name)} characters is too long; {allowed}", topic=name)
    if _TOPIC_NAME.fullmatch(name) is None:
        wrong = sorted({c for c in name if _TOPIC_NAME.fullmatch(c) is None})
        raise InvalidTopicError(
            f"topic name {name!r} contains the invalid characters {' '.join(map(repr, wrong))}; {allowed}",
            topic=name,
        )
    return name


# -- decisions -----------------------------------------------------------------------------------------------


def decide_create_topic(
    image: ClusterImage,
    name: str,
    topic_id: str,
    partitions: int,
    replication_factor: int,
    config: Mapping[str, str],
    assignments: Mapping[int, Sequence[int]] | None = None,
) -> TopicCreated:
    """Return the record that creates a topic.

    The replicas are spread over the brokers, unless `assignments` is given, in which case `partitions` and
    `replication_factor` must be -1. The caller must have validated `config`.

    Raises InvalidTopicError, TopicAlreadyExistsError, InvalidRequestError (both assignments and counts),
    InvalidReplicaAssignmentError, InvalidReplicationFactorError or InvalidPartitionsError.

    Source: Kafka `ReplicationControlManager.createTopics`.
    """
    validate_topic_name(name)
    if name in image.topics:
        raise TopicAlreadyExistsError(
            f"topic {name!r} already exists; pass exist_ok=True to use the existing topic", topic=name
        )
    _check_collision(image, name)
    if assignments is None:
        replica_lists = _spread_replicas(image, name, partitions, replication_factor)
    else:
        if partitions != NOT_GIVEN or replication_factor != NOT_GIVEN:
            raise InvalidRequestError(
                f"topic {name!r}: assignments already determine the number of partitions and replicas; omit "
                f"partitions={partitions} and replication_factor={replication_factor}",
                topic=name,
            )
        replica_lists = _dense_assignments(image, name, assignments)
    _validate_log_ids(image, len(replica_lists))
    return TopicCreated(
        name,
        topic_id,
        image.next_log_id,
        replica_lists,
        dict(config),
        _inactive_in(image, name, replica_lists),
    )


def decide_add_partitions(
    image: ClusterImage,
    name: str,
    total: int,
    assignments: Sequence[Sequence[int]] | None = None,
    end_offsets: Sequence[int] = (),
) -> PartitionsAdded:
    """Return the record that grows a topic to `total` partitions, keeping its replication factor.

    `assignments` lists the replicas of each new partition. By default they are spread over the brokers.
    `end_offsets` are those of the existing partitions, which consumer groups need to keep each key's order.

    Raises UnknownTopicOrPartitionError, InvalidPartitionsError (`total` is not an increase),
    InvalidRequestError (internal topic), PolicyViolationError (event store), InvalidReplicaAssignmentError or
    InvalidReplicationFactorError.

    Source: Kafka `ReplicationControlManager.createPartitions`.
    """
    topic = image.topic(name)
    if topic.internal:  # Kafka allows this, and then looks for existing groups in the wrong partitions
        raise InvalidRequestError(
            f"cannot add partitions to the internal topic {name!r}: its records are located by the partition count",
            topic=name,
        )
    if is_event_store(topic.config):
        raise PolicyViolationError(
            f"cannot add partitions to {name!r}: it is an event store, and most keys would move to a partition "
            "that does not have their history",
            topic=name,
        )
    current_count = len(topic.partitions)
    if isinstance(total, bool) or not isinstance(total, int) or total <= current_count:
        raise InvalidPartitionsError(
            f"topic {name!r} has {plural(current_count, 'partition')}; the new total must be larger, not "
            f"{total!r} (partitions are never removed)",
            topic=name,
            partitions=total,
            current=current_count,
        )
    _validate_partition_count(name, total)
    _validate_log_ids(image, total - current_count)
    factor = len(topic.partitions[0].targets)
    if assignments is None:
        replica_lists = _spread_replicas(image, name, total - current_count, factor)
    else:
        if len(assignments) != total - current_count:
            raise InvalidReplicaAssignmentError(
                f"expected one assignment for each new partition of topic {name!r} ({total - current_count}), "
                f"but got {len(assignments)}",
                topic=name,
            )
        replica_lists = [list(replicas) for replicas in assignments]
        for number, replicas in enumerate(replica_lists, current_count):
            validate_assignment(image, name, number, replicas, factor)
    return PartitionsAdded(
        topic.topic_id,
        name,
        image.next_log_id,
        replica_lists,
        _inactive_in(image, name, replica_lists, first_number=current_count),
        (*end_offsets, *[0] * current_count)[:current_count],  # another request may have just added some
    )


def check_topic_id(image: ClusterImage, name: str, topic_id: str) -> None:
    """Raise UnknownTopicOrPartitionError if a request names a topic id that the topic no longer has."""
    if topic_id and image.topic(name).topic_id != topic_id:
        raise UnknownTopicOrPartitionError(f"topic {name!r} was deleted and created again", topic=name)


def decide_delete_topic(image: ClusterImage, name: str) -> TopicDeleted:
    """Return the record that deletes a topic.

    Raises UnknownTopicOrPartitionError, or InvalidRequestError for an internal topic.
    """
    topic = image.topic(name)
    if topic.internal:
        raise InvalidRequestError(f"topic {name!r} is internal and cannot be deleted", topic=name)
    return TopicDeleted(topic.topic_id, name)


def decide_change_config(
    image: ClusterImage, name: str, changes: Mapping[str, str | None]
) -> TopicConfigChanged:
    """Set a topic's overrides, or reset those given as None."""
    topic = image.topic(name)
    config = _changed(topic.config, changes)
    if is_event_store(topic.config) and not is_event_store(config):
        raise PolicyViolationError(
            f"cannot unset {EVENT_STORE} of {name!r}: retention or compaction could then remove events that "
            "writers rely on; copy the records to another topic instead",
            topic=name,
        )
    return TopicConfigChanged(topic.topic_id, name, config)


def is_event_store(config: Mapping[str, str]) -> bool:
    """Return whether a topic's overrides make it an event store."""
    return config.get(EVENT_STORE) == "true"


def is_indexed(config: Mapping[str, str]) -> bool:
    """Return whether a topic's overrides give it the key index for lookups."""
    return config.get(INDEX) == "true"


def decide_producer_ids(image: ClusterImage) -> tuple[list[MetadataRecord], range]:
    """Allocate a block of producer ids. Source: KIP-730, Kafka ProducerIdControlManager."""
    ids = range(image.next_producer_id, image.next_producer_id + PRODUCER_ID_BLOCK_SIZE)
    return [ProducerIdsAllocated(ids.stop)], ids


def decide_change_broker_config(
    image: ClusterImage, broker_id: str, changes: Mapping[str, str | None]
) -> ConfigChanged:
    """Set or reset the dynamic options of one broker, or of all brokers if `broker_id` is "".

    Raises BrokerIdNotRegisteredError. Source: Kafka IncrementalAlterConfigs for the resource type BROKER.
    """
    if broker_id != CLUSTER_DEFAULT and broker_id not in map(str, image.brokers):
        raise BrokerIdNotRegisteredError(
            f"unknown broker {broker_id!r}; valid broker ids: {', '.join(map(str, sorted(image.brokers)))}, "
            "or '' for all brokers",
            broker_id=broker_id,
        )
    return ConfigChanged(broker_id, _changed(image.broker_configs.get(broker_id, {}), changes))


def _changed(config: Mapping[str, str], changes: Mapping[str, str | None]) -> dict[str, str]:
    result = dict(config)
    for option, value in changes.items():
        if value is None:
            result.pop(option, None)
        else:
            result[option] = value
    return result


# -- replicas ------------------------------------------------------------------------------------------------


def assign_replicas(partitions: int, factor: int, brokers: Iterable[int], start: int) -> list[list[int]]:
    """Assign `factor` replicas per partition round-robin from `start`, with the preferred leader first."""
    ordered = sorted(brokers)
    count = len(ordered)
    assignments = []
    for turn in range(start, start + partitions):
        leader = turn % count
        shift = turn // count
        # As in Kafka, the followers' distance from the leader grows with each round, so that a failed
        # broker's partitions do not all move to the same broker.
        distances = [1 + (shift + step) % (count - 1) for step in range(factor - 1)]
        assignments.append([ordered[(leader + distance) % count] for distance in (0, *distances)])
    return assignments


def validate_assignment(
    image: ClusterImage, name: str, number: int, replicas: Sequence[int], factor: int | None = None
) -> None:
    """Raise InvalidReplicaAssignmentError if the replica list is invalid.

    It must be non-empty, contain only registered brokers without duplicates, and have `factor` entries if
    that is given.
    """
    reason = ""
    unknown = [b for b in replicas if type(b) is not int or b not in image.brokers]  # also rejects bool
    if not replicas:
        reason = "has no replicas; specify at least one broker"
    elif unknown:
        reason = f"contains unknown brokers {unknown}; registered brokers: {sorted(image.brokers)}"
    elif len(set(replicas)) != len(replicas):
        reason = "lists a broker twice"
    elif factor is not None and len(replicas) != factor:
        reason = f"has {len(replicas)} replicas, but the other partitions have {factor}"
    if reason:
        raise InvalidReplicaAssignmentError(
            f"the assignment {list(replicas)} of {name}-{number} {reason}",
            topic=name,
            partition=number,
            replicas=list(replicas),
        )


def _spread_replicas(image: ClusterImage, name: str, partitions: int, factor: int) -> list[list[int]]:
    """Assign replicas to the active brokers, and to inactive ones only if there are too few of those.

    Source: Kafka `StripedReplicaPlacer`.
    """
    active = image.active_brokers()
    usable = [*active, *image.inactive_brokers()] if active else []
    factor_is_int = isinstance(factor, int) and not isinstance(factor, bool)
    if factor_is_int and factor >= 1:
        _validate_partition_count(name, partitions)
    if not (factor_is_int and 1 <= factor <= len(usable)):
        expected = f"expected 1 to {len(usable)}, the number of brokers" if usable else "no broker is running"
        raise InvalidReplicationFactorError(
            f"invalid replication_factor={factor!r} for topic {name!r}: {expected}",
            topic=name,
            replication_factor=factor,
            live_brokers=len(active),
            brokers=len(usable),
        )
    chosen = usable[: max(factor, len(active))]
    replica_lists = assign_replicas(partitions, factor, chosen, image.next_log_id - FIRST_LOG_ID)
    if name not in INTERNAL_TOPICS:  # their preferred leaders must be spread once all brokers are back
        for replicas in replica_lists:
            leader = next(broker_id for broker_id in replicas if broker_id in active)
            replicas.remove(leader)
            replicas.insert(0, leader)
    return replica_lists


def _dense_assignments(
    image: ClusterImage, name: str, assignments: Mapping[int, Sequence[int]]
) -> list[list[int]]:
    if sorted(assignments) != list(range(len(assignments))) or not assignments:
        raise InvalidReplicaAssignmentError(
            f"the assignments of topic {name!r} are for partitions {sorted(assignments)}; "
            "they must be numbered 0, 1, 2, ...",
            topic=name,
        )
    replica_lists = [list(assignments[number]) for number in range(len(assignments))]
    for number, replicas in enumerate(replica_lists):
        validate_assignment(image, name, number, replicas, len(replica_lists[0]) or None)
    return replica_lists


def _inactive_in(
    image: ClusterImage, name: str, assignments: Sequence[Sequence[int]], first_number: int = 0
) -> list[int]:
    """Return the assigned brokers that are inactive, whose replicas start outside the ISR.

    Raises InvalidReplicaAssignmentError if a partition has no active replica.
    """
    inactive = image.inactive_brokers()
    if not inactive:
        return []
    for number, replicas in enumerate(assignments, first_number):
        if all(broker_id in inactive for broker_id in replicas):
            raise InvalidReplicaAssignmentError(
                f"the assignment {list(replicas)} of {name}-{number} has only brokers that are fenced or shutting "
                "down, so the partition would have no leader",
                topic=name,
                partition=number,
                replicas=list(replicas),
            )
    return [broker_id for broker_id in inactive if any(broker_id in replicas for replicas in assignments)]


# -- rules about topics --------------------------------------------------------------------------------------


def _check_collision(image: ClusterImage, name: str) -> None:
    # Kafka replaces '.' with '_' in metric names, so names that differ only in these would collide.
    if "." not in name and "_" not in name:
        return
    folded = name.replace(".", "_")
    for other in image.topics:
        if ("." in other or "_" in other) and other != name and other.replace(".", "_") == folded:
            raise InvalidTopicError(
                f"topic name {name!r} collides with {other!r}: topic names must not differ only in '.' and '_'",
                topic=name,
                other=other,
            )


def _validate_partition_count(name: str, partitions: object) -> None:
    if (
        isinstance(partitions, bool)
        or not isinstance(partitions, int)
        or not 1 <= partitions <= PARTITIONS_PER_TOPIC_MAX
    ):
        raise InvalidPartitionsError(
            f"invalid partitions={partitions!r} for topic {name!r}: expected 1 to {PARTITIONS_PER_TOPIC_MAX}",
            topic=name,
            partitions=partitions,
        )


def _validate_log_ids(image: ClusterImage, partitions: int) -> None:
    if image.next_log_id + partitions > LOG_ID_MAX:
        raise InvalidPartitionsError(
            f"all {LOG_ID_MAX} log ids of this directory have been used; copy the topics into a new directory",
            partitions=partitions,
        )
