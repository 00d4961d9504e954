"""The results of `get` that a caller may write back. `topics/overwrites.py` compares them with the table's log.

A `process` worker keeps those of its poll, and a transaction keeps its own. Elsewhere, nothing shows which `get` a
`write` is based on, so only the last few in the caller's context count, and only briefly.
"""

from __future__ import annotations

from contextvars import Context, ContextVar
from typing import TYPE_CHECKING, Final

from msgspec import Struct

if TYPE_CHECKING:
    from weakref import ref

    from streamlog.client.topics.overwrites import Overwrites
    from streamlog.client.topics.stored_rows import Found

RECENT_MS: Final = 1_000
RECENT_READS_MAX: Final = 16
_KEPT: Final = slice(RECENT_READS_MAX - 1)


class RowRead(Struct, gc=False):
    """One lookup of a stored row."""

    table: ref[Overwrites]
    """The reference is weak, because a context must not keep a cluster open."""
    topic: str
    key: bytes
    """The canonical key."""
    value: bytes | None
    found: Found
    time_ms: int = 0
    is_taken: bool = False
    """Set instead of removing the read from its context, of which an asyncio write has only a copy."""


recent_reads: Final[ContextVar[tuple[RowRead, ...]]] = ContextVar("streamlog.recent_reads", default=())
"""The last reads, newest first. Only the newest of each row counts. The value is immutable, because tasks inherit it."""


def remember_read(read: RowRead) -> None:
    """Add to the caller's reads. Every `get` calls this, so it does not search for an earlier read of the row."""
    recent_reads.set((read,) + recent_reads.get()[_KEPT])  # unpacking would build a list first


def last_reads() -> list[RowRead]:
    """Return the caller's newest read of each row."""
    by_row = {(read.topic, read.key): read for read in reversed(recent_reads.get())}
    return list(by_row.values())


def adopt_reads(context: Context) -> None:
    """Take over the reads that another thread has made for this task, in a copy of its context."""
    if recent_reads in context:
        recent_reads.set(context[recent_reads])


def take_read(read: RowRead) -> bool:
    """Return whether a write may be based on one of the caller's reads. No later write is."""
    table = read.table()
    if read.is_taken or table is None:
        return False
    read.is_taken = True
    return table.now_ms() - read.time_ms < RECENT_MS


def forget_reads(topic: str | None = None) -> None:
    """Discard the caller's reads of a table, or of all, because it has seen or changed the rows in another way."""
    for read in recent_reads.get():
        if topic is None or read.topic == topic:
            read.is_taken = True
