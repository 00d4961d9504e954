"""Decide whether a field can ever equal a value, so that `find` rejects a value of the wrong type."""

from collections.abc import Sequence
from datetime import time, timedelta
from decimal import Decimal
from enum import Enum
from numbers import Number
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin, is_typeddict
from uuid import UUID

from streamlog.dates import date, datetime
from streamlog.values.class_fields import has_fields
from streamlog.values.foreign_types import is_same_class, python_scalar
from streamlog.values.text_classes import is_text_instance, text_class_name

_NUMBERS: Final = (bool, int, float, Decimal)
_EQUAL_CLASSES: Final[dict[Any, tuple[type, ...]]] = {
    **{cls: (cls,) for cls in (type(None), str, UUID, datetime, time, timedelta, list, tuple, dict)},
    **dict.fromkeys((bytes, bytearray), (bytes, bytearray)),
    **dict.fromkeys((set, frozenset), (set, frozenset)),
}
"""For each type, the classes whose instances can equal its own."""
_OF_PYDANTIC: Final[dict[str, type]] = {
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime),
    **dict.fromkeys(("PastDate", "FutureDate"), date),
    "EmailStr": str,
}
"""The classes of pydantic that have no instances, with the class of their values."""


def can_hold(annotation: Any, value: Any, metadata: Sequence[Any] = ()) -> bool:
    """Return False if no value of a type equals `value`. Constraints do not count, and an unknown type holds anything."""
    if isinstance(value, str) and any(getattr(item, "func", None) is str for item in metadata):
        return True  # `AfterValidator(str)` keeps a URL as a string
    origin = get_origin(annotation)
    if origin is Union:
        return any(can_hold(member, value) for member in get_args(annotation))
    if origin is Annotated:
        return can_hold(get_args(annotation)[0], value, get_args(annotation)[1:])
    if origin is Literal:
        return value in get_args(annotation)
    for wrapped in ("__value__", "__supertype__"):  # an alias or a NewType
        if origin is None and hasattr(annotation, wrapped):
            return can_hold(getattr(annotation, wrapped), value)
    cls = type(None) if annotation is None else origin or annotation
    return not isinstance(cls, type) or _is_possible(cls, python_scalar(value))


def _is_possible(cls: Any, value: Any) -> bool:
    if cls in _NUMBERS:
        return isinstance(value, Number) and _is_possible_number(cls, value)
    if cls is date:
        return isinstance(value, date) and not isinstance(value, datetime)
    if cls in _EQUAL_CLASSES:
        return isinstance(value, _EQUAL_CLASSES[cls])
    if issubclass(cls, Enum):
        return isinstance(value, cls) or value in list(cls)
    if is_typeddict(cls):
        return isinstance(value, dict)
    if has_fields(cls) and not issubclass(cls, tuple):
        return isinstance(value, cls) or is_same_class(type(value), cls)
    if cls.__module__ in ("pydantic.types", "pydantic.networks"):
        return _is_possible_in_pydantic(cls, value)
    if text_class_name(cls):
        return is_text_instance(value)
    return value is not None or cls in (Any, object)


def _is_possible_in_pydantic(cls: type, value: Any) -> bool:
    name = cls.__name__
    if name in ("AwareDatetime", "NaiveDatetime") and isinstance(value, datetime):
        return (value.utcoffset() is None) == (name == "NaiveDatetime")
    if name in _OF_PYDANTIC:
        return _is_possible(_OF_PYDANTIC[name], value)
    if name.startswith("IPvAny"):
        return is_text_instance(value)
    return isinstance(value, cls) if cls.__module__ == "pydantic.networks" else value is not None


def _is_possible_number(cls: Any, value: Any) -> bool:
    if cls is Decimal and isinstance(value, float):  # the Decimal of 0.1 does not equal the float 0.1
        return Decimal(repr(value)) == value
    try:
        return isinstance(value, cls) or bool(cls(value) == value)
    except ArithmeticError, TypeError, ValueError:
        return False
