"""Translation of librdkafka errors to streamlog exceptions."""

import pickle

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

from confluent_kafka import KafkaError, KafkaException

from streamlog import errors
from streamlog.backends.kafka.connection import Connection
from streamlog.backends.kafka.failures import translated

LOCAL = {
    KafkaError._ALL_BROKERS_DOWN: errors.NetworkError,
    KafkaError._AUTHENTICATION: errors.SaslAuthenticationError,
    KafkaError._BAD_COMPRESSION: errors.CorruptRecordError,
    KafkaError._BAD_MSG: errors.CorruptRecordError,
    KafkaError._FENCED: errors.ProducerFencedError,
    KafkaError._INVALID_ARG: errors.ConfigError,
    KafkaError._MSG_TIMED_OUT: errors.StreamlogTimeoutError,
    KafkaError._QUEUE_FULL: errors.BufferExhaustedError,
    KafkaError._SSL: errors.AuthenticationError,
    KafkaError._TRANSPORT: errors.NetworkError,
    KafkaError._UNDERFLOW: errors.UnknownServerError,
    KafkaError._UNKNOWN_TOPIC: errors.UnknownTopicOrPartitionError,
}


@pytest.mark.parametrize(("code", "kind"), LOCAL.items(), ids=lambda one: str(one))
def test_local_errors_map_to_streamlog_errors(code: int, kind: type[errors.StreamlogError]) -> None:
    error = translated(KafkaError(code, "why"), "nothing was done", topic="t")
    assert type(error) is kind and str(error).startswith("nothing was done: why") and error.topic == "t"


def test_broker_errors_keep_their_kafka_code() -> None:
    for name, code in vars(KafkaError).items():
        if not name.startswith("_") and isinstance(code, int) and code > 0:
            error = translated(KafkaException(KafkaError(code)), "asked")
            assert error.code in (code, -1), name
            assert error.kafka_error == KafkaError(code).name()


def test_fatal_flag_is_preserved() -> None:
    error = translated(KafkaError(KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER, "gap", fatal=True), "sent")
    assert error.fatal and not errors.OutOfOrderSequenceError.fatal
    assert pickle.loads(pickle.dumps(error)).fatal


def test_purged_in_flight_record_may_have_been_written() -> None:
    queued, on_its_way = (
        translated(KafkaError(code), "given up")
        for code in (KafkaError._PURGE_QUEUE, KafkaError._PURGE_INFLIGHT)
    )
    assert type(queued) is type(on_its_way) is errors.ClosedError
    assert on_its_way.indefinite and not queued.indefinite


def test_authentication_error_suggests_a_fix() -> None:
    error = translated(KafkaError(KafkaError._AUTHENTICATION, "no"), "no connection")
    assert "sasl.username" in str(error) and isinstance(error, PermissionError)


def test_summary_that_all_brokers_are_down_does_not_hide_the_cause() -> None:
    connection = Connection("127.0.0.1:1", {}, 1000, {})
    report = connection.create_client(dict, {})["error_cb"]  # no client is created, so nothing connects
    summary, timeout = (
        KafkaError(KafkaError._ALL_BROKERS_DOWN, "1/1 are down"),
        KafkaError(KafkaError._TIMED_OUT),
    )
    report(summary)
    assert "1/1 are down" in str(connection.translated(timeout, "no response"))
    report(KafkaError(KafkaError._TRANSPORT, "SSL handshake failed")), report(summary)
    assert "SSL handshake failed" in str(connection.translated(timeout, "no response"))
