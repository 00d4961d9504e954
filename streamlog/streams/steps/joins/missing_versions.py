"""Decide whether compaction may have removed the row of a record's time. This module does no I/O.

    offset   0      1      2      3      4
    record   a@10   (gap)  (gap)  b@40   a@50

Compaction removes the oldest versions of a key first, so `a` has lost none. A record of `b` with a time from 10 to 39
may have had its row in the gap. So may a record of any other key, once the tombstone of that row can have expired.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.streams.rows.event_time import format_time

if TYPE_CHECKING:
    from streamlog.streams.rows.batch import RowBatch
    from streamlog.streams.steps.joins.lookup_node import LookupNode

_REMEDY: Final = (
    "To join the current rows instead, use a `global_table`, or in SQL create a table that joins `(SELECT * FROM name)`. "
    'To keep earlier rows from now on, call `alter_config(min_compaction_lag_ms="30d")` on the table, with the age of '
    "the oldest records to be joined"
)


class TableGap:
    """The times for which one partition of a table may lack rows, because of the gaps from one offset on.

    Attributes:
        first_ms: The time of the partition's first record.
        until_ms: The time from which no row is missing.
    """

    def __init__(self, offset: int, expired_ms: int, has_keys: bool) -> None:
        """Start with no records.

        Args:
            offset: The first offset that was removed before it was read.
            expired_ms: The time before which tombstones can have been removed.
            has_keys: Whether the rows will have the keys that are looked up. Otherwise any key may be affected.
        """
        self._offset = offset
        self._expired_ms = expired_ms
        self._has_keys = has_keys
        self._complete_ms: dict[bytes | None, int] = {}
        """The time from which each key has all its versions."""
        self._since_ms = -1
        self._deleted_ms = -1
        """The time before which a key may have vanished with its tombstone."""
        self._next_offset = 0
        self.first_ms = -1
        self.until_ms = -1

    def add(self, rows: RowBatch) -> None:
        """Add the next rows from the start of the partition, whose `order` is their offset."""
        if self.first_ms < 0:
            self.first_ms = rows.timestamps[0]
        for key, timestamp, offset in zip(rows.keys, rows.timestamps, rows.order, strict=True):
            if offset < self._offset:
                self._since_ms = timestamp
                self._complete_ms[key] = -1
            else:
                self._since_ms = min(self._since_ms, timestamp)
                if offset > self._next_offset:
                    self._deleted_ms = max(self._deleted_ms, min(timestamp, self._expired_ms))
                complete_ms = self._complete_ms.setdefault(key, timestamp)
                self.until_ms = max(self.until_ms, complete_ms, self._deleted_ms)
            self._next_offset = offset + 1

    def may_have_key(self, key: bytes | None) -> bool:
        """Return whether the partition may still have a version of a key."""
        return not self._has_keys or key in self._complete_ms

    def may_lack(self, key: bytes | None, time_ms: int) -> bool:
        """Return whether a gap could have held the row that a key had at a time."""
        complete_ms = self._complete_ms.get(key, self._deleted_ms) if self._has_keys else self.until_ms
        return self._since_ms <= time_ms < complete_ms


def warn_of_missing_version(join: LookupNode, time_ms: int) -> None:
    """Report a record whose row may be gone. The message has no key, because that may have been erased."""
    message = (
        f"a record from {format_time(time_ms)} is older than any remaining version of its row. The version of its "
        "time may have been removed by compaction, so such records find another row or none"
    )
    pitfalls.warn("rows-newer-than-events", join.subject, message, count=0, remedy=_REMEDY)
