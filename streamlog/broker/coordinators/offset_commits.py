"""Checks for offset commits: the partitions must exist, and offsets that are read must be stable.

Transactional offsets carry the producer's id and epoch, and take effect with its commit marker (KIP-447):

    TxnOffsetCommit --> transactional records in __consumer_offsets --marker--> the group's offsets
                                             +-- until then, requests for these offsets must be retried

Sources: Kafka GroupCoordinatorShard.commitTransactionalOffset, KafkaApis.handleOffsetCommitRequest.
"""

from collections.abc import Iterable, Mapping

import msgspec

from streamlog.core.group.group_events import TxnOffsetCommit
from streamlog.errors import (
    StreamlogError,
    UnknownTopicOrPartitionError,
    UnstableOffsetCommitError,
)
from streamlog.record import TopicPartition
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.core.group.group_events import OffsetCommit
lazy from streamlog.core.group.group_machine import GroupMachine


def transactional(commit: OffsetCommit, producer_id: int, producer_epoch: int) -> TxnOffsetCommit:
    """Convert a member's commit into a transactional commit."""
    return TxnOffsetCommit(
        producer_id=producer_id, producer_epoch=producer_epoch, **msgspec.structs.asdict(commit)
    )


def check_stable(machine: GroupMachine, partitions: Iterable[TopicPartition]) -> None:
    """Raise UnstableOffsetCommitError if any of the partitions has a pending offset in a transaction."""
    for partition in partitions:
        if not machine.is_stable(*partition):
            raise UnstableOffsetCommitError(
                f"group {machine.group_id!r} has a pending transactional offset commit for {partition}; try "
                "again",
                group_id=machine.group_id,
                topic=partition[0],
                partition=partition[1],
            )


def of_known_partitions(
    commit: OffsetCommit, topics: Mapping[str, TopicImage]
) -> tuple[dict[str, str], dict[TopicPartition, StreamlogError | None]]:
    """Return the ids of a commit's topics by name, and errors for the partitions that do not exist.

    A topic that was recreated after the member read from it counts as nonexistent.
    """
    unknown: dict[TopicPartition, StreamlogError | None] = {}
    topic_ids: dict[str, str] = {}
    for topic, number in commit.offsets:
        image = topics.get(topic)
        reason = "the partition does not exist"
        if image is not None and 0 <= number < len(image.partitions):
            if commit.topic_ids.get(topic, image.topic_id) == image.topic_id:
                topic_ids[topic] = image.topic_id
                continue
            reason = "the topic was deleted and recreated"
        unknown[TopicPartition(topic, number)] = UnknownTopicOrPartitionError(
            f"cannot commit an offset for {topic}-{number}: {reason}",
            topic=topic,
            partition=number,
        )
    return topic_ids, unknown
