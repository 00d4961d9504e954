"""Sort a stream by event time: each row is held back until no earlier row can arrive within the grace period.

    key          value
    <number>     the groups, timestamps and values of some rows that one batch could not release
    released     the timestamp up to which rows have been released; blocks can still contain such rows

Rows with equal timestamps keep their order. Headers are not kept.
"""

from bisect import bisect_right
from collections.abc import Iterator
from operator import itemgetter
from typing import Any, Final

import msgspec

from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.formats import Format
from streamlog.streams.rows.topology import Node
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.key_by import KeyedInput
from streamlog.streams.steps.keyed_state import KeyedStep, Lifetime, add_step
lazy from streamlog.streams.tasks.task import Task

type Waiting = tuple[int, bytes, Value]
"""A row's timestamp, group and value."""
BLOCK_ROWS: Final = 200
_RELEASED: Final = b"released"
_timestamp: Final = itemgetter(0)
_pack: Final = msgspec.msgpack.Encoder().encode
_unpack: Final = msgspec.msgpack.Decoder(list[tuple[int, bytes, bytes]]).decode


class TimeOrder(KeyedStep):
    """The operator that sorts the rows of one task."""

    def __init__(self, task: Task, node: Node, format: Format, grace_ms: int) -> None:
        super().__init__(task, node)
        self._format, self._grace_ms = format, grace_ms
        self._waiting: list[Waiting] = []
        """The rows of earlier batches, sorted and serialized."""
        self._next_number = 0

    def index(self, entries: Iterator[tuple[bytes, bytes]]) -> None:
        stored = dict(entries)
        released_ms = int(stored.pop(_RELEASED, -1))
        self._waiting, self._next_number = [], 0
        for key in sorted(stored, key=int):
            block = _unpack(stored[key])
            self._waiting += [row for row in block if row[0] > released_ms]
            self.deadlines.extend([(key, block[-1][0])])
            self._next_number = int(key) + 1
        self._waiting.sort(key=_timestamp)

    def __call__(self, rows: RowBatch | None) -> RowBatch | None:
        self.index_restored()
        new: list[Any] = []
        if rows:
            rows, _ = self.in_time(rows, [timestamp + self._grace_ms for timestamp in rows.timestamps])
            new = sorted(zip(rows.timestamps, rows.keys, rows.shown, strict=True), key=_timestamp)
        released_ms = self.store.catch_up() - self.node.delay_ms
        count = bisect_right(new, released_ms, key=_timestamp)
        ready = self._release(released_ms) + new[:count]
        self._hold(new[count:])
        if not ready:
            return None
        ready.sort(key=_timestamp)
        timestamps, groups, values = map(list, zip(*ready, strict=True))
        return RowBatch(groups, values, None, timestamps, [self.task.last_order] * len(ready))

    def _release(self, released_ms: int) -> list[Waiting]:
        """Remove and decode the waiting rows up to a timestamp."""
        count = bisect_right(self._waiting, released_ms, key=_timestamp)
        if not count:
            return []
        timestamps, groups, data = zip(*self._waiting[:count], strict=True)
        del self._waiting[:count]
        finished = self.deadlines.pop(released_ms + 1)
        self.put([_RELEASED, *finished], [b"%d" % released_ms, *[None] * len(finished)])
        return list(zip(timestamps, groups, self._format.decode(list(data)), strict=True))

    def _hold(self, rows: list[Waiting]) -> None:
        if not rows:
            return
        timestamps, groups, values = zip(*rows, strict=True)
        rows = list(zip(timestamps, groups, self._format.encode(list(values)), strict=True))
        blocks = [rows[start : start + BLOCK_ROWS] for start in range(0, len(rows), BLOCK_ROWS)]
        keys = [b"%d" % (self._next_number + number) for number in range(len(blocks))]
        self._next_number += len(blocks)
        self.put(keys, list(map(_pack, blocks)), timestamps[-1])
        self.deadlines.extend((key, block[-1][0]) for key, block in zip(keys, blocks, strict=True))
        start = bisect_right(self._waiting, timestamps[0], key=_timestamp)
        self._waiting[start:] = sorted(self._waiting[start:] + rows, key=_timestamp)


def in_time_order(rows: KeyedInput, store: str, grace_ms: int, waits_for_ties: bool) -> KeyedInput:
    """Add the step that sorts a stream. Rows that are more than `grace_ms` older than stream time are late.

    If `waits_for_ties` is true, all rows with the same timestamp are released together, one millisecond later.
    """
    node = add_step(
        "in_time_order",
        [rows],
        lambda task, node: TimeOrder(task, node, rows.format, grace_ms),
        store=store,
        detail="",
        lifetimes=[Lifetime(keep_ms=grace_ms)],
        is_table=False,
        delay_ms=grace_ms + waits_for_ties,
    )
    node.holds_results = True
    return rows._replace(node=node)
