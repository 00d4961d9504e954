"""Read the records from which a table gets its current rows: all committed ones, even after an open transaction.

Clients of Apache Kafka do not see transaction markers, so there a read ends at the last stable offset.
"""

from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import closing

from streamlog.client.reading.log_follower import ALL_FIELDS, LogFollower, Span
lazy from streamlog.client.reading.decided_offsets import DecidedOffsets, OpenTransaction, joined_ranges
lazy from streamlog.client.reading.record_decoder import Spelling
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.columns import Columns
lazy from streamlog.core.replica.replica import ReplicaState


class CommittedRecords:
    """One reader's progress in a topic. It is not thread-safe, and is unusable after an exception in `advance`."""

    def __init__(self, follower: LogFollower, starts: Mapping[int, int] | None = None) -> None:
        self._follower = follower
        self._partitions = {number: DecidedOffsets(start) for number, start in (starts or {}).items()}

    def advance(self, views: Sequence[ReplicaState]) -> list[Span]:
        """Return the offsets to read next. Those of a transaction can precede the results of earlier calls."""
        spans = []
        for number, view in enumerate(views):
            progress = self._partitions.get(number)
            if progress is None:
                progress = self._partitions[number] = DecidedOffsets(0)
            end = view.last_stable_offset if self._follower.is_remote else view.high_watermark
            if end <= progress.next_offset:
                continue
            progress.next_offset = max(progress.next_offset, view.log_start_offset)
            stable = view.last_stable_offset
            headers = (
                self._follower.headers(number, max(stable, progress.next_offset), end) if stable < end else ()
            )
            for offsets in progress.advance(stable, end, headers):
                spans.append((number, offsets))
        return spans

    def skip(self, number: int, offset: int) -> bool:
        """Pass over a record that is in no transaction, if it is the next one. Return whether it is."""
        progress = self._partitions[number]
        if progress.next_offset != offset:
            return False
        progress.next_offset += 1
        return True

    def open_spans(self) -> list[Span]:
        """Return the offsets that have been passed over, because their transactions are open."""
        return [
            (number, offsets)
            for number, progress in self._partitions.items()
            for transaction in progress.open.values()
            for offsets in joined_ranges(transaction.batches)
        ]

    def is_undecided(self, key: bytes, spelling: Spelling) -> bool:
        """Return whether an open transaction has written to a canonical key."""
        for number, progress in self._partitions.items():
            for transaction in progress.open.values():
                if key in self._keys_of(number, transaction, spelling):
                    return True
        return False

    def _keys_of(self, number: int, transaction: OpenTransaction, spelling: Spelling) -> set[bytes | None]:
        count, keys = transaction.keys.get(spelling.name, (0, set()))
        spans = [(number, offsets) for offsets in joined_ranges(transaction.batches[count:])]
        for part in self._follower.read_spans(spans):
            keys.update(spelling.canonical_keys(part))
        transaction.keys[spelling.name] = len(transaction.batches), keys
        return keys


def decided_spans(follower: LogFollower, ranges: Mapping[int, range]) -> list[Span]:
    """Return the offsets in each partition's range that belong to no open transaction."""
    views = follower.views()[1]
    starts = {number: view.high_watermark for number, view in enumerate(views)}
    starts.update({number: offsets.start for number, offsets in ranges.items() if offsets})
    spans = CommittedRecords(follower, starts).advance(views)
    return [
        (number, range(offsets.start, min(offsets.stop, ranges[number].stop))) for number, offsets in spans
    ]


def open_spans(follower: LogFollower, views: Sequence[ReplicaState]) -> list[Span]:
    """Return the offsets of the transactions that are open at some views."""
    progress = CommittedRecords(
        follower, {number: view.last_stable_offset for number, view in enumerate(views)}
    )
    progress.advance(views)
    return progress.open_spans()


def with_later_records(
    cluster: ClusterClients,
    topic: str,
    partitions: int,
    parts: Generator[Columns],
    fields: frozenset[str] = ALL_FIELDS,
) -> Iterator[Columns]:
    """Yield the records of a `read_committed` scan that has not begun, and then the committed ones that it omits."""
    follower = LogFollower(cluster, topic)
    if follower.is_remote:
        yield from parts
        return
    topic_id, views = follower.views()
    starts = {number: view.last_stable_offset for number, view in enumerate(views)}
    with closing(parts):
        yield from _noting_ends(parts, starts)
    later_id, views = follower.views()
    if later_id == topic_id:
        spans = CommittedRecords(follower, starts).advance(views[:partitions])
        yield from follower.read_whole(spans, views, fields)


def _noting_ends(parts: Iterator[Columns], ends: dict[int, int]) -> Iterator[Columns]:
    for part in parts:
        ends[part.partition] = max(ends[part.partition], part.offsets[-1] + 1)
        yield part
