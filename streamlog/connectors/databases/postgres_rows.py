"""Read rows from PostgreSQL tables to supply what the change log does not say.

* An update message omits large (TOAST) values that did not change.
* With a deferrable key, a row can take a key before the previous owner gives it up. A delete message then
  does not mean that the key is unused.

The table has the latest state. If that is newer than the change, the change that wrote it follows later in
the log, so the last record for each key is always correct.
"""

from typing import Any, Final

import msgspec

from streamlog.connectors.databases.postgres_changes import UPDATED, Incomplete
from streamlog.connectors.databases.postgres_tables import Catalog, quoted
from streamlog.files.source_tables import UNAVAILABLE
from streamlog.record import Record
from streamlog.runtime import ThreadWaiter

VISIBLE_POLL_MS: Final = 10
VISIBLE_POLLS_MAX: Final = 1_000

_XIDS: Final = 2**32
_TABLE: Final = """
SELECT nspname, relname, relkind = 'p' FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = %s
"""
_TYPES: Final = """
SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute
WHERE attrelid = %s AND attnum > 0 AND NOT attisdropped
"""


def complete(connection: Any, catalog: Catalog, records: list[Record], incomplete: list[Incomplete]) -> None:
    """Replace the incomplete records in `records`, by querying the tables.

    If a row or column has since been deleted, its values are left out. That change follows later in the log.
    """
    wait_until_visible(connection, {change.transaction_id for change in incomplete})
    groups: dict[tuple[Any, ...], list[Incomplete]] = {}
    for change in incomplete:
        groups.setdefault((change.relation.oid, change.relation.keys, change.missing), []).append(change)
    for group in groups.values():
        found = _current_values(connection, catalog, group)
        for change in group:
            record = records[change.index]
            if record.value is not None or record.key in found:
                records[change.index] = _completed(record, change, found.get(record.key, {}))


def _completed(record: Record, incomplete: Incomplete, values: dict[str, Any]) -> Record:
    unavailable = [name for name in incomplete.missing if name not in values]
    row = {name: values.get(name, value) for name, value in incomplete.row.items() if name not in unavailable}
    headers = dict(record.headers)
    if record.value is None:
        headers["__op"] = UPDATED
    if unavailable:
        headers[UNAVAILABLE] = msgspec.json.encode(unavailable)
    return msgspec.structs.replace(record, value=msgspec.json.encode(row), headers=tuple(headers.items()))


def wait_until_visible(connection: Any, transaction_ids: set[int]) -> None:
    """Wait until queries see these transactions. A commit appears in the log before it becomes visible."""
    for _ in range(VISIBLE_POLLS_MAX):
        [(snapshot,)] = connection.execute("SELECT pg_current_snapshot()::text").fetchall()
        _, end, others = snapshot.split(":")
        running = {int(xid) % _XIDS for xid in others.split(",") if xid}
        if not any(xid in running or (xid - int(end)) % _XIDS < _XIDS // 2 for xid in transaction_ids):
            return
        ThreadWaiter().wait(VISIBLE_POLL_MS)
    raise ConnectionError("a committed transaction is not visible yet; it may be waiting for a standby")


def _current_values(
    connection: Any, catalog: Catalog, group: list[Incomplete]
) -> dict[bytes | None, dict[str, Any]]:
    """Fetch the missing values for published rows of one table, indexed by record key."""
    relation = group[0].relation
    keys = [relation.columns[index] for index in relation.keys]
    table = connection.execute(_TABLE, [relation.oid]).fetchone()
    types = dict(connection.execute(_TYPES, [relation.oid]).fetchall())
    if table is None or not keys or not types.keys() >= set(keys):
        return {}
    schema, name, is_partitioned = table
    membership = catalog.membership(relation.oid, schema, name)
    published = (membership and membership.columns) or types
    # One may have taken a name from the log.
    excluded = catalog.exclusions.current(relation.oid, relation.name)
    missing = [column for column in group[0].missing if column in published and column not in excluded]
    wanted = [{column: _as_input(change.row[column]) for column in keys} for change in group]
    head = (
        f"SELECT {', '.join(map(quoted, [*keys, *missing]))} "
        f"FROM {'' if is_partitioned else 'ONLY '}{quoted(schema, name)} "
        f"WHERE ({(membership and membership.row_filter) or 'true'}) AND ({', '.join(map(quoted, keys))}) IN "
    )
    definitions = ", ".join(f"{quoted(column)} {types[column]}" for column in keys)
    statement = f"{head.replace('%', '%%')}(SELECT * FROM json_to_recordset(%s) AS k ({definitions.replace('%', '%%')}))"
    rows: dict[bytes | None, dict[str, Any]] = {}
    for values in connection.execute(statement, [msgspec.json.encode(wanted).decode()]):
        key = msgspec.json.encode({**relation.key_prefix, **dict(zip(keys, values, strict=False))})
        rows[key] = dict(zip(missing, values[len(keys) :], strict=True))
    return rows


def _as_input(value: Any) -> Any:
    """Convert a value to the form that PostgreSQL accepts in JSON input."""
    return f"\\x{value.hex()}" if isinstance(value, bytes) else value
