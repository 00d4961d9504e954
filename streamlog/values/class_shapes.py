"""Derive the shape of the JSON that a Python type is written as. A type whose JSON is unknown has the shape `any`.

An unchanged class must keep its shape, or it would conflict with its stored description. Corrections therefore belong
in `written_shapes`.
"""

from collections import abc, deque
from collections.abc import Iterator
from contextlib import suppress
from datetime import time
from decimal import Decimal
from enum import Enum
from itertools import count
from math import inf
from typing import Any, Final, Literal, NamedTuple, get_args, get_origin
from uuid import UUID

import msgspec
from msgspec.structs import replace

from streamlog.dates import date, datetime
from streamlog.values.class_fields import (
    DATACLASS,
    fields_of_class,
    has_fields,
    is_required,
    kind_of,
)
from streamlog.values.class_types import accepted_by
from streamlog.values.dataclass_unions import TAG, tags_of
from streamlog.values.descriptions import Encoding, common_shape
from streamlog.values.foreign_types import encode_hook, is_pydantic, json_form, union_members
from streamlog.values.shapes import ANY, Field, TypeShape
from streamlog.values.text_classes import is_text_instance

_KINDS: Final[dict[type, str]] = {
    bool: "boolean", int: "long", float: "double", str: "string", bytes: "bytes", Decimal: "decimal", UUID: "uuid",
    datetime: "timestamp", date: "date", time: "time",
}  # fmt: skip
"""A subclass comes before its base."""
_OF_PYDANTIC: Final = {
    **dict.fromkeys(("AwareDatetime", "PastDatetime", "FutureDatetime"), "timestamp"),
    **dict.fromkeys(("PastDate", "FutureDate"), "date"),
    "NaiveDatetime": "local",
    "EmailStr": "string",
}
_ARRAYS: Final = (list, set, frozenset, deque, tuple, abc.Sequence, abc.Set, abc.MutableSequence)
_MAPS: Final = (dict, abc.Mapping, abc.MutableMapping)
STORED_BYTES_MAX: Final = 2**20 - 512
"""The size of a description that still fits in a record."""
KEY_BYTES: Final = 2**14
"""The part of that size which accepted types leave to the description of the keys."""
FIELDS_MAX: Final = 15_000
"""A number of nested fields that is well beyond that size."""
SHORTENED_FIELDS_MAX: Final = 1_000
"""The number of nested fields that are described if the whole shape is too large."""


class _TooLarge(Exception):
    """A shape has more fields than its limit allows."""


class _Path(NamedTuple):
    """The classes that enclose a type, and the limits of the whole shape."""

    classes: tuple[type, ...]
    depth_max: float
    fields_max: float
    counter: Iterator[int]
    collections: tuple[Any, ...] = ()
    """The collections that enclose it within the last class. A recursive alias makes one contain itself."""


def encoding_of_type(format: str, annotation: Any) -> Encoding:
    """Return the description of keys or values of a type that are written in a format."""
    encoding = Encoding(format)
    # Only pydantic may be able to resolve the annotations of a nested class.
    with suppress(NameError, TypeError):
        encoding = _bounded_encoding(format, annotation)
    # A model may refer to a class that is not defined yet, or build a schema of its own.
    with suppress(NameError, TypeError, RuntimeError, LookupError, ValueError):
        complete = encoding if annotation is Any else replace(encoding, accepted=accepted_by(annotation))
        if len(msgspec.json.encode(complete)) < STORED_BYTES_MAX - KEY_BYTES:
            return complete
    return encoding


def _bounded_encoding(format: str, annotation: Any) -> Encoding:
    """Describe a type. A shape repeats a class for each path to it, so the deeper levels may have to be untyped."""
    with suppress(_TooLarge):
        encoding = _encoding(format, annotation, _Path((), inf, FIELDS_MAX, count()))
        if len(msgspec.json.encode(encoding)) <= STORED_BYTES_MAX:
            return encoding
    for depth in 4, 3, 2:
        with suppress(_TooLarge):
            return _encoding(format, annotation, _Path((), depth, SHORTENED_FIELDS_MAX, count()))
    return _encoding(format, annotation, _Path((), 1, inf, count()))


def _encoding(format: str, annotation: Any, top: _Path) -> Encoding:
    classes = union_members(annotation)
    tag, names = _tags(classes)
    if not tag:
        is_dataclass = isinstance(annotation, type) and kind_of(annotation, DATACLASS) is not None
        return Encoding(
            format, _shape(annotation, top), dataclass=annotation.__name__ if is_dataclass else ""
        )
    members = {}
    for name, cls in zip(names, classes, strict=True):
        fields = [field for field in _shape(cls, top).fields if field.name != tag]
        tag_field = Field(tag, _shape(type(name), top), is_required=True)
        members[str(name)] = TypeShape("record", fields=(tag_field, *fields))
    return Encoding(format, _union(list(members.values())), tag, members)


def _tags(classes: tuple[Any, ...]) -> tuple[str, list[Any]]:
    """Return the field that distinguishes the classes of a union, and its value in each. It is "" if there is none."""
    if len(classes) < 2 or not all(
        _shape(cls, _Path((), 1, inf, count())).kind == "record" for cls in classes
    ):
        return "", []
    if tags := tags_of(classes):
        return TAG, list(tags.values())
    constants = [
        {
            field.name: json_form(get_args(field.annotation)[0])
            for field in fields_of_class(cls)
            if get_origin(field.annotation) is Literal and len(get_args(field.annotation)) == 1
        }
        for cls in classes
    ]
    for name in constants[0]:
        values = [own.get(name) for own in constants]
        if len(set(values) - {None}) == len(classes):
            return name, values
    return "", []


def _union(shapes: list[TypeShape]) -> TypeShape:
    """Return the shape of a union. The default of one class does not apply to the values of another."""
    return common_shape(shapes).mapped(
        lambda part: replace(part, fields=tuple(replace(field, default=None) for field in part.fields))
    )


def _shape(annotation: Any, outer: _Path) -> TypeShape:
    """Return the shape of an annotation within the classes `outer`."""
    members = union_members(annotation)
    if len(members) != 1:
        return _union([_shape(member, outer) for member in members])
    (annotation,) = members
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if hasattr(annotation, "__supertype__"):  # a NewType
        return _shape(annotation.__supertype__, outer)
    if origin is Literal:
        return _union([_shape(type(value), outer) for value in arguments if value is not None])
    if annotation in outer.collections or annotation in outer.classes:
        return ANY
    inner = outer._replace(collections=(*outer.collections, annotation))
    if origin in _ARRAYS:
        elements = [_shape(argument, inner) for argument in arguments if argument is not ...]
        return TypeShape("array", elements[0] if len(elements) == 1 else _union(elements))
    if origin in _MAPS and arguments:
        return TypeShape("map", _shape(arguments[1], inner))
    if has_fields(origin):
        return _record(annotation, outer)
    if origin is not None or not isinstance(annotation, type):
        return ANY
    if issubclass(annotation, Enum):
        return _union([_shape(type(member.value), outer) for member in annotation])
    if annotation is bytes and any(map(is_pydantic, outer.classes)):
        return TypeShape("string")  # pydantic writes bytes as UTF-8, not as base64
    if has_fields(annotation):
        return _record(annotation, outer)
    if annotation.__module__.startswith("pydantic."):
        return TypeShape(_OF_PYDANTIC.get(annotation.__name__, "any"))
    return TypeShape(next((kind for cls, kind in _KINDS.items() if issubclass(annotation, cls)), "any"))


def _record(of_type: Any, outer: _Path) -> TypeShape:
    cls = get_origin(of_type) or of_type
    is_array = issubclass(cls, tuple) or getattr(getattr(cls, "__struct_config__", None), "array_like", False)
    if is_array or getattr(cls, "__pydantic_root_model__", False) or len(outer.classes) >= outer.depth_max:
        return ANY
    if any(next(outer.counter) > outer.fields_max for _ in fields_of_class(of_type)):
        raise _TooLarge
    inner = outer._replace(classes=(*outer.classes, of_type), collections=())
    fields = [
        Field(
            field.name,
            _shape(field.annotation, inner),
            json_form(field.default, _outline_hook),
            is_required=is_required(cls, field),
        )
        for field in fields_of_class(of_type)
    ]
    fields += [
        Field(info.alias or name, _shape(info.return_type, inner))
        for name, info in getattr(cls, "model_computed_fields", {}).items()
    ]
    return TypeShape("record", fields=tuple(fields))


def _outline_hook(value: Any) -> Any:
    """Convert a part of a default for a shape. Only the accepted types have a default such as a path."""
    if is_text_instance(value):
        raise TypeError
    return encode_hook(value)
