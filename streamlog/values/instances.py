"""Read the fields of dataclasses, `msgspec.Struct`s, pydantic models, named tuples and typed dicts."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Any, Final, Literal, NamedTuple, get_type_hints

import msgspec

from streamlog.values.foreign_types import is_pydantic
from streamlog.values.pydantic_aliases import config_of, validation_paths
from streamlog.values.shapes import unexpected

NO_DEFAULT: Final = msgspec.NODEFAULT


class ClassField(NamedTuple):
    """A field of a class."""

    attribute: str
    """The name of the attribute, or "" for the tag of a Struct."""
    name: str
    """The name in serialized data."""
    annotation: Any
    default: Any
    """The default, or `NO_DEFAULT`. A factory counts only if it creates an empty collection."""
    metadata: tuple[Any, ...] = ()


def has_fields(cls: object) -> bool:
    """Return whether `fields_of_class` supports a type."""
    marks = ("__dataclass_fields__", "__struct_fields__", "_fields", "__required_keys__")
    return isinstance(cls, type) and (is_pydantic(cls) or any(hasattr(cls, mark) for mark in marks))


def _default(value: Any, factory: Any) -> Any:
    """Return a field's default. Another factory's result may vary, which would change the schema in each run."""
    return factory() if factory in (list, dict, set, frozenset, tuple) else value


def _readable_name(cls: Any, name: str, info: Any) -> str:
    """Return a name under which pydantic accepts a field, preferring the one that it writes."""
    alias = info.validation_alias or info.alias or name
    accepted = [path[0] for path in validation_paths(name, alias, config_of(cls)) if len(path) == 1]
    preferred = [candidate for candidate in (info.serialization_alias, name) if candidate in accepted]
    return str(next(iter(preferred + accepted), alias))  # an AliasPath is not a valid name in any format


@lru_cache(1024)
def fields_of_class(cls: Any) -> tuple[ClassField, ...]:
    """Return the fields of a class for which `has_fields` is true. Raise NameError for an unknown annotation."""
    if is_pydantic(cls):
        infos = cls.model_fields if hasattr(cls, "model_fields") else cls.__pydantic_fields__
        return tuple(
            ClassField(
                name,
                _readable_name(cls, name, info),
                info.annotation,
                _default(
                    NO_DEFAULT if info.is_required() or info.default_factory else info.default,
                    info.default_factory,
                ),
                tuple(info.metadata),
            )
            for name, info in infos.items()
        )
    if issubclass(cls, msgspec.Struct):
        config = cls.__struct_config__
        literal: Any = Literal
        tag = (
            [ClassField("", config.tag_field or "", literal[config.tag], config.tag)]
            if config.tag_field
            else []
        )
        fields = [
            ClassField(
                field.name, field.encode_name, field.type, _default(field.default, field.default_factory)
            )
            for field in msgspec.structs.fields(cls)
        ]
        return (*tag, *fields)
    hints = get_type_hints(cls, localns={cls.__name__: cls})
    if not hasattr(cls, "__dataclass_fields__"):
        defaults = getattr(cls, "_field_defaults", {})
        return tuple(
            ClassField(name, name, hint, defaults.get(name, NO_DEFAULT)) for name, hint in hints.items()
        )
    from dataclasses import MISSING
    from dataclasses import fields as dataclass_fields

    return tuple(
        ClassField(
            field.name,
            field.name,
            hints[field.name],
            _default(NO_DEFAULT if field.default is MISSING else field.default, field.default_factory),
        )
        for field in dataclass_fields(cls)
    )


@lru_cache(1024)
def _reader(cls: Any) -> Callable[[Any], dict[str, Any]] | None:
    if issubclass(cls, Mapping):
        return dict
    if not has_fields(cls):
        return None
    fields = fields_of_class(cls)
    pairs = [(field.name, field.attribute) for field in fields if field.attribute]
    if is_pydantic(cls) and getattr(cls, "model_config", {}).get("extra") == "allow":
        return lambda value: (
            {name: getattr(value, attribute) for name, attribute in pairs} | (value.model_extra or {})
        )
    if len(pairs) == len(fields):
        return lambda value: {name: getattr(value, attribute) for name, attribute in pairs}
    tag = {fields[0].name: fields[0].default}
    return lambda value: tag | {name: getattr(value, attribute) for name, attribute in pairs}


def fields_of_instance(value: Any) -> dict[str, Any]:
    """Return an object's fields by their serialized names, without converting them. Raise Misfit if it has none."""
    cls: Any = type(value)
    read = _reader(cls)
    if read is None:
        raise unexpected("a dict or an object with fields", value)
    return read(value)
