"""The common parts of steps that keep serialized state by key: its lifetime, its restoring and its updates.

State stays in the form in which it is written to the changelog. That is compact, works with `store="disk"`, and
needs no second encoding. Indexes are derived from the store, and are rebuilt whenever it has been restored.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.batch import RowBatch, has_none
from streamlog.streams.rows.formats import Format
from streamlog.streams.rows.topology import EACH, VALUES, Node, Operate, StoreSpec
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.late_records import report_late_rows
from streamlog.streams.tasks.deadlines import FOREVER, Deadlines
from streamlog.streams.tasks.store import Store
lazy from streamlog.streams.steps.key_by import KeyedInput
lazy from streamlog.streams.tasks.task import Task


class Lifetime(NamedTuple):
    """The rule for how long state is kept. By default it is kept indefinitely.

    Attributes:
        until: A function of the groups and their rows that returns, for each row, the last stream time at which
            its state can be needed, or None. Input for it that arrives afterwards is late.
        keep_ms: How long other state is kept after the time of its last row.
    """

    until: Callable[[list[Any], list[Value]], list[Any]] | None = None
    keep_ms: int | None = None

    @property
    def is_limited(self) -> bool:
        return self.until is not None or self.keep_ms is not None

    def deadlines(
        self, groups: list[bytes | None], values: list[Value], timestamps: Sequence[int]
    ) -> list[int]:
        """Return the last stream time at which each row is kept, given the times from which `keep_ms` counts."""
        keep_ms = self.keep_ms
        known = None if self.until is None else self.until(groups, values)
        if known is not None and not has_none(known):
            return known
        others = [FOREVER] * len(values) if keep_ms is None else [time + keep_ms for time in timestamps]
        if known is None:
            return others
        return [other if time is None else time for time, other in zip(known, others, strict=True)]


class Updates(NamedTuple):
    """Changes of a table, as columns."""

    keys: list[bytes | None]
    olds: list[Value]
    afters: list[Value]

    def add(self, key: bytes, old: Value, new: Value) -> None:
        self.keys.append(key)
        self.olds.append(old)
        self.afters.append(new)


class KeyedStep:
    """The base class of operators whose store maps bytes to bytes."""

    def __init__(self, task: Task, node: Node) -> None:
        assert node.store is not None
        self.task = task
        self.node = node
        self._name = node.store.name
        self.store: Store = task.store(node.store)
        self.deadlines = Deadlines()
        self._indexed_offset = -1

    def index(self, entries: Iterator[tuple[bytes, bytes]]) -> None:
        """Rebuild what is derived from the store. `deadlines` is already empty."""

    def index_restored(self) -> None:
        """Call `index` if the store has been restored, which can happen again after a rebalance."""
        restored_offset = self.task.folds[self._name].until_offset
        if restored_offset != self._indexed_offset:
            self._indexed_offset, self.deadlines = restored_offset, Deadlines()
            self.index(self.store.entries.scan())

    def put(self, keys: list[Any], values: list[Value], timestamp: int | None = None) -> None:
        """Change entries. The timestamp of the changelog records defaults to stream time."""
        if keys:
            timestamp = max(0, self.store.next_now_ms) if timestamp is None else timestamp
            self.store.put(None, keys, values, timestamp, values)

    def expire(self, items: list[bytes]) -> None:
        """Remove the state of the items whose deadlines have passed."""
        self.put(items, [None] * len(items))

    def expiry_times(self, lifetime: Lifetime, rows: RowBatch, values: list[Value]) -> list[int]:
        """Return the last stream time at which each row is kept. A late row is kept as long as a punctual one."""
        times = rows.timestamps if lifetime.keep_ms is None else self.store.arrival_times(rows.timestamps)
        return lifetime.deadlines(rows.keys, values, times)

    def stream_times(self, timestamps: Sequence[int]) -> list[int]:
        """Return the stream time at each of the next rows, and advance it past them."""
        times = self.store.times_at(timestamps)
        self.store.observe(max(timestamps))
        return times

    def in_time(self, rows: RowBatch, deadlines: list[int]) -> tuple[RowBatch, list[int]]:
        """Drop and report the rows that arrive after their deadline. Return the others and their deadlines."""
        times = self.stream_times(rows.timestamps)
        if min(deadlines) >= times[-1]:
            return rows, deadlines
        is_kept = [deadline >= time for deadline, time in zip(deadlines, times, strict=True)]
        self.report_late(rows.where([not keeps for keeps in is_kept]))
        return rows.where(is_kept), [time for time, keeps in zip(deadlines, is_kept, strict=True) if keeps]

    def report_late(self, rows: RowBatch) -> None:
        report_late_rows(self.task, self.node, self.store.next_now_ms, rows)


class UpdatingStep(KeyedStep):
    """The base class of operators that emit one net change for each result key and batch.

    If a later step needs every change, each input row is applied as a batch of its own. A change has the highest
    timestamp of its batch.
    """

    def apply(self, *inputs: Any) -> Updates:
        """Apply the rows of each input, or None, and return the changes of the result."""
        raise NotImplementedError

    def __call__(self, *inputs: RowBatch | None) -> RowBatch | None:
        self.index_restored()
        all_updates = Updates([], [], [])
        timestamps = list[int]()
        order = list[int]()
        for some, position in self._batches([rows or None for rows in inputs]):
            newest_ms = max(rows.newest_ms for rows in some if rows is not None)
            updates = self.apply(*some)
            self.store.observe(newest_ms)
            for column, more in zip(all_updates, updates, strict=True):
                column += more
            timestamps += [newest_ms] * len(updates.keys)
            order += [position] * len(updates.keys)
        self.expire(self.deadlines.pop(self.store.catch_up()))
        keys, olds, afters = all_updates
        return RowBatch(keys, afters, None, timestamps, order, olds) if keys else None

    def _batches(self, inputs: list[RowBatch | None]) -> Iterator[tuple[list[RowBatch | None], int]]:
        given = [rows for rows in inputs if rows is not None]
        if EACH not in self.node.wanted:
            if given:
                yield inputs, self.task.last_order
            return
        for position in sorted({position for rows in given for position in rows.order}):
            yield [(rows and rows.between(position, position + 1)) or None for rows in inputs], position


def add_step(
    kind: str,
    inputs: Sequence[KeyedInput],
    open: Callable[[Task, Node], Operate],
    *,
    store: str,
    detail: object,
    lifetimes: Sequence[Lifetime],
    is_table: bool,
    key_format: Format | None = None,
    delay_ms: int = 0,
    **arguments: object,
) -> Node:
    """Add the node of a `KeyedStep`.

    `key_format` is given if the store has the keys of the step's table. `arguments` are for `Node.arguments`.
    """
    program = inputs[0].program
    has_time = delay_ms > 0 or any(lifetime.is_limited for lifetime in lifetimes)
    keep_ms = [lifetime.keep_ms for lifetime in lifetimes] if has_time else None
    raw = program.format("bytes", "value")
    node: Node = Node(
        kind,
        [keyed.node for keyed in inputs],
        lambda task: open(task, node),
        detail=detail,
        asks=[VALUES],
        passes=[EACH],
        store=StoreSpec(store, raw, key_format or raw, is_internal=key_format is None),
        is_table=is_table,
        ticks=has_time,
        meets=len(inputs) > 1,
        delay_ms=delay_ms,
        arguments=described(store=store, keep_ms=keep_ms, delay_ms=delay_ms or None, **arguments),
    )
    node.has_stream_time = has_time
    node.only_expires = len(inputs) == 1 and all(lifetime.until is None for lifetime in lifetimes)
    return program.add(node)
