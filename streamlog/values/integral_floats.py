"""Replace numbers such as 3.0 with integers, in the parts of an encoded value that accept only integers."""

import re
from collections.abc import Callable
from decimal import Decimal
from functools import cached_property
from typing import Any, Final

import msgspec

from streamlog.values.accepted_types import Accepted, Types, alternatives
from streamlog.values.class_shapes import encoding_of_type
from streamlog.values.numbers import DECODER, ENCODER, is_exact

_READ_FLOATS: Final = ("double", "decimal", "any")
_is_integral_key: Final = re.compile(r"-?\d+\.0").fullmatch


class IntegralFloats:
    """The conversion of "json" or "msgpack" data for one type."""

    def __init__(self, format: str, of_type: Any) -> None:
        self._format = format
        self._of_type = of_type

    @cached_property
    def _types(self) -> Types:
        return encoding_of_type(self._format, self._of_type).accepted

    def decoded(self, data: bytes, decode: Callable[[bytes], Any]) -> tuple[bytes, Any]:
        """Return data that `decode` reads, and its value. Data that can be read as it is keeps its bytes."""
        try:
            return data, decode(data)
        except ValueError:
            converted = self._with_integers(data) if self._types else data
            if converted == data:
                raise
        return converted, decode(converted)

    def _with_integers(self, data: bytes) -> bytes:
        types = self._types
        try:
            if self._format == "msgpack":
                return msgspec.msgpack.encode(_converted(msgspec.msgpack.decode(data), [types[0]], types))
            return ENCODER.encode(_converted(DECODER.decode(data), [types[0]], types))
        except ValueError, TypeError, ArithmeticError, RecursionError:
            return data


def _converted(value: Any, expected: list[Accepted], types: Types) -> Any:
    """Convert a decoded value that may have any of the `expected` types."""
    if not isinstance(value, (float, Decimal, list, dict)):
        return value
    members = [member for accepted in expected for member in alternatives(accepted, types)]
    if isinstance(value, list):
        return [_converted(item, _item_types(members, index), types) for index, item in enumerate(value)]
    if isinstance(value, dict):
        return _converted_object(value, members, types)
    if not _needs_integer(members) or not float(value).is_integer() or value != int(value):
        return value
    # The text of a large float omits its last digits.
    return int(float(value)) if isinstance(value, Decimal) and is_exact(value) else int(value)


def _converted_object(row: dict[Any, Any], members: list[Accepted], types: Types) -> dict[Any, Any]:
    maps = [member for member in members if member.kind == "map"]
    key_types = [key_type for member in maps for key_type in alternatives(member.parts[0], types)]
    item_types = [member.parts[1] for member in maps]
    field_types: dict[str, list[Accepted]] = {}
    for member in members:
        if _has_tags_of(row, member):
            for field in member.fields:
                field_types.setdefault(field.name, []).append(field.type)
    converted = {}
    for key, item in row.items():
        if isinstance(key, str) and _is_integral_key(key) and _needs_integer(key_types):
            key = key.removesuffix(".0")
        converted[_converted(key, key_types, types)] = _converted(
            item, field_types.get(key, item_types), types
        )
    return converted if len(converted) == len(row) else row


def _has_tags_of(row: dict[Any, Any], record: Accepted) -> bool:
    """Return False if a constant field shows that a row belongs to another class of a union."""
    return all(
        row[field.name] in field.type.values
        for field in record.fields
        if len(field.type.values) == 1 and field.name in row
    )


def _item_types(members: list[Accepted], index: int) -> list[Accepted]:
    found: list[Accepted] = []
    for member in members:
        if member.kind == "array":
            found += member.parts
        elif member.kind == "tuple":
            found += member.parts[index : index + 1]
    return found


def _needs_integer(members: list[Accepted]) -> bool:
    if any(member.kind in _READ_FLOATS for member in members):
        return False
    return any(member.kind == "long" or int in map(type, member.values) for member in members)
