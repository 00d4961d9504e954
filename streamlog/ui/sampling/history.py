"""An hour of numeric samples in bounded memory.

The last five minutes keep one frame a second, and the rest of the hour one every ten seconds. Rates are
computed from running totals when they are read, so dropping frames loses resolution but no records.
"""

import math
from array import array
from bisect import bisect_left
from collections import deque
from collections.abc import Hashable, Mapping, Sequence
from typing import Final, NamedTuple

HOUR_MS: Final = 3_600_000
RECENT_MS: Final = 300_000
RECENT_STEP_MS: Final = 900
OLD_STEP_MS: Final = 10_000

type Points = list[tuple[int, float | None]]
"""Pairs of a time in milliseconds since the epoch and a value, which is None if it is unknown."""


class Frame(NamedTuple):
    """The values of one sample. Consecutive frames with the same keys share their index."""

    time_ms: int
    positions: Mapping[Hashable, int]
    values: Sequence[float]

    def get(self, key: Hashable) -> float | None:
        position = self.positions.get(key)
        if position is None:
            return None
        value = self.values[position]
        return value if math.isfinite(value) else None


def _rate(earlier: Frame, later: Frame, key: Hashable) -> float | None:
    before, after = earlier.get(key), later.get(key)
    if before is None or after is None or after < before or later.time_ms <= earlier.time_ms:
        return None
    return (after - before) * 1000 / (later.time_ms - earlier.time_ms)


def _rate_at(frames: Sequence[Frame], index: int, key: Hashable, span_ms: int) -> float | None:
    """Return the rate over the span that ends at a frame, or over the part of it in which the key existed."""
    last, first = frames[index], index
    while first > 0 and last.time_ms - frames[first].time_ms < span_ms and key in frames[first - 1].positions:
        first -= 1
    return _rate(frames[first], last, key)


class Window:
    """Evenly spaced frames of a period, for drawing."""

    def __init__(self, frames: Sequence[Frame], start_ms: int) -> None:
        self._frames = frames
        self._first = bisect_left(frames, start_ms, key=lambda frame: frame.time_ms)

    def values(self, key: Hashable) -> Points:
        return [(frame.time_ms, frame.get(key)) for frame in self._frames[self._first :]]

    def rates(self, key: Hashable, span_ms: int = 2_500) -> Points:
        """Return the increase of a running total per second, averaged over at least `span_ms`."""
        frames = self._frames
        return [
            (frames[index].time_ms, _rate_at(frames, index, key, span_ms))
            for index in range(self._first, len(frames))
        ]


class History:
    """The samples of one probe. One thread adds to it, and any thread may read it."""

    def __init__(self) -> None:
        self._old: deque[Frame] = deque()
        self._recent: deque[Frame] = deque()
        self._keys: list[Hashable] = []
        self._positions: dict[Hashable, int] = {}
        self.frames: tuple[Frame, ...] = ()

    def add(self, time_ms: int, values: Mapping[Hashable, float | None]) -> None:
        old, recent = self._old, self._recent
        if recent and time_ms < recent[-1].time_ms:  # the system clock was set back
            old.clear()
            recent.clear()
        elif recent and time_ms - recent[-1].time_ms < RECENT_STEP_MS:
            return
        keys = list(values)
        if keys != self._keys:
            self._keys, self._positions = keys, {key: position for position, key in enumerate(keys)}
        numbers = array("d", [math.nan if value is None else value for value in values.values()])
        recent.append(Frame(time_ms, self._positions, numbers))
        while recent[0].time_ms < time_ms - RECENT_MS:
            frame = recent.popleft()
            if not old or frame.time_ms // OLD_STEP_MS > old[-1].time_ms // OLD_STEP_MS:
                old.append(frame)
        while old and old[0].time_ms < time_ms - HOUR_MS:
            old.popleft()
        self.frames = (*old, *recent)

    def rate(self, key: Hashable, span_ms: int = 2_500) -> float | None:
        """Return the current increase of a running total per second, or None before its second sample."""
        frames = self.frames
        return _rate_at(frames, len(frames) - 1, key, span_ms) if frames else None

    def slope(self, key: Hashable, span_ms: int) -> float | None:
        """Return the change of a value per second, fitted by least squares, or None with too few samples."""
        frames = self.frames
        if not frames:
            return None
        end_ms = frames[-1].time_ms
        first = min(bisect_left(frames, end_ms - span_ms, key=lambda frame: frame.time_ms), len(frames) - 3)
        points = [((frame.time_ms - end_ms) / 1000, frame.get(key)) for frame in frames[max(0, first) :]]
        known = [(x, y) for x, y in points if y is not None]
        if len(known) < 3:
            return None
        mean = sum(x for x, _ in known) / len(known)
        base = known[0][1]
        return sum((x - mean) * (y - base) for x, y in known) / sum((x - mean) ** 2 for x, _ in known)

    def window(self, start_ms: int, end_ms: int, points: int) -> Window:
        """Select about `points` frames. The selection is aligned to the clock, so charts do not jitter."""
        frames = self.frames
        step_ms = max(1, (end_ms - start_ms) // points // 1000) * 1000
        first = bisect_left(frames, start_ms - max(step_ms, OLD_STEP_MS), key=lambda frame: frame.time_ms)
        return Window(list({frame.time_ms // step_ms: frame for frame in frames[first:]}.values()), start_ms)
