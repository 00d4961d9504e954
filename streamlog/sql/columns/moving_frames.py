"""Aggregate overlapping frames of a column without reading each frame from its start.

Both ends of the frames only move forward. Most aggregates merge the states of parts of a frame. That would be
quadratic for those whose state is much larger than their result, such as MEDIAN and COUNT(DISTINCT ...), so they
keep the current frame in a structure that rows enter and leave.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Iterator, Sequence
from heapq import heappop, heappush
from itertools import accumulate, compress
from typing import Any, Final

from streamlog.client.cancellation import check_cancelled
from streamlog.sql.functions import accumulators
from streamlog.sql.functions.identity import comparable
from streamlog.sql.functions.numeric import nan_last
from streamlog.sql.typedefs import SqlValue
from streamlog.streams.for_sql.aggregates import Aggregate, AggregateState
from streamlog.streams.for_sql.rows import has_none

type Frame = tuple[int, int]
"""The start and the exclusive end of a range of rows."""
NARROW_ROWS: Final = 32
"""Frames of up to this many values are faster to aggregate separately."""


def frame_results(
    aggregate: Aggregate,
    values: list[SqlValue],
    frames: Sequence[Frame],
    of_nothing: SqlValue,
    keeps_nulls: bool = False,
) -> list[SqlValue]:
    """Return the result of an aggregate for each frame, and `of_nothing` for those without values."""
    if not keeps_nulls and not isinstance(aggregate, accumulators.WithNulls) and has_none(values):
        is_present = [value is not None for value in values]
        before = [0, *accumulate(is_present)]
        values = list(compress(values, is_present))
        frames = [(before[start], before[end]) for start, end in frames]
    distinct = [frame for frame in dict.fromkeys(frames) if frame[0] < frame[1]]
    results: Iterator[SqlValue]
    if len(distinct) < 2 or all(end - start <= NARROW_ROWS for start, end in distinct):
        results = (aggregate.result(_state(aggregate, values[start:end])) for start, end in distinct)
    elif (contents := _contents(aggregate, values)) is not None:
        results = contents.results(distinct)
    else:
        results = map(aggregate.result, _merged_states(aggregate, values, distinct))
    by_frame = dict(zip(distinct, results, strict=True))
    return [by_frame.get(frame, of_nothing) for frame in frames]


def _state(aggregate: Aggregate, values: list[SqlValue]) -> AggregateState:
    return aggregate.join(None, aggregate.gather(values)) if values else None


def _merged(aggregate: Aggregate, state: AggregateState, later: AggregateState) -> AggregateState:
    return later if state is None else state if later is None else aggregate.merge(state, later)


def _merged_states(
    aggregate: Aggregate, values: list[SqlValue], frames: Sequence[Frame]
) -> Iterator[AggregateState]:
    """Yield the state of each frame, from one state for its values before a pivot and one for the rest."""
    starts = deque(dict.fromkeys(start for start, _ in frames))
    tails: dict[int, AggregateState] = {}  # the state from each start to the pivot
    pivot = covered = 0
    rest = None
    for start, end in frames:
        check_cancelled()
        if start > pivot:
            pivot, covered, rest, tails = end, end, None, {}
            cuts = []
            while starts and starts[0] < pivot:
                cuts.append(starts.popleft())
            tail, stop = None, pivot
            for cut in reversed(cuts):
                if cut >= start:
                    tail = tails[cut] = _merged(aggregate, _state(aggregate, values[cut:stop]), tail)
                    stop = cut
        if end > covered:
            rest, covered = _merged(aggregate, rest, _state(aggregate, values[covered:end])), end
        yield _merged(aggregate, tails.get(start), rest)


class _Contents:
    """The rows of the current frame. They leave in the order in which they entered."""

    def change(self, row: int, sign: int) -> None:
        """Add a row if `sign` is 1, or remove it if `sign` is -1."""
        raise NotImplementedError

    def result(self) -> SqlValue:
        raise NotImplementedError

    def results(self, frames: Sequence[Frame]) -> Iterator[SqlValue]:
        """Yield the result for each of some frames, none of which is empty."""
        low = high = 0
        for start, end in frames:
            check_cancelled()
            for row in range(low, min(start, high)):
                self.change(row, -1)
            for row in range(max(start, high), end):
                self.change(row, 1)
            low, high = start, end
            yield self.result()


def _contents(aggregate: Aggregate, values: list[SqlValue]) -> _Contents | None:
    if isinstance(aggregate, accumulators.CountDistinct):
        return _DistinctCount(values)
    if isinstance(aggregate, accumulators.OfDistinct) and aggregate.of.commutes:
        return _DistinctTotal(values, aggregate.of)
    if isinstance(aggregate, accumulators.Percentile):
        return _Ranked(values, aggregate)
    return _MostFrequent(values) if isinstance(aggregate, accumulators.Mode) else None


def _numbered(values: list[SqlValue]) -> list[int]:
    """Number the distinct values from 0, and return the number of each row's value."""
    numbers: dict[Any, int] = {}
    return [numbers.setdefault(key, len(numbers)) for key in comparable(values)]


class _DistinctCount(_Contents):
    def __init__(self, values: list[SqlValue]) -> None:
        self._numbers = _numbered(values)
        self._counts: Counter[int] = Counter()

    def change(self, row: int, sign: int) -> None:
        number = self._numbers[row]
        self._counts[number] += sign
        if not self._counts[number]:
            self._counts.pop(number)

    def result(self) -> SqlValue:
        return len(self._counts)


class _DistinctTotal(_DistinctCount):
    """A sum or average of distinct values, in a tree of partial sums. Subtracting would leave rounding errors."""

    def __init__(self, values: list[SqlValue], total: Aggregate) -> None:
        super().__init__(values)
        self._values, self._total, self._leaves = values, total, max(self._numbers) + 1
        self._tree: list[AggregateState] = [None] * (2 * self._leaves)

    def change(self, row: int, sign: int) -> None:
        count = len(self._counts)
        super().change(row, sign)
        if len(self._counts) != count:
            tree, node = self._tree, self._leaves + self._numbers[row]
            tree[node] = _state(self._total, [self._values[row]]) if sign > 0 else None
            while node := node // 2:
                tree[node] = _merged(self._total, tree[2 * node], tree[2 * node + 1])

    def result(self) -> SqlValue:
        return self._total.result(self._tree[1])


class _Ranked(_Contents):
    """The values as a sorted sequence. A Fenwick tree counts the ranks that are in the frame."""

    def __init__(self, values: list[SqlValue], percentile: accumulators.Percentile) -> None:
        order = sorted(range(len(values)), key=list(map(nan_last, values)).__getitem__)
        self._sorted = [values[row] for row in order]
        self._ranks = sorted(range(len(values)), key=order.__getitem__)
        self._tree = [0] * (1 << len(values).bit_length())
        self._percentile, self._count = percentile, 0

    def change(self, row: int, sign: int) -> None:
        self._count += sign
        tree, size, node = self._tree, len(self._tree), self._ranks[row] + 1
        while node < size:
            tree[node] += sign
            node += node & -node

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, index: int) -> SqlValue:
        tree, rank, step = self._tree, 0, len(self._tree)
        while step := step // 2:
            if tree[rank + step] <= index:
                rank += step
                index -= tree[rank]
        return self._sorted[rank]

    def result(self) -> SqlValue:
        return self._percentile.of_sorted(self)


class _MostFrequent(_Contents):
    """The mode. A heap orders the values by count and first row; outdated entries are skipped."""

    def __init__(self, values: list[SqlValue]) -> None:
        self._values, self._numbers = values, _numbered(values)
        self._rows: defaultdict[int, deque[int]] = defaultdict(deque)
        self._heap: list[tuple[int, int]] = []

    def change(self, row: int, sign: int) -> None:
        rows = self._rows[self._numbers[row]]
        if sign > 0:
            rows.append(row)
        else:
            rows.popleft()
        if rows:
            heappush(self._heap, (-len(rows), rows[0]))
        else:
            del self._rows[self._numbers[row]]

    def result(self) -> SqlValue:
        while True:
            negated_count, first = self._heap[0]
            rows = self._rows.get(self._numbers[first])
            if rows and len(rows) == -negated_count and rows[0] == first:
                return self._values[first]
            heappop(self._heap)
