"""The plain form of a key: bytes unchanged, a string as UTF-8 and anything else as JSON with sorted fields.

NaN and the infinities, which JSON lacks, are written as their names.

Computed keys are stored in this form, so it must never change. Keys of other formats are converted to it when
they are compared with keys of another format or schema version.
"""

import re
from contextlib import suppress
from datetime import UTC
from decimal import Decimal
from math import isfinite
from typing import Any, Final

import msgspec

from streamlog.dates import datetime
from streamlog.values.foreign_types import encode_hook
from streamlog.values.numbers import PRECISION_MAX, trimmed, with_finite_numbers

NULL_KEY: Final = b"\xff"
"""The record key for NULL in a key of one column. No string or JSON value has these bytes."""
NULL_WINDOW_TEXT: Final = r"\xff@"
"""The start of the string that represents a window of that key."""
_NULL_WINDOW: Final = re.compile(rb"\xff@(-?\d+(?:--?\d+)?)")
KEY_ENCODER: Final = msgspec.json.Encoder(enc_hook=encode_hook, order="deterministic")
_decode_fields: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_TYPED_STRING: Final = re.compile(
    rb"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|\d{4}-\d\d-\d\d(T[-+\d:.Z]+)?|\d\d:\d\d:[-+\d:.Z]+|-?\d+\.\d+"
)
"""A UUID, date, time or decimal, which JSON writes as a string."""


def written_key(value: Any) -> bytes:
    """Return the plain form of a key."""
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytes):
        return bytes(value)
    if isinstance(value, float) and not isfinite(value):
        return written_key(with_finite_numbers(value))
    key = KEY_ENCODER.encode(value)
    return KEY_ENCODER.encode(with_finite_numbers(value)) if b"null" in key else key


def equalized(key: Any) -> Any:
    """Return one value for all keys that are equal, such as 10, 10.0 and Decimal("10.00"), or one instant."""
    if isinstance(key, Decimal) and key.is_finite() and abs(key.adjusted()) < PRECISION_MAX:
        if key == key.to_integral_value():
            return int(key)
        return float(key) if Decimal(repr(float(key))) == key else trimmed(key)
    if isinstance(key, float):
        return int(key) if key.is_integer() else key
    if isinstance(key, datetime):
        return key if key.utcoffset() is None else key.astimezone(UTC)
    if isinstance(key, dict):
        return {name: equalized(item) for name, item in key.items()}
    if isinstance(key, (tuple, list)):
        return tuple(map(equalized, key))
    return key


def field_names(key: bytes) -> tuple[str, ...]:
    """Return the fields of a key that is a JSON object in their order, and none for any other key."""
    return tuple(_fields_of(key))


def in_order(key: bytes, names: tuple[str, ...]) -> bytes:
    """Rearrange a key that is a JSON object with exactly these fields, and return any other key unchanged."""
    fields = _fields_of(key) if names else {}
    if not fields or fields.keys() != set(names):
        return key
    return msgspec.json.encode({name: fields[name] for name in names})


def _fields_of(key: bytes) -> dict[str, msgspec.Raw]:
    try:
        return _decode_fields(key)
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return {}


def unquoted(key: bytes) -> bytes:
    """Remove JSON's quotes from a UUID, date, time or decimal, and return any other key unchanged."""
    return key[1:-1] if key[:1] == b'"' == key[-1:] and is_typed_string(key[1:-1]) else key


def text_of(key: bytes) -> bytes:
    """Return the text of a computed key, without the quotes that JSON gives a UUID, a date or an enum."""
    if key[:1] == b'"':
        with suppress(msgspec.DecodeError, UnicodeError):
            return msgspec.json.decode(key, type=str).encode()
    return key


def windowed_text_of(key: bytes) -> bytes:
    """Return the text of a computed key that may be followed by a window, which is kept."""
    if key[:1] != b'"' or key[-1:] == b'"':
        return text_of(key)
    quoted, separator, window = key.rpartition(b"@")
    return text_of(quoted) + separator + window


def string_or_bytes(data: bytes) -> str | bytes:
    """Decode UTF-8, and return other data unchanged. A window of `NULL_KEY` is a string, like those of other keys."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        return NULL_WINDOW_TEXT + window[1].decode() if (window := _NULL_WINDOW.fullmatch(data)) else data


def plain_forms(value: Any) -> tuple[bytes, ...]:
    """Return the keys that a lookup tries, so that a UUID, date or enum and its text find each other.

    So do equal numbers and instants.
    """
    key = written_key(value)
    other = KEY_ENCODER.encode(value) if isinstance(value, str) else text_of(key)
    return tuple(dict.fromkeys((key, other, written_key(equalized(value)))))


def is_typed_string(key: bytes) -> bool:
    """Return whether a key is the text of a UUID, date, time or decimal, without quotes."""
    return _TYPED_STRING.fullmatch(key) is not None


def value_of(key: bytes) -> Any:
    """Return the value of a key in plain form. Text that is valid JSON is taken for JSON."""
    try:
        return msgspec.json.decode(key)
    except msgspec.DecodeError, RecursionError:
        return key.decode()


def spelling_of(key: bytes) -> str | None:
    """Describe how a key is written. Keys of different spellings never have the same bytes.

    Return None if the key says nothing about the other keys of its topic.
    """
    if key[:1] == b"\0":
        return "binary"
    if key[:1] == b'"' == key[-1:]:
        return "text in quotes"
    if key[:1] in (b"{", b"["):
        try:
            is_plain = KEY_ENCODER.encode(msgspec.json.decode(key)) == key
            return "compact JSON with sorted fields" if is_plain else "JSON with spaces or unsorted fields"
        except msgspec.DecodeError, RecursionError:
            pass
    return "text" if key and key.isascii() and key.decode().isprintable() else None
