"""Streams and Arrow compare keys by their values, or refuse keys that cannot be compared."""

import json
from datetime import UTC, date, datetime, time
from decimal import Decimal
from operator import add
from uuid import UUID

import pytest

from streamlog import Streams, col, serde
from streamlog.errors import ConfigError, SqlError
from tests.schemas.samples import ID, field, record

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


def test_computed_uuids_join_with_text_keys(cluster):
    keys = [UUID(int=number) for number in range(9)]
    write(cluster, "customers", "str", [(str(key), {}) for key in keys])
    write(cluster, "orders", "str", [("o", {"customer": str(key)}) for key in keys])
    app = Streams(cluster, "shop")
    orders = app.stream("orders", value="json").rekey(lambda order: UUID(order["customer"]))
    orders.join(app.table("customers", key="str", value="json")).to("pairs")
    app.run(stop_at_end=True)
    assert sorted(record.key.decode() for record in cluster.topic("pairs").read()) == list(map(str, keys))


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
    clicks.peek(lambda key, _: seen.append(key), with_key=True).group_by_key().count("n").to("out")
    app.run(stop_at_end=True)
    assert sorted(seen) == ["ann", "ann", "bob"]
    assert keys_in(cluster, "out", "schema") == {"ann", "bob"}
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


def test_copies_of_keys_with_different_fields_need_one_schema(cluster):
    new = record(ID, {"name": "region", "type": "string", "default": "eu"})
    write(cluster, "accounts", serde.avro(record(ID)), [({"id": 7}, 1)])
    write(cluster, "accounts", serde.avro(new), [({"id": 7, "region": "eu"}, 2)])

    def counts(name, format):
        app = Streams(cluster, name)
        accounts = app.stream("accounts", key=format, value="json")
        accounts.rekey(lambda key, _: key, "json", with_key=True).group_by_key().count("n")
        app.run(stop_at_end=True)
        return list(app.store("n").values())

    with pytest.raises(ConfigError, match="with the latest key schema"):
        counts("refused", "schema")
    assert counts("resolved", serde.avro(new)) == [2]


TYPED_KEYS = {
    "string": ("string", ["", "a", "7"]),
    "bytes": ("bytes", [b"", b"text", b"\xff\x01"]),
    "double": ("double", [1.0, 2.5]),
    "date": ({"type": "int", "logicalType": "date"}, [date(1, 1, 1), date(2026, 1, 2)]),
    "time": ({"type": "long", "logicalType": "time-micros"}, [time(0), time(1, 2, 3, 4)]),
    "timestamp": (
        {"type": "long", "logicalType": "timestamp-millis"},
        [datetime(2026, 1, 2, 3, 4, 5, 1000 * ms, UTC) for ms in (0, 5)],
    ),
    "decimal": (
        {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
        [Decimal("1.00"), Decimal("-7.25")],
    ),
}


@pytest.fixture(params=TYPED_KEYS)
def typed_keys(request, cluster):
    """Write customers with keys of one Avro type, and orders that refer to them. Return the format and the keys."""
    type, keys = TYPED_KEYS[request.param]
    format = serde.avro(json.dumps(type))
    write(cluster, "customers", format, [(key, {"name": number}) for number, key in enumerate(keys)])
    cluster.create_topic("orders", partitions=3)
    with cluster.producer(
        value_serializer=serde.avro(record({"name": "customer", "type": type}))
    ) as producer:
        for number, key in enumerate(keys):
            producer.send("orders", {"customer": key}, key=b"%d" % number, timestamp=2_000)
    return format, keys


@pytest.mark.filterwarnings("ignore:streamlog reads and writes the Avro schema")
def test_computed_keys_regain_the_type_of_a_schema(cluster, typed_keys):
    format, keys = typed_keys
    app, by_key, by_field = Streams(cluster, "shop"), [], []
    write(cluster, "copies", format, [(key, {"name": number}) for number, key in enumerate(keys)])
    orders = app.stream("orders", value="schema")
    customers = app.table("customers", key=format, value="json")
    copies = app.global_table("copies", key=format, value="json")
    orders.rekey(col.customer).join(customers, lambda _, found: found["name"]).peek(by_key.append)
    orders.join(copies, lambda _, found: found["name"], key=col.customer).peek(by_field.append)
    cluster.create_topic("rekeyed", partitions=2)
    orders.rekey(col.customer).to("rekeyed", key=format)
    app.run(stop_at_end=True)
    assert sorted(by_key) == sorted(by_field) == list(range(len(keys)))
    group = cluster.consumer_group("check", ["rekeyed"])
    with group.consumer(key_deserializer="schema", stop_at_end=True) as consumer:
        assert sorted(record.key for record in consumer) == sorted(keys)


@pytest.mark.parametrize(
    ("kind", "query"),
    [
        ("TABLE", "SELECT customer, COUNT(*) AS n FROM orders GROUP BY customer HAVING customer IS NOT NULL"),
        (
            "STREAM",
            "SELECT name FROM orders JOIN customers WITHIN 1 HOUR ON orders.customer = customers.rowkey",
        ),
    ],
)
@pytest.mark.filterwarnings("ignore:streamlog reads and writes the Avro schema")
def test_persistent_query_keeps_the_keys_of_an_undeclared_topic(cluster, typed_keys, kind, query):
    expected = sorted(map(tuple, cluster.sql(query)))
    cluster.sql(f"CREATE {kind} result AS {query}")
    rows = cluster.sql(f"SELECT {'*' if kind == 'TABLE' else 'name'} FROM result")
    assert (sorted(map(tuple, rows)), rows.warnings, len(expected)) == (expected, (), len(typed_keys[1]))


def test_sql_reads_the_dates_that_streams_has_grouped_by(cluster):
    write(cluster, "orders", "str", [("o", {"day": day}) for day in (1, 2, 2)])
    app = Streams(cluster, "shop")
    days = app.stream("orders", value="json").group_by(lambda order: date(2026, 1, order["day"]))
    days.count("n").map(lambda count: {"n": count}).to("daily")
    app.run(stop_at_end=True)
    cluster.sql("CREATE TABLE daily (day DATE PRIMARY KEY, n BIGINT)")
    assert sorted(map(tuple, cluster.sql("SELECT * FROM daily"))) == [
        (date(2026, 1, day), day) for day in (1, 2)
    ]


def test_delimited_keys_tell_an_empty_string_from_null(cluster):
    cluster.sql("CREATE STREAM s (a STRING, b STRING) WITH (partitions=2)")
    rows = [("", 'x,"y"'), (None, 'x,"y"'), ('x,"y"', ""), ('x,"y"', None)]
    for row in rows:
        cluster.sql("INSERT INTO s VALUES (?, ?)", *row)
    options = "WITH (key_format='DELIMITED', semantics='standard')"
    cluster.sql(f"CREATE TABLE t {options} AS SELECT a, b, COUNT(*) AS n FROM s GROUP BY a, b")
    assert set(map(tuple, cluster.sql("SELECT a, b FROM t"))) == set(rows)


def test_nans_are_one_group(cluster):
    cluster.create_topic("t", partitions=2)
    with cluster.producer(value_serializer=serde.avro(record({"name": "x", "type": "double"}))) as producer:
        for number in range(4):
            producer.send("t", {"x": float("nan")}, partition=number % 2)
    assert [tuple(row) for row in cluster.sql("SELECT COUNT(*), COUNT(DISTINCT x) FROM t GROUP BY x")] == [
        (4, 1)
    ]
    assert len(list(cluster.sql("SELECT DISTINCT x FROM t"))) == 1


def test_persistent_join_of_nested_types_that_differ_is_refused(cluster):
    cluster.sql("CREATE TABLE r (id STRUCT<a DOUBLE> PRIMARY KEY, m INT) WITH (partitions=2)")
    cluster.sql("CREATE STREAM l (x STRUCT<a INT>) WITH (partitions=2)")
    with pytest.raises(SqlError, match="CAST one of them"):
        cluster.sql("CREATE STREAM j AS SELECT m FROM l JOIN r ON l.x = r.id")


IN_PREFIX, IN_HEADER = serde.avro(str), serde.avro(str, id_in="header")
NAMES = ["ann", "bob", "eve", "joe"]


def named(cluster, app, topic, format):
    """Write one record for each name, and return the topic's stream."""
    write(cluster, topic, format, [(name, 1) for name in NAMES])
    return app.stream(topic, key=format, value="json")


def keys_in(cluster, topic, format):
    with cluster.consumer(key_deserializer=format, stop_at_end=True) as consumer:
        consumer.assign([partition.topic_partition for partition in cluster.topic(topic)])
        return {one.key for one in consumer}


@pytest.mark.parametrize(
    ("options", "formats"),
    [
        ("key_format='AVRO'", [serde.avro(record(field("id", type))) for type in ("int", "long")]),
        (
            "key_format='JSON'",
            [serde.Serde(lambda key, text=text: text % key["id"], bytes) for text in (b"%d", b" %d")],
        ),
    ],
)
def test_copy_of_a_table_has_the_latest_spelling_of_each_key(cluster, options, formats):
    cluster.create_topic("t", partitions=2)
    for version, format in enumerate(formats):
        with cluster.producer(key_serializer=format, value_serializer="json") as producer:
            for id in range(4):
                value = None if version and id > 1 else {"n": version}
                producer.send("t", value, {"id": id}, partition=(id + version) % 2, timestamp=1_000 + version)
    cluster.sql(f"CREATE TABLE t (id BIGINT PRIMARY KEY, n INT) WITH ({options})")
    cluster.sql("CREATE TABLE copied WITH (partitions=1) AS SELECT * FROM t")
    assert sorted(map(tuple, cluster.sql("SELECT * FROM copied"))) == [(0, 1), (1, 1)]


@pytest.mark.parametrize("kind", ["table", "global_table"])
@pytest.mark.parametrize("formats", [(IN_HEADER, IN_PREFIX), (IN_PREFIX, IN_HEADER)])
def test_join_of_ids_in_headers_and_prefixes_is_an_error_with_a_remedy(cluster, formats, kind):
    write(cluster, "customers", formats[0], [(name, 1) for name in NAMES])
    app = Streams(cluster, "rejected")
    named(cluster, app, "orders", formats[1]).join(getattr(app, kind)("customers", key="schema")).to("none")
    with pytest.raises(ConfigError, match=r"can never match.*in a header"):
        app.run(stop_at_end=True)
    app = Streams(cluster, "rekeyed")
    orders = app.stream("orders", key="schema").rekey(lambda key, _: key, "json", with_key=True)
    orders.join(getattr(app, kind)("customers", key="schema")).to("out")
    app.run(stop_at_end=True)
    assert keys_in(cluster, "out", "schema") == set(NAMES)


def test_ids_in_headers_and_prefixes_of_one_topic_are_rejected(cluster):
    app = Streams(cluster, "site")
    write(cluster, "clicks", IN_HEADER, [(name, 1) for name in NAMES])
    named(cluster, app, "clicks", IN_PREFIX).group_by_key().count().to("out")
    with pytest.raises(ConfigError, match="both in headers and in prefixes"):
        app.run(stop_at_end=True)
    assert "out" not in cluster.topics or not keys_in(cluster, "out", None)


def test_converted_keys_lose_the_header_of_their_schema(cluster):
    write(cluster, "customers", "str", [(name, 1) for name in NAMES])
    app = Streams(cluster, "shop")
    named(cluster, app, "orders", IN_HEADER).join(app.table("customers", key="str")).to("out")
    app.run(stop_at_end=True)
    found = [(one.key.decode(), one.headers) for part in cluster.topic("out") for one in part.read()]
    assert sorted(found) == [(name, ()) for name in NAMES]


@pytest.mark.parametrize(
    "formats", [("str", IN_HEADER), (IN_HEADER, "str"), (IN_PREFIX, "msgpack"), (IN_HEADER, IN_HEADER)]
)
def test_merge_and_cogroup_compare_keys_by_value(cluster, formats):
    app = Streams(cluster, "site")
    web, shop = named(cluster, app, "web", formats[0]), named(cluster, app, "shop", formats[1])
    web.merge(shop).group_by_key().count("merged").to("out")
    web.group_by_key().cogroup(add, (shop.group_by_key(), add), initial=int, store="cogrouped")
    web.merge(shop).to("unchanged")
    app.run(stop_at_end=True)
    assert (
        dict(app.store("merged").items()) == dict(app.store("cogrouped").items()) == dict.fromkeys(NAMES, 2)
    )
    assert keys_in(cluster, "out", formats[0]) == set(NAMES)
    assert keys_in(cluster, "unchanged", None) == keys_in(cluster, "web", None) | keys_in(
        cluster, "shop", None
    )


def test_merge_rejects_only_json_strings_mixed_with_text(cluster, caplog):
    app = Streams(cluster, "warned")
    named(cluster, app, "a", IN_HEADER).merge(named(cluster, app, "b", IN_PREFIX)).group_by_key().count()
    app.run(stop_at_end=True)
    assert "can never match" not in caplog.text
    app = Streams(cluster, "rejected")
    named(cluster, app, "c", "str").merge(named(cluster, app, "d", "json")).group_by_key().count()
    with pytest.raises(ConfigError, match="text in quotes"):
        app.run(stop_at_end=True)


def test_aggregated_keys_keep_the_header_of_their_schema(cluster):
    app = Streams(cluster, "site")
    named(cluster, app, "clicks", IN_HEADER).group_by_key().count().to("out")
    app.run(stop_at_end=True)
    read, written = (
        {(one.key, one.headers) for part in cluster.topic(name) for one in part.read()}
        for name in ("clicks", "out")
    )
    assert written == read and len(read) == len(NAMES)
