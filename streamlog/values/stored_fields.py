"""Decide whether the stored value of a field is its decoded one, so that a process without the class can compare it.

The answer comes from the library that decodes the class. It is no whenever any code of the class could take part.
"""

from enum import Enum
from functools import lru_cache
from inspect import getattr_static, ismemberdescriptor
from typing import Any, Final, Literal, get_origin, is_typeddict
from uuid import UUID

import msgspec

from streamlog.dates import date
from streamlog.values.class_fields import DATACLASS, PYDANTIC, STRUCT, ClassField, declared_fields, kind_of
from streamlog.values.foreign_types import union_members

EXACT_TYPES: Final[dict[str, type]] = {cls.__name__: cls for cls in (str, int, bool, UUID, date)}
"""The types to which msgspec converts a stored value exactly as msgspec and pydantic decode it, or not at all."""
_PLAIN_SCHEMAS: Final = ("str", "int", "bool", "uuid", "date", "enum", "literal")
_CONVERSIONS: Final = ("strip_whitespace", "to_lower", "to_upper")


@lru_cache(1024)
def is_read_as_stored(cls: Any, attribute: str) -> bool:
    """Return whether a class decodes one of its fields without converting it."""
    if kind_of(cls, PYDANTIC):
        return _has_plain_schema(cls, attribute)
    if is_typeddict(cls):
        return True
    if kind_of(cls, STRUCT, DATACLASS) is None or hasattr(cls, "__post_init__"):
        return False
    descriptor = getattr_static(cls, attribute, None)
    has_setter = hasattr(type(descriptor), "__get__") and not ismemberdescriptor(descriptor)
    is_frozen = getattr(getattr(cls, "__dataclass_params__", None), "frozen", False)
    return not has_setter and (
        is_frozen or cls.__setattr__ in (object.__setattr__, msgspec.Struct.__setattr__)
    )


def _has_plain_schema(cls: Any, attribute: str) -> bool:
    """Follow pydantic's schema to a field. Each validator would be a step of its own on that path."""
    schema = cls.__pydantic_core_schema__
    schema = schema["schema"] if schema["type"] == "definitions" else schema
    if schema["type"] != "model" or schema.get("post_init") or schema.get("custom_init"):
        return False
    config = schema.get("config", {})
    if schema["schema"]["type"] != "model-fields" or any(config.get(f"str_{name}") for name in _CONVERSIONS):
        return False
    schema = schema["schema"]["fields"][attribute]["schema"]
    while schema["type"] in ("default", "nullable") and not schema.get("on_error"):
        schema = schema["schema"]
    return schema["type"] in _PLAIN_SCHEMAS and not any(map(schema.get, _CONVERSIONS))


def stored_form(value: object, annotation: Any) -> object | None:
    """Return an instance of `EXACT_TYPES` to which a field is converted whenever it equals a value, if there is one."""
    members = union_members(annotation)
    declared = members[0] if len(members) == 1 else None
    if isinstance(value, Enum) and type(value) is declared:
        if any("_missing_" in vars(base) for base in type(value).__mro__ if base is not Enum):
            return None  # the enum also reads other values as this member
        value, declared = value.value, Any
    if declared is Any or get_origin(declared) is Literal:
        return value if type(value) in (str, int, bool) else None
    return value if type(value) is declared and declared in EXACT_TYPES.values() else None


def has_other_names(cls: Any, field: ClassField) -> bool:
    """Return whether a row may hold a field under another name than `field.name`."""
    info = declared_fields(cls, PYDANTIC).get(field.attribute)
    return info is not None and (info.validation_alias or info.alias) not in (None, field.attribute)
