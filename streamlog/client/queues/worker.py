"""The workers of `ShareGroup.run`, and the thread that looks after their jobs while a handler is slow.

Like `groups.worker`, the loop is written as coroutines so that the asyncio API can use it too.

Invariants:
 1. A job is accepted only after its handler has returned.
 2. A slow handler holds up no other job: `LockKeeper` stores its worker's earlier outcomes, returns the jobs
    that were not started, and renews the lock.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, nullcontext
from functools import partial
from typing import Any, Final

from streamlog.client.declarations.declared_reading import other_member
from streamlog.client.groups.error_policy import uses_attempt
from streamlog.client.groups.handling import GroupRun
from streamlog.client.groups.worker import SLICE_MS, Run, check_finished, complete, current_worker
from streamlog.client.queues.engine import HOLD_US, ShareEngine, describe_job, place_of
from streamlog.client.queues.job_metrics import JobMetrics
from streamlog.client.queues.share_consumer import WAIT_MS, share_engine_of
from streamlog.client.queues.time_limit import LateCalls, LimitedHandler
from streamlog.core.share.share_events import ACCEPT, REJECT, RELEASE, RETURN
from streamlog.errors import (
    DeserializationError,
    InvalidRecordStateError,
    JobFailedError,
    SchemaRegistryUnavailableError,
    StreamlogError,
)
from streamlog.errors.redacting import describe_error
from streamlog.runtime import Runtime, Service
lazy from streamlog.client.queues.job import Job
lazy from streamlog.record import Record

CHECK_MS: Final = HOLD_US // 2_000


class QueueWorker:
    """One member of a run."""

    awaited: tuple[type[Awaitable[Any]], ...] = ()
    """The types of the results of the handler and `on_error` that are awaited."""

    def __init__(
        self,
        run: Run,
        handler: Callable[[Job], Any],
        engine: ShareEngine,
        keeper: LockKeeper,
        idle_turn: AbstractContextManager[object],
        late_calls: LateCalls | None = None,
    ) -> None:
        """Create a worker, which holds `idle_turn` while it waits for jobs. `handler` applies the run's timeout."""
        self._handler = handler
        self._late_calls = late_calls
        self._metrics = JobMetrics(run)
        self.group_id = run.group_id
        self.is_busy = False
        self._run = run
        self._engine = engine
        self._keeper = keeper
        self._idle_turn = idle_turn
        self._stored: Job | None = None
        self._renewed_us = 0
        self._uses_registry = False
        """Set by asyncio if deserializing a job could block its event loop."""
        engine.log = run.log
        engine.has_on_error = callable(run.policy.on_error)

    # -- the calls that asyncio overrides --------------------------------------------------------------------

    async def _call[T](self, function: Callable[[], T]) -> T:
        """Make a call that may block."""
        return function()

    async def _await_jobs(self) -> None:
        with self._idle_turn:
            self._fetch(WAIT_MS, 1)

    async def _is_own_cancellation(self, failure: BaseException) -> bool:
        """Return whether a handler has raised CancelledError although its run was not cancelled."""
        return False

    # -- the loop --------------------------------------------------------------------------------------------

    async def work(self) -> BaseException | None:
        """Handle jobs until the run stops or reaches the end. Return the error that ends it, if any."""
        current_worker.set(self)
        with self._keeper.keeping(self):
            return await self._work()

    async def _work(self) -> BaseException | None:
        engine = self._engine
        failure = None
        while failure is None and not self._run.is_stopping:
            if engine.fetched:
                failure = await self._step()
            elif engine.membership.at_end:
                break
            else:
                await self._await_jobs()
        return failure

    def _fetch(self, timeout_ms: int, records_max: int) -> None:
        """Store the outcomes and, unless the run is stopping, fetch jobs."""
        run = self._run
        engine = self._engine
        try:
            if run.is_stopping:
                engine.return_fetched()
                engine.exchange()
            else:
                engine.fetch(timeout_ms, records_max)
        except InvalidRecordStateError as error:
            run.log.warn("late acknowledgements", "jobs may be handled again: %s", error)
        missed, engine.missed = engine.missed, 0
        run.recorder.add_missed(missed)

    async def _step(self) -> BaseException | None:
        """Handle the fetched jobs, and store their outcomes together with the next fetch."""
        run = self._run
        engine = self._engine
        failure = None
        dead = 0
        finished: list[Job] = []
        now_ns = run.clock.monotonic_ns
        is_logged = self._metrics.is_logged()
        times_ns = [now_ns()]
        self.is_busy = True
        self._keeper.wake()
        while not run.is_stopping and (job := engine.take()) is not None:
            shown = job
            if is_logged:
                shown = engine.with_key(job)
                self._metrics.log_start(shown)
            outcome, delay_ms, error, failure = await self._attempt(job)
            engine.finish(job, outcome, delay_ms, error)
            times_ns.append(now_ns())
            self._metrics.on_end(
                shown, RELEASE if delay_ms else outcome, times_ns[-1] - times_ns[-2], is_logged
            )
            if outcome == RELEASE and self._late_calls is not None:
                self._late_calls.accept(engine, job)  # a call may have succeeded just before the release
            if outcome in (ACCEPT, REJECT):
                finished.append(job)
                dead += outcome == REJECT
            if failure is not None:
                run.stop()
        self.is_busy = False
        await self._call(partial(self._fetch, 0, engine.paced_size()))
        if finished:
            run.recorder.add_poll(finished, times_ns[0] // 1_000, times_ns[-1] // 1_000, dead, 0, times_ns)
        return failure

    async def _attempt(self, stored: Job) -> _Attempt:
        run = self._run
        self._stored = stored
        if self._late_calls is not None and self._late_calls.take_success(stored):
            return ACCEPT, 0, None, None
        try:
            if self._uses_registry:
                job = await self._call(partial(self._engine.deserialized, stored))
            else:
                job = self._engine.deserialized(stored)
        except DeserializationError as error:
            if other_member(error):  # a newer worker may have its class
                return await self._after_error(stored, error)
            return await self._give_up(stored, error)
        except SchemaRegistryUnavailableError as error:
            run.log.warn("waits for the schema registry", "waiting for the schema registry: %s", error)
            await self._call(partial(self._keeper.runtime.waiter().wait, SLICE_MS))
            return RETURN, 0, None, None
        except BaseException as failure:
            return RETURN, 0, None, failure
        if self._engine.causes and (cause := self._engine.causes.get(place_of(job))):
            return await self._give_up(job, JobFailedError(cause))
        try:
            result = self._handler(job)
            if self.awaited and isinstance(result, self.awaited):
                result = await result
        except Exception as error:
            return await self._after_error(job, error)
        except SystemExit as failure:
            return await self._after_exit(job, failure)
        except BaseException as failure:
            if await self._is_own_cancellation(failure):
                return await self._after_error(
                    job, JobFailedError("the handler awaited a task that was cancelled")
                )
            return RETURN, 0, None, failure
        if result is not None:
            try:
                check_finished("handler", run.handler, result)
            except StreamlogError as failure:
                return RETURN, 0, None, failure
        return ACCEPT, 0, None, None

    def _is_at_limit(self, job: Job) -> bool:
        return job.delivery_count >= self._engine.membership.group_config.delivery_count_limit

    async def _after_exit(self, job: Job, failure: SystemExit) -> _Attempt:
        """End the run, and count the attempt like one that kills the process."""
        self._run.log.error(
            "exits",
            "%s raised %s, which ends the run",
            describe_job(job),
            describe_error(failure),
            exc_info=failure,
        )
        error = JobFailedError(f"the handler raised {describe_error(failure)}")
        error.__cause__ = failure
        if not self._is_at_limit(job):
            return RELEASE, 0, error, failure
        outcome, _, _, final = await self._give_up(job, error)
        return outcome, 0, error, failure if final in (None, error) else final

    async def _after_error(self, job: Job, error: Exception) -> _Attempt:
        if self._run.is_cancelled:
            return RETURN, 0, None, error
        if self._late_calls is not None and self._late_calls.take_success(job):
            return ACCEPT, 0, None, None
        uncounted_retries = self._engine.uncounted_retries.get(place_of(job), 0)
        delay_ms = self._run.retry_delay_ms(error, job.delivery_count, uncounted_retries)
        if delay_ms is None or (uses_attempt(error) and self._is_at_limit(job)):
            return await self._give_up(job, error)
        self._run.log_retry(describe_job(job), error, delay_ms)
        if not uses_attempt(error):
            return RETURN, delay_ms, None, None  # with a delay, it waits its turn like any retry
        return RELEASE, delay_ms, error, None

    async def _give_up(self, job: Job, error: Exception) -> _Attempt:
        """Apply `on_error` to a job without attempts left. If that ends the run, the job stays in the queue."""
        try:
            if (final := await self._run.give_up(job, error, self.awaited)) is not None:
                return RETURN, 0, None, final
        except BaseException as failure:
            return RETURN, 0, None, failure
        if (
            self._engine.membership.group_config.dead_letters is None
            and place_of(job) not in self._engine.causes
        ):
            message = "%s failed and will not be retried: %s"
            self._run.log.error(
                "skipped jobs", message, describe_job(job), describe_error(error), exc_info=error
            )
        return REJECT, 0, error, None

    def stored(self, record: Record) -> Record:
        """Implement `RecordSource`, for dead letters that an `on_error` function writes."""
        return self._stored or record

    def attempts(self, record: Record) -> int:
        return self._engine.attempts(self.stored(record))

    def keep_locks(self) -> None:
        """Do the work of invariant 2, in the keeper's thread."""
        engine = self._engine
        now_us = self._run.clock.monotonic_us()
        if not engine.is_overdue:
            return
        lock_us = 1_000 * engine.membership.group_config.record_lock_duration_ms
        renews = now_us - max(engine.fetched_us, self._renewed_us) >= lock_us // 3
        try:
            engine.return_fetched()
            engine.exchange(renews=renews)
            self._renewed_us = now_us if renews else self._renewed_us
        except StreamlogError as error:
            if not engine.closed:
                self._run.log.warn("late acknowledgements", "jobs may be handled again: %s", error)


type _Attempt = tuple[int, int, Exception | None, BaseException | None]
"""A job's outcome, its delay, the error for its dead letter, and the error that ends the run."""


class LockKeeper:
    """The thread that checks the busy workers of a run. It sleeps while all are idle."""

    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime
        self._workers: dict[QueueWorker, None] = {}
        self._is_awake = False
        self._service = Service(runtime, "streamlog-locks", self._check)

    @contextmanager
    def keeping(self, worker: QueueWorker) -> Iterator[None]:
        self._workers[worker] = None
        try:
            yield
        finally:
            del self._workers[worker]

    def wake(self) -> None:
        """Call this after a worker has become busy."""
        if not self._is_awake:
            self._is_awake = True
            self._service.wake()

    def stop(self) -> None:
        self._service.stop()

    def _check(self, now_ms: int) -> int | None:
        self._is_awake = False  # first, so that a worker that is missed below wakes the thread
        busy = [worker for worker in self._workers.copy() if worker.is_busy]
        if not busy and not self._service.was_woken:
            return None
        self._is_awake = True
        for worker in busy:
            worker.keep_locks()
        return now_ms + CHECK_MS


class QueueRun(GroupRun):
    """One call of `ShareGroup.run`, whose workers are threads."""

    def execute(
        self, runtime: Runtime, make_member: Callable[[], Any], take_turns: bool, timeout_ms: int | None
    ) -> None:
        """Run the workers until they stop."""
        self._timeout_ms = timeout_ms
        self._late_calls = LateCalls(self, runtime, JobMetrics(self))
        self._make_member = make_member
        self._keeper = LockKeeper(runtime)
        self._idle_turn: Any = runtime.lock() if take_turns else nullcontext()
        try:
            self.run(None)
        finally:
            self._keeper.stop()
        self._late_calls.wait()

    def member_options(self, options: Mapping[str, Any]) -> list[dict[str, Any]]:
        return [{}] * self.workers

    def _new_member(self, options: Mapping[str, Any]) -> Any:
        return self._make_member()

    def _consume(self, consumer: Any) -> None:
        with ExitStack() as stack:
            handler: Callable[[Job], Any] = self.handler
            engine = share_engine_of(consumer)
            late_calls = None
            if self._timeout_ms is not None:
                late_calls = self._late_calls
                limited = LimitedHandler(
                    self, self._runtime, self._timeout_ms, partial(late_calls.on_end, engine)
                )
                handler = stack.enter_context(closing(limited))
            worker = QueueWorker(self, handler, engine, self._keeper, self._idle_turn, late_calls)
            if (failure := complete(worker.work())) is not None:
                raise failure
        self.stop()  # the group has reached the end for one worker, and so for all
