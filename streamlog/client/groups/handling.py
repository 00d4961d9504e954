"""The implementation of `ConsumerGroup.run`, in which several group members call a handler for each record.

Each worker is a group member with its own thread. It handles the records of one poll in sequence, commits the
completed ones and polls again. Records are therefore handled at least once, and in order within a partition.

Invariants:
 1. No offset is committed past a record that could not be handled or deserialized, unless `on_error` skips
    it or its dead letter has been written.
 2. If one worker fails, all workers stop and commit their completed records, and the first error is raised.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final, TypeVar

from streamlog.client.consuming.consumer import Consumer, engine_of
from streamlog.client.groups.error_policy import SLICE_MS, ErrorPolicy
from streamlog.client.recording import HandlerRecorder
from streamlog.errors import (
    CommitFailedError,
    ConfigError,
    DeserializationError,
    SchemaRegistryUnavailableError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import Record, TopicPartition
from streamlog.runtime import WARNING, Logger

if TYPE_CHECKING:
    from streamlog.client.backend import Backend
    from streamlog.client.cluster.letters import DeadLetters
    from streamlog.client.groups.consumer_group import ConsumerGroup
    from streamlog.client.report import Report
    from streamlog.runtime import Task

POLL_SECONDS: Final = 0.25
WORKERS_MAX: Final = 1000

T = TypeVar("T")


class StoppedDuringBackoff(BaseException):
    """Ends the handling of a record that is waiting for a retry. The next run handles the record again."""


def check_run(handler: object, workers: object) -> None:
    """Raise ConfigError if an argument of `run` is invalid."""
    if isinstance(workers, bool) or not isinstance(workers, int) or not 1 <= workers <= WORKERS_MAX:
        raise ConfigError(
            f"invalid workers={workers!r}: expected an integer from 1 to {WORKERS_MAX}",
            option="workers",
            value=workers,
            allowed=f"1 to {WORKERS_MAX}",
        )
    if not callable(handler):
        raise ConfigError(
            f"handler {handler!r} is not callable",
            option="handler",
            value=handler,
            allowed="a callable (record)",
        )


def check_blocking(handler: object) -> None:
    """Raise ConfigError if the handler is a coroutine function, because its result would never be awaited."""
    import inspect

    if inspect.iscoroutinefunction(handler) or inspect.iscoroutinefunction(
        vars(type(handler)).get("__call__")
    ):
        raise _unawaited(handler)


def _unawaited(handler: object) -> ConfigError:
    return ConfigError(
        f"handler {handler!r:.80} is a coroutine function, which the blocking API cannot await; use a "
        "consumer group from streamlog.aio",
        option="handler",
        value=handler,
        allowed="a function (record) that returns when the record is handled",
    )


def undeserializable_record(error: DeserializationError) -> Record:
    """Return the record that could not be deserialized, with its key and value as bytes."""
    if error.record is None:
        raise error  # raised by application code, so there is no record to skip
    return error.record


def log_unavailable_registry(group_id: str, error: SchemaRegistryUnavailableError) -> None:
    """Report that a worker cannot deserialize its next record yet, and will poll again."""
    Logger().log(WARNING, "group %r is waiting for the schema registry: %s", group_id, error)


def first_offsets(records: list[Record]) -> dict[TopicPartition, int]:
    """Return the offset of the first record of each partition."""
    return {TopicPartition(record.topic, record.partition): record.offset for record in reversed(records)}


def rewind(consumer: Consumer, records: list[Record]) -> None:
    """Make the next poll return records again that the last one returned."""
    for partition, offset in first_offsets(records).items():
        consumer.seek(partition, offset)


def poll_interval_error(consumer: Consumer | None, on_error: object) -> CommitFailedError | None:
    """Return the error to raise if the member was removed because one record took too long, or else None.

    The run stops because every retry of that record would time out too. This applies only if `on_error` is
    "raise"; otherwise the member rejoins and retries.
    """
    membership = None if consumer is None else engine_of(consumer).membership
    if on_error != "raise" or consumer is None or membership is None or not membership.is_expelled:
        return None
    config = consumer.config
    return CommitFailedError(
        f"this worker was removed from group {config.group_id!r} because its handler spent more than "
        f"max_poll_interval_ms={config.max_poll_interval_ms} on one record, so the records handled since "
        "its last commit will be redelivered; increase max_poll_interval_ms, or move slow work out of the "
        "handler",
        group_id=config.group_id,
    )


class GroupRun:
    """One call of `ConsumerGroup.run`, with its workers."""

    to: str | None = None
    """The default output topic."""

    def __init__(
        self,
        backend: Backend,
        group: ConsumerGroup,
        handler: Callable[[Record], Any],
        workers: int,
        policy: ErrorPolicy,
        options: Mapping[str, Any],
    ) -> None:
        check_run(handler, workers)
        check_blocking(handler)
        self._runtime = backend.runtime
        self._group = group
        self._handler = handler
        self._workers = workers
        self.policy = policy
        self._letters: DeadLetters | None = None
        self._member_options = {**options, "enable_auto_commit": False}
        self._stopping = False
        self._first_error: BaseException | None = None
        self._consumers: list[Consumer] = []
        self._begun: dict[Consumer, bool] = {}
        """For each member, True if its worker has started, or False if it was cancelled before starting."""
        self._ended: dict[Consumer, None] = {}
        self._worker_ended = self._runtime.waiter()
        self._expelled: set[Consumer] = set()
        """Members whose last commit failed. They poll again even if they have reached the end."""
        self._now_us = self._runtime.clock.monotonic_us
        self._recorder = HandlerRecorder(group.group_id, self._runtime.clock)

    def report(self) -> Report:
        """Return the report of the work committed so far."""
        return self._recorder.report()

    def run(self, letters: DeadLetters | None) -> None:
        """Run the workers until they stop. `letters` writes the dead letters, and is closed afterwards."""
        self._letters = letters
        try:
            self._run_workers()
        finally:
            if letters is not None:
                letters.close()

    def _run_workers(self) -> None:
        try:
            for _ in range(self._workers):
                self._consumers.append(self._group.consumer(**self._member_options))
        except BaseException:
            for consumer in self._consumers:
                consumer.close()
            raise
        members = tuple(self._consumers)
        tasks: list[Task] = []
        try:
            self._begin(members, tasks)
            self._wait_for(members, tasks)
        except BaseException as error:  # Ctrl-C in the waiting thread
            self._first_error = self._first_error or error
            self.stop()
            self._close_idle(members)
            self._wait_for(members, tasks)
        if self._first_error is not None:
            raise self._first_error

    def _begin(self, members: tuple[Consumer, ...], tasks: list[Task]) -> None:
        for number, consumer in enumerate(members):
            work = partial(self._work, consumer)
            tasks.append(self._runtime.spawn(f"streamlog-worker-{number}", work))

    def _close_idle(self, members: tuple[Consumer, ...]) -> None:
        """Close the members whose worker has not started.

        `tasks` cannot identify them: if `spawn` was interrupted, a worker may be running without being
        listed.
        """
        for consumer in members:
            if not self._begun.setdefault(consumer, False):
                consumer.close()
                self._ended[consumer] = None

    def _wait_for(self, members: tuple[Consumer, ...], tasks: list[Task]) -> None:
        while len(self._ended) < len(members):
            self._worker_ended.wait(1000)  # with a timeout: some systems cannot interrupt an unbounded wait
        for task in tasks:
            task.join()

    def stop(self) -> None:
        self._stopping = True
        for consumer in self._consumers:
            consumer.wakeup()

    def _work(self, consumer: Consumer) -> None:
        if not self._begun.setdefault(consumer, True):
            return
        try:
            with consumer:
                self._consume(consumer)
        except BaseException as error:
            if self._first_error is None:
                self._first_error = error
            self.stop()
        finally:
            self._ended[consumer] = None
            self._worker_ended.set()

    def _consume(self, consumer: Consumer) -> None:
        while self._should_poll(consumer):
            try:
                records = self._poll(consumer)
            except DeserializationError as error:
                self._skip_undeserializable(consumer, error)
                continue
            if records:
                self._handle(consumer, records)
                if consumer in self._expelled:
                    removal_error = poll_interval_error(consumer, self.policy.on_error)
                    if removal_error is not None:
                        raise removal_error
            if not self._stopping:
                self._commit(consumer)  # also moves past trailing transaction markers, so the lag reaches 0

    def _poll(self, consumer: Consumer, max_records: int | None = None) -> list[Record]:
        try:
            return consumer.poll(POLL_SECONDS, max_records)
        except SchemaRegistryUnavailableError as error:
            log_unavailable_registry(self._group.group_id, error)
            self._runtime.waiter().wait(SLICE_MS)
            return []

    def _should_poll(self, consumer: Consumer) -> bool:
        """Return whether to poll again, either for new records or to repeat those whose commit failed."""
        is_expelled = consumer in self._expelled
        self._expelled.discard(consumer)
        return not self._stopping and (is_expelled or not consumer.at_end)

    def _handle(self, consumer: Consumer, records: list[Record]) -> None:
        """Handle the records of one poll and commit the completed ones, even if the handler raises."""
        finished: dict[TopicPartition, int] = {}
        done, skipped, started_us = 0, 0, self._now_us()
        try:
            for record in records:
                if self._stopping:
                    break
                has_failed = False
                try:
                    result = self._handler(record)
                except Exception as error:
                    has_failed, result = True, None
                    try:
                        result = self._retry(consumer, partial(self._handler, record), error)
                    except StoppedDuringBackoff:
                        break
                    except Exception as final:
                        self._give_up(record, final)
                        skipped += 1
                if type(result) is CoroutineType:
                    result.close()  # the coroutine has not started
                    raise _unawaited(self._handler)
                finished[TopicPartition(record.topic, record.partition)] = record.offset + 1
                done += 1
                consumer.note_alive()  # `max_poll_interval_ms` applies per record, not per poll
                if not (has_failed and self.policy.ends_poll(self._now_us() - started_us)):
                    continue
                rewind(consumer, records[done:])
                break
        finally:
            handled_us = self._now_us()
            is_committed = bool(finished) and self._commit(consumer, finished)
        if is_committed:
            self._recorder.add_poll(records[:done], started_us, handled_us, skipped)

    def _retry(self, consumer: Consumer, attempt: Callable[[], T], error: Exception) -> T:
        """Repeat a call that raised `error` as often as the policy allows. Raise the last error if all fail."""
        for delay_ms in self.policy.delays_ms():
            self._back_off(consumer, delay_ms)
            try:
                return attempt()
            except Exception as next_error:
                error = next_error
        raise error

    def _back_off(self, consumer: Consumer, delay_ms: int) -> None:
        """Wait without leaving the group. Raise StoppedDuringBackoff if the run is stopped."""
        waiter, until_us = self._runtime.waiter(), self._now_us() + delay_ms * 1000
        while not self._stopping:
            consumer.note_alive()
            left_us = until_us - self._now_us()
            if left_us <= 0:
                return
            waiter.wait(min(SLICE_MS, -(-left_us // 1000)))
        raise StoppedDuringBackoff

    def _skip_undeserializable(self, consumer: Consumer, error: DeserializationError) -> None:
        """Apply `on_error` to a record that cannot be deserialized, and skip it unless that raises."""
        record = undeserializable_record(error)
        self._give_up(record, error)
        tp = TopicPartition(record.topic, record.partition)
        consumer.seek(tp, record.offset + 1)
        skipped_us = self._now_us()
        if self._commit(consumer, {tp: record.offset + 1}):
            self._recorder.add_poll([record], skipped_us, skipped_us, skipped=1)

    def _give_up(self, record: Record, error: Exception) -> None:
        """Apply `on_error` to a record that has no retries left, and write its dead letter."""
        self._apply_on_error(record, error)
        if self._letters is not None:
            self._letters.write(record, error)

    def _apply_on_error(self, record: Record, error: Exception) -> None:
        if self.policy.raises(error):
            raise error
        if callable(self.policy.on_error):
            self.policy.on_error(record, error)

    def _commit(self, consumer: Consumer, finished: dict[TopicPartition, int] | None = None) -> bool:
        """Commit `finished`, or by default the current positions if they have changed. Return success."""
        try:
            consumer.commit(finished)
        except CommitFailedError:
            # The partitions were reassigned. Their new owner handles these records again (at least once).
            self._expelled.add(consumer)
            return False
        except UnknownTopicOrPartitionError:
            pass  # a topic was deleted; the offsets of the other topics were stored
        return True
