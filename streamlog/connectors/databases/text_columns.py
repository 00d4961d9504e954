"""The rules for text columns that the database and Parquet sinks share."""

from __future__ import annotations

from collections.abc import Iterable

from streamlog import pitfalls
from streamlog.connectors.running.row_descriptions import file_of
from streamlog.files.column_types import DECIDES, MISFIT, types_of
from streamlog.files.typed_columns import examples
from streamlog.record import Record


def may_become_text(records: Iterable[Record], stops_at_misfits: bool) -> bool:
    """Return whether plain JSON may widen a column to text.

    Rows of files always may, as CSV rows do. For other records, a user's error policy takes precedence.
    """
    return stops_at_misfits or all(map(file_of, records))


def check_text_columns(columns: Iterable[str], destination: str, records: list[Record]) -> None:
    """Warn if a file gives a type to a column that the sink has already filled with text."""
    names = set(map(str.casefold, columns))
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
