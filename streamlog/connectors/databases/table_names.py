"""Resolve table names that may include a schema, such as `sales.items` or `"My Schema"."a.b"`.

A dot is ambiguous, because topics and tables may have one in their name. A connector keeps the table that it has
written. Otherwise an ambiguous option is an error, and for other names a table with the whole name takes precedence.
"""

import re
from collections.abc import Collection
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.sql_types import sa
from streamlog.errors import ConnectorError

_PART: Final = r'"(?:[^"]|"")+"|`(?:[^`]|``)+`'
_NAME: Final = re.compile(rf'(?:({_PART}|[^."`]+)\.)?({_PART}|[^"`]+)')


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
    match = _NAME.fullmatch(name)
    if match is None:
        return TableName(None, name)
    schema, table = match.groups()
    return TableName(schema and _unquoted(schema), _unquoted(table))


def resolve(
    database: Database, connection: Any, name: str, source: NameSource, written: Collection[TableName] = ()
) -> TableName:
    """Return the table that a name refers to. It may not exist yet. Only an option can leave the URL's destination.

    Raises:
        ConnectorError: An option names two tables, or a schema that does not exist.
    """
    whole, parts = TableName(None, name), split(name)
    if parts == whole or not (source is NameSource.OPTION or database.is_in_destination(parts.schema)):
        return whole
    if (whole in written) != (parts in written):
        return whole if whole in written else parts
    inspector = sa.inspect(connection)
    has_schema = parts.schema is None or parts.schema in inspector.get_schema_names()
    exists = has_schema and inspector.has_table(parts.name, parts.schema)
    if inspector.has_table(name):
        if exists and source is NameSource.OPTION and whole not in written:
            other = f'"{parts.schema}"."{parts.name}"'
            raise _ambiguous(
                name, f"a table has that whole name, and so has one in a schema. For that, write {other}"
            )
        return whole
    if not has_schema and source is NameSource.OPTION and database.has_schemas:
        raise _ambiguous(name, f"there is no schema {parts.schema!r}. Create it")
    return parts if exists or (has_schema and source is not NameSource.TOPIC) else whole


def _unquoted(part: str) -> str:
    return part[1:-1].replace(part[0] * 2, part[0]) if part[0] in '"`' else part


def _ambiguous(name: str, problem: str) -> ConnectorError:
    return ConnectorError(
        f'table={name!r}: {problem}. For a table with a dot in its name, write "{name}" in quotes'
    )
