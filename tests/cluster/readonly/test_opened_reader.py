"""A read-only cluster whose directory or topic is deleted or replaced."""

import os
import shutil
from pathlib import Path

import pytest

import streamlog
from streamlog import TopicPartition
from streamlog.cluster.readonly import opened_reader
from streamlog.errors import StaleDirectoryError, UnknownTopicOrPartitionError
from tests.support.stale_directories import CHANGES, change, contents, fill, prepare, recreate_topic


def first_value(cluster: streamlog.Cluster) -> bytes | None:
    return cluster.topic("t")[0].read()[0].value


@pytest.mark.parametrize("how", CHANGES)
def test_every_read_reports_a_stale_directory(tmp_path: Path, how: str) -> None:
    link = prepare(tmp_path)
    with streamlog.open(link, mode="r") as cluster, cluster.consumer() as consumer:
        partition, group = cluster.topic("t")[0], cluster.consumer_group("g", ["t"])
        consumer.assign([TopicPartition("t", 0), TopicPartition("t", 1)])
        consumer.seek_to_end()
        assert not consumer.poll(0) and len(cluster.sql("SELECT * FROM t")) == 8
        change(tmp_path, how)
        for read in (
            lambda: list(consumer),
            lambda: cluster.topics,
            lambda: cluster.sql("SELECT * FROM t"),
            lambda: cluster.sql("SHOW STREAMS"),
            lambda: cluster.schemas.subjects(),
            lambda: cluster.backup(tmp_path / "copy"),
            cluster.describe_partitions,
            cluster.verify,
            partition.read,
            group.offsets,
        ):
            with pytest.raises(StaleDirectoryError, match=str(link)):
                read()
        assert "deleted or replaced" in repr(cluster)
        if how != "deleted":
            with streamlog.open(tmp_path / "moved" if how == "moved" else link, mode="r") as fresh:
                is_other = how in ("recreated", "refilled", "relinked")
                assert first_value(fresh) == (b"new 0" if is_other else b"old 0")
                assert len(fresh.sql("SELECT * FROM t")) == (8 if how == "moved" else 4)


@pytest.mark.parametrize("how", ["recreated", "refilled"])
def test_process_with_a_stale_reader_can_write_to_the_new_directory(tmp_path: Path, how: str) -> None:
    link = prepare(tmp_path)
    with streamlog.open(link, mode="r") as stale:
        change(tmp_path, how)
        with streamlog.open(link, sync="off") as owner, streamlog.open(link, mode="r") as fresh:
            fill(owner, "more")
            assert len(fresh.sql("SELECT * FROM t")) == 8
            with pytest.raises(StaleDirectoryError):
                first_value(stale)


def test_switched_link_concerns_only_the_opening_that_used_it(tmp_path: Path) -> None:
    link = prepare(tmp_path)
    with streamlog.open(link, mode="r") as linked, streamlog.open(tmp_path / "data", mode="r") as direct:
        assert (linked.path, direct.path) == (link, tmp_path / "data")
        change(tmp_path, "relinked")
        with pytest.raises(StaleDirectoryError, match="symbolic link"):
            first_value(linked)
        assert first_value(direct) == b"old 0"


def test_owners_and_changed_file_attributes_do_not_make_a_directory_stale(tmp_path: Path) -> None:
    link = prepare(tmp_path)
    with streamlog.open(link, mode="r") as reader:
        for count, is_shared in ((12, False), (16, True)):
            with streamlog.open(link, sync="off", shared=is_shared) as owner:
                fill(owner, "more")
                assert reader.topics == ["t"]
            (link / "LOCK").unlink()
            for entry in link.rglob("*"):
                os.utime(entry)
            assert len(reader.sql("SELECT * FROM t")) == count


def test_reads_check_the_directory_once_in_an_interval(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(opened_reader, "monotonic_seconds", lambda: 1.0)
    with streamlog.open(prepare(tmp_path), mode="r") as cluster:
        partition, calls, stat = cluster.topic("t")[0], [], os.stat
        monkeypatch.setattr(os, "stat", lambda *given, **named: calls.append(given) or stat(*given, **named))
        assert all(partition.read() for _ in range(20)) and not calls


def test_closing_a_replaced_directory_leaves_the_new_one_alone(tmp_path: Path) -> None:
    with streamlog.open(prepare(tmp_path), shared=True) as owner:
        fill(owner, "more")
        with streamlog.open(tmp_path / "other") as other:
            fill(other, "more")
            shutil.rmtree(tmp_path / "data")
            shutil.copytree(tmp_path / "other", tmp_path / "data")  # as if its owner were running
        before = contents(tmp_path / "data")
        assert tmp_path / "data/metadata/UNCLOSED" in before
    assert contents(tmp_path / "data") == before


@pytest.mark.parametrize("columns", ["*", "COUNT(*)"])
def test_push_query_does_not_continue_with_a_recreated_topic(tmp_path: Path, columns: str) -> None:
    with streamlog.open(tmp_path, sync="off") as owner, streamlog.open(tmp_path, mode="r") as reader:
        fill(owner, "old", 1)
        rows = iter(reader.sql(f"SELECT {columns} FROM t EMIT CHANGES"))
        next(rows)
        recreate_topic(owner, 6, 3)
        with pytest.raises(UnknownTopicOrPartitionError, match="'t' was deleted and recreated"):
            next(rows)


def test_arrow_reads_fail_and_consumers_warn_if_the_topic_is_recreated(tmp_path: Path, caplog) -> None:
    def write(owner, count):
        owner.create_topic("events", partitions=2)
        with owner.producer() as producer:
            for number in range(count):
                producer.send("events", b'{"pad": "%s"}' % (b"x" * 100_000), partition=number % 2)

    with streamlog.open(tmp_path, sync="off") as owner:
        write(owner, 200)
        with streamlog.open(tmp_path, mode="r") as reader, reader.consumer() as consumer:
            consumer.assign([TopicPartition("events", 0)])
            batches = iter(reader.topic("events").arrow_batches())
            next(batches)
            assert consumer.poll(30)
            owner.delete_topic("events")
            write(owner, 210)
            assert reader.topic("events").topic_id == owner.topic("events").topic_id
            with pytest.raises(UnknownTopicOrPartitionError, match="deleted and recreated"):
                list(batches)
            assert consumer.poll(30)
    assert "events-0 was deleted and recreated" in caplog.text
