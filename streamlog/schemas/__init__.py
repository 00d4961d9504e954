"""The schema registry, and Avro, Protobuf and JSON Schema. Use it through `cluster.schemas` and `serde`.

    state, rules, log, embedded     the embedded registry: its contents, decisions, topic and public methods
    rest, remote                    Confluent's REST API: the server and the client
    registry, opening               what both registries share, and how a cluster gets one
    frames, decoding                the schema id in a record, and automatic decoding
    serdes, classes                 `serde.avro` and the others, and the schemas of Python classes
    shapes, tables                  types that are independent of the format, and a topic's columns
    formats/                        parsing, compatibility rules and values for each format

Each third-party library is imported when the first schema of its format is parsed.
"""

from streamlog.client.schema_registry import (
    Compatibility,
    Decoded,
    RegisteredSchema,
    SchemaReference,
    SchemaRegistry,
)

__all__ = ["Compatibility", "Decoded", "RegisteredSchema", "SchemaReference", "SchemaRegistry"]
