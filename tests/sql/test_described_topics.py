"""SQL reads a topic as its description states, without a declaration."""

import sqlite3
from dataclasses import dataclass, make_dataclass
from datetime import date
from decimal import Decimal
from uuid import UUID

import pytest

import streamlog
from streamlog import Streams, col, connectors, count, pitfalls, serde, sum_
from streamlog.errors import SqlError
from tests.support.backend_kinds import committed


@dataclass
class Order:
    customer: int
    total: Decimal


@pytest.fixture
def cluster():
    pitfalls.take()
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        yield cluster
    assert pitfalls.take() == []


def rows(cluster, text, *parameters):
    result = cluster.sql(text, *parameters)
    assert not result.warnings
    return sorted(map(tuple, result), key=repr)


@pytest.fixture
def change(cluster, tmp_path):
    """Return a function that changes a database, and imports its tables again."""
    database = sqlite3.connect(tmp_path / "library.db", isolation_level=None)

    def change(script):
        database.executescript(script)
        with connectors.Worker(cluster) as worker:
            for name in ("loans", "branches"):
                worker.source(name, connectors.tables(f"sqlite:///{tmp_path}/library.db", name), to=name)
            worker.run(stop_at_end=True)
        return database

    change("""
        CREATE TABLE loans (id INTEGER PRIMARY KEY, branch TEXT, fee INTEGER, late bool);
        CREATE TABLE branches (name TEXT PRIMARY KEY, city TEXT);
        INSERT INTO loans VALUES (1, 'n', 9, 1), (2, 'n', 6, 0), (3, 's', 4, 0), (4, 'w', 2, 1);
        INSERT INTO branches VALUES ('n', 'Oslo'), ('s', 'Rome'), ('w', 'Rome');
    """)
    yield change
    database.close()


@pytest.mark.parametrize(
    "query",
    [
        "SELECT branch, SUM(fee) AS total, MAX(fee) AS top FROM loans GROUP BY branch",
        "SELECT city, SUM(fee) AS total FROM loans JOIN branches ON branch = name GROUP BY city",
        "SELECT id, fee FROM loans WHERE fee > 3",
        "SELECT COUNT(*) AS n, SUM(late) AS m FROM loans",
        "SELECT id, late * fee AS fine FROM loans WHERE late AND late = 1 AND late = true AND late IN (1, 2)",
        "SELECT id, COALESCE(late, 0) AS flag FROM loans WHERE NOT late",
    ],
)
def test_queries_over_imported_tables_agree_with_the_database(cluster, change, query):
    rows(cluster, f"CREATE TABLE result AS {query}")
    database = change(
        "UPDATE loans SET fee = 1 WHERE id = 1; DELETE FROM loans WHERE id = 3; "
        "UPDATE branches SET city = 'Bern' WHERE name = 'n'"
    )
    assert (
        rows(cluster, query)
        == rows(cluster, "SELECT * FROM result")
        == sorted(database.execute(query), key=repr)
    )


def test_totals_of_an_imported_table_keep_the_layout_of_their_records(cluster, change):
    rows(
        cluster,
        "CREATE TABLE fees AS SELECT branch, SUM(fee) AS total FROM loans GROUP BY branch; SELECT * FROM fees",
    )
    assert {record.key: record.value for record in committed(cluster, "fees")}[b"s"] == b'{"total":4}'


def test_queries_that_ask_for_changes_get_them(cluster, change):
    change("UPDATE loans SET fee = 1 WHERE id = 1")
    rows(cluster, "CREATE STREAM copies AS SELECT id, fee FROM loans")
    for source in ("TOPIC 'loans' WHERE", "copies WHERE"):
        assert rows(cluster, f"SELECT fee FROM {source} id = 1") == [(1,), (9,)]


def test_query_that_needs_changes_is_rejected_with_advice_that_works(cluster, change):
    change("UPDATE loans SET fee = 1 WHERE id = 1")
    create = "CREATE TABLE fees AS SELECT id, FIRST(fee) AS fees FROM {} GROUP BY id"
    with pytest.raises(
        SqlError, match=r"not supported on a table.*FROM TOPIC 'loans'.* CREATE STREAM changes"
    ):
        cluster.sql(create.format("loans"))
    with pytest.raises(SqlError) as error:
        cluster.sql(create.format("loans").replace("(fee", "(fea"))
    assert "FROM TOPIC" not in str(error.value)
    cluster.sql(f"CREATE STREAM changes WITH (kafka_topic='loans'); {create.format('changes')}")
    assert rows(cluster, "SELECT fees FROM fees WHERE id = 1") == [(9,)]


def test_columns_follow_migrations(cluster, change):
    change(
        "ALTER TABLE loans RENAME COLUMN fee TO price; ALTER TABLE loans ADD COLUMN due DATE DEFAULT '2026-01-02'"
    )
    result = cluster.sql("SELECT * FROM loans WHERE id = 1")
    assert list(result.columns) == ["key", "id", "branch", "price", "late", "due"]
    assert repr(tuple(result[0])[3:]) == repr((9, True, date(2026, 1, 2)))


def test_events_join_the_current_rows_whenever_those_were_written(cluster):
    orders = cluster.declare_topic("orders", value=Order)
    names = cluster.declare_topic("names", key=int, value=str, table=True)
    orders.write(Order(1, Decimal("9.50")), timestamp=1)
    rows(
        cluster,
        "CREATE TABLE t AS SELECT n.value AS name, SUM(total) AS spent "
        "FROM orders JOIN names n ON customer = n.key GROUP BY n.value",
    )
    for name in ("ann", "anne"):
        names.write(name, 1)
        assert rows(cluster, "SELECT * FROM t") == [(name, Decimal("9.50"))]


@pytest.mark.parametrize(
    ("format", "key"),
    [(int, 42), ("int64", 42), (UUID, UUID(int=1)), (date, date(2026, 1, 2)), ("json", "a")],
)
def test_stream_looks_up_a_declared_table(cluster, format, key):
    event = make_dataclass("Event", [("ref", type(key))])
    events = cluster.declare_topic("events", key=format, value=event)
    table = cluster.declare_topic("totals", key=format, value=Order, table=True)
    for total in (1, 2):
        table.write(Order(1, Decimal(total)), key, timestamp=total)
    events.write(event(key), key)
    for column in ("ref", "key"):
        rows(
            cluster,
            f"CREATE STREAM by_{column} AS SELECT total FROM events e JOIN totals t ON e.{column} = t.key",
        )
        assert rows(cluster, f"SELECT total FROM by_{column}") == [(2,)]
    assert rows(cluster, "SELECT total FROM totals WHERE key = ?", key) == [(2,)]
    table.write(None, key)
    assert rows(cluster, "SELECT * FROM totals") == []


@pytest.mark.parametrize("format", [serde.json, serde.msgpack])
def test_old_records_have_the_defaults_of_their_own_class(cluster, format):
    old, other = make_dataclass("Sale", [("n", int)]), make_dataclass("Visit", [])
    new = make_dataclass("Sale", [("n", Decimal), ("count", int | None, 1)])
    topic = cluster.declare_topic("t", value=format(old | other))
    topic.write(old(1))
    topic.write(other())
    cluster.declare_topic("t", value=format(new | other)).write(new(Decimal("2.50"), None))
    assert rows(cluster, "SELECT * FROM t") == [
        ("Sale", 1, 1),
        ("Sale", Decimal("2.50"), None),
        ("Visit", None, None),
    ]


def test_query_keeps_its_reading_when_the_topic_is_described_later(cluster):
    cluster.create_topic("t", retention_ms=-1).write(b'{"n":1}', b'"a"')
    statement = "CREATE OR REPLACE TABLE sums AS SELECT key, SUM(n) AS total FROM t GROUP BY key"
    rows(cluster, statement)
    cluster.declare_topic("t", key="json", value="json", table=True).write({"n": 2}, "a")
    for text in (statement, "REBUILD sums"):
        cluster.sql(text)
        assert rows(cluster, "SELECT * FROM sums") == [('"a"', 3)]


def test_queries_that_took_an_event_stores_fields_for_strings_still_work(cluster):
    event = make_dataclass("Event", [("day", date), ("total", Decimal)])
    store = cluster.event_store("t", key="int64", value=serde.json(event))
    store.append(42, [event(date(2026, 1, 2), Decimal(total)) for total in ("9.50", "100.00")])
    query = "SELECT MAX(total), MIN(SUBSTRING(day, 1, 4)) FROM t WHERE day LIKE '2026-%' AND key = 42"
    assert rows(cluster, query) == [(100, "2026")]


def test_output_of_a_streams_table_is_a_table_with_its_types(cluster):
    orders, app = cluster.declare_topic("orders", value=Order), Streams(cluster, "app")
    grouped = app.stream(orders).group_by(col.customer)
    grouped.aggregate("sums", total=sum_(col.total), n=count()).to("sums")
    grouped.count("counts").to("counts")
    for customer, total in ((1, "9.50"), (2, "50.00"), (2, "50.00")):
        orders.write(Order(customer, Decimal(total)))
        app.run(stop_at_end=True)
    assert rows(cluster, "SELECT MAX(total), SUM(n) FROM sums") == [(100, 3)]
    assert rows(cluster, "SELECT value FROM counts WHERE key = 2 AND key = '2'") == [(2,)]


def test_table_rejects_a_default_expiry(cluster):
    cluster.alter_config({"log.retention.ms": "7d"})
    topic, create = cluster.create_topic("t"), "CREATE OR REPLACE TABLE t (id STRING PRIMARY KEY, n INT)"
    topic.write(b'{"id":"a","n":1}', key=b"a")
    with pytest.raises(streamlog.StreamlogError, match="deletes rows after the default of 7d"):
        cluster.sql(create)
    topic.alter_config(retention_ms=-1), cluster.sql(create)
    pitfalls.take()
    topic.alter_config(cleanup_policy="compact")
    rows(cluster, create)


def test_dataclass_that_joins_a_union_keeps_its_records(cluster):
    refund = make_dataclass("Refund", Order.__annotations__.items())
    cluster.declare_topic("t", value=Order).write(Order(1, Decimal(2)), b"a")
    topic = cluster.declare_topic("t", value=refund | Order)
    topic.write(refund(1, Decimal(1)), b"a")
    assert [type(record.value) for record in topic.read()] == [Order, refund]
    assert rows(cluster, "SELECT type, total FROM t") == [("Order", 2), ("Refund", 1)]


def test_stream_that_joins_an_imported_table_looks_up_its_rows(cluster, change):
    orders = cluster.declare_topic("orders", value=Order)
    create = "CREATE STREAM fees AS SELECT fee FROM orders JOIN loans ON customer = id"
    rows(cluster, create)
    change("UPDATE loans SET fee = 1 WHERE id = 1")
    orders.write(Order(1, Decimal(1)))
    assert rows(cluster, "SELECT fee FROM fees") == [(1,)]
