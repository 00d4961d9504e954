"""Resolve the annotations of a class as msgspec does, which decodes every class that pydantic does not.

msgspec fails on some valid annotations. Where a simpler one means the same, the class gets that instead, because there
is no other way to pass it to msgspec:

    an annotation of no field, with a name that only type checkers import    `ClassVar`
    `ReadOnly[X]`                                                            `X`
    a generic class or alias without arguments                               the same with its parameters' defaults
"""

from collections.abc import Container, Mapping
from functools import lru_cache
from typing import Any, ClassVar, Literal, ReadOnly, TypeVar, get_args, get_origin, get_type_hints
lazy from annotationlib import Format, get_annotations

from msgspec._utils import get_class_annotations  # type: ignore[attr-defined]


def is_alias(annotation: Any) -> bool:
    """Return whether an annotation is a `type` alias, with or without arguments."""
    return type(get_origin(annotation) or annotation).__name__ == "TypeAliasType"


def alias_value(alias: Any) -> Any:
    """Return what a `type` alias stands for."""
    return with_arguments(alias.__value__, alias)


def with_arguments(annotation: Any, generic: Any) -> Any:
    """Give the type variables in a part of a generic class or alias the values that they have in `generic`."""
    arguments = dict(zip(getattr(get_origin(generic), "__parameters__", ()), get_args(generic), strict=False))
    if isinstance(annotation, TypeVar):
        return arguments.get(annotation, annotation)
    if not arguments or get_origin(annotation) is None or not getattr(annotation, "__parameters__", ()):
        return annotation
    return annotation[tuple(arguments.get(parameter, parameter) for parameter in annotation.__parameters__)]


def simplified(annotation: Any, parameters: Container[Any] = (), aliases: tuple[Any, ...] = ()) -> Any:
    """Return the form of an annotation that msgspec reads correctly.

    Args:
        annotation: The annotation, which is returned if it has that form.
        parameters: The type variables that get their values later.
        aliases: The aliases that are being expanded.
    """
    if isinstance(annotation, TypeVar):
        has_value = annotation.has_default() and annotation not in parameters
        return simplified(annotation.__default__) if has_value else annotation
    origin, arguments = get_origin(annotation), get_args(annotation)
    if is_alias(annotation) and annotation not in aliases:
        value = alias_value(annotation)
        simple = simplified(value, parameters, (*aliases, annotation))
        return annotation if simple is value else simple
    if origin is ReadOnly:
        return simplified(arguments[0], parameters, aliases)
    if origin is None:
        own = getattr(annotation, "__parameters__", ()) if isinstance(annotation, type) else ()
        if hasattr(annotation, "__pydantic_validator__") or not any(part.has_default() for part in own):
            return annotation
        return annotation[tuple(simplified(part) for part in own)]
    simple = tuple(simplified(argument, parameters, aliases) for argument in arguments)
    if origin is Literal or simple == arguments:
        return annotation
    return origin[simple if len(simple) > 1 else simple[0]]


@lru_cache(1024)
def annotations_of(of_type: Any, fields: tuple[str, ...]) -> Mapping[str, Any]:
    """Return the annotations of some fields of a class, which may have arguments. Raise NameError for an unknown name."""
    cls = get_origin(of_type) or of_type
    try:
        hints = get_class_annotations(cls)
    except NameError:
        for base in reversed(cls.__mro__):
            _resolve_own(base, fields)
        hints = get_class_annotations(cls)
    parameters = getattr(cls, "__parameters__", ())
    simple = {name: simplified(hints[name], parameters) for name in fields if name in hints}
    if changed := {name: annotation for name, annotation in simple.items() if annotation is not hints[name]}:
        cls.__annotations__ = {name: hints[name] for name in cls.__annotations__} | changed
    hints = simple if cls is of_type else get_class_annotations(of_type)
    return {name: hints[name] for name in simple}


def _resolve_own(cls: type, fields: Container[str]) -> None:
    """Replace a class's own annotations if they have unknown names. A local class can then refer to itself."""
    try:
        get_class_annotations(cls)
    except NameError:
        hints = get_type_hints(cls, None, {cls.__name__: cls}, True, format=Format.FORWARDREF)
        names = get_annotations(cls, format=Format.FORWARDREF)
        cls.__annotations__ = {name: hints[name] if name in fields else ClassVar for name in names}
