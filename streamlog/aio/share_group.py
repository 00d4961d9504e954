"""The asyncio share group. Each worker of `run` is a task that runs the loop of `client.queues.worker`."""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import nullcontext, suppress
from datetime import tzinfo
from functools import partial
from itertools import islice
from typing import Any, Generic, cast

from streamlog.aio.call_hooks import methods_outside_transact
from streamlog.aio.group import TaskRun, early_stop, stop_runs
from streamlog.aio.share_consumer import ShareCalls, ShareConsumer
from streamlog.aio.time_limit import call_with_timeout
from streamlog.client import signatures
from streamlog.client.groups.consumer_group import stoppable
from streamlog.client.groups.error_policy import BACKOFF
from streamlog.client.handles import (
    OMITTED,
    Handle,
    name_of,
)
from streamlog.client.queues.share_consumer import WAIT_MS, share_engine_of
from streamlog.client.queues.share_group import (
    consumer_config_of,
    members_take_turns,
    opened,
    prepare_run,
    queue_policy,
    schedule_untraced,
)
from streamlog.client.queues.time_limit import timeout_ms_of
from streamlog.client.queues.worker import LockKeeper, QueueWorker
from streamlog.client.record_serdes import needs_record
from streamlog.client.scheduling.schedule import PAGE_JOBS
from streamlog.client.signatures import typed_as
from streamlog.client.transactions.queue import check_outside_transaction
from streamlog.dates import datetime
from streamlog.record import K_co, V_co, V_contra
from streamlog.runtime.hooks.signals import task_ended_by_sigterm
lazy from streamlog.aio.waiting import Workers
lazy from streamlog.client.queues.job import FailedJob, Job, QueuedJob, QueueStatus, ScheduledJob
lazy from streamlog.client.queues.listings import JobState
lazy from streamlog.client.queues.share_group import ChosenJob
lazy from streamlog.client.queues.share_group import ShareGroup as BlockingGroup
lazy from streamlog.client.report import Report
lazy from streamlog.config.durations import Seconds
lazy from streamlog.config.share_config import ShareConsumerConfig, ShareGroupConfig
lazy from streamlog.record import HeadersLike, TopicPartition


@methods_outside_transact
class ShareGroup(Generic[K_co, V_co, V_contra]):
    """The asyncio version of `streamlog.ShareGroup`, which describes the arguments and errors.

    Get one with `cluster.share_group(...)`.
    """

    def __init__(
        self, workers: Workers, blocking: BlockingGroup, adopt: Callable[[ShareConsumer], None]
    ) -> None:
        self._workers = workers
        self._blocking = blocking
        self._adopt = adopt
        self._is_declared = False

    def __repr__(self) -> str:
        return f"<aio ShareGroup {self.group_id!r}>"

    def _declared(self) -> BlockingGroup:
        if not self._is_declared:
            opened(self._blocking)
            self._is_declared = True
        return self._blocking

    async def _call[T](self, work: Callable[[BlockingGroup], T]) -> T:
        return await asyncio.shield(self._workers.submit(lambda: work(self._declared()), waits=True))

    @property
    def group_id(self) -> str:
        """The name of the group."""
        return self._blocking.group_id

    async def config(self) -> ShareGroupConfig:
        """Return the group's stored options, like the blocking `ShareGroup.config`."""
        return await self._call(lambda group: group.config)

    async def topics(self) -> list[str]:
        """Return the sorted topics passed to `Cluster.share_group` or, without any, all that it has read."""
        return await self._call(lambda group: group.topics)

    async def offsets(self) -> dict[TopicPartition, int]:
        """Return the offset of each partition before which all jobs are finished."""
        return await self._call(lambda group: group.offsets())

    async def status(self) -> QueueStatus:
        """Return the numbers of waiting, running, delayed and failed jobs, and the age of the oldest."""
        return await self._call(lambda group: group.status())

    async def delete(self) -> None:
        """Delete the group with its progress, its options and its scheduled jobs."""
        await self._call(lambda group: group.delete())

    async def schedule(
        self,
        topic: str | Handle,
        value: V_contra | None,
        key: Any = None,
        *,
        id: str | None = None,
        delay: Seconds | None = None,
        at: datetime | None = None,
        cron: str | None = None,
        timezone: str | tzinfo | None = None,
        every: Seconds | None = None,
        headers: HeadersLike | None = None,
        partition: int | None = None,
        skip_if_unfinished: bool = False,
    ) -> str:
        """Store a job that is to be enqueued later or periodically, exactly once, and return its ID.

        If the call is cancelled, the job may still be stored.
        """
        check_outside_transaction("schedule()", name_of(topic))
        return await self._call(
            lambda group: schedule_untraced(
                group,
                topic,
                value,
                key,
                id=id,
                delay=delay,
                at=at,
                cron=cron,
                timezone=timezone,
                every=every,
                headers=headers,
                partition=partition,
                skip_if_unfinished=skip_if_unfinished,
            )
        )

    async def cancel(self, id: str) -> bool:
        """Cancel a scheduled or periodic job, and return whether that prevented it."""
        return await self._call(lambda group: group.cancel(id))

    async def jobs(self, state: JobState) -> AsyncIterator[QueuedJob[K_co, V_co]]:
        """Iterate with `async for` over the jobs that are `"running"`, `"waiting"` or `"delayed"`."""
        async for job in self._paged(self._blocking.jobs(state)):
            yield job

    async def scheduled(self) -> AsyncIterator[ScheduledJob[K_co, V_co]]:
        """Iterate with `async for` over the scheduled jobs that are not enqueued yet, earliest first."""
        async for job in self._paged(self._blocking.scheduled()):
            yield job

    async def failed(self) -> AsyncIterator[FailedJob[K_co, V_co]]:
        """Iterate with `async for` over the failed jobs that have been neither retried nor purged."""
        async for job in self._paged(self._blocking.failed()):
            yield job

    async def retry_failed(
        self,
        jobs: str
        | FailedJob[Any, Any]
        | Iterable[str | FailedJob[Any, Any]]
        | AsyncIterable[str | FailedJob[Any, Any]] = OMITTED,
    ) -> int:
        """Enqueue all failed jobs again, or those given as items of `failed()`, names or IDs. Return their number."""
        chosen = [job async for job in jobs] if isinstance(jobs, AsyncIterable) else jobs
        return await self._call(lambda group: group.retry_failed(chosen))

    async def purge(
        self,
        *,
        waiting: bool = OMITTED,
        scheduled: bool = False,
        failed: bool = False,
        jobs: ChosenJob | Iterable[ChosenJob] | AsyncIterable[ChosenJob] = OMITTED,
    ) -> int:
        """Discard the waiting jobs, those of the chosen kinds, or the chosen `jobs`. Return their number."""
        chosen = [job async for job in jobs] if isinstance(jobs, AsyncIterable) else jobs
        return await self._call(
            lambda group: group.purge(waiting=waiting, scheduled=scheduled, failed=failed, jobs=chosen)
        )

    async def _paged[T](self, jobs: Iterator[T]) -> AsyncIterator[T]:
        while page := await self._call(lambda _: list(islice(jobs, PAGE_JOBS))):
            for job in page:
                yield job

    @typed_as(signatures.aio_share_group_consumer)
    def consumer(self, *, config: Mapping[str, Any] | None = None, **options: Any) -> ShareConsumer:
        """Create a consumer of the group's topics. Close it, or use it with `async with`."""
        parsed = consumer_config_of(self._blocking).replaced(options, config)
        return self._member(parsed, lambda: self._declared().consumer(config=config, **options))

    def _member(self, config: ShareConsumerConfig, make: Callable[[], Any]) -> ShareConsumer:
        consumer = ShareConsumer(self.group_id, config, ShareCalls(self._workers, make))
        self._adopt(consumer)
        return consumer

    @typed_as(signatures.aio_share_group_run)
    async def run(
        self,
        handler: Callable[[Job], Any],
        *,
        workers: int = 1,
        on_error: str | Callable[[Job, Exception], Any] = "skip",
        retries: int | None = None,
        backoff: Seconds = BACKOFF,
        max_backoff: Seconds | None = None,
        timeout: Seconds | None = None,
        dead_letters: str | Handle | None = None,
        stop_at_end: bool = False,
        **options: Any,
    ) -> Report:
        """Call `handler(job)` for every job, like `streamlog.ShareGroup.run`, with a task for each worker.

        `handler` and `on_error` may be coroutine functions. Plain functions block the event loop while they
        run. Cancellation also cancels the running handlers, whose jobs return to the group without counting
        an attempt. SIGTERM lets them finish, and then raises SystemExit from the event loop. So does the
        first Ctrl-C, with KeyboardInterrupt. A handler that exceeds `timeout` is cancelled at its current
        `await`, and its job counts as failed.

        Returns:
            The throughput and latency of the run.
        """
        policy = queue_policy(on_error, retries, backoff, dead_letters, max_backoff)
        timeout_ms = timeout_ms_of(timeout)
        run = TaskRun(cast(Any, self._blocking), cast(Any, handler), workers, policy)
        async with task_ended_by_sigterm(run.stop):
            await self._execute(run, timeout_ms, {**options, "stop_at_end": stop_at_end})
        return run.recorder.report()

    async def _execute(self, run: TaskRun, timeout_ms: int | None, options: dict[str, Any]) -> None:
        with stoppable(run), early_stop(run):
            make, take_turns = await self._call(
                lambda group: (prepare_run(group, run.policy, options), members_take_turns(group))
            )
            keeper = LockKeeper(self._blocking._backend.runtime)
            turn = asyncio.Lock() if take_turns else None
            members = [self._member(consumer_config_of(self._blocking), make) for _ in range(run.workers)]
            handler = run.handler if timeout_ms is None else partial(call_with_timeout, run, timeout_ms)
            try:
                await run.run(
                    members, lambda member: _TaskQueueWorker(run, handler, member._calls, keeper, turn).work()
                )
            finally:
                run.log.flush()
                # The cluster's own threads have ended if it was closed during the run.
                await asyncio.shield(self._workers.loop.run_in_executor(None, keeper.stop))

    def report(self) -> Report:
        """Report the performance of the current or most recent `run` with this object."""
        return self._blocking.report()

    def stop(self) -> None:
        """Stop the group's runs in this process, after the jobs that are being handled."""
        stop_runs(self._blocking)


class _TaskQueueWorker(QueueWorker):
    """A worker whose calls do not block the event loop."""

    awaited = (Awaitable,)

    def __init__(
        self,
        run: TaskRun,
        handler: Callable[[Job], Any],
        calls: ShareCalls,
        keeper: LockKeeper,
        turn: asyncio.Lock | None,
    ) -> None:
        assert calls.blocking is not None  # `async with` has created it
        self._engine = share_engine_of(calls.blocking)
        super().__init__(run, handler, self._engine, keeper, nullcontext())
        self._calls = calls
        self._turn = turn or asyncio.Lock()
        config = calls.blocking.config
        self._uses_registry = needs_record(config.key_deserializer) or needs_record(config.value_deserializer)

    async def work(self) -> BaseException | None:
        failure = await super().work()
        if not self._run.is_stopping:
            self._run.stop()  # the group has reached the end for one worker, and so for all
        return failure

    async def _call[T](self, function: Callable[[], T]) -> T:
        return await self._calls.call(lambda _: function())

    async def _await_jobs(self) -> None:
        async with self._turn:
            if not self._run.is_stopping:
                await self._calls.wait_for(lambda _: self._fetch(WAIT_MS, 1))

    async def _is_own_cancellation(self, failure: BaseException) -> bool:
        if not isinstance(failure, asyncio.CancelledError):
            return False
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(0)  # if all tasks were cancelled together, the run notices it meanwhile
            return not self._run.is_cancelled
        return False
