"""Apply the remedies of `streams.deployment` to a persistent query, while it is paused in every process."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from msgspec.structs import replace

from streamlog.errors import TopologyChangedError
from streamlog.sql.conversions import collecting, combined
from streamlog.sql.persistent.catalogue.status import (
    DROPPED,
    HEALTHY,
    LATE_KINDS,
    MISSED,
    QueryStatus,
)
from streamlog.sql.persistent.common.flows import GRACE_MS
from streamlog.sql.persistent.planner import query_of, sources_of
from streamlog.sql.persistent.workers.error_policy import QueryFaults
from streamlog.sql.persistent.workers.query_group import SESSION_MS
from streamlog.sql.persistent.workers.worker import QueryHooks
from streamlog.streams.for_sql.deployment import (
    ACCEPT,
    Backfills,
    Finding,
    Kind,
    Obstacle,
    PendingEdits,
    deployment_of,
    find_obstacle,
    grace_period_ms,
    has_lost_rows,
    note_unknown_groups,
)
from streamlog.streams.for_sql.programs import upstream_of
from streamlog.streams.for_sql.running import (
    Engine,
    accept_finding,
    await_killed_rebuild,
    finish_interrupted_swap,
    has_replayable_input,
    has_unread_input,
    process_unread_input,
    rebuild,
    run,
)
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry
lazy from streamlog.streams.for_sql.deployment import Deployment

ALLOW_LOSS: Final = "allow_loss"
"""The option that lets a rebuild use incomplete input."""
INCLUDE_LATE: Final = "include_late"


class _EditHooks(QueryHooks):
    """The hooks of a query while a statement changes its state."""

    def __init__(self, context: Context, entry: CatalogueEntry) -> None:
        super().__init__(context, entry.name)
        self._context, self._new = context, entry

    def on_publish(self) -> None:
        """Record that a table's rows are being replaced, until the statement stores its final entry."""
        entry = self._context.catalogue.find(self.name)
        if entry is not None and entry.is_paused and self.table_output is not None:
            self._context.catalogue.put(self.name, replace(entry, unfinished_query=self._new.query))
            if entry.create != self._new.create:
                self._context.restart_readers(entry)


class StoredState:
    """The state that the cluster holds for a query, as one version of that query sees it."""

    def __init__(self, context: Context, entry: CatalogueEntry) -> None:
        self._context = context
        self._entry = entry
        self._cluster = context.cluster
        hooks = _EditHooks(context, entry)
        self.program = context.planner.application(entry, hooks).program
        self._problems = HEALTHY
        self._faults = hooks.faults = QueryFaults(
            self._cluster, entry, sorted(self.program.topology.inputs), self._count
        )

    def _count(self, batch: QueryStatus) -> None:
        self._problems = self._problems.plus(batch)

    def deployment(self) -> Deployment:
        """Survey the cluster, as if no process ran the query."""
        deployment = deployment_of(self.program, self._cluster)
        deployment.facts = deployment.facts._replace(members=0)
        return deployment

    def refusals(self) -> list[Finding]:
        """Return the findings that keep this version from running."""
        return [finding for finding in self.deployment().plan().findings if not finding.is_safe]

    def obstacle(self, stores: Sequence[str] | None = None) -> Obstacle | None:
        """Return the reason why some stores, or the whole query, cannot be computed again."""
        deployment = self.deployment()
        topology = self.program.topology
        lasts = topology.nodes if stores is None else [topology.stores[name][1] for name in stores]
        return find_obstacle(
            self.program, self._cluster, deployment.parts, deployment.facts, upstream_of(lasts)
        )

    def can_reload(self, store: str) -> bool:
        """Return whether a table that is looked up can be read again as the unprocessed records must see it."""
        return self.obstacle([store]) is None and not has_lost_rows(self.program, store)

    @property
    def owns_table(self) -> bool:
        """Whether the query is the only one that fills a table, whose rows a rebuild can therefore replace."""
        entry = self._entry
        others = self._context.catalogue.entries().values()
        is_shared = any((other.into or "").upper() == entry.name.upper() for other in others)
        return entry.into is None and entry.declared.kind == "TABLE" and not is_shared

    def accept(self, *kinds: Kind) -> None:
        """Accept the findings of some kinds, as far as they allow it."""
        findings = [finding for finding in self.refusals() if finding.kind in kinds]
        if findings:
            note_unknown_groups(self.program, self._cluster)
        for name in dict.fromkeys(finding.name for finding in findings if ACCEPT in finding.remedies):
            accept_finding(self.program, name, None)

    def rebuild(self, allows_loss: bool, include_late: bool | None = None) -> bool:
        """Compute all stores again, and correct the query's table. Return False if there was nothing to compute."""
        finish_interrupted_swap(self.program)
        accepted: set[str | None] = set()
        while allows_loss and (obstacle := self.obstacle()) and obstacle.topic not in (None, *accepted):
            accepted.add(obstacle.topic)
            accept_finding(self.program, str(obstacle.topic), None)
        stores = list(self.deployment().parts.stores)
        if not stores and not self.owns_table:
            return False
        note_unknown_groups(self.program, self._cluster)  # until all results have been published
        self._problems = HEALTHY
        with collecting(self._faults.nulls):
            is_whole = rebuild(self.program, stores, publish=self.owns_table, include_late=include_late)
        if self.owns_table:
            update = self._with_new_problems if is_whole else self._with_new_late_records
            self._context.statuses.update(self._entry.name, update)
        return has_replayable_input(self.program)

    def note_shorter_grace(self, before: CatalogueEntry) -> None:
        """Record the earlier GRACE PERIOD for the steps whose definitions do not show it, such as a top-N by window."""
        graces = (query_of(entry).grace_ms for entry in (before, self._entry))
        old_ms, new_ms = (GRACE_MS if grace_ms is None else grace_ms for grace_ms in graces)
        if old_ms <= new_ms:
            return
        deployment = self.deployment()
        backfills = Backfills(self._cluster, self.program.name, deployment.parts, deployment.facts.committed)
        for name, store in deployment.parts.stores.items():
            spec, node = self.program.topology.stores[name]
            if node.drops_late and spec.keep_ms is None and not grace_period_ms(name, store):
                backfills.add(name, old_ms)
        backfills.save()

    def prepare_backfill(self, allows_loss: bool) -> None:
        """Process all stored input, also in the queries before this one, so that a rebuild includes it."""
        context = self._context
        sources = [source.name for source in sources_of(query_of(self._entry))]
        context.catch_up_queries(context.planner.feeding(sources))
        if not has_unread_input(self.program):
            return
        if any(finding.remedies for finding in self.deployment().plan().findings):
            self.rebuild(allows_loss, include_late=True)
        self._problems = HEALTHY
        with collecting(self._faults.nulls):
            process_unread_input(self.program, recovers_late=self.owns_table)
        context.statuses.update(self._entry.name, lambda status: status.plus(self._problems))

    def _with_new_problems(self, status: QueryStatus) -> QueryStatus:
        """Replace the counts of problems by those of the rebuild, which writes no dead letters."""
        skipped = {kind: problem for kind, problem in status.skipped.items() if kind == MISSED}
        for kind, problem in self._problems.skipped.items():
            skipped = combined(
                skipped, {kind if kind in (*LATE_KINDS, *status.skipped) else DROPPED: problem}
            )
        return replace(status, skipped=skipped, nulls=self._problems.nulls)

    def _with_new_late_records(self, status: QueryStatus) -> QueryStatus:
        """Replace only the counts of late records, after a rebuild that has kept old windows.

        The other counts still apply to those windows. A further rebuild cannot recover their late records, so that
        advice must end. The warning `windows-not-rebuilt` has named them.
        """
        kept = {kind: problem for kind, problem in status.skipped.items() if kind not in LATE_KINDS}
        late = {kind: problem for kind, problem in self._problems.skipped.items() if kind in LATE_KINDS}
        return replace(status, skipped=kept | late)

    def drain(self) -> None:
        """Process the records that wait in repartition topics, without reading more input."""
        with suppress(TopologyChangedError, PendingEdits):  # The replacement may be the remedy.
            committed = self._cluster.consumer_group(self.program.name).offsets()
            ends = {
                tp: offset for tp, offset in committed.items() if tp.topic in self.program.topology.inputs
            }
            self.program.run.engine = Engine(self.program, self._cluster, ends)
            raise_signal = run(self.program, stop_at_end=True)
            raise_signal()


@contextmanager
def restoring_on_error(context: Context, entry: CatalogueEntry) -> Iterator[None]:
    """Wait until a paused query has left its group. If the block fails before it replaces rows, store `entry` again."""
    try:
        context.group(entry).wait_until_released()
        await_killed_rebuild(context.cluster, entry.name, SESSION_MS)
        yield
    except BaseException:
        if (context.catalogue.find(entry.name) or entry).unfinished_query is None:
            context.catalogue.put(entry.name, entry)
        raise


def describe_deleted_input(context: Context, topics: list[str]) -> str:
    """Return a sentence, with the period before it, for each topic whose first records a new query would lack."""
    cluster = context.cluster
    return "".join(
        f". It will lack the up to {count:,} records that have been deleted from {topic}"
        for topic in sorted(set(cluster.topics).intersection(topics))
        if (count := sum(part.log_start_offset for part in cluster.topic(topic)))
    )


def describe_loss(obstacle: Obstacle) -> str:
    """Return a sentence about what a rebuild would lose."""
    if obstacle.topic is None:
        return f"It cannot be rebuilt, because {obstacle.reason}"
    return f"A rebuild has only the records that remain: {obstacle.reason}"
