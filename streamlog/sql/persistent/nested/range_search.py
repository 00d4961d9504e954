"""Search the rows that a join stores for one key by its inequalities, with the index of pull queries.

That index cannot change, so the rows are kept in runs with one index each. A run is merged with the next one unless
it is more than twice as long, so a row is indexed a logarithmic number of times.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from streamlog.sql import syntax
from streamlog.sql.persistent.common.flows import RowFlow, StepContext
from streamlog.sql.persistent.common.volatility import volatile_call
from streamlog.sql.pull.range_bounds import Bound, bounds_of
from streamlog.sql.pull.range_index import RangeIndex
from streamlog.sql.typedefs import Block, Column, RowStruct
from streamlog.streams.for_sql.steps import NewSearch

type _Operands = Callable[[list[RowStruct]], Block]


class _Run(NamedTuple):
    items: list[Any]
    operands: Block
    numbers: list[int]
    rows: RangeIndex


class RangeSearch:
    """A `RowSearch` that keeps only the operands of the bounds. The left ones belong to the stored rows."""

    def __init__(self, bounds: Sequence[Bound], of_stored: _Operands, of_others: _Operands) -> None:
        self._bounds, self._of_stored, self._of_others = bounds, of_stored, of_others
        self._runs: list[_Run] = []

    def __len__(self) -> int:
        return sum(len(run.items) for run in self._runs)

    def add(self, items: list[Any], rows: list[RowStruct]) -> None:
        if not items:
            return
        operands = self._of_stored(rows)
        while self._runs and len(self._runs[-1].items) <= 2 * len(items):
            run = self._runs.pop()
            items = run.items + items
            operands = {name: [*run.operands[name], *column] for name, column in operands.items()}
        index = RangeIndex(self._bounds, _computed, operands, len(items))
        self._runs.append(_Run(items, operands, list(range(len(items))), index))

    def find(self, rows: list[RowStruct]) -> Iterator[list[Any]]:
        operands = self._of_others(rows)
        runs = [(run.items, run.rows.narrowed([run.numbers] * len(rows), operands)) for run in self._runs]
        for _ in rows:
            yield [items[number] for items, found in runs for number in next(found) or ()]


def range_search(
    step: StepContext, flows: Sequence[RowFlow], conditions: Sequence[syntax.Expression]
) -> NewSearch | None:
    """Return a function that creates the search for a side of a join, or None if no condition is a range."""
    scope = step.expressions(*(flow.schema for flow in flows))
    repeatable = [condition for condition in conditions if volatile_call(condition) is None]
    bounds = bounds_of(repeatable, scope, flows[1].schema.columns.__contains__)
    if not bounds:
        return None
    by_side = bounds, [bound.mirrored() for bound in bounds]
    operands = [_operands(step, flow, own) for flow, own in zip(flows, by_side, strict=True)]
    return lambda side: RangeSearch(by_side[side], operands[side], operands[1 - side])


def _operands(step: StepContext, flow: RowFlow, bounds: Sequence[Bound]) -> _Operands:
    computes = {str(id(bound.left)): step.rows(flow.schema).compute(bound.left) for bound in bounds}
    return lambda rows: {name: compute(rows) for name, compute in computes.items()}


def _computed(operand: syntax.Expression, operands: Block, count: int) -> Column:
    return operands[str(id(operand))]
