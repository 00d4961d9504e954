"""Bring persistent queries up to date before a SELECT reads their results, wherever they run.

    a worker of this process has all partitions    wait until it is idle
    other processes run it, or share it            wait for the offsets that their group commits
    no process runs it                             run it in the calling thread, up to the end of its input

If a process is killed during the wait, it leaves the group after the session timeout, and the last case
applies. A read-only cluster cannot run queries, so its result gets a warning instead.
"""

from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing, suppress
from functools import cached_property, lru_cache
from typing import Final, NamedTuple

from msgspec.structs import replace

from streamlog.client.rows import ResultWarning
from streamlog.client.services.internals import runtime_of
from streamlog.errors import AuthorizationError, SqlError, StreamlogTimeoutError, UnknownTopicOrPartitionError
from streamlog.sql import syntax
from streamlog.sql.execution import current_moment, seen_revisions, warn
from streamlog.sql.persistent.catalogue.entries import TOPIC
from streamlog.sql.persistent.planner import (
    Planner,
    can_hold_results,
    parsed_query,
    query_of,
)
from streamlog.sql.persistent.workers.query_group import Backlog, QueryGroup, edit_group, polling
from streamlog.sql.persistent.workers.supervisor import is_runnable, unfinished_sources
from streamlog.streams.for_sql.running import Committed, Writers
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.sql.persistent.catalogue.entries import Catalogue, CatalogueEntry
lazy from streamlog.sql.persistent.catalogue.status import QueryStatuses
lazy from streamlog.sql.persistent.common.lookups import has_total
lazy from streamlog.sql.persistent.common.volatility import clock_in_condition, never_expires
lazy from streamlog.sql.persistent.workers.chains import Chains
lazy from streamlog.sql.persistent.workers.supervisor import Workers
lazy from streamlog.sql.persistent.workers.worker import QueryWorker
lazy from streamlog.streams.for_sql.programs import Links

STALLED_MS_MAX: Final = 60_000
"""The time limit for other processes that commit nothing."""
READ_ONLY_STALLED_MS_MAX: Final = 10_000
RELEASE_MS_MAX: Final = 6_000
"""Longer than the idle timeout, after which results are emitted without a request."""
TRANSACTION_MS_MAX: Final = 25_000
"""Longer than the brokers take to abort the transaction of a process that was killed."""
FOREIGN_TRANSACTION_MS_MAX: Final = 1_000
"""The limit for the target of an INSERT query, where the transaction may be the caller's own."""
FETCH_WAIT_MS: Final = 10
"""On Kafka, a seek takes effect only after the pending fetch has returned."""


class _Chain(NamedTuple):
    """The state of the other queries that can release a query's results without giving it a record."""

    links: "Links"
    committed: dict[str, Committed]


class _Confirmed(NamedTuple):
    """The state in which a query was last found to be up to date."""

    revision: int
    group: QueryGroup
    ends: list[tuple[str, list[int]]]
    chain: _Chain
    assignment: "tuple[QueryWorker, int] | None"
    """The local worker that had all partitions, and the number of its rebalances."""


def describe_interruption(entry: CatalogueEntry) -> str:
    """Return the error message for a table that has rows of two versions."""
    return (
        f"the table {entry.name} is incomplete, because its edit or rebuild was interrupted. Repeat the old or the new "
        f"CREATE OR REPLACE, or run REBUILD {entry.name}"
    )


class CatchUp:
    """Brings queries up to date, and remembers how far they were to make the next check cheap."""

    def __init__(
        self,
        cluster: Cluster,
        catalogue: Catalogue,
        planner: Planner,
        statuses: QueryStatuses,
        workers: Workers,
        chains: Chains,
        group: Callable[[CatalogueEntry], QueryGroup],
    ) -> None:
        self.cluster = cluster
        self.catalogue = catalogue
        self.statuses = statuses
        self.workers = workers
        self._chains = chains
        self._group = group
        self._planner = planner
        self._confirmed: dict[str, _Confirmed] = {}

    def __call__(self, entries: Iterable[CatalogueEntry]) -> None:
        """Block until the queries, in order, have processed all existing records, and report their problems.

        Raises:
            StreamlogTimeoutError: Other processes run a query, and have made no progress for a minute.
            StreamlogError: A query failed, also after a restart.
        """
        done: set[str] = set()
        seen = seen_revisions.get()
        for entry in entries:
            if seen is not None and (key := entry.name.upper()) in (
                offsets := self.catalogue.log.latest.offsets
            ):
                seen.setdefault(key, offsets[key])
            if entry.is_paused and not self.await_edit(entry.name):
                self._check_paused(entry)
                continue
            with current_moment.set(None):  # a SELECT's moment must follow the query's results
                chain = self._check_chain(entry, done)
                while not self._catch_up(entry.name, chain):
                    pass
            done.add(entry.name)
            self._check_clock(entry)
            worker = self.workers.get(entry.name)
            # In this order, counts that are just being published are found in one place or the other.
            if (worker is not None and worker.has_unpublished) or self.statuses.existed(entry.name):
                warn(self.workers.status_of(entry.name).warnings(entry))

    def await_edit(self, name: str) -> bool:
        """Wait while the rows of a table are being replaced, and return whether they were.

        Raises:
            SqlError: The statement that replaced them was interrupted.
        """
        has_editor, has_waited, waits = True, False, polling(self.cluster)
        while (entry := self.catalogue.find(name)) is not None and entry.unfinished_query is not None:
            if not has_editor:
                raise SqlError(describe_interruption(entry))
            next(waits)
            has_editor = self._has_editor(entry)
            has_waited = True
        return has_waited

    def _has_editor(self, entry: CatalogueEntry) -> bool:
        return bool(QueryGroup(self.cluster, edit_group(entry.name), [TOPIC], "").runners())

    def _is_edited(self, entry: CatalogueEntry) -> bool:
        """Return whether a query is known to be paused by a statement that is still changing it."""
        with suppress(AuthorizationError):
            return entry.is_paused and self._has_editor(entry)
        return False

    def _check_paused(self, entry: CatalogueEntry) -> None:
        """Warn if a paused query has unprocessed input."""
        with (
            suppress(AuthorizationError, UnknownTopicOrPartitionError),
            self.cluster.consumer(
                isolation_level="read_committed", fetch_max_wait_ms=FETCH_WAIT_MS
            ) as consumer,
        ):
            if Backlog(self._group(entry), consumer).is_behind():
                state = "being edited" if self._is_edited(entry) else "paused"
                warn([ResultWarning(f"the result may be out of date: query {entry.name} is {state}", 0)])

    def _check_clock(self, entry: CatalogueEntry) -> None:
        """Warn if a table keeps rows that a condition on the current time would no longer select."""
        if (call := _clock_in_condition(entry.query or "")) is not None:
            target = entry.target(self.catalogue.find)
            if target is not None and target.declared.kind == "TABLE":
                warn([ResultWarning(f"query {entry.name}: {never_expires(call)}", 0)])

    def _check_chain(self, entry: CatalogueEntry, done: set[str]) -> _Chain:
        """Read the progress of the queries upstream, and warn of stopped ones that hold results back.

        Args:
            entry: The query that reads their output.
            done: The queries that have just been brought up to date.
        """
        links = self._chains.links(entry.name)
        if not links.writers or not can_hold_results(query_of(entry)):
            return _Chain(links, {})
        with closing(Writers(self.cluster, entry.name, links)) as writers:
            writers.refresh()
        for name in writers.holding_back():
            writer = None if name in done else self.catalogue.find(name)
            if writer is not None and writer.query and not self._group(writer).runners():
                state = f"{'paused' if writer.is_paused else 'not running'}; RESUME or TERMINATE it"
                state = "being edited" if self._is_edited(writer) else state
                message = f"query {entry.name} holds results back for query {name}, which is {state}"
                warn([ResultWarning(message, 0)])
        return _Chain(links, writers.committed)

    def _catch_up(self, name: str, chain: _Chain) -> bool:
        """Bring one query up to date. Return False if its entry changed in the meantime."""
        known = self._confirmed.get(name)
        if known is not None and known.revision != self.catalogue.revision(name):
            known = None
        if known and known.chain == chain and known.ends == known.group.input_ends():
            return True
        self._confirmed.pop(name, None)
        entry, revision = self.catalogue.versioned(name)
        if entry is None or not is_runnable(entry):
            return not self.await_edit(name)
        group = self._group(entry) if known is None else known.group
        ends = group.input_ends()
        with ExitStack() as resources:
            wait = _Wait(self, entry, revision, group, resources)
            if not wait.until_processed():
                return self.catalogue.revision(name) == revision
            if (worker := self.workers.get(name)) is not None:
                worker.wait_until_applied()
            assignment = None if wait.owner is None else (wait.owner, wait.owner.assignments)
            is_known = assignment is not None and known is not None and known.assignment == assignment
            if not is_known or self.workers.is_remote:
                wait.until_visible()
            if not wait.has_warned:
                self._confirmed[name] = _Confirmed(revision, group, ends, chain, assignment)
        return self.catalogue.revision(name) == revision


@lru_cache(1024)
def _clock_in_condition(text: str) -> syntax.Call | None:
    return clock_in_condition(parsed_query(text))


class _Wait:
    """One wait for one revision of a query.

    Attributes:
        owner: The local worker that processed the records, if it had all partitions.
        has_warned: Whether the result may be out of date, so that the next SELECT must wait again.
    """

    def __init__(
        self, queries: CatchUp, entry: CatalogueEntry, revision: int, group: QueryGroup, resources: ExitStack
    ) -> None:
        self._cluster = queries.cluster
        self._catalogue = queries.catalogue
        self._statuses = queries.statuses
        self._workers = queries.workers
        self._await_edit = queries.await_edit
        self._entry = entry
        self._revision = revision
        self._group = group
        self._resources = resources
        self.owner: QueryWorker | None = None
        self.has_warned = self._has_restarted = False
        self._waited_ms = self._progress_ms = 0
        query = query_of(entry)
        # No offset shows whether the row of an aggregate without input has been written.
        may_lack_row = has_total(query) and not any(group.high_watermarks([group.output]).values())
        self._needs_release = (can_hold_results(query) or may_lack_row) and not self._workers.is_read_only
        self._request: tuple[int, int] | None = None
        """The number of the request for the results that are held back, and when it was written."""

    @cached_property
    def _consumer(self) -> Consumer:
        consumer = self._cluster.consumer(isolation_level="read_committed", fetch_max_wait_ms=FETCH_WAIT_MS)
        return self._resources.enter_context(consumer)

    @cached_property
    def _backlog(self) -> Backlog:
        return Backlog(self._group, self._consumer)

    def until_processed(self) -> bool:
        """Wait until the existing records are processed. Return False if they will not be."""
        for waited_ms in polling(self._cluster):
            self._waited_ms = waited_ms
            if self._catalogue.revision(self._entry.name) != self._revision:
                break
            worker = self._workers.get(self._entry.name)
            if worker is not None and worker.revision != self._revision:
                worker = None
            if worker is not None and worker.is_running:
                if self._follow(worker):
                    return True
            elif worker is not None and worker.failure is not None and self._has_restarted:
                raise worker.failure
            elif self._group.runners():
                self._workers.forget_stores(self._entry.name)
                if self._is_processed():
                    return True
                if self._is_stalled():
                    break
            elif sources := unfinished_sources(self._catalogue, self._entry):
                self._await_edit(sources[0])
            elif self._workers.is_read_only:
                return self._check_stopped()
            elif self._run_here(worker):
                return True
        return False

    def _follow(self, worker: QueryWorker) -> bool:
        """Wait briefly for a worker of this process, and return whether the records are processed."""
        if worker.wait_until_idle() and worker.owns_all:
            self.owner = worker
            return True
        # A worker without an engine may still refuse to run, or be filling its table's topic again.
        return worker.is_running and worker.app.program.run.engine is not None and self._is_processed()

    def _run_here(self, previous: QueryWorker | None) -> bool:
        """Start the query in this process, and return whether the records are processed."""
        if previous is not None and previous.failure is not None and not previous.is_inline:
            self._has_restarted = True
            self._workers.start([self._entry])
            return False
        worker = self._workers.run_inline(self._entry.name, self._is_processed)
        if worker is None or not worker.is_complete:
            return False
        self.owner = worker if worker.owns_all else None
        return True

    def _is_processed(self) -> bool:
        """Return whether the group as a whole has processed the records and emitted their results."""
        before = self._backlog.committed
        is_processed = self._backlog.is_processed()
        if self._backlog.committed != before:
            self._progress_ms = self._waited_ms
        if is_processed and self._needs_release:
            if not self._is_released():
                return False
            self._needs_release = False
            self._backlog.recheck_repartitioned()
            return self._backlog.is_processed()
        return is_processed

    def _is_released(self) -> bool:
        """Request the results that only wait for idle partitions, and return whether to stop waiting."""
        name = self._entry.name
        now_ms = runtime_of(self._cluster).clock.monotonic_ms()
        if self._request is None:
            try:
                self._statuses.update(name, lambda status: replace(status, requested=status.requested + 1))
            except AuthorizationError:
                self._warn("can hold results back for idle partitions, and this user may not request them")
                return True
            self._request = self._statuses.get(name).requested, now_ms
        number, since_ms = self._request
        assigned = [str(tp) for member in self._group.runners() for tp in member.assignment]
        released = self._statuses.get(name).released
        if assigned and all(released.get(tp, 0) >= number for tp in assigned):
            return True
        if now_ms - since_ms < RELEASE_MS_MAX:
            return False
        self._warn("has not confirmed that it emitted the results that wait for idle partitions")
        return True

    def _is_stalled(self) -> bool:
        """Return whether a read-only cluster should stop waiting. Any other cluster raises an error then."""
        limit_ms = READ_ONLY_STALLED_MS_MAX if self._workers.is_read_only else STALLED_MS_MAX
        if self._waited_ms - self._progress_ms < limit_ms:
            return False
        problem = f"runs in another process, which has made no progress for {limit_ms // 1000} s"
        if not self._workers.is_read_only:
            raise StreamlogTimeoutError(
                f"query {self._entry.name} {problem}; repeat the statement, or stop that process"
            )
        self._warn(problem)
        return True

    def _check_stopped(self) -> bool:
        """Return whether a query that no process runs is up to date, and warn otherwise."""
        if self._backlog.is_processed():
            return True
        error = self._statuses.get(self._entry.name).error
        self._warn("is not running" if error is None else f"has failed ({error})")
        return False

    def until_visible(self) -> None:
        """Wait until no open transaction hides committed results. Warn if one remains.

        A transaction's offsets can become visible before its records, and the last transaction of a process
        that was killed stays open until it times out.
        """
        ends = self._group.high_watermarks([self._group.output])
        limit_ms = TRANSACTION_MS_MAX if self._entry.into is None else FOREIGN_TRANSACTION_MS_MAX
        waits = polling(self._cluster)
        while ends and any(end < ends[tp] for tp, end in self._consumer.end_offsets(list(ends)).items()):
            if next(waits) >= limit_ms:
                self._warn(f"writes to {self._group.output}, where a transaction is still open")
                return

    def _warn(self, problem: str) -> None:
        self.has_warned = True
        warn([ResultWarning(f"the result may be out of date: query {self._entry.name} {problem}", 0)])
