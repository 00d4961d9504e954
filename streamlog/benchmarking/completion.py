"""Decide from committed offsets when a pipeline finished each input record.

    input --stage--> intermediate topic --stage--> ... --> output

A stage has finished a record when its group commits a later offset. What it derived from the record is in the
intermediate topics by then, so the record is complete once the later stages have finished all that those
topics held at that time. Records need no IDs, so steps may filter, split, combine and rekey them.

With one stage, the time is exact. With several it is an upper bound, because a record waits for the others
of its commit, even if it was filtered out.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterator
from math import inf
from typing import NamedTuple

from streamlog.record import TopicPartition


class Stage(NamedTuple):
    """A consumer group's work on one topic."""

    group: str
    topic: str
    writes: frozenset[str] | None = None
    """The topics that it writes to, or None if they are unknown."""


class Timeline:
    """The history of an offset that starts at 0 and only increases."""

    def __init__(self) -> None:
        self.times, self.offsets = [-inf], [0]

    def add(self, time: float, offset: int) -> bool:
        """Record the current offset, and return whether it has increased."""
        if offset <= self.offsets[-1]:
            return False
        self.times.append(time)
        self.offsets.append(offset)
        return True

    def at(self, time: float) -> int:
        """Return the offset at a time."""
        return self.offsets[bisect_right(self.times, time) - 1]

    def reached(self, offset: int) -> float:
        """Return when an offset was reached, or infinity."""
        return self.times[bisect_left(self.offsets, offset)] if offset <= self.offsets[-1] else inf


class History:
    """The observed offsets of a pipeline that reads `topic`. An unfinished record has the time infinity.

    Attributes:
        commits: The committed offsets, by group and partition.
        ends: The offset after the last record in each partition of the intermediate topics.
    """

    def __init__(self, topic: str) -> None:
        self.topic = topic
        self.stages: set[Stage] = set()
        self.commits: dict[tuple[str, TopicPartition], Timeline] = defaultdict(Timeline)
        self.ends: dict[TopicPartition, Timeline] = defaultdict(Timeline)

    def finished(self, partition: int, end: int) -> float:
        """Return when the pipeline finished the records of an input partition below an offset."""
        return self._passed(self.topic, {TopicPartition(self.topic, partition): end}, -inf, frozenset())

    def times(self, partition: int, end: int) -> list[float]:
        """Return when it finished each of those records."""
        tp = TopicPartition(self.topic, partition)
        offsets = {offset for stage in self.stages for offset in self.commits[stage.group, tp].offsets}
        times: list[float] = []
        for offset in [*sorted(offset for offset in offsets if offset < end), end]:
            times += [self.finished(partition, offset)] * (offset - len(times))
        return times

    def lagging(self, input_ends: list[int]) -> Iterator[tuple[str, TopicPartition, int, int]]:
        """Yield the group, partition, committed offset and end offset wherever records are waiting."""
        ends = {TopicPartition(self.topic, number): end for number, end in enumerate(input_ends)}
        for tp, end in (ends | {tp: line.offsets[-1] for tp, line in self.ends.items()}).items():
            for stage in self.stages:
                if stage.topic == tp.topic and (offset := self.commits[stage.group, tp].offsets[-1]) < end:
                    yield stage.group, tp, offset, end

    def _passed(
        self, topic: str, ends: dict[TopicPartition, int], since: float, path: frozenset[str]
    ) -> float:
        """Return when the readers of a topic, and all stages after them, finished the records below `ends`."""
        result, path = since, path | {topic}
        for stage in (stage for stage in self.stages if stage.topic == topic):
            time = max(since, *(self.commits[stage.group, tp].reached(end) for tp, end in ends.items()))
            if time == inf:
                return inf
            written: dict[str, dict[TopicPartition, int]] = defaultdict(dict)
            for tp, line in self.ends.items():
                is_next = tp.topic not in path and (stage.writes is None or tp.topic in stage.writes)
                if is_next and (end := line.at(time)):
                    written[tp.topic][tp] = end
            later = (self._passed(name, offsets, time, path) for name, offsets in written.items())
            result = max(result, time, *later)
        return result
