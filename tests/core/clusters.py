"""Shorthand for cluster images in tests. Each digit is a broker, so "012" means the replicas (0, 1, 2)."""

from collections.abc import Iterable, Sequence

import msgspec

from streamlog.core.cluster.cluster_image import (
    NO_LEADER,
    BrokerFenced,
    BrokerRegistered,
    BrokerShuttingDown,
    ClusterImage,
    MetadataRecord,
    PartitionChange,
    PartitionImage,
    PartitionsChanged,
    TopicCreated,
)
from streamlog.core.cluster.partition_changes import ElectionRules
from streamlog.core.cluster.stored_records import from_stored

EPOCHS = (5, 9)
"""The leader epoch and partition epoch of every partition that `partition` creates."""

_decode = msgspec.msgpack.Decoder(list[MetadataRecord]).decode


def ids(text: str) -> tuple[int, ...]:
    """Parse broker IDs: "201" is (2, 0, 1) and "-" is the empty tuple."""
    return () if text == "-" else tuple(int(digit) for digit in text)


def digits(broker_ids: Iterable[int]) -> str:
    return "".join(str(broker_id) for broker_id in broker_ids) or "-"


def partition(
    leader: str, replicas: str, isr: str, adding: str = "-", removing: str = "-", recovering: bool = False
) -> PartitionImage:
    return PartitionImage(
        16,
        ids(replicas),
        ids(isr),
        NO_LEADER if leader == "-" else int(leader),
        *EPOCHS,
        ids(adding),
        ids(removing),
        recovering,
    )


def cluster(
    *partitions: PartitionImage,
    brokers: str = "0123",
    fenced: str = "-",
    leaving: str = "-",
    topic: str = "t",
    config: dict[str, str] | None = None,
) -> ClusterImage:
    """Return an image with one topic. All broker epochs are 1, and those in `leaving` are shutting down."""
    image = ClusterImage()
    for broker_id in ids(brokers):
        image.apply(BrokerRegistered(broker_id, "i", 1))
    for broker_id in ids(fenced):
        image.apply(BrokerFenced(broker_id, 1))
    for broker_id in ids(leaving):
        image.apply(BrokerShuttingDown(broker_id, 1))
    add_topic(image, topic, partitions, config)
    image.check_invariants()
    return image


def add_topic(
    image: ClusterImage, name: str, partitions: Sequence[PartitionImage], config: dict[str, str] | None = None
) -> None:
    first = image.next_log_id
    placed = [msgspec.structs.replace(p, log_id=first + number) for number, p in enumerate(partitions)]
    image.apply(TopicCreated(name, f"id-{name}", first, [list(p.replicas) for p in placed], config or {}))
    image.apply(PartitionsChanged([PartitionChange(name, f"id-{name}", n, p) for n, p in enumerate(placed)]))


def take(image: ClusterImage, records: Sequence[MetadataRecord]) -> list[MetadataRecord]:
    """Apply the records through their stored encoding, twice, as happens after an interrupt."""
    before = {(topic.topic_id, number): (topic, p) for topic, number, p in image.partitions()}
    for _ in range(2):
        for record in _decode(msgspec.msgpack.encode(list(records))):
            image.apply(from_stored(record))
    image.check_invariants()
    for topic, number, after in image.partitions():
        if (topic.topic_id, number) in before:
            check_epochs(before[topic.topic_id, number][1], after)
    return list(records)


def check_epochs(before: PartitionImage, after: PartitionImage) -> None:
    """Assert that one decision changed the partition's epochs correctly."""
    assert after.log_id == before.log_id
    changed = after != before
    assert after.partition_epoch == before.partition_epoch + changed, (before, after)
    bump = after.leader_epoch - before.leader_epoch
    assert bump in (0, 1), (before, after)
    if after.leader != before.leader or not set(before.replicas) <= set(after.replicas):
        assert bump == 1, (before, after)


def changed_topics(records: Sequence[MetadataRecord]) -> list[tuple[str, int]]:
    """Return the (topic, partition) pairs that a decision changes."""
    return [
        (change.name, change.number)
        for record in records
        if isinstance(record, PartitionsChanged)
        for change in record.changes
    ]


allow = ElectionRules(allows_unclean=lambda topic: True)
"""The rules that allow unclean elections for every topic."""
