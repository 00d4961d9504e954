"""Let a caller that keeps losing conflicts on a key go first (sans-I/O).

Without this, a slow update would never succeed among fast ones. A caller claims its key for the time of one attempt,
and younger callers must wait. The oldest caller can always claim, so each succeeds in turn. Claims affect only the
order of updates, so they are neither stored nor replicated.
"""

from collections.abc import Hashable, Iterable
from typing import NamedTuple

type Ticket = tuple[int, int]
"""The time at which a call began, and a number that distinguishes it from others. The lower ticket goes first."""


class _Claim(NamedTuple):
    """A caller's temporary right to update a key before any caller with a later ticket."""

    ticket: Ticket
    duration_ms: int
    until_ms: int


class KeyClaims:
    """The keys that callers have reserved at one leader.

    A reservation ensures that an update that keeps conflicting eventually succeeds.
    """

    def __init__(self) -> None:
        self._claims: dict[Hashable, _Claim] = {}

    def __bool__(self) -> bool:
        return bool(self._claims)

    def must_wait(self, key: Hashable, ticket: Ticket, waited_ms: int, now_ms: int) -> bool:
        """Return whether an older caller has claimed a key.

        `waited_ms` is the time that this caller has waited without a change of the row. It ends an abandoned claim
        even if a test has stopped the clock.
        """
        claim = self._claims.get(key)
        if claim is None:
            return False
        if now_ms >= claim.until_ms or waited_ms > claim.duration_ms:
            del self._claims[key]
            return False
        return claim.ticket < ticket

    def claim(self, keys: Iterable[Hashable], ticket: Ticket, duration_ms: int, now_ms: int) -> None:
        """Reserve keys for a caller during `duration_ms`. `must_wait` must have returned False for each."""
        self._claims = {other: claim for other, claim in self._claims.items() if now_ms < claim.until_ms}
        self._claims.update(dict.fromkeys(keys, _Claim(ticket, duration_ms, now_ms + duration_ms)))

    def release(self, keys: Iterable[Hashable], ticket: Ticket) -> None:
        """End a caller's claims on some keys."""
        for key in keys:
            if key in self._claims and self._claims[key].ticket == ticket:
                del self._claims[key]
