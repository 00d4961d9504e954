"""Retention, which computes a log's new start offset from its size and the age of its oldest batches.

    outlines of the oldest batches --plan_retention, size_retention_target--> new log start offset

The batches below that offset are deleted later, in slices (`log.delete_head`).

Only each batch's offset, size and timestamp (its `Outline`) are needed. These come from the LMDB key, the
length of the LMDB value and, if the header is corrupt, the stored running maximum timestamp. A flipped bit
therefore cannot stop a log from shrinking or a producer from writing.

Source: Kafka UnifiedLog.deleteOldSegments, applied to batches instead of segments.
Not implemented: deleting part of a batch.
"""

from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from streamlog.errors import CorruptRecordError, InvalidRecordError
from streamlog.format.batch import parse_header
from streamlog.storage.keys import BATCH_START, unpack_running_max
from streamlog.storage.log import Reader, iterate_values

UNLIMITED: Final = -1


class Outline(msgspec.Struct, frozen=True, gc=False):
    """The properties of a stored batch that retention needs."""

    next_offset: int
    size_bytes: int
    newest_timestamp: int
    """The batch's maximum timestamp or, if that is invalid, the running maximum (Kafka uses file mtime)."""


def iterate_outlines(reader: Reader, log_id: int, start_offset: int = 0) -> Iterator[Outline]:
    """Yield outlines of the batches that end at or after `start_offset`, while the transaction is open."""
    for last_offset, value in iterate_values(reader, log_id, start_offset):
        newest: int = unpack_running_max(value)[0]
        try:
            stated = parse_header(value, BATCH_START).max_timestamp
            if 0 <= stated < newest:
                newest = stated
        except CorruptRecordError, InvalidRecordError:
            pass
        yield Outline(last_offset + 1, len(value) - BATCH_START, newest)


def plan_retention(
    outlines: Iterable[Outline],
    *,
    now_ms: int,
    retention_ms: int,
    retention_bytes: int,
    size_bytes: int,
    log_start_offset: int,
    high_watermark: int,
    time_end_offset: int | None = None,
) -> int:
    """Return the log start offset after retention, which is `log_start_offset` if nothing has expired.

    `outlines` comes from `iterate_outlines(reader, log_id, log_start_offset)`, and is consumed up to the
    first retained batch. A limit of -1 means unlimited; a compact-only topic passes -1 for both. From
    `time_end_offset` on, only the size limit applies.
    """
    start_offset = log_start_offset
    by_time = retention_ms != UNLIMITED
    excess_bytes = size_bytes - retention_bytes if retention_bytes != UNLIMITED else -1
    for outline in outlines:
        if outline.next_offset > high_watermark:
            break
        newest = outline.newest_timestamp
        by_time = by_time and newest >= 0 and now_ms - newest > retention_ms
        by_time = by_time and (time_end_offset is None or outline.next_offset <= time_end_offset)
        if not by_time and excess_bytes < outline.size_bytes:
            break
        excess_bytes -= outline.size_bytes
        start_offset = outline.next_offset
    return start_offset


def size_retention_target(
    reader: Reader, log_id: int, size_bytes: int, retention_bytes: int, high_watermark: int, bytes_max: int
) -> int | None:
    """Return the start offset that shrinks a log toward `retention_bytes`, but not below that size.

    Return None if nothing can be deleted. Only about `bytes_max` bytes, one slice of deletion, are examined.
    """
    target = None
    seen_bytes = 0
    for outline in iterate_outlines(reader, log_id):
        if outline.next_offset > high_watermark or size_bytes - retention_bytes < outline.size_bytes:
            break
        target = outline.next_offset
        size_bytes -= outline.size_bytes
        seen_bytes += outline.size_bytes
        if seen_bytes >= bytes_max:
            break
    return target
