"""HAVING as a step of a simple query, which deletes a group only if it was in the result.

That follows from the group's previous state. `streams/deployment/outdated_outputs.py` covers the cases in which the
output was written from other states, or with another condition.
"""

from collections.abc import Callable
from itertools import compress

from streamlog.sql.conversions import collecting
from streamlog.streams.for_sql.aggregates import AggregateState
from streamlog.streams.for_sql.programs import EACH, HAVING, OLDS, VALUES, AnyTable, Node
from streamlog.streams.for_sql.rows import RowBatch

type Condition = Callable[[list[bytes | None], list[AggregateState]], list[bool]]
"""Returns whether each group satisfies HAVING, given the record keys and the states."""


def add_having(groups: AnyTable, condition: Condition) -> AnyTable:
    """Keep the groups that satisfy a condition, and omit the changes of those that stay excluded."""

    def satisfied(keys: list[bytes | None], states: list[AggregateState]) -> list[bool]:
        exists = [state is not None for state in states]
        if not any(exists):
            return exists
        results = iter(condition(list(compress(keys, exists)), list(compress(states, exists))))
        return [has_state and next(results) for has_state in exists]

    def operate(rows: RowBatch) -> RowBatch:
        included = satisfied(rows.keys, rows.shown)
        if all(included):
            return rows
        olds = rows.olds or [None] * len(rows)
        with collecting():  # the problems of the old states have been counted
            included_before = satisfied(rows.keys, olds)
        states = [state if is_in else None for state, is_in in zip(rows.shown, included, strict=True)]
        changed = [is_in or was_in for is_in, was_in in zip(included, included_before, strict=True)]
        return rows.with_values(states).where(changed)

    program = groups.program
    node = Node(HAVING, [groups.node], lambda _: operate, asks=[VALUES, OLDS], passes=[EACH], is_table=True)
    return program.table(program.add(node), groups.key_format, groups.value_format, groups.windows)
