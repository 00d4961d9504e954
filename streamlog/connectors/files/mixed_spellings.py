"""Warn when an export mixes CSV cells whose spellings contradict each other.

An imported cell keeps its text, and a record header says how to read it. An exported file has only the text, so
`1.250` from a German file and from a British one look alike.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import groupby, islice
from operator import attrgetter
from typing import Final

import msgspec

from streamlog import pitfalls
from streamlog.files.column_types import NUMBERS, types_of
from streamlog.record import Record

SAMPLE_RECORDS: Final = 20
"""The number of records that are examined in each run of records with equal headers."""
_CONFLICTS: Final = {".": ",", ",": ".", "dmy": "mdy", "mdy": "dmy"}


class MixedSpellings:
    """The spellings that one sink has seen."""

    def __init__(self) -> None:
        self._examples: dict[tuple[str, str], str] = {}
        """A cell for each column and spelling."""

    def check(self, records: list[Record]) -> None:
        """Compare the spellings of a batch with each other, and with those of earlier batches."""
        for headers, run in groupby(records, attrgetter("headers")):
            types = types_of(headers)
            if types is None or types.is_native:
                continue
            sample = list(islice(run, SAMPLE_RECORDS))
            for column, spec in types.specs.items():
                spelling = _spelling_of(spec)
                if spelling in _CONFLICTS and (column, spelling) not in self._examples:
                    self._add(column, spelling, sample)

    def _add(self, column: str, spelling: str, sample: list[Record]) -> None:
        cell = next(filter(None, (_cell_with_separator(record, column) for record in sample)), None)
        if cell is None:
            return
        self._examples[column, spelling] = cell
        if other := self._examples.get((column, _CONFLICTS[spelling])):
            difference = "decimal marks" if spelling in ".," else "orders of day and month"
            message = f"column {column!r} has different {difference}, as in {other!r:.40} and {cell!r:.40}"
            pitfalls.warn("export-mixes-spellings", f"topic {sample[0].topic!r}", message, count=0)


def _spelling_of(spec: str) -> str:
    kind, _, spelling = spec.partition(":")
    return "." if kind in NUMBERS and spelling != "," and spec != "integer" else spelling


def _cell_with_separator(record: Record, column: str) -> str | None:
    """Return a record's cell, unless it reads the same in every spelling, as `5` does."""
    with suppress(msgspec.DecodeError):
        cell = msgspec.json.decode(record.value or b"", type=dict).get(column)
        if isinstance(cell, str) and any(separator in cell.strip("-") for separator in ".,/-"):
            return cell
    return None
