import streamlog
from tests.support.waiting import until
from tests.wire.wire_client import WireClient, batch, produce


def test_describe_cluster(client: WireClient) -> None:
    response = client.call("DescribeCluster", 1)
    assert (response["error_code"], response["controller_id"], len(response["brokers"])) == (0, 0, 1)
    assert response["cluster_id"] == client.call("Metadata", 12, topics=[])["cluster_id"]
    assert client.call("DescribeCluster", 1, endpoint_type=2)["error_code"] == 115


def test_describe_cluster_includes_fenced_brokers_on_request() -> None:
    session = {"broker_session_timeout_ms": 100, "broker_heartbeat_interval_ms": 20}
    with (
        streamlog.open(":memory:", brokers=2, sync="off", **session) as cluster,
        cluster.listen() as listener,
        WireClient(listener.bootstrap_servers) as client,
    ):
        cluster.brokers[1].crash()
        until(lambda: len(client.call("DescribeCluster", 2)["brokers"]) == 1)
        brokers = client.call("DescribeCluster", 2, include_fenced_brokers=True)["brokers"]
        assert [(one["broker_id"], one["is_fenced"]) for one in brokers] == [(0, False), (1, True)]


def test_replicas_cannot_be_moved_to_another_log_directory(client: WireClient) -> None:
    (directory,) = client.call("DescribeLogDirs", 5, topics=None)["results"]
    requested = [
        {"path": path, "topics": [{"name": "orders", "partitions": partitions}]}
        for path, partitions in ((directory["log_dir"], [0, 9]), ("/elsewhere", [1]))
    ]
    (topic,) = client.call("AlterReplicaLogDirs", 2, dirs=requested)["results"]
    assert [(one["partition_index"], one["error_code"]) for one in topic["partitions"]] == [
        (0, 0),
        (9, 3),
        (1, 57),
    ]


def test_describe_topic_partitions_reports_eligible_leader_replicas() -> None:
    with streamlog.open(":memory:", brokers=3, sync="off", eligible_leader_replicas=True) as cluster:
        first, second = cluster.create_topic("t", 1, 2, {"min.insync.replicas": 2})[0].replicas
        (spare,) = {0, 1, 2} - {first, second}
        seen = []
        with cluster.listen() as listener, WireClient(listener.bootstrap_servers.split(",")[spare]) as client:
            for broker_id in (second, first):
                cluster.brokers[broker_id].stop()
                response = client.call(
                    "DescribeTopicPartitions",
                    0,
                    topics=[{"name": "t"}],
                    response_partition_limit=2,
                    cursor=None,
                )
                (part,) = response["topics"][0]["partitions"]
                seen.append((part["isr_nodes"], part["eligible_leader_replicas"], part["last_known_elr"]))
        assert seen == [([first], [second], []), ([], [first, second], [first])]


def test_describe_topic_partitions_is_paginated(cluster: streamlog.Cluster, client: WireClient) -> None:
    cluster.create_topic("second", partitions=3)
    seen: list[tuple[str, int]] = []
    cursor = None
    pages = 0
    while True:
        response = client.call(
            "DescribeTopicPartitions", 0, topics=[], response_partition_limit=2, cursor=cursor
        )
        seen += [
            (topic["name"], part["partition_index"])
            for topic in response["topics"]
            for part in topic["partitions"]
            if part["eligible_leader_replicas"] == part["last_known_elr"] == []  # null breaks the Java client
        ]
        pages += 1
        cursor = response["next_cursor"]
        if cursor is None:
            break
    assert seen == [("orders", 0), ("orders", 1), ("second", 0), ("second", 1), ("second", 2)]
    assert pages == 3
    assert client.call("DescribeTopicPartitions", 0, topics=[{"name": "x"}])["topics"][0]["error_code"] == 3


def test_pagination_ends_when_a_topic_is_requested_twice(client: WireClient) -> None:
    topics = [{"name": "orders"}, {"name": "orders"}]
    cursor, seen = {"topic_name": "orders", "partition_index": 0}, []
    while cursor is not None and len(seen) < 5:
        response = client.call(
            "DescribeTopicPartitions", 0, topics=topics, response_partition_limit=1, cursor=cursor
        )
        seen += [part["partition_index"] for topic in response["topics"] for part in topic["partitions"]]
        cursor = response["next_cursor"]
    assert seen == [0, 1]


def test_describe_log_dirs_and_describe_producers(client: WireClient) -> None:
    producer_id = client.call("InitProducerId", 4, transactional_id=None)["producer_id"]
    records = batch(b"x", producer_id=producer_id, producer_epoch=0, base_sequence=0)
    produce(client, "orders", records)
    (directory,) = client.call("DescribeLogDirs", 4, topics=None)["results"]
    (topic,) = directory["topics"]
    assert [part["partition_size"] for part in topic["partitions"]] == [len(records), 0]
    response = client.call(
        "DescribeProducers", 0, topics=[{"name": "orders", "partition_indexes": [0, 1, 9]}]
    )
    first, second, missing = response["topics"][0]["partitions"]
    assert [(one["producer_id"], one["last_sequence"]) for one in first["active_producers"]] == [
        (producer_id, 0)
    ]
    assert (second["active_producers"], missing["error_code"]) == ([], 3)


def test_every_replica_describes_its_producers() -> None:
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster, cluster.listen() as listener:
        partition = cluster.create_topic("orders", replication_factor=2)[0]
        leader, follower = partition.replicas
        clients = [WireClient(address) for address in listener.bootstrap_servers.split(",")]
        producer_id = clients[leader].call("InitProducerId", 4, transactional_id=None)["producer_id"]
        produce(
            clients[leader], "orders", batch(b"x", producer_id=producer_id, producer_epoch=0, base_sequence=0)
        )
        reported = {}
        for number, client in enumerate(clients):
            with client:
                response = client.call(
                    "DescribeProducers", 0, topics=[{"name": "orders", "partition_indexes": [0]}]
                )
            [part] = response["topics"][0]["partitions"]
            reported[number] = (part["error_code"], [one["producer_id"] for one in part["active_producers"]])
        [other] = {0, 1, 2} - {leader, follower}
        assert reported == {leader: (0, [producer_id]), follower: (0, [producer_id]), other: (6, [])}


def test_elect_leaders_and_reassign_partitions() -> None:
    with (
        streamlog.open(":memory:", brokers=3, sync="off") as cluster,
        cluster.listen() as listener,
        WireClient(listener.bootstrap_servers) as client,
    ):
        topic = cluster.create_topic("orders", replication_factor=2)
        wanted = [{"topic": "orders", "partitions": [0, 9]}]
        elected = client.call("ElectLeaders", 2, topic_partitions=wanted)["replica_election_results"][0]
        assert [one["error_code"] for one in elected["partition_result"]] == [84, 3]
        alone = [{"name": "orders", "partitions": [{"partition_index": 0, "replicas": [0]}]}]
        kept = client.call(
            "AlterPartitionReassignments", 1, topics=alone, allow_replication_factor_change=False
        )
        assert kept["responses"][0]["partitions"][0]["error_code"] == 38
        target = sorted({0, 1, 2} - {topic[0].replicas[0]})
        parts = [{"partition_index": 0, "replicas": target}, {"partition_index": 9, "replicas": target}]
        moved = client.call(
            "AlterPartitionReassignments",
            1,
            topics=[{"name": "orders", "partitions": parts}],
            allow_replication_factor_change=False,
        )
        assert [one["error_code"] for one in moved["responses"][0]["partitions"]] == [0, 3]
        while client.call("ListPartitionReassignments", 0, topics=None)["topics"]:
            pass
        assert sorted(topic[0].replicas) == target
