"""A directory written by an earlier release opens with all its data, accepts writes and stays valid."""

import json
import zipfile
from pathlib import Path

import pytest

import streamlog
from streamlog import Cluster, TopicPartition
from streamlog.cli import main
from streamlog.testing import MovingClock
from tests.promises.directories import MIRRORED, committed, held

WRITTEN = sorted(path for path in Path(__file__).parent.glob("*/*.zip") if path.with_suffix(".json").exists())
WRITTEN_MIRRORS = [path for path in WRITTEN if path.stem == "mirror"]


@pytest.mark.parametrize("archive", WRITTEN, ids=lambda path: f"{path.parent.name}-{path.stem}")
def test_directory_from_an_earlier_release_opens_intact(archive: Path, tmp_path: Path) -> None:
    holds = json.loads(archive.with_suffix(".json").read_text(encoding="utf-8"))
    path = tmp_path / "data"
    with zipfile.ZipFile(archive) as packed:
        packed.extractall(path)
    assert main(["verify", "--dir", str(path), "--quiet"]) == 0
    clock = MovingClock()  # use the original date, so that retention deletes nothing
    clock.set_wall_ms(holds.pop("read at ms"))
    if holds.get("retention") == "604800000":  # the former default
        holds["retention"] = "-1"
    with streamlog.open(path, sync="off", runtime=clock.runtime()) as cluster:
        found = json.loads(json.dumps(held(cluster)))
        assert {section: found[section] for section in holds} == holds
        write_on(cluster)
        written = held(cluster)["topics"]
    assert main(["verify", "--dir", str(path), "--quiet"]) == 0
    with streamlog.open(path, sync="off", runtime=clock.runtime()) as cluster:
        assert held(cluster)["topics"] == written


@pytest.mark.parametrize("archive", WRITTEN_MIRRORS, ids=lambda path: path.parent.name)
def test_mirror_from_an_earlier_release_resumes(archive: Path, tmp_path: Path) -> None:
    for name in ("one-broker", "mirror"):
        with zipfile.ZipFile(archive.with_name(f"{name}.zip")) as packed:
            packed.extractall(tmp_path / name)
    clock = MovingClock()
    clock.set_wall_ms(json.loads(archive.with_suffix(".json").read_text(encoding="utf-8"))["read at ms"])
    with (
        streamlog.open(tmp_path / "one-broker", sync="off", runtime=clock.runtime()) as source,
        streamlog.open(tmp_path / "mirror", sync="off", runtime=clock.runtime()) as target,
    ):
        assert streamlog.mirror(source, target, MIRRORED).records == 0
        with source.producer() as producer:
            producer.send_many("output", [(b"%d" % number, b"new") for number in range(9)])
        assert streamlog.mirror(source, target, MIRRORED).records == 9
        for name in MIRRORED:
            for partition in source.topic(name):
                tp = partition.topic_partition
                assert len(committed(target, tp)) == len(committed(source, tp))


def write_on(cluster: Cluster) -> None:
    """Check that each partition accepts plain and transactional records, and that each group resumes."""
    with cluster.producer() as producer, cluster.producer(transactional_id="first") as transactional:
        for partition in [partition for name in cluster.topics for partition in cluster.topic(name)]:
            topic, number, end = partition.topic, partition.number, partition.high_watermark
            assert producer.send(topic, b"more", key=b"more", partition=number).result(30).offset == end
            with transactional.transaction():
                transactional.send(topic, b"and more", key=b"and more", partition=number)
            assert committed(cluster, partition.topic_partition)[-2:] == [end, end + 1]
    for name in cluster.groups:
        group = cluster.consumer_group(name)
        positions = group.offsets()
        topics = {partition.topic for partition in positions}
        first: dict[TopicPartition, int] = {}
        with cluster.consumer_group(name, topics).consumer(stop_at_end=True) as consumer:
            for record in consumer:
                first.setdefault(TopicPartition(record.topic, record.partition), record.offset)
        for (topic, number), offset in positions.items():
            [next_record] = cluster.topic(topic)[number].read(offset, 1)
            assert first[TopicPartition(topic, number)] == next_record.offset
        assert sum(group.lag().values()) == 0
