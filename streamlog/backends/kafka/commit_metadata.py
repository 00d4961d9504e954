"""Write and read the metadata of committed offsets exactly.

confluent-kafka commits a string together with its C terminator, and reads past the end of one that has none. So a commit
with metadata is repeated as a direct request, and metadata is read by one.

librdkafka still commits first, because it orders the commits of a consumer and handles their errors. If the repetition
fails, and in a transaction, the terminator stays. Readers here remove it.
"""

import sys
from contextlib import suppress
from typing import Any, Final
lazy from collections.abc import Mapping

from streamlog.backends.kafka.direct_requests import DirectRequests
from streamlog.errors import StreamlogError, UnsupportedOperationError
from streamlog.record import OffsetAndMetadata, TopicPartition
lazy from streamlog.backends.kafka.connection import Connection

_MEMBER_PREFIX: Final = b"CGMDv2:"
NO_MEMBER: Final = {"generation_id_or_member_epoch": -1, "member_id": ""}


def is_users(commit: OffsetAndMetadata) -> bool:
    """Return whether a commit has metadata other than the marks of sinks, which are frequent and are read only here."""
    return bool(commit.metadata) and not commit.metadata.startswith("streamlog.")


def member_fields(serialized: bytes) -> dict[str, Any]:
    """Return the fields of OffsetCommit that identify a member, given its `consumer_group_metadata()`."""
    if not serialized.startswith(_MEMBER_PREFIX):
        return NO_MEMBER
    content = serialized.removeprefix(_MEMBER_PREFIX)
    _, member_id, rest = content[4:].split(b"\0", 2)
    return {
        "generation_id_or_member_epoch": int.from_bytes(content[:4], sys.byteorder, signed=True),
        "member_id": member_id.decode(),
        "group_instance_id": None
        if rest[0]
        else rest[1:-1].decode(),  # the first byte is set if there is none
    }


def commit_again(
    connection: Connection,
    group_id: str,
    offsets: Mapping[TopicPartition, OffsetAndMetadata],
    member: Mapping[str, Any],
    version: int = 7,
) -> None:
    """Repeat a successful commit without the terminators of its metadata."""
    topics: dict[str, list[dict[str, Any]]] = {}
    for tp, commit in offsets.items():
        if is_users(commit):
            topics.setdefault(tp.topic, []).append(
                {
                    "partition_index": tp.partition,
                    "committed_offset": commit.offset,
                    "committed_metadata": commit.metadata,
                }
            )
    if topics:
        listed = [{"name": name, "partitions": partitions} for name, partitions in topics.items()]
        with suppress(StreamlogError):
            DirectRequests(connection).ask_coordinator_once(
                group_id, "OffsetCommit", version, group_id=group_id, topics=listed, **member
            )


def with_exact_metadata(
    connection: Connection, group_id: str, offsets: dict[TopicPartition, OffsetAndMetadata]
) -> dict[TopicPartition, OffsetAndMetadata]:
    """Return the commits that librdkafka has read, after reading those with metadata again."""
    topics: dict[str, list[int]] = {}
    for tp, commit in offsets.items():
        if is_users(commit):
            topics.setdefault(tp.topic, []).append(tp.partition)
    if not topics:
        return offsets
    listed = [{"name": name, "partition_indexes": numbers} for name, numbers in topics.items()]
    try:
        response = DirectRequests(connection).ask_coordinator(
            group_id, "OffsetFetch", 5, group_id=group_id, topics=listed
        )
    except UnsupportedOperationError:  # such a connection also commits with terminators
        return offsets
    return offsets | {
        TopicPartition(topic["name"], found["partition_index"]): OffsetAndMetadata(
            found["committed_offset"], (found["metadata"] or "").removesuffix("\0")
        )
        for topic in response["topics"]
        for found in topic["partitions"]
        if found["committed_offset"] >= 0
    }
