"""The record accumulator, which holds a producer's open batch for each partition.

    send, send_many --> RecordAccumulator --full, linger_ms, flush, result()--> Sender --> in-process brokers
                        (open batches)                                          (closed batches)

This is the `ProducerBackend` for the brokers in this process. A batch stays open until it is full,
`linger_ms` expires, or a caller waits for its result. It is then closed and passed to the `Sender`.

Invariants:
 1. A partition has at most one open batch. Records are added to it inside a step, which is an operation that
    holds the sender's lock (`Sender.is_in_step`). Only `Producer.send` appends without the lock; see
    `producer_batch`. A finalizer or signal handler that cannot start a step queues a separate, closed batch
    instead.
 2. Batches become ready in the order in which they were closed. A topic gets a new buffer when partitions are
    added or its options change, and all batches of the old buffer precede those of the new one.
 3. If a record is not accepted, the call raises an error. An accepted record is never lost.

Sources: Kafka RecordAccumulator; KIP-480 (sticky partitioning).
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from streamlog._native import speedups
from streamlog.backends.local.buffer_pool import BufferPool
from streamlog.backends.local.group_commit import GroupCommit
from streamlog.backends.local.sender import Sender
from streamlog.client.deleted_topics import DeletedTopics
from streamlog.client.producing import write_hooks
from streamlog.client.producing.exclusion import Exclusion
from streamlog.client.producing.expiry import ExpiredRecords
from streamlog.client.producing.producer_batch import ProducerBatch, SendFuture, SentMany
from streamlog.client.producing.topic_buffer import TopicBuffer, by_partition
from streamlog.client.timeouts import DELIVERY_GRACE_MS, milliseconds
from streamlog.config import ProducerConfig, TopicConfig
from streamlog.core.cluster.topic_changes import validate_topic_name
from streamlog.errors import ClosedError, StreamlogError
from streamlog.format.compression import CODECS
from streamlog.runtime.prefork import is_uwsgi_master
lazy from streamlog.broker.turns.pending import Pending
lazy from streamlog.client.backend import WritableBackend
lazy from streamlog.client.producing.awaiting import CallersLoop
lazy from streamlog.client.producing.outgoing import Outgoing
lazy from streamlog.client.transactions.backend import TransactionBackend
lazy from streamlog.config.durations import Seconds
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.record import Headers

_CALLBACK_CHECK_MS: Final = 50
COMMIT_BYTES_MAX: Final = 1024 * 1024
"""Maximum total size of the batches from one call that are written in a single commit."""

KEYLESS_CHUNK_RECORDS: Final = 1000
"""The most records without a key that one bulk send puts into the same partition in a row, whatever their size."""

STEP_RECORDS: Final = 1000
"""The size of the first slice that a bulk send appends.

Later slices are sized from the bytes of the first, so that each fills one batch.
"""


class RecordAccumulator:
    """Collects one producer's records into an open batch for each partition.

    Closed batches are passed to the producer's `Sender`.
    """

    timestamp_ms_min = 0

    def __init__(
        self, backend: WritableBackend, config: ProducerConfig, loop: CallersLoop | None = None
    ) -> None:
        """Create the accumulator. `loop` is the caller's event loop, whose thread must not be blocked."""
        self.given_config = config
        if is_uwsgi_master():  # it ends without running any hook, so it must hold nothing back
            config = msgspec.structs.replace(config, linger_ms=0)
        self.config = config
        self.topics: dict[str, TopicBuffer] = {}
        self.is_closed = False
        self.transactions: TransactionBackend | None = None
        self.sender = Sender(backend, config, loop, self._serve)
        self.traffic = self.sender.traffic
        self.callbacks = self.sender.callbacks
        self.closing = Exclusion(backend.runtime, self.callbacks, "closing the producer")
        self.expired = ExpiredRecords(self._topic_config)
        self._backend = backend
        self._loop = loop
        self._runtime = backend.runtime
        self._images = backend.topics
        self._deleted_topics = DeletedTopics()
        self._default_timeout_ms = config.delivery_timeout_ms + DELIVERY_GRACE_MS
        self._pool = BufferPool(self.sender, loop)
        self._gate = self._pool.gate
        self._group_commit = GroupCommit(backend.runtime) if backend.sync == "full" else None
        self._service_planned = False
        self._batches_opened = 0
        self._batches_opened_before = 0

    def __repr__(self) -> str:
        if self.transactions is not None:
            state = "closed" if self.is_closed else self.transactions.state
            return f"<Producer transactional_id={self.config.transactional_id!r} {state}>"
        sender = self.sender
        state = f"{sender.buffered_bytes} bytes buffered, {len(sender.in_flight)} batches in flight"
        state = "closed" if self.is_closed else state
        return f"<Producer acks={'all' if self.config.acks == -1 else self.config.acks} {state}>"

    @property
    def is_foreign(self) -> bool:
        return self._backend.is_foreign

    @property
    def is_in_loop(self) -> bool:
        """Whether this is an asyncio producer, whose calls must not block the event loop."""
        return self._loop is not None

    @property
    def pending_records(self) -> int:
        sender = self.sender
        return sum(batch.record_count for batch in [*self._open_batches(), *sender.ready, *sender.in_flight])

    @property
    def records_failed(self) -> int:
        return self.sender.records_failed

    def check_open(self) -> None:
        if self.is_closed:
            raise ClosedError("this producer is closed; create a new one with cluster.producer(...)")
        self._check_backend()

    def _check_backend(self) -> None:
        backend = self._backend
        try:
            backend.check_usable()
        except ClosedError:
            if backend is self._backend:  # otherwise `move_to` has just replaced it
                raise

    def move_to(self, backend: WritableBackend, timeout_ms: int) -> None:
        """Switch the producer to another backend of the same cluster.

        All its records are first written through the current backend. If they are not written in time, raise
        StreamlogTimeoutError and keep the current backend.
        """
        if backend is not self._backend:
            self.sender.run_step(self._move, backend, timeout_ms)

    def _move(self, backend: WritableBackend, timeout_ms: int) -> None:
        sender = self.sender
        images = backend.topics
        if not self.is_closed:
            self._close_and_send(None)
        for batch in list(sender.in_flight):
            if not batch.settle() and batch.pending is not None:
                self._backend.wait(batch.pending, timeout_ms)
        self._backend = sender.backend = backend
        self._images, sender.identity = images, None
        for buffer in self.topics.values():
            buffer.images = images

    def partition_count(self, topic: str) -> int:
        return len(self._backend.topic(topic).partitions)

    # -- topics ----------------------------------------------------------------------------------------------

    def buffer_of(self, topic: str) -> TopicBuffer:
        if write_hooks.guard is not None:
            write_hooks.guard(self._backend.directory, topic)
        self.check_open()
        buffer = self.topics.get(topic) if type(topic) is str else None
        if buffer is None:
            validate_topic_name(topic)
        image = self._backend.topic_for_client(topic)
        while buffer is None or buffer.image is not image:
            buffer = self._installed(self._new_buffer(image))
            image = self._images.get(topic, image)  # never keep a buffer for outdated topic metadata
        return buffer

    def _installed(self, fresh: TopicBuffer) -> TopicBuffer:
        """Try to make `fresh` the buffer of its topic, and return the buffer that the caller should use.

        A topic needs a new buffer when it gains partitions, is reconfigured or is recreated.
        """
        installed = self.sender.try_step(self._install, fresh)
        if installed is None:
            return fresh  # the record gets a separate batch, and needs the buffer only for partitioning
        self.sender.advance()
        return installed

    def _install(self, fresh: TopicBuffer) -> TopicBuffer:
        """Make `fresh` its topic's buffer, and return the topic's current buffer.

        The old buffer's batches are sent first. The old buffer stays if it has the same metadata, or if `fresh` is
        itself outdated. The caller holds the sender's lock.
        """
        topic = fresh.image.name
        former = self.topics.get(topic)
        if former is not None:
            if former.image is fresh.image or self._images.get(topic, fresh.image) is not fresh.image:
                return former  # other threads may have chosen partitions that only `former` has
            self._close_and_send(former.open_batches())  # send the earlier records first
        else:
            self._forget_deleted_topics()
        self.topics[topic] = fresh
        return fresh

    def _forget_deleted_topics(self) -> None:
        for name in self._deleted_topics.among(self.topics, lambda: self._images):
            if not self.topics[name].open_batches():
                del self.topics[name]
                self.sender.topic_codecs.pop(name, None)
                self.sender.traffic.forget_topic(name)

    def _topic_config(self, topic: str) -> TopicConfig:
        return self._backend.topic_config(topic)

    def _new_buffer(self, image: TopicImage) -> TopicBuffer:
        config = self._topic_config(image.name)
        codec = CODECS[config.compression_type]
        if codec is None:
            self.sender.topic_codecs.pop(image.name, None)
        else:
            self.sender.topic_codecs[image.name] = codec
        buffer = TopicBuffer(
            image,
            self._images,
            self.config,
            config,
            self._runtime.random,
            self._gate,
            self._runtime.clock.wall_ns,
            self.expired,
        )
        self._pool.lower_threshold(buffer.large_bytes)
        return buffer

    # -- batching --------------------------------------------------------------------------------------------

    def append(
        self,
        buffer: TopicBuffer,
        partition: int,
        key: bytes | None,
        value: bytes | None,
        headers: Headers,
        timestamp: int,
        size_bytes: int,
    ) -> SendFuture:
        """Append a record to its partition's open batch.

        This is the slow path, for a record that opens a batch, fills one, or is large.
        """
        topic = buffer.image.name
        if size_bytes > self._gate.record_bytes_max:
            self._pool.admit(size_bytes, topic)
        sender = self.sender
        future = sender.try_step(self._append, buffer, partition, key, value, headers, timestamp, size_bytes)
        if future is None:
            return self._append_reentrant(topic, partition, key, value, headers, timestamp)
        if future.batch.is_closed or sender.after_step:
            sender.advance()
        return future

    def _append(
        self,
        buffer: TopicBuffer,
        partition: int,
        key: bytes | None,
        value: bytes | None,
        headers: Headers,
        timestamp: int,
        size_bytes: int,
    ) -> SendFuture:
        topic = buffer.image.name
        if self.topics.get(topic) is not buffer:
            self._install(buffer)
        # A record that could push the batch over the topic's size limit starts a new batch.
        batch = self._batch_for(topic, partition, size_bytes <= buffer.large_bytes)
        future = batch.put(key, value, headers, timestamp)
        batch.size_bytes = total = batch.size_bytes + size_bytes
        if total >= batch.size_limit:
            self._close_batch(batch)
            self.sender.send_ready()
        return future

    def _append_reentrant(
        self,
        topic: str,
        partition: int,
        key: bytes | None,
        value: bytes | None,
        headers: Headers,
        timestamp: int,
    ) -> SendFuture:
        """Queue a record as a closed batch of its own, after all earlier records, without taking the producer's lock.

        This serves a `send` from a finalizer or signal handler, which may have interrupted code that holds a lock.
        """
        transactions = self.transactions
        ongoing = None if transactions is None else transactions.current
        self._check_may_send()
        buffer = self.topics.get(topic)
        before = None if buffer is None or partition >= buffer.count else buffer.batches[partition]
        if before is not None:
            # If the interrupted step is about to add a record to this batch, that record is still sent with
            # it.
            self._close_batch(before)
        batch = ProducerBatch(self, topic, partition, 0, 0)
        future = batch.put(key, value, headers, timestamp)
        batch.is_closed = True
        # There is no call between this check and queuing the batch, so no other thread can close the producer
        # or commit in between.
        if self.is_closed or (transactions is not None and transactions.current is not ongoing):
            self._check_may_send()
            return self._append_reentrant(topic, partition, key, value, headers, timestamp)
        self.sender.ready[batch] = None
        self.sender.service.wake()
        return future

    def _check_may_send(self) -> None:
        if self.is_closed:
            raise ClosedError("this producer is closed; create a new one with cluster.producer(...)")
        if self.transactions is not None:
            self.transactions.check_may_send()

    def _batch_for(self, topic: str, partition: int, fits: bool) -> ProducerBatch:
        """Return the partition's open batch, opening a new one if necessary.

        A new batch is opened if there is none, or if `fits` says that the records do not fit. The caller must hold
        the sender's lock, through `Sender.run_step` or `try_step`.
        """
        buffer = self.topics[topic]
        if partition >= buffer.count:  # the topic was recreated after the partition was validated
            buffer.checked_partition(partition)
        batch = buffer.batches[partition]
        if batch is not None:
            if fits:
                return batch
            self._close_batch(batch)
        if self.is_closed or self.transactions is not None:
            self._check_may_send()
        linger_ms = self.config.linger_ms
        until_ms = 0
        if linger_ms:
            until_ms = self._runtime.clock.monotonic_ms() + linger_ms
            if not self._service_planned:
                self.sender.service.wake()
                # Set last, so that the next batch wakes the thread if this call is interrupted.
                self._service_planned = True
        self._batches_opened += 1
        size_limit = buffer.batch_bytes if linger_ms else 0
        batch = ProducerBatch(self, topic, partition, until_ms, size_limit, buffer.message_bytes_max)
        if self.transactions is not None:
            self.transactions.sent_keys.add(buffer.image, batch)
        buffer.batches[partition] = batch
        return batch

    # -- batching columns ----------------------------------------------------------------------------------

    def append_columns(self, topic: str, records: Outgoing, partition: int | None) -> SentMany:
        """Partition the records of a bulk send, append them to batches, and return their futures.

        If some records have no key, the input is split into chunks, so that they do not all go to the same
        partition.
        """
        buffer = self.buffer_of(topic)
        total = chunk_records = len(records.values)
        if partition is not None:
            buffer.checked_partition(partition)
        elif buffer.count > 1 and total > KEYLESS_CHUNK_RECORDS and None in records.keys:
            chunk_records = KEYLESS_CHUNK_RECORDS
        segments: list[tuple[ProducerBatch, int, int]] = []
        order: list[int] = []
        start = 0
        while start < total:
            if self.topics.get(topic) is not buffer:
                self.sender.run_step(self._install, buffer)
            chunk = records if chunk_records == total else records.between(start, start + chunk_records)
            parts, chunk_order = (
                ([(partition, chunk)], None) if partition is not None else by_partition(buffer, chunk)
            )
            for number, part in parts:
                self._append_part(buffer, number, part, segments)
            if start + chunk_records >= total:  # earlier chunks share commits of up to COMMIT_BYTES_MAX
                self.sender.advance()
            if chunk_records == total:
                return SentMany(segments, chunk_order)
            order += [start + index for index in chunk_order or range(len(chunk.values))]
            start += chunk_records
            buffer = self.buffer_of(topic)
        return SentMany(segments, order)

    def _append_part(
        self,
        buffer: TopicBuffer,
        partition: int,
        records: Outgoing,
        segments: list[tuple[ProducerBatch, int, int]],
    ) -> None:
        """Append the records of a bulk send that belong to one partition, and add their locations to `segments`.

        The C extension commits whole batches if it can. The rest is appended in slices of about one batch, so that
        individual records are measured only if a slice turns out too large.
        """
        topic = buffer.image.name
        capacity_bytes = buffer.batch_bytes
        total = len(records.values)
        start = 0
        step = STEP_RECORDS
        if speedups is not None:
            start = speedups.write_columns(self, buffer, partition, records, segments)
        while start < total:
            chunk = records.between(start, start + step) if start or step < total else records
            size_bytes = chunk.size_bytes()
            if size_bytes > self._gate.record_bytes_max:
                self._pool.admit(max(chunk.sizes()), topic)
            for piece, piece_bytes in chunk.pieces(size_bytes, capacity_bytes):
                self._append_piece(topic, partition, piece, piece_bytes, capacity_bytes, segments)
            start += step
            if start < total:
                step = max(1, len(chunk.values) * capacity_bytes * 7 // (size_bytes * 8))

    def _append_piece(
        self,
        topic: str,
        partition: int,
        records: Outgoing,
        size_bytes: int,
        capacity_bytes: int,
        segments: list[tuple[ProducerBatch, int, int]],
    ) -> None:
        """Append records that fit in one batch to the partition's open batch.

        If that batch lacks the space, they go to a new one.
        """
        if self._gate.record_bytes_max < 0:
            self._pool.admit(0, topic)
        sender = self.sender
        segments.append(sender.run_step(self._extend, topic, partition, records, size_bytes, capacity_bytes))
        if sender.buffered_bytes >= COMMIT_BYTES_MAX:
            sender.advance()

    def _extend(
        self, topic: str, partition: int, records: Outgoing, size_bytes: int, capacity_bytes: int
    ) -> tuple[ProducerBatch, int, int]:
        """Add records to a partition's open batch.

        Return the batch, the index of the first added record and the number of added records. The batch is closed and
        sent if it could not take as many bytes again. The caller holds the sender's lock.
        """
        before = self.topics[topic].batches[partition]
        fits = before is not None and before.size_bytes + size_bytes <= capacity_bytes
        batch = self._batch_for(topic, partition, fits)
        first = batch.extend(records)
        batch.size_bytes = total = batch.size_bytes + size_bytes
        if total + size_bytes > batch.size_limit:  # another piece of this size would not fit
            self._close_batch(batch)
        self.sender.send_ready()
        return batch, first, len(records.values)

    # -- closing batches -------------------------------------------------------------------------------------

    def send_open(self, batches: Iterable[ProducerBatch] | None = None) -> None:
        """Close the given open batches (all of them if None) and send every ready batch."""
        self.sender.run_step(self._close_and_send, batches)

    def try_send(self, batches: Sequence[ProducerBatch]) -> None:
        """Close and send batches now, without waiting for `linger_ms`. The C version of `Producer.send` calls this.

        If waiting for the producer's lock could deadlock, the producer's background thread sends them instead.
        """
        sender = self.sender
        sender.try_step(self._close_and_send, batches)
        if not all(batch.is_sent for batch in batches):
            sender.service.wake()

    def _close_and_send(self, batches: Iterable[ProducerBatch] | None) -> None:
        for batch in self._open_batches() if batches is None else batches:
            self._close_batch(batch)
        self.sender.send_ready()

    def _close_batch(self, batch: ProducerBatch) -> None:
        """Close a batch to further records and queue it for sending. Idempotent. The caller holds the sender's lock."""
        if batch.is_closed:
            return
        buffer = self.topics[batch.topic]
        sender = self.sender
        # These lines make no calls, so no signal handler or other thread can run between them.
        batch.is_closed = True
        buffer.batches[batch.partition] = None
        sender.ready[batch] = None
        sender.buffered_bytes += batch.size_bytes
        batch.sent_bytes = batch.size_bytes
        buffer.partitioner.on_batch_closed(batch.partition)

    def send_all(self) -> tuple[Pending, ...]:
        """Send all batched records and return the requests that are still in flight."""
        self.send_open()
        self.sender.reap()
        in_flight = list(self.sender.in_flight)
        return tuple(dict.fromkeys(batch.pending for batch in in_flight if batch.pending is not None))

    def drop_unsent(self, error: StreamlogError) -> None:
        """Fail all open and ready batches with `error` instead of sending them."""
        self.sender.run_step(self._drop_unsent, error)

    def _drop_unsent(self, error: StreamlogError) -> None:
        for batch in self._open_batches():
            self._close_batch(batch)
        self.sender.fail_ready(error)

    # -- waiting ---------------------------------------------------------------------------------------------

    def _open_batches(self) -> list[ProducerBatch]:
        return [batch for buffer in list(self.topics.values()) for batch in buffer.open_batches()]

    def flush(self, timeout_ms: int) -> None:
        self.send_open()
        self._backend.advance()
        sender = self.sender
        deadline_ms = self._runtime.clock.monotonic_ms() + timeout_ms
        sender.wait(list(sender.in_flight), deadline_ms, timeout_ms)
        if not self.is_closed:  # otherwise `close` runs the callbacks
            self.callbacks.wait_run(deadline_ms)
        sender.failed.raise_unreported()

    def await_batch(self, batch: ProducerBatch, timeout: Seconds | None) -> None:
        if self._loop is not None:
            self._loop.refuse_waiting((batch,))
        self._check_backend()
        if not batch.is_sent and self._backend.is_replicated:
            # Leave the leader's turn to the wait below. The followers then know that a caller will run their
            # fetches, and no watchdog thread has to check on them.
            self.send_open((batch,))
        elif not batch.is_sent:
            if self._group_commit is not None and _is_patient(timeout):
                self._group_commit.write(batch, self._write)
            if not batch.is_sent:
                self._write((batch,))
            if batch.settle():
                self.sender.reap()
                return
        timeout_ms = milliseconds("result", timeout, self._default_timeout_ms)
        self.sender.wait((batch,), self._runtime.clock.monotonic_ms() + timeout_ms, timeout_ms)

    def await_batches(self, batches: Sequence[ProducerBatch], timeout: Seconds | None) -> None:
        if self._loop is not None:
            self._loop.refuse_waiting(batches)
        self._check_backend()
        timeout_ms = milliseconds("result", timeout, self._default_timeout_ms)
        if not all(batch.is_sent for batch in batches):
            self._write(batches)
        self.sender.wait(batches, self._runtime.clock.monotonic_ms() + timeout_ms, timeout_ms)

    def _write(self, batches: Sequence[ProducerBatch]) -> None:
        self.send_open(batches)
        self._backend.advance()

    def end_linger(self, batch: ProducerBatch) -> None:
        batch.linger_until_ms = 0
        self.sender.service.wake()

    def after_own_step(self, call: Callable[[], None]) -> bool:
        return self.sender.after_own_step(call)

    # -- event loop support (see `LoopBackend`) ------------------------------------------------------------

    @property
    def is_full(self) -> bool:
        return self._pool.is_full

    def oldest(self) -> ProducerBatch | None:
        try:
            return self.sender.in_flight[0]
        except IndexError:
            # Copy atomically, because the producer's thread may be sending.
            return next(iter(list(self.sender.ready)), None)

    def check_sending(self) -> None:
        self.check_open()
        self._check_may_send()

    def needs_topic(self, topic: str) -> bool:
        return topic not in self._images and self._backend.config.auto_create_topics

    def look_up(self, topic: str) -> None:
        self._backend.topic_for_client(topic)

    # -- the producer's thread -----------------------------------------------------------------------------

    def _serve(self, now_ms: int) -> int | None:
        """Do one round of the producer's background thread.

        A round sends the batches whose `linger_ms` has expired, and runs callbacks. Return the time at which to run
        again, or None to sleep until woken.
        """
        if self.is_closed:
            return None
        if (later_ms := self._postponed_until(now_ms)) is not None:
            return later_ms
        try:
            self.send_open([batch for batch in self._open_batches() if batch.linger_until_ms <= now_ms])
        except ClosedError:
            return None  # the cluster was closed first
        self._backend.advance()
        self.sender.reap()
        self.callbacks.run()
        with self.sender.lock:
            deadlines = [batch.linger_until_ms for batch in self._open_batches()]
            if self.callbacks.waiting:
                deadlines.append(now_ms + _CALLBACK_CHECK_MS)
            # While the producer keeps opening batches, run on a timer: waking this thread for each batch
            # would cost more than the batch itself.
            if not deadlines and self._batches_opened != self._batches_opened_before:
                deadlines.append(now_ms + self.config.linger_ms)
            self._batches_opened_before = self._batches_opened
            self._service_planned = bool(deadlines)
        return min(deadlines) if deadlines else None

    def _postponed_until(self, now_ms: int) -> int | None:
        """Return a later time for the background thread to run, if it has nothing to do now. Otherwise return None.

        It has nothing to do while the application's threads keep opening batches and sending them themselves. This
        check takes no lock, because holding it would force those threads off their fast path.
        """
        opened = self._batches_opened
        if self.sender.service.was_woken or self.callbacks.waiting or opened == self._batches_opened_before:
            return None
        due_ms = min(
            [now_ms + self.config.linger_ms, *[batch.linger_until_ms for batch in self._open_batches()]]
        )
        if due_ms <= now_ms:
            return None
        self._batches_opened_before = opened
        return due_ms

    # -- closing -------------------------------------------------------------------------------------------

    def close(self, timeout_ms: int) -> None:
        if self.is_closed:
            return
        try:
            if not self.sender.run_step(self._stop_accepting):
                return
            self._check_backend()
            self.flush(timeout_ms)
        except StreamlogError:
            self._end()
            raise
        except BaseException:
            self.is_closed = False  # interrupted: another `close` call sends the remaining records
            raise
        self._end()

    def _end(self) -> None:
        sender = self.sender
        try:
            sender.close()
        except BaseException:
            sender.close()  # interrupted: run all remaining callbacks before re-raising
            raise
        finally:
            with sender.lock:  # unsent batches keep their records but release their futures
                for batch in [*self._open_batches(), *sender.ready]:
                    batch.take()

    def _stop_accepting(self) -> bool:
        """Mark the producer as closed, so that it opens no more batches. Return False if it was already marked."""
        was_open, self.is_closed = not self.is_closed, True
        return was_open


def _is_patient(timeout: object) -> bool:
    """Return whether a caller's timeout is long enough (None, or at least a second) to wait for a group commit."""
    return timeout is None or (isinstance(timeout, (int, float)) and timeout >= 1)


if speedups is not None:
    speedups.bind_producer_classes(ProducerBatch, RecordAccumulator, TopicBuffer)
