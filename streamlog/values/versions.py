"""Relate the versions of a schema through their history. Two versions alone may not show that a field was renamed."""

from collections.abc import Callable, Iterable, Iterator
from functools import reduce
from typing import NamedTuple

from msgspec.structs import replace

from streamlog.values.shapes import Deferred, Field, TypeShape, conversion, widened


def linked_versions(shapes: Iterable[TypeShape], shares_defaults: bool = False) -> list[TypeShape]:
    """Give each version the aliases and enum values of the others. The oldest comes first.

    With `shares_defaults`, a field also has the default that it was introduced with.
    """
    return [*_linked_in_turn([*_linked_in_turn(shapes, shares_defaults)][::-1], False)][::-1]


def _linked_in_turn(shapes: Iterable[TypeShape], shares_defaults: bool) -> Iterator[TypeShape]:
    known = None
    for shape in shapes:
        if known is not None:
            shape = linked(shape, known, shares_defaults)
        known = widened(shape, known or shape, keeps_names=True)
        yield shape


class _History(NamedTuple):
    """Expands a deferred type and links it to its other versions, of which the nearest comes first."""

    versions: tuple[Callable[[], TypeShape], ...]

    def __call__(self) -> TypeShape:
        return reduce(linked, (expand() for expand in self.versions))


def _versions_of(shape: Deferred) -> tuple[Callable[[], TypeShape], ...]:
    return shape.expand.versions if isinstance(shape.expand, _History) else (shape.expand,)


def linked(shape: TypeShape, other: TypeShape, shares_defaults: bool = False) -> TypeShape:
    """Add the names that another version has for a shape's fields, and for the enum numbers that it lacks."""
    if shape == other:
        return shape
    if shape.element is not None:
        return replace(shape, element=linked(shape.element, other.element or other, shares_defaults))
    other = other.element or other
    if isinstance(shape, Deferred) and isinstance(other, Deferred):
        return replace(
            shape, expand=_History(tuple(dict.fromkeys(_versions_of(shape) + _versions_of(other))))
        )
    if shape.symbols:
        names = {name for _, name in shape.symbols}
        symbols = {number: name for number, name in other.symbols if name not in names} | dict(shape.symbols)
        return replace(shape, symbols=tuple(sorted(symbols.items())))

    def link(field: Field) -> Field:
        old = other.counterpart(field)
        if old is None or old.message != field.message:
            return field
        field = replace(field, shape=linked(field.shape, old.shape, shares_defaults))
        if field.message:
            return field
        if shares_defaults:
            convert = None if old.default is None else conversion(old.shape, field.shape)
            field = replace(field, default=old.default if convert is None else convert(old.default))
        aliases = dict.fromkeys((*field.aliases, old.name, *old.aliases))
        return replace(field, aliases=tuple(name for name in aliases if name != field.name))

    return replace(shape, fields=tuple(map(link, shape.fields)))


def numbered_like(shape: TypeShape, model: TypeShape) -> TypeShape:
    """Return a shape with the same types, whose Protobuf names have the numbers that they have in `model`."""
    if isinstance(shape, Deferred) and isinstance(model, Deferred):
        return model
    fields = [
        replace(field, shape=numbered_like(field.shape, same.shape), number=same.number)
        if (same := model.field_named(field.name)) and field.message and same.message == field.message
        else field
        for field in shape.fields
    ]
    element = shape.element and numbered_like(shape.element, model.element or model)
    return replace(shape, fields=tuple(fields), element=element, symbols=model.symbols or shape.symbols)


def may_lose_data(source: TypeShape, target: TypeShape) -> bool:
    """Return whether a conversion may drop a field or round a number."""
    source, target = source.element or source, target.element or target
    if source.element is not None:
        return may_lose_data(source, target)
    if source.kind != target.kind:
        return target.kind in ("double", "boolean")
    pairs = [(field, target.counterpart(field)) for field in source.fields]
    return any(new is None or may_lose_data(old.shape, new.shape) for old, new in pairs)
