"""Validate CREATE OR REPLACE ... AS, which replaces a query while keeping its offsets and state.

Changes that leave the state valid are allowed: the selected columns, and WHERE or HAVING conditions that
apply after the state. Changes to groups, windows, joins, aggregates or a condition before them are rejected,
because the state would mix the results of two different queries.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from streamlog.sql import syntax
from streamlog.sql.functions.types import UNKNOWN
from streamlog.sql.lexer import error_at
from streamlog.streams.running.running import topics_read
from streamlog.streams.tasks.store_signatures import meanings_of

if TYPE_CHECKING:
    from streamlog.sql.context import Context
    from streamlog.sql.persistent.catalogue import Entry


def check_upgrade(context: Context, text: str, made: syntax.CreateAs, before: Entry, after: Entry) -> None:
    """Raise SqlError, suggesting an alternative, if the query of `after` cannot replace that of `before`."""

    def refuse(told: str) -> None:
        instead = f"DROP {made.kind} {made.name}, and CREATE it anew; or give the new one another name"
        raise error_at(text, made.at, made.width, f"{told}. {instead}")

    was, is_now = before.declared, after.declared
    if was.kind != is_now.kind:
        refuse(f"{made.name} is a {was.kind.lower()}")
    if not before.query:
        refuse(f"{made.name} is a {was.kind.lower()} that no query fills")
    if (was.topic, was.value_format) != (is_now.topic, is_now.value_format):
        refuse(f"{made.name} is kept in the topic {was.topic}, as {was.value_format}")
    columns = {name.upper(): type for name, type in (is_now.columns or {}).items()}
    for name, type in (was.columns or {}).items():
        found = columns.get(name.upper())
        if found not in (type, UNKNOWN):
            now = "is missing in the new query" if found is None else f"would be {found}"
            refuse(f"the rows that are there have a column {name} {type}, which {now}")
    old, new = context.planner.application(before), context.planner.application(after)
    if topics_read(old.program) != topics_read(new.program):
        refuse(f"{made.name} is made of {', '.join(sorted(topics_read(old.program)))}")
    if meanings_of(old.program) != meanings_of(new.program):
        refuse(
            "what was counted or joined so far does not fit to other groups, windows, aggregates or joins, nor to "
            "another WHERE before them"
        )
