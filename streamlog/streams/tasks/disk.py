"""Keep a store's entries on disk, with a cache of decoded values, for state that is larger than memory.

    <section> k <key>               -->  <number>                     long keys: <section> h <SHA-256>
    <section> v <number>            -->  <key length> <key> <value>

A section is one window, or the whole store if it has no windows. Keys are numbered as they are inserted, so they
are iterated in the same order as those of a dict, and results do not depend on where state is kept.

Each store has its own region in a file (see `disk_files.py`). The changelog remains the source of truth. A region
is reused only after a clean stop (see `disk_reuse.py`), so nothing here has to survive a crash.

Invariant: only the thread that writes to a store changes its cache. Otherwise a reader could cache a value that
was replaced while it was reading.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import count, islice
from typing import Any, Final
lazy from hashlib import sha256

from streamlog.errors import ClosedError, DeserializationError
from streamlog.errors.schemas import is_fault_of_record
from streamlog.streams.rows.typedefs import Value
lazy from streamlog.client.state_store import StateStore
lazy from streamlog.streams.rows.formats import Format

CACHED_MAX: Final = 100_000
"""The number of values of one store, over all of its windows, that stay in memory."""
KEY_BYTES_MAX: Final = 400
"""Longer keys are indexed by their hash, because LMDB limits the size of keys."""
_ABSENT: Final = (None, None)


class DiskRegion:
    """The part of a state store whose keys have one prefix. The methods are those of `StateStore`."""

    def __init__(self, store: StateStore, number: int = 0, numbers: Iterator[int] | None = None) -> None:
        self._store, self._prefix = store, number.to_bytes(8, "big")
        self.numbers = numbers or count()
        """The unused numbers for sections and keys."""
        self._is_released = False

    @property
    def number(self) -> int:
        return int.from_bytes(self._prefix, "big")

    def swap(self, other: DiskRegion) -> None:
        """Exchange all entries with another region of the same file."""
        self._prefix, other._prefix = other._prefix, self._prefix

    def get(self, key: bytes) -> bytes | None:
        value = self._store.get(self._prefix + key)
        self._check_kept()
        return value

    def write(self, puts: Iterable[tuple[bytes, bytes]], deletes: Iterable[bytes]) -> None:
        self._check_kept()
        prefix = self._prefix
        self._store.write([(prefix + key, value) for key, value in puts], [prefix + key for key in deletes])

    def values(self, start: bytes, end: bytes) -> Iterator[bytes]:
        yield from (value for _, value in self._store.items(self._prefix + start, self._prefix + end))
        self._check_kept()

    def delete_range(self, start: bytes, end: bytes) -> None:
        self._store.delete_range(self._prefix + start, self._prefix + end)

    def release(self) -> None:
        """Delete the entries. A thread that is still reading them gets ClosedError."""
        self._is_released = True
        self.delete_range(b"", b"\xff")

    def _check_kept(self) -> None:
        if self._is_released:
            raise ClosedError("this partition of the store is no longer open")


class DiskFile:
    """The region and the cache that the sections of one store share."""

    def __init__(self, disk: DiskRegion, format: Format) -> None:
        self.disk, self.format = disk, format
        self.cache: dict[bytes, tuple[bytes | None, Value]] = {}
        """The number and value for each index key. Both are None for a key that is known to be absent."""

    def trim_cache(self) -> None:
        """Evict the older entries if the cache is full."""
        if len(self.cache) > CACHED_MAX:
            self.cache = dict(islice(self.cache.items(), len(self.cache) - CACHED_MAX // 2, None))


class DiskEntries(Mapping[bytes, Any]):
    """The committed entries of one section. Any thread may use the methods of `Mapping`."""

    __slots__ = ("_file", "_section", "_count")

    def __init__(self, file: DiskFile) -> None:
        self._file = file
        self._section = next(file.disk.numbers).to_bytes(8, "big")
        self._count = 0

    def layout(self) -> tuple[bytes, int]:
        """Return the section and the number of its entries."""
        return self._section, self._count

    def adopt(self, section: bytes, count: int) -> None:
        """Continue with the entries that `layout` has described."""
        self._section, self._count = section, count

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, key: bytes) -> Value:
        value = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def __iter__(self) -> Iterator[bytes]:
        return (key for key, _ in self._stored())

    def get(self, key: bytes, default: Value = None) -> Value:
        index_key = self._index_key(key)
        value = (self._file.cache.get(index_key) or self._read(index_key))[1]
        return default if value is None else value

    def load(self, key: bytes | None) -> Value:
        """Return a key's value or None, and cache it. Only the thread that writes may call this."""
        if key is None:
            return None
        index_key = self._index_key(key)
        found = self._file.cache.get(index_key)
        if found is None:
            found = self._file.cache[index_key] = self._read(index_key)
            self._file.trim_cache()
        return found[1]

    def write(self, values: Mapping[bytes, Value], encoded: Mapping[bytes, bytes | None]) -> None:
        """Apply changes in one write. A value of None deletes its key."""
        file, prefix = self._file, self._section + b"v"
        puts: list[tuple[bytes, bytes]] = []
        deletes: list[bytes] = []
        cached: dict[bytes, tuple[bytes | None, Any]] = {}
        added = 0
        for key, value in values.items():
            index_key = self._index_key(key)
            number = file.cache[index_key][0] if index_key in file.cache else file.disk.get(index_key)
            if value is None:
                cached[index_key] = _ABSENT
                if number is not None:
                    deletes += (index_key, prefix + number)
                    added -= 1
                continue
            if number is None:
                number = next(file.disk.numbers).to_bytes(8, "big")
                puts.append((index_key, number))
                added += 1
            puts.append((prefix + number, len(key).to_bytes(4, "big") + key + (encoded[key] or b"")))
            cached[index_key] = number, value
        file.disk.write(puts, deletes)
        self._count += added
        file.cache.update(cached)
        file.trim_cache()

    def items(self) -> Iterator[tuple[bytes, Value]]:  # type: ignore[override]
        return (pair for keys, values in self.parts(1000) for pair in zip(keys, values, strict=True))

    def parts(self, count: int) -> Iterator[tuple[list[Any], list[Value]]]:
        """Yield keys and values, at most `count` at a time."""
        pairs = self._stored()
        while some := list(islice(pairs, count)):
            yield (
                [key for key, _ in some],
                decoded_state(self._file.format.decode, [value for _, value in some]),
            )

    def clear(self) -> None:
        """Delete the section. Its cached values are never read again, because its number is not reused."""
        self._count = 0
        self._file.disk.delete_range(self._section, self._section + b"\xff")

    def _index_key(self, key: bytes) -> bytes:
        if len(key) <= KEY_BYTES_MAX:
            return self._section + b"k" + key
        return self._section + b"h" + sha256(key).digest()

    def _read(self, index_key: bytes) -> tuple[bytes | None, Any]:
        number = self._file.disk.get(index_key)
        data = None if number is None else self._file.disk.get(self._section + b"v" + number)
        return (
            _ABSENT
            if data is None
            else (number, decoded_state(self._file.format.decode_one, _split(data)[1]))
        )

    def _stored(self) -> Iterator[tuple[bytes, bytes]]:
        return map(_split, self._file.disk.values(self._section + b"v", self._section + b"w"))


def _split(data: bytes) -> tuple[bytes, bytes]:
    end = 4 + int.from_bytes(data[:4], "big")
    return data[4:end], data[end:]


def decoded_state(decode: Callable[[Any], Any], stored: object) -> Any:
    """Decode stored values. If a class has been edited, the error policy must not blame the current record."""
    try:
        return decode(stored)
    except Exception as error:
        if not is_fault_of_record(error):
            raise
        raise DeserializationError(f"cannot decode stored state: {error}", is_state=True) from error
