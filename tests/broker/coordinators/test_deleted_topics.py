"""Deleting a topic also deletes the offsets that an open transaction holds for it."""

from collections.abc import Iterator
from itertools import permutations

import pytest

import streamlog
from streamlog import Cluster
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators.group_coordinator import GroupCoordinator
from tests.broker.coordinators.offset_requests import commit, end, load_anew, offsets


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """A cluster in which the only offset of group "g" is held by the open transaction of producer 7."""
    with streamlog.open(":memory:", offsets_topic_num_partitions=3) as cluster:
        cluster.create_topic("t", 2)
        brokers_of(cluster).ensure_offsets_topic()
        commit(cluster, 7, zero=5)
        yield cluster


def test_recreated_topic_does_not_inherit_a_held_offset(cluster: Cluster) -> None:
    cluster.delete_topic("t")
    cluster.create_topic("t", 2)
    commit(cluster, 7, one=1)
    end(cluster, 7, True)
    assert offsets(cluster) == [-1, 1]


@pytest.mark.parametrize("is_recreated_first", [False, True])
def test_loading_deletes_held_offsets_after_a_missed_deletion(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, is_recreated_first: bool
) -> None:
    monkeypatch.setattr(GroupCoordinator, "forget_topic", lambda *_: None)
    cluster.delete_topic("t")
    if is_recreated_first:
        cluster.create_topic("t", 2)
    load_anew(cluster)
    assert offsets(cluster) == [-1, -1]
    cluster.create_topic("t", 2, exist_ok=True)
    end(cluster, 7, True)
    assert offsets(cluster) == [-1, -1]


def test_loading_keeps_a_held_offset_of_the_recreated_topic(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(GroupCoordinator, "forget_topic", lambda *_: None)
    cluster.delete_topic("t")
    cluster.create_topic("t", 2)
    commit(cluster, 8, zero=1)
    load_anew(cluster)
    assert offsets(cluster) == [-1, -1]
    end(cluster, 7, True)
    end(cluster, 8, True)
    assert offsets(cluster) == [1, -1]


def test_old_offsets_are_hidden_before_their_deletion_is_replicated() -> None:
    with streamlog.open(":memory:", brokers=3) as cluster:
        cluster.create_topic("orders", partitions=2)
        group = cluster.consumer_group("billing", ["orders"])
        group.reset_offsets({("orders", 0): 0, ("orders", 1): 0})
        assert len(group.offsets()) == 2
        for sender, receiver in permutations(range(3), 2):
            cluster.network.drop(sender, receiver, 1.0)
        cluster.delete_topic("orders")
        cluster.create_topic("orders", partitions=2)
        found = group.offsets()
        cluster.network.heal()
        assert found == {}
