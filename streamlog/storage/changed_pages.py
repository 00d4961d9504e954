"""Find the pages of an LMDB snapshot that an older snapshot of the same store does not have.

LMDB copies a page before it changes it. So while both snapshots are pinned, a page number that occurs in both
stands for the same subtree, and the comparison reads only the pages that differ.

Source: the layouts of MDB_page, MDB_node and MDB_db in mdb.c of LMDB 0.9.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from struct import Struct
from struct import error as struct_error
from typing import Final

from streamlog.storage.journal_format import META, page_bytes_of

_PAGE: Final = Struct("NHHHH")
"""The page's number, padding, flags, and the bounds of its free space."""
_OVERFLOW_PAGE: Final = Struct("NHHI")
"""The page's number, padding, flags, and the number of pages that the value occupies."""
_NODE: Final = Struct("IHH")
"""The size of the value, flags and the size of the key. In a branch, the first two hold the child's number."""
_PAGE_NUMBER: Final = Struct("N")
_BRANCH, _LEAF, _OVERFLOW = 1, 2, 4
_HAS_OVERFLOW: Final = 1
_DATA_VERSION: Final = 1
_TREES: Final = (slice(6, 12), slice(14, 20))
"""For the free list and the main tree: depth, branch pages, leaf pages, overflow pages, entries and root."""

Extents = dict[int, int]
"""The first page and the number of pages of each branch, leaf or large value."""


class _UnusableError(ValueError):
    """The difference is too large, or the file does not have the expected layout."""


def changed_pages(descriptor: int, old_meta: bytes, new_meta: bytes, extents_max: int) -> Extents | None:
    """Return the pages that belong to the new snapshot but not to the old one. Raises OSError.

    Returns None if a tree has lost or gained more than `extents_max` extents, or if the result does not agree
    with the page counts that LMDB keeps in the meta pages.
    """
    old, new = META.unpack(old_meta), META.unpack(new_meta)
    if new[1] != _DATA_VERSION or sys.byteorder != "little":
        return None
    reader = _TreeReader(descriptor, page_bytes_of(new_meta), extents_max)
    try:
        free_list, main = (reader.compare(old[tree], new[tree]) for tree in _TREES)
    except (_UnusableError, struct_error):
        return None
    return free_list | main


class _TreeReader:
    def __init__(self, descriptor: int, page_bytes: int, extents_max: int) -> None:
        self._descriptor, self._page_bytes, self._extents_max = descriptor, page_bytes, extents_max

    def compare(self, old_tree: tuple[int, ...], new_tree: tuple[int, ...]) -> Extents:
        """Return the extents that only the new tree has, working down from the roots one level at a time."""
        old_depth, *old_counts, _, old_root = old_tree
        new_depth, *new_counts, _, new_root = new_tree
        removed: Extents = {}
        added: Extents = {}
        old: set[int] = set()
        new: set[int] = set()
        # Leaves are at height 1. Large values are below them, if there are any.
        lowest = 0 if old_counts[-1] or new_counts[-1] else 1
        for height in range(max(old_depth, new_depth), lowest - 1, -1):
            old = {old_root} if height == old_depth > 0 else self._children(old, height + 1)
            new = {new_root} if height == new_depth > 0 else self._children(new, height + 1)
            old, new = old - new, new - old
            if max(len(removed) + len(old), len(added) + len(new)) > self._extents_max:
                raise _UnusableError
            removed |= self._extents(old, height)
            added |= self._extents(new, height)
        if sum(added.values()) - sum(removed.values()) != sum(new_counts) - sum(old_counts):
            raise _UnusableError
        return added

    def _extents(self, pages: set[int], height: int) -> Extents:
        if height:
            return dict.fromkeys(pages, 1)
        return {page: _OVERFLOW_PAGE.unpack_from(self._read(page, _OVERFLOW))[-1] for page in pages}

    def _children(self, pages: set[int], height: int) -> set[int]:
        references = self._large_values if height == 1 else self._subtrees
        return {child for page in pages for child in references(page)}

    def _subtrees(self, branch: int) -> Iterator[int]:
        page = self._read(branch, _BRANCH)
        for position in _node_positions(page):
            low, high, _ = _NODE.unpack_from(page, position)
            yield low | high << 32 if _PAGE_NUMBER.size > 4 else low

    def _large_values(self, leaf: int) -> Iterator[int]:
        page = self._read(leaf, _LEAF)
        for position in _node_positions(page):
            _, flags, key_bytes = _NODE.unpack_from(page, position)
            if flags & _HAS_OVERFLOW:
                yield _PAGE_NUMBER.unpack_from(page, position + _NODE.size + key_bytes)[0]

    def _read(self, number: int, kind: int) -> bytes:
        page = os.pread(self._descriptor, self._page_bytes, number * self._page_bytes)
        stored_number, _, flags, _, _ = _PAGE.unpack_from(page)
        if stored_number != number or not flags & kind:
            raise _UnusableError
        return page


def _node_positions(page: bytes) -> tuple[int, ...]:
    _, _, _, end, _ = _PAGE.unpack_from(page)
    return Struct(f"{(end - _PAGE.size) // 2}H").unpack_from(page, _PAGE.size)
