"""The implementation of `Cluster.process`, which commits a handler's output and offsets in one transaction.

    poll --> handler(record) for each record --> transaction: outputs and consumed offsets --> poll

If the handler fails, the completed records are committed, the rest are read again, and the error policy applies
as in `ConsumerGroup.run`. A dead letter is an output like any other. If the transaction fails, the current
owner of the partitions reads all the records of that poll again.

This extends `handling.GroupRun`. Each worker is a group member with its own thread and its own producer.

Invariants:
 1. A record's outputs are committed together with its offset, or not at all. If one output cannot be sent,
    none is, so all outputs of a record are validated before any is added to a batch.
 2. If the outcome of a transaction is unknown, the worker restarts from the committed offsets.

Source: KIP-447.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple
from weakref import WeakKeyDictionary

from streamlog.client.consuming.consumer import Consumer
from streamlog.client.foreign_types import is_pydantic
from streamlog.client.groups.consumer_group import ConsumerGroup
from streamlog.client.groups.error_policy import LETTER_BYTES_MAX
from streamlog.client.groups.handling import (
    GroupRun,
    StoppedDuringBackoff,
    poll_interval_error,
    rewind,
    undeserializable_record,
)
from streamlog.client.producing.checks import check_headers, check_size
from streamlog.client.producing.outgoing import RECORD_OVERHEAD_BYTES, headers_bytes
from streamlog.client.producing.producer import backend_of
from streamlog.client.record_serdes import record_serializer
from streamlog.client.serde import resolve_serializer, to_bytes
from streamlog.config import ProducerConfig
from streamlog.errors import (
    CommitFailedError,
    ConfigError,
    DeliveryError,
    DeserializationError,
    InvalidProducerIdMappingError,
    InvalidRecordError,
    InvalidTimestampError,
    ProducerFencedError,
    RecordTooLargeError,
    StreamlogError,
    TransactionAbortableError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import NO_OFFSET, NO_TIMESTAMP, Record

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from streamlog.client.backend import Backend
    from streamlog.client.cluster.schemas import HasSchemas
    from streamlog.client.groups.error_policy import ErrorPolicy
    from streamlog.client.producing.producer import Producer
    from streamlog.client.report import Report

Output = tuple[Any, Any] | Record
NO_PARTITION: Final = -1
PAUSE_MS: Final = 50
"""The delay before a worker restarts."""
_FENCED = (ProducerFencedError, InvalidProducerIdMappingError)
_REJECTIONS = (RecordTooLargeError, InvalidRecordError, InvalidTimestampError)
"""Errors that only the broker detects, such as an oversized batch or a missing key in a compacted topic."""

_names_in_use: WeakKeyDictionary[Backend, dict[str, object]] = WeakKeyDictionary()


class _Processed(NamedTuple):
    """The outcome of one poll, before its commit."""

    records: list[Record]
    """The records that were completed or skipped."""
    started_us: int
    handled_us: int
    skipped: int
    written: int
    failure: BaseException | None
    """The error that ends the run."""


class ProcessRun(GroupRun):
    """One call of `Cluster.process`, with its workers."""

    def __init__(
        self,
        backend: Backend,
        group: ConsumerGroup,
        handler: Callable[[Record], Any],
        to: str | None,
        *,
        exactly_once: bool,
        workers: int,
        policy: ErrorPolicy,
        make_producer: Callable[..., Producer],
        producer_options: Mapping[str, Any],
        options: Mapping[str, Any],
        cluster: HasSchemas,
    ) -> None:
        isolation = {"isolation_level": "read_committed"} if exactly_once else {}
        super().__init__(backend, group, handler, workers, policy, {**isolation, **options})
        self._backend = backend
        self.to = to
        self._exactly_once = exactly_once
        self._last_polled: dict[Consumer, list[Record]] = {}
        """The records of each worker's last poll."""
        self._singly: dict[Consumer, int] = {}
        """The number of records each worker must retry one at a time, to isolate a rejected output."""
        self._make_producer = make_producer
        given = dict(producer_options)
        self._producer_options = {**(given.pop("config", None) or {}), **given}
        config = ProducerConfig.from_options({}, self._producer_options)
        self._serialize_key = resolve_serializer(config.key_serializer, "key_serializer")
        self._serialize_value = resolve_serializer(config.value_serializer, "value_serializer")
        self._serialize_record = record_serializer(config, cluster)
        self._bytes_max = config.max_request_size
        self._letter_bytes_max = max(self._bytes_max, min(LETTER_BYTES_MAX, config.buffer_memory))
        is_plain = to is not None and self._serialize_key is None and self._serialize_value is None
        self._plain_bytes_max = max(0, config.max_request_size - RECORD_OVERHEAD_BYTES) if is_plain else 0
        """A bytes key and value need no further checks if their total size is below this."""

    def report(self) -> Report:
        return self._recorder.report(has_output=True)

    def _consume(self, consumer: Consumer) -> None:
        names, token, number = _names_in_use.setdefault(self._backend, {}), object(), 0
        while names.setdefault(name := f"{self._group.group_id}-process-{number}", token) is not token:
            # Use the lowest free transactional id, so that a restarted process reuses it and aborts any
            # transaction that was left open.
            number += 1
        try:
            self._consume_as(name, consumer)
        finally:
            del names[name]

    def _consume_as(self, name: str, first: Consumer) -> None:
        consumer = first
        own: dict[str, Any] = {
            "key_serializer": None,
            "value_serializer": None,
        }  # the output is already serialized; see `_checked`
        if self._exactly_once:
            own["transactional_id"] = name
        if self._letters is not None:
            own["max_request_size"] = self._letter_bytes_max
        waiter = self._runtime.waiter()
        while True:
            failure: BaseException | None = None
            is_finished = False
            try:
                with self._make_producer(self._producer_options, **own) as producer:
                    failure = self._process_polls(consumer, producer)
                is_finished = True
            except StreamlogError as error:
                if self._stopping and isinstance(error, _FENCED):
                    return  # the transaction was aborted, which is equivalent to stopping before it
                may_restart = error.retriable or isinstance(error, _FENCED)
                if self._stopping or not may_restart or isinstance(error, UnknownTopicOrPartitionError):
                    raise
            finally:
                if consumer is not first:
                    consumer.close()
            if failure is not None:
                raise failure  # a handler's error never causes a restart, whatever its type
            if is_finished:
                return
            first.close()  # its positions may be uncommitted; a new consumer fetches the committed ones
            waiter.wait(PAUSE_MS)
            consumer = self._group.consumer(**self._member_options)
            self._consumers.append(consumer)

    def _process_polls(self, consumer: Consumer, producer: Producer) -> BaseException | None:
        failure: BaseException | None = None
        while failure is None and self._should_poll(consumer):
            failure = self._process_poll(consumer, producer)
        return failure

    def _process_poll(self, consumer: Consumer, producer: Producer) -> BaseException | None:
        """Process one poll in one transaction. Commit the completed records, and return any handler error."""
        try:
            with self._transaction(consumer, producer):
                done = self._process(consumer, producer)
                if not self._exactly_once:
                    producer.flush()
                    consumer.commit()
        except CommitFailedError:
            self._expelled.add(consumer)
            return poll_interval_error(
                consumer, self.policy.on_error
            )  # if None, the partitions' new owner retries
        except (TransactionAbortableError, DeliveryError) as error:
            if isinstance(error.__cause__, _REJECTIONS):
                return self._on_rejected(consumer, producer, error.__cause__)
            if not self._exactly_once:
                raise
            return None  # the aborted records are read again
        if done.records:
            self._recorder.add_poll(
                done.records, done.started_us, done.handled_us, done.skipped, done.written
            )
        return done.failure

    def _on_rejected(self, consumer: Consumer, producer: Producer, error: Exception) -> BaseException | None:
        """Handle output that the broker rejected by retrying the last poll one record at a time."""
        records = self._last_polled[consumer]
        rewind(consumer, records)  # unless an abort has already done so
        self._singly[consumer] = len(records)
        if len(records) > 1:
            return None
        failure = self._on_error_result(records[0], error)
        if failure is None:
            skipped_us = self._now_us()
            try:
                with self._transaction(consumer, producer):
                    self._send(producer, self._letter(records[0], error))
                    consumer.seek((records[0].topic, records[0].partition), records[0].offset + 1)
                    if not self._exactly_once:
                        producer.flush()
                        consumer.commit()
            except (CommitFailedError, TransactionAbortableError) as aborted:
                if isinstance(aborted.__cause__, _REJECTIONS):
                    return aborted.__cause__  # the dead letter was rejected too
                return None  # the record is read again, and `on_error` applies again
            self._recorder.add_poll(records, skipped_us, skipped_us, skipped=1)
        return failure

    def _transaction(self, consumer: Consumer, producer: Producer) -> AbstractContextManager[object]:
        if not self._exactly_once:
            return nullcontext()
        return producer.transaction(consumer)

    def _process(self, consumer: Consumer, producer: Producer) -> _Processed:
        """Poll, handle the records and send the output.

        If the handler fails, rewind to the failed record.
        """
        if self.to is not None:
            backend_of(producer).buffer_of(self.to)  # a missing topic must not be blamed on a record
        try:
            singly = self._singly.get(consumer, 0)
            self._last_polled[consumer] = records = self._poll(consumer, 1 if singly else None)
            self._singly[consumer] = max(0, singly - len(records))
        except DeserializationError as error:
            record = undeserializable_record(error)
            self._last_polled[consumer] = [record]
            failure = self._on_error_result(record, error)
            if failure is None:
                self._send(producer, self._letter(record, error))
                consumer.seek((record.topic, record.partition), record.offset + 1)
            now_us = self._now_us()
            return _Processed([record] if failure is None else [], now_us, now_us, 1, 0, failure)
        return self._process_records(consumer, producer, records)

    def _process_records(self, consumer: Consumer, producer: Producer, records: list[Record]) -> _Processed:
        outputs: list[tuple[str, Output]] = []
        finished, skipped, letters, failure, started_us = 0, 0, 0, None, self._now_us()
        for record in records:
            if self._stopping:
                break
            has_failed = False
            try:
                try:
                    of_record = self._handled(producer, record)
                except Exception as error:
                    has_failed = True
                    of_record = self._retry(consumer, partial(self._handled, producer, record), error)
            except Exception as error:
                failure = self._on_error_result(record, error)
                if failure is not None:
                    break
                of_record = self._letter(record, error)
                skipped, letters = skipped + 1, letters + len(of_record)
            except StoppedDuringBackoff:
                break
            except BaseException as error:  # SystemExit or a cancellation: `on_error` does not apply
                failure = error
                break
            if of_record is None:
                failure = _no_topic(record)  # a programming error: `on_error` does not apply
                break
            outputs += of_record
            finished += 1
            consumer.note_alive()
            if has_failed and self.policy.ends_poll(self._now_us() - started_us):
                break
        handled_us = self._now_us()
        self._send(producer, outputs)
        rewind(consumer, records[finished:])
        return _Processed(
            records[:finished], started_us, handled_us, skipped, len(outputs) - letters, failure
        )

    def _letter(self, record: Record, error: Exception) -> list[tuple[str, Output]]:
        """Return the dead letter for a skipped record as its only output, or nothing without a topic for it."""
        return [] if self._letters is None else [(self._letters.topic, self._letters.letter(record, error))]

    def _send(self, producer: Producer, outputs: list[tuple[str, Output]]) -> None:
        by_topic: dict[str, list[Output]] = defaultdict(list)
        for topic, output in outputs:
            by_topic[topic].append(output)
        for topic, some in by_topic.items():
            producer.send_many(topic, some)

    def _handled(self, producer: Producer, record: Record) -> list[tuple[str, Output]] | None:
        """Call the handler and return (topic, serialized output) pairs, or None if an output has no topic."""
        result, key = self._handler(record), record.key
        is_bytes = type(result) is bytes and (key is None or type(key) is bytes)
        if is_bytes and len(result) + len(key or b"") < self._plain_bytes_max:
            return [(str(self.to), (key, result))]  # fast path
        outputs = [self._checked(producer, record, output) for output in results_of(result)]
        named = [(topic, output) for topic, output in outputs if topic is not None]
        return named if len(named) == len(outputs) else None

    def _checked(self, producer: Producer, read: Record, result: Any) -> tuple[str | None, Output]:
        """Serialize and validate one output, and return it with its topic (None if it has none).

        Raise the errors that `send` would raise, but before anything is added to a batch.
        """
        named: Record | None = None
        key = read.key
        if isinstance(result, tuple) and not is_record_like(result):
            key, result = result
        elif type(result) is not bytes and is_record_like(result):
            named = result
            key, result = named.key, named.value
        topic = self.to if named is None else _topic_of(named, read) or self.to
        headers = getattr(named, "headers", None)
        if self._serialize_record is not None:
            if topic is None:
                return None, (key, result)
            key, result, headers = self._serialize_record(topic, key, result, headers)
            if headers and named is None:
                named = Record(topic)
        else:
            key = key if self._serialize_key is None else self._serialize_key(key)
            result = result if self._serialize_value is None else self._serialize_value(result)
        key, value = to_bytes(key, "key_serializer"), to_bytes(result, "value_serializer")
        if topic is None:
            return None, (key, value)
        size = RECORD_OVERHEAD_BYTES + len(key or b"") + len(value or b"")
        if named is None:
            check_size(size, self._bytes_max, topic)
            return topic, (key, value)
        headers = check_headers(headers or ())
        check_size(size + headers_bytes(headers), self._bytes_max, topic)
        buffer = backend_of(producer).buffer_of(topic)
        partition, timestamp = getattr(named, "partition", None), getattr(named, "timestamp", None)
        if partition in (None, NO_PARTITION) or _was_read(named):
            partition = NO_PARTITION  # the input partition does not determine the output partition
        else:
            buffer.checked_partition(partition)
        if timestamp in (None, NO_TIMESTAMP):
            timestamp = NO_TIMESTAMP
        else:
            buffer.checked_timestamp(timestamp)
        return topic, Record(topic, partition, -1, timestamp, key, value, headers)

    def _on_error_result(self, record: Record, error: Exception) -> BaseException | None:
        """Apply `on_error`. Return the exception that ends the run, or None to skip the record."""
        try:
            self._apply_on_error(record, error)
        except BaseException as final:
            return final
        return None


def check_process(group: object, to: object, exactly_once: object) -> None:
    """Raise ConfigError if an argument of `Cluster.process` is invalid."""
    for option, value, kind, allowed in (
        ("group", group, ConsumerGroup, 'a group: cluster.consumer_group("name", ["topic"])'),
        ("to", to, (str, type(None)), "the name of a topic, or None where each output names its own"),
        ("exactly_once", exactly_once, bool, "True or False"),
    ):
        if not isinstance(value, kind):
            raise ConfigError(
                f"invalid {option}={value!r:.80}: expected {allowed}",
                option=option,
                value=value,
                allowed=allowed,
            )


def results_of(result: object) -> list[Any]:
    """Convert a handler's result to a list of outputs: values, (key, value) tuples or record-like objects."""
    if result is None:
        return []
    if type(result) is bytes or not isinstance(result, Iterable) or is_record_like(result):
        return [result]
    if isinstance(result, (tuple, bytes, bytearray, memoryview, str, Mapping)):
        return [result]
    if is_pydantic(type(result)):
        return [result]  # iterating over a pydantic model would yield its fields as (key, value) outputs
    return [output for output in result if output is not None]


def is_record_like(result: object) -> bool:
    """Return whether `result` has a topic, key and value. `send_many` requires only the last two."""
    return isinstance(result, Record) or (
        hasattr(result, "topic") and hasattr(result, "key") and hasattr(result, "value")
    )


def _was_read(record: Any) -> bool:
    """Return whether the record was read from a log, as opposed to being created for sending."""
    return getattr(record, "offset", NO_OFFSET) not in (None, NO_OFFSET)


def _topic_of(named: Any, read: Record) -> str | None:
    """Return the topic that an output names, or None.

    A forwarded record's input topic is ignored, because writing to it would create an endless loop.
    """
    if _was_read(named) and named.topic == read.topic:
        return None
    topic: str | None = named.topic or None
    return topic


def _no_topic(read: Record) -> ConfigError:
    return ConfigError(
        f"the handler returned output without a topic for {read!r}, and process() has no default; return "
        'Record("topic", value=...), or pass to="topic"',
        option="to",
        value=None,
        allowed="the name of a topic",
    )
