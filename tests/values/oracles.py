"""Write and read the table's records with Confluent's serializers, fastavro, protobuf and `json`.

    version 1    key {k}          value {id, v}
    version 2    key {k, zone}    value {id, v, note}

`k` and `v` have the type under test, and the new fields default to "". A bare key is `k` alone. The first key is
written in both versions, to different partitions.
"""

import json
import re
from base64 import b64decode, b64encode
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from io import BytesIO
from typing import Any, NamedTuple

import fastavro
import jsonschema
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.confluent.types import decimal_pb2
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, timestamp_pb2, wrappers_pb2
from google.type import date_pb2, timeofday_pb2

from tests.schemas.samples import field, http, record
from tests.values.logical_types import TYPES, Changed, Type

FORMATS = ("avro", "avro_bare", "protobuf", "json_schema", "json_schema_bare", "json")
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
IMPORTS = [decimal_pb2.Decimal.DESCRIPTOR.file]
IMPORTS += [module.DESCRIPTOR for module in (timestamp_pb2, wrappers_pb2, date_pb2, timeofday_pb2)]
Field = descriptor_pb2.FieldDescriptorProto


class Sample(NamedTuple):
    """A topic with the values of one type in one format."""

    type: str
    format: str
    has_bare_keys: bool

    @property
    def topic(self) -> str:
        return f"{self.format}{'_bare' * self.has_bare_keys}_{self.type}"

    @property
    def values(self) -> list[Any]:
        """The value of each record, by its `id`."""
        row = TYPES[self.type]
        return [*row.values, row.values[0], *row.later]

    def is_new(self, id: int) -> bool:
        """Return whether a record has the second version."""
        return id >= len(TYPES[self.type].values)


def samples(name: str) -> list[Sample]:
    """Return the samples of one of `FORMATS`."""
    format, is_bare = name.removesuffix("_bare"), name.endswith("_bare")

    def applies(row: Type) -> bool:
        if is_bare and any(value is None or isinstance(value, (dict, list)) for value in row.values):
            return False
        if name == "avro_bare" and row.avro == "bytes":  # Confluent does not write this as Avro
            return False
        return row.is_plain_json if format == "json" else getattr(row, format) is not None

    return [Sample(type, format, is_bare) for type, row in TYPES.items() if applies(row)]


SAMPLES = [sample for name in FORMATS for sample in samples(name)]


def to_json(value: Any, quotes_decimals: bool = False) -> str:
    """Encode a value with `json`. Decimals become numbers that have all their digits."""

    def other(item: Any) -> str:
        if isinstance(item, Decimal):
            return f"{item:f}" if quotes_decimals else f"<{item:f}>"
        return b64encode(item).decode() if isinstance(item, bytes) else item.isoformat()

    return re.sub(r'"<([-\d.]+)>"', r"\1", json.dumps(value, default=other))


def from_json(data: str | bytes) -> Any:
    """Decode strict JSON without losing digits."""

    def reject(constant: str) -> None:
        raise AssertionError(f"{constant} is not JSON")

    return json.loads(data, parse_float=Decimal, parse_constant=reject)


def message_class(type: str, is_key: bool, is_new: bool) -> Any:
    """Build the Protobuf message of a key or value."""
    file = descriptor_pb2.FileDescriptorProto(name="row.proto", syntax="proto3")
    file.dependency.extend(
        each.name for each in IMPORTS if type.rpartition(".")[2] in each.message_types_by_name
    )
    row = file.message_type.add(name="Key" if is_key else "Row")

    def add(message: Any, name: str, number: int, type: str) -> None:
        label, _, type = type.rpartition(" ")
        if label == "map":
            entry = message.nested_type.add(name=f"{name.upper()}Entry", options={"map_entry": True})
            add(entry, "key", 1, "string")
            add(entry, "value", 2, type)
            type = f".{message.name}.{entry.name}"
        kind = "enum" if type == ".Color" else "message" if type[0] == "." else type
        added = message.field.add(name=name, number=number, type=getattr(Field, f"TYPE_{kind.upper()}"))
        added.label = Field.LABEL_REPEATED if label else Field.LABEL_OPTIONAL
        if type[0] == ".":
            added.type_name = type

    add(row, "k" if is_key else "v", 1, type)
    if not is_key:
        add(row, "id", 2, "int32")
    if is_new:
        add(row, "zone" if is_key else "note", 3, "string")
    if type == ".Color":
        symbols = enumerate(["RED", "GREEN", "BLUE"][: 2 + is_new])
        file.enum_type.add(name="Color", value=[{"name": name, "number": number} for number, name in symbols])
    if type == ".Point":
        add(point := file.message_type.add(name="Point"), "x", 1, "int64")
        add(point, "label", 2, "string")
    return _first_message(file)


def _first_message(file: Any) -> Any:
    pool = descriptor_pool.DescriptorPool()
    for each in IMPORTS:
        pool.AddSerializedFile(each.serialized_pb)
    for index, name in enumerate(file.dependency):  # Confluent's versions differ in the path of this file
        file.dependency[index] = IMPORTS[0].name if name.endswith("/decimal.proto") else name
    pool.Add(file)
    return message_factory.GetMessageClass(
        pool.FindFileByName(file.name).message_types_by_name[file.message_type[0].name]
    )


def _built(cls: Any, fields: dict[str, Any]) -> Any:
    """Create a message. protobuf 5 does not accept a dict in place of a message in a map."""
    for name, value in fields.items():
        entry = cls.DESCRIPTOR.fields_by_name[name].message_type
        if entry and entry.GetOptions().map_entry and (item := entry.fields_by_name["value"].message_type):
            fields[name] = {key: message_factory.GetMessageClass(item)(**each) for key, each in value.items()}
    return cls(**fields)


def to_protobuf(value: Any, type: str, is_new: bool) -> Any:
    """Convert a value to an argument of a message's constructor."""
    if isinstance(value, Decimal):  # the second version spells each decimal with another scale
        scale = -value.as_tuple().exponent + (is_new and value == Decimal("7.5"))
        number = int(f"{value:.{scale}f}".replace(".", ""))
        return {"value": number.to_bytes(number.bit_length() // 8 + 1, "big", signed=True), "scale": scale}
    if isinstance(value, datetime):
        return {"seconds": (value - EPOCH) // timedelta(seconds=1), "nanos": value.microsecond * 1000}
    if isinstance(value, date):
        return {"year": value.year, "month": value.month, "day": value.day}
    if isinstance(value, time):
        parts = value.hour, value.minute, value.second, value.microsecond * 1000
        return dict(zip(("hours", "minutes", "seconds", "nanos"), parts, strict=True))
    if type.startswith("map"):
        return {name: to_protobuf(item, "", is_new) for name, item in value.items()}
    return {"value": value} if type.endswith("Value") and value is not None else value


def from_protobuf(value: Any) -> Any:
    """Convert a message, or the value of its field, to Python's types."""
    if hasattr(value, "items"):
        return {name: from_protobuf(item) for name, item in value.items()}
    if hasattr(value, "append"):
        return list(map(from_protobuf, value))
    if not hasattr(value, "DESCRIPTOR"):
        return value
    match value.DESCRIPTOR.name:
        case "Decimal":
            return Decimal(f"{int.from_bytes(value.value, 'big', signed=True)}E{-value.scale}")
        case "Timestamp":
            return value.ToDatetime(UTC)
        case "Date":
            return date(value.year, value.month, value.day)
        case "TimeOfDay":
            return time(value.hours, value.minutes, value.seconds, value.nanos // 1000)
        case "Int64Value":
            return value.value
    found = {}
    for each in value.DESCRIPTOR.fields:
        item = None if each.has_presence and not value.HasField(each.name) else getattr(value, each.name)
        found[each.name] = (
            each.enum_type.values_by_number[item].name if each.enum_type else from_protobuf(item)
        )
    return found


def _framed(id: int, schema: Any, value: Any) -> bytes:
    fastavro.schemaless_writer(data := BytesIO(), schema, value)
    return b"\0" + id.to_bytes(4, "big") + data.getvalue()


class Oracles:
    """The other programs that use a cluster's registry."""

    def __init__(self, cluster: Any) -> None:
        self.cluster, self._url = cluster, cluster.schemas.listen(port=0).url
        self._client = SchemaRegistryClient({"url": self._url})
        self._classes: dict[int, Any] = {}
        cluster.schemas.set_compatibility("NONE")

    def write(self, sample: Sample) -> None:
        """Create a sample's topic and write its records."""
        self.cluster.create_topic(sample.topic, partitions=2)
        encoders = {
            (is_key, is_new): self._encoder(sample, is_key, is_new)
            for is_key in (True, False)
            for is_new in (False, True)
        }
        now_ms = int(datetime.now().timestamp() - 1) * 1000
        with self.cluster.producer() as producer:
            for id, value in enumerate(sample.values):
                is_new = sample.is_new(id)
                key = {"k": value, "zone": ""} if is_new and sample.format != "json" else {"k": value}
                fields = {"id": id, "v": value} | ({"note": "new"} if is_new else {})
                producer.send(
                    sample.topic,
                    encoders[False, is_new](fields),
                    encoders[True, is_new](value if sample.has_bare_keys else key),
                    partition=int(is_new),
                    timestamp=now_ms + id,
                )

    def _encoder(self, sample: Sample, is_key: bool, is_new: bool) -> Any:
        if sample.format == "json":
            return lambda value: to_json(value).encode()
        type = getattr(TYPES[sample.type], sample.format)
        type = type[is_new] if isinstance(type, Changed) else type
        context = SerializationContext(sample.topic, "key" if is_key else "value")
        name, added = ("k", "zone") if is_key else ("v", "note")
        is_bare = is_key and sample.has_bare_keys
        if sample.format == "protobuf":
            cls = message_class(type, is_key, is_new)
            serialize = ProtobufSerializer(cls, self._client)
            return lambda row: serialize(
                _built(cls, row | {name: to_protobuf(row[name], type, is_new)}), context
            )
        if sample.format == "avro":
            fields = [field("id", "int")] * (not is_key) + [field(name, type)]
            fields += [field(added, "string", default="")] * is_new
            schema = json.dumps(type) if is_bare else record(*fields, name="Key" if is_key else "Row")
            if is_bare and "decimal" in schema:  # Confluent's serializer takes it for plain bytes
                id = self._client.register_schema(f"{sample.topic}-key", Schema(schema, "AVRO"))
                return lambda value: _framed(id, type, value)
            serialize = AvroSerializer(self._client, schema)
            return lambda value: serialize(value, context)
        properties = ({} if is_key else {"id": {"type": "integer"}}) | {name: type}
        properties |= {added: {"type": "string", "default": ""}} if is_new else {}
        schema = {"title": name, **(type if is_bare else {"type": "object", "properties": properties})}
        quotes = type.get("format") == "decimal"
        number = Decimal if "Decimal" in json.dumps(type) else float
        serialize = JSONSerializer(
            json.dumps(schema), self._client, json_encode=lambda value: to_json(value, quotes)
        )
        return lambda value: serialize(json.loads(to_json(value, quotes), parse_float=number), context)

    def read(self, data: bytes) -> Any:
        """Decode a key or value that streamlog has written."""
        if data[0]:
            return from_json(data)
        id = int.from_bytes(data[1:5], "big")
        schema = self.cluster.schemas.by_id(id)
        if schema.type == "AVRO":
            try:
                return fastavro.schemaless_reader(BytesIO(data[5:]), json.loads(schema.schema))
            except OverflowError:  # a timestamp that Python cannot represent
                return fastavro.schemaless_reader(
                    BytesIO(data[5:]), json.loads(schema.schema.replace("logicalType", "_"))
                )
        if schema.type == "JSON":
            jsonschema.validate(json.loads(data[5:]), json.loads(schema.schema), jsonschema.Draft7Validator)
            return from_json(data[5:])
        if id not in self._classes:
            serialized = http(self._url, "GET", f"/schemas/ids/{id}?format=serialized")[1]["schema"]
            self._classes[id] = _first_message(
                descriptor_pb2.FileDescriptorProto.FromString(b64decode(serialized))
            )
        assert data[5] == 0, "not the first message"
        return from_protobuf(self._classes[id].FromString(data[6:]))
