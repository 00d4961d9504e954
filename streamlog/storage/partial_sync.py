"""Sync a store's snapshot without writing the pages that were replaced before it.

The journal's pin keeps LMDB from reusing replaced pages, so after many small commits most unsynced pages are
no longer needed. Writing them would delay the journal's syncs. See docs/internals/journal.md.
"""

from struct import Struct
from typing import Final

from streamlog._native import speedups
from streamlog.storage.changed_pages import changed_pages
from streamlog.storage.journal_format import SteadyStore, page_bytes_of, transaction_id_of

EXTENTS_PER_COMMIT_MAX: Final = 0.5
"""Each extent needs a sync of its own, so with more of them it is faster to sync the whole file."""
SAVED_US_PER_COMMIT: Final = 50
"""The time needed to write one commit's replaced pages. A partial sync that costs more is abandoned."""
GAP_BYTES_MAX: Final = 32 * 1024
"""Writing this much between two ranges is faster than syncing them separately."""
_RANGE: Final = Struct("qq")


def sync_snapshot(descriptor: int, old: SteadyStore, new: SteadyStore) -> bool:
    """Make the snapshot `new` durable, given that `old` is. Both must be pinned.

    Returns:
        False if the caller must sync the whole file, because that is faster or the only way on this system.

    Raises:
        OSError: A sync failed.
    """
    if speedups is None:
        return False
    commits = transaction_id_of(new.meta) - transaction_id_of(old.meta)
    extents = changed_pages(descriptor, old.meta, new.meta, int(commits * EXTENTS_PER_COMMIT_MAX))
    if not extents:
        return False
    page_bytes = page_bytes_of(new.meta)
    ranges = [(first * page_bytes, (first + count) * page_bytes) for first, count in extents.items()]
    # Recovery also checks the file's size and its two meta pages.
    ranges = _merged([*ranges, (new.file_bytes - 1, new.file_bytes), (0, 2 * page_bytes)])
    packed = b"".join([_RANGE.pack(start, end) for start, end in ranges])
    return bool(speedups.sync_ranges(descriptor, packed, commits * SAVED_US_PER_COMMIT / len(ranges)))


def _merged(ranges: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """Sort ranges, and join those that are close together."""
    merged: list[tuple[int, int]] = []
    for start, end in sorted(ranges):
        if merged and start - merged[-1][1] <= GAP_BYTES_MAX:
            merged[-1] = merged[-1][0], max(merged[-1][1], end)
        else:
            merged.append((start, end))
    return merged
