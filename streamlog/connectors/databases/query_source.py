"""Poll a database for new rows, using an incrementing column.

    position {"after": 4711}  -->  SELECT ... WHERE id > 4711 AND id <= END ORDER BY id

A transaction that commits late can add a row with a lower value than rows that are already visible. END is
therefore the maximum that was visible `settle_ms` ago. All lower values have been committed since, unless a
transaction took longer than that. On PostgreSQL the source also waits for such transactions; on MySQL their rows
are never read. An update is copied only if it increases the column, and a delete never.

Several rows may have the same value, and more may be added with it later. The position therefore also holds a
digest of each copied row whose value equals `after`; see `seen_rows.py`. Only the database compares values,
because its collation may differ from Python's. Rows whose column is NULL have digests too. No transaction stays open
while a batch is delivered.

On MySQL, an expression may depend on the session's time zone, so a position in computed rows is valid only at the
UTC offset at which they were read. It stores that offset; a position without one was read in UTC.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from tempfile import SpooledTemporaryFile
from typing import Any, Final, NamedTuple
from zlib import crc32

import msgspec

from streamlog import pitfalls
from streamlog.config.durations import Duration, in_unit_of
from streamlog.connectors.running.connector import IS_STOPPING
from streamlog.connectors.running.destination import TABLE_TOPIC, Destination
from streamlog.connectors.running.excluded_columns import NO_COLUMNS, ExcludedColumns
from streamlog.connectors.running.row_descriptions import described_rows, source_table
from streamlog.connectors.running.source import Batch, Source
from streamlog.errors import ConfigError, ConnectorError
from streamlog.files.column_types import DATES, native_headers
from streamlog.record import Record
from streamlog.runtime import WARNING, Logger, ThreadedRuntime
from streamlog.values.descriptions import Description
from streamlog.values.numbers import ENCODER
lazy from streamlog.connectors.databases.databases import Database
lazy from streamlog.connectors.databases.dialects import database_for
lazy from streamlog.connectors.databases.mysql import zone_name
lazy from streamlog.connectors.databases.other_databases import is_same_database, join_other_databases
lazy from streamlog.connectors.databases.seen_rows import SeenRows
lazy from streamlog.connectors.databases.source_dialects import (
    all_columns,
    as_double,
    correct_types,
    shortest_single,
    source_dialect,
)
lazy from streamlog.connectors.databases.sql_types import sa
lazy from streamlog.connectors.databases.table_names import NameSource, is_table_name, resolve
lazy from streamlog.connectors.databases.topic_rows import TopicRows, digest_of

ROWS_MAX: Final = 2_000
EQUAL_ROWS_MAX: Final = 1_000_000
"""The maximum number of rows with the same value, which bounds the size of the position."""
KEY_SAMPLE_ROWS: Final = 10_000
"""The number of rows that decide whether a key without a unique index identifies rows."""
SPOOL_BYTES_MAX: Final = 16 * 1024 * 1024
SETTLE_MS: Final = 1_000
WRITER_POLL_MS: Final = 100
WRITER_POLLS_MAX: Final = 100
"""After this many checks of an open transaction, the source warns and reports that it has no data."""
ID: Final = "id"
LAST_KEY: Final = "last key"
UTC_OFFSET: Final = "utc_offset_minutes"
_NULL_FIELD: Final = re.compile(rb',"[^"]*":null')
"""Digests of rows without a value omit such fields, so that a new, empty column does not make the rows new."""

_Row = tuple[bytes | None, bytes, bytes | None]
"""A record's key, the row that its digest is taken from, and its value if MySQL has rounded that row's floats."""


class _Surroundings(NamedTuple):
    """A digest of the rows at a position, and the numbers of rows before and after it."""

    digest: int
    lower: int
    higher: int


def query(
    url: str,
    select: str,
    *,
    column: str = ID,
    key: str | Sequence[str] | None = None,
    settle_ms: Duration = SETTLE_MS,
    exclude: str | Iterable[str] | None = None,
    append: bool = False,
    replace: bool = False,
) -> QuerySource:
    """Create a source that polls for new rows and emits them as JSON objects.

    Args:
        url: A database URL, as for `sql`.
        select: A table name, optionally with its schema, or a SELECT statement.
        column: A column whose value never decreases from one new row to the next, such as a serial ID or a
            modification time.
        key: The column, or list of columns, to use as the record key. Defaults to `column`, which must
            then identify a row.
        settle_ms: The longest time that a transaction writing these rows may take, in milliseconds. On
            PostgreSQL, the source waits for longer ones too.
        exclude: The column, or list of columns, to leave out.
        append: Whether the rows are only ever added to the topic. They are then not read again when they gain a
            column, and may repeat the keys of another database.
        replace: Whether this database is the one that has filled the topic from another path or address.

    Raises:
        ConfigError: `url` is invalid, `select` is empty, or a required package is not installed.
    """
    if not select.strip():
        raise ConfigError(
            "select=''; allowed: a table name or a SELECT statement", option="select", value=select
        )
    return QuerySource(
        database_for(url),
        select.strip().rstrip(";"),
        column,
        [key] if key and isinstance(key, str) else list(key or ()),
        in_unit_of("settle_ms", settle_ms),
        excluded=ExcludedColumns(exclude),
        is_same=is_same_database(replace, append),
    )


def polled_table(
    url: str,
    select: str,
    poll: str,
    table: str | None = None,
    key: str | list[str] | None = None,
    settle_ms: Duration = SETTLE_MS,
    exclude: str | Iterable[str] | None = None,
    append: bool = False,
    replace: bool = False,
) -> QuerySource:
    """Create the source for an endpoint with the option `poll`. The key defaults to the table's primary key."""
    if table == "*" or isinstance(table, list):
        raise ConfigError("poll reads a single table; use one connector for each", option="poll")
    keys = [key] if isinstance(key, str) else key or None
    return QuerySource(
        database_for(url),
        table or select,
        poll,
        keys,
        in_unit_of("settle_ms", settle_ms),
        stores_column=True,
        excluded=ExcludedColumns(exclude),
        is_same=is_same_database(replace, append),
    )


class QuerySource(Source):
    """A source that reads rows in the order of an incrementing column."""

    topic_config = TABLE_TOPIC

    def __init__(
        self,
        database: Database,
        select: str,
        column: str,
        key: list[str] | None,
        settle_ms: int,
        stores_column: bool = False,
        excluded: ExcludedColumns = NO_COLUMNS,
        is_same: bool | None = None,
    ) -> None:
        """Create the source. A `key` of None selects the primary key, and an empty one selects `column`."""
        self._excluded = excluded
        self._is_same = is_same
        """The result of `is_same_database`. It is False with `append`."""
        self._stored = {"column": column.lower()} if stores_column else {}
        """Extra fields of the position. Commands that poll different columns have the same connector name."""
        self._database = database
        self._select = select
        self._column = column
        self._key = key
        self._settle_ms = settle_ms
        sa.event.listen(database.engine, "connect", database.configure_reading)

    def __call__(self, position: dict[str, Any] | None) -> Iterator[Batch]:
        """Yield batches indefinitely, resuming after `position`."""
        if position and (self._stored or "column" in position):
            earlier = position.get("column", ID if "after" in position else None)
            if earlier != self._column.lower():
                how = f"by polling {earlier!r}" if earlier else "without polling"
                raise ConnectorError(f"the topic was filled {how}; to poll {self._column!r}, use a new topic")
        runtime = ThreadedRuntime()
        pause = runtime.waiter()
        try:
            reader = _Reader(
                self._database, self._select, self._column, self._key, position or {}, self._excluded
            )
            reader.is_append = self._is_same is False
            is_first = not position
            may_repeat = bool(self._is_same)
            while True:
                reader.follow_time_zone()
                end = reader.end()
                if self.destination is not None:
                    if not self.destination.is_transformed:
                        reader.check_default_key(None if is_first else [])
                    if is_first:
                        self._join_other_databases(self.destination, reader)
                    self.destination.describe(self.destination.topic, reader.description)
                    if position and not reader.copied_columns:
                        reader.copied_columns = self.destination.written_columns()
                is_first = False
                if not reader.is_append and reader.restart_for_new_column():
                    end = reader.end()
                if end is None and self.destination is not None and reader.description is not None:
                    table = source_table(reader.types, reader.description)
                    self.destination.describe_tables(self.destination.topic, [table])
                if end is not None:
                    pause.wait(self._settle_ms)
                polls = 0
                while writers := reader.open_writers():
                    polls += 1
                    if polls == WRITER_POLLS_MAX:
                        message = (
                            f"new rows are not copied until the transaction of process {writers[0]} ends"
                        )
                        pitfalls.warn(
                            "query-waits-for-transaction", f"query {self._select!r}", message, count=0
                        )
                    if polls >= WRITER_POLLS_MAX or IS_STOPPING.get()():
                        yield [], reader.position() | self._stored
                    pause.wait(WRITER_POLL_MS)
                is_idle = True
                for records in self._unwritten(reader.batches(end)) if may_repeat else reader.batches(end):
                    is_idle = False
                    if self.destination is not None and not self.destination.is_transformed:
                        reader.check_default_key(records)
                    yield records, reader.position() | self._stored
                may_repeat = False
                if is_idle:
                    yield [], reader.position() | self._stored
        finally:
            self._database.close()

    def _unwritten(self, batches: Iterable[list[Record]]) -> Iterator[list[Record]]:
        """Omit the rows that the topic already has, because the same database was polled at another address."""
        if self.destination is None or self.destination.is_transformed:
            yield from batches
            return
        with closing(TopicRows(self.destination, self.destination.topic)) as stored:
            stored.read()
            for records in batches:
                if new := [
                    row for row in records if not row.key or stored.digest(row.key) != digest_of(row.value)
                ]:
                    yield new

    def _join_other_databases(self, destination: Destination, reader: _Reader) -> None:
        """Check the topic's other sources before the first poll, and their keys unless the user's key may repeat."""
        rows = reader.description
        destination.check_not_renamed(destination.topic, rows.location if rows else None)
        if rows is not None and rows.location is not None and (rows.kind or not self._key):
            with closing(TopicRows(destination, destination.topic)) as stored:
                join_other_databases(
                    destination, destination.topic, stored, rows.location, reader.keys, self._is_same
                )


class _Reader:
    """The state of one run of a query source."""

    def __init__(
        self,
        database: Database,
        select: str,
        column: str,
        key: list[str] | None,
        position: dict[str, Any],
        excluded: ExcludedColumns,
    ) -> None:
        self.is_append = False
        """Whether the user has stated that rows are only ever added to the topic."""
        self._excluded = excluded
        self._table_name = ""
        self._primary_key: list[str] = []
        self._has_default_key = not key
        self._database = database
        self._dialect = source_dialect(database)
        self._dialect.check_exists()
        self._types: dict[str, str | None] = {}
        self.description: Description | None = None
        """The description of the rows, as of the last call of `end`."""
        self.copied_columns: set[str] = set()
        """The columns of the rows that were copied last, if they are known."""
        self._writers: dict[str, int | None] = {}
        self._name = column
        self._subject = f"query {select!r}"
        self._column = sa.column(column)
        self._key = key or [column]
        self._after = position.get("after")
        self._seen = SeenRows(position)
        """The copied rows whose value equals `_after`. If it is empty, they all count as copied."""
        self._last_key: str | None = position.get(LAST_KEY)
        """For a statement, a digest of the key of that row, if it is the only one."""
        self._rounded: list[str] = []
        """The columns that are selected a second time, with all their digits."""
        self._count: int | None = None
        """The number of rows with that value when they were last read."""
        self._nulls = SeenRows(position, "null")
        """The copied rows whose column is NULL."""
        self._null_count: int | None = None
        self._has_logged_grant = False
        self._is_unique = column.lower() == ID
        self._is_statement = not is_table_name(select)
        """Whether the rows come from a statement, whose expressions may differ each time they are read."""
        self._is_serial = False
        """Whether the column is the primary key of a table."""
        is_computed = self._is_statement
        self._rejected_minutes: int | None = None
        """The server's UTC offset, if it is known to change the meaning of the position."""
        with database.transaction() as connection:
            if not self._is_statement:
                table = resolve(database, connection, select, NameSource.OPTION)
                self._from = sa.table(table.name, schema=table.schema)
                inspector = sa.inspect(connection)
                if inspector.has_table(table.name, table.schema):
                    keys = inspector.get_pk_constraint(table.name, table.schema)["constrained_columns"]
                    self._table_name = table.name
                    self._primary_key = keys
                    self._key = keys if key is None and keys else self._key
                    self._is_unique = keys == [column] if keys else self._is_unique
                    self._is_serial = [name.lower() for name in keys] == [column.lower()]
                    is_computed = database.has_session_offset and (
                        table.name in inspector.get_view_names(table.schema)
                        or any(
                            "computed" in column for column in inspector.get_columns(table.name, table.schema)
                        )
                    )
            else:  # the statement may end in a comment
                self._from = sa.text("({}\n) AS source_rows".format(select.replace(":", "\\:")))
            self._invisible = self._dialect.invisible_columns(connection, self._from, [column, *self._key])
        if is_computed and database.has_session_offset:
            database.fixed_minutes = position.get(UTC_OFFSET, 0)

    def position(self) -> dict[str, Any]:
        """Return the position after the last batch."""
        position: dict[str, Any] = {**self._nulls.fields()}
        if self._after is not None:
            position["after"] = self._after
            if len(self._seen) > 1 or not self._is_unique:
                position |= self._seen.fields()
            if self._last_key is not None:
                position[LAST_KEY] = self._last_key
        if position and self._database.fixed_minutes:
            position[UTC_OFFSET] = self._database.fixed_minutes
        return position

    def follow_time_zone(self) -> None:
        """Adopt the UTC offset of a MySQL server, unless the position would then select other rows."""
        database = self._database
        stored = database.fixed_minutes
        wanted = database.server_minutes
        if stored is None or wanted in (stored, self._rejected_minutes):
            return
        if self._after is not None:
            with self._database.transaction() as connection:
                old = self._surroundings(connection, stored)
                new = old and self._surroundings(connection, wanted)
            if old is None:  # the rows have changed, so compare those at the next position
                return
            # A comparison with NOW() may change the number of rows on one side.
            if (
                new is None
                or new.digest != old.digest
                or (new.lower != old.lower and new.higher != old.higher)
            ):
                self._rejected_minutes = wanted
                message = (
                    "the rows depend on the time zone, so the source keeps the UTC offset of its position, "
                    f"{zone_name(stored)}, although the server's is {zone_name(wanted)}. This also applies to NOW()"
                )
                pitfalls.warn("query-keeps-utc-offset", self._subject, message, count=0)
                return
        database.fixed_minutes = wanted

    def _surroundings(self, connection: Any, minutes: int) -> _Surroundings | None:
        """Describe the position at a UTC offset, or return `None` if no row has its value."""
        database = self._database
        count = sa.func.count()
        value = self._database.literal(self._after)
        previous, database.fixed_minutes = database.fixed_minutes, minutes
        try:
            database.follow_time_zone(connection)
        finally:
            database.fixed_minutes = previous
        checksums = [crc32(row[1]) for page in self._pages(connection, self._after) for row in page]
        if not checksums:
            return None
        sides = (self._column < value, self._column > value)
        return _Surroundings(sum(checksums), *(connection.scalar(self._query(count, side)) for side in sides))

    def end(self) -> Any:
        """Return the column's maximum value, or `None` if no value is greater than the position."""
        with self._database.transaction() as connection:
            end = _as_position(connection.scalar(self._query(sa.func.max(self._column), self._is_new())))
            if self._table_name:
                self._dialect.check_visible(connection, self._from)
            types = self._dialect.column_types(connection, self._from, self._invisible)
            if (
                end is not None
                or self._excluded.without(types, self._table_name).keys() != self._types.keys()
            ):
                self._excluded.check_found([(self._table_name, types)])
                self._excluded.check_needed([self._name, *self._key], self._table_name)
                self._types = self._excluded.without(types, self._table_name)
                self._rounded = self._dialect.rounded_columns(connection, self._from)
                self.description = self._describe(connection)
            if end is not None:
                self._writers = self._dialect.writers(connection, end, self._types.get(self._name))
            elif type(self._after) is int and self._is_serial:
                self._check_reuse(connection, self._after)
            return end

    @property
    def types(self) -> dict[str, str | None]:
        """The types of the copied columns, as the last call of `end` found them."""
        return self._types

    def _describe(self, connection: Any) -> Description:
        names = list(self._types)
        keys = [names[_index_of(names, name)] for name in self._key]
        is_unique = False
        location = None
        if not self._is_statement:
            schema = self._from.schema or sa.inspect(connection).default_schema_name
            location = self._dialect.location(), f"{schema}.{self._from.name}"
            # A unique index allows any number of NULLs, and those rows get no key.
            keyless = self._query(
                sa.literal_column("1"), sa.or_(*(sa.column(key).is_(None) for key in keys))
            ).limit(1)
            is_unique = self._dialect.is_unique(connection, self._from, keys) and not connection.scalar(
                keyless
            )
        rows = described_rows(
            {key: self._types[key] for key in keys},
            is_object=len(keys) > 1,
            is_unique=is_unique,
            location=location,
        )
        # An update is copied only if it changes the column, and has the same key only if that is another column.
        if self._is_unique or self._name.lower() in map(str.lower, keys):
            return msgspec.structs.replace(rows, has_versions=False)
        if is_unique:
            return rows
        sample = connection.execute(
            sa.select(*map(sa.column, keys)).select_from(self._from).limit(KEY_SAMPLE_ROWS)
        )
        found = [as_key(tuple(row)) for row in sample if None not in row]
        has_row_keys = len(set(found)) == len(found)
        has_versions = has_row_keys and not self.is_append
        return msgspec.structs.replace(rows, has_row_keys=has_row_keys, has_versions=has_versions)

    def check_default_key(self, records: list[Record] | None) -> None:
        """Raise `ConnectorError` if the key is the polled column only by default, and that does not identify a row.

        Args:
            records: The next batch, or None to check all rows.
        """
        is_table = self.description is not None and self.description.kind is not None
        if not self._has_default_key or self._key != [self._name] or is_table:
            return
        # An update probably increases such a column, and so would give the row a second key.
        may_change = not self._is_unique and (self._primary_key or self._types.get(self._name) in DATES)
        if records is None:
            repeated = self._query(sa.literal_column("1")).group_by(self._column).having(sa.func.count() > 1)
            with self._database.transaction() as connection:
                is_repeated = bool(connection.scalar(repeated.limit(1)))
        else:
            is_repeated = max(len(self._seen), len(self._nulls)) > 1
            is_repeated |= len({record.key for record in records}) < len(records)
        if may_change or is_repeated:
            raise ConnectorError(
                f"the key of {self._subject} would be {self._name!r}, which does not identify a row. Set key="
                f"{self._primary_key or 'COLUMNS'} (--key), and use a new topic if this one has rows. To keep that "
                f"key, set key={self._name!r}"
            )

    def keys(self) -> Iterator[bytes | None]:
        """Yield the record key of every row."""
        with (
            self._database.transaction() as connection,
            connection.execute(self._rows(), execution_options={"yield_per": ROWS_MAX}) as result,
        ):
            for page in result.partitions():
                yield from (row[0] for row in self._encoded(list(result.keys()), page))

    def open_writers(self) -> list[int | None]:
        """Return the process IDs of the transactions that may still add rows up to the last `end`."""
        if self._writers:
            with self._database.transaction() as connection:
                still_open = self._dialect.open_transactions(connection)
            self._writers = {name: pid for name, pid in self._writers.items() if name in still_open}
        return list(self._writers.values())

    def restart_for_new_column(self) -> bool:
        """Start again if a new column has values in rows that were copied without it, and return whether one has.

        Raises:
            ConnectorError: The key does not identify a row, so the rows would be in the topic twice.
        """
        before, self.copied_columns = self.copied_columns, set(self._types)
        if not before or self._after is None:
            return False
        for name in sorted(self.copied_columns - before):
            after = self._database.literal(self._after)
            filled = self._query(sa.literal_column("1"), self._column <= after, sa.column(name).is_not(None))
            with self._database.transaction() as connection:
                if not connection.scalar(filled.limit(1)):
                    continue
            if self.description is None or not (self.description.kind or self.description.has_row_keys):
                raise ConnectorError(
                    f"column {name!r} of {self._subject} was added or renamed, and the rows that were copied without "
                    "it have no unique key to be replaced by. Poll into a new topic, or add --append (append=True) "
                    "to leave them as they are"
                )
            self._after, self._seen = None, SeenRows({})
            return True
        return False

    def _check_reuse(self, connection: Any, after: int) -> None:
        """Raise `ConnectorError` if the table's next ID is one that the position has passed."""
        highest = connection.scalar(self._query(sa.func.max(self._column))) or 0
        if type(highest) is not int or highest >= after:
            return
        last_id = self._dialect.last_id(connection, self._from, self._name)
        if last_id is not None and last_id < after:
            raise ConnectorError(
                f"the next {self._name!r} of {self._subject} is {max(highest, last_id) + 1}, but the position is "
                f"{after}, so new rows would be skipped. Import the table into a new topic with --table NAME "
                "(connectors.tables), or reset the connector"
            )
        if not self._has_logged_grant and (
            grant := self._dialect.missing_grant(connection, self._from, self._name)
        ):
            self._has_logged_grant = True
            message = "%s: the role cannot check whether deleted IDs are reused; run %s"
            Logger("streamlog.connectors").log(WARNING, message, self._subject, grant)

    def batches(self, end: Any) -> Iterator[list[Record]]:
        """Yield the new rows without a value, those at the position's value, and those up to and including `end`."""
        yield from self._null_batches(is_advancing=end is not None)
        if self._after is not None and self._has_new_equal_rows(is_advancing=end is not None):
            with self._equal_rows(self._after) as pages:
                yield from self._unseen(pages, [])
        while end is not None:
            column = self._column
            is_new = self._is_new()
            with self._database.transaction() as connection:
                values = self._query(column, is_new, column < self._database.literal(end)).order_by(column)
                bound = _as_position(connection.scalar(values.offset(ROWS_MAX - 1).limit(1)))
                if bound is None:
                    bound, end = end, None
                lower = self._rows(is_new, column < self._database.literal(bound)).order_by(column)
                result = connection.execute(lower)
                rows = self._encoded(list(result.keys()), result.all())
            if bound == self._after:
                raise ConnectorError(
                    f"column {self._name!r} does not compare equal to its own value {bound!r}; "
                    "use an integer, timestamp or text column"
                )
            with self._equal_rows(bound) as pages:
                self._after = bound
                self._seen = SeenRows({})
                yield from self._unseen(pages, rows)

    def _null_batches(self, is_advancing: bool) -> Iterator[list[Record]]:
        """Yield the rows whose column is NULL and that have not been copied."""
        with self._database.transaction() as connection:
            count = connection.scalar(self._query(sa.func.count(), self._equals(None)))
        previous, self._null_count = self._null_count, count
        # The count stays equal if one row is added while another gets a value.
        if (count or self._nulls) and (count != previous or is_advancing):
            with self._equal_rows(None) as pages:
                is_new = self._nulls.matcher()
                for page in pages:
                    if rows := [row for row in page if is_new(_NULL_FIELD.sub(b"", row[1]))]:
                        yield self._records(rows)
            self._nulls.drop_unmatched()

    def _has_new_equal_rows(self, is_advancing: bool) -> bool:
        """Return whether the rows with the position's value must be read again."""
        with self._database.transaction() as connection:
            count = connection.scalar(self._query(sa.func.count(), self._equals(self._after)))
            previous, self._count = self._count, count
            # The count stays equal if one row replaces another.
            if not self._seen or (count == previous and not is_advancing):
                return False
            # A statement's other columns may differ at each read.
            if count == 1 and self._last_key is not None:
                pages = self._pages(connection, self._after)
                return [_key_digest(row) for page in pages for row in page] != [self._last_key]
        return not (count == len(self._seen) == 1 and (self._is_unique or self._is_statement))

    @contextmanager
    def _equal_rows(self, value: Any) -> Iterator[Iterator[list[_Row]]]:
        """Read all rows with a value in one statement, and yield them in pages from a temporary file."""
        with SpooledTemporaryFile(SPOOL_BYTES_MAX) as spool:
            count = 0
            sizes = []
            with self._database.transaction() as connection:
                for page in self._pages(connection, value):
                    count += len(page)
                    sizes.append(spool.write(msgspec.msgpack.encode(page)))
            if count > EQUAL_ROWS_MAX:
                raise ConnectorError(
                    f"more than {EQUAL_ROWS_MAX:,} rows have the value {value!r} in column {self._name!r}; "
                    "use a column with fewer equal values"
                )
            if value is not None:
                self._count = count
            spool.seek(0)
            yield (msgspec.msgpack.decode(spool.read(size), type=list[_Row]) for size in sizes)

    def _pages(self, connection: Any, value: Any) -> Iterator[list[_Row]]:
        rows = self._rows(self._equals(value)).limit(EQUAL_ROWS_MAX + 1)
        with connection.execute(rows, execution_options={"yield_per": ROWS_MAX}) as result:
            for page in result.partitions():
                yield self._encoded(list(result.keys()), page)

    def _unseen(self, pages: Iterator[list[_Row]], rows: list[_Row]) -> Iterator[list[Record]]:
        """Yield `rows` together with the rows in `pages` that have not been copied, and mark those as seen."""
        is_new = self._seen.matcher()
        for page in pages:
            rows += [row for row in page if is_new(row[1])]
            if self._is_statement and not (self._is_unique or self._has_default_key):
                self._last_key = _key_digest(page[-1]) if len(page) == self._count == 1 else None
            if rows:
                yield self._records(rows)
                rows = []
        if rows:
            yield self._records(rows)

    def _records(self, rows: list[_Row]) -> list[Record]:
        headers = native_headers(self._types)
        return [Record(key=key, value=exact or value, headers=headers) for key, value, exact in rows]

    def _encoded(self, names: list[str], rows: list[Any]) -> list[_Row]:
        if not rows:
            return []
        doubles = []
        if count := len(self._rounded):
            doubles = [row[-count:] for row in rows]
            names, rows = names[:-count], [row[:-count] for row in rows]
        if self._excluded:
            self._excluded.check_found([(self._table_name, names)])
            kept = self._excluded.without({name: at for at, name in enumerate(names)}, self._table_name)
            names = list(kept)
            rows = [[row[at] for at in kept.values()] for row in rows]
        _index_of(names, self._name)  # SQLite reads a quoted name that matches no column as a string
        keys = [_index_of(names, name) for name in self._key]
        encode = ENCODER.encode
        names = [*map(str, names)]
        correct_types(self._types, names, rows)

        def key_of(row: Any) -> bytes | None:
            return as_key(row[keys[0]] if len(keys) == 1 else {names[index]: row[index] for index in keys})

        def encoded_exactly(row: Any, numbers: Any) -> _Row:
            cells = dict(zip(names, row, strict=True))
            pairs = zip(self._rounded, numbers, strict=True)
            exact = {name: number and shortest_single(number) for name, number in pairs if name in cells}
            return key_of(row), encode(cells), encode(cells | exact)

        if doubles:
            return list(map(encoded_exactly, rows, doubles))
        return [(key_of(row), encode(dict(zip(names, row, strict=True))), None) for row in rows]

    def _query(self, what: Any, *conditions: Any) -> Any:
        return sa.select(what).select_from(self._from).where(*conditions)

    def _rows(self, *conditions: Any) -> Any:
        return self._query(all_columns(), *conditions).add_columns(
            *self._invisible, *map(as_double, self._rounded)
        )

    def _is_new(self) -> Any:
        return (
            self._column.is_not(None)
            if self._after is None
            else self._column > self._database.literal(self._after)
        )

    def _equals(self, value: Any) -> Any:
        return self._column.is_(None) if value is None else self._column == self._database.literal(value)


def _key_digest(row: _Row) -> str:
    return f"{digest_of(row[0] or b''):x}"


def _index_of(names: list[str], name: str) -> int:
    """Return a column's index, ignoring case as SQLite does. Raise `ConnectorError` if it is missing."""
    matches = [at for at, candidate in enumerate(names) if candidate == name] or [
        at for at, candidate in enumerate(names) if candidate.lower() == name.lower()
    ]
    if not matches:
        raise ConnectorError(f"the rows have no column {name!r}; they have {', '.join(names)}")
    return matches[-1]


def as_key(value: Any) -> bytes | None:
    """Return a column's value as a plain record key."""
    if value is None:
        return None
    return value.encode() if isinstance(value, str) else ENCODER.encode(value).strip(b'"')


def _as_position(value: Any) -> Any:
    """Convert a value for storage in a position. Exact numbers become strings to keep their precision."""
    if isinstance(value, msgspec.Raw):
        return bytes(value).decode()
    if isinstance(value, bytes):
        raise ConnectorError(
            "a binary column cannot order the rows; use an integer, timestamp or text column"
        )
    return value if value is None or isinstance(value, (str, int, float)) else str(value)
