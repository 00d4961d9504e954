"""Read-only scans include all acknowledged records, although a live owner stores high watermarks with a delay."""

import pytest

import streamlog
from streamlog.cli import main

HOUR_MS = 3_600_000


def declare(cluster, **options):
    return cluster.declare_topic("t", key=str, value=int, partitions=2, replication_factor=3, **options)


def polled(path):
    with streamlog.open(path, mode="r") as reader, reader.consumer(stop_at_end=True) as consumer:
        consumer.assign([("t", 0), ("t", 1)])
        return [int(record.value) for record in consumer]


def selected(path):
    with streamlog.open(path, mode="r") as reader:
        return [row.value for row in reader.sql("SELECT value FROM t")]


@pytest.fixture
def owner(tmp_path):
    with streamlog.open(tmp_path, brokers=3, replica_high_watermark_checkpoint_interval_ms=400) as cluster:
        yield cluster


@pytest.mark.parametrize("scan", [polled, selected])
@pytest.mark.parametrize("crashes", [False, True])
def test_scan_includes_the_last_write(owner, scan, crashes, tmp_path):
    topic = declare(owner)
    topic.write(1, key="a")
    assert scan(tmp_path) == [1]
    if crashes:
        owner.brokers[topic[0].leader].crash()
    topic.write(2, key="a")
    assert scan(tmp_path) == [1, 2]


@pytest.mark.parametrize("options", [[], ["--from", "-1"], ["--to", "100"]])
def test_command_includes_the_last_write(owner, options, tmp_path, capfd):
    declare(owner).write(1, key="a")
    assert main(["consume", "t", "--dir", str(tmp_path), *options]) == 0
    assert capfd.readouterr().out.split() == ["1"]


def test_reader_finds_a_new_schema(owner, tmp_path):
    owner.schemas.register("t-value", '"long"')
    with streamlog.open(tmp_path, mode="r") as reader:
        assert list(reader.schemas.subjects()) == ["t-value"]


@pytest.mark.parametrize("fault", ["stop", "pause"])
def test_scan_does_not_wait_for_records_that_cannot_be_committed(fault, tmp_path):
    """A wait would last for the whole interval."""
    with streamlog.open(tmp_path, brokers=3, replica_high_watermark_checkpoint_interval_ms=HOUR_MS) as owner:
        topic = declare(owner, min_insync_replicas=3)
        with owner.producer() as producer:
            producer.send(topic, 1, partition=0)
        [follower] = {0, 1, 2} - {partition.leader for partition in topic}
        getattr(owner.brokers[follower], fault)()
        with owner.producer(acks=1) as producer:
            producer.send(topic, 2, partition=0)  # this commit also stores the high watermark
        assert polled(tmp_path) == [1]
