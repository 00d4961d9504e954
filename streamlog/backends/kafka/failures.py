"""Translate librdkafka errors to the same classes, codes and fields that an embedded cluster raises.

    broker errors   code > 0, Kafka's error code       --> errors.error_class
    local errors    code < 0, such as `_TRANSPORT`     --> the table below

The flags `retriable`, `fatal` and `indefinite` (the outcome is unknown) normally come from the error class.
In addition, `fatal` is true if librdkafka reports that the client is unusable, and `indefinite` is true for a
purged record that a broker may have received.

Source: librdkafka's rdkafka.h (rd_kafka_resp_err_t).
"""

from collections.abc import Mapping
from typing import Any, Final

from confluent_kafka import KafkaError, KafkaException

from streamlog.errors import (
    AuthenticationError,
    BufferExhaustedError,
    ClosedError,
    ConfigError,
    CorruptRecordError,
    GroupIdNotFoundError,
    IllegalStateError,
    LogTruncationError,
    NetworkError,
    OffsetOutOfRangeError,
    OutOfOrderSequenceError,
    ProducerFencedError,
    SaslAuthenticationError,
    StreamlogError,
    StreamlogTimeoutError,
    UnknownMemberIdError,
    UnknownServerError,
    UnknownTopicOrPartitionError,
    UnsupportedOperationError,
    error_class,
)

_LOCAL: Final[Mapping[int, type[StreamlogError]]] = {
    KafkaError._ALL_BROKERS_DOWN: NetworkError,
    KafkaError._ASSIGNMENT_LOST: UnknownMemberIdError,
    KafkaError._AUTHENTICATION: SaslAuthenticationError,
    KafkaError._AUTO_OFFSET_RESET: OffsetOutOfRangeError,
    KafkaError._BAD_COMPRESSION: CorruptRecordError,
    KafkaError._BAD_MSG: CorruptRecordError,
    KafkaError._DESTROY: ClosedError,
    KafkaError._DESTROY_BROKER: NetworkError,
    KafkaError._FENCED: ProducerFencedError,
    KafkaError._GAPLESS_GUARANTEE: OutOfOrderSequenceError,
    KafkaError._INVALID_ARG: ConfigError,
    KafkaError._LOG_TRUNCATION: LogTruncationError,
    KafkaError._MAX_POLL_EXCEEDED: UnknownMemberIdError,
    KafkaError._MSG_TIMED_OUT: StreamlogTimeoutError,
    KafkaError._NOT_IMPLEMENTED: UnsupportedOperationError,
    KafkaError._PURGE_INFLIGHT: ClosedError,
    KafkaError._PURGE_QUEUE: ClosedError,
    KafkaError._QUEUE_FULL: BufferExhaustedError,
    KafkaError._RESOLVE: NetworkError,
    KafkaError._SSL: AuthenticationError,
    KafkaError._STATE: IllegalStateError,
    KafkaError._TIMED_OUT: StreamlogTimeoutError,
    KafkaError._TIMED_OUT_QUEUE: StreamlogTimeoutError,
    KafkaError._TRANSPORT: NetworkError,
    KafkaError._UNKNOWN_GROUP: GroupIdNotFoundError,
    KafkaError._UNKNOWN_PARTITION: UnknownTopicOrPartitionError,
    KafkaError._UNKNOWN_TOPIC: UnknownTopicOrPartitionError,
    KafkaError._UNSUPPORTED_FEATURE: UnsupportedOperationError,
    KafkaError._WAIT_COORD: StreamlogTimeoutError,
}

_ADVICE: Final[Mapping[type[StreamlogError], str]] = {
    AuthenticationError: "check ssl.ca.location, and that security.protocol matches the broker's listener",
    SaslAuthenticationError: "check sasl.mechanism, sasl.username and sasl.password",
    UnknownTopicOrPartitionError: "create the topic first; cluster.topics lists the existing topics",
}


_FATAL: Final = (
    KafkaError.FENCED_INSTANCE_ID,
    KafkaError.GROUP_MAX_SIZE_REACHED,
    KafkaError.INVALID_GROUP_ID,
    KafkaError.UNRELEASED_INSTANCE_ID,
)
"""Fatal consumer errors. librdkafka identifies them only in the message text."""


def kafka_error_of(error: KafkaError | KafkaException) -> KafkaError:
    """Return the KafkaError inside a confluent-kafka exception."""
    if isinstance(error, KafkaException):
        found: KafkaError = error.args[0]
        return found
    return error


def translated(error: KafkaError | KafkaException, context: str, /, **facts: Any) -> StreamlogError:
    """Return the streamlog error that corresponds to a librdkafka error.

    Args:
        context: The beginning of the message, such as "topic 'orders' could not be created".
        facts: Attributes of the error.
    """
    cause = kafka_error_of(error)
    code = cause.code()
    if code == KafkaError._FATAL:
        code = next((known for known in _FATAL if KafkaError(known).str() in cause.str()), code)
    kind = error_class(code) if code > 0 else _LOCAL.get(code, UnknownServerError)
    if cause.fatal() and not kind.fatal:
        facts["fatal"] = True
    if code == KafkaError._PURGE_INFLIGHT:
        facts["indefinite"] = True
    message = f"{context}: {cause.str() or cause.name()}"
    advice = _ADVICE.get(kind)
    return kind(f"{message}; {advice}" if advice else message, kafka_error=cause.name(), **facts)
