"""The deadlines of a coordinator's state machines (groups or transactional ids) in one partition.

The deadlines are a heap of (time, name) with one effective entry per machine. Sessions and timeouts move
constantly, and usually to a later time. An entry is therefore left in place, and its machine is asked for its
current deadline when the entry comes due.
"""

from collections.abc import Iterator, Mapping
from heapq import heappop, heappush
from typing import Any, Final, Protocol

LATE_MS_MAX: Final = 2_000
"""A tick later than this means the process was paused (debugger, SIGSTOP), not that a client died."""


class Sleeper(Protocol):
    """The broker, whose thread sleeps until the earliest deadline."""

    has_earlier_deadline: bool


class Scheduled(Protocol):
    """The part of a `HostedMachine` that has to do with its deadline."""

    name: str
    machine: Any
    scheduled_ms: int | None


class Deadlines:
    """A heap of deadlines. It is modified only by effects of committed turns, and during loading."""

    __slots__ = ("_broker", "_heap")

    def __init__(self, broker: Sleeper) -> None:
        self._heap: list[tuple[int, str]] = []
        self._broker = broker

    def __repr__(self) -> str:
        return f"Deadlines({len(self._heap)}, next at {self.next_ms} ms)"

    def __len__(self) -> int:
        return len(self._heap)

    @property
    def next_ms(self) -> int | None:
        return self._heap[0][0] if self._heap else None

    def note(self, hosted: Scheduled) -> None:
        """Schedule a machine after it has changed. Only an earlier deadline needs a new entry."""
        deadline_ms = hosted.machine.next_deadline_ms()
        if deadline_ms is None or (hosted.scheduled_ms is not None and hosted.scheduled_ms <= deadline_ms):
            return
        if not self._heap or deadline_ms < self._heap[0][0]:
            self._broker.has_earlier_deadline = True
        hosted.scheduled_ms = deadline_ms
        heappush(self._heap, (deadline_ms, hosted.name))

    def due(self, now_ms: int) -> Iterator[str]:
        """Yield the names of all due entries, leaving the heap unchanged in case the turn is discarded."""
        heap = self._heap
        indexes = [0]
        while indexes:
            index = indexes.pop()
            if index < len(heap) and heap[index][0] <= now_ms:
                yield heap[index][1]
                indexes += (2 * index + 1, 2 * index + 2)

    def reschedule(self, now_ms: int, machines: Mapping[str, Scheduled]) -> None:
        """Remove the due entries, and schedule each of their machines for its next deadline."""
        due: dict[str, None] = {}
        while self._heap and self._heap[0][0] <= now_ms:
            due[heappop(self._heap)[1]] = None
        for name in due:
            hosted = machines.get(name)
            if hosted is not None:
                hosted.scheduled_ms = None
                self.note(hosted)

    def clear(self) -> None:
        self._heap.clear()
