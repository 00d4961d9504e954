"""Keep the old windows of a store on disk, in blocks, so that a window is moved there at little cost.

    <store> w <start>            -->  [highest timestamp, number of entries, number of blocks]
    <store> b <start> <block>    -->  [number of blocks, {key: value}]

A key's block is its CRC modulo the number of blocks, which doubles as the window grows. A late record therefore
rewrites one small block. Each block repeats that number, so that a reader in another thread needs no lock.

`archive_files.py` has the files. The changelog remains the source of truth.
"""

from collections.abc import Callable, Iterator, Mapping
from itertools import islice
from struct import Struct
from typing import Any, Final
from zlib import crc32

import msgspec

from streamlog.streams.rows.typedefs import Value
from streamlog.streams.tasks.disk import decoded_state
from streamlog.streams.tasks.stream_time import UNLIMITED
lazy from streamlog.streams.rows.formats import Format
lazy from streamlog.streams.tasks.archive_files import ArchiveFile, Lease

BLOCK_ENTRIES: Final = 64
Block = dict[bytes, bytes]
_pack: Final = Struct(">QcQI").pack
_ZERO: Final = 2**62
"""The stored form of the start 0. The windows by which SQL expires groups can start earlier."""
_encode: Final = msgspec.msgpack.Encoder().encode
_decode_header: Final = msgspec.msgpack.Decoder(tuple[int, int, int]).decode
_decode_block: Final = msgspec.msgpack.Decoder(tuple[int, Block]).decode


def _key(number: int, kind: bytes, start_ms: int, block: int) -> bytes:
    return _pack(number, kind, max(0, start_ms + _ZERO), block)


class WindowArchive:
    """The old windows of one store. Any thread may read them. Changes become visible with `flush`."""

    def __init__(self, format: Format, open_file: Callable[[], ArchiveFile]) -> None:
        self.format = format
        self._open_file = open_file
        self.lease: Lease | None = None
        """Its place in the file, once it has been written."""
        self.first_ms = UNLIMITED
        """No window starts earlier."""
        self._puts: list[tuple[bytes, int, int, bytes]] = []
        self._dropped: list[int] = []

    def window(self, start_ms: int) -> ArchivedWindow:
        """Return a window, which is empty if it does not exist."""
        header = self.get(b"w", start_ms, 0)
        return ArchivedWindow(self, start_ms, *(_decode_header(header) if header else (-1, 0, 1)))

    def windows(self, first_ms: int, last_ms: int) -> Iterator[ArchivedWindow]:
        """Yield the windows that start from `first_ms` to `last_ms`, in order."""
        for key, header in self.items(b"w", first_ms, last_ms):
            yield ArchivedWindow(self, int.from_bytes(key[9:17], "big") - _ZERO, *_decode_header(header))

    def get(self, kind: bytes, start_ms: int, block: int) -> bytes | None:
        lease = self.lease
        return None if lease is None else lease.file.store.get(_key(lease.number, kind, start_ms, block))

    def items(self, kind: bytes, first_ms: int, last_ms: int) -> Iterator[tuple[bytes, bytes]]:
        if (lease := self.lease) is not None and last_ms >= first_ms:
            bounds = _key(lease.number, kind, first_ms, 0), _key(lease.number, kind, last_ms + 1, 0)
            yield from lease.file.store.items(*bounds)

    def put(self, kind: bytes, start_ms: int, block: int, value: object) -> None:
        self.first_ms = min(self.first_ms, start_ms)
        self._puts.append((kind, start_ms, block, _encode(value)))

    def drop(self, start_ms: int) -> None:
        self._dropped.append(start_ms)

    def expire(self, last_ms: int) -> int:
        """Delete the windows that start up to a time, and return the number of their entries."""
        sizes = {window.start_ms: len(window) for window in self.windows(self.first_ms, last_ms)}
        self._dropped += sizes
        self.flush()
        self.first_ms = next((window.start_ms for window in self.windows(last_ms, UNLIMITED)), UNLIMITED)
        return sum(sizes.values())

    def flush(self) -> None:
        """Write the changes of all windows at once."""
        if self._puts and self.lease is None:
            self.lease = self._open_file().lease()
        if self.lease is None or not (self._puts or self._dropped):
            return
        store, number = self.lease.file.store, self.lease.number
        puts, dropped, self._puts, self._dropped = self._puts, self._dropped, [], []
        deletes = [key for ms in dropped for kind in (b"w", b"b") for key, _ in self.items(kind, ms, ms)]
        store.write([(_key(number, kind, ms, block), data) for kind, ms, block, data in puts], deletes)
        self.lease.file.sweep()


class ArchivedWindow(Mapping[bytes, Any]):
    """The committed entries of one window, with the methods of `DiskEntries`. It is valid for one batch or read."""

    def __init__(
        self, archive: WindowArchive, start_ms: int, newest_ms: int, count: int, blocks: int
    ) -> None:
        self._archive = archive
        self.start_ms, self.newest_ms = start_ms, newest_ms
        self._count, self._block_count = count, blocks
        self._blocks: dict[int, Block] = {}

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, key: bytes) -> Value:
        return decoded_state(self._archive.format.decode_one, self._block_of(key)[key])

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.stored())

    def load(self, key: bytes | None) -> Value:
        """Return a key's value, or None."""
        return self.get(key) if key is not None and self._count else None

    def _block_of(self, key: bytes) -> Block:
        while (number := crc32(key) % self._block_count) not in self._blocks:
            data = self._archive.get(b"b", self.start_ms, number)
            self._block_count, self._blocks[number] = _decode_block(data) if data else (self._block_count, {})
        return self._blocks[number]

    def stored(self) -> Block:
        """Return all keys and their serialized values."""
        found: Block = {}
        for _, data in self._archive.items(b"b", self.start_ms, self.start_ms) if self._count else ():
            found |= _decode_block(data)[1]
        return found

    def items(self) -> Iterator[tuple[bytes, Value]]:  # type: ignore[override]
        return (pair for keys, values in self.parts(1000) for pair in zip(keys, values, strict=True))

    def parts(self, count: int) -> Iterator[tuple[list[Any], list[Value]]]:
        """Yield keys and values, at most `count` at a time."""
        for keys, values in self.stored_parts(count):
            yield keys, decoded_state(self._archive.format.decode, values)

    def stored_parts(self, count: int) -> Iterator[tuple[list[Any], list[Any]]]:
        """Yield keys and serialized values, at most `count` at a time."""
        stored = self.stored()
        keys, values = iter(stored), iter(stored.values())
        while some := list(islice(keys, count)):
            yield some, list(islice(values, count))

    def write(self, _: object, encoded: Mapping[bytes, Any]) -> None:
        """Apply serialized changes. A value of None deletes its key."""
        if self._count + len(encoded) > 2 * BLOCK_ENTRIES * self._block_count or not self._count:
            entries = {**self.stored(), **encoded}
            while len(entries) > BLOCK_ENTRIES * self._block_count:
                self._block_count *= 2
            total = self._block_count
            blocks: list[Block] = [{} for _ in range(total)]
            for key, value in entries.items():
                if value is not None:
                    blocks[crc32(key) % total][key] = value
            self._count, self._blocks = sum(map(len, blocks)), dict(enumerate(blocks))
        else:
            for key, value in encoded.items():
                block = self._block_of(key)
                self._count += (value is not None) - (block.pop(key, None) is not None)
                if value is not None:
                    block[key] = value
        if not self._count:
            self.clear()
            return
        for number, block in self._blocks.items():
            self._archive.put(b"b", self.start_ms, number, (self._block_count, block))
        self._archive.put(b"w", self.start_ms, 0, (self.newest_ms, self._count, self._block_count))
        self._blocks = {}

    def clear(self) -> None:
        self._count = 0
        self._archive.drop(self.start_ms)
