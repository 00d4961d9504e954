"""The results of `get` that a caller may write back. `topics/overwrites.py` compares them with the table's log.

A `process` worker keeps those of its poll, and a transaction keeps its own. Elsewhere, nothing shows which `get` a
`write` is based on, so only the last one of each table in the caller's context counts, and only briefly.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextvars import Context, ContextVar
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from msgspec import Struct

if TYPE_CHECKING:
    from weakref import ref

    from streamlog.client.topics.overwrites import Overwrites
    from streamlog.client.topics.table_replica import Found

RECENT_MS: Final = 1_000
TABLES_MAX: Final = 8


class RowRead(Struct, gc=False):
    """One lookup of a stored row."""

    table: ref[Overwrites]
    """The reference is weak, because a context must not keep a cluster open."""
    key: bytes
    """The canonical key."""
    value: bytes | None
    found: Found
    time_ms: int = 0
    is_taken: bool = False
    """Set instead of removing the read from its context, of which an asyncio write has only a copy."""


recent_reads: Final[ContextVar[Mapping[str, RowRead]]] = ContextVar(
    "streamlog.recent_reads", default=MappingProxyType({})
)
"""The last read of each table. A mapping is never changed, because tasks inherit it."""


def remember_read(topic: str, read: RowRead) -> None:
    """Replace the caller's last read of a table."""
    reads = recent_reads.get()
    recent_reads.set({**reads, topic: read} if len(reads) < TABLES_MAX else {topic: read})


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
    """Discard the caller's read of a table, or of all, because it has seen or changed the rows in another way."""
    for name, read in recent_reads.get().items():
        if topic in (None, name):
            read.is_taken = True
