"""The asyncio consumer group: members, lag, offsets, resets, and `run` with coroutine handlers.

Each worker of `run` is a task with its own group member. It handles the records of one poll in order, commits
the finished ones and polls again. Processing is at-least-once and ordered within each partition.

Invariants:
 1. The committed offset never moves past a record whose handler did not finish or that cannot be
    deserialized, unless `on_error` skips it or its dead letter has been written.
 2. When one worker fails, all workers stop after their current record and commit their finished work. The
    first error is then raised.
 3. Cancelling `run` cancels the handlers, commits the finished work and leaves the group.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

from streamlog.aio.consumer import Consumer, calls_of
from streamlog.aio.consumer_calls import Handler
from streamlog.aio.waiting import Workers
from streamlog.client.groups.consumer_group import clock_of, prepare_outputs
from streamlog.client.groups.error_policy import BACKOFF, SLICE_MS, ErrorPolicy
from streamlog.client.groups.handling import (
    StoppedDuringBackoff,
    check_run,
    first_offsets,
    log_unavailable_registry,
    poll_interval_error,
    undeserializable_record,
)
from streamlog.client.recording import HandlerRecorder
from streamlog.client.report import Report
from streamlog.config import ConsumerConfig
from streamlog.errors import (
    CommitFailedError,
    DeserializationError,
    IllegalStateError,
    SchemaRegistryUnavailableError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import Record, TopicPartition

if TYPE_CHECKING:
    from datetime import timedelta

    from streamlog.client.cluster.letters import DeadLetters
    from streamlog.client.groups.consumer_group import ConsumerGroup as BlockingGroup
    from streamlog.client.groups.consumer_group import GroupMember

POLL_SECONDS: Final = 30.0


class ConsumerGroup:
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
        self._run: _Run | None = None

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
                or `"Dead"`.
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
        to: str | int | Mapping[TopicPartition, int] = "earliest",
        *,
        topics: Iterable[str] | None = None,
        dry_run: bool = False,
    ) -> dict[TopicPartition, int]:
        """Reset the group's committed offsets. The group must have no live members.

        Args:
            to: `"earliest"`, `"latest"`, `"timestamp:MS"`, `"shift:N"` (relative to the committed offset),
                one offset for all partitions, or a mapping from partitions to offsets. The results are
                clamped to the range of the log.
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

    async def run(
        self,
        handler: Callable[[Record], Any],
        *,
        workers: int = 1,
        on_error: str | Callable[[Record, Exception], Any] = "raise",
        retries: int = 0,
        backoff: float | str | timedelta = BACKOFF,
        dead_letters: str | None = None,
        stop_at_end: bool = False,
        **options: Any,
    ) -> Report:
        """Call a handler for every record and commit the offsets of the handled records.

        Processing is at-least-once and ordered within each partition. It continues until `stop()` is called,
        an error occurs or the task is cancelled. Cancellation also cancels the running handlers. In each
        case, finished records are committed and the members leave the group.

        Args:
            handler: A coroutine function that is called with each record. A plain function also works, but
                blocks the event loop while it runs.
            workers: The number of group members to run, each in its own task.
            on_error: What to do if the handler raises an exception. `"raise"` stops all workers and raises
                it. `"skip"` continues with the next record. A function or coroutine function is called with
                `(record, exception)`, and the record is skipped unless it raises. A record that cannot be
                deserialized is treated the same way, with its key and value as bytes.
            retries: How many more times to call the handler for a record after it raises an exception. The
                worker waits meanwhile, so records stay in order.
            backoff: The delay before the first retry, as seconds, a `timedelta` or a string such as `"2s"`.
                It doubles with each retry, up to one minute.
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
        check_run(handler, workers)
        policy = ErrorPolicy(on_error, retries, backoff, dead_letters)
        if self._run is not None:
            raise IllegalStateError(f"group {self.group_id!r} is already running; call stop() first")
        recorder = HandlerRecorder(self.group_id, clock_of(self._blocking))
        self._run = run = _Run(self.group_id, handler, policy, recorder, self._workers)
        try:
            if dead_letters is not None:
                run.letters = await self._workers.call(prepare_outputs, self._blocking, None, dead_letters)
            await run.run(
                [
                    self.consumer(enable_auto_commit=False, stop_at_end=stop_at_end, **options)
                    for _ in range(workers)
                ]
            )
        finally:
            self._run = None
            if run.letters is not None:
                await self._workers.call(run.letters.close)
        return recorder.report()

    def stop(self) -> None:
        """Stop a running `run()` or `cluster.process()`.

        Records that are being handled are finished and committed. Call this from the event loop's thread.
        """
        if self._run is not None:
            self._run.stop()
        self._blocking.stop()


class _Run:
    """The state of one call of `ConsumerGroup.run`."""

    def __init__(
        self,
        group_id: str,
        handler: Callable[[Record], Any],
        policy: ErrorPolicy,
        recorder: HandlerRecorder,
        workers: Workers,
    ) -> None:
        self._group_id, self._recorder = group_id, recorder
        self._now_us = recorder.clock.monotonic_us
        self._members: list[Consumer] = []
        self._handler = handler
        self._policy, self._workers = policy, workers
        self.letters: DeadLetters | None = None
        self._stopping = False
        self._expelled: set[Consumer] = set()

    async def run(self, members: list[Consumer]) -> None:
        self._members = members
        tasks = [asyncio.ensure_future(self._work(member)) for member in self._members]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
        except asyncio.CancelledError:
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
        self._stopping = True
        for member in self._members:
            member.wakeup()

    async def _work(self, consumer: Consumer) -> None:
        try:
            async with consumer:
                await self._consume(consumer)
        except BaseException:
            self.stop()
            raise

    async def _consume(self, consumer: Consumer) -> None:
        while True:
            if self._stopping:
                return
            try:
                records = await consumer.poll(POLL_SECONDS)
            except DeserializationError as error:
                await self._skip_undeserializable(consumer, error)
                continue
            except SchemaRegistryUnavailableError as error:
                log_unavailable_registry(self._group_id, error)
                await asyncio.sleep(SLICE_MS / 1000)
                continue
            if records:
                await self._handle(consumer, records)
                if consumer in self._expelled:
                    self._expelled.discard(consumer)
                    removal_error = poll_interval_error(calls_of(consumer).blocking, self._policy.on_error)
                    if removal_error is not None:
                        raise removal_error
                continue
            await self._commit(consumer)  # commit past transaction markers, so that the lag reaches zero
            if await consumer.at_end():
                return

    async def _handle(self, consumer: Consumer, records: list[Record]) -> None:
        """Handle one poll's records and commit the finished ones, even if the handler raises."""
        finished: dict[TopicPartition, int] = {}
        done, skipped, started_us = 0, 0, self._now_us()
        try:
            for record in records:
                if self._stopping:
                    break
                consumer.note_alive()  # restart the max_poll_interval_ms timer for each record
                has_failed = False
                try:
                    await _maybe_await(self._handler(record))
                except Exception as error:
                    has_failed = True
                    try:
                        await self._retry(consumer, record, error)
                    except StoppedDuringBackoff:
                        break
                    except Exception as final:
                        await self._give_up(record, final)
                        skipped += 1
                finished[TopicPartition(record.topic, record.partition)] = record.offset + 1
                done += 1
                if not (has_failed and self._policy.ends_poll(self._now_us() - started_us)):
                    continue
                for partition, offset in first_offsets(records[done:]).items():
                    await consumer.seek(partition, offset)
                break
        finally:
            handled_us = self._now_us()
            is_committed = bool(finished) and await self._commit(consumer, finished)
        if is_committed:
            self._recorder.add_poll(records[:done], started_us, handled_us, skipped)

    async def _retry(self, consumer: Consumer, record: Record, error: Exception) -> None:
        """Call the handler again as often as the policy allows. Raise the last error if all calls fail."""
        for delay_ms in self._policy.delays_ms():
            await self._back_off(consumer, delay_ms)
            try:
                return await _maybe_await(self._handler(record))
            except Exception as next_error:
                error = next_error
        raise error

    async def _back_off(self, consumer: Consumer, delay_ms: int) -> None:
        """Wait without leaving the group. Raise StoppedDuringBackoff if the run is stopped."""
        loop = asyncio.get_running_loop()
        until = loop.time() + delay_ms / 1000
        while not self._stopping:
            consumer.note_alive()
            await asyncio.sleep(min(SLICE_MS / 1000, until - loop.time()))
            if loop.time() >= until:
                return
        raise StoppedDuringBackoff

    async def _skip_undeserializable(self, consumer: Consumer, error: DeserializationError) -> None:
        """Skip a record that cannot be deserialized, if `on_error` allows it."""
        record = undeserializable_record(error)
        await self._give_up(record, error)
        tp = TopicPartition(record.topic, record.partition)
        await consumer.seek(tp, record.offset + 1)
        skipped_us = self._now_us()
        if await self._commit(consumer, {tp: record.offset + 1}):
            self._recorder.add_poll([record], skipped_us, skipped_us, skipped=1)

    async def _give_up(self, record: Record, error: Exception) -> None:
        """Apply `on_error` to a record that has no retries left, and write its dead letter."""
        if self._policy.raises(error):
            raise error
        if callable(self._policy.on_error):
            await _maybe_await(self._policy.on_error(record, error))
        if self.letters is not None:
            await self._workers.call(self.letters.write, record, error)

    async def _commit(self, consumer: Consumer, finished: dict[TopicPartition, int] | None = None) -> bool:
        """Commit the `finished` offsets or, if None, any positions that have changed. Return success."""
        try:
            await consumer.commit(finished)
        except CommitFailedError:
            # The partitions were reassigned. Their new owner handles these records again (at-least-once).
            self._expelled.add(consumer)
            return False
        except UnknownTopicOrPartitionError:
            pass  # a topic was deleted; the other topics' offsets were stored
        return True


async def _maybe_await(result: object) -> None:
    if isinstance(result, Awaitable):
        await result
