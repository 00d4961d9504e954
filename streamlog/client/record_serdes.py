"""Apply serdes to whole records. Those of the schema registry, and Confluent's, need the topic and headers.

    producer:  RecordSerializer.serialize(topic, key, value, headers) --> key, value, headers
    consumer:  deserializer(record) --> key or value

A failure of the registry is not a failure of the record, so it is never reported as a `SerializationError` or
`DeserializationError`, which an error policy could skip.
"""

import sys
from collections.abc import Callable, Iterable, Mapping
from itertools import repeat
from sys import maxsize
from typing import Any, Final
lazy from inspect import iscoroutinefunction

from streamlog.client import serde
from streamlog.client.handles import Formats, Handle, check_writable, formats_of, name_of
from streamlog.errors import ConfigError
from streamlog.errors.schemas import SchemaRegistryUnavailableError, is_fault_of_record
lazy from streamlog.client.cluster_core import ClusterCore
lazy from streamlog.client.producing.checks import check_headers
lazy from streamlog.client.producing.outgoing import Outgoing
lazy from streamlog.client.write_check import WriteCheck
lazy from streamlog.record import Record

type HeaderList = list[tuple[str, "bytes | None"]]
_SCHEMA_HEADERS: Final = ("__key_schema_id", "__value_schema_id")
_FRAMES_MAX: Final = 10_000


def needs_record(spec: object) -> bool:
    """Return whether a serializer or deserializer option needs more than the key or value itself."""
    if isinstance(spec, ByTopic):
        return any(map(needs_record, spec.serdes.values()))
    return _of_registry(spec) is not None or _is_confluent(spec)


def is_built_in(codec: serde.Serde[Any] | None) -> bool:
    """Return whether a serde is one of the library's own, and needs no schema registry."""
    return isinstance(codec, serde.TypedSerde) or codec in (serde.BYTES, serde.STR, serde.INT64)


def _of_registry(spec: object) -> serde.SchemaSerde[Any] | None:
    if isinstance(spec, str):
        return serde.SCHEMA if spec == "schema" else None
    return spec if isinstance(spec, serde.SchemaSerde) else None


def _is_confluent(spec: object) -> bool:
    module = sys.modules.get("confluent_kafka.serialization")
    return module is not None and isinstance(spec, (module.Serializer, module.Deserializer))


class _Confluent:
    """One of Confluent's serializers or deserializers, with the interface of `serde.BoundSerde`."""

    adds_headers = True

    def __init__(self, function: Any, topic: str, option: str) -> None:
        module = sys.modules["confluent_kafka.serialization"]
        self._function = function
        self._topic = topic
        self._context = module.SerializationContext
        self._field = module.MessageField.KEY if option.startswith("key") else module.MessageField.VALUE

    def prepare(self) -> None:
        """Do nothing, because these serializers register their schema with the first value."""

    def serialize(self, value: Any, headers: HeaderList | None = None) -> Any:
        try:
            return self._function(value, self._context(self._topic, self._field, headers))
        except Exception as error:
            if _is_registry_failure(error):
                raise SchemaRegistryUnavailableError(
                    f"the schema registry is unavailable: {error}"
                ) from error
            raise

    def deserialize(self, data: bytes, headers: Iterable[tuple[str, bytes | None]] = ()) -> Any:
        return self.serialize(data, list(headers))


def _is_registry_failure(error: BaseException) -> bool:
    """Return whether an exception from Confluent's client means that it could not use the registry."""
    status = getattr(error, "http_status_code", None)
    if isinstance(status, int):
        return status >= 500 or status in (401, 403, 408, 429)
    return any(kind.__name__ == "TransportError" for kind in type(error).__mro__)


class _Side:
    """The serde for keys or for values, which is bound to each topic on first use."""

    def __init__(self, spec: Any, option: str, cluster: ClusterCore, check: WriteCheck | None = None) -> None:
        of_registry = _of_registry(spec)
        self.option = option
        self.name = type(spec).__name__ if of_registry is None else of_registry.name
        self.adds_headers = of_registry is None or of_registry.id_in == "header"
        self.bound: dict[str, serde.BoundSerde[Any]] = {}
        self._spec = spec
        self._of_registry = of_registry
        self._cluster = cluster
        self._check = check
        if of_registry is None and (self.name.startswith("Async") or iscoroutinefunction(spec.__call__)):
            raise ConfigError(
                f"invalid {option}: {self.name} must be awaited; use the class without `Async` in its name",
                option=option,
                value=self.name,
            )

    def bind(self, topic: str) -> serde.BoundSerde[Any]:
        bound: serde.BoundSerde[Any]
        if self._of_registry is None:
            bound = _Confluent(self._spec, topic, self.option)
        else:
            bound = self._of_registry.bind(self._cluster, topic, key=self.option.startswith("key"))
        return self.bound.setdefault(topic, bound)

    def serialize(self, topic: str, value: Any, headers: HeaderList | None) -> bytes | None:
        if value is None:
            return None
        try:
            bound = self.bound.get(topic) or self.bind(topic)
            data = bound.serialize(value, headers)
        except Exception as error:
            if not is_fault_of_record(error):
                raise
            if self._check is not None:
                raise self._check.rejection(value, error) from error
            raise serde.serialization_error(self.option, self.name, value, error) from error
        if self._check is None:
            return data
        return self._check.checked(value, data, lambda data: bound.deserialize(data, headers or ()))


class RecordSerializer:
    """A key serializer and a value serializer. Data without one is passed on unchecked."""

    def __init__(
        self,
        key: object,
        value: object,
        cluster: ClusterCore,
        options: tuple[str, str] = ("key_serializer", "value_serializer"),
        *,
        declared: tuple[str, Formats] | None = None,
        keeps_classes: bool = False,
        check_size: Callable[[int], None] | None = None,
        bytes_max: int = maxsize,
    ) -> None:
        """Raise ConfigError if a serializer is invalid.

        Args:
            options: The names of the serializers, for error messages.
            declared: A topic's name and formats. They apply where no serializer is given, with a `WriteCheck`.
            keeps_classes: An option of that check.
            check_size: Another option of it.
            bytes_max: Another, which also applies to the handles that are passed later.
        """
        self._bytes_max = bytes_max
        self._given = (key, value)
        self._cluster = cluster
        self._declared = declared
        self._keeps_classes = keeps_classes
        self._check_size = check_size
        self._sides: list[_Side] = []
        self.may_block = False
        """Whether a serializer is custom or uses the schema registry."""
        self._plain_key, self._key = self._functions(key, options[0])
        self._plain_value, self._value = self._functions(value, options[1])
        self.converts = self._plain_key is not None or self._plain_value is not None
        """Whether there is any serializer."""
        self.adds_headers = any(side.adds_headers for side in self._sides)
        """Whether a serializer may add a header, so that `columns` cannot be used."""
        self.shortcut: tuple[object, str, serde.Serializer | None, serde.Serializer | None] = (
            object(),
            "",
            None,
            None,
        )
        """The formats, name and functions of the latest handle that needs no other serializer and no registry."""
        self._prepared: set[str] = set()
        self._of_handles: dict[str, tuple[Formats, RecordSerializer]] = {}

    def _functions(
        self, spec: object, option: str
    ) -> tuple[serde.Serializer | None, Callable[[str, Any, Any], Any]]:
        """Return a serializer as a function of the data alone, and as one of the topic, the data and the headers."""
        check = None
        if spec is None and self._declared is not None:
            name, formats = self._declared
            spec = codec = formats.key if option.startswith("key") else formats.value
            check = (
                None
                if codec is serde.BYTES
                else WriteCheck(
                    codec, name, option, self._keeps_classes, self._check_size, bytes_max=self._bytes_max
                )
            )
        plain = serde.resolve_serializer(spec, option) if check is None else check.serialize
        self.may_block |= not is_built_in(serde.named(spec, option))
        if needs_record(spec):
            self._sides.append(_Side(spec, option, self._cluster, check))
            return plain, self._sides[-1].serialize
        return plain, lambda topic, value, headers: value if plain is None else plain(value)

    def for_topic(self, topic: str | Handle) -> tuple[str, RecordSerializer]:
        """Return a topic's name and its serializer. A handle's formats apply where no serializer was given."""
        if not isinstance(topic, Handle):
            return topic, self
        name = topic.name
        formats = topic._formats
        if formats is None:
            return name, self
        known = self._of_handles.get(name)
        if known is None or known[0] is not formats:
            check_writable(formats)
            serializer = RecordSerializer(
                *self._given, self._cluster, declared=(name, formats), bytes_max=self._bytes_max
            )
            known = self._of_handles[name] = formats, serializer
        serializer = known[1]
        if not (self.converts or serializer._sides):
            self.shortcut = formats, name, serializer._plain_key, serializer._plain_value
        return name, serializer

    def serialize(self, topic: str, key: Any, value: Any, headers: Any) -> tuple[Any, Any, Any]:
        """Serialize a record, and return its key, value and headers."""
        if not self._sides:
            if self._plain_key is not None:
                key = self._plain_key(key)
            if self._plain_value is not None:
                value = self._plain_value(value)
            return key, value, headers
        if headers:  # a forwarded record's schema ids describe bytes that are being replaced
            headers = self._without_ids(headers)
        if not self.adds_headers:
            return self._key(topic, key, None), self._value(topic, value, None), headers
        listed = list(headers or ())
        return self._key(topic, key, listed), self._value(topic, value, listed), listed or None

    def _without_ids(self, headers: Any) -> HeaderList:
        replaced = [_SCHEMA_HEADERS[side.option.startswith("value")] for side in self._sides]
        return [header for header in check_headers(headers) if header[0] not in replaced]

    def columns(self, topic: str, keys: list[Any], values: list[Any]) -> tuple[list[Any], list[Any]]:
        """Serialize the keys and values of records that have no headers."""
        if not self._sides:
            return (
                keys if self._plain_key is None else list(map(self._plain_key, keys)),
                values if self._plain_value is None else list(map(self._plain_value, values)),
            )
        key = self._key
        value = self._value
        return [key(topic, item, None) for item in keys], [value(topic, item, None) for item in values]

    def check_bytes(self, topic: str | Handle, records: Outgoing) -> None:
        """Apply a handle's `WriteCheck` to records that are already serialized, converting them in place."""
        if (formats := formats_of(topic)) is None:
            return
        check_writable(formats)
        sides = ("key", formats.key, records.keys), ("value", formats.value, records.values)
        for given, (option, codec, column) in zip(self._given, sides, strict=True):
            if given is None and codec is not serde.BYTES and not needs_record(codec):
                check = WriteCheck(codec, name_of(topic), option, bytes_max=self._bytes_max)
                for index, (data, headers) in enumerate(
                    zip(column, records.headers or repeat(()), strict=False)
                ):
                    if data is not None:
                        column[index] = check.checked(data, data, serde.decoder_for(codec, headers))

    def is_prepared(self, topic: str) -> bool:
        """Return whether serializing for a topic does not block, because `prepare` has succeeded or is not needed."""
        return not self._sides or topic in self._prepared

    def prepare(self, topic: str) -> None:
        """Register or look up the schemas for a topic."""
        for side in self._sides:
            side.bind(topic).prepare()
        self._prepared.add(topic)


class RecordDeserializer:
    """A consumer's key or value deserializer that needs the topic and headers."""

    def __init__(self, spec: object, option: str, cluster: ClusterCore) -> None:
        self._side = _Side(spec, option, cluster)
        self._is_key = option.startswith("key")
        self._header = _SCHEMA_HEADERS[not self._is_key]
        self._seen: set[bytes | None] = set()

    def __call__(self, record: Record) -> Any:
        data = record.key if self._is_key else record.value
        side = self._side
        if data is None:
            return None
        try:
            return (side.bound.get(record.topic) or side.bind(record.topic)).deserialize(data, record.headers)
        except Exception as error:
            if not is_fault_of_record(error):
                raise
            raise serde.deserialization_error(side.option, side.name, data, error) from error

    def may_block(self, record: Record) -> bool:
        """Return whether this is the first record with its schema id, which may have to be looked up."""
        data = record.key if self._is_key else record.value
        frame = (record.headers and dict(record.headers).get(self._header)) or (data and data[:5])
        if frame in self._seen:
            return False
        if len(self._seen) >= _FRAMES_MAX:
            self._seen.clear()
        self._seen.add(frame)
        return True


class ByTopic:
    """The deserializer option of a consumer whose topics have different formats. Other topics stay bytes."""

    def __init__(self, serdes: Mapping[str, object], option: str, cluster: ClusterCore) -> None:
        self.serdes = serdes
        self._is_key = option.startswith("key")
        self._functions = {
            topic: record_deserializer(bound_deserializer(spec, option, cluster), option)
            for topic, spec in serdes.items()
        }

    def __call__(self, record: Record) -> Any:
        if (function := self._functions.get(record.topic)) is not None:
            return function(record)
        return record.key if self._is_key else record.value

    def may_block(self, record: Record) -> bool:
        """Return whether the record's schema may have to be looked up."""
        function = self._functions.get(record.topic)
        return isinstance(function, RecordDeserializer) and function.may_block(record)


def declared_deserializers(topics: Iterable[Any], cluster: ClusterCore) -> dict[str, object]:
    """Return the deserializer options that the handles among some topics bring."""
    topics = list(topics)
    declared = {topic.name: formats for topic in topics if (formats := formats_of(topic))}
    options: dict[str, object] = {}
    for side in ("key", "value") if declared else ():
        serdes = {name: getattr(formats, side) for name, formats in declared.items()}
        option = f"{side}_deserializer"
        options[option] = serdes[topics[0].name] if len(topics) == 1 else ByTopic(serdes, option, cluster)
    return options


def bound_deserializer(spec: object, option: str, cluster: ClusterCore) -> object:
    """Return the value of a deserializer option, bound to the cluster if it needs whole records."""
    return (
        RecordDeserializer(spec, option, cluster)
        if needs_record(spec) and not isinstance(spec, ByTopic)
        else spec
    )


def record_deserializer(spec: object, option: str) -> Callable[[Record], Any] | None:
    """Return the function that a consumer calls with each record, or None if the data stays as bytes.

    Raises:
        ConfigError: `spec` is not a valid deserializer.
    """
    if isinstance(spec, (RecordDeserializer, ByTopic)):
        return spec
    found = serde.deserializing_function(spec, option)
    if found is None:
        return None
    (function, name) = found
    is_key = option.startswith("key")
    declared = spec if isinstance(spec, serde.DeclaredSerde) else None

    def deserialize(record: Record) -> Any:
        data = record.key if is_key else record.value
        if data is None:
            return None
        try:
            if record.headers and declared is not None:
                return declared.imported.decode(data, record.headers)
            return function(data)
        except Exception as error:
            if not is_fault_of_record(error):
                raise
            raise serde.deserialization_error(option, name, data, error) from error

    return deserialize
