"""Detect a diverged source log, using marks (offset and CRC) of the last records that were copied.

    copied   ... 196 197 198 199 | 200 ...     the point at 200 stores marks for 196 to 199
    now      ... 196  .   .  199 | 200 ...     `.` = removed (inconclusive); a different 199 means divergence

A record's offset, timestamp, key, value and headers never change, regardless of the replica that serves it
and of compaction or deletion around it. A different record at a marked offset therefore means that the log
was restored from a backup and written to since, or was truncated by an unclean leader election. Resuming
would then skip records that are not in the target.

Invariant: only marked offsets are compared. Records between marks are ignored, because a new leader may still
have records that the previous leader had compacted away before they were copied.

Not implemented: leader epochs (KIP-320), which librdkafka does not request. If the last copied records have
been removed, the log is assumed not to have diverged.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final
from zlib import crc32

import msgspec

from streamlog.backends.local.consumer import LocalBackend
from streamlog.client.consuming.consumer import engine_of, keep_resent_copies
from streamlog.errors import CorruptRecordError, LogTruncationError, OffsetOutOfRangeError
from streamlog.record import Record, TopicPartition
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.connectors.mirror.mirror_positions import Point

MARKS_MAX: Final = 4
"""Several marks are kept because a record may be compacted away or replaced by a transaction marker."""
POLL_TIMEOUT_SECONDS: Final = 10
"""Records that responsive brokers do not return within this time are assumed to be corrupt."""


class Mark(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A fingerprint that distinguishes a source record from another record at the same offset."""

    offset: int
    crc: int


def mark_of(record: Record) -> Mark:
    """Return a record's mark.

    The mark is the same whether the record was read in process, read through Kafka or adjusted for sending to
    Kafka.
    """
    timestamp = max(1, record.timestamp)  # librdkafka cannot send 0
    parts = timestamp, record.key, record.value, record.headers
    return Mark(record.offset, crc32(msgspec.msgpack.encode(parts)))


def marks_after(newest: Point | None, records: Sequence[Record]) -> tuple[Mark, ...]:
    """Return the marks to store after copying `records`, which follow the point `newest`."""
    previous = () if newest is None else newest.marks
    return (*previous, *map(mark_of, records[-MARKS_MAX:]))[-MARKS_MAX:]


def require_no_divergence(source: Cluster, points: Mapping[TopicPartition, Point]) -> None:
    """Raise `LogTruncationError` if the source log has diverged from what was copied up to `points`."""
    with source.consumer(
        auto_offset_reset="earliest", stop_at_end=True, isolation_level="read_uncommitted"
    ) as consumer:
        diverged = _find_diverged(source, keep_resent_copies(consumer), points)
    if not diverged:
        return
    tp = min(diverged)
    offset, description = diverged[tp]
    topics = ", ".join(sorted({partition.topic for partition in diverged}))
    raise LogTruncationError(
        f"{tp} {description}. The source log has diverged, possibly because it was restored from a backup. "
        f"To copy again from the beginning, delete these topics from the target: {topics}",
        topic=tp.topic,
        partition=tp.partition,
        offset=offset,
    )


def _find_diverged(
    source: Cluster, consumer: Consumer, points: Mapping[TopicPartition, Point]
) -> dict[TopicPartition, tuple[int, str]]:
    """Return the partitions that have diverged, each with an offset and a description."""
    log_starts, log_ends = consumer.beginning_offsets(points), consumer.end_offsets(points)
    diverged = {}
    for tp in [tp for tp, point in points.items() if point.source > log_ends[tp]]:
        # A reader of a directory that another process owns may see a slightly stale high watermark.
        end, copied = source.topic(tp.topic)[tp.partition].log_end_offset, points[tp].source
        if copied > end:
            diverged[tp] = copied, f"ends at offset {end} in the source, but was copied up to {copied}"
    marks = {
        tp: {mark.offset: mark for mark in point.marks}
        for tp, point in points.items()
        if tp not in diverged and point.marks and point.marks[-1].offset >= log_starts[tp]
    }
    return diverged | _compare_marks(consumer, marks, log_starts) if marks else diverged


def _compare_marks(
    consumer: Consumer,
    marks: Mapping[TopicPartition, Mapping[int, Mark]],
    log_starts: Mapping[TopicPartition, int],
) -> dict[TopicPartition, tuple[int, str]]:
    """Return the partitions that do not match their marks, each with an offset and a description."""
    consumer.assign(marks)
    for tp, offsets in marks.items():
        consumer.seek(tp, max(log_starts[tp], min(offsets)))
    diverged: dict[TopicPartition, tuple[int, str]] = {}
    seen = set()
    for record in _readable_records(consumer):
        tp, offset = TopicPartition(record.topic, record.partition), record.offset
        mark, last = marks[tp].get(offset), max(marks[tp])
        if mark is not None and mark != mark_of(record):
            diverged.setdefault(
                tp,
                (offset, f"has a record at offset {offset} in the source that differs from the one copied"),
            )
        if offset == last:
            seen.add(tp)
        if offset >= last:
            consumer.pause(tp)
    for tp in marks.keys() - seen - diverged.keys():
        offset = max(marks[tp])
        if _is_transaction_marker(consumer, tp, offset):
            diverged[tp] = (
                offset,
                f"has a transaction marker at offset {offset} in the source, where a record was copied",
            )
    return diverged


def _is_transaction_marker(consumer: Consumer, tp: TopicPartition, offset: int) -> bool:
    """Return whether there is a transaction marker at `offset`. Kafka hides markers from consumers."""
    engine = engine_of(consumer)
    assigned, backend = engine.assigned[tp], engine.backend
    if not isinstance(backend, LocalBackend):
        return False
    try:
        _, batches = backend.reader_of(assigned).read(assigned.replica, offset, 1)
    except CorruptRecordError, OffsetOutOfRangeError:
        return False
    return bool(batches) and batches[0].is_control and batches[0].base_offset <= offset


def _readable_records(consumer: Consumer) -> Iterator[Record]:
    """Yield records up to the end of each partition, or up to its first corrupt record.

    Corrupt records do not prove divergence, and must not stop a mirror that has already passed them.
    """
    while not consumer.at_end:
        try:
            records = consumer.poll(POLL_TIMEOUT_SECONDS)
        except CorruptRecordError as error:
            consumer.pause(TopicPartition(error.topic, error.partition))
            continue
        if not records and not consumer.at_end:
            consumer.end_offsets(consumer.assignment)  # raises if the brokers are unreachable
            return
        yield from records
