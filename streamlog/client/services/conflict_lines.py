"""Let a process's `transact` and `update` calls that have lost on the same row try again one at a time, oldest first.

If all of them tried again, each commit would cost a call of every function. Lines only save work: the broker still
decides every conflict, and its claims order the calls of different processes.

Invariants:
 1. A call is in at most one line, that of a row which another writer has changed. Other rows never make it wait.
 2. A call that stays first for too long is removed, so a function that hangs cannot block the others.
 3. A call is woken when it becomes second, to time the first, and when it becomes first. Its own timeout grows with
    its position, so the wake-ups of a burst grow linearly.
"""

from bisect import bisect_left, insort
from operator import attrgetter
from typing import Final

from streamlog.client.cluster_core import runtime_of
lazy from streamlog.client.cluster_core import ClusterCore
lazy from streamlog.core.replica.key_claims import Ticket
lazy from streamlog.runtime import Waiter

PATIENCE_MS: Final = 1_000
"""The time for which a call may stay first, in addition to the time that the waiting call's own function needs."""
type Row = tuple[str, bytes | None]
"""A topic and a canonical key, or None for the whole table."""
_TICKET: Final = attrgetter("_ticket")


class Lines:
    """The lines of one cluster, none of which is empty."""

    def __init__(self, cluster: ClusterCore) -> None:
        self.lock = runtime_of(cluster).lock()
        self.now_ms = runtime_of(cluster).clock.monotonic_ms
        self.places: dict[Row, list[Place]] = {}

    def close(self) -> None:
        """Do nothing, since each call that fails wakes the next."""


class Place:
    """One call's place in a line. Any thread may call `leave`."""

    _lines: Lines
    _ticket: Ticket
    _first_since_ms = 0
    _row: Row | None = None
    has_left = False

    def __init__(self, waiter: Waiter) -> None:
        self.waiter = waiter

    def join(self, lines: Lines, ticket: Ticket, changed: list[Row]) -> None:
        """Move to the longest line among those of the rows that have caused a conflict."""
        self._lines, self._ticket = lines, ticket
        with lines.lock:
            row = max(changed, key=lambda row: len(lines.places.get(row, ())))
            if row != self._row and not self.has_left:
                self._remove()
                self._first_since_ms = lines.now_ms()
                insort(lines.places.setdefault(row, []), self, key=_TICKET)
                self._row = row

    def wait(self, call_ms: int, left_ms: int) -> bool:
        """Return False if the call may try again. Otherwise wait for up to `left_ms`, and return True."""
        if self._row is None:
            return False
        with self._lines.lock:
            places = self._lines.places.get(self._row, [self])
            first = places[0]
            if first is self:
                return False
            position = max(1, bisect_left(places, self._ticket, key=_TICKET))
            if self._lines.now_ms() - first._first_since_ms >= PATIENCE_MS + call_ms:
                first._remove()
        self.waiter.wait(min(position * (PATIENCE_MS + call_ms), left_ms))
        return True

    def leave(self) -> None:
        """Let the next call try again. This place joins no line afterwards."""
        self.has_left = True
        if hasattr(self, "_lines"):
            with self._lines.lock:
                self._remove()

    def _remove(self) -> None:
        row, self._row = self._row, None
        if row is None:
            return
        places = self._lines.places[row]
        position = places.index(self)
        del places[position]
        if not places:
            del self._lines.places[row]
        elif position == 0:
            places[0]._first_since_ms = self._lines.now_ms()
        for place in places[position:2]:
            place.waiter.set()
