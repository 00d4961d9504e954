"""Find the registered keys and values in a sample of an undeclared topic."""

from functools import cached_property, partial
from typing import Any

from msgspec.structs import replace

from streamlog.schemas.decoding import Group, Writer, may_be_registered
from streamlog.schemas.key_subjects import KeySubjects
from streamlog.schemas.registry import registry_of
from streamlog.schemas.tables import TopicSchema, key_shapes, latest_keys, latest_version
from streamlog.sql.formats.schema_values import SchemaValues, decoded_or_text
from streamlog.sql.formats.shape_types import columns_of
from streamlog.sql.typedefs import SqlValue
from streamlog.values.shapes import Convert, may_be_versions
from streamlog.values.spellings import first_held, respelling
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.columns import Columns


class SchemaSample:
    """The registered data among the records that have been added."""

    def __init__(self, cluster: Cluster, topic: str, value_version: int | None = None) -> None:
        self._registry, self._topic = registry_of(cluster), topic
        self.value_version = value_version
        """The version of the value's schema that names the columns. A stored query keeps it."""
        self._groups: list[Group] = []
        self._respellings: dict[tuple[int, tuple[int, ...], bool], Convert | None] = {}
        self._key_subjects = KeySubjects(self._registry, topic)
        self._has_values = False
        self.has_keys = False
        """Whether any key is registered data."""
        self.may_lack_fields = False
        """Whether the values are registered data, and further records could add columns. `values` sets this."""

    def add(self, part: Columns) -> Columns:
        """Inspect a batch of records, and return it without its values if all of them are registered data."""
        column, keys, values = self._registry.decoder.column, part.keys or (), part.values or ()
        self._has_values = self._has_values or any(values)
        groups = column(values, part.headers).groups if may_be_registered(values, part.headers) else []
        self._groups += [group._replace(rows=range(len(group.rows)), values=[]) for group in groups]
        if not self.has_keys and may_be_registered(keys, part.headers, is_key=True):
            self.has_keys = bool(column(keys, part.headers, is_key=True).groups)
        return replace(part, values=[]) if sum(len(group.rows) for group in groups) == len(part) else part

    def new_writers(self, part: Columns) -> set[tuple[int, tuple[int, ...]]]:
        """Return the schema id and message indexes of each kind of value that has not been added."""
        found, known = (
            {(group.writer.schema.id, group.writer.indexes) for group in groups}
            for groups in (self._registry.decoder.writers(part.values or (), part.headers), self._groups)
        )
        return found - known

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
        self.may_lack_fields = schema.depends_on_records
        if self.value_version is None:
            self.value_version = latest_version(self._registry, f"{self._topic}-value")
        columns = columns_of(schema.shape)
        return SchemaValues(self._registry, self._topic, columns, schema, version=self.value_version)

    @cached_property
    def key_version(self) -> int | None:
        """The version of the key's schema as which keys are read, or None to leave each as it was written.

        A stored query replaces this with the version that was the latest at its creation. The keys in its
        state then stay the same when the subject changes.
        """
        return latest_version(self._registry, f"{self._topic}-key")

    def keys(self, part: Columns, is_stored: bool) -> list[SqlValue]:
        """Decode the keys of a batch, so that equal keys of different versions have equal values."""

        def resolve(group: Group) -> list[Any]:
            known = group.writer.schema.id, group.writer.indexes, is_stored
            if known not in self._respellings:
                self._respellings[known] = self._respelling(group.writer, is_stored)
            convert = self._respellings[known]
            return [key if key is None or convert is None else convert(key) for key in group.values]

        return decoded_or_text(self._registry, part.keys or (), part.headers, True, resolve)

    def _respelling(self, writer: Writer, is_stored: bool) -> Convert | None:
        """Return the function that converts a key to the first version that holds it exactly."""
        registry, topic = self._registry, self._topic
        # The state of a stored query depends on `key_version`, which is a version of TOPIC-key.
        latest = None if is_stored else self._key_subjects.latest(writer)
        subject, version = (latest.subject, latest.version) if latest else (None, self.key_version)
        if latest and latest.type == "AVRO":
            newest = TopicSchema(registry, topic, is_key=True, latest=latest).shape
            if may_be_versions(writer.codec.shape, newest):
                return latest_keys(registry, writer, topic, newest, subject)
        if version is None:
            return None
        own, shapes = key_shapes(registry, writer, topic, version, subject)
        if not is_stored and shapes[0] != own:
            shapes[1:] = reversed(key_shapes(registry, writer, topic, subject=subject)[1])
        respellings = [respelling(own, shape) for shape in shapes]
        return respellings[0] if len(shapes) == 1 else partial(first_held, respellings)
