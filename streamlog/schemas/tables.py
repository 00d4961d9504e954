"""The columns of a topic whose records have registered schemas, for SQL and Arrow.

A topic has the shape of its subject's latest version, and older records are read as that version. Without a
subject, as under Confluent's record name strategies, it has the fields of all the schemas that were seen.
A topic with several Protobuf messages has the fields of all of them.
"""

from collections import Counter
from collections.abc import Sequence
from functools import cached_property, partial, reduce
from typing import Any, Final

from msgspec.structs import replace

from streamlog.client.schema_registry import RegisteredSchema
from streamlog.errors.schemas import SchemaNotFoundError
from streamlog.record import TopicPartition
from streamlog.schemas.decoding import Group, Writer
from streamlog.schemas.key_subjects import readable_versions
from streamlog.schemas.registry import Registry
from streamlog.values.shapes import (
    Convert,
    Field,
    TypeShape,
    conversion,
    either,
    may_be_versions,
    widened,
    without_deferred,
)
from streamlog.values.spellings import NOT_HELD, first_held, respelling
from streamlog.values.versions import linked_versions, may_lose_data
lazy from streamlog.client.cluster.cluster import Cluster

_SAMPLE_RECORDS: Final = 1_000


class TopicSchema:
    """The schema of a topic's keys or values.

    Attributes:
        type: The type of the latest schema, or None if there is none.
    """

    def __init__(
        self,
        registry: Registry,
        topic: str,
        seen: Sequence[Group] = (),
        is_key: bool = False,
        latest: RegisteredSchema | None = None,
    ) -> None:
        """Look up the subject, unless its `latest` version is given. `seen` holds some of the decoded data."""
        self._registry = registry
        self._subject = (latest.subject if latest else None) or f"{topic}-{'key' if is_key else 'value'}"
        self._latest = latest or registry.latest(self._subject)
        self._seen = sorted((group.writer for group in seen), key=lambda writer: -writer.schema.id)
        newest = self._latest or next((writer.schema for writer in self._seen), None)
        self.type = None if newest is None else newest.type
        messages: Counter[str] = Counter()
        for writer, rows, _ in seen:
            codec: Any = writer.codec
            if writer.indexes:
                messages[codec.descriptor.full_name] += len(rows)
        self._messages: list[str | None] = [name for name, _ in messages.most_common()] or [None]

    @property
    def depends_on_records(self) -> bool:
        """Whether further records could add fields, because they have another message or an unrelated schema."""
        parsed = self._latest and self._registry.decoder.parsed(self._latest)
        return parsed is None or getattr(parsed, "has_several_messages", False)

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

    @cached_property
    def _versions(self) -> dict[int, TypeShape]:
        """The shapes of the subject's versions, oldest first."""
        registry, subject = self._registry, self._subject
        versions = registry.versions(subject, deleted=True) if self._latest else ()
        shapes = {number: self._shape_of(registry.get(subject, number, deleted=True)) for number in versions}
        found = {number: shape for number, shape in shapes.items() if shape}
        return dict(zip(found, linked_versions(found.values()), strict=True))

    def _widened(self, shape: TypeShape, keeps_names: bool = False) -> TypeShape:
        for other in (*reversed(self._versions.values()), *(writer.codec.shape for writer in self._seen)):
            shape = widened(shape, other, keeps_names)
        return shape

    @cached_property
    def shape(self) -> TypeShape:
        """The shape. Its types are wide enough for the values of every version."""
        shape = self._versions.get(self._latest.version or 0) if self._latest else None
        return self._widened(shape or either(writer.codec.shape for writer in self._seen))

    def with_all_names(self, version: int | None) -> TypeShape:
        """Return a shape whose records have their fields under the names of all versions.

        A name has the meaning that it has in `version`, or else in the first later version that has it. Any other
        name has its newest meaning.
        """
        later = [
            shape for number, shape in self._versions.items() if version is not None and number >= version
        ]
        shape = reduce(partial(widened, keeps_names=True), later or [self.shape])
        return self._widened(shape, keeps_names=True)


def topic_messages(cluster: Cluster, registry: Registry, schema: Any, topic: str, is_key: bool) -> list[str]:
    """Return the names of a schema's Protobuf messages that are among the first records of a topic."""
    if schema.type != "PROTOBUF" or topic not in cluster.topics:
        return []
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        partitions = [TopicPartition(topic, number) for number in range(len(cluster.topic(topic)))]
        consumer.assign(partitions)
        consumer.seek_to_beginning(partitions)
        groups = _sample_writers(consumer, registry, is_key)
    parsed: Any = registry.decoder.parsed(schema)
    names = {group.writer.codec.descriptor.full_name for group in groups if group.writer.indexes}
    return sorted(filter(parsed.indexes_of, names))


def _sample_writers(consumer: Any, registry: Registry, is_key: bool) -> list[Any]:
    groups, seen = list[Any](), 0
    while not consumer.at_end and seen < _SAMPLE_RECORDS:
        for part in consumer.poll_columns(max_records=_SAMPLE_RECORDS):
            column, seen = part.keys if is_key else part.values, seen + len(part)
            groups += registry.decoder.writers(column or (), part.headers, is_key)
    return groups


def latest_version(registry: Registry, subject: str) -> int:
    """Return the number of a subject's latest version, or 0 if it has none."""
    latest = registry.latest(subject)
    return 0 if latest is None else latest.version or 0


def key_shapes(
    registry: Registry, writer: Writer, topic: str, first_version: int = 0, subject: str | None = None
) -> tuple[TypeShape, list[TypeShape]]:
    """Return the shape of a writer's keys, and the shapes of their versions, oldest first and including that one.

    All versions share one default for a field. Otherwise different keys could be equal in a version without it.
    """
    codec: Any = writer.codec
    subject, message = subject or f"{topic}-key", codec.descriptor.full_name if writer.indexes else None
    history: list[tuple[int, TypeShape]] = []
    for version in readable_versions(registry, subject):
        try:
            schema = registry.get(subject, version, deleted=True)
            shape = registry.writer(schema, message if schema.type == "PROTOBUF" else None).codec.shape
        except SchemaNotFoundError:
            continue
        shape = without_deferred(shape)
        if not any(shape == old and (at >= first_version or version < first_version) for at, old in history):
            history.append((version, shape))
    written = [shape for _, shape in history]
    own = without_deferred(codec.shape)  # their conversion is not reversible, which respelling requires
    written += [own] * (own not in written)
    own = linked_versions(written, shares_defaults=True)[written.index(own)]
    pairs = zip(history, linked_versions(written), strict=False)
    shapes = linked_versions((shape for (at, _), shape in pairs if at >= first_version), shares_defaults=True)
    shapes = [shape for shape in shapes if may_be_versions(shape, own)]
    return own, shapes if own in shapes else [*shapes, own]


def latest_keys(
    registry: Registry, writer: Writer, topic: str, latest: TypeShape, subject: str | None
) -> Convert | None:
    """Return the function that converts a writer's keys to `latest`, or else the newest version that holds them."""
    own, shapes = key_shapes(registry, writer, topic, subject=subject)
    if latest in (own, writer.codec.shape):
        return None
    convert = conversion(own, latest)
    if convert is None or not may_lose_data(own, latest):
        return convert
    check, others = respelling(own, latest), [respelling(own, shape) for shape in reversed(shapes)]
    return lambda key: first_held(others, key) if check(key) is NOT_HELD else convert(key)
