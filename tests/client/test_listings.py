"""Listings omit a topic that another client deletes while they are being made."""

from types import SimpleNamespace

import pytest

import streamlog
from streamlog import TopicPartition
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.groups.group_offsets import GroupOffsets
from streamlog.client.listings import describe_listed
from streamlog.errors import UnknownTopicOrPartitionError
from tests.cli.conftest import cli, store  # noqa: F401


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        for name in ("gone", "kept"):
            cluster.create_topic(name, partitions=2)
        yield cluster


@pytest.mark.parametrize(
    "command",
    [("topics", "list"), ("topics", "describe"), ("sql", "SHOW TOPICS"), ("sql", "SHOW TOPICS EXTENDED")],
    ids=" ".join,
)
def test_command_omits_a_deleted_topic(cluster, cli, monkeypatch, command):  # noqa: F811
    pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
    topic = Cluster.topic

    def delete_first(connected, name):
        if name == "gone" and name in cluster.topics:
            cluster.delete_topic(name)
        return topic(connected, name)

    monkeypatch.setattr(Cluster, "topic", delete_first)
    result = cli(*command, "--dir", f"kafka://{cluster.listen().bootstrap_servers}")
    assert result.code == 0, result
    assert "kept" in result.text and "gone" not in result.text


def test_lag_omits_a_deleted_topic(cluster, monkeypatch):
    partitions_of = GroupOffsets._partitions

    def delete_afterwards(*arguments):
        partitions = partitions_of(*arguments)
        cluster.delete_topic("gone")
        return partitions

    monkeypatch.setattr(GroupOffsets, "_partitions", delete_afterwards)
    lag = cluster.consumer_group("group", ["gone", "kept"]).lag()
    assert lag == {TopicPartition("kept", 0): 0, TopicPartition("kept", 1): 0}


def failing(times):
    errors = [UnknownTopicOrPartitionError("unknown")] * times

    def describe(name):
        if errors:
            raise errors.pop()
        return name

    return describe


def test_recreated_topic_is_described_again():
    assert describe_listed(SimpleNamespace(topics=["a"]), ["a"], failing(1)) == ["a"]


def test_existing_topic_is_never_omitted():
    with pytest.raises(UnknownTopicOrPartitionError):
        describe_listed(SimpleNamespace(topics=["a"]), ["a"], failing(2))
