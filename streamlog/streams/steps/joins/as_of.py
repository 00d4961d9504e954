"""Look up the rows of a table as they were at any position in the current batch."""

from bisect import bisect_right
from collections.abc import Sequence
from operator import itemgetter
from typing import Any, Final

from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.sessions import KeyWindows
from streamlog.streams.steps.typedefs import AnyTable
from streamlog.streams.tasks.store import WINDOW_MARK
lazy from streamlog.streams.rows.batch import RowBatch
lazy from streamlog.streams.tasks.task import Task

type Version = tuple[int, Value, Value, int]
"""A change of a row: its position in the batch, the old value, the new value and the timestamp."""
_position: Final = itemgetter(0)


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
            entries = None if end else self.store.find(int(start))
            return (None, -1) if entries is None else (entries.committed.get(key), entries.newest_ms)
        if not end.isdigit():
            return None, -1
        assert self._aggregates is not None
        kept = self.store.committed_between(key, int(start) - 1, int(end))
        return self._windows.starting(kept, self._aggregates, int(start), int(start)).get(
            (int(start), int(end)), (None, -1)
        )
