"""SQL writes a declared topic as its class."""

from dataclasses import dataclass, make_dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from typing import TypedDict
from uuid import UUID

import pytest

import streamlog
from streamlog import connectors, pitfalls, serde
from streamlog.errors import SqlError, StreamlogError
from tests.support.backend_kinds import committed

AT = datetime(2026, 1, 1, 12, tzinfo=timezone(timedelta(hours=2)))


@dataclass
class Sale:
    shop: str
    n: int
    cost: Decimal
    at: datetime
    note: str | None = "none"


@dataclass
class Summary:
    shop: str
    mean: float


@dataclass(frozen=True)
class Place:
    shop: str
    n: int


class Sparse(TypedDict, total=False):
    n: int
    note: str


SALES = {
    key: Sale("x", n, Decimal(cost), AT, note)
    for key, n, cost, note in [("a", 1, "1.00", "hi"), ("b", 2, "1.00", None), ("c", 3, "2.00", "ho")]
}
Note = make_dataclass("Note", [("note", str)])


@pytest.fixture
def cluster():
    pitfalls.take()
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        for key, sale in SALES.items():
            cluster.declare_topic("sales", key=str, value=Sale).write(sale, key)
        yield cluster
    assert pitfalls.take() == []


def run(cluster, statement, key=str, **options):
    """Run a statement, and return the latest value of each key in the topic `t`."""
    topic = cluster.declare_topic("t", key=key, **options)
    cluster.sql(statement)
    cluster.sql.run(stop_at_end=True)
    return {record.key: record.value for record in topic.read()}


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO t SELECT note, at, cost, n AS N, shop FROM sales",
        "INSERT INTO T SELECT shop, n * 1.0, cost + 0, at, note FROM sales",
        "CREATE STREAM t; INSERT INTO t SELECT * FROM sales",
        "CREATE STREAM t AS SELECT * FROM sales",
    ],
)
@pytest.mark.parametrize("value", [Sale, serde.msgpack(Sale)], ids=["json", "msgpack"])
def test_copy_is_read_by_the_class_and_by_sql(cluster, statement, value):
    assert run(cluster, statement, value=value) == SALES
    assert tuple(cluster.sql("SELECT SUM(cost), MAX(at) FROM t")[0]) == (4, AT)


@pytest.mark.parametrize(
    ("value", "rows"),
    [(Sparse, [{"n": 1}, {"note": "a"}]), (Summary | Place, [Summary("x", 1.5), Place("y", 2)])],
)
def test_copy_of_rows_that_lack_some_columns(cluster, value, rows):
    for key, row in enumerate(rows):
        cluster.declare_topic("s", key=int, value=value).write(row, key)
    assert run(cluster, "INSERT INTO t SELECT * FROM s", int, value=value) == dict(enumerate(rows))


@pytest.mark.parametrize("source", ["sales", "(SELECT * FROM sales)"])
@pytest.mark.parametrize("key", [str, "json"])
def test_grouping_column_is_a_field_too(cluster, source, key):
    statement = f"CREATE OR REPLACE TABLE t AS SELECT shop, AVG(cost) AS mean FROM {source} GROUP BY shop;"
    assert run(cluster, statement * 2, key, value=Summary, table=True) == {"x": Summary("x", 4 / 3)}
    assert [row.shop for row in cluster.sql("SELECT * FROM t")] == ["x"]


@pytest.mark.parametrize(("key", "by", "first"), [("int64", "n", 1), (Place, "shop, n", Place("x", 1))])
@pytest.mark.parametrize("value", [int, "int64"])
def test_keys_and_counts_have_the_declared_formats(cluster, key, by, first, value):
    statement = f"CREATE TABLE t AS SELECT {by}, COUNT(*) AS total FROM sales WHERE n = 1 GROUP BY {by}"
    assert run(cluster, statement, key, value=value, table=True) == {first: 1}
    assert list(map(tuple, cluster.sql("SELECT n, total FROM t"))) == [(1, 1)]


def test_nested_query_keeps_its_key_out_of_a_single_value(cluster):
    statement = "CREATE TABLE t AS SELECT shop, COUNT(*) AS n FROM (SELECT * FROM sales) GROUP BY shop"
    assert run(cluster, statement, value=int, table=True) == {"x": 3}


@pytest.mark.parametrize(
    ("place", "by", "message"),
    [
        ("STRUCT(n := n)", "n", "field 'place': it has no column 'shop'"),
        ("STRUCT(shop := shop, n := at)", "n", "field 'place.n': expected integer"),
        ("STRUCT(shop := shop, n := n)", "at", "key: expected integer, got a column of type timestamp"),
        ("STRUCT(shop := shop, n := n)", "shop, n", "The query's key is shop, n"),
    ],
)
def test_nested_field_or_key_that_never_fits_is_rejected(cluster, place, by, message):
    statement = f"CREATE TABLE t AS SELECT {by}, LATEST_BY_OFFSET({place}) AS place FROM sales GROUP BY {by}"
    with pytest.raises(SqlError, match=message):
        run(cluster, statement, int, value=make_dataclass("Row", [("place", Place)]), table=True)


def test_insert_from_a_table_deletes_rows(cluster):
    source = cluster.declare_topic("s", key=str, value=Place, table=True)
    source.write(Place("x", 1), "a")
    assert run(cluster, "INSERT INTO t SELECT * FROM s WHERE n = 1", value=Place, table=True) == {
        "a": Place("x", 1)
    }
    source.write(Place("x", 2), "a")
    assert list(cluster.sql("SELECT * FROM t")) == []


def test_sink_runs_the_insert_query_and_gets_defaults(cluster, tmp_path):
    topic = cluster.declare_topic("t", value=Sale)
    cluster.sql("INSERT INTO t SELECT shop, n, cost, at FROM sales")
    cluster.sql.stop()
    cluster.declare_topic("sales", key=str, value=Sale).write(SALES["a"], "d")
    with connectors.Worker(cluster) as worker:
        worker.sink("copy", connectors.file(tmp_path / "t.csv", format="csv"), [topic])
        worker.run(stop_at_end=True)
    assert (tmp_path / "t.csv").read_text().count("none") == 4


def test_insert_values(cluster):
    topic = cluster.declare_topic("t", key=int, value=Sale, table=True)
    cluster.sql("INSERT INTO t VALUES (1, 'x', 3.0, 9.50, '2026-01-01 12:00:00+02:00', NULL)")
    cluster.sql("INSERT INTO t (at, cost, n, shop, key) VALUES (?, 1, 2, 'y', 2)", AT)
    for row, message in [
        ("3, 'x', 4.5, 1, '2026-01-01', NULL", r"topic 't'.*field 'n'.*4\.5"),
        ("'k', 'x', 4, 1, '2026-01-01', NULL", "topic 't' cannot hold this key"),
        ("'x', 4, 1, '2026-01-01', NULL", "needs the column key"),
    ]:
        with pytest.raises(SqlError, match=message):
            cluster.sql(f"INSERT INTO t VALUES ({row})")
    rows = {record.key: record.value for record in topic.read()}
    assert rows == {1: Sale("x", 3, Decimal("9.50"), AT, None), 2: Sale("y", 2, Decimal(1), AT)}
    assert str(rows[1].cost) == "9.50"


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("CREATE STREAM t AS SELECT shop FROM sales", "no column 'n'"),
        ("CREATE STREAM t AS SELECT shop, at AS n FROM sales", "field 'n': expected integer"),
        ("CREATE STREAM t WITH (value_format='DELIMITED') AS SELECT shop, n FROM sales", "values as json"),
        (
            "CREATE TABLE t AS SELECT shop, COUNT(*) n FROM sales WINDOW SESSION (1 HOUR) GROUP BY shop",
            "key=str",
        ),
        ("INSERT INTO t SELECT shop FROM sales", "no column 'n'"),
        ("INSERT INTO t SELECT n, note FROM sales", "has the columns key, shop, n, not n, note"),
    ],
)
def test_query_that_can_never_fit_is_rejected(cluster, statement, message):
    with pytest.raises(SqlError, match=message):
        run(cluster, statement, int, value=Place)
    assert list(cluster.sql("SHOW QUERIES")) == []


def test_topic_with_a_schema_needs_its_format(cluster):
    statement = "CREATE STREAM t {} AS SELECT shop, n FROM sales WHERE n = 1"
    with pytest.raises(SqlError, match="value_format='AVRO'"):
        run(cluster, statement.format(""), value=serde.avro(Place))
    assert run(cluster, statement.format("WITH (value_format='AVRO')"), value=serde.avro(Place)) == {
        "a": Place("x", 1)
    }


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO t SELECT note FROM sales",
        "CREATE TABLE t AS SELECT key, MAX(note) AS note FROM sales GROUP BY key",
    ],
)
def test_misfit_is_a_dead_letter_until_the_class_is_wider(cluster, statement):
    assert run(cluster, statement, value=Note) == {"a": Note("hi"), "c": Note("ho")}
    (query,) = cluster.sql("SHOW QUERIES")
    assert [record.key for record in committed(cluster, f"{query.name}-dead-letters")] == [b"b"]
    cluster.sql("RESUME ALL")
    topic = cluster.declare_topic("t", key=str, value=make_dataclass("Note", [("note", str | None)]))
    cluster.declare_topic("sales", key=str, value=Sale).write(SALES["b"], "d")
    assert "field 'note'" in str(cluster.sql("SELECT * FROM t").warnings)
    assert {record.key for record in topic.read()} == set("acd")


def test_misfit_can_stop_the_query(cluster):
    with pytest.raises(StreamlogError, match=r"topic 't'.*field 'note'.*None"):
        run(cluster, "INSERT INTO t WITH (on_error='raise') SELECT note FROM sales", value=Note)


@pytest.mark.parametrize("start", ["CREATE OR REPLACE TABLE t AS", "INSERT INTO IF NOT EXISTS t"])
def test_join_of_tables_keeps_the_left_keys(cluster, start):
    cluster.declare_topic("places", key=int, value=Place, table=True).write(Place("x", 1), 7)
    cluster.declare_topic("notes", key=str, value=Note, table=True).write(Note("hi"), "x")
    statement = f"{start} SELECT p.key, note FROM places p JOIN notes n ON p.shop = n.key;"
    assert run(cluster, statement * 2, int, value=Note, table=True) == {7: Note("hi")}


def test_query_that_is_older_than_the_declaration_keeps_only_its_stored_keys(tmp_path):
    def sell(cluster, *shops):
        for shop in shops:
            cluster.declare_topic("sales", key=str, value=Sale).write(Sale(shop.hex, 1, Decimal(1), AT), "z")
        cluster.sql("CREATE TABLE IF NOT EXISTS t AS SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop")
        cluster.sql.run(stop_at_end=True)

    old, new = UUID(int=0xA), UUID(int=0xB)
    with streamlog.open(tmp_path, num_partitions=2, sync="off") as cluster:
        sell(cluster, old)
        cluster.declare_topic("t", key=UUID, value=Sparse, table=True, replace=True)
    with streamlog.open(tmp_path, sync="off") as cluster:
        sell(cluster, old, new)
        assert {record.key.decode() for record in cluster.topic("t").read()} == {old.hex, str(new)}


def test_keys_that_only_identify_rows_need_a_grouping(cluster):
    statement = (
        "CREATE TABLE t AS SELECT a.n, {} AS shop FROM sales a LEFT JOIN sales b ON a.n = b.n WHERE a.n = 1"
    )
    with pytest.raises(SqlError, match="GROUP BY the key"):
        run(cluster, statement.format("b.shop"), int, value=Place, table=True)
    assert run(cluster, statement.format("MAX(b.shop)") + " GROUP BY a.n", int, value=Place, table=True) == {
        1: Place("x", 1)
    }


@pytest.mark.parametrize(
    ("key", "by", "expected"),
    [(datetime, "at", AT), (int, "UNIX_TIMESTAMP(at)", AT.timestamp() * 1000)],
)
def test_grouping_key_keeps_its_zone(cluster, key, by, expected):
    statement = f"CREATE TABLE t AS SELECT {by} AS time, COUNT(*) AS n FROM sales GROUP BY {by}"
    assert run(cluster, statement, key, value=int, table=True) == {expected: 3}


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO t SELECT at AS key, note FROM sales WHERE n = 1",
        "CREATE TABLE t AS SELECT time, note FROM (SELECT at AS time, note, "
        "ROW_NUMBER() OVER (PARTITION BY at ORDER BY n) AS place FROM sales) WHERE place = 1",
    ],
)
def test_selected_key_keeps_its_zone(cluster, statement):
    assert run(cluster, statement, datetime, value=Note) == {AT: Note("hi")}
