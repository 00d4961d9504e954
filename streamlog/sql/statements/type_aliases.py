"""The statements CREATE TYPE, DROP TYPE and SHOW TYPES. Aliases are stored in the catalogue."""

from streamlog.client.rows import Rows
from streamlog.sql import syntax
from streamlog.sql.functions.types import NAMES, SYNONYMS, type_of
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.parser import ScriptStatement
from streamlog.sql.persistent.catalogue.entries import CatalogueEntry
from streamlog.sql.statements.definitions import done
from streamlog.sql.typedefs import Parameters
lazy from streamlog.sql.context import Context


def _key(name: str) -> str:
    return f"TYPE {name}"


def definition_of(context: Context, name: str) -> str | None:
    """Return the SQL text of the type that an alias stands for, or None if there is no such alias."""
    entry = context.catalogue.find(_key(name))
    return None if entry is None else entry.type


def create_type(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute CREATE TYPE."""
    statement = part.statement
    assert isinstance(statement, syntax.CreateType)
    name = statement.name
    if name.upper() in (*NAMES, *SYNONYMS):
        raise error_at(text, statement.at, statement.width, f"{name} is a built-in type")
    if context.catalogue.find(_key(name)) is not None:
        if statement.if_not_exists:
            return done(f"type {name} already exists")
        raise error_at(text, statement.at, statement.width, f"type {name} already exists; DROP TYPE it first")
    if isinstance(error := type_of(statement.type), str):
        raise error_at(text, statement.type.at, statement.type.width, error)
    context.catalogue.put(_key(name), CatalogueEntry(None, name=_key(name), type=statement.text))
    return done(f"created type {name}")


def drop_type(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute DROP TYPE. Streams, tables and queries that were created with the alias keep its definition."""
    statement = part.statement
    assert isinstance(statement, syntax.DropType)
    if definition_of(context, statement.name) is not None:
        context.catalogue.put(_key(statement.name), None)
        return done(f"dropped type {statement.name}")
    if statement.if_exists:
        return done(f"there is no type {statement.name}")
    raise error_at(text, statement.at, statement.width, f"there is no type {statement.name!r}")


def show_types(context: Context) -> Rows:
    """Execute SHOW TYPES."""
    entries = context.catalogue.entries().values()
    return Rows(
        ["name", "type"], [(entry.name.removeprefix(_key("")), entry.type) for entry in entries if entry.type]
    )
