"""The background thread that moves a schedule's due jobs.

    wait for the topic --> win the election --> take the transactional id --> update the index <--> move jobs

Taking the id fences the previous mover and ends its transaction. The index is updated after that, and changes
only by reading committed records, so no job is moved twice. After any error the id is taken again, which also
decides a commit whose outcome was unknown.
"""

from contextlib import suppress
from functools import partial
from typing import Final

from streamlog import errors
from streamlog.broker.partitions.reading import settled_view_of
from streamlog.client.cluster_core import backend_of
from streamlog.client.scheduling.election import Election
from streamlog.client.scheduling.index import CANCELLED, Checkpoint, Index, find_topic
from streamlog.client.scheduling.stored import REQUEST_BYTES_MAX, wall_us
from streamlog.client.scheduling.transfer import LOGGER, OvertakenError, Transfer
from streamlog.client.services.cluster_clients import internal_producer
from streamlog.client.transactions.transaction import FATAL
from streamlog.errors.kept_errors import fresh_copy
from streamlog.runtime import INFO, WARNING, Logger, Service
from streamlog.runtime.hooks import forks
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.runtime import Lock
lazy from streamlog.runtime.clock import Clock

POLL_MS: Final = 100
MARKER_POLL_MS: Final = 5
RETRY_MS_MAX: Final = 1_000
FAILURES_BEFORE_WARNING: Final = 3
REQUEST_MS: Final = 5_000
TRANSACTION_MS: Final = 20_000
_RECOVERABLE: Final = (
    *FATAL,
    errors.ClusterLockedError,
    errors.InvalidProducerEpochError,
    errors.InvalidTxnStateError,
    errors.DeliveryError,
    errors.StreamlogTimeoutError,
    errors.TransactionAbortableError,
)

_running: Final[dict[Mover, Clock]] = {}
forks.in_child(_running.clear)


def wake_movers(clock: Clock) -> None:
    """Wake the movers that use a clock, after it has jumped."""
    for mover, its_clock in _running.copy().items():
        if its_clock is clock:
            mover.wake()


def is_recoverable(error: errors.StreamlogError) -> bool:
    """Return whether another attempt can succeed without the user's help."""
    return error.retriable or isinstance(error, _RECOVERABLE)


class Mover:
    """One process's mover. It runs from the first `wake` until `stop`."""

    def __init__(self, cluster: ClusterClients, name: str, group_id: str, index_lock: Lock) -> None:
        self._cluster, self._name, self._group_id = cluster, name, group_id
        self._backend = backend_of(cluster)
        self._runtime = self._backend.runtime
        self._election = Election(cluster, name)
        self._transfer = Transfer(cluster, name, group_id)
        self._index_lock = index_lock
        self.index: Index | None = None
        """The index, while this mover is elected. Any thread that holds the index lock may use it."""
        self.topic_id: str | None = None
        """The id of the topic for which this mover has taken part in the election."""
        self.error: errors.StreamlogError | None = None
        """The error of the last attempt, if it failed."""
        self._failures = 0
        self._producer: Producer | None = None
        self._required_offset = 0
        """The offset that the index must reach to reflect all earlier transactions."""
        self._service = Service(self._runtime, "streamlog-schedule", self._step)
        _running[self] = self._runtime.clock

    def wake(self) -> None:
        self._service.wake()

    def stop(self) -> None:
        """Finish the current transaction, and let another mover take over."""
        _running.pop(self, None)
        self._service.stop()
        self._resign()

    def _step(self, now_ms: int) -> int | None:
        if self._cluster.closed:
            self.stop()
            return None
        try:
            return now_ms + self._work()
        except errors.StreamlogError as error:
            self.error = fresh_copy(error)
            self._failures += 1
            is_notable = self._failures == FAILURES_BEFORE_WARNING
            message = "moving the scheduled jobs of share group %r failed and will be retried: %s"
            Logger(LOGGER).log(WARNING if is_notable else INFO, message, self._group_id, error)
            if is_recoverable(error):
                self._close_producer()
            else:
                self._resign()
            return self._runtime.clock.monotonic_ms() + min(1 << 2 * min(self._failures, 8), RETRY_MS_MAX)
        except BaseException:
            self._resign()
            raise

    def _work(self) -> int:
        """Do a limited amount of work, and return the time until the next step, in milliseconds."""
        image = find_topic(self._cluster, self._name)
        topic_id = None if image is None else image.topic_id
        if self.topic_id not in (None, topic_id):
            with self._index_lock:
                if self.index is not None:
                    self.index.clear()
            self._resign()
        if image is None or not self._election.is_won():
            self._deactivate()
            self.topic_id, self.error = topic_id, None
            return POLL_MS
        if self.index is None:
            self.index = Index(self._cluster, self._name, is_of_mover=True)
        self.topic_id = topic_id
        if self._producer is None:
            self._producer = fencing_producer(self._cluster, self._name)
            self._required_offset = self._high_watermark()
        wait_ms = self._move(image, self.index, self._producer)
        if not wait_ms:
            self._runtime.give_way()
        return wait_ms

    def _move(self, image: TopicImage, index: Index, producer: Producer) -> int:
        now_us = wall_us(self._runtime)
        with self._index_lock:
            if not index.advance(image, self._required_offset):
                if index.is_reading:
                    return 0
                if self._high_watermark() < self._required_offset:
                    raise errors.OffsetNotAvailableError(f"topic {self._name!r} was truncated")
                return MARKER_POLL_MS
            checkpoint, next_due_us = index.checkpoint, index.next_due_us()
            is_due = next_due_us is not None and next_due_us <= now_us
            has_work = is_due or (index.next_due_us(CANCELLED) or now_us) < now_us
            chosen = self._transfer.choose(index.due(now_us), now_us) if has_work else []
        if chosen:
            confirm = partial(self._confirm, index, checkpoint)
            try:
                self._required_offset = self._transfer.move(producer, chosen, checkpoint, confirm)
            except OvertakenError:
                self._required_offset = self._high_watermark()
                return 0
        elif is_due:
            return POLL_MS  # their partitions are unavailable
        self.error, self._failures = None, 0
        if next_due_us is None:
            return POLL_MS
        return 0 if chosen else min(POLL_MS, (next_due_us - now_us + 999) // 1000)

    def _confirm(self, index: Index, chosen_at: Checkpoint) -> None:
        """Raise an error if another mover has written since the jobs were chosen.

        A producer that has lost its brokers, or whose id has expired, takes the id again when a transaction
        begins, instead of being fenced.
        """
        image, end = self._backend.topic(self._name), self._high_watermark()
        with self._index_lock:
            index.finish(image)  # another thread may have begun to read up to an earlier offset
            index.advance(image, end)
            index.finish(image)
            now = index.checkpoint
        if now.position < end or (now.topic_id, now.summary) != (chosen_at.topic_id, chosen_at.summary):
            raise errors.ProducerFencedError(f"another process has moved jobs from topic {self._name!r}")

    def _high_watermark(self) -> int:
        return settled_view_of(self._backend.partition(self._name, 0)).high_watermark

    def _close_producer(self) -> None:
        producer, self._producer = self._producer, None
        if producer is not None:
            with suppress(errors.StreamlogError):  # its successor ends the transaction
                producer.close(REQUEST_MS / 1000)

    def _deactivate(self) -> None:
        self._close_producer()
        if self.index is not None:
            with self._index_lock, suppress(errors.StreamlogError):
                index, self.index = self.index, None
                index.close()

    def _resign(self) -> None:
        self._deactivate()
        with suppress(errors.StreamlogError):
            self._election.withdraw()


def fencing_producer(cluster: ClusterClients, name: str) -> Producer:
    """Take a schedule's transactional id, which ends the open transaction of its previous holder."""
    return internal_producer(
        cluster,
        transactional_id=name,
        transaction_timeout_ms=TRANSACTION_MS,
        max_request_size=REQUEST_BYTES_MAX,
        request_timeout_ms=REQUEST_MS,
        delivery_timeout_ms=2 * REQUEST_MS,
        max_block_ms=2 * REQUEST_MS,
    )
