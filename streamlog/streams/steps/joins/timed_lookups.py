"""Give each record the row of its time.

A record is usually newer than the row that it finds at its position in the batch, and keeps that row. Otherwise:

 1. The row of its time is among those that the table has replaced in the last day (`replaced_rows.py`).
 2. If that store may lack it, the table's topic may still have it (`table_history.py`).
 3. If compaction may have removed it there, the record fails.
 4. Otherwise the record precedes its key's first row, and sees that key as of when the record was written.

The rows of a table's first import existed before it, so a record that was written earlier has the time of its end.
"""

from bisect import bisect_right
from collections.abc import Sequence
from operator import itemgetter
from typing import Any, Final

from streamlog.streams.rows.batch import running_max
from streamlog.streams.rows.event_time import format_time
from streamlog.streams.tasks.replaced_rows import ReplacedRows
from streamlog.streams.tasks.written_times import written_times_at
lazy from streamlog.streams.rows.batch import RowBatch
lazy from streamlog.streams.rows.typedefs import Value
lazy from streamlog.streams.steps.joins.as_of import AsOf
lazy from streamlog.streams.steps.joins.lookup_context import LookupContext
lazy from streamlog.streams.tasks.task import Task

GONE = sentinel("GONE")
"""In place of a row that compaction may have removed."""
NO_ROW = sentinel("NO_ROW")
"""In place of a row, if a key is not known to have had one by some time."""
_time: Final = itemgetter(0)


class TimedLookups:
    """The lookups of one join in one task."""

    def __init__(self, context: LookupContext, task: Task, table: AsOf) -> None:
        self._context = context
        self._join = context.join
        self._task = task
        self._table = table
        self._old: ReplacedRows | None = None
        context.tasks[task.partition] = task

    def on_changes(self, changes: RowBatch | None) -> None:
        """Keep the rows that the current batch replaces. Call this before each call to `corrected`."""
        self._old = old = self._context.stores.get(self._task.partition)
        if old is not None:
            old.add(changes, self._table.store.timestamp_of, self._join.row_format, self._task.wall_ms)
            if not self._context.has_waiting_records:  # otherwise the table can be ahead of them
                old.due_ms = max(old.due_ms, old.summary.newest_ms)

    @property
    def _unread_ms(self) -> tuple[int, int]:
        return (-1, self._context.gap_ms) if self._old is None else self._old.summary.unread_ms

    def corrected(
        self, rows: RowBatch, found: list[Value], changes: RowBatch | None
    ) -> tuple[RowBatch, list[Value]]:
        """Replace the rows that records have found at their positions, and apply the error policy."""
        compute = self._join.rule.times
        times: Sequence[Any] = rows.timestamps if compute is None else compute(rows.keys, rows.shown)
        if (compute or min(times) < self._context.imported_ms) and self._context.imported_ms >= 0:
            times = self._from_first_import(rows, times)
        if (old := self._old) is not None and self._context.has_waiting_records:
            old.due_ms = max(old.due_ms, min(rows.timestamps))
        newest_ms = max(self._unread_ms[1], -1 if old is None else old.summary.newest_ms)
        if compute is None and min(times) >= newest_ms and not (old is not None and old.newer_ms):
            return rows, found
        missing = self._correct(rows, times, found, changes)
        if missing and old is not None:
            self._look_as_of_writing(rows, times, found, changes, missing)
        if not any(value is GONE for value in found):
            return rows, found
        self._task.faults.note_lookups(self._join, [None])  # a rebuild must not replace its results with none
        self._task.faults.has_missing_versions = True
        for position, time_ms, value in zip(rows.order, times, found, strict=True):
            if value is GONE:
                self._task.judge(position, self._missing_version(time_ms), self._join)
        is_kept = [value is not GONE for value in found]
        return rows.where(is_kept), [value for value in found if value is not GONE]

    def _from_first_import(self, rows: RowBatch, times: Sequence[int | None]) -> list[int | None]:
        """Move the times of the records that were written before the table's first import to its end."""
        imported_ms = self._context.imported_ms
        written = (
            written_times_at(self._task, rows.order) if self._context.has_written_times else rows.timestamps
        )
        return [
            time_ms if time_ms is None or written_ms > imported_ms else max(time_ms, imported_ms)
            for time_ms, written_ms in zip(times, written, strict=True)
        ]

    def _correct(
        self, rows: RowBatch, times: Sequence[int | None], found: list[Value], changes: RowBatch | None
    ) -> list[int]:
        """Put the rows of the records' times into `found`. Return the records that precede their key's first row."""
        keys, old = rows.keys, self._old
        since_ms, until_ms = self._unread_ms
        if old is None:
            for index, (key, time_ms) in enumerate(zip(keys, times, strict=True)):
                if (
                    time_ms is not None
                    and since_ms <= time_ms < until_ms
                    and self._context.row_in_topic(self._task, key, time_ms, False) is GONE
                ):
                    found[index] = GONE
            return []
        missing = []
        row_times = self._table.timestamps(keys, rows.order, changes)
        newer_ms, lost, first_ms = old.newer_ms, old.lost, old.summary.first_ms
        for index, (key, time_ms, row_ms) in enumerate(zip(keys, times, row_times, strict=True)):
            if time_ms is None or key is None:
                found[index] = None
                continue
            is_unread = since_ms <= time_ms < until_ms
            if is_unread and self._context.is_missing_in_view(key, time_ms):
                found[index] = GONE
                continue
            if 0 <= row_ms <= time_ms and key not in newer_ms and (row_ms > since_ms or not is_unread):
                continue
            from_ms, value = self._row_at(key, time_ms, row_ms, found[index])
            if value is NO_ROW:
                is_lost = time_ms < lost.deleted_ms or 0 <= from_ms <= lost.replaced_ms
                needs_topic = (is_unread and from_ms <= until_ms) or (is_lost and time_ms >= first_ms)
            else:
                needs_topic = value is GONE or (is_unread and from_ms <= since_ms)
            if needs_topic:
                in_topic = self._context.row_in_topic(self._task, key, time_ms, not is_unread)
                value = value if in_topic is NO_ROW else in_topic
            if value is NO_ROW:
                missing.append(index)
            else:
                found[index] = value
        return missing

    def _row_at(self, key: bytes | None, time_ms: int, row_ms: int, row: Value) -> tuple[int, Value]:
        """Return the time and the value of a key's version, given the row at the record's position.

        If the task has no version that is old enough, return the time of its oldest one or -1, and `NO_ROW`.
        """
        assert self._old is not None
        versions = self._old.versions().get(key, ())
        index = bisect_right(versions, time_ms, key=_time)
        if 0 <= row_ms <= time_ms and not (
            index and versions[index - 1][0] > row_ms and key in self._old.newer_ms
        ):
            return row_ms, row
        if not index:
            return versions[0][0] if versions else row_ms, NO_ROW
        from_ms, _, data = versions[index - 1]
        try:
            return from_ms, None if data is None else self._join.row_format.decode([data])[0]
        except Exception:  # its class has been edited since
            return from_ms, GONE

    def _look_as_of_writing(
        self,
        rows: RowBatch,
        times: Sequence[int],
        found: list[Value],
        changes: RowBatch | None,
        missing: list[int],
    ) -> None:
        """Correct the rows of the records that precede their key's first row."""
        keys, order = [rows.keys[index] for index in missing], [rows.order[index] for index in missing]
        row_times = self._table.timestamps(keys, order, changes)
        written = written_times_at(self._task, order) if self._context.has_written_times else None
        # A record whose timestamp is its event time was still written after the records that were read before it.
        reached = running_max(rows.timestamps, max(self._task.committed_ms, self._table.store.now_ms))
        is_strict = self._join.is_explicit
        for number, (index, key, row_ms) in enumerate(zip(missing, keys, row_times, strict=True)):
            if written is not None and (written_ms := written[number]) > times[index]:
                if row_ms > written_ms:
                    value = self._row_at(key, written_ms, row_ms, found[index])[1]
                    found[index] = None if value is NO_ROW else value
            elif is_strict or row_ms > reached[index]:
                found[index] = None

    def _missing_version(self, time_ms: int) -> LookupError:
        """Return the error for a record. It has no key, because that may have been erased."""
        latest = (
            "pass versioned=False to app.table, or use app.global_table"
            if self._join.program.hooks.kind == "application"
            else "write FOR SYSTEM_TIME AS OF PROCTIME(), or create a table that joins (SELECT * FROM name)"
        )
        return LookupError(
            f"the record needs its row in {self._join.table_names} as of {format_time(time_ms)}, and compaction may "
            "have removed that version. To keep versions from now on, set the table's min_compaction_lag_ms to the "
            f"age of the oldest records to be joined. To join the latest row instead, {latest}"
        )
