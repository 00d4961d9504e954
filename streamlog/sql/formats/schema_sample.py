"""Find the registered keys and values in a sample of an undeclared topic."""

from __future__ import annotations

from functools import cached_property
from typing import TYPE_CHECKING

from msgspec.structs import replace

from streamlog.schemas.decoding import Group, may_be_registered
from streamlog.schemas.registry import registry_of
from streamlog.schemas.tables import TopicSchema
from streamlog.sql.formats.schema_values import SchemaValues, columns_of, decoded_or_text
from streamlog.sql.typedefs import SqlValue
from streamlog.values.shapes import TypeShape

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.columns import Columns


class SchemaSample:
    """The registered data among the records that have been added."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._registry, self._topic = registry_of(cluster), topic
        self._groups: list[Group] = []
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

    def keys(self, part: Columns, resolves: bool) -> list[SqlValue]:
        """Decode the keys of a batch. If `resolves` is true, records get the fields of the latest version."""
        shape = self._key_shape if resolves else None
        return decoded_or_text(self._registry, part.keys or (), part.headers, is_key=True, shape=shape)

    @cached_property
    def _key_shape(self) -> TypeShape | None:
        schema = TopicSchema(self._registry, self._topic, is_key=True)
        return schema.shape if schema.type == "AVRO" else None
