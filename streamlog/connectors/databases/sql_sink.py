"""Write topics to database tables, upserting records that have a key and appending those that do not.

    key b"7"   value {"name": "ann", "n": 1}    orders:  key | name | n     (a tombstone deletes the row)
    no key     value b"GET / 200"               lines:   file | value | _partition | _offset | _timestamp

The rows of a batch and its offsets are written in one database transaction, so each record is applied exactly
once, even after a crash. Offsets are stored in the table `streamlog_offsets`.

A missing table is created with the fields of the first records as its columns. `row_identity.py` decides which
row a record changes, and `record_fields.py` which of the columns that it omits become NULL.

Foreign keys and unique columns can make a batch fail in one order and succeed in another. The sink tries, each
in its own transaction:

 1. the changes that no later one replaces, with referenced rows first, which takes few statements;
 2. every change in the order of the records, which is tried first if a table has triggers;
 3. both again with more records, because a referenced row or the rest of a transaction may follow;
 4. for change data capture, both again without foreign key checks, which the source database has performed;
 5. the changes under savepoints, to identify the records that must be rejected.

Source: Kafka Connect's JDBC sink (upsert, delete on null, auto.evolve).
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from typing import Any, Final

import msgspec

from streamlog import pitfalls
from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.running.sink import Batches, GroupUse, Repeated, Sink, Written
from streamlog.errors import ConfigError, ConnectorError
from streamlog.errors.wording import invalid_argument
from streamlog.record import Record
lazy from streamlog.connectors.databases import refills
lazy from streamlog.connectors.databases.databases import Database, DependencyError, RowConflictError
lazy from streamlog.connectors.databases.dialects import database_for
lazy from streamlog.connectors.databases.entries import Fields, RowEntry, entry_of, is_captured
lazy from streamlog.connectors.databases.moved_keys import MovedKeys
lazy from streamlog.connectors.databases.nul_characters import may_have_nul, without_nuls
lazy from streamlog.connectors.databases.record_fields import nulled_columns
lazy from streamlog.connectors.databases.record_keys import group_use, replacing_records, without_row_key
lazy from streamlog.connectors.databases.replayed_records import REACHED, AppendedRecords, reached_rows
lazy from streamlog.connectors.databases.row_changes import DELETE, MOVE, Change, orders_to_try
lazy from streamlog.connectors.databases.row_identity import Identified, RowIdentity, missing_key
lazy from streamlog.connectors.databases.row_statements import ROWS_MIN, RowWriter
lazy from streamlog.connectors.databases.sql_types import sa, value_kind
lazy from streamlog.connectors.databases.table_checks import Key, count_other_rows, is_empty, row_key
lazy from streamlog.connectors.databases.table_columns import table_columns
lazy from streamlog.connectors.databases.table_definitions import TableDefinitions, late_columns
lazy from streamlog.connectors.databases.table_names import NameSource, TableName, resolve, split
lazy from streamlog.connectors.databases.tables import ColumnTypeError, Target, has_marker
lazy from streamlog.connectors.databases.text_columns import may_become_text
lazy from streamlog.connectors.running.missing_columns import FILE, LINE
lazy from streamlog.connectors.running.replaced_rows import has_keys
lazy from streamlog.connectors.running.schema_headers import with_key_schema
lazy from streamlog.connectors.running.sink_positions import current_positions
lazy from streamlog.files.change_headers import is_change, table_of
lazy from streamlog.files.source_tables import SourceTable

OFFSETS: Final = "streamlog_offsets"
_HISTORY_BATCHES_MAX: Final = 50
"""The number of earlier batches that are searched for an explanation before a warning."""
_GRANT: Final = (
    "To copy captured changes without checking foreign keys again, run `GRANT SET ON PARAMETER "
    "session_replication_role TO` the sink's user"
)
_KEYS_CHECKED: Final = "streamlog_keys_checked"
"""The marker of an offsets table whose connectors have always compared record keys with fields."""


def sql(
    url: str,
    table: str | None = None,
    *,
    key: str | Sequence[str] | None = None,
    key_ignore: bool | None = None,
    auto_evolve: bool | None = None,
    append: bool = False,
) -> SqlSink:
    """Create a sink that writes to SQLite, PostgreSQL, MySQL or MariaDB.

    Args:
        url: `sqlite:///report.db`, `postgresql://user:password@host/database` or
            `mysql://user:password@host/database`.
        table: The destination table, optionally with its schema, as in `sales.items`. By default each topic
            is written to a table of the same name.
        key: The column that identifies a row: a unique column of an existing table, or the primary key of a
            table that the sink creates. Defaults to the table's primary key, which is `"key"` in a new table if
            records have keys, and `"_key"` for a view. For a composite key, pass a list or `"city,minute"`.
        key_ignore: Whether to append each record although it has a key. The default is `True` for event stores
            and declared topics of events, and `False` for tables. Otherwise the sink stops before a record
            replaces another, unless you have passed `key` or created the table.
        auto_evolve: Whether to add columns for new fields and widen columns for new values. By default, the sink
            does so in the tables that it has created. Otherwise the error contains the statement to run.
        append: Whether the table may keep rows that the topic no longer has, as after the topic was deleted and
            created again. Otherwise the sink stops.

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
    return SqlSink(database, table, key, key_ignore, auto_evolve, append)


class _Overtaken(Exception):
    """Raised to roll back a batch, because a key's newer record has appeared in another worker's partition."""


class SqlSink(Sink):
    """A sink that writes records as table rows."""

    keeps_positions = True
    checks_topic_ids = True
    waits_for_records = True
    creates_tables = True
    reads = "columns"
    first_records_max = 2_000
    records_max = 10_000

    def __init__(
        self,
        database: Database,
        table: str | None,
        key: str | None,
        key_ignore: bool | None,
        auto_evolve: bool | None,
        append: bool,
    ) -> None:
        self._database = database
        self._table = table
        self._key = key
        self._key_ignore = key_ignore
        self.may_replace_events = key is None and key_ignore is None
        self.keeps_rows = not (append or key_ignore)
        self.appends = append
        self._connector = ""
        self._definitions = TableDefinitions(database, key, auto_evolve)
        self._identity = RowIdentity(database, key)
        self._targets: dict[str, Target] = {}
        self._names: dict[str, TableName] = {}
        self._positions: dict[str, int] = {}
        self._moved_keys = MovedKeys()
        self._contested: tuple[list[Record], set[int]] | None = None
        """The current batch and its outdated records, if other workers can write the same keys."""
        self._has_checked_keys = False
        self._appended = AppendedRecords(database)
        self._new_rows: dict[str, int] = {}
        """The rows of the offsets table, other than positions, that the current batch adds."""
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
                target = self._add_defaults(name, target, [entry])
                if target.is_inferred and self._definitions.may_evolve(target):
                    with self._database.transaction() as connection:
                        self._definitions.add_empty_columns(connection, target, entry)
                    self._load(name, example, [])
            elif not self._invalid_table(name, example):
                self._check_not_dropped(name)
                keyed = example if self._key_ignore is None else self._keyed(example, None)
                self._load(name, example, [entry_of(keyed or example)])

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

    def fills_column(self, record: Record, name: str) -> bool:
        target = self._existing(self._table_names([record])[0], record)
        return target is not None and target.is_inferred and target.has_column(name)

    def group_use(self, example: Record, names: list[str], has_windows: bool) -> GroupUse:
        [name] = self._table_names([example])
        return group_use(self._existing(name, example), self._key, names, has_windows)

    def close(self) -> None:
        self._moved_keys.close()
        self._database.close()

    def positions(self) -> Mapping[str, int]:
        self._targets = {}
        self._names = {}
        self._destinations = set()
        self._appended = AppendedRecords(self._database)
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
        self._connector = connector
        self._written = written
        recorded = refills.written_tables(self.positions())
        tables = {table for place, table in recorded if place.startswith(f"{connector} ")}
        with self._database.transaction() as connection:
            if self._table:
                tables &= {resolve(self._database, connection, self._table, NameSource.OPTION, tables)}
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
        """Note the tables of a batch. After a refill or a reset, omit the records that their tables already have."""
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
        # The records before these offsets may have been written before a reset.
        reached = {
            partition: end
            for partition, at in by_partition.items()
            if (end := self._positions.get(REACHED + at.key, 0)) > self._positions.get(at.key, 0)
        }
        if firsts or reached:
            needed = [
                at
                for at, (topic, partition, name) in enumerate(routes)
                if originals[at].offset >= firsts.get(routes[at], 0)
                and not (
                    originals[at].offset < reached.get(f"{topic}-{partition}", 0)
                    and (target := self._existing(name, records[at]))
                    and self._appended.has(target, records[at])
                )
            ]
            records, routes = [records[at] for at in needed], [routes[at] for at in needed]
        return self._with_key_option(records, routes) if has_keys(records) else list(records)

    def _with_key_option(self, records: list[Record], routes: list[tuple[str, int, str]]) -> list[Record]:
        """Check that the tables suit the keys, and apply `key_ignore`. Each route ends with the name of a table."""
        keyed = {
            route: record for route, record in zip(routes, records, strict=True) if record.key is not None
        }
        targets = {name: self._existing(name, record) for (_, _, name), record in keyed.items()}
        for (topic, _, name), record in keyed.items():
            self._check_has_key(targets[name], topic, record)
        if self._key_ignore is None:
            return list(records)
        return list(filter(None, map(self._keyed, records, (targets.get(name) for _, _, name in routes))))

    def _keyed(self, record: Record, target: Target | None) -> Record | None:
        """Apply `key_ignore`."""
        if record.key is None:
            return record
        if self._key_ignore:
            return without_row_key(record, target, self._key is not None)
        return record if target is not None else with_key_schema(record, is_of_event=False)

    def _check_has_key(self, target: Target | None, topic: str, record: Record) -> None:
        """Raise `ConnectorError` if the rows of a topic that is a table would be appended."""
        if target is None or target.keys or self._key_ignore or (entry := entry_of(record)).is_event:
            return
        if entry.key != {} and (is_change(record.headers) or self.is_table(topic)):
            raise ConnectorError(f"topic {topic!r} is a table, but {missing_key(target)}")

    def replacing(self, records: list[Record], repeated: Repeated) -> Iterator[tuple[Record, str]]:
        reached: dict[str, int] = {}  # also in the generations before a restore
        for key, offset in self._positions.items():
            if key.startswith((f"{self._connector} ", f"{REACHED}{self._connector} ")):
                partition = key.split(" ")[-2]
                reached[partition] = max(offset, reached.get(partition, 0))
        groups: dict[tuple[str, str], list[Record]] = {}
        for record, name in zip(records, self._table_names(records), strict=True):
            groups.setdefault((name, record.topic), []).append(record)
        for (name, topic), own in groups.items():
            if self._invalid_table(name, own[0]):
                continue
            is_new = [record.offset >= reached.get(f"{topic}-{record.partition}", 0) for record in own]
            yield from replacing_records(self._database, self._existing(name, own[0]), own, is_new)

    def count_other_rows(self, batches: Batches) -> Mapping[str, int | None]:
        keys: dict[Target, set[Key | None]] = {}
        is_trimmed = False
        for records in batches:
            is_trimmed |= records is None
            for name, entries in self._by_table(records or []).items():
                if target := self._existing(name, entries[0].record):
                    keys.setdefault(target, set()).update(row_key(target, entry) for entry in entries)
        writers: dict[TableName, set[str]] = {}
        for place, table in refills.written_tables(self._positions):
            writers.setdefault(table, set()).add(place.split(" ")[0])
        without_records = writers.keys() - {target.name for target in keys}
        counts: dict[str, int | None] = {
            ".".join(filter(None, table)): None
            for table in without_records
            if self._connector in writers[table]
        }
        for target, found in keys.items():
            if (count := count_other_rows(self._database, target, list(filter(None, found)))) != 0:
                # Other rows may come from records that retention has deleted, replaced fields or other connectors.
                is_unclear = (
                    is_trimmed or _marker(target) in self._positions or len(writers.get(target.name, ())) > 1
                )
                counts[target.table.fullname] = None if is_unclear else count
        return counts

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
        if not is_complete:  # the keys of the deleted records may have differed
            own = (at.place.split(" ") for at in current_positions(self._positions).values())
            for topic in {words[1].rpartition("-")[0] for words in own if words[0] == connector}:
                self._existing(self._table or topic, Record(topic=topic))
            targets = (target for target in self._targets.values() if target.keys)
            markers |= {_marker(target): 0 for target in targets if not self._identity.is_record_key(target)}
        self._apply([], markers)

    def has_rows(self, places: list[str]) -> bool:
        tables = {table for place, table in refills.written_tables(self._positions) if place in places}
        with suppress(ConnectorError), self._database.transaction() as connection:  # it may only have INSERT
            for place in places:
                if self._positions.get(place) and refills.refill_end(self._positions, place) is None:
                    topic = place.split(" ")[1].rpartition("-")[0]
                    tables.add(self._resolve(connection, self._table or topic, Record(topic=topic)))
            has_table = sa.inspect(connection).has_table
            return any(
                has_table(table.name, table.schema) and not is_empty(connection, table) for table in tables
            )
        return True

    def row_fields(self, record: Record) -> list[str] | None:
        entry = entry_of(record)
        target = self._targets.get(self._table or entry.table or record.topic)
        if target is None or not target.keys:
            return None
        if _marker(target) not in self._positions and self._identity.is_selected_by_key(target, entry):
            return []
        fields = target.by_column({name: name for name in entry.fields or ()})
        return [fields[name] for name in target.keys] if fields.keys() >= set(target.keys) else None

    def note_newer_records(self, batches: Iterator[list[Record]]) -> None:
        self._moved_keys.note(batches)

    def write(self, records: list[Record], positions: Mapping[str, int]) -> None:
        self._write(records, positions, may_wait=False)

    def write_if_complete(self, records: list[Record], positions: Mapping[str, int]) -> bool:
        return self._write(records, positions, may_wait=True)

    def _write(self, records: list[Record], positions: Mapping[str, int], may_wait: bool) -> bool:
        try:
            while True:
                moved = self._moved_keys.find(records if self.has_partitions else [])
                self._contested = (records, moved) if self.find_newer_records else None
                with suppress(_Overtaken):
                    return self._write_current(records, moved, positions, may_wait)
        finally:
            self._contested = None

    def _check_not_overtaken(self) -> None:
        """Raise `_Overtaken` if another worker may have written a newer record since the batch was prepared.

        The rows are locked by now, so a record that is produced after this check is written after the batch.
        """
        if self._contested and self.find_newer_records and self._moved_keys.note(self.find_newer_records()):
            records, moved = self._contested
            if self._moved_keys.find(records) != moved:
                raise _Overtaken

    def _write_current(
        self, records: list[Record], moved: set[int], positions: Mapping[str, int], may_wait: bool
    ) -> bool:
        self._new_rows = {}
        if moved or not self._write_columns(records, positions):
            self._new_rows = {}
            changes = self._changes(records, moved)
            if not self._write_changes(
                records, changes, self._with_tables(positions) | self._new_rows, may_wait
            ):
                return False
        self._moved_keys.on_written()
        return True

    def _with_tables(self, positions: Mapping[str, int]) -> dict[str, int]:
        """Add the rows of `refills.py` and `replayed_records.py` to the positions of the current batch."""
        written = [
            (place, self._targets[name].name) for place, name in self._destinations if name in self._targets
        ]
        return {
            **positions,
            **refills.after_write(self._positions, positions, written),
            **reached_rows(self._positions, positions),
        }

    def _check_not_dropped(self, name: str) -> None:
        """Before a table is created, rewind if it has had records. Raise `ConnectionError` to read them again."""
        table = self._names[name]
        rows = {**self._positions, **refills.assumed(self._positions, self._connector, table)}
        if rewound := refills.rewound(rows, [table]):
            self._apply([], rewound)
            raise ConnectionError(f"table {name!r} was dropped, so its records will be written again")

    def _nulls(self, name: str, target: Target, topic: str, present: Iterable[str]) -> Fields:
        """Return the columns that a topic's records set to NULL by omitting them, given those of the batch."""
        written = partial(self._written_entries, name)
        rows = {**self._positions, **self._new_rows}
        return dict.fromkeys(nulled_columns(target, topic, present, rows, written, self._new_rows))

    def _write_changes(
        self, records: list[Record], changes: list[Change], positions: Mapping[str, int], may_wait: bool
    ) -> bool:
        advice = ""
        try:
            self._apply(changes, positions)
            return True
        except DependencyError:
            if may_wait:
                return False
            try:
                if all(map(is_captured, records)) and self._apply_unchecked(changes, positions):
                    return True
            except ConnectorError as error:
                if "session_replication_role" not in str(error):
                    raise
                advice = _GRANT
        except ValueError:
            pass
        self._database.close()  # the connection's cached table definitions may be stale
        try:
            self._apply_or_reject(changes, positions)
        except Refused as error:
            if advice:
                raise Refused(
                    (record, ValueError(f"{why}. {advice}")) for record, why in error.refusals
                ) from None
            raise
        return True

    # -- records to changes ----------------------------------------------------------------------------------

    def _changes(self, records: list[Record], moved: set[int]) -> list[Change]:
        """Convert records to changes, creating and altering tables as needed. Raise `Refused` for misfits."""
        by_table = self._by_table(records)
        changes: list[Change] = []
        refused: list[Refusal] = []
        for name, entries in by_table.items():
            if error := self._invalid_table(name, entries[0].record):
                refused += [(entry.record, error) for entry in entries]
            else:
                identified = self._table_changes(name, entries)
                changes += self._identity.without_outdated(identified, moved) if moved else identified.changes
                refused += identified.refused
                if (
                    identified.is_by_fields
                    and (marker := _marker(self._targets[name])) not in self._positions
                ):
                    self._new_rows[marker] = 0
        if refused:
            raise Refused(refused)
        if not self._database.holds_nul:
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
                identified = self._identified(name, target, entries)
                if not identified.refused:
                    return identified
        target = self._load(name, entries[0].record, [])  # the definition is unknown, or may have changed
        if target is not None and self._omits_fields(target):
            _omit_unknown_fields(target, entries)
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
        identified = self._identified(name, target, entries)
        if any(isinstance(error, ColumnTypeError) for _, error in identified.refused):
            widens_json = may_become_text((entry.record for entry in entries), self.stops_at_misfits)
            written = partial(self._written_entries, name)
            self._targets[name] = target = self._definitions.widened(target, entries, written, widens_json)
            identified = self._identified(name, target, entries)
        by_record = {id(entry.record): entry for entry in entries}
        for index, (record, error) in enumerate(identified.refused):
            if isinstance(error, ColumnTypeError):
                advice = self._definitions.advice(target, by_record[id(record)])
                identified.refused[index] = (record, ValueError(f"{error}{advice}"))
        return identified

    def _omits_fields(self, target: Target) -> bool:
        return self.omits_unknown_fields and not self._definitions.may_evolve(target)

    def _written_entries(self, name: str) -> Iterator[RowEntry]:
        for records in self._written(positions=self._positions):
            yield from self._by_table(records or []).get(name, ())

    def _identified(self, name: str, target: Target, entries: list[RowEntry]) -> Identified:
        marker = _marker(target)
        offsets = self._offsets
        if marker not in self._positions and any(entry.fields is None for entry in entries):
            with self._database.transaction() as connection:  # another connector may have stored it
                if connection.execute(offsets.select().where(offsets.c.place == marker)).first():
                    self._positions = {**self._positions, marker: 0}
        present: dict[str, set[str]] = defaultdict(set)
        for entry in entries:
            present[entry.record.topic].update(entry.fields or ())
        nulls = {
            topic: self._nulls(name, target, topic, target.by_column(dict.fromkeys(fields)))
            for topic, fields in present.items()
        }
        return self._identity.changes(target, entries, marker in self._positions, nulls)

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
                self._database,
                connection,
                name,
                NameSource.OPTION if self._table else source,
                self._own_tables,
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
        if target is None or (target.keys and len({record.topic for record in records}) > 1):
            return False
        is_by_fields = _marker(target) in self._positions
        ignores_keys = self._identity.is_unkeyed(target) and (not target.keys or is_by_fields)
        optional = [FILE] if self._omits_fields(target) else []
        columns = table_columns(target, records, is_by_fields, ignores_keys, optional)
        if columns is None or late_columns(target, records):
            return False
        nulls = self._nulls(name, target, records[0].topic, columns)
        columns |= dict.fromkeys(nulls.keys() - columns.keys(), [None] * len(next(iter(columns.values()))))
        try:
            with self._transaction(self._with_tables(positions) | self._new_rows, defers=False) as connection:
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
            if self._contested:
                deletes = any(record.value is None for record in self._contested[0])
                self._database.order_deletes(connection, self._connector, deletes)
            self._store(connection, positions)
            if defers:
                self._database.set_constraints(connection, "DEFERRED")
            yield connection
            self._check_not_overtaken()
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


def _omit_unknown_fields(target: Target, entries: list[RowEntry]) -> None:
    """Remove the fields of log lines that have no column and need none."""
    for entry in entries:
        if entry.fields:
            has_line = LINE in entry.fields and target.has_column(LINE)
            entry.fields = {
                name: value
                for name, value in target.by_column(entry.fields).items()
                if target.has_column(name) or not (has_line or name == FILE)
            }


def _marker(target: Target) -> str:
    """Return the row of the offsets table which records that a table is identified by fields."""
    return f"fields identify {'.'.join(filter(None, target.name))}({','.join(sorted(target.keys))})"


def _is_reserved(table: str) -> bool:
    return split(table).name.lower() == OFFSETS
