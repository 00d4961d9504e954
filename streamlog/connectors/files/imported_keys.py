"""Read the keys that files have brought into a topic, the newest first, with memory for only one file at a time."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import closing
from heapq import merge
from itertools import groupby
from typing import TYPE_CHECKING, Final

import msgspec

from streamlog.client.reading.log_follower import LogFollower, stable_ranges

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.columns import Columns

STEP_OFFSETS: Final = 16_384
"""The number of offsets of a partition that are read in one step."""
_KEYS: Final = frozenset({"key"})
_WITH_FILES: Final = frozenset({"key", "headers", "timestamp"})


class ImportedFile(msgspec.Struct):
    """Consecutive records of one partition that came from the same path, and have different keys."""

    path: bytes | None
    newest_ms: int
    oldest_ms: int
    keys: set[bytes | None]
    repeats_key: bool = False
    """Whether the record before them has the same path, and one of these keys."""


class ImportedKeys:
    """The records that a topic had committed when this object was created."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._cluster = cluster
        self._topic = topic
        with closing(LogFollower(cluster, topic)) as follower:
            self._ranges = stable_ranges(follower.views()[1])

    def __len__(self) -> int:
        """Return the number of offsets."""
        return sum(map(len, self._ranges.values()))

    def keep_newest(self, count: int) -> None:
        """Leave out all but about `count` offsets. Each partition keeps the same share of its own."""
        total = len(self)
        if total > count:
            self._ranges = {
                number: offsets[len(offsets) * (total - count) // total :]
                for number, offsets in self._ranges.items()
            }

    def has_any(self, keys: Collection[bytes | None]) -> bool:
        """Return whether any of the keys occurs. This is several times faster than reading the `files`."""
        wanted = set(keys)
        with closing(LogFollower(self._cluster, self._topic)) as follower:
            parts = (part for number in self._ranges for part in self._parts(follower, number, _KEYS))
            return not all(wanted.isdisjoint(_keys_of(part)) for part in parts)

    def files(self, keys_max: int) -> Iterator[ImportedFile]:
        """Yield the files of all partitions, the newest first. One with more than `keys_max` keys is divided."""
        with closing(LogFollower(self._cluster, self._topic)) as follower:
            by_partition = [
                _files_in(self._parts(follower, number, _WITH_FILES), keys_max) for number in self._ranges
            ]
            yield from merge(*by_partition, key=lambda file: file.newest_ms, reverse=True)

    def _parts(self, follower: LogFollower, number: int, fields: frozenset[str]) -> Iterator[Columns]:
        """Yield the batches of a partition in reverse order."""
        offsets = self._ranges[number]
        for end in range(len(offsets), 0, -STEP_OFFSETS):
            span = number, offsets[max(0, end - STEP_OFFSETS) : end]
            yield from reversed(list(follower.read_spans([span], fields)))


def _files_in(parts: Iterator[Columns], keys_max: int) -> Iterator[ImportedFile]:
    """Group the records of one partition, whose batches come in reverse order."""
    file: ImportedFile | None = None
    for path, keys, time_ms in _runs_in(parts):
        if file is not None and (file.path != path or len(file.keys) >= keys_max):
            yield file
            file = None
        file = file or ImportedFile(path, time_ms, time_ms, set())
        file.oldest_ms = min(file.oldest_ms, time_ms)
        distinct = set(keys)
        if len(distinct) == len(keys) and file.keys.isdisjoint(distinct):
            file.keys |= distinct
            continue
        for key in reversed(keys):
            if key in file.keys:
                file.repeats_key = True
                yield file
                file = ImportedFile(path, time_ms, time_ms, set())
            file.keys.add(key)
    if file is not None:
        yield file


def _runs_in(parts: Iterator[Columns]) -> Iterator[tuple[bytes | None, list[bytes | None], int]]:
    """Yield the path, the keys and the last timestamp of each run of records with equal headers, the last first."""
    for part in parts:
        assert part.timestamps is not None
        end = len(part)
        for headers, run in groupby(reversed(part.headers or [()] * end)):
            start = end - len(list(run))
            keys = _keys_of(part)[start:end]
            if None in keys:
                keys = [key for key in keys if key is not None]
            yield dict(headers).get("file"), keys, part.timestamps[end - 1]
            end = start


def _keys_of(part: Columns) -> list[bytes | None]:
    assert part.keys is not None
    return part.keys
