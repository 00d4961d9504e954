"""Read the initial snapshot of PostgreSQL tables.

The snapshot sees the database as of the slot's start LSN. After an interruption, the scan resumes in the same
data file after the last row. It skips rows written since the snapshot, because the log contains them. Each
row is therefore delivered once. The position has these fields until the snapshot is complete:

    snapshot "740:743:741"    740 and 742 were committed; 741, 743 and all later transactions were not
    files {"16385": 16390}    the file node of each table or partition, by OID
    order [16385, ...]        the order in which they are read; ascending OIDs if the field is absent
    after [16385, "(7,12)"]   the OID being read, and the ctid of the last row read

ALTER TABLE, VACUUM FULL and TRUNCATE can give a table a new file, in which neither ctids nor transaction IDs
mean what they did. If that happens before the table has been read completely, it starts again from a later
snapshot. A truncation record retracts the rows already delivered, and the table's changes up to the later
snapshot are skipped in the log. Tables connected to it by foreign keys start again too, or their older changes
would cascade to its newer rows in a copy.

    reread {"16385": {"lsn": "0/1A2B", "snapshot": "751:751:"}}    kept until the log has been read to `lsn`
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Any, Final

import msgspec

from streamlog.connectors.databases.postgres_changes import (
    READ,
    TRUNCATED,
    Relation,
    headers_of,
    key_of,
    truncation_key,
)
from streamlog.connectors.databases.postgres_tables import Table, quoted
from streamlog.connectors.running.source import Batch
from streamlog.record import Record

ROWS_MAX: Final = 5_000
BYTES_MAX: Final = 4 * 1024 * 1024
"""A batch ends with the row that reaches `ROWS_MAX` or `BYTES_MAX`."""
_IN_ORDER: Final = """
SET LOCAL synchronize_seqscans = off; SET LOCAL max_parallel_workers_per_gather = 0;
SET LOCAL enable_seqscan = on; SET LOCAL enable_indexscan = off; SET LOCAL enable_bitmapscan = off
"""
"""The settings that make a scan read a data file from start to end, even if an index matches a row filter."""

Position = dict[str, Any]

_FIELDS: Final = ("snapshot", "files", "order", "after")
_BEFORE_FIRST_ROW: Final = "(0,0)"
_NOW: Final = "SELECT pg_current_snapshot()::text, (extract(epoch FROM now()) * 1000)::bigint"
_DISTANCE: Final = "((xmin::text::bigint - {first}) & 4294967295)"
_WRITTEN_SINCE: Final = f"""
{_DISTANCE} < pg_snapshot_xmax(pg_current_snapshot())::text::bigint - {{first}}
AND ({_DISTANCE} >= {{count}} OR {_DISTANCE} = ANY ('{{{{{{open}}}}}}'))
"""
"""The template for `_written_since`. The transaction IDs stored in rows have 32 bits and wrap around."""


def start_snapshot(connection: Any, tables: list[Table]) -> Position:
    """Return the position fields for reading `tables`, in their order, in the open transaction."""
    [(snapshot, _)] = connection.execute(_NOW).fetchall()
    order = [part.oid for table in tables for part in table.parts]
    return {"snapshot": snapshot, "files": _files(tables), "order": order}


def rewritten(tables: list[Table], position: Position) -> list[Table]:
    """Return the tables that have a new file for a part that has not been read completely."""
    order, index = _progress(position)
    files = {oid: position["files"][str(oid)] for oid in order[index:]}
    return [
        table for table in tables if any(files.get(part.oid, part.file) != part.file for part in table.parts)
    ]


def restart_tables(
    connection: Any, tables: list[Table], position: Position, lsn: str
) -> tuple[list[Record], Position]:
    """Plan to read tables again, in their order, in the open transaction, whose snapshot was taken at `lsn`.

    Returns:
        A truncation record for each of them that may have delivered rows, and the new position.
    """
    [(snapshot, now_ms)] = connection.execute(_NOW).fetchall()
    order, index = _progress(position)
    begun = set(order[: index + 1] if "after" in position else ())
    records = [
        Record(
            topic=table.relation.topic,
            key=truncation_key(table.relation),
            headers=headers_of(table.relation, TRUNCATED, None, now_ms),
        )
        for table in reversed(tables)
        if any(part.oid in begun for part in table.parts)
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
    }
    if start == index and "after" in position:
        position["after"] = [oids[0], _BEFORE_FIRST_ROW]
    return records, position


def read_snapshot(
    connection: Any, tables: list[Table], position: Position
) -> Generator[Batch, None, Position]:
    """Yield the rest of the snapshot in batches, using the connection's open transaction.

    Returns:
        The position without the snapshot's fields. If the scan has stopped at a rewritten table, the position
        of the last batch is returned instead.
    """
    [(current, now_ms)] = connection.execute(_NOW).fetchall()
    by_part = {part.oid: table for table in tables for part in table.parts}
    order, index = _progress(position)
    resumed, last_ctid = position.get("after") or (None, None)
    connection.execute(_IN_ORDER)
    connection.execute("SAVEPOINT unlocked")
    for oid in order[index:]:
        [(name,)] = connection.execute("SELECT %s::regclass::text", [oid]).fetchall()
        if oid not in by_part or name.isdigit():  # the partition was detached or dropped
            continue
        connection.execute(f"SELECT FROM ONLY {name} LIMIT 0")  # takes the lock that prevents a rewrite
        [(file,)] = connection.execute("SELECT pg_relation_filenode(%s)", [oid]).fetchall()
        if file != position["files"][str(oid)]:
            return position
        table = by_part[oid]
        snapshot = position.get("reread", {}).get(str(table.root.oid), position)["snapshot"]
        conditions = [f"ctid > '{last_ctid}'"] if oid == resumed else []
        if snapshot != current:
            conditions.append(f"NOT ({_written_since(snapshot)})")
        if table.membership and table.membership.row_filter:
            conditions.append(f"({table.membership.row_filter})")
        for records, ctid in _scan(connection, name, table.relation, " AND ".join(conditions), now_ms):
            position = {**position, "after": [oid, ctid]}
            yield records, position
        connection.execute("ROLLBACK TO unlocked")  # the application's DDL need not wait for the other tables
    return {name: value for name, value in position.items() if name not in _FIELDS}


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
    connection: Any, name: str, relation: Relation, condition: str, now_ms: int
) -> Iterator[tuple[list[Record], str]]:
    """Yield the records of one table or partition in batches, each with the ctid of its last row."""
    columns = ", ".join(["ctid::text", *map(quoted, relation.columns)])
    statement = f"COPY (SELECT {columns} FROM ONLY {name} WHERE {condition or 'true'}) TO STDOUT"
    headers = headers_of(relation, READ, None, now_ms)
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
