"""Pull queries over undeclared topics, compared with DuckDB over the same rows."""

import json
import random

import pytest

import streamlog
from streamlog.errors import SqlError

COLUMNS = {
    "id": "BIGINT",
    "city": "VARCHAR",
    "amount": "DOUBLE",
    "items": "BIGINT",
    "paid": "BOOLEAN",
    "note": "VARCHAR",
}


def orders(count=3_000):
    rng = random.Random(7)
    for number in range(count):
        yield {
            "id": number,
            "city": rng.choice(["Turku", "Oulu", "Espoo", None]),
            "amount": rng.choice([5, 7.25, 12.5, round(rng.random() * 100, 2), None]),
            "items": rng.randrange(1, 9),
            "paid": rng.choice([True, False, None]),
            "note": rng.choice(["", "gift", "a 10% off", "O'Hara"]),
        }


@pytest.fixture(scope="module")
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders", partitions=3)
        with cluster.producer(value_serializer="json") as producer:
            for order in orders():  # A NULL field is either omitted or null.
                fields = {
                    name: value for name, value in order.items() if value is not None or order["id"] % 2
                }
                producer.send("orders", fields, key=b"%d" % order["id"])
        yield cluster


@pytest.fixture(scope="module")
def duck(tmp_path_factory):
    duckdb = pytest.importorskip("duckdb")
    path = tmp_path_factory.mktemp("duck") / "orders.json"
    path.write_text("\n".join(map(json.dumps, orders())))
    database = duckdb.connect()
    database.execute("CREATE TABLE orders AS SELECT * FROM read_json(?, columns = ?)", [str(path), COLUMNS])
    return database


QUERIES = [
    "SELECT id, amount * items AS total FROM orders WHERE paid ORDER BY total DESC, id LIMIT 20",
    "SELECT id FROM orders WHERE NOT paid AND city <> 'Oulu' ORDER BY id",
    "SELECT id FROM orders WHERE paid IS NULL OR amount IS NULL ORDER BY id DESC LIMIT 7",
    "SELECT id, note FROM orders WHERE note LIKE '%10!%%' ESCAPE '!' OR note = 'O''Hara' ORDER BY 1",
    "SELECT id FROM orders WHERE city NOT IN ('Oulu', 'Espoo') AND amount BETWEEN 5 AND 7.25 ORDER BY id",
    "SELECT COUNT(*), COUNT(amount), SUM(amount), MIN(amount), MAX(city), AVG(items), STDDEV_SAMP(amount) FROM orders",
    "SELECT COUNT(*), SUM(amount), MAX(amount) FROM orders WHERE id < 0",
    "SELECT city, COUNT(*) AS n, SUM(items) FROM orders GROUP BY city ORDER BY city",
    "SELECT city, paid, COUNT(DISTINCT items) FROM orders GROUP BY city, paid ORDER BY city, paid",
    "SELECT items % 3 AS rest, AVG(amount) + 1 FROM orders WHERE city IS NOT NULL GROUP BY rest ORDER BY rest",
    "SELECT city FROM orders GROUP BY city HAVING SUM(items) > 3300 ORDER BY SUM(items) DESC",
    "SELECT CASE WHEN amount > 50 THEN 'high' WHEN amount > 5 THEN 'mid' ELSE 'low' END AS kind, COUNT(*) FROM orders "
    "GROUP BY kind ORDER BY kind",
    "SELECT UPPER(city) || '!' AS c, MAX(LENGTH(note)) FROM orders WHERE COALESCE(amount, 0) < 10 GROUP BY c ORDER BY c",
    "SELECT id, CAST(amount AS BIGINT) AS whole FROM orders WHERE amount = 5 AND id < 100 ORDER BY id",
    "SELECT CORR(amount, items) FROM orders",
    "SELECT DISTINCT city, paid FROM orders WHERE items > 4 ORDER BY city, paid",
]  # fmt: skip


@pytest.mark.parametrize("query", QUERIES)
def test_result_matches_duckdb(cluster, duck, query):
    expected = duck.execute(query).fetchall()
    found = cluster.sql(query.replace("CORR(", "CORRELATION("))
    assert expected and len(found) == len(expected)
    for row, other in zip(found, expected, strict=True):
        assert list(row) == pytest.approx(list(other))


def test_rows_have_names(cluster):
    rows = cluster.sql("SELECT City, COUNT(*), COUNT(*) FROM ORDERS GROUP BY city ORDER BY city LIMIT 1")
    assert rows.columns == ("city", "count", "count_2"), "names keep the case of the fields"
    (row,) = rows
    assert row.city == row["CITY"] == row[0] == "Espoo"
    assert rows[0] == row == ("Espoo", row.count, row["count_2"])
    with pytest.raises(AttributeError, match="no column 'town'; available columns: city, count, count_2"):
        _ = row.town


def test_pseudo_columns_describe_the_record(cluster):
    (row,) = cluster.sql(
        "SELECT key, value->id, rowoffset, rowpartition, rowtime, headers FROM orders WHERE id = ?", 4
    )
    assert (row.key, row.id, row.headers) == ("4", 4, {})
    (record,) = cluster.topic("orders")[row.rowpartition].read(row.rowoffset, 1)
    assert (record.key, record.timestamp) == (b"4", row.rowtime)


def test_rows_convert_to_arrow_and_pandas(cluster):
    pytest.importorskip("pyarrow"), pytest.importorskip("pandas")
    rows = cluster.sql("SELECT id, city FROM orders WHERE id < 3 ORDER BY id")
    assert rows.arrow().to_pylist() == [row._asdict() for row in rows]
    assert list(rows.df()["id"]) == [0, 1, 2]


def topic(cluster, name, values):
    cluster.create_topic(name)
    with cluster.producer() as producer:
        for value in values:
            producer.send(name, value)


@pytest.mark.parametrize("malformed", [b'{"a": ', b'"b": 3}', b"[1]", b"\xff"])
def test_malformed_record_is_rejected(cluster, malformed):
    topic(cluster, name := f"broken{malformed.hex()}", [b'{"a": 1}', malformed, b'{"a": 2}'])
    with pytest.raises(SqlError, match=f"at offset 1 of {name}, partition 0 cannot be decoded"):
        cluster.sql(f"SELECT a FROM {name}")


def test_missing_value_is_a_row_of_nulls(cluster):
    topic(cluster, "mixed", [b'{"a": 1}', None, b'{"a": "x"}'])
    assert [row.a for row in cluster.sql("SELECT a FROM mixed")] == [1, None, "x"]
    assert cluster.sql("SELECT SUM(TRY_CAST(a AS INT)), COUNT(*), COUNT(a) FROM mixed")[0] == (1, 3, 2)
    assert cluster.sql("SELECT a FROM mixed WHERE a <> 0 ORDER BY a")[0] == (1,)


def test_field_beyond_the_sample_is_found(cluster):
    topic(cluster, "late", [b'{"a": 1}'] * 1_500 + [b'{"a": 1, "b": 2}'])
    assert [tuple(row) for row in cluster.sql("SELECT a, b FROM late WHERE b IS NOT NULL")] == [(1, 2)]


def test_empty_topic_has_no_inferred_columns(cluster):
    topic(cluster, "empty", [])
    with pytest.raises(SqlError, match="More columns are inferred"):
        cluster.sql("SELECT level FROM empty")


def test_group_by_array(cluster):
    topic(cluster, "tagged", [b'{"t": ["a"]}', b'{"t": ["b"]}', b'{"t": ["a"]}', b"{}"])
    found = cluster.sql("SELECT t, COUNT(*) AS n FROM tagged GROUP BY t")
    assert [tuple(row) for row in found] == [(["a"], 2), (["b"], 1), (None, 1)]


AGGREGATES = [
    ("COLLECT_LIST(x)", [3, 1, 3, 2]), ("COLLECT_LIST(x, 2)", [3, 1]), ("COLLECT_SET(x)", [3, 1, 2]),
    ("TOPK(x, 2)", [3, 3]),
    ("TOPKDISTINCT(x, 2)", [3, 2]), ("EARLIEST_BY_OFFSET(x)", 3), ("EARLIEST_BY_OFFSET(x, 2)", [3, 1]),
    ("LATEST_BY_OFFSET(x)", 2), ("LATEST_BY_OFFSET(x, 2)", [3, 2]), ("HISTOGRAM(x)", {"3": 2, "1": 1, "2": 1}),
    ("COLLECT_LIST(none)", []), ("TOPK(none, 1)", []), ("LATEST_BY_OFFSET(none)", None),
]  # fmt: skip


@pytest.mark.parametrize(("aggregate", "expected"), AGGREGATES)
def test_aggregates_that_return_collections(aggregate, expected):
    with streamlog.open(":memory:") as cluster:
        topic(cluster, "t", [json.dumps({"x": x, "none": None}).encode() for x in (3, 1, None, 3, 2)])
        assert cluster.sql(f"SELECT {aggregate} AS found FROM t")[0].found == expected


@pytest.mark.parametrize(
    ("query", "message"),
    [
        ("SELECT cty FROM orders", "column 'cty'; did you mean city?"),
        ("SELECT id FROM order_", "topic 'order_'; did you mean orders?"),
        ("SELECT id, COUNT(*) FROM orders", "id must appear in GROUP BY or in an aggregate"),
        ("SELECT id FROM orders WHERE SUM(id) > 1", "SUM is an aggregate, which is allowed only in SELECT"),
        ("SELECT SUM(SUM(id)) FROM orders", "SUM is an aggregate"),
        ("SELECT SUM(city) FROM orders", "SUM takes numbers, not STRING"),
        ("SELECT TOPK(id, 0) FROM orders", "this argument of TOPK must be"),
        ("SELECT id FROM orders WHERE id", "WHERE requires a boolean condition"),
        ("SELECT id FROM orders HAVING id > 1", "use WHERE"),
        ("SELECT id FROM orders ORDER BY 2", "is not among the 1 result column"),
        ("SELECT id FROM orders WHERE id = ?", "this ?"),
    ],
)
def test_invalid_query_is_rejected_with_its_position(cluster, query, message):
    with pytest.raises(SqlError) as raised:
        cluster.sql(query)
    assert message in str(raised.value) and "^" in str(raised.value)
