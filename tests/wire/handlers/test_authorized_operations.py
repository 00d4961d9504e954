from typing import Any

import streamlog
from tests.wire.handlers.authorizing import (
    ALTER,
    CLUSTER,
    DESCRIBE,
    GROUP,
    READ,
    TOPIC,
    WRITE,
    admin,
    alice,
    allow,
    listener,
)
from tests.wire.wire_client import WireClient

__all__ = ["admin", "alice", "listener"]
OPERATIONS_OMITTED = -(2**31)
INCLUDE_OPERATIONS = {
    "include_topic_authorized_operations": True,
    "include_cluster_authorized_operations": True,
}


def reported_operations(client: WireClient, **flags: Any) -> list[set[int] | None]:
    """Return the authorized operations for a topic, the cluster (from two APIs) and a group."""
    of_topics = {name: value for name, value in flags.items() if "group" not in name}
    metadata = client.call("Metadata", 10, topics=[{"name": "orders"}], **of_topics)
    of_cluster = {name: value for name, value in flags.items() if "cluster" in name}
    cluster = client.call("DescribeCluster", 0, **of_cluster)
    groups = client.call("DescribeGroups", 5, groups=["g"], include_authorized_operations=bool(flags))
    found = (
        metadata["topics"][0]["topic_authorized_operations"],
        metadata["cluster_authorized_operations"],
        cluster["cluster_authorized_operations"],
        groups["groups"][0]["authorized_operations"],
    )
    return [None if bits == OPERATIONS_OMITTED else {n for n in range(32) if bits >> n & 1} for bits in found]


def test_all_operations_are_authorized_without_users(client: WireClient) -> None:
    cluster = {5, 7, 8, 9, 10, 11, 12}
    assert reported_operations(client, **INCLUDE_OPERATIONS) == [
        {3, 4, 5, 6, 7, 8, 10, 11},
        cluster,
        cluster,
        {3, 6, 8, 10, 11},
    ]
    assert reported_operations(client) == [None] * 4


def test_authorized_operations_reflect_acls(cluster: streamlog.Cluster, alice: WireClient) -> None:
    allow(cluster, TOPIC, "orders", WRITE)
    allow(cluster, GROUP, "g", READ)
    assert reported_operations(alice, **INCLUDE_OPERATIONS) == [
        {WRITE, DESCRIBE},
        set(),
        set(),
        {READ, DESCRIBE},
    ]
    allow(cluster, CLUSTER, "kafka-cluster", ALTER)
    assert reported_operations(alice, **INCLUDE_OPERATIONS)[1] == {ALTER, DESCRIBE}
