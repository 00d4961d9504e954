"""Tests for the warning about records that have already expired when they are sent."""

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import streamlog
import streamlog.aio
from streamlog import Record, pitfalls
from tests.support.backend_kinds import KINDS, cluster_of_kind

DAY_MS = 86_400_000
SENDS = {
    "send": lambda producer, times: [producer.send("t", b"v", timestamp=each) for each in times],
    "send_many": lambda producer, times: producer.send_many("t", [Record(timestamp=each) for each in times]),
    "send_columns": lambda producer, times: producer.send_columns("t", [b"v"] * len(times), timestamps=times),
}


def days_ago(days: int) -> int:
    return int(time.time() * 1000) - days * DAY_MS


@pytest.fixture
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    with cluster_of_kind(getattr(request, "param", "owner"), tmp_path / "c") as opened:
        yield opened


def warnings_in(caplog: pytest.LogCaptureFixture) -> list[str]:
    pitfalls.log_totals()
    return [message for message in caplog.messages if message.endswith("[expired-on-arrival]")]


@pytest.mark.parametrize("cluster", KINDS, indirect=True)
@pytest.mark.parametrize("method", SENDS)
def test_first_expired_record_is_reported_at_once_and_the_total_later(
    cluster: Any, caplog: Any, method: str
) -> None:
    cluster.create_topic("t", partitions=2, retention_ms=10 * DAY_MS)
    with cluster.producer() as producer:
        SENDS[method](producer, [days_ago(9), days_ago(0)])
        assert warnings_in(caplog) == []
        SENDS[method](producer, [days_ago(9), days_ago(11)])
        (first,) = warnings_in(caplog)
        assert first.startswith("topic 't': 1 record ") and "11 days old and retention.ms=864000000" in first
        assert "retention_ms=-1" in first and "seconds" not in first
        SENDS[method](producer, [days_ago(30), days_ago(1), days_ago(20)])
        producer.send_columns("t", [b"a", b"b"], timestamps=days_ago(12))
    (_, total) = warnings_in(caplog)
    assert " 5 records " in total


@pytest.mark.parametrize(
    ("config", "expires"),
    [
        ({}, True),
        ({"cleanup.policy": "compact,delete"}, True),
        ({"cleanup.policy": "compact"}, False),
        ({"retention.ms": -1}, False),
        ({"message.timestamp.type": "LogAppendTime"}, False),
    ],
)
def test_warning_is_logged_exactly_if_retention_deletes_the_record(
    cluster: Any, caplog: Any, config: dict[str, Any], expires: bool
) -> None:
    topic = cluster.create_topic("t", partitions=2, config={"retention.ms": "7d", **config})
    with cluster.producer() as producer:
        producer.send("t", b"v", b"k", partition=1, timestamp=days_ago(8))
    cluster.clean()
    assert len(warnings_in(caplog)) == expires and len(topic[1].read()) == (not expires)


@pytest.mark.parametrize("cluster", KINDS, indirect=True)
def test_open_producer_follows_changes_of_the_topics_retention(cluster: Any, caplog: Any) -> None:
    topic = cluster.create_topic("t", partitions=2)
    with cluster.producer() as producer:
        producer.send("t", b"v").result()
        topic.alter_config(retention_ms=-1)
        producer.send("t", b"v", timestamp=days_ago(8))
        assert warnings_in(caplog) == []
        topic.alter_config(retention_ms=DAY_MS)
        producer.send("t", b"v", timestamp=days_ago(2))
        assert len(warnings_in(caplog)) == 1


def test_no_warning_after_another_kafka_client_has_lifted_the_retention(cluster: Any, caplog: Any) -> None:
    pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
    topic = cluster.create_topic("t", partitions=2)
    with (
        streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as remote,
        remote.producer() as producer,
    ):
        producer.send("t", b"v").result()
        topic.alter_config(retention_ms=-1)
        producer.send("t", b"v", timestamp=days_ago(8))
    assert warnings_in(caplog) == []


def test_cluster_default_is_the_retention_of_a_topic_without_its_own(tmp_path: Path, caplog: Any) -> None:
    with (
        streamlog.open(tmp_path, sync="off", log_retention_ms=30 * DAY_MS) as cluster,
        cluster.producer() as producer,
    ):
        cluster.create_topic("t", partitions=2)
        producer.send("t", b"v", timestamp=days_ago(29))
        assert warnings_in(caplog) == []
        producer.send("t", b"v", timestamp=days_ago(31))
        assert len(warnings_in(caplog)) == 1


@pytest.mark.parametrize("source_days", [7, 30])
def test_mirror_warns_only_if_the_copy_expires_before_the_original(
    cluster: Any, caplog: Any, source_days: int
) -> None:
    topic = cluster.create_topic("t", partitions=2, retention_ms=-1)
    with cluster.producer() as producer:
        producer.send("t", b"v", timestamp=days_ago(8))
    topic.alter_config(retention_ms=source_days * DAY_MS)
    with streamlog.open(":memory:") as target:
        target.create_topic("t", partitions=2, retention_ms=7 * DAY_MS)
        assert streamlog.mirror(cluster, target).records == 1
    assert len(warnings_in(caplog)) == (source_days > 7)


def test_asyncio_counts_deferred_records_once(caplog: Any) -> None:
    async def main() -> None:
        async with (
            streamlog.aio.open(":memory:", auto_create_topics=True, log_retention_ms="7d") as cluster,
            cluster.producer() as producer,
        ):
            for _ in range(2):  # the topic must be created first, so these are deferred
                producer.send("t", b"v", timestamp=days_ago(8))
                await producer.send_columns("t", [b"a", b"b"], timestamps=[days_ago(8), days_ago(0)])
            await producer.send_columns(
                "t", [bytes(400_000)] * 3, timestamps=days_ago(8)
            )  # deferred for its size

    asyncio.run(main())
    assert " 7 records " in warnings_in(caplog)[-1]


def test_record_that_process_forwards_is_counted_once(cluster: Any, caplog: Any) -> None:
    cluster.create_topic("t", partitions=2, retention_ms=-1)
    cluster.create_topic("out", retention_ms="7d")
    with cluster.producer() as producer:
        producer.send("t", b"v", timestamp=days_ago(30))
    cluster.process(cluster.consumer_group("g", ["t"]), lambda record: record, to="out", stop_at_end=True)
    [message] = warnings_in(caplog)
    assert "1 record had" in message
