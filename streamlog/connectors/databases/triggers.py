"""Find out whether a table reacts to each statement, so that its changes cannot be omitted or reordered."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from streamlog.connectors.databases.databases import Database

_TRIGGERS: Final = {
    "postgresql": """
WITH RECURSIVE parts (id) AS (
  SELECT CAST(CAST(:qualified AS regclass) AS oid) UNION SELECT inhrelid FROM pg_inherits, parts WHERE inhparent = id)
SELECT tgtype & 7 = 7 FROM pg_trigger, parts WHERE tgrelid = id AND NOT tgisinternal AND tgenabled <> 'D'
UNION SELECT false FROM pg_rewrite, parts WHERE ev_class = id""",
    "mysql": """
SELECT action_timing = 'BEFORE' AND event_manipulation = 'INSERT' FROM information_schema.triggers
WHERE event_object_schema = COALESCE(:schema, DATABASE()) AND event_object_table = :name""",
}
"""For each trigger or rule of a table and its partitions, whether it runs before a row is inserted."""
_SQLITE_DEFINITIONS: Final = """
SELECT type, sql FROM sqlite_master WHERE tbl_name = :name COLLATE NOCASE AND type IN ('table', 'trigger')"""
_SQLITE_CONFLICT: Final = re.compile(r"\bON\s+CONFLICT\b", re.IGNORECASE)
_SQLITE_BEFORE_INSERT: Final = re.compile(r"(?<!\sAFTER)\sINSERT\s+ON\b", re.IGNORECASE)


class Triggers(NamedTuple):
    """The triggers of a table, including PostgreSQL's rules and SQLite's ON CONFLICT clauses."""

    exist: bool
    precede_insert: bool
    """Whether there is a BEFORE INSERT trigger, which an upsert runs even if the row exists."""


def triggers_of(database: Database, connection: Any, names: Mapping[str, Any]) -> Triggers:
    """Read the triggers of the table whose `schema`, `name` and `qualified` name are given."""
    if database.dialect == "sqlite":
        found = [
            _SQLITE_BEFORE_INSERT.search(definition)
            for kind, definition in connection.execute(database.sa.text(_SQLITE_DEFINITIONS), names)
            if kind == "trigger" or _SQLITE_CONFLICT.search(definition)
        ]
    else:
        found = connection.scalars(database.sa.text(_TRIGGERS[database.dialect]), names).all()
    return Triggers(bool(found), any(found))
