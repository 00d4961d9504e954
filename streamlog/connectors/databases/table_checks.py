"""Compare a table with its records, to find the rows that they do or do not account for."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.entries import RowEntry
from streamlog.connectors.databases.row_identity import key_fields
from streamlog.connectors.databases.sql_types import sa
from streamlog.connectors.databases.table_names import TableName
from streamlog.connectors.databases.tables import Target
from streamlog.errors import ConnectorError

KEYS_MAX: Final = 200
"""The number of keys in one query."""
_VALUES_MAX: Final = 900
"""The same for keys of one column."""
_UNCHECKABLE: Final = (ValueError, ConnectorError)
"""The errors for an invalid key or a missing privilege. If they matter, the write reports them."""

type Key = tuple[Any, ...]


def row_key(target: Target, entry: RowEntry) -> Key | None:
    """Return the converted values of an entry's key columns, or `None` if any is missing or does not fit."""
    fields = {
        name: value for name, value in target.by_column(entry.fields or {}).items() if name in target.keys
    }
    with suppress(ValueError):
        row = target.converted(fields, entry.cells and target.by_column(entry.cells))
        if len(row) < len(target.keys):
            row = target.converted(key_fields(target, entry)) | row
        key = tuple(map(row.get, target.keys))
        return None if any(part is None or isinstance(part, (dict, list)) for part in key) else key
    return None


def is_empty(connection: Any, table: TableName) -> bool:
    """Return whether a table has no rows."""
    return not connection.scalar(sa.select(1).select_from(sa.table(table.name, schema=table.schema)).limit(1))


def first_stored(database: Database, target: Target, keys: Sequence[Key]) -> int | None:
    """Return the index of a key that a row has, if any."""

    def has_any(some: Sequence[Key]) -> bool:
        return bool(connection.scalar(sa.select(1).where(_has_key(target, some)).limit(1)))

    step = KEYS_MAX if len(target.keys) > 1 else _VALUES_MAX
    with suppress(ValueError), database.transaction() as connection:  # the write rejects an invalid key
        for start in range(0, len(keys), step):
            if has_any(keys[start : start + step]):
                return next(at for at in range(start, len(keys)) if has_any(keys[at : at + 1]))
    return None


def count_other_rows(database: Database, target: Target, keys: Sequence[Key]) -> int | None:
    """Return the number of rows that have none of these keys, or `None` if a plain comparison cannot tell."""
    if not target.keys:
        return 0
    if target.equality.casts or target.spellings or target.has_quoted_keys:
        return None
    count = sa.select(sa.func.count()).select_from(target.table)
    with suppress(*_UNCHECKABLE), database.transaction() as connection:
        others: int = connection.scalar(count)
        for start in range(0, len(keys), KEYS_MAX):
            others -= connection.scalar(count.where(_has_key(target, keys[start : start + KEYS_MAX])))
        return max(others, 0)
    return None


def _has_key(target: Target, keys: Sequence[Key]) -> Any:
    columns = [target.equality.operand(name) for name in target.keys]
    types = [target.table.columns[name].type for name in target.keys]
    if len(columns) == 1:
        return columns[0].in_(sa.bindparam(None, [value for (value,) in keys], types[0], expanding=True))
    # SQLite would scan the whole table for a list of tuples.
    return sa.or_(
        *(
            sa.and_(*(columns[at] == sa.literal(value, types[at]) for at, value in enumerate(key)))
            for key in keys
        )
    )
