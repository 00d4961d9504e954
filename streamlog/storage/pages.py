"""The layout of LMDB's pages, for the code that reads a data file without LMDB.

Source: the layouts of MDB_page, MDB_node and MDB_db in mdb.c of LMDB 0.9.
"""

from collections.abc import Iterator
from struct import Struct
from struct import error as struct_error
from typing import Final, NamedTuple

from streamlog.runtime import platform

_PAGE: Final = Struct("NHHHH")
"""The page's number, padding, flags, and the bounds of its free space."""
OVERFLOW_PAGE: Final = Struct("NHHI")
"""The page's number, padding, flags, and the number of pages that the value occupies."""
_NODE: Final = Struct("IHH")
"""The size of the value, flags and the size of the key. In a branch, the first two hold the child's number."""
_PAGE_NUMBER: Final = Struct("N")
BRANCH = 1
LEAF = 2
OVERFLOW = 4
_HAS_OVERFLOW: Final = 1
# The fields of a meta page for each tree: depth, branch pages, leaf pages, overflow pages, entries and root.
FREE_LIST = slice(6, 12)
MAIN_TREE = slice(14, 20)


class LargeValue(NamedTuple):
    """A value that is stored in pages of its own."""

    page: int
    size: int


def read_page(descriptor: int, page_bytes: int, number: int, kind: int) -> bytes:
    """Read a page. Raises OSError, or struct.error if it is not the expected page."""
    page = platform.pread(descriptor, page_bytes, number * page_bytes) if number < 2**40 else b""
    stored_number, _, flags, _, _ = _PAGE.unpack_from(page)
    if stored_number != number or not flags & kind:
        raise struct_error(f"page {number} has the wrong header")
    return page


def child_pages(branch: bytes) -> Iterator[int]:
    for position in _node_positions(branch):
        low, high, _ = _NODE.unpack_from(branch, position)
        yield low | high << 32 if _PAGE_NUMBER.size > 4 else low


def separators(branch: bytes) -> Iterator[bytes]:
    """Yield the lowest key of each child of a branch but the first."""
    for position in _node_positions(branch)[1:]:
        start = position + _NODE.size
        yield branch[start : start + _NODE.unpack_from(branch, position)[2]]


def large_value_pages(leaf: bytes) -> Iterator[int]:
    """Yield the first page of each large value of a leaf."""
    for position in _node_positions(leaf):
        _, flags, key_bytes = _NODE.unpack_from(leaf, position)
        if flags & _HAS_OVERFLOW:
            yield _PAGE_NUMBER.unpack_from(leaf, position + _NODE.size + key_bytes)[0]


def items(leaf: bytes) -> Iterator[tuple[bytes, bytes | LargeValue]]:
    """Yield the keys and values of a leaf."""
    for position in _node_positions(leaf):
        size, flags, key_bytes = _NODE.unpack_from(leaf, position)
        start = position + _NODE.size + key_bytes
        key = leaf[start - key_bytes : start]
        if flags & _HAS_OVERFLOW:
            yield key, LargeValue(_PAGE_NUMBER.unpack_from(leaf, start)[0], size)
        else:
            yield key, leaf[start : start + size]


def _node_positions(page: bytes) -> tuple[int, ...]:
    _, _, _, end, _ = _PAGE.unpack_from(page)
    return Struct(f"{(end - _PAGE.size) // 2}H").unpack_from(page, _PAGE.size)
