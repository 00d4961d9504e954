"""Find the candidates of a stream-stream join through an index, for keys with many records on both sides."""

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import compress, repeat
from typing import Any

from streamlog.streams.steps.joins.candidates import (
    SCANNED_ROWS_MAX,
    CandidateRule,
    NewSearch,
    RowSearch,
    join_candidates,
)
from streamlog.streams.tasks.join_buffer import BufferedRecord, JoinBuffer, timestamp_of
lazy from streamlog.streams.steps.joins.stream_join import JoinBatch


class SearchedKeys:
    """The indexes of a join without a time span, which are derived from its buffer."""

    def __init__(self, buffer: JoinBuffer, new_search: NewSearch) -> None:
        self._buffer, self._new_search = buffer, new_search
        self._searches: dict[bytes, tuple[RowSearch, RowSearch]] = {}

    def prepare(self, batch: JoinBatch) -> bool:
        """Index the keys that a batch makes large enough, and return whether it has any indexed key."""
        counts, rights = Counter(batch.keys), Counter(compress(batch.keys, batch.sides))
        left, right = self._buffer.sides
        for key, count in counts.items():
            added = rights.get(key, 0)
            if (
                len(left.get(key, ())) + count - added > SCANNED_ROWS_MAX
                and len(right.get(key, ())) + added > SCANNED_ROWS_MAX
                and key is not None
                and key not in self._searches
            ):
                self._searches[key] = self._new_search(0), self._new_search(1)
                for side, search in enumerate(self._searches[key]):
                    records = list(self._buffer.sides[side].get(key, ()))
                    search.add(records, self._buffer.values(records, repeat(side)))
        return not self._searches.keys().isdisjoint(counts.keys())

    def drop_outdated(self) -> None:
        """Drop the indexes in which most records have expired."""
        self._searches = {
            key: searches
            for key, searches in self._searches.items()
            if sum(map(len, searches)) <= 2 * sum(len(side.get(key, ())) for side in self._buffer.sides)
        }

    def candidates(
        self,
        rules: Sequence[CandidateRule],
        batch: JoinBatch,
        records: list[BufferedRecord],
        is_buffered: list[bool],
    ) -> Iterator[tuple[int, list[BufferedRecord]]]:
        """Insert the records as `join_candidates` does. Yield the index and the candidates of each one in time."""
        buffer, inserting = self._buffer, tuple(rule._replace(others={}) for rule in rules)
        now_ms, limit_ms = buffer.next_now_ms, buffer.limit_ms
        for index in join_candidates(inserting, batch.sides, batch.keys, records, 0, now_ms, limit_ms, 1)[-1]:
            is_buffered[index] = False
        indexes = list(compress(range(len(records)), is_buffered))
        groups: dict[tuple[int, bytes], list[int]] = {}
        for index in indexes:
            if batch.keys[index] in self._searches:
                groups.setdefault((batch.sides[index], batch.keys[index]), []).append(index)
        found: dict[tuple[int, bytes], Iterator[list[Any]]] = {}
        values = {group: [batch.values[index] for index in own] for group, own in groups.items()}
        for (side, key), own in groups.items():
            self._searches[key][side].add([records[index] for index in own], values[side, key])
        for side, key in groups:
            found[side, key] = self._find(1 - side, key, values[side, key])
        for index in indexes:
            side, key, record = batch.sides[index], batch.keys[index], records[index]
            now_ms = max(now_ms, min(record.timestamp, limit_ms))
            others = next(found[side, key]) if (side, key) in found else rules[side].others.get(key, ())
            oldest_ms = max(now_ms - rules[side].keep_ms, record.timestamp - rules[side].before_ms)
            yield (
                index,
                [other for other in others if other.number < record.number and other.timestamp >= oldest_ms],
            )

    def _find(self, side: int, key: bytes, values: list[Any]) -> Iterator[list[BufferedRecord]]:
        buffer, search = self._buffer, self._searches[key][side]
        has_expired = len(search) > len(buffer.sides[side].get(key, ()))
        for records in search.find(values):
            kept = [record for record in records if buffer.has(side, key, record)] if has_expired else records
            yield sorted(kept, key=timestamp_of)
