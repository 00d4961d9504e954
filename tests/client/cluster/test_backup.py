"""Tests for `Cluster.backup` and `ReaderCluster.backup`, which copy a running cluster atomically."""

import os
import queue
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog import TopicPartition
from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.reader_cluster import ReaderCluster
from streamlog.cluster.readonly import backup
from streamlog.cluster.readonly.verification import verify_directory
from streamlog.errors import ClosedError, ClusterLockedError, DiskFullError, StorageError
from streamlog.storage.env import Environment

T0 = TopicPartition("t", 0)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[streamlog.Cluster]:
    with streamlog.open(tmp_path / "data", sync="off") as cluster:
        assert isinstance(cluster, streamlog.Cluster)
        cluster.create_topic("t", partitions=2, config={"retention.ms": 99_000_000})
        yield cluster


def write(cluster: Any, start: int, count: int, topic: str = "t") -> None:
    with cluster.producer() as producer:
        for number in range(start, start + count):
            producer.send(topic, b"%d" % number, partition=0)


def test_backup_contains_records_config_and_offsets(cluster: streamlog.Cluster, tmp_path: Path) -> None:
    write(cluster, 0, 100)
    with cluster.consumer_group("g", ["t"]).consumer() as consumer:
        while consumer.position(T0) < 100 if T0 in consumer.assignment else True:
            consumer.poll(0.1)
    cluster.topic("t")[0].delete_records(10)
    copy = tmp_path / "copies" / "first"
    copy.parent.mkdir()
    cluster.backup(copy)
    write(cluster, 100, 1)
    assert sorted(entry.name for entry in copy.iterdir()) == ["FORMAT", "broker-0", "metadata"]
    assert list(copy.parent.iterdir()) == [copy], "nothing partial is left"
    report = verify_directory(copy)
    assert (report.problems, report.groups, report.owner_pid) == ([], 1, None)
    with streamlog.open(copy, sync="off") as copied:
        partition = copied.topic("t")[0]
        assert (partition.log_start_offset, partition.high_watermark) == (10, 100)
        assert [record.value for record in partition.read(10, 1000)] == [b"%d" % n for n in range(10, 100)]
        assert copied.topic("t").config["retention.ms"] == "99000000"
        assert copied.consumer_group("g", ["t"]).offsets()[T0] == 100
        write(copied, 100, 5)
        assert partition.high_watermark == 105
    assert cluster.topic("t")[0].high_watermark == 101, "the original goes its own way"


def test_backups_during_writes_are_consistent(cluster: streamlog.Cluster, tmp_path: Path) -> None:
    """Each backup is valid and holds a prefix of each partition, despite concurrent activity.

    Producers, offset commits, topic deletions and the cleaner all run during the backups.
    """
    cluster.create_topic("c", config={"cleanup.policy": "compact", "min.cleanable.dirty.ratio": 0.01})
    done = threading.Event()
    failures: list[BaseException] = []

    def forever(work: Any) -> threading.Thread:
        def run() -> None:
            number = 0
            try:
                while not done.is_set():
                    work(number)
                    number += 1
            except BaseException as error:
                failures.append(error)

        thread = threading.Thread(target=run)
        thread.start()
        return thread

    def churn(number: int) -> None:
        cluster.create_topic(f"u{number}")
        write(cluster, 0, 20, f"u{number}")
        cluster.delete_topic(f"u{number}")

    def commit(number: int) -> None:
        with cluster.consumer(group_id="g") as consumer:
            consumer.assign([T0])
            consumer.commit({T0: cluster.topic("t")[0].high_watermark})

    def compacted(number: int) -> None:
        with cluster.producer() as producer:
            for key in range(20):
                producer.send("c", b"%d" % number, key=b"%d" % key)
        cluster.clean()

    threads = [forever(work) for work in (lambda n: write(cluster, n * 50, 50), churn, commit, compacted)]
    try:
        for number in range(5):
            before = cluster.topic("t")[0].high_watermark
            cluster.backup(tmp_path / f"copy{number}")
            with brokers_of(cluster).broker.turn_lock:
                pass  # a write that the backup saw may not have advanced the high watermark yet
            after = cluster.topic("t")[0].high_watermark
            assert verify_directory(tmp_path / f"copy{number}").problems == []
            with streamlog.open(tmp_path / f"copy{number}", sync="off") as copied:
                end = copied.topic("t")[0].high_watermark
                assert before <= end <= after
                consumer = copied.consumer(stop_at_end=True)
                consumer.assign([T0])
                assert [record.value for record in consumer] == [b"%d" % n for n in range(end)]
                assert copied.consumer_group("g", ["t"]).offsets().get(T0, 0) <= end, (
                    "never ahead of the records"
                )
    finally:
        done.set()
        for thread in threads:
            thread.join()
    assert failures == []


def test_read_only_cluster_can_take_a_backup(cluster: streamlog.Cluster, tmp_path: Path) -> None:
    write(cluster, 0, 10)
    with streamlog.open(cluster.path, mode="r") as reader:
        reader.backup(tmp_path / "copy")
    cluster.close()
    with streamlog.open(cluster.path, mode="r") as reader:
        assert isinstance(reader, ReaderCluster)
        reader.backup(tmp_path / "again")
    for name in ("copy", "again"):
        with streamlog.open(tmp_path / name, mode="r") as copied:
            assert copied.topic("t")[0].high_watermark == 10


def test_destination_can_be_an_empty_directory(cluster: streamlog.Cluster, tmp_path: Path) -> None:
    (tmp_path / "empty").mkdir()
    cluster.backup(tmp_path / "empty")
    assert verify_directory(tmp_path / "empty").is_sound


def test_mount_point_or_symlink_is_rejected_before_copying(
    cluster: streamlog.Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    volume, link = tmp_path / "volume", tmp_path / "link"
    volume.mkdir()
    link.symlink_to(volume)
    monkeypatch.setattr(os.path, "ismount", lambda path: Path(path) == volume)
    monkeypatch.setattr(backup, "copy_stores", lambda *_: pytest.fail("copied for nothing"))
    for location in (volume, link):
        with pytest.raises(StorageError, match=f"choose a new directory inside it, such as {location}/copy"):
            cluster.backup(location)


def test_nothing_is_overwritten(cluster: streamlog.Cluster, tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    cluster.backup(copy)
    (tmp_path / "file").write_text("precious")
    for path in (copy, tmp_path / "file", cluster.path):
        with pytest.raises(StorageError):
            cluster.backup(path)
    with pytest.raises(StorageError, match="inside"):
        cluster.backup(cluster.path / "inside")
    assert (tmp_path / "file").read_text() == "precious"
    assert verify_directory(copy).is_sound
    cluster.topic("t")


def test_failed_backup_leaves_no_files(
    cluster: streamlog.Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk fills up after the first LMDB environment has been copied."""
    whole = Environment.backup

    def fails(self: Environment, path: Path, snapshot: Any) -> None:
        if self.path.name == "metadata":
            raise OSError(28, "No space left on device")
        whole(self, path, snapshot)

    monkeypatch.setattr(Environment, "backup", fails)
    with pytest.raises(DiskFullError, match="No space left") as caught:
        cluster.backup(tmp_path / "copy")
    assert caught.value.errno == 28
    assert [entry.name for entry in tmp_path.iterdir()] == ["data"]


def test_unrelated_directory_named_like_a_partial_backup_is_kept(
    cluster: streamlog.Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup.os, "getpid", lambda: 7)
    partial = tmp_path / "copy.partial-7"
    partial.mkdir()
    (partial / "mine").write_text("precious")
    with pytest.raises(StorageError):
        cluster.backup(tmp_path / "copy")
    assert (partial / "mine").read_text() == "precious"


def test_leftovers_of_a_killed_backup_are_removed(cluster: streamlog.Cluster, tmp_path: Path) -> None:
    """In a container, the next backup may well run with the same PID."""
    for pid in (4711, os.getpid()):
        streamlog.open(tmp_path / f"copy.partial-{pid}").close()
    cluster.backup(tmp_path / "copy")
    assert [path.name for path in tmp_path.glob("copy*")] == ["copy"]


def test_a_closed_cluster_is_not_copied(cluster: streamlog.Cluster, tmp_path: Path) -> None:
    cluster.close()
    with pytest.raises(ClosedError):
        cluster.backup(tmp_path / "copy")
    assert not (tmp_path / "copy").exists()


def test_concurrent_backup_to_the_same_path_does_not_disturb_the_first(
    cluster: streamlog.Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(cluster, 0, 10)
    copy_environment, second = Environment.backup, []

    def interfering(environment: Environment, path: Any, snapshot: Any) -> None:
        copy_environment(environment, path, snapshot)
        if not second:
            second.append(None)
            with pytest.raises(StorageError) as caught:
                cluster.backup(tmp_path / "copy")
            second[0] = type(caught.value)

    monkeypatch.setattr(Environment, "backup", interfering)
    cluster.backup(tmp_path / "copy")
    assert second == [ClusterLockedError]
    assert verify_directory(tmp_path / "copy").problems == []
    with streamlog.open(tmp_path / "copy", mode="r") as copy:
        assert len(copy.topic("t")[0].read()) == 10


COPIES = 5


def transact(cluster: Any, ended: queue.Queue[int], done: threading.Event) -> None:
    """Copy each input record to every output partition in a transaction that also commits its offset.

    Every fifth transaction is aborted on its first attempt.
    """
    group = cluster.consumer_group("g", ["in"], enable_auto_commit=False)
    aborted = set()
    with group.consumer() as consumer, cluster.producer(transactional_id="t") as producer:
        while not done.is_set():
            with producer.transaction(consumer) as transaction:
                for record in consumer.poll(0.1, max_records=1):
                    for partition in range(3):
                        producer.send("out", record.value, partition=partition)
                    if record.offset % 5 == 4 and record.offset not in aborted:
                        producer.flush()
                        transaction.abort()
                        aborted.add(record.offset)
                    ended.put(record.offset)


@pytest.mark.parametrize("factor", [1, 3])
def test_backup_contains_no_partial_transaction(tmp_path: Path, factor: int) -> None:
    """Each backup opens, completes decided transactions, and has records that match its offsets.

    Its `read_committed` consumers can read to the end.
    """
    done, ended = threading.Event(), queue.Queue[int]()
    with streamlog.open(tmp_path / "data", brokers=3, sync="off") as cluster:
        cluster.create_topic("in", replication_factor=factor)
        cluster.create_topic("out", partitions=3, replication_factor=factor)
        with cluster.producer() as producer:
            producer.send_many("in", [(None, b"%d" % number) for number in range(5_000)])
        worker = threading.Thread(target=transact, args=(cluster, ended, done))
        worker.start()
        try:
            for number in range(COPIES):
                for _ in range(5):
                    ended.get(timeout=20)
                cluster.backup(tmp_path / f"copy{number}")
        finally:
            done.set()
            worker.join()
    for number in range(COPIES):
        assert verify_directory(tmp_path / f"copy{number}").problems == []
        with streamlog.open(tmp_path / f"copy{number}", sync="off") as copied:
            check_whole(copied)


def check_whole(copied: Any) -> None:
    with copied.consumer_group("g", ["in"], enable_auto_commit=False).consumer() as successor:
        committed = successor.poll(5, max_records=1)[0].offset  # waits for pending transactional offsets
    for partition in range(3):
        tp, seen = TopicPartition("out", partition), []
        with copied.consumer(isolation_level="read_committed") as reader:
            reader.assign(tp)
            for _ in range(100):  # open transactions are aborted soon after startup
                seen += [record.value for record in reader.poll(0.1)]
                if reader.end_offsets(tp)[tp] == copied.topic("out")[partition].high_watermark:
                    break
            else:
                raise AssertionError("held back by a transaction")
            seen += [record.value for record in reader.poll(0)]
        assert seen == [b"%d" % value for value in range(committed)]


def test_brokers_that_are_down_are_copied_too(tmp_path: Path) -> None:
    with streamlog.open(tmp_path / "data", brokers=2, sync="off") as cluster:
        cluster.create_topic("t", partitions=2)
        with cluster.producer() as producer:
            for partition in range(2):
                producer.send("t", b"%d" % partition, partition=partition)
        cluster.brokers[1].stop()
        for name in ("one", "two"):
            cluster.backup(tmp_path / name)
        with streamlog.open(tmp_path / "data", mode="r") as reader:
            reader.backup(tmp_path / "three")
        cluster.brokers[1].start()
        assert read_both(cluster) == [b"0", b"1"]
    for name in ("one", "two", "three"):
        with streamlog.open(tmp_path / name) as copied:
            assert read_both(copied) == [b"0", b"1"]


def read_both(cluster: Any) -> list[bytes]:
    with cluster.consumer(stop_at_end=True) as reader:
        reader.assign([("t", 0), ("t", 1)])
        return sorted(record.value for record in reader)


def test_broker_start_waits_until_its_store_is_copied(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy_environment, begun, go_on = Environment.backup, threading.Event(), threading.Event()

    def slow(environment: Environment, path: Any, snapshot: Any) -> None:
        begun.set()
        assert go_on.wait(60)
        copy_environment(environment, path, snapshot)

    monkeypatch.setattr(Environment, "backup", slow)
    with streamlog.open(tmp_path / "data", brokers=2, sync="off") as cluster:
        cluster.create_topic("t", partitions=2)
        copying = threading.Thread(target=cluster.backup, args=(tmp_path / "copy",))
        copying.start()
        assert begun.wait(60)
        cluster.brokers[1].stop()
        starting = threading.Thread(target=cluster.brokers[1].start)
        starting.start()
        go_on.set()
        starting.join()
        copying.join()
        assert cluster.brokers[1].state == "running"
    assert verify_directory(tmp_path / "copy").problems == []
