"""Carry the fields that only other versions of a class know from a row's old JSON to its new JSON.

Nested classes are matched by their field or their key in a dict. For lists, see `_pairs`. Values are copied as they
were written, so numbers keep all their digits.
"""

from collections import defaultdict, deque
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.errors import SerializationError
from streamlog.values.accepted_types import Accepted, AcceptedField, Types, alternatives

_decode: Final = msgspec.json.Decoder(float_hook=lambda text: msgspec.Raw(text.encode())).decode
_encode: Final = msgspec.json.Encoder().encode


class _Place(NamedTuple):
    """The type that one version of a class has at some place in a document."""

    accepted: Accepted
    types: Types

    def member(self, value: dict[str, Any] | list[Any]) -> Accepted | None:
        """Return the member of the type that an object or array belongs to."""
        kinds = ("record", "map") if isinstance(value, dict) else ("array", "tuple")
        members = [member for member in alternatives(self.accepted, self.types) if member.kind in kinds]
        if len(members) > 1 and isinstance(value, dict):
            return max(members, key=lambda member: _likeness(member, value))
        return members[0] if members else None


def may_drop_fields(old: bytes, new: bytes) -> bool:
    """Return whether an object in one document may lack a field that it had. This needs no types, and is quick."""
    try:
        return _lacks_names(_decode(old), _decode(new))
    except msgspec.DecodeError:  # such as an imported line, which no class has written
        return False


def may_know_more(other: Types, own: Types) -> bool:
    """Return False if both types are one class without nested ones, and `own` has all the fields of `other`."""
    if not (len(own) == len(other) == 2 and own[0] == other[0]):
        return True
    return not {field.name for field in other[1].fields} <= {field.name for field in own[1].fields}


def with_foreign_fields(old: bytes, new: bytes, own: Types, others: Sequence[Types]) -> bytes:
    """Add the fields of `old` that are unknown to the class `own`, and that one of `others` reads."""
    document = _decode(new)
    added = _carry(_decode(old), document, _Place(own[0], own), [_Place(types[0], types) for types in others])
    return _encode(document) if added else new


def _lacks_names(old: Any, new: Any) -> bool:
    if type(old) is not type(new) or old == new:
        return False
    if type(old) is dict:
        if not old.keys() <= new.keys():
            return True
        return any(
            _lacks_names(value, new[name]) for name, value in old.items() if type(value) in (dict, list)
        )
    return type(old) is list and any(type(item) in (dict, list) for item in old)


def _carry(old: Any, new: Any, own: _Place, others: list[_Place]) -> int:
    """Add the foreign fields to `new` in place, and return their number."""
    if type(old) is not type(new) or type(old) not in (dict, list) or not others or old == new:
        return 0
    member = own.member(new)
    if member is None or member.written or member != own.member(old):
        return 0
    versions = [_Place(version, other.types) for other in others if (version := other.member(old))]
    steps: list[tuple[Any, Any]]
    if member.kind == "record":
        steps = [(_stored_name(field, old), field.name) for field in member.fields if field.name in new]
    elif member.kind == "map":
        steps = [(key, key) for key in new if key in old]
    elif member.kind == "tuple":
        steps = [(index, index) for index in range(min(len(old), len(new)))]
    else:
        steps = _pairs(old, new)
    added = _add_fields(old, new, member, versions) if member.kind == "record" else 0
    for old_step, new_step in steps:
        if old_step is not None and type(new[new_step]) in (dict, list):
            inner_others = [inner for version in versions for inner in _inside(version, old_step)]
            for inner in _inside(_Place(member, own.types), new_step):
                added += _carry(old[old_step], new[new_step], inner, inner_others)
    return added


def _add_fields(old: dict[str, Any], new: dict[str, Any], member: Accepted, versions: list[_Place]) -> int:
    fields = [field for version in versions for field in version.accepted.fields]
    unread = [field for field in member.fields if _is_left_unread(field, old, new, fields)]
    for field in unread:
        new.pop(field.name, None)  # its default could hide the stored value
    # The old value under an alias could hide the new one, and a computed value would be out of date.
    excluded = {name for field in member.fields if field not in unread for name in _names(field)}
    excluded.update(member.computed, *(version.accepted.computed for version in versions))
    excluded.update(*[_names(field) for field in fields if not excluded.isdisjoint(_names(field))])
    foreign = {name for field in fields for name in _names(field) if name not in excluded}
    kept = {name: value for name, value in old.items() if name in foreign and name not in new}
    new.update(kept)
    return len(kept)


def _is_left_unread(
    own: AcceptedField, old: dict[str, Any], new: dict[str, Any], others: list[AcceptedField]
) -> bool:
    """Return whether a field still has its default, because another class stores it under a name that it lacks."""
    if _stored_name(own, old) is not None:
        return False
    stored = [name for field in others if own.name in _names(field) and (name := _stored_name(field, old))]
    if not stored:
        return False
    if own.default_varies:
        raise SerializationError(
            f"the row has the field {own.name!r} under the name {stored[0]!r}, which this class does not read, so "
            "its default factory would replace the value; update the row with the class that has both names"
        )
    written, default = msgspec.json.decode(_encode([new.get(own.name, own.default), own.default]))
    return bool(written == default)


def _names(field: AcceptedField) -> tuple[str, ...]:
    return *field.aliases, field.name


def _stored_name(field: AcceptedField, value: dict[str, Any]) -> str | None:
    return next((name for name in _names(field) if name in value), None)


def _inside(place: _Place, step: Any) -> list[_Place]:
    """Return the type of a field, key or index in a list, which is empty if there is no such part."""
    outer = place.accepted
    found: Sequence[Accepted]
    if outer.kind == "record":
        found = [field.type for field in outer.fields if step in _names(field)][:1]
    else:
        found = outer.parts[step : step + 1] if outer.kind == "tuple" else outer.parts[-1:]
    return [_Place(accepted, place.types) for accepted in found]


def _likeness(member: Accepted, value: dict[str, Any]) -> tuple[bool, bool, int, int]:
    """Rank a member of a union as the class of an object: by its tags, and then by the fields that are present."""
    tags = [field for field in member.fields if field.type.kind == "enum" and field.name in value]
    absent = [field for field in member.fields if _stored_name(field, value) is None]
    return (
        all(value[field.name] in field.type.values for field in tags),
        not any(field.is_required for field in absent),
        len(member.fields) - len(absent),
        -len(absent),
    )


def _pairs(old: list[Any], new: list[Any]) -> list[tuple[int, int]]:
    """Return the old and new index of each item that is still in a list.

    An object is recognized by all its values, or else by its first field, which is usually an ID. Failing that, an
    item keeps its position if no other has moved, unless it is an object of which several values and all have changed.
    """
    objects = [item for item in (*new, *old) if type(item) is dict]
    shared = (
        [name for name in objects[0] if all(_is_scalar(item, name) for item in objects)] if objects else []
    )
    origins: dict[int, int] = {}
    for names in (shared, shared[:1]) if shared else ():
        taken = set(origins.values())
        candidates: dict[bytes, deque[int]] = defaultdict(deque)
        for index, item in enumerate(old):
            if type(item) is dict and index not in taken:
                candidates[_values(item, names)].append(index)
        for index, item in enumerate(new):
            if type(item) is dict and index not in origins and (equal := candidates[_values(item, names)]):
                origins[index] = equal.popleft()
    if len(new) >= len(old) and all(index == origin for index, origin in origins.items()):
        for index, (before, after) in enumerate(zip(old, new, strict=False)):
            are_comparable = len(shared) > 1 and type(before) is type(after) is dict
            if not are_comparable or any(before[name] == after[name] for name in shared):
                origins[index] = index
    return [(origin, index) for index, origin in origins.items()]


def _is_scalar(item: dict[str, Any], name: str) -> bool:
    return name in item and type(item[name]) not in (dict, list)


def _values(item: dict[str, Any], names: list[str]) -> bytes:
    return _encode([item[name] for name in names])
