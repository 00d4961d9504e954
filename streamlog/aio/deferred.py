"""Deferred sends: records that cannot be batched immediately and wait in a queue, in sending order.

    send --buffer full, or topic must be created--> DeferredSend }  batched one after another by the
    send_many --too much for one call-------------> SendingMany  }  producer's background task

Invariant: `batching` is resolved exactly once, with the result of the blocking `send` or with the error that
prevented batching.
"""

import asyncio
from collections.abc import Callable, Generator
from typing import Any, Final

from streamlog.aio.missing_await import NeedsAwait
from streamlog.client.handles import Handle, name_of
from streamlog.client.producing.awaiting import raise_would_block, reject_asyncio_wait
from streamlog.client.producing.checks import checked_outgoing
from streamlog.client.producing.producer import tombstones_of
from streamlog.client.producing.producer_batch import SendFuture, SentMany, joined
from streamlog.client.producing.watched_topics import send_outgoing
from streamlog.record import Record, RecordMetadata
lazy from streamlog.aio.producer import Producer
lazy from streamlog.client.producing.outgoing import Outgoing
lazy from streamlog.config.durations import Seconds

PORTION_RECORDS_MAX: Final = 1000
PORTION_BYTES_MAX: Final = 1024 * 1024
"""The number of records, or bytes of values, that `send_many` batches before it yields to the loop.

It also checks for buffer space before each such portion.
"""


class DeferredSend:
    """The pending result of a record that could not be batched immediately. Awaitable like a SendFuture."""

    def __init__(self, record: tuple[Any, ...]) -> None:
        self.destination: str | Handle = record[0]
        self.topic: str = name_of(self.destination)
        self.record = record
        self.batching: asyncio.Future[SendFuture] = asyncio.get_running_loop().create_future()
        self.is_reported = False

    def __repr__(self) -> str:
        return f"<DeferredSend to {self.topic} {'done' if self.done() else 'pending'}>"

    def done(self) -> bool:
        """Return whether the record was written or has failed."""
        batching = self.batching
        return batching.done() and (batching.exception() is not None or batching.result().done())

    def result(self, timeout: Seconds | None = None) -> RecordMetadata:
        """Return the result like `SendFuture.result`. In an event loop, `done()` must be true first."""
        if not self.batching.done():
            raise_would_block()
        self.is_reported = True
        return self.batching.result().result(timeout)

    def exception(self, timeout: Seconds | None = None) -> BaseException | None:
        """Return the record's error, like `SendFuture.exception`."""
        if not self.batching.done():
            raise_would_block()
        self.is_reported = True
        return self.batching.exception() or self.batching.result().exception(timeout)

    def add_done_callback(self, callback: Callable[[Any], object]) -> None:
        """Call `callback(future)` when the record is written or has failed."""
        reject_asyncio_wait(callback)

        def chain(batching: asyncio.Future[SendFuture]) -> None:
            if batching.exception() is not None:
                callback(self)
            else:
                batching.result().add_done_callback(callback)

        self.batching.add_done_callback(chain)

    async def add_to_batches(self, producer: Producer) -> None:
        """Add the record to its batch once there is buffer space."""
        await producer._wait_for_space()
        self.batching.set_result(producer._blocking.send(*self.record))

    def records(self) -> list[Record]:
        """Return the unsent record, for inclusion in an error."""
        return [Record(self.topic, value=self.record[1], key=self.record[2])]

    def __await__(self) -> Generator[Any, None, RecordMetadata]:
        try:
            future = yield from asyncio.shield(self.batching).__await__()
        finally:
            self.is_reported = self.batching.done()
        return (yield from future.__await__())


class SendingMany(NeedsAwait):
    """The result of `send_many`. Awaiting it returns the records' futures once all are written."""

    _how_to_await = "`sent = await producer.send_many(...)`"

    def __init__(self, topic: str | Handle, items: list[Any]) -> None:
        self.destination: Any = topic
        self.topic: str = name_of(topic)
        self.batching: asyncio.Future[SentMany] = asyncio.get_running_loop().create_future()
        self.is_reported = False
        self._items = items
        self._batched = 0
        self._count = len(items)

    def __repr__(self) -> str:
        return f"<SendingMany {self._count} records to {self.topic}>"

    async def add_to_batches(self, producer: Producer) -> None:
        """Add the records to their batches in portions, waiting for buffer space before each."""
        portions: list[SentMany] = []
        while self._batched < self._count or not portions:
            await producer._wait_for_space()
            portion = portion_of(self._items, self._batched)
            portions.append(producer._blocking.send_many(self.destination, portion))
            self._batched += len(portion)
            await asyncio.sleep(0)
        self.batched(joined(portions))

    def batched(self, sent: SentMany) -> None:
        """Record that all records have been added to their batches."""
        self._items = []
        self.batching.set_result(sent)

    def records(self) -> list[Record]:
        """Return the records that have not been batched, for inclusion in an error."""
        pairs = map(_key_and_value, self._items[self._batched :])
        return [Record(self.topic, value=value, key=key) for key, value in pairs]

    def __await__(self) -> Generator[Any, None, SentMany]:
        try:
            sent = yield from asyncio.shield(self.batching).__await__()
        finally:
            self.is_reported = self.batching.done()
        yield from sent.wait().__await__()
        sent.result()
        return sent


class SendingColumns(SendingMany):
    """The result of `send_columns`."""

    _how_to_await = "`sent = await producer.send_columns(...)`"

    def __init__(
        self, topic: str | Handle, columns: tuple[Any, ...], partition: int | None, *, is_checked: bool
    ) -> None:
        """Store the arguments of `send_columns`, which cannot be validated until the topic exists."""
        super().__init__(topic, [])
        self._columns = columns
        self._partition = partition
        self._is_checked = is_checked
        self._outgoing: Outgoing | None = None

    async def add_to_batches(self, producer: Producer) -> None:
        """Validate all columns, then batch the records in portions as buffer space allows."""
        backend = producer._backend
        buffer = backend.buffer_of(self.topic)
        records = self._outgoing = checked_outgoing(buffer, *self._columns, is_repeated=self._is_checked)
        producer._serializer.check_bytes(self.destination, records)
        if not self._is_checked:
            tombstones_of(producer._blocking).check_all(buffer, records, self._partition)
        self._count = len(records.values)
        step = max(1, PORTION_BYTES_MAX * self._count // max(1, records.size_bytes()))
        portions: list[SentMany] = []
        while self._batched < self._count or not portions:
            await producer._wait_for_space()
            portion = records.between(self._batched, self._batched + step)
            portions.append(send_outgoing(backend, self.topic, portion, self._partition))
            self._batched += len(portion.values)
            await asyncio.sleep(0)
        self.batched(joined(portions))

    def records(self) -> list[Record]:
        """Return the records that have not been batched, even if the columns were invalid."""
        if self._outgoing is None:
            given = self._columns[0]
            return [Record(self.topic, value=value) for value in given] if isinstance(given, list) else []
        keys, values, times, _ = self._outgoing.between(self._batched, self._count)
        times = times if isinstance(times, list) else [times] * len(values)
        return [
            Record(self.topic, timestamp=timestamp, key=key, value=value)
            for key, value, timestamp in zip(keys, values, times, strict=True)
        ]


def portion_of(items: list[Any], start: int = 0) -> list[Any]:
    """Return the next portion of items to batch, starting at `start`. It is empty only at the end."""
    portion = items[start : start + PORTION_RECORDS_MAX]
    total_bytes = 0
    for count, item in enumerate(portion, 1):
        _, value = _key_and_value(item)
        if isinstance(value, (bytes, str)):
            total_bytes += len(value)
            if total_bytes >= PORTION_BYTES_MAX:
                return portion[:count]
    return portion


def _key_and_value(item: Any) -> tuple[Any, Any]:
    """Return the key and value of a pair or a record-like object, or (None, None) for an invalid item."""
    if type(item) is tuple and len(item) == 2:
        return item
    return getattr(item, "key", None), getattr(item, "value", None)
