"""Find where the records before a time end, for `read(until=...)`.

A log's time index has only maximums, and a late record can be at any offset. The end of a log must therefore be
read to be sure that it has none. A process remembers the lowest timestamp of each block of offsets that it has read
for this, so that paging back through a topic does not read the newer pages again.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import closing
from typing import TYPE_CHECKING, Final

from streamlog.client.reading.stale_copies import LogPosition, may_have_diverged

if TYPE_CHECKING:
    from streamlog.client.cluster_core import ClusterCore
    from streamlog.client.reading.log_follower import LogFollower
    from streamlog.columns import Columns

BLOCK_OFFSETS = 1024
"""The size of a block. Tests lower it."""
BLOCKS_PER_READ_MAX: Final = 256
_NO_RECORDS: Final = 2**63
_TIMES: Final = frozenset({"timestamp"})


class TimeFloors:
    """The lowest timestamps in the blocks of one topic. Thread-safe. A deletion can only raise a floor."""

    def __init__(self, cluster: ClusterCore, topic: str) -> None:
        self._partitions: dict[int, tuple[LogPosition, dict[int, int]]] = {}
        """For each partition, its end at the last use, and the floors by block number."""

    def close(self) -> None:
        self._partitions = {}

    def trimmed(
        self,
        follower: LogFollower,
        number: int,
        offsets: range,
        log_start_offset: int,
        end: LogPosition,
        until_ms: int,
    ) -> range:
        """Shorten a partition's stable offsets by blocks in which every timestamp is after `until_ms`."""
        earlier, floors = self._partitions.get(number, (end, {}))
        if may_have_diverged(earlier, end):
            floors = {}
        self._partitions[number] = end, floors
        # A floor covers its whole block, even if `offsets` starts inside it. On Kafka, a read below the
        # log start would be reported as missed records.
        readable = range(log_start_offset, offsets.stop)
        block = offsets.stop // BLOCK_OFFSETS
        # The last block can still grow, so its floor is not kept.
        if min(_read_floors(follower, number, range(block, block + 1), readable).values()) <= until_ms:
            return offsets
        count = 1
        while block * BLOCK_OFFSETS > offsets.start:
            if block - 1 not in floors:
                blocks = range(max(offsets.start // BLOCK_OFFSETS, block - count), block)
                floors.update(_read_floors(follower, number, blocks, readable))
                count = min(2 * count, BLOCKS_PER_READ_MAX)
            if floors[block - 1] <= until_ms:
                break
            block -= 1
        return range(offsets.start, block * BLOCK_OFFSETS)


def _read_floors(follower: LogFollower, number: int, blocks: range, readable: range) -> dict[int, int]:
    floors = dict.fromkeys(blocks, _NO_RECORDS)
    start = max(blocks.start * BLOCK_OFFSETS, readable.start)
    stop = min(blocks.stop * BLOCK_OFFSETS, readable.stop)
    with closing(follower.read_spans([(number, range(start, stop))], _TIMES)) as parts:
        for block, floor in _floors_in(parts):
            floors[block] = min(floors[block], floor)
    return floors


def _floors_in(parts: Iterator[Columns]) -> Iterator[tuple[int, int]]:
    """Yield a block and the lowest timestamp, for each run of records in one block."""
    for part in parts:
        times = part.timestamps or []
        start = 0
        while start < len(part):
            block = part.offsets[start] // BLOCK_OFFSETS
            stop = bisect_left(part.offsets, (block + 1) * BLOCK_OFFSETS, start)
            yield block, min(times[start:stop])
            start = stop
