"""Recognize the spellings of a declared table's key from its description, in a process that lacks its class.

Other writers may store 42 as `042`, or JSON with spaces. `Topic.get` compares such keys after decoding them, and this
module treats two keys as equal only if `get` does, because compaction then removes the older one.
"""

import re
from collections.abc import Callable, Sequence
from datetime import UTC
from decimal import Decimal
from functools import partial
from typing import Any, Final
from uuid import UUID

import msgspec

from streamlog.dates import date, datetime
from streamlog.values.descriptions import Encoding
from streamlog.values.inexact_parts import InexactPart, Step
from streamlog.values.keys import KEY_ENCODER, text_of, value_of
from streamlog.values.numbers import trimmed

type Keys = Sequence[bytes | None]
type Identities = Callable[[Keys], Keys]
"""Returns the same bytes for equal keys. A key that cannot be decoded is returned unchanged."""

_UNREADABLE: Final = (ValueError, ArithmeticError, msgspec.DecodeError, RecursionError)
_TEXT_KEYS: Final[dict[str, tuple[Callable[[str], object], bytes]]] = {
    "long": (int, rb"0|-?[1-9]\d*"),
    "uuid": (UUID, rb"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}"),
    "date": (date.fromisoformat, rb"\d{4}-\d\d-\d\d"),
}
"""The parser of each type of text, and the pattern of the spelling that `Topic.write` stores."""
_PART_DECODERS: Final[dict[str, Callable[[bytes], object]]] = {
    "decimal": msgspec.json.Decoder(Decimal).decode,
    "timestamp": msgspec.json.Decoder(datetime).decode,
    "double": msgspec.json.Decoder(float).decode,
}
_decode_json: Final = msgspec.json.Decoder(float_hook=lambda text: msgspec.Raw(text.encode())).decode


def key_identities(encoding: Encoding | None) -> Identities | None:
    """Return the function that identifies the keys of an encoding, or None if only equal bytes are equal keys."""
    if encoding is None or encoding.window_ms is not None:
        return None
    kind = encoding.shape.kind
    if encoding.format == "text" and kind in _TEXT_KEYS:
        parse, plain = _TEXT_KEYS[kind]
        return partial(_of_text_keys, parse, re.compile(plain).fullmatch)
    if encoding.format != "json":
        return None
    return json_identities((InexactPart(kind),) if kind in _PART_DECODERS else encoding.inexact_parts)


def json_identities(parts: Sequence[InexactPart]) -> Identities:
    """Return the function that identifies JSON keys. The identities are JSON with the same values."""
    return partial(_of_all, partial(_of_json, parts))


def as_stored(keys: Keys) -> Keys:
    """Return the identities of keys that have only one spelling."""
    return keys


def _of_all(identify: Callable[[bytes], bytes], keys: Keys) -> Keys:
    identities = []
    for key in keys:
        try:
            identities.append(key and identify(key))
        except _UNREADABLE:
            identities.append(key)
    return identities


def _of_text_keys(parse: Callable[[str], object], is_plain: Callable[[bytes], object], keys: Keys) -> Keys:
    if parse is int and _are_plain_integers(keys):
        return keys
    return keys if all(map(is_plain, filter(None, keys))) else _of_all(partial(_of_text, parse), keys)


def _are_plain_integers(keys: Keys) -> bool:
    """Check a batch of the usual keys several times faster than the pattern can. A false result proves nothing."""
    joined = b",%b," % b",".join(filter(None, keys))
    return not joined.translate(None, b",0123456789") and joined.count(b",0") == joined.count(b",0,")


def _of_text(parse: Callable[[str], object], key: bytes) -> bytes:
    row = value_of(key) if key[:1] == b"{" else None  # an import writes keys such as {"id":7}
    text = str(*row.values()) if isinstance(row, dict) and len(row) == 1 else text_of(key).decode()
    return str(parse(text)).encode()


def _of_json(parts: Sequence[InexactPart], key: bytes) -> bytes:
    value = _decode_json(key)
    for part in parts:
        value = _respelled(value, part.path, part.kind)
    return KEY_ENCODER.encode(value)


def _respelled(value: Any, path: tuple[Step, ...], kind: str) -> Any:
    """Give the part of a JSON value at a path its one spelling. Arrays and objects are changed in place."""
    if not path:
        return _respelled_scalar(value, kind)
    if isinstance(value, (dict, list)):
        places: Any = value if isinstance(value, dict) else range(len(value))
        if (step := path[0]) is not None:
            places = [step] if step in places else ()
        for place in places:
            value[place] = _respelled(value[place], path[1:], kind)
    return value


def _respelled_scalar(value: Any, kind: str) -> Any:
    try:
        decoded = _PART_DECODERS[kind](KEY_ENCODER.encode(value))
        if isinstance(decoded, datetime) and decoded.tzinfo is not None:
            return decoded.astimezone(UTC)
    except _UNREADABLE:
        return value
    return trimmed(decoded) if isinstance(decoded, Decimal) else decoded
