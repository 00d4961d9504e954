"""Start an application whose edit has added stores, aggregates or outputs, by computing those first.

Several processes of the new version may start together. Only one of them does the work, while the others wait for a
lock and then find nothing left to do. A start is refused only under that lock, because the work can look like a fault.
"""

from functools import partial

from streamlog.streams.deployment.changelog_swap import finish_swap
from streamlog.streams.deployment.comparison import other_version
from streamlog.streams.deployment.findings import COMPUTED
from streamlog.streams.deployment.refusal import refusal
from streamlog.streams.running.edit_lock import ASSIGNMENT_SECONDS, rebuild_lock
from streamlog.streams.running.engine import Engine, Recovery, TopicsChanged
from streamlog.streams.running.planning import deployment_of
from streamlog.streams.running.reset import rebuild
from streamlog.streams.running.topics import make_computed_outputs
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.running.runnable import RunnableProgram


class EditedEngine(Engine):
    """An engine that corrects the outputs of its tables before it processes a record."""

    def correct_outputs(self) -> None:
        assert self._deployment is not None
        if not self._deployment.outputs.outdated:
            return
        with self._runner.active():
            self._recovery = Recovery.RESTORE  # so that an error leaves no checkpoint
            while not self.owns_readable:
                try:
                    self._reader.gather(ASSIGNMENT_SECONDS, 1)
                except TopicsChanged:
                    self._recovery = Recovery.REPLAN
                    self.reopen()
            if not self.owns_all_partitions:
                raise refusal(self.program, [other_version(self.program.name, "outputs")])
            create = partial(make_computed_outputs, self.program, self.cluster, self.plans)
            self._deployment.outputs.correct(self.tasks.values(), create)
            self._recovery = Recovery.NONE


def start_edited(program: RunnableProgram, cluster: Cluster) -> Engine:
    """Return a new engine whose stores and outputs cover all the input that has been processed."""
    with rebuild_lock(program, cluster):
        deployment = deployment_of(program, cluster)
        if (swap := deployment.facts.recorded.swap) is not None and swap.is_automatic:
            finish_swap(cluster, program.name, swap)
            deployment = deployment_of(program, cluster)
        plan = deployment.plan()
        if not plan.can_run:
            raise refusal(program, plan.findings)
        if stores := [finding.name for finding in plan.findings if finding.kind in COMPUTED]:
            rebuild(program, stores, publish=True, is_automatic=True)
        program.run.applies_edits = True
        try:
            engine = EditedEngine(program, cluster)
            try:
                engine.correct_outputs()
            except BaseException:
                engine.close()
                raise
        finally:
            program.run.applies_edits = False
        return engine
