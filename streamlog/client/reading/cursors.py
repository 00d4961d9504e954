"""A feed's position as text, and the check that its topic still has everything after that position."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from hashlib import blake2s
from typing import Annotated, Final

import msgspec

from streamlog.client.cluster_core import runtime_of
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.reading.retention_limits import RetentionLimits
from streamlog.client.services.derived_topics import is_compacted
from streamlog.errors import ConfigError, OffsetOutOfRangeError
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.services.timelines import Timelines
lazy from streamlog.core.replica.replica import ReplicaState

DIGEST_BYTES: Final = 6
TEXT_LENGTH_MAX: Final = 400_000
"""More than the cursor of 10,000 partitions needs."""
_REMOVED: Final = "compaction has removed a deletion after it"
type _Number = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class Cursor(msgspec.Struct, frozen=True, array_like=True):
    """The position of a feed."""

    offsets: list[_Number]
    """The next offset of each partition."""
    time_ms: _Number
    """On Kafka, a time before which no tombstone after the offsets could begin to expire. In a directory it is 0."""
    timeline: str | None = None
    """The ID of the directory's timeline, or None on Kafka."""
    harmless_ends: dict[_Number, _Number] = {}
    """The harmless end (see `Removals`) of each partition in which the feed has yet to reach it."""

    def text(self, topic_id: str) -> str:
        """Return the cursor in characters that are safe in a URL. The digest detects mistakes, and is no signature."""
        fields = msgspec.structs.astuple(self)
        data = msgspec.msgpack.encode(fields if self.harmless_ends else fields[:-1])
        digest = blake2s(topic_id.encode() + data, digest_size=DIGEST_BYTES).digest()
        return urlsafe_b64encode(data + digest).decode().rstrip("=")


_decode: Final = msgspec.msgpack.Decoder(Cursor).decode


def parsed_cursor(text: object, topic: str, topic_id: str) -> Cursor:
    """Return the cursor that has a text. Raise ConfigError unless it belongs to the topic."""
    if isinstance(text, str) and len(text) <= TEXT_LENGTH_MAX:
        with suppress(ValueError, msgspec.DecodeError):
            cursor = _decode(urlsafe_b64decode(text + "==")[:-DIGEST_BYTES])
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
) -> dict[int, int]:
    """Raise OffsetOutOfRangeError if a cursor has missed a deletion. Return the harmless ends with which it resumes."""
    offsets = [*cursor.offsets, *[0] * (len(views) - len(cursor.offsets))]
    unread = {
        number: range(offset, view.last_stable_offset)
        for number, (offset, view) in enumerate(zip(offsets, views, strict=True))
        if offset < view.last_stable_offset
    }
    is_recent = bool(unread) and _is_recent(cluster, topic, cursor)
    with closing(LogFollower(cluster, topic)) as follower:
        if not follower.is_remote:
            return {
                number: _checked_harmless_end(follower, topic, number, span.start, cursor, is_recent)
                for number, span in unread.items()
            }
        if unread and not is_recent and is_compacted(cluster, topic):
            _search_gaps(follower, topic, unread)
    return {}


def _is_recent(cluster: ClusterClients, topic: str, cursor: Cursor) -> bool:
    """Return whether a cursor has a time, as those of Kafka and of 0.5.0 do, and no later tombstone can have expired."""
    age_ms = runtime_of(cluster).clock.wall_ms() - cursor.time_ms
    return cursor.time_ms > 0 and age_ms < RetentionLimits(cluster, topic).current().tombstone_ms


def _checked_harmless_end(
    follower: LogFollower, topic: str, number: int, offset: int, cursor: Cursor, is_recent: bool
) -> int:
    removals = follower.removals(number)
    earlier = removals.highest_end_offset if is_recent else cursor.harmless_ends.get(number, 0)
    if removals.is_missed(offset, earlier):
        raise _lost(topic, number, offset, _REMOVED)
    return removals.harmless_end(offset, earlier)


def _search_gaps(follower: LogFollower, topic: str, unread: Mapping[int, range]) -> None:
    """Raise at any offset without a record. A client of Kafka cannot tell a removed one from a transaction's marker."""
    for number, span in unread.items():
        if span.start and sum(map(len, follower.read({number: span}))) < len(span):
            raise _lost(topic, number, span.start, "compaction may have removed a deletion after it")


def check_gap(follower: LogFollower, topic: str, number: int, offset: int, harmless_end: int) -> None:
    """Raise OffsetOutOfRangeError if a read that has found a gap after an offset has missed a deletion."""
    if not follower.is_remote and follower.removals(number).is_missed(offset, harmless_end):
        raise _lost(topic, number, offset, _REMOVED)


def _lost(topic: str, number: int, offset: int, reason: str) -> OffsetOutOfRangeError:
    return OffsetOutOfRangeError(
        f"cannot continue at offset {offset} of {topic}-{number}: {reason}; load the current state again, and read "
        "without after",
        topic=topic,
        partition=number,
        offset=offset,
    )
