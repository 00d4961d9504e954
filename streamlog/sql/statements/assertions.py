"""The ASSERT statement, with which SQL scripts test their own results.

ASSERT TABLE per_page; ASSERT NOT EXISTS TOPIC clicks
ASSERT TOPIC clicks WITH (partitions=2) TIMEOUT 5 SECONDS    waits for a topic with these properties
ASSERT STREAM clicks (page STRING KEY, ms INT)               checks the declared columns
ASSERT VALUES per_page (page, n) VALUES ('/cart', 2)    checks the next record in the topic of per_page
ASSERT NULL VALUES per_page (page) KEY ('/cart')        checks that the next record is a tombstone
"""

from collections.abc import Sequence
from typing import Any

from streamlog.client.rows import Rows
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.compiler import value_of
from streamlog.sql.functions.types import cast
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.parser import ScriptStatement
from streamlog.sql.persistent.planner import spelled
from streamlog.sql.persistent.workers.query_group import polling
from streamlog.sql.statements.definitions import done, find_declared
from streamlog.sql.typedefs import Parameters, SqlValue
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.functions.operators import distinct
lazy from streamlog.sql.persistent.catalogue import declarations
lazy from streamlog.sql.persistent.catalogue.declarations import Declaration

type Position = tuple[int, int, int]
"""The timestamp, partition and offset of a record. Records are asserted in this order."""


class AssertedOffsets:
    """The records that ASSERT VALUES has checked, by topic ID so that a recreated topic starts over."""

    def __init__(self) -> None:
        self._seen: dict[str, set[tuple[int, int]]] = {}

    def next(self, topic_id: str, positions: Sequence[Position]) -> int | None:
        """Mark the earliest unchecked record as checked and return its index, or None if there is none."""
        seen = self._seen.setdefault(topic_id, set())
        left = [(position, number) for number, position in enumerate(positions) if position[1:] not in seen]
        if not left:
            return None
        position, number = min(left)
        seen.add(position[1:])
        return number


def assert_it(context: Context, text: str, part: ScriptStatement, parameters: Parameters) -> Rows:
    """Execute an ASSERT statement.

    Raises:
        SqlError: The assertion fails.
    """
    statement = part.statement
    assert isinstance(statement, syntax.Assert)
    if statement.kind in ("VALUES", "NULL"):
        _assert_record(context, text, statement, parameters)
        return done("as asserted")
    waits = polling(context.cluster)
    while (difference := _difference(context, text, statement)) is not None:
        if next(waits) >= statement.timeout_ms:
            raise _error(text, statement, difference)
    return done("as asserted")


def _difference(context: Context, text: str, statement: syntax.Assert) -> str | None:
    """Describe how a topic, stream or table differs from the assertion, or return None if it does not."""
    declared, name = None, statement.name
    topic = spelled(name, context.cluster.topics)
    if statement.kind != "TOPIC":
        entry = context.catalogue.find(name)
        if entry is not None and entry.create is not None and entry.declared.kind == statement.kind:
            declared = entry.declared
        topic = None if declared is None else declared.topic
    if (topic is not None) is not statement.exists:
        return f"there is {'no' if statement.exists else 'a'} {statement.kind.lower()} {name!r}"
    if declared is not None and statement.schema is not None:
        wanted = declarations.declared(
            text, syntax.Create(statement.kind, name, statement.schema, (("key", ""),))
        )
        if _schema(declared).upper() != _schema(wanted).upper():
            return f"{name} has the columns ({_schema(declared)}), not ({_schema(wanted)})"
    if topic is None or not statement.options:
        return None
    properties = _properties(context, topic, declared)
    for option, value in statement.options:
        if option not in properties:
            raise _error(text, statement, f"cannot assert {option!r}; expected {', '.join(properties)}")
        if properties[option] != (str(value).upper() if option.endswith("format") else value):
            return f"{name} has {option}={properties[option]!r}, not {value!r}"
    return None


def _schema(declared: Declaration) -> str:
    keys = declared.keys.names
    return ", ".join(f"{name} {type}{' KEY' * (name in keys)}" for name, type in declared.types.items())


def _properties(context: Context, topic: str, declared: Declaration | None) -> dict[str, Any]:
    """Return the properties that a WITH clause can assert."""
    stored = context.cluster.topic(topic)
    properties: dict[str, Any] = {"partitions": len(stored), "replicas": stored.replication_factor}
    if declared is not None:
        formats = {"key_format": declared.keys.format, "value_format": declared.value_format}
        properties |= {"kafka_topic": topic, **formats, "format": declared.value_format}
    return properties


def _assert_record(context: Context, text: str, statement: syntax.Assert, parameters: Parameters) -> None:
    context.catch_up([statement.name])
    known = find_declared(context, text, statement, statement.name)
    source = context.planner.topic(known.topic, known)
    names = list(source.shown) if statement.columns is None else []
    for wanted in statement.columns or ():
        name = spelled(wanted, list(source.columns))
        if name is None:
            message = f"{statement.name} has no column {wanted!r}; it has {', '.join(source.shown)}"
            raise error_at(text, statement.at, statement.width, message)
        names.append(name)
    if len(names) != len(statement.values):
        raise error_at(
            text, statement.at, statement.width, f"{len(statement.values)} values for {len(names)} columns"
        )
    wanted_values = [
        cast(value_of(text, value, parameters, source.columns[name]), source.columns[name])
        for name, value in zip(names, statement.values, strict=True)
    ]
    positions: list[Position] = []
    rows: list[tuple[bool, list[Any]]] = []
    for part in source.records():
        block = source.block(part, names)
        positions += [
            (time, part.partition, offset)
            for time, offset in zip(part.timestamps or (), part.offsets, strict=True)
        ]
        columns = [block[name] for name in names]
        rows += [
            (value is None, list(row))
            for value, row in zip(part.values or (), zip(*columns, strict=True), strict=True)
        ]
    number = context.asserted.next(context.cluster.topic(known.topic).topic_id, positions)
    shown = _shown(names, wanted_values)
    if number is None:
        raise _error(text, statement, f"there is no further record in {statement.name}; expected {shown}")
    is_deleted, found = rows[number]
    if is_deleted is not (statement.kind == "NULL"):
        what = "deletes a row" if is_deleted else "has a value"
        raise _error(text, statement, f"the next record of {statement.name} {what}: {_shown(names, found)}")
    if any(distinct(actual, other) for actual, other in zip(found, wanted_values, strict=True)):
        raise _error(
            text, statement, f"the next record of {statement.name} is {_shown(names, found)}, not {shown}"
        )


def _shown(names: Sequence[str], values: Sequence[SqlValue]) -> str:
    return ", ".join(f"{name}={value!r}" for name, value in zip(names, values, strict=True))


def _error(text: str, statement: syntax.Assert, message: str) -> SqlError:
    return error_at(text, statement.at, statement.width, message)
