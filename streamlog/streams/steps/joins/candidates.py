"""Find the candidate pairs of a join. The loop for stream-stream joins uses the C extension if it is available."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple, Protocol

from streamlog._native import speedups
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.tasks.join_buffer import BufferedRecord, timestamp_of

_join_candidates = getattr(speedups, "join_candidates", None)
SCANNED_ROWS_MAX: Final = 64
"""The rows of a key are only indexed if there are more than this."""


class RowSearch(Protocol):
    """An index of the rows of one side and key. Rows are never removed, so the join skips and rebuilds outdated ones."""

    def __len__(self) -> int: ...

    def add(self, items: list[Any], rows: list[Value]) -> None:
        """Add some rows, each with the item that identifies it."""

    def find(self, rows: list[Value]) -> Iterator[list[Any]]:
        """Yield for each row of the other side the items that it may match, in the order in which they were added."""


type NewSearch = Callable[[int], RowSearch]
"""A function that creates an empty index for the left side, 0, or the right side, 1."""


class CandidateRule(NamedTuple):
    """The buffers and time limits for the records of one side.

    Attributes:
        own: The buffered records of this side, by key and in timestamp order.
        others: Those of the other side.
        before_ms: How much earlier than a record its match can be.
        after_ms: How much later its match can be.
        keep_ms: How much older than stream time its match can be.
        late_ms: How much older than stream time the record itself can be.
    """

    own: dict[bytes, list[BufferedRecord]]
    others: dict[bytes, list[BufferedRecord]]
    before_ms: int
    after_ms: int
    keep_ms: int
    late_ms: int


type Found = tuple[int, int, list[int], list[BufferedRecord], list[int]]


def join_candidates(
    rules: tuple[CandidateRule, ...],
    sides: list[int],
    keys: list[Any],
    records: list[BufferedRecord],
    start: int,
    now_ms: int,
    limit_ms: int,
    pairs_max: int,
) -> Found:
    """Insert records into the buffer in order, and find the records of the other side that each one may match.

    Args:
        rules: The rule of each side.
        sides: The side of each record.
        keys: The key of each record.
        records: The records.
        start: The index of the first record to process.
        now_ms: The stream time before that record.
        limit_ms: The watermark.
        pairs_max: The number of pairs after which no further record is processed.

    Returns:
        The index of the next record, the stream time before it, the index and the candidate of each pair, and
        the indexes of the records that were not inserted because they are late or have no key.
    """
    if _join_candidates is not None:
        result: Found | None = _join_candidates(
            rules, sides, keys, records, start, now_ms, limit_ms, pairs_max
        )
        if result is not None:
            return result
    indexes: list[int] = []
    candidates: list[BufferedRecord] = []
    dropped: list[int] = []
    plain: list[tuple[Any, ...]] = [tuple(rule) for rule in rules]  # an exact tuple is unpacked faster
    for index in range(start, len(records)):
        own, others, before_ms, after_ms, keep_ms, late_ms = plain[sides[index]]
        key, record = keys[index], records[index]
        timestamp = record.timestamp
        if key is None or (timestamp < now_ms and now_ms - timestamp > late_ms):
            dropped.append(index)
            continue
        if now_ms < timestamp and now_ms < limit_ms:
            now_ms = min(timestamp, limit_ms)
        if key not in own:
            own[key] = [record]
        elif (same := own[key])[-1].timestamp <= timestamp:
            same.append(record)
        else:
            insort(same, record, key=timestamp_of)
        if key in others:
            found = others[key]
            first = bisect_left(found, max(timestamp - before_ms, now_ms - keep_ms), key=timestamp_of)
            found = found[first : bisect_right(found, timestamp + after_ms, first, key=timestamp_of)]
            indexes += [index] * len(found)
            candidates += found
            if len(candidates) >= pairs_max:
                return index + 1, now_ms, indexes, candidates, dropped
    return len(records), now_ms, indexes, candidates, dropped
