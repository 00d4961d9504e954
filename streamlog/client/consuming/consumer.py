"""The public `Consumer` class, which validates arguments and delegates to `ConsumerEngine`."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import nullcontext
from typing import Any, Final, Generic, NoReturn, Self

from streamlog.client.consuming.assigned_partition import UNKNOWN_OFFSET, AssignedPartition
from streamlog.client.consuming.engine import ConsumerEngine
from streamlog.client.consuming.offsets import (
    PartitionLike,
    Partitions,
    checked_count,
    checked_partitions,
    listed_partitions,
)
from streamlog.client.handles import OMITTED, formats_of, has_formats, listed
from streamlog.client.retrying import retried
from streamlog.client.suggestions import SuggestsNames, unknown_argument
from streamlog.client.timeouts import milliseconds
from streamlog.dates import datetime
from streamlog.errors import IllegalStateError, StreamlogError
from streamlog.errors.wording import invalid_argument
from streamlog.record import K_co, OffsetAndTimestamp, Record, TopicPartition, V_co
from streamlog.runtime.hooks.pollers import caller_id
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.cluster_core import ClusterCore
lazy from streamlog.client.consuming.assignment import Listener, Topics
lazy from streamlog.client.consuming.backend import ConsumerBackend
lazy from streamlog.client.consuming.polled_list import PolledList
lazy from streamlog.client.lifeline import Lifeline
lazy from streamlog.client.record_serdes import bound_deserializer, declared_deserializers
lazy from streamlog.columns import Columns, checked_fields
lazy from streamlog.config import ConsumerConfig
lazy from streamlog.config.durations import Seconds

COLUMNS_RECORDS_MAX: Final = 20_000
"""The default for `max_records` in `poll_columns`."""


class Consumer(SuggestsNames, Generic[K_co, V_co]):
    """A client that reads records from topics.

    Create a group member with `group.consumer(...)`, or create a standalone consumer with
    `cluster.consumer(...)` and call `assign()`. Read records by iterating over the consumer or by calling
    `poll()`. A consumer must be used by one thread at a time, but any thread may call `wakeup()`.

    Leaving the `with` block closes the consumer. If the block raises an exception, the final auto-commit is
    skipped so that the record being processed is delivered again. The commit is not skipped for a
    `KeyboardInterrupt` or `SystemExit` that arrives while the consumer is waiting for records.

    Attributes:
        config: The consumer's configuration.

    Example:
        ```python
        with cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
            for record in consumer:
                print(record.key, record.value)
        ```
    """

    def __init__(
        self,
        backend: Backend,
        config: ConsumerConfig,
        on_close: Callable[[Consumer], object],
        connect: Callable[[ConsumerEngine], ConsumerBackend],
    ) -> None:
        """Create a consumer. Applications call `cluster.consumer()` or `group.consumer()` instead.

        Args:
            backend: The cluster to read from.
            config: The consumer's configuration.
            on_close: Called with the consumer once it is closed.
            connect: Creates the consumer's backend.
        """
        self.config = config
        self._backend = backend
        # Keeps the application's callbacks alive. Only the object that the application holds has one (see
        # `consumer_handle`).
        self._lifeline: Lifeline | None = None
        self._engine = ConsumerEngine(backend, config, connect, lambda: on_close(self))

    def __repr__(self) -> str:
        what = f"group={self.config.group_id!r}" if self.config.group_id else "no group"
        state = "closed" if self._engine.is_closed else f"{len(self._engine.assigned)} partitions"
        return f"<Consumer {what} {state}>"

    def __enter__(self) -> Self:
        self._engine.check_usable()
        return self

    def __exit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        self._close(exception)

    # -- reading ---------------------------------------------------------------------------------------------

    def poll(
        self, timeout: Seconds = 1.0, max_records: int | None = None, **others: NoReturn
    ) -> list[Record[K_co, V_co]]:
        """Return the next records, waiting up to `timeout` if none are available.

        The call returns as soon as there are any records. It also takes part in rebalances and performs
        auto-commits. If it raises an error about a partition or a record, that partition's position does not
        change.

        If the calling thread or task leaves its loop over the list early, the next poll returns the records that the
        loop did not reach, and no commit includes them. That does not apply once the list has been sliced, copied or
        reversed, or iterated elsewhere. Nor does it apply to a consumer that has neither a group nor formats.

        Args:
            timeout: Maximum time to wait for the first record, in seconds. With 0, only records that are
                already available are returned. The call can take up to one second longer if it has to commit
                the offsets of revoked partitions.
            max_records: The maximum number of records to return. Defaults to `max_poll_records`.

        Returns:
            The records, in offset order within each partition. The list is empty if the timeout expires or
                `wakeup()` is called. With `stop_at_end`, the call stops waiting once `at_end` is true.

        Raises:
            OffsetOutOfRangeError: A position is outside the log and `auto_offset_reset` is `"none"`, or is past
                its end and `auto_offset_reset` was not given.
            NoOffsetForPartitionError: A partition has no committed offset and `auto_offset_reset` is
                `"none"`.
            DeserializationError: A key or value cannot be deserialized. To skip the record, seek to the
                error's `next_offset`.
            CorruptRecordError: A stored batch is corrupt.
            IllegalStateError: The consumer has no subscription or assignment, another thread is polling it,
                or an earlier call was interrupted.
            ClosedError: The consumer or the cluster is closed.

        Example:
            ```python
            for record in consumer.poll(timeout=0.5):
                print(record.offset, record.value)
            ```
        """
        if others:
            raise unknown_argument(self.poll, others)
        engine = self._engine
        timeout_ms = milliseconds("poll", timeout, 1000)
        count_max = self.config.max_poll_records
        if max_records is not None:
            count_max = checked_count("max_records", max_records)
        records: list[Record] = engine.run_step(engine.poll, timeout_ms, count_max)
        if len(records) > engine.plain_list_max:
            records = polled = engine.last_poll.returned = PolledList(records)
            polled.owner = caller_id()
        engine.in_step = False
        return records

    def poll_columns(
        self,
        timeout: Seconds = 1.0,
        max_records: int | None = None,
        fields: Iterable[str] = ("key", "value", "timestamp"),
        **others: NoReturn,
    ) -> list[Columns]:
        """Return the next records like `poll()`, but in columnar form.

        For large numbers of records this is several times faster than `poll()`, and it raises the same
        errors. Keys and values are returned as the stored bytes; deserializers are not applied.

        Args:
            timeout: Maximum time to wait for the first record, in seconds.
            max_records: The maximum number of records across all partitions. Defaults to 20,000. Fewer are
                returned if their total size exceeds about 1 MiB.
            fields: The columns to decode, from `"key"`, `"value"`, `"timestamp"` and `"headers"`. The other
                columns are None. If you only need to know which values are None, `"has_value"` is cheaper
                than `"value"`.

        Returns:
            One `Columns` object for each partition that has records.

        Example:
            ```python
            total = 0
            for columns in consumer.poll_columns(fields=("value",)):
                total += sum(map(len, columns.values))
            ```
        """
        if others:
            raise unknown_argument(self.poll_columns, others)
        engine = self._engine
        wanted = checked_fields(fields)
        timeout_ms = milliseconds("poll_columns", timeout, 1000)
        count_max = COLUMNS_RECORDS_MAX if max_records is None else checked_count("max_records", max_records)
        columns: list[Columns] = engine.run_step(engine.poll, timeout_ms, count_max, wanted)
        engine.in_step = False
        return columns

    def __iter__(self) -> Iterator[Record[K_co, V_co]]:
        """Iterate over records, blocking while none are available.

        Iteration continues indefinitely. With `stop_at_end=True`, it stops at the end offset that each
        partition had when it was first assigned, or later if compaction has since replaced unread records.
        """
        return self._engine.records(self._lifeline)

    @property
    def at_end(self) -> bool:
        """Whether every partition has been read to the end offset it had when it was first assigned.

        This is always False unless `stop_at_end` is set. Paused partitions count as finished.
        """
        return self._engine.at_end

    def note_alive(self) -> None:
        """Reset the `max_poll_interval_ms` timer without polling.

        Call this periodically during slow processing to keep the consumer from being removed from its group.
        """
        self._engine.note_alive()

    def wakeup(self) -> None:
        """Make a blocked `poll()` return immediately. May be called from any thread.

        If no poll is blocked, the next one that would block returns instead.
        """
        self._engine.wake()

    # -- subscription and assignment -----------------------------------------------------------------------

    def assign(self, partitions: Partitions) -> None:
        """Assign partitions manually, without group membership, replacing any previous assignment.

        Args:
            partitions: One partition or an iterable of partitions, each given as a `TopicPartition` or a
                `(topic, number)` tuple. A declared topic in a tuple brings its formats.

        Raises:
            UnknownTopicOrPartitionError: A topic or partition does not exist.
            IllegalStateError: The consumer is subscribed to topics. Call `unsubscribe()` first.
        """
        self._engine.check_usable()
        given = listed_partitions(partitions)
        wanted = checked_partitions(given)
        self._engine.assignment.assign(wanted)
        handles = {pair[0].name: pair[0] for pair in given if isinstance(pair, tuple) and formats_of(pair[0])}
        self._use_formats([handles.get(name, name) for name in {tp.topic for tp in wanted}])

    def subscribe(
        self,
        topics: Topics,
        *,
        on_assigned: Listener | None = None,
        on_revoked: Listener | None = None,
        on_lost: Listener | None = None,
        **others: NoReturn,
    ) -> None:
        """Subscribe to topics and share their partitions with the other members of the group.

        This replaces any previous subscription. The consumer joins the group at its next poll. The rebalance
        listeners are called from inside `poll()` with a list of `TopicPartition` objects.

        Args:
            topics: A topic name, several names, or a compiled regular expression. A pattern is matched at the
                start of each name, and also applies to topics that are created later. A declared topic brings
                its formats, which apply where no deserializer is set.
            on_assigned: Called after partitions are assigned to this consumer.
            on_revoked: Called before partitions are revoked, while their offsets can still be committed.
            on_lost: Called when the consumer was removed from the group and its partitions may already belong
                to other members. Defaults to `on_revoked`.

        Raises:
            InvalidGroupIdError: The consumer has no `group_id`.
            InvalidTopicError: A topic name is invalid.
            UnknownTopicOrPartitionError: `stop_at_end` is set, and a topic does not exist.
            IllegalStateError: Partitions were assigned with `assign()`. Call `unsubscribe()` first.
        """
        if others:
            raise unknown_argument(self.subscribe, others)
        self._engine.check_usable()
        lifeline = self._lifeline
        topics = listed(topics)
        if lifeline is None:
            self._engine.assignment.subscribe(topics, (on_assigned, on_revoked, on_lost))
            return
        before = lifeline.callbacks.copy()
        listeners = (
            lifeline.listener("on_assigned", on_assigned),
            lifeline.listener("on_revoked", on_revoked),
            lifeline.listener("on_lost", on_lost),
        )
        try:
            self._engine.assignment.subscribe(topics, listeners)
        except StreamlogError:
            lifeline.callbacks.update(before)
            raise
        self._use_formats(topics)

    def _use_formats(self, topics: Any) -> None:
        """Make the consumer decode keys and values with the formats of the declared topics in `topics`.

        This replaces the formats from an earlier subscription or assignment.
        """
        if not has_formats(topics):
            self._engine.use_formats()
            return
        cluster: ClusterCore = vars(self)["_cluster_handle"]
        options = declared_deserializers(topics, cluster)
        self._engine.use_formats(*(bound_deserializer(spec, name, cluster) for name, spec in options.items()))

    def unsubscribe(self) -> None:
        """Leave the group or clear a manual assignment.

        If auto-commit is enabled, the current positions are committed first. A group member then calls
        `on_revoked` with its partitions.
        """
        self._engine.check_usable()
        self._engine.assignment.unsubscribe()
        self._engine.use_formats()

    @property
    def subscription(self) -> frozenset[str]:
        """The topics this consumer is subscribed to."""
        return frozenset(self._engine.assignment.topics_wanted())

    @property
    def assignment(self) -> frozenset[TopicPartition]:
        """The partitions currently assigned to this consumer."""
        return frozenset(self._engine.assigned)

    def pause(self, *partitions: PartitionLike) -> None:
        """Stop returning records from the given partitions until they are resumed.

        The consumer stays in its group and keeps the records that it has already fetched.

        Args:
            *partitions: The partitions, as separate arguments or as one list.

        Raises:
            IllegalStateError: A partition is not assigned to this consumer.
        """
        named = self._named(partitions)
        for assigned in named:
            assigned.pause()
        self._engine.backend.pause(named)

    def resume(self, *partitions: PartitionLike) -> None:
        """Resume reading partitions that were paused with `pause()`.

        Args:
            *partitions: The partitions, as separate arguments or as one list.

        Raises:
            IllegalStateError: A partition is not assigned to this consumer.
        """
        named = self._named(partitions)
        for assigned in named:
            assigned.paused = False
        self._engine.backend.resume(named)

    def paused(self) -> frozenset[TopicPartition]:
        """Return the partitions that are currently paused.

        Returns:
            The assigned partitions that were paused with `pause()` and not resumed.
        """
        return frozenset(tp for tp, assigned in self._engine.assigned.items() if assigned.paused)

    # -- positions -------------------------------------------------------------------------------------------

    def seek(self, partition: PartitionLike, offset: int) -> None:
        """Set the offset of the next record to read from a partition.

        As in Kafka, the offset is checked against the log at the next poll. If it is out of range,
        `auto_offset_reset` applies. Past the end, that poll raises an error unless the option was given.

        Args:
            partition: An assigned partition.
            offset: The offset to read next.

        Raises:
            IllegalStateError: The partition is not assigned to this consumer.
            ConfigError: The offset is not a non-negative integer.
        """
        assigned = self._assigned(partition)
        if isinstance(offset, bool) or not isinstance(offset, int) or offset < 0:
            raise invalid_argument("offset", offset, "an integer >= 0", allowed="an int >= 0", call="seek")
        self._engine.seek(assigned, offset)

    @retried
    def seek_to_beginning(self, partitions: Partitions = OMITTED) -> None:
        """Seek to the first available offset of each partition.

        Args:
            partitions: One partition or several. Defaults to all assigned partitions.

        Raises:
            IllegalStateError: A partition is not assigned to this consumer.
        """
        for assigned in self._several(partitions):
            self._engine.seek(assigned, self._engine.offsets.beginning_offset(assigned.partition))

    @retried
    def seek_to_end(self, partitions: Partitions = OMITTED) -> None:
        """Seek to the end of each partition, so that only new records are read.

        Args:
            partitions: One partition or several. Defaults to all assigned partitions.

        Raises:
            IllegalStateError: A partition is not assigned to this consumer.
        """
        for assigned in self._several(partitions):
            self._engine.seek(assigned, self._engine.offsets.end_offset(assigned.partition))

    @retried
    def seek_to_timestamp(self, partition: PartitionLike, ms: int | datetime) -> None:
        """Seek to the first record whose timestamp is at least `ms`, or to the end if there is none.

        Args:
            partition: An assigned partition.
            ms: The timestamp, as an aware `datetime` or milliseconds since the epoch.

        Raises:
            IllegalStateError: The partition is not assigned to this consumer.
            ConfigError: The timestamp is negative, is a naive `datetime` or has another type.
        """
        assigned = self._assigned(partition)
        offsets = self._engine.offsets
        found = offsets.for_timestamp(assigned.partition, ms)
        self._engine.seek(assigned, offsets.end_offset(assigned.partition) if found is None else found.offset)

    @retried
    def position(self, partition: PartitionLike) -> int:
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
        assigned = self._assigned(partition)
        if assigned.position == UNKNOWN_OFFSET and not self._engine.offsets.resolve(assigned):
            raise IllegalStateError(
                f"{assigned.tp} has no position yet: auto_offset_reset={self.config.auto_offset_reset!r} "
                "found no record to start from"
            )
        return self._engine.last_poll.abandoned().get(assigned.tp, assigned.position)

    @retried
    def beginning_offsets(self, partitions: Partitions) -> dict[TopicPartition, int]:
        """Return the first available offset of each partition.

        Args:
            partitions: One partition or several. They need not be assigned to this consumer.

        Returns:
            The log start offset of each partition.

        Raises:
            UnknownTopicOrPartitionError: A topic or partition does not exist.
        """
        return self._of_each(partitions, self._engine.offsets.beginning_offset)

    @retried
    def end_offsets(self, partitions: Partitions) -> dict[TopicPartition, int]:
        """Return the offset after the last readable record of each partition.

        Args:
            partitions: One partition or several. They need not be assigned to this consumer.

        Returns:
            The high watermark of each partition, or its last stable offset if `isolation_level` is
                `"read_committed"`.

        Raises:
            UnknownTopicOrPartitionError: A topic or partition does not exist.
        """
        return self._of_each(partitions, self._engine.offsets.end_offset)

    def _of_each(self, partitions: Partitions, offset_of: Callable[[Any], int]) -> dict[TopicPartition, int]:
        self._engine.check_open()
        wanted = checked_partitions(partitions)
        with self._backend.together() if len(wanted) > 1 else nullcontext():
            return {tp: offset_of(self._backend.partition(*tp)) for tp in wanted}

    @retried
    def offsets_for_times(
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
        self._engine.check_open()
        return {
            tp: self._engine.offsets.for_timestamp(self._backend.partition(*tp), times[key])
            for key, tp in zip(times, checked_partitions(times), strict=True)
        }

    @retried
    def lag(self, partition: PartitionLike) -> int:
        """Return how far the consumer is behind the end of a partition.

        Args:
            partition: An assigned partition.

        Returns:
            The partition's end offset minus the consumer's position.

        Raises:
            IllegalStateError: The partition is not assigned to this consumer.
        """
        assigned = self._assigned(partition)
        return self._engine.offsets.end_offset(assigned.partition) - self.position(partition)

    def _assigned(self, partition: PartitionLike) -> AssignedPartition:
        self._engine.check_usable()
        [tp] = checked_partitions([partition])
        assigned = self._engine.assigned.get(tp)
        if assigned is None:
            held = ", ".join(map(str, sorted(self._engine.assigned))) or "none"
            raise IllegalStateError(
                f"{tp} is not assigned to this consumer; assigned partitions: {held}",
                topic=tp.topic,
                partition=tp.partition,
            )
        return assigned

    def _several(self, partitions: Partitions) -> list[AssignedPartition]:
        if partitions is OMITTED:
            self._engine.check_usable()
            return list(self._engine.assigned.values())
        return [self._assigned(tp) for tp in checked_partitions(partitions)]

    def _named(self, arguments: tuple[Any, ...]) -> list[AssignedPartition]:
        """Return the consumer's state for the partitions that a caller passed.

        The partitions may be passed as separate arguments or as one list.
        """
        one_list = len(arguments) == 1 and isinstance(arguments[0], (list, set, frozenset))
        return self._several(arguments[0] if one_list else list(arguments))

    # -- the group -------------------------------------------------------------------------------------------

    def commit(
        self,
        offsets: Mapping[TopicPartition, Any] | None = None,
        timeout: Seconds | None = None,
        **others: NoReturn,
    ) -> None:
        """Commit offsets for the consumer group and block until they are stored.

        If a rebalance is in progress, the call completes it and retries. If no records have been consumed, it
        commits the position that `auto_offset_reset="latest"` resolved to.

        Args:
            offsets: The next offset to read for each partition, as an `int` or an `OffsetAndMetadata`.
                Defaults to the position after the last record returned from each partition. If a loop over
                the last poll's list has begun, it is the last record that the loop has reached.
            timeout: Maximum time to wait, in seconds. Defaults to `default_api_timeout_ms`.

        Raises:
            CommitFailedError: A partition was reassigned, or the consumer was removed from the group.
            InvalidGroupIdError: The consumer has no `group_id`.
            StreamlogTimeoutError: The commit did not complete in time.

        Example:
            ```python
            for record in consumer.poll():
                handle(record)
            consumer.commit()
            ```
        """
        if others:
            raise unknown_argument(self.commit, others)
        engine = self._engine
        engine.check_usable()
        timeout_ms = self.config.default_api_timeout_ms
        if timeout is not None:
            timeout_ms = milliseconds("commit", timeout, timeout_ms)
        engine.commits.commit(offsets, timeout_ms)

    @retried
    def committed(self, partition: PartitionLike) -> int | None:
        """Return the group's committed offset for a partition.

        Args:
            partition: The partition, which need not be assigned to this consumer.

        Returns:
            The committed offset, or None if there is none or the consumer has no group.
        """
        self._engine.check_open()
        [tp] = checked_partitions([partition])
        return self._engine.offsets.committed(tp)

    @retried
    def committed_metadata(self, partition: PartitionLike) -> str:
        """Return the metadata string that was committed with a partition's offset.

        Args:
            partition: The partition, which need not be assigned to this consumer.

        Returns:
            The `metadata` of the committed `OffsetAndMetadata`, or an empty string if there is none.
        """
        self._engine.check_open()
        [tp] = checked_partitions([partition])
        return self._engine.offsets.committed_metadata(tp)

    def close(self) -> None:
        """Leave the group and close the consumer.

        If auto-commit is enabled, the offsets of all returned records are committed first. Those of the last
        poll are left out if another thread or task has polled them. Closing a closed consumer has no effect.
        """
        self._close(None)

    def _close(self, exit_exception: BaseException | None) -> None:
        lifeline = self._lifeline
        if lifeline is not None:
            lifeline.renew()  # the caller may be a finalizer
            self._engine.lifeline = lifeline
        self._engine.close(exit_exception=exit_exception)
        if self._engine.is_closed:
            # Otherwise the lifeline's finalizer would keep the listeners alive for another garbage collection.
            self._engine.lifeline = None


def consumer_handle(
    consumer: Consumer, config: ConsumerConfig, lifeline: Lifeline, cluster: ClusterCore
) -> Consumer:
    """Return a second `Consumer` object for the application to hold, which shares all state with `consumer`.

    The cluster references only the original, so it can notice when the application drops this one. `config`
    contains the deserializers that the application originally passed.
    """
    handle = object.__new__(type(consumer))
    vars(handle).update(vars(consumer), config=config, _lifeline=lifeline, _cluster_handle=cluster)
    return handle


def keep_resent_copies(consumer: Consumer, group_id: str | None = None) -> Consumer:
    """Make a new consumer deliver the resent copies that are meant for a group, or for any. Return it."""
    consumer._engine.copies_for = group_id
    return consumer


def engine_of(consumer: Consumer) -> ConsumerEngine:
    """Return a consumer's engine, for use by other parts of the library, metrics and tests."""
    return consumer._engine
