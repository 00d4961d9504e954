"""The description of a topic's records, and the rules that combine the descriptions of several writers.

    format      bytes
    bytes       anything
    text        UTF-8; with a shape, the text of an integer, a UUID or a date
    int64       an integer as 8 big-endian bytes
    json        JSON; with a shape, that of a class, whose decimals and times are strings
    msgpack     the same as MessagePack
    computed    a key that a stream has computed, in the plain form of `values.keys`
    row         the key of an imported row: a JSON object of its key columns
    schema      data with a registered schema, which describes it
    custom      the output of the application's own serde

These structs are stored as JSON, so add fields only with a default. A reader treats a format that it does not know
as `custom`.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.values.accepted_types import Accepted, Types, implied_by, with_tag
from streamlog.values.calendars import Calendar
from streamlog.values.inexact_parts import InexactPart, inexact_parts
from streamlog.values.shapes import ANY, Field, TypeShape
lazy from streamlog.values.written_shapes import WrittenShapes

TABLE: Final = "table"
"""The kind of a topic in which a record replaces the earlier one with its key."""
EVENTS: Final = "events"
"""The kind of a topic in which every record counts."""
UNIQUE: Final = "unique"
REPEATED: Final = "repeated"
FILES: Final = ("", "files")
"""The `location` of all imported files. They count as one source, because each export may have a new name."""
_TYPE_NAMES: Final = {"long": "integer", "local": "timestamp without time zone", "record": "object"}


class Encoding(msgspec.Struct, frozen=True, omit_defaults=True):
    """The format and the type of a topic's keys or values."""

    format: str
    shape: TypeShape = ANY
    """The type. The fields of a record are the columns, and their defaults are in JSON form."""
    tag: str = ""
    """The field that names the class, if the type is a union of classes."""
    members: dict[str, TypeShape] = {}
    """The classes of such a union, by the text of their tag. `shape` has the fields of all of them."""
    dataclass: str = ""
    """The name of a dataclass that is written without a tag. A later union reads such records as this class."""
    window_ms: int | None = None
    """If each key ends with `@START`, the size of that window. It is 0 if they end with `@START-END`."""
    calendar: Calendar | None = None
    """The periods of calendar windows, which differ in size."""
    accepted: tuple[Accepted, ...] = ()
    """The data that one writer's class reads; see `accepted_types`. Read it through `types`."""
    field_order: tuple[str, ...] = ()
    """The order of the fields in a table's JSON keys, if they had another one than the class before its declaration."""
    inexact_parts: tuple[InexactPart, ...] = ()
    """The parts of a declared table's JSON keys that are compared by value. Only `merged` sets them."""

    def __str__(self) -> str:
        is_implied = self.shape.kind in ("any", "record") or self.format == "int64" or self.outline() == TEXT
        name = self.format if is_implied else f"{self.format} ({type_name(self.shape)})"
        return name if self.window_ms is None else f"{name} with a window"

    @property
    def types(self) -> Types:
        """The accepted types. If a description has none, as for a very large class, they follow from its shapes."""
        if self.accepted:
            return self.accepted
        members = tuple(with_tag(implied_by(shape), self.tag, name) for name, shape in self.members.items())
        return (Accepted("union", members) if members else implied_by(self.shape),)

    def outline(self) -> Encoding:
        """Return the encoding without its accepted types."""
        return replace(self, accepted=())

    def as_written(self) -> Encoding:
        """Return the outline with the shapes that the class really writes."""
        if not self.accepted or self.format == "text":
            return self.outline()
        shapes = WrittenShapes(self.accepted)
        members = {name: shapes.of_member(shape, self.tag, name) for name, shape in self.members.items()}
        return replace(self.outline(), shape=shapes.of_topic(self.shape), members=members)


TEXT: Final = Encoding("text", TypeShape("string"))


class Description(msgspec.Struct, frozen=True, omit_defaults=True):
    """The contents of a topic, according to one writer or to all of them. A part that is None is unknown."""

    key: Encoding | None = None
    value: Encoding | None = None
    kind: str | None = None
    """`TABLE` or `EVENTS`."""
    is_declared: bool = False
    """Whether it comes from `declare_topic`."""
    source: str = ""
    """The identity of the table or the files that the writer copies. The keys of two sources may collide."""
    key_columns: tuple[str, ...] = ()
    """The fields of the values from which an import takes its keys."""
    location: tuple[str, str] | None = None
    """The current place of an imported table: a database file's path or a digest of an address, and its name."""
    has_row_keys: bool = False
    """Whether an import's keys seem to identify its rows, although the topic is not described as a table."""
    repetition: int = 0
    """A number above 0 if this is a copy of an older declaration, which makes its defaults the newest again."""
    key_use: str = ""
    """`UNIQUE` if no file of an import has had a key twice, `REPEATED` if one has, or empty if that is unknown."""
    has_versions: bool = False
    """Whether an import writes a row again when it changes, so that not every record is a row."""

    @property
    def columns(self) -> tuple[Field, ...]:
        """The fields of the values, if a class has declared them."""
        return () if self.value is None else self.value.shape.fields

    def outline(self) -> Description:
        """Return the description without its accepted types. Several classes can have one outline."""
        return replace(self, key=self.key and self.key.outline(), value=self.value and self.value.outline())

    def summary(self) -> dict[str, Any]:
        """Return the description in the words that commands and the console show."""
        parts = {"kind": self.kind, "key": self.key, "value": self.value}
        columns = {field.name: type_name(field.shape) for field in self.columns}
        return {**{name: str(part or "unknown") for name, part in parts.items()}, "columns": columns}


def type_name(shape: TypeShape) -> str:
    """Return the name of a type as users see it."""
    name = _TYPE_NAMES.get(shape.kind, shape.kind)
    return name if shape.element is None else f"{name} of {type_name(shape.element)}"


def merged(descriptions: Sequence[Description]) -> Description:
    """Combine the descriptions of a topic's writers, oldest first. A part on which they disagree is unknown."""
    is_declared = any(description.is_declared for description in descriptions)
    kinds = {description.kind for description in descriptions} - {None}
    sources = {description.source for description in descriptions} - {""}
    key = _common_encoding(description.key for description in descriptions)
    if key is not None and key.format == "json" and is_declared and TABLE in kinds:
        declared = [own.key.types for own in descriptions if own.key and own.is_declared]
        key = replace(key, inexact_parts=inexact_parts(declared))
    key_columns = {description.key_columns for description in descriptions if description.source}
    return Description(
        key,
        _common_encoding(description.value for description in descriptions),
        kinds.pop() if len(kinds) == 1 and (is_declared or len(sources) <= 1) else None,
        is_declared,
        key_columns=key_columns.pop() if key and len(key_columns) == 1 else (),
    )


def _common_encoding(given: Iterable[Encoding | None]) -> Encoding | None:
    encodings = [encoding.as_written() for encoding in given if encoding is not None]
    if len({(encoding.format, encoding.window_ms, encoding.calendar) for encoding in encodings}) != 1:
        return None
    typed = [encoding for encoding in encodings if encoding.shape.kind != "any"] or encodings
    versions: dict[str, list[TypeShape]] = {}
    for encoding in typed:
        for name, shape in encoding.members.items():
            versions.setdefault(name, []).append(shape)
    names = [encoding.dataclass for encoding in reversed(typed) if encoding.dataclass]
    return replace(
        typed[0],
        dataclass=next((name for name in names if name in versions), names[0] if names else ""),
        shape=common_shape([encoding.shape for encoding in typed]),
        tag=max(encoding.tag for encoding in typed),
        field_order=max(encoding.field_order for encoding in encodings),
        members={name: common_shape(shapes) for name, shapes in versions.items()},
    )


def common_shape(shapes: Sequence[TypeShape]) -> TypeShape:
    """Return the type that holds the JSON of all the shapes. A record has the fields of all, with the last defaults."""
    kind = _common_kind({shape.kind for shape in shapes})
    if kind in ("array", "map"):
        return TypeShape(kind, common_shape([shape.element or ANY for shape in shapes]))
    if kind != "record":
        written = [shape.written for shape in shapes if shape.written]
        return TypeShape(kind, written=common_shape(written)) if written else TypeShape(kind)
    versions: dict[str, list[Field]] = {}
    for shape in shapes:
        for field in shape.fields:
            versions.setdefault(field.name, []).append(field)
    fields = [
        Field(
            name,
            common_shape([field.shape for field in same]),
            next((field.default for field in reversed(same) if not field.is_required), None),
            aliases=tuple(dict.fromkeys(alias for field in same for alias in field.aliases)),
            is_required=len(same) == len(shapes) and all(field.is_required for field in same),
        )
        for name, same in versions.items()
    ]
    return TypeShape(kind, fields=tuple(fields))


def _common_kind(kinds: set[str]) -> str:
    if kinds in ({"long", "double"}, {"long", "decimal"}):
        kinds = kinds - {"long"}
    return next(iter(kinds)) if len(kinds) == 1 else "any"


def is_same_declaration(stored: Description, own: Description) -> bool:
    """Return whether a program's declaration is a stored one. A default from the environment equals any other."""

    def matches(stored: Any, own: Any) -> bool:
        if isinstance(stored, dict) and isinstance(own, dict):
            names = ("name", "type") if "default_is_external" in own else stored.keys() | own.keys()
            return all(matches(stored.get(name), own.get(name)) for name in names)
        if isinstance(stored, (list, tuple)) and isinstance(own, (list, tuple)):
            return len(stored) == len(own) and all(map(matches, stored, own))
        return bool(stored == own)

    return stored.outline() == own.outline() and matches(*msgspec.to_builtins((stored, own)))


def contradiction(earlier: Description, later: Description) -> str | None:
    """Describe the first difference that one topic cannot have in two declarations, or return None."""
    assert earlier.key and earlier.value and later.key and later.value
    if earlier.kind != later.kind:
        return f"table={earlier.kind == TABLE}, not table={later.kind == TABLE}"
    # The shape of one class can be more precise than the one that an earlier release has stored for it.
    has_same_key = bool(later.key.accepted) and earlier.key.accepted == later.key.accepted
    if earlier.key.format != later.key.format or (not has_same_key and str(earlier.key) != str(later.key)):
        return f"keys as {earlier.key}, not {later.key}"
    if earlier.value.format != later.value.format:
        return f"values as {earlier.value}, not {later.value}"
    for _, old, new in () if has_same_key else _counterparts(earlier.key, later.key):
        # Any change to the fields of a key changes its bytes, and so its partition and its row.
        if _signature(old) != _signature(new):
            return f"keys of type {_signature(old)}, not {_signature(new)}"
    for path, old, new in _counterparts(earlier.value, later.value):
        if "any" not in (old.kind, new.kind) and _common_kind({old.kind, new.kind}) == "any":
            part = f"the field {'.'.join(path)!r}" if path else "values"
            return f"{part} of type {type_name(old)}, not {type_name(new)}"
    return None


def _signature(shape: TypeShape) -> str:
    names = ", ".join(sorted(field.name for field in shape.fields))
    return f"({names})" if names else type_name(shape)


def _counterparts(
    earlier: Encoding, later: Encoding
) -> Iterator[tuple[tuple[str, ...], TypeShape, TypeShape]]:
    """Yield the path and both shapes of each part that two versions of a type have in common."""
    pending: list[tuple[tuple[str, ...], TypeShape, TypeShape]] = [((), earlier.shape, later.shape)]
    if earlier.members and later.members:
        shared = [name for name in later.members if name in earlier.members]
        pending = [((name,), earlier.members[name], later.members[name]) for name in shared]
    elif earlier.dataclass in later.members:
        member = later.members[earlier.dataclass]
        pending = [((), earlier.shape, replace(member, fields=member.fields[1:]))]  # without its tag
    while pending:
        path, old, new = pending.pop(0)
        yield path, old, new
        if old.element is not None and new.element is not None:
            pending.append((path, old.element, new.element))
        known = {field.name: field.shape for field in old.fields}
        pending += [
            ((*path, field.name), known[field.name], field.shape)
            for field in new.fields
            if field.name in known
        ]
