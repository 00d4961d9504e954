"""A process's copy of a table, which `Topic.get` and SQL share. It has no thread, and catches up at each lookup.

If the table has `index=true`, lookups use `IndexedRows` instead, and only a read of all rows loads the copy.

Invariants:
 1. A lookup reads the records that were committed when it began. It never waits for a transaction.
 2. The copy continues only if it cannot have missed a change. Otherwise it is rebuilt (see `stale_copies`).
 3. A record below the start of its log is not a row.
 4. Nothing is logged under the lock, because a log handler may read the table.
 5. A reader can ask for the rows of an earlier moment (`moments`). They are put back while it holds the lock.
 6. On Apache Kafka, the offsets are requested outside the lock, so that concurrent lookups share a request.
"""

import os
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import closing
from functools import partial
from itertools import repeat
from math import inf
from typing import Any, Final

from msgspec import Struct

from streamlog import pitfalls
from streamlog.client.cancellation import check_cancelled
from streamlog.client.cluster_core import runtime_of, topic_component_of
from streamlog.client.reading.committed_records import CommittedRecords
from streamlog.client.reading.duplicates import without_duplicates
from streamlog.client.reading.log_follower import ALL_FIELDS, LogFollower, Span
from streamlog.client.reading.record_decoder import AS_STORED, Spelling, records_in
from streamlog.client.reading.retention_limits import RetentionLimits
from streamlog.client.topics.stored_rows import Check, EarlierRows, Found, PackedRows, StoredRows
from streamlog.columns import columns_of
from streamlog.errors import UnknownTopicOrPartitionError
from streamlog.errors.wording import invalid_argument
from streamlog.runtime.nonblocking import NeedsThread, may_block
lazy from streamlog.client.reading.indexed_keys import IncompleteIndexError, has_index
lazy from streamlog.client.reading.shared_requests import SharedRequests
lazy from streamlog.client.reading.stale_copies import LogPosition, may_have_diverged
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.topics.hidden_writes import HiddenWrites
lazy from streamlog.client.topics.indexed_rows import IndexedRows
lazy from streamlog.client.topics.value_maps import Selector, ValueMap, common_candidates
lazy from streamlog.columns import Columns
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.record import Record
lazy from streamlog.storage.key_finding import TooManyStraysError

LIMIT_VARIABLE: Final = "STREAMLOG_TABLE_MEMORY_MB"
LIMIT_MB: Final = 512
RETRY_MS: Final = 600_000
"""The time after which a table that was too large is loaded again."""
GARBAGE_BYTES: Final = 1 << 20
"""A copy with deleted rows is rebuilt when it exceeds twice its initial size by this much."""
INDEX_CHECK_MS: Final = 1_000
"""The time within which a process that has a copy notices a new index. A check would slow down each lookup."""


class _Ends(Struct, frozen=True):
    """The offsets that a lookup must reach."""

    requested_ms: int
    topic_id: str
    views: "Sequence[ReplicaState]"


def replica_of(cluster: ClusterClients, topic: str) -> TableReplica:
    """Return the cluster's replica of a topic. A forked child gets a new one."""
    return topic_component_of(cluster, TableReplica, topic)


class TableReplica:
    """The rows of one topic. Thread-safe."""

    def __init__(self, cluster: ClusterClients, topic: str) -> None:
        self._cluster = cluster
        self._topic = topic
        self._clock = runtime_of(cluster).clock
        self._lock = runtime_of(cluster).lock()
        self._follower = LogFollower(cluster, topic)
        self.views = self._follower.views
        self._progress = CommittedRecords(self._follower)
        self.limits = RetentionLimits(cluster, topic)
        self._rows: StoredRows | None = None
        self._topic_id = ""
        self._views: Sequence[ReplicaState] = ()
        """The offsets of the partitions at the last update."""
        self._updated_ms = self._retry_ms = self._loaded_bytes = self._limit_bytes = 0
        self._hidden_writes = HiddenWrites(cluster, topic) if self._follower.is_remote else None
        self._requests = SharedRequests(runtime_of(cluster), self._ends) if self._follower.is_remote else None
        self._newest_response: tuple[int, _Ends] | None = None
        self._indexed: IndexedRows | None = None
        self._index_check_ms = 0
        self.earlier: dict[EarlierRows, None] = {}
        """The moments that are being read. Readers add and remove theirs without the lock."""
        self.plain_sample: tuple[object, Columns] | None = None
        """A definition of the table, and a record from which SQL infers the same columns as from a whole sample."""
        self.first_scan: object = None
        """A token of the first pull query that has read all rows. Later ones use the copy."""

    def close(self) -> None:
        """Free the rows. The cluster closes the consumer."""
        self._rows = None

    def find(
        self,
        keys: Collection[bytes | None],
        spelling: Spelling,
        check: Check | None = None,
        update: bytes | None = None,
        earlier: EarlierRows | None = None,
    ) -> Found:
        """Look up some canonical keys, now or at an earlier moment. An update also passes its key."""
        if not may_block() and check is None and update is None and earlier is None:
            return self._find_if_current(keys, spelling)
        indexed = None if spelling.forms is None else self._indexed_rows()
        if indexed is not None and (check is None or indexed.passes(check)):
            try:
                return indexed.find(keys, spelling, check, update, earlier)
            except IncompleteIndexError:  # a copy would be of no use for long
                offsets = self._follower.views() if earlier is None else (earlier.topic_id, earlier.views)
                return self._find_by_scan(*offsets, keys, spelling, check, update)
            except TooManyStraysError:
                pass
        response = self._remote_ends(keys, spelling)
        with self._lock:
            rows = self._updated(response)
            views = self._views
            topic_id = self._topic_id
            if rows is not None:
                if earlier is None:
                    records = rows.find(keys, spelling)
                else:
                    records = self._at(earlier, rows, partial(rows.find, keys, spelling))
                passes = check is None or rows.passes(check)
                are_canonical = len(records) > 1 and rows.has_canonical_keys(spelling)
                is_undecided = update is not None and self._progress.is_undecided(update, spelling)
        read_views = views if earlier is None else earlier.views
        if rows is None:
            if self._limit_bytes:
                self._warn_of_size(index_would_help=spelling.forms is not None and indexed is None)
            return self._find_by_scan(topic_id, read_views, keys, spelling, check, update)
        records = _retained(records, views)
        is_regular = passes and not rows.has_keyless_records
        return Found(records, read_views, is_regular, topic_id, is_undecided, are_canonical)

    def _at[T](self, earlier: EarlierRows | None, rows: StoredRows, read: Callable[[], T]) -> T:
        """Call `read` while the rows are those of a moment. The caller holds the lock."""
        if earlier is None or not earlier.replaced:
            return read()
        self._rows = None  # as in `_caught_up`
        later = rows.rewind(earlier)
        result = read()
        rows.restore(later)
        self._rows = rows
        return result

    def find_by_values(
        self,
        selectors: Sequence[Selector],
        spelling: Spelling,
        earlier: EarlierRows | None = None,
        checks: Sequence[Check] = (),
        fraction_max: float = inf,
    ) -> Found | None:
        """Look up the keys whose rows may satisfy some selectors.

        Return None if the rows or their maps exceed the memory limit, or if more than a fraction of them may match.
        """
        response = self._remote_ends(None, AS_STORED)
        mapped_rows = None
        decoded: list[tuple[ValueMap, PackedRows, Sequence[Any]]] = []
        while True:
            with self._lock:
                if (rows := self._updated(response)) is None or (maps := self._maps(rows, selectors)) is None:
                    return None
                if rows is mapped_rows:
                    self._rows = None  # as in `_caught_up`
                    for value_map, batch, values in decoded:
                        rows.put_values(value_map, batch, values)
                    # A set never shrinks, and iterating over it takes as long as before.
                    for value_map in maps:
                        value_map.unmapped = set(value_map.unmapped)
                    self._rows = rows
                if rows is mapped_rows or not any(value_map.unmapped for value_map in maps):
                    select = partial(_candidates, rows, maps, selectors, spelling, fraction_max)
                    if (selected := self._at(earlier, rows, select)) is None:
                        return None
                    records = _retained(selected[0], self._views)
                    views = self._views if earlier is None else earlier.views
                    is_regular = not rows.has_keyless_records and all(map(rows.passes, checks))
                    return Found(records, views, is_regular, self._topic_id, False, selected[1])
                unmapped = list(map(rows.unmapped, maps))
            mapped_rows, decoded = rows, []
            for selector, value_map, batches in zip(selectors, maps, unmapped, strict=True):
                for batch in batches:
                    check_cancelled()
                    decoded.append((value_map, batch, selector.decode(rows.unpacked(*batch))))

    def _maps(self, rows: StoredRows, selectors: Sequence[Selector]) -> list[ValueMap] | None:
        maps = []
        for selector in selectors:
            if (value_map := rows.value_map(selector, self._limit_bytes)) is None:
                return None
            value_map.used_ms = self._updated_ms
            maps.append(value_map)
        return maps

    def _indexed_rows(self) -> IndexedRows | None:
        """Return the reader of the table's index, if it has one."""
        if self._indexed is None and self._rows is not None and self._updated_ms < self._index_check_ms:
            return None
        self._index_check_ms = self._updated_ms + INDEX_CHECK_MS
        try:
            is_indexed = has_index(self._cluster, self._topic)
        except UnknownTopicOrPartitionError:
            is_indexed = False  # the lookup reports it, and frees the rows
        if not is_indexed:
            self._indexed = None
            return None
        indexed = self._indexed
        if indexed is None:
            indexed = self._indexed = IndexedRows(self._cluster, self._topic)
            with self._lock:
                self._rows = None
        return indexed

    def _warn_of_size(self, index_would_help: bool) -> None:
        message = f"its rows need more than {self._limit_bytes >> 20} MB, so each lookup scans its keys"
        remedy = None
        if self._follower.is_remote or not index_would_help:
            message += " (index=True cannot serve this lookup)"
            remedy = (
                f"Set the environment variable {LIMIT_VARIABLE} to a higher limit, or to 0 to scan on purpose"
            )
        pitfalls.warn("table-too-large", f"topic {self._topic!r}", message, count=0, remedy=remedy)

    def _find_by_scan(
        self,
        topic_id: str,
        views: Sequence[ReplicaState],
        keys: Collection[bytes | None],
        spelling: Spelling,
        check: Check | None,
        update: bytes | None,
    ) -> Found:
        rows, passes, progress = self._scanned(views, {*keys, None}, spelling, check)
        records = _retained(rows.find(keys, spelling), views)
        is_undecided = update is not None and progress.is_undecided(update, spelling)
        return Found(records, views, passes and not rows.has_keyless_records, topic_id, is_undecided)

    def _find_if_current(self, keys: Collection[bytes | None], spelling: Spelling) -> Found:
        """Look keys up without blocking. Raise NeedsThread unless the copy is current and its lock is free."""
        if self._rows is None or self._requests is not None:
            raise NeedsThread
        ends = self._ends()
        acquired: list[bool] = []
        try:
            # No signal handler can run between these two C calls, so an interrupt cannot leave the lock held.
            acquired.extend(map(self._lock.acquire, (False,)))
            rows = self._rows
            if not acquired[0] or rows is None or not self._has_reached(ends):
                raise NeedsThread
            self._updated_ms = ends.requested_ms
            records = _retained(rows.find(keys, spelling), ends.views)
            return Found(records, ends.views, not rows.has_keyless_records, ends.topic_id, False)
        finally:
            if True in acquired:
                self._lock.release()

    def _has_reached(self, ends: _Ends) -> bool:
        return ends.views is self._views or (ends.topic_id == self._topic_id and ends.views == self._views)

    def find_all(self, spelling: Spelling = AS_STORED, earlier: EarlierRows | None = None) -> Found:
        """Look up all keys. The records are in no order."""
        response = self._remote_ends(None, AS_STORED)
        with self._lock:
            rows = self._updated(response)
            topic_id, views = self._topic_id, self._views
            parts = [] if rows is None else self._at(earlier, rows, partial(list, rows.parts()))
            are_canonical = rows is not None and rows.has_canonical_keys(spelling)
        read_views = views if earlier is None else earlier.views
        if rows is None:
            rows = self._scanned(read_views, None, AS_STORED, None)[0]
            parts = list(rows.parts())
        records = _retained([record for part in parts for record in records_in(part)], views)
        return Found(records, read_views, not rows.has_keyless_records, topic_id, False, are_canonical)

    def with_rows[T](
        self, use: Callable[[StoredRows, Sequence[ReplicaState], int], T], earlier: EarlierRows | None = None
    ) -> T | None:
        """Call `use` under the lock with the rows, their offsets and the memory that they leave, if they fit."""
        response = self._remote_ends(None, AS_STORED)
        with self._lock:
            if (rows := self._updated(response)) is None:
                return None
            room_bytes = self._limit_bytes - rows.size_bytes - rows.mapped_bytes
            return self._at(earlier, rows, partial(use, rows, self._views, room_bytes))

    def select(self, spans: list[Span], keys: Collection[bytes | None]) -> list[Columns]:
        """Read the records of some stored keys with this replica's consumer, which is slow to create on Kafka."""
        with self._lock, closing(self._follower.read_spans(spans)) as parts:
            return list(map(AS_STORED.select, parts, repeat(keys)))

    def add_update(self, record: Record, found: Found) -> None:
        """Apply the stored result of an update that had read `found`, to spare the next lookup a read of the log."""
        with self._lock:
            rows = self._rows
            if rows is None or self._views is not found.views:
                return
            self._rows = None  # as in `_caught_up`
            if self._progress.skip(record.partition, record.offset):
                rows.add(columns_of([record], ALL_FIELDS), list(self.earlier))
            if rows.size_bytes <= self._limit_bytes:
                self._rows = rows

    # -- catching up -----------------------------------------------------------------------------------------

    def _remote_ends(
        self, keys: Collection[bytes | None] | None, spelling: Spelling
    ) -> tuple[int, _Ends] | None:
        """On Apache Kafka, request offsets that include this process's writes of some keys, or of all."""
        if self._requests is None or self._hidden_writes is None:
            return None
        result = self._requests.result
        response = None

        def request() -> Sequence[ReplicaState]:
            nonlocal response
            response = result()
            return response[1].views

        self._hidden_writes.wait(request, keys, spelling)
        return response

    def _ends(self) -> _Ends:
        if self._hidden_writes is not None:
            self._hidden_writes.collect()
        try:
            return _Ends(self._clock.wall_ms(), *self._follower.views())
        except UnknownTopicOrPartitionError:
            self._rows = None
            raise

    def _updated(self, response: tuple[int, _Ends] | None) -> StoredRows | None:
        """Bring the rows up to date, and return them. Return None if they exceed the memory limit."""
        if response is not None:
            # The caller of a later request may have got the lock first, and the copy must not go back.
            if self._newest_response is None or response[0] > self._newest_response[0]:
                self._newest_response = response
            return self._caught_up(self._newest_response[1])
        return self._caught_up(self._ends())

    def _caught_up(self, ends: _Ends) -> StoredRows | None:
        now_ms = ends.requested_ms
        topic_id = ends.topic_id
        views = ends.views
        rows = self._rows
        if rows is not None and views is self._views:
            self._updated_ms = now_ms
            if rows.cache is not None or rows.maps:
                rows.trim_cache(self._limit_bytes, now_ms)
            return rows
        self._rows = None  # an exception must not leave rows that are partly updated
        if topic_id != self._topic_id:
            self._follower.close()
            rows = None
            self._topic_id = topic_id
            self._retry_ms = 0
        if rows is not None and views != self._views and not self._continue(rows, views):
            rows = None
        if rows is None and now_ms >= self._retry_ms:
            rows = self._loaded(views)
        if rows is not None:
            rows.trim_cache(self._limit_bytes, now_ms)
        self._views, self._updated_ms, self._rows = views, now_ms, rows
        return rows

    def _loaded(self, views: Sequence[ReplicaState]) -> StoredRows | None:
        rows = StoredRows(self._topic)
        for earlier in list(self.earlier):
            earlier.replaced.clear()  # the new rows pass their moments again
        self._limit_bytes = _limit_mb() << 20
        self._progress = CommittedRecords(self._follower)
        if self._read(rows, self._progress.advance(views), views) is None:
            self._retry_ms = self._clock.wall_ms() + RETRY_MS
            return None
        self._loaded_bytes = rows.size_bytes
        return rows

    def _continue(self, rows: StoredRows, views: Sequence[ReplicaState]) -> bool:
        """Apply the records since the last update. Return False if the rows must be loaded again instead."""
        for old, new in zip(self._views, views, strict=False):
            if old != new and may_have_diverged(self._end_of(old), self._end_of(new)):
                return False
        spans = self._progress.advance(views)
        count = self._read(rows, spans, views)
        if count is None:
            return False
        has_gaps = count < sum([len(offsets) for _, offsets in spans])
        if has_gaps and self._follower.may_lack_tombstones(spans, self._updated_ms):
            return False
        has_garbage = rows.has_tombstones or any(view.log_start_offset for view in views)
        return not has_garbage or rows.size_bytes <= 2 * self._loaded_bytes + GARBAGE_BYTES

    def _end_of(self, view: ReplicaState) -> LogPosition:
        return LogPosition(self._topic_id, view.leader_epoch, view.high_watermark)

    def _read(self, rows: StoredRows, spans: list[Span], views: Sequence[ReplicaState]) -> int | None:
        """Apply some spans. Return the number of their records, or None if the rows exceed the memory limit."""
        if not spans:
            return 0
        with closing(self._follower.read_spans(spans)) as parts:
            count = self._add_within_limit(rows, parts)
        if count is None or count == sum([len(offsets) for _, offsets in spans]):
            return count
        with closing(self._follower.replacements(spans, views)) as parts:
            return None if self._add_within_limit(rows, parts) is None else count

    def _add_within_limit(self, rows: StoredRows, parts: Iterable[Columns]) -> int | None:
        count = 0
        for part in parts:
            count += len(part)
            self._add(rows, part, list(self.earlier))
            if rows.size_bytes > self._limit_bytes:
                return None
        return count

    def _add(self, rows: StoredRows, part: Columns, moments: Sequence[EarlierRows] = ()) -> None:
        check_cancelled()
        rows.add(without_duplicates(part, self._cluster.consumer), moments)

    def _scanned(
        self,
        views: Sequence[ReplicaState],
        keys: set[bytes | None] | None,
        spelling: Spelling,
        check: Check | None,
    ) -> tuple[StoredRows, bool, CommittedRecords]:
        """Read the whole topic. Return the rows of some keys or of all, whether all pass the check, and the progress."""
        rows = StoredRows(self._topic)
        passes = True
        with closing(LogFollower(self._cluster, self._topic)) as follower:
            progress = CommittedRecords(follower)
            for part in follower.read_whole(progress.advance(views), views):
                passes = passes and (check is None or check.accepts(part))
                self._add(rows, part if keys is None else spelling.select(part, keys))
        return rows, passes, progress


def _candidates(
    rows: StoredRows,
    maps: list[ValueMap],
    selectors: Sequence[Selector],
    spelling: Spelling,
    fraction_max: float,
) -> tuple[list[Record], bool] | None:
    """Return the records of the keys that may satisfy some selectors, and whether those keys are canonical."""
    each = [value_map.candidates(one.values) for value_map, one in zip(maps, selectors, strict=True)]
    if (places := common_candidates(each, fraction_max * (rows.count + 1))) is None:
        return None
    keys, are_canonical = rows.canonical_keys(places, spelling)
    return rows.find(keys, spelling), are_canonical


def _retained(records: list[Record], views: Sequence[ReplicaState]) -> list[Record]:
    retained = []
    for record in records:  # there is usually one, for which a comprehension is slower
        if record.offset >= views[record.partition].log_start_offset:
            retained.append(record)
    return retained


def _limit_mb() -> int:
    given = os.environ.get(LIMIT_VARIABLE) or str(LIMIT_MB)
    if not given.isdecimal():
        raise invalid_argument(LIMIT_VARIABLE, given, "a number of megabytes, as an integer >= 0")
    return int(given)
