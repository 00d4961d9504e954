"""The exceptions that streamlog raises. All of them derive from `StreamlogError`.

```text
StreamlogError
  Kafka protocol       OffsetOutOfRangeError (1) ... ShareSessionLimitReachedError (133)
  security             SaslAuthenticationError (58), TopicAuthorizationError (29), ...
  usage                ConfigError (40), SerializationError, DeserializationError, ClosedError,
                       UnknownNameError, IllegalStateError, ReentrantCallError, ForeignThreadError,
                       DamagedFileError, UnsupportedOperationError
  producer, consumer   DeliveryError, BufferExhaustedError, ProducerBusyError, CommitFailedError,
                       NoOffsetForPartitionError, LogTruncationError, RowConflictError
  event stores         VersionConflictError
  listener             ListenerError
  simulation           SimulationStalledError
  streams, SQL         StreamProcessingError, TopologyChangedError, SqlError, QueryCancelledError
  connectors           ConnectorError
  schema registry      SchemaRegistryError (InvalidSchemaError, IncompatibleSchemaError,
                       SchemaNotFoundError, SchemaRegistryUnavailableError)
  storage              StorageError (ClusterLockedError, ReadOnlyError, DiskFullError, StoreFullError,
                       ReadersFullError, CorruptStoreError, UnsupportedFormatError,
                       NetworkFileSystemError, NotAStreamlogDirectoryError (StaleDirectoryError)),
                       StoreForkedError
```

Four class attributes help you decide how to handle an error:

- `code` is Kafka's error code, or -1 if there is none.
- `retriable` means that the same call may succeed later.
- `fatal` means that the object is no longer usable. Close it and create a new one.
- `indefinite` means that the write may have happened, so only an idempotent producer can safely retry it.

Details are available as attributes and in the `facts` dictionary. For example, `OffsetOutOfRangeError("...",
topic="orders", offset=7).offset` is 7. A detail with the name of a class attribute, such as
`indefinite=False`, overrides that attribute for one error.

Where a built-in exception fits, such as `ValueError`, `LookupError`, `TimeoutError` or `OSError`, the class
also derives from it. No class derives from `KeyError`.

Errors can be pickled with their message, details and notes. As usual in Python, the cause is not preserved. A
detail that cannot be pickled is replaced by its `repr`.
"""

import errno
from collections.abc import Sequence

# These two modules define most of the names in `__all__`.
from streamlog.errors.protocol import *
from streamlog.errors.schemas import (
    IncompatibleSchemaError,
    InvalidSchemaError,
    SchemaNotFoundError,
    SchemaRegistryError,
    SchemaRegistryUnavailableError,
)
from streamlog.errors.security import *
lazy from streamlog.record import Record

# Usage errors. ----------------------------------------------------------------------------------


class SerializationError(StreamlogError, ValueError):
    """A key or value could not be serialized. Nothing was sent."""

    topic: str | None = None


class DeserializationError(StreamlogError, ValueError):
    """A record could not be deserialized. The consumer's position is unchanged."""

    topic: str | None = None
    partition: int | None = None
    offset: int | None = None
    next_offset: int | None = None
    record: Record | None = None  # with its key and value as bytes


class ClosedError(StreamlogError, RuntimeError, fatal=True):
    """The object has already been closed."""


class UnknownNameError(StreamlogError, AttributeError):
    """The method or property does not exist in streamlog."""

    suggestion: str | None = None


class IllegalStateError(StreamlogError, RuntimeError):
    """The call is not allowed in the current state, such as `assign` after `subscribe`."""


class ReentrantCallError(StreamlogError, RuntimeError):
    """A signal handler, finalizer or logging handler interrupted streamlog and made a blocking call."""


class ForeignThreadError(StreamlogError, RuntimeError):
    """A thread outside the simulation called a simulated cluster."""


class DamagedFileError(StreamlogError, OSError):
    """An input file has corrupt or truncated compressed data, or text that is invalid in its encoding."""

    path: str | None = None


class UnsupportedOperationError(StreamlogError, NotImplementedError):
    """The operation is not supported by streamlog or by this backend."""


# Producer and consumer errors. ------------------------------------------------------------------


class ListenerError(StreamlogError, OSError):
    """The Kafka listener could not start: the address is unavailable, or is public without authentication."""


class DeliveryError(StreamlogError, RuntimeError, indefinite=True):
    """Some sends failed, and their futures were never checked.

    The first failure is the cause of this error, and `failed` contains the records.
    """

    count: int = 0
    failed: Sequence[Record] = ()


class BufferExhaustedError(StreamlogTimeoutError, indefinite=False):
    """The producer's buffer stayed full for `max_block_ms`. The record was not accepted."""


class ProducerBusyError(StreamlogTimeoutError, IllegalStateError, indefinite=False):
    """Other threads or tasks kept a transaction open for `max_block_ms`. This transaction did not begin."""


class CommitFailedError(StreamlogError, RuntimeError):
    """The commit failed because the group rebalanced without this consumer."""


class VersionConflictError(StreamlogError, RuntimeError):
    """The key of an event store does not have the expected version, so nothing was appended.

    `actual` is the version that the key had.
    """

    expected: int = 0
    actual: int = 0


class RowConflictError(TransactionAbortableError, retriable=True):
    """A transaction was aborted, because it sent a row that another writer had changed since its `get`.

    Run the transaction again.
    """


class JobFailedError(StreamlogError):
    """The error in the dead letter of a job that ended without an exception, as when its lock expired."""


class LogTruncationError(OffsetOutOfRangeError):
    """An unclean leader election removed records that this consumer had already read (KIP-320).

    `next_offset` is the offset at which the logs diverge.
    """

    next_offset: int | None = None


class NoOffsetForPartitionError(StreamlogError, LookupError):
    """The partition has no committed offset, and `auto_offset_reset` is `"none"`."""

    topic: str | None = None
    partition: int | None = None


class SimulationStalledError(StreamlogError, RuntimeError):
    """The simulation is stuck: all actors are blocked and only periodic timers fire.

    The message lists what each actor is waiting for.
    """


class StreamProcessingError(StreamlogError, RuntimeError):
    """A step of a streams application failed on a record. None of that step's output was written."""

    topic: str | None = None
    partition: int | None = None
    offset: int | None = None


class TopologyChangedError(StreamlogError, RuntimeError):
    """A streams application cannot resume from its stored state. The message says why, and what to do."""

    store: str | None = None


class BenchmarkError(StreamlogError, RuntimeError):
    """A pipeline could not be measured, or two benchmarks cannot be compared."""


class ConnectorError(StreamlogError, RuntimeError):
    """A connector has failed and remains stopped until it is restarted."""

    connector: str = ""


class SqlError(StreamlogError, ValueError):
    """A SQL statement is invalid or cannot be executed."""

    line: int | None = None
    column: int | None = None


class QueryCancelledError(StreamlogError):
    """A SQL statement was stopped through its `Cancellation`."""


# Storage errors. --------------------------------------------------------------------------------


class StorageError(StreamlogError, OSError):
    """A file system or LMDB operation failed. The requested change was not stored."""


class KafkaStorageError(StorageError, code=56, retriable=True, indefinite=True):
    """The broker's storage has failed. Another replica may be able to serve the request."""


class ClusterLockedError(StorageError, BlockingIOError):
    """Another process has the directory open for writing."""

    errno = errno.EAGAIN
    pid: int | None = None
    path: str | None = None


class ReadOnlyError(StorageError, PermissionError):
    """The cluster was opened with `mode="r"`, or the directory is not writable."""

    errno = errno.EACCES


class DiskFullError(StorageError):
    """The disk is full. The write did not happen, and earlier data is intact."""

    errno = errno.ENOSPC


class StoreFullError(StorageError):
    """The store has reached `disk_bytes_max` or the LMDB map size, and nothing was written."""

    errno = errno.ENOSPC
    reader_pid: int | None = None
    """The process whose open snapshot prevents space from being reused, or `None` if data fills the store."""


class ReadersFullError(StorageError, retriable=True):
    """All `max_readers` reader slots are in use, even after releasing stale ones."""

    errno = errno.EAGAIN


class CorruptStoreError(StorageError, fatal=True):
    """The store's files are corrupt."""


class UnsupportedFormatError(StorageError, fatal=True):
    """The directory was written by a newer version of streamlog and was left unchanged."""


class NetworkFileSystemError(StorageError):
    """The directory is on a network file system, where LMDB is unsafe."""


class NotAStreamlogDirectoryError(StorageError):
    """The path contains something other than a streamlog cluster. It was left unchanged."""


class StaleDirectoryError(NotAStreamlogDirectoryError):
    """The directory was deleted, moved or replaced while it was open."""


class StoreForkedError(StreamlogError, RuntimeError, fatal=True):
    """This process was forked, and cannot use a store, client or lock that it inherited."""


__all__ = [
    "AuthenticationError",
    "AuthorizationError",
    "BenchmarkError",
    "BrokerIdNotRegisteredError",
    "BrokerNotAvailableError",
    "BufferExhaustedError",
    "ClosedError",
    "ClusterAuthorizationError",
    "ClusterLockedError",
    "CommitFailedError",
    "ConcurrentTransactionsError",
    "ConfigError",
    "ConnectorError",
    "CoordinatorLoadInProgressError",
    "CoordinatorNotAvailableError",
    "CorruptRecordError",
    "CorruptStoreError",
    "DamagedFileError",
    "DeliveryError",
    "DeserializationError",
    "DiskFullError",
    "DuplicateBrokerRegistrationError",
    "DuplicateResourceError",
    "DuplicateSequenceError",
    "ElectionNotNeededError",
    "EligibleLeadersNotAvailableError",
    "FencedInstanceIdError",
    "FencedLeaderEpochError",
    "FencedMemberEpochError",
    "FencedStateEpochError",
    "FetchSessionIdNotFoundError",
    "FetchSessionTopicIdError",
    "ForeignThreadError",
    "GroupAuthorizationError",
    "GroupIdNotFoundError",
    "GroupMaxSizeReachedError",
    "GroupSubscribedToTopicError",
    "IllegalGenerationError",
    "IllegalSaslStateError",
    "IllegalStateError",
    "IncompatibleSchemaError",
    "InconsistentClusterIdError",
    "InconsistentGroupProtocolError",
    "InconsistentTopicIdError",
    "IneligibleReplicaError",
    "InvalidCommitOffsetSizeError",
    "InvalidConfigError",
    "InvalidFetchSessionEpochError",
    "InvalidGroupIdError",
    "InvalidPartitionsError",
    "InvalidProducerEpochError",
    "InvalidProducerIdMappingError",
    "InvalidRecordError",
    "InvalidRecordStateError",
    "InvalidRegularExpressionError",
    "InvalidReplicaAssignmentError",
    "InvalidReplicationFactorError",
    "InvalidRequestError",
    "InvalidRequiredAcksError",
    "InvalidSchemaError",
    "InvalidSessionTimeoutError",
    "InvalidShareSessionEpochError",
    "InvalidTimestampError",
    "InvalidTopicError",
    "InvalidTransactionTimeoutError",
    "InvalidTxnStateError",
    "InvalidUpdateVersionError",
    "JobFailedError",
    "KafkaStorageError",
    "LeaderNotAvailableError",
    "ListenerError",
    "LogTruncationError",
    "MemberIdRequiredError",
    "NetworkError",
    "NetworkFileSystemError",
    "NewLeaderElectedError",
    "NoOffsetForPartitionError",
    "NoReassignmentInProgressError",
    "NonEmptyGroupError",
    "NotAStreamlogDirectoryError",
    "NotControllerError",
    "NotCoordinatorError",
    "NotEnoughReplicasAfterAppendError",
    "NotEnoughReplicasError",
    "NotLeaderOrFollowerError",
    "OffsetMetadataTooLargeError",
    "OffsetNotAvailableError",
    "OffsetOutOfRangeError",
    "OperationNotAttemptedError",
    "OutOfOrderSequenceError",
    "PolicyViolationError",
    "PreferredLeaderNotAvailableError",
    "ProducerBusyError",
    "ProducerFencedError",
    "QueryCancelledError",
    "ReadOnlyError",
    "ReadersFullError",
    "ReassignmentInProgressError",
    "RebalanceInProgressError",
    "RecordListTooLargeError",
    "RecordTooLargeError",
    "ReentrantCallError",
    "ReplicaNotAvailableError",
    "ResourceNotFoundError",
    "RowConflictError",
    "SaslAuthenticationError",
    "SchemaNotFoundError",
    "SchemaRegistryError",
    "SchemaRegistryUnavailableError",
    "SecurityDisabledError",
    "SerializationError",
    "ShareSessionLimitReachedError",
    "ShareSessionNotFoundError",
    "SimulationStalledError",
    "SqlError",
    "StaleBrokerEpochError",
    "StaleDirectoryError",
    "StaleMemberEpochError",
    "StorageError",
    "StoreForkedError",
    "StoreFullError",
    "StreamProcessingError",
    "StreamlogError",
    "StreamlogTimeoutError",
    "ThrottlingQuotaExceededError",
    "TopicAlreadyExistsError",
    "TopicAuthorizationError",
    "TopicDeletionDisabledError",
    "TopologyChangedError",
    "TransactionAbortableError",
    "TransactionCoordinatorFencedError",
    "TransactionalIdAuthorizationError",
    "TransactionalIdNotFoundError",
    "UnacceptableCredentialError",
    "UnknownLeaderEpochError",
    "UnknownMemberIdError",
    "UnknownNameError",
    "UnknownProducerIdError",
    "UnknownServerError",
    "UnknownTopicIdError",
    "UnknownTopicOrPartitionError",
    "UnreleasedInstanceIdError",
    "UnstableOffsetCommitError",
    "UnsupportedAssignorError",
    "UnsupportedCompressionTypeError",
    "UnsupportedForMessageFormatError",
    "UnsupportedFormatError",
    "UnsupportedOperationError",
    "UnsupportedSaslMechanismError",
    "UnsupportedVersionError",
    "VersionConflictError",
    "error_class",
]
