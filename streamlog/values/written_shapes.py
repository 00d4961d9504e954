"""Correct the shape that a class's annotations suggest by what it really writes.

The stored shape cannot be corrected, because a class would then conflict with its own stored description. Readers
therefore apply the `accepted_types` to it: serializers, aliases and the results of stable factories. An untyped part
stays untyped, but `TypeShape.written` has its real type.
"""

from typing import Final

from msgspec.structs import replace

from streamlog.values.accepted_types import Accepted, AcceptedField, Types, alternatives
from streamlog.values.shapes import ANY, Field, TypeShape

UNTYPED_FIELDS_MAX: Final = 500
"""The number of fields that are described within untyped parts. Classes may refer to each other without end."""
_SPELLINGS: Final = ("seconds", "milliseconds", "digits")
"""The forms of a timestamp or number that readers convert back, so that its column keeps its type."""
_KEPT: Final = {("double", "long"), ("decimal", "long"), ("decimal", "double"), ("record", "map")}
"""The kinds of a column and of a serializer's result for which the column is still right."""


class WrittenShapes:
    """The corrections for one class, or one union of classes."""

    def __init__(self, types: Types) -> None:
        self._types = types
        self._fields_left = UNTYPED_FIELDS_MAX

    def of_topic(self, shape: TypeShape) -> TypeShape:
        """Return the corrected shape of the whole key or value."""
        return self._corrected(shape, [self._types[0]], ())

    def of_member(self, shape: TypeShape, tag: str, name: str) -> TypeShape:
        """Return the corrected shape of the class of a union whose field `tag` has the value `name`."""
        members = [
            member
            for member in alternatives(self._types[0], self._types)
            if any(field.name == tag and name in map(str, field.type.values) for field in member.fields)
        ]
        return self._corrected(shape, members[:1], ())

    def _corrected(self, shape: TypeShape, given: list[Accepted], outer: tuple[int, ...]) -> TypeShape:
        """Correct a shape whose values have any of the given types. `outer` identifies the enclosing records."""
        read = [
            option for part in given for option in alternatives(part, self._types) if option.kind != "null"
        ]
        written = [
            option
            for part in read
            for option in alternatives(part.written or part, self._types)
            if option.kind != "null"
        ]
        kinds = {
            "string" if option.values and all(type(value) is str for value in option.values) else option.kind
            for option in written
        }
        kind = next(iter(kinds)) if len(kinds) == 1 else "any"
        if kind in _SPELLINGS:
            return replace(shape, written=TypeShape(kind))
        if shape.kind == "any":
            actual = self._untyped(kind, written, outer)
            return shape if actual == ANY else replace(shape, written=actual)
        if kind != shape.kind and any(option.written for option in read):
            if all(other == shape.kind or (shape.kind, other) in _KEPT for other in kinds):
                return shape
            return TypeShape(kind) if kind in ("boolean", "long", "double", "string") else ANY
        if shape.element is not None and kind == shape.kind:
            return replace(
                shape, element=self._corrected(shape.element, [option.parts[-1] for option in written], outer)
            )
        if kind == shape.kind == "record":
            by_name: dict[str, list[AcceptedField]] = {}
            for own in (own for record in written for own in record.fields):
                for name in {own.name, *own.aliases}:
                    by_name.setdefault(name, []).append(own)
            outer = (*outer, *(id(record.fields) for record in written))
            fields = [
                self._field(field, by_name.get(field.name, []), len(written) > 1, outer)
                for field in shape.fields
            ]
            return replace(shape, fields=tuple(fields))
        return shape

    def _field(
        self, field: Field, owns: list[AcceptedField], is_union: bool, outer: tuple[int, ...]
    ) -> Field:
        owns = [own for own in owns if own.read_names[0] == field.name] or owns
        shape = self._corrected(field.shape, [own.type for own in owns], outer)
        if len({own.name for own in owns}) != 1:
            return replace(field, shape=shape)
        own = owns[0]
        # The default of one class does not apply to the values of another.
        is_unknown = field.default is None or shape.kind != field.shape.kind
        default = own.default if is_unknown and not is_union else field.default
        # The column keeps its name even if the class writes another, because other writers may use it.
        aliases = tuple(name for name in dict.fromkeys((*own.aliases, own.name)) if name != field.name)
        return replace(field, shape=shape, default=default, aliases=() if is_union else aliases)

    def _untyped(self, kind: str, written: list[Accepted], outer: tuple[int, ...]) -> TypeShape:
        """Return the real type of an untyped part. Its own parts are untyped again."""
        if kind not in ("array", "map", "record"):
            return ANY if kind in ("enum", "tuple") else TypeShape(kind)
        identity = id(written[0].fields or written[0].parts)
        if identity in outer or self._fields_left <= 0:
            return ANY
        names = dict.fromkeys(field.name for option in written for field in option.fields)
        self._fields_left -= len(names)
        outline = TypeShape(
            kind, None if kind == "record" else ANY, tuple(Field(name, ANY) for name in names)
        )
        return self._corrected(outline, written, (*outer, identity))
