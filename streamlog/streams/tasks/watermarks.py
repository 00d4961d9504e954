"""Watermarks: how far all inputs of a step have advanced in event time. This module does no I/O.

    input partitions --> task 0 --\\                      A channel is what one task writes to a repartition
    input partitions --> task 1 ---> repartition topic    topic. Its time is the stream time of that writer.

A watermark is the minimum over its inputs' times. An input is idle if it has had no record for the idle
timeout. An idle input follows the highest time that any input had one idle timeout ago, so it delays results
by at most that timeout. An input with a backlog is never skipped past its next record.

The channels of a topic that other applications write are derived in the same way, from their progress.
"""

from collections import deque
from collections.abc import Container, Mapping, Sequence
from typing import Final, NamedTuple
from zlib import crc32

from streamlog.record import TopicPartition
from streamlog.streams.rows.time_analysis import Lineage
from streamlog.streams.tasks.progress import NEVER, SavedTime, TimeProgress
from streamlog.streams.tasks.stream_time import UNLIMITED

HISTORY_STEPS: Final = 16
"""The resolution of a watermark's history, in steps per idle timeout."""
DEFAULT_IDLE_MS: Final = 5_000


class WatermarkInput(NamedTuple):
    """One input of a watermark.

    Attributes:
        time_ms: The event time that it has reached.
        active_ms: The wall-clock time of its last record.
        ceiling_ms: How far it can be skipped if it is idle.
        is_lagging: Whether it has unprocessed records, or windows that will close when idle, here or upstream.
    """

    time_ms: int
    active_ms: int
    ceiling_ms: int = UNLIMITED
    is_lagging: bool = False

    def is_idle(self, wall_ms: int, idle_ms: int) -> bool:
        """Return whether the input has had no record for `idle_ms`."""
        return self.active_ms == NEVER or not idle_ms or wall_ms - self.active_ms >= idle_ms


class Watermark:
    """A watermark, which never decreases."""

    def __init__(self) -> None:
        self._value_ms = -1
        self._history: deque[tuple[int, int]] = deque()
        """Wall-clock times within the idle timeout, and the highest event time at each."""
        self._aged_ms = -1
        """The highest event time one idle timeout ago."""

    def recall(self, inputs: Sequence[WatermarkInput]) -> None:
        """Rebuild the history from the inputs' committed progress, after a restart."""
        self._history.clear()
        for channel in sorted(inputs, key=lambda channel: channel.active_ms):
            if channel.time_ms > self._highest_ms:
                self._history.append((channel.active_ms, channel.time_ms))

    def advance(self, inputs: Sequence[WatermarkInput], wall_ms: int, idle_ms: int) -> int:
        """Return the watermark for the inputs' current state."""
        history = self._history
        highest_ms = max(channel.time_ms for channel in inputs)
        if highest_ms > self._highest_ms:
            if len(history) > 1 and wall_ms - history[-2][0] < idle_ms // HISTORY_STEPS:
                history.pop()
            history.append((wall_ms, highest_ms))
        while history and (not idle_ms or wall_ms - history[0][0] >= idle_ms):
            self._aged_ms = history.popleft()[1]
        lowest_ms = min(
            max(channel.time_ms, min(self._aged_ms, channel.ceiling_ms))
            if channel.is_idle(wall_ms, idle_ms)
            else channel.time_ms
            for channel in inputs
        )
        self._value_ms = max(self._value_ms, lowest_ms)
        return self._value_ms

    @property
    def _highest_ms(self) -> int:
        return self._history[-1][1] if self._history else self._aged_ms


class PartitionState(NamedTuple):
    """The progress of an input partition, and how many of its offsets are unprocessed."""

    progress: TimeProgress
    lag: int


def clock_key(name: str) -> str:
    """Return the key of a step's stream time in `TimeProgress.clocks`. Offset metadata has little space."""
    return f"{crc32(name.encode()):x}"


class Upstream:
    """The progress of each repartition topic's writers, derived from a snapshot of all input partitions.

    The answers for a topic hold for the records after the end offset that it had when the snapshot was
    complete, because the writers had committed all earlier records together with their progress.
    """

    def __init__(
        self,
        senders: Mapping[str, Lineage],
        watermarked: Container[str],
        states: Mapping[TopicPartition, PartitionState],
        others: Mapping[str, list[WatermarkInput]],
        is_other: bool = False,
    ) -> None:
        """Wrap a snapshot of one application.

        Args:
            senders: The lineage of the records that it writes to each topic.
            watermarked: The topics that it reads with a watermark.
            states: Its input partitions.
            others: The channels of the input topics that other applications write.
            is_other: Whether the snapshot is taken by an application that reads this one's output.
        """
        self._senders, self._watermarked, self._states = senders, watermarked, states
        self._others, self._is_other = others, is_other
        self._bounds: dict[str, int] = {}
        self._partitions: dict[str, list[WatermarkInput]] = {}
        self._channels: dict[str, list[WatermarkInput]] = {}

    def bound(self, topic: str) -> int:
        """Return a time before which the existing input will add no record to a repartition topic."""
        if topic not in self._bounds:
            self._bounds[topic] = min(
                max(
                    max(state.progress.time_ms for _, state in inputs),
                    min(self._partition_bound(name, state) for name, state in inputs),
                )
                for inputs in self._writers(topic)
            )
        return self._bounds[topic]

    def channels(self, topic: str) -> list[WatermarkInput]:
        """Return the inputs of a repartition topic's watermark, one for each task that writes to it."""
        if topic not in self._channels:
            self._channels[topic] = [self._channel(topic, inputs) for inputs in self._writers(topic)]
        return self._channels[topic]

    def partitions(self, topic: str) -> list[WatermarkInput]:
        """Return the partitions of an input as the inputs of one watermark. Those with a backlog are not skipped."""
        if topic not in self._partitions:
            self._partitions[topic] = []
            for state in (state for tp, state in self._states.items() if tp.topic == topic):
                sources = self.sources(topic, state)
                ceiling_ms = -1 if state.lag else min(source.ceiling_ms for source in sources)
                self._partitions[topic].append(sources[0]._replace(ceiling_ms=ceiling_ms))
        return self._partitions[topic]

    def sources(self, topic: str, state: PartitionState) -> list[WatermarkInput]:
        """Return the inputs of a partition's watermark.

        Any producer can write to a topic that is not a repartition topic, so its own time is one of them.
        """
        if topic in self._senders and topic in self._watermarked:
            return self.channels(topic)
        progress, is_lagging = state.progress, state.lag > 0
        ceiling_ms = progress.bound_ms if is_lagging else UNLIMITED
        own = WatermarkInput(progress.time_ms, progress.active_ms, ceiling_ms, is_lagging)
        return [own, *self._others.get(topic, ())]

    def input(self, topic: str, state: PartitionState, can_hold: bool = True) -> WatermarkInput:
        """Return one partition as an input of its task's watermarks.

        Args:
            topic: The partition's topic.
            state: Its state.
            can_hold: Whether the task may have results that wait for the partition's watermark to catch up.
        """
        progress, sources = state.progress, self.sources(topic, state)
        ceiling_ms = min(source.ceiling_ms for source in sources)
        is_lagging = state.lag > 0 or any(source.is_lagging for source in sources)
        if progress.skips_idle:
            time_ms = max(progress.time_ms, progress.watermark_ms)
            if can_hold and any(other.time_ms > time_ms for other in self.partitions(topic)):
                # Later steps must wait for the results that it will release.
                ceiling_ms = min(ceiling_ms, time_ms)
            return WatermarkInput(time_ms, progress.active_ms, ceiling_ms, is_lagging)
        if topic not in self._watermarked:
            return WatermarkInput(progress.time_ms, progress.active_ms, ceiling_ms, is_lagging)
        if state.lag > 0 or (can_hold and any(source.time_ms > progress.watermark_ms for source in sources)):
            ceiling_ms = progress.watermark_ms
        active_ms = max(source.active_ms for source in sources)
        return WatermarkInput(progress.watermark_ms, active_ms, ceiling_ms, is_lagging)

    def _writers(self, topic: str) -> list[list[tuple[str, PartitionState]]]:
        """Return, for each task that writes to a topic, the input partitions that its records come from."""
        lineage = self._senders[topic]
        tasks: dict[int, list[tuple[str, PartitionState]]] = {}
        for tp, state in self._states.items():
            if tp.topic in lineage.topics:
                tasks.setdefault(tp.partition, []).append((tp.topic, state))
        return list(tasks.values())

    def _partition_bound(self, topic: str, state: PartitionState) -> int:
        if state.lag > 0:
            return state.progress.bound_ms
        return self.bound(topic) if topic in self._senders else UNLIMITED

    def _channel(self, topic: str, partitions: Sequence[tuple[str, PartitionState]]) -> WatermarkInput:
        lineage, key = self._senders[topic], clock_key(topic)
        saved = max(
            (state.progress.clocks.get(key, SavedTime(-1)) for _, state in partitions),
            key=lambda saved: saved.now_ms,
        )
        # In a chain, a task may be stopped before its watermark has caught up, or it may have no records
        # while others do. It must then hold readers back only if it can have results left to write.
        is_chained = self._is_other or not lineage.topics.isdisjoint(self._others)
        can_hold = lineage.holds_results or not is_chained
        inputs = [self.input(name, state, can_hold) for name, state in partitions]
        is_lagging = any(channel.is_lagging for channel in inputs)
        ceiling_ms = min(channel.ceiling_ms for channel in inputs)
        if ceiling_ms < UNLIMITED:
            is_unknown = lineage.is_foreign or (lineage.is_retimed and (is_lagging or not is_chained))
            ceiling_ms = -1 if is_unknown else ceiling_ms - lineage.delay_ms
        return WatermarkInput(
            saved.now_ms,
            saved.active_ms,
            min(ceiling_ms, saved.ceiling_ms if can_hold else UNLIMITED, self._held_from(lineage)),
            saved.has_open_windows or is_lagging,
        )

    def _held_from(self, lineage: Lineage) -> int:
        """Return the time from which another application holds results back until it gets newer records.

        Readers do not skip past it, just as a step does not skip `Lineage.held`.
        """
        if not self._is_other or not lineage.delay_ms:
            return UNLIMITED
        time_ms = max(
            self.input(tp.topic, state).time_ms
            for tp, state in self._states.items()
            if tp.topic in lineage.topics
        )
        return UNLIMITED if time_ms < 0 else time_ms - lineage.delay_ms
