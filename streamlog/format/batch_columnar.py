"""The columnar body of a record batch (magic 0x53): one msgpack array of five columns.

    # | column     | msgpack                                      | if the column is constant
    0 | timestamps | int, or array of int                         | the int
    1 | keys       | nil, bin, or array of (bin or nil)           | nil or the bin
    2 | values     | nil, bin, or array of (bin or nil)           | nil or the bin
    3 | headers    | nil, or array of arrays of [str, bin or nil] | nil, or an array of one element
    4 | offsets    | int, or array of int                         | the int (for the first record)

Timestamps are relative to the base timestamp, and offsets to the base offset. A single int for the offsets
means that they are consecutive. docs/internals/storage-format.md reproduces this table, with the meaning of
each column.

A typical batch (distinct keys and values, no headers, no gaps) takes only a few bytes more than its keys and
values, and a batch of one record is five scalars. msgspec checks the types while decoding, at no measurable
cost.

A `Body` holds the same five columns as Python values. It is also used for Kafka's v2 layout (`batch_v2`).

Invariants of a `Body` returned by `decode_body`, here or in `batch_v2`:
 1. A list column has one element per record. Headers may instead have one element, shared by all records.
 2. Offsets strictly increase and are within [0, last offset delta].
 3. The record count is bounded by the size of the body or, if every column is constant, by
    CONSTANT_RECORDS_MAX. A few bytes therefore cannot claim two billion records.

Not implemented: dictionary or run-length encoding within a column (compressing the body with zstd works
better).
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from operator import ge
from typing import Any

import msgspec

from streamlog.errors import InvalidRecordError

# These aliases are evaluated at import time, because msgspec builds the decoder from them.
type Headers = tuple[tuple[str, bytes | None], ...]
type BytesColumn = bytes | list[bytes | None] | None
type IntColumn = int | list[int]
type HeadersColumn = list[Headers] | None
type Body = tuple[IntColumn, BytesColumn, BytesColumn, HeadersColumn, IntColumn]

CONSTANT_RECORDS_MAX = 1 << 20


DECODE_ERRORS = (msgspec.MsgspecError, RecursionError, UnicodeDecodeError)
encode_columns = msgspec.msgpack.Encoder().encode  # takes a Body
decode_columns: Callable[[bytes | memoryview], Body] = msgspec.msgpack.Decoder(Body).decode
_decode_bytes: Callable[[bytes], BytesColumn] = msgspec.msgpack.Decoder(BytesColumn).decode
_decode_headers: Callable[[msgspec.Raw], HeadersColumn] = msgspec.msgpack.Decoder(HeadersColumn).decode
HAS_KEY, HAS_VALUE = "has_key", "has_value"
"""Fields that can be requested instead of "key" and "value", to test only for presence."""
COPY_HEADERS = "copy_headers"
"""A pseudo-field that decodes a batch's headers only if they may mark a resent dead letter.

Otherwise the headers are skipped.
"""
COPY_PREFIX = "__streamlog.resent."
"""The prefix of the headers that mark a resent dead letter."""
PRESENT = b"1"
"""The stand-in for a non-null key or value when only "has_key" or "has_value" was requested.

A decoder may return the real bytes instead.
"""
_NIL = b"\xc0"
_SKIPPED_COLUMNS: Body = (0, None, None, None, 0)
"""The placeholders for columns that were not requested."""
SingleBody = tuple[int, bytes | None, bytes | None, list[Headers] | None, int]
decode_single: Callable[[bytes | memoryview], SingleBody] = msgspec.msgpack.Decoder(SingleBody).decode


def encode_body(body: Body, count: int) -> bytes:
    """Encode the columns of `count` records. Constant columns become scalars. Return b"" if empty."""
    if not count:
        return b""
    timestamps, keys, values, headers, offsets = body
    if isinstance(timestamps, list):
        timestamps = _collapse_ints(timestamps)
    if isinstance(offsets, list):
        offsets = _collapse_offsets(offsets)
    if isinstance(keys, list):
        keys = _collapse_bytes(keys)
    if isinstance(values, list):
        if count <= CONSTANT_RECORDS_MAX:
            values = _collapse_bytes(values)
    elif count > CONSTANT_RECORDS_MAX:
        values = [values] * count
    try:
        return encode_columns((timestamps, keys, values, _collapse_headers(headers), offsets))
    except OverflowError as error:
        raise InvalidRecordError(
            f"a record timestamp is too far from the batch's base timestamp: {error}"
        ) from error


def decode_body(
    data: bytes | memoryview, count: int, last_offset_delta: int, fields: frozenset[str] | None = None
) -> Body:
    """Decode and validate the columns of `count` records. Raises InvalidRecordError if they are invalid.

    If `fields` is given (see `streamlog.columns.FIELDS`), only those and the offsets are decoded.
    """
    try:
        body = decode_columns(data) if fields is None else _decode_some(data, fields)
    except DECODE_ERRORS as error:
        raise InvalidRecordError(f"cannot decode the body of a columnar batch: {error}") from error
    # A column that was not decoded may be a list, but its length is unknown. A list takes at least one byte
    # per record, so accept any count up to the size of the data.
    check_body(body, count, last_offset_delta, fields is not None and len(data) >= count)
    return body


def _decode_some(data: bytes | memoryview, fields: frozenset[str]) -> Body:
    decoded: Any = _decoder_of(fields)(data)
    if msgspec.Raw not in map(type, decoded):
        return decoded  # type: ignore[no-any-return]
    some: Any = [
        nothing if type(column) is msgspec.Raw else column
        for column, nothing in zip(decoded, _SKIPPED_COLUMNS, strict=True)
    ]
    for number, field in ((1, HAS_KEY), (2, HAS_VALUE)):
        if field in fields and type(decoded[number]) is msgspec.Raw:
            some[number] = _presence(bytes(decoded[number]))
    if (
        COPY_HEADERS in fields
        and type(decoded[3]) is msgspec.Raw
        and COPY_PREFIX.encode() in bytes(decoded[3])
    ):
        some[3] = _decode_headers(decoded[3])
    return tuple(some)


def _presence(column: bytes) -> BytesColumn:
    """Find out which items of a msgpack-encoded column of keys or values are null, without returning their bytes.

    Return a list with PRESENT or None for each item, or a single one of those that applies to all. The column is
    decoded only if it contains the byte that msgpack uses for nil.
    """
    if _NIL not in column:
        return PRESENT
    found = _decode_bytes(column)
    if isinstance(found, list):
        return [None if value is None else PRESENT for value in found]
    return None if found is None else PRESENT


@lru_cache(16)
def _decoder_of(fields: frozenset[str]) -> Callable[[bytes | memoryview], Body]:
    """Return a function that decodes only the given fields of a columnar body.

    Skipping a column costs a fifth as much as decoding it.
    """
    columns: Any = (
        IntColumn if "timestamp" in fields else msgspec.Raw,
        BytesColumn if "key" in fields else msgspec.Raw,
        BytesColumn if "value" in fields else msgspec.Raw,
        HeadersColumn if "headers" in fields else msgspec.Raw,
        IntColumn,
    )
    decoder: Any = msgspec.msgpack.Decoder(tuple[columns])
    return decoder.decode  # type: ignore[no-any-return]


def check_body(body: Body, count: int, last_offset_delta: int, bounded: bool = False) -> None:
    """Raise InvalidRecordError unless the columns are valid for a batch of `count` records.

    Set `bounded` if `count` is already known to be plausible for the size of the batch.
    """
    timestamps, keys, values, headers, offsets = body
    for name, column in (
        ("timestamps", timestamps),
        ("keys", keys),
        ("values", values),
        ("offsets", offsets),
    ):
        if type(column) is list:
            bounded = True
            if len(column) != count:
                raise _wrong_length(name, len(column), count)
    if headers is not None and len(headers) != count:
        if len(headers) != 1:
            raise _wrong_length("headers", len(headers), count)
    elif headers is not None and count > 1:
        bounded = True
    if not bounded and count > CONSTANT_RECORDS_MAX:
        raise InvalidRecordError(
            f"a batch declares {count} identical records, more than the limit of {CONSTANT_RECORDS_MAX}",
            count=count,
            count_max=CONSTANT_RECORDS_MAX,
        )
    check_offsets(offsets, count, last_offset_delta)


def check_offsets(offsets: IntColumn, count: int, last_offset_delta: int) -> None:
    """Raise InvalidRecordError unless the offset deltas strictly increase within [0, last_offset_delta]."""
    if type(offsets) is int:
        valid = offsets >= 0 and offsets + count - 1 <= last_offset_delta
    else:
        deltas: list[int] = offsets  # type: ignore[assignment]
        valid = not deltas or (
            deltas[0] >= 0 and deltas[-1] <= last_offset_delta and not any(map(ge, deltas, deltas[1:]))
        )
    if not valid:
        raise InvalidRecordError(
            f"the offset deltas of a batch are not strictly increasing within [0, {last_offset_delta}]",
            last_offset_delta=last_offset_delta,
        )


def _wrong_length(name: str, actual: int, expected: int) -> InvalidRecordError:
    return InvalidRecordError(
        f"the {name} column has {actual} elements, but the batch has {expected} records",
        column=name,
        expected=expected,
        actual=actual,
    )


def _collapse_ints(column: list[int]) -> IntColumn:
    if not column:
        return 0
    first = column[0]
    if first == column[-1] and column.count(first) == len(column):
        return first
    return column


def _collapse_offsets(column: list[int]) -> IntColumn:
    if not column:
        return 0
    first = column[0]
    count = len(column)
    # Deltas strictly increase, so the first and last show whether there is a gap.
    return first if column[-1] - first == count - 1 else column


def _collapse_bytes(column: list[bytes | None]) -> BytesColumn:
    if not column:
        return None
    first = column[0]
    if first == column[-1] and column.count(first) == len(column):
        return first
    return column


def _collapse_headers(column: Sequence[Headers] | None) -> HeadersColumn:
    if not column or not any(column):
        return None
    first = column[0]
    if first == column[-1] and column.count(first) == len(column):
        return [first]
    return list(column)
