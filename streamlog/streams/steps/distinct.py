"""Deduplication of a stream: only the first row of each group is passed on, and all rows without a group.

The store holds two times for each group, under a hash if the group is long. The deadline is the last timestamp that
makes a row a duplicate. The expiry is the last stream time at which the entry is kept, and is later than the deadline
if the first row was late.

    value   <deadline>, or <deadline>+<expiry minus deadline>, in decimal digits
"""

from collections.abc import Callable, Iterator
from hashlib import sha256
from itertools import starmap
from typing import Any, Final

from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.topology import Node
from streamlog.streams.steps.key_by import KeyedInput
from streamlog.streams.steps.keyed_state import KeyedStep, Lifetime, add_step
from streamlog.streams.tasks.deadlines import FOREVER
lazy from streamlog.streams.tasks.task import Task

HASHED_BYTES: Final = 32
"""The size of a hash. Only shorter groups are stored as they are, so the two forms cannot be confused."""
_NO_DEADLINE: Final = b"-"
type Identify = Callable[[RowBatch], list[Any]]
type Entry = tuple[int, int]
"""The deadline and the expiry of a group."""


def encode_entry(deadline_ms: int, expires_ms: int) -> bytes:
    """Return the stored value of a group."""
    if deadline_ms == expires_ms:
        return _NO_DEADLINE if deadline_ms == FOREVER else b"%d" % deadline_ms
    return b"%d+%d" % (deadline_ms, expires_ms - deadline_ms)


def _decode(state: bytes) -> Entry:
    if state == _NO_DEADLINE:
        return FOREVER, FOREVER
    digits, _, extra = state.partition(b"+")
    deadline_ms = int(digits)
    return deadline_ms, deadline_ms + int(extra or 0)


class Distinct(KeyedStep):
    """The operator of one deduplication in one task."""

    def __init__(self, task: Task, node: Node, lifetime: Lifetime, identify: Identify | None) -> None:
        super().__init__(task, node)
        self._lifetime, self._identify = lifetime, identify

    def index(self, entries: Iterator[tuple[bytes, bytes]]) -> None:
        if self._lifetime.is_limited:
            self.deadlines.extend((key, _decode(state)[1]) for key, state in entries)

    def __call__(self, rows: RowBatch | None) -> RowBatch | None:
        self.index_restored()
        firsts = self._firsts(rows) if rows else None
        self.expire(self.deadlines.pop(self.store.catch_up()))
        return firsts

    def _firsts(self, rows: RowBatch) -> RowBatch | None:
        lifetime = self._lifetime
        expiries = self.expiry_times(lifetime, rows, rows.shown)
        if lifetime.until is not None:
            rows, expiries = self.in_time(rows, expiries)
            if not len(rows):
                return None
        keys: list[Any] = rows.keys if self._identify is None else self._identify(rows)
        if max(map(len, filter(None, keys)), default=0) >= HASHED_BYTES:
            keys = [key if key is None or len(key) < HASHED_BYTES else sha256(key).digest() for key in keys]
        unique = [key for key in dict.fromkeys(keys) if key is not None]
        known = {
            key: _decode(state)
            for key, state in zip(unique, self.store.entries.values_of(unique), strict=True)
            if state is not None
        }
        is_final = lifetime.keep_ms is None
        deadlines = expiries if is_final else lifetime.deadlines(rows.keys, rows.shown, rows.timestamps)
        added: dict[bytes, Entry] = {}
        chosen = []
        times = zip(keys, rows.timestamps, self.stream_times(rows.timestamps), strict=True)
        for index, (key, timestamp, stream_ms) in enumerate(times):
            if key in known:
                deadline_ms, expires_ms = known[key]
                if is_final or (timestamp <= deadline_ms and stream_ms <= expires_ms):
                    continue
            chosen.append(index)
            if key is not None:
                known[key] = added[key] = deadlines[index], expiries[index]
        self.put(list(added), list(starmap(encode_entry, added.values())), rows.newest_ms)
        if lifetime.is_limited:
            self.deadlines.extend((key, expires_ms) for key, (_, expires_ms) in added.items())
        return rows if len(chosen) == len(rows) else rows.at(chosen)


def add_distinct(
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
