"""Write a tombstone for each expired row of a table, so that the readers of its changes delete the row too.

    scan the partitions --> expired values without a later record --> conditional append --> retention may delete them

Invariants:
 1. A tombstone never deletes a live row. It is appended only if its key has not been written since the scan, as
    in `Topic.update`, and not if the key has a live row in another partition or a record that may yet be aborted.
 2. Retention waits for the tombstones. If the store is too full for them, it goes first, and they follow.
"""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

import msgspec

from streamlog.broker.partitions.maintenance import SwapCompacted
from streamlog.broker.requests.commits import Commit, RowConditions, TableRead
from streamlog.broker.turns.pending import INTERNAL_WAIT_MS
from streamlog.cluster.holds.survey import is_outage, leader_replica
from streamlog.errors import (
    DiskFullError,
    LeaderNotAvailableError,
    StoreFullError,
    StreamlogError,
    VersionConflictError,
)
from streamlog.format.batch import seal_columnar
from streamlog.storage.cleaner import SLICE_BYTES, CompactionPlan, Replacement
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.holds.stored_batches import stored_batches, unaborted_batches
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.values.equal_keys import Identities

ROWS_MAX: Final = 500_000
"""The number of expired rows that are kept in memory. A partition with more is scanned several times."""
BATCH_BYTES: Final = 256 * 1024
RECORD_BYTES: Final = 128
"""An upper bound on the size of a batch with one tombstone, apart from its key."""
ATTEMPTS_MAX: Final = 5
REST_FACTOR: Final = 20
"""The background cleaner waits this many times as long as a table's last scan took, unless retention is due."""
REPLICATION_WAIT_MS: Final = 1_000
_NEVER: Final = 1 << 63


class ExpiredRows(NamedTuple):
    """The state of a partition after its expired rows have been deleted."""

    now_ms: int
    expired_ms: int
    """The timestamp before which a value has expired."""
    end_offset: int
    """Each expired value before this offset is followed by a committed record of its key."""
    values_end_offset: int
    """The offset after the last expired value that the partition may still have."""


class _Row(NamedTuple):
    key: bytes
    offset: int


class _Progress(msgspec.Struct):
    """The result of the earlier scans of a partition, which spares the next one if nothing has expired."""

    leader_epoch: int
    offset: int = 0
    oldest_ms: int = _NEVER
    """No value before `offset` needs a tombstone until this timestamp expires."""
    values_end_offset: int = 0
    owed: dict[bytes | None, _Row] = {}
    """The rows whose tombstones did not fit in the store, by the identity of their key."""


class RowExpiry:
    """The owner's progress in deleting expired rows."""

    def __init__(self, cluster: BrokerCluster) -> None:
        self._cluster = cluster
        self._progress: dict[str, dict[int, _Progress]] = {}
        self._rest_until_ms: dict[str, int] = {}

    def is_resting(self, table: TopicImage) -> bool:
        return self._cluster.runtime.clock.monotonic_ms() < self._rest_until_ms.get(table.topic_id, 0)

    def delete_rows(self, table: TopicImage, retention_ms: int, identities: Identities) -> list[ExpiredRows]:
        """Write the tombstones that are due, and return the state of each partition."""
        clock = self._cluster.runtime.clock
        start_ms, now_ms = clock.monotonic_ms(), clock.wall_ms()
        known = self._progress.setdefault(table.topic_id, {})
        results = []
        for number in range(len(table.partitions)):
            try:
                leader = leader_replica(self._cluster, table.name, number)
                if leader.home.paused:
                    raise LeaderNotAvailableError(f"the leader of {leader.name} is paused")
                epoch = leader.state.leader_epoch
                if number not in known or known[number].leader_epoch != epoch:
                    known[number] = _Progress(epoch)
                scan = _Scan(self._cluster, table, leader, identities, now_ms, now_ms - retention_ms)
                known[number], end_offset = scan.run(known[number])
                values_end = min(end_offset, known[number].values_end_offset)
            except StreamlogError as error:
                if not is_outage(error):
                    raise
                end_offset = values_end = 0
            results.append(ExpiredRows(now_ms, now_ms - retention_ms, end_offset, values_end))
        end_ms = clock.monotonic_ms()
        self._rest_until_ms[table.topic_id] = end_ms + REST_FACTOR * (end_ms - start_ms)
        return results


class _Scan:
    """One search for the expired rows in the leader's replica of a partition."""

    def __init__(
        self,
        cluster: BrokerCluster,
        table: TopicImage,
        leader: Partition,
        identities: Identities,
        now_ms: int,
        expired_ms: int,
    ) -> None:
        self._cluster = cluster
        self._table = table
        self._leader = leader
        self._identities = identities
        self._now_ms = now_ms
        self._expired_ms = expired_ms
        self._epoch = leader.state.leader_epoch
        self._stable_offset = leader.state.last_stable_offset
        self._end_offset = self._stable_offset
        """The first expired value that may still be a row when the scan ends."""
        self._rows: dict[bytes | None, _Row] = {}
        self._read_offset = self._written_offset = 0

    def run(self, before: _Progress) -> tuple[_Progress, int]:
        """Return the new progress, and the offset before which no expired value is a row."""
        after = msgspec.structs.replace(before, owed={})
        if before.oldest_ms < self._expired_ms or before.owed:
            after.offset, after.oldest_ms = 0, _NEVER
        self._rows = dict(before.owed)
        while after.offset < self._stable_offset or self._rows:
            self._collect(after)
            self._drop_moved_rows()
            try:
                self._delete_rows()
            except DiskFullError, StoreFullError:
                after.owed = self._rows
                self._end_offset = min(self._end_offset, after.offset)
                break
        if self._end_offset < self._stable_offset:
            after.offset = min(after.offset, self._end_offset)
        return after, self._end_offset

    def _collect(self, progress: _Progress) -> None:
        """Find the next expired values that have no later record, and advance the progress past them."""
        rows = self._rows
        expired = range(self._expired_ms)
        is_full = False
        for batch in unaborted_batches(self._leader, progress.offset):
            if batch.base_offset >= self._stable_offset or is_full:
                break
            columns = batch.columns()
            keys = self._identities(columns.keys)
            if min(columns.timestamps) >= self._expired_ms:
                progress.oldest_ms = min(progress.oldest_ms, *columns.timestamps)
                for key in rows.keys() & keys:
                    del rows[key]
            else:
                fields = keys, columns.keys, columns.values, columns.timestamps, columns.offsets
                for key, stored_key, value, timestamp, delta in zip(*fields, strict=True):
                    rows.pop(key, None)
                    if value is not None and stored_key is not None and timestamp in expired:
                        progress.values_end_offset = max(
                            progress.values_end_offset, batch.base_offset + delta + 1
                        )
                        rows[key] = _Row(stored_key, batch.base_offset + delta)
                    elif value is not None and timestamp >= 0:
                        progress.oldest_ms = min(progress.oldest_ms, timestamp)
            progress.offset = batch.next_offset
            is_full = len(rows) >= ROWS_MAX
        if not is_full:
            progress.offset = self._stable_offset
        self._read_offset = progress.offset
        self._drop_rewritten_rows()

    def _drop_rewritten_rows(self) -> None:
        """Read the rest of the log, and spare the rows whose keys it has."""
        state = self._leader.state
        for batch in unaborted_batches(self._leader, self._read_offset) if self._rows else ():
            for key in self._rows.keys() & self._identities(batch.columns().keys):
                row = self._rows.pop(key)
                if batch.last_offset >= state.last_stable_offset:  # it may yet be aborted or truncated
                    self._end_offset = min(self._end_offset, row.offset)
        self._read_offset = state.log_end_offset

    def _drop_moved_rows(self) -> None:
        """Spare the keys that have a live row in another partition. The tombstone would be the newer record."""
        for number in range(len(self._table.partitions)):
            if number == self._leader.number or not self._rows:
                continue
            other = leader_replica(self._cluster, self._table.name, number)
            stable_offset = other.state.last_stable_offset
            for batch in unaborted_batches(other):
                columns = batch.columns()
                keys = self._identities(columns.keys)
                if self._rows.keys().isdisjoint(keys):
                    continue
                for key, value, timestamp in zip(keys, columns.values, columns.timestamps, strict=True):
                    if key in self._rows and value is not None and timestamp >= self._expired_ms:
                        row = self._rows.pop(key)
                        if batch.last_offset >= stable_offset:
                            self._end_offset = min(self._end_offset, row.offset)

    def _delete_rows(self) -> None:
        """Append the tombstones of the collected rows. A row whose tombstone is not committed limits retention."""
        first_offset = min((row.offset for row in self._rows.values()), default=self._end_offset)
        for keys in _batched(list(self._rows.items()), self._leader.config.max_message_bytes):
            for _ in range(ATTEMPTS_MAX):
                self._drop_rewritten_rows()
                keys = [key for key in keys if key in self._rows]
                if not keys or self._append([self._rows[key].key for key in keys]):
                    break
            else:
                self._end_offset = min(self._end_offset, first_offset)
            for key in keys:
                del self._rows[key]
        if not self._await_replication():
            self._end_offset = min(self._end_offset, first_offset)

    def _append(self, keys: list[bytes]) -> bool:
        """Append tombstones unless one of their keys has been written. Return whether they were appended."""
        table, leader = self._table, self._leader
        ends = [(leader.number, self._epoch, self._read_offset)]
        read = TableRead(table.name, table.topic_id, len(table.partitions), ends, keys)
        batch = seal_columnar(keys, [None] * len(keys), timestamps=self._now_ms)
        conditions = RowConditions([read], written=[], ticket=(self._now_ms, 0))
        request = Commit([(table.name, leader.number, batch)], rows=conditions, acks=1)
        [produced] = leader.home.call(request, INTERNAL_WAIT_MS)
        if isinstance(produced.error, VersionConflictError):
            return False
        if produced.error is not None:
            raise produced.error
        self._written_offset = produced.base_offset + len(keys)
        return True

    def _await_replication(self) -> bool:
        waiter = self._cluster.runtime.waiter()
        for _ in range(REPLICATION_WAIT_MS):
            # The followers of a closing cluster no longer fetch.
            if self._leader.state.high_watermark >= self._written_offset or self._cluster.closed:
                break
            waiter.wait(1)
        return self._leader.state.high_watermark >= self._written_offset


def _batched(
    rows: Sequence[tuple[bytes | None, _Row]], message_bytes_max: int
) -> Iterator[list[bytes | None]]:
    """Divide rows into the keys of batches that their topic accepts."""
    keys: list[bytes | None] = []
    size_bytes = 0
    for key, row in rows:
        size_bytes += len(row.key) + RECORD_BYTES
        if keys and size_bytes > min(BATCH_BYTES, message_bytes_max):
            yield keys
            keys, size_bytes = [], len(row.key) + RECORD_BYTES
        keys.append(key)
    if keys:
        yield keys


def remove_values(replica: Partition, rows: ExpiredRows) -> int:
    """Remove a replica's expired values but no tombstones. Return the offset after the last removed one, or 0."""
    truncations = replica.truncations
    expired = range(rows.expired_ms)
    removed_end = 0
    for batches in stored_batches(
        replica, replica.state.log_start_offset, rows.values_end_offset, SLICE_BYTES
    ):
        replacements = []
        for batch in batches:
            if batch.is_control or not batch.record_count:
                continue
            columns = batch.columns()
            removed = {
                index
                for index, delta in enumerate(columns.offsets)
                if columns.values[index] is not None
                and columns.timestamps[index] in expired
                and batch.base_offset + delta < rows.values_end_offset
            }
            if removed:
                removed_end = batch.base_offset + columns.offsets[max(removed)] + 1
                kept = batch.retain([index for index in range(batch.record_count) if index not in removed])
                replacements.append(Replacement(batch.last_offset, batch.base_offset, batch.crc, kept))
        if replacements:
            plan = CompactionPlan(tuple(replacements), replica.state.last_stable_offset)
            replica.home.call(SwapCompacted(replica, truncations, plan), INTERNAL_WAIT_MS)
    return removed_end
