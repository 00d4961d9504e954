"""The rows that a looked-up table has replaced or deleted in the last day, for records that arrive late (KIP-889).

    changelog   [summary, rows] [summary]  [summary, rows] [summary]  ...     two records for each batch

All records have one key, and the topic is never compacted unless the directory is vacuumed. A vacuum therefore leaves
only the last summary, which erases the rows. The application trims the topic as the rows expire. Either way, the first
summary that remains tells up to which time rows are missing.

The store is a cache that deployments ignore. If it does not match its table, it starts again from the table's time.
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Sequence
from operator import itemgetter, lt
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.streams.rows.records import ChangelogRecords
from streamlog.streams.tasks.stream_time import StreamTime
lazy from streamlog.streams.rows.batch import RowBatch
lazy from streamlog.streams.rows.formats import Bytes, Format

KEEP_MS: Final = 86_400_000
STORE_PREFIX: Final = "versions."
"""The start of the store's name, before that of its table's store."""
_KEY: Final = b"versions"
type OldRow = tuple[int, int, bytes | None]
"""The time of a row, the time of the change that replaced it, and its encoded value, which is None for a deletion."""
_time: Final = itemgetter(0)


class Summary(msgspec.Struct, frozen=True, array_like=True):
    """The changes of the table before a record of the changelog.

    Attributes:
        table: Identifies the table's log, format and partition count.
        since_ms: The time of the table when the store began to follow it.
        first_ms: The lowest time of any row, or -1 if that is unknown.
        newest_ms: The highest time of any change.
        replaced_ms: The highest time at which a row was replaced or deleted.
        deleted_ms: The highest time at which one was deleted.
        unread_ms: The times between which compaction may have removed rows before the application read them.
        due_ms: The time to which the next batch advances the store.
    """

    table: str = ""
    since_ms: int = -1
    first_ms: int = -1
    newest_ms: int = -1
    replaced_ms: int = -1
    deleted_ms: int = -1
    unread_ms: tuple[int, int] = (-1, -1)
    due_ms: int = -1


class _Rows(msgspec.Struct, array_like=True):
    """The keys and the fields of `OldRow`, by column."""

    keys: list[Any]
    from_ms: list[int]
    until_ms: list[int]
    values: list[bytes | None]


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(tuple[Summary, _Rows | None]).decode


class ReplacedRows(StreamTime):
    """The replaced rows of one table in one task. They are indexed only when a lookup needs one.

    Attributes:
        summary: The state after the last change.
        lost: The state before the oldest change whose row is still here.
        newer_ms: For each key whose current row was backdated, the time of its newest version.
        orders_by_time: Whether a backdated row applies only until the next version, instead of replacing that.
        due_ms: The time to which the next batch advances the store.
    """

    needs_checkpoints = False

    def __init__(self) -> None:
        super().__init__()
        self.orders_by_time = False
        self.due_ms = -1
        self._values: Bytes = []
        """The changelog values of the current batch, without the last summary."""
        self._is_changed = self._has_added = False
        self._start(Summary())

    def __len__(self) -> int:
        return len(self._batches)

    def _start(self, summary: Summary) -> None:
        self.summary = self.lost = summary
        self.newer_ms: dict[Any, int] = {}
        self._batches: deque[tuple[int, _Rows]] = deque()
        self._indexed = 0
        self._by_key: dict[Any, list[OldRow]] = {}

    def follow(self, table: str, newest_ms: int, orders_by_time: bool) -> None:
        """Check the restored rows against their table, whose store has been restored up to a time."""
        if table != self.summary.table or newest_ms > self.summary.newest_ms:
            self._start(Summary(table, newest_ms, -1, newest_ms, newest_ms, newest_ms))
        self.orders_by_time = orders_by_time
        if not orders_by_time:
            self.newer_ms.clear()

    def restore(self, keys: Sequence[bytes | None], values: Bytes, timestamps: Sequence[int]) -> None:
        """Apply records from the changelog."""
        self.orders_by_time = True
        for value, timestamp in zip(values, timestamps, strict=True):
            if value is not None:
                summary, rows = _decode(value)
                if (summary.table, summary.since_ms) != (self.summary.table, self.summary.since_ms):
                    self._start(summary)
                self.summary = summary
                self.due_ms = summary.due_ms
                self.newest_ms = max(self.newest_ms, timestamp)
                if rows is not None:
                    self._append(timestamp, rows)

    def changes(self) -> list[ChangelogRecords]:
        """Return the changelog records of the current batch, once. A task whose batch fails is discarded."""
        values, self._values = self._values, []
        is_changed, self._is_changed, self._has_added = self._is_changed, False, False
        if not is_changed:
            return []
        values.append(_encode((replace(self.summary, due_ms=self.due_ms), None)))
        return [ChangelogRecords([_KEY] * len(values), values, max(self.newest_ms, 0))]

    def note_gap(self, until_ms: int) -> None:
        """Note that compaction has removed unread versions from before a time."""
        since_ms, known_ms = self.summary.unread_ms
        if until_ms > known_ms:
            unread_ms = self.summary.newest_ms if known_ms < 0 else since_ms, until_ms
            self.summary = replace(self.summary, unread_ms=unread_ms)
            self._is_changed = True

    def add(
        self,
        changes: RowBatch | None,
        time_of: Callable[[Any], int],
        format: Format,
        wall_ms: int,
    ) -> None:
        """Expire old rows, and keep those that a batch has replaced. Further calls for the batch do nothing.

        Args:
            changes: The changes of the table, if it has any.
            time_of: Returns the time of a key's row before the batch.
            format: The format in which to keep the values.
            wall_ms: The wall-clock time, which a wrong clock in a record cannot push the store beyond.
        """
        if self._has_added:
            return
        self._has_added = True
        self.now_ms = max(self.now_ms, min(self.due_ms, wall_ms))
        if not (changes or (self._batches and self._batches[0][0] < self.now_ms - KEEP_MS)):
            return
        rows = self._expire()
        before = self.summary
        if changes:
            self._add_changes(rows, changes, time_of, format)
        self.newest_ms = max(self.newest_ms, self.now_ms, min(max(rows.until_ms, default=0), wall_ms))
        self._is_changed = True
        if rows.keys:
            self._append(self.newest_ms, rows)
            self._values.append(_encode((before, rows)))

    def _add_changes(
        self,
        rows: _Rows,
        changes: RowBatch,
        time_of: Callable[[Any], int],
        format: Format,
    ) -> None:
        summary = self.summary
        olds: list[Any] = []
        deleted_ms = summary.deleted_ms
        if any(old is not None for old in changes.olds or ()):
            times: dict[Any, int] = {}
            keys, from_ms, until_ms = rows.keys, rows.from_ms, rows.until_ms
            columns = changes.keys, changes.olds or [], changes.shown, changes.timestamps
            for key, old, new, time_ms in zip(*columns, strict=True):
                if old is not None:
                    old_ms = times[key] if key in times else time_of(key)
                    keys.append(key)
                    from_ms.append(old_ms)
                    until_ms.append(time_ms)
                    olds.append(old)
                    if new is None:  # even a backdated deletion is final, so that it erases the row
                        last_ms = max(time_ms, old_ms, self.newer_ms.get(key, -1))
                        deleted_ms = max(deleted_ms, last_ms)
                        keys += key, key
                        from_ms += time_ms, last_ms
                        until_ms += time_ms, last_ms
                        olds += None, None
                times[key] = time_ms
        first_ms = min(changes.timestamps)
        self.summary = replace(
            summary,
            first_ms=first_ms if summary.newest_ms < 0 else min(first_ms, summary.first_ms),
            newest_ms=max(summary.newest_ms, changes.newest_ms),
            replaced_ms=max(summary.replaced_ms, max(rows.until_ms, default=-1)),
            deleted_ms=deleted_ms,
        )
        try:
            rows.values += format.encode(olds) if olds else []
        except Exception:  # a table that is restored from its topic need not have storable rows
            rows.keys, rows.from_ms, rows.until_ms, rows.values = [], [], [], []
            self._start(replace(self.summary, since_ms=self.summary.newest_ms))

    def _append(self, time_ms: int, rows: _Rows) -> None:
        self._batches.append((time_ms, rows))
        newer_ms = self.newer_ms
        if self.orders_by_time and (newer_ms or any(map(lt, rows.until_ms, rows.from_ms))):
            for key, from_ms, until_ms in zip(rows.keys, rows.from_ms, rows.until_ms, strict=True):
                if (newest_ms := max(from_ms, newer_ms.pop(key, -1))) > until_ms:
                    newer_ms[key] = newest_ms

    def _expire(self) -> _Rows:
        """Remove the batches that are older than a day. Return those of their rows that still apply."""
        kept = _Rows([], [], [], [])
        cutoff_ms = self.now_ms - KEEP_MS
        while self._batches and self._batches[0][0] < cutoff_ms:
            _, rows = self._batches.popleft()
            replaced_ms, deleted_ms = self.lost.replaced_ms, self.lost.deleted_ms
            for key, from_ms, until_ms, value in zip(*msgspec.structs.astuple(rows), strict=True):
                if until_ms >= cutoff_ms or from_ms == self.newer_ms.get(key):
                    for column, field in zip(
                        msgspec.structs.astuple(kept), (key, from_ms, until_ms, value), strict=True
                    ):
                        column.append(field)
                    continue
                replaced_ms = max(replaced_ms, until_ms)
                if value is None:
                    deleted_ms = max(deleted_ms, until_ms)
                if self._indexed and (versions := self._by_key.get(key)):
                    del versions[: bisect_right(versions, from_ms, key=_time)]
                    if not versions:
                        del self._by_key[key]
            self.lost = replace(self.lost, replaced_ms=replaced_ms, deleted_ms=deleted_ms)
            self._indexed = max(0, self._indexed - 1)
        return kept

    def versions(self) -> dict[Any, list[OldRow]]:
        """Return the replaced rows of each key in time order."""
        for index in range(self._indexed, len(self._batches)):
            rows = self._batches[index][1]
            olds = zip(rows.from_ms, rows.until_ms, rows.values, strict=True)
            for key, old in zip(rows.keys, olds, strict=True):
                versions = self._by_key.setdefault(key, [])
                start = bisect_left(versions, old[0], key=_time)
                end = bisect_right(versions, old[0], key=_time) if self.orders_by_time else None
                versions[start:end] = [old]
        self._indexed = len(self._batches)
        return self._by_key
