"""Models: what `serde.avro`, `serde.json_schema` and `serde.protobuf` know about their schema and values."""

from base64 import b64encode
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from os import PathLike
from typing import Any
from warnings import warn
lazy from zlib import crc32

import msgspec
lazy from google.protobuf.message import Message

from streamlog.client import serde
from streamlog.client.schema_registry import References, RegisteredSchema, SchemaReference
from streamlog.errors import StreamlogError
from streamlog.errors.schemas import SchemaNotFoundError
from streamlog.schemas import classes
from streamlog.schemas.arguments import Candidate, candidate_of
from streamlog.schemas.decoding import Writer
from streamlog.schemas.formats.parsed import Codec, Parsed
from streamlog.schemas.formats.parsing import parse, require_format
from streamlog.values.class_fields import fields_of_class, has_fields
from streamlog.values.foreign_types import is_pydantic, pydantic_adapter
from streamlog.values.instances import fields_of_instance
from streamlog.values.integral_floats import IntegralFloats
from streamlog.values.shapes import Convert, Misfit, unexpected
lazy from streamlog.schemas.formats.json_schema import reject_non_finite
lazy from streamlog.schemas.formats.protobuf_evolution import message_problems
lazy from streamlog.schemas.formats.protobuf_files import built_in
lazy from streamlog.schemas.registry import Registry

type Register = Callable[[str, Candidate], RegisteredSchema]
"""Registers a schema under a subject, or looks it up."""
type Decode = Callable[[bytes, int], Any]


class Model:
    """A schema that is given as text. Its values are plain.

    Attributes:
        name: The name of the serde, which differs between schemas.
        cls: The class of the values, if they are not plain.
    """

    cls: Any = None

    def __init__(self, candidate: Candidate, label: str | None = None) -> None:
        self.candidate = candidate
        # Only a registration is strict, because a reader may copy a registered schema.
        if not candidate.references:
            parse(candidate.type, candidate.text)
        self.label = label or f"{crc32(repr(candidate).encode()):08x}"
        self.name = f"{_FUNCTIONS[candidate.type]}({self.label})"

    def parsed(self, registry: Registry) -> Parsed:
        """Return the parsed schema."""
        return parse(
            self.candidate.type, self.candidate.text, registry.dependencies(self.candidate.references)
        )

    def writer(self, registry: Registry, subject: str, register: Register) -> Writer:
        """Register the schema, and return what identifies it in a record."""
        return Writer(register(subject, self.candidate), self.parsed(registry).codec())

    def earlier_writer(self, registry: Registry, subject: str) -> Writer | None:
        """Return the writer for another form of this model's schema that is registered, whose ID stored keys may have."""
        return None

    def encoder(self, codec: Codec) -> Callable[[Any], bytes]:
        """Return the function that validates and encodes a value."""
        return codec.encode

    def decoder(self, registry: Registry, writer: Writer) -> Decode:
        """Return the function that decodes the data of a writer of the same type."""
        codec: Any = writer.codec
        if self.candidate.type == "JSON":

            def decode(data: bytes, start: int) -> Any:
                value = codec.decode(data, start)
                if not codec.problem:
                    codec.check(value)
                return value

            return decode
        reader: Any = self.parsed(registry)
        if (reader.root, reader.named) == (codec.root, codec.named):
            return writer.codec.decode
        for change in (message.partition(";")[0] for message in reader.warnings(codec)):
            if "no logical type" in change:
                warn(f"{change}, but {self.name} reads each value as the type that wrote it", stacklevel=1)
        if problems := reader.problems(codec):
            return _explained(
                lambda data, start: codec.decode(data, start, reader.for_resolution), problems[0]
            )
        return lambda data, start: codec.decode(data, start, reader.for_resolution)


def _explained(decode: Decode, problem: str) -> Decode:
    """Wrap a decoder that can read only some of a writer's values, such as some branches of a union."""

    def explained(data: bytes, start: int) -> Any:
        try:
            return decode(data, start)
        except Exception as error:
            raise ValueError(problem) from error

    return explained


class AvroClass(Model):
    """A class that is written as Avro. Fields are read by name, whatever the writer's record is called."""

    def __init__(self, cls: Any) -> None:
        super().__init__(candidate_of(_document(classes.avro_schema_of(cls)), "AVRO", ()), _label(cls))
        self.cls = cls
        self._build = classes.builder(cls)
        members = classes.union_members(cls) if is_pydantic(cls) else {}
        self._members = {name: classes.builder(member) for name, member in members.items()}
        """pydantic would choose the first class of a union that has the fields, but Avro records which it was."""

    def encoder(self, codec: Codec) -> Callable[[Any], bytes]:
        if not has_fields(self.cls):
            return codec.encode
        instance = _instances(self.cls, self._build)
        encode = codec.encode
        return lambda value: encode(instance(value))

    def decoder(self, registry: Registry, writer: Writer) -> Decode:
        codec: Any = writer.codec
        build = self._build
        decode = codec.decode
        members = self._members
        if members:
            return lambda data, start: build(classes.with_members(decode(data, start, None, True), members))
        return lambda data, start: build(decode(data, start))


class JsonClass(Model):
    """A class that is written as JSON. The class validates the values, which is faster than `jsonschema`."""

    def __init__(self, cls: Any) -> None:
        super().__init__(candidate_of(classes.json_schema_of(cls), "JSON", ()), _label(cls))
        self.cls = cls
        self._json = serde.json(cls)

    def writer(self, registry: Registry, subject: str, register: Register) -> Writer:
        try:
            return super().writer(registry, subject, register)
        except StreamlogError:  # this writer may not be allowed to add a version
            if (earlier := self.earlier_writer(registry, subject)) is None:
                raise
            return earlier

    def earlier_writer(self, registry: Registry, subject: str) -> Writer | None:
        unmarked = candidate_of(classes.json_schema_of(self.cls, marks_types=False), "JSON", ())
        with suppress(SchemaNotFoundError):
            if unmarked != self.candidate:
                return Writer(registry.lookup(subject, unmarked.text, "JSON"), self.parsed(registry).codec())
        return None

    def encoder(self, codec: Codec) -> Callable[[Any], bytes]:
        serialize = self._json.serialize_key or self._json.serialize
        deserialize = self._json.deserialize
        decoded = IntegralFloats("json", self.cls).decoded
        instance: Convert = lambda value: value  # noqa: E731
        if has_fields(self.cls):
            instance = _instances(
                self.cls, lambda value: decoded(serde.json().serialize(value) or b"", deserialize)[1]
            )
            serialize = self._json.serialize
        if is_pydantic(self.cls):  # computed fields are not in the schema
            classes.check_written_names(self.cls)
            serialize = partial(pydantic_adapter(self.cls).dump_json, by_alias=True, round_trip=True)

        def encode(given: Any) -> bytes:
            value = instance(given)
            data = serialize(value) or b""
            if b"null" in data:
                reject_non_finite(value)
            # A dataclass or Struct accepts any arguments, and a model can be modified.
            return decoded(data, deserialize)[0]

        return encode

    def decoder(self, registry: Registry, writer: Writer) -> Decode:
        deserialize = self._json.deserialize
        if not has_fields(self.cls) or not classes.forbids_unknown_fields(self.cls):
            return lambda data, start: deserialize(data[start:])
        names = {field.name for field in fields_of_class(self.cls)}

        def decode(data: bytes, start: int) -> Any:
            fields = msgspec.json.decode(data[start:], type=dict[str, msgspec.Raw])
            return deserialize(
                msgspec.json.encode({name: field for name, field in fields.items() if name in names})
            )

        return decode


def _instances(cls: Any, build: Convert) -> Convert:
    """Return a function that accepts an instance of a class, or a dict with its fields."""
    names = [field.name for field in fields_of_class(cls)]
    exact = dict if hasattr(cls, "__required_keys__") else cls

    def instance(value: Any) -> Any:
        if type(value) is exact:
            return value
        is_subclass = isinstance(value, exact)
        if not is_subclass and not isinstance(value, Mapping):
            raise unexpected(cls.__name__, value)
        for name in fields_of_instance(value):
            if name not in names:
                raise Misfit(f"{cls.__name__} has no such field", str(name))
        return value if is_subclass else build(dict(value))

    return instance


class ProtobufClass(Model):
    """A generated message class."""

    def __init__(self, cls: Any) -> None:
        if not (isinstance(cls, type) and issubclass(cls, Message)):
            raise classes.unsupported(cls, "protobuf", "expected a message class that protoc has generated")
        self.cls = cls
        self._descriptor = cls.DESCRIPTOR
        self.candidate = Candidate("PROTOBUF", "")
        self.label = self._descriptor.full_name
        self.name = f"protobuf({self.label})"

    def writer(self, registry: Registry, subject: str, register: Register) -> Writer:
        done: dict[str, RegisteredSchema] = {}

        def registered(file: Any, name: str) -> tuple[RegisteredSchema, Any]:
            imports = [dependency for dependency in file.dependencies if built_in(dependency.name) is None]
            for dependency in imports:
                done[dependency.name] = (
                    done.get(dependency.name) or registered(dependency, dependency.name)[0]
                )
            references = tuple(
                SchemaReference(dependency.name, dependency.name, done[dependency.name].version or 0)
                for dependency in imports
            )
            parsed = parse(
                "PROTOBUF", b64encode(file.serialized_pb).decode(), registry.dependencies(references)
            )
            return register(name, Candidate("PROTOBUF", parsed.text, references)), parsed

        schema, parsed = registered(self._descriptor.file, subject)
        indexes = parsed.indexes_of(self._descriptor.full_name)
        return Writer(schema, parsed.codec(indexes), indexes)

    def encoder(self, codec: Codec) -> Callable[[Any], bytes]:
        messages: Any = codec

        def encode(value: Any) -> bytes:
            if isinstance(value, self.cls):
                data: bytes = messages.serialized(value)
                return data
            if not isinstance(value, Mapping):
                raise unexpected(self.cls.__name__, value)
            return codec.encode(value)

        return encode

    def decoder(self, registry: Registry, writer: Writer) -> Decode:
        codec: Any = writer.codec
        for problem in message_problems(self._descriptor, codec.descriptor, set()):
            if problem.endswith("KIND_CHANGED)"):  # Protobuf would silently leave such a field unset
                raise ValueError(f"the data is a {codec.descriptor.full_name}, and {problem}")
        from_string = self.cls.FromString
        return lambda data, start: from_string(data[start:])


_FUNCTIONS = {"AVRO": "avro", "JSON": "json_schema"}


def _label(cls: Any) -> str:
    return str(cls.__name__ if isinstance(cls, type) and not hasattr(cls, "__origin__") else cls)


def _document(schema: Any) -> Any:
    return f'"{schema}"' if isinstance(schema, str) else schema


def model_of(type: str, schema: Any, references: References) -> Model:
    """Create the model for the argument of a serde function."""
    require_format(type)
    if type == "PROTOBUF":
        return ProtobufClass(schema)
    if isinstance(schema, (str, Mapping, list)):
        return Model(candidate_of(schema, type, references))
    if isinstance(schema, (PathLike, bytes)):
        raise classes.unsupported(
            schema, _FUNCTIONS[type], "pass the text of the schema, as from Path.read_text()"
        )
    if references:
        raise classes.unsupported(schema, _FUNCTIONS[type], "references need a schema that is given as text")
    return AvroClass(schema) if type == "AVRO" else JsonClass(schema)
