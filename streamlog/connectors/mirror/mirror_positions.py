"""Mirror positions, which are stored in the target in the same transactions as the copied records.

    source offset  0 1 2 . . 5 6 . 8 | 9      `.` = a transaction marker or a compacted record
    target offset  0 1 2     3 4   5 | 7      point (9, 7): source offsets from 9 map to target offsets from 7

Points are stored in the target's compacted topic `__streamlog_mirror_<cluster id of the source>`. For each
partition, it holds the first point and the last point in each range of `RANGE_OFFSETS` source offsets. The
mirror resumes from the newest point, provided that the source log has not diverged (see `mirror_marks`). The
other points are used to translate offsets (see `mirror_copies`). The topic also holds the
configuration of each source topic as of its last synchronization, and the checksums of `mirror_entries`.

Invariants:
 1. A record and the point after it are committed atomically.
 2. For a point (s, t), no record with a source offset of s or higher has a target offset lower than t.
 3. Only the producer whose transactional ID is the topic's name writes to the topic. A mirror reads its
    positions after it has taken over that ID.

Points resemble the offset syncs of MirrorMaker 2 (KIP-382), which stores its positions separately.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from streamlog.client.services.derived_topics import COMPACTED, DerivedTopics
from streamlog.client.services.internals import runtime_of
from streamlog.client.services.moving import MIRROR_PREFIX
from streamlog.connectors.mirror.mirror_marks import Mark
from streamlog.errors import StreamlogTimeoutError
from streamlog.record import TopicPartition
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.producing.producer import Producer

PREFIX: Final = MIRROR_PREFIX
RANGE_OFFSETS: Final = 10_000
FIRST_POINT: Final = -1
OPTIONS: Final = -2
"""The range number under which a topic's configuration is stored, in the key of its first partition."""
POLL_INTERVAL_MS: Final = 20
TIMEOUT_MS: Final = 30_000


class Point(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A pair of offsets: records from `source` onward are copied to the target from `target` onward.

    Attributes:
        marks: The marks of the last records copied. Empty if there are none, or if the point was written by a
            version that did not store marks.
        runs: The offsets of the records before the point, from `mirror_copies.encode_runs`.
        gap_end: The end of the last source offsets that were deleted while the mirror was behind.
    """

    source: int
    target: int
    marks: tuple[Mark, ...] = ()
    runs: bytes = b""
    gap_end: int = 0

    @property
    def range_number(self) -> int:
        return self.source // RANGE_OFFSETS


class Place(msgspec.Struct, frozen=True, array_like=True):
    """A source partition and its copy.

    A topic that is recreated on either side has a new ID, so copying starts again from the beginning.
    """

    topic: str
    topic_id: str
    copy_id: str
    partition: int

    @property
    def tp(self) -> TopicPartition:
        return TopicPartition(self.topic, self.partition)


_decode_key: Final = msgspec.json.Decoder(tuple[Place, int | tuple[str, bytes]]).decode


class Positions:
    """The points of all partitions mirrored from one source to one target."""

    def __init__(self, target: Cluster, source_id: str) -> None:
        self.topic = PREFIX + source_id
        self._target = target
        self._points: dict[Place, dict[int, Point]] = {}
        self._newest: dict[Place, Point] = {}
        self.options: dict[Place, dict[str, str]] = {}
        """The last synchronized configuration of each topic, keyed by its first partition."""
        self.places: dict[tuple[str, int], Place] = {}
        """The place of each source topic ID and partition, unless the topic has been recreated since."""
        self._latest: dict[TopicPartition, Place] = {}
        self.written_ms: dict[Place, int] = {}
        """The time at which each place's newest loaded point was stored."""
        self.checksums: dict[str, dict[tuple[Place, bytes], int]] = defaultdict(dict)
        """The checksums of the entries that were written to each target topic or queue."""

    def __repr__(self) -> str:
        return f"<Positions {self.topic!r} {len(self._points)} partitions>"

    def ensure_topic(self) -> None:
        """Create the positions topic if it does not exist."""
        DerivedTopics(self._target).ensure(self.topic, 1, COMPACTED)

    def load(self, *, read_only: bool = False) -> None:
        """Read the stored points and topic configurations.

        Args:
            read_only: Read without holding the transactional ID. Points written after the start of an open
                transaction may be missing.
        """
        self._points, self._newest, self.options = {}, {}, {}
        self.places, self._latest, self.written_ms, self.checksums = {}, {}, {}, defaultdict(dict)
        if self.topic not in self._target.topics:
            return
        tp = TopicPartition(self.topic, 0)
        options: dict[str, Any] = {
            "isolation_level": "read_committed",
            "auto_offset_reset": "earliest",
            "stop_at_end": True,
        }
        with self._target.consumer(**options) as consumer:
            if not read_only:
                self._wait_until_stable(consumer, tp)
            consumer.assign(tp)
            for record in consumer:
                place, slot = _decode_key(record.key or b"")
                value = record.value or b""
                if isinstance(slot, tuple):
                    self._cache_checksum(slot[0], (place, slot[1]), int(value) if value else None)
                elif slot == OPTIONS:
                    self.options[place] = msgspec.json.decode(value, type=dict[str, str])
                else:
                    self._cache_point(place, slot, msgspec.json.decode(value, type=Point))
                    self.written_ms[place] = record.timestamp

    def _wait_until_stable(self, consumer: Consumer, tp: TopicPartition) -> None:
        """Wait until the whole positions topic is visible to `read_committed` consumers.

        Taking over the transactional ID ends any open transaction, but its marker may not be visible yet.
        """
        runtime = runtime_of(self._target)
        deadline_ms = runtime.clock.monotonic_ms() + TIMEOUT_MS
        while consumer.end_offsets(tp)[tp] < self._target.topic(self.topic)[0].high_watermark:
            if runtime.clock.monotonic_ms() > deadline_ms:
                raise StreamlogTimeoutError(
                    f"a transaction on {self.topic} is still open after {TIMEOUT_MS} ms; check whether another "
                    "mirror of the same source is running",
                    topic=self.topic,
                )
            runtime.waiter().wait(POLL_INTERVAL_MS)

    @property
    def topics(self) -> set[str]:
        """The names of all topics that have been mirrored."""
        return {place.topic for place in self._points}

    def newest(self, place: Place) -> Point | None:
        """Return the point to resume from, or `None` if the partition has never been mirrored."""
        return self._newest.get(place)

    def copied_end(self, place: Place) -> int:
        """Return the target offset after the last copy to a partition, or 0 if nothing has been copied."""
        points = self._points.get(place)
        return (
            self._newest[place].target
            if points and self._newest[place].target > next(iter(points.values())).target
            else 0
        )

    def copied_ends(self) -> dict[tuple[str, int], int]:
        """Return the highest `copied_end` for each target topic ID and partition, including that of recreated sources."""
        return {
            (place.copy_id, place.partition): self.copied_end(place)
            for place in sorted(self._points, key=self.copied_end)
        }

    def points(self, place: Place) -> list[Point]:
        """Return the points of a partition that has been mirrored, oldest first."""
        return list(self._points[place].values())

    def at_or_before(self, place: Place, source_offset: int) -> Point:
        """Return the last point at or before a source offset, or the first point if there is none."""
        points = self.points(place)
        return points[max(0, bisect_right(points, source_offset, key=lambda point: point.source) - 1)]

    def send(self, producer: Producer, points: Mapping[Place, Point]) -> None:
        """Write points as part of the producer's current transaction."""
        items = [
            (msgspec.json.encode((place, self._range_number(place, point))), msgspec.json.encode(point))
            for place, point in points.items()
        ]
        producer.send_many(self.topic, items)

    def cache(self, points: Mapping[Place, Point]) -> None:
        """Add points to the cache after their transaction has been committed."""
        for place, point in points.items():
            self._cache_point(place, self._range_number(place, point), point)

    def _cache_point(self, place: Place, range_number: int, point: Point) -> None:
        self._points.setdefault(place, {})[range_number] = self._newest[place] = point
        if (earlier := self._latest.get(place.tp, place)) != place:
            del self.places[earlier.topic_id, earlier.partition]
        self._latest[place.tp] = self.places[place.topic_id, place.partition] = place

    def store_checksums(
        self,
        producer: Producer,
        scope: str,
        checksums: Mapping[tuple[Place, bytes], int | None],
        records: Mapping[str, list[tuple[bytes, bytes | None]]] | None = None,
    ) -> None:
        """Store or delete checksums, in one transaction with records for other topics."""
        items = [
            (msgspec.json.encode((place, (scope, key))), None if checksum is None else b"%d" % checksum)
            for (place, key), checksum in checksums.items()
        ]
        with producer.transaction():
            for topic, own in {**(records or {}), self.topic: items}.items():
                producer.send_many(topic, own)
        for slot, checksum in checksums.items():
            self._cache_checksum(scope, slot, checksum)

    def _cache_checksum(self, scope: str, slot: tuple[Place, bytes], checksum: int | None) -> None:
        if checksum is None:
            self.checksums[scope].pop(slot, None)
        else:
            self.checksums[scope][slot] = checksum

    def store_options(self, producer: Producer, options: Mapping[Place, dict[str, str]]) -> None:
        """Store topic configurations in a separate transaction."""
        items = [
            (msgspec.json.encode((place, OPTIONS)), msgspec.json.encode(config))
            for place, config in options.items()
        ]
        with producer.transaction():
            producer.send_many(self.topic, items)
        self.options.update(options)

    def _range_number(self, place: Place, point: Point) -> int:
        return point.range_number if place in self._points else FIRST_POINT
