"""The schemas that an output topic gets from the records that are copied to it."""

import pytest

from streamlog import Streams, col, errors, serde
from tests.schemas.other_registries import Confluent
from tests.schemas.samples import CITY, ID, Order, field, record

OLD, NEW = record(ID), record(ID, CITY)


def write(cluster, format):
    if "in" not in cluster.topics:
        cluster.create_topic("in", partitions=2)
    with cluster.producer(key_serializer=format, value_serializer=format) as producer:
        for partition in (0, 1):
            producer.send("in", {"id": 1}, key={"id": 1}, partition=partition)


def copy(cluster, format="schema"):
    app = Streams(cluster, "shop")
    app.stream("in", key=format, value=format).filter(col.id == 1).to("out")
    app.run(stop_at_end=True)


def output(cluster, key=False, topic="out"):
    found = [one for partition in cluster.topic(topic) for one in partition.read()]
    return [cluster.schemas.decode(one, key=key).value for one in found]


@pytest.fixture
def remote():
    with Confluent() as mock, mock.connect() as cluster:
        cluster.schemas.register("other", record(field("wrong", "long")))
        yield cluster


@pytest.mark.parametrize("subject", [None, "shop.Order"])
@pytest.mark.parametrize("runs", [[[OLD, NEW]], [[OLD], [NEW]], [[NEW], [OLD]]])
def test_versions_keep_their_order_whatever_their_ids(cluster, runs, subject):
    newest = cluster.schemas.register("dev-value", NEW)
    for name in [subject] if subject else ["in-key", "in-value"]:
        cluster.schemas.register(name, OLD)
    for schemas in runs:
        for schema in schemas:
            write(cluster, serde.avro(schema, subject=subject))
        copy(cluster)
    assert cluster.schemas.get("out-key").id == cluster.schemas.get("out-value").id == newest.id


def test_ids_of_another_context_are_replaced(remote):
    remote.schemas.register(":.staging:orders", OLD)
    for schema in (NEW, OLD):
        write(remote, serde.avro(schema, subject=":.staging:orders"))
        copy(remote, serde.avro(OLD, subject=":.staging:orders"))
    expected = [{"id": 1}] * 2 + [{"id": 1, "city": CITY["default"]}] * 2
    assert sorted(output(remote), key=len) == sorted(output(remote, key=True), key=len) == expected
    assert "city" in remote.schemas.get("out-value").schema


def test_references_keep_their_context(remote):
    remote.schemas.register(":.staging:money", record(ID, name="Money"))
    priced = record(field("price", "shop.Money"))
    schema = remote.schemas.register(":.staging:a", priced, references=[("shop.Money", "money", 1)])
    assert remote.schemas.references(schema) == (("shop.Money", ":.staging:money", 1),)


def test_deleted_version_of_the_input_stays_deleted(cluster):
    for schema in (OLD, NEW):
        write(cluster, serde.avro(schema, subject="orders"))
    cluster.schemas.delete("orders", 2)
    copy(cluster, serde.avro(OLD, subject="orders"))
    assert (cluster.schemas.versions("orders"), cluster.schemas.versions("out-value")) == ([1], [1, 2])


@pytest.mark.parametrize("subject", ["orders", ":.staging:orders"])
def test_state_and_repartitioning_leave_the_subject_of_the_input(remote, subject):
    for _ in range(2):
        write(remote, serde.avro(OLD, subject=subject))
        app = Streams(remote, "shop")
        orders = app.stream("in", key="bytes", value=serde.avro(Order, subject=subject))
        orders.group_by(col.city).reduce(lambda one, other: Order(one.id + other.id)).to_stream().to("out")
        app.run(stop_at_end=True)
    assert (output(remote)[-1]["id"], remote.schemas.versions(subject)) == (4, [1])


def test_several_event_types_are_copied(remote, caplog):
    for name in ("Placed", "Paid"):
        write(remote, serde.avro(record(ID, name=name), subject=name))
    copy(remote)
    assert output(remote) == [{"id": 1}] * 4
    assert "[mixed-event-types]" in caplog.text


def test_schema_of_the_output_is_enforced(cluster):
    cluster.schemas.register("out-value", '"string"')
    write(cluster, serde.avro(OLD, subject="shop.Order"))
    with pytest.raises(errors.IncompatibleSchemaError):
        copy(cluster)


def test_keys_that_are_merged_from_two_contexts_are_rejected(remote):
    write(remote, format := serde.avro(OLD, subject=":.staging:orders"))
    remote.create_topic("more", partitions=2)
    app = Streams(remote, "shop")
    app.stream("in", key=format, value=format).merge(app.stream("more", key=serde.avro(OLD))).to("out")
    with pytest.raises(errors.ConfigError, match="several contexts"):
        app.run(stop_at_end=True)


@pytest.mark.parametrize(("method", "code"), [(".*", 40101), (".*", 40301), ("POST", 40301), ("POST", 42205)])
def test_input_with_a_subject_needs_no_other_subject(method, code, caplog):
    with Confluent() as mock, mock.connect() as cluster:
        mock.overrides[f"{method} /subjects/(out|shop|sums)-.*"] = code // 100, {"error_code": code}
        write(cluster, serde.avro(OLD, subject="orders"))
        cluster.create_topic("other", partitions=2)
        with cluster.producer(value_serializer=(format := serde.avro(Order, subject="orders"))) as producer:
            producer.send("other", Order(1))
        app = Streams(cluster, "shop")
        orders = app.stream("in", key=format, value=format)
        orders.to("out")
        orders.group_by(col.id).reduce(lambda a, b: Order(a.id + b.id)).to_stream().to("sums")
        app.run(stop_at_end=True)
        assert output(cluster) == output(cluster, key=True) == [{"id": 1}] * 2
        assert output(cluster, topic="sums")[-1]["id"] == 2
        assert (cluster.schemas.subjects(), cluster.schemas.versions("orders")) == (["orders"], [1, 2])
    assert "subject 'out-value': the schema 1 is not added" in caplog.text


@pytest.mark.parametrize("subject", [None, ":.staging:orders"])
def test_denied_subject_is_an_error_if_the_output_needs_it(subject):
    with Confluent() as mock, mock.connect() as cluster:
        mock.overrides["POST /subjects/out-.*/versions"] = 403, {}
        write(cluster, format := serde.avro(OLD, subject=subject))
        with pytest.raises(errors.SchemaRegistryError, match="403"):
            copy(cluster, format)
