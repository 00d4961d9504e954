"""Connect the stream-table joins of an engine with its reader."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from streamlog.streams.rows.topology import Node, Subtopology
from streamlog.streams.running.topics import all_partitions
from streamlog.streams.steps.joins.lookup_context import LookupContext
from streamlog.streams.steps.joins.lookup_node import LookupNode
from streamlog.streams.steps.joins.rereading import Rereader
from streamlog.streams.tasks.task import Task

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.streams.rows.error_policy import Faults
    from streamlog.streams.rows.time_analysis import Timing
    from streamlog.streams.running.reader import InputReader
    from streamlog.streams.running.runnable import RunnableProgram
    from streamlog.streams.tasks.resent_records import ResentRecords


def lookup_contexts(
    program: RunnableProgram, cluster: Cluster, timing: Timing, reader: InputReader, resent: ResentRecords
) -> dict[Node, LookupContext]:
    """Create the context of each stream-table join."""

    def new_task(faults: Faults) -> Task:
        plan = Subtopology(0, 1, [], {}, {})
        return Task(plan, 0, faults, None, None, timing, lambda task, node, operate: operate, resent, {})

    rereader = Rereader(cluster, new_task, reader.prepared, reader.consumer.note_alive)
    return {
        node: LookupContext(node, rereader, timing, lambda: reader.first_written_ms)
        for node in program.topology.nodes
        if isinstance(node, LookupNode)
    }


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
