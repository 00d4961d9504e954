"""Recognize the records that a database sink reads again after a reset.

When a position moves back, the row `reached KEY` of the offsets table keeps its highest value.
"""

from collections.abc import Mapping
from typing import Final

from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.entries import ORIGIN
from streamlog.connectors.databases.sql_types import sa
from streamlog.connectors.databases.tables import Target
from streamlog.record import Record

REACHED: Final = "reached "
OFFSETS_MAX: Final = 500_000
"""The number of offsets that are looked up at a time. The table has no index for them."""


def reached_rows(rows: Mapping[str, int], positions: Mapping[str, int]) -> dict[str, int]:
    """Return the changed rows to store with new positions."""
    return {
        REACHED + key: rows[key]
        for key, offset in positions.items()
        if rows.get(key, 0) > max(offset, rows.get(REACHED + key, 0))
    }


class AppendedRecords:
    """The records that the sink's own tables without a key already have."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._windows: dict[tuple[Target, int], tuple[range, set[tuple[int, int]]]] = {}

    def has(self, target: Target, record: Record) -> bool:
        """Return whether a row has the record's partition, offset and timestamp."""
        if target.keys or not target.is_inferred or len(target.origin) < len(ORIGIN):
            return False
        window, found = self._windows.get((target, record.partition), (range(0), set()))
        if record.offset not in window:
            window = range(record.offset, record.offset + OFFSETS_MAX)
            partition, offset, timestamp = (target.table.columns[name] for name in ORIGIN)
            query = sa.select(offset, timestamp).where(
                partition == record.partition, offset.between(window[0], window[-1])
            )
            with self._database.transaction() as connection:
                found = set(map(tuple, connection.execute(query)))
            self._windows[target, record.partition] = window, found
        return (record.offset, record.timestamp) in found
