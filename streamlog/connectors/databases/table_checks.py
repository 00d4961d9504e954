"""Compare a table with its records, to find the columns and rows that no record accounts for."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Final

from streamlog import pitfalls
from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.entries import ORIGIN, RowEntry
from streamlog.connectors.databases.row_identity import key_fields
from streamlog.connectors.databases.sql_types import sa
from streamlog.connectors.databases.table_names import TableName
from streamlog.connectors.databases.tables import Target
from streamlog.connectors.running.schema_headers import WINDOW
from streamlog.errors import ConnectorError

KEYS_MAX: Final = 200
"""The number of keys in one query."""
_UNCHECKABLE: Final = (ValueError, ConnectorError)
"""The errors for an invalid key or a missing privilege. If they matter, the write reports them."""

Key = tuple[Any, ...]


class ErasedColumns:
    """Warn before upserts erase a column that has values, although no record has its field.

    The whole column is checked before a table's first batch, and then the first rows of each batch.
    """

    def __init__(self, database: Database) -> None:
        self._database = database
        self._known: dict[TableName, set[str]] = {}
        """The columns of each table that a record has had, or that have been reported."""

    def check(
        self, target: Target, entries: Iterable[RowEntry], history: Callable[[], Iterable[RowEntry]]
    ) -> None:
        """Check a batch. `history` returns its entries and the earlier ones, and is only called before a warning."""
        is_first = target.name not in self._known
        known = self._known.setdefault(target.name, {*ORIGIN, *(WINDOW if target.is_inferred else ())})
        columns = target.converters.keys() - target.defaulted - target.computed
        if (
            columns <= known or not target.keys or target.constraints.triggers
        ):  # a trigger may fill them again
            return
        upserts = list(islice((entry for entry in entries if entry.fields is not None), KEYS_MAX))
        known.update(*(target.by_column(entry.fields) for entry in upserts))
        keys = [key for entry in upserts if (key := row_key(target, entry))]
        if not keys or (target.equality.casts and not is_first):
            return
        filled = set()
        with suppress(*_UNCHECKABLE), self._database.transaction() as connection:
            conditions = [] if is_first else [_has_key(target, keys)]
            filled = {name for name in columns - known if target.has_values(connection, name, *conditions)}
        for entry in history() if filled else ():
            known.update(target.by_column(entry.fields or {}))
            if filled <= known:
                return
        for name in sorted(filled - known):
            message = "it has values, but the records lack this field, so each upsert sets it to NULL"
            pitfalls.warn(
                "sink-erases-column", f"column {name!r} of table {target.table.fullname!r}", message, count=0
            )
        known |= filled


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


def count_other_rows(database: Database, target: Target, keys: Sequence[Key]) -> int:
    """Return the number of rows that have none of these keys, or 0 if a plain comparison cannot tell."""
    if not target.keys or target.equality.casts or target.spellings or target.has_quoted_keys:
        return 0
    count = sa.select(sa.func.count()).select_from(target.table)
    with suppress(*_UNCHECKABLE), database.transaction() as connection:
        others: int = connection.scalar(count)
        for start in range(0, len(keys), KEYS_MAX):
            others -= connection.scalar(count.where(_has_key(target, keys[start : start + KEYS_MAX])))
        return max(others, 0)
    return 0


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
