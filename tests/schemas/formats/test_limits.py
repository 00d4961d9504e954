"""The cost of decoding a record, and of comparing two schemas, is bounded by their size."""

import json
from decimal import Decimal

import pytest

import streamlog
from streamlog.errors import SqlError
from streamlog.schemas.formats import avro_evolution, json_evolution
from streamlog.schemas.formats.parsing import parse
from streamlog.schemas.frames import varint
from streamlog.values.numbers import decimal_from_bytes
from streamlog.values.shapes import Misfit


def record(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": n, "type": t} for n, t in fields.items()]}


def array(items):
    return {"type": "array", "items": items}


def avro(schema):
    return parse("AVRO", json.dumps(schema))


def flat_chain(count, link):
    """A union of records that each refer to the one before. Its JSON is shallow."""
    return [record("R0"), *(record(f"R{n + 1}", **link(f"R{n}")) for n in range(count))]


HUGE = varint(2**40) + b"\0"
LIST = record("Node", next=["null", "Node"])


@pytest.mark.parametrize(
    ("schema", "data", "message"),
    [
        (record("Node", parent="Node", id="long"), b"\2", "256 levels"),
        (record("A", b=record("B", a="A")), b"", "256 levels"),
        (LIST, b"\2" * 100_000 + b"\0", "256 levels"),
        (record("Tree", children=array(array("Tree"))), b"\2" * 100_000, "256 levels"),
        (flat_chain(300, lambda inner: {"a": inner}), varint(300), "256 levels"),
        (flat_chain(60, lambda inner: {"a": inner, "b": inner}), varint(60), "10,000 values"),
        (array(record("Empty")), HUGE, "10,000 values"),
        (array("null"), HUGE, "10,000 values"),
        (array("null"), b"\xff\xff\xff\xff\xff\x3f" + b"\0\0", "10,000 values"),
        (array("null"), varint(5000) * 1000 + b"\0", "10,000 values"),
        (array({"type": "fixed", "name": "F", "size": 0}), HUGE, "10,000 values"),
        ({"type": "map", "values": array("null")}, b"\2\0" + HUGE + b"\0", "10,000 values"),
        (
            array(record("Wide", a="boolean", **{f"n{n}": "null" for n in range(500)})),
            varint(1000) + bytes(1001),
            "10,000 values",
        ),
        (array("long"), HUGE, "truncated"),
        ("string", varint(2**60), "truncated"),
        (
            {"type": "bytes", "logicalType": "decimal", "precision": 9},
            varint(900_000) + b"\1" * 900_000,
            "1,000 digits",
        ),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_avro_data_past_a_limit_is_a_decoding_error(schema, data, message):
    with pytest.raises(ValueError, match=message):
        avro(schema).decode(data, 0)
    with pytest.raises((ValueError, EOFError, IndexError)):
        avro(schema).decode_all([data] * 5, 0, False)


def test_avro_data_at_the_limits_is_read_and_more_is_not_written():
    nulls = avro(array("null"))
    assert nulls.decode(nulls.encode([None] * 10_000), 0) == [None] * 10_000
    with pytest.raises(Misfit, match="could not be read back"):
        nulls.encode([None] * 20_000)
    value, depth = avro(LIST).decode(b"\2" * 255 + b"\0", 0), 0
    while value is not None:
        value, depth = value["next"], depth + 1
    assert depth == 256


def test_the_walk_skips_every_avro_type():
    fixed, enum = {"type": "fixed", "name": "F", "size": 3}, {"type": "enum", "name": "E", "symbols": ["a"]}
    fields = {name: name for name in ("boolean", "int", "long", "float", "double", "string", "bytes")}
    schema = avro(record("All", **fields, f=fixed, e=enum, m={"type": "map", "values": "All"}))
    value = dict(zip(fields, (True, -5, -(2**63), 0.5, 0.1, "é", b"x"), strict=True)) | {
        "f": b"abc",
        "e": "a",
    }
    value |= {"m": {"first": value | {"m": {}}, "second": value | {"m": {}}}}
    assert schema.decode(schema.encode(value), 0) == value


def test_a_decimal_with_more_digits_than_its_precision_is_not_rounded():
    schema = avro({"type": "bytes", "logicalType": "decimal", "precision": 3, "scale": 2})
    assert str(schema.decode(b"\6" + (123456).to_bytes(3, "big"), 0)) == "1234.56"
    assert decimal_from_bytes((10**1000 - 1).to_bytes(420, "big"), 0) == Decimal(10**1000 - 1)
    with pytest.raises(ValueError, match="scale"):
        decimal_from_bytes(b"\1", -(2**31))


def related_types(count, last, links):
    def definition(own):
        properties = {f"to_{n}": {"anyOf": [{"$ref": f"#/$defs/T{n}"}, {"type": "null"}]} for n in links(own)}
        properties |= last if own == count - 1 else {"id": {"type": "integer"}}
        return {"type": "object", "additionalProperties": False, "properties": properties}

    definitions = {f"T{own}": definition(own) for own in range(count)}
    return parse("JSON", json.dumps({"$defs": definitions, "$ref": "#/$defs/T0"}))


@pytest.mark.parametrize(
    ("count", "links"), [(12, lambda own: range(12)), (150, lambda own: [(own + 1) % 150, own // 2])]
)
def test_json_types_that_refer_to_each_other_can_evolve(count, links):
    old = related_types(count, {"id": {"type": "integer"}}, links)
    assert related_types(count, {"id": {"type": "number"}, "note": {}}, links).problems(old) == []
    [problem] = related_types(count, {"id": {"type": "string"}}, links).problems(old)
    assert "id' is written as integer and cannot be read as string" in problem


def calls(monkeypatch, owner, name, action):
    counted, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: counted.append(1) or original(*arguments))
    assert action() == []
    return len(counted)


def test_a_new_event_type_is_compared_in_linear_steps(monkeypatch):
    old, new = (avro([record(f"E{n}", id="long") for n in range(count)]) for count in (100, 101))
    assert (
        calls(monkeypatch, avro_evolution._Checker, "calculate_compatibility", lambda: new.problems(old))
        < 400
    )
    old, new = (
        parse("JSON", json.dumps({"oneOf": [{"properties": {"kind": {"const": n}}} for n in range(count)]}))
        for count in (100, 101)
    )
    assert calls(monkeypatch, json_evolution.Comparison, "problems", lambda: new.problems(old)) < 1000


def test_a_renamed_event_type_is_found_by_its_alias():
    old = avro(["null", record("a.Old", id="long")])
    assert avro(["null", record("b.New", id="long") | {"aliases": ["a.Old"]}]).problems(old) == []
    assert "MISSING_UNION_BRANCH" in avro(["null", record("b.New", id="long")]).problems(old)[0]


def chain(count, select):
    links = "".join(f", w{n + 1} AS ({select.format(f'w{n}')})" for n in range(count))
    return f"WITH w0 AS (SELECT a FROM t){links} SELECT a FROM w{count}"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (chain(900, "SELECT a FROM {}"), "limit of 200 queries"),
        (chain(150, "SELECT a + 1 AS a FROM {} GROUP BY a ORDER BY a LIMIT 5"), "too deeply nested"),
        ("SELECT x.a FROM t x" + "".join(f" JOIN t x{n} USING (a)" for n in range(900)), "limit is 256"),
    ],
    ids=["with", "groups", "joins"],
)
def test_long_sql_chains_raise_sql_error(text, message):
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("t", partitions=2)
        with cluster.producer() as producer:
            producer.send("t", b'{"a": 1}')
        with pytest.raises(SqlError, match=message):
            cluster.sql(text)
