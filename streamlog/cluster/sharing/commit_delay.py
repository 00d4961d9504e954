"""Decide how long the host delays a commit, so that more guests share its sync.

Guests that write in a loop fall into two groups: one sends while the other's records are synced. Every write then
takes two syncs. The host avoids that by waiting for the guests of the previous commit to send their next requests.

Invariants:

 1. The wait ends one sync's time after the previous commit, so an occasional write is not delayed.
 2. A guest that was awaited in vain is not awaited after its next commits, with exponential backoff.
"""

from typing import Final

SYNC_US_MIN: Final = 500
"""Commits are delayed only if a disk sync takes at least this long. Otherwise waiting costs more than it saves."""
DELAY_US_MAX: Final = 10_000
BACKOFF_COMMITS_MAX: Final = 256


class Writer:
    """The backoff state of one guest.

    It keeps the host from delaying commits for a guest that rarely writes in time.
    """

    backoff = 0
    skips = 0
    """The number of further commits that start without waiting for this guest, because it missed the last wait."""


class CommitDelay:
    """Tracks which guests have sent a request for the next commit, and which guests the host should still wait for."""

    def __init__(self) -> None:
        self._arrived: set[Writer] = set()
        self._awaited: set[Writer] = set()
        self._deadline_us = 0
        self._has_waited = False

    def arrived(self, writer: Writer) -> None:
        """Record that a guest has sent a request for the next commit, so that the host no longer waits for that guest."""
        self._arrived.add(writer)
        if writer in self._awaited:
            self._awaited.remove(writer)
            if self._has_waited:
                writer.backoff = writer.backoff * 7 // 8

    def excuse(self, writer: Writer) -> None:
        """Do not await a guest after the next commit, because that commit may leave its request unanswered."""
        self._arrived.discard(writer)

    def wait_ms(self, now_us: int) -> int:
        """Return how long the host should wait for more guests' requests before it commits, or 0 to commit now."""
        wait_ms = max(0, round((self._deadline_us - now_us) / 1000)) if self._awaited else 0
        self._has_waited |= wait_ms > 0
        return wait_ms

    def committed(self, now_us: int, sync_us: int) -> None:
        """Record that a commit has finished, and choose the guests for which the next commit will wait.

        `sync_us` is the duration of a commit's disk sync, which is also the longest that the next commit is
        delayed.
        """
        if self._has_waited:
            for writer in self._awaited:
                writer.skips = writer.backoff = min(2 * writer.backoff + 1, BACKOFF_COMMITS_MAX)
        self._awaited.clear()
        for writer in self._arrived:
            if writer.skips:
                writer.skips -= 1
            elif sync_us >= SYNC_US_MIN:
                self._awaited.add(writer)
        self._arrived.clear()
        self._deadline_us, self._has_waited = now_us + min(sync_us, DELAY_US_MAX), False
