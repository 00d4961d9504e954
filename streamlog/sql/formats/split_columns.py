"""Reject a query that reads only one spelling of a column which imports have written under two.

0.4.0 kept the headers `Amount` and `amount` of two files as two fields, each of which is NULL in the other's rows.
The records themselves are checked, because the sample may have only one spelling. The fields of other JSON records
are distinct columns.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Iterator, Mapping
from itertools import repeat
from operator import contains
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from streamlog.errors import SqlError
from streamlog.errors.schemas import as_mistake
from streamlog.files.column_types import types_of
from streamlog.sql.conversions import Position, reject
from streamlog.sql.formats.column_decoders import json_value
from streamlog.sql.typedefs import Column
from streamlog.streams.for_sql.rows import has_none

if TYPE_CHECKING:
    from streamlog.columns import Columns


class Miss(NamedTuple):
    """A cell that the column `name` lacks, because its record spells that column `other`."""

    name: str
    other: str
    cell: object
    position: Position


def misses_in(
    name: str, column: Column, part: Columns, with_headers: Callable[[Columns], Columns]
) -> Iterator[Miss]:
    """Yield the cells that a decoded column lacks. `with_headers` is called only if there may be any."""
    values = part.values or []
    if not has_none(column):
        return
    field = msgspec.json.encode(name) + b":"
    if all(map(contains, filter(None, values), repeat(field))):
        return
    lacking = {index: value for index, value in enumerate(values) if value and field not in value}
    if field.decode().casefold() not in b"".join(lacking.values()).decode(errors="replace").casefold():
        return
    part = with_headers(part)
    for index, value in lacking.items():
        types = types_of(part.headers[index]) if part.headers else None
        row = json_value(value, False)
        # The results of a stream keep the headers of its input, which need not describe their fields.
        if types is None or not isinstance(row, dict) or name in row or not types.specs.keys() <= row.keys():
            continue
        for other, cell in row.items():
            is_cell = isinstance(cell, str) or (cell is not None and other in types.specs)
            if is_cell and other.casefold() == name.casefold():
                yield Miss(name, other, cell, (part.topic, part.partition, part.offsets[index]))


class SplitColumns:
    """The cells that one query has missed in one topic.

    Attributes:
        used: The columns that the query reads. A query that reads both spellings misses nothing.
        current_offsets: For each partition of a table, its end when it was last scanned, and its rows' offsets then.
    """

    def __init__(self) -> None:
        self.used: set[str] = set()
        self.current_offsets: dict[int, tuple[int, set[int]]] = {}
        self._misses: dict[tuple[str, str], tuple[Miss, int]] = {}
        """The first miss and the number of misses for each pair of spellings."""
        self._known: Container[str] = ()

    def add(self, miss: Miss, columns: Mapping[str, object]) -> None:
        """Keep a miss for `check`. `columns` are those that the topic is known to have so far."""
        first, count = self._misses.get((miss.name, miss.other), (miss, 0))
        self._misses[miss.name, miss.other] = first, count + 1
        self._known = columns

    def check(self, columns: Container[str] = ()) -> None:
        """Call `reject` for the misses since the last call.

        Args:
            columns: The topic's columns after a pull query. It runs again with those that `*` has gained.

        Raises:
            SqlError: A cell was missed. A persistent query stops, since it would otherwise skip whole files.
        """
        misses, self._misses = self._misses, {}
        for (name, other, cell, position), count in misses.values():
            if other in self.used or (other in columns and other not in self._known):
                continue
            advice = (
                f'Write COALESCE("{name}", "{other}"). If the query is persistent, DROP it with DELETE TOPIC '
                "and create it again. To get a single column, import the files into a new topic"
            )
            subject = f"column {name} of {position[0]}, which some rows spell {other}"
            try:
                reject(subject, count, cell, position, "would be read as NULL", advice)
            except SqlError as error:
                raise as_mistake(error) from None
