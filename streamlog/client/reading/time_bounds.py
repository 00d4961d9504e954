"""Find the offsets that can have records of some times, for `read(until=...)` and `read(last=...)`.

A log's time index has only maximums, and a late record can be at any offset. The end of a log must therefore be
read to be sure that it has none. A process remembers the lowest and highest timestamp of each block of offsets that
it has read for this, so that paging does not read the newer pages again, nor `last` a backfill of old records.
"""

from bisect import bisect_left
from collections.abc import Iterator
from contextlib import closing
from typing import Final

from streamlog.client.reading.stale_copies import LogPosition, may_have_diverged
lazy from streamlog.client.cluster_core import ClusterCore
lazy from streamlog.client.reading.log_follower import LogFollower
lazy from streamlog.columns import Columns
lazy from streamlog.core.replica.replica import ReplicaState

BLOCK_OFFSETS = 1024
"""The size of a block. Tests lower it."""
BLOCKS_PER_READ_MAX: Final = 256
type Bounds = tuple[int, int]
"""The lowest and the highest timestamp. A deletion can only narrow them."""
_NO_RECORDS: Final = 2**63, -(2**63)
_UNKNOWN: Final = -(2**63), 2**63
_TIMES: Final = frozenset({"timestamp"})


class TimeBounds:
    """The known bounds of one topic's blocks. Thread-safe."""

    def __init__(self, cluster: ClusterCore, topic: str) -> None:
        self._partitions: dict[int, tuple[LogPosition, dict[int, Bounds]]] = {}
        """For each partition, its end at the last use, and the bounds by block number."""

    def close(self) -> None:
        self._partitions = {}

    def blocks(self, follower: LogFollower, topic_id: str, number: int, view: ReplicaState) -> Blocks:
        """Return the blocks of a partition for one read."""
        end = LogPosition(topic_id, view.leader_epoch, view.high_watermark)
        earlier, known = self._partitions.get(number, (end, {}))
        if may_have_diverged(earlier, end):
            known = {}
        self._partitions[number] = end, known
        return Blocks(follower, number, range(view.log_start_offset, view.last_stable_offset), known)


class Blocks:
    """The blocks of one partition's stable offsets. The last one can still grow, so its bounds are not kept."""

    def __init__(self, follower: LogFollower, number: int, stable: range, known: dict[int, Bounds]) -> None:
        self._follower = follower
        self._number = number
        self._stable = stable
        self._known = known

    def trimmed(self, offsets: range, until_ms: int) -> range:
        """Shorten a range that reaches the stable end by the blocks in which every timestamp is after `until_ms`."""
        block = offsets.stop // BLOCK_OFFSETS
        if self._read(range(block, block + 1))[block][0] <= until_ms:
            return offsets
        count = 1
        while block * BLOCK_OFFSETS > offsets.start:
            if block - 1 not in self._known:
                self._known.update(
                    self._read(range(max(offsets.start // BLOCK_OFFSETS, block - count), block))
                )
                count = min(2 * count, BLOCKS_PER_READ_MAX)
            if self._known[block - 1][0] <= until_ms:
                break
            block -= 1
        return range(offsets.start, block * BLOCK_OFFSETS)

    def end_of_older(self, offsets: range, until_ms: int) -> int:
        """Like `trimmed`, but return the exact offset after the last record of that time or an earlier one."""
        tail = self.trimmed(offsets, until_ms)[-BLOCK_OFFSETS:]
        end = tail.start
        for part in self._follower.read_spans([(self._number, tail)], _TIMES):
            older = [
                offset
                for offset, time in zip(part.offsets, part.timestamps or (), strict=True)
                if time <= until_ms
            ]
            end = older[-1] + 1 if older else end
        return end

    def last(self, offsets: range, step: int, times: range) -> tuple[list[tuple[int, range]], range]:
        """Examine the blocks at the end of a range: those that are known and, if none helps, about `step` more offsets.

        Return the highest timestamp and the offsets of each that can have one of `times`, and the rest of the range.
        """
        known = self._known
        first = offsets.start // BLOCK_OFFSETS
        growing = self._stable.stop // BLOCK_OFFSETS
        found: list[tuple[int, range]] = []
        is_enough = False
        for block in range((offsets.stop - 1) // BLOCK_OFFSETS, first - 1, -1):
            if block not in known and block != growing:
                if is_enough:
                    return found, range(offsets.start, (block + 1) * BLOCK_OFFSETS)
                known.update(self._read(range(max(first, block - step // BLOCK_OFFSETS), block + 1)))
                is_enough = True
            lowest, highest = known.get(block, _UNKNOWN)
            if highest >= times.start and lowest < times.stop:
                is_enough = is_enough or block != growing
                start = block * BLOCK_OFFSETS
                found.append(
                    (highest, range(max(start, offsets.start), min(start + BLOCK_OFFSETS, offsets.stop)))
                )
        return found, range(0)

    def _read(self, blocks: range) -> dict[int, Bounds]:
        bounds = dict.fromkeys(blocks, _NO_RECORDS)
        # On Kafka, a read below the log start would be reported as missed records.
        start = max(blocks.start * BLOCK_OFFSETS, self._stable.start)
        stop = min(blocks.stop * BLOCK_OFFSETS, self._stable.stop)
        with closing(self._follower.read_spans([(self._number, range(start, stop))], _TIMES)) as parts:
            for block, times in _runs_in(parts):
                bounds[block] = min(bounds[block][0], min(times)), max(bounds[block][1], max(times))
        return bounds


def _runs_in(parts: Iterator[Columns]) -> Iterator[tuple[int, list[int]]]:
    """Yield a block and the timestamps, for each run of records in one block."""
    for part in parts:
        times = part.timestamps or []
        start = 0
        while start < len(part):
            block = part.offsets[start] // BLOCK_OFFSETS
            stop = bisect_left(part.offsets, (block + 1) * BLOCK_OFFSETS, start)
            yield block, times[start:stop]
            start = stop
