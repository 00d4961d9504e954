"""The asyncio consumer, which exposes the blocking consumer's methods through `ConsumerCalls`."""

from collections.abc import Callable, Iterable, Mapping
from re import Pattern
from typing import Any, Generic, NoReturn, Self

from streamlog.aio.call_hooks import methods_outside_transact, notes_caller
from streamlog.aio.consumer_calls import ConsumerCalls, Handler
from streamlog.aio.missing_await import NeedsAsyncFor, NeedsAsyncWith
from streamlog.aio.waiting import Workers
from streamlog.client.consuming.commits import checked_offsets
from streamlog.client.consuming.consumer import Consumer as BlockingConsumer
from streamlog.client.consuming.offsets import (
    PartitionLike,
    Partitions,
    listed_partitions,
)
from streamlog.client.handles import OMITTED, TopicList
from streamlog.client.suggestions import SuggestsNames, unknown_argument
from streamlog.client.timeouts import milliseconds
from streamlog.dates import datetime
from streamlog.record import K_co, OffsetAndTimestamp, Record, TopicPartition, V_co
lazy from streamlog.columns import Columns
lazy from streamlog.config.durations import Seconds


@methods_outside_transact
class Consumer(NeedsAsyncWith, NeedsAsyncFor, SuggestsNames, Generic[K_co, V_co]):
    """The asyncio version of `streamlog.Consumer`.

    Create a group member with `group.consumer(...)`, or create a standalone consumer with
    `cluster.consumer(...)` and call `assign()`. Every method that may access the disk or the group is a
    coroutine. Several tasks can share a consumer: one can commit or seek while another is waiting in
    `poll()`, but only one can poll at a time. Leaving the `async with` block closes the consumer.

    Example:
        ```python
        async with cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
            async for record in consumer:
                print(record.key, record.value)
        ```
    """

    def __init__(
        self,
        workers: Workers,
        make: Callable[[], BlockingConsumer],
        on_close: Callable[[Consumer], object],
    ) -> None:
        """Create a consumer. Applications call `cluster.consumer()` or `group.consumer()` instead.

        Args:
            workers: The cluster's thread pools.
            make: Creates the blocking consumer. It is called in a worker thread on first use, because
                subscribing may create a topic.
            on_close: Called with the consumer once it is closed.
        """
        self._calls = ConsumerCalls(workers, make)
        self._on_close = on_close

    def __repr__(self) -> str:
        return f"<aio {'Consumer' if self._calls.blocking is None else repr(self._calls.blocking)[1:-1]}>"

    async def __aenter__(self) -> Self:
        await self._calls.run(lambda consumer: None)
        return self

    async def __aexit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        await self._close(exit_exception=exception)

    # -- reading ---------------------------------------------------------------------------------------------

    @notes_caller
    async def poll(
        self, timeout: Seconds = 1.0, max_records: int | None = None, **others: NoReturn
    ) -> list[Record[K_co, V_co]]:
        """Return the next records, waiting up to `timeout` if none are available.

        Cancelling the call loses no records; the next poll returns them. The call also raises the errors of
        `streamlog.Consumer.poll()`.

        Args:
            timeout: Maximum time to wait for the first record, in seconds. With 0, only records that are
                already available are returned.
            max_records: The maximum number of records to return. Defaults to `max_poll_records`.

        Returns:
            The records, in offset order within each partition. The list is empty if the timeout expires or
                `wakeup()` is called. With `stop_at_end`, an empty list is returned immediately at the end.

        Raises:
            IllegalStateError: Another task is already polling this consumer.
        """
        if others:
            raise unknown_argument(self.poll, others)
        wait_ms = milliseconds("poll", timeout, 1000)
        return await self._calls.poll(wait_ms, lambda consumer, left: consumer.poll(left, max_records))

    async def poll_columns(
        self,
        timeout: Seconds = 1.0,
        max_records: int | None = None,
        fields: Iterable[str] = ("key", "value", "timestamp"),
        **others: NoReturn,
    ) -> list[Columns]:
        """Return the next records like `poll()`, but in columnar form.

        Keys and values are returned as the stored bytes; deserializers are not applied. Cancelling the call
        loses no records.

        Args:
            timeout: Maximum time to wait for the first record, in seconds.
            max_records: The maximum number of records across all partitions. Defaults to 20,000. Fewer are
                returned if their total size exceeds about 1 MiB.
            fields: The columns to decode, from `"key"`, `"value"`, `"timestamp"` and `"headers"`. The other
                columns are None. If you only need to know which values are None, `"has_value"` is cheaper
                than `"value"`.

        Returns:
            One `Columns` object for each partition that has records.
        """
        if others:
            raise unknown_argument(self.poll_columns, others)
        requested = fields if isinstance(fields, str) else tuple(fields)  # may be iterated once per attempt
        wait_ms = milliseconds("poll_columns", timeout, 1000)
        return await self._calls.poll(
            wait_ms, lambda consumer, left: consumer.poll_columns(left, max_records, requested)
        )

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Record[K_co, V_co]:
        """Return the next record, waiting if necessary.

        With `stop_at_end=True`, iteration stops at the end offset that each partition had when it was first
        assigned.
        """
        record = self._calls.next_decoded()
        if record is None:
            record = await self._calls.next()
            if record is None:
                raise StopAsyncIteration
        return record

    # -- assignment ------------------------------------------------------------------------------------------

    async def assign(self, partitions: Partitions) -> None:
        """Assign partitions manually, without group membership, replacing any previous assignment.

        Args:
            partitions: One partition or an iterable of partitions, each given as a `TopicPartition` or a
                `(topic, number)` tuple. A declared topic in a tuple brings its formats.

        Raises:
            UnknownTopicOrPartitionError: A topic or partition does not exist.
            IllegalStateError: The consumer is subscribed to topics. Call `unsubscribe()` first.
        """
        listed = listed_partitions(partitions)
        await self._calls.run(lambda consumer: consumer.assign(listed))

    async def subscribe(
        self,
        topics: TopicList | Pattern[str],
        *,
        on_assigned: Handler | None = None,
        on_revoked: Handler | None = None,
        on_lost: Handler | None = None,
        **others: NoReturn,
    ) -> None:
        """Subscribe to topics and share their partitions with the other members of the group.

        This replaces any previous subscription. The rebalance listeners can be plain functions or coroutine
        functions. They run in the event loop during a poll, receive a list of `TopicPartition` objects, and
        may await anything, including calls on this consumer.

        Args:
            topics: A topic name, several names, or a compiled regular expression. A pattern is matched at the
                start of each name, and also applies to topics that are created later.
            on_assigned: Called after partitions are assigned to this consumer.
            on_revoked: Called before partitions are revoked, while their offsets can still be committed.
            on_lost: Called when the consumer was removed from the group and its partitions may already belong
                to other members. Defaults to `on_revoked`.

        Raises:
            InvalidGroupIdError: The consumer has no `group_id`.
            InvalidTopicError: A topic name is invalid.
            IllegalStateError: Partitions were assigned with `assign()`. Call `unsubscribe()` first.
        """
        if others:
            raise unknown_argument(self.subscribe, others)
        listeners = self._calls.listeners(on_assigned=on_assigned, on_revoked=on_revoked, on_lost=on_lost)
        await self._calls.run(lambda consumer: consumer.subscribe(topics, **listeners))

    async def unsubscribe(self) -> None:
        """Leave the group or clear a manual assignment.

        If auto-commit is enabled, the current positions are committed first. A group member then calls
        `on_revoked` with its partitions.
        """
        await self._calls.run(lambda consumer: consumer.unsubscribe())

    @property
    def assignment(self) -> frozenset[TopicPartition]:
        """The partitions currently assigned to this consumer."""
        return frozenset() if self._calls.blocking is None else self._calls.blocking.assignment

    @property
    def subscription(self) -> frozenset[str]:
        """The topics this consumer is subscribed to."""
        return frozenset() if self._calls.blocking is None else self._calls.blocking.subscription

    def paused(self) -> frozenset[TopicPartition]:
        """Return the partitions that are currently paused.

        Returns:
            The assigned partitions that were paused with `pause()` and not resumed.
        """
        return frozenset() if self._calls.blocking is None else self._calls.blocking.paused()

    # -- positions -------------------------------------------------------------------------------------------

    async def seek(self, partition: PartitionLike, offset: int) -> None:
        """Set the offset of the next record to read from a partition.

        As in Kafka, the offset is checked against the log at the next poll. If it is out of range,
        `auto_offset_reset` applies.

        Args:
            partition: An assigned partition.
            offset: The offset to read next.

        Raises:
            IllegalStateError: The partition is not assigned to this consumer.
            ConfigError: The offset is not a non-negative integer.
        """
        await self._calls.run(lambda consumer: consumer.seek(partition, offset))

    async def seek_to_beginning(self, partitions: Partitions = OMITTED) -> None:
        """Seek to the first available offset of each partition.

        Args:
            partitions: One partition or several. Defaults to all assigned partitions.

        Raises:
            IllegalStateError: A partition is not assigned to this consumer.
        """
        await self._calls.run(lambda consumer: consumer.seek_to_beginning(partitions))

    async def seek_to_end(self, partitions: Partitions = OMITTED) -> None:
        """Seek to the end of each partition, so that only new records are read.

        Args:
            partitions: One partition or several. Defaults to all assigned partitions.

        Raises:
            IllegalStateError: A partition is not assigned to this consumer.
        """
        await self._calls.run(lambda consumer: consumer.seek_to_end(partitions))

    async def seek_to_timestamp(self, partition: PartitionLike, ms: int | datetime) -> None:
        """Seek to the first record whose timestamp is at least `ms`, or to the end if there is none.

        Args:
            partition: An assigned partition.
            ms: The timestamp, as an aware `datetime` or milliseconds since the epoch.

        Raises:
            IllegalStateError: The partition is not assigned to this consumer.
            ConfigError: The timestamp is negative, is a naive `datetime` or has another type.
        """
        await self._calls.run(lambda consumer: consumer.seek_to_timestamp(partition, ms))

    async def position(self, partition: PartitionLike) -> int:
        """Return the consumer's position in a partition.

        If the partition has not been read yet, its position comes from the committed offset or from
        `auto_offset_reset`.

        Args:
            partition: An assigned partition.

        Returns:
            The offset of the next record that the consumer will return.

        Raises:
            IllegalStateError: The partition is not assigned to this consumer, or a `by_duration` reset has
                not found a record yet.
            NoOffsetForPartitionError: There is no committed offset and `auto_offset_reset` is `"none"`.
        """
        return await self._calls.run(lambda consumer: consumer.position(partition))

    async def committed(self, partition: PartitionLike) -> int | None:
        """Return the group's committed offset for a partition.

        Args:
            partition: The partition, which need not be assigned to this consumer.

        Returns:
            The committed offset, or None if there is none or the consumer has no group.
        """
        return await self._calls.run(lambda consumer: consumer.committed(partition))

    async def committed_metadata(self, partition: PartitionLike) -> str:
        """Return the metadata string that was committed with a partition's offset.

        Args:
            partition: The partition, which need not be assigned to this consumer.

        Returns:
            The `metadata` of the committed `OffsetAndMetadata`, or an empty string if there is none.
        """
        return await self._calls.run(lambda consumer: consumer.committed_metadata(partition))

    async def beginning_offsets(self, partitions: Partitions) -> dict[TopicPartition, int]:
        """Return the first available offset of each partition.

        Args:
            partitions: One partition or several. They need not be assigned to this consumer.

        Returns:
            The log start offset of each partition.

        Raises:
            UnknownTopicOrPartitionError: A topic or partition does not exist.
        """
        return await self._calls.run(lambda consumer: consumer.beginning_offsets(partitions))

    async def end_offsets(self, partitions: Partitions) -> dict[TopicPartition, int]:
        """Return the offset after the last readable record of each partition.

        Args:
            partitions: One partition or several. They need not be assigned to this consumer.

        Returns:
            The high watermark of each partition, or its last stable offset if `isolation_level` is
                `"read_committed"`.

        Raises:
            UnknownTopicOrPartitionError: A topic or partition does not exist.
        """
        return await self._calls.run(lambda consumer: consumer.end_offsets(partitions))

    async def offsets_for_times(
        self, times: Mapping[TopicPartition, int | datetime]
    ) -> dict[TopicPartition, OffsetAndTimestamp | None]:
        """Look up the first record at or after a timestamp in each partition.

        Args:
            times: A timestamp for each partition, as for `seek_to_timestamp`. The partitions need not be
                assigned to this consumer.

        Returns:
            The offset and timestamp of the record for each partition, or None where there is no such record.

        Raises:
            UnknownTopicOrPartitionError: A topic or partition does not exist.
        """
        return await self._calls.run(lambda consumer: consumer.offsets_for_times(times))

    async def lag(self, partition: PartitionLike) -> int:
        """Return how far the consumer is behind the end of a partition.

        Args:
            partition: An assigned partition.

        Returns:
            The partition's end offset minus the consumer's position.

        Raises:
            IllegalStateError: The partition is not assigned to this consumer.
        """
        return await self._calls.run(lambda consumer: consumer.lag(partition))

    async def pause(self, *partitions: PartitionLike) -> None:
        """Stop returning records from the given partitions until they are resumed.

        The consumer stays in its group and keeps the records that it has already fetched.

        Args:
            *partitions: The partitions, as separate arguments or as one list.

        Raises:
            IllegalStateError: A partition is not assigned to this consumer.
        """
        await self._calls.run(lambda consumer: consumer.pause(*partitions))

    async def resume(self, *partitions: PartitionLike) -> None:
        """Resume reading partitions that were paused with `pause()`.

        Args:
            *partitions: The partitions, as separate arguments or as one list.

        Raises:
            IllegalStateError: A partition is not assigned to this consumer.
        """
        await self._calls.run(lambda consumer: consumer.resume(*partitions))

    async def at_end(self) -> bool:
        """Check whether a consumer with `stop_at_end` has reached the end.

        Returns:
            True if every unpaused partition has been read to the end offset it had when it was first
                assigned. Always False unless `stop_at_end` is set.
        """
        return await self._calls.run(lambda consumer: consumer.at_end)

    def note_alive(self) -> None:
        """Reset the `max_poll_interval_ms` timer without polling.

        Call this periodically during slow processing to keep the consumer from being removed from its group.
        """
        if self._calls.blocking is not None:
            self._calls.blocking.note_alive()

    def wakeup(self) -> None:
        """Make a waiting `poll()` return immediately. May be called from any thread."""
        if self._calls.blocking is not None:
            self._calls.blocking.wakeup()

    async def commit(
        self,
        offsets: Mapping[TopicPartition, Any] | None = None,
        timeout: Seconds | None = None,
        **others: NoReturn,
    ) -> None:
        """Commit offsets for the consumer group and wait until they are stored.

        If a rebalance is in progress, the call completes it and retries. If the task is cancelled while it
        waits for the rebalance, nothing is stored. If it is cancelled later, the offsets may still be stored.

        Args:
            offsets: The next offset to read for each partition, as an `int` or an `OffsetAndMetadata`.
                Defaults to the position after the last record returned from each partition.
            timeout: Maximum time to wait, in seconds. Defaults to `default_api_timeout_ms`.

        Raises:
            CommitFailedError: A partition was reassigned, or the consumer was removed from the group.
            InvalidGroupIdError: The consumer has no `group_id`.
            StreamlogTimeoutError: The commit did not complete in time.
        """
        if others:
            raise unknown_argument(self.commit, others)
        timeout_ms = None if timeout is None else milliseconds("commit", timeout, 0)
        await self._calls.commit(None if offsets is None else checked_offsets(offsets), timeout_ms)

    # -- closing ---------------------------------------------------------------------------------------------

    async def close(self) -> None:
        """Leave the group and close the consumer.

        If auto-commit is enabled, the offsets of all returned records are committed first. Those of the last
        poll are left out if another task has polled them. Closing a closed consumer has no effect.
        """
        await self._close()

    async def _close(self, *, exit_exception: BaseException | None = None) -> None:
        if not self._calls.is_finished:
            try:
                await self._calls.close(exit_exception)
            finally:
                # Otherwise this call was cancelled, and the cluster waits for the rest.
                if self._calls.is_closed:
                    self._on_close(self)


def calls_of(consumer: Consumer) -> ConsumerCalls:
    """Return the object that runs a consumer's calls, for use by other parts of the library."""
    return consumer._calls
