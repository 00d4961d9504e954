"""The 61-byte header of a record batch: its layout, its flags and its validation.

Storage, replication, idempotence and transactions work with the header and do not decode the body. See
`batch` for a diagram.

Invariants of a `BatchHeader` returned by `parse_header`, and of every `Batch`:
 1. The length field, the magic and the codec number are valid.
 2. 0 <= record_count <= last_offset_delta + 1, and 0 <= base_offset.

Sources: KIP-98, KIP-534; Kafka DefaultRecordBatch.
"""

from struct import Struct
from struct import error as struct_error
from typing import NoReturn

import msgspec
from google_crc32c import value as crc32c

from streamlog.errors import CorruptRecordError, InvalidRecordError
from streamlog.format.compression import Codec


class HeaderField(msgspec.Struct, frozen=True, gc=False):
    """One field of the header. `code` is its struct format code."""

    name: str
    code: str
    meaning: str


HEADER_LAYOUT = (
    HeaderField("base_offset", "q", "offset of the first record; set by the leader, not covered by the CRC"),
    HeaderField("length", "i", "number of bytes after this field"),
    HeaderField(
        "leader_epoch",
        "i",
        "epoch of the leader that appended the batch; set by the leader, not covered by the CRC",
    ),
    HeaderField("magic", "B", "body layout: 2 = Kafka's record format, 0x53 = columnar"),
    HeaderField("crc", "I", "CRC-32C of all bytes after this field"),
    HeaderField(
        "attributes", "H", "bits 0-2 codec, 3 LogAppendTime, 4 transactional, 5 control, 6 delete horizon"
    ),
    HeaderField("last_offset_delta", "i", "last offset minus base offset; preserved by compaction"),
    HeaderField(
        "base_timestamp", "q", "base of the timestamp deltas; also the delete horizon if bit 6 is set"
    ),
    HeaderField(
        "max_timestamp", "q", "largest record timestamp; the timestamp of every record if bit 3 is set"
    ),
    HeaderField("producer_id", "q", "-1 without idempotence"),
    HeaderField("producer_epoch", "h", "-1 without idempotence"),
    HeaderField("base_sequence", "i", "sequence number of the first record, -1 without idempotence"),
    HeaderField("record_count", "i", "number of records in the body"),
)
_CODES = "".join(field.code for field in HEADER_LAYOUT)
_HEADER = Struct(">" + _CODES)
PREFIX_FIELDS = 5  # not covered by the CRC
_PREFIX = Struct(">" + _CODES[:PREFIX_FIELDS])
_PAYLOAD_HEADER = Struct(">" + _CODES[PREFIX_FIELDS:])
_READ_HEADER = Struct(">qi4xBIHiqq14xi")  # the fields a reader needs: skipping the others saves 60 ns
unpack_header = _HEADER.unpack_from
pack_prefix = _PREFIX.pack
pack_payload_header = _PAYLOAD_HEADER.pack
unpack_read_header = _READ_HEADER.unpack_from

HEADER_BYTES = _HEADER.size
CRC_START = _PREFIX.size
BODY_START = _PAYLOAD_HEADER.size  # within the payload
LENGTH_END = 12  # the length field counts the bytes after itself
LENGTH_OVER_PAYLOAD = CRC_START - LENGTH_END

MAGIC_V2 = 2
MAGIC_COLUMNAR = 0x53

NO_PRODUCER_ID = -1
NO_PRODUCER_EPOCH = -1
NO_SEQUENCE = -1
SEQUENCE_MASK = 0x7FFFFFFF  # sequence numbers count records and wrap around
NO_TIMESTAMP = -1
NO_LEADER_EPOCH = -1

CODEC_MASK = 0x07
LOG_APPEND_TIME = 0x08
TRANSACTIONAL = 0x10
CONTROL = 0x20
DELETE_HORIZON = 0x40


class BatchHeader(msgspec.Struct, frozen=True, gc=False):
    """The parsed header of a record batch.

    Its length, magic, codec and counts are valid, but its CRC was not checked.
    """

    base_offset: int
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    base_timestamp: int
    max_timestamp: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    record_count: int
    size_bytes: int  # of the whole batch

    @property
    def last_offset(self) -> int:
        return self.base_offset + self.last_offset_delta

    @property
    def next_offset(self) -> int:
        return self.base_offset + self.last_offset_delta + 1

    @property
    def codec(self) -> Codec:
        return Codec(self.attributes & CODEC_MASK)

    @property
    def is_log_append_time(self) -> bool:
        return self.attributes & LOG_APPEND_TIME != 0

    @property
    def is_transactional(self) -> bool:
        return self.attributes & TRANSACTIONAL != 0

    @property
    def is_control(self) -> bool:
        return self.attributes & CONTROL != 0

    @property
    def delete_horizon_ms(self) -> int | None:
        """The time when this batch's tombstones and markers expire (KIP-534), or None if not yet set."""
        return self.base_timestamp if self.attributes & DELETE_HORIZON else None

    @property
    def has_producer(self) -> bool:
        return self.producer_id >= 0

    @property
    def last_sequence(self) -> int:
        """The last record's sequence number, or -1 if there is none. It wraps from 2**31 - 1 to 0."""
        if self.base_sequence < 0:
            return NO_SEQUENCE
        return (self.base_sequence + self.last_offset_delta) & SEQUENCE_MASK

    def __repr__(self) -> str:
        layout = "v2" if self.magic == MAGIC_V2 else "columnar"
        producer = (
            f" producer={self.producer_id}/{self.producer_epoch}/{self.base_sequence}"
            if self.has_producer
            else ""
        )
        flags = "".join(
            f" {name}"
            for name, bit in (
                ("transactional", TRANSACTIONAL),
                ("control", CONTROL),
                ("log_append_time", LOG_APPEND_TIME),
            )
            if self.attributes & bit
        )
        return (
            f"<{type(self).__name__} [{self.base_offset}, {self.next_offset}) {layout} "
            f"epoch={self.leader_epoch} records={self.record_count} bytes={self.size_bytes}{producer}{flags}>"
        )


def parse_header(data: bytes | memoryview, position: int = 0) -> BatchHeader:
    """Parse the header of the batch at `position`. The body is not read and need not be present.

    Everything but the CRC is validated. The next batch, if any, starts at position + size_bytes.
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
    check_fields(base_offset, length, magic, attributes, last_offset_delta, record_count)
    return BatchHeader(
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
    )


def check_fields(
    base_offset: int, length: int, magic: int, attributes: int, last_offset_delta: int, record_count: int
) -> None:
    """Raise the error for an invalid field of a batch header.

    The error is CorruptRecordError for the length or magic, and InvalidRecordError for the other fields.
    """
    if length < HEADER_BYTES - LENGTH_END:
        raise CorruptRecordError(
            f"the batch at offset {base_offset} declares a length of {length} bytes, which is too short for "
            "its header",
            offset=base_offset,
            length=length,
        )
    if magic not in (MAGIC_V2, MAGIC_COLUMNAR):
        raise CorruptRecordError(
            f"the batch at offset {base_offset} has unknown magic {magic}: expected {MAGIC_V2} or "
            f"{MAGIC_COLUMNAR}",
            offset=base_offset,
            magic=magic,
        )
    if base_offset < 0 or last_offset_delta < 0 or not 0 <= record_count <= last_offset_delta + 1:
        raise InvalidRecordError(
            f"the batch at offset {base_offset} has an invalid header: {record_count} records with a last "
            f"offset delta of {last_offset_delta}",
            offset=base_offset,
            record_count=record_count,
            last_offset_delta=last_offset_delta,
        )
    if attributes & CODEC_MASK > Codec.ZSTD:
        raise InvalidRecordError(
            f"the batch at offset {base_offset} has unknown compression codec {attributes & CODEC_MASK}",
            offset=base_offset,
            codec=attributes & CODEC_MASK,
        )


def reject_short(size_bytes: int) -> NoReturn:
    raise CorruptRecordError(
        f"the batch is truncated: it has {size_bytes} bytes, but the header alone needs {HEADER_BYTES}",
        size_bytes=size_bytes,
    )


def reject_batch(data: bytes | memoryview, position: int, check_crc: bool) -> NoReturn:
    """Raise the specific error for a batch that failed validation: size first, then CRC, then fields."""
    base_offset, length, _, magic, crc, attributes, last_offset_delta, _, _, _, _, _, count = unpack_header(
        data, position
    )
    size_bytes = len(data) - position
    if length + LENGTH_END != size_bytes:
        raise CorruptRecordError(
            f"the batch at offset {base_offset} declares {length + LENGTH_END} bytes, but has {size_bytes}",
            offset=base_offset,
            expected=length + LENGTH_END,
            actual=size_bytes,
        )
    if magic in (MAGIC_V2, MAGIC_COLUMNAR) and check_crc:
        actual = crc32c(bytes(data[position + CRC_START :]))
        if actual != crc:
            raise CorruptRecordError(
                f"CRC mismatch in the batch at offset {base_offset}: stored {crc:#010x}, computed "
                f"{actual:#010x}",
                offset=base_offset,
                expected=crc,
                actual=actual,
            )
    check_fields(base_offset, length, magic, attributes, last_offset_delta, count)
    # Not reached.
    raise CorruptRecordError(f"the batch at offset {base_offset} is not valid", offset=base_offset)
