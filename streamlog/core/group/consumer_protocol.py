"""Encode and decode consumer subscriptions and assignments (Kafka's ConsumerProtocol).

The coordinator passes these bytes along without depending on them, so any Kafka client can join the same
group. The leader's assignor reads the subscriptions and writes the assignments.

    subscription v0   int16 version | [string] topics | bytes? user_data
                 v1   | [string topic, [int32] partitions] owned_partitions
                 v2   | int32 generation
                 v3   | string? rack
    assignment v0-v3  int16 version | [string topic, [int32] partitions] assigned | bytes? user_data
    `sticky` user data               [string topic, [int32] partitions] previous assignment | int32 generation
    `cooperative-sticky` user data   int32 generation (read if the subscription is older than v2)

Newer versions only append fields, so they are decoded as the latest supported version. Truncated data raises
ValueError.

Sources: ConsumerProtocolSubscription.json, ConsumerProtocolAssignment.json, StickyAssignor.java (user
data); KIP-429 (owned partitions), KIP-792 (generation), KIP-881 (rack).
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from streamlog.core.kafka_types import TypesReader, TypesWriter
from streamlog.record import TopicPartition

SUBSCRIPTION_VERSION_MAX: Final = 3
ASSIGNMENT_VERSION_MAX: Final = 3
NO_GENERATION: Final = -1


class Subscription(msgspec.Struct, frozen=True, gc=False):
    """The topics that a member subscribes to, and its previous assignment."""

    topics: tuple[str, ...]
    user_data: bytes | None = None
    owned: tuple[TopicPartition, ...] = ()
    """The partitions that a cooperative member still owns when it joins."""
    generation: int = NO_GENERATION
    """The generation in which `owned` was assigned. If two claims conflict, the newer one wins."""
    rack: str | None = None
    group_instance_id: str | None = None
    """The instance id, used to sort members. It is not encoded: the leader gets it from JoinGroup."""


class Assignment(msgspec.Struct, frozen=True, gc=False):
    partitions: tuple[TopicPartition, ...] = ()
    user_data: bytes | None = None


def encode_subscription(subscription: Subscription, version: int = SUBSCRIPTION_VERSION_MAX) -> bytes:
    version = min(version, SUBSCRIPTION_VERSION_MAX)
    writer = TypesWriter()
    writer.int16(version)
    topics = sorted(subscription.topics)
    writer.int32(len(topics))
    for topic in topics:
        writer.string(topic)
    writer.bytes_(subscription.user_data)
    if version >= 1:
        writer.partitions(subscription.owned, sorts_topics=True)
    if version >= 2:
        writer.int32(subscription.generation)
    if version >= 3:
        writer.string(subscription.rack)
    return writer.finish()


def decode_subscription(data: bytes, group_instance_id: str | None = None) -> Subscription:
    reader = TypesReader(data)
    version = _version(reader)
    topics = tuple(reader.string() for _ in range(reader.array_count(2)))
    user_data = reader.nullable_bytes()
    owned = reader.partitions() if version >= 1 else ()
    generation = reader.int32() if version >= 2 else NO_GENERATION
    rack = reader.nullable_string() if version >= 3 else None
    return Subscription(topics, user_data, owned, generation, rack, group_instance_id)


def encode_assignment(assignment: Assignment, version: int = ASSIGNMENT_VERSION_MAX) -> bytes:
    writer = TypesWriter()
    writer.int16(min(version, ASSIGNMENT_VERSION_MAX))
    writer.partitions(assignment.partitions, sorts_topics=True)
    writer.bytes_(assignment.user_data)
    return writer.finish()


def decode_assignment(data: bytes) -> Assignment:
    """Decode an assignment. A member that the leader omitted gets empty data, which means no partitions."""
    if not data:
        return Assignment()
    reader = TypesReader(data)
    _version(reader)
    partitions = reader.partitions()
    return Assignment(partitions, reader.nullable_bytes())


def encode_sticky_user_data(previous: Sequence[TopicPartition], generation: int) -> bytes:
    """Encode the `sticky` user data. It carries the previous assignment, which eager members revoke."""
    writer = TypesWriter()
    writer.partitions(previous, sorts_topics=True)
    writer.int32(generation)
    return writer.finish()


def decode_sticky_user_data(data: bytes | None) -> tuple[tuple[TopicPartition, ...], int]:
    """Return the previous assignment and its generation.

    The data is only a hint, so invalid data is treated as absent, as in StickyAssignor.
    """
    if not data:
        return (), NO_GENERATION
    reader = TypesReader(data)
    try:
        previous = reader.partitions()
        return previous, reader.int32() if reader.remaining_bytes else NO_GENERATION
    except ValueError:
        return (), NO_GENERATION


def decode_cooperative_user_data(data: bytes | None) -> int:
    """Return the generation that clients before subscription v2 put in the user data, or NO_GENERATION."""
    if not data or len(data) != 4:
        return NO_GENERATION
    return TypesReader(data).int32()


def subscribed_topics(protocols: Iterable[tuple[str, bytes]]) -> frozenset[str] | None:
    """Return the topics in a member's subscriptions, or None if any subscription cannot be decoded."""
    topics: set[str] = set()
    for _, metadata in protocols:
        try:
            topics.update(decode_subscription(metadata).topics)
        except ValueError:
            return None
    return frozenset(topics)


def _version(reader: TypesReader) -> int:
    version = reader.int16()
    if version < 0:
        raise ValueError(f"invalid consumer protocol version {version}")
    return version
