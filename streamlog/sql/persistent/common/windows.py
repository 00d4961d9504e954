"""The WINDOW clause of a persistent or push query."""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.common.flows import GRACE_MS
from streamlog.streams.for_sql.aggregates import session
from streamlog.streams.for_sql.rows import LAST_MS, CalendarWindows, TimeWindows, Windows
from streamlog.values.calendars import DAY_MS, UNITS
lazy from streamlog.sql.persistent.common.inputs import QuerySource
lazy from streamlog.streams.for_sql.programs import Streams

RETENTION_MS: Final = 86_400_000
"""ksqlDB's default retention, which counts from the start of a window. Older windows are read from the topic."""


def choose_limits(
    app: Streams, query: syntax.Query, sides: Iterable[QuerySource], is_ksqldb: bool, is_read: bool
) -> None:
    """Give a query's steps the limits of a program without `grace=` or `keep=`, where it sets none itself.

    `is_read` tells whether pull queries read the windows from the store.
    """
    program = app.program
    if is_ksqldb:
        program.options = replace(program.options, max_ahead_ms=LAST_MS)
        return
    parts = list(parts_of(query))
    has_grace = any(getattr(part, "grace_ms", None) is not None for part in (*parts, *sides))
    has_retention = any(isinstance(part, syntax.Window) and part.retention_ms is not None for part in parts)
    for node in program.topology.nodes:
        node.has_grace = has_grace
        if node.kind == "aggregate" and node.store and node.store.windows and (is_read or not has_grace):
            # The windows of a table only expire its groups.
            node.store.windows.has_keep = has_retention or program.aggregates[node.store.name].is_table


def windows_of(text: str, window: syntax.Window, is_read: bool = True) -> Windows:
    """Convert a WINDOW clause to a `streams` window definition.

    Unless pull queries read the store, as `is_read` tells, closed windows are kept only if RETENTION says so.

    Raises:
        SqlError: RETENTION is less than SIZE plus GRACE PERIOD, or ADVANCE BY is out of range.
    """
    grace_ms, retention_ms = window.grace_ms, window.retention_ms
    if retention_ms is not None:
        spare_ms = retention_ms - (
            UNITS[window.calendar.unit] * DAY_MS if window.calendar else window.size_ms
        )
        if spare_ms < (grace_ms or 0):
            message = "RETENTION must be at least SIZE plus GRACE PERIOD"
            raise error_at(text, window.at, window.width, message)
        grace_ms = min(GRACE_MS, spare_ms) if grace_ms is None else grace_ms
    if grace_ms is None:
        grace_ms = GRACE_MS
    keep_ms = RETENTION_MS if is_read else 0
    if window.kind == "SESSION":
        return session(gap_ms=window.size_ms, grace_ms=grace_ms, keep=f"{keep_ms}ms")
    if retention_ms is not None:
        keep_ms = retention_ms
    if window.calendar is not None:
        return CalendarWindows(window.calendar, grace_ms, keep_ms)
    advance_ms = window.advance_ms if window.kind == "HOPPING" else window.size_ms
    if advance_ms is None or not 0 < advance_ms <= window.size_ms:
        raise error_at(text, window.at, window.width, "ADVANCE BY must be positive and at most SIZE")
    return TimeWindows(window.size_ms, advance_ms, grace_ms, keep_ms)
