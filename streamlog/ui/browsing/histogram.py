"""Count a topic's records over time from its time index, without reading them."""

from itertools import pairwise
from typing import Final

import msgspec

from streamlog.runtime import Runtime
from streamlog.ui.browsing.scanning import Filter, Ranges, Scanner
from streamlog.ui.browsing.search import search
from streamlog.ui.charts import time_step
from streamlog.ui.jobs import Job
lazy from streamlog import Cluster

BARS_MAX: Final = 120
BARS_MIN: Final = 12
LOOKUPS_MAX: Final = 1_000
SKEW_MS: Final = 1_000
"""The disorder that concurrent producers cause."""


class Bars(msgspec.Struct, frozen=True):
    """The number of offsets in consecutive intervals of time."""

    start_ms: int
    step_ms: int
    counts: list[int]


class Histogram(Job):
    """Computes `bars`. Until it has, `bars` is the result of the job that it replaces."""

    def __init__(
        self,
        runtime: Runtime,
        cluster: Cluster,
        topic: str,
        ranges: Ranges,
        whole: Ranges,
        previous: Histogram | None,
    ) -> None:
        """Count the offsets in `ranges`. They may be the part of `whole` that belongs to a period."""
        super().__init__(runtime)
        self._cluster, self._topic, self.ranges, self._whole = cluster, topic, ranges, whole
        self.is_unordered: bool = previous is not None and previous.is_unordered
        """Whether there are no bars because the time index cannot tell the times of the records."""
        self.bars: Bars | None = None if previous is None else previous.bars
        self.boundaries: dict[int, dict[int, int]] = {} if previous is None else previous.boundaries
        """The offset of the first record at or after each time, by partition."""

    def work(self) -> None:
        ranges = {number: bounds for number, bounds in self.ranges.items() if bounds[0] < bounds[1]}
        with Scanner(self._cluster, self._topic, Filter(), self.cancellation) as scanner:
            first, last = (self._edge(scanner, ranges, is_forward) for is_forward in (True, False))
            if first is None or last is None or min(first, last) < 0:
                self.bars = None
                return
            first, last = min(first, last), max(first, last)
            step_ms = time_step(last - first + 1, max(BARS_MIN, min(BARS_MAX, LOOKUPS_MAX // len(ranges))))
            self.is_unordered = not scanner.is_in_time_order(self._whole, max(step_ms, SKEW_MS))
            if self.is_unordered:
                self.bars = None
                return
            start_ms = first - first % step_ms
            known, boundaries = self.boundaries, {}
            for time_ms in range(start_ms + step_ms, last + 1, step_ms):
                offsets = boundaries[time_ms] = dict(known.get(time_ms, {}))
                found = scanner.first_at(ranges.keys() - offsets.keys(), time_ms)
                offsets.update({number: offset for number, offset in found.items() if offset is not None})
        totals = [
            sum(min(max(offsets.get(number, end), start), end) for number, (start, end) in ranges.items())
            for offsets in boundaries.values()
        ]
        starts, ends = (sum(bounds) for bounds in zip(*ranges.values(), strict=True))
        counts = [later - earlier for earlier, later in pairwise([starts, *totals, ends])]
        self.boundaries, self.bars = boundaries, Bars(start_ms, step_ms, counts)

    def _edge(self, scanner: Scanner, ranges: Ranges, is_forward: bool) -> int | None:
        """Return the timestamp of the first or the last record."""
        rounds = [top for top, _, _ in search(scanner, ranges, 1, is_forward, False)]
        return rounds[-1][0][0] if rounds and rounds[-1] else None
