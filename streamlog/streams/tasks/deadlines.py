"""Track the stream time until which each item of a store is needed, and find the items that have expired."""

from collections.abc import Iterable
from heapq import heappop, heappush
from typing import Final

FOREVER: Final = 2**62
"""The deadline of an item that never expires. Adding a timestamp to it still gives a 64-bit integer."""


class Deadlines:
    """The deadlines of some items. Postponing one takes constant time and no more memory."""

    def __init__(self) -> None:
        self._deadlines: dict[bytes, int] = {}
        self._queued: dict[int, list[bytes]] = {}
        """The items to check at each time. An item is queued for no later than its deadline."""
        self._times: list[int] = []  # a heap of the keys of `_queued`

    def extend(self, pairs: Iterable[tuple[bytes, int]]) -> None:
        """Keep each item at least until the given time."""
        deadlines = self._deadlines
        for item, deadline_ms in pairs:
            known_ms = deadlines.get(item)
            if known_ms is None:
                if deadline_ms < FOREVER:
                    deadlines[item] = deadline_ms
                    self._queue(item, deadline_ms)
            elif deadline_ms > known_ms:
                deadlines[item] = deadline_ms

    def pop(self, now_ms: int) -> list[bytes]:
        """Remove and return the items whose deadline is before `now_ms`, earliest first."""
        expired = []
        while self._times and self._times[0] < now_ms:
            time_ms = heappop(self._times)
            for item in self._queued.pop(time_ms):
                deadline_ms = self._deadlines[item]
                if deadline_ms == time_ms:
                    expired.append(item)
                    del self._deadlines[item]
                elif deadline_ms < FOREVER:
                    self._queue(item, deadline_ms)
                else:
                    del self._deadlines[item]
        return expired

    def _queue(self, item: bytes, time_ms: int) -> None:
        items = self._queued.get(time_ms)
        if items is None:
            self._queued[time_ms] = [item]
            heappush(self._times, time_ms)
        else:
            items.append(item)
