"""Final results: each window's result is emitted once, when the window closes.

    |-- window --|-- grace --|
                             ^ stream time reaches this point

The windows that close in a batch follow from the stream time before and after it. Both are committed with
the batch, so a restart neither repeats nor loses a result.
"""

from typing import Any

from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.topology import EACH, VALUES, Node, Operate
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.rows.windows import TimeWindows
from streamlog.streams.steps.key_window_operators import ClosingByKey
from streamlog.streams.steps.sessions import KeyWindows
from streamlog.streams.tasks.store import Store, windowed_keys
from streamlog.streams.tasks.stream_time import UNLIMITED
from streamlog.streams.tasks.task_time import IdleCloseRule
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.rows.windows import Windows
lazy from streamlog.streams.steps.aggregates import Aggregates
lazy from streamlog.streams.tasks.task import Task

type Closed = tuple[list[Any], list[Value], list[int]]
"""The keys, values and timestamps of closed windows."""


def final(
    program: ProgramBuilder, parent: Node, windows: Windows, idle_ms: int | None = None, at_end: bool = False
) -> Node:
    """Add the step that follows a windowed aggregation and emits its closed windows.

    Args:
        program: The program to add the step to.
        parent: The aggregation.
        windows: Its windows.
        idle_ms: How long the input must be idle before all windows close, if they should.
        at_end: For tumbling and hopping windows, whether a result's timestamp is the last millisecond of its
            window instead of the highest timestamp in it. Later steps then wait only for the grace period.
    """
    spec = parent.store
    assert spec is not None
    aggregates = program.aggregates[spec.name]

    def open(task: Task) -> Operate:
        store = task.store(spec)
        closed: ClosingWindows | ClosingByKey
        if isinstance(windows, KeyWindows):
            closed = ClosingByKey(store, windows, aggregates)
        else:
            assert isinstance(windows, TimeWindows)
            closed = ClosingWindows(store, windows, aggregates, at_end)
        time = task.track_time(spec.name, store, parent)
        if idle_ms is not None:
            time.closers.append(IdleCloseRule(idle_ms, closed.last_close_ms))
        else:
            task.next_results[node] = closed.next_close_ms, closed.open_count

        def operate(rows: RowBatch | None) -> RowBatch | None:
            store.catch_up()
            keys, values, timestamps = closed(rows)
            return RowBatch(keys, values, None, timestamps, [task.last_order] * len(keys)) if keys else None

        return operate

    delay_ms = windows.closes_ms(windows.size_ms)
    if at_end and not isinstance(windows, KeyWindows):
        delay_ms -= windows.size_ms - 1
    node = Node(
        "final",
        [parent],
        open,
        asks=[VALUES],
        passes=[EACH],  # only keeps repartitioned records in order; see `needs_each`
        is_table=True,
        ticks=True,
        delay_ms=max(1, delay_ms),
        arguments=described(idle_ms=idle_ms, at_end=at_end),
    )
    node.idle_ms = idle_ms
    return program.add(node)


class ClosingWindows:
    """Finds the tumbling or hopping windows that close in a batch."""

    def __init__(self, store: Store, windows: TimeWindows, aggregates: Aggregates, at_end: bool) -> None:
        self._store, self._windows, self._aggregates, self._at_end = store, windows, aggregates, at_end

    def last_close_ms(self) -> int:
        """Return the stream time at which the last window closes, or -1 if there is none."""
        start_ms = self._store.last_start()
        return -1 if start_ms is None else self._windows.close_of(start_ms)

    def next_close_ms(self) -> int | None:
        """Return the stream time at which the first open window closes, if there is one."""
        starts = self._store.starts(self._windows.last_closed(self._store.now_ms) + 1, UNLIMITED)
        return self._windows.close_of(starts[0]) if starts else None

    def open_count(self) -> int:
        """Return the number of open windows of all keys."""
        first_ms = self._windows.last_closed(self._store.now_ms) + 1
        return sum(len(entries) for _, entries in self._store.committed_windows(first_ms))

    def __call__(self, rows: RowBatch | None) -> Closed:
        store, windows = self._store, self._windows
        keys: list[Any] = []
        states: list[Any] = []
        timestamps: list[int] = []
        for start_ms in store.starts(
            windows.last_closed(store.now_ms) + 1, windows.last_closed(store.next_now_ms)
        ):
            entries = store.at(start_ms)
            own_keys, own_states = entries.columns()
            keys += windowed_keys(own_keys, start_ms)
            states += own_states
            timestamps += [windows.end_ms(start_ms) - 1 if self._at_end else entries.newest_ms] * len(
                own_keys
            )
        return keys, self._aggregates.results(states), timestamps
