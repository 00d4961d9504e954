"""Count a partition's records, which may be fewer than its offsets because of markers and compaction."""

from itertools import islice
from typing import Final

from streamlog.format.batch_header import CONTROL, HEADER_BYTES, unpack_header
from streamlog.storage import log
from streamlog.storage.cleaner import load_cleaner_checkpoint
from streamlog.storage.keys import BATCH_START
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.partitions.reading import LogReader

_BATCHES_MAX: Final = 20_000
"""The most batches to read per snapshot. An open snapshot keeps freed pages from being reused."""


def count_records(reader: LogReader, partition: Partition, *, has_transactions: bool) -> int:
    """Count the records between the log start offset and the high watermark.

    Only batch headers are read, and not even those if every offset holds a record.

    Args:
        has_transactions: Whether the cluster has ever had transactions, so that the log may have markers.
    """
    view, snapshot = reader.open(partition)
    try:
        offset = view.log_start_offset
        end = view.high_watermark
        if not has_transactions and load_cleaner_checkpoint(snapshot, partition.log_id) is None:
            return end - offset
    finally:
        snapshot.close()
    count = 0
    while offset < end:
        found = 0
        _, snapshot = reader.open(partition)
        try:
            for last_offset, value in islice(
                log.iterate_values(snapshot, partition.log_id, offset), _BATCHES_MAX
            ):
                if last_offset >= end:
                    return count
                found += 1
                count += _records_in(value, last_offset + 1 - offset)
                offset = last_offset + 1
        finally:
            snapshot.close()
        if found < _BATCHES_MAX:
            break
    return count


def _records_in(value: memoryview, offsets: int) -> int:
    """Count the records in the last `offsets` offsets of a stored batch.

    A corrupt batch, which `verify` reports, counts as one record per offset.
    """
    if len(value) < BATCH_START + HEADER_BYTES:
        return offsets
    header = unpack_header(value, BATCH_START)
    attributes = header[5]
    record_count = header[12]
    return 0 if attributes & CONTROL else min(max(record_count, 0), offsets)
