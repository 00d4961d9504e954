"""Read a snapshot of PostgreSQL tables, at first or after a migration.

The snapshot sees the database as of the slot's start LSN. After an interruption, the scan resumes in the same
data file after the last row. It skips rows written since the snapshot, because the log contains them. Each
row is therefore delivered once. The position has these fields until the snapshot is complete:

    snapshot "740:743:741"    740 and 742 were committed; 741, 743 and all later transactions were not
    files {"16385": 16390}    the file node of each table or partition, by OID
    order [16385, ...]        the order in which they are read; ascending OIDs if the field is absent
    after [16385, "(7,12)"]   the OID being read, and the ctid of the last row read
    again [16385]             the tables that the topic already has, whose rows are marked as updates
    sweep [16385]             the tables whose missing rows have yet to get tombstones, before any row is read
    only_new [16390]          the partitions of which only inserts are wanted, so that known keys are omitted

Any later snapshot can tell which rows are missing, because the log corrects each key that has changed since.

ALTER TABLE, VACUUM FULL and TRUNCATE can give a table a new file, in which neither ctids nor transaction IDs
mean what they did. If that happens before the table has been read completely, it starts again from a later
snapshot, and its changes up to that
snapshot are skipped in the log. Tables connected to it by foreign keys start again too, or their older changes
would cascade to its newer rows in a copy.

    reread {"16385": {"lsn": "0/1A2B", "snapshot": "751:751:"}}    kept until the log has been read to `lsn`
"""

from collections.abc import Container, Iterator
from typing import Any, Final

import msgspec

from streamlog.connectors.databases.postgres_changes import READ, UPDATED, Relation, headers_of, key_of
from streamlog.connectors.databases.postgres_tables import Table, quoted
from streamlog.connectors.running.source import Batch
from streamlog.record import Headers, Record

ROWS_MAX: Final = 5_000
BYTES_MAX: Final = 4 * 1024 * 1024
"""A batch ends with the row that reaches `ROWS_MAX` or `BYTES_MAX`."""
_IN_ORDER: Final = """
SET LOCAL synchronize_seqscans = off; SET LOCAL max_parallel_workers_per_gather = 0;
SET LOCAL enable_seqscan = on; SET LOCAL enable_indexscan = off; SET LOCAL enable_bitmapscan = off
"""
"""The settings that make a scan read a data file from start to end, even if an index matches a row filter."""

type Position = dict[str, Any]

_FIELDS: Final = ("snapshot", "files", "order", "after", "again", "sweep", "only_new")
_BEFORE_FIRST_ROW: Final = "(0,0)"
_NOW: Final = "SELECT pg_current_snapshot()::text, (extract(epoch FROM now()) * 1000)::bigint"
_DISTANCE: Final = "((xmin::text::bigint - {first}) & 4294967295)"
_WRITTEN_SINCE: Final = f"""
{_DISTANCE} < pg_snapshot_xmax(pg_current_snapshot())::text::bigint - {{first}}
AND ({_DISTANCE} >= {{count}} OR {_DISTANCE} = ANY ('{{{{{{open}}}}}}'))
"""
"""The template for `_written_since`. The transaction IDs stored in rows have 32 bits and wrap around."""
_NAMES: Final = """
SELECT n::text, (pg_identify_object_as_address('pg_class'::regclass, %s, n)).object_names[3] FROM unnest(%s::int[]) n
"""
"""Selects the names that a query resolves. Those in `pg_attribute` are as old as the snapshot."""


class OutdatedError(Exception):
    """A table was rewritten or has had a column renamed since the transaction began."""


def now_ms_of(connection: Any) -> int:
    """Return the time at which the open transaction began."""
    return int(connection.execute(_NOW).fetchone()[1])


def finished(position: Position) -> Position:
    """Return a position without the fields of its snapshot."""
    return {name: value for name, value in position.items() if name not in _FIELDS}


def start_snapshot(connection: Any, tables: list[Table], skipped: Container[int] = ()) -> Position:
    """Return the position fields for reading `tables`, except for the `skipped` parts, in the open transaction."""
    [(snapshot, _)] = connection.execute(_NOW).fetchall()
    files = {oid: file for oid, file in _files(tables).items() if int(oid) not in skipped}
    return {"snapshot": snapshot, "files": files, "order": [*map(int, files)]}


def rewritten(tables: list[Table], position: Position) -> list[Table]:
    """Return the tables that have a new file for a part that has not been read completely."""
    order, index = _progress(position)
    files = {oid: position["files"][str(oid)] for oid in order[index:]}
    return [
        table for table in tables if any(files.get(part.oid, part.file) != part.file for part in table.parts)
    ]


def restart_tables(connection: Any, tables: list[Table], position: Position, lsn: str) -> Position:
    """Plan to read tables again, in their order, in the open transaction, whose snapshot was taken at `lsn`."""
    [(snapshot, _)] = connection.execute(_NOW).fetchall()
    order, index = _progress(position)
    unread = set(order[index + ("after" in position) :])
    begun = [
        table.root.oid
        for table in tables
        if table.root.oid in position.get("again", ()) or any(part.oid not in unread for part in table.parts)
    ]
    files = _files(tables)
    oids = [int(oid) for oid in files]
    start = next((at for at in range(index, len(order)) if str(order[at]) in files), len(order))
    before, after = (
        [oid for oid in some if str(oid) not in files] for some in (order[:start], order[start:])
    )
    reread = {str(table.root.oid): {"lsn": lsn, "snapshot": snapshot} for table in tables}
    position = {
        **position,
        "files": {**position["files"], **files},
        "order": [*before, *oids, *after],
        "reread": {**position.get("reread", {}), **reread},
        **{field: sorted({*position.get(field, ()), *begun}) for field in ("again", "sweep")},
    }
    if start == index and "after" in position:
        position["after"] = [oids[0], _BEFORE_FIRST_ROW]
    return position


def read_keys(connection: Any, table: Table) -> Iterator[bytes | None]:
    """Yield the record keys of a table's published rows, using the open transaction. Raises `OutdatedError`."""
    relation = table.relation
    narrow = msgspec.structs.replace(
        relation,
        columns=tuple(relation.columns[index] for index in relation.keys),
        types=tuple(relation.types[index] for index in relation.keys),
        keys=tuple(range(len(relation.keys))),
        excluded=(),
    )
    connection.execute("SAVEPOINT keys")
    for part in table.parts:
        if name := _locked(connection, table, part.oid, part.file):
            for records, _ in _scan(connection, name, narrow, _row_filter(table), ()):
                yield from (record.key for record in records)
    connection.execute("ROLLBACK TO keys")


def read_snapshot(connection: Any, tables: list[Table], position: Position) -> Iterator[Batch]:
    """Yield the rest of the snapshot in batches, using the open transaction. Raises `OutdatedError`."""
    [(current, now_ms)] = connection.execute(_NOW).fetchall()
    by_part = {part.oid: table for table in tables for part in table.parts}
    order, index = _progress(position)
    resumed, last_ctid = position.get("after") or (None, None)
    connection.execute(_IN_ORDER)
    connection.execute("SAVEPOINT unlocked")
    for oid in order[index:]:
        table = by_part.get(oid)  # the partition may have been detached
        if table is None or not (name := _locked(connection, table, oid, position["files"][str(oid)])):
            continue
        snapshot = position.get("reread", {}).get(str(table.root.oid), position)["snapshot"]
        conditions = _row_filter(table) + [f"ctid > '{last_ctid}'"] * (oid == resumed)
        if snapshot != current:
            conditions.append(f"NOT ({_written_since(snapshot)})")
        operation = UPDATED if table.root.oid in position.get("again", ()) else READ
        headers = headers_of(table.relation, operation, None, now_ms)
        for records, ctid in _scan(connection, name, table.relation, conditions, headers):
            yield records, {**position, "after": [oid, ctid]}
        connection.execute("ROLLBACK TO unlocked")  # the application's DDL need not wait for the other tables


def _locked(connection: Any, table: Table, oid: int, file: int | None) -> str | None:
    """Take the lock that prevents migrations of a table's part, and return its name, or None if it was dropped."""
    [(name,)] = connection.execute("SELECT %s::regclass::text", [oid]).fetchall()
    if name.isdigit():
        return None
    connection.execute(f"SELECT FROM ONLY {name} LIMIT 0")
    [(current,)] = connection.execute("SELECT pg_relation_filenode(%s)", [oid]).fetchall()
    names = connection.execute(_NAMES, [table.root.oid, [*map(int, table.columns_by_number)]]).fetchall()
    if current != file or dict(names) != table.columns_by_number:
        raise OutdatedError
    return str(name)


def _row_filter(table: Table) -> list[str]:
    return [f"({table.membership.row_filter})"] if table.membership and table.membership.row_filter else []


def _files(tables: list[Table]) -> dict[str, int | None]:
    return {str(part.oid): part.file for table in tables for part in table.parts}


def _progress(position: Position) -> tuple[list[int], int]:
    """Return the OIDs in reading order, and the index of the first that may have unread rows."""
    order: list[int] = position.get("order") or sorted(map(int, position["files"]))
    return order, order.index(position["after"][0]) if "after" in position else 0


def _written_since(snapshot: str) -> str:
    """Return a SQL condition that matches rows written by transactions not visible in `snapshot`."""
    first, end, others = snapshot.split(":")
    return _WRITTEN_SINCE.format(
        first=int(first),
        count=int(end) - int(first),
        open=",".join(str(int(xid) - int(first)) for xid in others.split(",") if xid),
    )


def _scan(
    connection: Any, name: str, relation: Relation, conditions: list[str], headers: Headers
) -> Iterator[tuple[list[Record], str]]:
    """Yield the records of one table or partition in batches, each with the ctid of its last row."""
    columns = ", ".join(["ctid::text", *map(quoted, relation.columns)])
    statement = (
        f"COPY (SELECT {columns} FROM ONLY {name} WHERE {' AND '.join(conditions) or 'true'}) TO STDOUT"
    )
    records: list[Record] = []
    size_bytes, ctid = 0, ""
    with connection.cursor() as cursor, cursor.copy(statement) as copy:
        copy.set_types(["text", *relation.types])
        for ctid, *values in copy.rows():
            value = msgspec.json.encode(relation.row_of(values))
            size_bytes += len(value)
            records.append(
                Record(topic=relation.topic, key=key_of(relation, values), value=value, headers=headers)
            )
            if len(records) >= ROWS_MAX or size_bytes >= BYTES_MAX:
                yield records, ctid
                records, size_bytes = [], 0
    if records:
        yield records, ctid
