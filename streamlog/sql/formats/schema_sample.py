"""Find the registered keys and values in a sample of an undeclared topic."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from streamlog.schemas.decoding import Group, may_be_registered
from streamlog.schemas.registry import registry_of
from streamlog.schemas.tables import TopicSchema, key_shapes
from streamlog.sql.formats.schema_values import SchemaValues, as_version, columns_of, decoded_or_text
from streamlog.sql.typedefs import SqlValue
from streamlog.values.shapes import Convert, TypeShape, may_be_versions
from streamlog.values.spellings import NOT_HELD, respelling

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.columns import Columns


class SchemaSample:
    """The registered data among the records that have been added."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._registry, self._topic = registry_of(cluster), topic
        self._groups: list[Group] = []
        self._respellings: dict[tuple[int, tuple[int, ...]], list[Convert]] = {}
        self._has_values = False
        self.has_keys = False
        """Whether any key is registered data."""

    def add(self, part: Columns) -> Columns:
        """Inspect a batch of records, and return it without its values if all of them are registered data."""
        column, keys, values = self._registry.decoder.column, part.keys or (), part.values or ()
        self._has_values = self._has_values or any(values)
        groups = column(values, part.headers).groups if may_be_registered(values, part.headers) else []
        self._groups += [group._replace(values=[]) for group in groups]
        if not self.has_keys and may_be_registered(keys, part.headers, is_key=True):
            self.has_keys = bool(column(keys, part.headers, is_key=True).groups)
        return replace(part, values=[]) if sum(len(group.rows) for group in groups) == len(part) else part

    def schema(self) -> TopicSchema:
        """Return the schema of the values."""
        return TopicSchema(self._registry, self._topic, self._groups)

    def values(self) -> SchemaValues | None:
        """Return the decoder, or None unless there are registered values, or no values but a subject."""
        if self._has_values and not self._groups:
            return None
        schema = self.schema()
        if schema.type is None:
            return None
        return SchemaValues(self._registry, self._topic, columns_of(schema.shape), schema)

    @cached_property
    def key_version(self) -> int | None:
        """The version of the key's schema as which keys are read, or None to leave each as it was written.

        A stored query replaces this with the version that was the latest at its creation. The keys in its
        state then stay the same when the subject changes.
        """
        latest = self._registry.latest(f"{self._topic}-key")
        return 0 if latest is None else latest.version

    def keys(self, part: Columns, is_stored: bool) -> list[SqlValue]:
        """Decode the keys of a batch, so that equal keys of different versions have equal values."""

        def resolve(group: Group) -> list[Any]:
            own = group.writer.codec.shape
            if not is_stored and self._key_shape is not None and may_be_versions(own, self._key_shape):
                return as_version(group.values, own, self._key_shape)
            return group.values if self.key_version is None else self._respelled(group, self.key_version)

        return decoded_or_text(self._registry, part.keys or (), part.headers, True, resolve)

    def _respelled(self, group: Group, first_version: int) -> list[Any]:
        """Convert each key to the first version that holds it exactly."""
        writer, own = group.writer, group.writer.codec.shape
        known = writer.schema.id, writer.indexes
        if known not in self._respellings:
            shapes = key_shapes(self._registry, writer, self._topic, first_version)
            self._respellings[known] = [respelling(own, shape) for shape in shapes]
        first, *others = self._respellings[known]
        keys = [None if key is None else first(key) for key in group.values]
        for respell in others:
            keys = [
                respell(old) if key is NOT_HELD else key for key, old in zip(keys, group.values, strict=True)
            ]
        return keys

    @cached_property
    def _key_shape(self) -> TypeShape | None:
        schema = TopicSchema(self._registry, self._topic, is_key=True)
        return schema.shape if schema.type == "AVRO" else None
