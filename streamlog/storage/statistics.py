"""Statistics of an LMDB environment: its size, its limits and its readers."""

import os
from collections.abc import Iterable
from typing import Any, Final

import msgspec

lazy from streamlog.storage.env import Environment

PIDS_MAX: Final = 1 << 22
"""Linux's limit. A `ReaderTable` adds a multiple of this to a pid."""
LIVE_SHARE_FULL: Final = 0.75
"""If less than this fraction of a full store's pages hold data, an old reader is pinning the rest."""


class EnvironmentStats(msgspec.Struct, frozen=True, gc=False):
    """The size, limits and readers of an environment."""

    entries: int
    live_bytes: int  # pages that hold data; the file also contains free pages
    file_bytes: int
    map_bytes: int
    snapshots: int  # currently open in this process
    reader_slots: int  # in use by all processes
    oldest_reader_transactions: int  # commits since the oldest open snapshot, which pins freed pages


class OldReader(msgspec.Struct, frozen=True, gc=False):
    """The oldest open snapshot in any process. Pages freed since it began cannot be reused."""

    pid: int
    transaction_id: int  # the commit that it sees
    commits_since: int


def read_stats(engine: Any, snapshots: int, pins: Iterable[int]) -> EnvironmentStats:
    """Collect the statistics of an `lmdb.Environment`."""
    info = engine.info()
    stat = engine.stat()
    page_bytes = stat["psize"]
    readers = _readers(engine, pins)
    return EnvironmentStats(
        entries=stat["entries"],
        live_bytes=live_pages(stat) * page_bytes,
        file_bytes=(info["last_pgno"] + 1) * page_bytes,
        map_bytes=info["map_size"],
        snapshots=snapshots,
        reader_slots=len(readers),
        oldest_reader_transactions=info["last_txnid"] - min(readers)[0] if readers else 0,
    )


def _readers(engine: Any, pins: Iterable[int]) -> list[tuple[int, int]]:
    """Return (transaction, pid) for each open snapshot, from LMDB's `pid thread transaction` table.

    `pins` are the transactions that this process's journal has pinned. They are not counted as readers.
    """
    rows = [line.split() for line in engine.readers().splitlines() if line[-1:].isdigit()]
    readers = [(int(transaction), int(pid) % PIDS_MAX) for pid, _, transaction in rows]
    for pin in pins:
        if (pin, os.getpid()) in readers:
            readers.remove((pin, os.getpid()))
    return readers


def oldest_reader(engine: Any, pins: Iterable[int] = ()) -> OldReader | None:
    """Return the oldest snapshot, or None if no snapshot is older than the latest commit."""
    newest = engine.info()["last_txnid"]
    transaction_id, pid = min(_readers(engine, pins), default=(newest, 0))
    return OldReader(pid, transaction_id, newest - transaction_id) if transaction_id < newest else None


def blocking_reader(engine: Any) -> OldReader | None:
    """Return the reader that has caused the store to fill up by keeping freed pages from being reused.

    Return None if there is no such reader. The reader slots of dead processes are freed first.
    """
    engine.reader_check()
    reader = oldest_reader(engine)
    file_pages = engine.info()["last_pgno"] + 1
    return reader if live_pages(engine.stat()) < file_pages * LIVE_SHARE_FULL else None


def is_being_read(engine: Any) -> bool:
    """Return whether LMDB lists a snapshot for this process.

    The environment's own count of snapshots can be wrong after an interrupt.
    """
    table = engine.readers()
    if "no reader locks" in table:  # a read-only directory has no reader table, so assume yes
        return True
    rows = [line.split() for line in table.splitlines()]
    return any(len(row) == 3 and row[0] == str(os.getpid()) and row[2] != "-" for row in rows)


def live_pages(stat: dict[str, int]) -> int:
    """Return the number of pages that hold data, given the result of LMDB's `stat()`."""
    return stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"]


def has_reserve_left(environment: Environment) -> bool:
    """Return whether at least half of the reserve, which lets a full store delete data, is unused."""
    for_normal, for_reclaiming = environment._live_pages_max
    return live_pages(environment._live_engine().stat()) <= (for_normal + for_reclaiming) // 2  # type: ignore[arg-type]
