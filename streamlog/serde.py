"""Serializers and deserializers (serdes) for record keys and values.

The options `key_serializer`, `value_serializer`, `key_deserializer` and `value_deserializer` accept:

| Value | Meaning |
|---|---|
| `None`, `"bytes"`, `BYTES` | Bytes, without conversion. |
| `"str"`, `STR` | A string, encoded as UTF-8, like Kafka's StringSerializer. |
| `"int64"`, `INT64` | An integer, encoded as 8 big-endian bytes, like Kafka's LongSerializer. |
| `"json"`, `"msgpack"` | Any value that JSON or MessagePack can represent, encoded by msgspec. |
| `serde.json(Order)`, `serde.msgpack(Order)` | The same formats, validated against a type when decoding. |
| `serde.avro(Order)`, `serde.json_schema(Order)`, `serde.protobuf(Order)` | A format of the schema registry. |
| `"schema"`, `SCHEMA` | Plain values, read with any registered schema and written with the subject's latest one. |
| A serializer or deserializer of `confluent_kafka` | It is called with the record's topic and headers. |
| `Serde(encode, decode)` | A custom pair of functions. Each option uses the one that it needs. |
| Any other callable | A function from a value to bytes or `None`, or from bytes to a value. |

Pickle is deliberately not offered, because unpickling stored data can execute code.
"""

from streamlog.client.serde import (
    BYTES,
    INT64,
    SCHEMA,
    STR,
    SchemaSerde,
    Serde,
    avro,
    json,
    json_schema,
    msgpack,
    protobuf,
)

__all__ = [
    "BYTES",
    "INT64",
    "SCHEMA",
    "STR",
    "SchemaSerde",
    "Serde",
    "avro",
    "json",
    "json_schema",
    "msgpack",
    "protobuf",
]
