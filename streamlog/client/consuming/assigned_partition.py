"""A consumer's state for one partition: its position and its decoded, undelivered records.

    log |....committed....position|== buffer: decoded, not delivered ==|fetch_offset........|end
                          ^ next record to deliver                      ^ next offset to fetch

Columns (`Consumer.poll_columns`) bypass the buffer. If a call fetches more columns than it returns, the rest
are kept for the next call that requests the same fields. Any other call fetches those records again.

Invariants:
 1. position <= fetch_offset, and the buffer holds exactly the visible records in [position, fetch_offset).
 2. The position moves only by delivering records, by seeking, or by skipping offsets with no visible record.
 3. Each batch is decoded once, unless the application alternates between records and columns.
 4. Kept columns start at the position, and the buffer is empty while they exist.
"""

from collections.abc import Callable, Iterator, Sequence, Sized
from contextlib import suppress
from operator import attrgetter
from typing import Any, Final
lazy from collections.abc import Container

import msgspec

from streamlog._native import speedups
from streamlog.broker.partitions.partition import Partition
from streamlog.broker.partitions.reading import (
    READ_UNCOMMITTED,
    LogReader,
    aborted_in_read,
    check_range,
    corrupt_at,
)
from streamlog.broker.turns.watching import Watch
from streamlog.client.read_ends import ReadEnd
from streamlog.core.replica.leader_epochs import UNDEFINED
from streamlog.errors import CorruptRecordError, DeserializationError, OffsetOutOfRangeError
from streamlog.format.batch_columnar import COPY_HEADERS
from streamlog.record import Record, TopicPartition
from streamlog.storage.log import iterate_headers
from streamlog.storage.records import read_records
lazy from streamlog.client.backend import LogBackend
lazy from streamlog.client.batch_decoder import BatchDecoder
lazy from streamlog.client.consuming.engine import ConsumerEngine
lazy from streamlog.client.metrics import ConsumerTraffic
lazy from streamlog.columns import Columns, Fields, columns_of, selected_records
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.format.resent_headers import TOPIC, is_copy_for_other
lazy from streamlog.record import Headers
lazy from streamlog.storage.cleaned_transactions import AbortedTransaction
lazy from streamlog.storage.columns import read_columns
lazy from streamlog.storage.env_transactions import Snapshot

UNKNOWN_OFFSET: Final = -1
FIRST_FETCH_BYTES: Final = 64 * 1024
"""Size of the first fetch after an assignment or a seek.

Each later fetch is four times as large. Starting small means that the first record is not delayed by decoding
thousands of others.
"""

CLOCK_RECORDS: Final = 20
"""Number of records between clock checks during iteration."""

BATCH_RECORDS_MIN: Final = 8
"""Fewer records than this are deserialized faster one by one."""

_headers_of: Final = attrgetter("headers")

type Deserializer = Callable[[Record], Any]
"""Returns the deserialized key or value of a record."""


class KeptColumns(msgspec.Struct, frozen=True, gc=False):
    """Records that one fetch decoded as columns, kept because `poll_columns` has not returned all of them yet."""

    columns: Any  # a Columns; typed as Any so that record consumers need not import it
    fields: frozenset[str]
    start: int  # number of records already delivered
    next_offset: int  # the offset after these columns


class AssignedPartition:
    """A consumer's state for one assigned partition.

    It holds the position, and the fetched records that the consumer has not returned yet.
    """

    __slots__ = (
        "_superseded",
        "tp", "partition", "replica", "is_chosen",
        "watch", "position", "fetch_offset", "buffer", "next_index", "paused", "end_offset",
        "is_in_doubt", "lag_end", "committed_position", "reset_position", "is_resetting", "uncommitted_from",
        "traffic", "fetched_bytes", "next_fetch_bytes",
        "epochs", "epochs_end", "kept", "limit", "read_end",
    )  # fmt: skip

    def __init__(self, tp: TopicPartition, partition: Partition) -> None:
        self.tp = tp
        self.partition = partition  # the leader's replica
        self.replica = partition  # the replica to fetch from: the leader or a follower in the same rack
        self.is_chosen = False  # whether `replica` was selected since the last leader change
        self.watch: Watch | None = None
        self.position = UNKNOWN_OFFSET
        self.fetch_offset = UNKNOWN_OFFSET
        self.buffer: list[Record] = []
        self.next_index = 0
        self.kept: KeptColumns | None = None
        self.paused = False
        self.end_offset: int | None = None
        # The offset from which records wait for other partitions, because the topic has grown (`key_order`).
        self.limit: int | None = None
        # True after a seek past the end of a remote log, until the broker confirms or rejects the offset.
        self.is_in_doubt = False
        self._superseded: Container[int] | None = None  # looked up at the first copy for the own group
        self.lag_end = 0
        # The offset that this consumer last committed, used to skip redundant commits.
        self.committed_position = UNKNOWN_OFFSET
        # The position before the first record delivered since the last commit. An aborted transaction rewinds
        # to it.
        self.uncommitted_from = UNKNOWN_OFFSET
        # The position chosen by auto_offset_reset, or UNKNOWN_OFFSET if it came from a commit or a seek.
        self.reset_position = UNKNOWN_OFFSET
        # True if the position was out of range and the reset has not found an offset yet. The committed
        # offset is ignored meanwhile.
        self.is_resetting = False
        self.traffic: ConsumerTraffic | None = None
        # The replica's leader epochs at the last fetch. They are reliable only below `epochs_end`, because a
        # lagging replica does not know about later leaders.
        self.epochs = partition.epochs
        # A remote partition has no epochs. Do not read its `view`, which would cost a request to Apache
        # Kafka.
        view = None if partition.epochs is None else partition.view
        self.epochs_end = 0 if view is None else view.high_watermark
        self.read_end = ReadEnd(UNDEFINED if view is None else view.leader_epoch)
        self.fetched_bytes = 0  # size of the last fetch
        self.next_fetch_bytes = FIRST_FETCH_BYTES

    def __repr__(self) -> str:
        return f"AssignedPartition({self.tp}, position={self.position}, buffered={self.buffered})"

    @property
    def buffered(self) -> int:
        return len(self.buffer) - self.next_index

    def seek(self, offset: int) -> None:
        """Move the position to `offset` and discard decoded records."""
        self.position = offset
        self.fetch_offset = offset
        self.uncommitted_from = UNKNOWN_OFFSET
        self.reset_position = UNKNOWN_OFFSET
        self.is_resetting = False
        self.is_in_doubt = False
        self.read_end = ReadEnd(self.read_end.leader_epoch)
        self.buffer = []
        self.kept = None
        self.next_index = 0
        self.next_fetch_bytes = FIRST_FETCH_BYTES

    def refetch(self) -> None:
        """Discard undelivered records so that they are fetched again from the current replica."""
        self.fetch_offset = self.position
        self.buffer = []
        self.next_index = 0
        self.kept = None

    def committed(self, offset: int) -> None:
        """Record that `offset` was committed."""
        self.committed_position = offset
        # An iterator delivers the rest of the buffer without updating `uncommitted_from`, so set it now if
        # any records are still buffered.
        is_behind = offset < self.position or self.next_index < len(self.buffer)
        self.uncommitted_from = offset if is_behind else UNKNOWN_OFFSET

    @property
    def has_uncommitted(self) -> bool:
        """Whether any delivered records are not covered by a commit."""
        return UNKNOWN_OFFSET != self.uncommitted_from < self.position

    def epoch_before(self, offset: int) -> int:
        """Return the leader epoch of the record before an offset, or UNDEFINED if it is unknown."""
        return self.epochs.epoch_of(offset - 1) if 0 < offset <= self.epochs_end else UNDEFINED

    def divergence_offset(self, partition: Partition) -> int | None:
        """Return the offset at which a new leader's log diverges from the records read so far, or None if it does not.

        Logs can diverge after an unclean election. Source: KIP-320, OffsetsForLeaderEpoch.
        """
        epoch = self.epoch_before(self.position)
        view = partition.view
        if epoch == UNDEFINED or view is None:
            return None
        end = partition.epochs.end_of(epoch, view.log_end_offset)
        if end.end_offset == UNDEFINED or end.end_offset >= self.position:
            return None
        return end.end_offset

    def open(self, reader: LogReader) -> tuple[ReplicaState, Snapshot]:
        """Return the current offsets of the replica being read, and a matching snapshot of its store."""
        replica = self.replica
        return reader.open(replica) if replica is self.partition else reader.open_follower(replica)

    def fetch(
        self,
        reader: LogReader,
        bytes_max: int,
        isolation_level: str,
        check_crcs: bool,
        fields: Fields | None = None,
        engine: ConsumerEngine | None = None,
    ) -> bool:
        """Decode records from the fetch offset into the empty buffer. Return whether more may follow.

        If `fields` is given, keep those columns for `take_columns` instead. If `engine` is given, leave out the
        resent copies that it skips. If this raises, the position is unchanged.
        """
        partition = self.replica
        offset = self.fetch_offset
        self.kept = None
        self.fetched_bytes = 0
        meters = partition.meters
        begun_ns = meters.begin_fetch()
        view, snapshot = reader.open(partition) if partition is self.partition else self.open(reader)
        # Copies are written in transactions, so a log that has never had one needs no search.
        engine = None if partition.producers is None else engine
        try:
            if not view.log_start_offset <= offset <= view.log_end_offset:
                check_range(partition, view, offset)
            end = view.high_watermark if isolation_level == READ_UNCOMMITTED else view.last_stable_offset
            self.lag_end = end
            if self.end_offset is not None and self.end_offset < end:
                end = self.end_offset  # with `stop_at_end`, do not fetch later records
            if self.limit is not None and self.limit < end:
                end = self.limit
            if offset >= end:
                return False
            if end < self.lag_end:
                end = _batch_boundary(snapshot, partition.log_id, end)
            next_bytes = self.next_fetch_bytes
            if next_bytes < bytes_max:
                bytes_max = next_bytes
                next_bytes = 4 * next_bytes
            aborted: Sequence[AbortedTransaction] = ()
            stop = end
            if partition.producers is not None and isolation_level != READ_UNCOMMITTED:
                aborted, stop = aborted_in_read(partition, snapshot, offset, end, bytes_max)
            arguments = snapshot, partition.log_id, *self.tp, offset, stop, bytes_max, check_crcs, aborted
            records, next_offset, size_bytes = _read(arguments, fields, engine is not None)
        except OffsetOutOfRangeError as error:
            meters.fetch_failed(error)
            raise
        except CorruptRecordError as error:
            meters.fetch_failed(error)
            raise corrupt_at(*self.tp, offset, error) from error
        finally:
            snapshot.close()
        if engine is not None and records:  # a lookup must not run within the snapshot
            records = self._without_copies(engine, records, fields)
        self.fetched_bytes = size_bytes
        self.next_fetch_bytes = next_bytes
        took_us = meters.fetched(len(records), size_bytes, begun_ns)
        if self.traffic is not None:
            self.traffic.fetched(self.tp.topic, len(records), size_bytes, took_us / 1_000)
        self.epochs = partition.epochs
        self.epochs_end = view.high_watermark
        if next_offset is None:
            next_offset = end  # compaction removed every record up to the end
        if fields is not None and records:
            self.kept = KeptColumns(records, fields, 0, next_offset)
        else:
            self.fetch_offset = next_offset
            self.buffer = records or []
            self.next_index = 0
            if not records:
                self.position = next_offset
        return next_offset < end

    def _without_copies(self, engine: ConsumerEngine, read: Any, fields: Fields | None) -> Any:
        """Remove the skipped copies from the result of `_read`."""
        if fields is None:
            if not any(map(_headers_of, read)):
                return read
            return [own for own in read if not self.skips(engine, own.offset, own.headers)]
        if read.headers is None:
            return read
        if any(headers[-1][0] == TOPIC for headers in filter(None, read.headers)):
            pairs = zip(read.offsets, read.headers, strict=True)
            read = selected_records(read, [not self.skips(engine, *pair) for pair in pairs])
        return read if "headers" in fields else msgspec.structs.replace(read, headers=None)

    def skips(self, engine: ConsumerEngine, offset: int, headers: Headers) -> bool:
        """Return whether a record is a resent copy that a consumer must not deliver."""
        if engine.copies_for is None or not headers or headers[-1][0] != TOPIC:
            return False
        if is_copy_for_other(self.tp.topic, headers, engine.copies_for):
            return True
        if self._superseded is None:  # a group cannot be reset while it has members
            self._superseded = engine.find_superseded(self.tp) if engine.find_superseded else ()
        return offset in self._superseded

    def take(
        self,
        count_max: int,
        deserialize_key: Deserializer | None,
        deserialize_value: Deserializer | None,
        batch: BatchDecoder | None = None,
    ) -> list[Record]:
        """Return up to `count_max` buffered records and advance the position past them.

        Raise DeserializationError if the first record cannot be deserialized. A later failure ends the list
        before the failing record.
        """
        start = self.next_index
        buffer = self.buffer
        records = buffer if start == 0 and count_max >= len(buffer) else buffer[start : start + count_max]
        if deserialize_key is not None or deserialize_value is not None:
            decoded = batch.records(records) if batch and len(records) >= BATCH_RECORDS_MIN else None
            records = decoded or self._deserialized(records, deserialize_key, deserialize_value)
        # Change the state only now, so that an error above loses no record.
        end = start + len(records)
        if self.uncommitted_from == UNKNOWN_OFFSET and records:
            self.uncommitted_from = self.position
        if end == len(buffer):
            self.position = self.fetch_offset
            self.buffer = []
            self.next_index = 0
        else:
            self.position = records[-1].offset + 1
            self.next_index = end
        return records

    def has_columns(self, fields: Fields) -> bool:
        """Return whether `take_columns` can return records without a fetch."""
        return self.buffered > 0 or (self.kept is not None and self.kept.fields == fields)

    def take_columns(self, count_max: int, fields: Fields) -> Columns:
        """Return up to `count_max` records as columns and advance the position past them."""
        if self.buffered:  # an earlier call decoded these as records
            return columns_of(self.take(count_max, None, None), fields)
        kept = self.kept
        assert kept is not None and kept.fields == fields
        columns: Columns = kept.columns
        end = kept.start + count_max
        is_whole = end >= len(columns)
        if kept.start or not is_whole:
            columns = columns.between(kept.start, end)
        if self.uncommitted_from == UNKNOWN_OFFSET:
            self.uncommitted_from = self.position
        self.kept = None if is_whole else KeptColumns(kept.columns, fields, end, kept.next_offset)
        self.position = kept.next_offset if is_whole else columns.offsets[-1] + 1
        self.fetch_offset = self.position
        return columns

    def put_back(self, records: list[Record]) -> None:
        """Undo the last `take`: return its records to the buffer and move the position back.

        The records must not have been deserialized.
        """
        self.buffer = records + self.buffer[self.next_index :]
        self.next_index = 0
        self.position = records[0].offset
        if self.uncommitted_from >= self.position:
            self.uncommitted_from = UNKNOWN_OFFSET

    def _deserialized(
        self, records: list[Record], key: Deserializer | None, value: Deserializer | None
    ) -> list[Record]:
        done: list[Record] = []
        for record in records:
            try:
                done.append(self.deserialized(record, key, value))
            except DeserializationError:
                if done:
                    return done
                raise
        return done

    def deserialized(self, record: Record, key: Deserializer | None, value: Deserializer | None) -> Record:
        """Deserialize one record. Raises DeserializationError, which explains how to skip the record."""
        try:
            return Record(
                record.topic,
                record.partition,
                record.offset,
                record.timestamp,
                key=record.key if key is None else key(record),
                value=record.value if value is None else value(record),
                headers=record.headers,
            )
        except DeserializationError as error:
            raise DeserializationError(
                f"record {record.offset} of {self.tp} cannot be read: {error}; to skip it, seek to "
                f"{record.offset + 1}",
                topic=record.topic,
                partition=record.partition,
                offset=record.offset,
                next_offset=record.offset + 1,
                record=record,
            ) from error

    def pause(self) -> None:
        """Stop delivering records. Replacing the buffer also stops an iterator that is reading it."""
        self.paused = True
        self.buffer = self.buffer[self.next_index :]
        self.next_index = 0


def _batch_boundary(snapshot: Snapshot, log_id: int, offset: int) -> int:
    """Return `offset`, or the end of the batch that it is inside of, because only whole batches are read.

    An end that was noted earlier can be inside a batch if the log has been truncated since.
    """
    with suppress(CorruptRecordError):  # the read reports it, if it needs that batch
        for stored in iterate_headers(snapshot, log_id, offset):
            return stored.header.next_offset if stored.header.base_offset < offset else offset
    return offset


def _read(
    arguments: tuple[Any, ...], fields: Fields | None, skips_copies: bool
) -> tuple[Any, int | None, int]:
    """Call `read_records` or `read_columns`. To skip resent copies, the columns include their headers."""
    if fields is None:
        return read_records(*arguments)
    with_fields: Any = (
        *arguments,
        fields | {COPY_HEADERS} if skips_copies and "headers" not in fields else fields,
    )
    return read_columns(*with_fields)


def read_block(
    cluster: LogBackend, partition: Partition, offset: int, isolation_level: str, bytes_max: int
) -> tuple[list[Record], int]:
    """Return the visible records of some batches from `offset` on, and the offset after those batches."""
    assigned = AssignedPartition(TopicPartition(partition.topic, partition.number), partition)
    assigned.seek(offset)
    assigned.next_fetch_bytes = bytes_max
    assigned.fetch(cluster.leader_of(partition).reader, bytes_max, isolation_level, True)
    return assigned.buffer, assigned.fetch_offset


def iterate_records(
    partitions: Iterator[tuple[AssignedPartition, Sized, int]],
    monotonic_ns: Callable[[], int],
    deserialize: Callable[[AssignedPartition, Record], Record] | None = None,
) -> Iterator[Record]:
    """Yield decoded records one at a time, advancing their partition's position with each.

    `partitions` yields `(assigned, group_changes, until_ns)`, where `group_changes` becomes non-empty when
    the group changes. The next tuple is requested when the buffer is exhausted, a seek or poll moves the
    position, the group changes, or the deadline `until_ns` passes.
    """
    for assigned, group_changes, until_ns in partitions:
        buffer = assigned.buffer
        index = assigned.next_index
        if assigned.uncommitted_from == UNKNOWN_OFFSET:
            assigned.uncommitted_from = assigned.position
        may_continue = True
        while may_continue and index < len(buffer):
            for record in buffer[index : index + CLOCK_RECORDS]:
                if deserialize is not None:
                    record = deserialize(assigned, record)  # before the position moves
                index += 1
                position = record.offset + 1 if index < len(buffer) else assigned.fetch_offset
                assigned.next_index = index
                assigned.position = position
                yield record
                if assigned.next_index != index or assigned.buffer is not buffer or group_changes:
                    may_continue = False
                    break
            else:
                may_continue = monotonic_ns() < until_ns


def iterate_records_fast(
    partitions: Iterator[tuple[AssignedPartition, Sized, int]], monotonic_ns: Callable[[], int]
) -> Iterator[Record]:
    """Call the C version of `iterate_records` if it is available, and the Python version otherwise."""
    if speedups is None:
        return iterate_records(partitions, monotonic_ns)
    records: Iterator[Record] = speedups.iterate_records(partitions, monotonic_ns)
    return records
