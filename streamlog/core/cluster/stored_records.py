"""Load the metadata records of storage formats 2 to 4 (sans-I/O).

Those formats store an empty ISR with one member. A last known leader shows that the ISR is empty.
"""

from msgspec.structs import replace

from streamlog.core.cluster.cluster_image import (
    NO_LEADER,
    ImageCheckpoint,
    MetadataRecord,
    PartitionImage,
    PartitionsChanged,
)


def from_stored[RecordT: MetadataRecord](record: RecordT) -> RecordT:
    """Return the record for a value that was decoded from the log or from a checkpoint."""
    if isinstance(record, PartitionsChanged):
        changes = [replace(change, partition=_loaded(change.partition)) for change in record.changes]
        return replace(record, changes=changes)
    if isinstance(record, ImageCheckpoint):
        return replace(record, topics=[(*topic[:3], list(map(_loaded, topic[3]))) for topic in record.topics])
    return record


def _loaded(partition: PartitionImage) -> PartitionImage:
    return partition if partition.last_known_leader == NO_LEADER else replace(partition, isr=())
