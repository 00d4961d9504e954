"""Hooks that let msgspec handle pydantic models, NumPy values and subclasses of built-in types.

A library is only looked up in `sys.modules`, because its values cannot exist before the application imports it.
"""

from __future__ import annotations

import sys
from collections import deque
from typing import Any

import msgspec


def is_pydantic(of_type: object) -> bool:
    """Return whether a type is a pydantic 2 model or dataclass."""
    return isinstance(of_type, type) and hasattr(of_type, "__pydantic_validator__")


def pydantic_adapter(of_type: type) -> Any:
    """Create the `pydantic.TypeAdapter` of a type for which `is_pydantic` is true."""
    return sys.modules["pydantic"].TypeAdapter(of_type)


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
