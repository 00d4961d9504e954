"""Holds new input records back, so that earlier records in other partitions have time to arrive."""

from collections import deque

from streamlog.record import TopicPartition


class InputDelay:
    """Remembers when each input partition reached its end offsets."""

    def __init__(self, delay_ms: int) -> None:
        self._delay_ms = delay_ms
        self._recent: dict[TopicPartition, deque[tuple[int, int]]] = {}
        self._released: dict[TopicPartition, int] = {}

    def released_offset(self, tp: TopicPartition, end_offset: int, wall_ms: int) -> int:
        """Note a partition's current end offset, and return the one that it had a delay ago."""
        recent, released = self._recent.setdefault(tp, deque()), self._released.get(tp, 0)
        if end_offset > (recent[-1][1] if recent else released):
            recent.append((wall_ms, end_offset))
        while recent and wall_ms - recent[0][0] >= self._delay_ms:
            released = self._released[tp] = recent.popleft()[1]
        return released
