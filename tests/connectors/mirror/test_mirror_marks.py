"""Detection of a source log that has diverged from its copy, without false positives."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import streamlog
from streamlog import Cluster, Record, TopicPartition
from streamlog.connectors.mirror.mirror_marks import MARKS_MAX
from streamlog.connectors.mirror.mirror_positions import PREFIX
from streamlog.connectors.mirror.mirror_run import Mirror
from streamlog.errors import LogTruncationError, UnknownTopicOrPartitionError
from streamlog.format.batch import HEADER_BYTES
from tests.client.corruption import flip
from tests.integration.mirrored import contents

TP = TopicPartition("t", 0)


@pytest.fixture
def other() -> Iterator[Cluster]:
    with streamlog.open(":memory:", sync="off") as cluster:
        yield cluster


def write(cluster: Cluster, *values: int, transactional: bool = False) -> None:
    """Produce `values` to topic `t`, each in its own transaction if `transactional` is true."""
    cluster.create_topic("t", exist_ok=True)
    if not transactional:
        with cluster.producer() as producer:
            producer.send_many("t", [(None, b"%d" % value) for value in values])
        return
    with cluster.producer(transactional_id="each") as producer:
        for value in values:
            with producer.transaction():
                producer.send("t", b"%d" % value)


def mirror_past_backup(path: Path, other: Cluster, *, transactional: bool = False) -> Path:
    """Back up a source, write more records to it and mirror it. Return the backup's path."""
    with streamlog.open(path / "source", sync="off") as source:
        write(source, *range(100), transactional=transactional)
        source.backup(path / "backup")
        write(source, *range(100, 200), transactional=transactional)
        source.consumer_group("g", ["t"]).reset_offsets({TP: 150})
        streamlog.mirror(source, other)
    return path / "backup"


@pytest.mark.parametrize("access", ["directory", "in process", "kafka"])
def test_restored_source_longer_than_its_copy_is_rejected(
    access: str, tmp_path: Path, other: Cluster
) -> None:
    backup = mirror_past_backup(tmp_path, other)
    before, group = contents(other, "t"), other.consumer_group("g", ["t"])
    assert group.offsets() == {TP: 150}
    with streamlog.open(backup, sync="off") as restored:
        write(restored, *range(9_001, 9_151))
        restored.consumer_group("g", ["t"]).reset_offsets({TP: 220})
        source: Cluster | str = restored
        if access == "directory":
            source = str(backup)
        elif access == "kafka":
            pytest.importorskip("confluent_kafka")
            source = f"kafka://{restored.listen().bootstrap_servers}"
        for dry_run in (True, False):
            with pytest.raises(
                LogTruncationError, match=r"t-0 has a record at offset 196 .*differs.*restored.*: t$"
            ) as raised:
                streamlog.mirror(source, other, dry_run=dry_run)
            assert (raised.value.topic, raised.value.partition) == TP
        assert contents(other, "t") == before and group.offsets() == {TP: 150}
        other.delete_topic("t")
        assert streamlog.mirror(source, other).records == 250
        assert contents(other, "t") == contents(restored, "t") and group.offsets() == {TP: 220}


def test_transaction_marker_at_a_copied_offset_is_divergence(tmp_path: Path, other: Cluster) -> None:
    backup = mirror_past_backup(tmp_path, other, transactional=True)
    with streamlog.open(backup, sync="off") as restored:
        write(restored, 9_000)
        write(restored, *range(9_001, 9_151), transactional=True)
    with pytest.raises(LogTruncationError, match="t-0 has a transaction marker at offset 398 in the source"):
        streamlog.mirror(str(backup), other)


def test_mirror_resumes_from_a_backup_that_has_all_copied_records(tmp_path: Path, other: Cluster) -> None:
    with streamlog.open(tmp_path / "source", sync="off") as source:
        write(source, *range(100))
        streamlog.mirror(source, other)
        source.backup(tmp_path / "backup")
        write(source, *range(100, 200))
    with streamlog.open(tmp_path / "backup", sync="off") as restored:
        write(restored, *range(9_001, 9_151))
        assert streamlog.mirror(restored, other).records == 150


@pytest.mark.parametrize("timestamps", ["CreateTime", pytest.param("LogAppendTime", marks=pytest.mark.long)])
def test_compaction_deletion_and_access_method_are_not_divergence(
    timestamps: str, cluster: Cluster, other: Cluster
) -> None:
    pytest.importorskip("confluent_kafka")
    compacted = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0}
    topic = cluster.create_topic("t", config={**compacted, "message.timestamp.type": timestamps})
    values, headers = (None, b"", b"1"), ((), (("a", None), ("a", b"")))
    records = [
        Record("t", 0, -1, number % 3 * 1_000, b"%d" % (number % 5), values[number % 3], headers[number % 2])
        for number in range(20)
    ]
    compacted_away = 0
    with cluster.listen() as listener, cluster.producer() as producer:
        sources = cluster, f"kafka://{listener.bootstrap_servers}"
        for number in range(1, 7):
            producer.send_many("t", records[: 3 * number])
            producer.flush()
            assert [streamlog.mirror(access, other).records for access in sources] == [3 * number, 0]
            end = topic[0].log_end_offset
            for batch in (records[: number % 5], records[:1]):  # the last batch is never compacted
                producer.send_many("t", batch)
                producer.flush()
            cluster.clean()
            remaining = {record.offset for record in topic[0].read(max(0, end - MARKS_MAX))}
            compacted_away += len({*range(end - MARKS_MAX, end)} - remaining)
            assert streamlog.mirror(sources[number % 2], other).records > 0
        assert 0 < compacted_away < 6 * MARKS_MAX, "compaction must remove some marked records, but not all"
        topic.alter_config({"cleanup.policy": "delete"})
        for retained in (2, 0):
            topic[0].delete_records(topic[0].log_end_offset - retained)
            assert [streamlog.mirror(access, other).records for access in sources] == [0, 0]


def test_stale_high_watermark_of_a_read_only_source_is_not_divergence(tmp_path: Path, other: Cluster) -> None:
    with streamlog.open(tmp_path / "source", brokers=2, sync="off") as source:
        source.create_topic("t", replication_factor=2)
        with streamlog.open(tmp_path / "source", mode="r") as read_only_source:
            for number in range(10):
                write(source, number)
                assert [streamlog.mirror(handle, other).records for handle in (source, read_only_source)] == [
                    1,
                    0,
                ]


def test_recreated_topic_is_not_divergence(cluster: Cluster, other: Cluster) -> None:
    write(cluster, *range(20))
    streamlog.mirror(cluster, other)
    with Mirror(cluster, other) as run:
        cluster.delete_topic("t")
        write(cluster, *range(30, 35))
        with pytest.raises(UnknownTopicOrPartitionError, match="recreated in the source; try again"):
            run.begin()
    assert streamlog.mirror(cluster, other).records == 5


def test_position_without_marks_from_an_earlier_version_is_accepted(tmp_path: Path, other: Cluster) -> None:
    backup = mirror_past_backup(tmp_path, other)
    [positions] = [name for name in other.topics if name.startswith(PREFIX)]
    newest = other.topic(positions)[0].read()[-1]
    assert newest.value.startswith(b"[200,200,[")
    with other.producer() as producer:
        producer.send(positions, b"[200,200]", key=newest.key)
    with streamlog.open(backup, sync="off") as restored:
        write(restored, *range(9_001, 9_151))
        assert streamlog.mirror(restored, other).records == 50, "divergence is undetectable without marks"
        assert streamlog.mirror(restored, other).records == 0


def test_corrupt_record_is_not_divergence(cluster: Cluster, other: Cluster) -> None:
    write(cluster, *range(20))
    streamlog.mirror(cluster, other)
    flip(cluster, 19, HEADER_BYTES + 3)
    write(cluster, *range(20, 30))
    assert streamlog.mirror(cluster, other).records == 10
