"""Chooses the records of each batch, and the watermarks that apply to it.

Before each batch, the scheduler takes a snapshot of all partitions that event time depends on. It first reads
the progress that other processes have committed, and then the end offsets. Everything that those processes had
written to a repartition topic is therefore below its end offset. The same holds for the topics that other
applications write.
"""

from bisect import bisect_left
from collections.abc import Mapping

from msgspec.structs import replace

from streamlog.client.services.internals import runtime_of
from streamlog.record import TopicPartition
from streamlog.streams.rows.topology import reached
from streamlog.streams.running.row_order import RowOrder
from streamlog.streams.running.topics import all_partitions
from streamlog.streams.running.writers import Writers, high_watermarks
from streamlog.streams.tasks.input_delay import InputDelay
from streamlog.streams.tasks.intake import Frontier, TakenRecords, take_all, take_in_order
from streamlog.streams.tasks.progress import Route, SavedTime, TimeProgress, highest_times
from streamlog.streams.tasks.reorder_buffer import ReorderBuffer
from streamlog.streams.tasks.stream_time import UNLIMITED
from streamlog.streams.tasks.watermarks import PartitionState, Upstream, Watermark, WatermarkInput
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.rows.time_analysis import Timing
lazy from streamlog.streams.rows.topology import Node, Subtopology
lazy from streamlog.streams.running.reader import InputReader
lazy from streamlog.streams.running.runnable import RunnableProgram
lazy from streamlog.streams.steps.joins.lookup_context import LookupContext
lazy from streamlog.streams.tasks.task import Task
lazy from streamlog.streams.tasks.task_time import IdleTimeouts

type Tasks = Mapping[tuple[int, int], "Task"]


class Scheduler:
    """The event-time logic of one process.

    Attributes:
        is_shared: Whether this process's progress matters to other processes or applications.
    """

    def __init__(
        self,
        timing: Timing,
        reader: InputReader,
        program: RunnableProgram,
        cluster: Cluster,
        lookups: Mapping[Node, LookupContext],
    ) -> None:
        self._timing = timing
        self._reader = reader
        self._cluster = cluster
        self._writers = Writers(cluster, program.name, timing.links)
        self._senders = {topic: lineage for topic, (lineage, _) in timing.senders.items()}
        self._routes = self._published_routes()
        self._skipping = timing.skipping - timing.watermarked
        self._needs_states = bool(timing.watched or timing.skipping)
        self._batch_records = program.options.commit_records
        self._delay = InputDelay(program.options.input_delay_ms) if program.options.input_delay_ms else None
        self._delay_ms = program.options.input_delay_ms
        self._rows = RowOrder(timing, runtime_of(cluster).clock.wall_ms(), lookups)
        self._tracked: set[TopicPartition] = set()
        self._generation = -1
        """The reader's generation when `_tracked` was determined. Adding partitions causes a rebalance."""
        self._watermarks: dict[str | TopicPartition, Watermark] = {}
        """The watermark of each repartition topic, and of each partition that other applications write."""
        self._marks: dict[TopicPartition, tuple[int, int]] = {}
        """An end offset that has not been reached yet, and the watermark that applies from there."""
        self._ends: dict[TopicPartition, int] = {}
        self._written: dict[TopicPartition, int] = {}
        """The high watermarks of the inputs that other applications write. Not all below is readable yet."""
        self._states: dict[TopicPartition, PartitionState] = {}
        self.is_shared = False

    def close(self) -> None:
        self._writers.close()

    def _published_routes(self) -> dict[str, dict[str, Route]]:
        """Return `TimeProgress.routes` for each topic that is read, if other applications follow this one."""
        timing = self._timing
        lineages = {topic: lineage for topic, lineage in self._senders.items() if topic in timing.watermarked}
        return {
            topic: {
                name: Route(lineage.delay_ms, lineage.is_retimed or lineage.is_foreign, lineage.holds_results)
                for name, lineage in (lineages | timing.outputs).items()
                if topic in lineage.topics
            }
            for topic in (timing.readers if timing.outputs else ())
        }

    def take(
        self, tasks: Tasks, limit: int, wall_ms: int, timeouts: IdleTimeouts
    ) -> dict[TopicPartition, TakenRecords] | None:
        """Take up to `limit` records for each subtopology, and set the watermarks of the tasks.

        Return None if a rebalance interrupted this, in which case the caller should try again.
        """
        timing = self._timing
        buffers = self._reader.buffers
        if self._reader.is_rebalancing:
            return None
        if not buffers:
            return {}
        if not timing.tracked and len(timing.plans) == 1:
            return take_all(buffers, limit)
        if not self._snapshot(tasks):
            return None
        others = {topic: self._writers.channels(timing.links.feeds[topic]) for topic in timing.followed}
        upstream = Upstream(self._senders, timing.watermarked, self._states, others)
        unread = self._reader.unread(self._ends)
        bounds = self._admit(upstream, unread)
        table_ms = UNLIMITED
        if timing.links.tables and timeouts.holding_ms:  # a finite run comes after those of its writers
            table_ms = self._writers.table_bound(wall_ms)
            unread |= self._reader.unread(
                {tp: end for tp, end in self._written.items() if tp.topic in timing.links.tables}
            )
        watermarks = {
            topic: self._advance(topic, upstream.channels(topic), wall_ms, timeouts)
            for topic in timing.watermarked - timing.followed
        }
        for topic in self._skipping:
            watermarks[topic] = self._advance(topic, upstream.partitions(topic), wall_ms, timeouts)
        highest_ms = highest_times(state.progress for state in self._states.values())
        taken: dict[TopicPartition, TakenRecords] = {}
        for plan in timing.plans:
            if plan in timing.merged:
                taken |= self._take_merged(plan, unread, bounds, table_ms, limit, wall_ms)
            else:
                taken |= take_all(
                    {tp: buffer for tp, buffer in buffers.items() if tp.topic in plan.sources}, limit
                )
        for tp in taken:
            buffers[tp].active_ms = wall_ms
        for task in tasks.values():
            if task.plan in timing.tracked:
                inputs = {}
                for tp in self.partitions_of(task):
                    if tp.topic in watermarks:
                        self._pass_mark(tp, watermarks[tp.topic])
                    elif tp.topic in timing.watermarked:
                        sources = upstream.sources(tp.topic, self._state(tp, {}))
                        self._pass_mark(tp, self._advance(tp, sources, wall_ms, timeouts))
                    task.time.input_ms[tp.topic] = buffers[tp].time_ms
                    inputs[tp.topic] = upstream.input(tp.topic, self._state(tp, {}))
                task.time.prepare(inputs, wall_ms, timeouts)
                task.time.watermarks, task.time.highest_ms = watermarks, highest_ms
                if timing.skips_idle and highest_ms:
                    task.time.follow()
        if timing.followed:
            self._writers.log_stalls(
                timing.followed, max(buffer.time_ms for buffer in buffers.values()), wall_ms
            )
        return taken

    def partitions_of(self, task: Task) -> list[TopicPartition]:
        """Return a task's input partitions."""
        partitions = [TopicPartition(topic, task.partition) for topic in task.plan.sources]
        return [tp for tp in partitions if tp in self._reader.buffers]

    def progress(self, tasks: Tasks) -> dict[TopicPartition, TimeProgress]:
        """Return the progress to commit for each assigned partition that is tracked."""
        progress: dict[TopicPartition, TimeProgress] = {}
        for task in tasks.values():
            if task.plan in self._timing.tracked:
                clocks = task.time.saved()
                timers = {timer.key: timer.due_ms for timer in task.timers if timer.due_ms is not None}
                for tp in self.partitions_of(task):
                    progress[tp] = replace(self._progress(tp, clocks), timers=timers)
        return progress

    def _progress(self, tp: TopicPartition, clocks: dict[str, SavedTime]) -> TimeProgress:
        buffer = self._reader.buffers[tp]
        # Out of order, the timestamps in a repartition topic say nothing about the records that follow.
        is_unsorted = tp.topic in self._timing.moves and tp.topic not in self._timing.ordered
        bound_ms = -1 if is_unsorted else buffer.bound_ms
        done = buffer.done
        passed = 0
        if done:
            passed = max(0, self._reader.consumer.position(tp) - self._reader.offset(tp) - len(buffer))
        routes = self._routes.get(tp.topic)
        return TimeProgress(
            buffer.time_ms,
            bound_ms,
            buffer.active_ms,
            buffer.watermark_ms,
            done,
            clocks,
            passed,
            routes,
            skips_idle=tp.topic in self._skipping,
        )

    def _end(self, tp: TopicPartition) -> int:
        """Return the offset below which a partition has everything that its writers' progress covers."""
        return max(self._ends[tp], self._written.get(tp, 0))

    def _state(self, tp: TopicPartition, clocks: dict[str, SavedTime]) -> PartitionState:
        reader = self._reader
        lag = len(reader.buffers[tp]) + max(0, self._end(tp) - reader.consumer.position(tp))
        return PartitionState(self._progress(tp, clocks), lag)

    def _snapshot(self, tasks: Tasks) -> bool:
        """Update the end offsets and states, and read what the next batch needs. Return False after a rebalance."""
        timing = self._timing
        reader = self._reader
        buffers = reader.buffers
        generation = reader.generation
        if generation != self._generation:
            topics = {topic for plan in timing.tracked for topic in plan.sources}
            self._tracked = {
                *all_partitions(self._cluster, topics),
                *(tp for tp in buffers if tp.topic in topics),
            }
            self._generation = generation
        remote = reader.committed(self._tracked - buffers.keys() if self._needs_states else ())
        self.is_shared = bool(remote or timing.outputs)
        if timing.followed or timing.links.tables:
            self._writers.refresh()
            for topic in timing.followed | timing.links.tables:
                self._written |= high_watermarks(self._cluster, topic)
        self._ends = ends = reader.end_offsets([*remote, *(self._tracked & buffers.keys())])
        if timing.merged:
            reader.feed(ends)
        if reader.generation != generation or reader.is_rebalancing:
            return False
        self._states = {
            tp: PartitionState(progress, max(0, self._end(tp) - offset - progress.passed))
            for tp, (offset, progress) in remote.items()
        }
        if self._needs_states:
            for task in tasks.values():
                if task.plan in timing.tracked:
                    clocks = task.time.saved()
                    self._states |= {tp: self._state(tp, clocks) for tp in self.partitions_of(task)}
        return True

    def _admit(self, upstream: Upstream, unread: set[TopicPartition]) -> dict[TopicPartition, int]:
        """Admit the records that the snapshot covers, and return up to which time each partition has all."""
        timing = self._timing
        bounds = {}
        for topic in timing.senders:  # a topic's bound depends on those of earlier topics
            for tp, buffer in self._reader.buffers.items():
                if tp.topic != topic or not isinstance(buffer, ReorderBuffer):
                    continue
                if topic not in timing.awaited:
                    bounds[tp] = UNLIMITED
                    buffer.admit(UNLIMITED, UNLIMITED)
                elif tp in unread:
                    bounds[tp] = -1
                else:
                    bounds[tp] = upstream.bound(topic)
                    buffer.admit(self._ends[tp], bounds[tp])
                if tp in self._states:
                    self._states[tp] = self._state(tp, self._states[tp].progress.clocks)
        return bounds

    def _advance(
        self, key: str | TopicPartition, channels: list[WatermarkInput], wall_ms: int, timeouts: IdleTimeouts
    ) -> int:
        """Return the watermark that applies from the end offsets of a topic or partition on."""
        if key not in self._watermarks:
            self._watermarks[key] = Watermark()
            self._watermarks[key].recall(channels)
        idle_ms = timeouts.of(self._timing.is_holding(key if isinstance(key, str) else key.topic))
        return self._watermarks[key].advance(channels, wall_ms, idle_ms)

    def _pass_mark(self, tp: TopicPartition, watermark_ms: int) -> None:
        """Advance a partition's watermark as far as the records that have been taken allow."""
        buffer = self._reader.buffers[tp]
        offset = self._reader.offset(tp)
        current = self._end(tp), watermark_ms
        for end_offset, time_ms in (self._marks.pop(tp, current), current):
            if offset < end_offset:
                self._marks[tp] = end_offset, time_ms
                return
            buffer.watermark_ms = max(buffer.watermark_ms, time_ms)

    def _take_merged(
        self,
        plan: Subtopology,
        unread: set[TopicPartition],
        bounds: Mapping[TopicPartition, int],
        table_ms: int,
        limit: int,
        wall_ms: int,
    ) -> dict[TopicPartition, TakenRecords]:
        ranks = self._timing.ranks
        paused = self._paused_tasks(plan)
        buffers = {
            tp: buffer
            for tp, buffer in self._reader.buffers.items()
            if tp.topic in plan.sources and tp.partition not in paused
        }
        times = {tp: buffer.times(limit) for tp, buffer in buffers.items()}
        frontiers: list[Frontier] = [(table_ms, -1)] if table_ms < UNLIMITED else []
        complete_ms = {tp: table_ms for tp in buffers if tp.topic in self._timing.links.tables}
        for tp, buffer in buffers.items():
            if len(times[tp]) < buffer.available or (tp in unread and buffer.available == len(buffer)):
                complete_ms[tp] = times[tp][-1] if times[tp] else buffer.time_ms
            if tp in bounds:
                complete_ms[tp] = min(bounds[tp], complete_ms.get(tp, UNLIMITED))
                frontiers.append((bounds[tp], ranks[tp.topic]))
            elif tp in unread or buffer.available < len(buffer):
                frontiers.append((times[tp][-1] if times[tp] else buffer.time_ms, ranks[tp.topic]))
            if self._delay is not None and buffer.columns is not None and tp.topic not in self._timing.moves:
                count = bisect_left(
                    buffer.columns.offsets, self._delay.released_offset(tp, self._ends[tp], wall_ms)
                )
                if count < len(times[tp]):
                    frontiers.append((times[tp][count], ranks[tp.topic]))
                    del times[tp][count:]
        # A busy table always has rows that `input_delay` holds back, so records do not wait for those.
        frontiers += self._rows.apply(buffers, times, complete_ms, wall_ms - self._delay_ms)
        return take_in_order(buffers, times, min(frontiers, default=None), ranks, limit)

    def _is_loading_table(self, plan: Subtopology) -> bool:
        """Return whether a task of any process may be waiting for rows that come from a plan."""
        timing = self._timing
        states = self._states
        written = reached(plan.sends.values(), lambda topic: timing.readers[topic].sends.values())
        return not self._rows.awaited.isdisjoint(written) or any(
            not 0 <= rows.progress.time_ms <= events.progress.bound_ms
            for tp, rows in states.items()
            if tp.topic in written
            and (events := states.get(TopicPartition(timing.replayed.get(tp.topic, ""), tp.partition)))
            and events.lag
        )

    def _paused_tasks(self, plan: Subtopology) -> set[int]:
        """Return the tasks that must wait, because readers hold their records in memory until others catch up.

        A task that a reader is waiting for is never paused, because it is not ahead of that reader. Rows that
        events wait for can be ahead of those, so they are exempt.
        """
        slowest_ms = UNLIMITED
        # Each process may be one batch ahead, so that they can work in parallel.
        processes = -(-len(self._states) // len(self._reader.buffers))
        backlog_max = (max(1, processes) + 1) * self._batch_records
        for topic in self._timing.awaited.intersection(plan.sends.values()):
            lagging = [state for tp, state in self._states.items() if tp.topic == topic and state.lag]
            if sum(state.lag for state in lagging) > backlog_max and not self._is_loading_table(plan):
                slowest_ms = min(slowest_ms, *(state.progress.bound_ms for state in lagging))
        next_ms: dict[int, int] = {}
        for tp, state in self._states.items():
            if tp.topic in plan.sources and state.lag:
                next_ms[tp.partition] = min(next_ms.get(tp.partition, UNLIMITED), state.progress.bound_ms)
        return {partition for partition, time_ms in next_ms.items() if time_ms > slowest_ms}
