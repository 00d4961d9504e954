"""The in-process transaction backend, which groups an accumulator's batches into transactions.

    begin --epoch--> batches --commit--> one broker:  batches, offsets and EndTxn are decided in one turn
                                         several:     flush, send the offsets to their groups, then EndTxn

A turn is one round in which a broker processes its queued requests in one LMDB transaction.

Source: Kafka TransactionManager, KIP-98, KIP-447, KIP-890.
"""

from typing import Any
lazy from collections.abc import Sequence

from streamlog.backends.local.accumulator import RecordAccumulator
from streamlog.backends.local.transactional_identity import TransactionalIdentity, take_over
from streamlog.broker.requests.api import AddPartitions, EndTxn
from streamlog.client.retrying import COORDINATOR_MOVES
from streamlog.client.timeouts import DELIVERY_GRACE_MS
from streamlog.client.transactions.backend import TransactionBackend
from streamlog.client.transactions.transaction import FATAL, Ongoing
from streamlog.cluster.coordinator_client import COORDINATOR_RETRY_MS, ReplicationStartedError
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.core.transaction.transaction import PRODUCER_EPOCH_MAX, fencing_error
from streamlog.errors import (
    CommitFailedError,
    InvalidProducerEpochError,
    InvalidTxnStateError,
    StreamlogError,
    TransactionAbortableError,
    UnknownTopicOrPartitionError,
)
from streamlog.errors.kept_errors import fresh_copy
from streamlog.errors.protocol import STALE_MEMBER_ERRORS
lazy from streamlog.broker.coordinators.offset_commits import transactional
lazy from streamlog.broker.turns.pending import Pending
lazy from streamlog.client.backend import WritableBackend
lazy from streamlog.client.producing.awaiting import CallersLoop
lazy from streamlog.client.transactions.transaction import Transaction, state_of
lazy from streamlog.config import ProducerConfig
lazy from streamlog.core.group.group_events import OffsetCommit, OffsetCommitReply

_EXHAUSTED = -1, PRODUCER_EPOCH_MAX + 1
"""An exhausted producer ID and epoch, which makes the first `take_over` request a new ID."""


def transactional_accumulator(
    backend: WritableBackend,
    config: ProducerConfig,
    loop: CallersLoop | None = None,
    defers_fencing: bool = False,
) -> RecordAccumulator:
    """Create a transactional producer's accumulator. Fence the previous producer and abort its transaction.

    In an event loop, which must not block, and with `defers_fencing`, that is postponed until `take_over`.
    """
    stamp = _EXHAUSTED if loop is not None or defers_fencing else take_over(backend, config)
    accumulator = RecordAccumulator(backend, config, loop)
    accumulator.transactions = TransactionManager(backend, accumulator, stamp, loop is not None)
    return accumulator


class TransactionManager(TransactionBackend):
    """The transactions of one accumulator."""

    producer: RecordAccumulator

    def __init__(
        self,
        backend: WritableBackend,
        accumulator: RecordAccumulator,
        stamp: tuple[int, int],
        is_in_loop: bool,
    ) -> None:
        super().__init__(accumulator, backend.runtime, is_in_loop)
        self.identity = TransactionalIdentity(str(self.config.transactional_id), *stamp)
        self.identity.last_response_ms = self.clock.monotonic_ms()
        accumulator.sender.identity = self.identity
        self._backend = backend
        self._lock = backend.runtime.turn_lock()
        """Needed because a polling thread may resolve one transaction while the next one begins."""

    @property
    def is_foreign(self) -> bool:
        return self._backend.is_foreign

    def take_over(self) -> None:
        self.identity.keep(self._backend, self.config)

    def begin(self, ongoing: Ongoing) -> None:
        self.producer.check_open()
        self.check_may_begin()
        if self.in_doubt is not None:
            self.decide(self.in_doubt)
        self.take_over()
        ongoing.failed_before = self.producer.records_failed
        ongoing.stamp = self.identity.stamp
        ongoing.has_begun = True
        self.current = ongoing  # set last, so that an earlier interrupt leaves no transaction open

    def commit(self, ongoing: Ongoing) -> None:
        self.current = None  # clear first, so that further sends from other threads are rejected
        accumulator = self.producer
        if ongoing.offsets:
            self._backend.ensure_offsets_topic()  # no group may have been used yet
        if self._backend.has_replicas:
            self.write_all(ongoing)
            if self._is_known_to_coordinator(ongoing):
                self._end(ongoing)
            return
        in_flight = accumulator.send_all()
        # If the cluster became replicated since the check above, the records go through the dispatcher, and
        # EndTxn must not overtake them.
        if accumulator.records_failed > ongoing.failed_before or self._backend.has_replicas:
            self.write_all(ongoing)  # raises an error that describes the failure
        if self._is_known_to_coordinator(ongoing):
            try:
                self._end(ongoing, in_flight)
            except StreamlogError:
                self.write_all(ongoing)  # if a record failed, this raises a more specific error
                raise
        accumulator.sender.reap()

    def decide(self, ongoing: Ongoing) -> None:
        accumulator = self.producer
        with self._lock:
            if self.in_doubt is ongoing:  # otherwise the next transaction has begun
                accumulator.drop_unsent(_ended_before("sent"))
        if ongoing.is_committed is None and not self._is_known_to_coordinator(ongoing):
            ongoing.is_committed = False
        if ongoing.is_committed is None:
            try:
                if self.fatal is not None:
                    raise fresh_copy(self.fatal)
                self._abort_or_confirm(ongoing)
            except FATAL:  # another producer ended it; the groups' offsets reveal the outcome
                ongoing.is_committed = ongoing.is_stored
                accumulator.sender.fail_in_flight(_ended_before("written"))
                self.in_doubt = None
                raise
        with self._lock:
            if self.in_doubt is ongoing:
                if not ongoing.is_committed:
                    # Its batches may still be in flight. Their failures must not be reported later.
                    accumulator.sender.fail_in_flight(_ended_before("written"))
                self.in_doubt = None

    def _is_known_to_coordinator(self, ongoing: Ongoing) -> bool:
        """Return whether the coordinator may know about the transaction."""
        return self.identity.has_sent or bool(ongoing.offsets)

    def _abort_or_confirm(self, ongoing: Ongoing) -> None:
        """Abort the transaction. If an earlier commit succeeded but its response was lost, confirm that."""
        try:
            self._send_end_txn(ongoing, False)
        except InvalidTxnStateError:
            self._send_end_txn(ongoing, True)

    def _end(self, ongoing: Ongoing, after: tuple[Pending, ...] = ()) -> None:
        """Commit the transaction. `after` holds its produce requests, which may still be queued."""
        try:
            if self._backend.has_replicas:
                self.hold_offsets(ongoing)
            try:
                self._send_end_txn(ongoing, True, list(ongoing.offsets.items()), after)
            except ReplicationStartedError:
                self.hold_offsets(ongoing)
                self._send_end_txn(ongoing, True)
        except STALE_MEMBER_ERRORS as error:
            raise CommitFailedError(
                f"the transaction was aborted because one of its consumers is no longer a group member: {error}"
            ) from error
        except InvalidTxnStateError as error:
            raise TransactionAbortableError(
                f"{error}; retry in a new transaction", timeout_ms=self.config.transaction_timeout_ms
            ) from error

    def _send_end_txn(
        self,
        ongoing: Ongoing,
        is_commit: bool,
        offsets: Sequence[tuple[str, OffsetCommit]] = (),
        after: tuple[Pending, ...] = (),
    ) -> None:
        """Send EndTxn to the coordinator and switch to the next transaction's epoch."""
        wait_ms = self.end_timeout_ms(ongoing)
        event = EndTxn(*ongoing.stamp, is_commit, list(offsets), after, wait_ms)
        try:
            next_stamp = call_transaction(
                self._backend, self.identity.transactional_id, event, wait_ms + DELIVERY_GRACE_MS
            )
        except FATAL as error:
            if ongoing.is_committed is not None:
                return  # a polling thread already resolved it, and the next transaction has begun
            self.fatal = fresh_copy(error)
            raise
        with self._lock:
            if self.identity.stamp == ongoing.stamp:  # otherwise another thread has already renewed it
                self.identity.renew(*next_stamp)
                self.identity.last_response_ms = self.clock.monotonic_ms()
        ongoing.is_committed = is_commit

    def hold_offsets(self, ongoing: Ongoing) -> None:
        """Send the offsets to their groups before EndTxn. They stay pending until the transaction ends.

        Raises ProducerFencedError if the producer was fenced. As in Kafka's clients, a newer epoch in the
        group's `__consumer_offsets` partition also counts as fencing.
        """
        if not ongoing.offsets:
            return
        backend = self._backend
        clock = self.clock
        waiter = None
        transactional_id = self.identity.transactional_id
        wait_ms = self.config.max_block_ms
        count = len(backend.topic(CONSUMER_OFFSETS_TOPIC).partitions)
        partitions = [
            (CONSUMER_OFFSETS_TOPIC, coordinator_partition(group_id, count)) for group_id in ongoing.offsets
        ]
        deadline_ms = clock.monotonic_ms() + wait_ms
        call_transaction(backend, transactional_id, AddPartitions(*ongoing.stamp, partitions), wait_ms)
        self.identity.has_sent = True  # the coordinator now knows about the transaction
        for group_id, commit in ongoing.offsets.items():
            event = transactional(commit, *ongoing.stamp)
            while True:
                try:
                    left_ms = max(0, deadline_ms - clock.monotonic_ms())
                    reply: OffsetCommitReply = backend.call_group(group_id, event, left_ms)
                    break
                except InvalidProducerEpochError as rejection:
                    timeout_ms = self.config.transaction_timeout_ms
                    raise fencing_error(transactional_id, timeout_ms, rejection.current_epoch) from rejection
                except COORDINATOR_MOVES:
                    if clock.monotonic_ms() >= deadline_ms:
                        raise
                waiter = waiter or backend.runtime.waiter()
                waiter.wait(COORDINATOR_RETRY_MS)
            for error in reply.errors.values():
                if error is not None and not isinstance(error, UnknownTopicOrPartitionError):
                    raise error  # errors for deleted topics are ignored
        ongoing.offsets = {}


def call_transaction(backend: WritableBackend, name: str, event: Any, timeout_ms: int) -> tuple[int, int]:
    """Send an event to the coordinator of a transactional id. Tests intercept requests here."""
    return backend.call_transaction(name, event, timeout_ms)


def _ended_before(what: str) -> TransactionAbortableError:
    return TransactionAbortableError(f"the transaction ended before this record was {what}")


def hold_offsets(transaction: Transaction) -> None:
    """Send an open transaction's offsets to their groups now, as Kafka's clients may do at any time."""
    manager, ongoing = state_of(transaction)
    assert isinstance(manager, TransactionManager)
    manager.hold_offsets(ongoing)
