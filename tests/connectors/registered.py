"""Schemas and an encoder for the tests of sinks with registered data."""

import json

from tests.schemas.samples import ID, field, proto, record

TIMESTAMP = {"type": "long", "logicalType": "timestamp-millis"}
UUID_KEY = '{"type": "string", "logicalType": "uuid"}'
KEY_VERSIONS = {
    "avro": (record(ID), record(ID, field("region", "string", default="eu")), "eu"),
    "protobuf": (proto("int64 id = 1;"), proto("int64 id = 1; string region = 2;"), ""),
    "json": (
        '{"properties": {"id": {"type": "integer"}}}',
        '{"properties": {"id": {"type": "integer"}, "region": {"type": "string", "default": "eu"}}}',
        "eu",
    ),
}
"""For each format, two versions of a key, and the default of the field that the second adds."""


def encoded(cluster, subject: str, schema: str, value: object) -> bytes:
    """Register a schema, and encode a value that is given in its JSON form."""
    type = "PROTOBUF" if schema.startswith("syntax") else "JSON" if '"properties"' in schema else "AVRO"
    cluster.schemas.set_compatibility("NONE", subject)
    version = cluster.schemas.register(subject, schema, type).version
    return cluster.schemas.json_encoder(subject, version)(json.dumps(value))
