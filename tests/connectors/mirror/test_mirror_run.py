"""Mirroring between directories, and to and from a listener that simulates a Kafka cluster."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, TopicPartition
from streamlog.connectors.mirror import mirror_run as mirroring
from streamlog.connectors.mirror.mirror_positions import PREFIX
from streamlog.connectors.mirror.mirror_run import Mirror
from streamlog.errors import (
    ConfigError,
    InvalidPartitionsError,
    InvalidRecordError,
    LogTruncationError,
    NetworkError,
    OutOfOrderSequenceError,
    ProducerFencedError,
    RecordTooLargeError,
)
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.testing import Faults
from tests.integration.mirrored import contents, fill


@pytest.fixture
def other() -> Iterator[Cluster]:
    with streamlog.open(":memory:", sync="off") as cluster:
        yield cluster


def test_records_are_preserved_except_for_their_offsets(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "orders")
    cluster.create_topic("empty", partitions=2, config={"retention.ms": 5_000_000})
    report = streamlog.mirror(cluster, other)
    assert contents(other, "orders") == contents(cluster, "orders")
    assert report.records == sum(map(len, contents(cluster, "orders"))) > 300
    assert [(topic.name, topic.is_new) for topic in report.topics] == [("empty", True), ("orders", True)]
    assert len(other.topic("empty")) == 2 and other.topic("empty").config["retention.ms"] == "5000000"


def test_to_kafka_and_from_kafka(cluster: Cluster, other: Cluster, tmp_path: Path) -> None:
    pytest.importorskip("confluent_kafka")
    fill(cluster, "orders")
    with cluster.producer() as producer:
        producer.send("orders", b"old", timestamp=0, partition=0)
    with other.listen() as listener:
        url = f"kafka://{listener.bootstrap_servers}"
        assert streamlog.mirror(cluster, url).records == streamlog.mirror(url, str(tmp_path / "back")).records
        assert streamlog.mirror(cluster, url).records == 0
    assert streamlog.mirror(cluster, other).records == 0, (
        "positions are shared between Kafka and direct access"
    )
    expected = contents(cluster, "orders")
    assert expected[0][-1][0] == 0
    expected[0][-1] = (1, *expected[0][-1][1:])  # librdkafka cannot send a timestamp of 0
    assert contents(other, "orders") == expected
    with streamlog.open(tmp_path / "back") as back:
        assert contents(back, "orders") == expected


def test_between_kafka_clusters(cluster: Cluster, other: Cluster) -> None:
    pytest.importorskip("confluent_kafka")
    fill(cluster, "orders", 100)
    with cluster.listen() as listener, other.listen() as target_listener:
        source, target = (f"kafka://{one.bootstrap_servers}" for one in (listener, target_listener))
        streamlog.mirror(source, target)
        cluster.topic("orders").add_partitions(4)
        cluster.topic("orders").alter_config({"max.message.bytes": 9_000})
        fill(cluster, "orders", 200, partitions=4)
        streamlog.mirror(source, target)
        assert streamlog.mirror(source, target).records == 0
    assert contents(other, "orders") == contents(cluster, "orders")
    assert other.topic("orders").config_overrides == cluster.topic("orders").config_overrides


def test_later_run_resumes_after_the_last_copied_record(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirroring, "RECORDS_MAX", 50)
    for count in (100, 200, 0):
        fill(cluster, "orders", count)
        counts: list[int] = []
        report = streamlog.mirror(cluster, other, on_progress=counts.append)
        assert sum(counts) == report.records and all(0 < one <= 50 for one in counts)
        assert contents(other, "orders") == contents(cluster, "orders")
    assert report.records == 0


def test_interrupted_run_neither_loses_nor_duplicates_records(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirroring, "RECORDS_MAX", 50)
    fill(cluster, "orders")

    def interrupt(count: int) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        streamlog.mirror(cluster, other, follow=True, on_progress=interrupt)
    assert 0 < sum(map(len, contents(other, "orders"))) <= 50
    streamlog.mirror(cluster, other)
    assert contents(other, "orders") == contents(cluster, "orders")


def test_retriable_error_restarts_from_the_stored_positions(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirroring, "BACKOFF_MS", 1)
    fill(cluster, "orders")
    with Mirror(cluster, other) as run:
        run.begin()
        fault = Faults(other).fail_next("Produce", OutOfOrderSequenceError, topic="orders")
        assert run.step() == 0 and fault.met == 1
        while not run.at_end:
            run.step()
    assert contents(other, "orders") == contents(cluster, "orders")


def test_record_rejected_by_the_target_stops_the_mirror(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "orders", 10)
    other.create_topic("orders", partitions=3, config={"max.message.bytes": 100})
    with cluster.producer() as producer:
        producer.send("orders", bytes(range(256)))
    with pytest.raises(RecordTooLargeError, match=r"max.message.bytes=100"):
        streamlog.mirror(cluster, other)
    assert contents(other, "orders") == [[], [], []]


@pytest.mark.parametrize("target", ["directory", "kafka"])
def test_keyless_record_for_a_compacted_topic_blocks_only_its_partition(
    cluster: Cluster, other: Cluster, target: str, caplog: pytest.LogCaptureFixture
) -> None:
    fill(cluster, "alpha", 50)
    fill(cluster, "zeta", 50)
    cluster.create_topic("latest", partitions=2)
    with cluster.producer() as producer:
        for number in range(10):
            for partition in range(2):
                key = None if (partition, number) == (1, 7) else b"%d" % number
                producer.send("latest", b"x", key=key, partition=partition)
    other.create_topic("latest", partitions=2, config={"cleanup.policy": "compact"})
    with other.listen() as listener:
        destination: Any = other if target == "directory" else f"kafka://{listener.bootstrap_servers}"
        with pytest.raises(InvalidRecordError, match=r"latest-1 at offset 7: .*cleanup.policy") as raised:
            streamlog.mirror(cluster, destination)
    assert (raised.value.topic, raised.value.partition, raised.value.offset) == ("latest", 1, 7)
    with Mirror(cluster, other, follow=True) as run:
        run.begin()
        run.step()
    assert "ERROR" in caplog.text and "stopped copying latest-1 at offset 7" in caplog.text
    source = contents(cluster, "latest")
    assert contents(other, "latest") == [source[0], source[1][:7]]
    assert [contents(other, name) for name in ("alpha", "zeta")] == [
        contents(cluster, name) for name in ("alpha", "zeta")
    ]
    other.topic("latest").alter_config({"cleanup.policy": "delete"})
    assert streamlog.mirror(cluster, other).records == 3
    assert contents(other, "latest") == source


def test_newer_mirror_fences_the_older_one(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "orders")
    with Mirror(cluster, other) as old, Mirror(cluster, other) as new:
        old.begin()
        new.begin()
        with pytest.raises(ProducerFencedError):
            old.step()
        while not new.at_end:
            new.step()
    assert contents(other, "orders") == contents(cluster, "orders")


def test_target_with_more_partitions_is_rejected_before_any_write(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "logs", 10)
    fill(cluster, "orders", 10)
    other.create_topic("orders", partitions=4)
    with pytest.raises(
        InvalidPartitionsError, match=r"3 partitions in the source and 4 in the .*add_partitions\(4\)"
    ):
        streamlog.mirror(cluster, other)
    assert other.topics == ["orders"] and contents(other, "orders") == [[], [], [], []]
    cluster.topic("orders").add_partitions(4)
    streamlog.mirror(cluster, other)
    assert contents(other, "orders") == contents(cluster, "orders")


def test_partitions_added_to_the_source_are_added_to_the_target(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "orders", 100)
    streamlog.mirror(cluster, other)
    cluster.topic("orders").add_partitions(5)
    fill(cluster, "orders", 200, partitions=5)
    [planned] = streamlog.mirror(cluster, other, dry_run=True).topics
    assert planned.lacking == 2 and len(other.topic("orders")) == 3
    [topic] = streamlog.mirror(cluster, other).topics
    assert (topic.lacking, topic.is_new) == (2, False)
    assert contents(other, "orders") == contents(cluster, "orders") and contents(other, "orders")[4]
    assert streamlog.mirror(cluster, other).records == 0


def test_dry_run_writes_nothing(cluster: Cluster, other: Cluster, tmp_path: Path) -> None:
    fill(cluster, "orders")
    [topic] = streamlog.mirror(cluster, other, dry_run=True).topics
    assert topic.offsets == sum(partition.log_end_offset for partition in cluster.topic("orders"))
    assert topic.is_new and other.topics == []
    assert streamlog.mirror(cluster, str(tmp_path / "no"), dry_run=True).topics == (topic,)
    assert list(tmp_path.iterdir()) == []
    streamlog.mirror(cluster, str(tmp_path / "yes"))
    with streamlog.open(tmp_path / "yes"):  # in use
        [topic] = streamlog.mirror(cluster, str(tmp_path / "yes"), dry_run=True).topics
    assert not topic.is_new and topic.offsets <= 3, "each partition may end with a transaction marker"


def test_mirroring_back_or_to_the_same_cluster_is_rejected(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "orders", 10)
    streamlog.mirror(cluster, other)
    with pytest.raises(ConfigError, match="cannot mirror orders back"):
        streamlog.mirror(other, cluster)
    with pytest.raises(ConfigError, match="the same cluster"):
        streamlog.mirror(cluster, cluster)
    fill(other, "answers", 10)
    streamlog.mirror(other, cluster, "answers")
    assert contents(cluster, "answers") == contents(other, "answers")
    assert len([name for name in cluster.topics if name.startswith(PREFIX)]) == 1


def test_offsets_deleted_before_copying_are_reported(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "orders", 100, partitions=1)
    cluster.topic("orders")[0].delete_records(10)
    assert streamlog.mirror(cluster, other).deleted == {}, "deletions before the first run are not reported"
    end = cluster.topic("orders")[0].log_end_offset
    fill(cluster, "orders", 100, partitions=1)
    cluster.topic("orders")[0].delete_records(end + 30)
    deleted = streamlog.mirror(cluster, other).deleted
    assert 30 <= deleted[TopicPartition("orders", 0)] <= 31, "a trailing transaction marker may be counted"
    assert contents(other, "orders")[0][-1] == contents(cluster, "orders")[0][-1]


def test_source_restored_from_an_older_backup_is_rejected(tmp_path: Path, other: Cluster) -> None:
    with streamlog.open(tmp_path / "a") as cluster:
        fill(cluster, "orders", 50)
        cluster.backup(tmp_path / "b")
        fill(cluster, "orders", 50)
        streamlog.mirror(cluster, other)
    before = contents(other, "orders")
    with pytest.raises(LogTruncationError, match="restored from a backup"):
        streamlog.mirror(str(tmp_path / "b"), other)
    assert contents(other, "orders") == before
    other.delete_topic("orders")
    assert (
        streamlog.mirror(str(tmp_path / "b"), other).records == sum(map(len, contents(other, "orders"))) >= 50
    )


def test_follow_handles_created_expanded_and_deleted_topics(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirroring, "REFRESH_INTERVAL_MS", 0)
    monkeypatch.setattr(mirroring, "BACKOFF_MS", 1)
    with Mirror(cluster, other, follow=True) as run:

        def follow(name: str) -> None:
            while name not in other.topics or contents(other, name) != contents(cluster, name):
                run.step(0.01)
                run.refresh()
            assert not run.at_end

        run.begin()
        assert run.step(0.01) == 0
        fill(cluster, "orders", 50)
        follow("orders")
        cluster.topic("orders").add_partitions(4)
        cluster.topic("orders").alter_config({"max.message.bytes": 5_000})
        fill(cluster, "orders", 60, partitions=4)
        follow("orders")
        assert other.topic("orders").config["max.message.bytes"] == "5000"
        assert (run.topics["orders"].is_new, run.topics["orders"].lacking) == (True, 1)
        fill(cluster, "logs", 50)
        cluster.delete_topic("orders")
        follow("logs")
        fill(cluster, "logs", 50)
        other.delete_topic("logs")
        follow("logs")
    assert sorted(run.topics) == ["logs"]


def test_follow_continues_with_a_recreated_topic(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirroring, "REFRESH_INTERVAL_MS", 0)
    monkeypatch.setattr(mirroring, "BACKOFF_MS", 1)
    fill(cluster, "orders", 50, partitions=1)
    with Mirror(cluster, other, follow=True) as run:
        run.begin()
        run.step()
        [before] = contents(other, "orders")
        cluster.delete_topic("orders")
        fill(cluster, "orders", 20, partitions=1)
        for _ in range(20):
            run.step(0.01)
            run.refresh()
    assert contents(other, "orders") == [before + contents(cluster, "orders")[0]]


def test_recreated_kafka_topic_with_more_records_is_copied_exactly_once(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """librdkafka continues reading a recreated topic from its offset in the deleted one."""
    pytest.importorskip("confluent_kafka")
    monkeypatch.setattr(mirroring, "BACKOFF_MS", 1)
    fill(cluster, "orders", 20, partitions=1)
    with (
        cluster.listen() as listener,
        streamlog.connect(f"kafka://{listener.bootstrap_servers}") as source,
        Mirror(source, other, groups=[], follow=True) as run,
    ):
        run.begin()
        run.refresh()
        while run.records < 20:
            run.step()
        [before] = contents(other, "orders")
        cluster.delete_topic("orders")
        fill(cluster, "orders", 50, partitions=1)
        while run.records < 70:
            run.step(0.1)
            run.refresh()
    assert contents(other, "orders") == [before + contents(cluster, "orders")[0]]


def test_failed_topic_creation_and_expansion_are_retried(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirroring, "REFRESH_INTERVAL_MS", 0)
    monkeypatch.setattr(mirroring, "BACKOFF_MS", 1)
    failed = []

    def fail_once(name: str, method: Any, *arguments: Any) -> Any:
        if name in failed:
            return method(*arguments)
        failed.append(name)
        raise NetworkError("the target is not responding")

    with Mirror(cluster, other, follow=True) as run:
        run.begin()
        for name in ("create_topic", "create_partitions"):
            monkeypatch.setattr(other._backend, name, partial(fail_once, name, getattr(other._backend, name)))
        for partitions in (3, 4):
            if partitions == 4:
                cluster.topic("orders").add_partitions(4)
            fill(cluster, "orders", 50, partitions=partitions)
            while "orders" not in other.topics or contents(other, "orders") != contents(cluster, "orders"):
                run.refresh()
                run.step(0.01)
        assert failed == ["create_topic", "create_partitions"]
        assert (run.topics["orders"].is_new, run.topics["orders"].lacking) == (True, 1)


def test_slow_refresh_lengthens_the_refresh_interval(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = ManualClock()
    refresh_times: list[int] = []

    def slow_refresh() -> dict[str, object]:
        refresh_times.append(clock.monotonic_ms())
        clock.advance(10 if len(refresh_times) < 3 else 1_000)
        return {}

    with Mirror(cluster, other, follow=True) as run:
        monkeypatch.setattr(run, "_runtime", ThreadedRuntime(clock))
        monkeypatch.setattr(run, "_refresh", slow_refresh)
        while clock.monotonic_ms() < 40_000:
            run.refresh()
            clock.advance(10)
    assert refresh_times == [0, 5_010, 10_020, 31_020]
