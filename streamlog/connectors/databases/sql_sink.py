"""Write topics to database tables, upserting records that have a key and appending those that do not.

    key b"7"   value {"name": "ann", "n": 1}    orders:  key | name | n     (a tombstone deletes the row)
    no key     value b"GET / 200"               lines:   file | value | _partition | _offset | _timestamp

The rows of a batch and its offsets are written in one database transaction, so each record is applied exactly
once, even after a crash. Offsets are stored in the table `streamlog_offsets`.

A missing table is created with the fields of the first records as its columns. Rows are identified by the
primary key, whose value comes from the field of the same name or else from the record key. A column that a
record omits is set to NULL.

Source: Kafka Connect's JDBC sink (upsert, delete on null, auto.evolve).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.postgres_copy import copies, copy_rows
from streamlog.connectors.databases.tables import Entry, Fields, Target, entry_of, table_for, table_of
from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.errors import ConfigError
from streamlog.record import Record

OFFSETS: Final = "streamlog_offsets"


def sql(url: str, table: str | None = None, *, key: str | None = None, auto_evolve: bool = False) -> SqlSink:
    """Create a sink that writes to SQLite or PostgreSQL.

    Args:
        url: `sqlite:///report.db` or `postgresql://user:password@host/database`.
        table: The destination table. By default each topic is written to a table of the same name.
        key: The primary key column for a table that the sink creates. Defaults to `"key"` if records have
            keys.
        auto_evolve: Whether to add columns for new fields. Otherwise the connector stops with an error that
            contains the statement for adding them.

    Raises:
        ConfigError: `url` or `table` is invalid, or a required package is not installed.
    """
    if table in (OFFSETS, ""):
        raise ConfigError(f"table={table!r}; allowed: another name", option="table", value=table)
    return SqlSink(Database(url), table, key, auto_evolve)


class SqlSink:
    """A sink that writes records as table rows."""

    def __init__(self, database: Database, table: str | None, key: str | None, auto_evolve: bool) -> None:
        self._database = database
        self._table = table
        self._key = key
        self._auto_evolve = auto_evolve
        self._tables: dict[str, Target] = {}
        self._known: dict[str, int] = {}
        sa = database.sa
        self._offsets = sa.Table(
            OFFSETS,
            sa.MetaData(),
            sa.Column("place", sa.Text, primary_key=True),
            sa.Column("next_offset", sa.BigInteger, nullable=False),
        )
        is_known = self._offsets.c.next_offset == sa.bindparam("known", type_=sa.BigInteger)
        names = ["place", "next_offset"]
        self._moving = _upsert(database, self._offsets, names, is_known).values(
            {name: sa.bindparam(name) for name in names}
        )

    def close(self) -> None:
        """Close the connections. They are reopened on demand."""
        self._database.close()

    def positions(self) -> Mapping[str, int]:
        """Return the next offset for each partition."""
        self._tables = {}
        with self._database.transaction() as connection:
            self._offsets.create(connection, checkfirst=True)
            self._known = dict(map(tuple, connection.execute(self._database.sa.select(self._offsets))))
        return self._known

    def write(self, records: list[Record], positions: Mapping[str, int]) -> None:
        """Write rows and offsets in one transaction.

        Raises:
            Refused: Some records were rejected. No rows have been written.
        """
        if not self._write_at_once(records, positions):
            self._write_singly(records, positions)
        self._known = {**self._known, **positions}

    def _write_at_once(self, records: list[Record], positions: Mapping[str, int]) -> bool:
        """Bulk-load the records if all match their table. Otherwise write nothing and return `False`."""
        names = {self._table or table_of(record) for record in records}
        target = self._tables.get(min(names, default=""))
        shape = None if target is None or len(names) > 1 else target.shape
        if target is None or shape is None or not copies(self._database, len(records)):
            return False
        rows = shape.rows(records)
        if rows is None:
            return False
        upsert = _upsert(self._database, target.table, shape.names) if target.keys else None
        try:
            with self._database.transaction() as connection:
                self._move(connection, positions)
                copy_rows(self._database, connection, target.table, shape.names, rows, upsert)
        except ValueError:  # the database rejected a row
            return False
        return True

    def _write_singly(self, records: list[Record], positions: Mapping[str, int]) -> None:
        by_table: dict[str, list[Entry]] = {}
        for entry in map(entry_of, records):
            by_table.setdefault(self._table or entry.table, []).append(entry)
        changes = [self._change(name, some) for name, some in by_table.items() if name.lower() != OFFSETS]
        refused = [refusal for change in changes for refusal in change.refused]
        own = ValueError(f"the table {OFFSETS} says how far the connectors are")
        refused += [
            (entry.record, own)
            for name, some in by_table.items()
            if name.lower() == OFFSETS
            for entry in some
        ]
        if refused:
            raise Refused(refused)
        try:
            with self._database.transaction() as connection:
                self._move(connection, positions)
                for change in changes:
                    change.apply(connection)
        except ValueError as error:
            self._database.close()  # the connection's cached table definition may be stale
            refused = [refusal for change in changes for refusal in change.refused_by_database()]
            raise (Refused(refused) if refused else ConnectionError(str(error))) from None

    def _change(self, name: str, entries: list[Entry]) -> _Change:
        target = self._tables.get(name)
        if target is None or not target.has(entries):
            target = table_for(self._database, name, self._key, entries, self._auto_evolve)
            if target is not None:
                self._tables[name] = target
        return _Change(self._database, target, entries)

    def _move(self, connection: Any, positions: Mapping[str, int]) -> None:
        """Store the offsets unless another worker has changed them. This fences off zombie workers."""
        if not positions:
            return
        rows = [
            {"place": place, "next_offset": offset, "known": self._known.get(place)}
            for place, offset in positions.items()
        ]
        moved = connection.execute(self._moving, rows, execution_options={"preserve_rowcount": True})
        if moved.rowcount != len(rows):
            raise ConnectionError("another worker has written these records")


_Row = tuple[Record, Fields, bool]
"""A record, its row, and whether the row exists afterwards (`False` for a delete)."""


class _Undone(Exception):
    """Raised to roll back a trial transaction."""


class _Change:
    """The changes that a batch makes to one table."""

    def __init__(self, database: Database, target: Target | None, entries: list[Entry]) -> None:
        self.refused: list[Refusal] = []
        self._database = database
        self._empties = False
        self._rows: dict[object, _Row] = {}
        """The last row for each key."""
        if target is None:
            return
        self._target = target
        self._table = target.table
        self._keys = target.keys
        for number, entry in enumerate(entries):
            if entry.fields is None and entry.empties:
                self._empties = True
                self._rows.clear()
                continue
            try:
                row = target.row_of(entry)
            except ValueError as error:
                self.refused.append((entry.record, error))
                continue
            place = target.place_of(row)
            self._rows[(None, number) if place is None else place] = (
                entry.record,
                row,
                entry.fields is not None,
            )

    def apply(self, connection: Any) -> None:
        """Execute the changes on `connection`."""
        if self._empties:
            connection.execute(self._database.sa.delete(self._table))
        self._apply(connection, list(self._rows.values()))

    def refused_by_database(self) -> list[Refusal]:
        """Find the records that the database rejects within this batch, then roll back."""
        refused: list[Refusal] = []
        try:
            with self._database.transaction() as connection:
                if self._database.engine.dialect.name == "sqlite":
                    connection.exec_driver_sql("BEGIN")  # sqlite3 does not send BEGIN before a savepoint
                refused = self._refused_among(connection, list(self._rows.values()))
                raise _Undone
        except _Undone:
            return refused

    def _refused_among(self, connection: Any, rows: list[_Row]) -> list[Refusal]:
        try:
            with self._database.errors(), connection.begin_nested():
                self._apply(connection, rows)
            return []
        except ValueError as error:
            if len(rows) == 1:
                return [(rows[0][0], error)]
        half = len(rows) // 2
        return [*self._refused_among(connection, rows[:half]), *self._refused_among(connection, rows[half:])]

    def _apply(self, connection: Any, rows: list[_Row]) -> None:
        sa = self._database.sa
        if not rows:
            return
        gone = [{f"b_{name}": row[name] for name in self._keys} for _, row, stays in rows if not stays]
        if gone and self._keys:
            where = [self._table.columns[name] == sa.bindparam(f"b_{name}") for name in self._keys]
            connection.execute(sa.delete(self._table).where(*where), gone)
        keyed = [row for _, row, stays in rows if stays and self._keys and self._keys[0] in row]
        others = [row for _, row, stays in rows if stays and not (self._keys and self._keys[0] in row)]
        for some, is_keyed in ((keyed, True), (others, False)):
            if not some:
                continue
            names = self._written(some)
            upsert = _upsert(self._database, self._table, names) if is_keyed else None
            if copies(self._database, len(some)):
                values = ([row.get(name) for name in names] for row in some)
                copy_rows(self._database, connection, self._table, names, values, upsert)
            else:
                statement = sa.insert(self._table) if upsert is None else upsert
                connection.execute(statement, [{name: row.get(name) for name in names} for row in some])

    def _written(self, rows: list[Fields]) -> list[str]:
        """Return the columns to write: those present in the rows, and those that default to NULL."""
        spoken_of = set().union(*rows)
        return [
            column.name
            for column in self._table.columns
            if column.name in spoken_of
            or (
                column.nullable
                and column.server_default is None
                and not column.primary_key
                and column.name not in self._target.generated
            )
        ]


def _upsert(database: Database, table: Any, names: list[str], where: Any = None) -> Any:
    """Build an upsert statement. If `where` is given, an existing row is updated only if it matches."""
    if database.engine.dialect.name == "sqlite":
        from sqlalchemy.dialects.sqlite import insert
    else:
        from sqlalchemy.dialects.postgresql import insert
    keys = [column.name for column in table.primary_key]
    statement = insert(table)
    changed = {name: statement.excluded[name] for name in names if name not in keys}
    if not changed:
        return statement.on_conflict_do_nothing(index_elements=keys)
    return statement.on_conflict_do_update(index_elements=keys, set_=changed, where=where)
