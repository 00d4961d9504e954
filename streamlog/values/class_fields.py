"""List the fields of a class, whichever library defines it.

`declared_fields` is the listing, and a `ClassKind` has what it needs to know about one library. A caller names the
kinds that it supports, in order, because a class can be of several: a pydantic dataclass is also a standard one.

The types that a decoder accepts come from that decoder instead; see `class_types`.
"""

import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache, partial
from operator import attrgetter
from types import SimpleNamespace
from typing import Any, Final, Literal, NamedTuple, get_args, get_origin, get_type_hints
lazy from dataclasses import MISSING, fields

import msgspec
from msgspec._utils import get_typeddict_info  # type: ignore[attr-defined]

from streamlog.values.annotations import alias_value, annotations_of, is_alias, simplified, with_arguments
from streamlog.values.pydantic_aliases import config_of, validation_paths

NO_DEFAULT: Final = msgspec.NODEFAULT


class ClassKind(NamedTuple):
    """The way in which one library declares fields."""

    mark: str
    """The attribute that identifies its classes."""
    list_fields: Callable[[Any], Mapping[str, Any]]


def _dataclass_fields(cls: Any) -> Mapping[str, Any]:
    return {field.name: field for field in fields(cls)}


def _pydantic_fields(cls: Any) -> Mapping[str, Any]:
    if not getattr(cls, "__pydantic_complete__", True):  # it names a class that was defined after it
        rebuild = getattr(cls, "model_rebuild", None)
        rebuild = rebuild or partial(sys.modules["pydantic.dataclasses"].rebuild_dataclass, cls)
        rebuild(raise_errors=False, _parent_namespace_depth=0)
    of_model = getattr(cls, "model_fields", None)
    fields: Mapping[str, Any] = cls.__pydantic_fields__ if of_model is None else of_model
    return fields


PYDANTIC: Final = ClassKind("__pydantic_validator__", _pydantic_fields)
STRUCT: Final = ClassKind("__struct_fields__", lambda cls: dict.fromkeys(cls.__struct_fields__))
DATACLASS: Final = ClassKind("__dataclass_fields__", _dataclass_fields)
DATACLASS_WITH_PSEUDO_FIELDS: Final = ClassKind(DATACLASS.mark, attrgetter(DATACLASS.mark))
"""Also lists the names that are annotated with `ClassVar` or `InitVar`."""
ATTRS: Final = ClassKind("__attrs_attrs__", lambda cls: {field.name: field for field in cls.__attrs_attrs__})
NAMED_TUPLE: Final = ClassKind("_fields", lambda cls: dict.fromkeys(cls._fields))
TYPED_DICT: Final = ClassKind("__required_keys__", lambda cls: dict.fromkeys(cls.__annotations__))

_DESCRIBED: Final = (PYDANTIC, STRUCT, DATACLASS, NAMED_TUPLE, TYPED_DICT)
"""The kinds that have shapes and schemas. Adding attrs would change stored descriptions and their columns."""
_DECODED: Final = (STRUCT, DATACLASS, ATTRS, NAMED_TUPLE, TYPED_DICT)
"""The kinds that msgspec decodes."""
_COMPARED: Final = (DATACLASS, ATTRS, STRUCT, PYDANTIC)
"""The kinds whose instances are compared field by field. The others are compared as tuples and dicts."""
_IDENTIFIED: Final = (DATACLASS_WITH_PSEUDO_FIELDS, STRUCT, PYDANTIC)
"""The kinds whose field names distinguish a class from its subclasses and its other definitions."""


def kind_of(cls: object, *kinds: ClassKind) -> ClassKind | None:
    """Return the first of some kinds that a class is of, or None."""
    for kind in kinds:
        if hasattr(cls, kind.mark):
            return kind
    return None


def declared_fields(cls: object, *kinds: ClassKind) -> Mapping[str, Any]:
    """Return the fields of a class by attribute name. The result is empty unless it is of one of the kinds.

    Each value is the library's own field object, or None if it keeps none. Nothing is cached, so the class may refer
    to one that is not defined yet.
    """
    kind = kind_of(cls, *kinds)
    return kind.list_fields(cls) if kind else {}


def field_names(cls: type) -> tuple[str, ...] | None:
    """Return the fields of a dataclass, `msgspec.Struct` or pydantic model, or None for another class."""
    kind = kind_of(cls, *_IDENTIFIED)
    return tuple(kind.list_fields(cls)) if kind else None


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
    return isinstance(cls, type) and kind_of(cls, *_DESCRIBED) is not None


def field_annotations(of_type: Any) -> Mapping[str, Any]:
    """Return the annotations of a class that msgspec decodes, by attribute. Raise NameError for an unknown name."""
    return annotations_of(of_type, tuple(declared_fields(get_origin(of_type) or of_type, *_DECODED)))


def decoded_type(annotation: Any) -> Any:
    """Prepare the classes in an annotation for msgspec, and return the type to pass to it.

    Raises:
        NameError: The annotation of a field has an unknown name.
        TypeError: An alias is recursive.
    """
    classes = set()

    def prepare(part: Any, aliases: tuple[Any, ...]) -> None:
        cls = get_origin(part) or part
        if part in aliases:
            raise TypeError(f"only a pydantic model can have the recursive alias {part}, so use Any")
        if is_alias(part):
            prepare(alias_value(part), (*aliases, part))
        elif isinstance(cls, type) and kind_of(cls, PYDANTIC, *_DECODED) in _DECODED and part not in classes:
            classes.add(part)
            for field in field_annotations(part).values():
                prepare(field, ())
        else:
            for argument in get_args(part):
                prepare(argument, aliases)

    simple = simplified(annotation)
    prepare(simple, ())
    return simple


@lru_cache(1024)
def fields_of_class(of_type: Any) -> tuple[ClassField, ...]:
    """Return the fields of a class for which `has_fields` is true, or of such a class with arguments.

    Raise NameError for an unknown annotation.
    """
    cls = get_origin(of_type) or of_type
    kind = kind_of(cls, *_DESCRIBED)
    if kind is PYDANTIC:
        fields = [_resolved_pydantic_field(cls, *item) for item in declared_fields(cls, PYDANTIC).items()]
        return tuple(own._replace(annotation=with_arguments(own.annotation, of_type)) for own in fields)
    hints = field_annotations(of_type)
    if kind is STRUCT:
        return _resolved_struct_fields(cls, hints)
    hints = get_type_hints(SimpleNamespace(__annotations__=hints))  # without `Annotated`
    if kind is DATACLASS:
        return tuple(
            ClassField(name, name, hints[name], _dataclass_default(field))
            for name, field in declared_fields(cls, DATACLASS).items()
        )
    defaults = getattr(cls, "_field_defaults", {})
    return tuple(ClassField(name, name, hint, defaults.get(name, NO_DEFAULT)) for name, hint in hints.items())


def _resolved_pydantic_field(cls: Any, name: str, info: Any) -> ClassField:
    value = NO_DEFAULT if info.is_required() or info.default_factory else info.default
    default = _default(value, info.default_factory)
    return ClassField(name, _readable_name(cls, name, info), info.annotation, default, tuple(info.metadata))


def _resolved_struct_fields(cls: Any, hints: Mapping[str, Any]) -> tuple[ClassField, ...]:
    fields = tuple(
        ClassField(
            field.name,
            field.encode_name,
            hints.get(field.name, Any),
            _default(field.default, field.default_factory),
        )
        for field in msgspec.structs.fields(cls)
    )
    config = cls.__struct_config__
    if not config.tag_field:
        return fields
    literal: Any = Literal
    return (ClassField("", config.tag_field, literal[config.tag], config.tag), *fields)


def _dataclass_default(field: Any) -> Any:
    return _default(NO_DEFAULT if field.default is MISSING else field.default, field.default_factory)


def _default(value: Any, factory: Any) -> Any:
    """Return a field's default. Another factory's result may vary, which would change the schema in each run."""
    return factory() if factory in (list, dict, set, frozenset, tuple) else value


def _readable_name(cls: Any, name: str, info: Any) -> str:
    """Return a name under which pydantic accepts a field, preferring the one that it writes."""
    alias = info.validation_alias or info.alias or name
    accepted = [path[0] for path in validation_paths(name, alias, config_of(cls)) if len(path) == 1]
    preferred = [candidate for candidate in (info.serialization_alias, name) if candidate in accepted]
    return str(next(iter(preferred + accepted), alias))  # an AliasPath is not a valid name in any format


def is_required(cls: Any, field: ClassField) -> bool:
    """Return whether a class rejects data without a field, which then has neither a default nor a factory."""
    if field.default is not NO_DEFAULT:
        return False
    cls = get_origin(cls) or cls
    if kind_of(cls, PYDANTIC):
        return bool(declared_fields(cls, PYDANTIC)[field.attribute].is_required())
    return field.attribute not in _omittable_attributes(cls)


@lru_cache(1024)
def _omittable_attributes(cls: Any) -> set[str]:
    """Return the fields of a class that data may lack although they have no constant default."""
    if kind_of(cls, *_DESCRIBED) is TYPED_DICT:
        hints, required = get_typeddict_info(cls)
        return set(hints) - set(required)
    return set(_factories(cls))


def _factories(cls: Any) -> dict[str, Any]:
    if kind_of(cls, STRUCT):
        fields = {field.name: field for field in msgspec.structs.fields(cls)}
    else:
        fields = dict(declared_fields(cls, PYDANTIC, DATACLASS))
    return {name: own.default_factory for name, own in fields.items() if callable(own.default_factory)}


def default_factories(cls: Any) -> list[Any]:
    """Return the default factories of a class of any kind. Raise TypeError if msgspec rejects its annotations."""
    if not kind_of(cls, ATTRS):
        return list(_factories(cls).values())
    info: Any = msgspec.inspect.type_info(cls)
    return [field.default_factory for field in info.fields if callable(field.default_factory)]


@lru_cache(1024)
def compared_fields(cls: Any) -> dict[str, Any] | None:
    """Return the annotations of the fields that must keep their values, or None if a class has no fields.

    Those are the fields that take part in comparisons, unless they are private or excluded from serialization.
    """
    kind = kind_of(cls, *_COMPARED)
    if kind is None:
        return None
    excluded = {
        name
        for name, info in declared_fields(cls, PYDANTIC).items()
        if info.exclude or getattr(info, "exclude_if", None)
    }
    fields = {
        name: field
        for name, field in declared_fields(cls, kind).items()
        if name[0] != "_" and name not in excluded
    }
    if kind is ATTRS:
        return {name: field.type for name, field in fields.items() if field.eq}
    annotations = {}
    with suppress(NameError):
        annotations = {field.attribute: field.annotation for field in fields_of_class(cls)}
    return {
        name: annotations.get(name)
        for name, field in fields.items()
        if kind is not DATACLASS or field.compare
    }
