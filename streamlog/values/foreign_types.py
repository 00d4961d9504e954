"""Hooks that let msgspec handle pydantic models, NumPy values and subclasses of built-in types.

A library is only looked up in `sys.modules`, because its values cannot exist before the application imports it.
"""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Callable, Collection
from types import UnionType
from typing import Annotated, Any, Union, get_args, get_origin

import msgspec


def is_pydantic(of_type: object) -> bool:
    """Return whether a type is a pydantic 2 model or dataclass."""
    return isinstance(of_type, type) and hasattr(of_type, "__pydantic_validator__")


def pydantic_adapter(of_type: object) -> Any:
    """Create the `pydantic.TypeAdapter` of a type for which `is_pydantic` is true, or of a union of them."""
    return sys.modules["pydantic"].TypeAdapter(of_type)


def union_members(of_type: Any) -> tuple[Any, ...]:
    """Return the members of a union other than None, without `Annotated` and aliases, or else the type itself."""
    if type(of_type).__name__ == "TypeAliasType":
        return union_members(of_type.__value__)
    if get_origin(of_type) is Annotated:
        return union_members(get_args(of_type)[0])
    if get_origin(of_type) in (Union, UnionType):
        return tuple(member for part in get_args(of_type) for member in union_members(part))
    return () if of_type is type(None) else (of_type,)


def field_names(cls: type) -> Collection[str] | None:
    """Return the fields of a dataclass, `msgspec.Struct` or pydantic model, or None for another class."""
    for attribute in ("__dataclass_fields__", "__struct_fields__", "model_fields"):
        if (names := getattr(cls, attribute, None)) is not None:
            return tuple(names)
    return None


def changed_class(written: Any, read: Any) -> tuple[type, type] | None:
    """Return the class of an object in `written` and the one that it has in `read`, if any object's differs."""
    if isinstance(read, (str, int, float)):
        return None
    if isinstance(written, (list, tuple)) and isinstance(read, (list, tuple)):
        pairs = list(zip(written, read, strict=False))
    elif isinstance(written, dict) and isinstance(read, dict):
        pairs = [(item, read.get(name)) for name, item in written.items()]
    elif (names := field_names(type(read))) is None:
        return None
    elif type(written) is type(read):
        pairs = [(getattr(written, name, None), getattr(read, name, None)) for name in names]
    else:
        return None if field_names(type(written)) is None else (type(written), type(read))
    return next(filter(None, (changed_class(*pair) for pair in pairs)), None)


def is_numpy(value: object) -> bool:
    """Return whether a value is a NumPy scalar or array."""
    numpy = sys.modules.get("numpy")
    return numpy is not None and isinstance(value, (numpy.generic, numpy.ndarray))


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
    if is_pydantic(type(value)):
        return value.model_dump(mode="json", by_alias=True)
    if is_numpy(value):
        if value.dtype.kind in "Mm":  # `tolist` turns nanosecond times into bare integers
            return value.astype(str).tolist()
        return (value.astype(float) if value.dtype.kind == "f" else value).tolist()
    raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")


def decode_hook(of_type: Any, value: Any) -> Any:
    """Validate a pydantic model that is nested in another type, such as `list[Order]`."""
    if is_pydantic(of_type):
        # Strict models accept an ISO string for a datetime only if they parse the JSON themselves.
        return of_type.model_validate_json(msgspec.json.encode(value))
    return value  # msgspec raises ValidationError unless it is an instance of the type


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
                for name, field in getattr(cls, "__dataclass_fields__", {}).items()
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
