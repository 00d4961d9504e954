"""The asyncio share consumer. Like `consumer_calls`, it works in a thread and waits in the event loop.

Invariants:
 1. The jobs of a cancelled poll return to the group before any other call runs, so none of them is accepted.
 2. The same holds for the job of an `async for` that ends early. The iterator is not an asynchronous
    generator, because that is finalized later, when `commit` may already have accepted the job.
 3. A fetch that waits in its coordinator blocks a thread. Only `WAITING_FETCHES_MAX` of a cluster's consumers send
    one at a time, and the others wait in the loop.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import suppress
from datetime import timedelta
from functools import partial
from typing import Final, Generic, Self

from streamlog.aio.call_hooks import methods_outside_transact, notes_caller
from streamlog.aio.consumer_calls import ATTEMPT_SECONDS_MAX, SerialCalls
from streamlog.aio.missing_await import NeedsAsyncFor, NeedsAsyncWith
from streamlog.aio.waiting import WouldBlock
from streamlog.backends.local.share_membership import LocalShareMembership
from streamlog.client.queues.job import Job
from streamlog.client.queues.share_consumer import (
    WAIT_MS,
    advance_loop,
    current_job,
    leave_loop,
    put_back,
    share_engine_of,
)
from streamlog.client.queues.share_consumer import ShareConsumer as BlockingConsumer
from streamlog.client.timeouts import milliseconds
from streamlog.errors import IllegalStateError, StreamlogError
from streamlog.record import K_co, V_co
from streamlog.runtime.clock import monotonic_seconds
lazy from streamlog.config.durations import Seconds
lazy from streamlog.config.share_config import ShareConsumerConfig

WAITING_FETCHES_MAX: Final = 8


@methods_outside_transact
class ShareConsumer(NeedsAsyncWith, NeedsAsyncFor, Generic[K_co, V_co]):
    """The asyncio version of `streamlog.ShareConsumer`, which describes the arguments and errors.

    Get one from `ShareGroup.consumer`. One task at a time may poll or iterate, and any task may acknowledge.
    """

    def __init__(self, group_id: str, config: ShareConsumerConfig, calls: ShareCalls) -> None:
        self._group_id, self._config, self._calls = group_id, config, calls

    def __repr__(self) -> str:
        return f"<aio ShareConsumer of {self._group_id!r}{' closed' if self.closed else ''}>"

    async def __aenter__(self) -> Self:
        try:
            await self._calls.call(lambda _: None)
        except BaseException as error:
            with suppress(StreamlogError):
                await self._close(exit_exception=error)
            raise
        return self

    async def __aexit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        await self._close(exit_exception=exception)

    def __aiter__(self) -> AsyncIterator[Job[K_co, V_co]]:
        """Iterate over jobs. An exception, a cancellation or `break` releases the current job."""
        return _Jobs(self._calls)

    @property
    def config(self) -> ShareConsumerConfig:
        """The consumer's options."""
        return self._config

    @property
    def closed(self) -> bool:
        """Whether the consumer has been closed."""
        return self._calls.is_closed

    async def at_end(self) -> bool:
        """Return whether `stop_at_end` is set, and the last poll found that the group has finished its jobs."""
        return self._calls.blocking is not None and self._calls.blocking.at_end

    @notes_caller
    async def poll(self, timeout: Seconds = 1.0, max_records: int | None = None) -> list[Job[K_co, V_co]]:
        """Lock and return the next jobs. In implicit mode, first accept those of the previous poll.

        If the call is cancelled, the jobs that it has locked return to the group without counting an attempt.
        """
        deadline = monotonic_seconds() + milliseconds("poll", timeout, WAIT_MS) / 1000
        return await self._calls.wait_for(
            lambda blocking: blocking.poll(
                min(max(0, deadline - monotonic_seconds()), ATTEMPT_SECONDS_MAX), max_records
            )
        )

    async def acknowledge(
        self,
        job: Job | Iterable[Job],
        outcome: str = "accept",
        *,
        delay: float | str | timedelta | None = None,
    ) -> None:
        """Accept, release, reject or renew jobs, and wait until that is stored.

        If the call is cancelled, the outcome is still sent, so that the next poll does not accept the job.
        """
        jobs = list(job) if isinstance(job, Iterable) else job
        call = self._calls.call(lambda blocking: blocking.acknowledge(jobs, outcome, delay=delay))
        await asyncio.shield(call)

    async def commit(self) -> None:
        """In implicit mode, accept the jobs that were delivered, and wait until that is stored."""
        await self._calls.call(BlockingConsumer.commit)

    def wakeup(self) -> None:
        """End the current or next wait for jobs. Any thread may call this."""
        self._calls.wakeup()

    async def close(self) -> None:
        """Release the jobs that are not acknowledged, and leave the group, even if the call is cancelled."""
        await self._close()

    async def _close(self, *, exit_exception: BaseException | None = None) -> None:
        """Close the consumer."""
        if not self._calls.is_finished:
            await self._calls.close_with(lambda blocking: blocking.__exit__(None, exit_exception, None))


class ShareCalls(SerialCalls[BlockingConsumer]):
    """The calls of a `ShareConsumer`."""

    polls = 0
    """The number of polls and steps of loops so far."""
    _is_woken = False
    _abandoned: Job | None = None

    async def call[T](self, work: Callable[[BlockingConsumer], T]) -> T:
        return await self.run(work, waits=True)

    async def wait_for[T](self, poll: Callable[[BlockingConsumer], T]) -> T:
        """Repeat a call that may wait for jobs until it returns, waiting in the loop in between."""

        def attempt(blocking: BlockingConsumer) -> T | WouldBlock:
            membership = share_engine_of(blocking).membership
            if isinstance(membership, LocalShareMembership):
                self.workers.share_polls.add(self)
                membership.may_wait = len(self.workers.share_polls) <= WAITING_FETCHES_MAX
            try:
                return poll(blocking)
            except WouldBlock as parked:
                return parked
            finally:
                self.workers.share_polls.discard(self)

        self._begin_polling()
        self.polls += 1
        try:
            return await self._repeat(attempt)
        finally:
            self._is_polling = False

    async def _repeat[T](self, attempt: Callable[[BlockingConsumer], T | WouldBlock]) -> T:
        while isinstance(found := await self.run(attempt, self._put_back, waits=True), WouldBlock):
            await self.waiter.park((found.timeout_ms or 0) / 1000)
        return found

    def _put_back(self, found: object) -> None:
        if self.blocking is not None and isinstance(found, (list, Job)):
            put_back(self.blocking, found if isinstance(found, list) else [found])

    def wakeup(self) -> None:
        self._is_woken = True
        self.waiter.set()
        self._wake_running_call()

    def abandon(self, job: Job) -> None:
        """Make the next call release the job of a loop that has ended, and start such a call."""

        def start() -> None:
            self._releasing = asyncio.ensure_future(self.call(lambda _: None))
            self._releasing.add_done_callback(lambda done: done.cancelled() or done.exception())

        if not self.is_finished and self.blocking is not None and current_job(self.blocking) is job:
            self._abandoned = job
            with suppress(RuntimeError):  # the event loop is closed
                self.workers.loop.call_soon_threadsafe(start)

    def _wake_running_call(self) -> None:
        if self.blocking is not None and not self.is_closed:
            share_engine_of(self.blocking).membership.wake()

    def _get_or_create(self) -> BlockingConsumer:
        blocking = self.blocking = self.blocking or self._create()
        if self._is_woken:
            self._is_woken = False
            blocking.wakeup()
        leave_loop(blocking, self._abandoned)
        return blocking

    def _create(self) -> BlockingConsumer:
        engine = share_engine_of(blocking := self.make())
        membership = engine.membership
        if isinstance(membership, LocalShareMembership):
            membership.wait_with(self.waiter)

        def wait(timeout_ms: int) -> None:
            membership.wait(timeout_ms)
            raise WouldBlock(0)  # so that other calls can run, even if the wait was in this thread

        engine.wait = wait
        return blocking


class _Jobs(AsyncIterator[Job]):
    """One `async for` over a consumer."""

    def __init__(self, calls: ShareCalls) -> None:
        self._calls, self._polls = calls, 0
        self._job: Job | None = None

    async def __anext__(self) -> Job:
        if self._job is not None and self._polls != self._calls.polls:
            raise IllegalStateError(
                "this consumer was polled during an `async for` over it, which released the loop's job; use "
                "one consumer per task, or ShareGroup.run with several workers"
            )
        self._polls = self._calls.polls + 1
        # A closure over `self` would let the thread keep this object alive, and delay `__del__`.
        self._job = await self._calls.wait_for(partial(advance_loop, is_first=self._job is None))
        if self._job is None:
            raise StopAsyncIteration
        return self._job

    def __del__(self) -> None:
        if self._job is not None:
            self._calls.abandon(self._job)
