"""`drain`, which runs the worker of `ShareGroup.run` in the caller's thread until no job is due."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, nullcontext
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, Final, cast

from streamlog import pitfalls
from streamlog.client.consuming.offsets import checked_count
from streamlog.client.groups.consumer_group import stoppable
from streamlog.client.groups.error_policy import ErrorPolicy, Reject, Retry, reject_argument
from streamlog.client.groups.worker import Run, complete
from streamlog.client.queues.engine import describe_job
from streamlog.client.queues.share_consumer import share_engine_of
from streamlog.client.queues.share_group import ShareGroup, consumer_config_of, prepare_run
from streamlog.client.queues.worker import LockKeeper, QueueWorker
from streamlog.client.scheduling.schedule import schedule_of
from streamlog.client.services.internals import is_remote, producers_of, runtime_of
from streamlog.core.share.share_events import RETURN
from streamlog.errors.wording import plural
from streamlog.testing.observing import check_may_wait, observing
from streamlog.testing.replication import wait_for_followers

if TYPE_CHECKING:
    from streamlog.client.queues.job import Job
    from streamlog.client.report import Report
    from streamlog.record import K_co, V_co

JOBS_MAX: Final = 10_000
POLL_MS: Final = 100


def drain(
    queue: ShareGroup[K_co, V_co, Any],
    handler: Callable[[Job[K_co, V_co]], object],
    retries: int = 0,
    *,
    max_jobs: int = JOBS_MAX,
) -> Report:
    """Run a queue's jobs in this thread until none is due, including those that the handler adds.

    The handler can therefore use the test's database transaction. `Retry` and `Reject` act as in
    `ShareGroup.run`, but a retry is immediate. Jobs that are scheduled for later stay scheduled.

    Args:
        queue: The result of `Cluster.share_group`.
        handler: A function that takes a `Job`.
        retries: The number of attempts after the first. `Retry` uses one up, like any exception.
        max_jobs: The number of jobs after which the queue counts as endless. Retries are not counted.

    Returns:
        The report of the run, whose `records` is the number of finished jobs.

    Raises:
        Exception: The error of a job's last attempt, other than `Retry` and `Reject`. The job stays in the queue.
        AssertionError: A job is still due after `max_jobs`, or cannot be fetched.
        ConfigError: An argument is invalid.
        IllegalStateError: The call would block a running event loop. Use `streamlog.testing.aio` there.
    """
    __tracebackhide__ = True
    check_may_wait("drain")
    with ExitStack() as stack:
        worker = DrainWorker(queue, handler, retries, max_jobs, stack)
        # The copy keeps the worker's context variables out of the rest of the test.
        if (failure := copy_context().run(complete, worker.work())) is not None:
            raise failure
    return queue.report()


class _DrainPolicy(ErrorPolicy):
    """Retries without a delay, and ends the run for an error that the handler has not raised on purpose."""

    def retry_delay_ms(self, error: Exception, attempts: int, **times: int) -> int | None:
        return None if super().retry_delay_ms(error, attempts, **times) is None else 0

    def stops(self, error: Exception) -> bool:
        return not isinstance(error, (Retry, Reject))


class DrainWorker(QueueWorker):
    """The only worker of a drain. It is a member of the group until `stack` is closed."""

    def __init__(
        self, queue: Any, handler: Callable[[Job], object], retries: int, max_jobs: int, stack: ExitStack
    ) -> None:
        if not isinstance(queue, ShareGroup):
            reject_argument("queue", queue, "the result of cluster.share_group(name, topics)")
        run = Run(cast(Any, queue), handler, 1, _DrainPolicy("skip", retries))
        self._queue, self._cluster = queue, queue._cluster
        self._started, self._jobs_max = 0, checked_count("max_jobs", max_jobs)
        stack.enter_context(stoppable(run))
        make_member = prepare_run(queue, run.policy, {"stop_at_end": False})
        # The group's own `stop_at_end` would hide the jobs that the handler adds.
        if consumer_config_of(queue).stop_at_end:
            make_member = partial(queue.consumer, stop_at_end=False)
        member = stack.enter_context(make_member())
        keeper = LockKeeper(runtime_of(self._cluster))
        stack.callback(keeper.stop)
        super().__init__(run, handler, share_engine_of(member), keeper, nullcontext())

    async def _attempt(self, stored: Job) -> tuple[int, int, Exception | None, BaseException | None]:
        self._started += stored.delivery_count == 1
        if self._started <= self._jobs_max:
            return await super()._attempt(stored)
        message = (
            f"queue {self.group_id!r} is not empty after {plural(self._jobs_max, 'job')}; the next is "
            f"{describe_job(stored)}. Check whether the handler adds jobs endlessly, or pass a higher max_jobs"
        )
        return RETURN, 0, None, AssertionError(message)

    async def _await_jobs(self) -> None:
        await self._call(self._fetch_or_stop)

    def _fetch_or_stop(self) -> None:
        """Fetch a job that is due, wherever it is on its way to the queue. Stop the run if there is none."""
        timeout_ms = self._engine.config.default_api_timeout_ms
        for producer in producers_of(self._cluster):
            if producer.pending_records and producer.config.transactional_id is None:
                producer.flush()
        schedule_of(self._cluster, self.group_id).move_due(timeout_ms)
        wait_for_followers(self._cluster, self._queue.topics)
        for attempt in range(1 + timeout_ms // POLL_MS):
            self._engine.fetch(POLL_MS if attempt else 0, 1)
            if self._engine.fetched or self._run.is_stopping:
                return
            with observing():
                if not self._queue.status().waiting or (attempt and self._is_blocked()):
                    return self._run.stop()
        raise AssertionError(
            f"queue {self.group_id!r} has waiting jobs, but delivered none in {timeout_ms} ms"
        )

    def _is_blocked(self) -> bool:
        """Return whether an open transaction, which may be the test's own, holds jobs back. Warn if so."""
        if is_remote(self._cluster):  # the jobs before the transaction may still be on their way
            return False
        for topic, partitions in self._cluster.describe_partitions(self._queue.topics).items():
            if any(state.last_stable_offset != state.high_watermark for state in partitions):
                message = f"drain() stops before an open transaction in {topic!r}, and leaves the later jobs waiting"
                pitfalls.warn(
                    "jobs-after-open-transaction", f"share group {self.group_id!r}", message, count=0
                )
                return True
        return False
