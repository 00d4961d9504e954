"""Poll a database for new rows, using an incrementing column.

    position {"after": 4711}  -->  SELECT ... WHERE id > 4711 AND id <= END ORDER BY id

A transaction that commits late can add a row with a lower value than rows that are already visible. END is
therefore the maximum that was visible `settle_ms` ago. All lower values have been committed since, unless a
transaction took longer than that; the rows of such a transaction are never read. Updates and deletes are not
detected either, unless the column increases with every change.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.postgres_values import SETTINGS, adapt
from streamlog.connectors.running.source_connector import Batch
from streamlog.errors import ConfigError, ConnectorError
from streamlog.record import Record
from streamlog.runtime import ThreadedRuntime

ROWS_MAX: Final = 2_000


def query(
    url: str, select: str, *, column: str = "id", key: str | None = None, settle_ms: int = 1_000
) -> QuerySource:
    """Create a source that polls for new rows and emits them as JSON objects.

    Args:
        url: A database URL, as for `sql`.
        select: A table name or a SELECT statement.
        column: A column that increases with every new row, such as a serial ID. Its values must be unique.
        key: The column to use as the record key. Defaults to `column`.
        settle_ms: The longest time that a transaction writing these rows may take, in milliseconds.

    Raises:
        ConfigError: `url` is invalid, `select` is empty, or a required package is not installed.
    """
    if not select.strip():
        raise ConfigError("select=''; allowed: a table's name, or a SELECT", option="select", value=select)
    return QuerySource(Database(url), select.strip().rstrip(";"), column, key or column, settle_ms)


class QuerySource:
    """A source that reads rows in the order of an incrementing column."""

    def __init__(self, database: Database, select: str, column: str, key: str, settle_ms: int) -> None:
        self._database = database
        self._column = column
        self._key = key
        self._settle_ms = settle_ms
        sa = database.sa
        if database.engine.driver == "psycopg":
            sa.event.listen(database.engine, "connect", _prepare)
        is_table = len(select.split()) == 1
        self._rows = (
            sa.select(sa.text("*")).select_from(sa.table(select))
            if is_table
            else sa.select(sa.text("*")).select_from(
                sa.text(f"({select.replace(':', chr(92) + ':')}\n) AS rows_there")  # it may end in a comment
            )
        )

    def __call__(self, position: dict[str, Any] | None) -> Iterator[Batch]:
        """Yield batches indefinitely, resuming after `position`."""
        after = position["after"] if position else None
        pause = ThreadedRuntime().waiter()
        try:
            while True:
                end = self._end(after)
                if end is None:
                    yield [], {} if after is None else {"after": after}
                    continue
                pause.wait(self._settle_ms)
                while rows := self._between(after, end):
                    after = _as_position(_field(rows[-1], self._column))
                    yield [self._record(row) for row in rows], {"after": after}
        finally:
            self._database.close()

    def _end(self, after: Any) -> Any:
        """Return the column's maximum value, or `None` if no value is greater than `after`."""
        sa = self._database.sa
        column = sa.column(self._column)
        found = self._rows.with_only_columns(sa.func.max(column), maintain_column_froms=True)
        with self._database.transaction() as connection:
            end = connection.execute(found if after is None else found.where(column > self._bound(after)))
            return _as_position(end.scalar())

    def _between(self, after: Any, end: Any) -> list[dict[str, Any]]:
        column = self._database.sa.column(self._column)
        rows = self._rows.where(column <= self._bound(end)).order_by(column).limit(ROWS_MAX)
        with self._database.transaction() as connection:
            found = connection.execute(rows if after is None else rows.where(column > self._bound(after)))
            return [dict(row) for row in found.mappings()]

    def _bound(self, value: Any) -> Any:
        """Return an untyped literal that takes the column's type; positions store timestamps as strings."""
        return self._database.sa.literal(value, self._database.sa.types.NullType())

    def _record(self, row: dict[str, Any]) -> Record:
        key = _field(row, self._key)
        text = key if isinstance(key, str) else msgspec.json.encode(key).decode().strip('"')
        return Record(key=None if key is None else text.encode(), value=msgspec.json.encode(row))


def _field(row: dict[str, Any], name: str) -> Any:
    """Return a column's value, ignoring case as SQLite does. Raise `ConnectorError` if it is missing."""
    there = name if name in row else next((one for one in row if one.lower() == name.lower()), None)
    if there is None:
        raise ConnectorError(f"the rows have no column {name!r}; they have {', '.join(row)}")
    return row[there]


def _prepare(connection: Any, _: object) -> None:
    """Configure a PostgreSQL connection to return values in the same form as the CDC source."""
    adapt(connection)
    for name, value in SETTINGS.items():
        connection.execute(f"SET {name} = '{value}'")
    connection.commit()


def _as_position(value: Any) -> Any:
    """Convert a value for storage in a position. Exact numbers become strings to keep their precision."""
    return bytes(value).decode() if isinstance(value, msgspec.Raw) else value
