"""The ways in which a direct lookup finds the records that have one value in one column.

    a key of a table             the copy or the index that `Topic.get` uses
    a key of a topic of events   its index
    a key of a view              the store of the view's query in this process
    a field of a table           the map from values to rows that `Topic.find` uses

Each reads one topic at one set of offsets, so none needs the `Moment` of a query.
"""

from typing import Final

from streamlog.client.reading.latest import is_row
from streamlog.client.topics.stale_reads import await_own_outputs
from streamlog.client.topics.table_replica import replica_of
from streamlog.columns import Columns
from streamlog.sql.conversions import Reports, collecting
from streamlog.sql.formats.object_keys import has_objects
from streamlog.sql.functions.uuids import is_other_spelling
from streamlog.sql.pull.key_lookup import KeyLookup, are_compared_exactly
from streamlog.sql.pull.materialized_tables import MaterializedTable
lazy from streamlog.sql.columns.scan import Scan
lazy from streamlog.sql.typedefs import SqlValue

_NEVER: Final = range(0)


def direct_read(
    table: Scan | MaterializedTable, lookup: KeyLookup | None, columns: list[str]
) -> DirectRead | None:
    """Return the read for a query of some columns that compares the first, or None if it needs the general executor.

    Args:
        table: The input of a plan that has been executed without a scan.
        lookup: The plan's lookup, if the compared column is the key.
        columns: The columns that the query uses.
    """
    topic = table.topic
    if isinstance(table, MaterializedTable):
        return (
            _StoreRead(table, lookup, columns) if lookup is not None and topic.is_in_values(columns) else None
        )
    # The copy of a table omits most headers, and the columns of a log depend on the lines that are read.
    if topic.is_log or (topic.is_table and topic.shows_headers(columns)):
        return None
    if lookup is None or not table.is_indexed:
        return _FieldRead(table, columns)
    return (_RowRead if topic.is_table else _EventsRead)(table, lookup, columns)


class DirectRead:
    """The base of the reads. Only one thread at a time may use one."""

    def parts(self, value: SqlValue) -> list[Columns] | None:
        """Return at least the records of the rows with a value, or None if other records matter too."""
        raise NotImplementedError

    def is_exact(self, part: Columns) -> bool:
        """Return whether some records of the last call of `parts` are known to have its value, without decoding it."""
        return False


class _FieldRead(DirectRead):
    def __init__(self, scan: Scan, columns: list[str]) -> None:
        self._scan, self._columns = scan, columns
        self._type = scan.columns[columns[0]]

    def parts(self, value: SqlValue) -> list[Columns] | None:
        if not are_compared_exactly(self._type, [value]) or is_other_spelling(value):
            return None
        return self._scan.rows_with(self._columns, [(self._columns[0], [value])])


class _KeyRead(DirectRead):
    """The base of the reads by key."""

    def __init__(self, table: Scan | MaterializedTable, lookup: KeyLookup, columns: list[str]) -> None:
        self._topic, self._lookup = table.topic, lookup
        self._has_plain_keys = lookup.has_plain_keys and table.topic.are_in_key(columns[:1])
        self._key: bytes | None = None
        """The canonical key of the last value."""

    def parts(self, value: SqlValue) -> list[Columns] | None:
        key = self._key = self._lookup.key_of(value)
        return None if key is None else self._parts_of(key, value)

    def _parts_of(self, key: bytes, value: SqlValue) -> list[Columns] | None:
        raise NotImplementedError

    def is_exact(self, part: Columns) -> bool:
        keys = [self._key]
        return self._has_plain_keys and part.keys == keys * len(part.offsets) and not has_objects(keys)


class _StoreRead(_KeyRead):
    def __init__(self, table: MaterializedTable, lookup: KeyLookup, columns: list[str]) -> None:
        super().__init__(table, lookup, columns)
        self._table = table

    def _parts_of(self, key: bytes, value: SqlValue) -> list[Columns] | None:
        self._table.parameters = [value]
        with collecting(Reports(is_strict=True)) as nulls:  # The rows are computed from the query's state.
            parts = self._table.stored_rows()
        return None if nulls else parts


class _TopicRead(_KeyRead):
    """The base of the reads of a topic by key."""

    def __init__(self, scan: Scan, lookup: KeyLookup, columns: list[str]) -> None:
        super().__init__(scan, lookup, columns)
        assert scan.topic.cluster is not None
        self._cluster = scan.topic.cluster
        new_fields = scan.new_fields_for(columns)
        self._check = None if new_fields is None else new_fields.check
        """The condition under which the records have no fields that a `*` lacks."""
        self._fields = scan.topic.stored_fields(columns) | ({"key", "headers"} if self._check else {"key"})
        self._can_expire = scan.topic.can_expire


class _EventsRead(_TopicRead):
    def _parts_of(self, key: bytes, value: SqlValue) -> list[Columns] | None:
        keys, check = {key, None}, self._check  # None selects the records whose keys cannot be read.
        await_own_outputs(self._cluster, self._topic.name, keys, self._lookup.spelling)
        parts = self._lookup.indexed(keys, self._fields, check)
        return None if parts is None or (check and not all(map(check.accepts, parts))) else parts


class _RowRead(_TopicRead):
    _uncaptured_views: object = None
    """The offsets at which the table was last found not to hold the captured changes of a database."""

    def _parts_of(self, key: bytes, value: SqlValue) -> list[Columns] | None:
        keys, spelling = {key, None}, self._lookup.spelling
        await_own_outputs(self._cluster, self._topic.name, keys, spelling, is_lookup=True)
        replica = replica_of(self._cluster, self._topic.name)
        found = replica.find(keys, spelling, self._check)
        records, views = found.records, found.views
        if not found.is_regular or len(records) > 1:
            return None
        if views is not self._uncaptured_views:
            if views != self._uncaptured_views and self._topic.captured_table() is not None:
                return None
            self._uncaptured_views = views
        expired = replica.limits.expired_times(views) if self._can_expire else _NEVER
        if not records or not is_row(row := records[0], expired):
            return []
        headers = [row.headers] if "headers" in self._fields else None
        return [
            Columns(row.topic, row.partition, [row.offset], [row.timestamp], [row.key], [row.value], headers)
        ]
