"""The use of record keys by a database sink: apply `key_ignore`, and find the records that would replace others."""

from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec.structs import replace

from streamlog.client.reading.view_rows import WINDOW
from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.entries import ALTERNATE_KEY, KEY, entry_of
from streamlog.connectors.databases.postgres_changes import TABLE
from streamlog.connectors.databases.table_checks import first_stored, row_key
from streamlog.connectors.databases.tables import Target, split_key
from streamlog.connectors.running.schema_headers import key_schema, with_key_schema
from streamlog.connectors.running.sink import GroupUse
from streamlog.errors import ConnectorError
from streamlog.files.change_headers import table_of
from streamlog.record import Record


def without_row_key(record: Record, target: Target | None, has_key_option: bool) -> Record | None:
    """Return a record whose key selects no row, or `None` for a tombstone that its table cannot keep.

    Raises:
        ConnectorError: The sink has created the table with one row per key.
    """
    if not has_key_option and (target is None or target.is_inferred):
        if target is not None and target.keys:
            raise ConnectorError(
                f"table {target.table.fullname!r} has one row per key, so it cannot keep every record. Drop it to "
                "have it written again"
            )
        record = replace(record, value=b"{}") if record.value is None else record
        return with_key_schema(record, is_of_event=True)
    if record.value is None:
        return None
    table = table_of(record)
    return replace(record, key=None if table is None else msgspec.json.encode({TABLE: table}))


def group_use(target: Target | None, key: str | None, names: list[str], has_windows: bool) -> GroupUse:
    """Return the use of a view's grouping columns by a table, or by a new one with the option `key`."""
    bounds = list(WINDOW * has_windows)
    if target is None:
        keys = [] if key is None else split_key(key, dict.fromkeys(names))
        by_column = {name: name for name in (*names, *bounds)}
    else:
        keys = target.keys
        by_column = target.by_column({name: name for name in (*names, *bounds)})
    own_keys = (
        [by_column[column] for column in keys] if by_column.keys() >= set(keys) and keys != [KEY] else []
    )
    if target is None or (target.is_inferred and keys != [KEY]):
        return GroupUse(names + bounds * bool(own_keys), own_keys)
    # A primary key called `key` holds the whole record key, even if a grouping column has that name.
    present = [name for column, name in by_column.items() if target.has_column(column)]
    return GroupUse([name for name in present if keys != [KEY] or name.lower() != KEY], own_keys)


def replacing_records(
    database: Database, target: Target | None, records: list[Record], is_new: list[bool]
) -> Iterator[tuple[Record, str]]:
    """Yield records that would replace a row of a table whose key the user has not chosen, each with advice.

    `is_new` is false for the records that may have written their row before a reset.
    """
    if target is not None and not (target.is_inferred and target.keys):
        return
    if target is None and key_schema(records[0]).is_of_event:
        return
    keys = [_key_of(target, record) for record in records]
    if target is not None and target.keys not in ([KEY], [ALTERNATE_KEY]):
        key = entry_of(records[0]).key
        if not isinstance(key, dict) or target.by_column(key).keys() != set(target.keys):
            return  # an earlier run has named the key
    firsts = {key: at for at, key in reversed(list(enumerate(keys)))}
    found = [at for at, key in enumerate(keys) if key is not None and firsts[key] != at]
    if target is not None and not found:
        new = [at for at, key in enumerate(keys) if key is not None and is_new[at]]
        first = first_stored(database, target, [keys[at] for at in new])
        found = [] if first is None else [new[first]]
    drop = "" if target is None else f"drop table {target.table.fullname!r} and "
    remedy = (
        f"To keep every record, {drop}pass --key-ignore (key_ignore=True), or name a unique field with --key "
        "(key=). For one row per key, pass --no-key-ignore (key_ignore=False)"
    )
    yield from ((records[at], remedy) for at in found)


def _key_of(target: Target | None, record: Record) -> Any:
    """Return a value that is equal for the records of one row. Given a table, it has the values of the key columns."""
    if target is not None:
        return row_key(target, entry_of(replace(record, value=None)))
    key = entry_of(replace(record, value=None)).key
    return msgspec.json.encode(key, order="sorted") if key not in (None, {}) else None
