"""Resolve table names that may include a schema, such as `sales.items` or `"My Schema"."a.b"`.

A dot is ambiguous, because topics and tables may have one in their name. A table that has the whole string as
its name always takes precedence, so a connector never switches tables.
"""

from __future__ import annotations

import re
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from streamlog.connectors.databases.databases import Database
from streamlog.runtime import WARNING, Logger

_PART: Final = r'"(?:[^"]|"")+"|`(?:[^`]|``)+`'
_NAME: Final = re.compile(rf'(?:({_PART}|[^."`]+)\.)?({_PART}|[^"`]+)')
_SYSTEM_SCHEMA: Final = re.compile("pg_.*|information_schema")
_MYSQL_ESCAPED: Final = re.compile("[^0-9A-Za-z_\u00c0-\u05ff\u1e00-\u1fff]")
"""The characters that take five bytes in the name of a table's file."""
_MYSQL_FILE_NAME_MAX: Final = 251


class NameSource(Enum):
    """The origin of a table name, which determines whether it may select a schema."""

    OPTION = auto()
    RECORD = auto()
    TOPIC = auto()


class TableName(NamedTuple):
    """A table name. A `schema` of `None` means the connection's default."""

    schema: str | None
    name: str


def is_table_name(select: str) -> bool:
    """Return whether a string is a table name rather than a statement."""
    return len(re.sub(_PART, "_", select).split()) == 1


def split(name: str) -> TableName:
    """Split a name at its first unquoted dot, and remove the quotes."""
    found = _NAME.fullmatch(name)
    if found is None:
        return TableName(None, name)
    schema, table = found.groups()
    return TableName(schema and _unquoted(schema), _unquoted(table))


def is_identifier(name: str, dialect: str) -> bool:
    """Return whether the database accepts a name for a column or table without changing it."""
    if not name or "\0" in name:
        return False
    if dialect == "mysql":
        return len(name) <= 64 and not name[-1].isspace() and max(name) <= "\uffff"
    return dialect == "sqlite" or len(name.encode()) <= 63  # PostgreSQL would silently truncate it


def is_valid(table: TableName, dialect: str) -> bool:
    """Return whether a table can have this name."""
    if dialect == "sqlite" and table.name.lower().startswith("sqlite_"):
        return False
    if dialect == "mysql" and (
        len(table.name) + 4 * len(_MYSQL_ESCAPED.findall(table.name)) > _MYSQL_FILE_NAME_MAX
        or table.name.startswith("#mysql50#")
    ):
        return False
    return is_identifier(table.name, dialect)


def resolve(database: Database, connection: Any, name: str, source: NameSource) -> TableName:
    """Return the table that a name refers to. It may not exist yet."""
    whole, parts = TableName(None, name), split(name)
    if parts == whole or not _may_qualify(database, parts, source):
        return whole
    inspector = database.sa.inspect(connection)
    has_schema = parts.schema is None or parts.schema in inspector.get_schema_names()
    exists = has_schema and inspector.has_table(parts.name, parts.schema)
    if inspector.has_table(name):
        if exists:
            _warn("using the table with the literal name %r; drop it to use the one in the schema", name)
        return whole
    if not has_schema and source is NameSource.OPTION and database.dialect != "sqlite":
        _warn("there is no schema %r, so %r is used as a literal table name", parts.schema, name)
    return parts if exists or (has_schema and source is not NameSource.TOPIC) else whole


def stored_name(database: Database, connection: Any, table: TableName) -> TableName:
    """Return a table's name as it was declared. SQLite ignores case, but SQLAlchemy's reflection does not."""
    names = (
        database.sa.inspect(connection).get_table_names(table.schema) if database.dialect == "sqlite" else []
    )
    matches = (name for name in names if database.folded(name) == database.folded(table.name))
    return table._replace(name=next(matches, table.name))


def _may_qualify(database: Database, parts: TableName, source: NameSource) -> bool:
    """Return whether a name may select a schema. Records and topics stay within the URL's destination.

    A MySQL schema is another database. A URL that sets `search_path` may point at the captured database,
    where the qualified name would be the source table itself.
    """
    return source is NameSource.OPTION or (
        database.dialect == "postgresql"
        and "search_path" not in str(database.engine.url.query.get("options", ""))
        and not _SYSTEM_SCHEMA.fullmatch(parts.schema or "")
    )


def _unquoted(part: str) -> str:
    return part[1:-1].replace(part[0] * 2, part[0]) if part[0] in '"`' else part


def _warn(message: str, *arguments: object) -> None:
    Logger("streamlog.connectors").log(WARNING, message, *arguments)
