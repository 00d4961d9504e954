"""Mirrors between directories, and to and from a listener in the place of a Kafka cluster."""

from __future__ import annotations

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


def test_all_of_a_record_but_its_offset_stays_the_same(cluster: Cluster, other: Cluster) -> None:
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
    assert streamlog.mirror(cluster, other).records == 0, "the same cluster, by another way"
    expected = contents(cluster, "orders")
    assert expected[0][-1][0] == 0
    expected[0][-1] = (1, *expected[0][-1][1:])  # librdkafka cannot say 0
    assert contents(other, "orders") == expected
    with streamlog.open(tmp_path / "back") as back:
        assert contents(back, "orders") == expected


def test_between_kafka_clusters(cluster: Cluster, other: Cluster) -> None:
    pytest.importorskip("confluent_kafka")
    fill(cluster, "orders", 100)
    with cluster.listen() as listener, other.listen() as another:
        source, target = (f"kafka://{one.bootstrap_servers}" for one in (listener, another))
        streamlog.mirror(source, target)
        cluster.topic("orders").add_partitions(4)
        cluster.topic("orders").alter_config({"max.message.bytes": 9_000})
        fill(cluster, "orders", 200, partitions=4)
        streamlog.mirror(source, target)
        assert streamlog.mirror(source, target).records == 0
    assert contents(other, "orders") == contents(cluster, "orders")
    assert other.topic("orders").config_overrides == cluster.topic("orders").config_overrides


def test_again_it_goes_on_where_it_was(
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


def test_an_exception_in_between_neither_loses_nor_doubles(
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


def test_an_error_that_may_pass_begins_anew(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirroring, "PAUSE_MS", 1)
    fill(cluster, "orders")
    with Mirror(cluster, other) as run:
        run.begin()
        fault = Faults(other).fail_next("Produce", OutOfOrderSequenceError, topic="orders")
        assert run.step() == 0 and fault.met == 1
        while not run.at_end:
            run.step()
    assert contents(other, "orders") == contents(cluster, "orders")


def test_a_record_that_the_target_refuses_ends_it(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "orders", 10)
    other.create_topic("orders", partitions=3, config={"max.message.bytes": 100})
    with cluster.producer() as producer:
        producer.send("orders", bytes(range(256)))
    with pytest.raises(RecordTooLargeError, match=r"max.message.bytes=100"):
        streamlog.mirror(cluster, other)
    assert contents(other, "orders") == [[], [], []]


@pytest.mark.parametrize("target", ["directory", "kafka"])
def test_a_record_without_a_key_for_a_compacted_topic_ends_only_its_partition(
    cluster: Cluster, other: Cluster, target: str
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
        there: Any = other if target == "directory" else f"kafka://{listener.bootstrap_servers}"
        with pytest.raises(InvalidRecordError, match=r"latest-1 .* offset 7 .*cleanup.policy") as refused:
            streamlog.mirror(cluster, there)
    assert (refused.value.topic, refused.value.partition, refused.value.offset) == ("latest", 1, 7)
    source = contents(cluster, "latest")
    assert contents(other, "latest") == [source[0], source[1][:7]]
    assert [contents(other, name) for name in ("alpha", "zeta")] == [
        contents(cluster, name) for name in ("alpha", "zeta")
    ]
    other.topic("latest").alter_config({"cleanup.policy": "delete"})
    assert streamlog.mirror(cluster, other).records == 3
    assert contents(other, "latest") == source


def test_the_newer_one_ends_the_older(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "orders")
    with Mirror(cluster, other) as old, Mirror(cluster, other) as new:
        old.begin()
        new.begin()
        with pytest.raises(ProducerFencedError):
            old.step()
        while not new.at_end:
            new.step()
    assert contents(other, "orders") == contents(cluster, "orders")


def test_more_partitions_in_the_target_are_refused_before_anything_is_written(
    cluster: Cluster, other: Cluster
) -> None:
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


def test_a_source_that_grew(cluster: Cluster, other: Cluster) -> None:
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


def test_a_dry_run_writes_nothing(cluster: Cluster, other: Cluster, tmp_path: Path) -> None:
    fill(cluster, "orders")
    [topic] = streamlog.mirror(cluster, other, dry_run=True).topics
    assert topic.offsets == sum(partition.log_end_offset for partition in cluster.topic("orders"))
    assert topic.is_new and other.topics == []
    assert streamlog.mirror(cluster, str(tmp_path / "no"), dry_run=True).topics == (topic,)
    assert list(tmp_path.iterdir()) == []
    streamlog.mirror(cluster, str(tmp_path / "yes"))
    with streamlog.open(tmp_path / "yes"):  # in use
        [topic] = streamlog.mirror(cluster, str(tmp_path / "yes"), dry_run=True).topics
    assert not topic.is_new and topic.offsets <= 3, "a marker at each end"


def test_directions_that_would_double_are_refused(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "orders", 10)
    streamlog.mirror(cluster, other)
    with pytest.raises(ConfigError, match="got orders from the target"):
        streamlog.mirror(other, cluster)
    with pytest.raises(ConfigError, match="the same cluster"):
        streamlog.mirror(cluster, cluster)
    fill(other, "answers", 10)
    streamlog.mirror(other, cluster, "answers")
    assert contents(cluster, "answers") == contents(other, "answers")
    assert len([name for name in cluster.topics if name.startswith(PREFIX)]) == 1


def test_what_the_source_deleted_is_told(cluster: Cluster, other: Cluster) -> None:
    fill(cluster, "orders", 100, partitions=1)
    cluster.topic("orders")[0].delete_records(10)
    assert streamlog.mirror(cluster, other).deleted == {}, "it was never there for us"
    end = cluster.topic("orders")[0].log_end_offset
    fill(cluster, "orders", 100, partitions=1)
    cluster.topic("orders")[0].delete_records(end + 30)
    deleted = streamlog.mirror(cluster, other).deleted
    assert 30 <= deleted[TopicPartition("orders", 0)] <= 31, "a marker at the end may count"
    assert contents(other, "orders")[0][-1] == contents(cluster, "orders")[0][-1]


def test_a_source_that_went_back_in_time(tmp_path: Path, other: Cluster) -> None:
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


def test_following_takes_up_topics_that_come_grow_and_go(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirroring, "LOOK_MS", 0)
    monkeypatch.setattr(mirroring, "PAUSE_MS", 1)
    with Mirror(cluster, other, follow=True) as run:

        def follow(name: str) -> None:
            while name not in other.topics or contents(other, name) != contents(cluster, name):
                run.step(0.01)
                run.look_around()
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


def test_following_goes_on_with_a_topic_made_anew(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirroring, "LOOK_MS", 0)
    monkeypatch.setattr(mirroring, "PAUSE_MS", 1)
    fill(cluster, "orders", 50, partitions=1)
    with Mirror(cluster, other, follow=True) as run:
        run.begin()
        run.step()
        [before] = contents(other, "orders")
        cluster.delete_topic("orders")
        fill(cluster, "orders", 20, partitions=1)
        for _ in range(20):
            run.step(0.01)
            run.look_around()
    assert contents(other, "orders") == [before + contents(cluster, "orders")[0]]


def test_a_topic_of_kafka_that_is_made_anew_and_grows_is_copied_once(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """librdkafka reads on in it where it was in the one before."""
    pytest.importorskip("confluent_kafka")
    monkeypatch.setattr(mirroring, "PAUSE_MS", 1)
    fill(cluster, "orders", 20, partitions=1)
    with (
        cluster.listen() as listener,
        streamlog.connect(f"kafka://{listener.bootstrap_servers}") as source,
        Mirror(source, other, groups=[], follow=True) as run,
    ):
        run.begin()
        run.look_around()
        while run.records < 20:
            run.step()
        [before] = contents(other, "orders")
        cluster.delete_topic("orders")
        fill(cluster, "orders", 50, partitions=1)
        while run.records < 70:
            run.step(0.1)
            run.look_around()
    assert contents(other, "orders") == [before + contents(cluster, "orders")[0]]


def test_what_could_not_be_made_or_grown_at_once_is_tried_again(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirroring, "LOOK_MS", 0)
    monkeypatch.setattr(mirroring, "PAUSE_MS", 1)
    failed = []

    def once(name: str, method: Any, *arguments: Any) -> Any:
        if name in failed:
            return method(*arguments)
        failed.append(name)
        raise NetworkError("the target does not answer")

    with Mirror(cluster, other, follow=True) as run:
        run.begin()
        for name in ("create_topic", "create_partitions"):
            monkeypatch.setattr(other._backend, name, partial(once, name, getattr(other._backend, name)))
        for partitions in (3, 4):
            if partitions == 4:
                cluster.topic("orders").add_partitions(4)
            fill(cluster, "orders", 50, partitions=partitions)
            while "orders" not in other.topics or contents(other, "orders") != contents(cluster, "orders"):
                run.look_around()
                run.step(0.01)
        assert failed == ["create_topic", "create_partitions"]
        assert (run.topics["orders"].is_new, run.topics["orders"].lacking) == (True, 1)


def test_who_takes_long_to_answer_is_asked_less_often(
    cluster: Cluster, other: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = ManualClock()
    looks: list[int] = []

    def look() -> dict[str, object]:
        looks.append(clock.monotonic_ms())
        clock.advance(10 if len(looks) < 3 else 1_000)
        return {}

    with Mirror(cluster, other, follow=True) as run:
        monkeypatch.setattr(run, "_runtime", ThreadedRuntime(clock))
        monkeypatch.setattr(run, "_look", look)
        while clock.monotonic_ms() < 40_000:
            run.look_around()
            clock.advance(10)
    assert looks == [0, 5_010, 10_020, 31_020]
