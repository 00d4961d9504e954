"""Warn when a pull query is misled because the first records of a topic have chosen its columns and their types.

The decoders in `log_values` pass on what they find. A topic with one layout costs no work for each record.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from streamlog.client.reading.log_parser import converted, day_of
from streamlog.files.json_logs import LOG_FIELDS, log_field
from streamlog.sql.execution import warn_by_name
from streamlog.sql.formats.column_decoders import json_value
from streamlog.sql.typedefs import Column

if TYPE_CHECKING:
    from streamlog.columns import Columns


class LogChecks:
    """The checks of one query on one topic."""

    def __init__(self, topic: str, named: Collection[str], has_star: bool, orders_time: bool) -> None:
        """Create the checks.

        Args:
            topic: The name of the topic.
            named: The names that the query refers to, in lower case.
            has_star: Whether the query selects `*`.
            orders_time: Whether the query depends on the order of the values in the column `time`.
        """
        self._topic = topic
        self._named = named
        self.has_star = has_star
        self.orders_time = orders_time
        self._star_columns: Sequence[str] = ()
        self._omitted: dict[tuple[object, ...], frozenset[str]] = {}
        """The columns that `*` omits from a row, by the values that it has."""
        self._distinct_omissions: dict[frozenset[str], frozenset[str]] = {}
        self._line_times: list[str] = []
        self._json_times: list[str] = []
        """The lowest and the highest time of each kind of record, in the order of strings."""

    def note_omitted(self, block: Mapping[str, Column], omitted: Mapping[int, frozenset[str]]) -> None:
        """Remember the rows from which `*` omits columns. `block` has the columns of `*`."""
        self._star_columns = list(block)
        for row, names in omitted.items():
            shared = self._distinct_omissions.setdefault(names, names)
            self._omitted[tuple(column[row] for column in block.values())] = shared

    def check_result(self, result: Mapping[str, Column]) -> None:
        """Warn if the query has returned any of the rows that `note_omitted` was given."""
        if not self._omitted or "value" in result or not all(name in result for name in self._star_columns):
            return
        omitted: set[str] = set()
        for row in zip(*(result[name] for name in self._star_columns), strict=True):
            # Only a JSON record with nested values is unhashable, and it is complete.
            with suppress(TypeError):
                omitted.update(self._omitted.get(row, ()))
        if names := sorted(omitted.difference(map(str.lower, result))):
            listed = ", ".join(names)
            message = (
                f"* has the columns of its first records, and omits those of other layouts: {listed:.200}"
            )
            self._warn("log-not-parsed", message, "Select them by name, or select value for the whole line")

    def check_field_names(self, part: Columns, block: Mapping[str, Column]) -> None:
        """Warn if the first JSON line that lacks a log column has it under another name."""
        for name, column in block.items():
            if name not in LOG_FIELDS or name not in self._named or None not in column:
                continue
            row = json_value((part.values or [])[column.index(None)] or b"")
            if not isinstance(row, dict) or name in row:
                continue
            fields = {field.lower(): value for field, value in row.items()}
            found = log_field(fields, name, day_of(0))
            if found is None or found[0] in self._named or log_field(fields, "level", day_of(0)) is None:
                continue
            other = 'UCASE("log.level")' if found[0] == "log.level" else f'"{found[0]}"'
            message = f"{name} is NULL for the JSON lines that call it {found[0]}"
            self._warn("log-not-parsed", message, f"Write COALESCE({name}, {other})")

    def check_time_order(self, json_times: Column, line_times: Column) -> None:
        """Warn if the strings of JSON lines do not sort by time among those of text lines, which are in UTC."""
        self._json_times = _extremes([*self._json_times, *json_times])
        self._line_times = _extremes([*self._line_times, *line_times])
        if not self._json_times or not self._line_times:
            return
        first, last = self._line_times
        is_utc = all(text.startswith(_in_utc(text)[:16]) for text in self._json_times)
        # Each JSON time sorts where its text is, but belongs where its UTC form is.
        places = [*self._json_times, *map(_in_utc, self._json_times)]
        if not is_utc and min(places) <= last and first <= max(places):
            message = (
                f"time is a string, because its first records are JSON, so {self._json_times[0]!r} is ordered as "
                "text among the UTC times of other logs"
            )
            self._warn("dates-compared-as-text", message, "Write CAST(time AS TIMESTAMP)")
            self.orders_time = False

    def _warn(self, name: str, message: str, remedy: str) -> None:
        warn_by_name(name, f"topic {self._topic!r}", message, self._topic, remedy)


def _extremes(values: Column) -> list[str]:
    strings = [value for value in values if isinstance(value, str) and value[:1].isdigit()]
    return [min(strings), max(strings)] if strings else []


def _in_utc(text: str) -> str:
    """Return a time as a text line has it in a column of strings. Any other string is unchanged."""
    time = converted(text, "timestamp", 0)
    return text if time is None else str(time.isoformat())
