"""Find what has happened since an earlier mirror, such as a rehearsal, that copying new records does not repair."""

from collections.abc import Collection
from contextlib import closing, suppress

from streamlog.client.services.derived_topics import readable_config
from streamlog.client.services.internals import runtime_of
from streamlog.client.services.schema_presence import TOPIC as SCHEMAS
from streamlog.client.services.sql_exports import CATALOGUE
from streamlog.connectors.mirror.mirror_positions import PREFIX, Place, Positions
from streamlog.connectors.running.committed_records import read_records
from streamlog.connectors.running.positions import TOPIC as POSITIONS
from streamlog.connectors.running.resend_progress import marks_topic
from streamlog.errors import AuthorizationError, CorruptRecordError, IllegalStateError
from streamlog.record import Record
from streamlog.streams.deployment.moving import STORES, applications
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.connectors.mirror.mirror_copies import Copies
lazy from streamlog.connectors.mirror.mirror_topics import MirroredTopic


def require_unused(
    copies: Copies, target: Consumer, places: Collection[Place], topics: Collection[str]
) -> None:
    """Raise `IllegalStateError` if the target has written records of its own since the last copy to some places.

    Args:
        copies: The mirror's copies.
        target: A consumer of the target that reads committed records.
        places: The existing partitions to which the mirror is about to append.
        topics: The names of all mirrored topics.
    """
    places = [place for place in places if not _has_entries(place.topic)]
    ends = target.end_offsets([place.tp for place in places]) if places else {}
    starts = {place: copies.positions.copied_end(place) for place in places}
    # A transaction marker follows the last copy.
    starts = {place: start for place, start in starts.items() if ends[place.tp] > start + bool(start)}
    if not starts:
        return
    # Several sources may share a topic, but not the state of an application.
    state = {name for own in applications(topics).values() for name in own}
    for name in (name for name in copies.target.topics if name.startswith(PREFIX)):
        positions = copies.positions
        if name != positions.topic:
            positions = Positions(copies.target, name.removeprefix(PREFIX))
            positions.load()
        copied = positions.copied_ends()
        for place in (place for place in starts if place.topic not in state):
            starts[place] = max(starts[place], copied.get((place.copy_id, place.partition), 0))
    if used := {
        place.topic for place, start in starts.items() if _has_record(copies, place, start, ends[place.tp])
    }:
        raise IllegalStateError(
            f"cannot append to {', '.join(sorted(used))}: the target has records of its own, which would be mixed "
            "with those of the source. After a rehearsal, delete the copied topics, groups and queues from the "
            "target. To merge the records, pass --append (append=True)",
            topic=min(used),
        )


def _has_entries(topic: str) -> bool:
    """Return whether a topic has keyed entries of streamlog's, to which both sides may add."""
    return (
        topic in (CATALOGUE, POSITIONS, SCHEMAS)
        or topic.endswith(STORES)
        or topic.startswith(marks_topic(""))
    )


def _has_record(copies: Copies, place: Place, start: int, end: int) -> bool:
    # The target's cleaner writes a tombstone for each copied row that expires.
    policy = readable_config(copies.target, place.topic).get("cleanup.policy", "")
    expires = "compact" in policy and "delete" in policy
    with (
        suppress(AuthorizationError, CorruptRecordError),
        closing(read_records(copies.target, place.tp, start)) as records,
    ):
        own = (record for record in records if record.value is not None or not expires)
        return (record := next(own, None)) is not None and record.offset < end
    return False


def missed_tombstones(copies: Copies, topic: MirroredTopic) -> dict[Place, list[Record]]:
    """Return tombstones for the copied keys whose deletion the source has compacted away since the last mirror."""
    if (
        topic.is_new
        or not topic.offsets
        or (topic.inherited | topic.options).get("cleanup.policy") != "compact"
    ):
        return {}
    kept_ms = int(readable_config(copies.source, topic.name).get("delete.retention.ms", 0))
    expired_ms, missed = runtime_of(copies.target).clock.wall_ms() - kept_ms, {}
    for place in topic.places:
        log_start = copies.source.topic(topic.name)[place.partition].log_start_offset
        if (
            copies.positions.written_ms.get(place, 0) > expired_ms
            or log_start > copies.positions.points(place)[0].source
        ):
            continue
        timestamps = {}
        for record, is_copy in copies.target_records(place):
            timestamps[record.key] = record.timestamp
            if record.key is None or record.value is None or not is_copy:
                del timestamps[record.key]
        for record in read_records(copies.source, place.tp) if timestamps else ():
            timestamps.pop(record.key, None)
        if timestamps:
            missed[place] = [
                Record(*place.tp, timestamp=time_ms, key=key) for key, time_ms in timestamps.items()
            ]
    return missed
