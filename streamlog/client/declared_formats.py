"""Resolve the `key` and `value` of `declare_topic` to serdes, and describe what a serde writes."""

from collections.abc import Callable
from enum import Enum
from typing import Any, Final, Literal, get_args, get_origin
from uuid import UUID

import msgspec

from streamlog.client import serde
from streamlog.dates import date, datetime
from streamlog.errors.wording import invalid_argument
from streamlog.values.class_shapes import encoding_of_type
from streamlog.values.descriptions import TEXT, Encoding
from streamlog.values.foreign_types import declared_class, python_integer, python_scalar, union_members
from streamlog.values.shapes import TypeShape
lazy from streamlog.values.keys import text_of, value_of

_PARSERS: Final[dict[type, Callable[[str], Any]]] = {int: int, UUID: UUID, date: date.fromisoformat}
_BUILT_IN: Final = (
    (serde.BYTES, Encoding("bytes")),
    (serde.STR, TEXT),
    (serde.INT64, Encoding("int64", TypeShape("long"))),
)


def declared_serde(given: Any, option: str) -> serde.Serde[Any]:
    """Return the serde for a type, a format name or a serde. `option` is "key" or "value". Raises ConfigError."""
    if (named := serde.named(given, option)) is not None:
        return named
    members = union_members(given)
    only = members[0] if len(members) == 1 else given
    while hasattr(only, "__supertype__"):  # a NewType
        only = only.__supertype__
    if get_origin(only) is Literal and option == "key":
        only = type(get_args(only)[0])
    if only is str or only is bytes:
        return serde.STR if only is str else serde.BYTES
    if get_origin(only) is None and len(members) == 1 and only is not Any:
        if not isinstance(only, type):
            allowed = "a type, a format name such as 'json', or serde.Serde(serialize, deserialize)"
            raise invalid_argument(option, repr(given), allowed)
        if option == "key" and (only in _PARSERS or issubclass(only, Enum)):
            return _text_serde(only)
    return serde.json(given)


def _text_serde(cls: type) -> serde.Serde[Any]:
    """Return the serde that writes integers, UUIDs, dates or the values of an enum as plain text."""
    members = {str(member.value): member for member in cls} if issubclass(cls, Enum) else {}
    parse: Callable[[str], Any] = _PARSERS.get(
        cls, lambda text: members[text] if text in members else cls(text)
    )

    def serialize(key: Any) -> bytes:
        if type(key) is not cls:
            key = python_integer(key) if cls is int else python_scalar(key)
            # Python counts a bool as an int and a datetime as a date, but their text would not be read back.
            if not isinstance(key, cls) or isinstance(key, (bool, datetime)):
                declared_class(type(key), [cls])
        return str(key.value if isinstance(key, Enum) else key).encode()

    def deserialize(data: bytes) -> Any:
        try:
            return parse(text_of(data).decode())
        except ValueError:
            # A table that was imported before the declaration has keys such as {"id":7}.
            if not isinstance(row := value_of(data), dict) or len(row) != 1:
                raise
            return parse(str(*row.values()))

    return serde.TypedSerde(serialize, deserialize, f"text({cls.__name__})", of_type=cls)


def key_parser(codec: serde.Serde[Any]) -> Callable[[bytes], Any]:
    """Return the function that converts a key in plain form (see `values.keys`) to the type of a serde."""
    if encoding_of(codec).format == "text":
        return lambda plain: codec.deserialize(text_of(plain))
    if codec.name.startswith("json("):
        return lambda plain: codec.deserialize(msgspec.json.encode(value_of(plain)))
    return value_of


def encoding_of(codec: serde.Serde[Any]) -> Encoding:
    """Return the description of the keys or values that a serde writes."""
    if isinstance(codec, serde.SchemaSerde):
        return Encoding("schema")
    if isinstance(codec, serde.TypedSerde):
        return encoding_of_type(codec.format, codec.of_type or Any)
    return next((encoding for known, encoding in _BUILT_IN if codec is known), Encoding("custom"))
