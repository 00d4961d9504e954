"""Deleting logs in slices, fairly across partitions, and on a nearly full store."""

import time
from collections.abc import Iterator
from pathlib import Path
from shutil import copytree
from unittest.mock import patch

import pytest

import streamlog
from streamlog.broker.partitions import deletion
from streamlog.broker.partitions.partition import Partition
from streamlog.broker.requests import api
from streamlog.broker.turns.turn import Pending, Tick, Turn
from streamlog.cluster.cluster import BrokerCluster
from streamlog.core.replica.replica import ReplicaState
from streamlog.errors import StoreFullError
from streamlog.storage import log
from streamlog.storage.env_transactions import WriteTransaction
from streamlog.testing import Simulation
from tests.broker.builders import opened, produce, values_of


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[BrokerCluster]:
    """Open a cluster whose broker thread stays asleep, so that the tests send the ticks."""
    monkeypatch.setattr(deletion, "SLICE_PAUSE_MS", 0)
    monkeypatch.setattr("streamlog.runtime.Service.wake", lambda self: None)
    cluster = opened(tmp_path / "c")
    cluster.create_topic("t", 2, 1, {})
    for number in range(12):
        for partition in (0, 1):
            produce(cluster, "t", partition, b"%d" % number)
    yield cluster
    cluster.close()


def stored(cluster: BrokerCluster, log_id: int) -> int:
    with cluster.broker.environment.snapshot() as snapshot:
        return sum(1 for _ in log.iterate_headers(snapshot, log_id))


def test_deleted_records_are_hidden_immediately_and_removed_in_slices(
    cluster: BrokerCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deletion, "SLICE_BATCHES", 4)
    partition = cluster.partition("t", 0)
    size_bytes = partition.state.size_bytes
    cluster.delete_records("t", 0, 10)
    assert [offset for offset, _ in values_of(cluster, "t", 0)] == [10, 11]
    assert stored(cluster, partition.log_id) == 12 and partition.state.size_bytes == size_bytes
    left = []
    while cluster.broker.deletions.trimming:
        cluster.broker.call(Tick())
        left.append(stored(cluster, partition.log_id))
    assert left == [8, 4, 2]
    batches = cluster.broker.reader.read(partition, 10, 1 << 20)[1]
    assert partition.state.size_bytes == sum(batch.size_bytes for batch in batches) < size_bytes
    cluster.broker.call(Tick())  # the commit that makes the freed pages reusable
    assert cluster.broker.deletions.deadline_ms() is None


def test_slices_alternate_between_partitions(cluster: BrokerCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deletion, "SLICE_BATCHES", 6)
    for number in (0, 1):
        cluster.delete_records("t", number, 12)
    ids = [cluster.partition("t", number).log_id for number in (0, 1)]
    cluster.broker.call(Tick()), cluster.broker.call(Tick())
    assert [stored(cluster, log_id) for log_id in ids] == [6, 6]


def test_turn_that_advances_the_log_start_keeps_records_visible_in_the_old_view(
    cluster: BrokerCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a reader between the commit and the new view would find a gap and skip it."""
    broker, partition = cluster.broker, cluster.partition("t", 0)
    cluster.delete_records("t", 0, 4)
    publish, seen = Partition.publish, []

    def read_then_publish(self: Partition, state: ReplicaState) -> None:
        if self is partition:
            seen.append(values_of(cluster, "t", 0)[0])
        publish(self, state)

    monkeypatch.setattr(Partition, "publish", read_then_publish)
    broker.enqueue(api.DeleteRecords("t", 0, 10))
    broker.enqueue(Tick())
    broker.advance()
    assert seen == [(4, b"4")]
    while broker.deletions.trimming:
        broker.call(Tick())
    assert stored(cluster, partition.log_id) == 2


def test_deleting_a_topic_removes_its_logs_and_checkpoints(cluster: BrokerCluster) -> None:
    ids = [cluster.partition("t", number).log_id for number in (0, 1)]
    cluster.delete_topic("t")
    assert set(cluster.broker.deletions.doomed) == set(ids)
    while cluster.broker.deletions.doomed:
        cluster.broker.call(Tick())
    with cluster.broker.environment.snapshot() as snapshot:
        assert not set(ids) & set(log.log_ids(snapshot))


def test_deletion_terminates_if_the_topic_is_deleted_while_it_is_trimmed(
    cluster: BrokerCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A partition that is no longer served must leave `trimming`, or the thread would spin forever."""
    monkeypatch.setattr(deletion, "SLICE_BATCHES", 1)
    cluster.delete_records("t", 0, 12)
    cluster.delete_topic("t")
    for _ in range(100):
        if cluster.broker.deletions.deadline_ms() is None:
            return
        cluster.broker.call(Tick())
    raise AssertionError(f"{cluster.broker.deletions} for ever")


def test_failed_turn_keeps_pending_deletions(cluster: BrokerCluster) -> None:
    broker = cluster.broker
    cluster.delete_records("t", 0, 12)
    before = dict(broker.deletions.trimming)
    full = patch.object(WriteTransaction, "commit", side_effect=StoreFullError("full"))
    with full, pytest.raises(StoreFullError):
        broker.call(Tick())
    assert broker.deletions.trimming == before
    broker.call(Tick())
    assert broker.deletions.trimming == {} and stored(cluster, cluster.partition("t", 0).log_id) == 0


def test_slices_shrink_until_they_fit_and_grow_again(cluster: BrokerCluster) -> None:
    deletions = cluster.broker.deletions
    sizes = [deletions.slice_max()]
    while deletions.shrink():
        sizes.append(deletions.slice_max())
    assert sizes[0] == (deletion.SLICE_BYTES, deletion.SLICE_BATCHES) and sizes[-1][1] == 1
    assert sizes == sorted(sizes, reverse=True)
    cluster.delete_records("t", 0, 5)
    grown = []
    while deletions.trimming:
        grown.append(deletions.slice_max()[1])
        cluster.broker.call(Tick())
    assert grown == [1, 2, 4]


def test_deletion_backs_off_when_the_store_is_full(
    cluster: BrokerCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = cluster.broker
    cluster.delete_records("t", 0, 12)
    ticks: list[Pending] = []

    def full(turn: Turn, pending: Pending, request: Tick) -> None:
        ticks.append(pending)
        broker.transaction(turn, reclaiming=True)
        raise StoreFullError("full")

    monkeypatch.setitem(broker.deciders, Tick, full)
    now_ms = broker.runtime.clock.monotonic_ms()
    deadlines = [broker.serve(now_ms) for _ in range(14)]
    assert len(ticks) == 14
    assert all(deadline is not None for deadline in deadlines)
    assert deadlines[-1] >= now_ms + deletion.FAILED_PAUSE_MS  # type: ignore[operator]


def test_ticks_do_not_pile_up_while_another_thread_holds_the_turn_lock(cluster: BrokerCluster) -> None:
    broker = cluster.broker
    cluster.delete_records("t", 0, 12)
    from tests.broker.builders import in_thread

    with broker.turn_lock:
        for _ in range(20):
            assert in_thread(lambda: broker.serve(broker.runtime.clock.monotonic_ms())).result() is not None
        assert len(broker.inbox) == 1


def test_deletion_slices_take_little_cpu_time(cluster: BrokerCluster) -> None:
    """The budget for a slice is 5 ms; the limit here leaves a margin for a busy machine."""
    for _ in range(60):
        produce(cluster, "t", 0, b"x" * 60_000)
    cluster.delete_records("t", 0, cluster.partition("t", 0).state.log_end_offset)
    slowest = 0.0
    while cluster.broker.deletions.trimming:
        began = time.thread_time()
        cluster.broker.call(Tick())
        slowest = max(slowest, time.thread_time() - began)
    assert slowest < 0.1


def test_full_store_accepts_writes_after_one_slice_empties_it() -> None:
    """LMDB reuses pages from the second commit after they were freed, but a full store rejects all writes."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", sync="off", runtime=simulation, disk_bytes_max=4 << 20) as cluster:
        topic = cluster.create_topic("t")
        with cluster.producer() as producer:
            with pytest.raises(StoreFullError):
                while True:
                    producer.send("t", b"x" * 500_000).result(10)
            topic[0].delete_records(topic[0].high_watermark)
            simulation.sleep(1)
            for _ in range(5):
                producer.send("t", b"y" * 500_000).result(10)


def test_crash_before_freed_pages_are_reusable_loses_no_capacity(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("streamlog.runtime.Service.wake", lambda self: None)
    cluster = opened(tmp_path / "c", disk_bytes_max=2 * 1024 * 1024)
    cluster.create_topic("t", 1, 1, {})
    with pytest.raises(StoreFullError):
        while True:
            produce(cluster, "t", 0, bytes(100_000))
    cluster.delete_records("t", 0, cluster.partition("t", 0).state.log_end_offset)
    while cluster.broker.deletions.trimming:
        cluster.broker.call(Tick())
    assert cluster.broker.deletions.has_freed
    copytree(tmp_path / "c", tmp_path / "crashed")
    cluster.close()
    cluster = opened(tmp_path / "crashed", disk_bytes_max=2 * 1024 * 1024)
    produce(cluster, "t", 0, bytes(1_000_000))
    cluster.close()
