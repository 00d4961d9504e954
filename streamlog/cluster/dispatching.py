"""Route producers' batches to their leaders in a replicated cluster, and retry them (Kafka's Sender).

    producer --put(Produce)--> one queue per partition --pump--> one request per leader and acks setting
                                                                 --> done, or retried later

A producer submits a request and waits for one reply. The dispatcher splits the request, sends each batch to
the leader of its partition, and retries after retriable errors until `delivery_timeout_ms` expires.

Invariants:
 1. A producer's batches for a partition reach the log in the order in which they were passed to `put`. Each
    partition has at most one request in flight, and failed batches are retried first.
 2. A request completes when every entry has been written, has failed permanently or has timed out. The cause
    of a timeout is the last error from a broker.
 3. A batch is only sent with its producer's `acks` setting.
 4. Nothing waits while holding the lock. After an interrupt (such as Ctrl-C), `_resume_interrupted` resumes
    the unfinished work. The dispatcher's thread calls it, and so does a waiting thread that gets no reply. To
    make that possible, a batch stays in its queue until its producer has been notified, and it keeps a
    reference to its request until the response has been processed.
 5. `put` takes no lock. Producers call it while holding their own lock, and a finalizer may call it while
    the dispatcher's lock is held.

Leaders distinguish an idempotent producer's retries from new batches by sequence number (see
`producer_identity`).

Source: Kafka Sender, RecordAccumulator (muted partitions), KIP-91 (delivery.timeout.ms), KIP-580 (exponential
backoff).
Not implemented: several requests in flight per partition, which idempotence (KIP-98) could keep in order.
"""

from collections import deque
from itertools import chain
from typing import Any, Final, cast
lazy from collections.abc import Iterable

from streamlog.broker.requests.api import Produce, Produced
from streamlog.broker.turns.turn import Pending
from streamlog.cluster import transaction_partitions
from streamlog.cluster.deliveries import (
    Delivery,
    Item,
    Key,
    decide,
    expired,
    in_doubt,
    is_leader_error,
    overdue_error,
)
from streamlog.cluster.transaction_partitions import (
    TransactionalProducer,
    TransactionPartitions,
    is_of_ended_transaction,
    not_in_transaction,
)
from streamlog.errors import (
    ClosedError,
    NetworkError,
    OutOfOrderSequenceError,
    ReentrantCallError,
    StreamlogError,
    StreamlogTimeoutError,
    TransactionAbortableError,
)
from streamlog.errors.kept_errors import drop_frames
from streamlog.runtime import Service, interrupts_lock_holder
lazy from streamlog.broker.replication.fetch_scheduler import FetchScheduler
lazy from streamlog.broker.requests.producer_identity import ProducerIdentity
lazy from streamlog.cluster.deliveries import Leader, Leaders
lazy from streamlog.format.batch import Batch

WINDOW_BATCHES: Final = 5
"""The most batches in one request for each producer and partition. A leader cannot deduplicate more."""
REQUEST_BYTES_MAX: Final = 8 * 1024 * 1024
WAIT_POLL_MS: Final = 50
"""The polling interval of a waiter, in case an interrupt caused a lost wake-up."""
TOO_LATE: Final = "the transaction ended before this record was written"
WATCH_MS: Final = 1000
"""The interval at which the dispatcher's thread checks for unanswered requests while there is traffic."""
ADD_PARTITIONS_RETRY_MS: Final = 1000
"""The delay before repeating an AddPartitions request, which is idempotent."""
LEADER_BACKOFF_MS: Final = 2
"""The initial backoff before looking for a new leader. It doubles with each attempt."""


class Dispatcher:
    """The router that delivers producers' batches to the partition leaders of one cluster."""

    def __init__(self, cluster: Leaders, fetch_scheduler: FetchScheduler | None) -> None:
        """Create the dispatcher. A guest has no `fetch_scheduler`, since the owner replicates."""
        self._cluster = cluster
        self._fetch_scheduler = fetch_scheduler
        self._clock = cluster.runtime.clock
        self._caller = cluster.runtime.caller
        self._lock = cluster.runtime.turn_lock()
        self._arrived: deque[list[Item]] = deque()
        """Requests that were put but have not been moved to their queues yet."""
        self.queues: dict[Key, deque[Item]] = {}
        self._ready: dict[Key, None] = {}
        """The queues that may have batches to send."""
        self._service = Service(cluster.runtime, "streamlog-dispatcher", self._serve)
        self._is_watched = False
        """Whether the dispatcher's thread is monitoring the queued batches, even those without a waiter."""
        self._has_sent = False
        self._transaction_partitions = TransactionPartitions(cluster, self._on_added, self._on_refused)
        self._advancing: dict[int, None] = {}
        """The threads inside `advance`. Handling a response calls `advance` again, which must not recurse."""

    def __repr__(self) -> str:
        return f"Dispatcher({sum(map(len, list(self.queues.values())))} batches queued)"

    # -- producers -------------------------------------------------------------------------------------------

    def admit(self) -> None:
        """Check that `put` may be called. Raises ClosedError or StoreForkedError."""
        self._cluster.check_usable()

    def put(self, pending: Pending) -> None:
        """Accept a Produce for one partition atomically.

        After an interrupt, `posted_us` shows whether the request was accepted.
        """
        produce: Any = pending.request
        now_us = self._clock.monotonic_ns() // 1_000
        items = Delivery.of(pending, produce, now_us // 1_000)
        arrival = (items,)
        # These lines make no calls, so no signal handler can run between them.
        self._arrived += arrival
        pending.taken = True
        pending.posted_us = now_us or 1

    def _queue_arrived(self) -> None:
        """Move new requests to the queues of their partitions. Called with the lock held."""
        arrived = self._arrived
        while arrived:
            key = arrived[0][0].key
            queue = self.queues.setdefault(key, deque())
            # These lines make no calls, so no signal handler can run between them.
            queue += arrived[0]
            self._ready[key] = None
            del arrived[0]

    def advance(self) -> None:
        """Send all batches that are ready, and have the brokers process them in this thread if possible."""
        if not (self._arrived or self._ready):
            return
        caller = self._caller()
        if caller in self._advancing or self._lock._is_owned():
            # Called by a response handler, finalizer or signal handler while this thread is already
            # dispatching. The loop below may be past its last check, so new requests are also left to the
            # dispatcher's thread.
            if self._arrived:
                self._service.wake()
            return
        self._advancing[caller] = None
        try:
            for brokers in iter(self._pump, []):
                for broker in brokers:
                    broker.advance()
        except BaseException:
            self._service.wake()  # the unfinished work may have no waiter to resume it
            raise
        finally:
            self._advancing.pop(caller, None)
        self._has_sent = True
        if self.queues and not self._is_watched:
            self._service.wake()

    def stage(self, pendings: tuple[Pending, ...]) -> Pending | None:
        """Put the ready batches into their leader's inbox, and leave it to the caller to advance the leader.

        Return the one request that carries all unfinished batches of `pendings`, or None if there is no such
        request or one of their batches has failed.
        """
        if self._caller() in self._advancing or self._lock._is_owned():
            return None
        try:
            self._pump()
        except BaseException:
            self._service.wake()
            raise
        self._has_sent = True
        if not self._is_watched:
            self._service.wake()
        with self._lock:
            return _only_request(chain(*self.queues.values()), pendings)

    def wait(self, pending: Pending, timeout_ms: int | None = None) -> None:
        """Block until `pending` is done, sending and replicating batches in this thread where possible.

        Raises:
            StreamlogTimeoutError: `timeout_ms` has passed.
            ReentrantCallError: The calling thread is inside a turn or holds another lock.
        """
        if self._lock._is_owned() and not pending.done:
            raise _cannot_wait()
        self._advancing.pop(self._caller(), None)  # a finalizer may have interrupted the loop in `advance`
        if not pending.done:
            self._cluster.check_may_wait(pending)
        deadline_ms = None if timeout_ms is None else self._clock.monotonic_ns() // 1_000_000 + timeout_ms
        runtime, waiter = self._cluster.runtime, pending.waiter
        needs_followers = type(pending.request) is not Produce or pending.request.acks == -1

        def is_done() -> bool:
            return pending.done

        while True:
            if pending.done:
                break
            if self._fetch_scheduler is not None and needs_followers and runtime.may_help():
                self._fetch_scheduler.fetch_until(self.advance, is_done)
            else:
                self.advance()
            if is_done():
                break
            if waiter is None:
                waiter = pending.waiter = pending.waiter or runtime.waiter()
                continue  # check again: the reply may have arrived before the waiter was registered
            left_ms = WAIT_POLL_MS
            if deadline_ms is not None:
                left_ms = min(left_ms, deadline_ms - self._clock.monotonic_ms())
                if left_ms <= 0:
                    raise StreamlogTimeoutError(f"no response within {timeout_ms} ms", timeout_ms=timeout_ms)
            self._service.wake()  # the dispatcher's thread handles retries and timeouts
            if not waiter.wait(left_ms):
                if interrupts_lock_holder():
                    raise _cannot_wait()
                self._resume_interrupted()
        if waiter is not None:
            waiter.set()  # another thread may be waiting for the same request

    def close(self) -> None:
        """Stop the dispatcher and fail all undelivered batches."""
        self._service.stop()
        unsent = ClosedError("the cluster was closed before these records were written")
        sent = ClosedError(
            "the cluster was closed before these records were acknowledged; they may have been written",
            indefinite=True,
        )
        with self._lock:
            self._queue_arrived()
            items = [item for queue in self.queues.values() for item in queue]
        for item in items:
            error = sent if item.request is not None or item.may_be_written else item.error or unsent
            decide(item, item.result or Produced(-1, -1, -1, error))
        with self._lock:  # last, so that the method can be repeated after an interrupt
            self.queues.clear()
            self._ready.clear()

    # -- sending ---------------------------------------------------------------------------------------------

    def _pump(self) -> list[Leader]:
        """Put requests into the leaders' inboxes, and return the brokers that now have work."""
        if not (self._arrived or self._ready):
            return []
        now_ms = self._clock.monotonic_ns() // 1_000_000
        together: dict[tuple[Leader, int], list[Item]] = {}
        adding: dict[TransactionalProducer, list[Key]] = {}
        failed: list[tuple[Item, StreamlogError]] = []
        with self._lock:
            self._queue_arrived()
            for key in list(self._ready):
                del self._ready[key]
                queue = self.queues.get(key)
                if not queue or queue[0].request is not None:
                    continue  # muted until the response arrives
                if queue[0].not_before_ms > now_ms and not is_of_ended_transaction(queue[0]):
                    queue = self.queues[key] = transaction_partitions.other_producers_first(
                        key, queue, now_ms
                    )
                    if queue[0].not_before_ms > now_ms:
                        self._ready[key] = None
                        continue
                items = _together(queue)
                if any(map(transaction_partitions.is_transactional, items)):
                    items = self._in_transaction(key, items, adding, failed, now_ms)
                    if not items:
                        continue
                try:
                    leader = self._cluster.leader(key[0], key[1])
                except StreamlogError as error:
                    failed += [(item, error) for item in items]
                    for item in items:
                        item.attempts += 1
                    continue
                _stamp(key, items)
                together.setdefault((leader, items[0].delivery.produce.acks), []).extend(items)
            requests: list[tuple[Leader, Pending]] = []
            for (leader, acks), items in together.items():
                requests.append((leader, self._request(leader, acks, items, now_ms)))
        brokers: list[Leader] = []
        for leader, request in requests:
            brokers.append(leader)
            try:
                leader.admit()
                leader.put(request)
            except StreamlogError as error:
                request.error = error
                request.done = True
                self._on_answer(request)
        for item, failure in failed:
            self._take_results(None, [item], [Produced(-1, -1, -1, failure)])
        for producer, keys in adding.items():
            coordinator = self._transaction_partitions.add(producer, keys)
            if coordinator is not None:
                brokers.append(coordinator)
        return brokers

    def _in_transaction(
        self,
        key: Key,
        items: list[Item],
        adding: dict[TransactionalProducer, list[Key]],
        failed: list[tuple[Item, StreamlogError]],
        now_ms: int,
    ) -> list[Item]:
        """Return the items that may be sent now, from a list that includes transactional batches.

        Called with the lock held.
        """
        late = list(filter(is_of_ended_transaction, items))
        if late:
            failed += [(item, TransactionAbortableError(TOO_LATE)) for item in late]
            return []  # the later items are considered once these have left the queue
        if not self._cluster.has_replicas:
            return items  # the only broker adds the partition when it writes the batch
        producer = not_in_transaction(key, items[:1])
        if producer is None:
            return transaction_partitions.sendable(key, items)
        adding.setdefault(producer, []).append(key)
        # Hold the batch until the coordinator responds. If it does not, or an interrupt prevented the
        # request, ask again after this delay.
        items[0].not_before_ms = now_ms + min(
            items[0].delivery.retrying.request_timeout_ms, ADD_PARTITIONS_RETRY_MS
        )
        self._ready[key] = None
        return []

    def _on_added(self, keys: list[Key]) -> None:
        """Release the batches that were waiting for their partitions to be added to a transaction."""
        with self._lock:
            for key in keys:
                queue = self.queues.get(key)
                if not queue:
                    continue
                for item in filter(transaction_partitions.is_transactional, queue):
                    item.not_before_ms = 0
                self._ready[key] = None
        self.advance()

    def _on_refused(self, producer: TransactionalProducer, keys: list[Key], error: StreamlogError) -> None:
        """Retry or fail the batches whose partitions the coordinator did not add to the transaction."""
        with self._lock:
            items = _waiting_of(producer, chain.from_iterable(self.queues.get(key, ()) for key in keys))
            for item in items:
                item.attempts += 1
        self._take_results(None, items, [Produced(-1, -1, -1, error)] * len(items))
        with self._lock:
            for key in keys:
                if key not in self.queues:
                    continue
                self._ready[key] = None
        self._service.wake()

    def _request(self, leader: Leader, acks: int, items: list[Item], now_ms: int) -> Pending:
        """Build a Produce for one leader. Called with the lock held."""
        entries: list[tuple[str, int, Batch]] = []
        cost_bytes, timeout_ms = 0, items[0].delivery.retrying.request_timeout_ms
        for item in items:
            item_timeout_ms = item.delivery.attempt_timeout_ms(now_ms)
            if item_timeout_ms < timeout_ms:
                timeout_ms = item_timeout_ms
            topic, number = item.key
            entries.append((topic, number, item.batch))
            cost_bytes += item.batch.size_bytes
        request = Pending(Produce(entries, acks, timeout_ms), cost_bytes, self._on_answer)
        request.sent_items = items
        for item in items:  # only once the request is complete, since `_resume_interrupted` may send it
            item.leader, item.request, item.sent_ms = leader, request, now_ms
            item.attempts += 1
        return request

    def _on_answer(self, request: Pending) -> None:
        """Handle a leader's response or error. Runs outside turns."""
        items: list[Item] = request.sent_items
        results: list[Produced] = request.reply
        if request.error is not None:
            error = cast(StreamlogError, request.error)
            if isinstance(error, ClosedError) and not self._cluster.closed:
                error = NetworkError("the broker went down")
            results = [Produced(-1, -1, -1, error)] * len(items)
        self._take_results(request, items, results)
        if self._ready:
            self.advance()

    def _resume_interrupted(self) -> None:
        """Resume interrupted work: unprocessed responses, unsent requests and unchecked queues."""
        with self._lock:
            heads = self._undecided_heads()
        for request, leader in {item.request: item.leader for item in heads}.items():
            if request is None or leader is None:
                continue
            if request.done:
                self._on_answer(request)
            elif not request.taken:
                leader.put(request)
                leader.advance()

    def _undecided_heads(self) -> list[Item]:
        """Remove the completed items and return the head of each queue. Called with the lock held."""
        for key, queue in self.queues.copy().items():
            for item in list(queue):
                if item.result is None:
                    continue
                decide(item, item.result)  # repeated in case the producer was not notified
                queue.remove(item)
            if queue:
                self._ready[key] = None
            else:
                del self.queues[key]
        return [queue[0] for queue in self.queues.values()]

    def _take_results(self, request: Pending | None, items: list[Item], results: list[Produced]) -> None:
        """Complete and dequeue the items with a final result, and schedule retries for the others.

        Items that no longer belong to `request` are left unchanged.
        """
        now_us = self._clock.monotonic_ns() // 1_000
        with self._lock:
            for item, produced in zip(items, results, strict=True):
                if item.request is not request or item.result is not None:
                    continue  # already handled
                key = item.key
                error = produced.error
                if error is None or not self._schedule_retry(item, error):
                    if error is not None and self._expires(item, error):
                        produced = Produced(-1, -1, -1, expired(item, key))
                    elif item.is_in_doubt:
                        produced = in_doubt(produced)
                    _note_sequences(item, error)
                    item.delivery.pending.took_us = now_us - item.delivery.pending.posted_us
                    decide(item, produced)
                    queue = self.queues.get(key)
                    if queue is not None and item in queue:
                        queue.remove(item)
                        if not queue:
                            del self.queues[key]
                if key in self.queues:
                    self._ready[key] = None
                elif self._ready:
                    self._ready.pop(key, None)
                item.request = None  # last, so that `_resume_interrupted` can find the response until then
        if self._ready:
            self._service.wake()

    def _schedule_retry(self, item: Item, error: Exception) -> bool:
        if not isinstance(error, StreamlogError):
            return False  # a bug in the leader's turn
        retrying, now_ms = item.delivery.retrying, self._clock.monotonic_ms()
        drop_frames(error)
        item.error = error
        item.may_be_written |= (error.retriable or error.indefinite) and item.request is not None
        is_retriable = error.retriable or self._can_retry_out_of_order(item, error)
        if not is_retriable or item.attempts > retrying.retries or not item.delivery.produce.acks:
            return False
        if now_ms >= item.delivery.deadline_ms:
            return False
        item.is_in_doubt |= error.indefinite and item.request is not None
        # A new leader is usually known within milliseconds. Other errors get the configured backoff.
        is_soon = is_leader_error(error) or isinstance(error, OutOfOrderSequenceError)
        first_ms = min(LEADER_BACKOFF_MS, retrying.backoff_ms) if is_soon else retrying.backoff_ms
        pause_ms = min(first_ms << min(max(item.attempts - 1, 0), 20), retrying.backoff_max_ms)
        item.not_before_ms = min(now_ms + pause_ms, item.delivery.deadline_ms)
        if item.delivery.pending.on_retry is not None:
            item.delivery.pending.on_retry(item.key[0], item.batch.record_count)
        return True

    def _can_retry_out_of_order(self, item: Item, error: StreamlogError) -> bool:
        """Return whether to retry a batch after an OutOfOrderSequenceError. Called with the lock held.

        Source: Kafka TransactionManager.canRetry.
        """
        identity = item.delivery.produce.identity
        if identity is None or not isinstance(error, OutOfOrderSequenceError):
            return False
        for before in self.queues.get(item.key, ()):
            if before is item:
                break
            if before.delivery.produce.identity is identity and before.result is None:
                return True  # the missing batch will be retried first
        if identity.is_transactional:
            return False  # the transaction has lost a record and must be aborted
        if identity.expects(item.key, item.batch):
            identity.in_doubt()  # the leader has lost acknowledged records or this producer's state
        item.is_stamped = False
        return True

    def _expires(self, item: Item, error: Exception) -> bool:
        """Return whether the item failed because its deadline passed, and not on a permanent error."""
        if not isinstance(error, StreamlogError):
            return False
        now_ms = self._clock.monotonic_ms()
        return error.retriable and now_ms >= item.delivery.deadline_ms and item.delivery.retrying.retries > 0

    # -- the dispatcher's thread -----------------------------------------------------------------------------

    def _serve(self, now_ms: int) -> int | None:
        """Retry batches after their backoff, time out overdue ones, and resume interrupted work."""
        late: list[tuple[Item, Pending | None, Produced]] = []
        with self._lock:
            for key, queue in self.queues.items():
                for item in queue:
                    error = overdue_error(key, item, now_ms, self._cluster)
                    if error is None:
                        continue
                    late.append((item, item.request, Produced(-1, -1, -1, error)))
        for item, request, produced in late:
            self._take_results(request, [item], [produced])
        self._resume_interrupted()
        self.advance()
        with self._lock:
            deadlines: list[int] = []
            for queue in self.queues.values():
                for item in queue:
                    if item.request is not None:
                        deadlines.append(item.response_deadline_ms)
                    else:
                        deadlines.append(min(item.delivery.deadline_ms, max(item.not_before_ms, now_ms + 1)))
                    break  # later items wait for this one
            if deadlines or self._has_sent:
                deadlines.append(now_ms + WATCH_MS)
            self._has_sent = False
            self._is_watched = bool(deadlines)
        return min(deadlines, default=None)


def _cannot_wait() -> ReentrantCallError:
    return ReentrantCallError(
        "cannot wait for records to be written in a finalizer or signal handler that interrupted streamlog while it held "
        "a lock; send without waiting instead"
    )


def _only_request(queued: Iterable[Item], pendings: tuple[Pending, ...]) -> Pending | None:
    """Return the request that carries all queued batches of `pendings`, unless one of their batches failed."""
    items = [item for item in queued if item.delivery.pending in pendings]
    results = [result for item in items for result in item.delivery.results if result is not None]
    requests = {item.request for item in items}
    return requests.pop() if len(requests) == 1 and not any(result.error for result in results) else None


def _waiting_of(producer: object, items: Iterable[Item]) -> list[Item]:
    """Return the producer's items that are not in flight."""
    return [item for item in items if item.delivery.produce.identity is producer and item.request is None]


def _stamp(key: Key, items: list[Item]) -> None:
    """Assign a sequence number to each of a partition's batches that does not have one.

    The same producer's later batches get new sequence numbers too. That is safe because the batch before them
    is not in the leader's log, so they cannot be in it either.
    """
    before: dict[ProducerIdentity, Batch] = {}
    stamping: set[ProducerIdentity] = set()
    for item in items:
        identity = item.delivery.produce.identity
        if identity is None:
            continue
        if not item.is_stamped or identity in stamping:
            item.batch = identity.stamped(key, item.batch, before.get(identity))
            item.is_stamped = True
            stamping.add(identity)
        before[identity] = item.batch


def _note_sequences(item: Item, error: StreamlogError | None) -> None:
    """Update the producer's sequence state with the final result of a batch."""
    identity = item.delivery.produce.identity
    if identity is None or not item.is_stamped:
        return
    if error is None:
        identity.written(item.key, item.batch)
    elif item.may_be_written:
        identity.in_doubt()


def _together(queue: deque[Item]) -> list[Item]:
    """Return the batches at the head of a queue that can be sent in one request."""
    if len(queue) == 1:
        return [queue[0]]
    acks = queue[0].delivery.produce.acks
    items: list[Item] = []
    total = 0
    former: set[ProducerIdentity] = set()
    batches: dict[ProducerIdentity, int] = {}
    for item in queue:
        total += item.batch.size_bytes
        if items and (total > REQUEST_BYTES_MAX or item.delivery.produce.acks != acks):
            break
        identity = item.delivery.produce.identity
        if identity is not None:
            if item.is_stamped and identity.is_of_former_epoch(item.batch):
                former.add(identity)  # it may be rejected, and newer batches must not overtake it
            elif identity in former:
                break
            batches[identity] = batches.get(identity, 0) + 1
            if batches[identity] > WINDOW_BATCHES:
                break  # the leader could not deduplicate more batches
        items.append(item)
    return items
