"""`StreamlogError` and the errors that have a Kafka error code. Import them from `streamlog.errors`.

1. `code` is Kafka's error code, or -1 if there is none. Each code is declared by one class and inherited by
   its subclasses.
2. `retriable`, `fatal` and `indefinite` are class attributes. They are declared in the class statement and
   inherited by subclasses. `streamlog.errors` explains their meaning.
3. `StreamlogError.__reduce__` handles all pickling. This works because no subclass defines `__init__`.

Authentication and authorization errors are in `errors.security`.

Source: Kafka's Errors.java (codes and retriability).
Not implemented: the codes for delegation tokens, telemetry and Raft voters. `error_class` maps them to
UnknownServerError.
"""

from typing import TYPE_CHECKING, Any, ClassVar
lazy import pickle as _pickle  # `import *` would resolve a public name
lazy from collections.abc import Sequence

_BY_CODE: dict[int, type[StreamlogError]] = {}
_RESERVED = frozenset({"args", "facts", "with_traceback", "add_note"})


class StreamlogError(Exception):
    """The base class of all streamlog errors."""

    __module__ = "streamlog.errors"

    code: ClassVar[int] = -1
    retriable: ClassVar[bool] = False
    fatal: ClassVar[bool] = False
    indefinite: ClassVar[bool] = False

    facts: dict[str, object]

    def __init_subclass__(
        cls,
        code: int | None = None,
        retriable: bool | None = None,
        fatal: bool | None = None,
        indefinite: bool | None = None,
    ) -> None:
        super().__init_subclass__()
        if cls.__module__.startswith("streamlog.errors."):
            # So that tracebacks, pickles and dead letters show the public module name.
            cls.__module__ = "streamlog.errors"
        if code is not None:
            cls.code = code
            _BY_CODE.setdefault(code, cls)
        if retriable is not None:
            cls.retriable = retriable
        if fatal is not None:
            cls.fatal = fatal
        if indefinite is not None:
            cls.indefinite = indefinite

    def __init__(self, message: str = "", /, **facts: object) -> None:
        super().__init__(message)
        self.facts = facts
        for name, fact in facts.items():
            if name in _RESERVED or name.startswith("__"):
                raise TypeError(f"{type(self).__name__}: a fact may not be called {name!r}")
            setattr(self, name, fact)

    def __str__(self) -> str:
        return str(self.args[0]) if self.args else ""

    if TYPE_CHECKING:
        # Each entry of `facts` is also an attribute, so type checkers must allow reading any attribute.
        def __getattr__(self, name: str) -> Any: ...

    def __reduce__(self) -> tuple[object, tuple[object, ...]]:
        state = {
            name: value for name, value in vars(self).items() if name not in self.facts and name != "facts"
        }
        return _rebuild, (type(self), str(self), _picklable(self.facts), _picklable(state))


def error_class(code: int) -> type[StreamlogError]:
    """Look up the exception class for a Kafka error code.

    Args:
        code: The error code.

    Returns:
        The class, or `UnknownServerError` if the code is unknown.

    Raises:
        ValueError: `code` is 0, which means "no error".
    """
    if code == 0:
        raise ValueError(
            "code 0 is Kafka's 'no error' and has no exception class; check for it before calling error_class()"
        )
    return _BY_CODE.get(code, UnknownServerError)


def _rebuild(
    cls: type[StreamlogError], message: str, facts: dict[str, object], state: dict[str, object]
) -> StreamlogError:
    error = cls.__new__(cls)
    StreamlogError.__init__(error, message, **facts)
    vars(error).update(state)
    return error


def _picklable(values: dict[str, object]) -> dict[str, object]:
    safe: dict[str, object] = {}
    for name, value in values.items():
        try:
            _pickle.dumps(value)
        except Exception:  # a third-party __reduce__ may raise anything; the error must still be pickled
            safe[name] = repr(value)
        else:
            safe[name] = value
    return safe


# Kafka's errors, by code. -----------------------------------------------------------------------


class UnknownServerError(StreamlogError, RuntimeError, code=-1):
    """The broker encountered an unexpected error."""


class OffsetOutOfRangeError(StreamlogError, LookupError, code=1):
    """The offset is before the start or past the end of the log."""

    topic: str | None = None
    partition: int | None = None
    offset: int | None = None
    log_start_offset: int | None = None
    log_end_offset: int | None = None


class CorruptRecordError(StreamlogError, ValueError, code=2, retriable=True):
    """A batch failed its CRC check or is inconsistent with its header. None of its records were used."""


class UnknownTopicOrPartitionError(StreamlogError, LookupError, code=3, retriable=True):
    """The topic or partition does not exist."""


class LeaderNotAvailableError(StreamlogError, code=5, retriable=True):
    """The partition has no leader until an election completes or a broker comes back."""


class NotLeaderOrFollowerError(StreamlogError, code=6, retriable=True):
    """This broker is not the partition's leader."""


class StreamlogTimeoutError(StreamlogError, TimeoutError, code=7, retriable=True, indefinite=True):
    """The request timed out (Kafka's REQUEST_TIMED_OUT). A write may still have reached the leader's log."""


class BrokerNotAvailableError(StreamlogError, code=8):
    """The broker is not running or cannot be reached."""


class ReplicaNotAvailableError(StreamlogError, code=9, retriable=True):
    """The broker does not currently have a replica of the partition."""


class RecordTooLargeError(StreamlogError, ValueError, code=10):
    """The record exceeds `max_request_size` or the topic's `max.message.bytes` (Kafka's MESSAGE_TOO_LARGE).

    Nothing was written.
    """


class OffsetMetadataTooLargeError(StreamlogError, ValueError, code=12):
    """The metadata committed with an offset is longer than `offset.metadata.max.bytes`."""


class NetworkError(StreamlogError, ConnectionError, code=13, retriable=True, indefinite=True):
    """The connection was lost before a response arrived. A write may have succeeded."""


class CoordinatorLoadInProgressError(StreamlogError, code=14, retriable=True):
    """The coordinator is still loading its state."""


class CoordinatorNotAvailableError(StreamlogError, code=15, retriable=True):
    """The coordinator's partition currently has no leader."""


class NotCoordinatorError(StreamlogError, code=16, retriable=True):
    """This broker is not the coordinator of the group or transaction."""


class InvalidTopicError(StreamlogError, ValueError, code=17):
    """The topic name is invalid, or it names an internal topic that clients cannot write to."""


class RecordListTooLargeError(StreamlogError, ValueError, code=18):
    """The batch exceeds the maximum size that a log accepts."""


class NotEnoughReplicasError(StreamlogError, code=19, retriable=True):
    """There are fewer in-sync replicas than `min.insync.replicas` for `acks="all"`. Nothing was written."""


class NotEnoughReplicasAfterAppendError(StreamlogError, code=20, retriable=True, indefinite=True):
    """The records were appended, but the number of in-sync replicas then fell below `min.insync.replicas`."""


class InvalidRequiredAcksError(StreamlogError, ValueError, code=21):
    """The value of `acks` is not `"all"` (-1), 0 or 1."""


class IllegalGenerationError(StreamlogError, code=22):
    """The member's generation is outdated because the group has rebalanced."""


class InconsistentGroupProtocolError(StreamlogError, ValueError, code=23):
    """The member has no assignor in common with the other members of the group."""


class InvalidGroupIdError(StreamlogError, ValueError, code=24):
    """The operation requires a group id, but it is missing or empty."""


class UnknownMemberIdError(StreamlogError, LookupError, code=25):
    """The coordinator does not know this member, whose session may have expired."""


class InvalidSessionTimeoutError(StreamlogError, ValueError, code=26):
    """`session_timeout_ms` is outside `group.min.session.timeout.ms` to `group.max.session.timeout.ms`."""


class RebalanceInProgressError(StreamlogError, code=27):
    """The group is rebalancing."""


class InvalidCommitOffsetSizeError(StreamlogError, ValueError, code=28):
    """The commit is too large to be stored in the offsets topic."""


class InvalidTimestampError(StreamlogError, ValueError, code=32):
    """The timestamp violates `message.timestamp.before.max.ms` or `message.timestamp.after.max.ms`."""

    record_indexes: Sequence[int] = ()  # positions of the invalid records in the rejected batch


class UnsupportedVersionError(StreamlogError, code=35, fatal=True):
    """The peer does not support this version of the request."""


class TopicAlreadyExistsError(StreamlogError, ValueError, code=36):
    """The topic already exists."""


class InvalidPartitionsError(StreamlogError, ValueError, code=37):
    """The number of partitions is below 1, or does not exceed the current number when adding partitions."""


class InvalidReplicationFactorError(StreamlogError, ValueError, code=38):
    """The replication factor is below 1 or above the number of brokers."""


class InvalidReplicaAssignmentError(StreamlogError, ValueError, code=39):
    """The replica assignment contains unknown or duplicate brokers, or omits partitions."""


class ConfigError(StreamlogError, ValueError, code=40):
    """An option is unknown, has the wrong type or is out of range (Kafka's INVALID_CONFIG)."""

    option: str | None = None
    value: object = None
    allowed: str | None = None
    suggestion: str | None = None


InvalidConfigError = ConfigError  # Kafka's name for this error


class NotControllerError(StreamlogError, code=41, retriable=True):
    """This broker is not the active controller."""


class InvalidRequestError(StreamlogError, ValueError, code=42):
    """The request is inconsistent or violates the protocol."""


class UnsupportedForMessageFormatError(StreamlogError, code=43):
    """The batch's message format does not support the operation."""


class PolicyViolationError(StreamlogError, ValueError, code=44):
    """The topic's policy forbids the operation, such as deleting records from a compact-only topic."""


class OutOfOrderSequenceError(StreamlogError, code=45):
    """An idempotent producer's batch is out of sequence because an earlier one is missing.

    Nothing was written.
    """


class DuplicateSequenceError(StreamlogError, code=46):
    """The batch was already appended, but its offset is no longer known."""


class InvalidProducerEpochError(StreamlogError, code=47):
    """A write has an outdated producer epoch.

    Either its transaction has ended, for example by timing out, or a newer producer has taken over the
    `transactional_id`.
    """


class InvalidTxnStateError(StreamlogError, RuntimeError, code=48):
    """The transaction is not in a state that allows this operation."""


class InvalidProducerIdMappingError(StreamlogError, code=49):
    """The producer id does not match the one assigned to the transactional id."""


class InvalidTransactionTimeoutError(StreamlogError, ValueError, code=50):
    """`transaction_timeout_ms` is above the cluster's `transaction.max.timeout.ms`."""


class ConcurrentTransactionsError(StreamlogError, code=51, retriable=True):
    """The previous transaction is still being completed."""


class TransactionCoordinatorFencedError(StreamlogError, code=52):
    """This transaction coordinator was replaced by a newer one and must stop."""


class OperationNotAttemptedError(StreamlogError, code=55):
    """The operation was not attempted because another part of the same request failed."""


class ReassignmentInProgressError(StreamlogError, code=60):
    """The partition is being reassigned. Wait for the reassignment to finish, or cancel it."""


class UnknownProducerIdError(StreamlogError, LookupError, code=59):
    """The partition no longer has state for this producer id, because its records have expired."""


class NonEmptyGroupError(StreamlogError, code=68):
    """The operation requires an empty group, but the group has members."""


class GroupIdNotFoundError(StreamlogError, LookupError, code=69):
    """The group does not exist."""


class FetchSessionIdNotFoundError(StreamlogError, LookupError, code=70, retriable=True):
    """The broker has evicted this fetch session. Start a new one."""


class InvalidFetchSessionEpochError(StreamlogError, code=71, retriable=True):
    """The fetch session's epoch is not the expected next one."""


class TopicDeletionDisabledError(StreamlogError, code=73):
    """Topics cannot be deleted because `delete.topic.enable` is false."""


class FencedLeaderEpochError(StreamlogError, code=74, retriable=True):
    """The request's leader epoch is older than the broker's."""


class UnknownLeaderEpochError(StreamlogError, code=75, retriable=True):
    """The request's leader epoch is newer than the broker's. Retry after the broker has caught up."""


class UnsupportedCompressionTypeError(StreamlogError, ValueError, code=76):
    """The compression codec is unknown, or its library (in the `kafka` extra) is not installed."""


class StaleBrokerEpochError(StreamlogError, code=77):
    """The message comes from an earlier registration of the broker."""


class OffsetNotAvailableError(StreamlogError, code=78, retriable=True):
    """The newly elected leader does not know its high watermark yet."""


class MemberIdRequiredError(StreamlogError, code=79):
    """The member must rejoin with the member id from the response."""

    member_id: str | None = None


class PreferredLeaderNotAvailableError(StreamlogError, code=80):
    """The preferred replica is down or not in sync."""


class GroupMaxSizeReachedError(StreamlogError, code=81, fatal=True):
    """The group already has `group.max.size` members."""


class FencedInstanceIdError(StreamlogError, code=82, fatal=True):
    """Another member with the same `group_instance_id` has replaced this one."""


STALE_MEMBER_ERRORS = (UnknownMemberIdError, IllegalGenerationError, FencedInstanceIdError)
"""The errors with which a coordinator rejects the offsets of a member that is not in the group's current generation."""
MEMBERSHIP_ERRORS = (*STALE_MEMBER_ERRORS, RebalanceInProgressError)
"""The errors with which it rejects offsets because the group has changed, or is changing."""


class EligibleLeadersNotAvailableError(StreamlogError, code=83):
    """No replica is eligible to become the leader."""


class ElectionNotNeededError(StreamlogError, code=84):
    """The partition already has the requested leader."""


class NoReassignmentInProgressError(StreamlogError, LookupError, code=85):
    """The partition is not being reassigned."""


class GroupSubscribedToTopicError(StreamlogError, code=86):
    """The offsets cannot be deleted because members of the group are subscribed to the topic."""


class InvalidRecordError(StreamlogError, ValueError, code=87):
    """A record in the batch is invalid for the topic, such as a record without a key in a compacted topic.

    No record of the batch was written.
    """

    record_indexes: Sequence[int] = ()  # positions of the invalid records in the batch


class UnstableOffsetCommitError(StreamlogError, code=88, retriable=True):
    """The committed offset is part of an open transaction."""


class ThrottlingQuotaExceededError(StreamlogError, code=89, retriable=True):
    """The client has exceeded its quota. Wait, and then retry."""


class ProducerFencedError(StreamlogError, code=90, fatal=True):
    """A newer producer with the same `transactional_id` has replaced this one."""


class ResourceNotFoundError(StreamlogError, LookupError, code=91):
    """The requested resource does not exist."""


class InvalidUpdateVersionError(StreamlogError, code=95):
    """The leader's proposed change is based on an outdated version of the partition's state."""


class UnknownTopicIdError(StreamlogError, LookupError, code=100, retriable=True):
    """No topic has this id. The topic was deleted, and may have been recreated with a new id."""


class DuplicateBrokerRegistrationError(StreamlogError, code=101):
    """A broker with this id is already registered and has an active session."""


class BrokerIdNotRegisteredError(StreamlogError, LookupError, code=102):
    """No broker with this id is registered."""


class InconsistentTopicIdError(StreamlogError, code=103, retriable=True):
    """The log on disk belongs to a different topic id."""


class InconsistentClusterIdError(StreamlogError, code=104):
    """The message comes from a different cluster."""


class TransactionalIdNotFoundError(StreamlogError, LookupError, code=105):
    """The transactional id does not exist."""


class FetchSessionTopicIdError(StreamlogError, code=106, retriable=True):
    """The fetch session mixes topic names and topic ids."""


class IneligibleReplicaError(StreamlogError, code=107):
    """A proposed in-sync replica is fenced or shutting down."""


class NewLeaderElectedError(StreamlogError, code=108):
    """The partition change was applied, and it resulted in the election of a different leader."""


class FencedMemberEpochError(StreamlogError, code=110):
    """The member's epoch does not match the group's. The member must give up its partitions and rejoin."""


class UnreleasedInstanceIdError(StreamlogError, code=111):
    """Another active member is still using this `group_instance_id`."""


class UnsupportedAssignorError(StreamlogError, ValueError, code=112):
    """The group coordinator does not support the requested assignor."""


class StaleMemberEpochError(StreamlogError, code=113):
    """The member's epoch is outdated. It must first get the new epoch through a heartbeat."""


class TransactionAbortableError(StreamlogError, code=120):
    """The transaction cannot commit, for example because a record failed or the transaction timed out.

    The producer remains usable.
    """


class InvalidRecordStateError(StreamlogError, code=121):
    """This share consumer has not acquired the record."""


class ShareSessionNotFoundError(StreamlogError, LookupError, code=122, retriable=True):
    """The share session does not exist on this broker."""


class InvalidShareSessionEpochError(StreamlogError, code=123, retriable=True):
    """The share session's epoch is not the expected next one."""


class FencedStateEpochError(StreamlogError, code=124):
    """A newer owner has taken over the share group's state."""


class InvalidRegularExpressionError(StreamlogError, ValueError, code=128):
    """The pattern is not a valid or supported regular expression."""


class ShareSessionLimitReachedError(StreamlogError, code=133, retriable=True):
    """The broker has reached its limit of share sessions."""
