"""The rule that says which topic is the copy of which, and how its offsets translate.

    source offset  0 1 2 . . 5 6 . 8        runs (0, 0, 3), (5, 3, 2) and (8, 6, 1)
    target offset  0 1 2     3 4 . 6

Each point (see `mirror_positions`) lists the runs of records that were copied since the point before it. The
translation is therefore exact even after compaction or deletion on either side. The mirror applies it to all
stored IDs and offsets, so programs on the target need not know of the move, and a copy can be moved again.

Points of earlier releases have no runs. Their records are counted, which never gives too high an offset.
"""

import zlib
from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import islice, pairwise, takewhile
from typing import NamedTuple

from streamlog.client.scheduling.index import find_topic
from streamlog.connectors.mirror.mirror_positions import Place, Point, Positions
from streamlog.connectors.running.committed_records import read_records
from streamlog.record import Record, TopicPartition
lazy from streamlog.client.cluster.cluster import Cluster


class _Run(NamedTuple):
    """Records with consecutive offsets on both sides."""

    source: int
    target: int
    length: int


def encode_runs(previous: Point, sources: Sequence[int], targets: Sequence[int], point: Point) -> bytes:
    """Return the runs of a point, given the offsets of the records that were copied since the previous one.

    The format is compressed text with three numbers per run: the gap before it on each side, and its length.
    The first and the last run are empty, and mark the points.
    """
    if previous.runs and point.range_number == previous.range_number:  # it replaces the previous point
        earlier = zlib.decompress(previous.runs)
    else:
        earlier = b"%d %d 0" % (previous.source, previous.target)
    numbers: list[int] = []
    next_source, next_target = previous.source, previous.target
    for source, target in zip(sources, targets, strict=True):
        if numbers and source == next_source and target == next_target:
            numbers[-1] += 1
        else:
            numbers += source - next_source, target - next_target, 1
        next_source, next_target = source + 1, target + 1
    numbers += point.source - next_source, point.target - next_target, 0
    return zlib.compress(earlier + b"".join(b" %d" % number for number in numbers), 1)


@lru_cache(maxsize=2)
def _decode_runs(data: bytes) -> list[_Run]:
    """Return the first run and those that have records."""
    numbers = map(int, zlib.decompress(data).split() if data else ())
    runs: list[_Run] = []
    run = _Run(0, 0, 0)
    for source_gap, target_gap, length in zip(numbers, numbers, numbers, strict=True):
        run = _Run(run.source + run.length + source_gap, run.target + run.length + target_gap, length)
        if length or not runs:
            runs.append(run)
    return runs


class Copies:
    """The copies that the target has of the source's topics. Topics are identified by their ID in the source."""

    def __init__(self, source: Cluster, target: Cluster, positions: Positions) -> None:
        self.source, self.target, self.positions = source, target, positions

    def place(self, topic_id: str, partition: int = 0) -> Place | None:
        """Return the latest copy of a partition, if it has one."""
        return self.positions.places.get((topic_id, partition))

    def topic_id(self, topic_id: str) -> str:
        """Return the ID of a topic's copy. The ID of a topic without a copy is returned unchanged."""
        place = self.place(topic_id)
        return topic_id if place is None else place.copy_id

    def offset(self, topic_id: str, partition: int, offset: int) -> int:
        """Return the target offset after the copies of all records before a source offset."""
        if (place := self.place(topic_id, partition)) is None:
            return offset
        points = self.positions.points(place)
        index = bisect_left(points, offset, key=lambda point: point.source)
        if index == 0:
            return points[0].target
        runs = _decode_runs(points[min(index, len(points) - 1)].runs)
        if before := bisect_left(runs, offset, key=lambda run: run.source):
            run = runs[before - 1]
            return run.target + min(run.length, offset - run.source)
        return self._counted_offset(place, offset)

    def has_reached(self, place: Place, offset: int) -> bool:
        """Return whether the copy has caught up with a source offset."""
        newest = self.positions.newest(place)
        return newest is not None and offset <= newest.source

    def complete_from(self, topic_id: str, partition: int) -> int:
        """Return the source offset after the last record that was deleted before it could be copied."""
        place = self.place(topic_id, partition)
        points = [] if place is None else self.positions.points(place)
        return max(points[0].source, points[-1].gap_end) if points else 0

    def source_entries(self, topic: str) -> dict[bytes, Record]:
        """Return the latest record of each key that has a value in a topic of the source."""
        return latest_records(self.source, topic)

    def target_records(self, place: Place, start: int = 0) -> Iterator[tuple[Record, bool]]:
        """Yield the target's records from an offset, each with whether it is a copy from this source."""
        ranges = []
        for previous, point in pairwise(self.positions.points(place)):
            if point.target > start:
                runs = _decode_runs(point.runs)
                ranges.append(range(previous.target, runs[0].target if runs else point.target))
                ranges += [range(run.target, run.target + run.length) for run in runs]
        starts = [copied.start for copied in ranges]
        for record in read_records(self.target, place.tp, start):
            index = bisect_right(starts, record.offset)
            yield record, index > 0 and record.offset in ranges[index - 1]

    def _counted_offset(self, place: Place, offset: int) -> int:
        point = self.positions.at_or_before(place, offset)
        if offset <= point.source or point == self.positions.newest(place):
            return point.target
        originals = read_records(self.source, place.tp, point.source)
        count = sum(1 for _ in takewhile(lambda record: record.offset < offset, originals))
        topic, lower_bound = self.target.topic(place.topic), point.target + count
        if count == 0 or "compact" in topic.config["cleanup.policy"]:
            return lower_bound
        last = next(islice(read_records(self.target, place.tp, point.target), count - 1, None), None)
        has_lost_records = topic[place.partition].log_start_offset > point.target
        return lower_bound if last is None or has_lost_records else last.offset + 1


def latest_records(cluster: Cluster, topic: str) -> dict[bytes, Record]:
    """Return the latest record of each key that has a value. The topic need not exist."""
    image = find_topic(cluster, topic)
    latest: dict[bytes, Record] = {}
    for number in range(len(image.partitions) if image else 0):
        for record in read_records(cluster, TopicPartition(topic, number)):
            latest.pop(record.key or b"", None)
            if record.key and record.value is not None:
                latest[record.key] = record
    return latest
