"""Warn when a pull query is misled because the first records of a topic have chosen its columns.

The decoders in `log_values` pass on what they find. A topic with one layout costs no work for each record.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from streamlog.client.reading.log_parser import day_of
from streamlog.files.json_logs import LOG_FIELDS, log_field
from streamlog.sql.execution import warn_by_name
from streamlog.sql.formats.column_decoders import json_value
from streamlog.sql.typedefs import Column

if TYPE_CHECKING:
    from streamlog.columns import Columns


class LogChecks:
    """The checks of one query on one topic."""

    def __init__(self, topic: str, named: Collection[str], has_star: bool) -> None:
        """Create the checks.

        Args:
            topic: The name of the topic.
            named: The names that the query refers to, in lower case.
            has_star: Whether the query selects `*`.
        """
        self._topic = topic
        self._named = named
        self.has_star = has_star
        self._star_columns: Sequence[str] = ()
        self._omitted: dict[tuple[object, ...], frozenset[str]] = {}
        """The columns that `*` omits from a row, by the values that it has."""
        self._distinct_omissions: dict[frozenset[str], frozenset[str]] = {}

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

    def _warn(self, name: str, message: str, remedy: str) -> None:
        warn_by_name(name, f"topic {self._topic!r}", message, self._topic, remedy)
