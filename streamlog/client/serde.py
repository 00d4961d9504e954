"""The serdes that `streamlog.serde` exports, and the resolution of the options that accept one.

These rules apply to every serde:

1. A serde is never called with `None`. In both directions, a `None` value is a tombstone and a `None` key
   means that the record has no key.
2. A serializer's result is always converted to `bytes` or `None`, or else rejected.
3. Every failure raises `SerializationError` or `DeserializationError`, with the option name, the input, and
   the original exception as its cause. The client adds the topic, partition and offset. A failure of the
   schema registry raises `SchemaRegistryError` instead, because the record is not at fault.
4. With JSON and MessagePack, a dict used as a key is encoded the same way regardless of the order of its
   entries, so equal keys go to the same partition.
5. JSON and MessagePack also encode paths, IP addresses, `ZoneInfo`, pydantic models, NumPy values, pandas
   scalars, and subclasses of `int`, `float`, `str` and `bytes`. streamlog depends on none of these libraries.
"""

import struct
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, NoReturn, Protocol, cast, overload
lazy from typing import TypeForm

import msgspec

from streamlog.errors import ConfigError, DeserializationError, SerializationError
from streamlog.errors.wording import closest
from streamlog.record import Headers
from streamlog.values.foreign_types import (
    declared_class,
    encode_hook,
    is_pydantic,
    pydantic_adapter,
    python_integer,
    storing_defaults,
    union_members,
)
lazy from streamlog.client.cluster_core import AsyncCore, ClusterCore
lazy from streamlog.client.schema_registry import References
lazy from streamlog.schemas import serdes as schema_serdes
lazy from streamlog.values.class_fields import compared_fields, decoded_type, field_names
lazy from streamlog.values.dataclass_unions import by_tag, tagging, tags_of
lazy from streamlog.values.keys import NULL_KEY
lazy from streamlog.values.pydantic_models import decode_hook, is_complete, is_table_model, model_decoder
lazy from streamlog.values.text_classes import text_class_name

type Serializer = Callable[[object], "bytes | None"]
type Deserializer = Callable[["bytes | None"], object]

SHOWN_CHARS_MAX = 80
UNION_MEMBERS = (
    "dataclasses, pydantic models with a Literal field that names the type, "
    "or msgspec.Struct classes with tag=True"
)
_BYTES_TYPES = frozenset({bytes, type(None)})


class Serde[T = Any](msgspec.Struct, frozen=True):
    """A serializer and its matching deserializer. Neither is ever called with `None`.

    Attributes:
        serialize: The function that converts a value to bytes.
        deserialize: The function that converts bytes to a value.
        name: The name shown in error messages.

    Example:
        ```python
        decimal = serde.Serde(lambda value: str(value).encode(), lambda data: Decimal(data.decode()))
        producer = cluster.producer(value_serializer=decimal)
        ```
    """

    serialize: Callable[[T], bytes | None]
    deserialize: Callable[[bytes], T]
    name: str = "custom"
    serialize_key: Callable[[T], bytes | None] | None = None
    """An optional serializer for keys, needed if `serialize` can encode equal keys as different bytes."""

    def __repr__(self) -> str:
        return f"<Serde {self.name}>"


class TypedSerde[T = Any](Serde[T], frozen=True, kw_only=True):
    """A built-in serde that keeps its type, from which a topic's description is derived."""

    of_type: Any = None
    direct: Serde[T] | None = None
    """For instances of exactly that class, the library's own functions, which make a writer's check faster."""

    @property
    def format(self) -> str:
        """The name without the type: "json", "msgpack" or "text"."""
        return self.name.partition("(")[0]


class DeclaredSerde[T = Any](TypedSerde[T], frozen=True, kw_only=True):
    """The serde of one topic's class, which knows of the topic's other writers; see `declared_reading`."""

    imported: Any
    """The topic's `ImportedRows`, whose module is loaded only when a class is declared."""
    for_batch: Callable[[Sequence[bytes | None], Sequence[Headers]], Serde[T] | None]
    """Returns the fastest serde for some values and their headers, or None if the headers affect the result."""


class OrderedKeySerde[T = Any](TypedSerde[T], frozen=True, kw_only=True):
    """The serde of a table's keys whose fields have another order than in their class; see `key_order`."""

    field_order: tuple[str, ...]


def decoder_for[T](codec: Serde[T], headers: Headers) -> Callable[[bytes], T]:
    """Return the function that decodes the value of a record with these headers."""
    if headers and isinstance(codec, DeclaredSerde):
        return lambda data: codec.imported.decode(data, headers)
    return codec.deserialize


class BoundSerde[T = Any](Protocol):
    """A serde of the schema registry for the keys or values of one topic; see `SchemaSerde.bind`."""

    def prepare(self) -> None:
        """Register or look up the schema now, instead of with the first value."""

    def serialize(self, value: T, headers: list[tuple[str, bytes | None]] | None = None) -> bytes:
        """Convert a value to bytes.

        Args:
            value: The value, which must not be None.
            headers: The record's headers. With `id_in="header"`, the schema's GUID is appended to them.

        Returns:
            The key or value of the record.
        """

    def deserialize(self, data: bytes, headers: Iterable[tuple[str, bytes | None]] = ()) -> T:
        """Convert bytes to a value.

        Args:
            data: The key or value of a record.
            headers: The record's headers, which may contain the schema's GUID.

        Returns:
            The value.
        """


class SchemaSerde[T = Any](Serde[T], frozen=True, kw_only=True):
    """A serde that uses the schema registry. Create one with `avro`, `json_schema` or `protobuf`.

    Producers, consumers and streams bind it to their cluster and topic, so one object can serve them all.

    Attributes:
        subject: The subject, or None for `TOPIC-key` or `TOPIC-value`.
        auto_register: Whether to register the schema, rather than require that it is registered.
        id_in: `"prefix"` or `"header"`, the location of the schema's id in the records that are written.
    """

    subject: str | None = None
    auto_register: bool = True
    id_in: str = "prefix"
    model: Any = None
    """The schema and the conversion of values, or None to use the registered schemas as they are."""

    def bind(self, cluster: ClusterCore | AsyncCore, topic: str, *, key: bool = False) -> BoundSerde[T]:
        """Return a serde for one topic, to convert values without a producer or consumer.

        Args:
            cluster: The cluster whose registry is used.
            topic: The topic, which determines the default subject.
            key: Whether the serde is for keys instead of values.

        Returns:
            An object with the methods `serialize` and `deserialize`.
        """
        bound: BoundSerde[T] = schema_serdes.Bound(self, cast(Any, cluster), topic, key)
        return bound


# ----------------------------------------------------------------- built-in serdes


def _same(value: bytes) -> bytes:
    return value


def _encode_str(value: str) -> bytes:
    if not isinstance(value, str):
        raise TypeError(f"expected str, got {type(value).__name__}")
    return value.encode()


_int64 = struct.Struct(">q")


def _encode_int64(value: int) -> bytes:
    if type(value) is not int:
        value = python_integer(value)
    if not isinstance(value, int) or isinstance(value, bool):
        raise TypeError(f"expected int, got {type(value).__name__}")
    try:
        return _int64.pack(value)
    except struct.error:
        raise ValueError(f"{value} does not fit in 64 bits (-2**63 to 2**63 - 1)") from None


def _decode_int64(data: bytes) -> int:
    if len(data) != 8:
        raise ValueError(f"expected 8 bytes, got {len(data)}")
    value: int = _int64.unpack(data)[0]
    return value


@overload
def json(of_type: None = None) -> Serde[Any]: ...
@overload
def json[T](of_type: type[T]) -> Serde[T]: ...
@overload
def json[T](of_type: TypeForm[T]) -> Serde[T]: ...
@overload
def json(of_type: object) -> Serde[Any]: ...
def json(of_type: Any = None) -> Serde[Any]:
    """Create a serde for UTF-8 JSON.

    Args:
        of_type: The type to decode into and validate against, such as a dataclass, `msgspec.Struct`,
            pydantic model, `TypedDict` or `list[int]`, or a union of dataclasses, of pydantic models or of tagged
            structs. A union of dataclasses writes the class name in the field `type`.
            By default, any JSON value is accepted.

    Returns:
        The serde.

    Raises:
        ConfigError: The type is not supported.

    Example:
        ```python
        @dataclass
        class Order:
            total: int

        group = cluster.consumer_group("billing", ["orders"], value_deserializer=serde.json(Order))
        ```
    """
    return _msgspec_serde("json", of_type)


@overload
def msgpack(of_type: None = None) -> Serde[Any]: ...
@overload
def msgpack[T](of_type: type[T]) -> Serde[T]: ...
@overload
def msgpack[T](of_type: TypeForm[T]) -> Serde[T]: ...
@overload
def msgpack(of_type: object) -> Serde[Any]: ...
def msgpack(of_type: Any = None) -> Serde[Any]:
    """Create a serde for MessagePack.

    Args:
        of_type: The type to decode into and validate against, as in `json`. By default, any value is
            accepted.

    Returns:
        The serde.

    Raises:
        ConfigError: The type is not supported.
    """
    return _msgspec_serde("msgpack", of_type)


def avro[T](
    schema: type[T] | str | Mapping[str, Any],
    *,
    subject: str | None = None,
    auto_register: bool = True,
    id_in: str = "prefix",
    references: References = (),
) -> SchemaSerde[T]:
    """Create a serde for Avro with a registered schema. This requires the `schemas` extra.

    Args:
        schema: A dataclass, `msgspec.Struct` or pydantic model, from which the schema is derived, or the
            schema as text or a dict. With a class, values are its instances; otherwise they are plain values.
        subject: The subject. Defaults to `TOPIC-key` or `TOPIC-value`.
        auto_register: Whether to register the schema. If false, the subject must already have it.
        id_in: `"prefix"` writes the schema's id before the data, and `"header"` writes its GUID in a record
            header. Both are always accepted when reading.
        references: A `(name, subject, version)` for each registered schema that the text depends on.

    Returns:
        The serde.

    Raises:
        ConfigError: An option is invalid, or a field of the class has no Avro type.
        InvalidSchemaError: The schema is invalid.
        UnsupportedOperationError: The extra is not installed.

    Example:
        ```python
        with cluster.producer(value_serializer=serde.avro(Order)) as producer:
            producer.send("orders", Order(id=1))
        ```
    """
    return _schema_serde("AVRO", schema, subject, auto_register, id_in, references)


def json_schema[T](
    schema: type[T] | str | Mapping[str, Any],
    *,
    subject: str | None = None,
    auto_register: bool = True,
    id_in: str = "prefix",
    references: References = (),
) -> SchemaSerde[T]:
    """Create a serde for JSON with a registered JSON Schema. This requires the `schemas` extra.

    Args:
        schema: A class or a schema, as in `avro`. The schema of a class allows no additional properties.
        subject: The subject. Defaults to `TOPIC-key` or `TOPIC-value`.
        auto_register: Whether to register the schema. If false, the subject must already have it.
        id_in: `"prefix"` or `"header"`, as in `avro`.
        references: A `(name, subject, version)` for each registered schema that a `$ref` names.

    Returns:
        The serde.

    Raises:
        ConfigError: An option is invalid, or the class is not supported.
        InvalidSchemaError: The schema is invalid.
        UnsupportedOperationError: The extra is not installed.
    """
    return _schema_serde("JSON", schema, subject, auto_register, id_in, references)


def protobuf[T](
    message: type[T], *, subject: str | None = None, auto_register: bool = True, id_in: str = "prefix"
) -> SchemaSerde[T]:
    """Create a serde for Protobuf with a registered schema. This requires the `protobuf` extra.

    Args:
        message: A message class that `protoc` has generated. Each file that it imports is registered under
            the name of that file.
        subject: The subject. Defaults to `TOPIC-key` or `TOPIC-value`.
        auto_register: Whether to register the schemas. If false, the subjects must already have them.
        id_in: `"prefix"` or `"header"`, as in `avro`.

    Returns:
        The serde.

    Raises:
        ConfigError: An option is invalid, or `message` is not a message class.
        UnsupportedOperationError: The extra is not installed.
    """
    return _schema_serde("PROTOBUF", message, subject, auto_register, id_in, ())


def _schema_serde(
    type: str, schema: object, subject: str | None, auto_register: bool, id_in: str, references: References
) -> SchemaSerde[Any]:
    for option, value, is_valid, allowed in (
        ("subject", subject, subject is None or (isinstance(subject, str) and subject), "a non-empty string"),
        ("auto_register", auto_register, isinstance(auto_register, bool), "True or False"),
        ("id_in", id_in, id_in in ("prefix", "header"), "'prefix' or 'header'"),
    ):
        if not is_valid:
            raise ConfigError(
                f"invalid {option}={_shown(value)}: expected {allowed}",
                option=option,
                value=_shown(value),
                allowed=allowed,
            )
    model = schema_serdes.model_of(type, schema, references)
    return SchemaSerde(
        _unbound, _unbound, model.name, subject=subject, auto_register=auto_register, id_in=id_in, model=model
    )


def _unbound(value: object) -> NoReturn:
    raise TypeError(
        "this serde needs a schema registry; pass it to a producer, consumer or stream, or call "
        "bind(cluster, topic) first"
    )


def _msgspec_serde(codec: str, of_type: Any, untagged: str = "", hook: Any = encode_hook) -> Serde[Any]:
    """Build a JSON or MessagePack serde. msgspec has the same encoder and decoder interface for both."""
    name = codec if of_type is None else f"{codec}({getattr(of_type, '__name__', None) or of_type})"
    encoder = getattr(msgspec, codec).Encoder
    decoder = getattr(msgspec, codec).Decoder
    encode = encoder(enc_hook=hook).encode
    encode_key = encoder(enc_hook=hook, order="deterministic").encode
    if of_type is None:
        return TypedSerde(encode, decoder().decode, name, encode_key)
    classes = union_members(of_type)
    try:
        tags = tags_of(classes)
    except NameError as error:
        raise _unknown_name(name, codec, error) from error
    except TypeError as error:
        raise ConfigError(f"unsupported type for {name}: {error}", option=codec, value=name) from None
    if tags:
        decode = by_tag(
            decoder, {tag: _typed_decoder(cls, decoder, codec, name) for cls, tag in tags.items()}, untagged
        )
        return TypedSerde(tagging(encode, tags), decode, name, tagging(encode_key, tags), of_type=of_type)
    is_model_union = len(classes) > 1 and all(map(is_pydantic, classes))
    adapter = pydantic_adapter(of_type) if is_model_union or is_pydantic(of_type) else None
    decode = (
        _typed_decoder(of_type, decoder, codec, name) if adapter is None else model_decoder(of_type, codec)
    )
    if not (is_model_union or _is_record_class(of_type)):
        return TypedSerde(encode, decode, name, encode_key, of_type=of_type)
    has_tables = any(map(is_table_model, classes))

    @lru_cache
    def omitted_fields(cls: type) -> list[str]:
        """Return the fields of a subclass that pydantic does not write. msgspec writes all of them."""
        declared = {field for base in classes if issubclass(cls, base) for field in field_names(base) or ()}
        return [field for field in compared_fields(cls) or () if field not in declared]

    # Check the type when serializing. Otherwise only the consumer would notice a dict sent instead of an
    # Order.
    def checked(encode_one: Callable[[object], bytes]) -> Callable[[object], bytes]:
        def serialize(value: object) -> bytes:
            cls: type = type(value)
            if cls not in classes:
                if not isinstance(value, classes):
                    declared_class(cls, classes)
                    return encode_one(value)
                if adapter is not None and (omitted := omitted_fields(cls)):
                    base = next(base for base in classes if issubclass(cls, base))
                    raise SerializationError(dropped_fields(cls, base, omitted))
            if adapter is not None:
                for field in field_names(cls) or () if has_tables else ():
                    getattr(value, field)  # SQLAlchemy loads the fields that a commit has expired
                value = adapter.dump_python(value, mode="json", by_alias=True)
            return encode_one(value)

        return serialize

    direct = Serde(checked(encode), decode, name, checked(encode_key))
    if adapter is None:
        direct = Serde(encode, decoder(decoded_type(of_type), dec_hook=decode_hook).decode, name, encode_key)
    elif is_complete(adapter) and not has_tables:
        dump = adapter.serializer.to_python
        direct = Serde(
            lambda value: encode(dump(value, mode="json", by_alias=True)), decode, name, checked(encode_key)
        )
    return TypedSerde(checked(encode), decode, name, checked(encode_key), of_type=of_type, direct=direct)


def dropped_fields(subclass: type, base: type, names: Iterable[str]) -> str:
    """Describe the loss of the fields that a subclass adds to a declared class."""
    return (
        f"{subclass.__name__} would be read as {base.__name__}, without its fields {', '.join(names)}; convert the "
        f"value to {base.__name__}, or declare a union of all the classes, which needs {UNION_MEMBERS}"
    )


def with_untagged(codec: Serde[Any], class_name: str) -> Serde[Any]:
    """Return the serde of a union of dataclasses that reads data without a class name as the given class."""
    return rebuilt(codec, untagged=class_name)


def rebuilt(codec: Serde[Any], *, untagged: str = "", hook: Any = encode_hook) -> Serde[Any]:
    """Return a variant of a JSON or MessagePack serde.

    Args:
        untagged: The class as which a union of dataclasses reads data without a class name.
        hook: The conversion of the values that msgspec does not support.
    """
    if not isinstance(codec, TypedSerde) or codec.format == "text":
        return codec
    return _msgspec_serde(codec.format, codec.of_type, untagged, hook)


def _typed_decoder(of_type: Any, decoder: Any, codec: str, name: str) -> Callable[[bytes], Any]:
    """Return msgspec's decoding function for a type. Raise ConfigError if no data could decode to it."""
    try:
        decoded = decoded_type(of_type)
        decode: Callable[[bytes], Any] = decoder(decoded, dec_hook=decode_hook).decode
        if _is_opaque_class(of_type):
            raise TypeError("its fields are unknown")
    except NameError as error:
        raise _unknown_name(name, codec, error) from error
    except TypeError as error:
        allowed = (
            "a dataclass, msgspec.Struct, pydantic 2 model, TypedDict, NamedTuple or a type built of them"
        )
        if "union" in str(error).lower():
            allowed = f"the classes of a union to be {UNION_MEMBERS}"
        raise ConfigError(
            f"unsupported type for {name}: {error}; expected {allowed}",
            option=codec,
            value=_shown(of_type),
            allowed=allowed,
        ) from error
    return storing_defaults(decode, decoded)


def _unknown_name(name: str, codec: str, error: NameError) -> ConfigError:
    advice = "define or import the type of each field before this call, and not only under TYPE_CHECKING"
    return ConfigError(f"cannot read the fields of {name}: {error}; {advice}", option=codec, value=name)


def _is_opaque_class(of_type: object) -> bool:
    """Return whether msgspec accepts a class as a type, but would then reject every value."""
    if (
        not isinstance(of_type, type)
        or of_type is object
        or _is_record_class(of_type)
        or text_class_name(of_type)
    ):
        return False
    return isinstance(msgspec.inspect.type_info(of_type), msgspec.inspect.CustomType)


def _is_record_class(of_type: object) -> bool:
    return isinstance(of_type, type) and (
        issubclass(of_type, msgspec.Struct)
        or hasattr(of_type, "__dataclass_fields__")
        or is_pydantic(of_type)
    )


BYTES: Serde[bytes] = Serde(_same, _same, "bytes")
STR: Serde[str] = Serde(_encode_str, bytes.decode, "str")
INT64: Serde[int] = Serde(_encode_int64, _decode_int64, "int64")
SCHEMA: SchemaSerde[Any] = SchemaSerde(_unbound, _unbound, "schema")
_BY_NAME: Mapping[str, Serde[Any]] = {
    "bytes": BYTES,
    "str": STR,
    "int64": INT64,
    "json": json(),
    "msgpack": msgpack(),
    "schema": SCHEMA,
}
_ALLOWED = 'None, "bytes", "str", "int64", "json", "msgpack", "schema", a Serde or a callable'


# ------------------------------------------------------ resolving options to functions


def resolve_serializer(spec: object, option: str) -> Serializer | None:
    """Return the function that a producer calls for each key or value.

    Args:
        spec: The value of the serializer option.
        option: The name of the option, for error messages. A name that starts with `key` selects the key
            encoding.

    Returns:
        The serializer, or `None` if no conversion is needed. In that case, the producer checks its input with
        `only_bytes` or `to_bytes`.

    Raises:
        ConfigError: `spec` is not a valid serializer.
    """
    serde = named(spec, option)
    if serde is BYTES:
        return None
    if serde is not None:
        key_function = serde.serialize_key if option.startswith("key") else None
        return _serializer(key_function or serde.serialize, serde.name, option)
    return _serializer(_callable(spec, option), _name_of(spec), option)


def resolve_deserializer(spec: object, option: str) -> Deserializer | None:
    """Return the function that a consumer calls for each key or value.

    Args:
        spec: The value of the deserializer option.
        option: The name of the option, for error messages.

    Returns:
        The deserializer, or `None` if the data stays as bytes.

    Raises:
        ConfigError: `spec` is not a valid deserializer.
    """
    found = deserializing_function(spec, option)
    return None if found is None else _deserializer(*found, option)


def deserializing_function(spec: object, option: str) -> tuple[Callable[[Any], object], str] | None:
    """Return the function and the name of a deserializer option, or `None` if the data stays as bytes."""
    serde = named(spec, option)
    if serde is BYTES:
        return None
    return (_callable(spec, option), _name_of(spec)) if serde is None else (serde.deserialize, serde.name)


def only_bytes(values: Sequence[object]) -> bool:
    """Return whether every item is `bytes` or `None`, without running Python code per item."""
    return set(map(type, values)) <= _BYTES_TYPES


def to_bytes(value: object, option: str) -> bytes | None:
    """Return `bytes` and `None` unchanged, copy other buffers, and otherwise raise `SerializationError`."""
    if value is None or type(value) is bytes:
        return value
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    given = type(value).__name__
    hint = _SERDE_FOR_TYPE.get(type(value), "json")
    raise SerializationError(
        f"expected bytes or None because no {option} is set, got {given} {_shown(value)}; pass {option}={hint!r}",
        option=option,
        serde="bytes",
        given=_shown(value),
        given_type=given,
    )


_SERDE_FOR_TYPE: Mapping[type, str] = {str: "str", int: "int64", dict: "json", list: "json"}


def _serializer(function: Callable[[Any], object], name: str, option: str) -> Serializer:
    def serialize(value: object) -> bytes | None:
        if value is None:
            return None
        try:
            data = function(value)
        except Exception as error:
            raise serialization_error(option, name, value, error) from error
        if type(data) is bytes or data is None:
            return data
        if isinstance(data, (bytes, bytearray, memoryview)):
            return bytes(data)
        raise SerializationError(
            f"{option} {name} must return bytes or None, returned {type(data).__name__}",
            option=option,
            serde=name,
            given=_shown(value),
            given_type=type(value).__name__,
        )

    return serialize


def _deserializer(function: Callable[[Any], object], name: str, option: str) -> Deserializer:
    def deserialize(data: bytes | None) -> object:
        if data is None:
            return None
        try:
            return function(data)
        except Exception as error:
            raise deserialization_error(option, name, data, error) from error

    return deserialize


def serialization_error(option: str, name: str, value: object, reason: object) -> SerializationError:
    """Create the error for a value that the serde called `name` has rejected."""
    return SerializationError(
        f"{option} {name} cannot serialize {type(value).__name__} {_shown(value)}: {reason}",
        option=option,
        serde=name,
        given=_shown(value),
        given_type=type(value).__name__,
    )


def deserialization_error(option: str, name: str, data: bytes, reason: Exception) -> DeserializationError:
    """Create the error for data that the serde called `name` has rejected."""
    is_none = option.startswith("key") and data[:2] in (NULL_KEY, NULL_KEY + b"@")
    hint = ". It is the key of the group of None or NULL: read the keys as bytes, or filter that group out"
    return DeserializationError(
        f"{option} {name} cannot deserialize {len(data)} bytes {_shown(data)}: {reason}{hint * is_none}",
        option=option,
        serde=name,
        given=_shown(data),
    )


def named(spec: object, option: str) -> Serde[Any] | None:
    """Resolve None, a `Serde` or a serde's name to a `Serde`. Return None for anything else."""
    if spec is None:
        return BYTES
    if isinstance(spec, Serde):
        return spec
    if not isinstance(spec, str):
        return None
    serde = _BY_NAME.get(spec)
    if serde is None:
        suggestion = _suggest(spec)
        raise ConfigError(
            f"invalid {option}={spec!r}: expected {_ALLOWED}"
            + (f"; did you mean {suggestion!r}?" if suggestion else ""),
            option=option,
            value=spec,
            allowed=_ALLOWED,
            suggestion=suggestion,
        )
    return serde


_ALIASES: Mapping[str, str] = {
    "string": "str", "text": "str", "utf8": "str", "utf-8": "str", "unicode": "str",
    "long": "int64", "int": "int64", "integer": "int64", "i64": "int64",
    "bytearray": "bytes", "binary": "bytes", "raw": "bytes", "none": "bytes",
    "messagepack": "msgpack", "pickle": "msgpack", "dict": "json", "object": "json",
    "avro": "schema", "protobuf": "schema", "json_schema": "schema", "registry": "schema",
}  # fmt: skip


def _suggest(name: str) -> str | None:
    lower = name.lower()
    if lower in _BY_NAME:
        return lower
    close = closest(lower, list(_BY_NAME) + list(_ALIASES))
    return _ALIASES.get(lower) or (_ALIASES.get(close, close) if close else None)


def _callable(spec: object, option: str) -> Callable[[Any], object]:
    """Return `spec` if it is a usable callable.

    Types such as `str` are rejected, because they do not decode: `str(b"x")` would give "b'x'".
    """
    suggestion = None
    if isinstance(spec, type):
        suggestion = _suggestion_for_type(spec)
    elif callable(spec):
        return spec
    if suggestion is None and callable(spec):
        return spec
    raise ConfigError(
        f"invalid {option}={_shown(spec)}: expected {_ALLOWED}"
        + (f"; did you mean {suggestion}?" if suggestion else ""),
        option=option,
        value=_shown(spec),
        allowed=_ALLOWED,
        suggestion=suggestion,
    )


def _suggestion_for_type(given: type) -> str | None:
    if given in (str, int, bytes):
        return {str: '"str"', int: '"int64"', bytes: '"bytes"'}[given]
    if given in (dict, list, tuple, float, bool, object):
        return '"json"'
    is_typed_dict = hasattr(given, "__total__") and hasattr(given, "__required_keys__")
    if _is_record_class(given) or is_typed_dict:
        return f"serde.json({given.__name__})"
    return None


def _name_of(spec: object) -> str:
    return getattr(spec, "__qualname__", None) or type(spec).__name__


def _shown(value: object) -> str:
    """Return a short repr for error messages. Errors must be picklable, so they never hold the value."""
    if isinstance(value, (str, bytes, bytearray)):
        value = value[:SHOWN_CHARS_MAX]
    try:
        text = repr(value)
    except Exception:  # a user's __repr__ may raise anything
        return f"<{type(value).__name__}>"
    return text if len(text) <= SHOWN_CHARS_MAX else text[: SHOWN_CHARS_MAX - 3] + "..."
