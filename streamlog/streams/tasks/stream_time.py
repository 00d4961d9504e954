"""Stream time: the event time up to which a stateful step considers its input complete.

A step that reads a single input partition uses the highest timestamp that it has seen. A step whose input
comes from several partitions must not run ahead of the slowest one, so the engine limits its stream time to
a watermark (see `watermarks.py`).

A record whose time is far ahead of both the wall clock and stream time comes from a wrong clock. It is processed, but
does not advance stream time.

Invariant: stream time never decreases.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from streamlog.streams.rows.batch import running_max

UNLIMITED: Final = 2**63 - 1
WITHOUT_INPUT: Final = -1
"""In place of a partition, the key of the last window start that was evicted because its input was deleted."""


def trusted_times(times: Iterable[int], walls_ms: Iterable[int], stream_ms: int, ahead_ms: int) -> list[int]:
    """Replace by -1 each time that is more than `ahead_ms` after both its wall-clock time and stream time."""
    trusted = []
    for time, wall_ms in zip(times, walls_ms, strict=False):
        if time > stream_ms:
            is_trusted = time - ahead_ms <= max(stream_ms, wall_ms)
            stream_ms, time = (time, time) if is_trusted else (stream_ms, -1)
        trusted.append(time)
    return trusted


class StreamTime:
    """The stream time of one step in one task. This is the base class of all stores.

    Attributes:
        now_ms: The committed stream time.
        next_now_ms: The stream time within the current batch.
        newest_ms: The highest timestamp seen. It is ahead of stream time while a watermark holds that back.
        limit_ms: The watermark that applies while the batch's records are processed.
        end_limit_ms: The watermark that applies after the batch's last record.
        reached_ms: A time that the input is known to have reached, even if no record with it arrives here.
        future_ms: The highest timestamp that was not allowed to advance it.
        lag_ms: How far a backfill keeps stream time behind all of these; see `running/time_lags.py`.
        has_evicted: For a windowed store, whether it has removed a window.
        evicted_ms: The last window start that an earlier, shorter retention has evicted, or -1. For a stream join,
            the last timestamp to which that retention applies.
        closed_ms: A window start up to which no window accepts records, because some have been evicted, or -1.
    """

    def __init__(self) -> None:
        self.now_ms = self.next_now_ms = self.newest_ms = self.reached_ms = -1
        self.limit_ms = self.end_limit_ms = self._ceiling_ms = UNLIMITED
        self.future_ms = -1
        self.lag_ms = 0
        self.has_evicted = False
        self.evicted_ms = self.closed_ms = -1

    def restore_eviction(self, starts: dict[int, int] | None, partition: int) -> None:
        """Apply what earlier runs have recorded about evicted windows, if anything."""
        if starts is not None:
            self.has_evicted = True
            self.evicted_ms = starts.get(partition, -1)
            self.closed_ms = max(self.evicted_ms, starts.get(WITHOUT_INPUT, -1))

    @contextmanager
    def capped(self, ceiling_ms: int) -> Iterator[None]:
        """Treat later timestamps as this one. `limit_ms` is restored afterwards."""
        limit_ms = self.limit_ms
        self.limit_ms, self._ceiling_ms = min(limit_ms, ceiling_ms), ceiling_ms
        try:
            yield
        finally:
            self.limit_ms, self._ceiling_ms = limit_ms, UNLIMITED

    def observe(self, timestamp: int) -> int:
        """Account for a record's timestamp, and return the stream time at which the record is processed."""
        if timestamp > self.newest_ms:
            if timestamp > self._ceiling_ms:
                self.future_ms = max(self.future_ms, timestamp)
            self.newest_ms = max(self.newest_ms, min(timestamp, self._ceiling_ms))
        if timestamp > self.next_now_ms:
            self.next_now_ms = max(self.next_now_ms, min(timestamp, self.limit_ms) - self.lag_ms)
        return self.next_now_ms

    def times_at(self, timestamps: Sequence[int]) -> list[int]:
        """Return the stream time at which each of the next records is processed, without advancing it."""
        if self.lag_ms:
            timestamps = [timestamp - self.lag_ms for timestamp in timestamps]
        times = running_max(timestamps, self.next_now_ms)
        limit_ms = max(self.limit_ms - self.lag_ms, self.next_now_ms)
        return times if times[-1] <= limit_ms else [time if time < limit_ms else limit_ms for time in times]

    def arrival_times(self, timestamps: Sequence[int]) -> list[int]:
        """Return the time from which each of the next records is retained: its own, or stream time if that is later.

        A watermark only postpones stream time, which can then jump to the highest time that the input has reached.
        The records therefore count as having arrived at that time, or else the jump would expire the late ones.
        """
        seen_ms = max(self.newest_ms, self.next_now_ms)
        if self.limit_ms == UNLIMITED:
            return running_max(timestamps, seen_ms)
        return [max(seen_ms, self.reached_ms, min(max(timestamps), self._ceiling_ms))] * len(timestamps)

    def catch_up(self) -> int:
        """Advance to the watermark that follows the batch's last record, and return the stream time."""
        self.next_now_ms = self._end_ms
        return self.next_now_ms

    @property
    def is_behind(self) -> bool:
        """Whether the next batch advances stream time, even if it has no records."""
        return self._end_ms > self.now_ms

    @property
    def _end_ms(self) -> int:
        return max(
            self.next_now_ms, min(max(self.newest_ms, self.reached_ms), self.end_limit_ms) - self.lag_ms
        )

    def pass_time(self, timestamp: int) -> None:
        """Account for a restored record's timestamp. Call this only between batches."""
        self.observe(timestamp)
        self.commit_time()

    def commit_time(self) -> None:
        """Make the current batch's stream time the committed one."""
        self.now_ms = self.next_now_ms
