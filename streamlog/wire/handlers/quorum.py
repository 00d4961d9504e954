"""Handlers for DescribeQuorum and UnregisterBroker.

All brokers of the process share one metadata log, and any of them can become the controller. Every broker is
therefore reported as a voter without lag.
"""

from typing import Final

from streamlog.errors import BrokerIdNotRegisteredError, UnknownTopicOrPartitionError, UnsupportedVersionError
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.metadata import brokers_of
from streamlog.wire.protocol.codec import Message

METADATA_LOG: Final = ("__cluster_metadata", 0)


def describe_quorum(exchange: Exchange) -> Message:
    """Handle DescribeQuorum v0-2.

    Reports the controller and the end offset of the metadata log (`kafka-metadata-quorum.sh describe`).

    Versions: v1 adds timestamps (KIP-836), and v2 adds voter endpoints and error messages (KIP-853).
    """
    exchange.listener.open_missing_endpoints()
    brokers = brokers_of(exchange)
    protocol = exchange.listener.security.protocol
    return {
        "error_message": "",
        "topics": [
            {
                "topic_name": topic["topic_name"],
                "partitions": [
                    _described(exchange, topic["topic_name"], partition["partition_index"], brokers)
                    for partition in topic["partitions"]
                ],
            }
            for topic in exchange.message["topics"]
        ],
        "nodes": [
            {
                "node_id": broker["node_id"],
                "listeners": [{"name": protocol, "host": broker["host"], "port": broker["port"]}],
            }
            for broker in brokers
        ],
    }


def _described(exchange: Exchange, topic: str, index: int, brokers: list[Message]) -> Message:
    if (topic, index) != METADATA_LOG:
        return {
            "partition_index": index,
            "error_code": UnknownTopicOrPartitionError.code,
            "error_message": f"{topic}-{index} has no quorum; only {METADATA_LOG[0]}-0 has one",
            "leader_id": -1,
            "current_voters": [],
            "observers": [],
        }
    metadata, now_ms = exchange.cluster.metadata, exchange.cluster.runtime.clock.wall_ms()
    leader, end_offset = metadata.image.controller_id, metadata.state.log_end_offset
    voters = sorted({leader, *(broker["node_id"] for broker in brokers)})
    return {
        "partition_index": index,
        "error_message": "",
        "leader_id": leader,
        "leader_epoch": metadata.image.controller_epoch,
        "high_watermark": end_offset,
        "current_voters": [
            {
                "replica_id": voter,
                "log_end_offset": end_offset,
                "last_fetch_timestamp": -1 if voter == leader else now_ms,
                "last_caught_up_timestamp": now_ms,
            }
            for voter in voters
        ],
        "observers": [],
    }


def unregister_broker(exchange: Exchange) -> Message:
    """Handle UnregisterBroker v0. It always fails, because brokers cannot be removed from a cluster."""
    broker_id = exchange.message["broker_id"]
    known = sorted(exchange.cluster.metadata.image.brokers)
    error = (
        UnsupportedVersionError(
            f"broker {broker_id} cannot be unregistered: this cluster does not support removing brokers; "
            "use kafka-reassign-partitions.sh to move its replicas to other brokers"
        )
        if broker_id in known
        else BrokerIdNotRegisteredError(
            f"unknown broker {broker_id}; registered brokers: {known}", broker_id=broker_id
        )
    )
    return {"error_code": error.code, "error_message": str(error)}
