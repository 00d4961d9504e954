"""Tests that schema ids keep their meaning in a trial, and that the user's registry is unchanged."""

from dataclasses import dataclass
from functools import partial

import pytest
from google.protobuf.type_pb2 import Type

import streamlog
from streamlog import Streams, serde
from streamlog.client.cluster.schemas import with_registry
from streamlog.errors import BenchmarkError
from streamlog.schemas.opening import remote_registry
from streamlog.testing import benchmark_pipeline
from tests.schemas.other_registries import Confluent

measure = partial(benchmark_pipeline, backlog=10, warmup=0, repeats=1, topic="orders")


@dataclass
class Order:
    id: int
    total: int


@dataclass
class Swapped:
    total: int
    id: int


ORDER, SWAPPED = Order(1, 1000), Swapped(7, 2)
WITH_REFERENCES = serde.protobuf(Type), Type(name="n", source_context={"file_name": "f"})


def fill(cluster, topic, format, value):
    cluster.create_topic(topic, 2, exist_ok=True)
    with cluster.producer(key_serializer=format, value_serializer=format) as producer:
        for partition in 0, 1:
            producer.send(topic, value, value, partition=partition)
    return cluster.topic(topic)


def fill_users(cluster):
    fill(cluster, "users", serde.avro(Swapped), SWAPPED)


def handled(topic, format):
    seen = []
    measure(seen.append, topic, key_deserializer=format, value_deserializer=format, setup=fill_users)
    return [(record.key, record.value) for record in seen]


@pytest.fixture
def source():
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        yield cluster


@pytest.mark.parametrize(
    ("format", "value"),
    [
        (serde.avro(Order), ORDER),
        (serde.avro(Order, id_in="header"), ORDER),
        (serde.json_schema(Order), ORDER),
        WITH_REFERENCES,
    ],
)
def test_handler_reads_with_the_schemas_of_the_source(source, format, value):
    topic = fill(source, "orders", format, value)
    source.schemas.delete("orders-key")
    assert handled(topic, format) == [(value, value)] * 10
    assert "users-value" not in source.schemas.subjects()


@pytest.mark.parametrize("is_listed", [True, False])
def test_remote_registry_is_only_read(source, is_listed, monkeypatch):
    format, value = WITH_REFERENCES
    with streamlog.open(":memory:") as client:
        with_registry(client, remote_registry({"schema_registry_url": source.schemas.listen(port=0).url}))
        if not is_listed:
            monkeypatch.setattr(client.schemas, "subjects", lambda deleted: [])
        assert handled(fill(client, "orders", format, value), format) == [(value, value)] * 10
    assert "users-value" not in source.schemas.subjects()


def test_id_that_the_source_lacks_is_not_given_to_another_schema(source):
    topic = fill(source, "orders", None, b"\0\0\0\0\1\2\4")
    with pytest.raises(BenchmarkError, match="no schema with the id 1"):
        handled(topic, serde.avro(Order))


def test_application_reads_a_topic_of_another_cluster(source):
    seen = []
    with streamlog.open(":memory:") as own:
        fill_users(own)
        app = Streams(own, "app")
        app.stream("orders", value=serde.avro(Order)).filter(seen.append).to("out")
        measure(app, fill(source, "orders", serde.avro(Order), ORDER))
    assert seen == [ORDER] * 10


@pytest.mark.parametrize("from_topic", [True, False])
def test_application_joins_a_table_from_setup_and_keeps_no_id_of_the_trial(source, from_topic):
    topic, format, seen = fill(source, "orders", serde.avro(Order), ORDER), serde.avro(Swapped), []
    record = next(iter(topic[0].read()))
    app = Streams(source, "app")
    users = app.global_table("users", key=format, value=format)
    orders = app.stream("orders", value=serde.avro(Order))
    joined = orders.join(
        users, lambda *pair: seen.append(pair) or pair[1], key=lambda _: {"total": 7, "id": 2}
    )
    joined.to("out", value=format)
    measure(app, topic if from_topic else lambda _: record, setup=fill_users, repeats=2)
    assert seen == [(ORDER, SWAPPED)] * 20
    assert source.schemas.subjects() == ["orders-key", "orders-value"]
    fill_users(source)
    app.run(stop_at_end=True)
    written = [source.schemas.decode(output).value for part in source.topic("out") for output in part.read()]
    assert written == [{"total": 7, "id": 2}] * 2


def test_store_view_encodes_keys_for_the_current_cluster(source):
    app, format, seen = Streams(source, "app"), serde.avro(Swapped), []
    app.table("users", key=format, value=format)
    users = app.store("users")
    app.stream("orders").filter(lambda _: seen.append(users.get({"total": 7, "id": 2}))).to("out")
    measure(app, str, setup=fill_users)
    fill_users(source)
    source.create_topic("orders", 2)
    app.run(stop_at_end=True)
    assert [*seen, users.get({"total": 7, "id": 2})] == [SWAPPED] * 11


@pytest.mark.parametrize(("path", "subject"), [("/contexts/.staging", None), ("", ":.staging:orders")])
def test_ids_keep_their_context(path, subject):
    format = serde.avro(Order, subject=subject)
    with Confluent() as registry, registry.connect(path) as cluster:
        fill_users(registry.cluster("."))
        assert handled(fill(cluster, "orders", format, ORDER), format) == [(ORDER, ORDER)] * 10
