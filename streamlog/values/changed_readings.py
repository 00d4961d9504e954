"""Find the fields of a stored value that a new class would read differently than the last one, without an error."""

from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from typing import Any, NamedTuple

from streamlog.values.accepted_types import Accepted, AcceptedField, Types, alternatives
from streamlog.values.class_changes import comparable_types, matching_record, stored_items
from streamlog.values.descriptions import Encoding
from streamlog.values.scalar_fitting import UNCONVERTIBLE, number_of


class ChangedReading(NamedTuple):
    """A field that a value lacks, and for which it would get the new class's default."""

    path: str
    """The names of the enclosing fields, each followed by a dot."""
    old: AcceptedField
    """The field's last version. If it has another name, or reads another, it may have been renamed."""
    new: AcceptedField
    is_rename: bool


class ChangedReadings:
    """The comparison of an earlier class with a new one. Without `finds_renames`, it compares only the defaults."""

    def __init__(self, last: Encoding, own: Encoding, *, finds_renames: bool) -> None:
        self.finds_renames = finds_renames
        self._old_types = comparable_types(last, own)
        self._new_types = comparable_types(own, last)
        self._changes: dict[tuple[int, int], list[ChangedReading]] = {}

    @cached_property
    def are_possible(self) -> bool:
        """Whether any value can be read differently. Otherwise the records need no check."""
        pending, seen = [(self._old_types[0], self._new_types[0])], set()
        while pending:
            old_type, new_type = pending.pop()
            for old in alternatives(old_type, self._old_types):
                for new in alternatives(new_type, self._new_types):
                    pair = id(old.fields or old.parts), id(new.fields or new.parts)
                    if old.kind != new.kind or pair in seen or _have_other_tags(old, new):
                        continue
                    seen.add(pair)
                    if self._changes_of(old, new):
                        return True
                    pending += zip(old.parts, new.parts, strict=False)
                    pending += [(before.type, field.type) for before, field in _kept_fields(old, new)]
        return False

    def first_in(self, value: Any) -> ChangedReading | None:
        """Return the first change that affects decoded JSON."""
        return next(self._in(value, self._old_types[0], self._new_types[0], ""), None)

    def _in(self, value: Any, old_type: Accepted, new_type: Accepted, path: str) -> Iterator[ChangedReading]:
        if not isinstance(value, (dict, list)):
            return
        old, new = (
            matching_record(value, old_type, self._old_types),
            matching_record(value, new_type, self._new_types),
        )
        if old is not None and new is not None:
            for change in self._changes_of(old, new):
                items = stored_items(value, change.old)
                is_affected = any(item is not None for item in items) if change.is_rename else not items
                if is_affected and not stored_items(value, change.new):
                    yield change._replace(path=path)
            for before, field in _kept_fields(old, new):
                for item in stored_items(value, field)[:1]:
                    yield from self._in(item, before.type, field.type, f"{path}{field.name}.")
            return
        for index, item in enumerate(value.values() if isinstance(value, dict) else value):
            old_item = _item_type(value, index, old_type, self._old_types)
            new_item = _item_type(value, index, new_type, self._new_types)
            if old_item is not None and new_item is not None:
                yield from self._in(item, old_item, new_item, path)

    def _changes_of(self, old: Accepted, new: Accepted) -> list[ChangedReading]:
        """Return the changes between two versions of a class, without those of nested ones."""
        if (pair := (id(old.fields), id(new.fields))) not in self._changes:
            changes = self._find_changes(old, new)
            self._changes[pair] = [own for own in changes if self.finds_renames or not own.is_rename]
        return self._changes[pair]

    def _find_changes(self, old: Accepted, new: Accepted) -> Iterator[ChangedReading]:
        kept = {field.name: before for before, field in _kept_fields(old, new)}
        removed = [before for before in old.fields if before not in kept.values()]
        for field in new.fields:
            if field.is_required:  # a value without it cannot be read at all
                continue
            if (before := kept.get(field.name)) is None:
                for gone in removed:
                    if _outline(gone.type, self._old_types) == _outline(field.type, self._new_types):
                        yield ChangedReading("", gone, field, is_rename=True)
                continue
            if not set(before.read_names) <= set(field.read_names):
                yield ChangedReading("", before, field, is_rename=True)
            is_known = not (before.is_required or before.default_varies or field.default_varies)
            if is_known and not self._is_same_default(before.default, field.default, field.type):
                yield ChangedReading("", before, field, is_rename=False)

    def _is_same_default(self, old: Any, new: Any, accepted: Accepted) -> bool:
        """Compare two defaults. A number may have been widened, and an object may have gained or lost fields."""
        record = matching_record(new, accepted, self._new_types)
        if record is not None and isinstance(old, dict):
            shared = [field for field in record.fields if field.name in old and field.name in new]
            return all(self._is_same_default(old[own.name], new[own.name], own.type) for own in shared)
        if old != new and any(own.kind == "decimal" for own in alternatives(accepted, self._new_types)):
            with suppress(*UNCONVERTIBLE):
                return number_of(old) == number_of(new)
        return bool(old == new)


def _kept_fields(old: Accepted, new: Accepted) -> Iterator[tuple[AcceptedField, AcceptedField]]:
    """Yield both versions of each field that two classes have in common."""
    known = {name: field for field in old.fields for name in (*field.aliases, field.name)}
    for field in new.fields:
        if before := next((known[name] for name in (field.name, *field.aliases) if name in known), None):
            yield before, field


def _have_other_tags(old: Accepted, new: Accepted) -> bool:
    """Return whether a constant field shows that two classes are different members of a union."""
    return any(
        len(before.type.values) == len(field.type.values) == 1 and before.type.values != field.type.values
        for before, field in _kept_fields(old, new)
    )


def _item_type(value: Any, index: int, accepted: Accepted, types: Types) -> Accepted | None:
    for option in alternatives(accepted, types):
        if option.kind == ("map" if isinstance(value, dict) else "array"):
            return option.parts[-1]
        if option.kind == "tuple" and isinstance(value, list) and index < len(option.parts):
            return option.parts[index]
    return None


def _outline(accepted: Accepted, types: Types, depth: int = 2) -> frozenset[Any]:
    """Return the parts of a type that a rename keeps. It may become optional."""
    return frozenset(
        (
            option.kind,
            frozenset(map(str, option.values)),
            frozenset(field.name for field in option.fields),
            *(_outline(part, types, depth - 1) for part in option.parts if depth),
        )
        for option in alternatives(accepted, types)
        if option.kind != "null"
    )
