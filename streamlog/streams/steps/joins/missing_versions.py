"""Decide whether compaction may have removed the row of a record's time. This module does no I/O.

    offset   0      1      2      3      4
    record   a@10   (gap)  (gap)  b@40   a@50

Compaction removes the oldest versions of a key first, so `a` has lost none. A record of `b` with a time from 10 to 39
may have had its row in the gap. So may a record of any other key, once the tombstone of that row can have expired.
"""

from streamlog.streams.tasks.stream_time import UNLIMITED
lazy from streamlog.streams.rows.batch import RowBatch


class TableGap:
    """The times for which one partition of a table may lack rows.

    Attributes:
        offset: The first offset whose record has been removed. It must be set before a later record is added.
        until_ms: The time from which no row is missing.
    """

    def __init__(self, expired_ms: int, has_keys: bool) -> None:
        """Start with no records.

        Args:
            expired_ms: The time before which tombstones can have been removed.
            has_keys: Whether the rows will have the keys that are looked up. Otherwise any key may be affected.
        """
        self.offset = UNLIMITED
        self._expired_ms = expired_ms
        self._has_keys = has_keys
        self._complete_ms: dict[bytes | None, int] = {}
        """The time from which each key has all its versions."""
        self._since_ms = -1
        self._deleted_ms = -1
        """The time before which a key may have vanished with its tombstone."""
        self._next_offset = 0
        self.until_ms = -1

    def add(self, rows: RowBatch) -> None:
        """Add the next rows from the start of the partition, whose `order` is their offset."""
        for key, timestamp, offset in zip(rows.keys, rows.timestamps, rows.order, strict=True):
            if offset < self.offset:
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
