"""Read what a topic has gained since an earlier read, for the replicas of tables and of streams stores."""

from bisect import bisect_left
from collections import Counter
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import cached_property
from itertools import islice, takewhile
from typing import Any, Final, cast
lazy from contextlib import AbstractContextManager

from streamlog.broker.partitions.reading import aborted_in_read, corrupt_at
from streamlog.client.cluster_core import backend_of, is_remote, runtime_of
from streamlog.client.read_ends import ReadEnd, Rest
from streamlog.client.reading.retention_limits import RetentionLimits
from streamlog.client.retrying import TRANSIENT_ERRORS, retried
from streamlog.columns import FIELDS, Columns, columns_of
from streamlog.errors import CorruptRecordError, StreamlogTimeoutError
from streamlog.record import OffsetAndTimestamp, TopicPartition
from streamlog.runtime.nonblocking import check_may_block
from streamlog.storage.columns import read_columns
from streamlog.storage.log import iterate_headers, iterate_values
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.client.backend import LogBackend
lazy from streamlog.client.consuming.consumer import Consumer, engine_of
lazy from streamlog.client.reading.stale_copies import LogPosition, Removals, may_outlast_tombstones
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.format.batch import BatchHeader
lazy from streamlog.storage.cleaned_transactions import AbortedTransaction
lazy from streamlog.storage.env_transactions import Snapshot
lazy from streamlog.storage.removed_tombstones import load_clean_end, load_removed

EMPTY_POLLS_MAX: Final = 30
"""A read fails after this many consecutive polls, of one second each, that return no records."""
ALL_FIELDS: Final = frozenset(FIELDS)
FETCH_BYTES: Final = 1 << 19
FETCH_WAIT_MS: Final = 10
"""On Kafka, a seek takes effect only after the pending fetch has returned."""
HEADERS_MAX: Final = 1_000
"""The number of batch headers that are read from one snapshot."""
PART_RECORDS: Final = 10_000
type Span = tuple[int, range]
"""A partition and some of its offsets."""
type LogStart = ReplicaState | LogPosition
"""The state of a partition when a read began."""
type Opened = tuple[Partition, ReplicaState, AbstractContextManager[Snapshot]]
"""A directory's partition, its offsets, and a snapshot that has their records."""


class LogFollower:
    """Reads ranges of a topic's committed records. Only `views` is thread-safe."""

    def __init__(self, cluster: ClusterClients, topic: str) -> None:
        self._cluster = cluster
        self._backend = backend_of(cluster)
        self._topic = topic
        self._consumer: Consumer | None = None
        self.has_met_gaps = False
        """Whether a range that was read from Apache Kafka had offsets without records."""

    @cached_property
    def is_remote(self) -> bool:
        return is_remote(self._cluster)

    @property
    def consumer(self) -> Consumer:
        """The consumer, which has no assignment between reads."""
        if self._consumer is None:
            self._consumer = self._cluster.consumer(
                isolation_level="read_committed",
                auto_offset_reset="earliest",
                stop_at_end=True,
                fetch_max_wait_ms=FETCH_WAIT_MS,
            )
            engine_of(self._consumer).is_internal = True
        return self._consumer

    def close(self) -> None:
        """Close the consumer. A later read creates another."""
        consumer, self._consumer = self._consumer, None
        if consumer is not None and not self._cluster.closed:
            consumer.close()

    def views(self) -> tuple[str, Sequence[ReplicaState]]:
        """Return the topic's ID and the current offsets of each partition."""
        try:
            return self._backend.topic_views(self._topic)
        except TRANSIENT_ERRORS:  # preparing for retries would add a tenth to each lookup
            check_may_block()
            return self._views_after_failover()

    @retried
    def _views_after_failover(self) -> tuple[str, Sequence[ReplicaState]]:
        return self._backend.topic_views(self._topic)

    def read(self, ranges: Mapping[int, range]) -> Generator[Columns]:
        """Yield the records in each partition's range of offsets, which must all be stable.

        A caller that stops early must close the generator or this object before it reads again.
        """
        return self.read_spans(ranges.items())

    def read_spans(self, spans: Iterable[Span], fields: frozenset[str] = ALL_FIELDS) -> Generator[Columns]:
        """Like `read`, but a directory's partition may have several ranges, which may reach the high watermark."""
        if not self.is_remote:
            yield from self._read_directly(spans, fields)
        elif unread := {TopicPartition(self._topic, number): offsets for number, offsets in spans if offsets}:
            try:
                yield from self._consume(self.consumer, unread)
            except BaseException:
                self.close()  # an interrupted consumer cannot be used again
                raise

    def read_whole(
        self, spans: Sequence[Span], starts: Sequence[LogStart], fields: frozenset[str] = ALL_FIELDS
    ) -> Generator[Columns]:
        """Like `read_spans`, for spans that reach the end that the topic had at the `starts` of the read."""
        return self.with_replacements(self.read_spans(spans, fields), spans, starts, fields)

    def with_replacements(
        self,
        parts: Generator[Columns],
        spans: Sequence[Span],
        starts: Sequence[LogStart],
        fields: frozenset[str] = ALL_FIELDS,
    ) -> Generator[Columns]:
        """Yield the records of some spans, and then the `replacements` in the partitions where they have gaps."""
        missing: Counter[int] = Counter()
        for number, offsets in spans:
            missing[number] += len(offsets)
        with closing(parts):
            for part in parts:
                missing[part.partition] -= len(part)
                yield part
        yield from self.replacements([span for span in spans if missing[span[0]]], starts, fields)

    def replacements(
        self, spans: Sequence[Span], starts: Sequence[LogStart], fields: frozenset[str] = ALL_FIELDS
    ) -> Generator[Columns]:
        """Yield the later records that compaction may have kept in place of those in some spans that have been read.

        `read_ends` has the rule. They start after a partition's first span, because a transaction that was open there
        can replace rows too. They can therefore repeat or precede the records of its other spans.
        """
        for number, offsets in sorted(dict(reversed(spans)).items()):
            yield from self._after_end(number, offsets.stop, starts[number].leader_epoch, fields)

    def _after_end(
        self, number: int, offset: int, leader_epoch: int, fields: frozenset[str]
    ) -> Iterator[Columns]:
        end = ReadEnd(leader_epoch, has_gaps=True)
        while (rest := self._rest(end, number, offset)) is not None:
            missing = rest.end_offset - offset
            if rest.records is None:
                for part in self.read_spans([(number, range(offset, rest.end_offset))], fields):
                    missing -= len(part)
                    yield part
            else:
                for start in range(0, len(rest.records), PART_RECORDS):
                    yield columns_of(rest.records[start : start + PART_RECORDS], fields)
            offset, end.has_gaps = rest.end_offset, missing > 0

    @retried
    def _rest(self, end: ReadEnd, number: int, offset: int) -> Rest | None:
        return end.rest(self._backend, self._backend.partition(self._topic, number), offset, "read_committed")

    def first_offsets(self, numbers: Iterable[int], time_ms: int) -> dict[int, int]:
        """Return the offset of the first record at or after a time, for each of these partitions that has one."""
        if not self.is_remote:  # creating a consumer would take longer than the search
            firsts = {number: self._first_at(number, time_ms) for number in numbers}
        elif times := {TopicPartition(self._topic, number): time_ms for number in numbers}:
            firsts = {tp.partition: first for tp, first in self.consumer.offsets_for_times(times).items()}
        else:
            return {}
        return {number: first.offset for number, first in firsts.items() if first is not None}

    @retried
    def _first_at(self, number: int, time_ms: int) -> OffsetAndTimestamp | None:
        backend = cast("LogBackend", self._backend)
        partition = backend.partition(self._topic, number)
        return backend.leader_of(partition).reader.offset_for_timestamp(partition, time_ms, "read_committed")

    @retried
    def removals(self, number: int) -> Removals:
        """Return the tombstones that compaction has removed from a directory's partition."""
        partition, _, opened = self._open(number)
        with opened as snapshot:
            removed = load_removed(snapshot, partition.log_id)
            return Removals(*removed, max(load_clean_end(snapshot, partition.log_id), *removed))

    def may_lack_tombstones(self, spans: Iterable[Span], updated_ms: int) -> bool:
        """Return whether a copy that was up to date at a wall-clock time may miss a deletion in its next spans."""
        if not self.is_remote:
            return any(self.removals(number).is_missed(offsets.start) for number, offsets in spans)
        pause_ms = runtime_of(self._cluster).clock.wall_ms() - updated_ms
        return may_outlast_tombstones(pause_ms, self._limits.current().tombstone_ms)

    @cached_property
    def _limits(self) -> RetentionLimits:
        return RetentionLimits(self._cluster, self._topic)

    def headers(self, number: int, start: int, end: int) -> Iterator[BatchHeader]:
        """Yield the headers of the batches between two offsets of a directory's partition."""
        while start < end and (headers := self._fetch_headers(number, start, end)):
            yield from headers
            start = headers[-1].next_offset

    @retried
    def _fetch_headers(self, number: int, start: int, end: int) -> list[BatchHeader]:
        partition, _, opened = self._open(number)
        try:
            with opened as snapshot:
                headers = (stored.header for stored in iterate_headers(snapshot, partition.log_id, start))
                return list(takewhile(lambda header: header.base_offset < end, islice(headers, HEADERS_MAX)))
        except CorruptRecordError as error:
            raise corrupt_at(self._topic, number, None, error) from error

    def _read_directly(self, spans: Iterable[Span], fields: frozenset[str]) -> Iterator[Columns]:
        """Read a directory's logs. For a few records, assigning a consumer would take longer than this."""
        for number, offsets in spans:
            start = offsets.start
            while start is not None and start < offsets.stop:
                arguments = (self._topic, number), start, offsets.stop, fields
                try:
                    part, start, _ = self._fetch(*arguments)
                except TRANSIENT_ERRORS:  # as in `views`
                    part, start, _ = retried(LogFollower._fetch)(self, *arguments)
                if part := part and _before(part, offsets.stop):
                    yield part

    def _fetch(self, tp: tuple[str, int], start: int, end: int, fields: frozenset[str]) -> Any:
        partition, view, opened = self._open(tp[1])
        start = max(start, view.log_start_offset)
        try:
            with opened as snapshot:
                if end < view.high_watermark:  # only whole batches are read, and `end` may be inside one
                    last_offset = next(iterate_values(snapshot, partition.log_id, end - 1), (end - 1,))[0]
                    end = min(last_offset + 1, view.high_watermark)
                aborted: Sequence[AbortedTransaction] = ()
                if partition.producers is not None:
                    aborted, end = aborted_in_read(partition, snapshot, start, end, FETCH_BYTES)
                return read_columns(
                    snapshot, partition.log_id, *tp, start, end, FETCH_BYTES, True, aborted, fields
                )
        except CorruptRecordError as error:
            raise corrupt_at(*tp, start, error) from error

    def _open(self, number: int) -> Opened:
        backend = cast("LogBackend", self._backend)
        partition = backend.partition(self._topic, number)
        return partition, *backend.leader_of(partition).reader.open(partition)

    def _consume(self, consumer: Consumer, unread: dict[TopicPartition, range]) -> Iterator[Columns]:
        consumer.assign(unread)
        for tp, offsets in unread.items():
            consumer.seek(tp, offsets.start)
        empty_polls = 0
        missing = sum(map(len, unread.values()))
        while unread:
            parts = consumer.poll_columns(1.0, fields=FIELDS)
            for part in parts:
                if part := _before(part, unread[TopicPartition(part.topic, part.partition)].stop):
                    missing -= len(part)
                    yield part
            for tp in [tp for tp, offsets in unread.items() if consumer.position(tp) >= offsets.stop]:
                del unread[tp]
                consumer.pause(tp)
            empty_polls = 0 if parts else empty_polls + 1
            if unread and empty_polls >= EMPTY_POLLS_MAX:
                raise StreamlogTimeoutError(
                    f"{min(unread)} could not be read to its end: no records arrived for {EMPTY_POLLS_MAX} seconds"
                )
        self.has_met_gaps |= missing > 0
        consumer.unsubscribe()


def has_gap(part: Columns, offset: int) -> bool:
    """Return whether some offsets have no record between the one from which a part was read and the part's end."""
    return part.offsets[-1] + 1 - offset > len(part)


def stable_ranges(views: Sequence[ReplicaState]) -> dict[int, range]:
    """Return the offsets of each partition that precede its first open transaction."""
    return {
        number: range(view.log_start_offset, view.last_stable_offset) for number, view in enumerate(views)
    }


def _before(part: Columns, offset: int) -> Columns:
    return part if part.offsets[-1] < offset else part.between(0, bisect_left(part.offsets, offset))
