"""Confluent's wire format, which identifies the schema of a key or value.

    00 | id (4 bytes)    | message indexes | data       the usual frame
    01 | GUID (16 bytes) | message indexes | data       everything before the data is normally in a header

Only Protobuf has message indexes: a count and that many positions, from the file down to a nested message, as
zigzag varints. A single zero stands for the first message.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from streamlog.format.batch_v2 import unsigned_varint
lazy from streamlog.columns import Columns
lazy from streamlog.record import Headers

KEY_HEADER: Final = "__key_schema_id"
VALUE_HEADER: Final = "__value_schema_id"
ID_BYTES: Final = 5
GUID_BYTES: Final = 17
_INDEXES_MAX: Final = 100
_SIGNATURES: Final = {
    b"Obj\x01": "an Avro container file",
    b"\xc3\x01": "Avro's single-object encoding",
    b"\x03\x00": "the format of AWS Glue Schema Registry",
    b"\x03\x05": "the format of AWS Glue Schema Registry",
    b"\x1f\x8b": "gzip",
}


def header_name(is_key: bool) -> str:
    """Return the name of the header that can identify the schema of a key or value."""
    return KEY_HEADER if is_key else VALUE_HEADER


def id_frame(number: int) -> bytes:
    """Return the frame for a schema id."""
    return b"\0" + number.to_bytes(4, "big")


def guid_frame(guid: str) -> bytes:
    """Return the frame for a GUID."""
    return b"\1" + bytes.fromhex(guid.replace("-", ""))


def guid_text(data: bytes) -> str:
    """Format 16 bytes as a UUID."""
    digits = data.hex()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


def frame_of(data: bytes) -> bytes:
    """Return the id or GUID frame at the start of `data`, or no bytes if it has none."""
    size = ID_BYTES if data[:1] == b"\0" else GUID_BYTES if data[:1] == b"\1" else 0
    return data[:size] if len(data) >= size else b""


def identifier(frame: bytes) -> int | str:
    """Return the id or GUID in a frame."""
    return guid_text(frame[1:]) if frame[0] else int.from_bytes(frame[1:], "big")


def varint(number: int) -> bytes:
    """Encode a non-negative number as a zigzag varint."""
    return unsigned_varint(number << 1)


def indexes_frame(indexes: Sequence[int]) -> bytes:
    """Encode the position of a Protobuf message in its file."""
    return b"\0" if tuple(indexes) == (0,) else b"".join(map(varint, (len(indexes), *indexes)))


def read_indexes(data: bytes, start: int) -> tuple[tuple[int, ...], int]:
    """Return the message indexes at `start`, and the position after them. Raise ValueError if they are invalid."""
    numbers: list[int] = []
    number = shift = 0
    for position in range(start, min(len(data), start + 3 * _INDEXES_MAX)):
        number, shift = number | (data[position] & 0x7F) << shift, shift + 7
        if data[position] < 0x80:
            if number & 1:
                break
            numbers.append(number >> 1)
            number = shift = 0
            if len(numbers) > numbers[0]:
                return tuple(numbers[1:]) or (0,), position + 1
    raise ValueError("the message indexes after the schema id are invalid")


def with_header_frame(data: bytes, headers: Iterable[tuple[str, bytes | None]], name: str) -> bytes:
    """Return `data` preceded by the frame in the last header called `name`, if there is one."""
    frame = None
    for key, value in headers:
        if key == name:
            frame = value
    return frame + data if frame else data


def without_header(headers: Headers, *names: str) -> Headers:
    """Return the headers other than those named."""
    return tuple(header for header in headers if header[0] not in names)


def with_header_frames(
    column: Sequence[bytes | None], headers: Sequence[Headers] | None, name: str
) -> Sequence[bytes | None]:
    """Apply `with_header_frame` to a column."""
    if not headers or not any(headers):
        return column
    pairs = zip(column, headers, strict=True)
    return [with_header_frame(data, own, name) if own and data is not None else data for data, own in pairs]


def with_replaced_ids(
    column: Sequence[bytes | None], headers: Sequence[Headers] | None, name: str, new: Mapping[bytes, bytes]
) -> tuple[list[bytes | None], Sequence[Headers] | None]:
    """Replace the id frames of a column. Each is in the header called `name`, or else in the data."""

    def replaced(data: bytes | None) -> bytes | None:
        return new[data[:ID_BYTES]] + data[ID_BYTES:] if data and data[:ID_BYTES] in new else data

    pairs = zip(column, headers or [()] * len(column), strict=True)
    column = [data if dict(own).get(name) else replaced(data) for data, own in pairs]
    return column, headers and [
        tuple((key, replaced(value) if key == name else value) for key, value in own) for own in headers
    ]


def self_contained(columns: Columns, names: Iterable[str]) -> Columns:
    """Move the frames in the named headers into the keys and values, so that they can be decoded alone."""
    headers = columns.headers
    if not headers or not any(headers):
        return columns
    for name in names:
        field = "keys" if name == KEY_HEADER else "values"
        if getattr(columns, field) is not None:
            columns = replace(columns, **{field: with_header_frames(getattr(columns, field), headers, name)})
    return replace(columns, headers=[own and without_header(own, *names) for own in headers])


def appearance(data: bytes) -> str:
    """Describe bytes that have no frame, for an error message."""
    for signature, name in _SIGNATURES.items():
        if data.startswith(signature):
            return f"it looks like {name}"
    if data.lstrip()[:1] in (b"{", b"[", b'"'):
        return 'it looks like plain JSON, which "json" or serde.json(...) can read'
    if not data or data[0] < 2:
        return f"it has only {len(data)} bytes"
    try:
        if data[:200].decode().isprintable():
            return 'it looks like text, which "str" can read'
    except UnicodeDecodeError:
        pass
    return f"it begins with the byte 0x{data[0]:02x} instead of 0x00, so it may have been written without a registry"
