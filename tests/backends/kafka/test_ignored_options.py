"""`connect("kafka://...")` warns about the ignored options that would have kept other records."""

import pytest

import streamlog

pytest.importorskip("confluent_kafka")


@pytest.fixture(scope="module")
def url():
    with streamlog.open(":memory:", num_partitions=2) as server, server.listen() as listener:
        yield f"kafka://{listener.bootstrap_servers}"


def test_differing_options_are_listed(url, caplog):
    streamlog.connect(url, log_retention_ms=-1, config={"num.partitions": 4}, sync="off").close()
    [message] = caplog.messages
    assert (
        "num_partitions=4 (the brokers have 2), log_retention_ms=-1 (the brokers have 604800000)" in message
    )
    assert "sync" not in message and message.endswith("[options-ignored-on-kafka]")


@pytest.mark.parametrize(
    "options",
    [
        {"sync": "off", "brokers": 3, "shared": True, "client_id": "shop"},
        {"num_partitions": 2, "config": {"log.retention.hours": 168}},
        {"num_partitions": 4, "ignore_warnings": ["options-ignored-on-kafka"]},
    ],
)
def test_harmless_equal_and_silenced_options_are_not_reported(url, caplog, options):
    streamlog.connect(url, **options).close()
    assert caplog.messages == []
