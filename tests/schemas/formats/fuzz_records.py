"""Read mutated records through SQL and Arrow, under a memory limit.

    python -m tests.schemas.formats.fuzz_records AVRO SEED ROUNDS

A damaged record may raise a StreamlogError. Any other error, or a crash, fails the run.
"""

import random
import sys
import warnings
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal

import streamlog
from streamlog.errors import StreamlogError
from streamlog.schemas.frames import varint
from tests.support.fuzzing import memory_limit, mutated

MEMORY_BYTES_MAX = 2 << 30
RESIDENT_KB_MAX = 500_000
MUTATIONS = 10  # in each round
AVRO_FIELDS = {
    "name": "string",
    "price": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
    "at": {"type": "long", "logicalType": "timestamp-millis"},
    "tags": {"type": "map", "values": {"type": "array", "items": ["null", "long"]}},
}
UNBOUNDED_FIELDS = {
    "marks": {"type": "array", "items": {"type": "record", "name": "Mark", "fields": []}},
    "next": ["null", "Node"],
}
PROTOBUF = """syntax = "proto3";
import "google/protobuf/timestamp.proto"; import "confluent/type/decimal.proto";
message Node { string name = 1; confluent.type.Decimal price = 2; google.protobuf.Timestamp at = 3;
  map<string, int64> tags = 4; Node next = 5; }"""
JSON_FIELDS = {
    "name": {"type": "string"},
    "price": {"type": "number", "title": "org.apache.kafka.connect.data.Decimal"},
    "at": {"type": "string", "format": "date-time"},
    "tags": {"type": "object", "additionalProperties": {"type": "integer"}},
    "next": {"$ref": "#"},
}
COMMON = {"name": "é", "price": Decimal("12.50"), "at": datetime(2026, 1, 1, tzinfo=UTC), "tags": {}}
PIECES = [
    *(varint(2**bits) for bits in (7, 20, 31, 40, 62)),
    *(
        b"\1",
        b"\xff" * 10,
        b"\0",
        b"\2",
        b"\x2a\x7f",
        b'{"next":',
        b"[",
        b"9",
        b"e999999999",
        b"e-999999999",
    ),
]


def avro(fields):
    return {"type": "record", "name": "Node", "fields": [{"name": n, "type": t} for n, t in fields.items()]}


def samples(kind):
    """Return pairs of a schema and a value."""
    if kind == "AVRO":
        plain = COMMON | {"tags": {"a": [1, None]}}
        node = plain | {"marks": [{}], "next": None}
        return [(avro(AVRO_FIELDS), plain), (avro(AVRO_FIELDS | UNBOUNDED_FIELDS), node | {"next": node})]
    schema = PROTOBUF if kind == "PROTOBUF" else {"type": "object", "properties": JSON_FIELDS}
    return [(schema, COMMON | {"tags": {"a": 1}, "next": COMMON})]


def read(cluster, topic, offset):
    """Read one record in each way, and return whether SQL decoded it. A read of all would stop at the first error."""
    source, is_decoded = f"FROM events WHERE ROWOFFSET = {offset}", False
    with suppress(StreamlogError):
        rows = cluster.sql(f"SELECT * {source}")
        is_decoded = any(row.name is not None for row in rows)
        rows.arrow()
        cluster.sql(f"SELECT name, SUM(price), MAX(CAST(price AS STRING)) {source} GROUP BY name")
    with suppress(StreamlogError):
        topic.to_arrow(start=offset, end=offset + 1)
    return is_decoded


def run(kind, seed, rounds):
    generator, decoded = random.Random(seed), 0
    for _ in range(rounds):
        schema, value = generator.choice(samples(kind))
        with streamlog.open(":memory:") as cluster:
            topic = cluster.create_topic("events", partitions=1)
            registered = cluster.schemas.register("events-value", schema, kind)
            codec = cluster.schemas.writer(registered, None).codec
            frame = b"\0" + registered.id.to_bytes(4, "big") + (b"\0" if kind == "PROTOBUF" else b"")
            valid = frame + codec.encode(value)
            records = [
                valid,
                *(mutated(valid, generator, PIECES, start=5)[:900_000] for _ in range(MUTATIONS)),
            ]
            with cluster.producer() as producer:
                for record in records:
                    producer.send("events", record)
            decoded += sum(read(cluster, topic, offset) for offset in range(len(records)))
    assert rounds < decoded < MUTATIONS * rounds, f"{decoded} records were decoded"


if __name__ == "__main__":
    warnings.simplefilter("ignore")
    with memory_limit(MEMORY_BYTES_MAX, RESIDENT_KB_MAX):
        run(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
