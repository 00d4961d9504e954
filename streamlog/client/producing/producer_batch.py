"""Producer batches and the futures of their records.

    send() --append, no lock--> tail --take, under the lock--> columns --encode--> Batch --Produce--> Pending
                 SendFuture                                                                              |
                     ^--------------------------- result() reads its batch <-----------------------------+

The tail is a list of the futures whose records have not been moved into the batch's columns yet.

The future also stores the record, so `send` creates one object and appends it to one list. It needs no lock,
because no other thread or signal handler can run between checking that the batch is open and appending:
CPython switches only after calls and at backward jumps.

Invariants:
 1. A closed batch accepts no more records and is sent once.
 2. The columns always have equal length, and each record is either in the columns or in the tail.
 3. A sent batch holds no futures, so there is no reference cycle for the garbage collector to find.
 4. A failed batch tracks which records' failures have been reported. `flush` reports the others.
"""

from bisect import bisect_right
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import accumulate, repeat
from typing import TYPE_CHECKING, Any, NoReturn

import msgspec

from streamlog._native import speedups
from streamlog.broker.requests import api
from streamlog.broker.turns.turn import Pending
from streamlog.client.producing.failures import error_for_record
from streamlog.errors import StreamlogTimeoutError
from streamlog.errors.kept_errors import drop_frames
from streamlog.errors.wording import plural
from streamlog.format.batch import Batch, seal_columnar, seal_one
from streamlog.format.batch_header import (
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    SEQUENCE_MASK,
    TRANSACTIONAL,
)
from streamlog.format.compression import Codec
from streamlog.record import Headers, Record, RecordMetadata
lazy from streamlog.broker.requests.producer_identity import ProducerIdentity
lazy from streamlog.client.producing.awaiting import (
    BatchWaiters,
    all_settled,
    reject_asyncio_wait,
    reject_futures_wait,
    settled,
)
lazy from streamlog.client.producing.outgoing import Outgoing
lazy from streamlog.config.durations import Seconds

NO_OFFSET = -1


class ProducerBatch(msgspec.Struct, eq=False):
    """The records of one partition that are sent together."""

    producer: Any  # a ProducerBackend
    topic: str
    partition: int
    linger_until_ms: int
    size_limit: int
    """The size at which the batch is closed. With 0, it is closed after its first record."""
    bytes_max: int = 0
    """The topic's `max.message.bytes`, or 0 if unknown."""
    tail: list[SendFuture] = []
    is_closed: bool = False
    keys: list[bytes | None] = []
    values: list[bytes | None] = []
    timestamps: list[int] = []
    headers: dict[int, Headers] | None = None
    has_headers: bool = False
    """Whether any record in the batch has headers. It is set before such a record is appended."""
    size_bytes: int = 0
    """The batch's estimated size. `send` updates it without a lock, so concurrent updates can be lost."""
    is_sent: bool = False
    # The request and the index of this batch's entry in it. If the batch was split, `entry` is the index of
    # the first part and `starts` holds the index of each part's first record.
    pending: Pending | None = None
    entry: int = 0
    starts: list[int] | None = None
    sent_bytes: int = 0
    produced: Sequence[api.Produced] = ()
    error: BaseException | None = None
    callbacks: list[tuple[SendFuture | None, Callable[[Any], object]]] | None = None
    reported_failures: set[int] | None = None
    settled: bool = False
    arrivals: "BatchWaiters | None" = None
    """The asyncio tasks that await this batch."""

    def __repr__(self) -> str:
        state = "failed" if self.error else "done" if self.settled else "sent" if self.is_sent else "open"
        return f"ProducerBatch({self.topic}-{self.partition}, {self.record_count} records, {state})"

    @property
    def record_count(self) -> int:
        return len(self.values) + len(self.tail)

    def keys_from(self, start: int) -> list[bytes | None]:
        """Return the keys of the batch's records from index `start` onward.

        The caller need not hold the producer's lock.
        """
        while True:
            taken = len(self.keys)
            tail = self.tail[max(0, start - taken) :]
            if len(self.keys) == taken:  # otherwise another thread has just moved the tail
                return self.keys[start:taken] + [future.key for future in tail]

    # -- batching: requires the producer's lock, except for the append in `Producer.send` ------------------

    def put(self, key: bytes | None, value: bytes | None, headers: Headers, timestamp: int) -> SendFuture:
        """Append one record to the batch, and return its future."""
        if headers:
            self.has_headers = True
        future = SendFuture(self, len(self.tail), key, value, timestamp, headers)
        self.tail.append(future)
        return future

    def take(self) -> None:
        """Move the records that `send` has appended to `tail` into the lists of keys, values and timestamps.

        This also gives each record's future its final index in the batch.
        """
        tail = self.tail
        first = len(self.values)
        count = len(tail)
        if count == 1 and not first:  # fast path for synchronous sends; does a third of the work
            alone = tail[0]
            alone.index = 0
            self.headers = {0: alone.headers} if alone.headers else None
            self.keys, self.values, self.timestamps = [alone.key], [alone.value], [alone.timestamp]
            del tail[0]
        elif count:
            fresh = tail[:count]  # other threads may append meanwhile
            keys, values, timestamps = _columns_of(fresh, first)
            headers = self.headers
            if self.has_headers:
                found = {future.index: future.headers for future in fresh if future.headers}
                headers = {**(headers or {}), **found}
            # These lines make no calls, so no signal handler or other thread can run between them.
            if first:
                self.keys += keys
                self.values += values
                self.timestamps += timestamps
            else:
                self.keys, self.values, self.timestamps = keys, values, timestamps
            self.headers = headers
            del tail[:count]

    def extend(self, records: Outgoing) -> int:
        """Append columns, taking ownership of their lists, and return the index of their first record."""
        self.take()
        first = len(self.values)
        keys, values, timestamps, headers = records
        times = timestamps if isinstance(timestamps, list) else [timestamps] * len(values)
        numbered = self.headers
        if headers is not None:
            numbered = {
                **(numbered or {}), **{index: header for index, header in enumerate(headers, first) if header}
            }  # fmt: skip
        if not first:
            self.keys, self.values, self.timestamps, self.headers = keys, values, times, numbered
            return 0
        # As in `take`, these lines are atomic.
        self.keys += keys
        self.values += values
        self.timestamps += times
        self.headers = numbered
        return first

    def encode(
        self,
        codec: Codec,
        level: int | None,
        identity: ProducerIdentity | None = None,
    ) -> list[Batch]:
        """Encode the columns, splitting them into several batches if they exceed the topic's size limit.

        The limit can be exceeded because `size_bytes` is updated without the lock, so updates can be lost.
        For an idempotent producer, `identity` supplies sequence numbers on the assumption that no earlier
        batch fails.
        """
        values = self.values
        stamp = (NO_PRODUCER_ID, NO_PRODUCER_EPOCH, NO_SEQUENCE, False)
        if identity is not None:
            first = identity.guess((self.topic, self.partition), len(values))
            stamp = (identity.producer_id, identity.producer_epoch, first, identity.is_transactional)
        if codec is Codec.NONE and len(values) == 1:  # a single record cannot be split
            headers = None if self.headers is None else self.header_column()
            attributes = TRANSACTIONAL if stamp[3] else 0
            return [seal_one(self.keys[0], values[0], headers, self.timestamps[0], attributes, *stamp[:3])]
        parts = self._encoded(codec, level, 0, len(values), stamp)
        counts = [part.record_count for part in parts[:-1]]
        self.starts = [0, *accumulate(counts)] if counts else None
        return parts

    def _encoded(
        self, codec: Codec, level: int | None, start: int, end: int, stamp: tuple[int, int, int, bool]
    ) -> list[Batch]:
        producer_id, producer_epoch, first, is_transactional = stamp
        keys = self.keys
        values = self.values
        timestamps = self.timestamps
        headers = self.header_column()
        if end - start < len(values):
            keys = keys[start:end]
            values = values[start:end]
            timestamps = timestamps[start:end]
            headers = headers and headers[start:end]
        encoded = seal_columnar(
            keys,
            values,
            headers=headers,
            timestamps=timestamps,
            codec=codec,
            level=level,
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            base_sequence=first if first < 0 else (first + start) & SEQUENCE_MASK,
            transactional=is_transactional,
        )
        if 0 < self.bytes_max < encoded.size_bytes and end - start > 1:
            middle = (start + end) // 2
            return [
                *self._encoded(codec, level, start, middle, stamp),
                *self._encoded(codec, level, middle, end, stamp),
            ]
        return [encoded]

    # -- delivery results ----------------------------------------------------------------------------------

    def fail(self, error: BaseException) -> None:
        """Mark the records as failed, regardless of any later response."""
        self.take()
        drop_frames(error)
        self.error = error
        self.settled = True

    def header_column(self) -> list[Headers] | None:
        if self.headers is None:
            return None
        get = self.headers.get
        return [get(index, ()) for index in range(len(self.values))]

    def settle(self) -> bool:
        """Apply the broker's response if it has arrived. Return whether the delivery result is known."""
        if self.settled:
            return True
        pending = self.pending
        if pending is None or not pending.done:
            return self.error is not None
        if pending.error is not None:
            self.error = pending.error
        elif self.starts is None:
            produced: api.Produced = pending.reply[self.entry]
            self.produced = (produced,)
            self.error = produced.error
        else:
            self.produced = pending.reply[self.entry : self.entry + len(self.starts)]
            self.error = next((part.error for part in self.produced if part.error is not None), None)
        if self.error is not None:
            drop_frames(self.error)
        self.settled = True
        return True

    def not_written_within(self, timeout_ms: int, hint: str = "") -> StreamlogTimeoutError:
        """Return the error for a caller whose wait timed out after `timeout_ms`."""
        return StreamlogTimeoutError(
            f"{plural(self.record_count, 'record')} for {self.topic}-{self.partition} not written within "
            f"{timeout_ms} ms; the write may still succeed{hint}",
            topic=self.topic,
            partition=self.partition,
            timeout_ms=timeout_ms,
        )

    def metadata(self, index: int) -> RecordMetadata:
        """Return the metadata of record `index`, or raise the error that prevented it from being written."""
        if self.error is not None:
            failure = error_for_record(self, index)
            known = self.reported_failures
            # These lines make no calls, so a signal handler cannot interrupt them. If the call is interrupted
            # before this point, the failure still counts as unreported.
            if known is None:
                self.reported_failures = {index}
            else:
                known |= {index}
            raise failure
        if self.starts is None:
            start = 0
            produced = self.produced[0]
        else:
            part = bisect_right(self.starts, index) - 1
            start = self.starts[part]
            produced = self.produced[part]
        timestamp = produced.log_append_time if produced.log_append_time >= 0 else self.timestamps[index]
        if produced.base_offset == NO_OFFSET:
            return RecordMetadata(self.topic, self.partition, NO_OFFSET, self.timestamps[index])
        return RecordMetadata(self.topic, self.partition, produced.base_offset + index - start, timestamp)

    def metadata_of(self, start: int, count: int) -> Iterator[RecordMetadata]:
        """Return the metadata of `count` records from index `start`. The batch must have been written."""
        if self.starts is not None:
            return map(self.metadata, range(start, start + count))
        produced = self.produced[0]
        first = produced.base_offset
        offsets = repeat(NO_OFFSET) if first == NO_OFFSET else range(first + start, first + start + count)
        timestamps: Iterable[int] = self.timestamps[start : start + count]
        if produced.log_append_time >= 0:
            timestamps = repeat(produced.log_append_time, count)
        return map(RecordMetadata, repeat(self.topic, count), repeat(self.partition), offsets, timestamps)

    @property
    def has_unreported_failures(self) -> bool:
        return self.error is not None and len(self.reported_failures or ()) < len(self.values)

    def unreported_failures(self) -> list[Record]:
        """Return the records whose failure has not been reported yet."""
        if self.error is None:
            return []
        known = self.reported_failures or ()
        return [
            Record(
                self.topic,
                self.partition,
                -1,
                self.timestamps[i],
                self.keys[i],
                self.values[i],
                (self.headers or {}).get(i, ()),
            )
            for i in range(len(self.values))
            if i not in known
        ]


def _columns_of(
    futures: list[SendFuture], first: int
) -> tuple[list[bytes | None], list[bytes | None], list[int]]:
    """Return the keys, values and timestamps of the futures' records, and renumber the futures starting at `first`.

    A future's initial index may be wrong, because another thread may have appended after it was computed.
    """
    if speedups is not None:
        columns: tuple[list[bytes | None], list[bytes | None], list[int]] | None = speedups.take(
            futures, first
        )
        if columns is not None:
            return columns
    if [future.index for future in futures] != list(range(first, first + len(futures))):
        for index, future in enumerate(futures, first):
            future.index = index
    return (
        [future.key for future in futures],
        [future.value for future in futures],
        [future.timestamp for future in futures],
    )


class SendFuture(msgspec.Struct, eq=False):
    """The pending result of `Producer.send()`.

    Call `result()` to block until the record is written, or use `await future` in an event loop.

    This is not a `concurrent.futures.Future`, because all records of a batch share their state. It cannot be
    cancelled or passed to `concurrent.futures.wait`, `as_completed` or `asyncio.wrap_future`. To wait for
    several records, call `producer.flush()` or call `result()` on each future. In an event loop, use
    `asyncio.gather(*futures)`.

    Attributes:
        batch: The batch that contains the record. For internal use.
        index: The record's position in the batch, which is final once the batch is sent.
        key: The serialized key. Like the attributes below, it may be left at its default for futures from
            `send_many()` and `send_columns()`.
        value: The serialized value.
        timestamp: The timestamp the record was sent with, in milliseconds since the epoch.
        headers: The record's headers.
    """

    batch: Any
    index: int  # position in the batch; final once the batch is sealed
    # The record, until it is moved into the batch's columns. Futures of `send_many` leave these unset.
    key: bytes | None = None
    value: bytes | None = None
    timestamp: int = 0
    headers: Headers = ()

    def __repr__(self) -> str:
        batch: ProducerBatch = self.batch
        state = "failed" if batch.error else "done" if batch.settle() else "pending"
        return f"<SendFuture {batch.topic}-{batch.partition} {state}>"

    def done(self) -> bool:
        """Check, without blocking, whether the result is available.

        Returns:
            True if the record was written or has failed.
        """
        settled: bool = self.batch.settle()
        return settled

    def result(self, timeout: Seconds | None = None) -> RecordMetadata:
        """Block until the record is written and return its metadata.

        If the record's batch is still waiting for `linger_ms`, it is sent immediately.

        Args:
            timeout: Maximum time to wait, in seconds. Defaults to `delivery_timeout_ms` plus one second.

        Returns:
            The record's topic, partition, offset and timestamp.

        Raises:
            StreamlogTimeoutError: The record was not written in time. It may still be written.
            IllegalStateError: The record of an asyncio producer is pending, and waiting would block its event
                loop. Await the future instead.
            StreamlogError: The record failed. The subclass gives the cause.
        """
        batch: ProducerBatch = self.batch
        if speedups is not None and speedups.write_open(batch):
            base_offset = batch.produced[0].base_offset
            return RecordMetadata(
                batch.topic, batch.partition, base_offset + self.index, batch.timestamps[self.index]
            )
        if not batch.settle():
            batch.producer.await_batch(batch, timeout)
        return batch.metadata(self.index)

    def exception(self, timeout: Seconds | None = None) -> BaseException | None:
        """Wait like `result()`, but return the record's error instead of raising it.

        A failure that is retrieved this way is not reported again by `flush()` or `close()`.

        Args:
            timeout: Maximum time to wait, in seconds. Defaults to `delivery_timeout_ms` plus one second.

        Returns:
            The error, or None if the record was written.

        Raises:
            StreamlogTimeoutError: The result was not available in time.
        """
        batch: ProducerBatch = self.batch
        if not batch.settle():
            batch.producer.await_batch(batch, timeout)
        try:
            batch.metadata(self.index)
        except Exception as error:
            return error
        return None

    def add_done_callback(self, callback: Callable[[SendFuture], object]) -> None:
        """Register a delivery callback that runs when the record is written or has failed.

        Callbacks run in the producer's background thread, in order for each partition. An exception raised by
        a callback is logged and does not affect the others.

        Args:
            callback: A function that takes this future as its only argument.

        Example:
            ```python
            def report(future):
                print(future.exception() or future.result().offset)

            producer.send("orders", b"2 coffees").add_done_callback(report)
            ```
        """
        reject_asyncio_wait(callback)
        self.batch.producer.callbacks.add(self.batch, callback, self)

    if not TYPE_CHECKING:

        @property
        def _condition(self) -> NoReturn:
            reject_futures_wait(self)

    def __await__(self) -> Generator[Any, None, RecordMetadata]:
        batch: ProducerBatch = self.batch
        if not batch.settle():
            yield from settled(batch).__await__()
        return batch.metadata(self.index)


class SentMany(Sequence[SendFuture]):
    """The futures from one call of `send_many()` or `send_columns()`, in the order of the records.

    This is a sequence of `SendFuture` objects, which are created on first access. Call `result()` to wait for
    all records, or await the sequence in an event loop.
    """

    __slots__ = ("_segments", "_order", "_futures", "_sent_individually")

    def __init__(
        self,
        segments: list[tuple[ProducerBatch, int, int]],
        order: list[int] | None,
        futures: list[SendFuture] | None = None,
    ) -> None:
        """Create the sequence. Applications get instances from the producer instead.

        Args:
            segments: `(batch, first index, count)` tuples in batching order, partition by partition.
            order: The input position of each batched record, or None if the order is unchanged.
            futures: The futures of records that were sent individually, whose indexes are not final yet.
        """
        self._segments = segments
        self._order = order
        self._futures = futures
        self._sent_individually = futures is not None

    def __repr__(self) -> str:
        return f"<SentMany {len(self)} records>"

    def __len__(self) -> int:
        return sum(count for _, _, count in self._segments)

    def __iter__(self) -> Iterator[SendFuture]:
        return iter(self._all())

    def __getitem__(self, index: Any) -> Any:
        if self._futures is None and self._order is None and isinstance(index, int):
            position = range(len(self))[index]
            for batch, start, count in self._segments:
                if position < count:
                    return SendFuture(batch, start + position)
                position -= count
        return self._all()[index]

    def _all(self) -> list[SendFuture]:
        if self._futures is None:
            batched = [
                SendFuture(batch, start + i) for batch, start, count in self._segments for i in range(count)
            ]
            if self._order is None:
                self._futures = batched
            else:
                futures: list[Any] = [None] * len(batched)
                for position, future in zip(self._order, batched, strict=True):
                    futures[position] = future
                self._futures = futures
        return self._futures

    def result(self, timeout: Seconds | None = None) -> list[RecordMetadata]:
        """Block until all records are written and return their metadata.

        Batches that are still waiting for `linger_ms` are sent immediately.

        Args:
            timeout: Maximum time to wait, in seconds. Defaults to `delivery_timeout_ms` plus one second.

        Returns:
            The metadata of each record, in the order in which the records were given.

        Raises:
            StreamlogTimeoutError: Some records were not written in time. They may still be written.
            StreamlogError: A record failed. The error of the first failed record is raised.
        """
        batches = [batch for batch, _, _ in self._segments]
        if batches and not all(batch.settle() for batch in batches):
            batches[0].producer.await_batches(batches, timeout)
        if self._sent_individually or any(batch.error is not None for batch in batches):
            return [future.result(timeout) for future in self._all()]
        batched: list[RecordMetadata] = []
        for batch, start, count in self._segments:
            batched += batch.metadata_of(start, count)
        if self._order is None:
            return batched
        ordered: list[Any] = [None] * len(batched)
        for position, metadata in zip(self._order, batched, strict=True):
            ordered[position] = metadata
        return ordered

    def __await__(self) -> Generator[Any, None, list[RecordMetadata]]:
        yield from self.wait().__await__()
        return self.result()

    async def wait(self) -> None:
        """Wait in an event loop until every record is written or has failed, without raising their errors.

        Raises:
            StreamlogTimeoutError: A result was not available within `delivery_timeout_ms` plus one second.
        """
        await all_settled(batch for batch, _, _ in self._segments)


def joined(portions: list[SentMany]) -> SentMany:
    """Combine the futures of a call whose records were sent in portions, keeping the input order."""
    if len(portions) == 1:
        return portions[0]
    segments = [segment for portion in portions for segment in portion._segments]
    if any(portion._sent_individually for portion in portions):
        return SentMany(segments, None, [future for portion in portions for future in portion])
    if all(portion._order is None for portion in portions):
        return SentMany(segments, None)
    order: list[int] = []
    for portion in portions:
        start = len(order)
        order += [start + index for index in portion._order or range(len(portion))]
    return SentMany(segments, order)
