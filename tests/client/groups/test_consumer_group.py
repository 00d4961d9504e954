"""Tests for the public consumer group handle: lag, offsets, resets and members."""

import re
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, Topic, TopicPartition
from streamlog.errors import (
    ConfigError,
    GroupIdNotFoundError,
    NonEmptyGroupError,
    ReadOnlyError,
    StreamlogError,
    UnknownTopicOrPartitionError,
)

A, B = TopicPartition("orders", 0), TopicPartition("orders", 1)


@pytest.fixture
def filled(cluster: Cluster, orders: Topic) -> Topic:
    """A topic whose records have timestamps 1000, 1100, ...

    orders-0 has 10 records. orders-1 has 4, of which the first two are deleted.
    """
    with cluster.producer() as producer:
        for number in range(10):
            producer.send("orders", b"%d" % number, partition=0, timestamp=1000 + 100 * number)
        for number in range(4):
            producer.send("orders", b"%d" % number, partition=1, timestamp=1000 + 100 * number)
    orders[1].delete_records(2)
    return orders


def test_lag_without_commits_is_measured_from_the_reset_position(cluster: Cluster, filled: Topic) -> None:
    assert cluster.consumer_group("g", ["orders"]).lag() == {A: 10, B: 2}
    assert cluster.consumer_group("g", ["orders"], auto_offset_reset="latest").lag() == {A: 0, B: 0}
    assert cluster.consumer_group("g", re.compile("ord")).lag() == {A: 10, B: 2}
    assert cluster.consumer_group("g").lag() == {}
    assert cluster.groups == [], "asking makes no group"


def test_lag_follows_commits(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    with group.consumer(stop_at_end=True) as consumer:
        assert len(list(consumer)) == 12
    assert group.lag() == {A: 0, B: 0} and group.offsets() == {A: 10, B: 4}
    with cluster.producer() as producer:
        producer.send("orders", b"x", partition=0)
    assert group.lag() == {A: 1, B: 0} == cluster.consumer_group("g").lag()


def test_lag_is_never_negative_and_excludes_deleted_records(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    consumer = cluster.consumer(group_id="g")
    consumer.commit({A: 999, B: 0})
    assert group.lag() == {A: 0, B: 2}


@pytest.mark.parametrize(
    ("to", "expected"),
    [
        ("earliest", {A: 0, B: 2}),
        ("latest", {A: 10, B: 4}),
        (3, {A: 3, B: 3}),
        (99, {A: 10, B: 4}),
        (0, {A: 0, B: 2}),
        ("timestamp:1250", {A: 3, B: 3}),
        ("timestamp:9999", {A: 10, B: 4}),
        ("timestamp:0", {A: 0, B: 2}),
        ("shift:-2", {A: 3, B: 2}),
        ("shift:2", {A: 7, B: 4}),
        ({A: 7}, {A: 7}),
        ({("orders", 0): 7, B: 3}, {A: 7, B: 3}),
    ],
)
def test_resetting(cluster: Cluster, filled: Topic, to: Any, expected: dict[TopicPartition, int]) -> None:
    group = cluster.consumer_group("g", ["orders"])
    cluster.consumer(group_id="g").commit({A: 5, B: 3})
    assert group.reset_offsets(to, dry_run=True) == expected
    assert group.offsets() == {A: 5, B: 3}
    assert group.reset_offsets(to) == expected
    assert group.offsets() == {A: 5, B: 3} | expected
    with group.consumer(enable_auto_commit=False, stop_at_end=True) as consumer:
        records = list(consumer)  # a join may take several polls on a busy machine
        for tp, offset in expected.items():
            assert consumer.committed(tp) == offset
            assert [r.offset for r in records if (r.topic, r.partition) == tp] == list(
                range(offset, filled[tp.partition].log_end_offset)
            )


@pytest.mark.parametrize(
    "wrong",
    [
        "beginning",
        "smallest",
        "",
        "shift:",
        "shift:x",
        "shift:--1",
        "timestamp:soon",
        "timestamp:-1",
        None,
        True,
        1.5,
        b"earliest",
        {A: "7"},
        {A: True},
        {"orders": 1},
    ],
)
def test_invalid_resets_change_nothing(cluster: Cluster, filled: Topic, wrong: Any) -> None:
    group = cluster.consumer_group("g", ["orders"])
    with pytest.raises(ConfigError):
        group.reset_offsets(wrong)
    assert group.offsets() == {}


def test_resetting_an_unknown_topic_or_partition_raises(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    for call in (
        lambda: group.reset_offsets({("orders", 9): 1}),
        lambda: group.reset_offsets("earliest", topics=["nowhere"]),
    ):
        with pytest.raises(UnknownTopicOrPartitionError):
            call()  # type: ignore[no-untyped-call]
    assert group.offsets() == {}


def test_resetting_some_topics(cluster: Cluster, filled: Topic, single: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    assert group.reset_offsets("latest", topics="single") == {("single", 0): 0}
    assert group.reset_offsets("latest", topics=["orders"]) == {A: 10, B: 4}


def test_group_with_members_cannot_be_reset_or_deleted(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    with group.consumer() as consumer:
        consumer.poll(0)
        for call in (group.reset_offsets, group.delete):
            with pytest.raises(NonEmptyGroupError) as caught:
                call()  # type: ignore[operator]
            assert caught.value.code == 68
        assert group.reset_offsets("latest", dry_run=True) == {A: 10, B: 4}
    group.delete()
    assert group.offsets() == {} and cluster.groups == []
    with pytest.raises(GroupIdNotFoundError):
        group.delete()


def test_members(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"])
    assert (group.members(), group.state) == ([], "Empty")
    one, two = group.consumer(group_instance_id="static"), group.consumer()
    for _ in range(3):
        one.poll(0), two.poll(0)
    members = group.members()
    assert {member.group_instance_id for member in members} == {"static", None}
    assert sorted(tp for member in members for tp in member.assignment) == [A, B]
    assert group.state == "Stable" and group.topics == ["orders"] and "2 members" in repr(group)


def test_member_options_override_group_options(cluster: Cluster, filled: Topic) -> None:
    group = cluster.consumer_group("g", ["orders"], max_poll_records=3)
    assert group.consumer().config.max_poll_records == 3
    assert group.consumer(max_poll_records=5).config.max_poll_records == 5
    assert group.consumer(config={"max.poll.records": "7"}).config.max_poll_records == 7
    assert group.consumer(stop_at_end=True).config.group_id == "g"
    with pytest.raises(ConfigError):
        group.consumer(max_pol_records=5)


def test_group_without_topics_cannot_create_consumers(cluster: Cluster) -> None:
    with pytest.raises(ConfigError, match="no topics were specified"):
        cluster.consumer_group("g").consumer()


def test_groups_survive_reopening(tmp_path: Any) -> None:
    import streamlog

    with streamlog.open(tmp_path / "d", sync="off") as cluster:
        cluster.create_topic("orders", partitions=2)
        cluster.consumer_group("g", ["orders"]).consumer().poll(0)
        cluster.consumer(group_id="h").commit({A: 7})
    with streamlog.open(tmp_path / "d", sync="off") as cluster:
        assert cluster.consumer_group("h").offsets() == {A: 7}
        assert cluster.consumer_group("g").members() == []


@pytest.mark.parametrize(
    "wrong",
    [
        {"workers": 0},
        {"workers": "2"},
        {"workers": True},
        {"on_error": "ignore"},
        {"on_error": None},
        {"max_pol": 1},
    ],
)
def test_run_rejects_invalid_options(cluster: Cluster, orders: Topic, wrong: dict[str, Any]) -> None:
    group = cluster.consumer_group("g", ["orders"])
    with pytest.raises(StreamlogError):
        group.run(print, stop_at_end=True, **wrong)
    assert group.members() == [] and not cluster._consumers


@pytest.mark.exclusive("the advice for a shared directory is shared=True")
def test_rejected_reset_raises_the_specific_error_and_allows_a_dry_run(tmp_path: Path) -> None:
    with streamlog.open(tmp_path / "d") as owner, streamlog.open(tmp_path / "d", mode="r") as reader:
        owner.create_topic("t")
        with owner.producer() as producer:
            producer.send("t", b"x")
        with owner.consumer_group("g", ["t"]).consumer() as consumer:
            while not consumer.poll(1):
                pass
            consumer.commit()
            group = reader.consumer_group("g")
            assert len(group.members()) == 1
            with pytest.raises(ReadOnlyError, match='use the cluster opened with mode="rw"'):
                group.reset_offsets("earliest")
            assert group.reset_offsets("earliest", dry_run=True) == {TopicPartition("t", 0): 0}
            with pytest.raises(NonEmptyGroupError):
                owner.consumer_group("g").reset_offsets("earliest")
        with pytest.raises(ReadOnlyError):
            reader.consumer_group("nobody").reset_offsets("earliest")
        assert owner.consumer_group("g").offsets() == {TopicPartition("t", 0): 1}
