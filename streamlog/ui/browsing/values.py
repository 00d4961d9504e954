"""Decode keys and values for display. No input makes these functions fail, and their output is bounded."""

import re
from collections.abc import Iterator
from datetime import time
from decimal import Decimal
from typing import Any, Final

import msgspec

from streamlog import Record
from streamlog.dates import date
from streamlog.errors import StreamlogError
from streamlog.ui.browsing.descriptions import recent_description
from streamlog.ui.formatting import size, visible
from streamlog.values.described_values import readable
from streamlog.values.numbers import with_finite_numbers
lazy from streamlog import Cluster

PARSED_BYTES_MAX: Final = 2_000_000
TEXT_CHARACTERS_MAX: Final = 20_000
HEX_BYTES_MAX: Final = 2_048
CELL_CHARACTERS_MAX: Final = 200
DESCRIBED_FORMATS: Final = {"int64": "Int64", "msgpack": "MessagePack"}
SCHEMA_FORMATS: Final = {"AVRO": "Avro", "PROTOBUF": "Protobuf", "JSON": "JSON Schema"}

_parse: Final = msgspec.json.Decoder(float_hook=Decimal).decode
_encode: Final = msgspec.json.Encoder(decimal_format="number", enc_hook=str).encode
_BINARY: Final = re.compile(rb"[\x00-\x08\x0e-\x1a\x1c-\x1f]")
_TOKEN: Final = re.compile(r'("(?:[^"\\]|\\.)*"?)(\s*:)?|(-?\d[\d.eE+-]*)|\b(true|false|null)\b')


class Value(msgspec.Struct, frozen=True):
    """A key or value, and what is known about its format."""

    format: str
    """"Null", "Empty", "JSON", "Text", "Binary", or one of `SCHEMA_FORMATS` and `DESCRIBED_FORMATS`."""
    raw: bytes | None
    json: bytes | None = None
    parsed: Any = None
    problem: str | None = None
    """The reason why it could not be decoded further."""
    schema_id: int | None = None
    message: str | None = None
    """The name of its Protobuf message."""


class Cell(msgspec.Struct, frozen=True, gc=False):
    """A value as it appears in a table. `kind` is "number", "string", "null" or another name of a type."""

    text: str
    kind: str


def decode(cluster: Cluster, record: Record, *, is_key: bool = False) -> Value:
    """Decode a record's value or key with its registered schema or described format, or else as `decode_plain` does."""
    raw = record.key if is_key else record.value
    description = recent_description(cluster, record.topic)
    encoding = description.key if is_key else description.value
    if (
        raw
        and encoding
        and len(raw) <= PARSED_BYTES_MAX
        and (text := readable(raw, encoding) or raw) is not raw
    ):
        return Value(DESCRIBED_FORMATS[encoding.format], raw, text, _parse(text))
    if raw is None or not (raw[:1] in (b"\0", b"\1", b"") or record.headers) or len(raw) > PARSED_BYTES_MAX:
        return decode_plain(raw)
    try:
        decoded = cluster.schemas.decode(record, key=is_key)
        if decoded is not None:
            schema = decoded.schema
            return Value(
                SCHEMA_FORMATS[schema.type],
                raw,
                decoded.json,
                _parse(decoded.json),
                None,
                schema.id,
                decoded.message,
            )
    except (StreamlogError, ValueError, RecursionError) as error:
        return Value("Binary", raw, problem=str(error))
    plain = decode_plain(raw)
    if plain.format == "Binary" and raw[0] == 0 and len(raw) > 5 and not is_key:
        problem = (
            f"not text, and does not match a registered schema with id {int.from_bytes(raw[1:5], 'big')}"
        )
        return Value("Binary", raw, problem=problem)
    return plain


def decode_plain(raw: bytes | None) -> Value:
    """Recognize JSON objects and arrays, text and binary data."""
    if not raw:
        return Value("Null" if raw is None else "Empty", raw)
    problem = None
    if raw[:64].lstrip()[:1] in (b"{", b"["):
        try:
            if len(raw) <= PARSED_BYTES_MAX:
                return Value("JSON", raw, raw, _parse(raw))
            problem = f"values above {size(PARSED_BYTES_MAX)} are not parsed"
        except (ValueError, ArithmeticError, RecursionError) as error:
            problem = f"not valid JSON: {error}" if raw.lstrip()[:1] == b"{" else None
    try:
        raw.decode()
    except UnicodeDecodeError as error:
        return Value("Binary", raw, problem=f"not UTF-8: {error.reason} at byte {error.start}")
    if (control := _BINARY.search(raw)) is not None:
        return Value("Binary", raw, problem=f"not text: control character at byte {control.start()}")
    return Value("Text", raw, problem=problem)


def preview(value: Value, characters_max: int = CELL_CHARACTERS_MAX) -> str:
    """Return the start of a value as one line. Binary data is shown in hexadecimal."""
    raw = value.json or value.raw or b""
    if value.format == "Binary":
        return "0x" + visible(raw[: characters_max // 2].hex(), characters_max - 2)
    text = raw[: 4 * characters_max + 4].decode(errors="ignore")
    return visible(text, characters_max).replace("\n", " " if value.json else "\\n")


def as_text(value: Any) -> str:
    """Format a decoded or SQL value exactly, with nested values as JSON."""
    if isinstance(value, str):
        return value
    if value is None or isinstance(value, bool):
        return "null" if value is None else str(value).lower()
    if isinstance(value, bytes):
        return "0x" + value.hex()
    if isinstance(value, (dict, list, tuple)):
        try:
            return _encode(with_finite_numbers(value)).decode()
        except TypeError, ValueError, RecursionError:
            return f"<{type(value).__name__} that cannot be shown as JSON>"
    if isinstance(value, int):
        return str(Decimal(value))  # str() rejects integers with thousands of digits
    return str(value)


def cell(value: Any) -> Cell:
    """Format a decoded or SQL value for a table."""
    if isinstance(value, str):
        return Cell(visible(value, CELL_CHARACTERS_MAX).replace("\n", "\\n"), "string")
    if value is None or isinstance(value, bool):
        kind = "null" if value is None else "boolean"
    elif isinstance(value, (int, float, Decimal)):
        kind = "number"
    elif isinstance(value, (date, time)):
        kind = "time"
    else:
        kind = "object" if isinstance(value, dict) else "bytes" if isinstance(value, bytes) else "array"
    return Cell(visible(as_text(value), CELL_CHARACTERS_MAX), kind)


def full_text(value: Value) -> tuple[str, bool]:
    """Return a value as text, with JSON indented, and whether it had to be truncated."""
    raw = value.json or value.raw or b""
    if value.json is not None and raw.count(b"[") + raw.count(b"{") < 1_000:  # indentation can be quadratic
        raw = msgspec.json.format(raw, indent=2)
    text = raw[: 4 * TEXT_CHARACTERS_MAX + 4].decode(errors="ignore")
    return visible(text, TEXT_CHARACTERS_MAX), len(text) > TEXT_CHARACTERS_MAX


def highlighted(text: str) -> Iterator[tuple[str, str]]:
    """Split JSON text into pairs of a color and a piece of text."""
    at = 0
    for token in _TOKEN.finditer(text):
        if token[2] is None:
            yield "", text[at : token.start()]
            yield "warn" if token[1] else "teal" if token[3] else "violet", token[0]
            at = token.end()
    yield "", text[at:]


def hex_lines(raw: bytes) -> list[str]:
    """Return a hex dump of the first `HEX_BYTES_MAX` bytes, with offsets and ASCII."""
    lines = []
    for at in range(0, min(len(raw), HEX_BYTES_MAX), 8):
        piece = raw[at : at + 8]
        printable = "".join(chr(byte) if 32 <= byte < 127 else "." for byte in piece)
        lines.append(f"{at:04x}  {piece.hex(' '):23}  {printable}")
    return lines
