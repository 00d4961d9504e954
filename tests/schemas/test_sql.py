"""SQL over registered data, and queries that write it."""

from datetime import UTC, date, datetime, time
from decimal import Decimal

import pytest

from streamlog import errors, serde
from tests.schemas.samples import (
    BIG,
    CITY,
    ID,
    Order,
    Sale,
    decimal,
    field,
    proto,
    read,
    record,
    records,
    rows,
    send,
)

FORMATS = ["AVRO", "PROTOBUF", "JSON_SR"]


def test_old_records_are_read_as_the_latest_version(cluster):
    def version(scale, unit, *more):
        placed = field("placed", {"type": "long", "logicalType": f"timestamp-{unit}"})
        return serde.avro(record(field("total", decimal(9, scale)), placed, *more))

    placed = datetime(2026, 1, 5, 10, tzinfo=UTC)
    old, new = (
        version(3, "millis", field("n", "long"), field("gone", "int")),
        version(2, "micros", {**ID, "aliases": ["n"]}, CITY),
    )
    cluster.schemas.set_compatibility("NONE")
    send(cluster, "orders", old, {"total": Decimal("0.105"), "placed": placed, "n": BIG, "gone": 1})
    send(cluster, "orders", new, {"total": Decimal("0.20"), "placed": placed, "id": 2, "city": "Turku"})
    assert list(cluster.sql("SELECT * FROM orders").columns) == ["total", "placed", "id", "city"]
    expected = [(Decimal("0.105"), placed, BIG, "Oulu"), (Decimal("0.2"), placed, 2, "Turku")]
    assert rows(cluster, "SELECT * FROM orders") == expected
    cluster.sql("CREATE STREAM copied WITH (value_format='AVRO') AS SELECT * FROM orders")
    assert rows(cluster, "SELECT * FROM copied") == expected
    table = cluster.topic("orders").to_arrow()
    assert str(table.schema.field("total").type) == "decimal128(10, 3)"
    assert table.select(["id", "placed"]).to_pylist() == [{"id": id, "placed": placed} for id in (BIG, 2)]
    assert cluster.topic("orders").arrow_batches().read_all().equals(table)


def test_protobuf_fields_are_matched_by_number(cluster):
    for body, value in (
        ("int32 id = 1;", {"id": 7}),
        ("uint64 serial = 1; string id = 2;", {"serial": 2**63}),
    ):
        cluster.schemas.register("a-value", proto(body), "PROTOBUF")
        send(cluster, "a", "schema", value)
    assert rows(cluster, "SELECT * FROM a") == [(7, ""), (2**63, "")]
    send(cluster, "sales", serde.protobuf(Sale), Sale(id=BIG, total={}, sold={"seconds": 60}), Sale())
    assert rows(cluster, "SELECT id, total->cents, sold FROM sales") == [
        *((BIG, 0, datetime(1970, 1, 1, 0, 1, tzinfo=UTC)), (0, None, None))
    ]


@pytest.mark.parametrize("format", FORMATS)
def test_every_type_and_null_round_trip(cluster, format):
    cluster.sql(
        "CREATE STREAM a (b BOOLEAN, i INT, l BIGINT, f DOUBLE, d DECIMAL(25, 2), s STRING, y BYTES, t1 DATE, t2 TIME, "
        't3 TIMESTAMP, r STRUCT<"from" INT, "order" ARRAY<STRING>, m MAP<STRING, DOUBLE>>) '
        f"WITH (value_format='{format}')"
    )
    moments = date(1969, 1, 2), time(3, 4, 5, 6), datetime(2026, 1, 2, 3, 4, 5, 6, UTC)
    nested = {"from": 1, "order": ["x"], "m": {"k": 0.5}}
    row = (False, 0, BIG, 0.1, Decimal("12345678901234567890123.45"), "é", b"\0\xff", *moments, nested)
    for values in (row, [None] * len(row)):
        cluster.sql(f"INSERT INTO a VALUES ({', '.join('?' * len(row))})", *values)
    cluster.sql(f"CREATE STREAM b WITH (value_format='{format}') AS SELECT * FROM a")
    assert rows(cluster, "SELECT * FROM b") == [row, (None,) * len(row)]
    cluster.sql("DROP STREAM b")
    cluster.sql(f"CREATE STREAM c WITH (kafka_topic='b', format='{format}')")
    cluster.sql("CREATE STREAM d AS SELECT * FROM b")
    in_ksqldb_dialect = (*row[:-2], row[-2].replace(tzinfo=None), nested)
    for name, expected in ("b", row), ("c", in_ksqldb_dialect), ("d", row):
        assert rows(cluster, f"SELECT * FROM {name}") == [expected, (None,) * len(row)], name


@pytest.mark.parametrize("format", FORMATS)
@pytest.mark.parametrize("keys", ["city", "city, id"])
def test_keys_have_their_own_subject(cluster, format, keys):
    send(cluster, "orders", serde.avro(Order), Order(1), Order(1), Order(2, "Turku"))
    cluster.sql(
        f"CREATE TABLE counts WITH (format='{format}') AS SELECT {keys}, COUNT(*) AS n FROM orders GROUP BY {keys}"
    )
    assert rows(cluster, "SELECT city, n FROM counts ORDER BY city") == [("Oulu", 2), ("Turku", 1)]
    key = records(cluster, "counts", key_deserializer="schema")[-1].key
    assert (key["city"] if isinstance(key, dict) else key) in ("Oulu", "Turku")
    cluster.sql(f"CREATE TABLE again WITH (kafka_topic='counts', format='{format}')")
    assert sorted(row[0] for row in rows(cluster, "SELECT * FROM again")) == ["Oulu", "Turku"]


def test_header_ids_are_read_and_not_inherited(cluster):
    options = {"key": "k", "key_serializer": serde.avro(str, id_in="header")}
    send(cluster, "orders", serde.avro(Order, id_in="header"), Order(0), **options)
    assert rows(cluster, "SELECT * FROM orders") == [("k", 0, "Oulu")]
    cluster.sql("CREATE STREAM ids WITH (value_format='PROTOBUF') AS SELECT id FROM orders")
    assert (rows(cluster, "SELECT id FROM ids"), read(cluster, "ids")) == ([(0,)], [{"id": 0}])


def test_insert_uses_the_schema_of_other_producers(cluster):
    send(cluster, "orders", serde.avro(Order), Order(1))
    cluster.sql("CREATE STREAM orders WITH (value_format='AVRO'); INSERT INTO orders (id) VALUES (2)")
    assert (read(cluster, "orders", serde.avro(Order)), cluster.schemas.versions("orders-value")) == (
        [Order(1), Order(2)],
        [1],
    )


def test_replaced_query_keeps_protobuf_numbers(cluster):
    send(cluster, "orders", serde.avro(Order), Order(1))
    cluster.sql("CREATE STREAM a WITH (value_format='PROTOBUF') AS SELECT id FROM orders")
    assert rows(cluster, "SELECT * FROM a") == [(1,)]
    cluster.sql("CREATE OR REPLACE STREAM a WITH (value_format='PROTOBUF') AS SELECT id, city FROM orders")
    send(cluster, "orders", serde.avro(Order), Order(2))
    assert rows(cluster, "SELECT * FROM a") == [(1, None), (2, "Oulu")]


def test_other_values_are_read_as_json_or_reported(cluster):
    send(cluster, "orders", serde.avro(Order), Order(1))
    send(cluster, "orders", None, b'{"id": 2}', b"\0\0\0\0\1\2", b"\0\0\0\0\x63\2", b"text", None)
    assert rows(cluster, "SELECT id FROM orders WHERE rowoffset < 2") == [(1,), (2,)]
    for offset in 2, 3, 4:
        with pytest.raises(errors.SqlError, match=f"at offset {offset} of orders.*cannot be decoded"):
            cluster.sql(f"SELECT id FROM orders WHERE rowoffset = {offset}")
    with pytest.raises(errors.DeserializationError, match="record 2 of orders-0"):
        cluster.topic("orders").to_arrow()


def test_json_topic_can_be_converted(cluster):
    send(cluster, "plain", "json", {"id": 1, "city": "Oulu", "extra": {"a": 1}})
    cluster.sql("CREATE STREAM typed WITH (value_format='AVRO') AS SELECT id, city FROM plain")
    assert (rows(cluster, "SELECT * FROM typed"), read(cluster, "typed")) == (
        [(1, "Oulu")],
        [{"id": 1, "city": "Oulu"}],
    )
    with pytest.raises(errors.SqlError, match=r"column 'extra'.*CAST"):
        cluster.sql("CREATE STREAM loose WITH (value_format='AVRO') AS SELECT extra FROM plain")


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("CREATE STREAM a WITH (value_format='AVRO')", "no schema for a-value"),
        ("CREATE STREAM orders WITH (value_format='PROTOBUF')", "is AVRO"),
        ("CREATE STREAM a WITH (value_format='AVRO') AS SELECT id AS \"my id\" FROM orders", "rename it"),
        ("CREATE STREAM taken WITH (value_format='AVRO') AS SELECT id FROM orders", "incompatible"),
    ],
)
def test_invalid_statements(cluster, statement, message):
    send(cluster, "orders", serde.avro(Order), Order(1))
    cluster.schemas.register("taken-value", '"string"')
    with pytest.raises(errors.SqlError, match=message):
        cluster.sql(statement)


def test_empty_topic_has_the_columns_of_its_subject(cluster):
    cluster.create_topic("orders")
    cluster.schemas.register("orders-value", record(ID, CITY))
    assert list(cluster.sql("SELECT * FROM orders").columns) == ["id", "city"]
    assert cluster.topic("orders").to_arrow().column_names[-2:] == ["id", "city"]
