"""Report failed sends through their futures, or through `flush` and `close` if the futures go unchecked.

    batch rejected --error_for_record--> invalid record: the error; other records: an error that refers to it
    batch failed, futures never checked --flush, close--> DeliveryError

Source: KIP-467 (identifying the invalid records of a rejected batch).
"""

from collections.abc import Iterator
from typing import Any, Final

from streamlog.errors import (
    BufferExhaustedError,
    DeliveryError,
    InvalidRecordError,
    InvalidTimestampError,
    RecordTooLargeError,
    StreamlogError,
    TransactionAbortableError,
)
from streamlog.errors.kept_errors import fresh_copy
from streamlog.errors.wording import plural
lazy from streamlog.client.producing.producer_batch import ProducerBatch
lazy from streamlog.config import ProducerConfig
lazy from streamlog.record import Record

FAILED_BATCHES_PRUNE_THRESHOLD: Final = 64


def attach(exception: BaseException, error: BaseException) -> None:
    """Append `error`, raised during cleanup after `exception`, to the end of that exception's chain."""
    if error is exception:
        return
    seen = {id(error)}
    link: BaseException | None = error
    while link is not None:  # Python made `exception` the context of `error` or of its causes
        if link.__context__ is exception:
            link.__context__ = None
        seen.add(id(link))
        link = link.__cause__ or link.__context__
        if link is not None and id(link) in seen:
            break
    last = exception
    while (past := last.__cause__ or last.__context__) is not None and id(past) not in seen:
        seen.add(id(past))
        last = past
    last.__context__ = error
    exception.add_note(f"cleanup also raised {type(error).__name__}: {error}")


def error_for_record(batch: ProducerBatch, index: int) -> BaseException:
    """Return the exception to raise for record `index` of a failed batch."""
    error = batch.error
    assert error is not None, batch
    at_fault = error.record_indexes if isinstance(error, (InvalidRecordError, InvalidTimestampError)) else ()
    if not at_fault or index in at_fault or batch.starts is not None:
        return fresh_copy(error)
    neighbour = InvalidRecordError(
        f"this record for {batch.topic}-{batch.partition} was not written because another record in its "
        f"batch is invalid; send it again (the other record's error: {error})",
        topic=batch.topic,
        partition=batch.partition,
        record_indexes=at_fault,
    )
    neighbour.__cause__ = error
    return neighbour


class FailedBatches:
    """The failed batches of one producer, kept until the failure of every record has been reported.

    Any thread may use this class: each update is atomic.
    """

    __slots__ = ("_batches", "_reporting")

    def __init__(self) -> None:
        self._batches: dict[Any, None] = {}
        self._reporting: dict[Any, None] = {}
        """Batches whose failures are about to be reported."""

    def __len__(self) -> int:
        return len(self._batches)

    def __iter__(self) -> Iterator[Any]:
        return iter(list(self._batches))

    def add(self, batch: Any) -> bool:
        """Remember a ProducerBatch or a Delivery, and return whether it is new."""
        if len(self._batches) >= FAILED_BATCHES_PRUNE_THRESHOLD:
            for failed in self:
                if not failed.has_unreported_failures:
                    self._batches.pop(failed, None)
        if batch in self._batches:
            return False
        self._batches[batch] = None
        return True

    def forget(self) -> None:
        """Discard all recorded failures without reporting them."""
        self._batches, self._reporting = {}, {}

    def raise_unreported(self) -> None:
        """Raise DeliveryError for any failed records not yet reported, and mark them as reported."""
        self._reporting, self._batches = {**self._reporting, **self._batches}, {}
        error = _delivery_error(list(self._reporting))
        # These lines make no calls, so a signal handler cannot interrupt them. If the call is interrupted
        # before this point, the next call reports the failures.
        self._reporting = {}
        if error is not None:
            raise error


def _delivery_error(failed: list[Any]) -> DeliveryError | None:
    unread = [(batch, batch.unreported_failures()) for batch in failed]
    records: list[Record] = [record for _, some in unread for record in some]
    if not records:
        return None
    first = next(batch for batch, some in unread if some)
    error = DeliveryError(
        f"{plural(len(records), 'record')} could not be written; first error, for "
        f"{first.topic}-{first.partition}: {first.error}",
        count=len(records),
        failed=records,
    )
    error.__cause__ = first.error
    return error


def buffer_exhausted(buffered_bytes: int, config: ProducerConfig) -> BufferExhaustedError:
    """Return the error for a send that timed out waiting for buffer space."""
    return BufferExhaustedError(
        f"the producer's buffer is full: {buffered_bytes} bytes are waiting to be written, more than "
        f"buffer_memory={config.buffer_memory}, and no space became available within "
        f"max_block_ms={config.max_block_ms}",
        buffered_bytes=buffered_bytes,
        allowed_bytes=config.buffer_memory,
    )


_REJECTIONS: Final = (InvalidRecordError, InvalidTimestampError, RecordTooLargeError)
"""Errors with which a topic rejects a record permanently, so that retrying cannot help."""


def rejection_of(error: BaseException) -> StreamlogError | None:
    """Return the permanent rejection of a record that caused `error`, or None.

    This is `error` itself or, after a failed flush or commit, an error that it wraps.
    """
    if isinstance(error, (DeliveryError, TransactionAbortableError)):
        return None if error.__cause__ is None else rejection_of(error.__cause__)
    return error if isinstance(error, _REJECTIONS) else None
