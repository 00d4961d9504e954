"""Scenarios that follow the advice about data with registered schemas."""

from dataclasses import dataclass
from decimal import Decimal

from streamlog import Streams, col, serde
from streamlog.testing import read_records
from tests.schemas.other_registries import Confluent
from tests.schemas.samples import ID, Order, field, proto, record
from tests.streams.remedies.applications import start_over
from tests.streams.remedies.shop import follows, quoted
from tests.streams.scenes import warned


@dataclass
class Sale:
    price: Decimal


def write(shop, value, key="a", keys="str", values="json"):
    shop.cluster.create_topic("t", partitions=2, exist_ok=True)
    with shop.cluster.producer(key_serializer=keys, value_serializer=values) as producer:
        producer.send("t", value, key=key, partition=0)


def count_keys(format, by_value):
    def build(app, _):
        rows = app.stream("t", key=format, value="json")
        rows = rows.rekey(lambda key, _: key, "json", with_key=True) if by_value else rows
        rows.group_by_key().count("n").to("out")

    return build


@follows("have the schema ids")
def two_key_schemas(shop):
    versions = [serde.avro(record(field("id", type))) for type in ("int", "long")]
    for keys in versions:
        write(shop, 1, {"id": 1}, keys)
    shop.error(shop.run, count_keys(versions[1], False))
    assert start_over(shop, count_keys(versions[1], True)) == {'{"id":1}': 2}


@follows("both in headers and in prefixes")
def ids_in_headers_and_prefixes(shop):
    formats = [serde.avro(int), serde.avro(int, id_in="header")]
    for keys in formats:
        write(shop, 1, 7, keys)
    shop.error(shop.run, count_keys(formats[0], False))
    assert start_over(shop, count_keys(formats[0], True)) == {"7": 2}


@follows("when the query was created, and cannot hold")
def column_widened(shop):
    create = "CREATE STREAM copy WITH (on_error='raise') AS SELECT n FROM t"
    write(shop, {"n": 1}, values=serde.avro(record(field("n", "int"))))
    shop.sql(f"{create}; SELECT * FROM copy")
    write(shop, {"n": 1.5}, values=serde.avro(record(field("n", "double"))))
    shop.error(shop.sql, "SELECT * FROM copy")
    assert [row.n for row in shop.sql(f"DROP STREAM copy DELETE TOPIC; {create}; SELECT * FROM copy")] == [
        1,
        1.5,
    ]


@follows("has other field numbers")
def fields_renumbered(shop):
    declare, insert = (
        "CREATE OR REPLACE STREAM t WITH (value_format='PROTOBUF', partitions=2)",
        "INSERT INTO t (n) VALUES (5)",
    )
    shop.cluster.schemas.register("t-value", proto("int64 n = 1;"), type="PROTOBUF")
    shop.sql(declare)
    shop.cluster.schemas.register("t-value", proto("int64 old = 1; int64 n = 2;"), type="PROTOBUF")
    shop.error(shop.sql, insert)
    assert [row.n for row in shop.sql(f"{declare}; {insert}; SELECT n FROM t")] == [5]


@follows()
def subject_denied(shop, caplog):
    def total():
        write(shop, {"id": 1}, values=serde.avro(record(ID), subject="orders"))
        app = Streams(shop.cluster, "shop")
        orders = app.stream("t", key="str", value=serde.avro(Order, subject="orders"))
        orders.group_by(col.id).reduce(lambda a, b: Order(a.id + b.id)).to_stream().to("out")
        app.run(stop_at_end=True)
        return shop.cluster.schemas.decode(read_records(shop.cluster, "out")[-1]).value["id"]

    with Confluent() as registry, registry.connect() as shop.cluster:
        registry.overrides["POST /subjects/shop-.*"] = 403, {"error_code": 40301}
        assert [total(), total()] == [1, 2]
        subject = quoted(caplog.text, r"because (\S+)")
        registry.overrides.clear()
        assert total() == 3 and subject in shop.cluster.schemas.subjects() and not warned()


@follows("To round it, use CAST")
def decimal_would_be_rounded(shop):
    cents = {"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": 2}
    write(shop, {"price": Decimal("1.00")}, values=serde.avro(record(field("price", cents))))
    shop.sql("CREATE STREAM t WITH (value_format='AVRO')")
    shop.sql("CREATE STREAM s (price DECIMAL(8, 3)); INSERT INTO s VALUES (1.236)")
    insert = "INSERT INTO t WITH (on_error='raise') SELECT {} FROM s; SELECT price FROM t"
    shop.error(shop.sql, insert.format("price"))
    shop.sql("TERMINATE ALL")
    rows = shop.sql(insert.format("CAST(price AS DECIMAL(8, 2)) AS price"))
    assert sorted(row.price for row in rows) == [Decimal("1.00"), Decimal("1.24")]
