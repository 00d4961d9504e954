"""Tests whose application, Kafka clients and cluster have different times."""

from datetime import UTC, datetime, timedelta

import freezegun
import pytest

import streamlog
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock, real_wall_ms
from streamlog.testing import drain
from tests.support.named_warnings import warnings_as_errors

WARNING = "test-clock-ahead"
PAST = datetime(2024, 3, 15, tzinfo=UTC)
needs_listener = pytest.mark.exclusive("the listener needs the brokers of this process")


def in_days(days):
    return datetime.now(UTC) + timedelta(days)


@pytest.fixture
def jobs(streamlog_cluster):
    return streamlog_cluster.share_group("work", [streamlog_cluster.declare_topic("tasks", partitions=2)])


@pytest.mark.parametrize(
    ("days", "warnings", "due"), [(-1, [], 1), (0, [], 1), (1, [WARNING], 1), (2, [], 0)]
)
def test_only_a_time_between_the_clocks_warns(jobs, streamlog_clock, days, warnings, due):
    streamlog_clock.advance("1d")
    with warnings_as_errors(*warnings):
        jobs.schedule("tasks", b"1", at=in_days(days))
        jobs.schedule("tasks", b"2", delay="1d")
    assert drain(jobs, bool).records == due


def test_time_machine_moves_both_clocks(jobs, time_machine):
    with warnings_as_errors():
        for _ in range(2):
            jobs.schedule("tasks", b"1", at=in_days(1))
            assert drain(jobs, bool).records == 0
            time_machine.move_to(in_days(1).timestamp())
            assert drain(jobs, bool).records == 1


@needs_listener
@pytest.mark.parametrize(
    ("before", "after", "age_ms", "kept"),
    [("8d", 0, 0, 1), ("5d", "3d", 0, 1), ("8d", 0, 120_000, 0), (0, "8d", 0, 0), ("8d", "8d", 0, 0)],
)
def test_retention_counts_from_the_arrival_of_a_kafka_clients_record(
    streamlog_cluster, streamlog_clock, before, after, age_ms, kept
):
    orders = streamlog_cluster.create_topic("orders", 2, retention_ms="7d")
    timestamp = streamlog_clock.wall_ms() - age_ms
    streamlog_clock.advance(before)
    assert produce(streamlog_cluster, timestamp=timestamp) is None
    streamlog_clock.advance(after)
    streamlog_cluster.clean()
    assert [record.timestamp for record in orders.read()] == [timestamp] * kept


def test_retention_of_an_own_record_goes_by_its_timestamp(streamlog_cluster, streamlog_clock):
    orders = streamlog_cluster.create_topic("orders", 2, retention_ms="7d")
    timestamp = streamlog_clock.wall_ms()
    streamlog_clock.advance("8d")
    with streamlog_cluster.producer() as producer:
        producer.send(orders, b"tea", timestamp=timestamp)
    streamlog_cluster.clean()
    assert not list(orders.read())


def test_freezegun_moves_both_clocks(jobs):
    with freezegun.freeze_time(PAST) as frozen, warnings_as_errors():
        jobs.schedule("tasks", b"1", at=in_days(1))
        assert drain(jobs, bool).records == 0
        frozen.tick(timedelta(1))
        assert drain(jobs, bool).records == 1


def produce(cluster, **options):
    """Send a record with librdkafka, and return the name of its error, if any."""
    errors = []
    with cluster.listen() as listener:
        config = {"bootstrap.servers": listener.bootstrap_servers, "log_level": 0}
        producer = pytest.importorskip("confluent_kafka").Producer(config)
        producer.produce("orders", b"tea", on_delivery=lambda error, _: errors.append(error), **options)
        assert producer.flush(30) == 0
    return errors[0] and errors[0].name()


@needs_listener
@pytest.mark.parametrize(
    ("cluster_options", "topic_options", "ahead_ms", "error"),
    [
        ({}, {}, None, None),
        ({}, {}, -86_400_000, "INVALID_TIMESTAMP"),
        ({}, {}, 86_400_000, "INVALID_TIMESTAMP"),
        ({}, {"message_timestamp_after_max_ms": "1h"}, None, "INVALID_TIMESTAMP"),
        ({}, {"message_timestamp_before_max_ms": "1d"}, None, "INVALID_TIMESTAMP"),
        ({"log_message_timestamp_after_max_ms": "2h"}, {}, None, "INVALID_TIMESTAMP"),
        ({"runtime": ThreadedRuntime(ManualClock(10**12))}, {}, None, "INVALID_TIMESTAMP"),
    ],
    ids=["now", "yesterday", "tomorrow", "topic limit", "lower limit", "cluster limit", "virtual time"],
)
def test_real_time_is_accepted_at_a_past_date(time_machine, cluster_options, topic_options, ahead_ms, error):
    time_machine.move_to(PAST)
    with streamlog.open(":memory:", **cluster_options) as cluster:
        orders = cluster.create_topic("orders", 2, **topic_options)
        assert produce(cluster, timestamp=0 if ahead_ms is None else real_wall_ms() + ahead_ms) == error
        assert len(list(orders.read())) == (error is None)


@needs_listener
@pytest.mark.parametrize(("before", "after", "kept"), [(8, 0, 1), (0, 8, 0)])
def test_retention_under_time_machine(time_machine, before, after, kept):
    with streamlog.open(":memory:") as cluster:
        orders = cluster.create_topic("orders", 2, retention_ms="7d")
        time_machine.move_to(in_days(before).timestamp())
        produce(cluster)
        time_machine.shift(timedelta(after))
        cluster.clean()
        assert len(list(orders.read())) == kept


@needs_listener
@pytest.mark.parametrize("is_real", [False, True])
def test_kafka_clients_record_is_kept_under_freezegun(streamlog_cluster, is_real):
    orders = streamlog_cluster.create_topic("orders", 2, retention_ms="7d")
    with freezegun.freeze_time(PAST), warnings_as_errors():
        assert produce(streamlog_cluster, timestamp=0 if is_real else int(PAST.timestamp() * 1000)) is None
        streamlog_cluster.clean()
        assert len(list(orders.read())) == 1
