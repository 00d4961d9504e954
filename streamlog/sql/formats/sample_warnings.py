"""Warn about records that contradict the columns inferred from a sample of their topic.

Each problem is reported once per statement, with the first record that has it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from streamlog.client.rows import ResultWarning
from streamlog.sql.execution import warn
from streamlog.sql.formats.column_decoders import json_values
from streamlog.sql.typedefs import Column

if TYPE_CHECKING:
    from streamlog.columns import Columns


class SampleWarnings:
    """The warnings about one topic."""

    def __init__(self) -> None:
        self._reported: set[str] = set()

    def check_spellings(self, name: str, others: list[str], column: Column, part: Columns) -> None:
        """Warn if a record lacks a column, but has one of `others`, whose names differ from it only in case."""
        if name in self._reported or None not in column:
            return
        for index, row in enumerate(json_values(part.values or ())):
            for other in others:
                if isinstance(row, dict) and other in row and name not in row:
                    problem = (
                        f'{name} is NULL in rows that spell it {other}; write COALESCE("{name}", "{other}")'
                    )
                    self._warn(name, problem, part, index)
                    return

    def _warn(self, name: str, problem: str, part: Columns, index: int) -> None:
        self._reported.add(name)
        offset = part.offsets[index]
        where = f"first at offset {offset} of {part.topic}, partition {part.partition}"
        warn([ResultWarning(f"{problem} ({where})", 1, part.topic, part.partition, offset)])
