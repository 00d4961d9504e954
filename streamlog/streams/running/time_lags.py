"""Hold stream time back until the records of a backfill have passed, in a rebuild or at the first start.

A stream time that lags by some duration is equivalent to a grace period that is longer by as much. The end of a
backfill travels through each task's steps like a marker:

    a source       passes it at the recorded offset, at which a batch ends
    a move         at the end offset that its topic had once all its writers had passed it
    other steps    after their parents. They drop their lag, and first commit the results that this releases

Records that follow the marker on one input while a step awaits it on another still get the longer grace period.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager

from streamlog.record import TopicPartition
from streamlog.streams.rows.topology import Node, RepartitionNode, Subtopology
from streamlog.streams.tasks.join_buffer import JoinBuffer
lazy from streamlog.streams.running.reader import InputReader
lazy from streamlog.streams.tasks.stream_time import StreamTime
lazy from streamlog.streams.tasks.task import Task

type TaskStep = tuple[Node, int]
"""A step, and the partition number of its task."""


def lags_of(nodes: Sequence[Node], extra_grace_ms: Mapping[str, int]) -> dict[Node, int]:
    """Return how far the stream time of each step must lag to extend the grace periods of some stores.

    Later steps lag too, so that they accept the results. A step whose state only expires, such as a deduplication,
    keeps its time unless its input is held back.
    """
    own: dict[Node, int] = {}
    for node in nodes:
        if node.store is not None and node.drops_late:
            own[node] = extra_grace_ms.get(node.store.name, 0)
            if node.kind == "aggregate" and isinstance(node.parents[0], RepartitionNode):
                own[node.parents[0].parents[0]] = own[node]  # its first half
    extra_ms: dict[Node, int] = {}
    is_held: dict[Node, bool] = {}
    for node in nodes:
        extra_ms[node] = max([own.get(node, 0), *(extra_ms[parent] for parent in node.time_parents)])
        holds_longer = node.holds_results and extra_ms[node] > 0
        is_held[node] = holds_longer or any(is_held[parent] for parent in node.time_parents)
    return {
        node: extra_ms[node]
        for node in nodes
        if extra_ms[node] and node.has_stream_time and (node.drops_late or is_held[node])
    }


class BackfillMarker:
    """The end of one backfill on its way through the steps.

    Attributes:
        lags_ms: The lag of each step until the marker reaches it.
        ends: The offset at which it is in each input partition, and in those of repartition topics once that is known.
        reached: The steps that it has reached.
        passed: Those of them that have committed all results from before it.
    """

    def __init__(self, lags_ms: Mapping[Node, int], ends: Mapping[TopicPartition, int]) -> None:
        self.lags_ms = lags_ms
        self.ends = dict(ends)
        self.reached: set[TaskStep] = set()
        self.passed: set[TaskStep] = set()


class TimeLags:
    """The lagging stream times of a run.

    Attributes:
        times: The stream time of each step that lags at first.
    """

    def __init__(self, nodes: Sequence[Node], markers: Sequence[BackfillMarker]) -> None:
        self._nodes = nodes
        self.markers = [marker for marker in markers if marker.lags_ms]
        self.times: dict[TaskStep, StreamTime] = {}

    def open(self, task: Task) -> None:
        """Apply the current lags to the steps of a task, before its stores are restored."""
        for node in {node for marker in self.markers for node in marker.lags_ms}.intersection(
            task.plan.nodes
        ):
            time = next((time for first, time in task.first_halves.values() if first is node), None)
            if node.store is not None:
                time = task.store(node.store)
                task.track_time(node.store.name, time, node)  # so that it catches up without further records
            if time is not None:
                self.times[node, task.partition] = time
                time.lag_ms = self._lag_ms((node, task.partition))

    @contextmanager
    def holding_joins(self) -> Iterator[None]:
        """Advance the time of joins only after a batch, because their loops follow the timestamps without a lag."""
        joins = [time for time in self.times.values() if time.lag_ms and isinstance(time, JoinBuffer)]
        for time in joins:
            time.limit_ms = -1
        yield
        for time in joins:
            time.limit_ms = time.end_limit_ms

    def follow(
        self,
        plans: Sequence[Subtopology],
        tasks: Collection[Task],
        reader: InputReader,
        polled: Mapping[TopicPartition, int],
    ) -> bool:
        """Move the markers as far as all processes have come, and end the next batches there. See `advance`.

        `polled` has the first offsets of records that are not in the buffers yet.
        """
        steps = {(node, task.partition) for task in tasks for node in task.plan.nodes}
        self.times = {step: time for step, time in self.times.items() if step in steps}
        offsets = {tp: polled.get(tp, reader.offset(tp)) for tp in reader.buffers}
        moves = {topic for plan in plans for topic in plan.sends.values()}
        for tp, buffer in reader.buffers.items():
            if tp.topic not in moves:
                buffer.stop_offset = self.next_stop(tp, offsets[tp])
        others = [
            tp
            for plan in plans
            for topic in plan.sources
            for number in range(plan.partitions)
            if (tp := TopicPartition(topic, number)) not in offsets
        ]
        offsets |= {
            tp: offset + progress.passed for tp, (offset, progress) in reader.committed(others).items()
        }
        return self.advance(plans, offsets, lambda tp: reader.end_offsets([tp])[tp])

    def _lag_ms(self, step: TaskStep) -> int:
        awaited = (marker for marker in self.markers if step not in marker.reached)
        return max((marker.lags_ms.get(step[0], 0) for marker in awaited), default=0)

    def next_stop(self, tp: TopicPartition, offset: int) -> int | None:
        """Return the offset of the next marker in an input partition, if there is one."""
        return min(
            (marker.ends[tp] for marker in self.markers if marker.ends.get(tp, 0) > offset), default=None
        )

    def advance(
        self,
        plans: Sequence[Subtopology],
        offsets: Mapping[TopicPartition, int],
        end_of: Callable[[TopicPartition], int],
    ) -> bool:
        """Move the markers, between two batches. Return whether any has moved.

        Args:
            plans: The planned topology.
            offsets: The offset up to which each partition has been processed.
            end_of: Returns the current end offset of a partition of a repartition topic.
        """
        partitions = {node: range(plan.partitions) for plan in plans for node in plan.nodes}
        topics = {node: topic for plan in plans for topic, nodes in plan.sources.items() for node in nodes}

        def has_arrived(marker: BackfillMarker, node: Node, number: int) -> bool:
            if node not in topics:
                return all((parent, number) in marker.passed for parent in node.time_parents)
            tp = TopicPartition(topics[node], number)
            if isinstance(node, RepartitionNode) and tp not in marker.ends:
                (writer,) = node.parents
                if not all((writer, other) in marker.passed for other in partitions[writer]):
                    return False
                marker.ends[tp] = end_of(tp) if tp in offsets else 0
            return offsets.get(tp, 0) >= marker.ends.get(tp, 0)

        steps = [(node, number) for node in self._nodes for number in partitions[node]]
        has_moved = False
        for marker in self.markers:
            for step in steps:
                if step not in marker.passed and has_arrived(marker, *step):
                    self._reach(marker, step)
                    has_moved = True
        self.markers = [marker for marker in self.markers if len(marker.passed) < len(steps)]
        return has_moved

    def _reach(self, marker: BackfillMarker, step: TaskStep) -> None:
        marker.reached.add(step)
        time = self.times.get(step)
        if time is not None:
            time.lag_ms = self._lag_ms(step)
            time.catch_up()
        if time is None or not time.is_behind:
            marker.passed.add(step)
