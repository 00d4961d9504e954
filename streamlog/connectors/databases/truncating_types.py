"""Checks for the PostgreSQL types that silently truncate a value: `name`, `"char"` and intervals with fields."""

from __future__ import annotations

import re
from functools import lru_cache, partial
from typing import Any, Final

from streamlog.connectors.databases.column_values import without_domains
from streamlog.connectors.databases.databases import Database

_SIZE: Final = """
WITH RECURSIVE types (id) AS (
  SELECT atttypid FROM pg_attribute WHERE attrelid = CAST(:table AS regclass) AND attname = :name
  UNION SELECT CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END FROM pg_type, types WHERE oid = id)
SELECT max(typlen) FROM pg_type, types WHERE oid = id"""
"""The fixed size of a column's values or array elements."""
_CHAR: Final = re.compile(r"[\x01-\x7f]?|\\[0-3][0-7]{2}")
_COMPLETE_INTERVALS: Final = (None, "second", "day to second", "hour to second")
"""COPY and INSERT read `1:30` differently in MINUTE TO SECOND, so that type is checked too."""
_CACHED_MAX: Final = 10_000


def add_check(database: Database, connection: Any, column: Any) -> None:
    """If the innermost type of a column truncates, give it a `check_text` function and its `declared` name."""
    sa, kind = database.sa, without_domains(column.type)
    while isinstance(kind, sa.ARRAY):
        kind = without_domains(kind.item_type)
    if type(kind) is sa.String:  # SQLAlchemy does not tell the two types apart
        size = connection.scalar(
            sa.text(_SIZE), {"table": database.qualified(column.table), "name": column.name}
        )
        kind.declared, kind.check_text = ('"char"', _char) if size == 1 else ("name", partial(_name, size))
    elif type(kind).__name__ == "INTERVAL" and kind.fields not in _COMPLETE_INTERVALS:
        kind.declared = f"INTERVAL {kind.fields.upper()}"
        kind.check_text = lru_cache(_CACHED_MAX)(partial(_interval, database, kind.declared))


def _char(text: str) -> str:
    if not _CHAR.fullmatch(text):
        raise ValueError
    return text


def _name(size: int, text: str) -> str:
    if len(text.encode()) >= size:  # the size includes a terminator
        raise ValueError
    return text


def _interval(database: Database, declared: str, text: str) -> str:
    """Return the server's spelling of an interval. Raise `ValueError` if the type would drop a part of it."""
    if re.fullmatch(r"[-+]?\d+", text):  # in SQL, a number counts the last field
        text += f" {declared.split()[-1]}"
    query = (
        f"SELECT CAST(v AS text) FROM CAST(CAST(:text AS text) AS interval) v WHERE v = CAST(v AS {declared})"
    )
    with database.transaction() as connection:
        found: str | None = connection.scalar(database.sa.text(query), {"text": text})
    if found is None:
        raise ValueError
    return found
