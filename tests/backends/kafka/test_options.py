"""Options that are passed to librdkafka, and options that are rejected first. No broker is needed."""

import ctypes
import logging
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import confluent_kafka
from confluent_kafka import Consumer, KafkaException, Producer

import streamlog
from streamlog.backends.kafka.options import (
    CONNECTION,
    KafkaConsumerConfig,
    KafkaProducerConfig,
    connection_options,
    consumer_options,
    is_cooperative,
    producer_options,
)
from streamlog.client.services.topic_options import topic_overrides
from streamlog.errors import ConfigError, UnsupportedOperationError

NOWHERE = {"bootstrap.servers": "127.0.0.1:1", "log_level": 0}
NOT_IN_ITS_TABLE = {"error_cb", "logger", "oauth_cb", "stats_cb", "throttle_cb"}  # handled by confluent-kafka


@pytest.mark.parametrize("name", sorted(CONNECTION - NOT_IN_ITS_TABLE))
def test_librdkafka_knows_every_connection_option(name: str) -> None:
    try:
        Producer({**NOWHERE, name: "no such value"})
    except KafkaException as error:
        assert "No such configuration property" not in error.args[0].str()


@pytest.fixture(scope="session")
def every_option(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    """The names of all options that the installed librdkafka reports."""
    found = list(Path(confluent_kafka.__file__).parents[1].glob("confluent_kafka.libs/librdkafka*"))
    if not found:
        pytest.skip("confluent-kafka is not a wheel with a librdkafka of its own here")
    library, c = ctypes.CDLL(str(found[0])), ctypes.CDLL(None)
    c.fopen.restype = ctypes.c_void_p
    path = tmp_path_factory.mktemp("librdkafka") / "options"
    file = ctypes.c_void_p(c.fopen(str(path).encode(), b"w"))
    library.rd_kafka_conf_properties_show(file)
    c.fclose(file)
    rows = [line.split("|") for line in path.read_text().splitlines()]
    return sorted({row[0].strip() for row in rows if len(row) > 5 and row[1].strip() in ("*", "P", "C")})


ROLES: list[type[Any]] = [KafkaProducerConfig, KafkaConsumerConfig]


def is_streamlog_option(name: str) -> bool:
    """Return whether streamlog's producer or consumer defines an option with this name."""
    known = 0
    for role in ROLES:
        with suppress(ConfigError):
            known += len(role.dotted_names([name]))
    return known > 0


@pytest.mark.parametrize("role", ROLES)
def test_no_librdkafka_option_is_silently_ignored(
    every_option: list[str], role: type[Any], caplog: pytest.LogCaptureFixture
) -> None:
    assert len(every_option) > 150
    with caplog.at_level(logging.DEBUG, "streamlog"):
        for name in every_option:
            if name in CONNECTION:
                assert role.from_options({}, {name: "classic"}).librdkafka == {name: "classic"}
                continue
            with pytest.raises(
                ConfigError
            ) as caught:  # streamlog's options reject the value; all others reject the name
                role.from_options({}, {name: object()})
            assert caught.value.suggestion or is_streamlog_option(name), name
    assert caplog.text == ""


def test_consumer_protocol_is_an_option_of_one_consumer() -> None:
    config = KafkaConsumerConfig.from_options({"group_protocol": "consumer"})
    assert is_cooperative(config) and consumer_options(config)["group.remote.assignor"] == "range"
    changed = config.replaced({"partition_assignment_strategy": "roundrobin", "client_id": "me"})
    assert consumer_options(changed)["group.remote.assignor"] == "uniform"
    with pytest.raises(ConfigError, match="the broker sets it"):
        config.replaced({"session_timeout_ms": 10_000})
    with pytest.raises(ConfigError, match="'classic' or 'consumer'"):
        KafkaConsumerConfig.from_options({"group_protocol": "share"})
    with pytest.raises(ConfigError, match="whole connection"):
        connection_options({"group_protocol": "consumer"}, None)


@pytest.mark.parametrize(
    ("name", "instead"),
    [
        ("sasl_pasword", "sasl_password"),
        ("sasl.jaas.config", "sasl_username"),
        ("ssl_cafile", "ssl_ca_location"),
        ("ssl.truststore.location", "ssl_ca_location"),
        ("bootstrap.servers", "kafka://host:port"),
        ("message_max_bytes", "max_request_size"),
    ],
)
def test_option_names_of_other_clients_are_rejected_with_a_suggestion(name: str, instead: str) -> None:
    for role in ROLES:
        with pytest.raises(ConfigError, match="unknown option") as caught:
            role.from_options({name: "hunter2"})
        assert instead in str(caught.value) and "hunter2" not in str(caught.value)


def test_lists_are_joined_with_librdkafkas_separators() -> None:
    given = {
        "debug": ["broker", "topic"],
        "ssl_curves_list": ("X25519", "P-256"),
        "sasl_oauthbearer_scope": ["read", "write"],
    }
    joined = {
        "debug": "broker,topic",
        "ssl.curves.list": "X25519:P-256",
        "sasl.oauthbearer.scope": "read write",
    }
    assert connection_options(given, None)[0] == KafkaProducerConfig.from_options(given).librdkafka == joined
    Producer({**NOWHERE, "debug": joined["debug"], "ssl.curves.list": joined["ssl.curves.list"]})
    assert topic_overrides(
        {"cleanup.policy": ["compact", "delete"], "follower.replication.throttled.replicas": ["0:1", "1:2"]}
    ) == {
        "cleanup.policy": "compact,delete",
        "follower.replication.throttled.replicas": "0:1,1:2",
    }


def test_connection_options_accept_dots_and_underscores() -> None:
    found, _ = connection_options({"security_protocol": "SSL"}, {"ssl.ca.location": "/ca", "log_level": 3})
    assert found == {"security.protocol": "SSL", "ssl.ca.location": "/ca", "log_level": 3}


def test_in_process_options_are_not_passed_to_librdkafka() -> None:
    given = connection_options({"sync": "off", "brokers": 3}, {"num.partitions": 4})
    assert given == ({}, {"num.partitions": 4})


@pytest.mark.parametrize(
    ("name", "hint"),
    [
        ("sasl_usrname", "did you mean 'sasl_username'?"),
        ("ssl.ca.locaton", "did you mean 'ssl.ca.location'?"),
        ("bootstrap_servers", "specify the brokers in the URL"),
        ("linger_ms", "docs/kafka.md"),
        ("group.remote.assignor", "partition_assignment_strategy"),
    ],
)
def test_unknown_options_are_rejected_with_a_hint(name: str, hint: str) -> None:
    with pytest.raises(ConfigError, match="unknown option") as caught:
        connection_options({}, {name: 1})
    assert hint in str(caught.value) and caught.value.option == name


def test_passwords_do_not_appear_in_errors_or_reprs() -> None:
    with pytest.raises(ConfigError, match="did you mean 'sasl_password'") as caught:
        connection_options({"sasl_pasword": "hunter2"}, None)
    assert "hunter2" not in str(caught.value)
    config = KafkaConsumerConfig.from_options({"sasl_password": "hunter2"})
    assert config.librdkafka == {"sasl.password": "hunter2"}
    assert "sasl.password" in repr(config) and "hunter2" not in repr(config)


def test_runtime_option_and_non_mapping_config_are_rejected() -> None:
    with pytest.raises(UnsupportedOperationError, match="runtime"):
        connection_options({"runtime": object()}, None)
    with pytest.raises(ConfigError):
        connection_options({}, "sync")  # type: ignore[arg-type]


PRODUCERS: list[dict[str, Any]] = [
    {},
    {"acks": 0, "linger_ms": 0, "batch_size": 0, "retries": 0, "max_request_size": 10, "buffer_memory": 10},
    {"transactional_id": "t", "transaction_timeout_ms": 5_000},
    {"compression": "zstd", "compression_level": 3, "retry_backoff_ms": 5_000},
    {"delivery_timeout_ms": 500, "request_timeout_ms": 100, "linger_ms": 0},
    {"max_in_flight_requests_per_connection": 9, "enable_idempotence": False},
]
CONSUMERS: list[dict[str, Any]] = [
    {},
    {"group_id": "g", "session_timeout_ms": 90_000, "max_poll_interval_ms": 10_000},
    {"session_timeout_ms": 5, "heartbeat_interval_ms": 1},
    {"fetch_max_bytes": 0, "fetch_min_bytes": 0, "max_partition_fetch_bytes": 0, "fetch_max_wait_ms": 0},
    {"partition_assignment_strategy": ["cooperative-sticky"], "group_instance_id": "i", "client_rack": "r"},
    {"partition_assignment_strategy": ["sticky", "roundrobin"], "isolation_level": "read_committed"},
    {"auto_offset_reset": "by_duration:PT1H", "retry_backoff_max_ms": 5, "stop_at_end": True},
]


@pytest.mark.parametrize("options", PRODUCERS, ids=str)
def test_librdkafka_accepts_valid_producer_options(options: dict[str, Any]) -> None:
    Producer({**NOWHERE, **producer_options(KafkaProducerConfig.from_options(options))})


@pytest.mark.parametrize("options", CONSUMERS, ids=str)
def test_librdkafka_accepts_valid_consumer_options(options: dict[str, Any]) -> None:
    Consumer({**NOWHERE, **consumer_options(KafkaConsumerConfig.from_options(options))}).close()


def test_options_keep_their_in_process_meaning() -> None:
    translated = producer_options(KafkaProducerConfig.from_options({"linger_ms": 7}, {"acks": "all"}))
    assert (translated["linger.ms"], translated["acks"], translated["socket.timeout.ms"]) == (7, -1, 30_000)
    assert translated["enable.idempotence"] is True  # Kafka's default, not librdkafka's
    transactional = producer_options(KafkaProducerConfig.from_options({"transactional_id": "t"}))
    assert transactional["message.timeout.ms"] == 60_000  # capped at the transaction timeout
    reader = consumer_options(KafkaConsumerConfig.from_options({"isolation_level": "read_uncommitted"}))
    assert reader["isolation.level"] == "read_uncommitted" and reader["enable.auto.commit"] is False


def test_unsupported_compression_levels_are_rejected() -> None:
    for codec, level in (("zstd", 13), ("zstd", -2), ("gzip", 10)):
        with pytest.raises(ConfigError, match="compression_level"):
            KafkaProducerConfig.from_options({"compression": codec, "compression_level": level})


def test_assignment_strategies_are_translated() -> None:
    def strategy(*names: str) -> object:
        config = KafkaConsumerConfig.from_options({"partition_assignment_strategy": names})
        return consumer_options(config)["partition.assignment.strategy"], is_cooperative(config)

    assert strategy("range", "cooperative-sticky") == ("range", False)
    assert strategy("cooperative-sticky") == ("cooperative-sticky", True)
    with pytest.raises(ConfigError, match="librdkafka supports no other assignors"):
        strategy("sticky")


def test_client_connection_option_survives_replacing_other_options() -> None:
    config = KafkaConsumerConfig.from_options({"client_id": "me"})
    assert config.replaced({"max_poll_records": 5}).librdkafka == {"client.id": "me"}
    assert config.replaced({"client_id": "you"}).librdkafka == {"client.id": "you"}


def test_topic_overrides_keep_options_that_have_no_effect_in_process() -> None:
    given = {"retention_ms": 5, "segment.bytes": 1_048_576, "preallocate": True}
    assert topic_overrides(given) == {"retention.ms": "5", "segment.bytes": "1048576", "preallocate": "true"}
    assert topic_overrides({"retention.ms": None, "segment.bytes": None}, resets=True) == {
        "retention.ms": None,
        "segment.bytes": None,
    }
    assert topic_overrides(None) == {}
    for wrong in ({"retention.msx": 1}, {"retention.ms": "soon"}, "retention.ms"):
        with pytest.raises(ConfigError):
            topic_overrides(wrong)  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        ("producer", {"max_request_size": 2**31 - 1, "buffer_memory": 2**42, "retry_backoff_max_ms": 10**6}),
        ("producer", {"linger_ms": 10**6, "request_timeout_ms": 10**6, "delivery_timeout_ms": 2**31 - 1}),
        (
            "consumer",
            {"max_poll_interval_ms": 2**31 - 1, "fetch_max_wait_ms": 10**6, "fetch_max_bytes": 2**31 - 1},
        ),
        (
            "consumer",
            {
                "max_partition_fetch_bytes": 2**31 - 1,
                "session_timeout_ms": 10**7,
                "max_poll_interval_ms": 10**7,
            },
        ),
    ],
)
def test_values_above_the_maxima_of_librdkafka_are_accepted(kind: str, options: dict[str, int]) -> None:
    with (
        streamlog.open(":memory:") as cluster,
        cluster.listen() as listener,
        streamlog.connect(f"kafka://{listener.bootstrap_servers}") as connected,
    ):
        for each in (cluster, connected):
            getattr(each, kind)(**options).close()
