"""Record batches: Kafka's 61-byte header, followed by a body in one of two layouts selected by `magic`.

    0        8       12      16 17   21                          61
    | base   | length| leader|m | crc | attributes ... count    | body                              |
    | offset |       | epoch |  |     |<------------ payload: what the CRC-32C covers ------------>|
    |<--- set by the leader --->|

    magic 2      body = Kafka's records (batch_v2), byte for byte as Kafka clients write them
    magic 0x53   body = columns in msgpack (batch_columnar), for in-process producers

`HEADER_LAYOUT` describes the header's fields. A batch is encoded once, which is called sealing, and decoded
once, by `records`. In between only its header is read. The fields that the leader assigns (offset and epoch)
are not covered by the CRC.

Invariants of a `Batch`, guaranteed by `parse_batch` and the `seal_*` functions:
 1. Its sizes, magic, codec number and counts are valid. Its CRC is correct, unless the caller skipped that
    check.
 2. 0 <= record_count <= last_offset_delta + 1. A compacted batch may have gaps or no records at all, but it
    keeps its offset range.
 3. The body is not read until `records`, `columns` or a conversion is called. These raise InvalidRecordError
    if it is malformed. Bytes that contradict their header or CRC raise CorruptRecordError.
 4. A record's timestamp is base_timestamp plus its delta, or max_timestamp with LogAppendTime. With a delete
    horizon (KIP-534), base_timestamp holds the horizon, so the deltas may be negative.
 5. Conversion between layouts preserves every record, and every header field except magic, size and CRC.

Speed (CPython 3.11, 16-byte keys, 100-byte values; benchmarks/micro_batch.py):

    layout     seal      parse + records
    columnar   29 ns     110 ns                   per record, in a batch of 1000
    v2         270 ns    1000 ns
    columnar   0.9 us    1.0 us                   a batch of one record
    v2         1.1 us    3.6 us

Sources: KIP-98, KIP-82, KIP-534; Kafka DefaultRecordBatch, MemoryRecords.filterTo.
Not implemented: message formats 0 and 1; several batches in one `bytes` (split them with `parse_header`).
"""

from collections.abc import Sequence
from functools import lru_cache
from struct import error as struct_error

from google_crc32c import value as crc32c

from streamlog._native import speedups
from streamlog.errors import CorruptRecordError
from streamlog.format import batch_columnar, batch_v2
from streamlog.format.batch_columnar import DECODE_ERRORS, Body, Headers, decode_single, encode_columns
from streamlog.format.batch_header import (
    BODY_START,
    CODEC_MASK,
    CONTROL,
    CRC_START,
    HEADER_BYTES,
    HEADER_LAYOUT,
    LENGTH_END,
    LENGTH_OVER_PAYLOAD,
    MAGIC_COLUMNAR,
    MAGIC_V2,
    NO_LEADER_EPOCH,
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    NO_TIMESTAMP,
    TRANSACTIONAL,
    BatchHeader,
    parse_header,
    reject_batch,
    reject_short,
    unpack_header,
    unpack_read_header,
)
from streamlog.format.batch_sealed import Batch, Columns, assemble, decode_records
from streamlog.format.batch_v2 import ControlRecord, ControlType
from streamlog.format.compression import Codec, compress, readable_codec
from streamlog.format.single_record_batches import single_columns_of, single_records_of
from streamlog.record import Record

__all__ = [
    "CRC_START",
    "HEADER_BYTES",
    "HEADER_LAYOUT",
    "MAGIC_COLUMNAR",
    "MAGIC_V2",
    "NO_TIMESTAMP",
    "Batch",
    "BatchHeader",
    "Codec",
    "Columns",
    "ControlRecord",
    "ControlType",
    "control_batch",
    "parse_batch",
    "parse_header",
    "records_of",
    "seal_columnar",
    "seal_entries",
    "seal_one",
    "seal_v2_columns",
    "single_columns_of",
    "single_record_of",
    "single_records_of",
]


# Reading


def parse_batch(data: bytes | memoryview, *, check_crc: bool = True, position: int = 0) -> Batch:
    """Parse the single batch that fills data[position:], without decoding its body.

    Raises CorruptRecordError (size, magic, CRC) or InvalidRecordError (invalid counts or codec).
    """
    try:
        (
            base_offset,
            length,
            leader_epoch,
            magic,
            crc,
            attributes,
            last_offset_delta,
            base_timestamp,
            max_timestamp,
            producer_id,
            producer_epoch,
            base_sequence,
            record_count,
        ) = unpack_header(data, position)
    except struct_error:
        reject_short(len(data) - position)
    payload = data[position + CRC_START :]
    if type(payload) is not bytes:
        payload = bytes(payload)
    if (
        length != len(payload) + LENGTH_OVER_PAYLOAD
        or (magic != MAGIC_COLUMNAR and magic != MAGIC_V2)
        or attributes & CODEC_MASK > 4
        or not -1 < record_count <= last_offset_delta + 1
        or last_offset_delta < 0
        or base_offset < 0
        or (check_crc and crc32c(payload) != crc)
    ):
        reject_batch(data, position, check_crc)
    return Batch(
        base_offset,
        leader_epoch,
        magic,
        crc,
        attributes,
        last_offset_delta,
        base_timestamp,
        max_timestamp,
        producer_id,
        producer_epoch,
        base_sequence,
        record_count,
        length + LENGTH_END,
        payload,
    )


def records_of(
    data: bytes | memoryview,
    topic: str,
    partition: int,
    start_offset: int = 0,
    check_crc: bool = True,
    position: int = 0,
    last_offset: int = -1,
) -> list[Record]:
    """Decode the records of the single batch that fills data[position:], without building a Batch.

    `position` skips the prefix of a stored value; a memoryview is copied once. `last_offset` is the offset at
    which the batch must end, if the caller knows it. This is checked separately because the CRC does not
    cover the base offset.
    """
    try:
        (
            base_offset,
            length,
            magic,
            crc,
            attributes,
            last_offset_delta,
            base_timestamp,
            max_timestamp,
            record_count,
        ) = unpack_read_header(data, position)
    except struct_error:
        reject_short(len(data) - position)
    payload = data[position + CRC_START :]
    if type(payload) is not bytes:
        payload = bytes(payload)
    if (
        length != len(payload) + LENGTH_OVER_PAYLOAD
        or (magic != MAGIC_COLUMNAR and magic != MAGIC_V2)
        or attributes & CODEC_MASK > 4
        or not -1 < record_count <= last_offset_delta + 1
        or last_offset_delta < 0
        or base_offset < 0
        or (check_crc and crc32c(payload) != crc)
    ):
        reject_batch(data, position, check_crc)
    if last_offset >= 0 and base_offset + last_offset_delta != last_offset:
        raise CorruptRecordError(
            f"the batch ends at offset {base_offset + last_offset_delta}, but its key has offset "
            f"{last_offset}",
            offset=base_offset,
        )
    return decode_records(
        payload,
        magic,
        attributes,
        base_offset,
        last_offset_delta,
        base_timestamp,
        max_timestamp,
        record_count,
        topic,
        partition,
        start_offset,
    )


def single_record_of(
    data: bytes | memoryview, topic: str, partition: int, last_offset: int, check_crc: bool, position: int
) -> Record | None:
    """Decode an uncompressed columnar batch with one record and no flags.

    This is the fast path for unbatched records, and takes half the time of `records_of`. It returns None for
    any other batch, including a corrupt one, and the caller then falls back to `records_of`.
    """
    if len(data) - position <= HEADER_BYTES:
        return None
    base_offset, length, magic, crc, attributes, delta, base_timestamp, _, count = unpack_read_header(
        data, position
    )
    if count != 1 or magic != MAGIC_COLUMNAR or attributes or delta or base_offset != last_offset:
        return None
    payload = bytes(data[position + CRC_START :])
    if length != len(payload) + LENGTH_OVER_PAYLOAD or (check_crc and crc32c(payload) != crc):
        return None
    try:
        time, key, value, headers, zero = decode_single(payload[BODY_START:])
    except DECODE_ERRORS:
        return None
    if zero:
        return None
    if headers is None:
        return Record(topic, partition, base_offset, base_timestamp + time, key, value)
    if len(headers) != 1:
        return None
    return Record(topic, partition, base_offset, base_timestamp + time, key, value, headers[0])


# Sealing


def seal_columnar(
    keys: Sequence[bytes | None] | None,
    values: Sequence[bytes | None],
    *,
    headers: Sequence[Headers] | None = None,
    timestamps: int | Sequence[int],
    offsets: Sequence[int] | None = None,
    codec: Codec = Codec.NONE,
    level: int | None = None,
    producer_id: int = NO_PRODUCER_ID,
    producer_epoch: int = NO_PRODUCER_EPOCH,
    base_sequence: int = NO_SEQUENCE,
    transactional: bool = False,
) -> Batch:
    """Encode columns as a batch at offset 0 with no leader epoch. The leader assigns both later.

    An empty batch still occupies one offset.

    Args:
        keys: The keys, or None if no record has one. The caller has checked that all keys and values are
            bytes or None.
        headers: A tuple of (str, bytes | None) pairs per record, or None if no record has headers.
        timestamps: One timestamp for all records, or one per record.
        offsets: Strictly increasing deltas from the base offset, or None if there are no gaps.
    """
    attributes = TRANSACTIONAL if transactional else 0
    count = len(values)
    if count == 1 and not codec and offsets is None:
        timestamp = timestamps if type(timestamps) is int else timestamps[0]  # type: ignore[index]
        producer = producer_id, producer_epoch, base_sequence
        return seal_one(
            None if keys is None else keys[0], values[0], headers, timestamp, attributes, *producer
        )
    found = None
    if speedups is not None and headers is None and offsets is None:
        if not codec:
            header = attributes, producer_id, producer_epoch, base_sequence
            if (sealed := _sealed(keys, values, timestamps, *header)) is not None:
                return sealed
        found = speedups.encode_columnar(keys, values, timestamps)
    if found is not None:
        data, base_timestamp, max_timestamp = found
        last_delta = count - 1
    else:
        body, base_timestamp, max_timestamp, last_delta = _body_of(keys, values, headers, timestamps, offsets)
        data = batch_columnar.encode_body(body, count)
    if codec and count:
        codec = readable_codec(codec, data)
        attributes |= codec
        data = compress(codec, data, level)
    return assemble(
        data,
        MAGIC_COLUMNAR,
        attributes,
        count,
        base_timestamp,
        max_timestamp,
        producer_id,
        producer_epoch,
        base_sequence,
        last_delta,
    )


def seal_one(
    key: bytes | None,
    value: bytes | None,
    headers: Sequence[Headers] | None,
    timestamp: int,
    attributes: int = 0,
    producer_id: int = NO_PRODUCER_ID,
    producer_epoch: int = NO_PRODUCER_EPOCH,
    base_sequence: int = NO_SEQUENCE,
) -> Batch:
    """Encode a single record as an uncompressed batch in the columnar layout. This is faster than the general encoder.

    `headers` is a one-element list of the record's headers, or None.
    """
    body = encode_columns((0, key, value, headers if headers and headers[0] else None, 0))
    producer = producer_id, producer_epoch, base_sequence
    return assemble(body, MAGIC_COLUMNAR, attributes, 1, timestamp, timestamp, *producer)


def _sealed(keys: object, values: Sequence[bytes | None], timestamps: object, *header: int) -> Batch | None:
    """Encode columns as an uncompressed batch with the C extension.

    Return None if the Python encoder must be used instead.
    """
    found = speedups.encode_columnar(keys, values, timestamps, *header)  # type: ignore[union-attr]
    if found is None:
        return None
    payload, base_timestamp, max_timestamp = found
    attributes, producer_id, producer_epoch, base_sequence = header
    count = len(values)
    return Batch(
        0,
        NO_LEADER_EPOCH,
        MAGIC_COLUMNAR,
        crc32c(payload),
        attributes,
        count - 1,
        base_timestamp,
        max_timestamp,
        producer_id,
        producer_epoch,
        base_sequence,
        count,
        len(payload) + CRC_START,
        payload,
    )


def seal_v2_columns(
    keys: Sequence[bytes | None] | None,
    values: Sequence[bytes | None],
    *,
    headers: Sequence[Headers] | None = None,
    timestamps: int | Sequence[int],
    offsets: Sequence[int] | None = None,
    codec: Codec = Codec.NONE,
    level: int | None = None,
    producer_id: int = NO_PRODUCER_ID,
    producer_epoch: int = NO_PRODUCER_EPOCH,
    base_sequence: int = NO_SEQUENCE,
    transactional: bool = False,
    control: bool = False,
) -> Batch:
    """Encode columns as a batch in Kafka's record format (magic 2). The arguments are those of `seal_columnar`."""
    count = len(values)
    if count == 1 and offsets is None:
        base_timestamp = max_timestamp = timestamps if isinstance(timestamps, int) else timestamps[0]
        last_delta = 0
        key = None if keys is None else keys[0]
        data = batch_v2.encode_single(0, 0, key, values[0], headers[0] if headers else ())
    else:
        body, base_timestamp, max_timestamp, last_delta = _body_of(keys, values, headers, timestamps, offsets)
        data = batch_v2.encode_body(body, count)
    if codec and count:
        codec = readable_codec(codec, data)
        data = compress(codec, data, level)
    return assemble(
        data,
        MAGIC_V2,
        (codec if count else 0) | (TRANSACTIONAL if transactional else 0) | (CONTROL if control else 0),
        count,
        base_timestamp,
        max_timestamp,
        producer_id,
        producer_epoch,
        base_sequence,
        last_delta,
    )


def seal_entries(keys: Sequence[bytes], values: Sequence[bytes | None], timestamp: int) -> Batch:
    """Encode a group or transaction coordinator's key-value pairs as a batch in Kafka's layout."""
    count = len(values)
    if count == 1:
        body = batch_v2.encode_entry(keys[0], values[0])
    else:
        body = batch_v2.encode_body((0, list(keys), list(values), None, 0), count)
    return assemble(body, MAGIC_V2, 0, count, timestamp, timestamp, -1, -1, NO_SEQUENCE, count - 1)


def control_batch(
    kind: ControlType,
    *,
    producer_id: int,
    producer_epoch: int,
    timestamp: int,
    coordinator_epoch: int = 0,
) -> Batch:
    """Build a transaction marker: one control record, which takes one offset and has no sequence number."""
    return assemble(
        _marker_body(kind, coordinator_epoch),
        MAGIC_V2,
        TRANSACTIONAL | CONTROL,
        1,
        timestamp,
        timestamp,
        producer_id,
        producer_epoch,
        NO_SEQUENCE,
    )


@lru_cache(64)
def _marker_body(kind: ControlType, coordinator_epoch: int) -> bytes:
    return batch_v2.encode_entry(*batch_v2.encode_control(kind, coordinator_epoch))


def _body_of(
    keys: Sequence[bytes | None] | None,
    values: Sequence[bytes | None],
    headers: Sequence[Headers] | None,
    timestamps: int | Sequence[int],
    offsets: Sequence[int] | None,
) -> tuple[Body, int, int, int]:
    """Validate the columns of a new batch, and convert its timestamps to deltas from the first one.

    Return the columns as a `Body`, the base timestamp, the largest timestamp and the last offset delta.
    """
    count = len(values)
    deltas: int | list[int]
    if isinstance(timestamps, int):
        base_timestamp = max_timestamp = timestamps
        deltas = 0
    elif not timestamps:
        base_timestamp = max_timestamp = NO_TIMESTAMP
        deltas = []
    elif timestamps[0] == timestamps[-1] and timestamps.count(timestamps[0]) == len(timestamps) == count:
        base_timestamp = max_timestamp = timestamps[0]
        deltas = 0
    else:
        base_timestamp = timestamps[0]
        max_timestamp = max(timestamps)
        deltas = [timestamp - base_timestamp for timestamp in timestamps]
    body: Body = (
        deltas,
        None if keys is None else keys if isinstance(keys, list) else list(keys),
        values if isinstance(values, list) else list(values),
        headers if headers is None or isinstance(headers, list) else list(headers),
        0 if offsets is None else list(offsets),
    )
    last_offset_delta = max(count - 1, 0) if not offsets else offsets[-1]
    batch_columnar.check_body(body, count, last_offset_delta)
    return body, base_timestamp, max_timestamp, last_offset_delta
