"""The topology and the engine with which a rebuild processes an application's input again."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from streamlog.record import TopicPartition
from streamlog.streams.deployment.backfills import Backfills
from streamlog.streams.deployment.rebuilt_times import last_valid_ms
from streamlog.streams.deployment.upgrade import committed_times
from streamlog.streams.rows.topology import (
    Node,
    Operate,
    Subtopology,
    Topology,
    repartition_topic,
    upstream_of,
)
from streamlog.streams.running.engine import POLL_SECONDS, Engine, Recovery
from streamlog.streams.running.time_lags import BackfillMarker, TimeLags, lags_of
from streamlog.streams.running.topics import all_partitions
from streamlog.streams.steps.local_aggregate import LocalAggregate
from streamlog.streams.tasks.intake import TakenRecords
from streamlog.streams.tasks.join_buffer import JoinBuffer
from streamlog.streams.tasks.progress import TimeProgress

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.running.runnable import RunnableProgram
    from streamlog.streams.tasks.task import Task

REBUILD_SUFFIX: Final = "-__rebuild"
"""The suffix of the application name under which a rebuild runs. Its group and topics are deleted."""


class PartialTopology(Topology):
    """The steps that lead to some stores, with the same partitioning as in the whole program."""

    def __init__(self, program: RunnableProgram, cluster: Cluster, lasts: list[Node]) -> None:
        super().__init__()
        self._whole = program.topology
        before = upstream_of(lasts)
        self.nodes = [node for node in self._whole.nodes if node in before]
        self.stores = {
            name: (spec, node) for name, (spec, node) in self._whole.stores.items() if node in before
        }
        topics = set(cluster.topics)
        self._partitions = {
            topic: len(cluster.topic(topic)) for topic in topics.intersection(self._whole.inputs)
        }
        for name in self._whole.move_names:
            topic = repartition_topic(program.name, name)
            if topic in topics:
                self._partitions[repartition_topic(program.name + REBUILD_SUFFIX, name)] = len(
                    cluster.topic(topic)
                )

    def plan(self, application: str, partitions_of: Mapping[str, int]) -> list[Subtopology]:
        plans: list[Subtopology] = []
        for plan in self._whole.plan(application, {**self._partitions, **partitions_of}):
            nodes = [node for node in plan.nodes if node in self.nodes]
            sources = {
                topic: some
                for topic, all_of_them in plan.sources.items()
                if (some := [node for node in all_of_them if node in self.nodes])
            }
            sends = {move: topic for move, topic in plan.sends.items() if move in self.nodes}
            if nodes:
                plans.append(
                    msgspec.structs.replace(
                        plan, number=len(plans), nodes=nodes, sources=sources, sends=sends
                    )
                )
        return plans


def time_lags(replay: RunnableProgram, backfills: Backfills, until: Mapping[TopicPartition, int]) -> TimeLags:
    """Return the lags that make a replay up to some offsets accept the records of all backfills."""
    nodes = replay.topology.nodes
    topic_ids = {topic: replay.cluster.topic(topic).topic_id for topic in replay.topology.inputs}
    readable = end_offsets(replay.cluster, set(topic_ids)) if backfills.entries else {}
    markers = []
    for entry in backfills.entries:
        ends = {
            tp: min(end, until.get(tp, 0), entry.ends.get(topic_ids[tp.topic], {}).get(tp.partition, 0))
            for tp, end in readable.items()
        }
        markers.append(BackfillMarker(lags_of(nodes, backfills.extra_grace_ms(entry)), ends))
    return TimeLags(nodes, markers)


def lagging_opens(lags: TimeLags) -> dict[Node, Callable[[Task], Operate]]:
    """Return replacements for the `open` of the steps that lag, which apply the lag before a store is restored."""

    def open_lagging(node: Node, open: Callable[[Task], Operate], task: Task) -> Operate:
        operate = open(task)
        if node.store is not None:
            store = task.store(node.store)
            task.track_time(node.store.name, store, node)  # so that it catches up without further records
            lags.add((node, task.partition), store)
        elif isinstance(operate, LocalAggregate) and operate.time not in task.stores.values():
            lags.add((node, task.partition), operate.time)
        return operate

    return {
        node: partial(open_lagging, node, node.open) for marker in lags.markers for node in marker.lags_ms
    }


def end_offsets(cluster: Cluster, topics: set[str]) -> dict[TopicPartition, int]:
    if not topics:
        return {}
    with cluster.consumer(isolation_level="read_committed") as reader:
        return reader.end_offsets(all_partitions(cluster, topics))


class ReplayEngine(Engine):
    """An engine that reads up to the application's committed offsets and writes only to internal topics."""

    added_grace_ms: Mapping[str, int]
    """The duration by which the stream time of each store moves ahead with this rebuild."""
    lags: TimeLags

    def step(self, timeout: float = POLL_SECONDS) -> int:
        count = super().step(timeout)
        if self.lags.markers and self._recovery is Recovery.NONE and self.owns_all_partitions:
            has_moved = self._move_markers({})
            return count or int(has_moved)
        return count

    def _assign(
        self, added: Mapping[TopicPartition, TimeProgress], first_offsets: Mapping[TopicPartition, int]
    ) -> None:
        super()._assign(added, first_offsets)
        if self.lags.markers and self.tasks:
            self._move_markers(first_offsets)

    def _move_markers(self, polled: Mapping[TopicPartition, int]) -> bool:
        """Advance the ends of backfills. `polled` has the first offsets of records that are not in the buffers yet."""
        reader = self._reader
        offsets = {tp: polled.get(tp, reader.offset(tp)) for tp in reader.buffers}
        for tp, buffer in reader.buffers.items():
            if tp.topic not in self._timing.moves:
                buffer.stop_offset = self.lags.next_stop(tp, offsets[tp])
        return self.lags.advance(self.plans, offsets, lambda tp: reader.end_offsets([tp])[tp])

    def _work(self, taken: dict[TopicPartition, TakenRecords], wall_ms: int) -> bool:
        # The loops of a join follow the timestamps without a lag, so its time may only advance after the batch.
        joins = [time for time in self.lags.times.values() if time.lag_ms and isinstance(time, JoinBuffer)]
        for time in joins:
            time.limit_ms = -1
        is_done = super()._work(taken, wall_ms)
        for time in joins:
            time.limit_ms = time.end_limit_ms
        return is_done

    def is_caught_up(self, ends: dict[TopicPartition, int]) -> bool:
        """At the end of the input, also close the windows that the application has closed.

        Its stream time can be ahead of the input, as after its grace period has grown. It will not emit those
        windows again, so their results must be among the rebuilt ones.
        """
        if self.lags.markers or not super().is_caught_up(ends):
            return False
        for name, times in self._final_times.items():
            behind = [
                task
                for task in self.tasks.values()
                if name in task.stores and task.stores[name].now_ms < times.get(task.partition, -1)
            ]
            for task in behind:
                task.stores[name].next_now_ms = times[task.partition]
            if behind:  # later stores must get these results first
                return False
        return True

    @cached_property
    def _final_times(self) -> dict[str, dict[int, int]]:
        """The application's valid stream time in each partition of each store that has final results."""
        application = self.program.name.removesuffix(REBUILD_SUFFIX)
        stores = [node.parents[0].store for node in self.program.topology.nodes if node.kind == "final"]
        return {
            store.name: {
                partition: time_ms + self.added_grace_ms.get(store.name, 0)
                for partition, time_ms in committed_times(self.cluster, application, store.name).items()
                if 0 <= time_ms <= last_valid_ms(self.program, store.name)
            }
            for store in filter(None, stores)
        }

    def _send(self, producer: Any) -> None:
        for task in self.tasks.values():
            moves = set(task.plan.sends.values())
            task.sends = [send for send in task.sends if send.topic in moves]
        self.faults.letters.clear()
        super()._send(producer)
