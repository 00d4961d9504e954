"""Delaying a fetch until `fetch_min_bytes` are available or `fetch_max_wait_ms` expires.

    new records --> held, stored bytes counted --enough bytes, or timeout--> granted --fetched--> done
                                               --an error to report-------->

A partition is "held" while its fetch is delayed, and "granted" once it may be fetched. With the default
`fetch_min_bytes=1`, a consumer does not use this module and reads records as soon as they are available.

Invariants:
 1. A partition with unread records is either marked ready in the watcher or held here, so no notification is
    lost, even if an exception is raised.
 2. A partition's mark is cleared before its bytes are counted, so later records mark it again.
 3. A fetch starts when the previous one finishes. If the previous one found nothing, the next starts
    `fetch_max_wait_ms` after the previous one started.

Source: Kafka DelayedFetch.tryComplete, ReplicaManager.fetchMessages (fetchMinBytes is at most fetchMaxBytes).
"""

from collections.abc import Callable

from streamlog.broker.partitions.reading import LogReader, check_range, end_for
from streamlog.broker.turns.watching import Watch, Watcher
from streamlog.client.consuming.assigned_partition import UNKNOWN_OFFSET, AssignedPartition
from streamlog.client.retrying import UNAVAILABLE_ERRORS
from streamlog.config import ConsumerConfig
from streamlog.errors import ClosedError, CorruptRecordError, OffsetOutOfRangeError
from streamlog.runtime.clock import Clock
from streamlog.storage import log


class _Counted:
    """The number of stored bytes in [fetch_offset, counted_to) of a held partition."""

    __slots__ = ("fetch_offset", "counted_to", "size_bytes")

    def __init__(self, fetch_offset: int) -> None:
        self.fetch_offset = self.counted_to = fetch_offset
        self.size_bytes = 0


class FetchGate:
    """Gate that delays a consumer's fetch until enough data is available. Used by the polling thread only."""

    def __init__(self, watcher: Watcher, clock: Clock, config: ConsumerConfig) -> None:
        self.bytes_min = min(config.fetch_min_bytes, config.fetch_max_bytes)
        self._wait_ms = config.fetch_max_wait_ms
        self._partition_bytes_max = config.max_partition_fetch_bytes
        self._isolation_level = config.isolation_level
        self._watcher = watcher
        self._clock = clock
        self._held: dict[Watch, _Counted] = {}
        self._granted: dict[Watch, None] = {}
        self._begun_ms = clock.monotonic_ms()

    def __repr__(self) -> str:
        return f"FetchGate({len(self._held)} held, {len(self._granted)} granted)"

    def is_open(
        self,
        reader_of: Callable[[AssignedPartition], LogReader],
        resolve: Callable[[AssignedPartition], bool],
    ) -> bool:
        """Return whether to fetch now.

        `resolve` sets a partition's initial position and returns False if it has none yet. If it raises an
        error that the fetch would also raise, the gate opens so that the fetch reports it. Other errors
        propagate, and the partition is checked again later.
        """
        ready = self._watcher.ready
        if self._granted:
            if any(watch in ready for watch in self._granted):
                return True
            self._granted.clear()
            self._begun_ms = self._clock.monotonic_ms()
        now_ms = self._clock.monotonic_ms()
        if not self._held and self._wait_ms:
            self._begun_ms += (now_ms - self._begun_ms) // self._wait_ms * self._wait_ms
        while (watch := self._watcher.take()) is not None:
            self._held.setdefault(watch, _Counted(UNKNOWN_OFFSET))
        size_bytes = 0
        is_urgent = False
        for watch in list(self._held):
            assigned = watch.subject
            if not isinstance(assigned, AssignedPartition) or assigned.watch is not watch or assigned.paused:
                del self._held[watch]  # reassigning or resuming the partition marks it again
                continue
            try:
                if assigned.fetch_offset == UNKNOWN_OFFSET and not resolve(assigned):
                    del self._held[watch]
                    continue
                if assigned.buffered:
                    continue  # the buffered records are delivered first
                found, is_at_end = self._count(reader_of(assigned), assigned, watch)
            except (OffsetOutOfRangeError, CorruptRecordError, ClosedError, *UNAVAILABLE_ERRORS):
                is_urgent = True  # let the fetch report the error
                continue
            if is_at_end:
                del self._held[watch]
            size_bytes += min(found, self._partition_bytes_max)
        if not self._held:
            return False
        if is_urgent or size_bytes >= self.bytes_min or now_ms - self._begun_ms >= self._wait_ms:
            for watch in self._held:
                self._watcher.mark(watch)
            self._granted.update(dict.fromkeys(self._held))
            self._held.clear()
            return True
        return False

    def fetched(self, assigned: AssignedPartition) -> None:
        """Note that a granted partition was read. Its remaining records wait for the next fetch."""
        if assigned.watch is not None:
            self._granted.pop(assigned.watch, None)

    def left_ms(self) -> int | None:
        """Return the maximum remaining wait for held partitions, or None if none are held."""
        if not self._held:
            return None
        return max(0, self._begun_ms + self._wait_ms - self._clock.monotonic_ms())

    def _count(self, reader: LogReader, assigned: AssignedPartition, watch: Watch) -> tuple[int, bool]:
        """Return the readable bytes from the fetch offset, and whether that offset is at the readable end.

        Counting stops at `bytes_min`. Each batch is counted once, however often new records arrive.
        """
        partition = assigned.replica
        counted = self._held[watch]
        view, snapshot = assigned.open(reader)
        try:
            check_range(partition, view, assigned.fetch_offset)
            end_offset = end_for(view, self._isolation_level)
            if counted.fetch_offset != assigned.fetch_offset or counted.counted_to > end_offset:
                counted = self._held[watch] = _Counted(assigned.fetch_offset)
            for stored in log.iterate_headers(snapshot, partition.log_id, counted.counted_to):
                if counted.size_bytes >= self.bytes_min or stored.header.last_offset >= end_offset:
                    break
                counted.size_bytes += stored.header.size_bytes
                counted.counted_to = stored.header.next_offset
        finally:
            snapshot.close()
        # Compaction may have removed everything between the fetch offset and the end. A fetch skips that gap.
        return counted.size_bytes, assigned.fetch_offset >= end_offset


def next_batch_bytes(reader: LogReader, assigned: AssignedPartition) -> int:
    """Return the size of the batch at the fetch offset, or 0 if it is missing or unreadable."""
    _, snapshot = assigned.open(reader)
    try:
        for stored in log.iterate_headers(snapshot, assigned.replica.log_id, assigned.fetch_offset):
            return stored.header.size_bytes
    except CorruptRecordError:
        pass  # let the fetch report the error
    finally:
        snapshot.close()
    return 0
