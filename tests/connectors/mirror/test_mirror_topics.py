"""Selection of the topics to mirror, and the configuration of their copies."""

import re

import pytest

import streamlog
from streamlog import Cluster
from streamlog.connectors.mirror.mirror_topics import Wanted, applicable_options, select_names, select_topics
from streamlog.errors import ConfigError


@pytest.mark.parametrize(
    ("selection", "expected"),
    [
        (None, ["a", "log-1", "log-2"]),
        ("a", ["a"]),
        (["log-*", "a", "log-1"], ["a", "log-1", "log-2"]),
        ("log-[13]", ["log-1"]),
        (re.compile("log"), ["log-1", "log-2"]),
        ([], []),
    ],
)
def test_select_by_name_or_pattern(selection: Wanted, expected: list[str]) -> None:
    assert select_names("topics", selection, ["a", "log-1", "log-2"]) == expected


def test_unknown_name_is_rejected(cluster: Cluster) -> None:
    cluster.create_topic("orders")
    cluster.create_topic("__mine")
    assert select_topics(cluster, None) == ["orders"]
    for selection in ("order", ["orders", "x*"], "__mine"):
        with pytest.raises(ConfigError, match="no match in the source; available topics: orders"):
            select_topics(cluster, selection)
    assert select_names("groups", "g", [], required=False) == []


def test_inapplicable_options_are_omitted(cluster: Cluster) -> None:
    options = {
        "retention.ms": "77",
        "cleanup.policy": "compact",
        "message.timestamp.type": "LogAppendTime",
        "min.insync.replicas": "2",
    }
    with streamlog.open(":memory:", brokers=2) as source:
        source.create_topic("t", replication_factor=2, config=options)
        overrides = source.topic("t").config_overrides
        applicable, left_out = applicable_options(cluster, overrides, 1)
        assert applicable == {"retention.ms": "77", "cleanup.policy": "compact"}
        assert left_out == ["message.timestamp.type", "min.insync.replicas"]
        with streamlog.open(":memory:", brokers=3) as target:
            [topic] = streamlog.mirror(source, target).topics
            assert topic.left_out == ("message.timestamp.type",)
            assert target.topic("t").replication_factor == 2
            assert target.topic("t").config_overrides == {**applicable, "min.insync.replicas": "2"}


def test_only_changed_options_are_applied_to_an_existing_topic(cluster: Cluster) -> None:
    with streamlog.open(":memory:") as target:
        source, copy = cluster.create_topic("t"), target.create_topic("t", config={"retention.ms": -1})
        source.alter_config({"retention.ms": 5_000_000, "max.message.bytes": 9_000})
        streamlog.mirror(cluster, target)
        assert copy.config_overrides == {"retention.ms": "-1"}, "an existing topic keeps its configuration"
        source.alter_config({"max.message.bytes": None, "cleanup.policy": "compact"})
        source.alter_config({"message.timestamp.type": "LogAppendTime", "min.insync.replicas": 2})
        [topic] = streamlog.mirror(cluster, target).topics
        assert copy.config_overrides == {"retention.ms": "-1", "cleanup.policy": "compact"}
        assert topic.left_out == ("message.timestamp.type", "min.insync.replicas")
        copy.alter_config({"cleanup.policy": "delete"})
        source.alter_config({"retention.ms": 7_000_000})
        streamlog.mirror(cluster, target)
        assert copy.config_overrides == {"retention.ms": "7000000", "cleanup.policy": "delete"}
