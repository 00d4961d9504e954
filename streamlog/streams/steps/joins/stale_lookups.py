"""Warn if a row of a view appears or changes after a query has looked it up, which leaves that query's result stale.

Nothing is stored for this. The keys that earlier runs have looked up are computed again from the stream's topics, when
the view first changes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.streams.rows.topology import SourceNode, reached, upstream_of
from streamlog.streams.steps.joins.lookup_node import STORING, LookupNode
from streamlog.streams.steps.joins.rereading import RepeatedSteps, Rereader

if TYPE_CHECKING:
    from streamlog.record import TopicPartition
    from streamlog.streams.rows.batch import RowBatch
    from streamlog.streams.tasks.task import Task

WARNING: Final = "lookup-misses-changes"
LOOKUPS_MAX: Final = 100_000
"""The number of recent lookups of each partition that are checked, at least."""
EarlierLookups = dict[bytes | None, int] | None
"""The time of each key's first lookup, or None if any key may have been looked up."""


def earlier_lookups(
    rereader: Rereader, join: LookupNode, ends: Mapping[TopicPartition, int]
) -> EarlierLookups:
    """Return the lookups of the records before some offsets."""
    steps = upstream_of(join.parents[:1])
    of_stream = reached(join.parents[:1], lambda step: step.time_parents)
    if not any(end for tp, end in ends.items() for step in of_stream if step.topic == tp.topic):
        return {}
    if any(step.store is not None and step.kind not in STORING for step in steps):
        return None
    repeated = RepeatedSteps(rereader, join, join.parents[0])
    sources = [step for step in steps if isinstance(step, SourceNode)]
    first_ms: dict[bytes | None, int] = {}
    for source in sorted(sources, key=of_stream.__contains__):  # the tables of earlier joins come first
        for tp in sorted(tp for tp in ends if tp.topic == source.topic):
            start = ends[tp] - LOOKUPS_MAX if source in of_stream else 0
            for columns in rereader.read(tp, start, ends[tp]):
                for rows in repeated.rows(source, columns):
                    for key, timestamp in zip(rows.keys, rows.timestamps, strict=True):
                        first_ms[key] = min(timestamp, first_ms.get(key, timestamp))
    return first_ms


class StaleLookups:
    """Compares the changes of a view with the keys that one task has looked up."""

    def __init__(self, join: LookupNode, task: Task, recall: Callable[[], EarlierLookups]) -> None:
        self._join = join
        self._task = task
        self._recall = recall
        self._resumed_ms: int | None = None
        self._keys: set[bytes | None] = set()
        self._older_keys: set[bytes | None] = set()
        self._changes: RowBatch | None = None
        self._changed_at: dict[bytes | None, int] = {}
        """The position of each key's last change in the current batch."""
        self._is_done = pitfalls.is_ignored(WARNING)

    def check(self, rows: RowBatch | None, changes: RowBatch | None) -> None:
        """Check some of a batch's lookups, given all its changes."""
        if self._is_done:
            return
        if self._resumed_ms is None:
            self._resumed_ms = self._task.committed_ms
        if changes is not self._changes:
            self._changes = changes
            self._changed_at = _last_changes(changes) if changes else {}
            if self._changed_at and self._has_looked_up(self._resumed_ms):
                self._warn()
        if not rows:
            return
        lookups = zip(rows.keys, rows.order, strict=True)
        if self._changed_at and any(position < self._changed_at.get(key, -1) for key, position in lookups):
            self._warn()
        if len(self._keys) > LOOKUPS_MAX:
            self._older_keys = self._keys
            self._keys = set()
        self._keys.update(rows.keys)

    def _has_looked_up(self, resumed_ms: int) -> bool:
        """Return whether an earlier batch has looked up a key that the current one changes."""
        if not (self._keys.isdisjoint(self._changed_at) and self._older_keys.isdisjoint(self._changed_at)):
            return True
        if resumed_ms < 0:
            return False
        earlier = self._recall()
        # Records with later times were still waiting in a repartition topic.
        return earlier is None or any(
            earlier[key] <= resumed_ms for key in self._changed_at if key in earlier
        )

    def _warn(self) -> None:
        self._is_done = True
        message = (
            f"a row of {self._join.rule.view} has appeared or changed after records were joined with it. This query "
            "keeps their earlier results, although the same SELECT would follow the change"
        )
        pitfalls.warn(WARNING, self._join.subject, message, count=0)


def _last_changes(changes: RowBatch) -> dict[bytes | None, int]:
    """Return the position of each key's last change. Rows have only the columns that the query uses."""
    updates = zip(changes.keys, changes.order, changes.olds or [], changes.shown, strict=True)
    return {key: position for key, position, old, new in updates if old != new}
