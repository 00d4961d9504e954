"""The consumer backend for a Kafka cluster.

librdkafka fetches from the positions that the engine gives it, and maintains the group membership.

    ConsumerEngine --fetch--> librdkafka's queue --> records in the partition's buffer

Invariants:
 1. librdkafka fetches from `fetch_offset`. A message with a lower offset is stale and is dropped.
 2. Rebalance callbacks run inside `poll`. Partitions are assigned to librdkafka after the user's listener has
    run.
 3. An unreadable partition raises its error on every poll until the user seeks or the partition is
    unassigned. Records from other partitions are returned first.

Sources: librdkafka, INTRODUCTION.md; KIP-429.
Not implemented: the `sticky` assignor (librdkafka has range, roundrobin and cooperative-sticky).
"""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final
lazy from concurrent.futures import Future

from confluent_kafka import OFFSET_INVALID, KafkaError, KafkaException
from confluent_kafka import TopicPartition as KafkaTopicPartition

from streamlog.backends.kafka.commits import KafkaCommits
from streamlog.backends.kafka.failures import kafka_error_of
from streamlog.backends.kafka.handles import Consumer as Librdkafka
from streamlog.backends.kafka.membership import KafkaMembership, matching
from streamlog.backends.kafka.options import KafkaConsumerConfig, consumer_options
from streamlog.backends.kafka.partitions import record_of
from streamlog.broker.partitions.reading import out_of_range
from streamlog.client.consuming.assigned_partition import UNKNOWN_OFFSET, AssignedPartition
from streamlog.client.consuming.consumer import Consumer
from streamlog.errors import (
    LeaderNotAvailableError,
    LogTruncationError,
    NetworkError,
    NoOffsetForPartitionError,
    OffsetOutOfRangeError,
    StreamlogError,
    StreamlogTimeoutError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import TopicPartition
lazy from streamlog.backends.kafka.connection import Connection
lazy from streamlog.client.consuming.assignment import Assignment
lazy from streamlog.client.consuming.backend import Errors, Offsets
lazy from streamlog.client.consuming.engine import ConsumerEngine
lazy from streamlog.columns import Fields
lazy from streamlog.runtime import Waiter

BATCH_MESSAGES: Final = 1_000
"""The most messages to take from librdkafka in one call. With this many buffered, only one is taken."""
SLICE_MS: Final = 20
"""A wait inside librdkafka cannot be interrupted, so long waits are split into slices of this length."""
GROUP_CHECK_MS: Final = 200
JOIN_CHECK_MS: Final = 50
"""The interval at which a joining member checks its group. Only records end a wait in librdkafka."""
WORKER_WAIT_MS_MAX: Final = 1_000
"""The longest single wait of an event loop's worker thread, so that the thread ends if the loop does."""
COMMIT_SLICE_MS: Final = 10
SERVE_MS: Final = 100
"""The interval at which group events are handled while the user iterates over buffered records."""
IDLE_CHECK_MS: Final = 1_000
IDLE_CHECK_MS_MAX: Final = 30_000
_MISSING_TOPIC_ERRORS: Final = (
    KafkaError.UNKNOWN_TOPIC_OR_PART,
    KafkaError._UNKNOWN_TOPIC,
    KafkaError._UNKNOWN_PARTITION,
)
"""The error codes for a missing topic. They are ignored when librdkafka reports them during a poll.

A subscription picks up topics created later. For manual assignments, see `_check_for_deleted_topics`.
"""
_TRUNCATION: Final = re.compile(r"log truncation detected .*broker end offset is (\d+)")
"""librdkafka reports a truncation with the code of an offset that is out of range. Only the text has the offset."""
_CORRUPTION_ERRORS: Final = (KafkaError._BAD_MSG, KafkaError._BAD_COMPRESSION, KafkaError.INVALID_MSG)


def kafka_consumer(
    connection: Connection, config: KafkaConsumerConfig, on_close: Callable[[Consumer], object]
) -> Consumer:
    """Create a consumer for a Kafka cluster."""
    return Consumer(connection, config, on_close, lambda engine: KafkaBackend(connection, config, engine))


class KafkaBackend:
    """The backend that fetches records and commits offsets for one consumer of a Kafka cluster."""

    fetched_bytes = 0  # librdkafka enforces `fetch_max_bytes` itself

    def __init__(self, connection: Connection, config: KafkaConsumerConfig, engine: ConsumerEngine) -> None:
        self.connection = connection
        self.config = config
        self.engine = engine
        self.waiting: list[None] = []
        self.serve_ms = 0
        """The time at which librdkafka must be polled again, even if no records are needed."""
        self.faults: dict[AssignedPartition, StreamlogError] = {}
        self.fatal: StreamlogError | None = None
        """The fatal error that made this consumer unusable, if any."""
        self.errors: list[StreamlogError] = []
        """Errors for the next poll to raise."""
        self.fetched: set[TopicPartition] = set()  # the partitions that librdkafka is fetching
        self._paused: set[TopicPartition] = set()  # librdkafka keeps these paused even across assignments
        self._is_assignment_applied = True  # whether librdkafka has the latest manual assignment
        # True if a listener's exception or an interrupt may have dropped messages on their way from
        # librdkafka's queue to the buffers.
        self._has_dropped = False
        self._unresolved: dict[AssignedPartition, None] = {}  # partitions with no start offset yet
        # The request in progress that checks whether the assigned topics still exist.
        self._topic_check: Future[Mapping[str, Future[Any]]] | None = None
        self._idle_check_interval_ms, self._next_idle_check_ms = (
            IDLE_CHECK_MS,
            engine.clock.monotonic_ms() + IDLE_CHECK_MS,
        )
        self._waiter: Waiter | None = None  # set if the consumer belongs to an event loop
        self._is_woken = False
        self.commits = KafkaCommits(self)
        options = {**consumer_options(config), "on_commit": self.commits.on_commit}
        self.librdkafka: Librdkafka = connection.create_client(Librdkafka, options, config.librdkafka)

    # -- partitions ------------------------------------------------------------------------------------------

    def open_partition(self, tp: TopicPartition) -> AssignedPartition:
        """Implement `ConsumerBackend.open_partition`."""
        log: Any
        try:
            log = self.connection.partition(*tp)
        except LeaderNotAvailableError, NetworkError, StreamlogTimeoutError:
            log = self.connection.any_replica(*tp)
        # Only a manual assignment has to be passed on. In a group, the rebalance callbacks do that.
        self._is_assignment_applied = self.engine.membership is not None
        return AssignedPartition(tp, log)

    def close_partition(self, assigned: AssignedPartition) -> None:
        """Implement `ConsumerBackend.close_partition`."""
        self.fetched.discard(assigned.tp)
        self.faults.pop(assigned, None)
        self._unresolved.pop(assigned, None)
        self._is_assignment_applied = self.engine.membership is not None

    def seek(self, assigned: AssignedPartition, offset: int) -> None:
        """Implement `ConsumerBackend.seek`."""
        assigned.seek(offset)
        self.faults.pop(assigned, None)
        assigned.is_in_doubt = assigned.end_offset is not None and offset > assigned.end_offset
        self._fetch_from(assigned, offset)

    def _fetch_from(self, assigned: AssignedPartition, offset: int) -> None:
        """Make librdkafka fetch from an offset and discard what it has prefetched."""
        if assigned.tp not in self.fetched:
            return
        partition = KafkaTopicPartition(*assigned.tp, offset)
        try:
            self.librdkafka.seek(partition)
        except KafkaException:  # fetching has stopped after an error, or for lack of a committed offset
            membership = self.engine.membership
            if not isinstance(membership, KafkaMembership) or not membership.is_cooperative:
                self._is_assignment_applied = False
                return
            self.librdkafka.incremental_unassign([partition])
            self.librdkafka.incremental_assign([partition])
        if not assigned.paused:
            self.librdkafka.resume([partition])  # it may have been paused at its end; see `_buffer_message`

    def pause(self, partitions: Collection[AssignedPartition]) -> None:
        """Implement `ConsumerBackend.pause`."""
        fetching = self._fetching_partitions(partitions)
        if fetching:
            self._paused.update(assigned.tp for assigned in partitions)
            self.librdkafka.pause(fetching)

    def resume(self, partitions: Collection[AssignedPartition]) -> None:
        """Implement `ConsumerBackend.resume`."""
        fetching = self._fetching_partitions(partitions)
        if fetching:
            self.librdkafka.resume(fetching)
            self._paused.difference_update(
                assigned.tp for assigned in partitions if assigned.tp in self.fetched
            )

    def _fetching_partitions(self, partitions: Collection[AssignedPartition]) -> list[KafkaTopicPartition]:
        return [KafkaTopicPartition(*assigned.tp) for assigned in partitions if assigned.tp in self.fetched]

    def topics_matching(self, pattern: re.Pattern[str]) -> tuple[str, ...]:
        """Implement `ConsumerBackend.topics_matching`."""
        return matching(pattern, self.connection.topics)

    def start_positions(self, partitions: Iterable[TopicPartition]) -> list[KafkaTopicPartition]:
        """Return the start offsets: from a seek, the committed offsets or `auto_offset_reset`."""
        positions = []
        with self.connection.together():
            for tp in partitions:
                assigned = self.engine.assigned.get(tp)
                if assigned is None:
                    continue  # the topic was deleted in the meantime
                try:
                    self.engine.offsets.resolve(assigned)
                except NoOffsetForPartitionError as error:
                    self.faults[assigned] = error
                except StreamlogError as error:
                    if not error.retriable:
                        raise
                    self._unresolved[assigned] = None
                offset = assigned.fetch_offset
                positions.append(
                    KafkaTopicPartition(*tp, OFFSET_INVALID if offset == UNKNOWN_OFFSET else offset)
                )
                self.fetched.add(tp)
        self.resume(
            [
                assigned
                for assigned in self.engine.assigned.values()
                if assigned.tp in self._paused and not assigned.paused
            ]
        )
        return positions

    def _apply_assignment(self) -> None:
        """Pass the manual assignment to librdkafka."""
        self.fetched.clear()
        self.librdkafka.assign(self.start_positions(list(self.engine.assigned)))
        self.pause([assigned for assigned in self.engine.assigned.values() if assigned.paused])
        self._is_assignment_applied = True

    # -- records ---------------------------------------------------------------------------------------------

    def fetch(self, fields: Fields | None, is_first: bool) -> AssignedPartition | None:
        """Implement `ConsumerBackend.fetch`. Columns are built from the fetched records."""
        self.receive(0)
        assigned = self.engine.next_filled()
        if assigned is None:
            if self.errors:
                raise self.errors.pop(0)
            if self.fatal is not None:
                raise self.fatal.with_traceback(None)
            for fault in self.faults.values():
                raise fault.with_traceback(None)
        return assigned

    def fetch_again(self, assigned: AssignedPartition | None) -> None:
        """Do nothing. A partition's remaining records stay in its buffer, which is checked first."""

    def wait(self, timeout_ms: int | None) -> None:
        """Wait for records, an error or `wake`.

        An event loop's worker thread may return without any of these, so that other calls can run.
        """
        bounds_ms = [] if timeout_ms is None else [timeout_ms]
        if self._waiter is not None:
            bounds_ms.append(WORKER_WAIT_MS_MAX)
        if self.engine.membership is not None:
            bounds_ms.append(GROUP_CHECK_MS if self.engine.membership.is_stable else JOIN_CHECK_MS)
        self.waiting.append(None)
        try:
            if self._wait(min(bounds_ms, default=None)):
                return  # a concurrent `wake` is kept and ends the next wait
        finally:
            self.waiting.pop()
        self._is_woken = False
        if self._waiter is not None:
            self._waiter.wait(0)

    def _wait(self, timeout_ms: int | None) -> bool:
        clock = self.engine.clock
        deadline_ms = None if timeout_ms is None else clock.monotonic_ms() + timeout_ms
        while not self._is_woken:
            left_ms = SLICE_MS if deadline_ms is None else deadline_ms - clock.monotonic_ms()
            if left_ms <= 0:
                return False
            if self.receive(min(left_ms, SLICE_MS)):
                return True
        return False

    def wait_with(self, waiter: Waiter) -> None:
        """Implement `ConsumerBackend.wait_with`."""
        self._waiter = waiter

    def wake(self) -> None:
        """Make a `wait` in another thread return within `SLICE_MS`."""
        self._is_woken = True

    def receive(self, timeout_ms: int) -> bool:
        """Buffer the messages that librdkafka has fetched, and return whether there were any.

        Waits up to `timeout_ms` for the first message or event, and runs pending rebalance callbacks.
        """
        engine = self.engine
        if not self._is_assignment_applied:
            self._apply_assignment()
        elif self._unresolved or engine.offsets.unresolved(engine.assigned):
            self._resolve_late()
        if self._has_dropped:
            for assigned in engine.assigned.values():
                if assigned.fetch_offset != UNKNOWN_OFFSET:
                    self._fetch_from(assigned, assigned.fetch_offset)
        self._has_dropped = True
        found = self._buffer_messages(timeout_ms)
        self._has_dropped = False
        return found

    def _buffer_messages(self, timeout_ms: int) -> bool:
        engine = self.engine
        self.serve_ms = engine.clock.monotonic_ms() + SERVE_MS
        buffered = sum([assigned.buffered for assigned in engine.filled])
        counts: dict[AssignedPartition, list[int]] = {}
        has_received = False
        for message in self._messages(timeout_ms, 0 if buffered >= BATCH_MESSAGES else BATCH_MESSAGES):
            has_received = True
            assigned = engine.assigned.get(TopicPartition(message.topic() or "", message.partition() or 0))
            event = message.error()
            if assigned is not None and message.offset() != UNKNOWN_OFFSET:
                assigned.is_in_doubt = False
            if event is not None:
                self._on_event(assigned, event, message.offset())
            elif assigned is not None and self._buffer_message(assigned, message):
                count = counts.setdefault(assigned, [0, 0])
                count[0] += 1
                count[1] += len(message)
        for assigned, (records, size_bytes) in counts.items():
            engine.traffic.fetched(assigned.tp.topic, records, size_bytes, 0.0)
        if has_received:
            self._idle_check_interval_ms, self._next_idle_check_ms = (
                IDLE_CHECK_MS,
                engine.clock.monotonic_ms() + IDLE_CHECK_MS,
            )
        else:
            self._check_for_deleted_topics()
        return has_received

    def _messages(self, timeout_ms: int, more_max: int) -> Iterator[Any]:
        """Wait for one message, then yield it and those that are ready.

        Each call into librdkafka may run a rebalance, so a message must be handled before the next call.
        """
        try:
            first = self.librdkafka.poll(timeout_ms / 1000)
            if first is not None:
                yield first
                if more_max:
                    yield from self.librdkafka.consume(more_max, 0)
        except KafkaException as error:
            raise self.connection.translated(error, "records could not be fetched") from error

    def _check_for_deleted_topics(self) -> None:
        """Check whether manually assigned topics still exist when no messages have arrived for a while.

        librdkafka waits forever for a deleted topic. The interval grows while the consumer stays idle.
        """
        now_ms = self.engine.clock.monotonic_ms()
        if self._topic_check is not None:
            if self._topic_check.done():
                check, self._topic_check = self._topic_check, None
                for name, future in ({} if check.exception() else check.result()).items():
                    if isinstance(error := future.exception(), KafkaException):
                        self._on_missing(name, error)
        elif now_ms >= self._next_idle_check_ms and self.engine.assignment.is_manual:
            self._idle_check_interval_ms = min(2 * self._idle_check_interval_ms, IDLE_CHECK_MS_MAX)
            self._next_idle_check_ms = now_ms + self._idle_check_interval_ms
            connection, names = self.connection, {tp.topic for tp in self.engine.assigned}
            self._topic_check = connection.admin.in_thread(
                lambda: connection.describe_topics(names, "the assigned topics could not be looked up")
            )

    def _on_missing(self, topic: str, error: KafkaException) -> None:
        if kafka_error_of(error).code() in _MISSING_TOPIC_ERRORS:
            for tp, assigned in self.engine.assigned.items():
                if tp.topic == topic:
                    self.faults[assigned] = UnknownTopicOrPartitionError(
                        f"topic {topic!r} no longer exists", topic=topic, partition=tp.partition
                    )

    def _buffer_message(self, assigned: AssignedPartition, message: Any) -> bool:
        """Append a message to its partition's buffer, and return whether it was accepted."""
        offset = message.offset()
        if offset < assigned.fetch_offset:
            return False  # fetched before a seek
        if self.faults and assigned in self.faults:
            return False  # librdkafka skips a corrupt batch, but the user must seek past it explicitly
        if assigned.end_offset is not None and offset >= assigned.end_offset:
            _advance_to(assigned, assigned.end_offset)  # `stop_at_end` excludes later records
            self.pause([assigned])
            return False
        if assigned.next_index >= len(assigned.buffer):
            assigned.buffer, assigned.next_index = [], 0
        if offset > assigned.fetch_offset:
            assigned.read_end.has_gaps = True
        record = record_of(message)
        assigned.fetch_offset = offset + 1
        if record.headers and assigned.skips(self.engine, offset, record.headers):
            if not assigned.buffered:
                assigned.position = offset + 1
            return False
        assigned.buffer.append(record)
        self.engine.filled[assigned] = None
        return True

    def _on_event(self, assigned: AssignedPartition | None, event: KafkaError, offset: int | None) -> None:
        code = event.code()
        if assigned is not None and assigned in self.faults:
            self.pause([assigned])  # the user must seek to continue
        elif code in _CORRUPTION_ERRORS and assigned is not None:
            self.faults[assigned] = self.connection.translated(
                event,
                f"{assigned.tp} is corrupt at offset {assigned.fetch_offset}; seek past it to read the remaining records",
                topic=assigned.tp.topic,
                partition=assigned.tp.partition,
                offset=assigned.fetch_offset,
            )
            self.pause([assigned])
        elif code == KafkaError._PARTITION_EOF:
            if assigned is not None and offset is not None:
                _advance_to(assigned, offset)
        elif code == KafkaError._AUTO_OFFSET_RESET:
            if assigned is None or assigned.position == UNKNOWN_OFFSET:
                return
            if truncation := _TRUNCATION.search(event.str()):
                self._on_truncated(assigned, int(truncation[1]))
            else:
                self._on_out_of_range(assigned)
        elif code == KafkaError.GROUP_AUTHORIZATION_FAILED and self.config.group_id is None:
            pass  # see `NO_GROUP`
        elif code not in _MISSING_TOPIC_ERRORS:
            error = self.connection.translated(event, "records could not be fetched")
            if error.fatal:
                self.fatal = error
            elif not error.retriable and code != KafkaError._MAX_POLL_EXCEEDED:  # librdkafka rejoins then
                self.errors.append(error)

    def _on_truncated(self, assigned: AssignedPartition, end_offset: int) -> None:
        """Resume where the logs diverge after an unclean election, or at the position if that is not past it."""
        if assigned.position > end_offset:
            try:
                self.engine.offsets.on_truncated(assigned, end_offset)
            except LogTruncationError as error:
                self.faults[assigned] = error
                return
        assigned.refetch()  # the buffered records may be among the lost ones
        if assigned.end_offset is not None:  # do not wait for those
            assigned.end_offset = min(assigned.end_offset, self.connection.view(assigned.tp).high_watermark)
        self._fetch_from(assigned, assigned.position)

    def _on_out_of_range(self, assigned: AssignedPartition) -> None:
        view = self.connection.view(assigned.tp)
        error = out_of_range(assigned.partition, view, assigned.fetch_offset)
        try:
            self.engine.offsets.reset(assigned, error)
        except OffsetOutOfRangeError as raised:
            self.faults[assigned] = raised
            return
        if assigned.position != UNKNOWN_OFFSET:
            self.seek(assigned, assigned.position)

    def _resolve_late(self) -> None:
        """Retry offset lookups for which brokers were unreachable or `by_duration` found no record."""
        offsets = self.engine.offsets
        for assigned in [*self._unresolved, *offsets.unresolved(self.engine.assigned)]:
            try:
                is_resolved = offsets.resolve(assigned)
            except NoOffsetForPartitionError as error:
                self.faults[assigned] = error
                is_resolved = False
            except StreamlogError as error:
                if not error.retriable:
                    raise
                continue  # the next poll retries
            self._unresolved.pop(assigned, None)
            if is_resolved:
                self.seek(assigned, assigned.position)

    # -- group membership ------------------------------------------------------------------------------------

    def join(self, assignment: Assignment) -> KafkaMembership:
        """Implement `ConsumerBackend.join`."""
        self._is_assignment_applied = True
        return KafkaMembership(self, assignment)

    def commit(self, offsets: Offsets, timeout_ms: int) -> Errors:
        """Implement `ConsumerBackend.commit`."""
        return self.commits.commit(offsets, timeout_ms)

    def commit_last(self, offsets: Offsets, timeout_ms: int, rebalance_timeout_ms: int) -> Errors:
        """Commit as usual. librdkafka tracks the generation and finds a new coordinator by itself."""
        return self.commits.commit(offsets, timeout_ms)

    def offset_commit(self, offsets: Offsets) -> Any:
        """Return the offsets together with this consumer's group metadata, for a transaction."""
        return dict(offsets), self.librdkafka.consumer_group_metadata()

    def serve(self, timeout_ms: int) -> None:
        """Poll librdkafka briefly while the caller waits for the result of a commit."""
        self.receive(min(timeout_ms, COMMIT_SLICE_MS))

    # -- liveness and closing --------------------------------------------------------------------------------

    def after_own_turn(self, call: Callable[[], None]) -> bool:
        """Return False: the brokers are remote, so the call never has to wait for a turn in this thread."""
        return False

    def note_alive(self) -> None:
        """Poll librdkafka if necessary, because it measures `max.poll.interval.ms` from its last poll."""
        if self.serve_ms + self.config.max_poll_interval_ms // 3 >= self.engine.clock.monotonic_ms():
            return
        if self._waiter is None:
            self.receive(0)
        else:
            self.librdkafka.consume(0, 0)  # counts as a poll, but runs no listener in the event loop

    def close(self) -> None:
        """Implement `ConsumerBackend.close`."""
        self.connection.close_client(self.librdkafka)


def _advance_to(assigned: AssignedPartition, offset: int) -> None:
    """Advance to an offset, skipping transaction markers and deleted records."""
    if assigned.end_offset is not None:
        offset = min(offset, assigned.end_offset)  # `stop_at_end` has not delivered any later records
    if offset > assigned.fetch_offset:
        assigned.read_end.has_gaps = True
        assigned.fetch_offset = offset
        if not assigned.buffered:
            assigned.position = offset
