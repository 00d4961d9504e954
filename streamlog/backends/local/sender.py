"""The sender, which sends a producer's closed batches and tracks them until they complete.

    RecordAccumulator --closed batch--> ready --encode--> inbox of the leader --> in flight
                                                                                      |
    futures, callbacks, flush <--settled-- reaped <-----------------response----------+

Unlike Kafka's sender, this one does not pass every record through a background thread. The thread that fills
a batch, flushes or waits for a result runs the broker's turn (a round of request processing) itself. The
producer's thread (`service`) starts on demand; it sends batches whose `linger_ms` has expired and runs
delivery callbacks.

A step is an operation that changes the batches while holding the producer's lock. To reap a batch is to
remove it from the in-flight queue once it has completed.

Invariants:
 1. Batches enter the brokers' inbox in the order in which they became ready. They are enqueued under the
    lock, but turns run outside it.
 2. A batch is ready, in flight or reaped, and changes state only when the work for the previous state is
    complete. An exception that interrupts a step (Ctrl-C, a time limit) therefore propagates from the
    interrupted call, and the next step resumes the work.
 3. `is_in_step` is true exactly while the lock's owner is in a step of this class or of the accumulator. The
    lock is reentrant, so if code acquires it and finds `is_in_step` true, that code must be a signal handler
    or finalizer that interrupted the step. Such code may call `send`.
 4. A failed batch is kept until the failure of each of its records has been reported.
 5. User code (serializers, partitioners, callbacks) never runs while the lock is held.
 6. `send` never waits for the lock while its thread holds another lock; see `try_step`.

Source: Kafka Sender.
"""

from collections import deque
from collections.abc import Callable, Iterable
from typing import Any

from streamlog._native import speedups
from streamlog.broker.requests import api
from streamlog.broker.turns.pending import Pending
from streamlog.broker.turns.turn import ATTEMPTS_MAX
from streamlog.client.metrics import ProducerTraffic
from streamlog.client.producing.callbacks import DeliveryCallbacks
from streamlog.client.producing.failures import FailedBatches
from streamlog.client.producing.gate import Gate
from streamlog.errors import ReentrantCallError, StreamlogError, StreamlogTimeoutError
from streamlog.format.batch import Batch
from streamlog.format.compression import CODECS, Codec
from streamlog.runtime import Service, holds_lock
lazy from streamlog.broker.requests.producer_identity import ProducerIdentity
lazy from streamlog.client.backend import WritableBackend
lazy from streamlog.client.producing.awaiting import CallersLoop
lazy from streamlog.client.producing.producer_batch import ProducerBatch
lazy from streamlog.config import ProducerConfig


class Sender:
    """The closed batches of one producer, tracked until each is written or has failed."""

    def __init__(
        self,
        backend: WritableBackend,
        config: ProducerConfig,
        loop: CallersLoop | None,
        serve: Callable[[int], int | None],
    ) -> None:
        """Create the sender. `serve` is the function that the producer's thread runs.

        The event loop's thread never runs a turn. Batches that become ready in it are sent by the producer's
        thread.
        """
        self.config = config
        self.ready: dict[ProducerBatch, None] = {}
        """Closed batches, in the order in which they will be sent."""
        self.in_flight: deque[ProducerBatch] = deque()
        self.buffered_bytes = 0  # total size of ready and in-flight batches
        self.records_failed = 0
        self.failed = FailedBatches()
        self.identity: ProducerIdentity | None = None
        self.topic_codecs: dict[str, Codec] = {}
        """The codecs of topics whose `compression.type` is not "producer"."""
        self.gate = Gate(config.max_request_size)
        """The size limit for appending a record without further checks.

        It is set to -1 while `buffered_bytes` exceeds `buffer_memory`, so that the next append waits for space.
        """
        self.backend = backend
        self._loop = loop
        self._runtime = runtime = backend.runtime
        self.lock = runtime.turn_lock()  # reentrant, for signal handlers in the owning thread
        self.is_in_step = False
        self.after_step: list[Callable[[], None]] = []
        """Calls, such as `close`, that a signal handler postponed because its thread held the producer's lock.

        That thread runs them once it has released the lock.
        """
        self._interrupted_thread: int | None = None
        self._codec = CODECS[config.compression] or Codec.NONE
        self.writes_directly = (
            speedups is not None
            and loop is None
            and self._codec is Codec.NONE
            and config.acks != 0
            and config.transactional_id is None
        )
        """Whether this producer's options allow the C extension to commit a batch itself, without a Produce request."""
        self._retrying = api.Retrying(
            config.delivery_timeout_ms,
            config.request_timeout_ms,
            config.retries,
            config.retry_backoff_ms,
            config.retry_backoff_max_ms,
        )
        self.service = Service(runtime, "streamlog-producer", serve)
        self.callbacks = DeliveryCallbacks(self.lock, self.service, runtime)
        self.traffic = ProducerTraffic(backend.metrics, self, runtime.clock.monotonic_ms())

    # -- steps -----------------------------------------------------------------------------------------------

    def run_step[ResultT](self, step: Callable[..., ResultT], *arguments: Any) -> ResultT:
        """Call `step(*arguments)` while holding the producer's lock, and return its result.

        A step is any operation that changes the producer's batches. If a signal handler or finalizer calls this in
        the middle of another step, it raises ReentrantCallError.
        """
        with self.lock:
            if self.is_in_step:
                raise ReentrantCallError(
                    "reentrant call: this thread is already inside a producer call (from a signal handler or __del__?); "
                    "only send() may be called here"
                )
            self.is_in_step = True
            try:
                return step(*arguments)
            finally:
                self.is_in_step = False

    def try_step[ResultT](self, step: Callable[..., ResultT], *arguments: Any) -> ResultT | None:
        """Call `step(*arguments)` while holding the producer's lock, unless that is unsafe in this thread.

        This serves `send`, which finalizers and signal handlers may call at any point. Return the step's result, or
        None if it was not run. That happens if this thread is in the middle of another step, or if it holds another
        lock and waiting for the producer's lock could deadlock.
        """
        lock = self.lock
        was_owned = lock._is_owned()
        if was_owned and self.is_in_step:
            return None
        try:
            if not (was_owned or lock.acquire(False) or (not holds_lock() and lock.acquire())):
                return None
            self.is_in_step = True
            try:
                return step(*arguments)
            finally:
                self.is_in_step = False
        finally:
            if not was_owned:
                try:  # make no call before `release`, or an interrupt could leak the lock
                    lock.release()
                except RuntimeError:
                    pass  # it was not acquired

    def has_lock(self) -> bool:
        """Return whether this thread holds the producer's lock.

        That is the case, for example, in a signal handler that interrupted a producer call.
        """
        return self.lock._is_owned()

    def after_own_step(self, call: Callable[[], None]) -> bool:
        """Postpone `call` if a signal handler or finalizer has interrupted this thread in the producer or in a broker.

        Return whether it was postponed. If so, it runs when the interrupted operation has ended.
        """
        if self.has_lock():  # waiting would deadlock, because the producer's thread also needs the lock
            self._interrupted_thread = self._runtime.caller()
            self.after_step.append(call)
            self.service.wake()  # this may be the producer's thread, already past its last `reap`
            return True
        return self.backend.after_own_turn(call)

    # -- sending ---------------------------------------------------------------------------------------------

    def send_ready(self) -> None:
        """Send the closed batches to the brokers, in order.

        The caller must hold the producer's lock, through `run_step`.
        """
        if not self.ready:
            return
        if self._loop is not None and self._loop.is_running():
            self.service.wake()
            return
        batches = list(self.ready)
        may_write_directly = self.writes_directly and self.backend.writer is not None
        if may_write_directly and len(batches) == 1 and self._write_directly(batches[0]):
            return
        if len(batches) > 1 and self.backend.is_replicated:
            # Use one request per batch so that a leaderless partition does not delay the other results; see
            # `Dispatcher.put`.
            for batch in batches:
                self._send_request([batch])
        else:
            self._send_request(batches)
        if self.buffered_bytes > self.config.buffer_memory:
            self.gate.record_bytes_max = -1

    def _write_directly(self, batch: ProducerBatch) -> bool:
        """Try to commit a batch with one call into the C extension, without a request. Return whether it was written.

        This works only if it is the only batch waiting to be sent and the broker is idle.
        """
        wall_ms = self._runtime.clock.wall_ns() // 1_000_000
        took_us = speedups.write_ready(self, batch, wall_ms)  # type: ignore[union-attr]
        if took_us is None:
            return False
        self.traffic.written(batch, took_us)
        if batch.callbacks is not None:  # a finalizer added one during the commit
            self.service.wake()
        return True

    def _send_request(self, batches: list[ProducerBatch]) -> None:
        """Encode batches and put them into the broker's inbox as one Produce request.

        If an exception such as Ctrl-C interrupts this, the next call repeats it. A request records whether it
        reached the inbox, so no batch is sent twice.
        """
        identity = self.identity
        if identity is None and self.backend.is_replicated:
            identity = self._identify()
        entries: list[tuple[str, int, Batch]] = []
        encoded: list[ProducerBatch] = []
        cost_bytes = 0
        for batch in batches:
            if batch.pending is not None and batch.pending.posted_us:
                self._note_sent([batch])
                continue
            batch.take()
            parts = self._encoded(batch, identity)
            if not parts:
                self.buffered_bytes -= batch.sent_bytes
                del self.ready[batch]
                continue
            batch.entry = len(entries)
            sent_bytes = 0
            for part in parts:
                entries.append((batch.topic, batch.partition, part))
                sent_bytes += part.size_bytes
            self.buffered_bytes += sent_bytes - batch.sent_bytes
            batch.sent_bytes = sent_bytes
            encoded.append(batch)
            cost_bytes += sent_bytes
        if not entries:
            return
        self.backend.admit_produce()
        config = self.config
        produce = api.Produce(entries, config.acks, 30_000, self._retrying, config.transactional_id, identity)
        pending = Pending(produce, cost_bytes)
        pending.on_retry = self.traffic.retried
        for batch in encoded:
            batch.pending = pending
            if batch.callbacks is not None:
                pending.on_done = self.callbacks.wake
        self.backend.put_produce(pending)
        self._note_sent(encoded)
        self.traffic.requests += 1

    def _note_sent(self, batches: list[ProducerBatch]) -> None:
        ready = self.ready
        for batch in batches:
            # These lines make no calls, so no signal handler or other thread can run between them.
            self.in_flight += (batch,)
            batch.is_sent = True
            del ready[batch]

    def _encoded(self, batch: ProducerBatch, identity: ProducerIdentity | None) -> list[Batch]:
        """Encode a batch for sending, and return it as one or more parts that each fit the topic's size limit.

        Return an empty list if the batch has no records, or if encoding fails. In that case only this batch's
        records fail.
        """
        if not batch.values:
            return []
        codec = self.topic_codecs.get(batch.topic, self._codec)
        level = self.config.compression_level if codec is self._codec else None
        try:
            return batch.encode(codec, level, identity)
        except Exception as error:
            failure = error
        for _ in range(ATTEMPTS_MAX - 1):
            try:
                batch.encode(codec, level, identity)
            except Exception as error:
                failure = error
                continue
            raise failure  # the error did not recur, so it was an interrupt and not a fault of the batch
        batch.fail(failure)
        self._note_failed(batch)
        self.traffic.settled(batch)
        return []

    def _identify(self) -> ProducerIdentity | None:
        """Create and return the producer ID and sequence numbers by which leaders recognize a resent batch.

        Return None if idempotence is not needed, or if no ID can be allocated right now.
        """
        if self.config.enable_idempotence or self.backend.always_numbers_batches:
            try:
                self.identity = ProducerIdentity(self.backend.new_producer_id)
            except ReentrantCallError:
                pass  # inside a turn of the metadata log; the next batch retries
        return self.identity

    def advance(self) -> None:
        """Make the brokers process the sent batches in this thread, and handle the responses.

        In an event loop's thread, this does nothing.
        """
        if self._loop is None or not self._loop.is_running():
            self.backend.advance()
            self.reap(may_skip=True)

    # -- responses -----------------------------------------------------------------------------------------

    def wait(self, batches: Iterable[ProducerBatch], deadline_ms: int, timeout_ms: int) -> None:
        """Wait until each batch completes or raise StreamlogTimeoutError, which quotes `timeout_ms`."""
        for batch in batches:
            if batch.settle() or batch.pending is None:
                continue
            left_ms = deadline_ms - self._runtime.clock.monotonic_ms()
            try:
                self.backend.wait(batch.pending, left_ms if left_ms > 0 else 0)
            except StreamlogTimeoutError as error:
                raise batch.not_written_within(timeout_ms, self.backend.timeout_hint) from error
            batch.settle()
        self.reap()

    def reap(self, out_of_order: bool = False, may_skip: bool = False) -> None:
        """Remove completed batches from the in-flight queue.

        Args:
            out_of_order: Also remove completed batches that follow one that is still in flight.
            may_skip: Leave the batches for the next call if waiting for the lock could deadlock.
        """
        try:
            first = self.in_flight[0]
        except IndexError:  # the queue is empty, possibly because another thread just reaped it
            first = None
        if first is not None and (out_of_order or first.settled or first.settle()):
            if may_skip:
                self.try_step(self._reap_settled, out_of_order)
            else:
                with self.lock:
                    self.try_step(self._reap_settled, out_of_order)
        if self.after_step and self._interrupted_thread == self._runtime.caller() and not self.has_lock():
            calls, self.after_step = self.after_step, []
            for call in calls:
                call()

    def _reap_settled(self, out_of_order: bool) -> None:
        in_flight = self.in_flight
        while in_flight and (in_flight[0].settled or in_flight[0].settle()):
            self._complete(in_flight[0])
        if out_of_order:
            for batch in list(in_flight):
                if batch.settle():
                    self._complete(batch)

    def _complete(self, batch: ProducerBatch) -> None:
        """Finish a batch that was written or has failed.

        This updates the metrics, frees the batch's buffer space and stops tracking the batch. It is safe to repeat
        this after an interrupt.
        """
        self.traffic.settled(batch)
        if batch.error is not None:
            self._note_failed(batch)
        self.buffered_bytes -= batch.sent_bytes
        batch.sent_bytes = 0
        self.in_flight.remove(batch)

    # -- failures --------------------------------------------------------------------------------------------

    def _note_failed(self, batch: ProducerBatch) -> None:
        if self.failed.add(batch):
            self.records_failed += len(batch.values)

    def fail_ready(self, error: StreamlogError) -> None:
        """Fail the ready batches instead of sending them. Must be called inside a step."""
        for batch in list(self.ready):
            batch.fail(error)
            self.buffered_bytes -= batch.sent_bytes
            del self.ready[batch]

    def fail_in_flight(self, error: StreamlogError) -> None:
        """Fail all unfinished in-flight batches. `flush` will not report these or any earlier failures."""
        for batch in list(self.in_flight):
            if not batch.settle():
                batch.fail(error)
        self.reap()
        self.failed.forget()

    def close(self) -> None:
        """Stop the producer's thread and run the remaining callbacks."""
        self.service.stop()
        self.callbacks.close()
        self.traffic.close()
