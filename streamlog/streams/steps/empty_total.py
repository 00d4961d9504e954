"""The row of an aggregate without groups before its first input, such as a count of 0.

The row is added only once the process has caught up with its input, so an aggregate of existing records does not
start with it. From then on it is an ordinary row, which later steps retract when it changes.
"""

from collections.abc import Sequence
from typing import Any, Final

from streamlog.streams.steps.aggregates.functions import Count
from streamlog.streams.steps.partials import WindowPartials
lazy from streamlog.streams.rows.batch import RowBatch
lazy from streamlog.streams.rows.topology import Node, Operate
lazy from streamlog.streams.steps.aggregates import Aggregates
lazy from streamlog.streams.tasks.task import Task

TOTAL: Final = "all"
"""The key of the only group. Every step that needs all rows in one task repartitions them by this key."""
TIMESTAMP: Final = 1
"""The row applies from the beginning of time. On Kafka, the timestamp 0 would be replaced with the current time."""


def with_empty_total(aggregate: Operate, aggregates: Aggregates, task: Task, node: Node) -> Operate:
    """Extend the operator of an aggregation."""
    assert node.store is not None
    store, key = task.store(node.store), TOTAL.encode()
    task.totals.add(node)
    nothing = [[0 if type(part) is Count else None] for part in aggregates.parts]

    def operate(given: Sequence[Any] | None) -> RowBatch | None:
        if not given and node in task.empty_totals and store.entries.get(key) is None:
            given = [WindowPartials(None, [key], nothing, TIMESTAMP)]
        return aggregate(given) if given else None

    return operate
