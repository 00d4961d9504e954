"""Deduplication of a stream: only the first row of each group is passed on, and all rows without a group.

The store holds the deadline of each group, under a hash if the group is long.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Final

from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.topology import Node
from streamlog.streams.steps.key_by import KeyedInput
from streamlog.streams.steps.keyed_state import KeyedStep, Lifetime, add_step
from streamlog.streams.tasks.deadlines import FOREVER

if TYPE_CHECKING:
    from streamlog.streams.tasks.task import Task

HASHED_BYTES: Final = 32
"""The size of a hash. Only shorter groups are stored as they are, so the two forms cannot be confused."""
_NO_DEADLINE: Final = b"-"
Identify = Callable[[RowBatch], list[Any]]


class Distinct(KeyedStep):
    """The operator of one deduplication in one task."""

    def __init__(self, task: Task, node: Node, lifetime: Lifetime, identify: Identify | None) -> None:
        super().__init__(task, node)
        self._lifetime, self._identify = lifetime, identify

    def index(self, entries: Iterator[tuple[bytes, bytes]]) -> None:
        if self._lifetime.is_limited:
            self.deadlines.extend((key, int(state)) for key, state in entries if state != _NO_DEADLINE)

    def __call__(self, rows: RowBatch | None) -> RowBatch | None:
        self.index_restored()
        firsts = self._firsts(rows) if rows else None
        self.expire(self.deadlines.pop(self.store.catch_up()))
        return firsts

    def _firsts(self, rows: RowBatch) -> RowBatch | None:
        lifetime = self._lifetime
        deadlines = lifetime.deadlines(rows.keys, rows.shown, rows.timestamps)
        if lifetime.until is not None:
            rows, deadlines = self.in_time(rows, deadlines)
            if not len(rows):
                return None
        keys: list[Any] = rows.keys if self._identify is None else self._identify(rows)
        if max(map(len, filter(None, keys)), default=0) >= HASHED_BYTES:
            keys = [key if key is None or len(key) < HASHED_BYTES else sha256(key).digest() for key in keys]
        unique = [key for key in dict.fromkeys(keys) if key is not None]
        known = {
            key: FOREVER if state == _NO_DEADLINE else int(state)
            for key, state in zip(unique, self.store.entries.values_of(unique), strict=True)
            if state is not None
        }
        added: dict[bytes, int] = {}
        chosen = []
        times = map(max, self.stream_times(rows.timestamps), rows.timestamps)
        is_final = lifetime.keep_ms is None
        for index, (key, time_ms) in enumerate(zip(keys, times, strict=True)):
            if key is None:
                chosen.append(index)
            elif key not in known or (not is_final and known[key] < time_ms):
                known[key] = added[key] = deadlines[index]
                chosen.append(index)
        states = [_NO_DEADLINE if time_ms == FOREVER else b"%d" % time_ms for time_ms in added.values()]
        self.put(list(added), states, rows.newest_ms)
        if lifetime.is_limited:
            self.deadlines.extend(added.items())
        return rows if len(chosen) == len(rows) else rows.at(chosen)


def distinct(
    rows: KeyedInput, store: str, detail: str, lifetime: Lifetime, identify: Identify | None = None
) -> Node:
    """Add a deduplication to the topology.

    Args:
        rows: The input, which must be a stream.
        store: The name of the store.
        detail: The description of the step, which is part of the store's signature.
        lifetime: How long a group is remembered after its first row.
        identify: A function that returns the bytes by which rows are compared, if those are not their groups.
    """
    return add_step(
        "distinct",
        [rows],
        lambda task, node: Distinct(task, node, lifetime, identify),
        store=store,
        detail=detail,
        lifetimes=[lifetime],
        is_table=False,
    )
