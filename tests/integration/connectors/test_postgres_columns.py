"""A copy answers like its source for empty tables, and for columns that were added with a default."""

import csv
import json
import sqlite3
from contextlib import closing
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path

import pytest

import streamlog
from streamlog import connectors
from streamlog.connectors.mirror.mirror_run import Mirror
from streamlog.errors import SqlError
from tests.connectors.conftest import cluster
from tests.connectors.http_server import serving
from tests.integration.connectors.postgres_database import Tables, copy, server, tables
from tests.support.waiting import until

__all__ = ["cluster", "server", "tables"]

DEFAULTS = {  # The definition of the new column, its default, another value, and that value in Python.
    "boolean": ("BOOLEAN DEFAULT true", True, "false", False),
    "integer": ("INT DEFAULT 7", 7, "8", 8),
    "text": ("TEXT DEFAULT 'a \"b\", {c}'", 'a "b", {c}', "'d'", "d"),
    "empty": ("TEXT DEFAULT ''", "", "'d'", "d"),
    "decimal": ("NUMERIC(5, 2) DEFAULT 1.5", Decimal("1.50"), "2", Decimal("2.00")),
    "date": ("DATE DEFAULT '2026-01-05'", date(2026, 1, 5), "'2026-02-01'", date(2026, 2, 1)),
    "timestamp": ("TIMESTAMP DEFAULT '2026-01-05 10:00'", datetime(2026, 1, 5, 10), "'2026-02-01'", datetime(2026, 2, 1)),
    "array": ("INT[] DEFAULT '{1,2}'", [1, 2], "'{3}'", [3]),
    "json": ("""JSONB DEFAULT '{"b": 1}'""", {"b": 1}, "'[]'", []),
}  # fmt: skip


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)


def export(cluster, name: str, sink, topics=("t",), **options) -> None:
    with connectors.Worker(cluster) as worker:
        worker.sink(name, sink, list(topics), **options)
        worker.run(stop_at_end=True)


def evolving(name: str = "copy"):
    return connectors.sql(f"sqlite:///{name}.db", auto_evolve=True)


def in_sqlite(query: str, name: str = "copy") -> list[tuple]:
    with closing(sqlite3.connect(f"{name}.db")) as database:
        return database.execute(query).fetchall()


@pytest.fixture
def captured(cluster, tables: Tables) -> Tables:
    """The table `t` with three rows, which are in the topic and in the SQLite database."""
    tables.run(
        "CREATE TABLE t (id INT PRIMARY KEY, a TEXT); INSERT INTO t VALUES (1, 'x'), (2, 'y'), (3, 'z')"
    )
    copy(cluster, tables.url, "t")
    export(cluster, "copy", evolving())
    return tables


@pytest.mark.parametrize(("definition", "default", "literal", "other"), DEFAULTS.values(), ids=DEFAULTS)
def test_earlier_rows_have_the_default(cluster, captured, definition, default, literal, other) -> None:
    parquet = pytest.importorskip("pyarrow.parquet")
    export(cluster, "lake", connectors.parquet("lake"))
    captured.run(f"ALTER TABLE t ADD b {definition}", "ALTER TABLE t ALTER b DROP DEFAULT")
    captured.run("UPDATE t SET b = NULL WHERE id = 2")
    copy(cluster, captured.url, "t")
    export(cluster, "copy", evolving())
    captured.run(f"UPDATE t SET b = {literal} WHERE id = 3", "VACUUM FULL t")
    # The vacuum removes the default from the column's entry, so the table is read again.
    assert len(copy(cluster, captured.url, "t")) == 1 + 3
    expected = [default, None, other]
    assert [row.b for row in cluster.sql("SELECT * FROM t ORDER BY id")] == expected
    assert [row.b for row in cluster.sql("SELECT b FROM t WHERE id = 1")] == [default]
    if "JSONB" not in definition:  # Arrow has no type for a column of objects and arrays.
        topic = cluster.topic("t")
        assert topic.to_arrow(latest=True).sort_by("id")["b"].to_pylist() == expected
        assert topic.arrow_batches(latest=False).read_all()["b"].to_pylist()[:4] == [default] * 3 + [None]
        assert '"b"' not in topic.to_arrow(value="str", latest=False)["value"][0].as_py()

    export(cluster, "copy", evolving())
    export(cluster, "later", evolving("later"))
    export(cluster, "back", connectors.sql(captured.url, "back"))
    assert captured.run("SELECT b FROM back ORDER BY id") == list(zip(expected))
    query = "SELECT id, b FROM t ORDER BY id"
    assert in_sqlite(query) == in_sqlite(query, "later")
    export(cluster, "lake", connectors.parquet("lake"))
    export(cluster, "later-lake", connectors.parquet("later"))
    lake, later = (parquet.read_table(name).sort_by("_offset")["b"].to_pylist() for name in ("lake", "later"))
    assert lake == later and lake[0] is not None and None in lake


def test_column_is_added_although_no_row_changes(cluster, captured) -> None:
    captured.run("ALTER TABLE t ADD b INT DEFAULT 7, ADD c INT")
    copy(cluster, captured.url, "t")
    export(cluster, "copy", evolving())
    assert in_sqlite("SELECT SUM(b) FROM t") == [(21,)]
    assert tuple(cluster.sql("SELECT SUM(b), COUNT(c) FROM t")[0]) == (21, 0)
    cluster.sql("CREATE TABLE totals AS SELECT b, COUNT(*) AS n FROM t GROUP BY b")
    cluster.sql("CREATE TABLE own (id INT PRIMARY KEY, b INT) WITH (kafka_topic='t', value_format='JSON')")
    assert list(map(tuple, cluster.sql("SELECT b, n FROM totals"))) == [(7, 3)]
    assert cluster.sql("SELECT SUM(b) AS total FROM own")[0].total == 21


def in_file(cluster, name: str) -> list:
    export(cluster, name, connectors.file(name))
    lines = Path(name).read_text().splitlines()
    rows = csv.DictReader(lines) if name.endswith(".csv") else map(json.loads, lines)
    return [row.get("b") for row in rows]


def in_requests(cluster, name: str) -> list:
    pytest.importorskip("urllib3")
    with serving(lambda request: (200, {}, b'{"errors":false,"items":[]}')) as server:
        sink = connectors.search(f"{server.url}/t") if "search" in name else connectors.webhook(server.url)
        export(cluster, name, sink)
    rows = [json.loads(line) for body in server.bodies for line in body.splitlines()]
    return [row.get("b") for row in rows if "id" in row]


@pytest.mark.parametrize(
    ("read", "name"),
    [(in_file, "t.csv"), (in_file, "t.jsonl"), (in_requests, "search"), (in_requests, "webhook")],
)
def test_sink_that_cannot_change_rows_gets_them_again(cluster, captured, read, name) -> None:
    read(cluster, name)
    captured.run("ALTER TABLE t ADD b TEXT DEFAULT 'new'")
    copy(cluster, captured.url, "t")
    assert read(cluster, name)[-3:] == ["new"] * 3


def test_mirror_has_the_defaults(cluster, captured) -> None:
    with (
        streamlog.open(":memory:") as target,
        Mirror(cluster, target, ["t"], groups=[], follow=True) as mirror,
    ):

        def catch_up(count: int) -> None:
            until(lambda: mirror.step(0.05) >= 0 and mirror.records == count)

        mirror.begin()
        catch_up(3)
        export(target, "mirrored", evolving("mirrored"))
        captured.run("ALTER TABLE t ADD b INT DEFAULT 7", "INSERT INTO t VALUES (4, 'w', NULL)")
        copy(cluster, captured.url, "t")
        catch_up(8)
        export(target, "mirrored", evolving("mirrored"))
        query = "SELECT b FROM t ORDER BY id"
        assert list(map(tuple, target.sql(query))) == in_sqlite(query, "mirrored") == [(7,)] * 3 + [(None,)]


def test_parquet_files_of_several_tables(cluster, tables: Tables) -> None:
    parquet = pytest.importorskip("pyarrow.parquet")
    tables.run(
        "CREATE TABLE a (id INT PRIMARY KEY); CREATE TABLE b (id INT PRIMARY KEY); "
        "INSERT INTO a VALUES (1); INSERT INTO b VALUES (2)"
    )
    copy(cluster, tables.url, ["a", "b"])
    export(cluster, "lake", connectors.parquet("lake"))
    tables.run("ALTER TABLE a ADD x INT DEFAULT 7; ALTER TABLE b ADD x INT DEFAULT 8")
    copy(cluster, tables.url, ["a", "b"])
    export(cluster, "later", connectors.parquet("later"))
    for table in parquet.read_table("later"), cluster.topic("t").to_arrow():
        assert {(row["id"], row["x"]) for row in table.to_pylist()} == {(1, 7), (2, 8)}


def test_migration_while_the_connectors_run(cluster, captured) -> None:
    with connectors.Worker(cluster) as worker:
        worker.source("from-t", connectors.postgres(captured.url, "t"), to="t")
        worker.sink("copy", evolving(), "t")
        captured.run("INSERT INTO t VALUES (4, 'w')")
        until(lambda: in_sqlite("SELECT COUNT(*) FROM t") == [(4,)])
        captured.run("ALTER TABLE t ADD b INT DEFAULT 7; INSERT INTO t VALUES (5, 'v', NULL)")
        until(lambda: in_sqlite("SELECT COUNT(*) FROM t") == [(5,)])
    assert in_sqlite("SELECT b FROM t ORDER BY id") == [(7,)] * 4 + [(None,)]


def test_default_reaches_the_rows_of_a_table_without_a_key(cluster, tables: Tables) -> None:
    tables.run(
        "CREATE TABLE t (id INT); INSERT INTO t VALUES (1)",
        "CREATE TABLE own (id INT)",
        "ALTER TABLE t REPLICA IDENTITY FULL",
    )
    copy(cluster, tables.url, "t")
    export(cluster, "copy", evolving())
    tables.run("ALTER TABLE t ADD b INT DEFAULT 7")
    assert copy(cluster, tables.url, "t") == []
    export(cluster, "copy", evolving())
    assert in_sqlite("SELECT b FROM t") == list(map(tuple, cluster.sql("SELECT b FROM t"))) == [(7,)]
    assert cluster.sql("CREATE TABLE totals AS SELECT SUM(b) AS n FROM t; SELECT n FROM totals")[0].n == 7
    export(cluster, "own", connectors.sql(tables.url, "own"))  # it may not alter this table
    assert tables.run("SELECT * FROM own") == [(1,)]


@pytest.mark.parametrize(
    "definition",
    [
        "TIMESTAMPTZ DEFAULT 'infinity'",
        "TIMESTAMP DEFAULT '-infinity'",
        "DATE DEFAULT 'infinity'",
        "DATE DEFAULT '0044-03-15 BC'",
        "TIME DEFAULT '24:00'",
        "FLOAT8 DEFAULT 'NaN'",
        "NUMERIC DEFAULT 'NaN'",
    ],
)
def test_default_that_other_systems_lack_is_read_from_the_table(cluster, captured, definition) -> None:
    captured.run(f"ALTER TABLE t ADD b {definition}, ADD c TEXT DEFAULT 'NaN'")
    assert [json.loads(record.value)["b"] is None for record in copy(cluster, captured.url, "t")] == [
        False
    ] * 3
    export(cluster, "copy", evolving())
    assert in_sqlite("SELECT b IS NULL, c FROM t ORDER BY id") == [(0, "NaN")] * 3


def test_excluded_column_has_no_default(cluster, captured) -> None:
    captured.run("ALTER TABLE t ADD secret TEXT DEFAULT 'hidden'")
    copy(cluster, captured.url, "t", exclude="secret")
    assert "secret" not in cluster.sql("SELECT * FROM t").columns


@pytest.mark.parametrize("topic_per_table", [False, True])
def test_several_tables(cluster, tables: Tables, topic_per_table: bool) -> None:
    tables.run(
        "CREATE TABLE a (id INT PRIMARY KEY); CREATE TABLE b (id INT PRIMARY KEY) PARTITION BY RANGE (id); "
        "CREATE TABLE p PARTITION OF b DEFAULT; CREATE TABLE empty (id INT PRIMARY KEY, n INT, note TEXT); "
        "INSERT INTO a VALUES (1); INSERT INTO b VALUES (2)"
    )
    topics = ["t.a", "t.b", "t.empty"] if topic_per_table else ["t"]
    prefix = "t." if topic_per_table else ""

    def run() -> None:
        with connectors.Worker(cluster) as worker:
            source = connectors.postgres(tables.url, ["a", "b", "empty"], topic_per_table=topic_per_table)
            worker.source("from-t", source, to="t")
            worker.sink("copy", evolving(), topics)
            worker.run(stop_at_end=True)

    run()
    assert in_sqlite(f'SELECT id, n, note FROM "{prefix}empty"') == []
    tables.run("ALTER TABLE a ADD x INT DEFAULT 7; ALTER TABLE b ADD x INT DEFAULT 8")
    run()
    assert [in_sqlite(f'SELECT x FROM "{prefix}{name}"') for name in "ab"] == [[(7,)], [(8,)]]
    found = {tuple(row) for topic in topics[:2] for row in cluster.sql(f"SELECT id, x FROM TOPIC '{topic}'")}
    assert found == {(1, 7), (2, 8)}


def test_query_of_several_tables_in_one_topic_counts_no_row_twice(cluster, tables: Tables) -> None:
    cluster.create_topic("shop", partitions=2)
    tables.run(
        *(
            f"CREATE TABLE {name} (id INT PRIMARY KEY, n INT); INSERT INTO {name} VALUES (1, 5)"
            for name in "ab"
        )
    )
    copy(cluster, tables.url, ["a", "b"], to="shop")
    assert cluster.sql("SELECT SUM(n) FROM shop")[0][0] == 10
    tables.run("UPDATE a SET n = 6")
    copy(cluster, tables.url, ["a", "b"], to="shop")
    with pytest.raises(SqlError, match="several versions of a row"):
        cluster.sql("SELECT SUM(n) FROM shop")
    cluster.sql("CREATE TABLE a (id INT PRIMARY KEY, n INT) WITH (kafka_topic='shop')")
    assert cluster.sql("SELECT SUM(n) FROM a")[0][0] == 6
