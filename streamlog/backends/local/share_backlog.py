"""The unfinished jobs of a share group in one partition, for its status and its listings.

The group's state has only ranges of offsets. Those that no consumer has started can include transaction markers,
aborted records and copies for other groups, so their jobs are found by reading the log.
"""

from bisect import bisect_left, bisect_right
from contextlib import suppress
from operator import attrgetter
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary
lazy from collections.abc import Iterator

from streamlog.broker.partitions.reading import settled_view_of
from streamlog.client.consuming.assigned_partition import read_block
from streamlog.client.groups.resent_copies import original_of, record_for
from streamlog.client.retrying import retried
from streamlog.cluster.remote_clients.share_reading import pieces_of
from streamlog.core.share.share_state import Span
from streamlog.errors import CorruptRecordError, OffsetOutOfRangeError
from streamlog.format.batch import parse_header
from streamlog.record import Record
from streamlog.storage.keys import BATCH_START
from streamlog.storage.log import iterate_values
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.readonly.reader import ClusterReader
lazy from streamlog.core.share.share_events import SharePartitionView
lazy from streamlog.record import TopicPartition
lazy from streamlog.storage.env_transactions import Snapshot

COUNTED_BYTES: Final = 1024 * 1024
"""The part of a partition's backlog in which records are read. The rest is counted from the batch headers."""
SEGMENT_OFFSETS: Final = 1024
"""The count of each aligned range of this size is kept, so that a health check does not scan a backlog each time."""
BLOCK_BYTES_MIN: Final = 4 * 1024
BLOCK_BYTES_MAX: Final = 256 * 1024
_first_of: Final = attrgetter("first")
_offset_of: Final = attrgetter("offset")
_segment_counts: Final[WeakKeyDictionary[object, dict[object, tuple[object, dict[int, int]]]]] = (
    WeakKeyDictionary()
)
"""By backend, and by partition and isolation level: a version of the log, and the count of each segment."""


class Figures(NamedTuple):
    """A partition's part of a `QueueStatus`."""

    waiting: int
    running: int
    delayed: int
    created_ms: int | None
    """The timestamp of the oldest unfinished job."""
    due_ms: int | None
    """The earliest time at which a waiting job became due."""


class Backlog:
    """A snapshot of the unfinished offsets of one partition, by state."""

    def __init__(
        self,
        backend: BrokerCluster | ClusterReader,
        group_id: str,
        tp: TopicPartition,
        progress: SharePartitionView,
        isolation_level: str,
    ) -> None:
        """Sort the spans of `progress` by state, and leave out those that were deleted from the log."""
        self._backend = backend
        self._group_id = group_id
        self._tp = tp
        self._isolation_level = isolation_level
        view = settled_view_of(backend.partition(*tp))
        start = self._start = view.log_start_offset
        now_ms = backend.runtime.clock.wall_ms()
        self.spans: dict[str, list[Span]] = {"waiting": [], "running": [], "delayed": []}
        """The spans of each state, in the order of their offsets."""
        for span in sorted(progress.spans, key=_first_of):
            if span.member_id:  # its holder has read it, so it runs even if it has been deleted
                self.spans["running"].append(span)
            elif span.end > start:
                is_delayed = span.due_ms > now_ms and not span.cause
                kept = span if span.first >= start else span.between(start, span.end)
                self.spans["delayed" if is_delayed else "waiting"].append(kept)
        first = max(start, progress.next_offset)
        self._new = Span(0, first, max(first, view.high_watermark), 0)
        if self._new:
            self.spans["waiting"].append(self._new)
        self._block: list[Record] = []
        self._block_start = self._block_end = 0
        self._block_bytes = 1

    # -- listing ---------------------------------------------------------------------------------------------

    def records(self, first: int, end: int) -> Iterator[Record]:
        """Iterate over the group's stored records in a range of offsets, and read the log only as far as that."""
        offset = first
        while offset < end:
            if not self._block_start <= offset < self._block_end:
                self._load(offset)
                if self._block_end <= offset:  # an open transaction hides the rest
                    return
            records = _within(self._block, offset, end)
            offset = self._block_end
            yield from records

    def running_records(self, span: Span) -> Iterator[Record]:
        """Iterate over the records of a held span. One that was deleted meanwhile has no key or value."""
        for offset in range(span.first, min(span.end, self._start)):
            yield Record(*self._tp, offset)
        yield from self.records(max(span.first, self._start), span.end)

    def state_of(self, offset: int) -> str | None:
        """Return the state of the job at an offset, or None if the log does not reach that offset."""
        for state, spans in self.spans.items():
            index = bisect_right(spans, offset, key=_first_of) - 1
            if index >= 0 and offset < spans[index].end:
                is_job = state == "running" or next(self.records(offset, offset + 1), None) is not None
                return state if is_job else "finished"
        return "finished" if offset < self._new.end else None

    def _load(self, offset: int) -> None:
        """Read one batch. While the reads are consecutive, read more each time."""
        is_consecutive = 0 < offset == self._block_end
        larger = min(max(BLOCK_BYTES_MIN, 2 * self._block_bytes), BLOCK_BYTES_MAX)
        self._block_bytes = larger if is_consecutive else 1
        self._block, self._block_end = self._read(offset, self._block_bytes)
        self._block_start = offset

    @retried
    def _read(self, offset: int, bytes_max: int) -> tuple[list[Record], int]:
        """Return the group's records in some batches from `offset` on, and the offset after those batches."""
        partition = self._backend.partition(*self._tp)
        try:
            records, end = read_block(self._backend, partition, offset, self._isolation_level, bytes_max)
        except OffsetOutOfRangeError:  # records were deleted since the snapshot
            return [], max(offset, settled_view_of(partition).log_start_offset)
        return [record for record in records if record_for(self._group_id, record) is not None], end

    # -- counting --------------------------------------------------------------------------------------------

    def figures(self) -> Figures:
        """Count the jobs in each state. This reads a limited part of the log."""
        waiting = self.spans["waiting"]
        retried_spans = [span for span in waiting if span.due_ms > 0 or span.released_ms]
        unstarted = [span for span in waiting if not (span.due_ms > 0 or span.released_ms)]
        count, records = self._count(unstarted)
        due_ms = [max(span.due_ms, span.released_ms) for span in retried_spans]
        due_ms += [self._enqueued_ms(record) for record in records[:1]]
        started = [*retried_spans[:1], *self.spans["running"][:1], *self.spans["delayed"][:1]]
        if started:
            oldest = min(started, key=_first_of)
            records += self._read(oldest.first, 1)[0][:1]
        return Figures(
            waiting=count + sum(map(len, retried_spans)),
            running=sum(map(len, self.spans["running"])),
            delayed=sum(map(len, self.spans["delayed"])),
            created_ms=min((record.timestamp for record in records if record.timestamp >= 0), default=None),
            due_ms=min((time_ms for time_ms in due_ms if time_ms >= 0), default=None),
        )

    def _count(self, spans: list[Span]) -> tuple[int, list[Record]]:
        """Return the number of jobs in spans that no consumer has started, and the records that were read for it.

        One block is read at the first span, and another at the new records unless the first one reaches them.
        """
        block: list[Record] = []
        block_end = 0
        found: list[Record] = []
        unread = 0
        for span in spans:
            if span is spans[0] or (span is self._new and span.first >= block_end):
                block, block_end = self._read(span.first, COUNTED_BYTES)
            found += _within(block, span.first, span.end)
            unread += self.count_unread(max(span.first, block_end), span.end)
        return len(found) + unread, found

    @retried
    def count_unread(self, first: int, end: int) -> int:
        """Return the number of offsets in a range that are neither transaction markers nor aborted."""
        if first >= end:
            return 0
        partition = self._backend.partition(*self._tp)
        view, snapshot = self._backend.leader_of(partition).reader.open(partition)
        with snapshot:
            if partition.producers is None:  # it has never had a transaction
                return end - first
            known = _segment_counts.setdefault(self._backend, {})
            version = partition.topic_id, view.leader_epoch, view.truncation_count
            known_version, counts = known.get((self._tp, self._isolation_level), (None, {}))
            counts = self._from_start(counts) if known_version == version else {}
            total = self._count_segments(
                snapshot, partition, range(first, end), view.last_stable_offset, counts
            )
            known[self._tp, self._isolation_level] = version, counts
        return total

    def _from_start(self, counts: dict[int, int]) -> dict[int, int]:
        return {start: count for start, count in counts.items() if start >= self._start}

    def _count_segments(
        self,
        snapshot: Snapshot,
        partition: Partition,
        offsets: range,
        stable_end: int,
        counts: dict[int, int],
    ) -> int:
        """Count the visible offsets of a range, and remember those of whole segments in `counts`."""
        first, end = offsets.start, offsets.stop
        total = 0
        while first < end:
            stop = min(end, first - first % SEGMENT_OFFSETS + SEGMENT_OFFSETS)
            is_whole = stop - first == SEGMENT_OFFSETS and stop <= stable_end
            count = counts.get(first) if is_whole else None
            if count is None:
                count = _visible(first, pieces_of(snapshot, partition, first, stop, self._isolation_level))
                if is_whole:
                    counts[first] = count
            total += count
            first = stop
        return total

    def _enqueued_ms(self, record: Record) -> int:
        """Return the time at which a record was written.

        The copy of a failed job can have the timestamp of its original. It is written in a transaction, whose
        marker has the time of the retry.
        """
        if original_of(record) is record:
            return record.timestamp
        partition = self._backend.partition(*self._tp)
        _, snapshot = self._backend.leader_of(partition).reader.open(partition)
        with snapshot, suppress(CorruptRecordError):
            marker_ms = _marker_ms(iterate_values(snapshot, partition.log_id, record.offset))
            if marker_ms is not None:
                return marker_ms
        return record.timestamp


def _visible(offset: int, pieces: Iterator[tuple[int, memoryview | None]]) -> int:
    """Return the number of offsets in the visible pieces of a range that starts at `offset`."""
    count = 0
    for end, batch in pieces:
        count += 0 if batch is None else end - offset
        offset = end
    return count


def _marker_ms(batches: Iterator[tuple[int, memoryview]]) -> int | None:
    """Return the time at which the first batch's transaction ended, or None if there is no such marker."""
    headers = (parse_header(value, BATCH_START) for _, value in batches)
    own = next(headers, None)
    if own is not None and own.is_transactional:
        for header in headers:
            if header.is_control and header.producer_id == own.producer_id:
                return header.max_timestamp
    return None


def _within(records: list[Record], first: int, end: int) -> list[Record]:
    return records[bisect_left(records, first, key=_offset_of) : bisect_left(records, end, key=_offset_of)]
