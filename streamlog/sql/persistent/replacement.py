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
from streamlog.sql.persistent.nested.query import NestedQuery
from streamlog.streams.deployment.parts import definitions_of

if TYPE_CHECKING:
    from streamlog.sql.context import Context
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry


def check_upgrade(
    context: Context, text: str, statement: syntax.CreateAs, before: CatalogueEntry, after: CatalogueEntry
) -> None:
    """Raise SqlError, suggesting an alternative, if the query of `after` cannot replace that of `before`."""

    def reject(message: str) -> None:
        drop = f"DROP {statement.kind} {statement.name}{' DELETE TOPIC' if before.query else ''}"
        advice = f"Run {drop} and create it again, or give the new query another name"
        raise error_at(text, statement.at, statement.width, f"{message}. {advice}")

    old_target, new_target = before.declared, after.declared
    if old_target.kind != new_target.kind:
        reject(f"{statement.name} is a {old_target.kind.lower()}")
    if not before.query:
        reject(f"{statement.name} is a {old_target.kind.lower()} that no query fills")
    if (old_target.topic, old_target.value_format) != (new_target.topic, new_target.value_format):
        reject(f"{statement.name} is stored in the topic {old_target.topic}, as {old_target.value_format}")
    queries = [context.planner.query(entry) for entry in (before, after)]
    if queries[0].rules != queries[1].rules and (
        old_target.kind == "TABLE" or old_target.keys != new_target.keys
    ):
        reject(
            f"the existing rows have semantics={queries[0].rules!r}, and the new query has {queries[1].rules!r}"
        )
    columns = {name.upper(): type for name, type in (new_target.columns or {}).items()}
    for name, type in (old_target.columns or {}).items():
        found = columns.get(name.upper())
        if found not in (type, UNKNOWN):
            now = "is missing in the new query" if found is None else f"would be {found}"
            reject(f"the existing rows have a column {name} {type}, which {now}")
    old, new = context.planner.application(before), context.planner.application(after)
    if (inputs := sorted(old.program.topology.inputs)) != sorted(new.program.topology.inputs):
        reject(f"the query of {statement.name} must keep reading {', '.join(inputs)}")
    states = [query.state if isinstance(query, NestedQuery) else None for query in queries]
    if definitions_of(old.program) != definitions_of(new.program) or states[0] != states[1]:
        reject(
            "the existing state is incompatible with different groups, windows, aggregates or joins, and with "
            "a different WHERE before them"
        )
