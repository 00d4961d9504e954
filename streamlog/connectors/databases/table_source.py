"""Import whole tables, by comparing their rows with those that were copied before.

    SELECT * --> rows with a new key or digest --> temporary file --> tombstones for missing keys, then those rows

Keys, values and headers are those of change data capture. A row without a primary key is identified by its
content and by the number of equal rows before it. No transaction stays open while a batch is delivered.

The position has a field for each topic, and the digests of `imported_rows.py`. They are tied to the ID of the
topic, so a deleted topic is filled again:

    {"topic shop.Album": {"table": "Album", "id": TOPIC_ID}}
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from hashlib import blake2b
from tempfile import SpooledTemporaryFile
from typing import Any, Final, NamedTuple

import msgspec

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import description_of
from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.dated_snapshots import check_snapshot
from streamlog.connectors.databases.dialects import database_for
from streamlog.connectors.databases.imported_rows import ImportedRows
from streamlog.connectors.databases.postgres_changes import DELETED, READ, TABLE, UPDATED
from streamlog.connectors.databases.query_source import (
    ID,
    ROWS_MAX,
    SETTLE_MS,
    SPOOL_BYTES_MAX,
    QuerySource,
    as_key,
)
from streamlog.connectors.databases.source_dialects import correct_types, source_dialect
from streamlog.connectors.databases.sql_types import sa
from streamlog.connectors.databases.table_names import NameSource, resolve
from streamlog.connectors.running.destination import TABLE_TOPIC, Destination
from streamlog.connectors.running.excluded_columns import NO_COLUMNS, ExcludedColumns
from streamlog.connectors.running.positions import TrackedPosition
from streamlog.connectors.running.row_descriptions import described_rows, source_table
from streamlog.connectors.running.source import Batch, Source
from streamlog.errors import ConfigError, ConnectorError
from streamlog.errors.wording import closest, plural
from streamlog.files.column_types import native_headers
from streamlog.record import Headers, Record
from streamlog.runtime import ThreadedRuntime
from streamlog.values.descriptions import Description
from streamlog.values.numbers import ENCODER, with_finite_numbers

ALL: Final = "*"
PAUSE_MS: Final = 1_000
PAUSE_FACTOR: Final = 9
"""The tables are read again after `PAUSE_MS`, or after this multiple of the time that reading them took."""
_BY_ID: Final = "by_id"

_Change = tuple[bytes, int | None, bytes, bytes | None]
"""A row's identity, digest, operation and value."""


class _Table(NamedTuple):
    clause: Any
    qualified_name: str
    keys: list[str]
    invisible: list[Any]
    types: dict[str, str | None]
    headers: Headers


def tables(
    url: str, table: str | Iterable[str] = ALL, *, exclude: str | Iterable[str] | None = None
) -> TableSource:
    """Create a source that imports tables, keyed by their primary keys, and later the rows that have changed.

    Args:
        url: A database URL, as for `sql`.
        table: A table or view, which is written to the connector's topic. With a list of names, or `"*"` for
            all tables, each gets its own topic: `to="shop"` writes the table `orders` to `shop.orders`.
        exclude: The column, or list of columns, to leave out of all tables. `"users.password"` names one table's.

    Raises:
        ConfigError: `url` or `table` is invalid, or a required package is not installed.
    """
    names = list(table) if isinstance(table, Iterable) and not isinstance(table, str) else [table]
    if not names or not all(isinstance(name, str) and name for name in names):
        raise ConfigError(
            f"table={table!r:.80}; allowed: a table name, a list of names, or '*'", option="table"
        )
    return TableSource(
        database_for(url),
        names,
        table == ALL or not isinstance(table, str),
        excluded=ExcludedColumns(exclude),
    )


def named_table(url: str, select: str, exclude: str | Iterable[str] | None = None) -> TableSource:
    """Create the source for an endpoint without options, which polls a table by its `id` column if it has one."""
    return TableSource(
        database_for(url), [select], names_topics=False, prefers_id=True, excluded=ExcludedColumns(exclude)
    )


class TableSource(Source):
    """A source that reads tables repeatedly and emits the differences."""

    topic_config = TABLE_TOPIC
    has_own_schedule = True

    def __init__(
        self,
        database: Database,
        names: list[str],
        names_topics: bool,
        prefers_id: bool = False,
        excluded: ExcludedColumns = NO_COLUMNS,
    ) -> None:
        self.names_topics = names_topics
        self._database = database
        self._dialect = source_dialect(database)
        self._names = names
        self._prefers_id = prefers_id
        self._topic = ""
        self._excluded = excluded
        # This also configures the connections.
        self._by_id = QuerySource(database, names[0], ID, [ID], SETTLE_MS, excluded=excluded, append=True)

    def attach(self, destination: Destination) -> None:
        super().attach(destination)
        self._by_id.attach(destination)
        self._topic = destination.topic

    def tables_by_topic(self, topic: str) -> dict[str, str]:
        """Return the table for each destination topic, given the connector's topic."""
        self._dialect.check_exists()
        names = self._names
        if not self.names_topics:
            return {topic: names[0]}
        if names == [ALL]:
            with self._database.transaction() as connection:
                names = self._dialect.table_names(connection)
            self._database.close()
            if not names:
                raise ConnectorError("the database has no tables in its default schema")
        topics: dict[str, str] = {}
        for name in names:
            own = f"{topic}.{re.sub(r'[^a-zA-Z0-9._-]', '_', name)}"
            if not name.isascii():  # otherwise all names of one length could be equal
                own += f"-{blake2b(name.encode(), digest_size=3).hexdigest()}"
            if topics.setdefault(own, name) != name:
                raise ConnectorError(
                    f"tables {topics[own]!r} and {name!r} would both be written to the topic {own!r}; import "
                    "them separately"
                )
        return topics

    def __call__(self, stored: dict[str, Any] | None) -> Iterator[Batch]:
        """Yield batches indefinitely, resuming after the stored position."""
        position = TrackedPosition(stored or {})
        now_ms = ThreadedRuntime().clock.monotonic_ms
        try:
            self._dialect.check_exists()
            if self._polls_id(position):
                message = "it is polled for rows with a higher id, so updates and deletes are not copied"
                pitfalls.warn("import-misses-changes", f"table {self._names[0]!r}", message, count=0)
                yield from self._by_id(stored)
            previous: dict[str, str] = {}
            while True:
                began_ms = now_ms()
                current = self.tables_by_topic(self._topic)
                if self._names == [ALL] and current != previous:
                    self._warn_of_missing_tables(current, position)
                previous = current
                if self._excluded:
                    found = list(map(self._table, current.values()))
                    self._excluded.check_found((table.clause.name, table.types) for table in found)
                for topic, name in current.items():
                    yield from self._copy(self._table(name), topic, position)
                next_ms = now_ms() + max(PAUSE_MS, PAUSE_FACTOR * (now_ms() - began_ms))
                yield [], position
                while now_ms() < next_ms:
                    yield [], position
        finally:
            self._database.close()

    def _warn_of_missing_tables(self, current: dict[str, str], position: TrackedPosition) -> None:
        """Warn of topics whose tables no longer exist. Their rows are kept, because they may be the only copy."""
        if self.destination is None:
            return
        cluster = self.destination.cluster
        for topic in cluster.topics:
            before = position.get(f"topic {topic}")
            if before is None or topic in current or before["id"] != cluster.topic(topic).topic_id:
                continue
            with self._database.transaction() as connection:
                schema, name = resolve(self._database, connection, before["table"], NameSource.OPTION)
                if sa.inspect(connection).has_table(name, schema):  # such as a view that was imported by name
                    continue
            if count := len(ImportedRows(position, before["id"]).digests()):
                message = f"it keeps {plural(count, 'row')} of the table {name}, which was renamed or dropped"
                pitfalls.warn("imported-table-missing", f"topic {topic!r}", message, count=0)

    def _polls_id(self, position: TrackedPosition) -> bool:
        """Return whether to poll for higher IDs.

        A primary key `id` that is not a number need not increase. Its rows are compared instead, and the position
        is marked so that the records remain those of polling: plain keys, and no tombstones.
        """
        if "after" in position and not self._prefers_id:
            raise ConnectorError(
                f"topic {self._topic!r} was filled by polling a column; delete it or use another"
            )
        if position or not self._prefers_id:
            return "after" in position
        table = self._table(self._names[0])
        column = next((name for name in table.types if name.lower() == ID), None)
        if table.keys == [column] and table.types[table.keys[0]] in (None, "binary"):
            position[_BY_ID] = True
            return False
        return column is not None and (column not in table.keys or len(table.keys) == 1)

    def _table(self, given: str) -> _Table:
        database = self._database
        with database.transaction() as connection:
            schema, name = resolve(database, connection, given, NameSource.OPTION)
            inspector = sa.inspect(connection)
            known = inspector.get_table_names(schema)
            if not inspector.has_table(name, schema):
                near = closest(name, known)
                hint = (
                    f"did you mean {near!r}?" if near else f"available tables: {', '.join(known) or 'none'}."
                )
                usage = " Choose with --table NAME or --all-tables" if self._prefers_id else ""
                raise ConnectorError(f"no such table: {given}; {hint}{usage}")
            if name not in known and not database.is_case_sensitive:
                name = next((other for other in known if other.lower() == name.lower()), name)
            clause = sa.table(sa.quoted_name(name, True), schema=schema)
            keys = inspector.get_pk_constraint(name, schema)["constrained_columns"]
            self._excluded.check_needed(keys, name)
            invisible = self._dialect.invisible_columns(connection, clause, keys)
            types = self._dialect.column_types(connection, clause, invisible)
            schema = schema or str(inspector.default_schema_name)
            origin = ("__schema", schema.encode()), (TABLE, name.encode())
            return _Table(clause, f"{schema}.{name}", keys, invisible, types, origin)

    def _imported(self, table: _Table, topic: str, position: TrackedPosition) -> ImportedRows:
        """Return the rows that a topic has, and assign the topic to the table."""
        topic_id = topic if self.destination is None else self.destination.open_table(topic)
        field = f"topic {topic}"
        now = {"table": str(table.clause.fullname), "id": topic_id}
        before = position.get(field, now)
        if before["id"] != now["id"]:
            ImportedRows(position, before["id"]).clear()
        elif before != now:
            raise ConnectorError(
                f"topic {topic!r} holds the table {before['table']!r}; import {now['table']!r} into another topic"
            )
        position[field] = now
        position.changed.add(field)
        return ImportedRows(position, now["id"])

    def _copy(self, table: _Table, topic: str, position: TrackedPosition) -> Iterator[Batch]:
        """Yield the changes of one table. Deletions come first, because a new row may reuse a unique value."""
        imported = self._imported(table, topic, position)
        is_by_id = _BY_ID in position
        missing = imported.digests()
        is_first = not missing

        def batch(changes: list[_Change]) -> Batch:
            types = native_headers(self._excluded.without(table.types, table.clause.name))
            headers = {
                operation: types if is_by_id else (("__op", operation), *table.headers, *types)
                for operation in (READ, UPDATED, DELETED)
            }
            imported.update(change[:2] for change in changes)
            return [
                Record(topic=topic, key=key if table.keys else None, value=value, headers=headers[operation])
                for key, _, operation, value in changes
            ], position

        with SpooledTemporaryFile(SPOOL_BYTES_MAX) as spool:
            pages = self._changes(
                table, missing, is_by_id, partial(self._excluded_names, table, topic, position)
            )
            sizes = [spool.write(msgspec.msgpack.encode(page)) for page in pages if page]

            def spooled() -> Iterator[list[_Change]]:
                spool.seek(0)
                return (msgspec.msgpack.decode(spool.read(size), type=list[_Change]) for size in sizes)

            rows = self._describe(table, topic, is_by_id)
            if is_first and self.destination is not None:
                digests = (change[:2] for page in spooled() for change in page)
                check_snapshot(self.destination, topic, self._dialect.location(), digests)
            if is_first and sizes and not is_by_id:
                missing = self._left_over(topic, spooled())
            if self._has_newly_hidden_rows(table, topic, position, is_first and not missing):
                missing = {}
            deleted = [key for key in missing if key[:1] == b"{"] if table.keys and not is_by_id else []
            if count := len(missing) - len(deleted):
                message = f"it keeps {plural(count, 'row')} that the table {table.clause.name} no longer has"
                name = "import-misses-changes" if is_by_id else "import-keeps-old-rows"
                pitfalls.warn(name, f"topic {topic!r}", message, count=0)
            for start in range(0, len(deleted), ROWS_MAX):
                yield batch([(key, None, DELETED, None) for key in deleted[start : start + ROWS_MAX]])
            yield from map(batch, spooled())
        if self.destination is not None:
            types = self._excluded.without(table.types, table.clause.name)
            self.destination.describe_tables(topic, [source_table(types, rows)])

    def _has_newly_hidden_rows(
        self, table: _Table, topic: str, position: TrackedPosition, is_empty: bool
    ) -> bool:
        """Warn of row-level security, and return whether the topic has rows that were read without it.

        Missing rows may then still exist. An import that has always had it copies deletions of the visible rows.
        """
        with self._database.transaction() as connection:
            hides_rows = self._dialect.hides_rows(connection, table.clause)
        field = f"unrestricted {topic}"
        if is_empty or not hides_rows:
            position[field] = not hides_rows
            position.changed.add(field)
        if hides_rows:
            message = "row-level security applies, so only the rows that this role may see are copied"
            message += ", and no rows are deleted" if position.get(field) else ""
            pitfalls.warn("query-lacks-privilege", f"table {table.qualified_name!r}", message, count=0)
        return hides_rows and bool(position.get(field))

    def _left_over(self, topic: str, pages: Iterator[list[_Change]]) -> dict[bytes, int]:
        """Return the topic's rows that the table no longer has, when an import starts over after a reset or a move."""
        if self.destination is None:
            return {}
        described = description_of(self.destination.cluster, topic)
        if described is None or described.kind is None or described.is_declared:  # it may have other writers
            return {}
        rows: dict[bytes, int] = {}
        for record in self.destination.cluster.topic(topic).read():
            if record.value is None:
                rows.pop(record.key, None)
            elif record.key is not None and TABLE in dict(record.headers):
                rows[record.key] = _digest(record.value)
        # Without a row in common, this may be another database whose file has the same name.
        common = rows and sum(rows.pop(key, None) == digest for page in pages for key, digest, _, _ in page)
        return rows if common else {}

    def _describe(self, table: _Table, topic: str, is_by_id: bool) -> Description:
        location = self._dialect.location(), table.qualified_name
        key_types = {name: table.types[name] for name in table.keys}
        rows = described_rows(key_types, is_object=not is_by_id, is_unique=True, location=location)
        if self.destination is not None:
            self.destination.describe(topic, rows, deletes_old_keys=bool(table.keys) and not is_by_id)
        return rows

    def _excluded_names(
        self, table: _Table, topic: str, position: TrackedPosition, names: list[str]
    ) -> list[str]:
        """Return the excluded ones of a table's columns. Raise `ConnectorError` if one may have been renamed."""
        name, field = table.clause.name, f"excluded {topic}"
        excluded = [column for column in names if self._excluded.matches(column, name)]
        for column in position.get(field, ()):
            if self._excluded.matches(column, name) and column.casefold() not in map(str.casefold, names):
                raise ConnectorError(
                    f"table {name!r} has lost the excluded column {column!r}. If it was renamed, exclude its new "
                    f"name. Exclude the old one only for the tables that still have it, as TABLE.{column}"
                )
        if excluded != position.get(field, []):
            position[field] = excluded
            position.changed.add(field)
        return excluded

    def _changes(
        self,
        table: _Table,
        missing: dict[bytes, int],
        is_by_id: bool,
        excluded_of: Callable[[list[str]], list[str]],
    ) -> Iterator[list[_Change]]:
        """Yield the new and changed rows in pages, and remove the key of every row from `missing`."""
        order = [sa.column(sa.quoted_name(name, True)) for name in table.keys]
        select = sa.select(sa.text("*"), *table.invisible).order_by(*order)
        counts: Counter[int] = Counter()
        previous = None
        with (
            self._database.transaction() as connection,
            self._dialect.snapshot(connection, table.clause) as rows,
            connection.execute(select.select_from(rows), execution_options={"yield_per": ROWS_MAX}) as result,
        ):
            names = [*map(str, result.keys())]
            excluded = excluded_of(names)
            for page in result.partitions():
                changes: list[_Change] = []
                correct_types(table.types, names, page)
                for values in page:
                    row = dict(zip(names, values, strict=True))
                    nulls = values.count(None)
                    for name in excluded:
                        nulls -= row.pop(name) is None
                    value = ENCODER.encode(row)
                    if value.count(b"null") > nulls:
                        value = ENCODER.encode(with_finite_numbers(row))
                    digest = _digest(value)
                    if not table.keys:
                        counts[digest] += 1
                        key = b"%x %d" % (digest, counts[digest])
                    elif is_by_id:
                        key = as_key(row[table.keys[0]]) or b""
                    else:
                        key = ENCODER.encode({name: row[name] for name in table.keys})
                    if key == previous:  # SQLite allows NULL in a primary key
                        raise ConnectorError(
                            f"table {table.clause.name} has several rows with the key {key.decode()}"
                        )
                    previous = key
                    before = missing.pop(key, None)
                    if before != digest:
                        changes.append((key, digest, READ if before is None else UPDATED, value))
                yield changes


def _digest(value: bytes) -> int:
    return int.from_bytes(blake2b(value, digest_size=8).digest(), "big")
