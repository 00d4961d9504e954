"""Recognize the files of a store that are still as a sink has written them, and so may be replaced.

    _checksums/NAME.json    [1234, null]    the CRC-32 values that the file may have, or null if it may be missing

A list is extended before its file changes, and shortened afterwards, so an interrupted change is still the sink's.
"""

import zlib
from collections.abc import Iterable
from typing import Final

import msgspec

from streamlog.connectors.files.stores import Store

_PREFIX: Final = "_checksums/"
_SUFFIX: Final = ".json"


class OwnFiles:
    """Writes files together with their checksums."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def names(self) -> list[str]:
        """Return the files that have a checksum, whether or not they exist."""
        names = (name for name in self._store.walk() if name.startswith(_PREFIX))
        return [name.removeprefix(_PREFIX).removesuffix(_SUFFIX) for name in names]

    def first_changed(self, names: Iterable[str]) -> str | None:
        """Return a file that has no checksum, or does not match it."""
        changed = (
            name for name in sorted(names) if _checksum(self._store.get(name)) not in self._allowed(name)
        )
        return next(changed, None)

    def put(self, name: str, content: bytes) -> None:
        """Create or replace a file, unless it has this content."""
        allowed = self._allowed(name)
        if allowed != [_checksum(content)] or self._store.get(name) != content:
            self._allow(name, [*(allowed or [None]), _checksum(content)])
            self._store.put(name, content)
            self._allow(name, [_checksum(content)])

    def convert(self, name: str, old: bytes, new: bytes) -> None:
        """Replace a file's content. That does not make it the sink's own."""
        (self if _checksum(old) in self._allowed(name) else self._store).put(name, new)

    def delete(self, name: str) -> None:
        """Delete a file and its checksum, if they exist."""
        if allowed := self._allowed(name):
            self._allow(name, [*allowed, None])
        self._store.delete(name)
        self._store.delete(_PREFIX + name + _SUFFIX)

    def _allowed(self, name: str) -> list[int | None]:
        return msgspec.json.decode(self._store.get(_PREFIX + name + _SUFFIX) or b"[]", type=list[int | None])

    def _allow(self, name: str, checksums: list[int | None]) -> None:
        self._store.put(_PREFIX + name + _SUFFIX, msgspec.json.encode(checksums))


def _checksum(content: bytes | None) -> int | None:
    return None if content is None else zlib.crc32(content)
