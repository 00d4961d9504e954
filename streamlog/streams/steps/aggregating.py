"""The second half of an aggregation, which merges partials into a store.

    rows --combine--> Parts     one partial per key and window   --aggregate--> updates of a table
                      Singles   one partial per row              --/

If equal keys can be in different partitions, a repartition topic separates the two halves.

Parts are faster, and are used wherever the order of the rows cannot be observed. Singles are needed if
 1. a later step needs every update (a join or another window), or the input is a table;
 2. the rows are repartitioned and late ones must be written to a topic;
 3. the rows are repartitioned and their order affects the result.

Both produce the same state for any batch size. An update's timestamp is the highest that its window, or its
store if it has no windows, has seen. Kafka Streams tracks one per key instead.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from streamlog.streams.rows.expressions import Column
from streamlog.streams.rows.formats import Bytes, Tagged, written
from streamlog.streams.rows.rows import Rows
from streamlog.streams.rows.topology import EACH, OLDS, Move, Node, Operate, StoreSpec
from streamlog.streams.rows.windows import TimeWindows, Windows
from streamlog.streams.steps.aggregates import Aggregates
from streamlog.streams.tasks.store import Change, times_of, windowed_key
from streamlog.streams.tasks.task import Send

if TYPE_CHECKING:
    from streamlog.streams.tasks.task import Task


Read = tuple[bytes | None, bytes | None, int]
"""A record's key, value and timestamp."""


class Part(NamedTuple):
    """A batch's partials for one window. The keys are unique."""

    start_ms: int | None
    keys: list[bytes]
    partials: list[Any]
    newest_ms: int
    """The highest timestamp of their rows."""
    by_key: Mapping[bytes, Any] | None = None
    """The same partials as a mapping, if one exists already."""


class Single(NamedTuple):
    """The partial that one row adds, the one that it retracts, or both."""

    key: bytes
    timestamp: int
    order: int
    starts: Sequence[int | None]
    """The starts of its windows, or `(None,)` without windows."""
    added: Any = None
    removed: Any = None
    read: Read | None = None
    """The record itself, if late records are written to a topic."""


class Spec(msgspec.Struct, frozen=True, eq=False):
    """The declaration of an aggregation."""

    aggregates: Aggregates
    key: Column | None
    """The grouping key, or None to use the record's key."""
    windows: Windows | None
    late: str | None
    """The topic for late records."""
    store: StoreSpec


class Aggregate:
    """Merges partials into the store, and returns the table's updates."""

    def __init__(self, spec: Spec, task: Task, node: Node) -> None:
        self._spec, self._task, self._node = spec, task, node
        self._store = task.store(spec.store)
        self._open_ms = 0
        """The time after its start for which a window accepts records."""
        if isinstance(spec.windows, TimeWindows):
            # The first half has already rejected the records that were late in their own partition. The others
            # can be counted for as long as the window exists, unless it has a final result.
            is_repartitioned = isinstance(parent := node.parents[0], Move) and not parent.is_inline
            is_final = any(other.kind == "final" and node in other.parents for other in task.plan.nodes)
            self._open_ms = spec.windows.size_ms + spec.windows.grace_ms
            if is_repartitioned and not is_final:
                self._open_ms = spec.windows.keep_ms

    def __call__(self, given: Sequence[Part | Single]) -> Rows:
        if isinstance(given[0], Single):
            return self._take_singles(given)  # type: ignore[arg-type]
        changes: list[Change] = []
        states: list[list[Any]] = []
        olds: list[Any] = []
        aggregates, order = self._spec.aggregates, self._task.last_order
        wants_olds = OLDS in self._node.wanted
        for start_ms, keys, partials, newest_ms, by_key in given:  # type: ignore[misc]
            entries = self._store.at(start_ms)
            before = entries.values_of(keys)
            after = aggregates.join(before, partials)
            newest_ms = max(newest_ms, entries.newest_ms)
            known = by_key if after is partials else None
            changes.append(self._store.put(start_ms, keys, after, newest_ms, by_key=known))
            states.append(after)
            if wants_olds:
                olds += before
        # The changelog's bytes are also the output, unless they have type tags.
        is_output = aggregates.is_plain and not any(isinstance(change.values, Tagged) for change in changes)
        return Rows(
            lambda: list(chain.from_iterable([change.keys for change in changes])),
            lambda: aggregates.results(list(chain.from_iterable(states))),
            (lambda: list(chain.from_iterable([change.values for change in changes])))
            if is_output
            else lambda: aggregates.encoded_results(list(chain.from_iterable(states))),
            lambda: times_of(changes),
            lambda: [order] * sum(map(len, states)),
            aggregates.results(olds) if wants_olds else None,
            changes=changes if is_output else None,
        )

    def _changes(
        self,
        keys: list[Any],
        states: list[Any],
        timestamps: list[int],
        olds: list[Any],
        order: Sequence[int],
    ) -> Rows:
        aggregates = self._spec.aggregates
        return Rows(
            keys,
            aggregates.results(states),
            lambda: aggregates.encoded_results(states),
            timestamps,
            order,
            aggregates.results(olds) if OLDS in self._node.wanted else None,
        )

    def _take_singles(self, singles: Sequence[Single]) -> Rows:
        """Apply the rows one at a time, in order."""
        store, windows, aggregates = self._store, self._spec.windows, self._spec.aggregates
        assert windows is None or isinstance(windows, TimeWindows)
        open_ms = self._open_ms
        # Adding each row to a growing list would take quadratic time, so the partials are added at the end.
        defers = aggregates.has_lists and EACH not in self._node.wanted
        defers = defers and all(single.removed is None for single in singles)
        deferred: dict[tuple[int | None, bytes], list[Any]] = {}
        changed: dict[int | None, dict[bytes, tuple[Any, int, Any, int]]] = {}
        changes: list[tuple[bytes, Any, Any, int, int]] = []
        late: list[Read] = []
        for key, timestamp, order, starts, added, removed, read in singles:
            now_ms = store.observe(timestamp)
            taken = (
                starts
                if windows is None
                else [at for at in starts if at is not None and at + open_ms > now_ms]
            )
            if not taken:
                late.append(read or (key, None, timestamp))
            for start_ms in taken:
                entries, working = store.at(start_ms), changed.setdefault(start_ms, {})
                if key in working:
                    state, time, first, _ = working[key]
                else:
                    state, time = entries.get(key), entries.newest_ms
                    first = state
                after = state if removed is None else aggregates.remove(state, removed)
                if added is not None and defers:
                    deferred.setdefault((start_ms, key), []).append(added)
                elif added is not None:
                    (after,) = aggregates.join([after], [added])
                working[key] = after, max(time, timestamp), first, order
                shown = key if start_ms is None else windowed_key(key, start_ms)
                changes.append((shown, after, state, max(time, timestamp), order))
        for (start_ms, key), partials in deferred.items():
            state, time, first, order = changed[start_ms][key]
            (after,) = aggregates.join([state], [aggregates.all_combined(partials)])
            changed[start_ms][key] = after, time, first, order
        if late:
            report_late(self._task, self._spec, late)
        last: list[tuple[bytes, Any, Any, int, int]] = []
        for start_ms, working in changed.items():
            columns = [list(column) for column in zip(*working.values(), strict=True)]
            change = store.put(start_ms, list(working), columns[0], columns[1])
            last += zip(change.keys, columns[0], columns[2], columns[1], columns[3], strict=True)
        chosen = changes if EACH in self._node.wanted else last
        if not chosen:
            return Rows([], [], None, [], [], [])
        keys, states, olds, timestamps, orders = (list(column) for column in zip(*chosen, strict=True))
        return self._changes(keys, states, timestamps, olds, orders)


def read_at(rows: Rows, index: int) -> Read:
    """Return a row as a record: the original bytes if they are unchanged, or else its encoded value."""
    value = rows.shown[index] if rows.encoded is None else rows.encoded[index]
    return rows.keys[index], None if value is None else written(value), rows.timestamps[index]


def report_late(task: Task, spec: Spec, records: Sequence[Read]) -> None:
    """Count late records, and write them to the topic for late records if there is one."""
    task.faults.drop_late(len(records), repr(spec.windows), task.stream_ms, spec.late is not None)
    if spec.late is not None:
        keys, values, timestamps = (list(column) for column in zip(*records, strict=True))
        task.sends.append(Send(spec.late, keys, values, timestamps))


# Repartitioning --- ---------------------------------------------------------------------------------------------------

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[list[int | None], Any, Any, Read | None]).decode


def send_partials(aggregates: Aggregates, task: Task, topic: str) -> Operate:
    """Return a function that writes partials to a repartition topic, under their keys."""
    packed = aggregates.packed

    def send(given: Sequence[Part | Single]) -> None:
        keys: list[Any] = []
        values: Bytes = []
        timestamps: list[int] = []
        for one in given:
            if isinstance(one, Single):
                keys.append(one.key)
                values.append(_encode((one.starts, packed(one.added), packed(one.removed), one.read)))
                timestamps.append(one.timestamp)
            else:
                for key, partial in zip(one.keys, one.partials, strict=True):
                    for piece in aggregates.packed_pieces(partial):
                        keys.append(key)
                        values.append(_encode(((one.start_ms,), piece, None, None)))
                        timestamps.append(one.newest_ms)
        task.sends.append(Send(topic, keys, values, timestamps))

    return send


def receive_partials(aggregates: Aggregates, task: Task) -> Operate:
    unpacked = aggregates.unpacked

    def receive(rows: Rows) -> list[Single]:
        singles = []
        for key, value, timestamp, order in zip(
            rows.keys, rows.encoded or [], rows.timestamps, rows.order, strict=True
        ):
            starts, added, removed, read = _decode(value or b"")
            singles.append(
                Single(key or b"", timestamp, order, starts, unpacked(added), unpacked(removed), read)
            )
        return singles

    return receive
