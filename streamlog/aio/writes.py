"""The asyncio `Topic.write`. The calls that wait together share a commit, and one wake-up of the loop.

    write --> queue --one thread takes all--> serialize each --> batches --> commit --> one call into the loop

Invariants:
 1. Each write has the outcome that it would have alone. If a batch is rejected, its records are written singly.
 2. A write whose task is cancelled before the thread takes it is not stored.
 3. No write waits for another partition's leader or replicas. With several brokers, the thread that serves the
    queue passes that role on before it waits, and each batch is awaited by a thread of its own.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from contextvars import Context, copy_context
from functools import cached_property, partial
from queue import Empty, SimpleQueue
from typing import Any, Final

from msgspec import Struct

from streamlog.client.producing.producer import Producer, backend_of
from streamlog.client.services import internals
from streamlog.client.services.record_sizes import any_size
from streamlog.client.timeouts import DELIVERY_GRACE_MS
from streamlog.client.topics.topic_writer import TopicWriter
from streamlog.dates import datetime
from streamlog.errors import (
    InvalidRecordError,
    InvalidTimestampError,
    RecordTooLargeError,
    StreamlogError,
    StreamlogTimeoutError,
)
from streamlog.errors.kept_errors import fresh_copy
from streamlog.runtime import new_lock
lazy from streamlog.aio.waiting import Workers
lazy from streamlog.client.producing.producer_batch import SendFuture
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.topics.topic_records import TopicRecords
lazy from streamlog.record import HeadersLike, Record, RecordMetadata

IDLE_SECONDS: Final = 0.05
"""The time for which the thread waits for another write, before it returns to its pool."""
WRITES_MAX: Final = 1_000
"""The number of writes that are taken together."""
LINGER_MS: Final = 1_000
"""Keeps batches open while they are filled. They are sent as soon as they are awaited."""
SHARED_BYTES_MIN: Final = 1024
"""With a lower `max.message.bytes`, a producer may split a batch, and a rejection would concern only a part."""


class _Write(Struct):
    """One call of `write`."""

    future: "asyncio.Future[RecordMetadata]"
    context: Context
    records: "TopicRecords"
    contents: "tuple[Any, Any, HeadersLike | None]"
    partition: int | None
    timestamp: int | datetime | None
    record: "Record | None" = None
    sent: "SendFuture | None" = None
    """The record's place in a shared batch."""
    metadata: "RecordMetadata | None" = None
    error: BaseException | None = None

    def run(self, step: Callable[[_Write], None]) -> None:
        """Run a step in the caller's context, unless an earlier one has failed."""
        if self.error is None:
            try:
                self.context.run(step, self)
            except BaseException as error:
                self.error = error

    def prepare(self) -> None:
        self.record = self.records.prepared(*self.contents)

    def finish(self) -> None:
        if self.sent is not None:
            try:
                self.metadata = self.sent.result()
            except (InvalidRecordError, InvalidTimestampError, RecordTooLargeError) as error:
                if error.indefinite:
                    raise
        assert self.record is not None
        if self.metadata is None:
            self.metadata = self.records.store(self.record, self.partition, self.timestamp)


class WriteQueue:
    """The writes of one event loop to the topics of a directory."""

    def __init__(self, cluster: ClusterClients, workers: Workers) -> None:
        self._workers = workers
        self._cluster = cluster
        self._queue: SimpleQueue[_Write | None] = SimpleQueue()
        self._serving = new_lock()
        """Held by the thread that takes writes from the queue. A race can start a second, which waits."""
        self._is_served = False
        """Whether a thread will check the queue again."""

    def close(self) -> None:
        """End the thread's wait. The cluster closes the producer."""
        self._queue.put(None)

    def put(
        self,
        records: TopicRecords,
        value: Any,
        key: Any,
        headers: HeadersLike | None,
        partition: int | None,
        timestamp: int | datetime | None,
    ) -> asyncio.Future[RecordMetadata]:
        """Queue a write, and return its future."""
        future = self._workers.loop.create_future()
        self._queue.put(_Write(future, copy_context(), records, (value, key, headers), partition, timestamp))
        if not self._is_served:
            try:
                self._is_served = True
                self._workers.start(self._serve)
            except BaseException:
                self._is_served = False
                future.cancel()
                raise
        return future

    def _serve(self) -> None:
        with self._serving:
            slow_groups = self._write_until_slow()
        # A write that is queued after this line starts a thread itself.
        self._is_served = False
        if not self._queue.empty():
            self._is_served = True
            self._start(self._serve)
        for group in slow_groups[1:]:
            self._start(partial(self._finish, group))
        if slow_groups:
            self._finish(slow_groups[0])

    def _start(self, work: Callable[[], None]) -> None:
        claim = new_lock()

        def once() -> None:
            if claim.acquire(False):  # a pool that cannot start a thread raises an error, but keeps the work
                work()

        try:
            self._workers.start(once)
        except RuntimeError:  # each write still needs its outcome
            once()

    def _write_until_slow(self) -> list[list[_Write]]:
        """Write until the queue is idle, or until writes may wait for replicas. Return those, grouped by batch."""
        while taken := self._take():
            writes = [write for write in taken if not write.future.cancelled()]
            for write in writes:
                write.run(_Write.prepare)
                if len(writes) > 1:
                    write.run(self._add_to_batch)
            if self._has_replicas():
                groups = defaultdict(list)
                for write in writes:
                    groups[id(write if write.sent is None else write.sent.batch)].append(write)
                return list(groups.values())
            self._finish(writes)
        return []

    def _take(self) -> list[_Write]:
        try:
            taken = [self._queue.get(timeout=IDLE_SECONDS)]
        except Empty:
            return []
        while len(taken) < WRITES_MAX and not self._queue.empty():
            taken.append(self._queue.get())
        return list(filter(None, taken))

    def _has_replicas(self) -> bool:
        try:
            return getattr(internals.backend_of(self._cluster), "has_replicas", False)
        except StreamlogError:  # the cluster is closed, which each write reports
            return False

    @cached_property
    def _producer(self) -> Producer:
        return internals.internal_producer(self._cluster, linger_ms=LINGER_MS, **any_size(self._cluster))

    def _add_to_batch(self, write: _Write) -> None:
        record = write.record
        assert record is not None
        with suppress(RecordTooLargeError):  # `store` explains it
            # `send` would put all records without a key in one partition.
            writer = internals.component_of(self._cluster, TopicWriter)
            plan, number, _ = writer.place(record, write.partition, None)
            if plan.message_bytes_max >= SHARED_BYTES_MIN:
                write.sent = self._producer.send(
                    record.topic, record.value, record.key, record.headers or None, number, write.timestamp
                )

    def _finish(self, writes: list[_Write]) -> None:
        """Wait for the outcomes of some writes, and report them."""
        batches = {write.sent.batch: None for write in writes if write.sent is not None}
        if batches:
            try:
                backend_of(self._producer).await_batches(list(batches), None)
            except BaseException as error:
                self._fail_unfinished(writes, error)
        for write in writes:
            write.run(_Write.finish)
        with suppress(RuntimeError):  # the loop is closed, so no task is waiting
            self._workers.loop.call_soon_threadsafe(_resolve, writes)

    def _fail_unfinished(self, writes: list[_Write], error: BaseException) -> None:
        timeout_ms = self._producer.config.delivery_timeout_ms + DELIVERY_GRACE_MS
        for write in writes:
            if write.sent is None or write.sent.done():
                continue
            if isinstance(error, StreamlogTimeoutError):
                write.error = write.sent.batch.not_written_within(timeout_ms)
            else:
                write.error = fresh_copy(error)


def _resolve(writes: list[_Write]) -> None:
    for write in writes:
        if write.future.done():
            continue
        if write.metadata is not None:
            write.future.set_result(write.metadata)
        else:
            assert write.error is not None
            write.future.set_exception(write.error)
