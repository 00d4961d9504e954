"""Import whole tables, by comparing their rows with those that were copied before.

    SELECT * --> rows with a new key or digest --> temporary file --> tombstones for missing keys, then those rows

Keys, values and headers are those of change data capture. The key of a row without a primary key is its
digest and the number of equal rows before it. No transaction stays open while a batch is delivered.

The position has a field for each topic, and the digests of `imported_rows.py`. They are tied to the ID of the
topic, so a deleted topic is filled again:

    {"topic shop.Album": {"table": "Album", "id": TOPIC_ID}, "keys shop.Album": ""}

The second field is the prefix of the keys that are digests. Without it, such rows have no keys, as in imports
that 0.4.0 began. Those may also have the field `by_id`, which keeps the plain text of an `id` column as the key.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from hashlib import blake2b
from tempfile import SpooledTemporaryFile
from typing import Any, Final, NamedTuple

import msgspec

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import declaration_of, descriptions_of
from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.dialects import database_for
from streamlog.connectors.databases.imported_rows import ImportedRows
from streamlog.connectors.databases.other_databases import is_file, is_same_database, join_other_databases
from streamlog.connectors.databases.postgres_changes import DELETED, READ, TABLE, UPDATED
from streamlog.connectors.databases.query_source import ID, ROWS_MAX, SPOOL_BYTES_MAX, as_key
from streamlog.connectors.databases.source_dialects import (
    all_columns,
    as_double,
    correct_types,
    shortest_single,
    source_dialect,
)
from streamlog.connectors.databases.sql_types import sa
from streamlog.connectors.databases.table_names import NameSource, is_table_name, resolve
from streamlog.connectors.databases.topic_rows import NEW_TOPIC, TopicRows, digest_of
from streamlog.connectors.running.destination import TABLE_TOPIC, Destination
from streamlog.connectors.running.excluded_columns import ExcludedColumns
from streamlog.connectors.running.positions import TrackedPosition
from streamlog.connectors.running.row_descriptions import described_rows, source_table
from streamlog.connectors.running.source import Batch, Source
from streamlog.errors import ConfigError, ConnectorError
from streamlog.errors.wording import closest, plural
from streamlog.files.column_types import native_headers
from streamlog.record import Headers, Record
from streamlog.runtime import WARNING, Logger, ThreadedRuntime
from streamlog.values import descriptions
from streamlog.values.descriptions import Description
from streamlog.values.numbers import ENCODER, with_finite_numbers

ALL: Final = "*"
PAUSE_MS: Final = 1_000
PAUSE_FACTOR: Final = 9
"""The tables are read again after `PAUSE_MS`, or after this multiple of the time that reading them took."""
_BY_ID: Final = "by_id"
_UNCHANGED: Final = b""

_Change = tuple[bytes, int | None, bytes, bytes | None]
"""A row's identity, digest, operation and value."""


class _Table(NamedTuple):
    clause: Any
    qualified_name: str
    keys: list[str]
    invisible: list[Any]
    types: dict[str, str | None]
    headers: Headers
    rounded: list[str]


def tables(
    url: str,
    table: str | Iterable[str] = ALL,
    *,
    exclude: str | Iterable[str] | None = None,
    replace: bool = False,
    append: bool = False,
) -> TableSource:
    """Create a source that imports tables, keyed by their primary keys, and later the rows that have changed.

    Args:
        url: A database URL, as for `sql`.
        table: A table or view, which is written to the connector's topic. With a list of names, or `"*"` for
            all tables, each gets its own topic: `to="shop"` writes the table `orders` to `shop.orders`.
        exclude: The column, or list of columns, to leave out of all tables. `"users.password"` names one table's.
        replace: Whether this database is the one that has filled the topic from another path or address.
        append: Whether it is another database, whose rows are added although they repeat keys.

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
        ExcludedColumns(exclude),
        is_same_database(replace, append),
    )


def named_table(
    url: str,
    select: str,
    exclude: str | Iterable[str] | None = None,
    replace: bool = False,
    append: bool = False,
) -> TableSource:
    """Create the source for an endpoint without the option `table`. `select` defaults to the topic's name."""
    if not is_table_name(select) and " " in select:
        raise ConfigError('a SELECT statement needs poll, as in poll = "id"', option="select")
    source = tables(url, select, exclude=exclude, replace=replace, append=append)
    source.usage = " Choose with --table NAME or --all-tables"
    return source


class TableSource(Source):
    """A source that reads tables repeatedly and emits the differences."""

    topic_config = TABLE_TOPIC
    has_own_schedule = True
    usage = ""
    """The advice for a table that does not exist."""

    def __init__(
        self,
        database: Database,
        names: list[str],
        names_topics: bool,
        excluded: ExcludedColumns,
        is_same: bool | None,
    ) -> None:
        self.names_topics = names_topics
        self._database = database
        self._dialect = source_dialect(database)
        self._names = names
        self._topic = ""
        self._excluded = excluded
        self._is_same = is_same
        self._failures: dict[str, str] = {}
        """The error of each table that the latest pass could not copy."""
        sa.event.listen(database.engine, "connect", database.configure_reading)

    def attach(self, destination: Destination) -> None:
        super().attach(destination)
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
            self._check_not_polled(position)
            previous: dict[str, str] = {}
            while True:
                began_ms = now_ms()
                current = self.tables_by_topic(self._topic)
                if self._names == [ALL] and current != previous:
                    self._warn_of_missing_tables(current, position)
                previous = current
                yield from self._copy_all(current, position)
                next_ms = now_ms() + max(PAUSE_MS, PAUSE_FACTOR * (now_ms() - began_ms))
                yield [], position
                while now_ms() < next_ms:
                    yield [], position
        finally:
            self._database.close()

    def check_complete(self) -> None:
        if self._failures:
            problems = "; ".join(f"table {name}: {error}" for name, error in self._failures.items())
            raise ConnectorError(f"the copy is incomplete: {problems}")

    def _copy_all(self, names: dict[str, str], position: TrackedPosition) -> Iterator[Batch]:
        """Yield the changes of the table of each topic. One of several tables that fails is tried in the next pass."""
        logged, self._failures = self._failures, {}

        if self._excluded:  # a misspelled name must stop all tables, since any of them may have the column
            found = map(self._table, names.values())
            self._excluded.check_found((table.clause.name, table.types) for table in found)
        for topic, name in names.items():
            try:
                yield from self._copy(self._table(name), topic, position)
            except ConnectorError as error:
                if len(names) == 1:
                    raise
                self._database.close()  # SQLite may have a temporary copy of the table
                self._failures[name] = str(error)
                if logged.get(name) != str(error):
                    Logger("streamlog.connectors").log(WARNING, "skipped table %s: %s", name, error)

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

    def _check_not_polled(self, position: TrackedPosition) -> None:
        """Raise `ConnectorError` for the position of a poll, whose records have other keys."""
        if "after" in position or "column" in position:
            column = position.get("column", ID)
            # Without the field `column`, the key was that column even if the table has another primary key.
            has_own_key = "column" not in position and self._table(self._names[0]).keys not in ([], [ID])
            raise ConnectorError(
                f"topic {self._topic!r} was filled by polling, which misses updates and deletes. To continue that, "
                f"add --poll {column}{f' --key {column}' * has_own_key} (poll in a configuration file). To copy all "
                "changes, import the table into a new topic"
            )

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
                raise ConnectorError(f"no such table: {given}; {hint}{self.usage}")
            if name not in known and not database.is_case_sensitive:
                name = next((other for other in known if other.lower() == name.lower()), name)
            clause = sa.table(sa.quoted_name(name, True), schema=schema)
            keys = inspector.get_pk_constraint(name, schema)["constrained_columns"]
            self._excluded.check_needed(keys, name)
            invisible = self._dialect.invisible_columns(connection, clause, keys)
            types = self._dialect.column_types(connection, clause, invisible)
            schema = schema or str(inspector.default_schema_name)
            origin = ("__schema", schema.encode()), (TABLE, name.encode())
            rounded = self._dialect.rounded_columns(connection, clause)
            return _Table(clause, f"{schema}.{name}", keys, invisible, types, origin, rounded)

    def _copy(self, table: _Table, topic: str, position: TrackedPosition) -> Iterator[Batch]:
        """Yield the changes of one table. Deletions come first, because a new row may reuse a unique value."""
        topic_id = topic if self.destination is None else self.destination.open_table(topic)
        now = {"table": str(table.clause.fullname), "id": topic_id}
        before = position.get(f"topic {topic}")
        is_first = before is None or before["id"] != topic_id
        if is_first and self.destination is not None:
            self.destination.check_not_renamed(topic, (self._dialect.location(), table.qualified_name))
        if is_first and before is not None:
            ImportedRows(position, before["id"]).clear()
        elif before is not None and before != now:
            raise ConnectorError(
                f"topic {topic!r} holds the table {before['table']!r}; import {now['table']!r} into another topic"
            )
        imported = ImportedRows(position, topic_id)
        missing = imported.digests()
        is_by_id = _BY_ID in position and bool(table.keys)
        if is_first:
            _set(position, f"keys {topic}", self._new_prefix(table, topic))
        prefix = _key_prefix(table, topic, position, missing)
        has_keys = bool(table.keys) or prefix is not None

        def headers(operation: bytes) -> Headers:
            types = native_headers(self._excluded.without(table.types, table.clause.name))
            return types if is_by_id else (("__op", operation), *table.headers, *types)

        with SpooledTemporaryFile(SPOOL_BYTES_MAX) as spool:
            excluded_of = partial(self._excluded_names, table, topic, position)
            pages = self._changes(table, missing, is_by_id, (prefix or "").encode(), excluded_of)
            sizes = [spool.write(msgspec.msgpack.encode(page)) for page in pages if page]

            def spooled() -> Iterator[list[_Change]]:
                spool.seek(0)
                return (msgspec.msgpack.decode(spool.read(size), type=list[_Change]) for size in sizes)

            def batches(pages: Iterable[list[_Change]]) -> Iterator[Batch]:
                of = {operation: headers(operation) for operation in (READ, UPDATED, DELETED)}
                for changes in pages:
                    _set(position, f"topic {topic}", now)
                    imported.update(change[:2] for change in changes)
                    if records := [
                        Record(topic=topic, key=key if has_keys else None, value=value, headers=of[operation])
                        for key, _, operation, value in changes
                        if operation != _UNCHANGED
                    ]:
                        yield records, position

            rows = self._description(table, is_by_id, has_keys)
            if is_first and has_keys and self.destination is not None:
                with closing(TopicRows(self.destination, topic)) as stored:
                    has_rows = self._continues_rows(stored, topic, rows, lambda: _keys(spooled()))
                    self.destination.describe(topic, rows, deletes_old_keys=has_rows)
                    if has_rows:
                        for records in stored.deletions(
                            table.qualified_name, _keys(spooled()), headers(DELETED)
                        ):
                            yield records, position
                    yield from batches(
                        map(partial(self._compared, stored), spooled()) if has_rows else spooled()
                    )
            else:
                if self.destination is not None:
                    self.destination.describe(topic, rows, deletes_old_keys=has_keys and not is_by_id)
                deleted: list[_Change] = [(key, None, DELETED, None) for key in missing if has_keys]
                yield from batches(deleted[at : at + ROWS_MAX] for at in range(0, len(deleted), ROWS_MAX))
                yield from batches(spooled())
        _set(position, f"topic {topic}", now)
        if self.destination is not None:
            types = self._excluded.without(table.types, table.clause.name)
            self.destination.describe_tables(topic, [source_table(types, rows)])

    def _new_prefix(self, table: _Table, topic: str) -> str | None:
        """Return the prefix for keys that are digests, or None if the topic is declared for other records."""
        if self.destination is None:
            return ""
        cluster, name = self.destination.cluster, self.destination.connector
        if (declared := declaration_of(cluster, topic)) and declared.kind != descriptions.TABLE:
            return None
        # The equal rows of two databases must not share a key. SQLite files have their own check.
        others = {other.location for other in descriptions_of(cluster, topic) if other.source != name}
        others -= {None, (self._dialect.location(), table.qualified_name)}
        is_shared = others and not self._is_same and not is_file(self._dialect.location())
        return f"{name} " if self._is_same is False or is_shared else ""

    def _continues_rows(
        self, stored: TopicRows, topic: str, rows: Description, keys: Callable[[], Iterator[bytes]]
    ) -> bool:
        """Return whether an import without a position finds rows of its table, as after a reset or a move."""
        destination, location = self.destination, rows.location
        assert destination is not None and location is not None
        prefix = f"{destination.connector} ".encode()

        def plain_keys() -> Iterator[bytes]:
            return (key.removeprefix(prefix) for key in keys())

        if join_other_databases(destination, topic, stored, location, plain_keys, self._is_same):
            return False
        if stored.owns_rows(location, is_new=stored.is_new_source(location)):
            return True
        for other in descriptions_of(destination.cluster, topic):
            is_own = other.source == destination.connector or other.location == location
            if (
                is_own
                and other.key_columns
                and other.key
                and other.key.format == "text"
                and any(stored.missing("", ()))
            ):
                raise ConnectorError(f"topic {topic!r} was filled by polling; add --poll, or {NEW_TOPIC}")
        return False

    def _compared(self, stored: TopicRows, changes: list[_Change]) -> list[_Change]:
        """Mark the rows that the topic already has. Only `replace` omits equal ones, since a reset asks for all."""
        compared = []
        for key, digest, operation, value in changes:
            if (before := stored.digest(key)) is not None:
                operation = _UNCHANGED if before == digest and self._is_same else UPDATED
            compared.append((key, digest, operation, value))
        return compared

    def _description(self, table: _Table, is_by_id: bool, has_keys: bool) -> Description:
        location = self._dialect.location(), table.qualified_name
        key_types = {name: table.types[name] for name in table.keys}
        rows = described_rows(key_types, is_object=not is_by_id, is_unique=True, location=location)
        if has_keys and not table.keys:
            return msgspec.structs.replace(
                rows, key=descriptions.TEXT, kind=descriptions.TABLE, has_versions=True
            )
        return rows

    def _excluded_names(
        self, table: _Table, topic: str, position: TrackedPosition, names: list[str]
    ) -> list[str]:
        """Return the excluded ones of a table's columns. Raise `ConfigError` if one may have been renamed."""
        name, field = table.clause.name, f"excluded {topic}"
        excluded = [column for column in names if self._excluded.matches(column, name)]
        for column in position.get(field, ()):
            if self._excluded.matches(column, name) and column.casefold() not in map(str.casefold, names):
                raise ConfigError(
                    f"table {name!r} has lost the excluded column {column!r}. If it was renamed, exclude its new "
                    f"name. Exclude the old one only for the tables that still have it, as TABLE.{column}",
                    option="exclude",
                )
        if excluded != position.get(field, []):
            _set(position, field, excluded)
        return excluded

    def _changes(
        self,
        table: _Table,
        missing: dict[bytes, int],
        is_by_id: bool,
        prefix: bytes,
        excluded_of: Callable[[list[str]], list[str]],
    ) -> Iterator[list[_Change]]:
        """Yield the new and changed rows in pages, and remove the key of every row from `missing`."""
        order = [sa.column(sa.quoted_name(name, True)) for name in table.keys]
        doubles = list(map(as_double, table.rounded))
        select = sa.select(all_columns(), *table.invisible, *doubles).order_by(*order)
        counts: Counter[int] = Counter()
        previous = None
        with (
            self._database.transaction() as connection,
            self._dialect.snapshot(connection, table.clause) as rows,
            connection.execute(select.select_from(rows), execution_options={"yield_per": ROWS_MAX}) as result,
        ):
            self._dialect.check_visible(connection, table.clause)  # the query's lock now keeps the policies
            names = [*map(str, result.keys())]
            names[len(names) - len(doubles) :] = table.rounded  # the later value of a name takes effect
            excluded = excluded_of(names)
            for page in result.partitions():
                changes: list[_Change] = []
                correct_types(table.types, names, page)
                for values in page:
                    row = dict(zip(names, values, strict=True))
                    nulls = values.count(None)
                    for name in table.rounded:
                        nulls -= row[name] is None
                        row[name] = row[name] and shortest_single(row[name])
                    for name in excluded:
                        nulls -= row.pop(name) is None
                    value = ENCODER.encode(row)
                    if value.count(b"null") > nulls:
                        value = ENCODER.encode(with_finite_numbers(row))
                    digest = digest_of(value)
                    if not table.keys:
                        counts[digest] += 1
                        key = b"%b%x %d" % (prefix, digest, counts[digest])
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


def _key_prefix(table: _Table, topic: str, position: TrackedPosition, copied: dict[bytes, int]) -> str | None:
    """Return the prefix of the keys that are digests, or None if rows without a primary key get no keys."""
    field = f"keys {topic}"
    if field not in position and (_BY_ID in position or any(key[:1] == b"{" for key in copied)):
        _set(position, field, "")
    prefix: str | None = position.get(field)
    if prefix is None and table.keys and any(key[:1] != b"{" for key in copied):
        raise ConnectorError(
            f"table {table.clause.name} has gained a primary key, but its rows in topic {topic!r} have no keys; "
            f"{NEW_TOPIC}"
        )
    return prefix


def _keys(pages: Iterator[list[_Change]]) -> Iterator[bytes]:
    return (change[0] for page in pages for change in page)


def _set(position: TrackedPosition, field: str, value: object) -> None:
    position[field] = value
    position.changed.add(field)
