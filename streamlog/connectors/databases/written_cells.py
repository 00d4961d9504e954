"""Restore the cells of a column that becomes text, so that earlier rows are spelled like later ones.

A database converts `YES` to `true` and `4.50` to `4.5`, and has no value for `NA`. The topic still has the cells.
A row gets its record's cell only if it has the value that the sink wrote, so changes by other programs remain.
"""

from collections.abc import Iterable, Iterator
from decimal import Decimal
from typing import Any

from streamlog.connectors.databases.column_values import to_text
from streamlog.connectors.databases.entries import RowEntry
from streamlog.connectors.databases.sql_types import sa
from streamlog.connectors.databases.table_checks import Key, row_key
from streamlog.connectors.databases.tables import Target


class WrittenCells:
    """The original cells of one column. Call `find` before its type changes, and `restore` afterwards."""

    def __init__(self, target: Target, name: str) -> None:
        self._target = target
        self._name = name
        self._identity = target.keys or [column for column, _ in target.origin]
        self._cells: dict[Key, str | None] = {}
        # Without types, values pass unchanged to and from the driver.
        columns = map(sa.column, {name, *self._identity})
        self._table = sa.table(target.table.name, *columns, schema=target.table.schema)

    def find(self, connection: Any, entries: Iterable[RowEntry]) -> None:
        """Match the rows with the entries that the sink has written, which are given oldest first."""
        target = self._target
        name = self._name
        if name in self._identity and isinstance(target.types[name], sa.Integer):
            return  # the digits are those of the record key
        stored = {key: self._comparable(name, value) for key, _, value in self._rows(connection)}
        is_addressable = self._identity and name not in self._identity
        for entry in entries if is_addressable else ():
            if entry.fields is None or (key := self._key_of(entry)) is None or key not in stored:
                continue
            if stored[key] == self._comparable(name, target.by_column(entry.fields).get(name)):
                cell = target.by_column(entry.cells or entry.fields).get(name)
                self._cells[key] = None if cell is None else to_text(cell)

    def restore(self, connection: Any) -> None:
        """Update the rows whose text differs from their cell."""
        parameters = [f"streamlog_key_{number}" for number in range(len(self._identity))]
        changes = [
            {"streamlog_cell": self._cells[key], **dict(zip(parameters, identity, strict=True))}
            for key, identity, text in self._rows(connection)
            if self._cells.get(key, text) != text
        ]
        if not changes:
            return
        conditions = [
            self._table.columns[column] == sa.bindparam(parameter)
            for column, parameter in zip(self._identity, parameters, strict=True)
        ]
        update = (
            sa.update(self._table).where(*conditions).values({self._name: sa.bindparam("streamlog_cell")})
        )
        if self._target.keys:
            connection.execute(update, changes)
            return
        # Otherwise each update would scan the table.
        table = sa.Table(
            self._table.name, sa.MetaData(), *map(sa.Column, self._identity), schema=self._table.schema
        )
        index = sa.Index("streamlog_restored_cells", *table.columns)
        index.create(connection, checkfirst=True)
        connection.execute(update, changes)
        index.drop(connection)

    def _rows(self, connection: Any) -> Iterator[tuple[Key, list[Any], Any]]:
        """Yield each row's comparable identity, its stored identity and its value."""
        columns = [self._table.columns[name] for name in (self._name, *self._identity)]
        for value, *identity in connection.execute(sa.select(*columns)):
            yield tuple(map(self._comparable, self._identity, identity)), identity, value

    def _key_of(self, entry: RowEntry) -> Key | None:
        if self._target.keys:
            return row_key(self._target, entry)
        return tuple(getattr(entry.record, name.removeprefix("_")) for name in self._identity)

    def _comparable(self, column: str, value: Any) -> Any:
        """Return one form for a value of a record and for the value that the driver reads back."""
        try:
            return None if value is None else self._target.converters[column](value)
        except ValueError:  # any SQLite column may hold strings and fractions
            return float(value) if isinstance(value, Decimal) else value
