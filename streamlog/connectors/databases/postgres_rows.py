"""Read rows directly from tables, for the initial snapshot and for values that the log omits.

The initial snapshot sees the database as of the slot's start LSN. After an interruption, the scan resumes in
the same data file after the last row. It skips rows written since the snapshot, because the log contains
them. Each row is therefore delivered once.

    snapshot "740:743:741"    740 and 742 were committed; 741, 743 and all later transactions were not
    after [16385, "(7,12)"]   the table's OID, and the ctid of the last row read

Invariants: a data file is scanned from start to end. A scan never resumes on a table that has since been
rewritten to a new file (by ALTER TABLE or VACUUM FULL).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import msgspec

from streamlog.connectors.databases.postgres_changes import READ, Incomplete, Relation, headers_of, key_of
from streamlog.connectors.databases.postgres_tables import Table, quoted
from streamlog.connectors.running.source_part import Batch
from streamlog.record import Record

ROWS_MAX: Final = 5_000
BYTES_MAX: Final = 4 * 1024 * 1024
"""A batch ends with the row that reaches `ROWS_MAX` or `BYTES_MAX`."""

COLUMNS_THERE: Final = (
    "SELECT attname FROM pg_attribute WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped"
)
IN_ORDER: Final = "SET synchronize_seqscans = off; SET max_parallel_workers_per_gather = 0"
_DISTANCE: Final = "((xmin::text::bigint - {first}) & 4294967295)"
_SINCE: Final = f"""
{_DISTANCE} < pg_snapshot_xmax(pg_current_snapshot())::text::bigint - {{first}}
AND ({_DISTANCE} >= {{count}} OR {_DISTANCE} = ANY ('{{{{{{open}}}}}}'))
"""
"""The template for `_since`. The transaction IDs stored in rows have 32 bits and wrap around."""


def first_read(connection: Any, tables: list[Table], position: dict[str, Any]) -> Iterator[Batch]:
    """Yield the initial snapshot of all tables in batches.

    Args:
        connection: A connection with an open transaction.
        tables: The tables to read.
        position: The position to resume from. Its fields `snapshot`, `files` and `after` are removed by the
            caller once the snapshot is complete.
    """
    [(is_seen, now_ms)] = connection.execute(
        "SELECT pg_current_snapshot()::text = %s, (extract(epoch FROM now()) * 1000)::bigint",
        [position["snapshot"]],
    ).fetchall()
    since = "" if is_seen else _since(position["snapshot"])
    by_part = {part: table.relation for table in tables for part in table.parts}
    begun, place = position.get("after") or (0, None)
    for part in sorted(map(int, position["files"])):
        if part < begun or part not in by_part:
            continue
        conditions = [f"ctid > '{place}'"] if part == begun else []
        if since:
            conditions.append(f"NOT ({since})")
        for records, last in _rows(connection, part, by_part[part], " AND ".join(conditions), now_ms):
            yield records, {**position, "after": [part, last]}


def _since(snapshot: str) -> str:
    """Return a SQL condition that matches rows written by transactions not visible in `snapshot`."""
    first, end, others = snapshot.split(":")
    return _SINCE.format(
        first=int(first),
        count=int(end) - int(first),
        open=",".join(str(int(one) - int(first)) for one in others.split(",") if one),
    )


def _rows(
    connection: Any, part: int, relation: Relation, condition: str, now_ms: int
) -> Iterator[tuple[list[Record], str]]:
    [(name,)] = connection.execute("SELECT %s::regclass::text", [part]).fetchall()
    columns = ", ".join(["ctid::text", *map(quoted, relation.columns)])
    statement = f"COPY (SELECT {columns} FROM ONLY {name}{' WHERE ' * bool(condition)}{condition}) TO STDOUT"
    headers = headers_of(relation, READ, None, now_ms)
    records: list[Record] = []
    size_bytes, place = 0, ""
    with connection.cursor() as cursor, cursor.copy(statement) as copy:
        copy.set_types(["text", *relation.types])
        for place, *values in copy.rows():
            value = msgspec.json.encode(dict(zip(relation.columns, values, strict=True)))
            size_bytes += len(value)
            records.append(
                Record(
                    topic=relation.topic,
                    key=key_of(relation, values),
                    value=value,
                    headers=headers,
                )
            )
            if len(records) >= ROWS_MAX or size_bytes >= BYTES_MAX:
                yield records, place
                records, size_bytes = [], 0
    if records:
        yield records, place


def complete(connection: Any, records: list[Record], incomplete: list[Incomplete]) -> None:
    """Fill in the unchanged large values that update messages omitted, by querying the tables.

    If the row or column has since been deleted, the value is left out. That change follows later in the log.
    """
    groups: dict[tuple[int, tuple[str, ...]], list[Incomplete]] = {}
    for one in incomplete:
        groups.setdefault((one.relation.oid, one.missing), []).append(one)
    for some in groups.values():
        found = _values_there(connection, some)
        for one in some:
            record = records[one.place]
            values = found.get(record.key, {})
            for name in one.missing:
                del one.row[name]
            row = {
                name: {**one.row, **values}[name]
                for name in one.relation.columns
                if name in one.row or name in values
            }
            records[one.place] = msgspec.structs.replace(record, value=msgspec.json.encode(row))


def _values_there(connection: Any, some: list[Incomplete]) -> dict[bytes | None, dict[str, Any]]:
    """Fetch the missing values for rows of one table, indexed by record key."""
    relation = some[0].relation
    keys = [relation.columns[place] for place in relation.keys]
    there = {name for (name,) in connection.execute(COLUMNS_THERE, [relation.oid])}
    missing = [name for name in some[0].missing if name in there]
    if not missing or not there.issuperset(keys):
        return {}
    [(table,)] = connection.execute("SELECT %s::regclass::text", [relation.oid]).fetchall()
    wanted = [{name: _as_input(one.row[name]) for name in keys} for one in some]
    columns = ", ".join(map(quoted, [*keys, *missing]))
    names = ", ".join(map(quoted, keys))
    keys_there = f"SELECT {names} FROM json_populate_recordset(NULL::{table}, "
    statement = f"SELECT {columns} FROM {table} WHERE ({names}) IN ({keys_there}"
    found = connection.execute(statement.replace("%", "%%") + "%s))", [msgspec.json.encode(wanted).decode()])
    rows: dict[bytes | None, dict[str, Any]] = {}
    for values in found:
        key = dict(zip(keys, values, strict=False))
        rows[msgspec.json.encode({**relation.key_prefix, **key})] = dict(
            zip(missing, values[len(keys) :], strict=True)
        )
    return rows


def _as_input(value: Any) -> Any:
    """Convert a value to the form that PostgreSQL accepts in JSON input."""
    return f"\\x{value.hex()}" if isinstance(value, bytes) else value
