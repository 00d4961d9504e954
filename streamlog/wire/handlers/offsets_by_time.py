"""Handlers for ListOffsets and OffsetForLeaderEpoch."""

from collections import Counter
from typing import Final

from streamlog.broker.requests.api import EARLIEST, LATEST, MAX_TIMESTAMP
from streamlog.cluster.remote_clients.serving_clients import check_leader_epoch, end_of_epoch, offset_at
from streamlog.errors import (
    InvalidRequestError,
    LeaderNotAvailableError,
    OffsetNotAvailableError,
    StreamlogError,
    UnsupportedVersionError,
)
from streamlog.wire.handlers.exchange import Exchange
from streamlog.wire.handlers.fetching import ISOLATION_LEVELS
from streamlog.wire.protocol.codec import Message

EARLIEST_LOCAL: Final = -4
LATEST_TIERED: Final = -5
EARLIEST_PENDING_UPLOAD: Final = -6
TIERED_TIMESTAMPS: Final = (LATEST_TIERED, EARLIEST_PENDING_UPLOAD)
SUPPORTED_SINCE: Final = {
    EARLIEST: 0,
    LATEST: 0,
    MAX_TIMESTAMP: 7,
    EARLIEST_LOCAL: 8,
    LATEST_TIERED: 9,
    EARLIEST_PENDING_UPLOAD: 11,
}
"""The first version that supports each special timestamp (Kafka's `timestampMinSupportedVersion`)."""


def list_offsets(exchange: Exchange) -> Message:
    """Handle ListOffsets v0-11.

    Returns the first record at or after the timestamp, or offset -1 if there is none. A partition that is
    listed twice gets INVALID_REQUEST. Negative timestamps are special:

        -1       the end offset (the last stable offset for read_committed)
        -2       the log start offset
        -3       the record with the largest timestamp (KIP-734)
        -4       the local log start offset; the same as -2, because there is no tiered storage
        -5, -6   offsets in tiered storage; never found

    Versions: v0 returns a list of offsets. Kafka lists segment offsets there, but streamlog lists at most the
    one offset that v1 would return. v2 adds the isolation level, v4 leader epochs and v5
    OFFSET_NOT_AVAILABLE. v6 is flexible, and v10 adds a timeout (ignored).
    """
    level = ISOLATION_LEVELS[exchange.message["isolation_level"] == 1]
    topics = exchange.message["topics"]
    named = Counter(
        [
            (topic["name"], partition["partition_index"])
            for topic in topics
            for partition in topic["partitions"]
        ]
    )
    return {
        "topics": [
            {
                "name": topic["name"],
                "partitions": [
                    _offset_of(
                        exchange,
                        topic["name"],
                        partition,
                        level,
                        named[topic["name"], partition["partition_index"]],
                    )
                    for partition in topic["partitions"]
                ],
            }
            for topic in topics
        ]
    }


def offset_for_leader_epoch(exchange: Exchange) -> Message:
    """Handle OffsetForLeaderEpoch v2-4 (KIP-320).

    Returns the end offset of a leader epoch, which consumers use to detect log truncation.

    Versions: v3 adds the replica ID, and v4 is flexible.
    """
    return {
        "topics": [
            {
                "topic": topic["topic"],
                "partitions": [
                    _end_of(exchange, topic["topic"], partition) for partition in topic["partitions"]
                ],
            }
            for topic in exchange.message["topics"]
        ]
    }


def _end_of(exchange: Exchange, topic: str, wanted: Message) -> Message:
    index = wanted["partition"]
    try:
        partition = exchange.broker.partition(topic, index)
        check_leader_epoch(exchange.broker, partition, wanted["current_leader_epoch"])
        epoch, end_offset = end_of_epoch(partition, wanted["leader_epoch"])
    except StreamlogError as error:
        return {"partition": index, "error_code": error.code}
    return {"partition": index, "leader_epoch": epoch, "end_offset": end_offset}


def _offset_of(exchange: Exchange, topic: str, wanted: Message, level: str, times_named: int) -> Message:
    index, timestamp = wanted["partition_index"], wanted["timestamp"]
    try:
        if times_named > 1:
            raise InvalidRequestError(f"{topic}-{index} appears {times_named} times in the request")
        if timestamp < 0 and SUPPORTED_SINCE.get(timestamp, exchange.version + 1) > exchange.version:
            raise UnsupportedVersionError(
                f"ListOffsets version {exchange.version} does not support the timestamp {timestamp}"
            )
        partition = exchange.broker.partition(topic, index)
        check_leader_epoch(exchange.broker, partition, wanted["current_leader_epoch"])
        if timestamp in TIERED_TIMESTAMPS:
            found = None
        else:
            target = EARLIEST if timestamp == EARLIEST_LOCAL else timestamp
            found = offset_at(exchange.broker, partition, target, level)
    except StreamlogError as error:
        is_unknown_code = isinstance(error, OffsetNotAvailableError) and exchange.version < 5
        return {
            "partition_index": index,
            "error_code": LeaderNotAvailableError.code if is_unknown_code else error.code,
            "timestamp": -1,
            "offset": -1,
            "leader_epoch": -1,
        }
    if found is None:
        return {"partition_index": index, "timestamp": -1, "offset": -1, "leader_epoch": -1}
    return {
        "partition_index": index,
        "old_style_offsets": [found.offset][: wanted["max_num_offsets"]],
        "timestamp": found.timestamp,
        "offset": found.offset,
        "leader_epoch": found.leader_epoch,
    }
