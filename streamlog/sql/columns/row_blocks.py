"""Some current rows of one partition, with the columns that queries have decoded from them. This module does no I/O.

A block's rows never change, so queries read it without a lock. A change makes a new block, which inherits the columns
and decodes only the changed rows of each when it is next used.
"""

from array import array
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from sys import getsizeof
from typing import Any, Final

from msgspec import Struct

from streamlog.client.topics.stored_rows import offsets_and_times
lazy from streamlog.columns import Columns

BLOCK_ROWS = 4_096
"""The most rows in a block. Tests lower it."""
PATCHES_MAX: Final = 64
"""The number of changed rows above which a block is decoded again. Finding each takes a search."""
ROW_BYTES: Final = 80
"""The memory of a row without columns: four list entries, and one in the table's dict of blocks."""
type Unpack = Callable[[int, Sequence[bytes], Sequence[bytes]], "Columns"]
"""Takes a partition, keys and their packed rows, and returns the records."""
type Decode = Callable[["Columns"], Sequence[Any] | None]
"""Returns a value for each record, or None if the values must not be kept."""


class _Column(Struct):
    values: list[Any]
    stale_keys: frozenset[bytes]
    size_bytes: int


class RowBlock:
    """The rows and columns of one block. Threads may decode a column concurrently, and the last result stays."""

    __slots__ = ("_columns", "_packed", "_unpack", "keys", "offsets", "oldest_ms", "partition", "times")

    def __init__(self, partition: int, keys: list[bytes], packed: list[bytes], unpack: Unpack) -> None:
        self.partition = partition
        self.keys = keys
        self._packed = packed
        self._unpack = unpack
        offsets, times = offsets_and_times(packed)
        self.offsets, self.times = array("q", offsets), array("q", times)
        self.oldest_ms = min(times, default=0)
        """No row is older than this."""
        self._columns: dict[Hashable, _Column] = {}

    def records(self, rows: Iterable[int] | None = None) -> Columns:
        """Return the records with some indexes, or all."""
        if rows is None:
            return self._unpack(self.partition, self.keys, self._packed)
        rows = list(rows)
        return self._unpack(
            self.partition, [self.keys[row] for row in rows], [self._packed[row] for row in rows]
        )

    def changed(self, changes: Mapping[bytes, bytes | None], added: Iterable[bytes]) -> RowBlock:
        """Return the block with other packed rows for some keys, of which `added` are new. None deletes a row."""
        if len(changes) > PATCHES_MAX:
            merged = dict(zip(self.keys, self._packed, strict=True)) | dict(changes)
            rows = {key: row for key, row in merged.items() if row is not None}
            return RowBlock(self.partition, list(rows), list(rows.values()), self._unpack)
        block = RowBlock(self.partition, self.keys[:], [], self._unpack)
        block._packed, block.offsets, block.times = self._packed[:], self.offsets[:], self.times[:]
        block.oldest_ms = self.oldest_ms
        columns = {
            name: (column, column.values[:], column.stale_keys.union(changes))
            for name, column in self._columns.copy().items()
            if len(column.stale_keys) <= PATCHES_MAX  # otherwise no query has used it for long
        }
        lists: list[Any] = [block.keys, block._packed, block.offsets, block.times]
        lists += [values for _, values, _ in columns.values()]
        for key in added:
            for entries in lists:
                entries.append(key if entries is block.keys else 0)
        for key, row in changes.items():
            index = block.keys.index(key)
            if row is None:
                for entries in lists:
                    del entries[index]
            else:
                block._packed[index] = row
                [block.offsets[index]], [block.times[index]] = offsets_and_times([row])
                block.oldest_ms = min(block.oldest_ms, block.times[index])
        deleted = {key for key, row in changes.items() if row is None}
        for name, (old, values, stale_keys) in columns.items():
            block._columns[name] = _Column(values, stale_keys - deleted, old.size_bytes)
        return block

    def column(self, name: Hashable, decode: Decode, keeps: bool) -> list[Any] | None:
        """Bring a column up to date, and return it, or None if `decode` does. `keeps` allows a new one."""
        known = self._columns.get(name)
        if known is None and not keeps:
            return None
        if known is not None and not known.stale_keys:
            return known.values
        rows = None if known is None else list(map(self.keys.index, known.stale_keys))
        decoded = decode(self.records(rows))
        kinds = frozenset(map(type, decoded or ()))
        if decoded is None or not kinds.isdisjoint((list, dict)):  # a caller may change those in its result
            self._columns.pop(name, None)
            return None
        if known is None or rows is None:
            values = _shared(decoded) if str in kinds else list(decoded)
            self._columns[name] = _Column(values, frozenset(), _size_of(values))
            return values
        values = known.values[:]
        size_bytes = known.size_bytes
        for row, value in zip(rows, decoded, strict=True):
            values[row] = value
        size_bytes += sum(
            getsizeof(value) - getsizeof(known.values[row]) for row, value in zip(rows, decoded, strict=True)
        )
        self._columns[name] = _Column(values, frozenset(), size_bytes)
        return values

    def current_column(self, name: Hashable) -> list[Any] | None:
        """Return a column if none of its rows needs decoding."""
        known = self._columns.get(name)
        return None if known is None or known.stale_keys else known.values

    def size_of(self, name: Hashable) -> int:
        """Return the approximate memory of a column."""
        return 0 if (column := self._columns.get(name)) is None else column.size_bytes

    def drop(self, name: Hashable) -> None:
        self._columns.pop(name, None)


def _shared(values: Sequence[Any]) -> list[Any]:
    """Let equal strings be one object, which takes less memory and is compared faster."""
    distinct: dict[str, str] = {}
    return [distinct.setdefault(value, value) if type(value) is str else value for value in values]


def _size_of(values: list[Any]) -> int:
    return 8 * len(values) + sum(map(getsizeof, dict(zip(map(id, values), values, strict=True)).values()))
