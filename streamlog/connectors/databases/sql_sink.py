"""Write topics to database tables, upserting records that have a key and appending those that do not.

    key b"7"   value {"name": "ann", "n": 1}    orders:  key | name | n     (a tombstone deletes the row)
    no key     value b"GET / 200"               lines:   file | value | _partition | _offset | _timestamp

The rows of a batch and its offsets are written in one database transaction, so each record is applied exactly
once, even after a crash. Offsets are stored in the table `streamlog_offsets`.

A missing table is created with the fields of the first records as its columns. `row_identity.py` decides which
row a record changes. A column that a record omits
gets its default in a new row, and is set to NULL if it has none.

Foreign keys and unique columns can make a batch fail in one order and succeed in another. The sink tries, each
in its own transaction:

 1. the changes that no later one replaces, with referenced rows first, which takes few statements;
 2. every change in the order of the records, which is tried first if a table has triggers;
 3. both again with more records, because a referenced row or the rest of a transaction may follow;
 4. for change data capture, both again without foreign key checks, which the source database has performed;
 5. the changes under savepoints, to identify the records that must be rejected.

Source: Kafka Connect's JDBC sink (upsert, delete on null, auto.evolve).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain, islice
from typing import Any, Final

import msgspec

from streamlog import pitfalls
from streamlog.connectors.databases import refills
from streamlog.connectors.databases.databases import Database, DependencyError, RowConflictError
from streamlog.connectors.databases.dialects import database_for
from streamlog.connectors.databases.entries import (
    ALTERNATE_KEY,
    KEY,
    RowEntry,
    entry_of,
    is_captured,
    table_of,
)
from streamlog.connectors.databases.moved_keys import MovedKeys
from streamlog.connectors.databases.nul_characters import may_have_nul, without_nuls
from streamlog.connectors.databases.row_changes import DELETE, MOVE, Change, orders_to_try
from streamlog.connectors.databases.row_identity import Identified, RowIdentity
from streamlog.connectors.databases.row_statements import ROWS_MIN, RowWriter
from streamlog.connectors.databases.sql_types import sa, value_kind
from streamlog.connectors.databases.table_checks import (
    ErasedColumns,
    Key,
    count_other_rows,
    is_empty,
    row_key,
)
from streamlog.connectors.databases.table_columns import table_columns
from streamlog.connectors.databases.table_definitions import TableDefinitions
from streamlog.connectors.databases.table_names import NameSource, TableName, resolve, split
from streamlog.connectors.databases.tables import ColumnTypeError, Target, has_marker
from streamlog.connectors.databases.text_columns import check_text_columns, may_become_text
from streamlog.connectors.running.missing_columns import FILE, MissingColumns
from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.running.sink import Batches, Sink, Written
from streamlog.connectors.running.sink_positions import current_positions
from streamlog.errors import ConfigError, ConnectorError
from streamlog.errors.wording import invalid_argument
from streamlog.files.source_tables import SourceTable
from streamlog.record import Record

OFFSETS: Final = "streamlog_offsets"
_HISTORY_BATCHES_MAX: Final = 50
"""The number of earlier batches that are searched for an explanation before a warning."""
_KEYS_CHECKED: Final = "streamlog_keys_checked"
"""The marker of an offsets table whose connectors have always compared record keys with fields."""


def sql(
    url: str, table: str | None = None, *, key: str | Sequence[str] | None = None, auto_evolve: bool = False
) -> SqlSink:
    """Create a sink that writes to SQLite, PostgreSQL, MySQL or MariaDB.

    Args:
        url: `sqlite:///report.db`, `postgresql://user:password@host/database` or
            `mysql://user:password@host/database`.
        table: The destination table, optionally with its schema, as in `sales.items`. By default each topic
            is written to a table of the same name.
        key: The column that identifies a row: a unique column of an existing table, or the primary key of a
            table that the sink creates. Defaults to the table's primary key, which is `"key"` in a new table if
            records have keys. For a composite key, pass a list or `"city,minute"`.
        auto_evolve: Whether to add columns for new fields and widen columns for new values. Otherwise the
            error contains the statement to run.

    Raises:
        ConfigError: `url`, `table` or `key` is invalid, or a required package is not installed.
    """
    if table is not None and (not table or _is_reserved(table)):
        raise ConfigError(f"table={table!r}; allowed: another name", option="table", value=table)
    if key is not None and not isinstance(key, str):
        if not (isinstance(key, Sequence) and key and all(isinstance(name, str) and name for name in key)):
            raise invalid_argument("key", key, "a column name or a list of column names")
        key = ",".join(key)
    database = database_for(url)
    database.check_destination(url)
    return SqlSink(database, table, key, auto_evolve)


class SqlSink(Sink):
    """A sink that writes records as table rows."""

    keeps_positions = True
    keeps_rows = True
    waits_for_records = True
    creates_tables = True
    reads = "columns"
    first_records_max = 2_000
    records_max = 10_000

    def __init__(self, database: Database, table: str | None, key: str | None, auto_evolve: bool) -> None:
        self._database = database
        self._table = table
        self.may_replace_events = key is None
        self._definitions = TableDefinitions(database, key, auto_evolve)
        self._identity = RowIdentity(database, key)
        self._targets: dict[str, Target] = {}
        self._names: dict[str, TableName] = {}
        self._positions: dict[str, int] = {}
        self._moved_keys = MovedKeys()
        self._has_checked_keys = False
        self._erased_columns = ErasedColumns(database)
        self._missing_columns = MissingColumns()
        self._defaults: dict[str, dict[tuple[str, str], RowEntry]] = {}
        """For each table, a row with the defaults of added columns from each topic and source table."""
        self._written: Written = lambda positions=None: iter(())
        self._own_tables: set[TableName] = set()
        self._destinations: set[tuple[str, str]] = set()
        """The places of the current batch, each with the names of its records' tables."""
        self._offsets = offsets = sa.table(
            OFFSETS, sa.column("place"), sa.column("next_offset", sa.BigInteger)
        )
        self._advance = (
            sa.update(offsets)
            .where(offsets.c.place == sa.bindparam("name"), offsets.c.next_offset == sa.bindparam("old"))
            .values(next_offset=sa.bindparam("new"))
        )

    def evolve_own_tables(self) -> None:
        """Apply `auto_evolve` to the tables that a sink has created."""
        self._definitions.evolves_own_tables = True

    def expect_untyped_decimals(self, fields: set[str]) -> None:
        self._definitions.untyped_decimals |= fields

    def expect_defaults(self, example: Record, table: SourceTable) -> Collection[str]:
        [name] = self._table_names([example])
        entry = entry_of(example)
        fields = {column.name: (entry.fields or {})[column.name] for column in table.added}
        self._defaults.setdefault(name, {})[example.topic, table.name] = msgspec.structs.replace(
            entry, fields=fields
        )
        target = self._existing(name, example)
        if target is None or self._definitions.may_evolve(target):
            return fields
        return list(filter(target.has_column, fields))

    def create_table(self, example: Record) -> None:
        [name] = self._table_names([example])
        entry = entry_of(example)
        # No record needs the table yet, so the connector does not fail if its user may not create it.
        with suppress(ConnectorError):
            if (target := self._existing(name, example)) is not None:
                self._add_defaults(name, target, [entry])
            elif not self._invalid_table(name, example):
                self._check_not_dropped(name)
                self._load(name, example, [entry])

    def _add_defaults(self, name: str, target: Target, entries: list[RowEntry]) -> Target:
        """Add the columns with defaults that `entries` have, even as null, and fill them in the existing rows."""
        for defaults in self._defaults.get(name, {}).values() if self._definitions.may_evolve(target) else ():
            fields = {
                field: value
                for field, value in (defaults.fields or {}).items()
                if not target.has_column(field) and any(field in (entry.fields or ()) for entry in entries)
            }
            if fields:
                added = msgspec.structs.replace(defaults, fields=fields)
                target = self._load(name, added.record, [added], is_default=True) or target
        return target

    def column_kinds(self, record: Record) -> Mapping[str, str]:
        [name] = self._table_names([record])
        target = self._existing(name, record)
        if target is None:
            return {}
        return {
            column.lower(): "" if column in target.untyped else value_kind(kind)
            for column, kind in target.types.items()
        }

    def close(self) -> None:
        self._moved_keys = MovedKeys()
        self._database.close()

    def positions(self) -> Mapping[str, int]:
        self._targets = {}
        self._names = {}
        self._destinations = set()
        with self._database.transaction() as connection:
            self._database.lock_definition(connection, OFFSETS)
            definition = self._database.new_table(
                OFFSETS,
                sa.Column("place", self._database.key_type(sa.Text()), primary_key=True),
                sa.Column("next_offset", sa.BigInteger, nullable=False),
                comment=_KEYS_CHECKED,
            )
            self._database.define(connection, partial(definition.create, checkfirst=True))
            table = sa.Table(OFFSETS, sa.MetaData(), autoload_with=connection)
            self._has_checked_keys = has_marker(table, _KEYS_CHECKED)
            self._positions = dict(map(tuple, connection.execute(sa.select(self._offsets))))
        return self._positions

    def prepare(self, connector: str, written: Written) -> None:
        """Rewind the partitions whose records were in a table that has been dropped."""
        self._written = written
        recorded = refills.written_tables(self.positions())
        tables = {table for place, table in recorded if place.startswith(f"{connector} ")}
        with self._database.transaction() as connection:
            if self._table:
                tables &= {resolve(self._database, connection, self._table, NameSource.OPTION)}
            inspector = sa.inspect(connection)
            dropped = {table for table in tables if not inspector.has_table(table.name, table.schema)}
        self._own_tables = tables - dropped
        if rewound := refills.rewound(self._positions, dropped):
            self._apply([], rewound)

    def check_target(self) -> None:
        """Warn of emptied tables. They are not refilled, because a program may remove rows as it processes them."""
        empty = set()
        with suppress(ConnectorError), self._database.transaction() as connection:  # it may only have INSERT
            empty = {table for table in self._own_tables if is_empty(connection, table)}
        filled = set()
        for records in islice(self._written(), _HISTORY_BATCHES_MAX if empty else 0):
            for name, entries in self._by_table(records or []).items():
                if target := self._existing(name, entries[0].record):
                    filled.add(target.name)
                    if target.constraints.triggers or any(entry.fields is None for entry in entries):
                        empty.discard(target.name)  # the sink itself may have left it empty
        for table in filled & empty:
            message = "it is empty, and the records that the connector has already read are not written again"
            pitfalls.warn("sink-table-incomplete", f"table {table.name!r}", message, count=0)

    def select(
        self, records: list[Record], originals: list[Record], positions: Mapping[str, int]
    ) -> list[Record]:
        """Note the tables of a batch. During a refill, omit the records that their tables already have."""
        names = self._table_names(records)
        routes = [
            (record.topic, record.partition, name) for record, name in zip(originals, names, strict=True)
        ]
        by_partition = {at.place.split(" ")[1]: at for at in current_positions(positions).values()}
        firsts = {}
        self._destinations = set()
        for route, index in dict(zip(routes, range(len(routes)), strict=True)).items():
            record = records[index]
            last = originals[index]
            name = names[index]
            position = by_partition[f"{last.topic}-{last.partition}"]
            is_refill = position.key in self._positions and refills.refill_end(
                self._positions, position.place
            )
            if is_refill and not self._invalid_table(name, record):
                with self._database.transaction() as connection:
                    table = self._resolve(connection, name, record)
                firsts[route] = refills.first_needed(self._positions, position.place, table)
            if last.offset >= firsts.get(route, 0):
                self._destinations.add((position.place, name))
        if not firsts:
            return list(records)
        return [
            record for at, record in enumerate(records) if originals[at].offset >= firsts.get(routes[at], 0)
        ]

    def count_other_rows(self, batches: Batches) -> Mapping[str, int]:
        keys: dict[Target, set[Key | None]] = {}
        for records in batches:
            if records is None:  # rows may come from records that retention has deleted
                return {}
            for name, entries in self._by_table(records).items():
                if target := self._existing(name, entries[0].record):
                    keys.setdefault(target, set()).update(row_key(target, entry) for entry in entries)
        recorded = refills.written_tables(self._positions)
        return {
            target.table.fullname: count
            for target, found in keys.items()
            if _marker(target) not in self._positions
            and len({place.split(" ")[0] for place, table in recorded if table == target.name}) <= 1
            and (count := count_other_rows(self._database, target, list(filter(None, found))))
        }

    def check_written_records(self, connector: str, batches: Batches) -> None:
        """Find the tables that an earlier release has left identified by fields. This runs once per connector."""
        done = f"keys checked by {connector}"
        if self._has_checked_keys or done in self._positions:
            return
        markers = {done: 0}
        is_complete = True
        for records in batches:
            is_complete = is_complete and records is not None
            keyed = [
                record for record in records or () if record.key is not None and record.value is not None
            ]
            for name, entries in self._by_table(keyed).items():
                target = self._existing(name, entries[0].record)
                if target is None or (marker := _marker(target)) in markers or marker in self._positions:
                    continue
                if self._identity.has_contradicting_row(target, entries):
                    markers[marker] = 0
        if not is_complete:
            message = (
                "the sink cannot check the keys of records that an earlier release wrote and the topic no longer "
                "has. If they differed from the key columns, a tombstone may delete the wrong row"
            )
            pitfalls.warn("written-keys-unchecked", f"connector {connector!r}", message, count=0)
        self._apply([], markers)

    def remedy_for_replacing(self, record: Record) -> str | None:
        entry = entry_of(record)
        target = self._targets.get(self._table or entry.table or record.topic)
        if target is None or not target.is_inferred:  # the user has chosen the primary key
            return None
        is_by_parts = isinstance(entry.key, dict) and target.by_column(entry.key).keys() == set(target.keys)
        if not is_by_parts and target.keys not in ([KEY], [ALTERNATE_KEY]):
            return None
        return (
            "To keep every record, write to a new table, and set key= to a unique field or remove the keys with "
            f"transform=. If one row per key is intended, set key={','.join(target.keys)!r}"
        )

    def has_appended_rows(self, places: list[str]) -> bool:
        tables = {table for place, table in refills.written_tables(self._positions) if place in places}
        with suppress(ConnectorError), self._database.transaction() as connection:  # it may only have INSERT
            targets = (
                self._definitions.target_for(connection, table, []) for table in tables & self._own_tables
            )
            return any(
                target and not target.keys and not is_empty(connection, target.name) for target in targets
            )
        return True

    def has_key_as_text(self, record: Record) -> bool:
        entry = entry_of(record)
        target = self._targets.get(self._table or entry.table or record.topic)
        return target is not None and any(
            name not in target.by_column(entry.fields or {})
            and isinstance(target.table.columns[name].type, sa.String)
            for name in ([target.event_key] if target.event_key else target.keys)
        )

    def row_fields(self, record: Record) -> list[str] | None:
        entry = entry_of(record)
        target = self._targets.get(self._table or entry.table or record.topic)
        if target is None or not target.keys:
            return None
        if _marker(target) not in self._positions and self._identity.is_selected_by_key(target, entry):
            return []
        fields = target.by_column({name: name for name in entry.fields or ()})
        return [fields[name] for name in target.keys] if fields.keys() >= set(target.keys) else None

    def write(self, records: list[Record], positions: Mapping[str, int]) -> None:
        self._write(records, positions, may_wait=False)

    def write_if_complete(self, records: list[Record], positions: Mapping[str, int]) -> bool:
        return self._write(records, positions, may_wait=True)

    def _write(self, records: list[Record], positions: Mapping[str, int], may_wait: bool) -> bool:
        moved = self._moved_keys.find(records)
        if moved or not self._write_columns(records, positions):
            markers: dict[str, int] = {}
            changes = self._changes(records, markers, moved)
            if not self._write_changes(records, changes, self._with_tables(positions) | markers, may_wait):
                return False
        self._moved_keys.on_written()
        return True

    def _with_tables(self, positions: Mapping[str, int]) -> dict[str, int]:
        """Add the rows of `refills.py` to the positions of the current batch."""
        written = [
            (place, self._targets[name].name) for place, name in self._destinations if name in self._targets
        ]
        return {**positions, **refills.after_write(self._positions, positions, written)}

    def _check_not_dropped(self, name: str) -> None:
        """Before a table is created, rewind if it has had records. Raise `ConnectionError` to read them again."""
        if rewound := refills.rewound(self._positions, [self._names[name]]):
            self._apply([], rewound)
            raise ConnectionError(f"table {name!r} was dropped, so its records will be written again")
        stored = current_positions(self._positions)
        for place in (place for place, table in self._destinations if table == name and place in stored):
            if stored[place].offset and refills.refill_end(self._positions, place) is None:
                message = (
                    "it is missing, and is created without the records that the connector has already read"
                )
                pitfalls.warn("sink-table-incomplete", f"table {name!r}", message, count=0)

    def _check_columns(self, name: str, records: list[Record]) -> None:
        def history() -> Iterator[RowEntry]:
            for batch in chain([records], islice(self._written(), _HISTORY_BATCHES_MAX)):
                yield from self._by_table(batch or []).get(name, ())

        target = self._targets.get(name)
        if target is not None and target.is_inferred:
            check_text_columns(
                target.types.keys() - target.parsed, f"table {target.table.fullname!r}", records
            )
        if target is not None and not pitfalls.is_ignored("sink-erases-column"):
            self._erased_columns.check(target, map(entry_of, records), history)

    def _write_changes(
        self, records: list[Record], changes: list[Change], positions: Mapping[str, int], may_wait: bool
    ) -> bool:
        try:
            self._apply(changes, positions)
            return True
        except DependencyError:
            if may_wait:
                return False
            if all(map(is_captured, records)) and self._apply_unchecked(changes, positions):
                return True
        except ValueError:
            pass
        self._database.close()  # the connection's cached table definitions may be stale
        self._apply_or_reject(changes, positions)
        return True

    # -- records to changes ----------------------------------------------------------------------------------

    def _changes(
        self, records: list[Record], markers: dict[str, int], moved: dict[int, bool]
    ) -> list[Change]:
        """Convert records to changes, creating and altering tables as needed. Raise `Refused` for misfits.

        The marker of each table that the changes cause to be identified by fields is added to `markers`.
        """
        by_table = self._by_table(records)
        changes: list[Change] = []
        refused: list[Refusal] = []
        for name, entries in by_table.items():
            if error := self._invalid_table(name, entries[0].record):
                refused += [(entry.record, error) for entry in entries]
            else:
                identified = self._table_changes(name, entries)
                self._check_columns(name, [entry.record for entry in entries])
                changes += self._identity.without_outdated(identified, moved) if moved else identified.changes
                refused += identified.refused
                if (
                    identified.is_by_fields
                    and (marker := _marker(self._targets[name])) not in self._positions
                ):
                    markers[marker] = 0
        if refused:
            raise Refused(refused)
        if self.stops_at_misfits and not self._database.holds_nul:  # otherwise the error policy applies
            changes = [without_nuls(change) if may_have_nul(change.record) else change for change in changes]
        if len(by_table) > 1:
            order = {id(record): index for index, record in enumerate(records)}
            changes.sort(key=lambda change: order[id(change.record)])
        return changes

    def _table_names(self, records: list[Record]) -> list[str]:
        return [self._table or (record.key and table_of(record)) or record.topic for record in records]

    def _by_table(self, records: list[Record]) -> dict[str, list[RowEntry]]:
        by_table: dict[str, list[RowEntry]] = {}
        for record in records:
            entry = entry_of(record)
            by_table.setdefault(self._table or entry.table or entry.record.topic, []).append(entry)
        return by_table

    def _invalid_table(self, name: str, record: Record) -> ValueError | None:
        """Return an error if a record is destined for a reserved table, or names one that cannot exist."""
        if _is_reserved(name):
            return ValueError(f"the table {OFFSETS} is reserved for connector positions")
        if name in self._targets or self._table or not table_of(record):
            return None
        if "\0" not in name:
            with self._database.transaction() as connection:
                if self._database.is_table_identifier(self._resolve(connection, name, record).name):
                    return None
        return ValueError(f"{name!r:.100} is invalid or too long for a table name; rename it with transform=")

    def _table_changes(self, name: str, entries: list[RowEntry]) -> Identified:
        if name in self._defaults and (existing := self._existing(name, entries[0].record)):
            self._add_defaults(name, existing, entries)
        target = self._targets.get(name)
        if target is not None and target.has_columns_for(entries):
            self._targets[name] = target = self._definitions.typed(target, entries)
            with suppress(ConnectorError):
                identified = self._identified(target, entries)
                if not identified.refused:
                    return identified
        target = self._load(name, entries[0].record, [])  # the definition is unknown, or may have changed
        if target is not None and self._omits_fields(target):
            self._omit_unknown_fields(target, entries)
        if target is None or not target.has_columns_for(entries):
            errors = [(entry.record, self._definitions.invalid_name(entry, target)) for entry in entries]
            if refused := [(record, error) for record, error in errors if error is not None]:
                return Identified([], list(refused), False)
            if target is None:
                self._check_not_dropped(name)
            target = self._load(name, entries[0].record, entries)
        if target is None:
            return Identified([], [], False)
        self._targets[name] = target = self._definitions.typed(target, entries)
        identified = self._identified(target, entries)
        if any(isinstance(error, ColumnTypeError) for _, error in identified.refused):
            widens_json = may_become_text((entry.record for entry in entries), self.stops_at_misfits)
            written = partial(self._written_entries, name)
            self._targets[name] = target = self._definitions.widened(target, entries, written, widens_json)
            identified = self._identified(target, entries)
        by_record = {id(entry.record): entry for entry in entries}
        for index, (record, error) in enumerate(identified.refused):
            if isinstance(error, ColumnTypeError):
                advice = self._definitions.advice(target, by_record[id(record)])
                identified.refused[index] = (record, ValueError(f"{error}{advice}"))
        return identified

    def _omits_fields(self, target: Target) -> bool:
        return self.omits_unknown_fields and not self._definitions.may_evolve(target)

    def _omit_unknown_fields(self, target: Target, entries: list[RowEntry]) -> None:
        """Remove the fields that have no column from entries, and report those that have values."""
        omitted: list[str] = []
        for entry in entries:
            if entry.fields:
                fields = target.by_column(entry.fields)
                entry.fields = {name: value for name, value in fields.items() if target.has_column(name)}
                omitted += [name for name in fields if name not in entry.fields and fields[name] is not None]
        remedy = "Add the columns, or set auto_evolve=True"
        self._missing_columns.report(f"table {target.table.fullname!r}", omitted, remedy)

    def _written_entries(self, name: str) -> Iterator[RowEntry]:
        for records in self._written(positions=self._positions):
            yield from self._by_table(records or []).get(name, ())

    def _identified(self, target: Target, entries: list[RowEntry]) -> Identified:
        marker = _marker(target)
        offsets = self._offsets
        if marker not in self._positions and any(entry.fields is None for entry in entries):
            with self._database.transaction() as connection:  # another connector may have stored it
                if connection.execute(offsets.select().where(offsets.c.place == marker)).first():
                    self._positions = {**self._positions, marker: 0}
        return self._identity.changes(target, entries, marker in self._positions)

    def _load(
        self, name: str, record: Record, entries: list[RowEntry], is_default: bool = False
    ) -> Target | None:
        """Read the definition of a record's table, after giving it the columns that `entries` need.

        If `is_default`, the only entry has the values that the existing rows get in the new columns.
        """
        offsets = self._offsets
        with self._database.transaction() as connection:
            table = self._resolve(connection, name, record)
            is_unused = all(table != written for _, written in refills.written_tables(self._positions))
            target = self._definitions.target_for(connection, table, entries, is_default, is_unused)
            if target is None:
                return None
            marker = _marker(target)
            has_rows = sa.select(1).select_from(target.table).exists()
            is_obsolete = marker in self._positions and not connection.scalar(sa.select(has_rows))
            if is_obsolete:  # the table was emptied or recreated
                connection.execute(offsets.delete().where(offsets.c.place == marker, ~has_rows))
        if is_obsolete:
            self._positions = {place: at for place, at in self._positions.items() if place != marker}
        self._identity.check_option(target)
        self._targets[name] = target
        return target

    def _resolve(self, connection: Any, name: str, record: Record) -> TableName:
        """Return the table for a name, given a record that is destined for it."""
        if name not in self._names:
            source = NameSource.RECORD if table_of(record) else NameSource.TOPIC
            self._names[name] = resolve(
                self._database, connection, name, NameSource.OPTION if self._table else source
            )
        return self._names[name]

    def _existing(self, name: str, record: Record) -> Target | None:
        if name not in self._targets and not self._invalid_table(name, record):
            self._load(name, record, [])
        return self._targets.get(name)

    # -- transactions ----------------------------------------------------------------------------------------

    def _write_columns(self, records: list[Record], positions: Mapping[str, int]) -> bool:
        """Write the records if all are plain rows of one table. Otherwise write nothing and return `False`."""
        if len(records) < ROWS_MIN:
            return False
        name, *others = set(self._table_names(records))
        target = None if others else self._existing(name, records[0])
        if target is None:
            return False
        is_by_fields = _marker(target) in self._positions
        ignores_keys = self._identity.is_unkeyed(target) and (not target.keys or is_by_fields)
        optional = [FILE] if self._omits_fields(target) else []
        columns = table_columns(target, records, is_by_fields, ignores_keys, optional)
        if columns is None:
            return False
        self._check_columns(name, records)
        try:
            with self._transaction(self._with_tables(positions), defers=False) as connection:
                RowWriter(self._database, connection).write_columns(target, columns)
        except ValueError:  # the database rejected a row
            return False
        return True

    def _apply(self, changes: list[Change], positions: Mapping[str, int], is_checked: bool = True) -> None:
        """Apply the changes in an order without conflicts. Raise `ValueError` if one is rejected."""

        def attempt(ordered: list[Change]) -> None:
            with self._transaction(positions) as connection:
                if not is_checked:
                    connection.exec_driver_sql(self._database.without_foreign_keys)
                RowWriter(self._database, connection).apply(ordered)

        first, *others = orders_to_try(changes)
        try:
            attempt(first)
        except RowConflictError as error:
            if not others:
                raise
            try:
                attempt(others[0])
            except ValueError:
                if isinstance(error, DependencyError):
                    raise error from None
                raise

    def _apply_unchecked(self, changes: list[Change], positions: Mapping[str, int]) -> bool:
        """Apply changes without foreign key checks, as logical replication does. Return whether that worked."""
        plain = [
            msgspec.structs.replace(change, operation=DELETE) if change.operation == MOVE else change
            for change in changes
        ]
        subject = f"topic {changes[0].record.topic!r}"
        problem = "captured changes violate a constraint in the order in which they arrive"
        try:
            self._apply(plain, positions, is_checked=False)
        except ValueError:
            return False
        except ConnectorError as error:
            if "session_replication_role" not in str(error):
                raise
            pitfalls.warn("foreign-keys-need-grant", subject, problem, count=0)
            return False
        finally:
            self._database.restore_foreign_keys()
        effect = "so they were applied without foreign key checks (and, on PostgreSQL, without triggers)"
        pitfalls.warn("foreign-keys-unchecked", subject, f"{problem}, {effect}", count=len(changes))
        return True

    def _apply_or_reject(self, changes: list[Change], positions: Mapping[str, int]) -> None:
        """Apply all changes if some order permits it. Otherwise roll back and raise `Refused`."""
        for defers in (True, False):  # a deferred constraint fails at commit, which identifies no row
            try:
                with self._transaction(positions, defers) as connection:
                    if not defers:
                        self._database.set_constraints(connection, "IMMEDIATE")
                    refused = RowWriter(self._database, connection).apply_valid(changes)
                    if refused:
                        raise Refused(refused)
                return
            except ValueError as error:
                if not defers:
                    raise ConnectionError(str(error)) from None

    @contextmanager
    def _transaction(self, positions: Mapping[str, int], defers: bool = True) -> Iterator[Any]:
        """Yield a connection in a transaction that also stores the positions."""
        with self._database.transaction() as connection:
            if not positions:
                self._database.begin(connection)
            self._store(connection, positions)
            if defers:
                self._database.set_constraints(connection, "DEFERRED")
            yield connection
        self._positions = {**self._positions, **positions}

    def _store(self, connection: Any, positions: Mapping[str, int]) -> None:
        """Store the offsets unless another worker has changed them. This fences off zombie workers."""
        offsets = self._offsets
        known = self._positions
        new = [{"place": name, "next_offset": at} for name, at in positions.items() if name not in known]
        moved = [
            {"name": name, "old": known[name], "new": at} for name, at in positions.items() if name in known
        ]
        with suppress(RowConflictError), self._database.errors():
            if new:
                connection.execute(sa.insert(offsets), new)
            if not moved or connection.execute(self._advance, moved).rowcount == len(moved):
                return
        raise ConnectionError("another worker has written these records")


def _marker(target: Target) -> str:
    """Return the row of the offsets table which records that a table is identified by fields."""
    return f"fields identify {'.'.join(filter(None, target.name))}({','.join(sorted(target.keys))})"


def _is_reserved(table: str) -> bool:
    return split(table).name.lower() == OFFSETS
