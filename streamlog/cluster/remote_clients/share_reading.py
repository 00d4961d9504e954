"""Choose the offsets that a remote share consumer acquires, and read them in Kafka's layout.

    batch headers + the group's progress --Plan--> request to the coordinator --acquired offsets--> ShareRead

The progress may be out of date. That only changes the size of a delivery, because the coordinator decides.
"""

from bisect import bisect_right
from collections.abc import Iterator
from itertools import islice
from operator import attrgetter
from typing import Final

from msgspec.structs import replace

from streamlog.broker.partitions.reading import (
    READ_UNCOMMITTED,
    aborted_of,
    corrupt_at,
    settled_view_of,
)
from streamlog.broker.requests.api import ShareRequest
from streamlog.cluster.coordinator_client import find_coordinator
from streamlog.cluster.remote_clients.serving_clients import CONVERTED_BYTES_MAX, MAGIC_AT
from streamlog.cluster.remote_clients.wire_batches import for_clients
from streamlog.cluster.share_groups import log_range
from streamlog.core.share.share_events import GAP, RELEASE, RETURN, Acknowledgement, Acquired, LogRange
from streamlog.core.share.share_machine import ShareMachine
from streamlog.core.share.share_state import SharePartition
from streamlog.errors import CorruptRecordError, InvalidRecordError, OffsetNotAvailableError, StreamlogError
from streamlog.format.batch import MAGIC_V2, parse_batch, parse_header
from streamlog.storage.keys import BATCH_START
from streamlog.storage.log import iterate_values
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.storage.env_transactions import Snapshot

BATCHES_MAX: Final = 2_000
"""The number of batches of one partition that a plan inspects, so that it does not delay other clients."""
ABORTED_LOOKUP_OFFSETS: Final = 2_000
"""Aborted transactions are looked up this far ahead, because a plan rarely reaches the end of the log."""


def machine_of(cluster: BrokerCluster, group_id: str) -> ShareMachine:
    """Return a copy of a group's machine. Raises a retriable error if the group has no coordinator."""
    hosted = find_coordinator(cluster, ShareRequest, group_id).coordinators.of(ShareRequest).find(group_id)
    return ShareMachine(group_id) if hosted is None else hosted.machine.fork()


class Plan:
    """The ranges and the number of offsets to request from the coordinator."""

    def __init__(self, machine: ShareMachine, records_max: int, bytes_max: int, is_exact: bool) -> None:
        """Start a plan. Unless `is_exact`, it exceeds `records_max` to complete a batch (KIP-1206)."""
        self.ranges: list[LogRange] = []
        self.count = 0
        self.next_due_ms: int | None = None
        self._machine = machine
        self._is_exact = is_exact
        self._records_max = records_max
        self._bytes_left = bytes_max

    def add(self, broker: Broker, partition: Partition, wall_ms: int) -> None:
        """Add a partition if it has records to deliver, or a change that the coordinator must learn of."""
        config = self._machine.config
        view = settled_view_of(partition)
        log = log_range(partition, view, config.isolation_level)
        progress = self._machine.state.partitions.get(log.partition)
        if progress is None or progress.topic_id != log.topic_id:
            progress = SharePartition(log.topic_id, -1, 0, 0)
        locks_left = config.partition_max_record_locks - sum(map(len, progress.held))
        wanted = max(0, min(self._records_max - self.count, locks_left))
        count = self._due(progress, wanted, wall_ms)
        start = first = end = max(progress.next_offset, log.start)
        if count < wanted and start < log.end:
            with broker.reader.open(partition)[1] as snapshot:
                pieces = pieces_of(snapshot, partition, start, log.end, config.isolation_level)
                first, end = self._new(pieces, start, wanted - count)
        count += end - first
        has_changed = view.leader_epoch > progress.leader_epoch or log.start > progress.log_start_offset
        if count or first > start or has_changed:
            self.count += count
            self.ranges.append(
                replace(log, end=min(end, log.end), gap=(start, first), may_exceed_locks=not self._is_exact)
            )

    def _due(self, progress: SharePartition, wanted: int, wall_ms: int) -> int:
        """Return the number of released records to deliver again."""
        count = 0
        for span in progress.waiting:
            if span.due_ms > wall_ms:
                self.next_due_ms = min(span.due_ms, self.next_due_ms or span.due_ms)
                break
            count += len(span)
            if count >= wanted:
                return wanted
        return count

    def _new(
        self, pieces: Iterator[tuple[int, memoryview | None]], first: int, wanted: int
    ) -> tuple[int, int]:
        """Return the range of new offsets to deliver, which starts at the first visible batch."""
        end = first
        for following, value in islice(pieces, BATCHES_MAX):
            if value is not None:
                self._bytes_left -= len(value) - BATCH_START
                if self._bytes_left < 0 and (self.count or first < end):
                    break
                if value[MAGIC_AT] != MAGIC_V2:
                    self._bytes_left = min(self._bytes_left, CONVERTED_BYTES_MAX)
            elif first == end:
                first = following
            end = following
            if end - first >= wanted:
                break
        return first, min(end, first + wanted) if self._is_exact else end


class ShareRead:
    """The records that a member has acquired in one partition. Each offset is either delivered or unsent."""

    def __init__(self, log: LogRange, bytes_max: int, *, is_first: bool) -> None:
        """Prepare a read. If `is_first` is true, its first batch may exceed the limit (KIP-74)."""
        self.batches: list[bytes] = []
        self.size_bytes = 0
        self.delivered: list[Acquired] = []
        self.unsent: list[Acknowledgement] = []
        self.error: StreamlogError | None = None
        """The reason why nothing was delivered."""
        self._log = log
        self._bytes_max = bytes_max
        self._is_first = is_first
        self._offset = self._batch_end = 0
        self._present: list[tuple[int, int]] = []
        """The ranges of the last batch that compaction has left."""

    def read(self, broker: Broker, acquired: list[Acquired], isolation_level: str) -> None:
        acquired = sorted(acquired, key=attrgetter("first"))
        try:
            self._read_all(broker, acquired, isolation_level)
        except StreamlogError as error:
            self.error = None if self.delivered else error
        for span in acquired:
            self._offset = max(self._offset, span.first)
            self._skip(span.end, RETURN)

    def _read_all(self, broker: Broker, acquired: list[Acquired], level: str) -> None:
        partition = broker.partition(*self._log.partition)
        begun_ns = partition.meters.begin_fetch()
        view, snapshot = broker.reader.open(partition)
        with snapshot:
            now = log_range(partition, view, level)
            is_same = (now.topic_id, now.epochs) == (self._log.topic_id, self._log.epochs)
            if not is_same or acquired[0].first < now.start or acquired[-1].end > view.high_watermark:
                raise OffsetNotAvailableError(f"{partition.name} changed during a fetch; try again")
            self._read_spans(snapshot, partition, acquired, level)
        if self.batches:
            count = sum([span.end - span.first for span in self.delivered])
            partition.meters.fetched(count, self.size_bytes, begun_ns)

    def _read_spans(
        self, snapshot: Snapshot, partition: Partition, spans: list[Acquired], level: str
    ) -> None:
        for span in spans:
            if not self._read_span(snapshot, partition, span, level):
                return

    def _read_span(self, snapshot: Snapshot, partition: Partition, span: Acquired, level: str) -> bool:
        """Read consecutive offsets, and return whether all of them fit."""
        self._offset = span.first
        for end, value in pieces_of(snapshot, partition, span.first, span.end, level):
            if value is not None:
                if end > self._batch_end and not self._add_batch(value, end):
                    return False
                for first, following in self._present:
                    self._skip(min(first, end), GAP)
                    self._deliver(span, min(following, end))
            self._skip(end, GAP)
        return True

    def _add_batch(self, value: memoryview, end: int) -> bool:
        is_too_large = self.size_bytes + len(value) - BATCH_START > self._bytes_max
        if is_too_large and (self.batches or not self._is_first):
            return False
        try:
            batch = parse_batch(value, position=BATCH_START)
            self._present = [(batch.base_offset, batch.next_offset)]
            if batch.record_count <= batch.last_offset_delta:
                records = batch.records(*self._log.partition)
                self._present = [(record.offset, record.offset + 1) for record in records]
            self.batches.append(for_clients(batch))
        except (CorruptRecordError, InvalidRecordError) as error:
            corrupt = corrupt_at(*self._log.partition, self._offset, error, end - 1)
            if not self.delivered:  # count the attempt, because a share consumer cannot seek past the batch
                self._skip(end, RELEASE)
            raise corrupt from error
        self.size_bytes += len(self.batches[-1])
        self._batch_end = batch.next_offset
        return True

    def _deliver(self, span: Acquired, end: int) -> None:
        first = self._offset
        delivered = self.delivered
        if first < end:
            if delivered and (delivered[-1].end, delivered[-1].delivery_count) == (
                first,
                span.delivery_count,
            ):
                first = delivered.pop().first
            delivered.append(replace(span, first=first, end=end))
            self._offset = end

    def _skip(self, end: int, outcome: int) -> None:
        if self._offset < end:
            log = self._log
            self.unsent.append(Acknowledgement(log.partition, log.topic_id, self._offset, end, outcome))
            self._offset = end


def pieces_of(
    snapshot: Snapshot, partition: Partition, offset: int, end: int, isolation_level: str
) -> Iterator[tuple[int, memoryview | None]]:
    """Split a range by batch. Yield the end of each piece, and its stored batch or None if nothing is visible."""
    bounds: dict[int, list[int]] = {}  # for each producer, the alternating starts and ends of aborted ranges
    bounds_end = offset
    hides_aborted = isolation_level != READ_UNCOMMITTED and partition.producers is not None
    for last_offset, value in iterate_values(snapshot, partition.log_id, offset):
        if hides_aborted and last_offset >= bounds_end:
            bounds = {}
            bounds_end = min(end, last_offset + ABORTED_LOOKUP_OFFSETS)
            for producer_id, first, marker in aborted_of(partition, snapshot, offset, bounds_end):
                bounds.setdefault(producer_id, []).extend((first, marker))
        try:
            header = parse_header(value, BATCH_START)
        except CorruptRecordError, InvalidRecordError:
            is_hidden = False  # the read reports it
        else:
            if header.base_offset >= end:
                break
            if header.base_offset > offset:
                yield header.base_offset, None
            is_aborted = bisect_right(bounds.get(header.producer_id, ()), last_offset) % 2 == 1
            is_hidden = is_aborted or header.is_control or not header.record_count
        offset = min(last_offset + 1, end)
        yield offset, None if is_hidden else value
        if offset == end:
            return
    yield end, None
