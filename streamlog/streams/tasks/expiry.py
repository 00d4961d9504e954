"""Find the keys of a store that have expired entries, without scanning the other keys."""

from heapq import heappop, heappush
from typing import Final

PERIOD_MS_MIN: Final = 1_000


class ExpiryIndex:
    """The keys of a store, grouped into periods by the timestamps of their entries.

    A period is a quarter of the retention time, and at least one second. Entries can outlive their retention
    by one period, so a store must ignore expired entries when it reads.
    """

    def __init__(self, keep_ms: int) -> None:
        self._period_ms = max(keep_ms // 4, PERIOD_MS_MIN)
        self._keys: dict[int, set[bytes]] = {}
        self._periods: list[int] = []  # a heap

    def add(self, key: bytes, timestamp: int) -> None:
        """Record that a key has an entry with this timestamp."""
        period = timestamp // self._period_ms
        keys = self._keys.get(period)
        if keys is None:
            keys = self._keys[period] = set()
            heappush(self._periods, period)
        keys.add(key)

    def pop(self, before_ms: int) -> set[bytes]:
        """Remove the periods that ended at or before `before_ms`, and return their keys."""
        expired: set[bytes] = set()
        while self._periods and self._periods[0] < before_ms // self._period_ms:
            expired |= self._keys.pop(heappop(self._periods))
        return expired
