"""Streams and Arrow compare keys by their values, or refuse keys that cannot be compared."""

from uuid import UUID

import pytest

from streamlog import Streams, col, serde
from streamlog.errors import ConfigError
from tests.schemas.samples import ID, record

NUMBERS = [7, 55, 12345678, 2**63 - 1]
FORMATS = {"int64": "int64", "msgpack": "msgpack", "json": "json", "avro": serde.avro(int)}


def write(cluster, topic, key_format, rows):
    cluster.create_topic(topic, partitions=3, exist_ok=True)
    with cluster.producer(key_serializer=key_format, value_serializer="json") as producer:
        for key, value in rows:
            producer.send(topic, value, key=key, timestamp=1_000 if topic == "customers" else 2_000)


def joined(app, how, format):
    def name(order, customer):
        return customer["name"]

    if how == "global":
        customers = app.global_table("customers", key=format, value="json")
        return app.stream("orders", value="json").join(customers, name, key=col.customer)
    if how == "stream":
        customers = app.stream("customers", key=format, value="json")
        return app.stream("orders", value="json").rekey(col.customer).join(customers, name, within="1h")
    customers = app.table("customers", key=format, value="json")
    if how == "rekeyed":
        return app.stream("orders", value="json").rekey(col.customer).join(customers, name)
    orders = app.table("orders", key="str", value="json")
    return orders.join(customers, name, on=col.customer if how == "foreign" else None).to_stream()


@pytest.mark.parametrize("how", ["rekeyed", "global", "stream", "tables", "foreign"])
@pytest.mark.parametrize("format", FORMATS.values(), ids=FORMATS)
def test_join_matches_equal_keys_of_different_formats(cluster, format, how):
    write(cluster, "customers", format, [(number, {"name": f"c{number}"}) for number in NUMBERS])
    write(cluster, "orders", "str", [(str(number), {"customer": number}) for number in NUMBERS])
    app, found = Streams(cluster, "shop"), []
    joined(app, how, format).peek(found.append).to("names")
    app.run(stop_at_end=True)
    assert sorted(found) == sorted(f"c{number}" for number in NUMBERS)


def test_join_of_keys_that_are_never_equal_is_an_error(cluster):
    keys = [UUID(int=number) for number in range(9)]
    write(cluster, "customers", "str", [(str(key), {}) for key in keys])
    write(cluster, "orders", "str", [("o", {"customer": str(key)}) for key in keys])
    app = Streams(cluster, "shop")
    orders = app.stream("orders", value="json").rekey(lambda order: UUID(order["customer"]))
    orders.join(app.table("customers", key="str", value="json")).to("pairs")
    with pytest.raises(ConfigError, match=r"can never match.*text in quotes"):
        app.run(stop_at_end=True)


@pytest.mark.parametrize("format", FORMATS.values(), ids=FORMATS)
def test_computed_keys_are_read_back_in_any_format(cluster, format):
    write(cluster, "orders", "str", [(f"o{number}", {"customer": number}) for number in NUMBERS])
    app = Streams(cluster, "shop")
    app.stream("orders", value="json").group_by(col.customer, format=format).count("n")
    app.run(stop_at_end=True)
    assert (sorted(app.store("n")), app.store("n")[55]) == (NUMBERS, 1)


@pytest.mark.parametrize("id_in", ["prefix", "header"])
def test_registered_keys_are_read_by_steps_and_stores(cluster, id_in):
    write(cluster, "clicks", serde.avro(str, id_in=id_in), [("ann", 1), ("bob", 1), ("ann", 1)])
    app, seen = Streams(cluster, "site"), []
    clicks = app.stream("clicks", key="schema", value="json")
    clicks.peek(lambda key, _: seen.append(key), with_key=True).group_by_key().count("n")
    app.run(stop_at_end=True)
    assert sorted(seen) == ["ann", "ann", "bob"]
    assert (dict(app.store("n").items()), app.store("n")["ann"]) == ({"ann": 2, "bob": 1}, 2)


@pytest.fixture
def two_versions(cluster):
    for number, schema in enumerate((record(ID), record(ID, doc="The account."))):
        cluster.create_topic("accounts", partitions=2, exist_ok=True)
        with cluster.producer(key_serializer=serde.avro(schema), value_serializer="json") as producer:
            producer.send("accounts", {"balance": number}, key={"id": 7}, timestamp=1_000 + number)


def test_key_with_two_schema_ids_is_refused_with_a_remedy_that_works(cluster, two_versions):
    app = Streams(cluster, "refused")
    app.stream("accounts", key="schema", value="json").group_by_key().count("n")
    with pytest.raises(ConfigError, match="schema ids 1 and 2"):
        app.run(stop_at_end=True)
    app = Streams(cluster, "rekeyed")
    accounts = app.stream("accounts", key="schema", value="json")
    accounts.rekey(lambda key, _: key, "json", with_key=True).group_by_key().count("n")
    app.run(stop_at_end=True)
    assert list(app.store("n").items()) == [({"id": 7}, 2)]


def test_arrow_has_one_latest_row_for_a_key_with_two_schema_ids(cluster, two_versions):
    assert cluster.topic("accounts").to_arrow(latest=True)["balance"].to_pylist() == [1]
