"""Find the data of an earlier class that a later one cannot read, or reads differently each time."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from streamlog.values.accepted_types import Accepted, AcceptedField, Types, alternatives, implied_by
from streamlog.values.descriptions import Encoding, type_name
from streamlog.values.scalar_fitting import CONVERSIONS, TEXT_CLASSES, UNCONVERTIBLE, check_limits, number_of
from streamlog.values.shapes import TypeShape

MISSING: Final = "missing"
VARYING: Final = "varying"
NARROWED: Final = "narrowed"
_WIDENINGS: Final = {
    ("long", "double"), ("long", "decimal"), ("double", "decimal"), ("tuple", "array"), ("record", "map"),
    ("map", "record"), *((kind, "string") for kind in (*TEXT_CLASSES, "decimal")),
}  # fmt: skip
_LOWER_BOUNDS: Final = ("gt", "ge", "min_length")
_UPPER_BOUNDS: Final = ("lt", "le", "max_length", "max_digits", "decimal_places", "whole_digits")


class Change(NamedTuple):
    """A difference that affects old records."""

    kind: str
    """`MISSING` or `VARYING` for a new field without a stable default, and otherwise `NARROWED`."""
    path: tuple[str, ...] = ()
    lost: str = "the records of an earlier class"
    """The values that are no longer accepted."""

    @property
    def field(self) -> str:
        """The path as messages show it."""
        return repr(".".join(self.path)) if self.path else "the type"


def harmful_changes(earlier: Encoding, later: Encoding) -> list[Change]:
    """Compare two declarations of keys or values. A part with a validator is assumed to read the old data."""
    old = _types(earlier, later)
    new = _types(later, earlier)
    changes = _Comparison(old, new).of(old[0], new[0])
    is_recorded = earlier.accepted and later.accepted
    return [change for change in changes if is_recorded or change.kind != NARROWED]


def _types(encoding: Encoding, other: Encoding) -> Types:
    """Return the types of a declaration. A dataclass gets the tag by which the other's union knows it."""

    def tagged(record: Accepted, tag: str, name: str) -> Accepted:
        others = [field for field in record.fields if field.name != tag]
        return replace(record, fields=(AcceptedField(tag, Accepted("enum", values=(name,))), *others))

    members = [tagged(implied_by(shape), encoding.tag, name) for name, shape in encoding.members.items()]
    types = encoding.accepted or [
        Accepted("union", tuple(members)) if members else implied_by(encoding.shape)
    ]
    if encoding.dataclass in other.members:
        return tagged(next(alternatives(types[0], types)), other.tag, encoding.dataclass), *types[1:]
    return types


class _Comparison:
    """The comparison of two lists of types, which visits each pair of classes once."""

    def __init__(self, old_types: Types, new_types: Types) -> None:
        self._old_types = old_types
        self._new_types = new_types
        self._results: dict[tuple[int, int], list[Change]] = {}

    def of(self, old: Accepted, new: Accepted) -> list[Change]:
        """Compare each alternative of an old type with the alternative of the new one that reads it best."""
        writers = list(alternatives(old, self._old_types))
        readers = list(alternatives(new, self._new_types))
        if any(reader.kind == "any" or reader.has_validator for reader in readers):
            return []
        changes = []
        for writer in writers:
            if writer.kind == "enum":
                lost = [
                    value for value in writer.values if not any(_reads(reader, value) for reader in readers)
                ]
                changes += [Change(NARROWED, (), repr(value)) for value in lost]
            elif writer.kind != "any":
                changes += self._best(writer, readers)
        if sum(option.kind == "record" for option in writers) > sum(
            option.kind == "record" for option in readers
        ):
            # The fields are not new, but belong to another class of the old union.
            return [
                change._replace(kind=NARROWED) if change.kind == MISSING else change for change in changes
            ]
        return changes

    def _best(self, writer: Accepted, readers: list[Accepted]) -> list[Change]:
        readers = [
            reader
            for reader in readers
            if reader.kind == writer.kind or (writer.kind, reader.kind) in _WIDENINGS
        ]
        if not readers:
            lost = "None" if writer.kind == "null" else f"every {type_name(TypeShape(writer.kind))}"
            return [Change(NARROWED, (), lost)]
        conflicts = [other_tags(writer, reader) for reader in readers]
        results = [
            self._parts(writer, reader) for reader, other in zip(readers, conflicts, strict=True) if not other
        ]
        return min(results or conflicts, key=len)

    def _parts(self, old: Accepted, new: Accepted) -> list[Change]:
        pair = id(old.fields or old.parts), id(new.fields or new.parts)
        if (old.fields or old.parts) and pair in self._results:
            return self._results[pair][:1]  # every path to a class would be too many
        self._results[pair] = []
        changes = [
            Change(NARROWED, (), f"values outside {name}={limit!r}")
            for name, limit in new.limits.items()
            if not _implies(old.limits, name, limit)
        ]
        if old.kind == new.kind == "record":
            changes += self._fields(old, new)
        elif new.kind == "tuple" and not new.limits.get("min_length", len(new.parts)) <= len(
            old.parts
        ) <= len(new.parts):
            changes.append(Change(NARROWED, (), f"{len(old.parts)} items"))
        for parts in zip(old.parts, new.parts, strict=False):
            changes += self.of(*parts)
        self._results[pair] = changes
        return changes

    def _fields(self, old: Accepted, new: Accepted) -> Iterator[Change]:
        written = {name: Accepted("any") for name in old.computed} | {
            field.name: field.type for field in old.fields
        }
        unread = written.keys() - new.computed
        for field in new.fields:
            if names := [name for name in (*field.aliases, field.name) if name in written]:
                unread -= set(names)
                for change in self.of(written[names[0]], field.type):
                    yield change._replace(path=(field.name, *change.path))
            elif field.is_required or field.default_varies:
                yield Change(MISSING if field.is_required else VARYING, (field.name,))
        if new.forbids_extra:
            yield from (
                Change(NARROWED, (name,), "any value, because extra fields are forbidden")
                for name in sorted(unread)
            )


def other_tags(old: Accepted, new: Accepted) -> list[Change]:
    """Return the constant fields which show that two records are different classes of a union."""
    constants = {field.name: field.type.values[0] for field in old.fields if len(field.type.values) == 1}
    return [
        Change(NARROWED, (field.name,), repr(constants[field.name]))
        for field in new.fields
        if field.name in constants
        and field.type.values
        and not field.type.has_validator
        and str(constants[field.name]) not in map(str, field.type.values)
    ]


def _reads(reader: Accepted, value: Any) -> bool:
    """Return whether a type reads the value of an enum as it is."""
    if reader.kind in ("enum", "null"):
        return value in (reader.values or (None,))
    with suppress(*UNCONVERTIBLE):
        if CONVERSIONS[reader.kind](value) is value:
            check_limits(value, reader)
            return True
    return False


def _implies(limits: dict[str, Any], name: str, limit: Any) -> bool:
    """Return whether values within the old limits always satisfy a new one."""
    old = limits.get(
        name, limits.get({"ge": "gt", "le": "lt"}.get(name, name), 0 if name == "min_length" else None)
    )
    if name not in (*_LOWER_BOUNDS, *_UPPER_BOUNDS) or old is None:
        return old == limit or name in ("strip_whitespace", "allow_inf_nan")
    with suppress(*UNCONVERTIBLE):  # dates are compared as ISO text
        old, limit = number_of(old), number_of(limit)
    return bool(old >= limit if name in _LOWER_BOUNDS else old <= limit)


def varying_fields(
    value: Any, accepted: Accepted, types: Types, path: tuple[str, ...] = ()
) -> Iterator[Change]:
    """Yield the fields that decoded JSON lacks, and whose defaults may vary."""
    if not isinstance(value, (dict, list)):
        return
    for option in alternatives(accepted, types):
        if option.kind in ("array", "map"):
            for item in value.values() if isinstance(value, dict) else value:
                yield from varying_fields(item, option.parts[-1], types, path)
        elif option.kind == "record" and isinstance(value, dict) and not option.has_validator:
            row = {
                name.upper(): item for name, item in value.items()
            }  # an import may have another letter case
            pairs = [
                (field, [row[name] for name in map(str.upper, (field.name, *field.aliases)) if name in row])
                for field in option.fields
            ]
            if not any(_excludes(field, items) for field, items in pairs):
                for field, items in pairs:
                    if items:
                        yield from varying_fields(items[0], field.type, types, (*path, field.name))
                    elif field.default_varies:
                        yield Change(VARYING, (*path, field.name))
                return


def _excludes(field: AcceptedField, items: list[Any]) -> bool:
    """Return whether a field's value, or its absence, shows that an object has another class of a union."""
    return len(field.type.values) == 1 and items[0] not in field.type.values if items else field.is_required
