"""The data that a class accepts, in a form that processes without the class can use.

A `TypeShape` gives the columns of a topic. These types add what a writer needs to know: nulls, enum values,
constraints, aliases and validators. They have the kinds of shapes, and these:

    null, duration    None, timedelta
    enum              one of `values`
    union             one of `parts`
    tuple             an array with one item for each of `parts`
    class             a reference to another type in the list, so that each class is stored once

These structs are stored as JSON, so add fields only with a default. A reader treats an unknown kind as `any`.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec

from streamlog.values.shapes import TypeShape


class AcceptedField(msgspec.Struct, frozen=True, omit_defaults=True):
    """A field of a class."""

    name: str
    """The name that the class writes."""
    type: Accepted
    is_required: bool = False
    default: Any = None
    """The default in JSON form."""
    default_varies: bool = False
    """Whether the default comes from a factory that may have another result at each call."""
    aliases: tuple[str, ...] = ()
    """The names that the class reads, unless it reads exactly `name`."""
    default_is_external: bool = False
    """Whether the default varies because its factory reads the environment or a file."""

    @property
    def read_names(self) -> tuple[str, ...]:
        """The names that the class reads, in the order in which it tries them."""
        return self.aliases or (self.name,)


class Accepted(msgspec.Struct, frozen=True, omit_defaults=True):
    """A type. The `parts` of an array are its element, and those of a map are its key and value."""

    kind: str
    parts: tuple[Accepted, ...] = ()
    values: tuple[Any, ...] = ()
    limits: dict[str, Any] = {}
    """Constraints by the names that msgspec and pydantic use, such as `gt` and `max_length`, in JSON form."""
    fields: tuple[AcceptedField, ...] = ()
    computed: tuple[str, ...] = ()
    """The fields of a record that its class computes instead of reading them."""
    forbids_extra: bool = False
    keeps_order: bool = False
    """Whether a key has its fields in this order, instead of sorted by name."""
    tag: str = ""
    """The field that the records of a union must have, because it names their class."""
    index: int = 0
    """The position of the type that a `class` refers to."""
    coerces: bool = False
    """Whether pydantic's conversions apply, which read a number as a time, for example."""
    has_validator: bool = False
    """Whether the class's own code gets the data before the type is checked, and so may accept anything."""
    written: Accepted | None = None
    """The result of a custom serializer. A timestamp may be `seconds` or `milliseconds`, and a number `digits`."""
    checks: tuple[str, ...] = ()
    """The names of the class's validators, so that a class with a new one is a new declaration.

    A path, an IP address or a time zone has the name of its class here; see `text_classes`."""


Types = Sequence[Accepted]
"""The type of a topic's keys or values, followed by the classes that it refers to."""

ANYTHING: Final = Accepted("any")
NULL: Final = Accepted("null")
STRING: Final = Accepted("string")


def alternatives(accepted: Accepted, types: Types) -> Iterator[Accepted]:
    """Yield the members of a union, or else the type itself, with their references resolved."""
    if accepted.kind not in ("class", "union"):
        yield accepted
        return
    for part in accepted.parts or [types[accepted.index]]:
        for member in alternatives(part, types):
            if accepted.has_validator:
                member = msgspec.structs.replace(member, has_validator=True)
            yield msgspec.structs.replace(member, written=accepted.written) if accepted.written else member


def kinds_at(types: Types, path: Iterable[str]) -> set[str]:
    """Return the kinds, other than null, that are written at a path of field names in any letter case."""
    found = list(alternatives(types[0], types)) if types else []
    for name in path:
        fields = [field for record in found for field in record.fields if field.name.upper() == name.upper()]
        found = [
            option for field in fields for option in alternatives(field.type.written or field.type, types)
        ]
    return {(option.written or option).kind for option in found} - {"null"}


def with_tag(record: Accepted, tag: str, name: str) -> Accepted:
    """Return a record as the member of a union whose field `tag` has the value `name`."""
    others = [field for field in record.fields if field.name != tag]
    return msgspec.structs.replace(
        record, fields=(AcceptedField(tag, Accepted("enum", values=(name,))), *others)
    )


def implied_by(shape: TypeShape) -> Accepted:
    """Return the widest type with a shape. A shape does not show which of its parts accept null, so all of them do."""

    def part(shape: TypeShape) -> Accepted:
        return Accepted("union", (implied_by(shape), NULL))

    if shape.element is not None:
        element = part(shape.element)
        return Accepted(shape.kind, (STRING, element) if shape.kind == "map" else (element,))
    if shape.kind == "local":
        return Accepted("timestamp", limits={"tz": False})
    fields = [AcceptedField(own.name, part(own.shape), own.is_required, own.default) for own in shape.fields]
    return Accepted(shape.kind, fields=tuple(fields))
