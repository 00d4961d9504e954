"""Compare a value with the result of writing and reading it, and find the field that is at fault."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from functools import lru_cache
from inspect import getattr_static, isdatadescriptor, ismemberdescriptor
from typing import Any, Final, NamedTuple, get_args, get_type_hints

import msgspec

from streamlog.values.foreign_types import (
    encode_hook,
    field_names,
    is_pydantic,
    is_same_class,
    python_scalar,
    union_members,
)
from streamlog.values.instances import fields_of_class, has_fields

_SCALARS: Final = (str, int, float, type(None), Decimal, date)


class Change(NamedTuple):
    """A part of a value that readers get in another form."""

    path: str
    written: Any
    read: Any


def changed_class(written: Any, read: Any) -> tuple[type, type] | None:
    """Return the class of an object in `written` and the one that it has in `read`, if any object's differs."""
    if isinstance(read, _SCALARS):
        return None
    if isinstance(written, (list, tuple)) and isinstance(read, (list, tuple)):
        pairs = list(zip(written, read, strict=False))
    elif isinstance(written, dict) and isinstance(read, dict):
        pairs = [(item, read.get(name)) for name, item in written.items()]
    elif (names := field_names(type(read))) is None:
        return None
    elif is_same_class(type(written), type(read)):
        pairs = [(getattr(written, name, None), getattr(read, name, None)) for name in names]
    else:
        return None if field_names(type(written)) is None else (type(written), type(read))
    for written_part, read_part in pairs:
        if classes := changed_class(written_part, read_part):
            return classes
    return None


def keeps_values(of_type: Any) -> bool:
    """Return whether msgspec reads each built-in value of a type unchanged, if it can read it at all."""
    info = msgspec.inspect
    scalars = (
        info.NoneType, info.BoolType, info.IntType, info.FloatType, info.StrType, info.BytesType, info.DecimalType,
        info.UUIDType, info.DateType, info.DateTimeType, info.TimeDeltaType, info.EnumType, info.LiteralType,
    )  # fmt: skip

    def keeps(part: Any, outer: tuple[type, ...]) -> bool:
        if isinstance(part, (info.DataclassType, info.StructType)):
            cls = part.cls
            is_plain = field_names(cls) is not None and not hasattr(cls, "__post_init__") and cls not in outer
            return is_plain and all(keeps(field.type, (*outer, cls)) for field in part.fields)
        if isinstance(part, info.UnionType):  # an infinite float is written as null
            return all(keeps(one, outer) and not isinstance(one, info.FloatType) for one in part.types)
        return keeps(part.item_type, outer) if isinstance(part, info.ListType) else isinstance(part, scalars)

    return not any(map(is_pydantic, union_members(of_type))) and keeps(info.type_info(of_type), ())


@lru_cache(1024)
def equivalent_struct(cls: Any) -> Any:
    """Return a struct that is decoded faster than a class that `keeps_values`, or else the class.

    The struct accepts no data that the class rejects. Its fields have no defaults, so it may reject more.
    """
    if issubclass(cls, msgspec.Struct):
        return cls
    info: Any = msgspec.inspect.type_info
    types = {field.name: field.type for field in info(cls).fields}
    attributes = [getattr_static(cls, name, None) for name in types]
    if any(isdatadescriptor(one) and not ismemberdescriptor(one) for one in attributes):
        return cls  # a setter may validate its field
    with suppress(NameError, TypeError):
        hints = get_type_hints(cls, include_extras=True)
        struct = msgspec.defstruct(cls.__name__, [(name, hints[name]) for name in types], gc=False)
        if {field.name: field.type for field in info(struct).fields} == types:  # not with type variables
            return struct
    return cls


def first_change(written: Any, read: Any, path: str = "$", annotation: Any = None) -> Change | None:
    """Return the first part of a value that has lost its meaning in `read`.

    A conversion to the declared type, such as that of "9.50" to a decimal or of a dict to a class, is no change.
    """
    written_parts, read_parts = _parts(written), _parts(read)
    if written_parts is None or read_parts is None:
        return Change(path, written, read) if _is_changed(python_scalar(written), read, annotation) else None
    if type(written) is type(read) and isinstance(read, (list, tuple)) and len(written) != len(read):
        return Change(path, written, read)
    cls: Any = type(read)
    annotations = {}
    if has_fields(cls):
        if not isinstance(written, cls) and not is_same_class(type(written), cls):
            return None  # the input of a class, which its validators are meant to change
        with suppress(NameError):
            annotations = {f".{field.attribute}": field.annotation for field in fields_of_class(cls)}
    changes = (
        first_change(part, read_parts[step], path + step, annotations.get(step, annotation))
        for step, part in written_parts.items()
        if step in read_parts
    )
    return next(filter(None, changes), None)


def _is_changed(written: Any, read: Any, annotation: Any) -> bool:
    if read is None:
        return written is not None and written == written  # NaN is the missing value of a data frame
    if isinstance(read, str) and not isinstance(written, str):
        return _may_hold(annotation, type(written))
    if isinstance(written, datetime) and isinstance(read, datetime):
        return bool(written - read) if (written.tzinfo is None) == (read.tzinfo is None) else True
    cls: Any = type(read)
    is_comparable = isinstance(written, cls) and cls.__eq__ is not object.__eq__
    return written is None or (is_comparable and (written != read) is True and written == written)


def _may_hold(annotation: Any, cls: type) -> bool:
    """Return whether a field's annotation allows a class, so that text in its place is not the declared type."""
    is_open = annotation in (cls, Any, object, dict, list, tuple)
    return is_open or any(_may_hold(argument, cls) for argument in get_args(annotation))


def _parts(value: Any) -> dict[str, Any] | None:
    """Return the items, or the fields that take part in comparisons, by their step in a path. A scalar has None."""
    if isinstance(value, (list, tuple)):
        return {f"[{index}]": item for index, item in enumerate(value)}
    if isinstance(value, Mapping):
        return {f".{name}": item for name, item in value.items()}
    cls = type(value)
    names = field_names(cls)
    if hasattr(cls, "__dataclass_fields__"):
        names = [name for name, field in cls.__dataclass_fields__.items() if field.compare]
    elif hasattr(cls, "__attrs_attrs__"):
        names = [field.name for field in cls.__attrs_attrs__ if field.eq]
    return (
        None
        if names is None
        else {f".{name}": getattr(value, name) for name in names if hasattr(value, name)}
    )


def faulty_field(value: Any, error: Exception) -> str:
    """Return the words that add the field and its value to an error of msgspec. pydantic's errors have both."""
    path = ""
    if located := re.search(r" - at `\$(.+)`$", str(error)):
        for step in re.findall(r"\.[^.[]+|\[.*?\]", located[1]):
            if step not in (parts := _parts(value) or {}):  # msgspec does not name the keys of a dict
                break
            path, value = path + step, parts[step]
    elif isinstance(error, (TypeError, UnicodeError)) and not is_pydantic(type(value)):
        while found := next(
            (item for item in (_parts(value) or {}).items() if _is_unsupported(item[1])), None
        ):
            if len(path) > 200:  # the value contains itself
                break
            path, value = path + found[0], found[1]
    return f" (field {path.removeprefix('.')!r} is {value!r:.80})" if path else ""


def _is_unsupported(value: Any) -> bool:
    try:
        msgspec.json.encode(value, enc_hook=encode_hook)
    except (TypeError, ValueError, RecursionError):
        return True
    return False
