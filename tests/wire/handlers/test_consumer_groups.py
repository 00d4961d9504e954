"""Groups of the consumer protocol (KIP-848), from the listener down to their stored records."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.errors import InconsistentGroupProtocolError, NonEmptyGroupError
from streamlog.testing import Faults
from tests.support.sharing import open_guest
from tests.support.waiting import until
from tests.wire.consumer_group import WireGroup
from tests.wire.wire_client import WireClient


@pytest.fixture
def group(client: WireClient) -> WireGroup:
    return WireGroup(client)


@contextmanager
def connected(cluster: streamlog.Cluster) -> Iterator[WireGroup]:
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        yield WireGroup(client)


def start_moving_a_partition(group: WireGroup) -> None:
    assert group.join("a") == (2, [0, 1])
    assert group.join("b") == (3, [])
    assert group.heartbeat("a", 2) == (2, [0])


def finish_moving_it(group: WireGroup) -> None:
    assert group.heartbeat("a", 2, [0, 1]) == (2, None)
    assert group.heartbeat("b", 3) == (3, None)
    assert group.heartbeat("a", 2, [0]) == (3, None)
    assert group.heartbeat("b", 3) == (3, [1])


def summary(cluster: streamlog.Cluster) -> Any:
    group = cluster.consumer_group("billing")
    members = {m.member_id: [tp.partition for tp in m.assignment] for m in group.members()}
    return cluster.groups, group.state, members, group.offsets()


def test_partition_moves_only_after_its_owner_releases_it(
    cluster: streamlog.Cluster, group: WireGroup
) -> None:
    start_moving_a_partition(group)
    assert group.describe() == ("Reconciling", 3, 3, {"a": (2, [0, 1], [0]), "b": (3, [], [1])})
    finish_moving_it(group)
    assert summary(cluster) == (["billing"], "Stable", {"a": [0], "b": [1]}, {})
    count = cluster.metrics().value
    name = "kafka.server:type=group-coordinator-metrics"
    assert [count(name, "group-count", protocol=kind) for kind in ("classic", "consumer")] == [0, 1]
    assert count(name, "group-completed-rebalance-count") == 2
    with pytest.raises(NonEmptyGroupError):
        cluster.consumer_group("billing").delete()


def test_previous_epoch_is_accepted_only_for_partitions_that_the_member_kept(group: WireGroup) -> None:
    start_moving_a_partition(group)
    assert group.commit("a", 2, 1) == 0
    finish_moving_it(group)
    assert group.join("a", 2, [0]) == (3, [0])
    assert group.join("a", 2, [0, 1]) == group.heartbeat("a", 4) == 110
    senders = [("a", 2, 0), ("a", 2, 1), ("b", 2, 1), ("a", 4, 0), ("c", 3, 0)]
    assert [group.commit(*sender, 5) for sender in senders] == [0, 113, 113, 113, 25]
    assert [group.commit_in_transaction(*sender, 6) for sender in senders] == [0, 22, 22, 22, 25]
    assert [group.offsets("a", 3), group.offsets("a", 2), group.offsets("c", 3)] == [{0: 6, 1: 1}, 113, 25]


def test_static_member_keeps_its_partitions_across_a_restart(group: WireGroup) -> None:
    assert group.join("a", instance_id="host") == (2, [0, 1])
    assert group.join("b", instance_id="host") == 111
    assert group.heartbeat("a", -2, instance_id="host") == (-2, None)
    assert group.join("b", instance_id="host") == (2, [0, 1])
    assert group.heartbeat("a", 2, instance_id="host") == 82


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"member_id": ""}, 42),
        ({"subscribed_topic_names": None}, 42),
        ({"server_assignor": "sticky"}, 112),
        ({"subscribed_topic_regex": "("}, 128),
        ({"member_epoch": 5}, 69),
        ({"member_epoch": 5, "group_id": "x" * 32_767}, 69),
    ],
)
def test_invalid_join_creates_no_group(
    cluster: streamlog.Cluster, group: WireGroup, fields: Any, code: int
) -> None:
    assert group.join("a", **fields) == code
    assert cluster.groups == []


def test_added_partitions_and_recreated_topics_are_assigned(
    cluster: streamlog.Cluster, group: WireGroup
) -> None:
    group.join("a")
    cluster.topic("orders").add_partitions(3)
    assert group.heartbeat("a", 2) == (3, [0, 1, 2])
    cluster.delete_topic("orders")
    cluster.create_topic("orders", partitions=2)
    assert group.heartbeat("a", 3) == (3, [])
    assert group.commit("a", 3, 0, 100) == 3  # the old position would skip records of the new topic
    assert group.heartbeat("a", 3, []) == (4, [0, 1])
    assert group.commit("a", 4, 1) == 0
    assert group.offsets() == {1: 1}


def test_new_topic_is_divided_among_the_members_with_a_matching_pattern(
    cluster: streamlog.Cluster, group: WireGroup
) -> None:
    for member in "ab":
        group.join(member, subscribed_topic_names=None, subscribed_topic_regex="(eu|_).*")
    cluster.create_topic("eu-orders", partitions=2)
    assert [group.heartbeat("a", 2), group.heartbeat("b", 3)] == [(4, [0]), (4, [1])]
    assert group.heartbeat("b", 4, subscribed_topic_regex="") == (4, [])


def test_only_an_empty_group_changes_its_protocol(tmp_path: Path) -> None:
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.create_topic("orders", partitions=2)
        classic = cluster.consumer_group("billing", ["orders"], enable_auto_commit=False)
        with connected(cluster) as group:
            group.join("a")
            assert group.commit("a", 2, 1, 0) == 0
            with classic.consumer() as consumer, pytest.raises(InconsistentGroupProtocolError):
                consumer.poll(10)
            group.heartbeat("a", -1)
            with classic.consumer() as consumer:
                until(lambda: consumer.poll(0) or consumer.assignment)
                assert group.join("a") == group.describe() == 69
    with streamlog.open(tmp_path, sync="off") as cluster, connected(cluster) as group:
        assert group.describe() == 69
        assert group.join("a")[1] == [0, 1]
        assert group.offsets() == {1: 0}


def test_rebalance_continues_after_a_restart_and_in_a_backup(tmp_path: Path) -> None:
    expected = (["billing"], "Reconciling", {"a": [0, 1], "b": []}, {("orders", 1): 1})
    with streamlog.open(tmp_path / "data", sync="off") as cluster:
        cluster.create_topic("orders", partitions=2)
        with connected(cluster) as group:
            start_moving_a_partition(group)
            group.commit("a", 2, 1)
        cluster.backup(tmp_path / "backup")
    for path in (tmp_path / "data", tmp_path / "backup"):
        with streamlog.open(path, mode="r") as reader:
            assert summary(reader) == expected
            assert not reader.verify().problems
        with streamlog.open(path, sync="off") as cluster, connected(cluster) as group:
            finish_moving_it(group)


def test_guest_sees_the_group_and_the_next_owner_continues_it(tmp_path: Path) -> None:
    with streamlog.open(tmp_path, shared=True, sync="off") as owner, open_guest(tmp_path) as guest:
        owner.create_topic("orders", partitions=2)
        with connected(owner) as group:
            start_moving_a_partition(group)
        assert summary(guest) == (["billing"], "Reconciling", {"a": [0, 1], "b": []}, {})
    with streamlog.open(tmp_path, shared=True, sync="off") as owner, connected(owner) as group:
        finish_moving_it(group)


def test_request_faults_apply(cluster: streamlog.Cluster, group: WireGroup) -> None:
    faults = Faults(cluster)
    faults.fail_next("ConsumerGroupHeartbeat", 15, topic="orders")
    faults.fail_next("ConsumerGroupDescribe", 16)
    assert group.join("a", subscribed_topic_names=["orders", "bills"]) == 15
    assert [group.describe(), group.describe()] == [16, 69]
