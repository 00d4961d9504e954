"""Recognize a file that has an error message in place of a table, before it replaces the rows of a topic."""

from collections.abc import Iterable
from contextlib import suppress

import msgspec

from streamlog.connectors.files.source_options import FileOptions
from streamlog.files.json_paths import fields_of, json_at
from streamlog.record import Record


def columns_of(value: bytes | None, only_filled: bool = False) -> set[str]:
    """Return the fields of a JSON object in lower case, or none for another value."""
    with suppress(msgspec.DecodeError, UnicodeError):
        cells = fields_of(value or b"").items()
        return {name.casefold() for name, cell in cells if not (only_filled and bytes(cell) == b"null")}
    return set()


def check_first_rows(rows: list[Record], options: FileOptions, known: set[str]) -> None:
    """Raise `ValueError` if the first rows of a file are unlike those of the topic, whose columns are `known`."""
    if known and not options.key and all(known.isdisjoint(columns_of(row.value)) for row in rows):
        raise _other_columns(known)
    # If the options name the columns, each line of a message is a row that has only its first cell.
    if len(known) > 1 and (options.csv.columns or "column_2" in known):  # noqa: SIM102
        if all(len(columns_of(row.value, only_filled=True)) < 2 for row in rows):
            raise ValueError(f"has 1 column instead of {len(known)}, so no rows were replaced")


def check_header(header: Iterable[str], options: FileOptions, known: set[str]) -> None:
    """Raise `ValueError` unless the only line of a CSV file is the header of the table."""
    names = {name.casefold() for name in header}
    for column in options.key:
        if column.casefold() not in names:
            raise ValueError(f"has no key column {column!r}, so no rows were replaced")
    if known and not options.key and known.isdisjoint(names):
        raise _other_columns(known)


def check_items(document: bytes, path: str) -> None:
    """Raise `ValueError` if a document has null in place of its array, as a failed GraphQL response does."""
    if bytes(json_at(msgspec.Raw(document.strip()), path) or b"") == b"null":
        raise ValueError(f"has null at {path!r}, so no rows were replaced")


def _other_columns(known: set[str]) -> ValueError:
    return ValueError(
        f"has none of the topic's columns ({', '.join(sorted(known)):.200}), so no rows were replaced; "
        "import another table into a new topic"
    )
