"""Compare two versions of a class, to find out whether the records of the earlier one must be checked."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

from streamlog.values.accepted_types import ANYTHING, Accepted, AcceptedField, Types, alternatives, with_tag
from streamlog.values.descriptions import Encoding
from streamlog.values.scalar_fitting import CONVERSIONS, TEXT_CLASSES, UNCONVERTIBLE, check_limits, number_of

_WIDENINGS: Final = {
    ("long", "double"), ("long", "decimal"), ("double", "decimal"),
    *((kind, "string") for kind in (*TEXT_CLASSES, "decimal")),
}  # fmt: skip
_LOWER_BOUNDS: Final = ("gt", "ge", "min_length")
_UPPER_BOUNDS: Final = ("lt", "le", "max_length", "max_digits", "decimal_places", "whole_digits")


def is_widening(earlier: Encoding, later: Encoding) -> bool:
    """Return True only if the later type reads all data of the earlier one, with the same result each time."""
    old = comparable_types(earlier, later)
    new = comparable_types(later, earlier)
    return _Comparison(old, new).covers(old[0], new[0])


def comparable_types(encoding: Encoding, other: Encoding) -> Types:
    """Return the types of a declaration. A dataclass gets the tag by which the other's union knows it."""
    types = encoding.types
    if encoding.dataclass in other.members:
        return with_tag(next(alternatives(types[0], types)), other.tag, encoding.dataclass), *types[1:]
    return types


class _Comparison:
    """The comparison of two lists of types, which visits each pair of classes once."""

    def __init__(self, old_types: Types, new_types: Types) -> None:
        self._old_types = old_types
        self._new_types = new_types
        self._results: dict[tuple[int, int], bool] = {}

    def covers(self, old: Accepted, new: Accepted) -> bool:
        """Return whether each alternative of an old type is read by some alternative of the new one."""
        readers = list(alternatives(new, self._new_types))
        return set(new.checks) <= set(old.checks) and all(
            self._is_read(writer, [reader for reader in readers if set(reader.checks) <= set(writer.checks)])
            for writer in alternatives(old, self._old_types)
        )

    def _is_read(self, writer: Accepted, readers: list[Accepted]) -> bool:
        if any(reader.kind == "any" for reader in readers):
            return True
        readers = [reader for reader in readers if reader.written == writer.written]
        if writer.kind == "enum":
            return all(any(_reads(reader, value) for reader in readers) for value in writer.values)
        return any(self._covers_member(writer, reader) for reader in readers)

    def _covers_member(self, old: Accepted, new: Accepted) -> bool:
        if old.kind != new.kind and (old.kind, new.kind) not in _WIDENINGS:
            return False
        if len(old.parts) != len(new.parts) or not all(
            _implies(old.limits, *it) for it in new.limits.items()
        ):
            return False
        pair = id(old.fields or old.parts), id(new.fields or new.parts)
        if pair not in self._results:
            self._results[pair] = True  # a class may contain itself
            self._results[pair] = self._covers_fields(old, new) and all(
                map(self.covers, old.parts, new.parts)
            )
        return self._results[pair]

    def _covers_fields(self, old: Accepted, new: Accepted) -> bool:
        written = {name: AcceptedField(name, ANYTHING, True) for name in old.computed}
        written |= {field.name: field for field in old.fields}
        unread = written.keys() - new.computed
        for field in new.fields:
            found = next((written[name] for name in field.read_names if name in written), None)
            if found is not None and not self.covers(found.type, field.type):
                return False
            may_be_absent = found is None or not found.is_required
            varies = field.default_varies and not (found and found.default_varies)
            if may_be_absent and (field.is_required or varies):
                return False
            unread -= set(field.read_names)
        return not (new.forbids_extra and unread)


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


def varying_fields(value: Any, types: Types) -> dict[str, AcceptedField]:
    """Return the fields that decoded JSON lacks, and whose defaults may vary, by their paths."""
    return dict(_varying_fields(value, types[0], types, ""))


def _varying_fields(
    value: Any, accepted: Accepted, types: Types, path: str
) -> Iterator[tuple[str, AcceptedField]]:
    if not isinstance(value, (dict, list)):
        return
    if (record := matching_record(value, accepted, types)) is not None:
        for field in record.fields:
            if items := stored_items(value, field):
                yield from _varying_fields(items[0], field.type, types, f"{path}{field.name}.")
            elif field.default_varies:
                yield path + field.name, field
        return
    for option in alternatives(accepted, types):
        if option.kind in ("array", "map"):
            for item in value.values() if isinstance(value, dict) else value:
                yield from _varying_fields(item, option.parts[-1], types, path)


def matching_record(value: Any, accepted: Accepted, types: Types) -> Accepted | None:
    """Return the class as which a type reads decoded JSON. One whose own code gets the data first does not count."""
    for option in alternatives(accepted, types) if isinstance(value, dict) else ():
        is_plain = option.kind == "record" and not option.has_validator
        if is_plain and not any(_excludes(field, stored_items(value, field)) for field in option.fields):
            return option
    return None


def stored_items(row: Any, field: AcceptedField) -> list[Any]:
    """Return the values that an object has under a field's names. An import may have another letter case."""
    names = (field.name, *field.aliases)
    if items := [row[name] for name in names if name in row]:
        return items
    upper = {name.upper() for name in names}
    return [item for name, item in row.items() if name.upper() in upper]


def _excludes(field: AcceptedField, items: list[Any]) -> bool:
    """Return whether a field's value, or its absence, shows that an object has another class of a union."""
    return len(field.type.values) == 1 and items[0] not in field.type.values if items else field.is_required
