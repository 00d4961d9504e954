"""Run the lookups of a new program on the existing input, without output, to learn whether they find their rows.

Only the join knows which key and time each record needs, and so whether a gap in its table affects any.
"""

from typing import Final

from streamlog.streams.rows.error_policy import Faults
from streamlog.streams.running.copartitioning import Copartitioning
from streamlog.streams.running.main_loop import run
from streamlog.streams.running.planning import plan_topology
from streamlog.streams.running.replay import PartialTopology, ReplayEngine, end_offsets
from streamlog.streams.running.reset import delete_topics, replaying
from streamlog.streams.steps.joins.lookup_node import LookupNode
lazy from streamlog.streams.running.runnable import RunnableProgram

TRIAL_SUFFIX: Final = "-__trial"
"""The suffix of the application name under which a trial runs. Its group and topics are deleted."""


class _Unreported(Faults):
    """Skips the records that fail or are late. The real run reports them."""

    def judge(self, *_: object, **__: object) -> None:
        pass

    judge_tick = drop_late = judge


def has_missing_versions(program: RunnableProgram) -> bool:
    """Return whether an existing record needs a row that compaction may have removed. This uses the program up."""
    cluster = program.cluster
    program.name += TRIAL_SUFFIX
    program.hooks.faults = faults = _Unreported(cluster, program.name, "skip", None)
    plan_topology(program, cluster)
    copartitioning = Copartitioning(program, cluster)  # first, because it can add steps
    lookups = [node for node in program.topology.nodes if isinstance(node, LookupNode)]
    again = replaying(program, PartialTopology(program, cluster, [*lookups]))
    copartitioning.share_with(again.name)
    until = end_offsets(cluster, set(again.topology.inputs))
    delete_topics(again, cluster, again.topology.stores)  # left over from an interrupted trial
    try:
        again.run.engine = engine = ReplayEngine(again, cluster, until, copartitioning)
        engine.added_grace_ms = {}
        run(again, stop_at_end=True)()
    finally:
        delete_topics(again, cluster, again.topology.stores)
        delete_topics(program, cluster, ())
    return faults.has_missing_versions
