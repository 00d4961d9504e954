"""Run one revision of a persistent query, either in its own thread or in the thread of a SELECT.

Invariant: a worker checks the catalogue after every rebalance, before it processes a record. A statement that
changes the query's entry and then finds the consumer group empty therefore knows that no process will write
another result of the old revision.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from streamlog.client.cancellation import Cancellation, Cancelled, check_cancelled
from streamlog.client.services.derived_topics import MESSAGE_BYTES_DEFAULT
from streamlog.client.services.internals import backend_of, runtime_of
from streamlog.client.services.record_sizes import RECORD_BYTES_MAX, size_limit
from streamlog.errors import AuthorizationError, RecordTooLargeError, StreamlogError
from streamlog.runtime import ERROR, Logger, new_lock
from streamlog.sql.conversions import collecting
from streamlog.sql.persistent.catalogue.status import HEALTHY, QueryStatus
from streamlog.sql.persistent.workers.error_policy import QueryFaults
from streamlog.sql.persistent.workers.missing_columns import MissingColumns
from streamlog.sql.persistent.workers.query_group import polling
from streamlog.streams.for_sql.deployment import ACCEPT, REBUILD, repartition_topic
from streamlog.streams.for_sql.programs import Hooks
from streamlog.streams.for_sql.running import give_back, opened, release_results, step, widen_repartition
lazy from streamlog.columns import Columns
lazy from streamlog.runtime import Task, Waiter
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry
lazy from streamlog.streams.for_sql.deployment import Plan
lazy from streamlog.streams.for_sql.programs import Links
lazy from streamlog.streams.for_sql.running import Engine

SLEEP_SECONDS: Final = 60.0
"""The poll timeout of an idle worker, which is woken explicitly."""
CHECK_MS: Final = 200
"""The interval at which a waiting thread checks whether a worker has exited or is too busy to respond."""
SHARING_SECONDS: Final = 0.02
"""The poll timeout of a SELECT's worker while it joins the group or waits for other members."""
STOP_GRACE_MS: Final = 1_000
PUBLISH_MS: Final = 5_000
"""The interval at which the counts of a recurring problem are written to the status."""
ERROR_CHARS_MAX: Final = 2_000


class _Superseded(Exception):
    """The query has been paused, replaced or terminated."""


class QueryHooks(Hooks):
    """The rules of every application that runs a persistent query."""

    kind = "query"
    publishes_errors = False  # A query has a status of its own.
    orders_tables = decodes_used_columns = rebuilds_whole = owns_outputs = converts_streams_to_tables = True
    compares_step_functions = names_aggregates = keeps_from_window_end = False
    has_independent_aggregates = False  # MIN and MAX affect the states of the others.
    has_empty_totals = True
    rename_advice = "give the new query another name"
    current_rows_advice = "create a table that joins (SELECT * FROM name)"
    reset_advice: str = (
        "To compute its result again from the input that remains, DROP its stream or table with DELETE TOPIC, "
        "or TERMINATE an INSERT query, and then repeat the statement that created it"
    )

    def __init__(self, context: Context, name: str) -> None:
        super().__init__()
        self.name, self._chains = name, context.chains
        entry = context.catalogue.find(name)
        self.accepts_gaps = entry is not None and context.planner.is_ksqldb(entry)
        if entry is not None and entry.create is not None and entry.declared.kind == "TABLE":
            self.table_output = entry.declared.topic

    def links(self) -> Links:
        return self._chains.links(self.name)

    def explain_refusal(self, plan: Plan) -> str:
        sentences = [
            f"query {self.name} refuses to run: {'; '.join(finding.problem for finding in plan.findings)}"
        ]
        remedies = [finding.remedies for finding in plan.findings]
        if all(ACCEPT in some for some in remedies):
            sentences.append(f"To continue regardless, run ACCEPT {self.name}")
        if all(REBUILD in some for some in remedies):
            sentences.append(f"To compute its state again, run REBUILD {self.name}")
        elif any(remedies):
            sentences.append(self.reset_advice)
        return ". ".join(sentences)


class QueryWorker(QueryHooks):
    """One run of a query in this process, and the hooks of its application.

    Attributes:
        entry: The catalogue entry that the application was built from.
        revision: The revision of that entry.
        failure: The exception that ended the run.
        has_exited: Whether the run has ended, for any reason.
        is_inline: Whether it runs in the thread of a statement, and only up to the end of its input.
        is_complete: Whether an inline run has reached the end. Its stores remain readable.
        assignments: The number of rebalances so far.
        owns_all: Whether the worker had all partitions of the query when it was last idle.
    """

    def __init__(self, context: Context, entry: CatalogueEntry, revision: int) -> None:
        super().__init__(context, entry.name)
        self.entry, self.revision = entry, revision
        self._missing_columns = MissingColumns(context.cluster, entry)
        self._cluster, self._catalogue, self._statuses = context.cluster, context.catalogue, context.statuses
        self._runtime = runtime_of(context.cluster)
        self.app = app = context.planner.application(entry, hooks=self)
        self.failure: BaseException | None = None
        self.has_exited = self.is_inline = self.is_complete = self.owns_all = self._is_stopping = False
        self.assignments = 0
        self._task: Task | None = None
        self._thread: int | None = None
        self._cancellation = Cancellation()
        self._asking: dict[Waiter, None] = {}
        """The callers that wait until the worker is idle."""
        self._released = self._requested = self._statuses.get(entry.name).requested
        self._unpublished = HEALTHY
        self._published_ms = self._runtime.clock.monotonic_ms()
        self._publishing = new_lock()
        inputs = sorted(app.program.topology.inputs)
        self.faults: QueryFaults = QueryFaults(app.cluster, entry, inputs, self._count, self._size_limit)

    @property
    def is_running(self) -> bool:
        return not self.has_exited

    @property
    def is_caller(self) -> bool:
        """Whether the calling thread runs the query, as in a user-defined function. It must not wait for the query."""
        return self._thread == self._runtime.caller()

    @property
    def has_all_stores(self) -> bool:
        """Whether the application's stores hold the committed state of all partitions."""
        if self.is_inline:
            return self.owns_all and (self.is_running or self.is_complete)
        engine = self.app.program.run.engine
        return engine is not None and engine.owns_all_partitions

    def on_assigned(self) -> None:
        self._check_revision()
        if self.app.error is None:
            self._set_error(None)
        self.owns_all = False
        self.assignments += 1

    def on_read(self, columns: Columns) -> None:
        self._missing_columns.check(columns)

    def on_retry(self, error: str | None) -> None:
        with suppress(StreamlogError):  # The cluster itself may be what fails.
            self._set_error(error and error[:ERROR_CHARS_MAX])

    # -- running ---------------------------------------------------------------------------------------------

    def start(self, on_exit: Callable[[], None]) -> None:
        """Run the query in a new thread until `stop` is called."""

        def main() -> None:
            try:
                self._cancellation.run(lambda: self._run(self._follow))
            except BaseException:
                if self.failure is None:
                    raise
            finally:
                on_exit()

        self._task = self._runtime.spawn(f"streamlog-sql-{self.name}", main)

    def run_to_end(self, is_processed: Callable[[], bool]) -> None:
        """Process the existing records in this thread. Ctrl-C abandons the current batch.

        Args:
            is_processed: Returns whether the whole group has processed them. It is needed only if other
                processes share the work, or if records keep arriving.
        """
        self._run(lambda engine: self._finish(engine, is_processed))

    def _run(self, loop: Callable[[Engine], None]) -> None:
        self._thread = self._runtime.caller()
        try:
            with collecting(self.faults.nulls), opened(self.app.program) as engine:
                engine.is_running = True
                loop(engine)
                engine.commit_positions()
        except _Superseded:
            self.is_complete = False
        except BaseException as error:
            self.is_complete = False
            if isinstance(error, Cancelled) or (self.is_inline and not isinstance(error, Exception)):
                raise  # An interrupt is not a failure of the query.
            if not self._is_superseded():  # Otherwise its topics may just have been deleted.
                if not self.is_inline:
                    Logger().log(ERROR, "query %s has failed: %s", self.name, error, exc_info=error)
                self.failure = error
                message = f"query {self.name} has failed: {self.error}"
                backend_of(self._cluster).metrics.events.add("query", message, name=self.name)
                raise
        finally:
            self._on_exit()

    def _on_exit(self) -> None:
        try:
            give_back(self.app.program, self._cluster)
            with suppress(StreamlogError):  # The cluster itself may be what failed.
                self._set_error(self.error)
                self.publish()
        finally:
            self.has_exited = True
            for waiter in list(self._asking):
                waiter.set()

    def _follow(self, engine: Engine) -> None:
        while not self._is_stopping:
            if not self._step(engine, SLEEP_SECONDS):
                self._rest(engine)

    def _finish(self, engine: Engine, is_processed: Callable[[], bool]) -> None:
        clock, ends = self._runtime.clock, engine.ends()
        engine.expect_no_more_input()
        checked_ms = clock.monotonic_ms()
        while not self._is_stopping and not self.is_complete:
            check_cancelled()
            self.owns_all = engine.owns_all_partitions
            is_busy = self._step(engine, 0.0 if self.owns_all else SHARING_SECONDS)
            if not is_busy and self.owns_all and engine.owns_all_partitions:
                self.is_complete = engine.is_caught_up(ends)
            elif clock.monotonic_ms() - checked_ms >= CHECK_MS or (not is_busy and self.assignments):
                self._check_revision()
                self.check_requests()
                self._rest(engine)
                self.owns_all = False
                self.is_complete = is_processed()
                checked_ms = clock.monotonic_ms()

    def _step(self, engine: Engine, timeout: float) -> int:
        """Process one batch. If a result is too large, start checking sizes to find the record behind it."""
        try:
            return step(engine, timeout)
        except RecordTooLargeError as error:
            program, topic = self.app.program, str(error.facts.get("topic"))
            repartitioned = [repartition_topic(self.name, name) for name in program.topology.move_names]
            if topic not in {*program.outputs, *repartitioned} or not self.faults.watch_size(topic):
                raise
        return 1

    def _size_limit(self, topic: str) -> int:
        widen_repartition(self.app.program, self._cluster, topic)
        return min(size_limit(self._cluster, topic) or MESSAGE_BYTES_DEFAULT, RECORD_BYTES_MAX)

    def _check_revision(self) -> None:
        if self._catalogue.revision(self.name) != self.revision:
            raise _Superseded

    def _is_superseded(self) -> bool:
        try:
            return self._catalogue.revision(self.name) != self.revision
        except StreamlogError:
            return False

    def stop(self) -> None:
        """Make the worker stop after the current batch. Any thread may call this."""
        self._is_stopping = True
        self.app.program.run.stop()

    def join(self) -> None:
        """Wait until the worker has exited, unless this is its own thread.

        A batch that is held up by a slow user-defined function is abandoned before the function's next call.
        """
        waiter, waited_ms = self._runtime.waiter(), 0
        while not self.has_exited and not self.is_caller:
            self.stop()  # The engine may not have existed when it was first stopped.
            self._asking[waiter] = None
            if not self.has_exited and not waiter.wait(CHECK_MS):
                waited_ms += CHECK_MS
                self._cancellation.is_set = waited_ms >= STOP_GRACE_MS
        if self._task is not None:
            self._task.join()

    # -- callers that wait for results -----------------------------------------------------------------------

    def wait_until_idle(self) -> bool:
        """Wait briefly until the existing records of this worker's partitions are processed.

        Return False if the worker is still busy or has exited.
        """
        waiter = self._runtime.waiter()
        self._asking[waiter] = None
        try:
            self.app.program.run.wake()
            return not self.has_exited and waiter.wait(CHECK_MS) and not self.has_exited
        finally:
            self._asking.pop(waiter, None)

    def wait_until_applied(self) -> None:
        """Wait until the stores and the counts include every batch that has been committed so far.

        Other threads see the offsets of a batch slightly earlier.
        """
        engine = self.app.program.run.last_engine
        if engine is None:
            return
        sent, waits = engine.batches_sent, polling(self._cluster)
        while engine.batches_applied < sent and not self.has_exited:
            next(waits)

    def check_requests(self) -> None:
        """Wake the worker if another process has asked for the results that it holds back."""
        self._requested = self._statuses.get(self.name).requested
        if self._requested > self._released:
            self.app.program.run.wake()

    def _rest(self, engine: Engine) -> None:
        """Respond to the callers whose records have been processed. Called when the engine is idle."""
        asking, requested = list(self._asking), self._requested  # first, so that `ends` covers their records
        if not asking and requested <= self._released:
            return
        if not engine.check_inputs():  # The positions may be those of a deleted topic.
            return
        ends = engine.ends()
        if engine.can_hold_results:
            release_results(engine)
            engine.expect_no_more_input(self.is_inline)
        if self._is_stopping or (engine.assignment and not engine.is_caught_up(ends)):
            return
        engine.check_held_results()
        self.owns_all = engine.owns_all_partitions
        if requested > self._released:
            done = dict.fromkeys(map(str, engine.assignment), requested)
            self._update(lambda status: replace(status, released=status.released | done))
            self._released = requested
        for waiter in asking:
            waiter.set()

    # -- the status ------------------------------------------------------------------------------------------

    @property
    def error(self) -> str | None:
        """The description of `failure`."""
        if self.failure is None:
            return None
        text = f"{type(self.failure).__name__}: {self.failure}"
        return text[:ERROR_CHARS_MAX].encode(errors="replace").decode()

    @property
    def has_unpublished(self) -> bool:
        return self._unpublished is not HEALTHY

    def status(self) -> QueryStatus:
        """Return the query's status, including the counts that this worker has not published yet."""
        with self._publishing:
            status = self._statuses.get(self.name)
            return status if self._unpublished is HEALTHY else status.plus(self._unpublished)

    def publish(self) -> None:
        """Add the counts of the committed batches to the query's status."""
        with self._publishing:
            if self._unpublished is not HEALTHY:
                self._published_ms = self._runtime.clock.monotonic_ms()
                if self._update(lambda status: status.plus(self._unpublished)):
                    self._unpublished = HEALTHY

    def publish_if_due(self) -> None:
        if self._runtime.clock.monotonic_ms() - self._published_ms >= PUBLISH_MS:
            self.publish()

    def _count(self, batch: QueryStatus) -> None:
        """Add the counts of a committed batch. A new kind of problem is published immediately."""
        with self._publishing:
            self._unpublished = self._unpublished.plus(batch)
        known = self._statuses.get(self.name)
        is_new = batch.skipped.keys() - known.skipped.keys() or batch.nulls.keys() - known.nulls.keys()
        if is_new:
            self.publish()
        self.publish_if_due()

    def _set_error(self, error: str | None) -> None:
        if error is not None or self._statuses.get(self.name).error is not None:
            self._update(lambda status: replace(status, error=error))

    def _update(self, change: Callable[[QueryStatus], QueryStatus]) -> bool:
        """Change the status, and return False if this user may not. The query does not depend on it."""
        try:
            self._statuses.update(self.name, change)
        except AuthorizationError:
            return False
        return True
