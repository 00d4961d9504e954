"""The digests of the items that an HTTP source has already written, stored in its position.

    {"seen": [up to 1,000 digests], "seen 1": [...], "seen 2": [...]}

Each field of a position is a separate record, so the number of digests is unlimited, and a new item rewrites
only the last field. For an ID of several fields, a digest has the form KEY:VERSION, and the last one of a key is the
version that was written last.
"""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final

FIELD_DIGESTS_MAX: Final = 1_000
UNLISTED_MIN: Final = 1_000
"""The least number of digests that are kept for items which the server no longer lists."""


def digest(content: bytes) -> str:
    """Return the short hash by which content is recognized."""
    return blake2b(content, digest_size=8).hexdigest()


class SeenItems:
    """A set of digests that retains every item that the server still lists."""

    def __init__(self, position: dict[str, Any]) -> None:
        """Take the digests out of a stored position."""
        names = [name for name in position if name.partition(" ")[0] == "seen"]
        self._fields: dict[int, list[str]] = dict(
            sorted((int(name.partition(" ")[2] or 0), list(position.pop(name))) for name in names)
        )
        self._all = {digest for digests in self._fields.values() for digest in digests}
        self._listed: set[str] = set()  # since the last call to `prune`
        self._latest = self._latest_versions()

    def _latest_versions(self) -> dict[str, str]:
        return {
            item.partition(":")[0]: item for items in self._fields.values() for item in items if ":" in item
        }

    def latest(self, key: str) -> str | None:
        """Return the last digest that was added for a key."""
        return self._latest.get(key)

    def __contains__(self, item: object) -> bool:
        return item in self._all

    def add(self, item: str) -> bool:
        """Record that the server lists an item, and return whether it is new."""
        self._listed.add(item)
        if item in self._all:
            return False
        self._all.add(item)
        if ":" in item:
            self._latest[item.partition(":")[0]] = item
        last = next(reversed(self._fields), 0)
        if len(self._fields.get(last, ())) >= FIELD_DIGESTS_MAX:
            last += 1
        self._fields[last] = [*self._fields.get(last, ()), item]  # earlier positions share the old list
        return True

    def renew(self, items: list[str]) -> None:
        """Make some digests the latest of their keys."""
        if items:
            self._remove(items)
        for item in items:
            self.add(item)

    def prune(self, *, keep_unlisted: bool) -> None:
        """Remove the digests that were not listed since the last call.

        Args:
            keep_unlisted: Whether to keep the newest of them, at least as many as were listed. Items can move
                between pages during a poll, or disappear and return.
        """
        listed, self._listed = self._listed, set()
        kept = max(UNLISTED_MIN, len(listed)) if keep_unlisted else 0
        if len(self._all) - len(listed) <= 2 * kept:
            return
        unlisted = [digest for digests in self._fields.values() for digest in digests if digest not in listed]
        self._remove(unlisted[: len(unlisted) - kept])

    def _remove(self, items: list[str]) -> None:
        self._all.difference_update(items)
        remaining = {
            number: [digest for digest in digests if digest in self._all]
            for number, digests in self._fields.items()
        }
        self._fields = {number: digests for number, digests in remaining.items() if digests}
        self._latest = self._latest_versions()

    def fields(self) -> Mapping[str, list[str]]:
        """Return the fields to store in the position."""
        return {f"seen {number}" if number else "seen": digests for number, digests in self._fields.items()}
