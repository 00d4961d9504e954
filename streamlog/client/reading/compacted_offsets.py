"""Find out whether compaction has removed records that a reader has not seen."""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING, Final, cast

from streamlog.client.services.internals import backend_of, is_remote

if TYPE_CHECKING:
    from streamlog.client.backend import LogBackend
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.record import TopicPartition

READ_BYTES: Final = 1 << 20
READ_RECORDS: Final = 10_000
MARKERS_MAX: Final = 16
"""Kafka's clients do not see transaction markers. A longer gap between two offsets is taken to be compaction."""


def is_compacted_after(cluster: Cluster, tp: TopicPartition, offset: int) -> bool:
    """Return whether an offset from the given one on has neither a record nor a transaction marker."""
    partition = cluster.topic(tp.topic)[tp.partition]
    offset, end = max(offset, partition.log_start_offset), partition.high_watermark
    if is_remote(cluster):
        offsets = [record.offset for record in partition.read(offset, READ_RECORDS)] if offset < end else []
        return any(later - earlier - 1 > MARKERS_MAX for earlier, later in pairwise([offset - 1, *offsets]))
    backend = cast("LogBackend", backend_of(cluster))
    hosted = backend.partition(*tp)
    while offset < end and (batches := backend.leader_of(hosted).reader.read(hosted, offset, READ_BYTES)[1]):
        for batch in batches:
            count = len(batch.records(*tp, offset)) if batch.base_offset < offset else batch.record_count
            if count < batch.next_offset - offset:
                return True
            offset = batch.next_offset
    return False
