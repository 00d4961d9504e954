"""Session and sliding windows, whose bounds depend on the records of each key.

    session("10s")     @0  @20        two sessions
                       @0  @10  @20   one session, because a distance equal to the gap still connects records
    sliding("10s")     [t - 10, t] for each record at t, and [t + 1, t + 11] if that window has any records

Both kinds include their start and their end. This module defines the windows as functions of a key's entries
(see `key_window_store.py`). The operators are in `key_window_operators.py`.

Sources: Kafka KStreamSessionWindowAggregate, KStreamSlidingWindowAggregate.
Not implemented: a closed sliding window that is read from the store also counts records that were too late
for it but in time for a later window. Its emitted results do not.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator, Sequence
from functools import partial as bind
from functools import reduce
from itertools import accumulate
from operator import itemgetter
from typing import Any

from streamlog.config.durations import Duration, duration_ms, format_duration
from streamlog.streams.rows.windows import Windows, grace_of, keep_of, note_choices
lazy from streamlog.streams.rows.typedefs import AggregateState, Partial
lazy from streamlog.streams.steps.aggregates import Aggregates
lazy from streamlog.streams.tasks.key_window_store import Entry
lazy from streamlog.streams.tasks.stream_time import UNLIMITED

type Span = tuple[int, int]
type Merge = Callable[[AggregateState, AggregateState], AggregateState]


class KeyWindows(Windows):
    """The base class of windows whose bounds depend on the records of each key.

    The methods are used by the engine. Their argument `kept` is a run of one key's entries, in time order.
    """

    def __repr__(self) -> str:
        grace = f", grace={format_duration(self.grace_ms)}" if self.grace_ms else ""
        return f"{type(self).__name__}({format_duration(self.size_ms)}{grace})"

    def add(
        self, kept: list[Entry], timestamp: int, partial: Partial, aggregates: Aggregates, now_ms: int
    ) -> list[Entry] | None:
        """Return the entries with a record added, or None if the record is late at stream time `now_ms`."""
        raise NotImplementedError

    def starting(
        self, kept: list[Entry], aggregates: Aggregates, first_ms: int, last_ms: int
    ) -> dict[Span, tuple[AggregateState, int]]:
        """Return the state and highest timestamp of each window that starts from `first_ms` to `last_ms`."""
        raise NotImplementedError

    def found(self, kept: list[Entry], aggregates: Aggregates) -> dict[Span, AggregateState]:
        """Return the state of each window, by its start and end."""
        first_ms = 0 if self.merges else getattr(kept, "complete_ms", 0)
        return {
            span: state for span, (state, _) in self.starting(kept, aggregates, first_ms, UNLIMITED).items()
        }

    def last_ms(self, entry: Entry) -> int:
        """Return the highest timestamp of the records in an entry."""
        return int(entry[-2])


class session(KeyWindows):
    """Session windows: one window for each run of a key's records that are at most `gap` apart.

    Args:
        gap: The longest time between two records of a session, such as `"30m"`.
        grace: How long a session accepts out-of-order records after its gap has passed. By default it accepts
            them for as long as it is kept, or for five seconds if it has a final result.
        keep: How long a session can be read from its store after its last record, in stream time. Defaults to a day.
        gap_ms: The gap in milliseconds, as an alternative to `gap`.
        grace_ms: The grace period in milliseconds, as an alternative to `grace`.

    Raises:
        ConfigError: A duration is invalid, or was given in both forms.
    """

    merges = True

    def __init__(
        self,
        gap: object = None,
        grace: object = None,
        keep: object = None,
        *,
        gap_ms: Duration | None = None,
        grace_ms: Duration | None = None,
    ) -> None:
        self.size_ms = duration_ms(gap, "gap", gap_ms, least_ms=1)
        self.grace_ms = grace_of(grace, grace_ms)
        self.keep_ms = max(keep_of(keep), self.open_ms)
        note_choices(self, grace, grace_ms, keep)

    @property
    def longest_grace_ms(self) -> int:
        return max(self.grace_ms, self.keep_ms - self.size_ms - 1)

    def closes_ms(self, end_ms: int) -> int:
        return end_ms + self.size_ms + self.grace_ms + 1

    def add(
        self, kept: list[Entry], timestamp: int, partial: Partial, aggregates: Aggregates, now_ms: int
    ) -> list[Entry] | None:
        near: list[Any] = []
        others: list[Any] = []
        for entry in kept:
            is_near = entry[0] - self.size_ms <= timestamp <= entry[1] + self.size_ms
            (near if is_near and self.closes_ms(entry[1]) > now_ms else others).append(entry)
        if not near and self.closes_ms(timestamp) <= now_ms:
            return None
        return sorted(
            [*others, self.joined(near, timestamp, timestamp, partial, aggregates)], key=itemgetter(0)
        )

    @staticmethod
    def joined(kept: list[Entry], start: int, end: int, partial: Partial, aggregates: Aggregates) -> Entry:
        """Return the entry that results from merging sessions and adding records from `start` to `end`."""
        state = None
        for entry in kept:
            start, end, state = min(start, entry[0]), max(end, entry[1]), _merged(aggregates, state, entry[2])
        return [start, end, _with(aggregates, state, partial)]

    def starting(
        self, kept: list[Entry], aggregates: Aggregates, first_ms: int, last_ms: int
    ) -> dict[Span, tuple[AggregateState, int]]:
        return {(start, end): (state, end) for start, end, state in kept if first_ms <= start <= last_ms}


class sliding(KeyWindows):
    """Sliding windows: one window for each distinct set of a key's records that are at most `size` apart.

    Args:
        size: The length of a window, such as `"1m"`.
        grace: How long a window accepts out-of-order records after its end. By default it accepts them for as
            long as it is kept, or for five seconds if it has a final result.
        keep: How long a window can be read from its store after its end, in stream time. Defaults to a day.
        size_ms: The size in milliseconds, as an alternative to `size`.
        grace_ms: The grace period in milliseconds, as an alternative to `grace`.

    Raises:
        ConfigError: A duration is invalid, or was given in both forms.
    """

    def __init__(
        self,
        size: object = None,
        grace: object = None,
        keep: object = None,
        *,
        size_ms: Duration | None = None,
        grace_ms: Duration | None = None,
    ) -> None:
        self.size_ms = duration_ms(size, "size", size_ms, least_ms=1)
        self.grace_ms = grace_of(grace, grace_ms)
        self.keep_ms = max(self.size_ms + keep_of(keep), self.open_ms)
        note_choices(self, grace, grace_ms, keep)

    @property
    def open_ms(self) -> int:
        return 2 * self.size_ms + self.grace_ms + 1

    @property
    def longest_grace_ms(self) -> int:
        return self.keep_ms - 2 * self.size_ms - 1

    def closes_ms(self, end_ms: int) -> int:
        return end_ms + self.grace_ms + 1

    def add(
        self, kept: list[Entry], timestamp: int, partial: Partial, aggregates: Aggregates, now_ms: int
    ) -> list[Entry] | None:
        if self.closes_ms(timestamp + self.size_ms) <= now_ms:
            return None
        index = bisect_left(kept, timestamp, key=itemgetter(0))
        exists = index < len(kept) and kept[index][0] == timestamp
        state = _with(aggregates, kept[index][1] if exists else None, partial)
        return [*kept[:index], [timestamp, state], *kept[index + exists :]]

    def starting(
        self, kept: list[Entry], aggregates: Aggregates, first_ms: int, last_ms: int
    ) -> dict[Span, tuple[AggregateState, int]]:
        size_ms, times = self.size_ms, [entry[0] for entry in kept]
        spans, ranges = [], []
        for start in sorted({max(0, time - size_ms) for time in times} | {time + 1 for time in times}):
            if first_ms <= start <= last_ms:
                low, high = bisect_left(times, start), bisect_right(times, start + size_ms)
                if low < high:
                    spans.append((start, start + size_ms))
                    ranges.append((low, high))
        merge, states = bind(_merged, aggregates), [entry[1] for entry in kept]
        if aggregates.is_associative:
            merged = _merge_ranges(states, ranges, merge)
        else:
            merged = (reduce(merge, states[low:high]) for low, high in ranges)
        return {
            span: (state, times[high - 1])
            for span, (_, high), state in zip(spans, ranges, merged, strict=True)
        }


def _merge_ranges(
    states: list[AggregateState], ranges: Sequence[tuple[int, int]], merge: Merge
) -> Iterator[AggregateState]:
    """Yield the merged state of each range of `states`, with an amortized constant number of merges for each.

    Both bounds of the ranges must be non-decreasing, and `merge` must be associative. This is the two-stack
    queue algorithm: a range is split at a pivot into a precomputed suffix and a running prefix.
    """
    pivot = end = 0
    suffixes: list[Any] = []
    prefix = None
    for low, high in ranges:
        if low >= pivot:
            pivot, end, prefix = high, high, None
            suffixes = list(accumulate(reversed(states[low:high]), lambda later, state: merge(state, later)))
        prefix, end = reduce(merge, states[end:high], prefix), high
        yield merge(suffixes[pivot - 1 - low], prefix)


def _merged(aggregates: Aggregates, state: AggregateState, later: AggregateState) -> AggregateState:
    """Merge two states. A state is None if all of its records had None in the aggregated field."""
    return later if state is None else state if later is None else aggregates.merge(state, later)


def _with(aggregates: Aggregates, state: AggregateState, partial: Partial) -> AggregateState:
    return state if partial is None else aggregates.join_one(state, partial)


def span_key(key: bytes, span: Span) -> bytes:
    """Return the output key of a session or sliding window, such as `/cart@1700000000000-1700000060000`."""
    return key + b"@%d-%d" % span
