"""Handling of rejected records, which are skipped, logged and sent to the dead-letter topic.

    record --transform, predicate--> record --sink--> stored
                  | raises                  | raises Refused([(record, error)])
                  +---------> dead letters <+

As in Kafka Connect's DeadLetterQueueReporter (KIP-298), a dead letter is the original record with
`__connect.errors.*` headers that describe the error.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

import msgspec

from streamlog.client.groups.error_policy import ErrorPolicy
from streamlog.client.services.internals import runtime_of
from streamlog.config.option_rules import INT32_MAX
from streamlog.errors import (
    CommitFailedError,
    DeliveryError,
    DiskFullError,
    RecordTooLargeError,
    StreamlogError,
    StreamlogTimeoutError,
    TransactionAbortableError,
)
from streamlog.errors.redacting import describe_error
from streamlog.errors.schemas import is_mistake
from streamlog.record import NO_TIMESTAMP, Headers, Record
from streamlog.runtime.limited_log import LimitedLog
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.client.producing.producer_batch import SendFuture
lazy from streamlog.client.services.letters import PREFIX, LetterTopic, headers_about
lazy from streamlog.connectors.running.options import Options

TRANSFORMATION: Final = "TRANSFORMATION"
PUT: Final = "TASK_PUT"
PRODUCE: Final = "TASK_PRODUCE"
RETRY_MS: Final = 300
ROW_FIELDS: Final = "row.fields"
"""The error header with the result of `Sink.row_fields`, from which `resend` recognizes an obsolete letter."""

Refusal = tuple[Record, Exception]


class Refused(Exception):
    """Raised by a sink to reject records that can never be written.

    All other records in the batch must have been stored durably. A sink that stores its own positions writes
    nothing instead, and is called again without the rejected records.

    Args:
        refusals: A `(record, error)` pair for each rejected record.
    """

    def __init__(self, refusals: Iterable[Refusal]) -> None:
        self.refusals = list(refusals)
        first = f"; the first: {describe_error(self.refusals[0][1])}" if self.refusals else ""
        super().__init__(f"{len(self.refusals)} refused{first}")


class Refusals:
    """Apply one connector's predicate, transform and error policy, and count its rejected records."""

    def __init__(self, name: str, options: Options, cluster: Cluster) -> None:
        self.count = 0
        self.failed_calls = 0
        """The number of consecutive calls of the source or sink that have failed."""
        self._name = name
        self._options = options
        self.log = LimitedLog("streamlog.connectors", f"connector {name}", runtime_of(cluster).clock)
        topic = options.errors_deadletterqueue_topic_name
        self._letters = None if topic is None else LetterTopic(cluster, topic)
        self.policy = ErrorPolicy(
            "skip" if options.errors_tolerance == "all" else "raise",
            INT32_MAX,
            min(RETRY_MS, options.errors_retry_delay_max_ms) / 1000,
            None if options.errors_tolerance == "none" else topic,
            backoff_ms_max=options.errors_retry_delay_max_ms,
            retry_timeout_ms=options.errors_retry_timeout,
            may_retry=_is_retriable,
            may_skip=lambda error: True,
        )
        """A call that raises is retried or fails the connector. Only rejected records can be skipped."""

    @property
    def is_passthrough(self) -> bool:
        """Whether records pass through unchanged because there is no predicate or transform."""
        return self._options.predicate is None and self._options.transform is None

    def changed(self, records: list[Record], refused: list[Refusal]) -> Iterator[tuple[Record, Record]]:
        """Apply the predicate and transform, and yield `(result, original)` pairs.

        If either function raises, append the record and the error to `refused`.
        """
        if self.is_passthrough:
            yield from zip(records, records, strict=True)
            return
        predicate = self._options.predicate
        transform = self._options.transform
        for record in records:
            try:
                if predicate is not None and not predicate(record):
                    continue
                made = record if transform is None else transform(record)
                if made is not None and not isinstance(made, Record):
                    raise TypeError(f"transform returned {made!r:.80}; expected a streamlog.Record or None")
            except Exception as error:
                refused.append((record, error))
                continue
            if made is not None:
                yield _in_place_of(record, made), record

    def check(
        self, refused: list[Refusal], stage: str, origin: Callable[[Record], str] | None = None
    ) -> None:
        """Raise `RefusedRecordError` for the first rejected record, unless errors are tolerated.

        `origin` returns the location of a record in a source's input.
        """
        if mistakes := [error for _, error in refused if is_mistake(error)]:
            raise mistakes[0]
        if refused and self.policy.stops(refused[0][1]):
            record, error = refused[0]
            where = f"{record.topic}-{record.partition}@{record.offset}" if record.offset >= 0 else "a record"
            if origin is not None:
                where = f"the record at {origin(record)}"
            raise RefusedRecordError(
                f"{where} was rejected ({stage}): {describe_error(error)}. To skip such records, set a dead-letter "
                "topic (errors_deadletterqueue_topic_name or --dead-letters)"
            ) from error

    def keep(self, producer: Producer | None, refused: list[Refusal], stage: str) -> None:
        """Send rejected records to the dead-letter topic without flushing.

        The caller updates `count` once they are durable.
        """
        for record, error in refused:
            self.keep_one(producer, record, error, stage)

    def may_be_too_large(self, record: Record) -> bool:
        """Return whether the dead-letter topic may reject a record for its size."""
        return self._letters is not None and self._letters.may_reject(record)

    def keep_one(
        self,
        producer: Producer | None,
        record: Record,
        error: Exception,
        stage: str,
        row_fields: list[str] | None = None,
    ) -> SendFuture | None:
        """Log a refused record and send its dead letter. Return None if there is no dead-letter topic."""
        message = "a record was rejected (%s): %s"
        self.log.error("rejected records", message, stage, describe_error(error), exc_info=error)
        if self._letters is None or producer is None:
            return None
        letters = self._letters
        about = self._about(record, error, stage)
        if row_fields is not None:
            about = (*about, (PREFIX + ROW_FIELDS, msgspec.json.encode(row_fields)))
        attempts = 1 + self.failed_calls if stage == PUT else 1
        letter = letters.dated(record, about, error, attempts)
        when = None if letter.timestamp == NO_TIMESTAMP else letter.timestamp
        try:
            sent = producer.send(
                letters.topic, letter.value, letter.key, headers=letter.headers, timestamp=when
            )
            if letters.may_reject(letter):
                sent.result()  # at the commit, the rejection would look like an aborted transaction, and be retried
        except RecordTooLargeError as too_large:
            raise RefusedRecordError(
                f"the dead letter of a rejected record is too large for topic {letters.topic!r}; raise its limit "
                f"with cluster.topic({letters.topic!r}).alter_config(max_message_bytes=...)"
            ) from too_large
        return sent

    def _about(self, record: Record, error: Exception, stage: str) -> Headers:
        facts: dict[str, Any] = {
            "topic": record.topic,
            "partition": record.partition,
            "offset": record.offset,
            "connector.name": self._name,
            "task.id": 0,
            "stage": stage,
            "class.name": _name_of(self._options.transform) if stage == TRANSFORMATION else self._name,
        }
        return headers_about(facts, error)


class RefusedRecordError(Exception):
    """A record was rejected, and the connector is not configured to skip it."""


_PERMANENT: Final = (
    *(ArithmeticError, AssertionError, AttributeError, ImportError, LookupError, MemoryError, NameError),
    *(RuntimeError, SyntaxError, TypeError, ValueError, Refused, RefusedRecordError),
)
"""Errors that a retry cannot fix. The errors of network and database libraries are not among them."""
_TRANSIENT: Final = (
    *(CommitFailedError, DeliveryError, DiskFullError, StreamlogTimeoutError, TransactionAbortableError),
)


def _is_retriable(error: Exception) -> bool:
    if isinstance(error, StreamlogError):
        return error.retriable or isinstance(error, _TRANSIENT)
    return not isinstance(error, _PERMANENT)


def _in_place_of(record: Record, made: Record) -> Record:
    """Copy the topic, partition, offset and timestamp of a consumed record to its transformed record.

    Sinks may depend on these fields. A transformed record that has an offset is returned unchanged.
    """
    if made.offset >= 0 or record.offset < 0:
        return made
    timestamp = record.timestamp if made.timestamp == NO_TIMESTAMP else made.timestamp
    return msgspec.structs.replace(
        made,
        topic=made.topic or record.topic,
        partition=record.partition,
        offset=record.offset,
        timestamp=timestamp,
    )


def _name_of(function: Callable[..., Any] | None) -> str:
    return getattr(function, "__qualname__", type(function).__name__)
