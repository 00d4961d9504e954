"""Select the replica that a consumer reads from: the leader, or an in-sync follower in its rack (KIP-392).

With replica.selector.class=rack-aware, a consumer whose client.rack equals a follower's broker.rack reads
from that follower, up to the follower's high watermark. The selection is repeated whenever leaders or ISRs
change, so a consumer does not keep reading from a follower that has fallen out of sync.

Source: KIP-392, Kafka RackAwareReplicaSelector, ReplicaManager.findPreferredReadReplica.
"""

from streamlog.errors import ReplicaNotAvailableError, UnknownTopicOrPartitionError
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster


def nearest_replica(cluster: BrokerCluster, leader: Partition, rack: str, offset: int) -> Partition:
    """Return the in-sync replica in `rack` that has `offset`, preferring the one with the longest log.

    Return `leader` if it is in that rack itself or if no follower qualifies.
    """
    home = leader.home
    if home is None or not cluster.is_replicated or cluster.config.replica_selector_class is None:
        return leader
    try:
        image = cluster.metadata.image.partition(leader.topic, leader.number)
    except UnknownTopicOrPartitionError:
        return leader
    if image.leader != home.id or home.config.broker_rack == rack:
        return leader
    found, furthest = leader, -1
    for broker_id in image.isr:
        broker = cluster.peers.running(broker_id)
        if broker is None or broker is home or broker.config.broker_rack != rack:
            continue
        try:
            replica = broker.partition(leader.topic, leader.number)
        except UnknownTopicOrPartitionError, ReplicaNotAvailableError:
            continue
        view = replica.view
        if view is None or replica.topic_id != leader.topic_id or replica.leader_id != home.id:
            continue
        if view.log_start_offset <= offset <= view.log_end_offset and view.log_end_offset > furthest:
            found, furthest = replica, view.log_end_offset
    return found
