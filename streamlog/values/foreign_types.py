"""Hooks that let msgspec handle pydantic models, NumPy and pandas values and subclasses of built-in types.

A library is only looked up in `sys.modules`, because its values cannot exist before the application imports it.
"""

import sys
from collections import deque
from collections.abc import Callable, Collection
from datetime import time, timedelta
from types import UnionType
from typing import Annotated, Any, Final, TypeVar, Union, get_args, get_origin

import msgspec

from streamlog.dates import date, datetime
from streamlog.runtime.frozen_dates import real_class
lazy from streamlog.values.annotations import alias_value, is_alias
lazy from streamlog.values.class_fields import DATACLASS, PYDANTIC, declared_fields, field_names
lazy from streamlog.values.text_classes import is_text_instance


def is_pydantic(of_type: object) -> bool:
    """Return whether a type is a pydantic 2 model or dataclass."""
    return isinstance(of_type, type) and hasattr(of_type, PYDANTIC.mark)


def pydantic_adapter(of_type: object) -> Any:
    """Create the `pydantic.TypeAdapter` of a type for which `is_pydantic` is true, or of a union of them."""
    return sys.modules["pydantic"].TypeAdapter(of_type)


def union_members(of_type: Any) -> tuple[Any, ...]:
    """Return the members of a union other than None, without qualifiers and aliases, or else the type itself."""
    if is_alias(of_type):
        return union_members(alias_value(of_type))
    if isinstance(of_type, TypeVar) and of_type.has_default():
        return union_members(of_type.__default__)
    if get_origin(of_type) in (Annotated, Final):
        return union_members(get_args(of_type)[0])
    if get_origin(of_type) in (Union, UnionType):
        return tuple(member for part in get_args(of_type) for member in union_members(part))
    return () if of_type is type(None) else (real_class(of_type),)


def is_same_class(cls: type, declared: type) -> bool:
    """Return whether a class is the declared one, or the result of running its definition again, as a notebook does."""
    if cls is not declared and getattr(declared, "__pydantic_generic_metadata__", {}).get("origin") is cls:
        return True  # `Box(...)` for `Box[int]`, which pydantic makes a subclass
    return cls is declared or (_is_namesake(cls, declared) and field_names(cls) == field_names(declared))


def _is_namesake(cls: type, other: type) -> bool:
    return (cls.__module__, cls.__qualname__) == (other.__module__, other.__qualname__)


def declared_class(cls: type, classes: Collection[type]) -> type:
    """Return the one of some classes that is the same as `cls`, or raise TypeError."""
    for declared in classes:
        if is_same_class(cls, declared):
            return declared
    message = f"expected {' or '.join(member.__name__ for member in classes)}, got {cls.__name__}"
    if any(_is_namesake(cls, declared) for declared in classes):
        message += (
            ", which was defined again with other fields; call declare_topic() again with the new class"
        )
    raise TypeError(message)


def is_numpy(value: object) -> bool:
    """Return whether a value is a NumPy scalar or array."""
    numpy = sys.modules.get("numpy")
    return numpy is not None and isinstance(value, (numpy.generic, numpy.ndarray))


def python_scalar(value: Any) -> Any:
    """Return the Python equivalent of a NumPy or pandas scalar or of a subclass of `date`, or else the value itself.

    Missing values are None.
    """
    if isinstance(value, date) and type(value) is not date:
        if not isinstance(value, datetime):
            return date(value.year, value.month, value.day)
        if type(value).__module__ == "freezegun.api":
            return datetime.combine(value.date(), value.timetz())
    if is_numpy(value) and not value.shape:
        if value.dtype.kind in "Mm" and type(value.item()) is int:  # Python has no nanoseconds
            value = value.astype(f"{value.dtype.kind}8[us]")
        return value.item()
    if type(value).__module__.partition(".")[0] != "pandas":
        return value
    if value is sys.modules["pandas"].NA or value is sys.modules["pandas"].NaT:
        return None
    if isinstance(value, datetime) and not getattr(value, "nanosecond", 0):
        return datetime.combine(value.date(), value.timetz())
    return timedelta(value.days, value.seconds, value.microseconds) if isinstance(value, timedelta) else value


def python_integer(value: Any) -> Any:
    """Return the integer that a float such as 3.0 equals, or else the result of `python_scalar`."""
    value = python_scalar(value)
    return int(value) if isinstance(value, float) and value.is_integer() else value


def scalar_hook(value: Any) -> Any:
    """Convert a value like `encode_hook`, but write NumPy's times and durations as Python's are written."""
    return encode_hook(value) if (scalar := python_scalar(value)) is value else scalar


def encode_hook(value: Any) -> Any:
    """Convert a value that msgspec does not support to one that it does, or raise `TypeError`."""
    if isinstance(value, float):
        return float(value)
    if isinstance(value, int):
        return int(value)
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, bytes):
        return bytes(value)
    if isinstance(value, deque):
        return list(value)
    if is_text_instance(value):
        return str(value)
    if is_pydantic(type(value)):
        return value.model_dump(mode="json", by_alias=True)
    if is_numpy(value):
        if value.dtype.kind in "Mm":  # `tolist` turns nanosecond times into bare integers
            return value.astype(str).tolist()
        return (value.astype(float) if value.dtype.kind == "f" else value).tolist()
    if (scalar := python_scalar(value)) is not value:
        return scalar
    if isinstance(value, (datetime, time)):  # a subclass, such as a `pandas.Timestamp` with nanoseconds
        return value.isoformat()
    raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")


def json_form(default: Any, hook: Callable[[Any], Any] = encode_hook) -> Any:
    """Return a default as JSON would decode it, or None if it has no such form."""
    try:
        return msgspec.json.decode(msgspec.json.encode(default, enc_hook=hook, order="deterministic"))
    except TypeError:
        return None


def storing_defaults(decode: Callable[[Any], Any], of_type: Any) -> Callable[[Any], Any]:
    """Wrap a msgspec decoder so that the dataclasses in its result store their defaults, other than None.

    msgspec leaves the default of a missing field on the class, and encodes only the attributes of the instance.
    """
    defaults: dict[type, dict[str, Any]] = {}
    nested: dict[type, list[str]] = {}

    def has_classes(info: Any) -> bool:
        if not hasattr(info, "fields"):
            parts = [getattr(info, name, None) for name in ("type", "item_type", "value_type")]
            parts += getattr(info, "types", getattr(info, "item_types", ()))
            return bool([part for part in parts if part is not None and has_classes(part)])
        if (cls := get_origin(info.cls) or info.cls) not in nested:
            nested[cls] = []  # a field may refer to the class itself
            nested[cls] += [field.name for field in info.fields if has_classes(field.type)]
            defaults[cls] = {
                name: field.default
                for name, field in declared_fields(cls, DATACLASS).items()
                if name in (own.name for own in info.fields)
                and field.init
                and getattr(cls, name, None) is field.default is not None
            }
        return True

    def complete(value: Any) -> Any:
        if (cls := type(value)) in nested:
            for name in defaults[cls]:
                if name not in value.__dict__:
                    value.__dict__[name] = defaults[cls][name]
            for name in nested[cls]:
                complete(getattr(value, name))
        elif cls in (list, tuple, set, frozenset, dict):
            for item in value.values() if cls is dict else value:
                complete(item)
        return value

    has_classes(msgspec.inspect.type_info(of_type))
    return (lambda data: complete(decode(data))) if any(defaults.values()) else decode
