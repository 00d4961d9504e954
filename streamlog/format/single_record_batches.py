"""Bulk decoding of runs of consecutive single-record batches. Each step processes the whole run in C.

    stored values --> one buffer --> compare header columns --> check CRCs --> keys, values --> Records

A producer that waits for each acknowledgment writes one batch per record. Decoding such a batch takes a dozen
interpreted steps, but a run of a few hundred needs these steps only once. There are two strategies, and the
first is used where possible:

    alike     All batches have the same size and the same framing bytes (lengths, types). Keys and values
              are then at fixed positions, and one struct extracts them, in either layout.
    general   One struct unpacks the headers, and msgpack decodes each columnar body, which may be compressed.

Time per record (CPython 3.11, 16-byte keys, 100-byte values, a run of 256): 0.4 us with the "alike" strategy,
0.9 us with the "general" one, and 1.0 us with `batch.single_record_of` in a loop.

Invariants:
 1. `single_records_of` returns the same records as `batch.records_of` does for each value, or None if a batch
    does not qualify or is corrupt. It never reports an error; the caller finds that by decoding the batches
    individually. The same applies to `single_columns_of`.
 2. Every batch gets every check: size, magic, attributes, counts, offset, and the types and lengths in the
    body. In the "alike" strategy, one combined CRC covers the run. It detects a single corrupt payload as
    reliably as that batch's own CRC would. Several corrupt payloads go unnoticed with probability 2**-32.
"""

from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import repeat
from operator import add
from struct import Struct
from typing import Any, Final, NamedTuple

import msgspec
from google_crc32c import value as crc32c

from streamlog.errors import InvalidRecordError
from streamlog.format import batch_v2
from streamlog.format.batch_columnar import DECODE_ERRORS, Headers, decode_single, encode_columns
from streamlog.format.batch_header import (
    CODEC_MASK,
    CRC_START,
    HEADER_BYTES,
    LENGTH_END,
    LOG_APPEND_TIME,
    MAGIC_COLUMNAR,
    MAGIC_V2,
    TRANSACTIONAL,
)
from streamlog.format.compression import Codec, try_decompress
from streamlog.record import Record

RUN_RECORDS: Final = 256
"""The number of consecutive single-record batches that one `struct` call unpacks. Fewer cost more per record."""

# Byte positions in the header.
_LENGTH: Final = 8
_MAGIC: Final = 16
_CRC: Final = 17
_ATTRIBUTES_LOW: Final = 22
_CONSTANTS: Final = (  # bytes that are the same in the header of every single-record batch
    *((21, 0), (23, 0), (24, 0), (25, 0), (26, 0)),  # attributes (high byte), last offset delta
    *((57, 0), (58, 0), (59, 0), (60, 1)),  # record count
)

_HEAD: Final = "qi5xI6x"  # base offset, length, CRC
_HEAD_BYTES: Final = 27  # the size of _HEAD
_CREATE_TIME: Final = "q8x"  # the base timestamp, which is that of the only record
_APPEND_TIME: Final = "8xq"  # max timestamp
_HEAD_REST_BYTES: Final = 18  # producer, epoch, sequence, record count
_STRUCTS_MAX: Final = 32

_pack_length: Final = Struct(">i").pack


class _FieldPositions(msgspec.Struct, frozen=True, gc=False):
    """The positions of the key and value in the body of a single-record batch."""

    key_start: int
    key_end: int
    value_start: int
    value_end: int
    has_key: bool
    has_value: bool


class SingleColumns(NamedTuple):
    """The records of consecutive single-record batches, as columns. A column is None if no record has that field."""

    timestamps: Sequence[int]
    keys: Sequence[bytes | None] | None
    values: Sequence[bytes | None] | None
    headers: Sequence[Headers] | None


def single_records_of(
    values: Sequence[bytes | memoryview],
    sizes: list[int],
    topic: str,
    partition: int,
    first_offset: int,
    check_crc: bool,
    position: int,
) -> list[Record] | None:
    """Decode single-record batches at consecutive offsets, starting at `first_offset`.

    `values` are the stored LMDB values, one per batch. `sizes` has the length of each, and `position` is
    where the batch starts in each. Return None if any batch does not qualify or is corrupt.
    """
    columns = single_columns_of(values, sizes, first_offset, check_crc, position)
    if columns is None:
        return None
    times, keys, contents, headers = columns
    fields: list[Iterable[Any]] = [
        repeat(topic),
        repeat(partition),
        range(first_offset, first_offset + len(values)),
        times,
        repeat(None) if keys is None else keys,
        repeat(None) if contents is None else contents,
    ]
    if headers is not None:
        fields.append(headers)
    return list(map(Record, *fields))


def single_columns_of(
    values: Sequence[bytes | memoryview],
    sizes: list[int],
    first_offset: int,
    check_crc: bool,
    position: int,
) -> SingleColumns | None:
    """Decode single-record batches at consecutive offsets into columns.

    Return None if a batch does not qualify or is corrupt. The arguments are those of `single_records_of`.
    """
    size = sizes[0]
    if min(sizes) <= position + HEADER_BYTES:
        return None
    if sizes.count(size) == len(sizes):
        joined = b"".join(values)
        positions = _field_positions(joined[position + _MAGIC], joined[position + HEADER_BYTES : size])
        if positions is not None and _are_alike(joined, size, position, positions):
            return _take_alike(joined, size, first_offset, check_crc, position, positions)
    return _general(values, sizes, first_offset, check_crc, position)


# The alike strategy


def _field_positions(magic: int, body: bytes) -> _FieldPositions | None:
    """Return the byte positions of the key and the value in the body of a single-record batch.

    Return None if the record has headers or nonzero deltas, or is not encoded exactly as streamlog would encode it.
    """
    try:
        if magic == MAGIC_COLUMNAR:
            key, value = decode_single(body)[1:3]
            again = encode_columns((0, key, value, None, 0))
            value_end = len(body) - 2
            marks = len(encode_columns(value)) - len(value or b"")
        elif magic == MAGIC_V2:
            columns = batch_v2.decode_body(body, 1, 0)
            key, value = columns[1][0], columns[2][0]  # type: ignore[index,assignment]
            again = batch_v2.encode_single(0, 0, key, value, ())
            value_end = len(body) - 1
            marks = len(batch_v2.encode_length(value))
        else:
            return None
    except (*DECODE_ERRORS, InvalidRecordError):
        return None
    if again != body:
        return None
    value_start = value_end - len(value or b"")
    key_end = value_start - marks
    key_start = key_end - len(key or b"")
    return _FieldPositions(key_start, key_end, value_start, value_end, key is not None, value is not None)


def _are_alike(joined: bytes, size: int, position: int, positions: _FieldPositions) -> bool:
    """Return whether the equally sized batches in `joined` all have their key and value at `positions`.

    That is so if they have the same magic and length, and the same body bytes around the key and the value.
    """
    count = len(joined) // size
    body = position + HEADER_BYTES
    end = size
    for start, stop in (
        (position + _LENGTH, position + _LENGTH + 4),
        (position + _MAGIC, position + _MAGIC + 1),
        (body, body + positions.key_start),
        (body + positions.key_end, body + positions.value_start),
        (body + positions.value_end, end),
    ):
        for at in range(start, stop):
            if joined[at::size].count(joined[at]) != count:
                return False
    return True


def _take_alike(
    joined: bytes,
    size: int,
    first_offset: int,
    check_crc: bool,
    position: int,
    positions: _FieldPositions,
) -> SingleColumns | None:
    count = len(joined) // size
    time = _time_code(joined, size, position)
    length = joined[position + _LENGTH : position + _LENGTH + 4]
    if time is None or length != _pack_length(size - position - LENGTH_END):
        return None
    key_start = positions.key_start
    key_end = positions.key_end
    value_start = positions.value_start
    value_end = positions.value_end
    offsets, times, keys, contents = _columns(
        f"{position}xq{_HEAD_BYTES - 8}x{time}{_HEAD_REST_BYTES + key_start}x{key_end - key_start}s"
        f"{value_start - key_end}x{value_end - value_start}s{size - position - HEADER_BYTES - value_end}x",
        joined,
        count,
    )
    if offsets != tuple(range(first_offset, first_offset + count)):
        return None
    if check_crc and not _crcs_match(joined, size, position):
        return None
    return SingleColumns(
        times, keys if positions.has_key else None, contents if positions.has_value else None, None
    )


def _crcs_match(joined: bytes, size: int, position: int) -> bool:
    """Return whether each of the equally sized batches in `joined` matches its CRC-32C.

    One CRC computation checks all the batches. That costs a third as much as one computation per batch. After a
    payload followed by its own CRC, the CRC register depends only on the sizes and on its previous state, not on the
    payload. So a single CRC over

    `payload | its CRC | zeros | payload | its CRC | zeros | ... payload | its CRC`

    has a fixed value if every payload matches its CRC, and a different one otherwise. Two or more corrupt payloads
    cancel out with a probability of 2**-32, the same risk as with one CRC over one large batch.
    """
    count = len(joined) // size
    crc_start = position + CRC_START
    stated = position + _CRC
    work = bytearray(joined)
    # Overwrite the bytes before each payload with the previous payload's CRC (little-endian) and zeros.
    for at in range(4):
        work[size + at :: size] = joined[stated + 3 - at : (count - 1) * size : size]
    zeros = bytes(count)
    for at in range(4, crc_start):
        work[at::size] = zeros
    last = (count - 1) * size + stated
    work += joined[last : last + 4][::-1]
    found: int = crc32c(bytes(memoryview(work)[crc_start:]))
    return found == _crc_of_run(size - crc_start, crc_start - 4, count)


@lru_cache(_STRUCTS_MAX)
def _crc_of_run(payload_bytes: int, zeros_between: int, count: int) -> int:
    """Return the combined CRC that `_crcs_match` expects for `count` intact batches with payloads of this size.

    It does not depend on the payloads' contents, so it is computed from payloads of zeros.
    """
    payload = bytes(payload_bytes)
    checksummed = payload + crc32c(payload).to_bytes(4, "little")
    crc: int = crc32c((checksummed + bytes(zeros_between)) * (count - 1) + checksummed)
    return crc


# The general strategy


def _general(
    values: Sequence[bytes | memoryview],
    sizes: list[int],
    first_offset: int,
    check_crc: bool,
    position: int,
) -> SingleColumns | None:
    count = len(sizes)
    crc_start = position + CRC_START
    body_start = position + HEADER_BYTES
    copies: Sequence[bytes] = list(map(bytes, values))
    heads = b"".join([copy[position:body_start] for copy in copies])
    codec = heads[_ATTRIBUTES_LOW] & CODEC_MASK
    time = _time_code(heads, HEADER_BYTES, 0, codec)
    if time is None or codec > Codec.ZSTD or heads[_MAGIC::HEADER_BYTES].count(MAGIC_COLUMNAR) != count:
        return None
    offsets, lengths, crcs, times = _columns(f"{_HEAD}{time}{_HEAD_REST_BYTES}x", heads, count)
    if (
        offsets != tuple(range(first_offset, first_offset + count))
        or list(map((position + LENGTH_END).__add__, lengths)) != sizes
        or (check_crc and crcs != tuple(map(crc32c, [copy[crc_start:] for copy in copies])))
    ):
        return None
    encoded: Iterable[bytes] = [copy[body_start:] for copy in copies]
    if codec:
        encoded = (try_decompress(codec, body) or b"" for body in encoded)  # an empty body is invalid
    try:
        bodies = list(map(decode_single, encoded))
    except DECODE_ERRORS:
        return None
    deltas, keys, contents, headers, offset_deltas = zip(*bodies, strict=True)
    if any(offset_deltas):
        return None
    if time is _CREATE_TIME and any(deltas):
        times = tuple(map(add, times, deltas))
    if headers.count(None) == count:
        return SingleColumns(times, keys, contents, None)
    if any(header is not None and len(header) != 1 for header in headers):
        return None
    column: list[Headers] = [() if header is None else header[0] for header in headers]
    return SingleColumns(times, keys, contents, column)


# Shared helpers


def _time_code(data: bytes, stride: int, position: int, codec: int = 0) -> str | None:
    """Return the `struct` format that reads the record's timestamp from each of several batch headers.

    The headers are `stride` bytes apart. Return None if they cannot be decoded together. Each must describe exactly
    one ordinary record, with this codec and the same timestamp type.
    """
    count = len(data) // stride
    for at, byte in _CONSTANTS:
        if data[position + at :: stride].count(byte) != count:
            return None
    attributes = data[position + _ATTRIBUTES_LOW :: stride]
    time_flag = attributes[0] & LOG_APPEND_TIME
    if attributes.strip(bytes((time_flag | codec, time_flag | codec | TRANSACTIONAL))):
        return None
    return _APPEND_TIME if time_flag else _CREATE_TIME


def _columns(codes: str, data: bytes, count: int) -> Iterable[Sequence[Any]]:
    """Unpack the `count` structs that fill `data` into one tuple per field."""
    if count != RUN_RECORDS:
        return zip(*_struct(codes, 1).iter_unpack(data), strict=True)
    taken = _struct(codes, RUN_RECORDS).unpack(data)
    fields = len(taken) // count
    return [taken[at::fields] for at in range(fields)]


@lru_cache(_STRUCTS_MAX)
def _struct(codes: str, times: int) -> Struct:
    return Struct(">" + codes * times)
