"""A directory that was closed while its partitions had no leader, with and without eligible leader replicas."""

from tests.promises.archives import open_after

TOPICS = {"classic": False, "eligible": True}


def start_offline_partitions() -> None:
    for name, is_enabled in TOPICS.items():
        with open_after(0, brokers=3, sync="off", eligible_leader_replicas=is_enabled) as cluster:
            topic = cluster.declare_topic(
                name, value=int, partitions=2, replication_factor=3, min_insync_replicas=2
            )
            for partition in range(2):
                topic.write(partition, partition=partition)
            for broker in cluster.brokers:
                broker.stop()
