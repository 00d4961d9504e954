"""Folds are checkpointed outside of turns, so a turn writes a bounded amount however large the fold is."""

from collections import Counter
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from streamlog.broker.controller.metadata import METADATA_LOG_ID
from streamlog.broker.coordinators import coordinator_shard
from streamlog.broker.partitions import checkpointing, log_fold
from streamlog.broker.partitions.checkpointing import copy_of
from streamlog.broker.partitions.log_fold import decode_fold
from streamlog.broker.requests import api
from streamlog.cluster.cluster import BrokerCluster
from streamlog.cluster.coordinator_client import call_transaction
from streamlog.cluster.readonly.verification import verify_directory
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.core.group import group_events as events
from streamlog.core.group.group_records import encode_offset_key
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.storage import fold_checkpoints
from streamlog.storage.env_transactions import WriteTransaction
from streamlog.storage.fold_checkpoints import PIECE_BYTES_MAX, load_fold
from tests.broker.builders import opened
from tests.support.waiting import until

TOPIC = "a-topic-of-many-partitions"
ONE_PARTITION = {"offsets_topic_num_partitions": 1}


def commit(cluster: BrokerCluster, count: int, value: int = 1, group: str = "g") -> None:
    """Commit offsets for `count` partitions of one group in one turn."""
    if TOPIC not in cluster.topics:
        cluster.create_topic(TOPIC, 1_000, 1, {})
    offsets = {TopicPartition(TOPIC, n): OffsetAndMetadata(value) for n in range(count)}
    cluster.call_group(group, events.OffsetCommit(token=0, offsets=offsets))


def committed(cluster: BrokerCluster, group: str = "g") -> dict[int, int]:
    found = cluster.coordinator.committed(group, None)
    return {partition.partition: offset.offset for partition, offset in found.items()}


def saved(cluster: BrokerCluster, group: str = "g") -> tuple[int, dict[bytes, bytes]] | None:
    log_id = cluster.coordinator.group(group).partition.log_id
    with cluster.broker.environment.snapshot() as snapshot:
        pieces = load_fold(snapshot, log_id)
    return None if pieces is None else decode_fold(pieces)


@pytest.fixture
def written(monkeypatch: pytest.MonkeyPatch) -> Counter[tuple[str, int]]:
    """Count the bytes that each write transaction stores."""
    counts: Counter[tuple[str, int]] = Counter()
    real = WriteTransaction.put

    def put(self: WriteTransaction, key: bytes, value: bytes) -> None:
        counts[str(self.environment.path), self.id] += len(value)
        real(self, key, value)

    monkeypatch.setattr(WriteTransaction, "put", put)
    return counts


@pytest.fixture
def coders(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Record, for each checkpoint encoding step, whether it ran in a turn of a broker or the metadata log."""
    calls: list[bool] = []
    owners: list[Any] = []

    def watched(name: str) -> None:
        real = getattr(checkpointing, name)

        def call(*arguments: Any) -> Any:
            calls.append(any(owner.turn_lock._is_owned() for owner in owners))
            return real(*arguments)

        monkeypatch.setattr(checkpointing, name, call)

    for name in ("encode_fold", "split", "_folded"):
        watched(name)
    monkeypatch.setattr(
        BrokerCluster, "create_topic", _registering(BrokerCluster.create_topic, owners), raising=True
    )
    return calls


def _registering(real: Any, owners: list[Any]) -> Any:
    def create_topic(self: BrokerCluster, *arguments: Any) -> Any:
        owners[:] = [self.metadata, *self.brokers]
        return real(self, *arguments)

    return create_topic


def test_checkpoint_includes_a_committed_transaction_whose_marker_follows_an_open_one(
    tmp_path: Path,
) -> None:
    place, ends = TopicPartition("t", 0), {"committed": True, "aborted": False, "open": None}
    with closing(opened(tmp_path, **ONE_PARTITION)) as cluster:
        cluster.create_topic("t", 1, 1, {})
        cluster.ensure_offsets_topic()
        stamps = {
            name: call_transaction(cluster, name, api.InitProducerId(60_000, n))
            for n, name in enumerate(ends)
        }
        for name, (producer_id, epoch) in stamps.items():
            call_transaction(
                cluster, name, api.AddPartitions(producer_id, epoch, [("__consumer_offsets", 0)])
            )
            event = events.TxnOffsetCommit(
                token=0,
                offsets={place: OffsetAndMetadata(5)},
                producer_id=producer_id,
                producer_epoch=epoch,
            )
            cluster.call_group(name, event)
        for name, is_commit in ends.items():
            if is_commit is not None:
                call_transaction(cluster, name, api.EndTxn(*stamps[name], is_commit))
        checkpointing.save_fold(cluster.broker, CONSUMER_OFFSETS_TOPIC, 0)
        found = saved(cluster, "committed")
        assert found is not None and list(found[1]) == [encode_offset_key("committed", place)]


def test_a_turn_writes_at_most_one_piece_however_many_offsets_there_are(
    tmp_path: Path, written: Counter[tuple[str, int]], coders: list[bool]
) -> None:
    cluster = opened(tmp_path / "c", **ONE_PARTITION)
    cluster.housekeeping.stop()  # its thread would save part of it early, leaving too little to be due
    for group in range(20):
        commit(cluster, 1_000, group=f"g{group}" if group else "g")
    cluster.housekeeping.save_folds()
    found = saved(cluster)
    assert found is not None and len(found[1]) == 20_000
    size = sum(len(key) + len(value) for key, value in found[1].items())
    assert size > 2 * PIECE_BYTES_MAX, "else this shows nothing"
    assert max(written.values()) <= PIECE_BYTES_MAX
    assert coders and not any(coders), "nothing is folded or encoded inside a turn"
    cluster.close()
    again = opened(tmp_path / "c", **ONE_PARTITION)
    assert committed(again) == dict.fromkeys(range(1_000), 1)
    assert again.coordinator.group("g").shard.unsaved_records == 20_000 - found[0]
    again.close()


def test_a_turn_writes_at_most_one_piece_of_the_image(
    tmp_path: Path,
    written: Counter[tuple[str, int]],
    coders: list[bool],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(fold_checkpoints, "PIECE_BYTES_MAX", 4_000)
    monkeypatch.setattr("streamlog.broker.controller.metadata.CHECKPOINT_EVERY_RECORDS", 300)
    cluster = opened(tmp_path / "c")
    cluster.housekeeping.stop()
    for number in range(300):
        cluster.create_topic(f"topic-{number}", 3, 1, {})
    assert cluster.metadata.saved_offset == 0
    before = dict(written)
    assert cluster.housekeeping.save_folds() == 1
    pieces = [count for key, count in written.items() if key not in before]
    assert len(pieces) > 5 and max(pieces) <= 4_000
    assert coders and not any(coders)
    assert cluster.metadata.saved_offset == cluster.metadata.state.log_end_offset
    with cluster.metadata.environment.snapshot() as snapshot:
        assert len(load_fold(snapshot, METADATA_LOG_ID) or ()) == len(pieces) - 1
    image = cluster.metadata.image.checkpoint()
    cluster.close()
    assert verify_directory(tmp_path / "c").problems == []
    again = opened(tmp_path / "c")
    assert again.metadata.image.checkpoint() == image
    assert again.metadata.saved_offset == again.metadata.state.log_end_offset, "nothing was replayed"
    again.close()


def test_copy_of_an_image_is_unaffected_by_later_changes(tmp_path: Path) -> None:
    cluster = opened(tmp_path / "c")
    cluster.create_topic("a", 2, 1, {})
    offset, image = cluster.metadata.copy_image()
    kept = image.checkpoint()
    assert (offset, kept) == (cluster.metadata.state.log_end_offset, cluster.metadata.image.checkpoint())
    cluster.alter_topic("a", {"retention.ms": "5"})
    cluster.create_partitions("a", 3)
    cluster.create_topic("b", 1, 1, {})
    assert image.checkpoint() == kept and copy_of(image).checkpoint() == kept
    cluster.close()


def test_background_thread_saves_due_checkpoints(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The turn only wakes the thread."""
    monkeypatch.setattr(coordinator_shard, "CHECKPOINT_EVERY_RECORDS", 10)
    cluster = opened(tmp_path / "c", **ONE_PARTITION)
    commit(cluster, 10)
    until(lambda: saved(cluster) is not None)
    cluster.close()


@pytest.mark.parametrize("what", ["compacted", "truncated", "truncated in the same turn"])
def test_checkpoint_is_discarded_if_the_log_changes_while_it_is_encoded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    """Storing it would restore offsets whose tombstones were removed by compaction."""
    monkeypatch.setattr("streamlog.runtime.Service.wake", lambda self: None)  # or the cleaner saves first
    cluster = opened(tmp_path / "c", **ONE_PARTITION)
    monkeypatch.setattr(coordinator_shard, "CHECKPOINT_EVERY_RECORDS", 5)
    for value in (1, 2, 3):
        commit(cluster, 5, value)
    partition = cluster.coordinator.group("g").partition
    real = checkpointing.encode_fold

    def encode(*arguments: Any) -> list[bytes]:
        pieces = real(*arguments)
        if what == "compacted":
            assert cluster.housekeeping.run_now().compacted == 1
        elif what == "truncated":
            cluster.broker.call(api.TruncateTail(partition.topic, 0, 5))
        else:
            cluster.broker.enqueue(api.TruncateTail(partition.topic, 0, 5))
        return pieces

    monkeypatch.setattr(checkpointing, "encode_fold", encode)
    assert cluster.broker.coordinators.groups.save_overdue() == 0
    assert saved(cluster) is None
    monkeypatch.setattr(checkpointing, "encode_fold", real)
    assert checkpointing.save_fold(cluster.broker, CONSUMER_OFFSETS_TOPIC, 0), (
        "the next one is as good as any"
    )
    cluster.close()


def test_a_crash_between_two_pieces_leaves_the_old_checkpoint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(log_fold, "PIECE_KEYS_MAX", 3)
    cluster = opened(tmp_path / "c", **ONE_PARTITION)
    cluster.housekeeping.stop()
    commit(cluster, 10)
    assert checkpointing.save_fold(cluster.broker, CONSUMER_OFFSETS_TOPIC, 0) == 10
    commit(cluster, 10, 2)
    real, calls = cluster.broker.call, []

    def call(request: Any, *arguments: Any) -> Any:
        calls.append(request)
        if len(calls) == 3:
            raise KeyboardInterrupt
        return real(request, *arguments)

    monkeypatch.setattr(cluster.broker, "call", call)
    with pytest.raises(KeyboardInterrupt):
        checkpointing.save_fold(cluster.broker, CONSUMER_OFFSETS_TOPIC, 0)
    monkeypatch.undo()
    found = saved(cluster)
    assert found is not None and found[0] == 10
    cluster.close()
    assert verify_directory(tmp_path / "c").problems == []
    again = opened(tmp_path / "c", **ONE_PARTITION)
    assert committed(again) == dict.fromkeys(range(10), 2)
    again.close()
