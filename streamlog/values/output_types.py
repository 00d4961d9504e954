"""The types of an application's results, for the parts of its output that no description covers.

An application writes a computed UUID, enum, time or decimal as a JSON string, and a `str` as it is. The bytes do not
show which it was. These types are not part of the topic's description, because that would change the columns of
sinks and the types that SQL returns.
"""

from collections.abc import Sequence

import msgspec

from streamlog.values.shapes import ANY, TypeShape


class OutputTypes(msgspec.Struct, frozen=True, array_like=True, tag="output"):
    """The shapes of keys and values that are written as JSON. `ANY` stands for either JSON or plain text."""

    key: TypeShape | None = None
    """None unless the keys may be JSON strings."""
    value: TypeShape | None = None
    has_plain_keys: bool = False
    """Whether the keys are known to have no window."""

    @property
    def key_kind(self) -> str | None:
        """The kind of the keys if SQL reads them as decimals or UUIDs."""
        kind = self.key.kind if self.key is not None and self.has_plain_keys else None
        return kind if kind in ("decimal", "uuid") else None


def common_types(writers: Sequence[OutputTypes]) -> OutputTypes:
    """Combine the types of several sinks or applications that write one topic."""
    return OutputTypes(
        key := _common([writer.key for writer in writers]),
        _common([writer.value for writer in writers]),
        key is not None and all(writer.has_plain_keys for writer in writers),
    )


def _common(shapes: list[TypeShape | None]) -> TypeShape | None:
    if not shapes:
        return None
    return shapes[0] if all(shape == shapes[0] for shape in shapes) else ANY
