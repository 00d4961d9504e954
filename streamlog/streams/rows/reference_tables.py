"""Recognize a table that was loaded for a replay of old events. By event time, its rows would match none of them."""

from __future__ import annotations

from typing import Final

REPLAY_GAP_MS: Final = 86_400_000
"""A table is a reference table for a replay only if its first row is this much later than the events."""
IMPORT_GAP_MS: Final = 60_000
IMPORT_RATIO: Final = 10
"""A smaller gap suffices if it is this many times the time between writing the row and writing the events."""


def reference_time(event_ms: int, table_ms: int, written_ms: int, imported_ms: int | None) -> int | None:
    """Return the time as of which an event sees a reference table, or None if its event time applies.

    Args:
        event_ms: The event time.
        table_ms: The time of the table's rows.
        written_ms: The latest time at which the event can have been written.
        imported_ms: The earliest such time, if it is known.
    """
    gap_ms = table_ms - event_ms if event_ms >= 0 else 0
    if gap_ms > max(REPLAY_GAP_MS, written_ms - table_ms):
        return written_ms
    if imported_ms is not None and gap_ms > max(IMPORT_GAP_MS, IMPORT_RATIO * (imported_ms - table_ms)):
        return imported_ms
    return None
