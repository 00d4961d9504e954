"""Warn when an import writes an empty string to a field for e-mail addresses, which its model then cannot read.

A description stores pydantic's `EmailStr` exactly like its `str`. A process that has declared the topic knows the
difference from the class. Any other process can only go by the field's first value.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from streamlog import pitfalls
from streamlog.values.accepted_types import Types, alternatives
from streamlog.values.class_fields import fields_of_class
from streamlog.values.foreign_types import is_pydantic, union_members

_ADDRESS_TYPES: Final = ("EmailStr", "NameEmail")
_is_address: Final = re.compile(r"[^@\s]{1,64}@[\w-]+(\.[\w-]+)+").fullmatch
_declared: Final[dict[str, tuple[Types, set[str]]]] = {}
"""For each topic that this process has declared with a model, its types and the names of its address fields."""


def note_declaration(topic: str, types: Types, of_type: Any) -> None:
    """Remember which fields of a topic's models are addresses."""
    models = list(filter(is_pydantic, union_members(of_type)))
    if not models:
        return
    with suppress(NameError):
        _declared[topic] = types, _address_fields(models)


def _address_fields(models: list[Any]) -> set[str]:
    fields = [field for model in models for field in fields_of_class(model)]
    return {field.name for field in fields if _takes_only_addresses(field.annotation)}


def _takes_only_addresses(annotation: Any) -> bool:
    return all(getattr(member, "__name__", "") in _ADDRESS_TYPES for member in union_members(annotation))


class EmptyAddresses:
    """The check of the rows that one import writes."""

    def __init__(self, topic: str, declarations: Sequence[Types]) -> None:
        self._topic = topic
        types, addresses = _declared.get(topic, ((), set()))
        self._has_class = bool(types) and types in declarations
        if not self._has_class:
            types = declarations[-1] if declarations else ()
        names = _text_fields(types)
        self._addresses = names & addresses if self._has_class else set()
        self._undecided = set() if self._has_class else names
        self._were_empty: set[str] = set()
        """The undecided fields that have had an empty string."""

    def check(self, row: Any) -> None:
        """Check a row that has been fitted to the topic."""
        if not isinstance(row, dict):
            return
        for name in self._addresses:
            if row.get(name) == "":
                self._warn(name)
        for name in self._undecided & row.keys():
            self._decide(name, row[name])

    def _decide(self, name: str, cell: Any) -> None:
        if cell == "":
            self._were_empty.add(name)
        elif isinstance(cell, str):
            self._undecided.discard(name)
            if _is_address(cell):
                self._addresses.add(name)
                if name in self._were_empty:
                    self._warn(name)

    def _warn(self, name: str) -> None:
        effect = (
            "so no reader can read that row"
            if self._has_class
            else "which no reader can read if it is an EmailStr"
        )
        message = f"a row has an empty string for the e-mail address {name!r}, {effect}"
        remedy = (
            "Declare the field as `EmailStr | None` and import into a new topic, where an empty CSV cell becomes "
            'None. To read the rows that are stored, declare it as `EmailStr | Literal[""]`'
        )
        pitfalls.warn("row-may-not-fit", f"topic {self._topic!r}", message, remedy=remedy)


def _text_fields(types: Types) -> set[str]:
    """Return the names of the string fields of a model that no validator can change before they are checked."""
    names: set[str] = set()
    for record in alternatives(types[0], types) if types else ():
        for field in () if record.has_validator else record.fields:
            members = [member for member in alternatives(field.type, types) if member.kind != "null"]
            if all(
                member.kind == "string" and member.coerces and not member.has_validator for member in members
            ):
                names.update(field.read_names)
    return names
