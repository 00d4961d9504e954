"""An encoded batch in memory, and the operations that decode, convert and rewrite it.

See `format.batch` for the layout and the invariants. Other packages should import these names from there.
"""

from collections.abc import Iterable, Sequence
from itertools import repeat
from struct import error as struct_error
from typing import Any, NamedTuple
lazy from bisect import bisect_left

from google_crc32c import value as crc32c
from msgspec.structs import replace

from streamlog._native import speedups
from streamlog.errors import InvalidRecordError
from streamlog.format import batch_columnar, batch_v2
from streamlog.format.batch_columnar import (
    DECODE_ERRORS,
    HAS_KEY,
    HAS_VALUE,
    PRESENT,
    Body,
    Headers,
    decode_columns,
)
from streamlog.format.batch_header import (
    BODY_START,
    CODEC_MASK,
    CRC_START,
    DELETE_HORIZON,
    LENGTH_END,
    LOG_APPEND_TIME,
    MAGIC_COLUMNAR,
    MAGIC_V2,
    NO_LEADER_EPOCH,
    BatchHeader,
    pack_payload_header,
    pack_prefix,
)
from streamlog.format.batch_v2 import ControlRecord, ControlType
from streamlog.format.compression import Codec, compress, decompress, readable_codec
from streamlog.record import Record

_HAS_KEYS = frozenset({HAS_KEY})
_COPY_BYTES_MAX = 4096  # up to this size, slicing bytes is faster than creating a memoryview


decode_fields: Any = getattr(speedups, "decode_fields", None)

type Entry = tuple[bytes | None, bytes | None]
"""A record's key and value."""


class Columns(NamedTuple):
    """The records of a batch, as one sequence of `record_count` items per field."""

    keys: list[bytes | None]
    values: list[bytes | None]
    headers: list[Headers]
    timestamps: list[int]
    offsets: Sequence[int]  # relative to base_offset


class Batch(BatchHeader, frozen=True, gc=False):
    """One encoded batch: the parsed header and the CRC-covered bytes."""

    payload: bytes  # bytes 21..end of the batch

    def encode(self) -> bytes:
        """Return the bytes of the whole batch."""
        length = self.size_bytes - LENGTH_END
        return pack_prefix(self.base_offset, length, self.leader_epoch, self.magic, self.crc) + self.payload

    def with_offsets(self, base_offset: int, leader_epoch: int) -> Batch:
        """Return a copy with the offset and epoch that a leader assigned. Payload and CRC are unchanged."""
        return Batch(
            base_offset,
            leader_epoch,
            self.magic,
            self.crc,
            self.attributes,
            self.last_offset_delta,
            self.base_timestamp,
            self.max_timestamp,
            self.producer_id,
            self.producer_epoch,
            self.base_sequence,
            self.record_count,
            self.size_bytes,
            self.payload,
        )

    def with_log_append_time(self, now_ms: int) -> Batch:
        """Return a copy with one timestamp for all records. The body's deltas are kept but ignored."""
        return self._with_header(attributes=self.attributes | LOG_APPEND_TIME, max_timestamp=now_ms)

    def with_producer(self, producer_id: int, producer_epoch: int, base_sequence: int) -> Batch:
        """Return a copy with another producer id, epoch and sequence, as after an epoch bump (KIP-360)."""
        return self._with_header(
            producer_id=producer_id, producer_epoch=producer_epoch, base_sequence=base_sequence
        )

    def with_codec(self, codec: Codec) -> Batch:
        """Return the batch recompressed, for a topic whose compression.type differs from the producer's."""
        if codec == self.attributes & CODEC_MASK or not self.record_count:
            return self
        data = _plain_body(self.payload, self.attributes)
        codec = readable_codec(codec, data)
        return self._with_header(compress(codec, data), self.attributes & ~CODEC_MASK | codec)

    def decompressed(self) -> Batch:
        """Return a copy whose columns can be read without decompression. Its CRC and size are not updated."""
        payload = self.payload[:BODY_START] + _plain_body(self.payload, self.attributes)
        return replace(self, attributes=self.attributes & ~CODEC_MASK, payload=payload)

    def records(self, topic: str, partition: int, start_offset: int = 0) -> list[Record]:
        """Decode the records at or after `start_offset`. The caller must skip control batches."""
        return decode_records(
            self.payload,
            self.magic,
            self.attributes,
            self.base_offset,
            self.last_offset_delta,
            self.base_timestamp,
            self.max_timestamp,
            self.record_count,
            topic,
            partition,
            start_offset,
        )

    def entries(self, start_offset: int = 0) -> Sequence[Entry]:
        """Return the key and value of each record at or after `start_offset`, for replaying a log."""
        if (
            self.record_count == 1
            and self.magic == MAGIC_V2
            and not self.attributes & CODEC_MASK
            and self.base_offset >= start_offset
        ):
            entry = batch_v2.decode_single_entry(self.payload, BODY_START)
            if entry is not None:
                return (entry,)
        return [(record.key, record.value) for record in self.records("", 0, start_offset)]

    def columns(self, fields: frozenset[str] | None = None) -> Columns:
        """Decode the batch, in either layout, into one sequence per field.

        If `fields` is given ("timestamp", "key", "value", "headers"), only those and the offsets are valid in
        the result.
        """
        if fields is not None and self.magic == MAGIC_COLUMNAR:
            found = self._native_columns(fields)
            if found is not None:
                return found
        timestamps, keys, values, headers, offsets = self._body(fields)
        count = self.record_count
        base_timestamp = self.base_timestamp
        if self.attributes & LOG_APPEND_TIME:
            times = [self.max_timestamp] * count
        elif isinstance(timestamps, list):
            times = [base_timestamp + delta for delta in timestamps]
        else:
            times = [base_timestamp + timestamps] * count
        if headers is None:
            headers = [()]
        return Columns(
            keys if isinstance(keys, list) else [keys] * count,
            values if isinstance(values, list) else [values] * count,
            headers if len(headers) == count else headers * count,
            times,
            offsets if isinstance(offsets, list) else range(offsets, offsets + count),
        )

    def _native_columns(self, fields: frozenset[str]) -> Columns | None:
        """Decode columns with the C extension, or return None to fall back to Python."""
        if decode_fields is None:
            return None
        count = self.record_count
        data = self.payload
        start = BODY_START
        if self.attributes & CODEC_MASK:
            data = _plain_body(data, self.attributes)
            start = 0
        has_own_times = not self.attributes & LOG_APPEND_TIME
        found = decode_fields(
            data,
            start,
            count,
            self.last_offset_delta,
            self.base_timestamp,
            2 if HAS_KEY in fields else "key" in fields,
            2 if HAS_VALUE in fields and "value" not in fields else "value" in fields,
            has_own_times and "timestamp" in fields,
            PRESENT,
        )
        if found is None:
            return None
        keys, values, timestamps, first = found
        times = timestamps if has_own_times else [self.max_timestamp] * count
        return Columns(keys, values, [()] * count, times, range(first, first + count))

    def validate(self) -> None:
        """Raise the error that a reader would get: InvalidRecordError or UnsupportedCompressionTypeError."""
        self._body()

    def without_key(self) -> list[int]:
        """Return the indexes of the records that have no key."""
        found = self._native_columns(_HAS_KEYS) if self.magic == MAGIC_COLUMNAR else None
        keys = self._body(_HAS_KEYS)[1] if found is None else found.keys
        if not isinstance(keys, list):
            return list(range(self.record_count)) if keys is None else []
        # Most batches have no empty or missing key, and `all` confirms that in half the time.
        return [] if all(keys) else [index for index, key in enumerate(keys) if key is None]

    def control_record(self) -> ControlRecord:
        """Decode the marker in this control batch."""
        keys, values = self.columns()[:2]
        if not self.is_control or not keys:
            return ControlRecord(ControlType.UNKNOWN, -1)
        return batch_v2.decode_control(keys[0], values[0])

    def to_v2(self) -> Batch:
        """Return the batch in Kafka's layout, as needed on the wire."""
        return self if self.magic == MAGIC_V2 else self._in_layout(MAGIC_V2)

    def retain(self, indexes: Sequence[int], delete_horizon_ms: int | None = None) -> Batch:
        """Return a compacted copy that has only the records at `indexes`, which must be ascending.

        Records keep their offsets, and the batch keeps its base and last offsets, producer, epoch, layout and
        codec. If no records remain, the body is empty and uncompressed. `delete_horizon_ms` sets the delete
        horizon (KIP-534); None keeps the current one.

        Source: MemoryRecords.buildRetainedRecordsInto and DefaultRecordBatch.writeEmptyHeader.
        """
        if not indexes:
            timestamp = self.max_timestamp
            attributes = self.attributes & ~(CODEC_MASK | DELETE_HORIZON)
            return self._with_header(b"", attributes, 0, timestamp, timestamp)
        columns = self.columns()
        times = [columns.timestamps[index] for index in indexes]
        attributes = self.attributes
        base_timestamp = self.base_timestamp
        if delete_horizon_ms is not None:
            attributes |= DELETE_HORIZON
            base_timestamp = delete_horizon_ms
        elif not attributes & DELETE_HORIZON:
            base_timestamp = times[0]
        body: Body = (
            [time - base_timestamp for time in times],
            [columns.keys[index] for index in indexes],
            [columns.values[index] for index in indexes],
            [columns.headers[index] for index in indexes] if any(columns.headers) else None,
            [columns.offsets[index] for index in indexes],
        )
        data = compress(Codec(attributes & CODEC_MASK), encode_body(self.magic, body, len(indexes)))
        return self._with_header(data, attributes, len(indexes), base_timestamp, max(times))

    def _body(self, fields: frozenset[str] | None = None) -> Body:
        return decode_payload(
            self.payload, self.magic, self.attributes, self.record_count, self.last_offset_delta, fields
        )

    def _in_layout(self, magic: int) -> Batch:
        data = encode_body(magic, self._body(), self.record_count)
        if self.record_count:
            data = compress(self.codec, data)
        return self._with_header(data, magic=magic)

    def _with_header(
        self,
        body: bytes | None = None,
        attributes: int | None = None,
        record_count: int | None = None,
        base_timestamp: int | None = None,
        max_timestamp: int | None = None,
        producer_id: int | None = None,
        producer_epoch: int | None = None,
        base_sequence: int | None = None,
        magic: int | None = None,
    ) -> Batch:
        """Return a copy with some fields replaced and a new CRC. The offsets are unchanged."""
        return assemble(
            self.payload[BODY_START:] if body is None else body,
            self.magic if magic is None else magic,
            self.attributes if attributes is None else attributes,
            self.record_count if record_count is None else record_count,
            self.base_timestamp if base_timestamp is None else base_timestamp,
            self.max_timestamp if max_timestamp is None else max_timestamp,
            self.producer_id if producer_id is None else producer_id,
            self.producer_epoch if producer_epoch is None else producer_epoch,
            self.base_sequence if base_sequence is None else base_sequence,
            self.last_offset_delta,
            self.base_offset,
            self.leader_epoch,
        )


_EMPTY: Body = (0, None, None, None, 0)


def encode_body(magic: int, body: Body, count: int) -> bytes:
    """Encode columns in the layout of `magic`."""
    if magic == MAGIC_COLUMNAR:
        return batch_columnar.encode_body(body, count)
    return batch_v2.encode_body(body, count)


def decode_payload(
    payload: bytes,
    magic: int,
    attributes: int,
    count: int,
    last_offset_delta: int,
    fields: frozenset[str] | None = None,
) -> Body:
    """Decode and validate a batch's body into columns. For `fields`, see `batch_columnar.decode_body`."""
    data: bytes | memoryview
    if not count and len(payload) == BODY_START:
        return _EMPTY
    if magic == MAGIC_COLUMNAR and not attributes & CODEC_MASK:
        data = payload[BODY_START:] if len(payload) <= _COPY_BYTES_MAX else memoryview(payload)[BODY_START:]
        return batch_columnar.decode_body(data, count, last_offset_delta, fields)
    data = _plain_body(payload, attributes)
    if magic == MAGIC_COLUMNAR:
        return batch_columnar.decode_body(data, count, last_offset_delta, fields)
    return batch_v2.decode_body(data, count, last_offset_delta)


def _plain_body(payload: bytes, attributes: int) -> bytes:
    """Return the part of a batch's payload that follows the header, decompressed if `attributes` names a codec."""
    codec = attributes & CODEC_MASK
    if not codec:
        return payload[BODY_START:]
    return decompress(Codec(codec), memoryview(payload)[BODY_START:])


def decode_records(
    payload: bytes,
    magic: int,
    attributes: int,
    base_offset: int,
    last_offset_delta: int,
    base_timestamp: int,
    max_timestamp: int,
    count: int,
    topic: str,
    partition: int,
    start_offset: int,
) -> list[Record]:
    """Decode the records at or after `start_offset`."""
    if count == 1 and magic == MAGIC_COLUMNAR and not attributes & CODEC_MASK:
        # Fast path for a single record whose columns each hold one constant. Anything else takes the general
        # path, which also reports errors.
        try:
            delta, key, value, headers, offset = decode_columns(payload[BODY_START:])
            if (
                type(delta) is int
                and type(offset) is int
                and type(key) is not list
                and type(value) is not list
                and 0 <= offset <= last_offset_delta
                and (headers is None or len(headers) == 1)
            ):
                offset += base_offset
                if offset < start_offset:
                    return []
                timestamp = max_timestamp if attributes & LOG_APPEND_TIME else base_timestamp + delta
                if headers is None:
                    return [Record(topic, partition, offset, timestamp, key, value)]
                return [Record(topic, partition, offset, timestamp, key, value, headers[0])]
        except DECODE_ERRORS:
            pass
    append_time = max_timestamp if attributes & LOG_APPEND_TIME else None
    if speedups is not None and magic == MAGIC_COLUMNAR and count:
        if attributes & CODEC_MASK:
            payload = payload[:BODY_START] + _plain_body(payload, attributes)
            attributes = attributes & ~CODEC_MASK
        records: list[Record] | None = speedups.decode_columnar(
            payload,
            BODY_START,
            count,
            last_offset_delta,
            topic,
            partition,
            base_offset,
            base_timestamp,
            append_time,
            start_offset,
        )
        if records is not None:
            return records
    body = decode_payload(payload, magic, attributes, count, last_offset_delta)
    return _map_records(body, topic, partition, base_offset, base_timestamp, count, append_time, start_offset)


def _map_records(
    body: Body,
    topic: str,
    partition: int,
    base_offset: int,
    base_timestamp: int,
    count: int,
    append_time: int | None,
    start_offset: int,
) -> list[Record]:
    """Build the `Record` objects at or after `start_offset` from a batch's decoded columns.

    A single `map` over the columns does this, so that the loop runs in C.
    """
    timestamps, keys, values, headers, offsets = body
    skip = 0
    if start_offset > base_offset:
        wanted = start_offset - base_offset
        if isinstance(offsets, list):
            skip = bisect_left(offsets, wanted)
        else:
            skip = max(0, wanted - offsets)
        if skip >= count:
            return []
    times: Iterable[int]
    if append_time is not None:
        times = repeat(append_time)
    elif isinstance(timestamps, list):
        times = map(base_timestamp.__add__, timestamps[skip:] if skip else timestamps)
    else:
        times = repeat(base_timestamp + timestamps)
    numbers: Iterable[int]
    if isinstance(offsets, list):
        numbers = map(base_offset.__add__, offsets[skip:] if skip else offsets)
    else:
        first = base_offset + offsets
        numbers = range(first + skip, first + count)
    key_column = (keys[skip:] if skip else keys) if isinstance(keys, list) else repeat(keys)
    value_column = (values[skip:] if skip else values) if isinstance(values, list) else repeat(values)
    if headers is None:
        return list(map(Record, repeat(topic), repeat(partition), numbers, times, key_column, value_column))
    header_column = headers[skip:] if len(headers) == count else repeat(headers[0])
    return list(
        map(Record, repeat(topic), repeat(partition), numbers, times, key_column, value_column, header_column)
    )


def assemble(
    body: bytes,
    magic: int,
    attributes: int,
    record_count: int,
    base_timestamp: int,
    max_timestamp: int,
    producer_id: int,
    producer_epoch: int,
    base_sequence: int,
    last_offset_delta: int = 0,
    base_offset: int = 0,
    leader_epoch: int = NO_LEADER_EPOCH,
) -> Batch:
    """Combine header fields and a body into a batch, and compute its CRC."""
    try:
        payload = (
            pack_payload_header(
                attributes,
                last_offset_delta,
                base_timestamp,
                max_timestamp,
                producer_id,
                producer_epoch,
                base_sequence,
                record_count,
            )
            + body
        )
    except struct_error as error:
        raise InvalidRecordError(
            f"a field of a batch is out of range: {error}",
            base_timestamp=base_timestamp,
            max_timestamp=max_timestamp,
            producer_id=producer_id,
            last_offset_delta=last_offset_delta,
        ) from error
    return Batch(
        base_offset,
        leader_epoch,
        magic,
        crc32c(payload),
        attributes,
        last_offset_delta,
        base_timestamp,
        max_timestamp,
        producer_id,
        producer_epoch,
        base_sequence,
        record_count,
        len(payload) + CRC_START,
        payload,
    )
