"""Decode stored batches directly into columns for `consumer.poll_columns`, without per-record objects.

    stored batches --decode the requested columns--> parts --join--> Columns

A run of small batches becomes one part. The scan and its guarantees are those of `storage.records`.
"""

from bisect import bisect_left
from typing import Any, NamedTuple
lazy from collections.abc import Sequence

from streamlog.columns import Columns, columns_of, joined, wants_values
from streamlog.errors import CorruptRecordError
from streamlog.format.batch import parse_batch, single_columns_of, single_record_of
from streamlog.format.batch_columnar import COPY_HEADERS
from streamlog.format.batch_header import CODEC_MASK
from streamlog.format.compression import try_decompress
from streamlog.storage.keys import BATCH_START
from streamlog.storage.records import EXPANDED_BYTES_MAX, SINGLE_BYTES_MAX, Reading
lazy from streamlog.columns import Fields
lazy from streamlog.storage.cleaned_transactions import AbortedTransaction
lazy from streamlog.storage.env_transactions import Cursor
lazy from streamlog.storage.log import Reader


class FoundColumns(NamedTuple):
    """The result of a read. `next_offset` follows the last batch read, or is None if there was none."""

    records: Columns | tuple[()]
    next_offset: int | None
    size_bytes: int


def read_columns(
    snapshot: Reader,
    log_id: int,
    topic: str,
    partition: int,
    start_offset: int,
    end_offset: int,
    bytes_max: int,
    check_crcs: bool = True,
    aborted: Sequence[AbortedTransaction] = (),
    fields: Fields = frozenset(),
) -> FoundColumns:
    """Read like `records.read_records`, but return columns, and stop after `EXPANDED_BYTES_MAX`."""
    reading = _ColumnReading(
        log_id=log_id,
        topic=topic,
        partition=partition,
        start_offset=start_offset,
        end_offset=end_offset,
        bytes_max=bytes_max,
        check_crcs=check_crcs,
    )
    reading.fields = fields
    reading.parts = []
    reading.read(snapshot, aborted)
    return FoundColumns(
        joined(reading.parts) if reading.parts else (),
        reading.next_offset if reading.batches else None,
        reading.size_bytes,
    )


class _ColumnReading(Reading):
    __slots__ = ("fields", "parts")
    fields: Fields
    parts: list[Columns]

    def decompress(self, codec: int, data: bytes) -> bytes | None:
        if self.expanded_bytes >= EXPANDED_BYTES_MAX:
            return None
        plain = try_decompress(codec, data)
        self.expanded_bytes += len(plain or b"")
        return plain

    def add(self, value: memoryview, last_offset: int, size_bytes: int) -> bool:
        is_small = size_bytes < SINGLE_BYTES_MAX
        if is_small:
            single = single_record_of(
                value, self.topic, self.partition, last_offset, self.check_crcs, BATCH_START
            )
            if single is not None:
                self.parts.append(columns_of([single], self.fields))
                return True
        batch = parse_batch(value, check_crc=self.check_crcs, position=BATCH_START)
        if batch.last_offset != last_offset:
            raise CorruptRecordError(f"the batch header has a different last offset, {batch.last_offset}")
        if batch.is_control or not batch.record_count:
            return False
        if batch.attributes & CODEC_MASK:
            batch = batch.decompressed()
            self.expanded_bytes += len(batch.payload)
        fields = self.fields
        first = batch.base_offset
        keys, values, headers, timestamps, deltas = batch.columns(fields)
        offsets = (
            range(first + deltas.start, first + deltas.stop)
            if isinstance(deltas, range)
            else list(map(first.__add__, deltas))
        )
        columns = Columns(
            topic=self.topic,
            partition=self.partition,
            offsets=offsets,
            timestamps=timestamps if "timestamp" in fields else None,
            keys=keys if "key" in fields else None,
            values=values if wants_values(fields) else None,
            headers=headers if "headers" in fields or (COPY_HEADERS in fields and any(headers)) else None,
        )
        if first < self.start_offset:
            columns = columns.between(bisect_left(offsets, self.start_offset), len(offsets))
        if columns:
            self.parts.append(columns)
        return is_small and len(columns) == 1

    def add_natively(self, cursor: Cursor) -> bool:
        fields = self.fields
        timestamps: list[Any] | None = [] if "timestamp" in fields else None
        keys: list[Any] | None = [] if "key" in fields else None
        values: list[Any] | None = [] if wants_values(fields) else None
        headers: list[Any] | None = [] if "headers" in fields else None
        is_finished, found = self.read_natively(cursor, timestamps, keys, values, headers)
        if found:
            span = range(found[0], found[-1] + 1)
            offsets = span if len(span) == len(found) else found
            self.parts.append(
                Columns(
                    topic=self.topic,
                    partition=self.partition,
                    offsets=offsets,
                    timestamps=timestamps,
                    keys=keys,
                    values=values,
                    headers=headers,
                )
            )
        return is_finished

    def add_run(self, values: list[memoryview], sizes: list[int]) -> bool:
        run = single_columns_of(values, sizes, self.next_offset, self.check_crcs, BATCH_START)
        if run is None:
            return False
        fields = self.fields
        count = len(values)
        wants_headers = "headers" in fields or (COPY_HEADERS in fields and run.headers)
        self.parts.append(
            Columns(
                topic=self.topic,
                partition=self.partition,
                offsets=range(self.next_offset, self.next_offset + count),
                timestamps=list(run.timestamps) if "timestamp" in fields else None,
                keys=list(run.keys or [None] * count) if "key" in fields else None,
                values=list(run.values or [None] * count) if wants_values(fields) else None,
                headers=list(run.headers or [()] * count) if wants_headers else None,
            )
        )
        return True
