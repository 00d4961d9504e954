"""Transactional offset commits in the offsets topic: pending state, markers, reloading and checkpoints."""

from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.partitions.checkpointing import save_fold
from streamlog.cluster.readonly.groups import GroupsFold
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.core.group.group_events import DeleteGroup, ExpireOffsets, TopicsDeleted
from streamlog.errors import InvalidProducerEpochError, UnstableOffsetCommitError
from streamlog.storage.fold_checkpoints import load_fold
from tests.broker.coordinators.offset_requests import T0, T1, commit, end, load_anew, offsets


@pytest.fixture
def cluster() -> Any:
    with streamlog.open(":memory:", offsets_topic_num_partitions=3) as made:
        made.create_topic("t", 2)
        brokers_of(made).ensure_offsets_topic()
        yield made


@pytest.mark.parametrize("is_commit", [True, False])
@pytest.mark.parametrize("is_loaded_anew", [True, False])
def test_transactional_offsets_take_effect_with_the_commit_marker(
    cluster: Any, is_commit: bool, is_loaded_anew: bool
) -> None:
    commit(cluster, None, zero=1)
    commit(cluster, 7, zero=5, one=6)
    if is_loaded_anew:
        load_anew(cluster)
    assert offsets(cluster) == [1, -1]
    with pytest.raises(UnstableOffsetCommitError) as told:
        brokers_of(cluster).coordinator.committed("g", [T0])
    assert told.value.retriable and (told.value.topic, told.value.partition) == ("t", 0)
    end(cluster, 7, is_commit)
    if is_loaded_anew:
        load_anew(cluster)
    assert offsets(cluster) == ([5, 6] if is_commit else [1, -1])
    assert brokers_of(cluster).coordinator.committed("g", [T0])[T0].offset == (5 if is_commit else 1)


def test_later_plain_commit_wins_over_a_pending_transactional_one(cluster: Any) -> None:
    commit(cluster, 7, zero=5, one=6)
    commit(cluster, None, zero=9)
    end(cluster, 7, True)
    assert offsets(cluster) == [9, 6]
    load_anew(cluster)
    assert offsets(cluster) == [9, 6]


def test_commit_with_the_epoch_of_an_ended_transaction_is_rejected(cluster: Any) -> None:
    commit(cluster, 7, zero=5)
    end(cluster, 7, False, epoch=1)
    with pytest.raises(InvalidProducerEpochError, match=r"stale epoch 0: its current epoch in \S+ is 1"):
        commit(cluster, 7, epoch=0, zero=6)
    commit(cluster, 7, epoch=1, zero=7)
    end(cluster, 7, True, epoch=2)
    assert offsets(cluster) == [7, -1]


def test_group_with_pending_offsets_does_not_expire(cluster: Any) -> None:
    commit(cluster, 7, zero=5)
    for _ in range(3):
        brokers_of(cluster).call_group("g", ExpireOffsets())
    end(cluster, 7, True)
    assert offsets(cluster) == [5, -1]


def test_deleting_the_group_or_topic_discards_pending_offsets(cluster: Any) -> None:
    commit(cluster, None, one=1)
    commit(cluster, 7, zero=5)
    brokers_of(cluster).call_group("g", TopicsDeleted(("t",)))
    end(cluster, 7, True)
    assert offsets(cluster) == [-1, -1]
    commit(cluster, 8, zero=5)
    brokers_of(cluster).call_group("g", DeleteGroup(token=0))
    end(cluster, 8, True)
    assert offsets(cluster) == [-1, -1]


def test_checkpoint_excludes_pending_offsets(cluster: Any) -> None:
    commit(cluster, None, zero=1)
    commit(cluster, 7, zero=5)
    commit(cluster, None, one=2)
    broker, number = brokers_of(cluster).broker, coordinator_partition("g", 3)
    partition = broker.partition("__consumer_offsets", number)
    for is_ended in (False, True):
        if is_ended:
            end(cluster, 7, True)
        assert save_fold(broker, CONSUMER_OFFSETS_TOPIC, number) is not None
        fold = GroupsFold(partition.log_id)
        with broker.environment.snapshot() as snapshot:
            assert fold.start(load_fold(snapshot, partition.log_id))
            assert fold.offset == partition.view.last_stable_offset
            while fold.advance(snapshot, partition.view.high_watermark):
                pass
        committed = fold.machines["g"].all_committed()
        assert {tp: where.offset for tp, where in committed.items()} == {T0: 5 if is_ended else 1, T1: 2}
        load_anew(cluster)
        assert offsets(cluster) == [5 if is_ended else 1, 2]


def test_an_offset_outlives_an_aborted_one_through_checkpoints_and_compaction(cluster: Any) -> None:
    """The cleaner must know about the abort, or the aborted offset would replace the committed one."""
    commit(cluster, None, zero=1)
    commit(cluster, 7, zero=5)
    end(cluster, 7, False)
    assert save_fold(brokers_of(cluster).broker, CONSUMER_OFFSETS_TOPIC, coordinator_partition("g", 3)) == 1
    for offset in (2, 3):
        commit(cluster, None, one=offset)
    assert brokers_of(cluster).housekeeping.run_now().compacted
    load_anew(cluster)
    assert offsets(cluster) == [1, 3]
