"""Final results: each window's result is emitted once, when the window closes.

    |-- window --|-- grace --|
                             ^ stream time reaches this point

The windows that close in a batch follow from the stream time before and after it. Both are committed with
the batch, so a restart neither repeats nor loses a result.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from streamlog.streams.rows.rows import Rows
from streamlog.streams.rows.topology import EACH, VALUES, Node, Operate
from streamlog.streams.steps.key_window_operators import ClosingByKey
from streamlog.streams.steps.sessions import KeyWindows
from streamlog.streams.tasks.store import Store, windowed_keys
from streamlog.streams.tasks.task_time import Closer

if TYPE_CHECKING:
    from streamlog.streams.program import Program
    from streamlog.streams.rows.windows import Windows
    from streamlog.streams.steps.aggregates import Aggregates
    from streamlog.streams.tasks.task import Task

Closed = tuple[Any, Any, int]
"""The key, value and timestamp of a closed window."""


def final(program: Program, parent: Node, windows: Windows, idle_ms: int | None = None) -> Node:
    """Add the step that follows a windowed aggregation and emits its closed windows."""
    spec = parent.store
    assert spec is not None
    aggregates = program.aggregates[spec.name]

    def open(task: Task) -> Operate:
        store = task.store(spec)
        closed: Closing | ClosingByKey
        if isinstance(windows, KeyWindows):
            closed = ClosingByKey(store, windows, aggregates)
        else:
            closed = Closing(store, windows, aggregates)
        if idle_ms is not None:
            task.track_time(spec.name, store, parent).closers.append(Closer(idle_ms, closed.last_close_ms))

        def operate(rows: Rows | None) -> Rows | None:
            store.catch_up()
            found = list(closed(rows))
            if not found:
                return None
            keys, values, timestamps = (list(column) for column in zip(*found, strict=True))
            return Rows(keys, values, None, timestamps, [task.last_order] * len(keys))

        return operate

    node = Node(
        "final",
        [parent],
        open,
        asks=[VALUES],
        passes=[EACH],
        is_table=True,
        ticks=True,
        delay_ms=windows.closes_ms(windows.size_ms),
    )
    node.idle_ms = idle_ms
    return program.add(node)


class Closing:
    """Finds the tumbling or hopping windows that close in a batch."""

    def __init__(self, store: Store, windows: Windows, aggregates: Aggregates) -> None:
        self._store, self._windows, self._aggregates = store, windows, aggregates

    def last_close_ms(self) -> int:
        """Return the stream time at which the last window closes, or -1 if there is none."""
        start_ms = self._store.last_start()
        return -1 if start_ms is None else self._windows.closes_ms(start_ms + self._windows.size_ms)

    def __call__(self, rows: Rows | None) -> Iterable[Closed]:
        store, windows = self._store, self._windows
        open_ms = windows.closes_ms(windows.size_ms)  # how long after its start a window closes
        for start_ms in store.starts(store.now_ms - open_ms + 1, store.next_now_ms - open_ms):
            entries = store.at(start_ms)
            keys = [key for key, _ in entries.items()]
            yield from zip(
                windowed_keys(keys, start_ms),
                self._aggregates.results(entries.values_of(keys)),
                [entries.newest_ms] * len(keys),
                strict=True,
            )
