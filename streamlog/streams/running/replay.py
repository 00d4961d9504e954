"""The topology and the engine with which a rebuild processes an application's input again."""

from collections.abc import Mapping
from functools import cached_property
from typing import Any, Final

import msgspec

from streamlog.record import TopicPartition
from streamlog.streams.deployment.backfills import Backfills
from streamlog.streams.deployment.rebuilt_times import last_valid_ms
from streamlog.streams.deployment.upgrade import committed_times
from streamlog.streams.rows.topology import (
    Node,
    Subtopology,
    Topology,
    repartition_topic,
    upstream_of,
)
from streamlog.streams.running.engine import Engine
from streamlog.streams.running.first_pass import backfill_lags
from streamlog.streams.running.time_lags import TimeLags
from streamlog.streams.running.topics import all_partitions
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.running.runnable import RunnableProgram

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
    readable = end_offsets(replay.cluster, set(replay.topology.inputs)) if backfills.entries else {}
    ends = {tp: min(end, until.get(tp, 0)) for tp, end in readable.items()}
    return backfill_lags(replay, replay.cluster, backfills, ends)


def end_offsets(cluster: Cluster, topics: set[str]) -> dict[TopicPartition, int]:
    if not topics:
        return {}
    with cluster.consumer(isolation_level="read_committed") as reader:
        return reader.end_offsets(all_partitions(cluster, topics))


class ReplayEngine(Engine):
    """An engine that reads up to the application's committed offsets and writes only to internal topics."""

    added_grace_ms: Mapping[str, int]
    """The duration by which the stream time of each store moves ahead with this rebuild."""

    def is_caught_up(self, ends: dict[TopicPartition, int]) -> bool:
        """At the end of the input, also close the windows that the application has closed.

        Its stream time can be ahead of the input, as after its grace period has grown. It will not emit those
        windows again, so their results must be among the rebuilt ones.
        """
        if not super().is_caught_up(ends):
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
