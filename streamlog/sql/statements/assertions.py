"""The ASSERT statement, with which SQL scripts test their own results.

ASSERT TABLE per_page; ASSERT NOT EXISTS TOPIC clicks
ASSERT VALUES per_page (page, n) VALUES ('/cart', 2)    checks the next record in the topic of per_page
ASSERT NULL VALUES per_page (page) KEY ('/cart')        checks that the next record is a tombstone
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from streamlog.client.rows import Rows
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.compiler import value_of
from streamlog.sql.functions.operators import distinct
from streamlog.sql.functions.types import cast
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.parser import Part
from streamlog.sql.persistent.planner import spelled
from streamlog.sql.statements.definitions import done, find_declared

if TYPE_CHECKING:
    from streamlog.sql.context import Context

Place = tuple[int, int, int]
"""The timestamp, partition and offset of a record. Records are asserted in this order."""


class Asserted:
    """The records that ASSERT VALUES has checked, by topic ID so that a recreated topic starts over."""

    def __init__(self) -> None:
        self._seen: dict[str, set[tuple[int, int]]] = {}

    def next(self, topic_id: str, places: Sequence[Place]) -> int | None:
        """Mark the earliest unchecked record as checked and return its index, or None if there is none."""
        seen = self._seen.setdefault(topic_id, set())
        left = [(place, number) for number, place in enumerate(places) if place[1:] not in seen]
        if not left:
            return None
        place, number = min(left)
        seen.add(place[1:])
        return number


def assert_it(context: Context, text: str, part: Part, parameters: Sequence[Any]) -> Rows:
    """Execute an ASSERT statement.

    Raises:
        SqlError: The assertion fails.
    """
    made = part.statement
    assert isinstance(made, syntax.Assert)
    if made.kind in ("VALUES", "NULL"):
        _assert_record(context, text, made, parameters)
        return done("as asserted")
    if made.kind == "TOPIC":
        is_there = spelled(made.name, context.cluster.topics) is not None
    else:
        entry = context.catalogue.find(made.name)
        is_there = entry is not None and entry.create is not None and entry.declared.kind == made.kind
    if is_there is not made.exists:
        what = "there is no" if made.exists else "there is a"
        raise error_at(text, made.at, made.width, f"{what} {made.kind.lower()} {made.name!r}")
    return done("as asserted")


def _assert_record(context: Context, text: str, made: syntax.Assert, parameters: Sequence[Any]) -> None:
    context.catch_up([made.name])
    known = find_declared(context, text, made, made.name)
    source = context.planner.topic(known.topic, known)
    names = list(source.shown) if made.columns is None else []
    for wanted in made.columns or ():
        name = spelled(wanted, list(source.columns))
        if name is None:
            told = f"{made.name} has no column {wanted!r}; it has {', '.join(source.shown)}"
            raise error_at(text, made.at, made.width, told)
        names.append(name)
    if len(names) != len(made.values):
        raise error_at(text, made.at, made.width, f"{len(made.values)} values for {len(names)} columns")
    wanted_values = [
        cast(value_of(text, value, parameters), source.columns[name])
        for name, value in zip(names, made.values, strict=True)
    ]
    places: list[Place] = []
    rows: list[tuple[bool, list[Any]]] = []
    for part in source.records():
        block = source.block(part, names)
        places += [
            (time, part.partition, offset)
            for time, offset in zip(part.timestamps or (), part.offsets, strict=True)
        ]
        columns = [block[name] for name in names]
        rows += [
            (value is None, list(row))
            for value, row in zip(part.values or (), zip(*columns, strict=True), strict=True)
        ]
    number = context.asserted.next(context.cluster.topic(known.topic).topic_id, places)
    shown = _shown(names, wanted_values)
    if number is None:
        raise _error(text, made, f"there is no further record in {made.name}; expected {shown}")
    is_deleted, found = rows[number]
    if is_deleted is not (made.kind == "NULL"):
        what = "deletes a row" if is_deleted else "has a value"
        raise _error(text, made, f"the next record of {made.name} {what}: {_shown(names, found)}")
    if any(distinct(one, other) for one, other in zip(found, wanted_values, strict=True)):
        raise _error(text, made, f"the next record of {made.name} is {_shown(names, found)}, not {shown}")


def _shown(names: Sequence[str], values: Sequence[Any]) -> str:
    return ", ".join(f"{name}={value!r}" for name, value in zip(names, values, strict=True))


def _error(text: str, made: syntax.Assert, told: str) -> SqlError:
    return error_at(text, made.at, made.width, told)
