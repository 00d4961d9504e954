"""The rules for text columns that the database and Parquet sinks share."""

from collections.abc import Iterable
from typing import Final

from streamlog import pitfalls
from streamlog.connectors.running.row_descriptions import file_of
from streamlog.files.column_types import BOOLEANS, DECIDES, MISFIT, is_missing, types_of
from streamlog.record import Record

_WORDS: Final = {**BOOLEANS, "1": True, "0": False}
"""A database sink writes the digits before it changes the type of a column."""


def may_become_text(records: Iterable[Record], stops_at_misfits: bool) -> bool:
    """Return whether plain JSON may widen a column to text.

    Rows of files always may, as CSV rows do. For other records, a user's error policy takes precedence.
    """
    return stops_at_misfits or all(map(file_of, records))


def late_types(columns: Iterable[str], records: Iterable[Record]) -> dict[str, str]:
    """Return the types that files give to some text columns, whose earlier cells have left them undecided."""
    names = {name.casefold(): name for name in columns}
    headers = {types for record in records if (types := types_of(record.headers))}
    misfits = {name for types in headers for name, mark in types.marks.items() if mark.startswith(MISFIT)}
    return {
        names[name.casefold()]: kind
        for types in headers
        for name, kind in types.types.items()
        if types.marks.get(name) == DECIDES or (kind == "boolean" and name in types.undecided)
        if name.casefold() in names and name not in misfits
    }


def decided_value(cell: str, is_boolean: bool) -> bool | None:
    """Return the value of an undecided cell in its final type. Raise `ValueError` for any other text."""
    if is_missing(cell):
        return None
    if not is_boolean or (word := cell.strip().lower()) not in _WORDS:
        raise ValueError
    return _WORDS[word]


def warn_of_late_type(name: str, kind: str, destination: str) -> None:
    """Log that a text column cannot take the type that a file has decided."""
    pitfalls.warn(
        "column-became-text",
        f"column {name!r} of {destination}",
        f"it has other text from before a file decided its type, {kind}, so all cells are stored as they are written",
        count=0,
        remedy="Drop the table or remove the directory, and run the sink again",
    )
