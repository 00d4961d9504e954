"""Keep the persistent queries of this process in line with the catalogue.

CREATE ... AS, RESUME and `run()` start a `QueryWorker`, and this process then keeps that query running until its
cluster is closed. A supervisor thread follows the catalogue topic. When any client pauses, resumes, replaces
or terminates the query, the supervisor stops the worker and starts one for the new revision.

A query that fails writes nothing from the failed batch. It is restarted by RESUME or by a SELECT.
"""

from collections.abc import Callable, Iterable
from typing import Final

from msgspec.structs import replace

from streamlog.client.services.internals import backend_of, is_reader, is_shared, runtime_of
from streamlog.errors import ClosedError, SqlError, StreamlogError
from streamlog.runtime import ERROR, WARNING, Logger, new_lock
from streamlog.runtime.hooks.signals import stopped_by_signals
from streamlog.sql.execution import is_read_only
from streamlog.sql.persistent.catalogue.entries import TOPIC
from streamlog.sql.persistent.planner import query_of, sources_of
from streamlog.sql.persistent.workers.query_group import START_MS_MAX, is_claimed, polling
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.runtime import Waiter
lazy from streamlog.sql.persistent.catalogue.entries import Catalogue, CatalogueEntry
lazy from streamlog.sql.persistent.catalogue.status import QueryStatus, QueryStatuses
lazy from streamlog.sql.persistent.workers.query_group import QueryGroup
lazy from streamlog.sql.persistent.workers.worker import PUBLISH_MS, QueryWorker
lazy from streamlog.streams.for_sql.programs import Streams
lazy from streamlog.streams.for_sql.running import claimant, give_back, name_in_use, try_claim

SLEEP_MS: Final = 500
"""Python handles a signal that arrives just before a wait only when that wait ends."""
RETRY_MS: Final = 1_000
STANDBY_MS: Final = 200
"""The interval at which a standby checks that another process of its directory still runs the query."""


def is_runnable(entry: CatalogueEntry | None) -> bool:
    """Return whether an entry is a query that has not been paused."""
    return entry is not None and bool(entry.query) and not entry.is_paused


def unfinished_sources(catalogue: Catalogue, entry: CatalogueEntry) -> list[str]:
    """Return the tables that a query must not start to read, because their records and declarations may disagree."""
    sources = (catalogue.find(source.name) for source in sources_of(query_of(entry)))
    return [source.name for source in sources if source is not None and source.unfinished_query is not None]


class RunHandle:
    """A handle for stopping one call of `Workers.run`."""

    def __init__(self, waiter: Waiter) -> None:
        self.stopping = False
        self._waiter = waiter

    def stop(self) -> None:
        self.stopping = True
        self._waiter.set()


class Supervisor:
    """A thread that calls `reconcile` whenever the catalogue changes, and after the delay that it returns."""

    def __init__(self, cluster: Cluster, catalogue: Catalogue, reconcile: Callable[[], int]) -> None:
        self._cluster, self._catalogue, self._reconcile = cluster, catalogue, reconcile
        self._is_stopping = False
        self._consumer: Consumer | None = None
        self._waiter = runtime_of(cluster).waiter()
        self._task = runtime_of(cluster).spawn("streamlog-sql", self._main)

    def _main(self) -> None:
        while not self._is_stopping:
            try:
                with self._cluster.consumer(auto_offset_reset="latest") as self._consumer:
                    self._follow(self._consumer)
            except ClosedError:
                return
            except StreamlogError as error:
                if self._cluster.closed:
                    return
                Logger().log(WARNING, "cannot follow the SQL catalogue, retrying: %s", error)
                self._waiter.wait(RETRY_MS)

    def _follow(self, consumer: Consumer) -> None:
        consumer.assign([(TOPIC, 0)])
        consumer.seek((TOPIC, 0), self._catalogue.end)
        while not self._is_stopping:
            consumer.poll(self._reconcile() / 1000)

    def wake(self) -> None:
        if self._consumer is not None:
            self._consumer.wakeup()

    def stop(self) -> None:
        """Stop the thread and wait for it."""
        self._is_stopping = True
        self._waiter.set()
        self.wake()
        self._task.join()


class Workers:
    """Manages the queries of a cluster that run in this process. Names are case-insensitive."""

    def __init__(
        self,
        cluster: Cluster,
        catalogue: Catalogue,
        statuses: QueryStatuses,
        build_worker: Callable[[CatalogueEntry, int], QueryWorker],
        group: Callable[[CatalogueEntry], QueryGroup],
    ) -> None:
        """Create the manager without starting any query.

        Args:
            cluster: The cluster that the queries run on.
            catalogue: Its catalogue.
            statuses: The statuses of its queries.
            build_worker: A function that builds the worker for a revision of a catalogue entry.
            group: A function that returns the consumer group of a catalogue entry.
        """
        self._cluster, self._catalogue, self._statuses = cluster, catalogue, statuses
        self._build_worker, self._group = build_worker, group
        self._is_reader = is_reader(cluster)
        self.is_remote = bool(backend_of(cluster).own_name)
        self._workers: dict[str, QueryWorker] = {}
        """The latest worker of each query, by uppercase name. It may have exited."""
        self._kept: dict[str, bool] = {}
        """The queries to keep running, each with whether to run it only while no other process does."""
        self._unplannable: dict[str, int] = {}
        """The revision of each query that the supervisor could not build."""
        self._lock = new_lock()
        """Held while starting or stopping workers, so that no application runs twice."""
        self._is_closed = self._is_exiting = False
        self._waiter = runtime_of(cluster).waiter()
        """Wakes `run` when a query exits or a stop is requested."""
        self._run: RunHandle | None = None
        self._supervisor: Supervisor | None = None

    @property
    def is_read_only(self) -> bool:
        """Whether no query may be started, because the cluster or the current statement is read-only."""
        return self._is_reader or is_read_only.get()

    def get(self, name: str) -> QueryWorker | None:
        """Return the latest worker of a query."""
        return self._workers.get(name.upper())

    def app(self, name: str) -> Streams | None:
        """Return a query's application if its stores are up to date in this process, or else None.

        Call this after catching up, which has just read the catalogue.
        """
        worker = self.get(name)
        if worker is None or not worker.has_all_stores:
            return None
        return worker.app if worker.revision == self._catalogue.log.latest.offsets.get(name.upper()) else None

    def status_of(self, name: str) -> QueryStatus:
        """Return a query's status, including what this process has not published yet."""
        worker = self.get(name)
        if worker is None:
            return self._statuses.get(name)
        status = worker.status()
        if worker.failure is not None and worker.revision == self._catalogue.revision(name):
            return replace(status, error=worker.error)
        return status

    # -- starting --------------------------------------------------------------------------------------------

    def run(self) -> None:
        """Run all queries until stopped or until one fails, in which case its exception is re-raised."""
        run = RunHandle(self._waiter)
        try:
            with stopped_by_signals(run):
                with self._lock:
                    self._run = run
                    self._keep([entry for entry in self._catalogue.entries().values() if entry.query], False)
                self._wait(run)
        except KeyboardInterrupt:
            pass
        finally:
            failure, self._run = self._failure(), None
            self.stop()
        if failure is not None:
            raise failure

    def _wait(self, run: RunHandle) -> None:
        while not run.stopping and self._failure() is None:
            self._waiter.wait(SLEEP_MS)

    def _failure(self) -> BaseException | None:
        return next((worker.failure for worker in list(self._workers.values()) if worker.failure), None)

    def end_run(self) -> None:
        """Make `run` return. This method is thread-safe."""
        if (run := self._run) is not None:
            run.stop()

    def start(self, entries: Iterable[CatalogueEntry]) -> None:
        """Keep queries running in this process, and wait until other clients can see that they run."""
        entries = list(entries)
        with self._lock:
            self._keep(entries, False)
        for entry in entries:
            self._wait_until_joined(self._group(entry))

    def _wait_until_joined(self, group: QueryGroup) -> None:
        for waited_ms in polling(self._cluster):
            worker = self.get(group.name)
            if worker is not None and worker.assignments:
                return
            if claimant(group.name, self._cluster) is None or waited_ms >= START_MS_MAX:
                return
            # Read-only clients of a directory see a member only once it has its partitions.
            if any(member.assignment or self.is_remote for member in group.runners()):
                return

    def ensure_running(self, entries: Iterable[CatalogueEntry]) -> None:
        """Run queries in this process whenever no other process does."""
        with self._lock:
            self._keep(list(entries), True)
            if self._supervisor is not None:
                self._supervisor.wake()

    def _keep(self, entries: list[CatalogueEntry], is_standby: bool) -> None:
        if self._is_closed or self.is_read_only or not entries:
            return
        if self._supervisor is None:
            self._supervisor = Supervisor(self._cluster, self._catalogue, self._reconcile)
        for entry in entries:
            key = entry.name.upper()
            self._kept[key] = is_standby and self._kept.get(key, True)
            try:
                self._start(key)
            except SqlError:
                del self._kept[key]
                raise

    def _start(self, key: str) -> None:
        """Start a worker for the current revision of a kept query, unless it has one."""
        entry = self._catalogue.find(key)
        if entry is None or (self._kept[key] and self._group(entry).runners()):
            return
        if (worker := self._new_worker(key)) is not None:
            self._workers[key] = worker
            try:
                worker.start(self._waiter.set)
            except RuntimeError:  # The thread could not be started.
                del self._workers[key]
                give_back(worker.app.program, self._cluster)
                raise

    def _new_worker(self, key: str) -> QueryWorker | None:
        """Prepare a worker, or return None if the query must not run or already runs in this process."""
        self._stop_superseded(key)
        entry, revision = self._catalogue.versioned(key)
        if entry is None or not is_runnable(entry) or unfinished_sources(self._catalogue, entry):
            return None
        if is_claimed(entry.name, self._cluster) or self._runs_here(key):
            return None
        worker = self._build_worker(entry, revision)
        if self._catalogue.revision(key) != revision:  # A migration or another client has changed the entry.
            return self._new_worker(key)
        other = try_claim(worker.app.program, self._cluster)
        if other.hooks is worker:
            return worker
        if not isinstance(other.hooks, QueryWorker):
            raise name_in_use(other)
        return None  # Another `Cluster` object for the same directory was faster.

    def run_inline(self, name: str, is_processed: Callable[[], bool]) -> QueryWorker | None:
        """Process a query's existing records in this thread, and return the worker unless none could start."""
        with self._lock:
            worker = None if self._is_exiting else self._new_worker(name.upper())
            if worker is None:
                return None
            worker.is_inline = True
            self._workers[name.upper()] = worker
        try:
            worker.run_to_end(is_processed)
        finally:
            if self._supervisor is not None:
                self._supervisor.wake()
        return worker

    def _reconcile(self) -> int:
        """Apply the changes that any client has made to the catalogue. Return the time until the next check."""
        with self._lock:
            if self._supervisor is None:
                return PUBLISH_MS
            entries = self._catalogue.entries()
            if self._run is not None:
                self._kept |= {key: False for key, entry in entries.items() if entry.query}
            for key in list(self._workers):
                self._stop_superseded(key)
            for key in list(self._kept):
                worker = self._workers.get(key)
                if key not in entries or not entries[key].query:
                    del self._kept[key]
                elif worker is None or worker.is_inline or (worker.has_exited and worker.failure is None):
                    self._restart(key)
                elif worker.is_running:
                    worker.check_requests()
                    if (engine := worker.app.program.run.engine) is not None and engine.has_new_links:
                        engine.wake()
                    worker.publish_if_due()
            has_standby = any(
                is_standby and not self._runs_here(key) for key, is_standby in self._kept.items()
            )
        return STANDBY_MS if has_standby and is_shared(self._cluster) else PUBLISH_MS

    def _runs_here(self, key: str) -> bool:
        return key in self._workers and self._workers[key].is_running

    def _restart(self, key: str) -> None:
        revision = self._catalogue.revision(key)
        if self._unplannable.get(key) == revision:
            return
        try:
            self._start(key)
        except Exception as error:  # The other queries must remain under supervision.
            if isinstance(error, StreamlogError) and (error.retriable or isinstance(error, ClosedError)):
                raise
            self._unplannable[key] = revision
            Logger().log(ERROR, "query %s cannot run in this process: %s", key.lower(), error)

    # -- stopping --------------------------------------------------------------------------------------------

    def _stop_superseded(self, key: str) -> None:
        worker = self._workers.get(key)
        if worker is not None and worker.revision != self._catalogue.revision(key):
            self._stop([key])

    def _stop(self, keys: Iterable[str]) -> None:
        workers = {key: self._workers[key] for key in keys if key in self._workers}
        for worker in workers.values():
            worker.stop()
        for key, worker in workers.items():
            worker.join()
            del self._workers[key]

    def forget_stores(self, name: str) -> None:
        """Discard the stores of a completed inline run, because another process has continued the query."""
        if (worker := self.get(name)) is not None and worker.has_exited:
            worker.is_complete = False

    def stop(self, names: Iterable[str] | None = None) -> None:
        """Stop the workers of the named paused queries, or all workers for good, and wait for them."""
        with self._lock:
            if names is not None:
                self._stop(name.upper() for name in names)
                return
            supervisor, self._supervisor = self._supervisor, None
            self._kept.clear()
            self._stop(list(self._workers))
        if supervisor is not None:
            supervisor.stop()

    def stop_for_exit(self) -> None:
        """Like `close`, and run no more queries inline either."""
        self._is_exiting = True
        self.close()

    def close(self) -> None:
        """Stop all queries and start no more threads."""
        self._is_closed = True
        self.stop()
