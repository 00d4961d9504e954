"""The rules and warnings for text columns that the database and Parquet sinks share.

A text column receives CSV cells as they are written, so its dates and formatted numbers sort and compare wrongly.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from shlex import quote
from typing import Final

from streamlog import pitfalls
from streamlog.connectors.databases.entries import fields_of
from streamlog.connectors.running.row_descriptions import file_of
from streamlog.files.column_types import DATES, DECIDES, MISFIT, types_of
from streamlog.files.typed_columns import examples
from streamlog.record import Record
from streamlog.values.numbers import DECODER

_SAMPLE_RECORDS: Final = 30
_ISO_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d")
_FORMATTED_NUMBERS: Final = ("integer:.", "integer:,", "double:.", "double:,")
"""Plain digits may be codes, for which text is right, and SQLite has no type for exact decimals."""


def may_become_text(records: Iterable[Record], stops_at_misfits: bool) -> bool:
    """Return whether plain JSON may widen a column to text.

    Rows of files always may, as CSV rows do. For other records, a user's error policy takes precedence.
    """
    return stops_at_misfits or all(map(file_of, records))


def warn_of_lost_cells(name: str, destination: str) -> None:
    """Warn that a column has become text, and that the topic lacks the cells of some earlier rows."""
    pitfalls.warn(
        "column-became-text",
        f"earlier rows in column {name!r} of {destination}",
        "their spelling could not be restored from the topic, so equal cells may differ, as 4.5 and 4.50 do",
        count=0,
        remedy="Import all the data into a new topic, and write that to a new table or directory",
    )


def _check_decisions(names: set[str], destination: str, records: list[Record]) -> None:
    """Warn if a file gives a type to a column that the sink has already filled with text."""
    headers = {types for record in examples(records) if (types := types_of(record.headers))}
    misfits = {name for types in headers for name, mark in types.marks.items() if mark.startswith(MISFIT)}
    for types in headers:
        for name, mark in types.marks.items():
            kind = types.types.get(name)
            is_late = mark == DECIDES or (kind == "boolean" and name in types.undecided)
            # SQLite stores decimals as text in any case.
            if is_late and name.casefold() in names and name not in misfits and kind != "decimal":
                pitfalls.warn(
                    "column-became-text",
                    f"column {name!r} of {destination}",
                    f"it was written as text before a file decided its type, {kind}, so all cells are stored "
                    "as they are written",
                    count=0,
                    remedy="Drop the table or remove the directory, and run the sink again",
                )


def check_text_columns(columns: Iterable[str], destination: str, records: list[Record]) -> None:
    """Check a sample of a batch, given the names of the destination's text columns."""
    names = set(map(str.casefold, columns))
    _check_decisions(names, destination, records)
    for record in records[:: len(records) // _SAMPLE_RECORDS + 1]:
        types = types_of(record.headers)
        for name, spec in types.specs.items() if types and not types.is_native else ():
            is_date = spec.startswith(DATES)
            if name.casefold() not in names or not (is_date or spec in _FORMATTED_NUMBERS):
                continue
            cell = fields_of(record, DECODER).get(name)
            if isinstance(cell, str) and not _ISO_DATE.match(cell):
                pitfalls.warn(
                    "dates-compared-as-text" if is_date else "numbers-ordered-as-text",
                    f"column {name!r} of {destination}",
                    f"it is text because of other rows, so cells such as {cell!r:.40} are stored as they are written",
                    count=0,
                    remedy="Import all files with the present options into a new topic, and write that to a new table "
                    f"or directory. To keep the text, import with --types {quote(f'{name}=string')}",
                )
