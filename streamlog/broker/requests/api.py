"""The broker's API: Kafka's requests and responses as plain typed values.

In-process clients pass these values to a broker by method call, and the wire listener translates Kafka's
protocol into the same values. An in-process consumer and a real Kafka client can therefore be members of the
same group.

Group requests (JoinGroup, SyncGroup, Heartbeat, LeaveGroup, OffsetCommit, ...) are the events of
`core.group`, which `coordinator_api` re-exports. Requests from brokers to the controller and to each other
are in `controller.controller` and `replica_requests`, and streamlog's own `Commit` is in `commits`.
Reads (Fetch, ListOffsets, OffsetForLeaderEpoch) have
no request type because they run in the caller's thread and are never queued; see `reading` and
`serving_clients`.
"""

from typing import Any, Final

import msgspec

from streamlog.errors import StreamlogError
from streamlog.format.batch import Batch
lazy from streamlog.broker.requests.producer_identity import ProducerIdentity
lazy from streamlog.core.transaction.producer_state import ProducerState
lazy from streamlog.core.transaction.transaction_events import AddPartitions as AddPartitions
lazy from streamlog.core.transaction.transaction_events import EndTxn as EndTxn
lazy from streamlog.core.transaction.transaction_events import InitProducerId as InitProducerId
lazy from streamlog.core.transaction.transaction_events import MarkersWritten as MarkersWritten

LATEST: Final = -1
EARLIEST: Final = -2
MAX_TIMESTAMP: Final = -3


class Retrying(msgspec.Struct, frozen=True, gc=False):
    """The producer options that control retries. They are not part of Kafka's request."""

    delivery_timeout_ms: int = 120_000
    request_timeout_ms: int = 30_000
    retries: int = 2_147_483_647
    backoff_ms: int = 100
    backoff_max_ms: int = 1_000


class Produce(msgspec.Struct, frozen=True):
    """A request to append one batch per entry.

    All entries share one commit, but each succeeds or fails independently.

    Attributes:
        entries: Tuples of (topic, partition, sealed batch).
        acks: 0, 1 or -1 (all).
    """

    entries: list[tuple[str, int, Batch]]
    acks: int = -1
    timeout_ms: int = 30_000
    """The timeout for acks=all. After REQUEST_TIMED_OUT the records may still become readable."""
    retrying: Retrying | None = None
    transactional_id: str | None = None
    identity: "ProducerIdentity | None" = None
    """The identity of an idempotent in-process producer. Kafka clients set their own sequence numbers."""
    keeps_epoch: bool = False
    """Whether the client predates KIP-890, and so uses the same epoch for all its transactions."""
    verified: "dict[tuple[str, int], ProducerState | None] | None" = None
    """For a pre-KIP-890 client, its state in each partition before the coordinator verified the transaction.

    This serves as Kafka's VerificationGuard (see `producer_states.check_verified`).
    """
    joins_transaction: bool = False
    """Whether a guest, which knew of no replicas, left it to the leader to add the partitions."""
    client_times_ms: tuple[int, ...] = ()
    """The times by which a Kafka client may have dated its records, if a test has put the cluster ahead of them."""


class Produced(msgspec.Struct, frozen=True, omit_defaults=True):
    """The result of one entry of a `Produce` or a `Commit`."""

    base_offset: int
    log_append_time: int
    log_start_offset: int
    error: StreamlogError | None = None


class WriteMarkers(msgspec.Struct, frozen=True):
    """A request to end a producer's transaction in some partitions.

    The reply has one `Produced` per partition and is sent once the markers are replicated.
    """

    producer_id: int
    producer_epoch: int
    """The epoch of the transaction's records plus one (KIP-890)."""
    coordinator_epoch: int
    is_commit: bool
    partitions: list[tuple[str, int]]
    timeout_ms: int = 30_000
    keeps_epoch: bool = False
    """Whether `producer_epoch` was not bumped, and so equals the records' epoch (see `EndTxn`)."""


class CreateTopic(msgspec.Struct, frozen=True):
    """A request to create a topic.

    For `partitions` and `replication_factor`, -1 selects the cluster's default. An internal topic defaults to
    three replicas, or to one per broker if there are fewer brokers.
    """

    name: str
    partitions: int = -1
    replication_factor: int = -1
    config: dict[str, str] = {}
    assignments: dict[int, list[int]] | None = None
    """The replicas of each partition, as an alternative to `partitions` and `replication_factor`."""
    topic_id: str = ""
    """The id for the topic, by which a guest recognizes it after a lost response. Generated if empty."""


class DeleteTopic(msgspec.Struct, frozen=True):
    """A request to delete a topic. It is rejected for unknown and internal topics."""

    name: str
    topic_id: str = ""
    """If set, here and in other requests, the request is rejected for a newer topic of the same name."""


class CreatePartitions(msgspec.Struct, frozen=True):
    """A request to add partitions to a topic. `total` is the new count, not the increase."""

    name: str
    total: int
    assignments: list[list[int]] | None = None
    """The replicas of each new partition. If None, they are spread over the brokers."""
    topic_id: str = ""
    end_offsets: tuple[int, ...] = ()


class AlterTopicConfig(msgspec.Struct, frozen=True):
    """IncrementalAlterConfigs for one topic. A value of None resets the option."""

    name: str
    changes: dict[str, str | None]
    topic_id: str = ""


class AlterBrokerConfig(msgspec.Struct, frozen=True):
    """IncrementalAlterConfigs for one broker, or for all if `broker_id` is "". None resets an option."""

    broker_id: str
    changes: dict[str, str | None]


class DeleteRecords(msgspec.Struct, frozen=True):
    """A request to advance the log start offset to `before_offset` (-1 for the high watermark).

    The reply is the new log start offset. With several replicas, it is sent once all live replicas have
    reached that offset, and the request fails if that takes longer than `timeout_ms`.
    """

    topic: str
    partition: int
    before_offset: int
    timeout_ms: int = 30_000
    is_forced: bool = False
    """Whether to delete even from an event store or a compacted topic. For tests."""


class TruncateTail(msgspec.Struct, frozen=True):
    """A request to remove all records from `from_offset` on, as a follower does. For tests and repair."""

    topic: str
    partition: int
    from_offset: int


class CoordinatorRequest(msgspec.Struct, frozen=True):
    """An event for the coordinator's state machine with the given name."""

    name: str
    event: Any


class GroupRequest(CoordinatorRequest, frozen=True):
    """An event from `core.group.group_events` for one group."""


class TransactionRequest(CoordinatorRequest, frozen=True):
    """An event from `core.transaction.transaction_events` for one transactional id."""


class ShareRequest(CoordinatorRequest, frozen=True):
    """An event from `core.share.share_events` for one share group."""
