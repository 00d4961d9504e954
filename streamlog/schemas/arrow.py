"""Convert registered keys and values to Arrow arrays.

A value that has no single Arrow type, such as a union of a number and a string, becomes its JSON text.
"""

from contextlib import suppress
from typing import Any
from uuid import UUID

from streamlog.client.arrow.shapes import applied, with_json_text
from streamlog.files.arrow_types import shape_type
from streamlog.schemas import frames
from streamlog.schemas.decoding import Group, Writer, may_be_registered
from streamlog.schemas.key_subjects import KeySubjects
from streamlog.schemas.registry import registry_of
from streamlog.schemas.tables import TopicSchema, latest_keys
from streamlog.values.keys import written_key
from streamlog.values.numbers import trimmed
from streamlog.values.shapes import (
    ANY,
    Convert,
    TypeShape,
    conversion,
    decode_exactly,
    from_json,
    to_json,
    with_defaults,
)
from streamlog.values.spellings import time_in_style, with_times
from streamlog.values.versions import may_lose_data
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.columns import Columns


class RegisteredColumns:
    """The conversion of one topic's registered data."""

    def __init__(self, arrow: Any, cluster: Cluster, topic: str) -> None:
        self._arrow, self._registry, self._topic = arrow, registry_of(cluster), topic
        self._shape: TypeShape | None = None
        self._key_subjects = KeySubjects(self._registry, topic)
        self._key_conversions: dict[tuple[int, tuple[int, ...]], tuple[TypeShape, Convert | None]] = {}
        self._seen: dict[bool, list[Group]] = {False: [], True: []}
        """The writers of the values and, under True, of the keys."""

    def observe(self, part: Columns) -> None:
        """Note the schemas of records. All records must be observed before any is converted."""
        for is_key, column in ((True, part.keys or []), (False, part.values or [])):
            if may_be_registered(column, part.headers, is_key):
                self._seen[is_key] += self._registry.decoder.writers(column, part.headers, is_key)

    def empty(self) -> Any:
        """Return an empty array of the subject's type, or None if there is no subject."""
        schema = TopicSchema(self._registry, self._topic)
        return None if schema.type is None else self._arrow.array([], shape_type(self._arrow, schema.shape))

    def keys(self, part: Columns, is_identity: bool = False) -> list[bytes | None]:
        """Return the keys, with the registered ones as the text of their latest version."""
        keys, encode = list(part.keys or ()), _identity if is_identity else to_json
        if may_be_registered(keys, part.headers, is_key=True):
            for writer, rows, values in self._registry.decoder.column(keys, part.headers, is_key=True).groups:
                shape, convert = self._key_conversion(writer)
                if is_identity and writer.schema.type == "JSON" and writer.codec.shape.contains("timestamp"):
                    values = [with_times(value, writer.codec.shape, time_in_style) for value in values]
                values = applied(convert, values)
                is_uuid = shape.kind == "uuid"  # an older version has it as a string
                for row, value in zip(rows, values, strict=True):
                    keys[row] = value.encode() if isinstance(value, str) and not is_uuid else encode(value)
        return keys

    def _key_conversion(self, writer: Writer) -> tuple[TypeShape, Convert | None]:
        """Return the shape as which a writer's keys are read, and the function that converts them."""
        if (known := (writer.schema.id, writer.indexes)) not in self._key_conversions:
            latest = self._key_subjects.latest(writer)
            shape = TopicSchema(self._registry, self._topic, self._seen[True], True, latest).shape
            convert = latest_keys(
                self._registry, writer, self._topic, shape, latest.subject if latest else None
            )
            self._key_conversions[known] = shape, convert
        return self._key_conversions[known]

    def identities(self, part: Columns) -> list[bytes | None]:
        """Return bytes that are the same for equal keys, whichever schemas they were written with."""
        return self.keys(part, is_identity=True)

    def values(self, part: Columns) -> Any:
        """Return the values as an array, or None if the topic has had no registered ones so far.

        Raises:
            ValueError: A value is neither valid registered data nor JSON of the same shape.
        """
        column = part.values or []
        if self._shape is None and not may_be_registered(column, part.headers):
            return None
        groups, failures = self._registry.decoder.column(column, part.headers, is_typed=True)
        for reason in failures.values():
            raise ValueError(reason)
        if self._shape is None and not groups:
            return None
        shape = self._shape = (
            self._shape or TopicSchema(self._registry, self._topic, self._seen[False] or groups).shape
        )
        converted: dict[int, Any] = {}
        for writer, rows, values in groups:
            if writer.codec.has_read_raw_values:
                _check_times(values, TypeShape("array", writer.codec.shape), self._topic)
            values = self._as_shape(values, writer.codec.shape, shape)
            if writer.schema.type == "JSON":
                values = applied(with_defaults(shape), values)
                if writer.codec.shape != shape:  # a string may have gained a format
                    values = applied(from_json(shape, is_lenient=True), values)
            converted.update(zip(rows, values, strict=True))
        if len(converted) < len(column):
            others = [
                (row, data) for row, data in enumerate(column) if data is not None and row not in converted
            ]
            converted.update((row, self._plain(data, shape)) for row, data in others)
        values = applied(with_json_text(shape), list(map(converted.get, range(len(column)))))
        try:
            with suppress(TypeError):  # JSON Schema leaves a time that it cannot parse as a string
                return self._arrow.array(values, shape_type(self._arrow, shape))
            _check_times(values, TypeShape("array", shape), self._topic)
            return self._arrow.array(values, shape_type(self._arrow, shape))
        except (TypeError, OverflowError) as error:
            raise ValueError(str(error)) from None

    def _as_shape(self, values: list[Any], source: TypeShape, shape: TypeShape) -> list[Any]:
        """Convert values to the topic's shape, and raise ValueError if that changes a number."""
        converted = applied(conversion(source, shape), values)
        if shape.contains("double", "boolean") and may_lose_data(source, shape):
            exact = shape.mapped(
                lambda part: TypeShape("long") if part.kind in ("double", "boolean") else part
            )
            if converted != applied(conversion(source, exact), values):
                raise ValueError(
                    "an integer would be rounded, because another version of the schema has a double or a boolean "
                    "for its field. A consumer reads it exactly"
                )
        return converted

    def _plain(self, data: bytes, shape: TypeShape) -> Any:
        """Decode JSON that was written without the registry."""
        if frame := frames.frame_of(data):
            raise ValueError(f"the registry has no schema with the id {frames.identifier(frame)}")
        return applied(from_json(shape), [decode_exactly(data)])[0]


def _identity(key: Any) -> bytes:
    return written_key(str(key) if isinstance(key, UUID) else trimmed(key))


def _check_times(value: Any, shape: TypeShape, path: str) -> None:
    """Raise ValueError for a time that could not be decoded. Arrow would take its integer for microseconds."""
    if type(value) in (int, dict, str) and shape.kind in ("date", "time", "timestamp", "local"):
        raise ValueError(
            f"{path} is {value!r:.60}, which is outside the years 1 to 9999 or is invalid. To get nulls, "
            "select the column with TRY_CAST in cluster.sql(...).arrow()"
        )
    if isinstance(value, list) and shape.element is not None:
        for item in value:
            _check_times(item, shape.element, path)
    elif isinstance(value, dict):
        shapes = {field.name: field.shape for field in shape.fields}
        for name, item in value.items():
            _check_times(item, shapes.get(name) or shape.element or ANY, f"{path}.{name}")
