"""Decode keys and values with only the description of their topic, in a process that lacks their classes."""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from typing import Any, Final

import msgspec

from streamlog.values.descriptions import Encoding
from streamlog.values.keys import text_of
from streamlog.values.numbers import DECODER
from streamlog.values.shapes import Convert, to_json, with_defaults

UNDECODABLE: Final = (ValueError, msgspec.DecodeError, RecursionError)
"""The errors for data that does not have the described format."""


def decoder_of(encoding: Encoding | None) -> Callable[[bytes], Any] | None:
    """Return the function that decodes a key or value, or None if its format is unknown, opaque or registered.

    The result is in JSON form, which `shapes.from_json` converts to the encoding's shape. It has the defaults of the
    fields that are newer than the record. The function raises one of `UNDECODABLE`. A key's window must have been
    removed with `split_window`.
    """
    if encoding is None or encoding.format not in _DECODERS:
        return None
    if encoding.format == "text" and encoding.shape.kind == "long":
        return int
    decode, complete = _DECODERS[encoding.format], defaults_of(encoding)
    return decode if complete is None else lambda data: complete(decode(data))


def split_window(key: bytes, encoding: Encoding) -> tuple[bytes, int, int]:
    """Return a windowed key without its window, and the window's start and end in ms. Raises ValueError."""
    plain, _, span = key.rpartition(b"@")
    start, _, end = span.partition(b"-")
    return plain, int(start), int(end) if end else int(start) + (encoding.window_ms or 0)


def defaults_of(encoding: Encoding) -> Convert | None:
    """Return the function that adds missing fields to decoded JSON, or None if no field has a default."""
    by_member = {name: fill for name, shape in encoding.members.items() if (fill := with_defaults(shape))}
    untagged = with_defaults(encoding.shape)

    def complete(value: Any) -> Any:
        tag = value.get(encoding.tag) if encoding.tag and isinstance(value, dict) else None
        fill = untagged if tag is None else by_member.get(str(tag))
        if fill is None or (filled := fill(value)) == value:
            return value
        return deepcopy(filled)  # `from_json` converts objects in place, and the defaults are shared

    return complete if by_member or untagged else None


def _int64(data: bytes) -> int:
    if len(data) != 8:
        raise ValueError(f"expected 8 bytes, got {len(data)}")
    return int.from_bytes(data, "big", signed=True)


def _msgpack(data: bytes) -> Any:
    try:
        return DECODER.decode(to_json(msgspec.msgpack.decode(data)))
    except TypeError as error:  # JSON has no extension types, and no arrays as the keys of a map
        raise ValueError(str(error)) from None


_DECODERS: Final[dict[str, Callable[[bytes], Any]]] = {
    "text": bytes.decode,
    "int64": _int64,
    "json": DECODER.decode,
    "row": DECODER.decode,
    "msgpack": _msgpack,
    "computed": lambda key: text_of(key).decode(),
}
