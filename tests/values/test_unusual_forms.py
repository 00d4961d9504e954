"""Values in a less common form keep their meaning, or cause a warning."""

from dataclasses import dataclass
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum
from pathlib import PurePath
from uuid import UUID

import pytest

import streamlog
from streamlog import Streams, col, serde
from streamlog.connectors.databases import column_values
from streamlog.sql.persistent import planner
from streamlog.testing import TopologyDriver
from streamlog.values.times import date_of
from tests.schemas.samples import field, record, rows

EAST = timezone(timedelta(hours=2))
AT = datetime(2024, 1, 1, 8, tzinfo=timezone.utc)
Color = Enum("Color", {"RED": "red"})


@dataclass
class Order:
    price: Decimal


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as opened:
        opened.create_topic("t", partitions=2)
        yield opened


def send(cluster, serializer, *values):
    with cluster.producer(value_serializer=serializer) as producer:
        for value in values:
            producer.send("t", value, b"k")


def values_in(cluster, topic):
    return [found.value for partition in cluster.topic(topic) for found in partition.read()]


@pytest.mark.parametrize("condition", [col.n > 0, lambda value: value.pop("n") > 0])
def test_table_filter_keeps_the_bytes_of_its_rows(cluster, condition):
    kept = b'{"n": 1, "p": 0.12345678901234567890123}'
    for value in (kept, b'{"n": 0}'):
        send(cluster, None, value)
        app = Streams(cluster, "app")
        app.table("t", value="json").filter(condition).filter(col.n < 2).to("out")
        app.run(stop_at_end=True)
    assert values_in(cluster, "out") == [kept, None]


@pytest.mark.parametrize(("format", "warnings"), [("schema", 1), (serde.json_schema(Order), 0)])
def test_streams_warns_about_decimals_that_it_reads_as_text(cluster, caplog, format, warnings):
    send(cluster, serde.json_schema(Order), Order(Decimal("9.50")))
    app = Streams(cluster, "app")
    app.stream("t", value=format).map(col.price * 3).to("out")
    app.run(stop_at_end=True)
    assert caplog.text.count("whose decimals are strings") == warnings


@pytest.mark.parametrize(
    ("type", "value"),
    [
        ("STRING", UUID(int=7)),
        ("STRING", Color.RED),
        ("ARRAY<STRING>", (UUID(int=7),)),
        ("BYTES", bytearray(b"a")),
        ("TIME", time(10, tzinfo=EAST)),
    ],
)
def test_parameter_matches_the_row_that_it_inserted(cluster, type, value):
    cluster.sql(f"CREATE STREAM s (x {type}) WITH (partitions=2)")
    cluster.sql("INSERT INTO s VALUES (?)", value)
    found = cluster.sql("SELECT 1 FROM s WHERE x = ? AND x IN (?)", value, value)
    assert (len(list(found)), found.warnings) == (1, ())


def test_parameter_without_a_sql_type_causes_a_warning(cluster):
    assert "has no SQL type" in str(cluster.sql("SELECT 'a' = ?", PurePath("a")).warnings)


@pytest.mark.parametrize("zone", ["+02:00", "-05:00", "Z"])
def test_date_with_a_zone_keeps_its_day(cluster, zone):
    text, day = f"2024-03-01{zone}", date(2024, 3, 1)
    assert date_of(text) == column_values._date(text) == day
    send(cluster, "json", {"d": text})
    cluster.sql("CREATE STREAM s (d DATE) WITH (kafka_topic='t')")
    assert rows(cluster, f"SELECT d FROM s WHERE d = '{text}'") == [(day,)]
    query = "SELECT CAST(d AS DATE), DATE(d), DAY(d), EXTRACT(MONTH FROM d), FORMAT_DATE(d, 'd') FROM t"
    assert rows(cluster, query) == [(day, day, 1, 3, "1")]


@pytest.mark.parametrize(
    ("call", "hour"),
    [
        ("PARSE_TIMESTAMP('01:00 PM', 'HH:mm a')", None),
        ("PARSE_TIMESTAMP('13:00 AM', 'kk:mm a')", None),
        ("PARSE_TIMESTAMP('13:00 PM', 'HH:mm a')", 13),
        ("PARSE_TIMESTAMP('12:00 AM', 'hh:mm a')", 0),
        ("PARSE_TIMESTAMP('5 6', 'd D')", None),
        ("STRPTIME('01:00 PM', '%H:%M %p')", None),
        ("STRPTIME('01:00 pm', '%I:%M %p')", 13),
    ],
)
def test_contradictory_fields_give_null(cluster, call, hour):
    found = cluster.sql(f"SELECT HOUR({call})")
    assert ([tuple(row) for row in found], bool(found.warnings)) == ([(hour,)], hour is None)


@pytest.mark.parametrize("is_each_a_batch", [False, True])
@pytest.mark.parametrize("keys", [(AT, AT.astimezone(EAST)), ((1, AT.astimezone(EAST)), (1, AT)), (1, True)])
def test_groups_do_not_depend_on_batches(caplog, keys, is_each_a_batch):
    app = Streams(":memory:", "app")
    app.stream("t", value="json").group_by(keys.__getitem__).count("n")
    with TopologyDriver(app, partitions={"t": 2}) as driver:
        for index in (0, 1):
            driver.send("t", index, key="k", run=is_each_a_batch)
        driver.run()
        assert [count for _, count in driver.store("n").items()] == [1, 1]
    assert caplog.text.count("different keys") == 1


@pytest.mark.parametrize("step", ["rekey", "distinct", "foreign", "global"])
@pytest.mark.parametrize(("key", "warnings"), [(AT.astimezone(EAST), 1), ([-0.0], 1), ((AT, 0.0), 0)])
def test_step_warns_about_an_offset_or_a_negative_zero(cluster, caplog, step, key, warnings):
    cluster.create_topic("r", partitions=2)
    send(cluster, "json", 1)
    app = Streams(cluster, "app")
    if step == "foreign":
        app.table("t", value="json").join(app.table("r", value="json"), on=lambda _: key).to("out")
    elif step == "global":
        app.stream("t", value="json").join(app.global_table("r", value="json"), key=lambda _: key).to("out")
    elif step == "distinct":
        app.stream("t", value="json").distinct(lambda _: key, within="1h").to("out")
    else:
        app.stream("t", value="json").rekey(lambda _: key).to("out")
    app.run(stop_at_end=True)
    assert caplog.text.count("different keys") == warnings


def test_bytes_differ_from_their_base64_in_a_pull_query(cluster):
    union = ["string", "bytes"]
    schema = serde.avro(record(field("u", union), field("a", {"type": "array", "items": union})))
    send(cluster, schema, *({"u": value, "a": [value]} for value in (b"a", "YQ==")))
    assert set(rows(cluster, "SELECT u, COUNT(*) FROM t GROUP BY u")) == {(b"a", 1), ("YQ==", 1)}
    assert rows(cluster, "SELECT COUNT(DISTINCT u), COUNT(DISTINCT a) FROM t") == [(2, 2)]
    assert rows(cluster, "SELECT COUNT(*) FROM t x JOIN t y ON x.u = y.u") == [(2,)]


@pytest.mark.parametrize(("semantics", "counts"), [(5, [(1,), (1,)]), (6, [(2,)])])
@pytest.mark.parametrize(
    ("type", "nested"), [("ARRAY<DOUBLE>", lambda x: [x]), ("STRUCT<a DOUBLE>", lambda x: {"a": x})]
)
def test_nested_zeros_are_one_key_in_a_new_query(cluster, monkeypatch, type, nested, semantics, counts):
    monkeypatch.setattr(planner, "SEMANTICS", semantics)
    cluster.sql(f"CREATE STREAM s (x {type}) WITH (kafka_topic='t')")
    cluster.sql("CREATE TABLE g AS SELECT x, COUNT(*) AS n FROM s GROUP BY x")
    for zero in (0.0, -0.0):
        send(cluster, "json", {"x": nested(zero)})
        found = cluster.sql("SELECT n FROM g")
    assert ([tuple(row) for row in found], "-0.0" in str(found.warnings)) == (counts, semantics == 5)
