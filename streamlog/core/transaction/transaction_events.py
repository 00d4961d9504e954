"""The events that a transactional id handles, as plain values with Kafka's fields.

Sources: InitProducerIdRequest.json, AddPartitionsToTxnRequest.json, EndTxnRequest.json.
"""

from typing import Any

import msgspec

lazy from streamlog.core.group.group_events import OffsetCommit


class InitProducerId(msgspec.Struct, frozen=True):
    """A request to take over a transactional id, fencing its previous producer. Returns (id, epoch)."""

    timeout_ms: int
    new_producer_id: int
    """The producer id to use if the transactional id is new or its producer id has run out of epochs."""
    expected: tuple[int, int] | None = None
    """The id and epoch of a producer resuming after an error (KIP-360). It is fenced if it was replaced."""
    is_remote: bool = False
    """Whether the producer may be in another process."""


class AddPartitions(msgspec.Struct, frozen=True):
    """A request to add partitions to a transaction before the producer first writes to them.

    The response is sent only once the change is replicated. Otherwise a new coordinator might not know about
    the partitions, and the records in them would never get a marker.
    """

    producer_id: int
    producer_epoch: int
    partitions: list[tuple[str, int]]
    verify_only: bool = False
    """Whether to only check that the partitions are already in the transaction.

    This is for clients before KIP-890, which add partitions with an explicit request.
    """


class EndTxn(msgspec.Struct, frozen=True):
    """A request to commit or abort. On completion it returns (id, epoch) for the next transaction."""

    producer_id: int
    producer_epoch: int
    is_commit: bool
    offsets: "list[tuple[str, OffsetCommit]]" = []
    """(group id, offsets) pairs to commit with the transaction. Allowed only without replication."""
    after: tuple[Any, ...] = ()
    """The Produce requests that must succeed for the transaction to commit.

    Any that are still queued are written in the same round of request processing. Kafka's request has no such
    field, because its client waits for them first.
    """
    wait_ms: int = 60_000
    """The time to wait for the markers. After that, respond as soon as the Prepare record is replicated."""
    keeps_epoch: bool = False
    """Whether the client predates KIP-890 and so uses the same epoch for its next transaction."""


class MarkersWritten(msgspec.Struct, frozen=True):
    """A notification that these partitions have the markers of a prepared transaction."""

    producer_id: int
    producer_epoch: int
    partitions: list[tuple[str, int]]


class ExpireTransactionalId(msgspec.Struct, frozen=True):
    """An event that deletes the id if it has been idle for too long (transactional.id.expiration.ms)."""

    expiration_ms: int


type TransactionEvent = InitProducerId | AddPartitions | EndTxn | MarkersWritten | ExpireTransactionalId
