"""The option `exclude` of file and database sources.

A source removes the columns before it yields a row, so they reach neither a transform nor a dead letter. A name that
matches no column is an error, because a misspelled or renamed column would otherwise be stored.
"""

from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache
from typing import Final

import msgspec
from msgspec.structs import replace

from streamlog.errors import ConnectorError
from streamlog.errors.wording import invalid_argument
from streamlog.files.column_types import HEADER, NATIVE_HEADER, column_types, encoded_header
from streamlog.files.json_paths import fields_of
from streamlog.record import Headers, Record


class ExcludedColumns:
    """Column names, which match in any letter case. `TABLE.COLUMN` matches in only one table."""

    def __init__(self, exclude: str | Iterable[str] | None) -> None:
        """Validate the option. Raises `ConfigError`."""
        is_list = isinstance(exclude, Iterable) and not isinstance(exclude, str)
        names = [] if exclude is None else list(exclude) if is_list else [exclude]
        if not all(isinstance(name, str) and name for name in names):
            raise invalid_argument("exclude", exclude, "a column name or a list of column names")
        self.names = frozenset(str(name).casefold() for name in names)
        self._headers = lru_cache(64)(self._without_types)

    def __bool__(self) -> bool:
        return bool(self.names)

    def matches(self, column: str, table: str = "") -> bool:
        """Return whether a column is excluded."""
        return not self.names.isdisjoint(_spellings(column, table))

    def check_found(self, tables: Iterable[tuple[str, Collection[str]]]) -> None:
        """Raise `ConnectorError` unless each name is among the columns of one of these tables."""
        columns = [(column, table) for table, own in tables for column in own]
        if unknown := self.names.difference(*(_spellings(*column) for column in columns)):
            known = ", ".join(dict.fromkeys(column for column, _ in columns))
            raise ConnectorError(
                f"there is no column {min(unknown)!r} to exclude; the columns are {known:.200}"
            )

    def check_needed(self, columns: Iterable[str], table: str = "") -> None:
        """Raise `ConnectorError` if a column is excluded whose values are stored as keys or positions."""
        for column in columns:
            if self.matches(column, table):
                raise ConnectorError(
                    f"cannot exclude the column {column!r}, because it identifies or orders the rows"
                )

    def without[T](self, row: Mapping[str, T], table: str = "") -> dict[str, T]:
        """Return the other columns of a row."""
        return {column: cell for column, cell in row.items() if not self.matches(column, table)}

    def removed_from(self, record: Record, table: str = "") -> Record:
        """Return a record without the columns and their types. Its value must be a JSON object or None."""
        value = record.value and self._without_fields(record.value, table)
        return replace(record, value=value, headers=self._headers(record.headers, table))

    def _without_types(self, headers: Headers, table: str) -> Headers:
        return tuple(
            (
                name,
                self._without_entries(value, table) if value and name in (HEADER, NATIVE_HEADER) else value,
            )
            for name, value in headers
        )

    def _without_entries(self, header: bytes, table: str) -> bytes:
        types = column_types(header)
        if not types.marks:
            return self._without_fields(header, table)
        return encoded_header(self.without(types.specs, table), self.without(types.marks, table)) or b"{}"

    def _without_fields(self, document: bytes, table: str) -> bytes:
        return msgspec.json.encode(self.without(fields_of(document), table))


@lru_cache(4096)
def _spellings(column: str, table: str) -> tuple[str, str]:
    return column.casefold(), f"{table}.{column}".casefold()


NO_COLUMNS: Final = ExcludedColumns(None)
