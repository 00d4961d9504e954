"""Take apart and rebuild instances of an application's data classes, without pickle.

The supported classes are dataclasses, attrs classes, `msgspec.Struct`s, pydantic models, named tuples, enums
and subclasses of `int`, `float` and `str`.

Invariants:
 1. Stored data can name only a supported class that the process has already defined. Nothing is imported.
 2. An instance is rebuilt without its constructor and validators, because a conversion such as euros to cents
    must not be applied a second time. A Struct can only be constructed, so its fields are then overwritten.
 3. A field that was added to the class after the instance was stored gets its default.
"""

import sys
from copy import deepcopy
from enum import Enum
from functools import lru_cache, reduce
from typing import Any, Final
lazy from dataclasses import MISSING

import msgspec

from streamlog.streams.rows.typedefs import Value
from streamlog.values.class_fields import (
    ATTRS,
    DATACLASS,
    NAMED_TUPLE,
    PYDANTIC,
    STRUCT,
    declared_fields,
    kind_of,
)
from streamlog.values.foreign_types import is_pydantic

_SCALARS: Final = (float, int, str)


def is_supported(cls: type) -> bool:
    """Return whether instances of a class can be taken apart and rebuilt."""
    if issubclass(cls, tuple):
        return hasattr(cls, "_fields")
    if issubclass(cls, (Enum, msgspec.Struct, *_SCALARS)) or is_pydantic(cls):
        return True
    has_fields = kind_of(cls, DATACLASS, ATTRS) is not None
    return has_fields and not issubclass(cls, (list, dict, set, BaseException))


def name_of(cls: type) -> str:
    """Return the name under which a class is stored."""
    return f"{cls.__module__}:{cls.__qualname__}"


def find_class(name: str, declared: type | None = None) -> type:
    """Return the class that is stored under a name. Raise LookupError if there is none, or several.

    A class that is local to a function, or that has moved to another module, is found by its qualified name.
    If the function has run several times, the latest class is used. If several modules have a class of that
    name and none is the stored module, `declared` is chosen if it is one of them.
    """
    module, _, qualified_name = name.partition(":")
    exact: Any = reduce(
        lambda owner, part: getattr(owner, "__dict__", {}).get(part),
        qualified_name.split("."),
        sys.modules.get(module),
    )
    if isinstance(exact, type) and is_supported(exact):
        return exact
    by_module = {
        cls.__module__: cls
        for cls in _all_classes()
        if cls.__qualname__ == qualified_name and is_supported(cls)
    }
    if module in by_module:
        return by_module[module]
    if declared is not None and declared.__qualname__ == qualified_name:
        return declared
    if len(by_module) == 1:
        return by_module.popitem()[1]
    raise LookupError(
        f"the state holds an instance of {module}.{qualified_name}, which is not defined; define or import that "
        "class before the application runs, or reset the store"
    )


def _all_classes() -> list[type]:
    """Return every class in the process. Subclasses of one class are in the order of their definition."""
    classes: list[Any] = [object]
    seen = {id(object)}
    for cls in classes:
        subclasses: list[type] = type.__subclasses__(cls)
        new = [subclass for subclass in subclasses if id(subclass) not in seen]
        seen.update(map(id, new))
        classes += new
    return classes


def contents_of(value: Value) -> list[Any]:
    """Return the arguments from which `rebuild` recreates an instance of a supported class."""
    cls: Any = type(value)
    if isinstance(value, Enum):
        return [value.value]
    if isinstance(value, tuple):
        return [dict(zip(cls._fields, value, strict=True))]
    attributes = {name: item for name, item in getattr(value, "__dict__", {}).items() if name[:2] != "__"}
    if isinstance(value, _SCALARS):
        base: Any = next(base for base in _SCALARS if isinstance(value, base))
        return [attributes, base.__getnewargs__(value)[0]]
    if hasattr(cls, "model_fields") and is_pydantic(cls):
        fields = {name: attributes[name] for name in field_names(cls)}
        return [fields, sorted(value.model_fields_set), value.model_extra, value.__pydantic_private__]
    return [{name: getattr(value, name) for name in field_names(cls)} | attributes]


def rebuild(cls: Any, attributes: Any, *rest: Any) -> Value:
    """Recreate an instance from the result of `contents_of`."""
    if issubclass(cls, Enum):
        return cls(attributes)
    if issubclass(cls, _SCALARS):
        base: Any = next(base for base in _SCALARS if issubclass(cls, base))
        value = base.__new__(cls, *rest)
        if attributes:
            vars(value).update(attributes)
        return value
    names = field_names(cls)
    attributes |= {name: _default(cls, name) for name in names if name not in attributes}
    if issubclass(cls, tuple):
        return tuple.__new__(cls, [attributes[name] for name in names])
    if issubclass(cls, msgspec.Struct):
        fields = {name: attributes[name] for name in names}
        value = cls(**(deepcopy(fields) if hasattr(cls, "__post_init__") else fields))
    else:
        value = cls.__new__(cls)
    if rest:
        fields_set, extra, private = rest
        value.__setstate__(
            {
                "__dict__": {name: attributes[name] for name in names},
                "__pydantic_fields_set__": set(fields_set),
                "__pydantic_extra__": extra,
                "__pydantic_private__": private,
            }
        )
        return value
    for name, item in attributes.items():
        if name in names and issubclass(cls, msgspec.Struct):
            msgspec.structs.force_setattr(value, name, item)
        elif hasattr(value, "__dict__") and not hasattr(getattr(cls, name, None), "__set__"):
            vars(value)[name] = item
        elif name in names:
            object.__setattr__(value, name, item)
    return value


@lru_cache(maxsize=256)
def field_names(cls: Any) -> tuple[str, ...]:
    """Return the names of a class's declared fields. The result is empty for other types."""
    return tuple(declared_fields(cls, DATACLASS, ATTRS, PYDANTIC, STRUCT, NAMED_TUPLE))


def _default(cls: Any, name: str) -> Any:
    """Return the default of a field that a stored instance lacks. Raise LookupError if it has none."""
    if issubclass(cls, tuple):
        if name in cls._field_defaults:
            return cls._field_defaults[name]
    elif hasattr(cls, "model_fields") and is_pydantic(cls):
        if not cls.model_fields[name].is_required():
            return cls.model_fields[name].get_default(call_default_factory=True)
    elif hasattr(cls, "__dataclass_fields__"):
        field = cls.__dataclass_fields__[name]
        if field.default is not MISSING or field.default_factory is not MISSING:
            return field.default_factory() if field.default is MISSING else field.default
    else:
        info: Any = msgspec.inspect.type_info(cls)
        field = next(field for field in info.fields if field.name == name)
        if not field.required:
            return field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
    raise LookupError(
        f"the state holds an instance of {cls.__qualname__} without the field {name!r}; give that field a "
        "default, or reset the store"
    )
