"""The plain form of a key: bytes unchanged, a string as UTF-8 and anything else as JSON with sorted fields.

Computed keys are stored in this form, so it must never change. Keys of other formats are converted to it when
they are compared with keys of another format or schema version.
"""

from __future__ import annotations

import re
from typing import Any, Final

import msgspec

from streamlog.values.foreign_types import encode_hook

KEY_ENCODER: Final = msgspec.json.Encoder(enc_hook=encode_hook, order="deterministic")
_TYPED_STRING: Final = re.compile(
    rb"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|\d{4}-\d\d-\d\d(T[-+\d:.Z]+)?|\d\d:\d\d:[-+\d:.Z]+|-?\d+\.\d+"
)
"""A UUID, date, time or decimal, which JSON writes as a string."""


def written_key(value: Any) -> bytes:
    """Return the plain form of a key."""
    if isinstance(value, str):
        return value.encode()
    return bytes(value) if isinstance(value, bytes) else KEY_ENCODER.encode(value)


def unquoted(key: bytes) -> bytes:
    """Remove JSON's quotes from a UUID, date, time or decimal, and return any other key unchanged."""
    return key[1:-1] if key[:1] == b'"' == key[-1:] and is_typed_string(key[1:-1]) else key


def is_typed_string(key: bytes) -> bool:
    """Return whether a key is the text of a UUID, date, time or decimal, without quotes."""
    return _TYPED_STRING.fullmatch(key) is not None


def spelling_of(key: bytes) -> str | None:
    """Classify a key, for `are_never_equal`. Return None if that says nothing about its topic's other keys."""
    if key[:1] == b"\0":
        return "binary"
    if unquoted(key) != key:
        return "quoted"
    if is_typed_string(key):
        return "unquoted"
    if key[:1] in (b"{", b"["):
        try:
            return "compact JSON" if KEY_ENCODER.encode(msgspec.json.decode(key)) == key else "other JSON"
        except (msgspec.DecodeError, RecursionError):
            pass
    return "text" if key and key.isascii() and key.decode().isprintable() else None


def are_never_equal(first: str, second: str) -> bool:
    """Return whether keys of two spellings have different bytes even if their values are equal."""
    both = {first, second}
    return len(both) > 1 and (
        "binary" in both or both in ({"quoted", "unquoted"}, {"compact JSON", "other JSON"})
    )
