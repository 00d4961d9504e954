"""Find the pages of an LMDB snapshot that an older snapshot of the same store does not have.

LMDB copies a page before it changes it. So while both snapshots are pinned, a page number that occurs in both
stands for the same subtree, and the comparison reads only the pages that differ.
"""

import sys
from struct import error as struct_error
from typing import Final

from streamlog.storage.journal_format import META, page_bytes_of
from streamlog.storage.pages import (
    BRANCH,
    FREE_LIST,
    LEAF,
    MAIN_TREE,
    OVERFLOW,
    OVERFLOW_PAGE,
    child_pages,
    large_value_pages,
    read_page,
)

_DATA_VERSION: Final = 1

type Extents = dict[int, int]
"""The first page and the number of pages of each branch, leaf or large value."""


class _UnusableError(ValueError):
    """The difference is too large, or the file does not have the expected layout."""


def changed_pages(descriptor: int, old_meta: bytes, new_meta: bytes, extents_max: int) -> Extents | None:
    """Return the pages that belong to the new snapshot but not to the old one. Raises OSError.

    Returns None if a tree has lost or gained more than `extents_max` extents, or if the result does not agree
    with the page counts that LMDB keeps in the meta pages.
    """
    old = META.unpack(old_meta)
    new = META.unpack(new_meta)
    if new[1] != _DATA_VERSION or sys.byteorder != "little":
        return None
    reader = _TreeReader(descriptor, page_bytes_of(new_meta), extents_max)
    try:
        free_list, main = (reader.compare(old[tree], new[tree]) for tree in (FREE_LIST, MAIN_TREE))
    except _UnusableError, struct_error:
        return None
    return free_list | main


class _TreeReader:
    def __init__(self, descriptor: int, page_bytes: int, extents_max: int) -> None:
        self._descriptor = descriptor
        self._page_bytes = page_bytes
        self._extents_max = extents_max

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
            unchanged = old & new
            old = old - unchanged
            new = new - unchanged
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
        return {page: OVERFLOW_PAGE.unpack_from(self._read(page, OVERFLOW))[-1] for page in pages}

    def _children(self, pages: set[int], height: int) -> set[int]:
        if height == 1:
            return {first for page in pages for first in large_value_pages(self._read(page, LEAF))}
        return {child for page in pages for child in child_pages(self._read(page, BRANCH))}

    def _read(self, number: int, kind: int) -> bytes:
        return read_page(self._descriptor, self._page_bytes, number, kind)
