"""The asyncio consumer group: members, lag, offsets, resets, and `run` with coroutine handlers.

Each worker of `run` is a task with its own group member, which runs the loop of `client.groups.worker`.

Invariants:
 1. When one worker fails, all workers stop after their current record and commit their finished work. The
    first error is then raised.
 2. Cancelling `run` cancels the handlers, commits the finished work and leaves the group.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any, Final, Generic

from streamlog.aio.call_hooks import methods_outside_transact
from streamlog.aio.consumer import Consumer, calls_of
from streamlog.aio.consumer_calls import Handler
from streamlog.aio.waiting import Workers
from streamlog.client import signatures
from streamlog.client.groups.batches import BatchWorker
from streamlog.client.groups.consumer_group import is_same_group, prepare_outputs, stoppable
from streamlog.client.groups.error_policy import BACKOFF, ErrorPolicy
from streamlog.client.groups.worker import GroupWorker, Run
from streamlog.client.handles import (
    OMITTED,
    Handle,
    TopicList,
)
from streamlog.client.report import Report
from streamlog.client.signatures import typed_as
from streamlog.config import ConsumerConfig
from streamlog.dates import datetime
from streamlog.errors import (
    IllegalStateError,
)
from streamlog.record import K_co, Record, TopicPartition, V_co
from streamlog.runtime.hooks.signals import task_ended_by_sigterm
lazy from streamlog.aio.share_consumer import ShareConsumer
lazy from streamlog.client.groups.consumer_group import ConsumerGroup as BlockingGroup
lazy from streamlog.client.groups.consumer_group import GroupMember, HandlerGroup

POLL_SECONDS: Final = 1.0
type Work[MemberT] = Callable[[MemberT], Awaitable[BaseException | None]]
"""A worker's loop, which returns the error that ends the run, if any."""
_task_runs: Final[dict[object, Run]] = {}
"""The run that each task is awaiting."""


@methods_outside_transact
class ConsumerGroup(Generic[K_co, V_co]):
    """The asyncio version of `streamlog.ConsumerGroup`, whose members share the partitions of its topics.

    Get one with `cluster.consumer_group(...)`.
    """

    def __init__(
        self, workers: Workers, blocking: BlockingGroup, adopt: Callable[[Callable[..., Any]], Consumer]
    ) -> None:
        """Create a group handle. Applications call `cluster.consumer_group()` instead.

        Args:
            workers: The cluster's thread pools.
            blocking: The blocking group to wrap.
            adopt: Creates an asyncio consumer from a factory for a blocking one.
        """
        self._workers = workers
        self._blocking = blocking
        self._adopt = adopt
        self._run: TaskRun | None = None

    def __repr__(self) -> str:
        return f"<aio ConsumerGroup {self._blocking.group_id!r}>"

    @property
    def group_id(self) -> str:
        """The name of the group."""
        return self._blocking.group_id

    @property
    def config(self) -> ConsumerConfig:
        """The configuration of the group's consumers."""
        return self._blocking.config

    @typed_as(signatures.aio_group_consumer)
    def consumer(
        self,
        *,
        config: Mapping[str, Any] | None = None,
        on_assigned: Handler | None = None,
        on_revoked: Handler | None = None,
        on_lost: Handler | None = None,
        **options: Any,
    ) -> Consumer:
        """Create a consumer that joins the group at its first poll.

        The rebalance listeners can be plain functions or coroutine functions, and run in the event loop. See
        `Consumer.subscribe()`.

        Args:
            config: Consumer options by their Kafka names, which override those of the group.
            on_assigned: Called after partitions are assigned to the consumer.
            on_revoked: Called before partitions are revoked.
            on_lost: Called when the consumer was removed from the group. Defaults to `on_revoked`.
            **options: Consumer options as keywords, which override those of the group.

        Returns:
            The new consumer.
        """
        blocking = self._blocking

        def make() -> Any:
            listeners = calls_of(consumer).listeners(
                on_assigned=on_assigned, on_revoked=on_revoked, on_lost=on_lost
            )
            return blocking.consumer(config=config, **listeners, **options)

        consumer = self._adopt(make)
        return consumer

    async def state(self) -> str:
        """Return the group's state.

        Returns:
            Kafka's name for the state: `"Empty"`, `"PreparingRebalance"`, `"CompletingRebalance"`, `"Stable"`
                or `"Dead"`, and with `group.protocol=consumer` also `"Assigning"` or `"Reconciling"`.
        """
        return await self._workers.call(lambda: self._blocking.state)

    async def topics(self) -> list[str]:
        """Return the topics that the group reads.

        Returns:
            The sorted names of the topics passed to `cluster.consumer_group()` or assigned to live members.
        """
        return await self._workers.call(lambda: self._blocking.topics)

    async def members(self) -> list[GroupMember]:
        """Return the group's live members.

        Returns:
            A description of each member, including its assigned partitions.
        """
        return await self._workers.call(self._blocking.members)

    async def offsets(self) -> dict[TopicPartition, int]:
        """Return the group's committed offsets.

        Returns:
            The offset of the next record to read in each partition.
        """
        return await self._workers.call(self._blocking.offsets)

    async def lag(self) -> dict[TopicPartition, int]:
        """Return the group's lag, like `streamlog.ConsumerGroup.lag()`.

        Returns:
            The number of offsets between the committed offset and the end of each partition. For a partition
                without a commit, the count starts where `auto_offset_reset` would start reading.
        """
        return await self._workers.call(self._blocking.lag)

    async def reset_offsets(
        self,
        to: str | int | datetime | Mapping[TopicPartition, int] = "earliest",
        *,
        topics: TopicList = OMITTED,
        dry_run: bool = False,
    ) -> dict[TopicPartition, int]:
        """Reset the group's committed offsets. The group must have no live members.

        Args:
            to: `"earliest"`, `"latest"`, an aware `datetime`, `"timestamp:MS"`, `"shift:N"` (relative to the
                committed offset), one offset for all partitions, or a mapping from partitions to offsets. The
                results are clamped to the range of the log.
            topics: The topics to reset. Defaults to the group's topics and all topics that it has committed
                offsets for.
            dry_run: Whether to compute the new offsets without committing them.

        Returns:
            The new offset of each partition.

        Raises:
            NonEmptyGroupError: The group has live members.
            ConfigError: `to` is invalid.
        """
        return await self._workers.call(self._blocking.reset_offsets, to, topics=topics, dry_run=dry_run)

    async def delete(self) -> None:
        """Delete the group and its committed offsets.

        Raises:
            NonEmptyGroupError: The group has live members.
            GroupIdNotFoundError: The group does not exist.
        """
        await self._workers.call(self._blocking.delete)

    @typed_as(signatures.aio_group_run)
    async def run(
        self,
        handler: Callable[[Record], Any],
        *,
        workers: int = 1,
        on_error: str | Callable[[Record, Exception], Any] = "raise",
        retries: int = 0,
        backoff: float | str | timedelta = BACKOFF,
        max_backoff: float | str | timedelta | None = None,
        dead_letters: str | Handle | None = None,
        stop_at_end: bool = False,
        **options: Any,
    ) -> Report:
        """Call a handler for every record and commit the offsets of the handled records.

        Processing is at-least-once and ordered within each partition. It continues until `stop()` is called,
        an error occurs or the task is cancelled. Cancellation also cancels the running handlers. In each
        case, finished records are committed and the members leave the group. SIGTERM lets the running handlers
        finish, and then raises SystemExit from the event loop.

        Args:
            handler: A coroutine function that is called with each record. A plain function also works, but
                blocks the event loop while it runs.
            workers: The number of group members to run, each in its own task.
            on_error: What to do if the handler raises an exception. `"raise"` stops all workers and raises
                it. `"skip"` continues with the next record. A function or coroutine function is called with
                `(record, exception)`, and the record is skipped unless it raises. A record that cannot be
                deserialized is treated the same way, with its key and value as bytes.
            retries: How many more times to call the handler for a record after it raises an exception. The
                later records of its partition wait meanwhile.
            backoff: The delay before the first retry, as seconds, a `timedelta` or a string such as `"2s"`.
                It doubles with each retry, up to `max_backoff`.
            max_backoff: The longest delay. Defaults to one minute.
            dead_letters: A topic for the records that still fail or cannot be deserialized, after which the
                run continues. It is created if necessary. Each dead letter has the original bytes, and
                headers that describe the error. An `on_error` function is called first.
            stop_at_end: Whether to return once all records that existed at the start are handled.
            **options: Consumer options, which override those of the group.

        Returns:
            The throughput and latency of the run.

        Raises:
            IllegalStateError: `run()` is already running on this object.
            ConfigError: An argument is invalid.

        Example:
            ```python
            async def handle(record):
                print(record.value)

            await cluster.consumer_group("billing", ["orders"]).run(handle, workers=4)
            ```
        """
        policy = ErrorPolicy(on_error, retries, backoff, dead_letters, max_backoff)
        return await self._start(TaskRun(self._blocking, handler, workers, policy), stop_at_end, options)

    @typed_as(signatures.aio_group_run_batches)
    async def run_batches(
        self,
        handler: Callable[[list[Record]], Any],
        *,
        workers: int = 1,
        on_error: str | Callable[[Record, Exception], Any] = "raise",
        retries: int = 0,
        backoff: float | str | timedelta = BACKOFF,
        max_backoff: float | str | timedelta | None = None,
        dead_letters: str | Handle | None = None,
        stop_at_end: bool = False,
        **options: Any,
    ) -> Report:
        """Call a handler with lists of records, like `streamlog.ConsumerGroup.run_batches()`.

        `handler` and `on_error` may be coroutine functions. The run ends in the same ways as `run()`.

        Returns:
            The throughput and latency of the run.
        """
        run = TaskRun(
            self._blocking,
            handler,
            workers,
            ErrorPolicy(on_error, retries, backoff, dead_letters, max_backoff),
        )
        run.takes_batches = True
        return await self._start(run, stop_at_end, options)

    async def _start(self, run: TaskRun, stop_at_end: bool, options: Mapping[str, Any]) -> Report:
        if self._run is not None:
            raise IllegalStateError(f"group {self.group_id!r} is already running; call stop() first")
        async with task_ended_by_sigterm(run.stop):
            await self._execute(run, {**options, "stop_at_end": stop_at_end})
        return run.recorder.report()

    async def _execute(self, run: TaskRun, options: Mapping[str, Any]) -> None:
        self._run, dead_letters = run, run.policy.dead_letters
        worker = _TaskBatchWorker if run.takes_batches else _TaskGroupWorker
        try:
            with stoppable(run), early_stop(run):
                if dead_letters is not None:
                    run.letters = await self._workers.call(
                        prepare_outputs, self._blocking, None, dead_letters
                    )
                await run.run(
                    [self.consumer(**own) for own in run.member_options(options)],
                    lambda member: worker(run, member, self._workers).work(),
                )
        finally:
            self._run = None
            run.log.flush()
            if run.letters is not None:
                await self._workers.call(run.letters.close)

    def report(self) -> Report:
        """Report the performance of the current or most recent `run` or `process` with this object.

        The report covers the committed work, even if the run ended with a cancellation or an error.

        Returns:
            The throughput and latency of the run.

        Raises:
            IllegalStateError: No run has been started.
        """
        return self._blocking.report()

    def stop(self) -> None:
        """Stop a running `run()` or `cluster.process()`.

        Records that are being handled are finished and committed. Call this from the event loop's thread.
        """
        stop_runs(self._blocking)


def stop_runs(group: HandlerGroup) -> None:
    """Stop a group's runs, including those of tasks that were created but have not had their first step."""

    def stop_earlier() -> None:
        for task in earlier:
            if (run := _task_runs.get(task)) is not None and is_same_group(run.group, group):
                run.stop()

    group.stop()
    with suppress(RuntimeError):  # this thread has no event loop
        earlier = asyncio.all_tasks() - {asyncio.current_task()}
        asyncio.get_running_loop().call_soon(stop_earlier)


@contextmanager
def early_stop(run: Run) -> Iterator[None]:
    """Let `stop_runs` find the run of the current task."""
    task = asyncio.current_task()
    _task_runs[task] = run
    try:
        yield
    finally:
        _task_runs.pop(task, None)


class TaskRun(Run):
    """One call of `run` on a consumer group or a share group, whose workers are tasks."""

    _members: Sequence[Consumer | ShareConsumer] = ()

    async def run[MemberT: Consumer | ShareConsumer](
        self, members: list[MemberT], work: Work[MemberT]
    ) -> None:
        self._members = members
        tasks = [asyncio.ensure_future(self._work(member, work)) for member in members]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
        except asyncio.CancelledError:
            self.is_stopping = self.is_cancelled = True  # in case a handler suppresses its cancellation
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            raise
        self.stop()
        errors = [
            error for error in await asyncio.gather(*tasks, return_exceptions=True) if error is not None
        ]
        if errors:
            raise errors[0]

    def stop(self) -> None:
        super().stop()
        for member in self._members:
            member.wakeup()

    async def _work[MemberT: Consumer | ShareConsumer](self, member: MemberT, work: Work[MemberT]) -> None:
        try:
            async with member:
                if (failure := await work(member)) is not None:
                    raise failure
        except BaseException:
            self.stop()
            raise


class _TaskGroupWorker(GroupWorker):
    """A worker whose calls do not block the event loop."""

    awaited = (Awaitable,)

    def __init__(self, run: Run, member: Consumer, threads: Workers) -> None:
        super().__init__(run)
        self._member, self._threads = member, threads
        self._is_idle = False

    async def _fetch(self, records_max: int | None) -> list[Record]:
        try:
            records = await self._member.poll(POLL_SECONDS, records_max)
        finally:
            if (blocking := calls_of(self._member).blocking) is not None:  # the first call creates it
                self.consumer = blocking
        self._is_idle = not records
        return records

    async def _seek(self, partition: TopicPartition, offset: int) -> None:
        await self._member.seek(partition, offset)

    async def _store(self, offsets: dict[TopicPartition, int] | None) -> None:
        await self._member.commit(offsets)

    async def _is_at_end(self) -> bool:
        return self._is_idle and await self._member.at_end()

    async def _sleep(self, ms: int) -> None:
        await asyncio.sleep(ms / 1000)

    async def _call[T](self, function: Callable[[], T]) -> T:
        return await self._threads.call(function)


class _TaskBatchWorker(_TaskGroupWorker, BatchWorker):
    """A worker of `run_batches` whose calls do not block the event loop."""
