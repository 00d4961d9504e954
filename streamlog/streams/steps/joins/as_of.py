"""Look up the rows of a table as they were at any position in the current batch."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from streamlog import pitfalls
from streamlog.client.reading.compacted_offsets import is_compacted_after
from streamlog.config.durations import format_duration
from streamlog.errors import StreamlogError
from streamlog.streams.rows.batch import has_none
from streamlog.streams.rows.topology import RepartitionNode, topics_of, upstream_of
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.sessions import KeyWindows
from streamlog.streams.steps.typedefs import AnyTable
from streamlog.streams.tasks.store import WINDOW_MARK

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.rows.batch import RowBatch
    from streamlog.streams.steps.joins.lookup_node import LookupNode
    from streamlog.streams.tasks.task import Task

Version = tuple[int, Value, Value, int]
"""A change of a row: its position in the batch, the old value, the new value and the timestamp."""
_position: Final = itemgetter(0)
SAMPLED_LOOKUPS: Final = 10_000
SAMPLED_KEYS: Final = 32
SAMPLED_PER_BATCH: Final = 200
LOOKUPS_PER_RARE_MISS: Final = 10
DISORDER_MS: Final = 300_000
"""An update that is at most this much newer than a record is put down to ordinary disorder."""
_LATE_REMEDY: Final = (
    "To join records that were only written late again, call `app.reset(store, publish=True)` or REBUILD the query, "
    "before compaction removes the earlier rows. To give late records the rows of their time, set the table's "
    "`min_compaction_lag_ms`, and pass `versioned=True` to `app.table`, or write FOR SYSTEM_TIME AS OF in a new query. "
    "If the latest rows are meant, join a `global_table`, or in SQL write FOR SYSTEM_TIME AS OF PROCTIME()"
)


class LookupSample:
    """The outcome of a sample of a task's lookups in a table, and some of the keys that found no row."""

    def __init__(self, table: AsOf, drops_misses: bool) -> None:
        self._table = table
        self.drops_misses = drops_misses
        self.lookups = self.misses = 0
        self.missed_keys: Counter[bytes] = Counter()
        """The number of failed lookups of each sampled key."""
        self._missed_ms: dict[bytes, int] = {}
        """The earliest time for which each of those keys was looked up."""

    def add(self, records: RowBatch, rows: Sequence[Value]) -> None:
        """Count lookups, given the row that each one found, until the sample is complete.

        An inner join that rarely misses is sampled indefinitely, because new keys can appear at any time.
        """
        keys = records.keys
        if self.lookups >= SAMPLED_LOOKUPS:
            if not self.drops_misses or LOOKUPS_PER_RARE_MISS * self.misses > self.lookups:
                return
            if not has_none(rows):
                self.lookups += len(keys)
                return
        lookups = enumerate(zip(keys, rows, strict=True))
        missed = [(index, key) for index, (key, row) in lookups if row is None and key is not None]
        self.lookups = self.lookups + len(keys)
        self.misses = self.misses + len(missed)
        for index, key in missed:
            if key in self.missed_keys or len(self.missed_keys) < SAMPLED_KEYS:
                time_ms = records.timestamps[index]
                self._missed_ms[key] = min(time_ms, self._missed_ms.get(key, time_ms))
                self.missed_keys[key] += 1

    def clear_keys(self) -> None:
        """Stop watching the keys that have been missed so far."""
        self.missed_keys.clear()
        self._missed_ms.clear()

    def drop_deleted(self, deleted_ms: Mapping[bytes | None, int]) -> None:
        """Stop watching the keys that were missed because their rows had been deleted, given the times of that."""
        for key in deleted_ms.keys() & self._missed_ms.keys():
            if key is not None and deleted_ms[key] <= self._missed_ms[key]:
                del self.missed_keys[key], self._missed_ms[key]

    def early_lookups(self) -> list[int]:
        """Return the number of failed lookups of each missed key that has a row by now."""
        keys = list(self.missed_keys)
        rows = self._table.values(keys, range(len(keys)), None) if keys else []
        return [self.missed_keys[key] for key, row in zip(keys, rows, strict=True) if row is not None]


class LateLookups:
    """Warns if a record finds a row that replaced the one of its own time, which the store no longer has.

    It checks a sample of the updates and lookups of each batch, and stores nothing. The first version of a row
    is no update, because tables are often loaded after the time of their events.
    """

    def __init__(self, table: AsOf, task: Task, join: LookupNode, cluster: Cluster) -> None:
        self._table = table
        self._task = task
        self._cluster = cluster
        self._subject = f"{task.faults.subject}, {join!r}"
        self._is_versioned = join.is_versioned
        self._updated_ms: dict[Any, int] = {}
        """The time of the last known update of some keys, before the current batch."""
        self._changes: RowBatch | None = None
        steps = upstream_of(join.parents[1:])
        topics = topics_of(steps)
        is_moved = any(isinstance(step, RepartitionNode) for step in steps)
        self._unread_topic = min(topics) if len(topics) == 1 and not is_moved else None
        """The input that has the keys of the table, until the first late record has caused it to be read."""

    def check(self, rows: RowBatch | None, changes: RowBatch | None) -> None:
        """Check some of a batch's lookups, given all its changes."""
        if changes is not self._changes:
            if (earlier := self._changes) is not None:
                columns = earlier.keys, earlier.olds or [], earlier.shown, earlier.timestamps
                self._note(zip(*(column[-SAMPLED_PER_BATCH:] for column in columns), strict=True))
            self._changes = changes
        if not rows:
            return
        step = 1 + len(rows) // SAMPLED_PER_BATCH
        topic = self._unread_topic
        if topic is not None and self._table.store.now_ms - min(rows.timestamps[::step]) > DISORDER_MS:
            self._unread_topic = None
            self._recall(topic)
        if not (changes or self._updated_ms):
            return
        by_key = self._table.versions_by_key(changes) if changes else {}
        for index in range(0, len(rows), step):
            key = rows.keys[index]
            updated_ms = self._updated_ms.get(key, -1)
            versions = by_key.get(key, ())
            if versions and (seen := bisect_right(versions, rows.order[index], key=_position)):
                _, old, new, timestamp = versions[seen - 1]
                updated_ms = timestamp if _is_update(old, new) else updated_ms
            if (late_ms := updated_ms - rows.timestamps[index]) > DISORDER_MS:
                message = (
                    f"a record arrived after its row had changed, and was joined with the table as it was "
                    f"{format_duration(late_ms // 1000 * 1000)} after the record's time"
                )
                pitfalls.warn("rows-newer-than-events", self._subject, message, count=0, remedy=_LATE_REMEDY)
                return

    def _note(self, changes: Iterable[tuple[Any, Value, Value, int]]) -> None:
        if len(self._updated_ms) > SAMPLED_LOOKUPS:
            self._updated_ms.clear()
        self._updated_ms.update((key, time) for key, old, new, time in changes if _is_update(old, new))

    def _recall(self, topic: str) -> None:
        """Find the updates of earlier runs at the end of the table's input, because the store has only the rows."""
        latest: dict[Any, Value] = {}
        updated_ms = {}
        with suppress(StreamlogError, IndexError):  # a test driver need not have the partition
            partition = self._cluster.topic(topic)[self._task.partition]
            first = max(partition.log_start_offset, partition.high_watermark - SAMPLED_LOOKUPS)
            has_gaps = self._is_versioned and is_compacted_after(
                self._cluster, partition.topic_partition, first
            )
            for number, record in enumerate(partition.read(first, SAMPLED_LOOKUPS)):
                is_applied = record.timestamp <= self._table.store.now_ms
                # The oldest remaining version of a row may have replaced one that compaction has removed.
                follows_gap = has_gaps and record.key not in latest and record.offset > first + number
                if is_applied and (follows_gap or _is_update(latest.get(record.key), record.value)):
                    updated_ms[record.key] = record.timestamp
                latest[record.key] = record.value
        self._updated_ms = updated_ms | self._updated_ms


def _is_update(old: Value, new: Value) -> bool:
    """Return whether a change replaces or deletes a row. Writing the same value again does neither."""
    with suppress(Exception):  # the values of a custom serde need not be comparable
        return old is not None and bool(old != new)
    return False


class AsOf:
    """A view of a materialized table for a join.

    The lookup methods take the keys, the position of each lookup in the batch, and all changes of the table
    in the batch. A lookup sees the changes up to and including its position.
    """

    def __init__(self, table: AnyTable, task: Task, with_timestamps: bool = False) -> None:
        """Open the table's store. `with_timestamps` must be true if `timestamps` will be called."""
        spec = table.node.store
        assert spec is not None
        self.store = task.store(spec)
        self._windows = spec.windows
        self._results = table.results
        self._aggregates = table.program.aggregates.get(spec.name)
        self.is_aggregated = self._windows is not None or self._aggregates is not None
        self._changes: RowBatch | None = None
        self._versions: dict[Any, list[Version]] = {}
        if with_timestamps and self._windows is None:
            self.store.keep_timestamps()

    def values(
        self, keys: Sequence[bytes | None], order: Sequence[int], changes: RowBatch | None
    ) -> list[Value]:
        """Return the value of each key, or None if the table had no such row."""
        found: list[Any]
        if self._windows is None:
            found = self.store.entries.values_of(keys)
        else:
            found = [self._committed_window(key)[0] for key in keys]
        if self._results is not None:
            found = self._results(found)
        if not changes or (self._windows is None and changes.order[-1] < order[0]):
            return found
        by_key = self.versions_by_key(changes)
        for index, (key, position) in enumerate(zip(keys, order, strict=True)):
            if key in by_key:
                versions = by_key[key]
                seen = bisect_right(versions, position, key=_position)
                found[index] = versions[seen - 1][2] if seen else versions[0][1]
        return found

    def timestamps(
        self, keys: Sequence[bytes | None], order: Sequence[int], changes: RowBatch | None
    ) -> list[int]:
        """Return the timestamp of each key's row. It is meaningless if the table had no such row."""
        by_key = self.versions_by_key(changes) if changes else {}
        found = []
        for key, position in zip(keys, order, strict=True):
            versions = by_key.get(key, ())
            if seen := bisect_right(versions, position, key=_position):
                found.append(versions[seen - 1][3])
            elif self._windows is None:
                found.append(self.store.timestamp_of(key))
            else:
                found.append(self._committed_window(key)[1])
        return found

    def versions_by_key(self, changes: RowBatch) -> dict[Any, list[Version]]:
        """Index the changes once per batch, although a batch may be joined in many chunks."""
        if changes is not self._changes:
            self._changes, self._versions = changes, {}
            versions = zip(changes.order, changes.olds or [], changes.shown, changes.timestamps, strict=True)
            for key, version in zip(changes.keys, versions, strict=True):
                self._versions.setdefault(key, []).append(version)
        return self._versions

    def _committed_window(self, windowed_key: bytes | None) -> tuple[Any, int]:
        """Return the state and timestamp of `key@start` or `key@start-end` before the current batch."""
        key, mark, span = (windowed_key or b"").rpartition(WINDOW_MARK)
        start, _, end = span.partition(b"-")
        if not mark or not start.isdigit():
            return None, -1
        if not isinstance(self._windows, KeyWindows):
            entries = None if end else self.store.windows.get(int(start))
            return (None, -1) if entries is None else (entries.committed.get(key), entries.newest_ms)
        if not end.isdigit():
            return None, -1
        assert self._aggregates is not None
        kept = self.store.committed_between(key, int(start) - 1, int(end))
        return self._windows.starting(kept, self._aggregates, int(start), int(start)).get(
            (int(start), int(end)), (None, -1)
        )
