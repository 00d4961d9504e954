"""The time at which an event was written, for lookups of rows that are newer than its event time.

That is the timestamp of its input record. A repartition topic has event times instead, so a header carries it there.
"""

from collections.abc import Sequence
from typing import Final

lazy from streamlog.columns import Columns
lazy from streamlog.record import Headers
lazy from streamlog.streams.rows.batch import RowBatch
lazy from streamlog.streams.tasks.task import Task

WRITTEN: Final = "__streams.written"


def written_times(columns: Columns, count: int) -> list[int]:
    """Return when the first records of a partition were written."""
    times = (columns.timestamps or [])[:count]
    if columns.headers is None or not any(headers := columns.headers[:count]):
        return times
    return [_written(own, time) for own, time in zip(headers, times, strict=True)]


def written_times_at(task: Task, places: Sequence[int]) -> list[int]:
    """Return when the records at some positions of a task's batch were written."""
    try:
        records = task.origin.records(places)
    except KeyError:  # a timer or a watermark has released the rows
        return [task.wall_ms] * len(places)
    return [
        _written(columns.headers[index] if columns.headers else (), (columns.timestamps or [])[index])
        for columns, index in records
    ]


def _written(headers: Headers, timestamp: int) -> int:
    return int(headers[-1][1] or b"") if headers and headers[-1][0] == WRITTEN else timestamp


def with_written_times(task: Task, rows: RowBatch) -> Sequence[Headers] | None:
    """Return the headers with which to repartition rows."""
    times = written_times_at(task, rows.order)
    if times == rows.timestamps:
        return rows.headers
    added = {time: ((WRITTEN, b"%d" % time),) for time in set(times)}
    if rows.headers is None:
        return [added[time] for time in times]
    return [(*own, *added[time]) for own, time in zip(rows.headers, times, strict=True)]


def without_written_times(headers: Sequence[Headers]) -> Sequence[Headers] | None:
    """Return the headers that repartitioned rows had before."""
    found = [own[:-1] if own and own[-1][0] == WRITTEN else own for own in headers]
    return found if any(found) else None
