"""Connect the stream-table joins of an engine with its reader."""

from collections.abc import Collection
from contextlib import suppress
from typing import Final

from streamlog.client.services.derived_topics import DerivedTopics
from streamlog.errors import InvalidPartitionsError
from streamlog.streams.rows.topology import Node, Subtopology
from streamlog.streams.running.topics import WINDOWED_CHANGELOG, all_partitions, input_topics
from streamlog.streams.steps.joins.lookup_context import LookupContext
from streamlog.streams.steps.joins.lookup_node import LookupNode
from streamlog.streams.steps.joins.rereading import Rereader
from streamlog.streams.tasks.task import Task
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.rows.error_policy import Faults
lazy from streamlog.streams.rows.time_analysis import Timing
lazy from streamlog.streams.running.reader import InputReader
lazy from streamlog.streams.running.runnable import RunnableProgram
lazy from streamlog.streams.tasks.resent_records import ResentRecords

REPLACED_ROWS: Final = {
    **WINDOWED_CHANGELOG,
    "min.compaction.lag.ms": str(2**62),
    "max.compaction.lag.ms": str(2**63 - 1),  # the cluster's default may be below the minimum
}
"""Only a vacuum compacts the topic; see `tasks/replaced_rows.py`."""


def lookup_contexts(
    program: RunnableProgram, cluster: Cluster, timing: Timing, reader: InputReader, resent: ResentRecords
) -> dict[Node, LookupContext]:
    """Create the context of each stream-table join, and the topics for replaced rows."""

    def new_task(faults: Faults) -> Task:
        plan = Subtopology(0, 1, [], {}, {})
        return Task(plan, 0, faults, None, None, timing, lambda task, node, operate: operate, resent, {})

    rereader = Rereader(cluster, new_task, reader.prepared, reader.consumer.note_alive)

    def is_buffered(topics: set[str]) -> bool:
        return any(len(buffer) for tp, buffer in reader.buffers.items() if tp.topic in topics)

    contexts: dict[Node, LookupContext] = {}
    for plan in timing.plans:
        for join in (node for node in plan.nodes if isinstance(node, LookupNode)):
            context = contexts[join] = LookupContext(join, rereader, timing, is_buffered)
            is_on_cycle = not timing.lineages[join].topics.isdisjoint(timing.ordered - timing.awaited)
            join.is_reordered = is_on_cycle or context.has_written_times
            if (spec := join.replaced_rows) is not None:
                _ensure_log(program, cluster, program.log_topic(spec), plan.partitions)
    return contexts


def _ensure_log(program: RunnableProgram, cluster: Cluster, topic: str, partitions: int) -> None:
    DerivedTopics(cluster, input_topics(program)).ensure(topic, partitions, REPLACED_ROWS)
    if len(cluster.topic(topic)) < partitions:
        with suppress(InvalidPartitionsError):  # another process has just added them
            cluster.topic(topic).add_partitions(partitions)


def assign_lookups(
    contexts: Collection[LookupContext], program: RunnableProgram, cluster: Cluster, reader: InputReader
) -> None:
    """Notify the joins of a rebalance."""
    if not contexts:
        return
    committed = reader.committed(all_partitions(cluster, program.topology.inputs))
    offsets = {tp: offset for tp, (offset, _) in committed.items()}
    for context in contexts:
        context.assign(reader.buffers.keys(), offsets)
