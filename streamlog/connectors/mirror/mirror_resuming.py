"""Find what has happened since an earlier mirror, such as a rehearsal, that copying new records does not repair."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.client.services.derived_topics import readable_config
from streamlog.client.services.internals import runtime_of
from streamlog.client.services.sql_exports import CATALOGUE
from streamlog.connectors.mirror.mirror_positions import PREFIX, Place
from streamlog.connectors.running.committed_records import read_records
from streamlog.connectors.running.positions import TOPIC as POSITIONS
from streamlog.connectors.running.resending import marks_topic
from streamlog.errors import AuthorizationError, CorruptRecordError
from streamlog.record import Record
from streamlog.streams.deployment.moving import STORES, applications

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.connectors.mirror.mirror_copies import Copies
    from streamlog.connectors.mirror.mirror_topics import MirroredTopic


def warn_of_used_copies(copies: Copies, topics: Collection[MirroredTopic]) -> None:
    """Warn of topics that were written on both sides, and of state that would be appended to other state."""
    state = {name for own in applications([topic.name for topic in topics]).values() for name in own}
    has_other_sources = any(
        name.startswith(PREFIX) and name != copies.positions.topic for name in copies.target.topics
    )
    used = []
    for topic in topics:
        name = topic.name
        has_entries = (
            name in (CATALOGUE, POSITIONS) or name.endswith(STORES) or name.startswith(marks_topic(""))
        )
        if topic.is_new or not topic.offsets or has_entries or (has_other_sources and name not in state):
            continue
        points = {
            place: copies.positions.newest(place)
            for place in topic.places[: topic.partitions - topic.lacking]
        }
        starts = [
            (place, point.target if point else 0) for place, point in points.items() if point or name in state
        ]
        if _has_records(copies.target, starts):
            used.append(name)
    if used:
        message = "the target has records of its own, and those of the source are appended to them"
        pitfalls.warn("mirror-target-was-used", f"copy of {', '.join(used)}", message, count=0)


def _has_records(cluster: Cluster, starts: Iterable[tuple[Place, int]]) -> bool:
    try:
        return any(
            cluster.topic(place.topic)[place.partition].high_watermark > start + 1  # one offset is a marker
            and next(read_records(cluster, place.tp, start), None) is not None
            for place, start in starts
        )
    except (AuthorizationError, CorruptRecordError):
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
