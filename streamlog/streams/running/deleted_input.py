"""Evict the lasting windows whose input has been deleted, so that retention and erasure apply to them too.

A window is evicted once stream time is a day past its end, and no record that the input still has belongs to it. Its
entries get tombstones. A later record would give it a partial result, so all windows up to it are closed first.

Finding these windows reads the event times of the whole input, which is therefore done less often for a large one.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterator, Mapping
from math import gcd
from typing import Final, cast

from streamlog.streams.deployment.manifest import EVICTED, SCANNED, read_evictions, write_recorded
from streamlog.streams.rows.topology import CLOCK, EVERY, PROCESS, Node, SourceNode, reached
from streamlog.streams.rows.windows import TimeWindows
from streamlog.streams.running.input_times import input_times
from streamlog.streams.running.topics import all_partitions
from streamlog.streams.tasks.store_signatures import stored_entries
from streamlog.streams.tasks.stream_time import UNLIMITED, WITHOUT_INPUT
from streamlog.values.calendars import DAY_MS
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import TopicPartition
lazy from streamlog.streams.running.reader import InputReader
lazy from streamlog.streams.running.runnable import RunnableProgram
lazy from streamlog.streams.tasks.store import Store
lazy from streamlog.streams.tasks.task import Task

HOUR_MS: Final = 3_600_000
CHECK_MS: Final = 30_000
SMALL_RECORDS: Final = 1_000_000
"""A larger input is read at most once in `MS_PER_RECORD` times its size, or once a day."""
MS_PER_RECORD: Final = 1
BATCH_ENTRIES: Final = 100_000
_ZONE_STEP_MS: Final = 900_000
"""The offsets of all time zones are multiples of this."""


class DeletedInput:
    """The eviction of one engine's lasting windows."""

    def __init__(self, program: RunnableProgram, cluster: Cluster, reader: InputReader) -> None:
        self._program, self._cluster, self._reader = program, cluster, reader
        self._origins = {
            name: reached([node], lambda step: step.time_parents)
            for name, (spec, node) in program.topology.stores.items()
            if spec.is_lasting
        }
        self._checked: tuple[int, int] | None = None
        """The reader's generation and the wall-clock time at the last check."""
        self.has_evicted = False
        """The last result of `evict`."""
        self._seen: dict[str, object] = {}
        self._waiting: list[tuple[Task, str, int]] = []
        """The task, store and start of the windows that have been closed and are yet to be deleted."""

    def evict(self, tasks: Collection[Task], wall_ms: int) -> bool:
        """Delete some windows as part of the next batch. Return False if there are none."""
        if not self._origins or not tasks:
            return False
        generation, checked_ms = self._checked or (-1, 0)
        if generation != self._reader.generation:
            self._seen, self._waiting = {}, []
        if not self._waiting and (generation != self._reader.generation or wall_ms - checked_ms >= CHECK_MS):
            self._checked = self._reader.generation, wall_ms
            for name in self._origins:
                self._check(name, tasks, wall_ms)
        count, self.has_evicted = 0, bool(self._waiting)
        while self._waiting and count < BATCH_ENTRIES:
            task, name, start_ms = self._waiting.pop()
            count += _store(task, name).evict(start_ms)
        return self.has_evicted

    def check_again(self) -> None:
        """Make the next call of `evict` look at the input, because stream time has advanced."""
        if self._checked is not None:
            self._checked = self._checked[0], -CHECK_MS

    def _check(self, name: str, tasks: Collection[Task], wall_ms: int) -> None:
        """Close the windows of a store that have no input left, and add them to `_waiting`."""
        spec, _ = self._program.topology.stores[name]
        windows, steps = spec.windows, self._origins[name]
        assert isinstance(windows, TimeWindows)
        times = {task: task.stores[name].now_ms for task in tasks if name in task.stores}
        if spec.is_unlimited:  # no result waits for a quiet partition, so that need not keep its windows
            times = dict.fromkeys(
                times, max([*times.values(), *(task.stream_ms for task in times)], default=-1)
            )
        lasts = {task: ms - max(windows.keep_ms, windows.size_ms + DAY_MS) for task, ms in times.items()}
        if not any(next(_store(task, name).committed_windows(0, ms), None) for task, ms in lasts.items()):
            return
        sources = [step for step in steps if isinstance(step, SourceNode)]
        partitions = all_partitions(self._cluster, {source.topic or "" for source in sources})
        firsts = self._reader.consumer.beginning_offsets(partitions)
        state = firsts, [last_ms // max(windows.advance_ms, HOUR_MS) for last_ms in lasts.values()]
        if not any(firsts.values()) or self._seen.get(name) == state:
            return
        if not self._may_read(f"{SCANNED}{name}:{min(task.partition for task in lasts)}", firsts, wall_ms):
            return
        self._seen[name] = state
        has_input = _InputTimes(windows, steps, self._times(sources))
        found = [
            (task, name, start_ms)
            for task, last_ms in lasts.items()
            for start_ms in _store(task, name).starts(0, last_ms)
            if not has_input(start_ms)
        ]
        if found:
            self._close(name, tasks, max(start_ms for _, _, start_ms in found))
            self._waiting += found

    def _may_read(self, key: str, firsts: Mapping[TopicPartition, int], wall_ms: int) -> bool:
        count = sum(self._reader.end_offsets(firsts).values()) - sum(firsts.values())
        if count > SMALL_RECORDS:
            scanned_ms = int(stored_entries(self._cluster, self._program.name).get(key, 0))
            if wall_ms - scanned_ms < min(count * MS_PER_RECORD, DAY_MS):
                return False
            write_recorded(self._cluster, self._program.name, {key: wall_ms})
        return True

    def _times(self, sources: list[SourceNode]) -> Iterator[list[int]]:
        for source in sources:
            runs = input_times(self._program, self._cluster, source, self._reader.consumer.note_alive)
            yield from (times for _, times in runs)

    def _close(self, name: str, tasks: Collection[Task], last_ms: int) -> None:
        starts = read_evictions(self._cluster, self._program.name).get(name, {})
        starts[WITHOUT_INPUT] = last_ms = max(last_ms, starts.get(WITHOUT_INPUT, -1))
        write_recorded(self._cluster, self._program.name, {EVICTED + name: starts})
        for task in tasks:
            for time in (task.stores.get(name), task.first_halves.get(name, (None, None))[1]):
                if time is not None:
                    time.closed_ms = max(time.closed_ms, last_ms)


def _store(task: Task, name: str) -> Store:
    return cast("Store", task.stores[name])


class _InputTimes:
    """Tells whether a window may have any of the remaining input records."""

    def __init__(self, windows: TimeWindows, steps: Collection[Node], runs: Iterator[list[int]]) -> None:
        self._windows = windows
        step_ms = _ZONE_STEP_MS if windows.calendar else gcd(windows.size_ms, windows.advance_ms)
        self._step_ms = max(1000, step_ms)
        self._periods = sorted({time // self._step_ms for times in runs for time in times})
        self._slack_ms = sum(step.delay_ms + step.shift_ms for step in steps)
        """The largest distance between the timestamp of a row and the event time of its record."""
        if any(step.kind in (PROCESS, EVERY, CLOCK) for step in steps):
            self._slack_ms = UNLIMITED

    def __call__(self, start_ms: int) -> bool:
        index = bisect_left(self._periods, (start_ms - self._slack_ms) // self._step_ms)
        end_ms = self._windows.end_ms(start_ms) + self._slack_ms
        return index < len(self._periods) and self._periods[index] * self._step_ms < end_ms
