"""The warning for a test whose application and cluster have different times, and its remedies."""

from datetime import datetime, timedelta, timezone

import pytest

from streamlog.testing import drain
from tests.support.named_warnings import warnings_as_errors

WARNING = "test-clock-ahead"


def in_days(days):
    return datetime.now(timezone.utc) + timedelta(days)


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


@pytest.mark.exclusive("the listener needs the brokers of this process")
@pytest.mark.parametrize(
    ("before", "after", "remedy", "warnings", "kept"),
    [
        ("8d", 0, None, [WARNING], 0),
        ("5d", "3d", None, [WARNING], 0),
        ("5d", 0, None, [], 1),
        (0, "8d", None, [], 0),
        ("1d", "8d", None, [], 0),
        ("8d", 0, "timestamp", [], 1),
        ("8d", 0, "LogAppendTime", [], 1),
    ],
)
def test_retention_of_a_kafka_clients_record(
    streamlog_cluster, streamlog_clock, kafka_bootstrap, before, after, remedy, warnings, kept
):
    producer = pytest.importorskip("confluent_kafka").Producer({"bootstrap.servers": kafka_bootstrap})
    kind = remedy if remedy == "LogAppendTime" else "CreateTime"
    orders = streamlog_cluster.create_topic("orders", 2, message_timestamp_type=kind)
    with warnings_as_errors(*warnings):
        streamlog_clock.advance(before)
        producer.produce(
            "orders", b"tea", timestamp=streamlog_clock.wall_ms() if remedy == "timestamp" else 0
        )
        assert producer.flush(30) == 0
        streamlog_clock.advance(after)
        streamlog_cluster.clean()
    assert len(list(orders.read())) == kept
