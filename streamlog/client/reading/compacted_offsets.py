"""Find out whether compaction has removed records that a reader has not seen."""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final, cast

from streamlog.client.cluster_core import backend_of, is_remote
lazy from streamlog.client.backend import LogBackend
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.record import TopicPartition

READ_BYTES: Final = 1 << 20
READ_RECORDS: Final = 10_000
MARKERS_MAX: Final = 16
"""Kafka's clients do not see transaction markers. A longer gap between two offsets is taken to be compaction."""


def is_compacted_after(cluster: ClusterClients, tp: TopicPartition, offset: int) -> bool:
    """Return whether an offset from the given one on has neither a record nor a transaction marker."""
    partition = cluster.topic(tp.topic)[tp.partition]
    offset = max(offset, partition.log_start_offset)
    end = partition.high_watermark
    return next(_gap_starts(cluster, tp, offset, end, MARKERS_MAX), None) is not None


def _gap_starts(
    cluster: ClusterClients, tp: TopicPartition, offset: int, end: int, markers_max: int
) -> Iterator[int]:
    """Yield the first offset of each gap in a range, and possibly of later ones."""
    if is_remote(cluster):
        partition = cluster.topic(tp.topic)[tp.partition]
        records = (
            partition.read(offset, READ_RECORDS, isolation_level="read_uncommitted") if offset < end else []
        )
        yield from _skipped(offset, [record.offset for record in records], markers_max)
        return
    backend = cast("LogBackend", backend_of(cluster))
    hosted = backend.partition(*tp)
    while offset < end and (batches := backend.leader_of(hosted).reader.read(hosted, offset, READ_BYTES)[1]):
        for batch in batches:
            if batch.base_offset > offset:
                yield offset
                offset = batch.base_offset
            if batch.record_count < batch.next_offset - batch.base_offset:
                offsets = [record.offset for record in batch.records(*tp, offset)]
                yield from _skipped(offset, [*offsets, batch.next_offset], 0)
            offset = batch.next_offset


def _skipped(start: int, offsets: Sequence[int], length_max: int) -> Iterator[int]:
    """Yield the first offset of each range that some offsets skip, if it is longer than `length_max`."""
    return (
        earlier + 1 for earlier, later in pairwise([start - 1, *offsets]) if later - earlier - 1 > length_max
    )


class GapFinder:
    """Follows a reader of one partition. It costs nothing per record while the offsets are consecutive."""

    def __init__(self, cluster: ClusterClients, tp: TopicPartition, offset: int) -> None:
        self._cluster = cluster
        self._tp = tp
        self._offset = offset
        self._has_markers = False

    def skip_to(self, offset: int) -> None:
        """Ignore the gaps before an offset."""
        self._offset = max(self._offset, offset)

    def advance(self, offsets: Sequence[int]) -> int | None:
        """Take the offsets of the next records. Return the first one up to them that compaction has removed, or None."""
        start = self._offset
        end = offsets[-1] + 1
        self.skip_to(end)
        offsets = offsets[bisect_left(offsets, start) :]
        if len(offsets) >= end - start:
            return None
        markers_max = MARKERS_MAX if self._has_markers else 0
        if next(_skipped(start, offsets, markers_max), None) is None:
            return None
        start = max(start, self._cluster.topic(self._tp.topic)[self._tp.partition].log_start_offset)
        if is_remote(self._cluster) and self._may_have_markers():
            markers_max = MARKERS_MAX
        start = next(_skipped(start, offsets, markers_max), end)
        for offset in _gap_starts(self._cluster, self._tp, start, end, markers_max):
            if offset >= end:
                break
            # Otherwise it was removed after it had been read.
            if offsets[bisect_left(offsets, offset)] != offset:
                return offset
        return None

    def _may_have_markers(self) -> bool:
        """Return whether a partition on Kafka has ever ended in a transaction, so that short gaps are expected."""
        if not self._has_markers:
            partition = self._cluster.topic(self._tp.topic)[self._tp.partition]
            end = partition.high_watermark
            with self._cluster.consumer(isolation_level="read_committed") as consumer:
                is_open = consumer.end_offsets([self._tp])[self._tp] < end
            self._has_markers = is_open or [record.offset for record in partition.read(end - 1, 1)] != [
                end - 1
            ]
        return self._has_markers
