"""Execute `SELECT columns FROM source WHERE column = ?` without the general executor, which is slow for a few rows.

The query may also have ORDER BY columns and a LIMIT. A direct lookup has no rules of its own: it finds the records with
`direct_reads`, and calls the same decoders and conversions. If a record is irregular, or anything could be reported, it
gives no result, and the general executor runs.
"""

from typing import Any

from streamlog.client.rows import Rows
from streamlog.sql.columns.sort import ordered
from streamlog.sql.result_values import ResultValues
lazy from streamlog.columns import Columns
lazy from streamlog.sql.pull.direct_reads import DirectRead, direct_read
lazy from streamlog.sql.pull.pull_query import PullQuery, Selection
lazy from streamlog.sql.typedefs import Column, SqlValue


def direct_lookup(question: PullQuery) -> DirectLookup | None:
    """Return the direct form of a plan that has been executed without a scan, or None if it has none."""
    if (selection := question.selection()) is None:
        return None
    columns = list(dict.fromkeys([selection.compared, *selection.columns]))
    read = direct_read(selection.table, selection.lookup, columns)
    return None if read is None else DirectLookup(question, selection, columns, read)


class DirectLookup:
    """The parts of a lookup that depend only on its plan. Only one thread at a time may use it."""

    def __init__(
        self, question: PullQuery, selection: Selection, columns: list[str], read: DirectRead
    ) -> None:
        """Prepare a lookup that decodes some `columns`, of which the first is the one that WHERE compares."""
        self._topic = topic = selection.table.topic
        self._columns, self._read = columns, read
        self._decode_all = topic.regular_reader(columns)
        self._decode_others = topic.regular_reader(columns[1:])
        self._positions = list(map(columns.index, selection.columns))
        """The index in `_columns` of each column of the result, and then of each sort key."""
        self._names, self._types = tuple(question.names), tuple(question.types)
        self._order, self._limit = selection.order, selection.limit
        has_zones = topic.shows_zones
        self._conversions = ResultValues(question.types, lambda: has_zones).conversions

    def rows(self, value: SqlValue) -> Rows | None:
        """Return the result for the value of the parameter, or None if the general executor is needed."""
        rows: list[tuple[Any, ...]] = []
        if (parts := self._read.parts(value)) is None:
            return None
        for part in parts:
            if (columns := self._decoded(part, value)) is None:
                return None
            selected = list(map(columns.__getitem__, self._positions))
            for position, convert in self._conversions:
                selected[position] = convert(selected[position])
            rows += zip(*selected, strict=True)
        if self._order and rows:
            width = len(self._names)
            rows = [rows[row][:width] for row in ordered(list(zip(*rows, strict=True))[width:], self._order)]
        return Rows(self._names, rows[: self._limit], types=self._types)

    def _decoded(self, part: Columns, value: SqlValue) -> list[Column] | None:
        """Decode some records. Return None after a problem, or unless the compared column has only `value`."""
        columns = None
        if not any(part.headers or ()):
            if self._decode_others is not None and self._read.is_exact(part):
                if (others := self._decode_others(part.values or [])) is not None:
                    return [[value] * len(part.offsets), *others]
            elif self._decode_all is not None:
                columns = self._decode_all(part.values or [])
        columns = columns or self._topic.clean_columns(self._columns, part)
        # SQL compares values of different classes by its own rules.
        if columns is None or set(map(type, columns[0])) != {type(value)} or set(columns[0]) != {value}:
            return None
        return columns
