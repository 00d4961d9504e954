"""Compare a value with the result of writing and reading it, and find the field that is at fault."""

import re
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from inspect import getattr_static, isdatadescriptor, ismemberdescriptor
from math import isinf
from typing import Any, Final, NamedTuple, TypeVar, get_args, get_origin

import msgspec

from streamlog.dates import date, datetime
from streamlog.values.annotations import with_arguments
from streamlog.values.class_fields import (
    compared_fields,
    field_annotations,
    field_names,
    fields_of_class,
    has_fields,
    is_required,
)
from streamlog.values.foreign_types import (
    encode_hook,
    is_pydantic,
    is_same_class,
    python_scalar,
    union_members,
)

_SCALARS: Final = (str, int, float, type(None), Decimal, date)
_EXACT_SCALARS: Final = frozenset({*_SCALARS, bool, datetime})
_BUFFERS: Final = (bytes, bytearray, memoryview)
_SEQUENCES: Final = (list, tuple)
_ARRAYS: Final = (*_SEQUENCES, set, frozenset, deque)


class Change(NamedTuple):
    """A part of a value that readers get in another form."""

    path: str
    written: Any
    read: Any
    dropped: tuple[str, ...] = ()
    """The fields that `written` loses, because it is read as its base class."""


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
        pairs = []
        for name in names:
            read_part = getattr(read, name, None)
            if type(read_part) not in _EXACT_SCALARS:
                pairs.append((getattr(written, name, None), read_part))
    else:
        return None if field_names(type(written)) is None else (type(written), type(read))
    for written_part, read_part in pairs:
        if classes := changed_class(written_part, read_part):
            return classes
    return None


def keeps_values(of_type: Any, *, is_flat: bool = False) -> bool:
    """Return whether msgspec reads a type without any hook or code of its own, and keeps values of that type.

    With `is_flat`, the type must also contain no class with fields, other than itself.
    """
    info = msgspec.inspect
    scalars = (
        info.NoneType, info.BoolType, info.IntType, info.FloatType, info.StrType, info.BytesType, info.DecimalType,
        info.UUIDType, info.DateType, info.DateTimeType, info.TimeDeltaType, info.EnumType, info.LiteralType,
    )  # fmt: skip

    def keeps(part: Any, outer: tuple[type, ...]) -> bool:
        if isinstance(part, (info.DataclassType, info.StructType)):
            cls = part.cls
            if is_flat and cls is not of_type:
                return False
            is_plain = field_names(cls) is not None and not hasattr(cls, "__post_init__") and cls not in outer
            return is_plain and all(keeps(field.type, (*outer, cls)) for field in part.fields)
        if isinstance(part, info.UnionType):  # an infinite float is written as null
            return all(
                keeps(member, outer) and not isinstance(member, info.FloatType) for member in part.types
            )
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
    if any(isdatadescriptor(attribute) and not ismemberdescriptor(attribute) for attribute in attributes):
        return cls  # a setter may validate its field
    with suppress(NameError, TypeError):
        hints = field_annotations(cls)
        struct = msgspec.defstruct(cls.__name__, [(name, hints[name]) for name in types], gc=False)
        if {field.name: field.type for field in info(struct).fields} == types:  # not with type variables
            return struct
    return cls


def changeable_fields(struct: Any) -> list[str]:
    """Return the fields of an `equivalent_struct` that can read a value of another type as something else."""
    info: Any = msgspec.inspect
    kinds = (info.StrType, info.UnionType, info.ListType, info.DataclassType, info.StructType)
    return [field.name for field in info.type_info(struct).fields if isinstance(field.type, kinds)]


def differs_only_by_tuples(written: Any, read: Any) -> bool:
    """Return whether two values are equal if tuples count as lists. This is much faster than `changes`."""
    if type(written) is not tuple or type(read) not in _SEQUENCES or len(written) != len(read):
        return False
    for item, read_item in zip(written, read, strict=True):
        if item != read_item and not differs_only_by_tuples(item, read_item):
            return False
    return True


def is_equal(written: Any, read: Any) -> bool:
    """Compare two values, whose comparison may raise anything. Arrays and `pandas.NA` have no truth value."""
    try:
        return bool(written == read)
    except Exception:
        return False


def changes(
    written: Any, read: Any, path: str = "", annotation: Any = None, is_input: bool = False
) -> Iterator[Change]:
    """Yield the parts of a value that have lost their meaning in `read`. Only unequal parts are searched.

    A conversion to the declared type, such as that of "9.50" to a decimal or of a dict to a class, is no change.
    `is_input` is true within such a dict, which validators are meant to change.
    """
    cls: Any = type(read)
    fields = compared_fields(cls)
    if fields is not None and written is not None:
        if getattr(cls, "__parameters__", ()) and (generic := _with_origin(annotation, cls)):
            fields = {name: with_arguments(own, generic) for name, own in fields.items()}
        yield from _field_changes(written, read, fields, path, is_input)
    elif isinstance(read, _SEQUENCES) and isinstance(written, _ARRAYS):
        if type(written) is cls and len(written) != len(read) and not is_input:
            yield Change(path, written, read)
        elif not is_equal(list(written), list(read)):
            is_input = is_input or not isinstance(written, _SEQUENCES)  # a set has no order to compare by
            for index, (item, read_item) in enumerate(zip(written, read, strict=False)):
                if not is_equal(item, read_item):
                    yield from changes(item, read_item, f"{path}[{index}]", annotation, is_input)
    elif isinstance(read, Mapping) and (entries := _entries(written)) is not None:
        yield from _entry_changes(entries, read, path, annotation, is_input)
    elif _is_lost(written, read) or (not is_input and _is_changed(python_scalar(written), read, annotation)):
        yield Change(path, written, read)


def _with_origin(annotation: Any, cls: type, outer: tuple[Any, ...] = ()) -> Any:
    """Return the part of an annotation that gives a generic class its arguments, or None."""
    for member in union_members(annotation):
        if get_origin(member) is cls:
            return member
        for argument in () if member in outer else get_args(member):
            if found := _with_origin(argument, cls, (*outer, member)):
                return found
    return None


def _field_changes(
    written: Any, read: Any, fields: dict[str, Any], path: str, is_input: bool
) -> Iterator[Change]:
    cls = type(read)
    entries = _entries(written) or {}
    if not isinstance(written, cls):
        is_input = is_input or isinstance(written, dict) or not is_same_class(type(written), cls)
    elif type(written) is not cls and (dropped := tuple(name for name in entries if not hasattr(read, name))):
        yield Change(path, written, read, dropped)
    for name, part in entries.items():
        if name in fields and not is_equal(part, read_part := getattr(read, name, part)):
            yield from changes(part, read_part, f"{path}.{name}", fields[name], is_input)


def _entry_changes(
    written: Mapping[Any, Any], read: Mapping[Any, Any], path: str, annotation: Any, is_input: bool
) -> Iterator[Change]:
    for key, item in written.items():
        if key in read and not is_equal(item, read[key]):
            yield from changes(item, read[key], f"{path}.{key}", annotation, is_input)
    if written.keys() <= read.keys():
        return
    # JSON has only strings as keys, which the declared type may or may not convert back.
    read_keys = {_key_text(key): key for key in read}
    for key, item in written.items():
        if key in read or (text := _key_text(key)) not in read_keys:
            continue
        read_key = read_keys[text]
        is_number_as_text = isinstance(python_scalar(key), (int, float)) and isinstance(read_key, str)
        if is_number_as_text or any(changes(key, read_key, path, annotation, is_input)):
            yield Change(path, written, read)
        yield from changes(item, read[read_key], f"{path}.{key}", annotation, is_input)


def _key_text(key: Any) -> str:
    return str(msgspec.to_builtins(key, enc_hook=str))


def _is_lost(written: Any, read: Any) -> bool:
    """Return whether JSON itself has changed a value. It has neither bytes nor infinity."""
    if isinstance(written, _BUFFERS) and isinstance(read, str):
        return bool(read) and read == msgspec.to_builtins(written)
    return read is None and isinstance(written, float) and isinf(written)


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


def _may_hold(annotation: Any, cls: type, outer: tuple[Any, ...] = ()) -> bool:
    """Return whether a field's annotation allows a class, so that text in its place is not the declared type."""
    return any(
        member in (cls, Any, object, dict, list, tuple)
        or isinstance(member, TypeVar)
        or any(_may_hold(argument, cls, (*outer, member)) for argument in get_args(member))
        for member in union_members(annotation)
        if member not in outer  # a recursive alias
    )


def is_required_secret(of_type: Any, path: str) -> bool:
    """Return whether every value of a type has one of pydantic's secrets at the path of a `Change`. None is kept."""
    for attribute in path.split(".")[1:]:
        classes = _classes_without_none(of_type)
        fields = fields_of_class(classes[0]) if len(classes) == 1 and has_fields(classes[0]) else ()
        field = next((field for field in fields if field.attribute == attribute), None)
        if field is None or not is_required(classes[0], field):
            return False
        of_type = field.annotation
    classes = _classes_without_none(of_type)
    return bool(classes) and all(hasattr(cls, "get_secret_value") for cls in classes)


def _classes_without_none(annotation: Any) -> tuple[Any, ...]:
    return () if type(None) in get_args(annotation) else union_members(annotation)


def _entries(value: Any) -> Mapping[Any, Any] | None:
    """Return a mapping itself, the compared fields of an object, or None for any other value."""
    cls: Any = type(value)
    fields = compared_fields(cls)
    if fields is None:
        return value if isinstance(value, Mapping) else None
    return {name: getattr(value, name) for name in fields if hasattr(value, name)}


def _parts(value: Any) -> dict[str, Any]:
    """Return the items or the compared fields of a value, by their step in a path."""
    if isinstance(value, _SEQUENCES):
        return {f"[{index}]": item for index, item in enumerate(value)}
    return {f".{name}": item for name, item in (_entries(value) or {}).items()}


def faulty_field(value: Any, error: Exception) -> str:
    """Return the words that add the field and its value to an error of msgspec. pydantic's errors have both."""
    path = ""
    if located := re.search(r" - at `\$(.+)`$", str(error)):
        for step in re.findall(r"\.[^.[]+|\[.*?\]", located[1]):
            if step not in (parts := _parts(value)):  # msgspec does not name the keys of a dict
                break
            path = path + step
            value = parts[step]
    elif isinstance(error, (TypeError, UnicodeError)) and not is_pydantic(type(value)):
        while found := next((item for item in _parts(value).items() if _is_unsupported(item[1])), None):
            if len(path) > 200:  # the value contains itself
                break
            path = path + found[0]
            value = found[1]
    return f" (field {path.removeprefix('.')!r} is {value!r:.80})" if path else ""


def _is_unsupported(value: Any) -> bool:
    try:
        msgspec.json.encode(value, enc_hook=encode_hook)
    except TypeError, ValueError, RecursionError:
        return True
    return False
