"""Decode keys and values with only the description of their topic, in a process that lacks their classes."""

from collections.abc import Callable
from contextlib import suppress
from copy import deepcopy
from datetime import timedelta
from functools import partial
from typing import Any, Final
from uuid import UUID

import msgspec

from streamlog.values.descriptions import Encoding
from streamlog.values.numbers import DECODER
from streamlog.values.shapes import Convert, TypeShape, each_item, from_json, to_json
from streamlog.values.times import EPOCH
lazy from streamlog.values.keys import KEY_ENCODER, in_order, text_of, value_of

BINARY_FORMATS: Final = ("int64", "msgpack")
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
    if encoding.format in ("text", "computed") and encoding.shape.kind == "long":
        return int
    decode, complete = _DECODERS[encoding.format], defaults_of(encoding)
    return decode if complete is None else lambda data: complete(decode(data))


def readable(data: bytes | None, encoding: Encoding | None) -> bytes | None:
    """Return data of a binary format as JSON. Other data, and data that does not fit, is returned unchanged."""
    if data is not None and encoding is not None and encoding.format in BINARY_FORMATS:
        with suppress(*UNDECODABLE):
            return to_json(_DECODERS[encoding.format](data))
    return data


def from_text(text: bytes, encoding: Encoding | None, *, is_key: bool) -> bytes:
    """Return the bytes that a program would write for a key or value that a user has typed.

    Raises:
        ValueError: The format is binary, and the text cannot be converted to it. Other text is kept as it is.
    """
    if encoding is None or encoding.window_ms is not None:
        return text
    try:
        return _encoded(text, encoding, is_key)
    except (*UNDECODABLE, OverflowError) as error:
        is_stored_form = not text.decode("latin-1").isprintable() and readable(text, encoding) is not text
        if encoding.format in BINARY_FORMATS and not is_stored_form:
            raise ValueError(
                f"the topic's {'keys' if is_key else 'values'} are {encoding}: {error}"
            ) from None
        return text


def _encoded(text: bytes, encoding: Encoding, is_key: bool) -> bytes:
    format, kind = encoding.format, encoding.shape.kind
    if format == "int64":
        return int(text).to_bytes(8, "big", signed=True)
    if format == "text" and kind in ("long", "uuid"):
        return str(int(text) if kind == "long" else UUID(text.decode())).encode()
    if format == "json" and is_key:
        return in_order(KEY_ENCODER.encode(value_of(text)), encoding.field_order)
    if format != "msgpack":
        return text
    value = value_of(text) if is_key else DECODER.decode(text)
    convert = from_json(encoding.shape)
    return msgspec.msgpack.encode(value if convert is None else convert(value), order="deterministic")


def split_window(key: bytes, encoding: Encoding) -> tuple[bytes, int, int]:
    """Return a windowed key without its window, and the window's start and end in ms. Raises ValueError."""
    plain, _, span = key.rpartition(b"@")
    start, _, end = span.partition(b"-")
    if encoding.calendar is not None:
        return plain, *encoding.calendar.span(int(start))
    return plain, int(start), int(end) if end else int(start) + (encoding.window_ms or 0)


def defaults_of(encoding: Encoding) -> Convert | None:
    """Return the function that adds missing fields to decoded JSON, or None if no field has a default."""
    by_member = {name: fill for name, shape in encoding.members.items() if (fill := completion(shape))}
    untagged = completion(encoding.shape)
    was_single = encoding.dataclass in encoding.members

    def complete(value: Any) -> Any:
        if was_single and isinstance(value, dict):
            value = {encoding.tag: encoding.dataclass, **value}
        tag = value.get(encoding.tag) if encoding.tag and isinstance(value, dict) else None
        fill = untagged if tag is None else by_member.get(str(tag))
        if fill is None or (filled := fill(value)) == value:
            return value
        return deepcopy(filled)  # `from_json` converts objects in place, and the defaults are shared

    return complete if by_member or untagged or was_single else None


def completion(shape: TypeShape) -> Convert | None:
    """Return the function that reads decoded JSON as its class does, or None if there is nothing to do.

    It applies aliases and defaults, and restores the numbers and times that a serializer has spelled differently.
    """
    if shape.written:
        return completion(shape.written) if shape.kind == "any" else _RESTORERS.get(shape.written.kind)
    if shape.element is not None:
        return each_item(shape.kind, completion(shape.element))
    aliases = [(field.name, alias) for field in shape.fields for alias in reversed(field.aliases)]
    defaults = {field.name: field.default for field in shape.fields if field.default is not None}
    nested = [(field.name, fill) for field in shape.fields if (fill := completion(field.shape))]

    def record(value: Any) -> Any:
        if isinstance(value, dict):
            absent = (
                defaults | {name: value[alias] for name, alias in aliases if alias in value}
                if aliases
                else defaults
            )
            value = value | {name: item for name, item in absent.items() if name not in value}
            value.update({name: fill(value[name]) for name, fill in nested if name in value})
        return value

    return record if aliases or defaults or nested else None


def _since_epoch(unit: str, value: Any) -> Any:
    with suppress(ValueError, TypeError, OverflowError):
        return (EPOCH + timedelta(**{unit: float(value)})).isoformat()
    return value


def _of_digits(value: Any) -> Any:
    with suppress(TypeError, *UNDECODABLE):
        return DECODER.decode(value)
    return value


_RESTORERS: Final[dict[str, Convert]] = {
    "digits": _of_digits,
    **{unit: partial(_since_epoch, unit) for unit in ("seconds", "milliseconds")},
}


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
