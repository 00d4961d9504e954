"""Keep the stored default of a field whose factory reads the environment or a file.

Such a factory's result is never stored, but an earlier release or an earlier class may have stored a default for the
field. Readers take their defaults from the newest declaration, so that one must repeat it.
"""

from __future__ import annotations

from msgspec.structs import replace

from streamlog.values.accepted_types import Accepted, AcceptedField, Types, alternatives
from streamlog.values.class_changes import other_tags
from streamlog.values.descriptions import Encoding


def with_stored_defaults(encoding: Encoding | None, stored: Encoding | None) -> Encoding | None:
    """Return a new declaration of keys or values with the defaults that it takes from a stored one."""
    if encoding is None or stored is None or not encoding.accepted or not stored.accepted:
        return encoding
    inheritance = _Inheritance(encoding.accepted, stored.accepted)
    inheritance.complete_class(0, [stored.accepted[0]])
    return replace(encoding, accepted=tuple(inheritance.types))


class _Inheritance:
    """A walk through the new and the stored types together, which visits each new class once."""

    def __init__(self, types: Types, stored_types: Types) -> None:
        self.types = list(types)
        self._stored_types = stored_types
        self._visited: set[int] = set()

    def complete_class(self, index: int, stored: list[Accepted]) -> None:
        if stored and index not in self._visited:
            self._visited.add(index)
            self.types[index] = self._completed(self.types[index], stored)

    def _completed(self, accepted: Accepted, stored: list[Accepted]) -> Accepted:
        if accepted.kind == "class":
            self.complete_class(accepted.index, stored)
            return accepted
        if accepted.kind == "union":
            return replace(accepted, parts=tuple(self._completed(part, stored) for part in accepted.parts))
        members = [member for old in stored for member in alternatives(old, self._stored_types)]
        versions = [member for member in members if _is_version_of(member, accepted)]
        parts = [
            self._completed(part, [old.parts[index] for old in versions if index < len(old.parts)])
            for index, part in enumerate(accepted.parts)
        ]
        old_fields = {field.name: field for old in versions for field in old.fields}
        fields = [self._field(field, old_fields.get(field.name)) for field in accepted.fields]
        return replace(accepted, parts=tuple(parts), fields=tuple(fields))

    def _field(self, field: AcceptedField, old: AcceptedField | None) -> AcceptedField:
        if old is None:
            return field
        if field.default_is_external and old.default is not None:
            field = replace(field, default=old.default, default_varies=False, default_is_external=False)
        return replace(field, type=self._completed(field.type, [old.type]))


def _is_version_of(old: Accepted, new: Accepted) -> bool:
    return old.kind == new.kind and not other_tags(old, new)
