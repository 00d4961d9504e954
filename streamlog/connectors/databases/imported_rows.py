"""The key and a digest of each row that a table import has copied, stored in fields of its position.

    {"seen TOPIC_ID 0": "base64 of a compressed map from keys to digests", "seen TOPIC_ID 1": ...}

A key stays in the field to which it was first added. Fields thus follow the order in which the table is read,
and a batch rewrites few of them.
"""

import zlib
from base64 import b64decode, b64encode
from collections.abc import Iterable
from typing import Final

import msgspec

from streamlog.connectors.running.positions import TrackedPosition

FIELD_BYTES: Final = 32 * 1024
"""The total size of the keys at which a field is full."""


class ImportedRows:
    """The rows in one topic."""

    def __init__(self, position: TrackedPosition, topic_id: str) -> None:
        self._position, self._prefix = position, f"seen {topic_id} "
        self._chunks: list[dict[bytes, int]] = []
        while (field := position.get(f"{self._prefix}{len(self._chunks)}")) is not None:
            self._chunks.append(msgspec.msgpack.decode(zlib.decompress(b64decode(field))))
        self._numbers = {key: number for number, chunk in enumerate(self._chunks) for key in chunk}
        self._last_bytes = sum(map(len, self._chunks[-1])) if self._chunks else FIELD_BYTES

    def digests(self) -> dict[bytes, int]:
        """Return a new dict with the digest of each key."""
        return {key: digest for chunk in self._chunks for key, digest in chunk.items()}

    def update(self, changes: Iterable[tuple[bytes, int | None]]) -> None:
        """Store the digests of distinct keys in the position. None removes a key."""
        changed = set()
        for key, digest in changes:
            number = self._numbers.get(key)
            if number is None:
                if self._last_bytes >= FIELD_BYTES:
                    self._chunks.append({})
                    self._last_bytes = 0
                self._last_bytes += len(key)
                number = len(self._chunks) - 1
            if digest is None:
                self._chunks[number].pop(key, None)
            else:
                self._chunks[number][key] = digest
            changed.add(number)
        for number in changed:
            name, encoded = f"{self._prefix}{number}", msgspec.msgpack.encode(self._chunks[number])
            self._position[name] = b64encode(zlib.compress(encoded, 1)).decode()
            self._position.changed.add(name)

    def clear(self) -> None:
        """Remove all fields from the position."""
        for number in range(len(self._chunks)):
            del self._position[f"{self._prefix}{number}"]
            self._position.changed.add(f"{self._prefix}{number}")
