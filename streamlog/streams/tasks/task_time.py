"""The stream times of one task: their watermarks, and the form in which they are committed."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from streamlog.columns import Columns
from streamlog.streams.rows.links import OutputClock
from streamlog.streams.rows.time_analysis import Lineage, Timing
from streamlog.streams.tasks.progress import NEVER, SavedTime, TimeProgress
from streamlog.streams.tasks.stream_time import UNLIMITED, StreamTime
from streamlog.streams.tasks.watermarks import Watermark, WatermarkInput, clock_key
lazy from streamlog.streams.rows.records import OutputRecords
lazy from streamlog.streams.rows.topology import Subtopology


class IdleTimeouts(NamedTuple):
    """The idle timeouts of watermarks in general, and of those that hold results back."""

    default_ms: int
    holding_ms: int

    def of(self, is_holding: bool) -> int:
        return self.holding_ms if is_holding else self.default_ms


class IdleCloseRule(NamedTuple):
    """The rule of `emit("final", idle=...)`: the timeout, and when the last open window would close."""

    idle_ms: int
    last_close_ms: Callable[[], int]


class TrackedTime:
    """A stream time that cannot be derived from a changelog, and so is committed with the offsets."""

    def __init__(self, time: StreamTime, lineage: Lineage, is_holding: bool) -> None:
        self.time, self.lineage, self.is_holding = time, lineage, is_holding
        self.watermark = Watermark()
        self.closers: list[IdleCloseRule] = []
        self.active_ms = NEVER
        self.ceiling_ms = UNLIMITED

    def prepare(self, inputs: list[WatermarkInput], wall_ms: int, timeouts: IdleTimeouts) -> None:
        """Set the limits for the next batch. `inputs` describes the inputs after that batch."""
        time, lineage = self.time, self.lineage
        if lineage.has_watermark:
            watermark_ms = self.watermark.advance(inputs, wall_ms, timeouts.of(self.is_holding))
            limit_ms = max(time.end_limit_ms, watermark_ms - lineage.delay_ms)
            # Inputs that are merged by time cannot overtake one another within a batch. Other records can.
            time.limit_ms = time.end_limit_ms if lineage.moves or lineage.holds_results else limit_ms
            time.end_limit_ms = limit_ms
            self.ceiling_ms = (
                limit_ms if any(channel.time_ms > watermark_ms for channel in inputs) else UNLIMITED
            )

    def close_if_idle(self, inputs: list[WatermarkInput], wall_ms: int) -> None:
        """Close all windows if the inputs have been idle for long enough."""
        for idle_ms, last_close_ms in self.closers:
            if all(not channel.is_lagging and channel.is_idle(wall_ms, idle_ms) for channel in inputs):
                self.time.next_now_ms = max(self.time.next_now_ms, last_close_ms())


class TaskTime:
    """The tracked stream times of one task, and how far its input partitions have advanced.

    Attributes:
        input_ms: The highest event time of each input topic, including the current batch.
        committed_input_ms: The same before the current batch.
        watermarks: The watermark of each repartition topic.
        highest_ms: The highest stream time of each step in any task, by its `clock_key`.
    """

    def __init__(self, timing: Timing, plan: Subtopology) -> None:
        self._tracked: dict[str, TrackedTime] = {}
        self.input_ms: dict[str, int] = {}
        self.committed_input_ms: dict[str, int] = {}
        self.watermarks: Mapping[str, int] = {}
        self.highest_ms: Mapping[str, int] = {}
        self._outputs = [
            (timing.links.clocks[name], self.track(name, StreamTime(), lineage, lineage.holds_results))
            for name, lineage in timing.outputs.items()
            if not lineage.topics.isdisjoint(plan.sources)
        ]
        """The channels that other applications follow."""

    def track(self, name: str, time: StreamTime, lineage: Lineage, is_holding: bool) -> TrackedTime:
        """Start tracking a stream time, unless it is tracked already. The name must be stable across runs."""
        return self._tracked.setdefault(clock_key(name), TrackedTime(time, lineage, is_holding))

    @property
    def times(self) -> list[StreamTime]:
        return [tracked.time for tracked in self._tracked.values()]

    def reader_time_ms(self, topic: str, store: str, lag_ms: int) -> int:
        """Return the stream time that a store can have when it gets the next records of a repartition topic."""
        return max(self.watermarks.get(topic, -1) - lag_ms, self.highest_ms.get(clock_key(store), -1))

    def before_restoring(self, inputs: Iterable[TimeProgress]) -> None:
        """Keep the timestamps in the changelogs from advancing any store past its committed stream time."""
        saved = _saved_times(inputs)
        for key, tracked in self._tracked.items():
            tracked.time.limit_ms = saved[key].now_ms if key in saved else UNLIMITED

    def after_restoring(self, inputs: Mapping[str, TimeProgress]) -> None:
        """Resume from the committed progress of each input topic."""
        self.input_ms = {topic: progress.time_ms for topic, progress in inputs.items()}
        self.committed_input_ms = dict(self.input_ms)
        saved = _saved_times(inputs.values())
        for key, tracked in self._tracked.items():
            time, lineage, found = tracked.time, tracked.lineage, saved.get(key, SavedTime(-1))
            time.next_now_ms = max(time.next_now_ms, found.now_ms)
            time.newest_ms = max(time.newest_ms, found.newest_ms)
            time.commit_time()
            time.limit_ms = time.end_limit_ms = time.now_ms if lineage.has_watermark else UNLIMITED
            tracked.active_ms, tracked.ceiling_ms = found.active_ms, found.ceiling_ms
            tracked.watermark.recall(
                [
                    WatermarkInput(
                        channel.watermark_ms if topic in lineage.moves else channel.time_ms, channel.active_ms
                    )
                    for topic, channel in inputs.items()
                    if topic in lineage.topics
                ]
            )

    def prepare(self, inputs: Mapping[str, WatermarkInput], wall_ms: int, timeouts: IdleTimeouts) -> None:
        """Set the watermarks for the next batch. `inputs` describes each input topic after that batch."""
        for tracked in self._tracked.values():
            lineage = tracked.lineage
            own = [
                inputs[topic]._replace(ceiling_ms=-1) if topic in lineage.held else inputs[topic]
                for topic in lineage.topics
                if topic in inputs
            ]
            if own:
                tracked.prepare(own, wall_ms, timeouts)
                if tracked.closers and not self._awaits_windows(tracked, is_committed=True):
                    tracked.close_if_idle(own, wall_ms)
            if lineage.has_watermark and not lineage.is_retimed:
                times = [inputs[topic].time_ms for topic in lineage.drivers if topic in inputs]
                tracked.time.reached_ms = max(times, default=-1)

    def follow(self) -> None:
        """Let the steps that hold results advance as far as their watermarks allow, without records of their own."""
        for key, tracked in self._tracked.items():
            if tracked.lineage.has_watermark and (tracked.is_holding or tracked.lineage.holds_results):
                tracked.time.reached_ms = max(tracked.time.reached_ms, self.highest_ms.get(key, -1))

    def _awaits_windows(self, tracked: TrackedTime, is_committed: bool) -> bool:
        """Return whether an earlier step of this task has windows that it will emit once it is idle."""
        return any(
            last_close_ms() > (other.time.now_ms if is_committed else other.time.next_now_ms)
            for other in self._tracked.values()
            if other.lineage.delay_ms < tracked.lineage.delay_ms
            and other.lineage.topics <= tracked.lineage.topics
            for _, last_close_ms in other.closers
        )

    @property
    def is_due(self) -> bool:
        """Whether a stream time advances in the next batch even if that has no records."""
        return any(tracked.time.is_behind for tracked in self._tracked.values())

    def catch_up(self, sends: Sequence[OutputRecords], wall_ms: int) -> None:
        """Advance all stream times to the watermarks that follow the batch, whose output is `sends`."""
        for clock, channel in self._outputs:
            for send in sends:
                if send.topic == clock.topic and send.keys:
                    channel.time.observe(_newest_ms(send, clock, wall_ms))
                    channel.active_ms = wall_ms
        for tracked in self._tracked.values():
            tracked.time.catch_up()

    def saved(self) -> dict[str, SavedTime]:
        """Return the stream times as the current batch leaves them."""
        saved = {}
        for key, tracked in self._tracked.items():
            time = tracked.time
            if type(time) is StreamTime:  # a store restores the rest from its changelog
                is_waiting = self._awaits_windows(tracked, is_committed=False)
                saved[key] = SavedTime(
                    time.next_now_ms, time.newest_ms, tracked.active_ms, tracked.ceiling_ms, is_waiting
                )
            else:
                saved[key] = SavedTime(time.next_now_ms)
        return saved

    def commit(self) -> None:
        self.committed_input_ms = dict(self.input_ms)
        for tracked in self._tracked.values():
            tracked.time.commit_time()


def _newest_ms(send: OutputRecords, clock: OutputClock, wall_ms: int) -> int:
    """Return the highest event time that a reader will find in some records."""
    count, times = len(send.keys), send.timestamps
    times = [times] * count if isinstance(times, int) else times
    if clock.rule is not None:
        headers = list(send.headers or [()] * count)
        records = Columns(send.topic, -1, range(count), times, send.keys, list(send.values), headers)
        times = clock.rule.extract(records, wall_ms).times
    return max(times)


def _saved_times(inputs: Iterable[TimeProgress]) -> dict[str, SavedTime]:
    pairs = [pair for progress in inputs for pair in progress.clocks.items()]
    return dict(sorted(pairs, key=lambda pair: pair[1].now_ms))
