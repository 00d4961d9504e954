"""The columns of a topic whose records have registered schemas, for SQL and Arrow.

A topic has the shape of its subject's latest version, and older records are read as that version. Without a
subject, as under Confluent's record name strategies, it has the fields of all the schemas that were seen.
A topic with several Protobuf messages has the fields of all of them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from typing import Any

from msgspec.structs import replace

from streamlog.errors.schemas import SchemaNotFoundError
from streamlog.schemas.decoding import Group, Writer
from streamlog.schemas.registry import Registry
from streamlog.values.shapes import Field, TypeShape, either, may_be_versions, widened


class TopicSchema:
    """The schema of a topic's keys or values.

    Attributes:
        type: The type of the latest schema, or None if there is none.
    """

    def __init__(
        self, registry: Registry, topic: str, seen: Sequence[Group] = (), is_key: bool = False
    ) -> None:
        """Look up the subject. `seen` holds some of the topic's decoded data."""
        self._registry, self._subject = registry, f"{topic}-{'key' if is_key else 'value'}"
        self._latest = registry.latest(self._subject)
        self._seen = sorted((group.writer for group in seen), key=lambda writer: -writer.schema.id)
        newest = self._latest or next((writer.schema for writer in self._seen), None)
        self.type = None if newest is None else newest.type
        messages: Counter[str] = Counter()
        for writer, rows, _ in seen:
            codec: Any = writer.codec
            if writer.indexes:
                messages[codec.descriptor.full_name] += len(rows)
        self._messages: list[str | None] = [name for name, _ in messages.most_common()] or [None]

    def _shape_of(self, schema: Any) -> TypeShape | None:
        if schema.type != "PROTOBUF":
            return self._shape_of_message(schema, None)
        found = [shape for name in self._messages if (shape := self._shape_of_message(schema, name))]
        if len(found) < 2:
            return found[0] if found else self._shape_of_message(schema, None)
        fields: dict[str, Field] = {}
        for field in (field for shape in found for field in shape.fields):
            first = fields.setdefault(field.name, field)
            fields[field.name] = replace(first, shape=either([first.shape, field.shape]))
        return TypeShape("record", fields=tuple(fields.values()))

    def _shape_of_message(self, schema: Any, message: str | None) -> TypeShape | None:
        try:
            return self._registry.writer(schema, message).codec.shape
        except SchemaNotFoundError:
            return None

    def _history(self) -> Iterator[TypeShape]:
        """Yield the shapes of the data that was seen, and then those of the subject's versions, newest first."""
        yield from (writer.codec.shape for writer in self._seen)
        registry = self._registry
        for version in reversed(registry.versions(self._subject, deleted=True)) if self._latest else ():
            if shape := self._shape_of(registry.get(self._subject, version, deleted=True)):
                yield shape

    @cached_property
    def shape(self) -> TypeShape:
        """The shape. Its types are wide enough for the values of every version."""
        shape = self._latest and self._shape_of(self._latest)
        shape = shape or either(writer.codec.shape for writer in self._seen)
        for other in self._history():
            shape = widened(shape, other)
        return shape

    def field(self, name: str) -> Field | None:
        """Return the field with a name, in any letter case, from the newest version that has it.

        Its records have their fields under the names of all versions, because any of them may be declared.
        """
        return self._with_all_names.field_named(name)

    @cached_property
    def _with_all_names(self) -> TypeShape:
        shape = self.shape
        for other in self._history():
            shape = widened(shape, other, keeps_names=True)
        return shape


def key_shapes(registry: Registry, writer: Writer, topic: str, first_version: int = 0) -> list[TypeShape]:
    """Return the distinct shapes of a key's versions, oldest first. They include the writer's."""
    codec: Any = writer.codec
    subject, message, shapes = f"{topic}-key", codec.descriptor.full_name if writer.indexes else None, []
    with suppress(SchemaNotFoundError):
        for version in registry.versions(subject, deleted=True):
            with suppress(SchemaNotFoundError):
                schema = registry.get(subject, version, deleted=True)
                shape = registry.writer(schema, message if schema.type == "PROTOBUF" else None).codec.shape
                if version >= first_version and shape not in shapes and may_be_versions(shape, codec.shape):
                    shapes.append(shape)
    return shapes if codec.shape in shapes else [*shapes, codec.shape]
