"""Recursive types evolve like others, and do not affect their neighbors."""

import json
from functools import reduce

from tests.schemas.samples import field, proto, record, rows


def send(cluster, schema, type, value):
    cluster.create_topic("t", partitions=2, exist_ok=True)
    cluster.schemas.register("t-value", schema, type=type)
    with cluster.producer(value_serializer="schema") as producer:
        for partition in (0, 1):
            producer.send("t", value, partition=partition)


def test_plain_struct_keeps_its_type_after_many_recursive_types(cluster):
    links = " ".join(f"R{n} f{n} = {n + 1};" for n in range(7))
    types = "".join(f"message R{n} {{ {links} M m = 9; }}" for n in range(7))
    schema = proto("R0 g = 1; M m = 2;") + types + "message M { int64 p = 1; }"
    send(cluster, schema, "PROTOBUF", {"m": {"p": 1}})
    assert any(row[0] == "m" and row[1].startswith("STRUCT") for row in rows(cluster, "DESCRIBE t"))


def test_protobuf_rename(cluster):
    for name in "pz":
        value = {"boss": {name: 1, "boss": {name: 2}}}
        send(cluster, proto(f"int64 {name} = 1; Order boss = 2;"), "PROTOBUF", value)
    assert rows(cluster, "SELECT SUM(boss->z), SUM(boss->boss->z) FROM t") == [(4, 8)]


def test_avro_aliases_defaults_and_dropped_fields(cluster):
    team = field("team", {"type": "array", "items": "Order"}, default=[])
    for name, aliases, other in (("p", [], "old"), ("q", ["p"], "old"), ("z", ["q"], "new")):
        schema = record(field(name, "long", aliases=aliases), team, field(other, "long", default=1))
        send(cluster, schema, "AVRO", {name: 1, "team": [{name: 1, "team": [{name: 1}]}]})
    sums = ", ".join(f"SUM(team[1]->team[1]->{name})" for name in ("z", "new", "old"))
    assert rows(cluster, f"SELECT {sums} FROM t") == [(6, 6, 4)]


def test_json_defaults_and_undeclared_properties(cluster):
    schema = {"properties": {"d": {"type": "integer", "default": 1}, "boss": {"$ref": "#"}}}
    send(cluster, schema, "JSON", {"boss": {"extra": 2}})
    assert rows(cluster, "SELECT boss FROM t") == [({"extra": 2, "d": 1},)] * 2


def test_256_avro_levels_are_written(cluster):
    value = reduce(lambda inner, _: {"k": [inner]}, range(255), {"k": None})
    send(cluster, record(field("k", ["null", {"type": "array", "items": "Order"}])), "AVRO", value)
    assert cluster.schemas.json_encoder("t-value")(json.dumps(value))
    assert rows(cluster, "SELECT COUNT(k) FROM t") == [(2,)]
