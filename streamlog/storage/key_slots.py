"""The slot of a record key in the index of a topic with `index=true`. These rules are stored, so they never change.

    slot = form * 2**32 + CRC-32C of the key's plain spelling

    7  "7"  007  {"id":7}     one checksum, in three forms

A broker does not know the type of a topic's keys, so it classifies each key by its bytes. The spellings of one
integer or UUID share a checksum, and the slots of one form are adjacent. A reader can therefore find all usual
spellings of a key, and also list the keys of the forms that it has no rule for (see `key_finding`).
"""

import re
from collections.abc import Callable
from enum import IntEnum
from functools import cache
from typing import Final

from google_crc32c import value as crc32c

FORM_SLOTS: Final = 1 << 32
"""The number of slots in each form."""


class KeyForm(IntEnum):
    """The kinds of keys. One that is both a UUID and an integer, with 32 digits, counts as a UUID."""

    TEXT = 0
    """Any other UTF-8 that starts with neither a quote nor a brace."""
    MARKER = 1
    """Not a key, but the marker of a transaction."""
    NO_KEY = 2
    BINARY = 3
    """A key that fits no other form."""
    UUID = 4
    """A UUID in lower case, with its hyphens."""
    SPELLED_UUID = 5
    """A UUID with upper case, quotes, braces or `urn:uuid:`, or without hyphens."""
    WRAPPED_UUID = 6
    """A UUID as the only field of a JSON object."""
    INT32 = 7
    """An integer of 32 bits, as `str` writes it."""
    INT64 = 8
    SPELLED_INTEGER = 9
    """An integer of 64 bits with quotes, spaces, a plus sign or leading zeros."""
    WRAPPED_INTEGER = 10
    """An integer as the only field of a JSON object, or one that exceeds 64 bits."""
    TEXT_8 = 11
    """`TEXT` of 8 bytes. It and the next form have nearly all keys of the format "int64"."""
    BINARY_8 = 12


NO_KEY_SLOT: Final = KeyForm.NO_KEY * FORM_SLOTS
_TEXT_8: Final = KeyForm.TEXT_8 * FORM_SLOTS
_UUID: Final = KeyForm.UUID * FORM_SLOTS
_INT32: Final = KeyForm.INT32 * FORM_SLOTS
_NUMBER_BYTES: Final = b'0123456789abcdefABCDEF+- "{}urn:i'
"""All bytes that the spelling of an integer or a UUID can have, outside the name of a field."""
_DIGITS_MAX: Final = 19
_OPENING: Final = (b'"', b"{")
type _Matcher = Callable[[bytes], "re.Match[bytes] | None"]


def slot_in(form: KeyForm, plain: bytes) -> int:
    """Return the slot of the keys that have a form and a plain spelling."""
    checksum: int = crc32c(plain)
    return form * FORM_SLOTS + checksum


def slot_of(key: bytes | None) -> int:
    """Return the slot of a key. The first cases are shortcuts, which give the same result as `classified`."""
    if key is None:
        return NO_KEY_SLOT
    checksum: int = crc32c(key)
    if key.strip(_NUMBER_BYTES):
        if key.isascii() and key[:1] not in _OPENING:
            return _TEXT_8 + checksum if len(key) == 8 else checksum
    elif key.isdigit() and len(key) < 10 and key[:1] != b"0":
        return _INT32 + checksum
    elif _patterns()[0](key):
        return _UUID + checksum
    return slot_in(*classified(key))


def classified(key: bytes) -> tuple[KeyForm, bytes]:
    """Return a key's form and its plain spelling."""
    _, match_object, match_uuid, match_integer = _patterns()
    wrapper = match_object(key)
    text = key if wrapper is None else wrapper[1]
    if len(text) > 1 and text[:1] == b'"' == text[-1:]:
        text = text[1:-1]
    if uuid := match_uuid(text):
        digits = uuid["digits"].lower().replace(b"-", b"")
        plain = b"-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))
        if wrapper is not None:
            return KeyForm.WRAPPED_UUID, plain
        return KeyForm.UUID if key == plain else KeyForm.SPELLED_UUID, plain
    if integer := match_integer(text):
        digits = integer["digits"].lstrip(b"0")
        plain = (integer["sign"].strip(b"+") + digits) if digits else b"0"
        if wrapper is not None or len(digits) > _DIGITS_MAX or not -(2**63) <= int(plain) < 2**63:
            return KeyForm.WRAPPED_INTEGER, plain
        if key != plain:
            return KeyForm.SPELLED_INTEGER, plain
        return KeyForm.INT32 if -(2**31) <= int(plain) < 2**31 else KeyForm.INT64, plain
    if key[:1] in _OPENING or not _is_utf8(key):
        return KeyForm.BINARY_8 if len(key) == 8 else KeyForm.BINARY, key
    return KeyForm.TEXT_8 if len(key) == 8 else KeyForm.TEXT, key


def _is_utf8(key: bytes) -> bool:
    try:
        key.decode()
    except UnicodeDecodeError:
        return False
    return True


@cache
def _patterns() -> tuple[_Matcher, ...]:
    """Return the matchers of a plain UUID, an object, any UUID and an integer. Most programs never compile them."""
    plain_uuid = rb"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}"
    patterns = (
        plain_uuid,
        rb'\{ *"[^"\\]*" *: *("[^"\\]*"|[-0-9]+) *\}',
        rb"(?:urn:uuid:)?\{?(?P<digits>(?i:%b|[0-9a-f]{32}))\}?" % plain_uuid,
        rb" *(?P<sign>[-+]?)(?P<digits>[0-9]+) *",
    )
    return tuple(re.compile(pattern).fullmatch for pattern in patterns)
