"""When unsynced commits are flushed to disk: the topic options flush.messages and flush.ms."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from streamlog.broker.partitions.partition import Partition
from streamlog.broker.requests import api
from streamlog.cluster.cluster import BrokerCluster
from streamlog.errors import StorageError
from streamlog.format.batch import seal_columnar
from tests.broker.builders import opened

NEVER_MS = 10_000_000


class Disk:
    """A spy that counts syncs, records how many records were visible at each, and can make them fail."""

    def __init__(self, cluster: BrokerCluster, patch: pytest.MonkeyPatch) -> None:
        self.syncs = 0
        self.fails = False
        self.visible: list[int] = []
        environment = cluster.broker.environment
        real = type(environment).sync

        def sync(asked: Any) -> None:
            if asked is not environment:
                return real(asked)
            if self.fails:
                raise StorageError("EIO")
            self.syncs += 1
            self.visible.append(sum(p.state.log_end_offset for p in cluster.broker.partitions.values()))
            real(asked)

        patch.setattr(type(environment), "sync", sync)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[BrokerCluster]:
    cluster = opened(tmp_path / "off", flush_ms=NEVER_MS)
    yield cluster
    cluster.close()


@pytest.fixture
def disk(cluster: BrokerCluster, monkeypatch: pytest.MonkeyPatch) -> Disk:
    return Disk(cluster, monkeypatch)


def produce(cluster: BrokerCluster, topic: str, records: int = 1, partition: int = 0) -> api.Produced:
    batch = seal_columnar(None, [b"x"] * records, timestamps=1)
    (produced,) = cluster.broker.call(api.Produce([(topic, partition, batch)]))
    assert isinstance(produced, api.Produced)
    return produced


def test_flush_messages_syncs_before_acknowledging_the_record_that_reaches_the_limit(
    cluster: BrokerCluster, disk: Disk
) -> None:
    cluster.create_topic("t", 2, 1, {"flush.messages": "3"})
    cluster.create_topic("other", 1, 1, {})
    counts = []
    for records, partition in ((1, 0), (1, 0), (1, 0), (2, 0), (2, 1), (1, 1), (7, 0), (1, 0)):
        produce(cluster, "t", records, partition)
        produce(cluster, "other", 5)
        counts.append(disk.syncs)
    assert counts == [0, 0, 1, 1, 1, 2, 3, 3], "each partition counts its own records"


def test_record_is_synced_before_it_becomes_visible(cluster: BrokerCluster, disk: Disk) -> None:
    cluster.create_topic("t", 1, 1, {"flush.messages": "1"})
    for _ in range(3):
        produce(cluster, "t")
    assert disk.visible == [0, 1, 2]


def test_flush_messages_counts_records_written_after_a_truncation(cluster: BrokerCluster, disk: Disk) -> None:
    cluster.create_topic("t", 1, 1, {"flush.messages": "3"})
    produce(cluster, "t", 3)
    cluster.broker.call(api.TruncateTail("t", 0, 0))
    produce(cluster, "t", 2)
    assert disk.syncs == 1
    produce(cluster, "t", 1)
    assert disk.syncs == 2


def test_failed_sync_fails_the_writes_that_need_it(cluster: BrokerCluster, disk: Disk) -> None:
    cluster.create_topic("t", 1, 1, {"flush.messages": "2"})
    cluster.create_topic("other", 1, 1, {})
    produce(cluster, "t")
    disk.fails = True
    batch = seal_columnar(None, [b"x"], timestamps=1)
    told, other = cluster.broker.call(api.Produce([("t", 0, batch), ("other", 0, batch)]))
    assert isinstance(told.error, StorageError) and other.error is None
    assert cluster.broker.flushing.error is told.error
    disk.fails = False
    assert produce(cluster, "t").error is told.error, "a later sync says nothing about the lost pages"


def test_a_turn_that_is_applied_again_syncs_once(
    cluster: BrokerCluster, disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.create_topic("t", 1, 1, {"flush.messages": "1"})
    publish, published = Partition.publish, []

    def interrupted(partition: Partition, state: Any) -> None:
        publish(partition, state)
        published.append(state)
        if len(published) == 1:
            raise KeyboardInterrupt

    monkeypatch.setattr(Partition, "publish", interrupted)
    with pytest.raises(KeyboardInterrupt):
        produce(cluster, "t")
    assert len(published) == 2 and disk.syncs == 1
    assert cluster.broker.partition("t", 0).state.log_end_offset == 1


def test_flush_ms_of_a_topic_brings_the_deadline_forward(cluster: BrokerCluster, disk: Disk) -> None:
    flushing = cluster.broker.flushing
    cluster.create_topic("slow", 1, 1, {})
    cluster.create_topic("quick", 1, 1, {"flush.ms": "1000000"})
    produce(cluster, "slow")
    far_ms = flushing.deadline_ms
    produce(cluster, "quick")
    near_ms = flushing.deadline_ms
    assert far_ms is not None and near_ms is not None and far_ms - near_ms > NEVER_MS - 2_000_000
    produce(cluster, "quick")
    produce(cluster, "slow")
    assert flushing.deadline_ms == near_ms, "the first unsynced commit counts"
    assert cluster.broker.serve(near_ms - 1) == near_ms and disk.syncs == 0
    cluster.broker.serve(near_ms)
    assert disk.syncs == 1 and flushing.deadline_ms is None


def test_altering_the_options_takes_effect_with_the_next_batch(cluster: BrokerCluster, disk: Disk) -> None:
    cluster.create_topic("t", 1, 1, {})
    produce(cluster, "t", 5)
    cluster.alter_topic("t", {"flush.messages": "6"})
    produce(cluster, "t", 1)
    assert disk.syncs == 1


def test_flush_messages_syncs_the_journal_in_normal_mode(tmp_path: Path) -> None:
    cluster = opened(tmp_path, sync="normal")
    cluster.create_topic("t", 1, 1, {"flush.messages": "1"})
    produce(cluster, "t")
    assert cluster.journal.is_synced
    cluster.close()


def test_flush_options_add_no_syncs_if_commits_are_already_synced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = opened(tmp_path, sync="full")
    disk = Disk(cluster, monkeypatch)
    cluster.create_topic("t", 1, 1, {"flush.messages": "1", "flush.ms": "0"})
    produce(cluster, "t")
    assert disk.syncs == 0 and cluster.broker.flushing.deadline_ms is None
    cluster.close()


def test_sync_that_runs_while_it_is_being_scheduled_does_not_stop_later_syncs(cluster, monkeypatch) -> None:
    cluster.create_topic("t", 1, 1, {})
    flushing = cluster.broker.flushing
    flushing.flush()
    with monkeypatch.context() as patched:
        patched.setattr(type(cluster.broker), "due_by", lambda broker, deadline_ms: flushing.flush())
        produce(cluster, "t")
    assert flushing.deadline_ms is None
    produce(cluster, "t")
    assert flushing.deadline_ms is not None
