"""The methods of `cluster.schemas`, which behave the same for the embedded and the remote registry."""

import json
import subprocess
import sys
from decimal import Decimal

import pytest

from streamlog import Streams, errors, serde
from streamlog.schemas.arguments import candidate_of
from tests.schemas.samples import CITY, ID, decimal, field, record, rows, send


def test_spelling_and_subject_do_not_change_the_id(registry):
    first = registry.register("a", record(ID, CITY))
    respelled = {"fields": [field("id", {"type": "long"}), CITY], "name": "shop.Order", "type": "record"}
    assert registry.register("a", json.dumps(respelled, indent=4, sort_keys=True)) == first
    assert (registry.register("b", respelled).id, registry.versions("a")) == (first.id, [1])
    assert registry.lookup("a", respelled) == registry.get("a") == registry.get("a", 1) == first
    assert registry.by_id(first.guid) == registry.by_id(first.id)
    assert (first.type, json.loads(first.schema)) == ("AVRO", json.loads(record(ID, CITY)))


def test_default_and_doc_are_part_of_the_identity(registry):
    schemas = [record(ID, CITY), record(ID, {**CITY, "default": "Turku"}), record(ID, CITY, doc="An order")]
    assert [registry.register("a", text).id for text in (*schemas, schemas[0])] == [1, 2, 3, 1]
    assert registry.versions("a") == [1, 2, 3]


def test_added_field_needs_a_default(registry):
    registry.register("a", record(ID))
    breaking = record(ID, field("mail", "string"))
    verdict = registry.check("a", breaking)
    assert not verdict and "'mail'" in verdict.messages[0] and "MISSING_DEFAULT_VALUE" in verdict.messages[0]
    with pytest.raises(errors.IncompatibleSchemaError, match=r"BACKWARD.*'mail'"):
        registry.register("a", breaking)
    assert registry.check("a", record(ID, CITY)) and registry.check("new", breaking)
    assert registry.register("a", record(ID, CITY)).version == 2


REQUIRED = field("city", "string")
GAINS, LOSES = [(ID,), (ID, CITY), (ID, REQUIRED)], [(ID, REQUIRED), (ID, CITY), (ID,)]


@pytest.mark.parametrize(
    ("level", "accepts_gains", "accepts_loses"),
    [
        ("BACKWARD", True, True),
        ("BACKWARD_TRANSITIVE", False, True),
        ("FORWARD", True, True),
        ("FORWARD_TRANSITIVE", True, False),
        ("FULL", True, True),
        ("FULL_TRANSITIVE", False, False),
        ("NONE", True, True),
    ],
)
def test_only_transitive_levels_look_past_the_latest_version(cluster, level, accepts_gains, accepts_loses):
    registry = cluster.schemas
    registry.set_compatibility(level.lower())
    for subject, history, expected in (("gains", GAINS, accepts_gains), ("loses", LOSES, accepts_loses)):
        for fields in history[:2]:
            registry.register(subject, record(*fields))
        assert bool(registry.check(subject, record(*history[2]))) is expected
    registry.register("int", '"int"')
    assert bool(registry.check("int", '"long"')) is level.startswith(("BACKWARD", "NONE"))
    assert bool(registry.check("int", "{}", "JSON")) is (level == "NONE")


def test_subject_level_overrides_the_default(registry):
    registry.set_compatibility("FULL")
    registry.set_compatibility("NONE", "a")
    assert [registry.compatibility(name) for name in (None, "a", "b")] == ["FULL", "NONE", "FULL"]
    for _ in range(2):
        registry.set_compatibility(None, "a")
    assert registry.compatibility("a") == "FULL"
    with pytest.raises(errors.SchemaRegistryError, match="SIDEWAYS"):
        registry.set_compatibility("SIDEWAYS")


def test_soft_deletion_keeps_the_id_and_precedes_permanent_deletion(registry):
    first, second = (registry.register("a/b", text) for text in (record(ID), record(ID, CITY)))
    with pytest.raises(errors.SchemaRegistryError, match="must be soft-deleted"):
        registry.delete("a/b", permanent=True)
    assert registry.delete("a/b", "latest") == [2]
    assert (registry.get("a/b"), registry.get("a/b", 2, deleted=True).deleted) == (first, True)
    assert registry.delete("a/b") == [1]
    assert (registry.subjects(), registry.subjects(deleted=True)) == ([], ["a/b"])
    assert registry.by_id(second.id).schema == second.schema
    again = registry.register("a/b", record(ID))
    assert (again.id, again.version, registry.versions("a/b", deleted=True)) == (first.id, 3, [2, 3])
    assert registry.delete("a/b", 2, permanent=True) == [2]
    with pytest.raises(errors.SchemaNotFoundError, match="no version 2"):
        registry.get("a/b", 2, deleted=True)


def test_referenced_schema_cannot_be_deleted(registry):
    registry.register("money", record(field("cents", "long"), name="Money"))
    order = record(field("total", "Money"), field("tip", ["null", "shop.Money"]))
    with pytest.raises(errors.InvalidSchemaError, match=r"shop\.Money"):
        registry.register("order", order)
    with pytest.raises(errors.InvalidSchemaError, match="no version 2"):
        registry.register("order", order, references=[("shop.Money", "money", 2)])
    registered = registry.register("order", order, references=[("shop.Money", "money", -1)])
    assert registered.references == (("shop.Money", "money", 1),)
    with pytest.raises(errors.SchemaRegistryError, match="referenced by version 1 of subject 'order'"):
        registry.delete("money")


def order(scale, unit, *more):
    placed = ["null", {"type": "long", "logicalType": f"timestamp-{unit}"}]
    return record(field("total", decimal(9, scale)), field("placed", placed), *more)


def test_change_of_meaning_is_rejected_unless_compatibility_is_none(registry):
    registry.register("a", order(2, "millis"))
    for version in (None, 1):
        verdict = registry.check("a", order(3, "micros"), version=version)
        assert not verdict and [message.split()[1] for message in verdict.messages] == ["'total'", "'placed'"]
    with pytest.raises(errors.IncompatibleSchemaError, match=r"scale 2 to a decimal with scale 3.*NONE"):
        registry.register("a", order(3, "millis"))
    assert registry.versions("a") == [1]
    registry.set_compatibility("NONE", "a")
    assert registry.check("a", order(3, "millis")) and registry.register("a", order(3, "millis")).version == 2
    registry.set_compatibility(None, "a")
    assert registry.check("a", order(2, "millis")) and registry.register("a", order(2, "millis")).version == 1


def test_copies_and_rest_clients_may_change_the_meaning(cluster):
    for scale in (2, 3):
        schema = cluster.schemas.add("in-value", candidate_of(order(scale, "millis"), "AVRO", ()))
        total = Decimal("0.1")
        send(cluster, "in", serde.avro(schema.schema), {"total": total, "placed": None})
    app = Streams(cluster, "copy")
    app.stream("in", value="schema").to("out")
    app.run(stop_at_end=True)
    assert rows(cluster, "SELECT total FROM out") == [(total,)] * 2


def test_transitive_level_compares_the_meaning_with_every_version(registry):
    registry.set_compatibility("BACKWARD_TRANSITIVE", "a")
    for scale in (2, None):
        registry.register(
            "a", record(*[field("total", ["null", decimal(9, scale)], default=None)] * bool(scale))
        )
    with pytest.raises(errors.IncompatibleSchemaError, match="scale 2"):
        registry.register("a", record(field("total", ["null", decimal(9, 3)], default=None)))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("string", {"type": "string", "logicalType": "uuid"}),
        ({"type": "long", "logicalType": "timestamp-millis"}, "long"),
        ({"type": "string", "logicalType": "varchar"}, {"type": "string", "logicalType": "char"}),
        ([{"type": "int", "logicalType": "date"}, {"type": "long", "logicalType": "timestamp-millis"}],) * 2,
    ],
)
def test_change_that_keeps_the_meaning_is_accepted(registry, old, new):
    registry.register("a", record(field("x", old)))
    assert registry.register("a", record(field("x", new), field("y", "int", default=0))).version == 2


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("a", "{"), "not valid JSON"),
        (("a", ""), "text of a schema"),
        (("a", '"string"', "XML"), "schema type"),
        (("a", record(ID, ID)), "appears twice"),
        (("a", record(field("n", "int", default="x"))), "default of field 'n'"),
        (("a", '["int","int"]'), "repeats a type"),
        (("a", '"string"', "AVRO", ["money"]), "invalid references"),
        (("a", '{"type":"whole"}', "JSON"), "whole"),
        (("a", '{"$ref":"#"}', "JSON"), "refers to itself"),
        (("", '"string"'), "invalid subject"),
    ],
)
def test_invalid_arguments_are_rejected(cluster, arguments, message):
    with pytest.raises(errors.SchemaRegistryError, match=message):
        cluster.schemas.register(*arguments)
    assert cluster.topics == []


def test_libraries_are_imported_only_for_registered_data():
    program = """
import sys, streamlog
with streamlog.open(":memory:") as cluster:
    cluster.create_topic("a")
    with cluster.producer(value_serializer="json", key_serializer="int64") as producer:
        producer.send("a", {"n": 1}, 2**24)
    assert list(cluster.sql("SELECT n FROM a"))[0][0] == 1
    assert not [name for name in sys.modules if name.startswith("streamlog.schemas")]
    assert cluster.schemas.subjects() == []
assert not {"fastavro", "avro", "jsonschema", "google.protobuf", "waitress", "urllib3"} & set(sys.modules)
"""
    subprocess.run([sys.executable, "-c", program], check=True)
