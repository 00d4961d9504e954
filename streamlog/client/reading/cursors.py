"""A feed's position as text, and the check that its topic still has everything after that position."""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Sequence
from contextlib import closing, suppress
from hashlib import blake2s
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple

import msgspec

from streamlog.client.cluster_core import runtime_of
from streamlog.client.reading.compacted_offsets import is_compacted_after
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.reading.retention_limits import RetentionLimits
from streamlog.client.services.derived_topics import readable_config
from streamlog.errors import ConfigError, OffsetOutOfRangeError
from streamlog.record import TopicPartition

if TYPE_CHECKING:
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.client.services.timelines import Timelines
    from streamlog.core.replica.replica import ReplicaState

DIGEST_BYTES: Final = 6
TEXT_LENGTH_MAX: Final = 200_000
"""More than the cursor of 10,000 partitions needs."""
_Number = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
_decode: Final = msgspec.msgpack.Decoder(tuple[list[_Number], _Number, str | None]).decode


class Cursor(NamedTuple):
    """The next offset of each partition, and a time before which no tombstone after them could begin to expire."""

    offsets: Sequence[int]
    time_ms: int
    timeline: str | None = None
    """The ID of the directory's timeline, or None on Kafka."""

    def text(self, topic_id: str) -> str:
        """Return the cursor in characters that are safe in a URL. The digest detects mistakes, and is no signature."""
        data = msgspec.msgpack.encode(tuple(self))
        digest = blake2s(topic_id.encode() + data, digest_size=DIGEST_BYTES).digest()
        return urlsafe_b64encode(data + digest).decode().rstrip("=")


def parsed_cursor(text: object, topic: str, topic_id: str) -> Cursor:
    """Return the cursor that has a text. Raise ConfigError unless it belongs to the topic."""
    if isinstance(text, str) and len(text) <= TEXT_LENGTH_MAX:
        with suppress(ValueError, msgspec.DecodeError):
            cursor = Cursor(*_decode(urlsafe_b64decode(text + "==")[:-DIGEST_BYTES]))
            if cursor.text(topic_id) == text:
                return cursor
    raise ConfigError(
        f"invalid after={text!r:.80}: expected the cursor of a feed of {topic!r}; this one is damaged, or belongs to "
        "another topic or to an earlier one of that name",
        option="after",
        allowed="the cursor of read(follow=True) on this topic",
    )


def check_retained(topic: str, offsets: Sequence[int], views: Sequence[ReplicaState]) -> None:
    """Raise OffsetOutOfRangeError unless each offset is in its partition's log. Later partitions start at 0."""
    if len(offsets) > len(views):
        raise _lost(
            topic, len(views), offsets[len(views)], "that partition does not exist, as after a restore"
        )
    for number, view in enumerate(views):
        offset = offsets[number] if number < len(offsets) else 0
        if offset > view.high_watermark:
            raise _lost(topic, number, offset, f"the log ends at {view.high_watermark}, as after a restore")
        if offset < view.log_start_offset:
            raise _lost(topic, number, offset, f"the records before {view.log_start_offset} were deleted")


def check_timeline(topic: str, cursor: Cursor, timelines: Timelines) -> None:
    """Raise OffsetOutOfRangeError if a restore may have put other records at offsets before a cursor."""
    ids = timelines.ids
    if not ids or cursor.timeline in (None, ids[-1]):
        return
    later = ids[ids.index(cursor.timeline) + 1 :] if cursor.timeline in ids else []
    for number, offset in enumerate(cursor.offsets):
        starts = timelines.starts(topic, number)
        if offset > min((starts[timeline] for timeline in later), default=0):
            raise _lost(topic, number, offset, "a restore may have replaced the records before it")


def check_tombstones(
    cluster: ClusterClients, topic: str, cursor: Cursor, views: Sequence[ReplicaState]
) -> None:
    """Raise OffsetOutOfRangeError if compaction has removed records after a cursor that is as old as a tombstone gets."""
    offsets = [*cursor.offsets, *[0] * (len(views) - len(cursor.offsets))]
    unread = [
        (number, range(offset, view.last_stable_offset))
        for number, (offset, view) in enumerate(zip(offsets, views, strict=True))
        if offset < view.last_stable_offset
    ]
    age_ms = runtime_of(cluster).clock.wall_ms() - cursor.time_ms
    if not unread or age_ms < RetentionLimits(cluster, topic).current().tombstone_ms:
        return
    with closing(LogFollower(cluster, topic)) as follower:
        _check_gaps(cluster, topic, follower, unread)


def _check_gaps(
    cluster: ClusterClients, topic: str, follower: LogFollower, unread: list[tuple[int, range]]
) -> None:
    for number, span in unread:
        # A client of Kafka cannot tell a removed record from a transaction's marker.
        if follower.is_remote:
            compacts = "compact" in readable_config(cluster, topic).get("cleanup.policy", "")
            has_gap = compacts and sum(map(len, follower.read({number: span}))) < len(span)
        else:
            has_gap = is_compacted_after(cluster, TopicPartition(topic, number), span.start)
        if has_gap:
            raise _lost(topic, number, span.start, "compaction may have removed a deletion after it")


def _lost(topic: str, number: int, offset: int, reason: str) -> OffsetOutOfRangeError:
    return OffsetOutOfRangeError(
        f"cannot continue at offset {offset} of {topic}-{number}: {reason}; load the current state again, and read "
        "without after",
        topic=topic,
        partition=number,
        offset=offset,
    )
