"""Digests of the rows that a query source has copied at one value of the incrementing column.

    {"after": "2026-01-05 10:00:00", "seen 0": "base64 of up to 4,096 digests", "seen 1": ..., "null 0": ...}

The digests are split across fields because only the fields that have changed are stored after a batch.
"""

from base64 import b64decode, b64encode
from collections import Counter
from collections.abc import Callable, Mapping
from hashlib import blake2b
from typing import Any, Final

DIGEST_BYTES: Final = 8
FIELD_BYTES: Final = 4_096 * DIGEST_BYTES


class SeenRows:
    """A multiset of rows, since a table without a primary key can hold identical ones."""

    def __init__(self, position: Mapping[str, Any], prefix: str = "seen") -> None:
        """Restore the rows from the fields of a position."""
        self._prefix = prefix
        self._digests = bytearray()
        self._full_fields: dict[str, str] = {}
        self._unmatched = Counter[bytes]()
        while (field := f"{prefix} {len(self._digests) // FIELD_BYTES}") in position:
            self._digests += b64decode(position[field])
            if len(self._digests) % FIELD_BYTES or not position[field]:
                break

    def __len__(self) -> int:
        return len(self._digests) // DIGEST_BYTES

    def fields(self) -> dict[str, str]:
        """Return the fields to store in the position."""
        fields = dict(self._full_fields)
        for start in range(len(fields) * FIELD_BYTES, len(self._digests), FIELD_BYTES):
            name, digests = f"{self._prefix} {len(fields)}", self._digests[start : start + FIELD_BYTES]
            fields[name] = b64encode(digests).decode()
            if len(digests) == FIELD_BYTES:
                self._full_fields[name] = fields[name]
        return fields

    def matcher(self) -> Callable[[bytes], bool]:
        """Return a function for one pass over the rows. It adds a row and returns `True` if the row is new."""
        digests = bytes(self._digests)
        unmatched = Counter(digests[at : at + DIGEST_BYTES] for at in range(0, len(digests), DIGEST_BYTES))
        self._unmatched = unmatched

        def is_new(row: bytes) -> bool:
            digest = blake2b(row, digest_size=DIGEST_BYTES).digest()
            if unmatched.get(digest):
                unmatched[digest] -= 1
                return False
            self._digests += digest
            return True

        return is_new

    def drop_unmatched(self) -> None:
        """Remove the rows that the last pass did not find. The last digest fills each gap, so few fields change."""
        unmatched, self._unmatched = +self._unmatched, Counter()
        digests = self._digests
        for at in reversed(range(0, len(digests) if unmatched else 0, DIGEST_BYTES)):
            if unmatched.get(digest := bytes(digests[at : at + DIGEST_BYTES])):
                unmatched[digest] -= 1
                digests[at : at + DIGEST_BYTES] = digests[-DIGEST_BYTES:]
                del digests[-DIGEST_BYTES:]
                self._full_fields = {}
