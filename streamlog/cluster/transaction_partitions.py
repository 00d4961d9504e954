"""Add a partition to a transaction at the coordinator before the first batch is sent to its leader.

    batch for a new partition --AddPartitions--> coordinator --replicated--> the batch may be sent

Only partitions that the coordinator knows about get a marker. A record written to any other partition would
leave its transaction open forever and block all `read_committed` consumers.

A batch that is still queued when its transaction ends is failed without being sent. Otherwise a partition
that was never added, and so got no marker, would treat the batch as part of the next transaction. A batch
that was already sent is rejected by its leader, because the marker has bumped the producer epoch.

Invariants:
 1. A transactional batch is sent only after the coordinator has acknowledged its partition as part of that
    same transaction.

Source: KIP-98, KIP-890 (in which the leader contacts the coordinator on the client's behalf).
"""

from collections import deque
from collections.abc import Callable
from itertools import takewhile
from typing import Protocol

from streamlog.broker.requests.api import AddPartitions, TransactionRequest
from streamlog.broker.turns.pending import Pending
from streamlog.cluster.deliveries import Item, Key
from streamlog.errors import ClosedError, NetworkError, StreamlogError
lazy from streamlog.cluster.deliveries import Leader, Leaders


class TransactionalProducer(Protocol):
    """The part of a transactional producer's identity that this module uses."""

    transactional_id: str
    producer_id: int
    producer_epoch: int
    partitions: set[Key]
    """The partitions that belong to the current transaction."""


class TransactionPartitions:
    """The dispatcher's client for sending AddPartitions requests to transaction coordinators."""

    def __init__(
        self,
        cluster: Leaders,
        on_added: Callable[[list[Key]], None],
        on_refused: Callable[[TransactionalProducer, list[Key], StreamlogError], None],
    ) -> None:
        self._cluster = cluster
        self._on_added = on_added
        self._on_refused = on_refused

    def add(self, producer: TransactionalProducer, keys: list[Key]) -> Leader | None:
        """Enqueue an AddPartitions request. Return the coordinator's broker, or None on failure."""
        added = producer.partitions  # this transaction's set; the next one gets a new set
        stamp = producer.producer_id, producer.producer_epoch

        def answered(pending: Pending) -> None:
            if (producer.producer_id, producer.producer_epoch) != stamp:
                # The transaction has ended. Release its batches anyway, since others may wait behind them.
                return self._on_added(keys)
            error = pending.error
            if error is None:
                added.update(keys)
                self._on_added(keys)
            elif isinstance(error, ClosedError) and not self._cluster.closed:
                self._on_refused(producer, keys, NetworkError("the coordinator went down"))
            elif isinstance(error, StreamlogError):
                self._on_refused(producer, keys, error)

        request = TransactionRequest(producer.transactional_id, AddPartitions(*stamp, keys))
        try:
            broker = self._cluster.transaction_coordinator(producer.transactional_id)
            broker.admit()
        except StreamlogError as error:
            self._on_refused(producer, keys, error)
            return None
        broker.put(Pending(request, on_done=answered))
        return broker


def not_in_transaction(key: Key, items: list[Item]) -> TransactionalProducer | None:
    """Return the first producer whose transaction must add this partition before sending, or None."""
    for item in items:
        identity = item.delivery.produce.identity
        if identity is not None and identity.is_transactional:
            producer: TransactionalProducer = identity  # type: ignore[assignment]
            if key not in producer.partitions:
                return producer
    return None


def is_transactional(item: Item) -> bool:
    identity = item.delivery.produce.identity
    return identity is not None and identity.is_transactional


def sendable(key: Key, items: list[Item]) -> list[Item]:
    """Return the leading items that can be sent together.

    The first item is always included. The list ends before the next item whose transaction has not added this
    partition yet.
    """
    return [items[0], *takewhile(lambda item: not_in_transaction(key, [item]) is None, items[1:])]


def other_producers_first(key: Key, queue: deque[Item], now_ms: int) -> deque[Item]:
    """Reorder a queue so that other producers go first if its head is waiting for a coordinator."""
    if not_in_transaction(key, [queue[0]]) is None:
        return queue
    waiting = {
        item.delivery.produce.identity
        for item in queue
        if item.not_before_ms > now_ms and not_in_transaction(key, [item]) is not None
    }
    return deque(sorted(queue, key=lambda item: item.delivery.produce.identity in waiting))


def is_of_ended_transaction(item: Item) -> bool:
    """Return whether the batch belongs to a transaction that has ended."""
    identity, batch = item.delivery.produce.identity, item.batch
    if identity is None or not identity.is_transactional:
        return False
    return (batch.producer_id, batch.producer_epoch) != (identity.producer_id, identity.producer_epoch)
