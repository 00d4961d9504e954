"""Convert metadata records to and from the form in which the metadata log stores them (sans-I/O).

Only partitions differ between the two forms, so that releases without eligible leader replicas (KIP-966) can
open every directory:

 1. A partition that has neither eligible replicas nor a last known leader is stored without those fields.
    Earlier releases ignore the fields where they are present.
 2. Earlier releases need a member in every ISR, which must be inactive if the partition has no leader. An
    empty ISR is therefore stored as the first of `PartitionImage.electable`. Such a release elects that
    replica when it opens the directory. The presence of a last known leader shows that the ISR is empty.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from msgspec.structs import astuple, replace

from streamlog.core.cluster.cluster_image import (
    NO_LEADER,
    ImageCheckpoint,
    MetadataRecord,
    PartitionImage,
    PartitionsChanged,
)

_FIELDS_BEFORE_ELR: Final = PartitionImage.__struct_fields__.index("elr")

RecordT = TypeVar("RecordT", bound=MetadataRecord)


def to_stored(record: MetadataRecord) -> object:
    """Return the value to encode for a record."""
    return _with_partitions(record, _stored_partition)


def from_stored(record: RecordT) -> RecordT:
    """Return the record for a value that was decoded from the log or from a checkpoint."""
    return _with_partitions(record, _loaded_partition)


def _stored_partition(partition: PartitionImage) -> object:
    if not partition.isr:
        return replace(partition, isr=partition.electable[:1])
    return partition if partition.elr else astuple(partition)[:_FIELDS_BEFORE_ELR]


def _loaded_partition(partition: PartitionImage) -> PartitionImage:
    return partition if partition.last_known_leader == NO_LEADER else replace(partition, isr=())


def _with_partitions(record: RecordT, convert: Callable[[PartitionImage], Any]) -> RecordT:
    if isinstance(record, PartitionsChanged):
        changes = [replace(change, partition=convert(change.partition)) for change in record.changes]
        return replace(record, changes=changes)
    if isinstance(record, ImageCheckpoint):
        topics = [(*topic[:3], list(map(convert, topic[3]))) for topic in record.topics]
        return replace(record, topics=topics)
    return record
