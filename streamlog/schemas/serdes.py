"""A serde of the registry, bound to the keys or values of one topic."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from decimal import Decimal
from functools import partial
from typing import Any
from warnings import warn

from streamlog.client.services.internals import AsyncCluster, blocking_of
from streamlog.errors import AuthorizationError, DeserializationError, SerializationError
from streamlog.errors.schemas import SchemaNotFoundError, SchemaRegistryError, is_denied, is_fault_of_record
from streamlog.schemas import frames
from streamlog.schemas.arguments import Candidate
from streamlog.schemas.decoding import Writer, mismatch, reject_transforms
from streamlog.schemas.models import Decode, Model, model_of
from streamlog.schemas.registry import check_rules, prefix_of, registry_of
from streamlog.schemas.tables import topic_messages
from streamlog.values.shapes import ANY, TypeShape
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.schema_registry import RegisteredSchema
lazy from streamlog.client.serde import SchemaSerde

__all__ = ["Bound", "model_of"]


class Bound:
    """The implementation of `serde.BoundSerde`. Any thread may use it."""

    def __init__(
        self,
        serde: SchemaSerde[Any],
        cluster: Cluster | AsyncCluster,
        topic: str,
        is_key: bool,
        reads_decimals: bool = False,
    ) -> None:
        """With `reads_decimals`, the strings that a JSON Schema marks as decimals are decoded to `Decimal`."""
        cluster = blocking_of(cluster)
        self._serde, self._registry = serde, registry_of(cluster).for_subject(serde.subject)
        self._cluster, self._topic, self._is_key = cluster, topic, is_key
        self._model: Model | None = serde.model
        self.subject = serde.subject or f"{topic}-{'key' if is_key else 'value'}"
        self.header = frames.header_name(is_key)
        self._uses_header = serde.id_in == "header"
        self._writing: tuple[bytes, Callable[[Any], bytes]] | None = None
        self._reading: dict[bytes, tuple[Decode, int, RegisteredSchema]] = {}
        """For each frame including its message indexes: the decoder, the frame's size and the schema."""
        self._reads_decimals = reads_decimals
        self.shape: TypeShape = ANY
        """The type that it writes, once it is prepared."""

    # -- writing -----------------------------------------------------------------------------------------

    def prepare(self) -> None:
        if self._writing is not None:
            return
        if self._model is None:
            writer = self._latest_writer()
            encode: Callable[[Any], bytes] = writer.codec.encode
        else:
            check_rules(self._registry.latest(self.subject))  # an older version or a new one may lack them
            # A key with a new schema id would have other bytes, and so another partition.
            earlier = self._model.earlier_writer(self._registry, self.subject) if self._is_key else None
            writer = earlier or self._model.writer(self._registry, self.subject, self._register)
            encode = self._model.encoder(writer.codec)
        self.shape = writer.codec.shape
        self._writing = prefix_of(writer, self._uses_header), encode

    def _latest_writer(self) -> Writer:
        """Return the writer of the subject's latest schema. In Protobuf, it has a message that the topic has."""
        latest, names = self._registry.get(self.subject), list[str]()
        parsed: Any = self._registry.decoder.parsed(latest)
        if latest.type == "PROTOBUF" and parsed.has_several_messages:
            with suppress(AuthorizationError):  # a producer may not be allowed to read
                names = topic_messages(self._cluster, self._registry, latest, self._topic, self._is_key)
        first = min(names, key=parsed.indexes_of) if names else None
        if len(names) > 1:
            warn(
                f'{self._topic} has the messages {", ".join(names)}, but "schema" writes only {first}; use '
                "serde.protobuf(Class) for the others",
                stacklevel=1,
            )
        return self._registry.writer(latest, first)

    def _register(self, subject: str, candidate: Candidate) -> RegisteredSchema:
        arguments = subject, candidate.text, candidate.type, candidate.references
        if self._serde.auto_register:
            try:
                return self._registry.register(*arguments)
            except SchemaRegistryError as error:
                if not is_denied(error):
                    raise
                raise type(error)(
                    f"{error}; to use a schema that {subject} already has, set auto_register=False",
                    retriable=False,
                    error_code=error.error_code,
                    is_denied=True,
                ) from None
        try:
            return self._registry.lookup(*arguments)
        except SchemaNotFoundError as error:
            raise SchemaNotFoundError(
                f"{error}, and {self._serde.name} has auto_register=False; register the schema first",
                error_code=error.error_code,
            ) from None

    def serialize(self, value: Any, headers: list[tuple[str, bytes | None]] | None = None) -> bytes:
        """Convert a value. Without `headers`, the frame for a header precedes the data."""
        if self._writing is None:
            self.prepare()
        assert self._writing is not None
        prefix, encode = self._writing
        try:
            data = encode(value)
        except RecursionError:
            raise SerializationError("the value contains itself or is nested too deeply") from None
        except Exception as error:
            raise SerializationError(str(error)) from error
        if headers is None or not self._uses_header:
            return prefix + data
        headers.append((self.header, prefix))
        return data

    # -- reading -----------------------------------------------------------------------------------------

    def deserialize(self, data: bytes, headers: Iterable[tuple[str, bytes | None]] = ()) -> Any:
        if headers:
            data = frames.with_header_frame(data, headers, self.header)
        reading = self._reading
        decode, start, schema = reading.get(data[:5]) or reading.get(data[:6]) or self._reader(data)
        try:
            return decode(data, start)
        except Exception as error:
            if not is_fault_of_record(error):
                raise
            is_plain = self._model is None or self._model.cls is None
            reason = (
                mismatch(schema, error) if is_plain else f"{error} (the data has the schema id {schema.id})"
            )
            raise DeserializationError(reason) from error

    def _reader(self, data: bytes) -> tuple[Decode, int, RegisteredSchema]:
        model = self._model
        try:
            writer, start = self._registry.decoder.writer(data)
            if data[:start] not in self._reading:
                reject_transforms(schema := writer.schema)
                if model is not None and model.candidate.type != schema.type:
                    raise ValueError(
                        f'its schema, with the id {schema.id}, is of type {schema.type}; "schema" reads all types'
                    )
                decode = writer.codec.decode if model is None else model.decoder(self._registry, writer)
                if self._reads_decimals and schema.type == "JSON" and writer.codec.shape.contains("decimal"):
                    decode = partial(_decode_with_decimals, decode, writer.codec.shape)
                self._reading[data[:start]] = decode, start, schema
        except SchemaRegistryError, DeserializationError:
            raise
        except ValueError as error:
            raise DeserializationError(str(error)) from None
        return self._reading[data[:start]]


def _decode_with_decimals(decode: Decode, shape: TypeShape, data: bytes, start: int) -> Any:
    return _with_decimals(decode(data, start), shape)


def _with_decimals(value: Any, shape: TypeShape) -> Any:
    """Convert the strings that a shape has as decimals. Numbers are left alone, so that they are written as numbers."""
    if isinstance(value, str) and shape.kind == "decimal":
        with suppress(ArithmeticError):
            return Decimal(value)
    if isinstance(value, list) and shape.element:
        return [_with_decimals(item, shape.element) for item in value]
    if isinstance(value, dict):
        shapes = {field.name: field.shape for field in shape.fields}
        return {
            name: _with_decimals(item, shapes.get(name, shape.element or ANY)) for name, item in value.items()
        }
    return value
