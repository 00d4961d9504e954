"""Read mutated records through SQL and Arrow, under a memory limit.

    python -m tests.schemas.formats.fuzz_records AVRO SEED ROUNDS

A damaged record may raise a StreamlogError. Any other error, or a crash, fails the run.
"""

import random
import resource
import sys
import warnings
from contextlib import suppress
from datetime import UTC, datetime
from decimal import Decimal

import streamlog
from streamlog.errors import StreamlogError
from streamlog.schemas.frames import varint

MEMORY_BYTES_MAX = 2 << 30
RESIDENT_KB_MAX = 500_000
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


def mutated(data, generator):
    data = bytearray(data)
    for _ in range(generator.choice([1, 1, 2, 4])):
        at = generator.randrange(5, len(data) + 1)
        piece = generator.choice([generator.choice(PIECES), generator.randbytes(1), data[at : at + 12], b""])
        data[at : at + generator.choice([0, 1, 1, 4])] = piece * generator.choice([1, 1, 1, 1, 300, 5000])
    return bytes(data)


def run(kind, seed, rounds):
    generator, decoded = random.Random(seed), 0
    for _ in range(rounds):
        schema, value = generator.choice(samples(kind))
        with streamlog.open(":memory:") as cluster:
            topic = cluster.create_topic("events", partitions=2)
            registered = cluster.schemas.register("events-value", schema, kind)
            codec = cluster.schemas.writer(registered, None).codec
            frame = b"\0" + registered.id.to_bytes(4, "big") + (b"\0" if kind == "PROTOBUF" else b"")
            with cluster.producer() as producer:
                producer.send("events", frame + codec.encode(value))
                for _ in range(100):
                    producer.send("events", mutated(frame + codec.encode(value), generator)[:900_000])
            with suppress(StreamlogError):
                rows = cluster.sql("SELECT * FROM events")
                decoded += sum(row.name is not None for row in rows)
                rows.arrow()
            with suppress(StreamlogError):
                cluster.sql("SELECT name, SUM(price), MAX(CAST(price AS STRING)) FROM events GROUP BY name")
            with suppress(StreamlogError):
                topic.to_arrow()
    assert rounds < decoded < 100 * rounds, f"{decoded} records were decoded"
    assert resource.getrusage(resource.RUSAGE_SELF).ru_maxrss < RESIDENT_KB_MAX


if __name__ == "__main__":
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    warnings.simplefilter("ignore")
    run(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
