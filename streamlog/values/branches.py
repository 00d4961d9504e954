"""The value of a record in a union, if its fields do not show which record it is."""

import re
from typing import Any, Final

TAG: Final = "-type"
"""The key for a record's name among its fields, as in fastavro. No Avro field can have this name."""


class Branch(dict[str, Any]):
    """A dict that is written back as the record that it was read from.

    Attributes:
        name: The full name of the record.
    """

    __slots__ = ("name",)

    def __init__(self, name: str, fields: Any = ()) -> None:
        super().__init__(fields)
        self.name = name

    def copy(self) -> Branch:
        return Branch(self.name, self)

    def __or__(self, other: Any) -> Branch:  # type: ignore[override]
        return Branch(self.name, {**self, **other})


def with_tags(value: Any, names: frozenset[str]) -> Any:
    """Add `TAG` to each `Branch` that has one of the names."""
    if isinstance(value, dict):
        tag = {TAG: value.name} if type(value) is Branch and value.name in names else {}
        return tag | {key: with_tags(item, names) for key, item in value.items()}
    return [with_tags(item, names) for item in value] if type(value) is list else value


def without_tags(document: bytes) -> bytes:
    """Remove `TAG` from the compact JSON of a result of `with_tags`."""
    return re.sub(rb'\{"%b":"[^"]*",?' % TAG.encode(), b"{", document)


def with_branches(value: Any, names: frozenset[str]) -> Any:
    """Replace each `(name, value)` tuple with a `Branch` if it has one of the names, or else with its value."""
    if type(value) is tuple:
        name, inner = value[0], with_branches(value[1], names)
        return Branch(name, inner) if name in names else inner
    if type(value) is dict:
        return {key: with_branches(item, names) for key, item in value.items()}
    return [with_branches(item, names) for item in value] if type(value) is list else value
