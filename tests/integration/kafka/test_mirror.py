"""Mirroring to and from a real Kafka, including crashes and group offsets."""

import json
from pathlib import Path

import pytest

import streamlog
from streamlog import Cluster, TopicPartition
from streamlog.connectors.mirror.mirror_positions import PREFIX
from streamlog.connectors.mirror.mirror_run import Mirror
from streamlog.errors import LogTruncationError
from tests.integration.mirrored import READING, contents, fill, killed_again_and_again


def test_mirror_into_kafka_survives_kills(url: str, connected: Cluster, name: str, tmp_path: Path) -> None:
    with streamlog.open(tmp_path / "source", sync="off") as source:
        fill(source, name, 6_000)
        interrupted = killed_again_and_again(str(tmp_path / "source"), url, connected, name, 6_000, 10)
        assert contents(connected, name) == contents(source, name)
    assert interrupted >= 5, "too fast to be killed: copy more"


def test_mirror_from_kafka_copies_options_and_group_offsets(
    url: str, connected: Cluster, name: str, tmp_path: Path
) -> None:
    connected.create_topic(
        name, partitions=2, config={"retention.ms": 777_000_000_000, "segment.bytes": 100_000_000}
    )
    fill(connected, name, 100, partitions=2)
    tp = TopicPartition(name, 0)
    connected.consumer_group(name, [name]).reset_offsets({tp: 30})
    report = streamlog.mirror(url, str(tmp_path / "copy"), name, groups=name)
    assert report.topics[0].left_out == ()
    with streamlog.open(tmp_path / "copy") as copy:
        assert contents(copy, name) == contents(connected, name)
        assert copy.topic(name).config_overrides == connected.topic(name).config_overrides
        assert rest(copy, tp, report.groups[name][tp]) == rest(connected, tp, 30)


def test_changed_source_is_detected_by_its_last_records(
    url: str, connected: Cluster, name: str, tmp_path: Path
) -> None:
    connected.create_topic(name, partitions=2, config={"message.timestamp.type": "LogAppendTime"})
    fill(connected, name, 100, partitions=2)
    copy = str(tmp_path / "copy")
    assert streamlog.mirror(url, copy, name, groups=[]).records >= 100
    assert streamlog.mirror(url, copy, name, groups=[]).records == 0
    with streamlog.open(copy) as target, target.producer() as producer:
        [positions] = [topic for topic in target.topics if topic.startswith(PREFIX)]
        newest = target.topic(positions)[0].read()[-1]
        point = json.loads(newest.value)
        point[2][-1][1] ^= 1  # as if a different record had been copied
        producer.send(positions, json.dumps(point).encode(), key=newest.key)
    with pytest.raises(LogTruncationError, match="differs from the one copied"):
        streamlog.mirror(url, copy, name, groups=[])


def test_mirrored_groups_resume_in_kafka(connected: Cluster, name: str) -> None:
    with streamlog.open(":memory:") as source:
        fill(source, name, 100, partitions=1)
        source.consumer_group(name, [name]).reset_offsets({TopicPartition(name, 0): 40})
        with Mirror(source, connected, name, groups=name) as run:
            run.begin()
            while not run.at_end:
                run.step()
            assert set(run.copy_offsets()) == {name}
        tp = TopicPartition(name, 0)
        assert rest(connected, tp, connected.consumer_group(name).offsets()[tp]) == rest(source, tp, 40)


def test_from_kafka_to_kafka(url: str, connected: Cluster, another_url: str, name: str) -> None:
    options = {"retention.ms": 777_000_000_000, "segment.bytes": 100_000_000}
    connected.create_topic(name, partitions=2, config=options)
    fill(connected, name, 300, partitions=2)
    assert streamlog.mirror(url, another_url, name, groups=[]).topics[0].left_out == ()
    topic = connected.topic(name)
    topic.add_partitions(3)
    topic.alter_config({"segment.bytes": None, "max.message.bytes": 20_000})
    fill(connected, name, 200)
    tp = TopicPartition(name, 0)
    connected.consumer_group(name, [name]).reset_offsets({tp: 30})
    report = streamlog.mirror(url, another_url, name, groups=name)
    with streamlog.connect(another_url) as target:
        assert contents(target, name) == contents(connected, name)
        assert target.topic(name).config_overrides == topic.config_overrides
        assert rest(target, tp, report.groups[name][tp]) == rest(connected, tp, 30)


def rest(cluster: Cluster, tp: TopicPartition, offset: int) -> list[bytes | None]:
    with cluster.consumer(**READING) as consumer:
        consumer.assign(tp)
        consumer.seek(tp, offset)
        return [record.value for record in consumer]
