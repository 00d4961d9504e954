"""Batches of rows, and their expressions, formats, event times and windows."""

from streamlog.streams.rows.batch import RowBatch, has_none, running_max, types_in
from streamlog.streams.rows.event_time import (
    LAST_MS,
    SECONDS,
    EventTimes,
    TimeRule,
    as_local,
    first_in_seconds,
    first_without_zone,
    in_seconds,
    without_zone,
)
from streamlog.streams.rows.expressions import ColumnFunction, Expression, Selector, col
from streamlog.streams.rows.windows import CalendarWindows, TimeWindows, Windows, hopping, share_out, tumbling
lazy from streamlog.streams.rows.arguments import described
lazy from streamlog.streams.rows.copies import copied, read_only
lazy from streamlog.streams.rows.formats import Bytes, Format, PlainRow, format_of, json_column, written_keys
lazy from streamlog.streams.rows.sort_order import SortColumn, SortOrder
lazy from streamlog.streams.rows.text_order import is_non_iso_date
lazy from streamlog.streams.rows.typedefs import Key
lazy from streamlog.streams.tasks.store import WINDOW_MARK
