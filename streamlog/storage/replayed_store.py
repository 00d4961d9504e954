"""Read a store of a crashed directory as recovery would leave it, without writing anything.

`ReplayedStore` stands in for a read-only `lmdb.Environment`. It reads the B-tree of one snapshot from the data
file, and applies the journal's changes to each leaf in memory.

It takes no lock, so an owner can arrive at any time. An owner changes the file's meta pages before it can reuse
a page of the snapshot. They are therefore checked after every read, and ClosedError makes the reader start again.
"""

import os
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Mapping
from struct import error as struct_error
from typing import Final, NamedTuple

from streamlog.errors import ClosedError, StorageError
from streamlog.runtime import platform
from streamlog.storage import filesystem, pages
from streamlog.storage.journal_format import (
    META,
    PAGE_HEADER_BYTES,
    page_bytes_of,
    transaction_id_of,
    used_bytes,
)

_ABOVE_ALL_KEYS: Final = b"\xff" * 512
_BRANCHES_MAX: Final = 256
"""The number of parsed branch pages to keep."""


class _Leaf(NamedTuple):
    """All entries from the key `low` up to, but not including, the key `high`."""

    low: bytes
    high: bytes
    keys: list[bytes]
    values: list[bytes | pages.LargeValue]


_NO_LEAF: Final = _Leaf(b"", b"", [], [])


class ReplayedStore:
    """The snapshot `meta` of a data file, with the `changes` of some later commits. A change to None deletes."""

    def __init__(self, file: str, meta: bytes, changes: Mapping[bytes, bytes | None], commits: int) -> None:
        """Raises OSError. No other process may be using the file."""
        self._path = file
        self._changes = changes
        self._changed_keys = sorted(changes)
        self._page_bytes = page_bytes_of(meta)
        self._id = transaction_id_of(meta) + commits
        self._tree = META.unpack(meta)[pages.MAIN_TREE]
        self._branches: dict[int, tuple[list[bytes], list[int]]] = {}
        self._latest = _NO_LEAF
        self._file = open(file, "rb", 0, opener=platform.open_descriptor)  # noqa: SIM115 (see `release`)
        self._status = os.fstat(self._file.fileno())
        self._file_bytes = used_bytes(self._file.fileno())
        self._meta_pages = self._read_meta_pages()

    def release(self) -> None:
        """Close the file. Later reads raise ClosedError."""
        self._file.close()

    def check_current(self) -> None:
        """Raise ClosedError if an owner has opened the store, or StorageError if its file was replaced."""
        try:
            is_same_file = os.path.samestat(self._status, os.stat(self._path))
        except OSError:
            is_same_file = False
        if not is_same_file:
            raise StorageError(
                f"{self._path} was replaced or deleted while it was being read; open the directory again",
                path=self._path,
            )
        self._check_unchanged()

    # -- the methods of lmdb.Environment and lmdb.Transaction --------------------------------------------------

    def begin(self, *_: object) -> ReplayedStore:
        self.check_current()
        return self

    def id(self) -> int:
        return self._id

    def get(self, key: bytes) -> memoryview | None:
        cursor = self.cursor()
        return cursor.value() if cursor.set_key(key) else None

    def cursor(self) -> _Cursor:
        return _Cursor(self)

    def abort(self) -> None:
        """Do nothing, since a snapshot holds no resources."""

    close = abort

    def info(self) -> dict[str, int]:
        self.check_current()  # the last ID never changes, although an owner may have committed since
        size = self._file_bytes
        return {"last_txnid": self._id, "last_pgno": size // self._page_bytes - 1, "map_size": size}

    def stat(self) -> dict[str, int]:
        """Return the sizes of the snapshot, without the changes."""
        names = ("depth", "branch_pages", "leaf_pages", "overflow_pages", "entries")
        return {"psize": self._page_bytes, **dict(zip(names, self._tree, strict=False))}

    def readers(self) -> str:
        return "(no reader locks)\n"

    def reader_check(self) -> int:
        return 0

    # -- pages -----------------------------------------------------------------------------------------------

    def leaf_of(self, key: bytes, *, just_below: bool = False) -> _Leaf:
        """Return the leaf whose range includes a key, or the keys just below it."""
        leaf = self._latest
        if just_below or not leaf.low <= key < leaf.high:
            leaf = self._find_leaf(key, just_below)
            self._latest = leaf
        return leaf

    def _find_leaf(self, key: bytes, just_below: bool) -> _Leaf:
        depth = self._tree[0]
        number = self._tree[-1]
        low = b""
        high = _ABOVE_ALL_KEYS
        for _ in range(depth - 1):
            bounds, children = self._branch(number)
            index = (bisect_left if just_below else bisect_right)(bounds, key)
            low = bounds[index - 1] if index else low
            high = bounds[index] if index < len(bounds) else high
            number = children[index]
        found = dict(pages.items(self._page(number, pages.LEAF))) if depth else {}
        for changed in self._changed_keys[
            bisect_left(self._changed_keys, low) : bisect_left(self._changed_keys, high)
        ]:
            if (value := self._changes[changed]) is None:
                found.pop(changed, None)
            else:
                found[changed] = value
        keys = sorted(found)
        if keys and not low <= keys[0] <= keys[-1] < high:
            raise struct_error(f"page {number} has keys that belong to other pages")
        return _Leaf(low, high, keys, [found[key] for key in keys])

    def _branch(self, number: int) -> tuple[list[bytes], list[int]]:
        branch = self._branches.get(number)
        if branch is None:
            page = self._page(number, pages.BRANCH)
            branch = list(pages.separators(page)), list(pages.child_pages(page))
            if not branch[1]:
                raise struct_error(f"page {number} is empty")
            if len(self._branches) >= _BRANCHES_MAX:
                self._branches = {}
            self._branches[number] = branch
        return branch

    def _page(self, number: int, kind: int) -> bytes:
        try:
            return pages.read_page(self._descriptor(), self._page_bytes, number, kind)
        except OSError as error:
            raise self._unreadable(error) from error
        finally:
            self._check_unchanged()

    def large_value(self, value: pages.LargeValue) -> bytes:
        start = value.page * self._page_bytes + PAGE_HEADER_BYTES
        if start + value.size > self._status.st_size:
            raise struct_error(f"the value in page {value.page} ends after the file")
        data = self._read(value.size, start)
        self._check_unchanged()
        return data

    def _check_unchanged(self) -> None:
        if self._read_meta_pages() != self._meta_pages:
            raise ClosedError(f"an owner has opened {self._path} since this reader did")

    def _read_meta_pages(self) -> bytes:
        return self._read(self._page_bytes + PAGE_HEADER_BYTES + META.size, 0)

    def _read(self, size: int, position: int) -> bytes:
        try:
            return platform.pread(self._descriptor(), size, position)
        except OSError as error:
            raise self._unreadable(error) from error

    def _descriptor(self) -> int:
        try:
            return self._file.fileno()
        except ValueError:
            raise ClosedError(f"the store {self._path} is closed") from None

    def _unreadable(self, error: OSError) -> StorageError:
        return filesystem.failed(f"read {self._path}", self._path, error)


class _Cursor:
    """The reading methods of `lmdb.Cursor`."""

    def __init__(self, store: ReplayedStore) -> None:
        self._store = store
        self._leaf = _NO_LEAF
        self._index = 0

    @property
    def _is_positioned(self) -> bool:
        return 0 <= self._index < len(self._leaf.keys)

    def set_range(self, key: bytes) -> bool:
        key = bytes(key)
        self._leaf = self._store.leaf_of(key)
        self._index = bisect_left(self._leaf.keys, key) - 1
        return self.next()

    def set_key(self, key: bytes) -> bool:
        if not (self.set_range(key) and self.key() == key):
            self._leaf = _NO_LEAF
        return self._is_positioned

    def first(self) -> bool:
        return self.set_range(b"")

    def last(self) -> bool:
        self._leaf = self._store.leaf_of(_ABOVE_ALL_KEYS, just_below=True)
        self._index = len(self._leaf.keys)
        return self.prev()

    def next(self) -> bool:
        self._index = min(self._index + 1, len(self._leaf.keys))
        while not self._is_positioned and self._leaf.high != _ABOVE_ALL_KEYS:
            self._leaf = self._store.leaf_of(self._leaf.high)
            self._index = 0
        return self._is_positioned

    def prev(self) -> bool:
        if self._leaf is _NO_LEAF:
            return self.last()
        self._index = max(self._index - 1, -1)
        while not self._is_positioned and self._leaf.low:
            self._leaf = self._store.leaf_of(self._leaf.low, just_below=True)
            self._index = len(self._leaf.keys) - 1
        return self._is_positioned

    def key(self) -> memoryview:
        return memoryview(self._leaf.keys[self._index] if self._is_positioned else b"")

    def value(self) -> memoryview:
        value = self._leaf.values[self._index] if self._is_positioned else b""
        return memoryview(value if isinstance(value, bytes) else self._store.large_value(value))

    def item(self) -> tuple[memoryview, memoryview]:
        return self.key(), self.value()

    def iternext(self, keys: bool = True, values: bool = True) -> Iterator[object]:
        read = self.item if keys and values else self.key if keys else self.value
        has_entry = self._is_positioned or self.first()
        while has_entry:
            yield read()
            has_entry = self.next()

    __iter__ = iternext
