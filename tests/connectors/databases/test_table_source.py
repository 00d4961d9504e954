"""Importing whole tables, and importing them again."""

import json
import sqlite3
from contextlib import closing
from datetime import date, datetime
from decimal import Decimal

import pytest

from streamlog import Record, connectors
from streamlog.client.declarations.default_retention import FROM_KAFKA_CLIENT
from streamlog.client.services.internals import backend_of
from streamlog.connectors.databases import imported_rows, source_dialects, table_source
from streamlog.connectors.settings import endpoints
from streamlog.errors import ConfigError, ConnectorError
from streamlog.files.column_types import types_of
from tests.connectors.databases.helpers import dialect_of, export, run


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(table_source, "ROWS_MAX", 2)
    monkeypatch.setattr(imported_rows, "FIELD_BYTES", 20)


def load(cluster, url, **options):
    """Import into the topic `t`, and return the number of records."""
    with connectors.Worker(cluster) as worker:
        endpoints.add(worker, "import", url, "t", options)
        worker.run(stop_at_end=True)
        return worker.copied


def keys(cluster, topic="t"):
    return [record.key for record in cluster.topic(topic)[0].read()]


def test_second_import_copies_only_the_differences(cluster, url):
    cluster.create_topic("t", partitions=2, retention_ms=-1)
    run(
        url,
        "CREATE TABLE t (a VARCHAR(9), id INT, n INT, PRIMARY KEY (a, id))",
        "INSERT INTO t VALUES ('x', 1, 0), ('y', 1, 0), ('z', 1, 0), ('z', 2, 0)",
    )
    assert [load(cluster, url), load(cluster, url)] == [4, 0]
    run(
        url,
        "DELETE FROM t WHERE a = 'y'",
        "UPDATE t SET n = 1 WHERE id = 2",
        "INSERT INTO t VALUES ('a', 0, 0)",
    )
    assert [load(cluster, url), load(cluster, url)] == [3, 0]
    cluster.sql("CREATE TABLE t (a STRING PRIMARY KEY, id INT PRIMARY KEY, n INT)")
    assert sorted(map(tuple, cluster.sql("SELECT * FROM t"))) == sorted(run(url, "SELECT * FROM t"))


@pytest.mark.parametrize("options", [{}, {"table": "t"}])
def test_columns_keep_their_types(cluster, url, options):
    at, logo, data = ("DATETIME", "BLOB", "x'0001'")
    if dialect_of(url) == "postgresql":
        at, logo, data = "TIMESTAMP", "BYTEA", r"'\x0001'"
    run(
        url,
        f"CREATE TABLE t (id INT PRIMARY KEY, price NUMERIC(10, 2), at {at}, day DATE, logo {logo}, note TEXT)",
        f"INSERT INTO t VALUES (1, 0.1, '2026-01-02 03:04:05', '2026-01-02', {data}, '2026-01-02')",
    )
    load(cluster, url, **options)
    (record,) = cluster.topic("t")[0].read()
    assert record.key == b'{"id":1}'
    assert types_of(record.headers).digits == {"price": (10, 2)}
    assert cluster.topic("t").config["retention.ms"] == "-1"
    assert [*map(tuple, cluster.sql("SELECT price, at, day, logo, note FROM t"))] == [
        (Decimal("0.10"), datetime(2026, 1, 2, 3, 4, 5), date(2026, 1, 2), b"\0\1", "2026-01-02")
    ]


def test_table_with_one_column_does_not_decide_the_columns_of_the_next(cluster, url):
    run(url, "CREATE TABLE carts (id INT PRIMARY KEY)", "CREATE TABLE users (id INT PRIMARY KEY, name TEXT)")
    run(url, "INSERT INTO carts VALUES (1)", "INSERT INTO users VALUES (1, 'ann')")
    assert load(cluster, url, table="*") == 2
    assert [record.value for record in cluster.topic("t.users").read()] == [b'{"id":1,"name":"ann"}']


def test_all_tables_get_topics_and_a_deleted_one_is_refilled(cluster, url):
    run(url, 'CREATE TABLE "Order Details" ("No" INT PRIMARY KEY)', "CREATE TABLE unused (n INT)")
    run(url, 'INSERT INTO "Order Details" VALUES (1)')
    assert load(cluster, url, table="*") == 1
    cluster.delete_topic("t.Order_Details")
    assert [load(cluster, url, table="*"), load(cluster, url, table="*")] == [1, 0]
    assert (keys(cluster, "t.Order_Details"), keys(cluster, "t.unused")) == ([b'{"No":1}'], [])


def in_sql(cluster, columns="n"):
    return sorted(map(tuple, cluster.sql(f"SELECT {columns} FROM t")))


@pytest.mark.parametrize("is_reset", [False, True])
@pytest.mark.parametrize(
    "columns",
    [
        "id INTEGER PRIMARY KEY, n INT",
        "id VARCHAR(9) PRIMARY KEY, n INT",
        "id INT, n INT PRIMARY KEY",
        "id INT, n INT",
    ],
)
def test_import_without_options_follows_all_changes(cluster, url, tmp_path, columns, is_reset):
    cluster.create_topic("t", partitions=2)
    target = f"sqlite:///{tmp_path}/copy.db"
    run(url, f"CREATE TABLE t ({columns})")
    for statements in (
        ["INSERT INTO t VALUES (1, 1), (2, 2), (3, 3)"],
        [
            "UPDATE t SET n = 7 WHERE n = 1",
            "DELETE FROM t WHERE n = 3",
            "INSERT INTO t VALUES (3, 8), (0, 9)",
        ],
        ["DELETE FROM t"],
    ):
        run(url, *statements)
        load(cluster, url)
        export(cluster, target, "t")
        expected = sorted(run(url, "SELECT id, n FROM t"))
        assert in_sql(cluster, "id, n") == sorted(run(target, "SELECT id, n FROM t")) == expected
        if is_reset:
            cluster.connectors.reset("import")


def test_sink_gets_new_columns_that_have_no_values_yet(cluster, url):
    run(url, "CREATE TABLE a (id INT PRIMARY KEY)", "INSERT INTO a VALUES (1)")
    for statements, expected in (
        (["SELECT 1"], [(1,)]),
        (["ALTER TABLE a ADD n INT", "ALTER TABLE a ADD note TEXT"], [(1, None, None)]),
        (["UPDATE a SET n = 2, note = 'x'"], [(1, 2, "x")]),
    ):
        run(url, *statements)
        load(cluster, url, table="a")
        export(cluster, url, "t", auto_evolve=True)
        assert run(url, "SELECT * FROM t") == expected


def test_equal_rows_without_a_key_are_counted(cluster, url):
    run(url, "CREATE TABLE t (n INT)", "INSERT INTO t VALUES (1), (1), (2)")
    assert load(cluster, url) == 3
    run(url, "INSERT INTO t VALUES (1)")
    assert load(cluster, url) == 1
    run(url, "DELETE FROM t", "INSERT INTO t VALUES (1), (1)")
    assert load(cluster, url) == 2 and in_sql(cluster) == [(1,), (1,)]
    run(url, "DROP TABLE t", "CREATE TABLE t (n INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    assert load(cluster, url) == 3 and in_sql(cluster) == [(1,)]


def test_rows_without_a_key_are_appended_to_a_declared_stream(cluster, url):
    topic = cluster.declare_topic("t", key=int, value=dict, partitions=2)
    run(url, "CREATE TABLE t (n INT)", "INSERT INTO t VALUES (1)")
    load(cluster, url)
    run(url, "UPDATE t SET n = 2")
    load(cluster, url)
    assert sorted((record.value["n"], record.key) for record in topic.read()) == [(1, None), (2, None)]


@pytest.mark.parametrize("route", ["declared", "transformed", "other_records"])
def test_reset_deletes_only_missing_rows_in_the_spelling_of_the_topic(cluster, url, route):
    def by_id(record):
        return Record(key=b"%d" % json.loads(record.key)["id"], value=record.value, headers=record.headers)

    if route == "declared":
        cluster.declare_topic("t", key=int, value=dict, table=True, partitions=2)
    topic = cluster.create_topic("t", partitions=2, exist_ok=True)
    if route == "other_records":
        topic.write(b'{"id":9}', key=b'{"id":9}')
    options = {"transform": by_id} if route == "transformed" else {}
    run(url, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1), (2)")
    load(cluster, url, **options)
    cluster.connectors.reset("import")
    run(url, "DELETE FROM t WHERE id = 1")
    load(cluster, url, **options)
    with cluster.consumer(stop_at_end=True, auto_offset_reset="earliest") as consumer:
        consumer.assign([("t", 0), ("t", 1)])
        parts = [part for _ in iter(lambda: consumer.at_end, True) for part in consumer.poll_columns()]
    latest = {key: value for part in parts for key, value in zip(part.keys, part.values, strict=True)}
    left = sorted(json.loads(value)["id"] for value in latest.values() if value)
    assert left == [2, 9] if route == "other_records" else left == [2]


@pytest.mark.parametrize(
    ("columns", "key"), [("id INT PRIMARY KEY, n INT", None), ("id INT, n INT PRIMARY KEY", "id")]
)
def test_position_of_a_poll_needs_the_option(cluster, url, columns, key):
    run(url, f"CREATE TABLE t ({columns})", "INSERT INTO t VALUES (1, 5)")
    load(cluster, url, column="id", key="id", settle_ms=0)  # as 0.4.0 ran an endpoint without options
    run(url, "INSERT INTO t VALUES (2, 6)")
    with pytest.raises(ConnectorError, match=rf"add --poll id{' --key id' * bool(key)} \(.*new topic"):
        load(cluster, url)
    assert load(cluster, url, poll="id", key=key, settle_ms=0) == 1 and keys(cluster) == [b"1", b"2"]
    cluster.connectors.reset("import")
    with pytest.raises(ConnectorError, match="filled by polling"):
        load(cluster, url)


@pytest.mark.parametrize("options", [{"key": "n"}, {"settle_ms": 0}, {"select": "SELECT * FROM t"}])
def test_options_of_polling_need_poll(cluster, url, options):
    with pytest.raises(ConfigError, match="needs poll"):
        load(cluster, url, **options)


def test_interrupted_import_resumes(url):
    run(url, "CREATE TABLE t (n INT PRIMARY KEY)", "INSERT INTO t VALUES (1), (2), (3), (4), (5)")
    copied, stored = [], None
    for _ in range(4):
        with closing(connectors.tables(url, "t")(stored)) as batches:
            records, position = next(batches)
        copied += [json.loads(record.value)["n"] for record in records]
        stored = json.loads(json.dumps(position))
    assert copied == [1, 2, 3, 4, 5]


def test_missing_table_and_taken_topic_are_rejected(cluster, url):
    run(url, "CREATE TABLE albums (n INT)", "CREATE TABLE songs (n INT)")
    with pytest.raises(ConnectorError, match=r"albums, songs.*--all-tables"):
        load(cluster, url)
    load(cluster, url, table="albums")
    with pytest.raises(ConnectorError, match="holds the table 'albums'"):
        load(cluster, url, table="songs")


@pytest.mark.parametrize("chosen", [None, "topic", "directory"])
def test_import_removes_only_a_retention_that_no_user_has_set(cluster, url, chosen):
    if chosen == "directory":
        cluster.alter_config({"log.retention.ms": 10**9})
    cluster.create_topic("t", 2, config={"retention.ms": 10**9} if chosen == "topic" else {})
    backend_of(cluster).alter_topic("t", {FROM_KAFKA_CLIENT: "true"})
    assert cluster.topic("t").config["retention.ms"] != "-1"
    run(url, "CREATE TABLE t (n INT PRIMARY KEY)")
    load(cluster, url)
    assert int(cluster.topic("t").config["retention.ms"]) == (10**9 if chosen else -1)


@pytest.mark.parametrize("rows", [0, 1])
def test_reused_ids_stop_a_poll_but_deleted_rows_do_not(cluster, url, rows):
    column = "INTEGER PRIMARY KEY AUTOINCREMENT" if dialect_of(url) == "sqlite" else "SERIAL PRIMARY KEY"
    create, insert = f"CREATE TABLE t (id {column}, n INT)", "INSERT INTO t (n) VALUES (0)"
    run(url, create, insert, insert)
    load(cluster, url, poll="id", settle_ms=0)
    run(url, f"DELETE FROM t WHERE id > {rows}")
    load(cluster, url, poll="id", settle_ms=0)
    run(url, "DROP TABLE t", create, insert, f"DELETE FROM t WHERE id > {rows}")
    with pytest.raises(ConnectorError, match=r"next 'id' .* is 2, but the position is 2.* reset"):
        load(cluster, url, poll="id", settle_ms=0)
    cluster.connectors.reset("import")
    assert load(cluster, url, poll="id", settle_ms=0) == rows


def test_ids_that_the_application_assigns_may_fall(cluster, url):
    run(url, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1), (2)")
    load(cluster, url, poll="id", settle_ms=0)
    run(url, "DELETE FROM t")
    assert load(cluster, url, poll="id", settle_ms=0) == 0


@pytest.mark.parametrize("mode", ["delete", "wal"])
def test_sqlite_application_writes_while_rows_are_encoded(cluster, tmp_path, monkeypatch, caplog, mode):
    monkeypatch.setattr(source_dialects, "LOCK_MS_MAX", 0)
    monkeypatch.setattr(source_dialects, "_LOCK_CHECK_STEPS", 1)
    with closing(sqlite3.connect(tmp_path / "app.db", timeout=0, check_same_thread=False)) as application:
        write = application.executescript
        write(
            f"PRAGMA journal_mode={mode}; CREATE TABLE t (n); INSERT INTO t VALUES (1), (2), ('3'), (4), (5)"
        )
        monkeypatch.setattr(table_source, "correct_types", lambda *_: write("UPDATE t SET n = 0"))
        load(cluster, f"sqlite:///{tmp_path}/app.db", errors_retry_timeout=0)
    assert [json.loads(record.value)["n"] for record in cluster.topic("t").read()] == [1, 2, "3", 4, 5]
    assert ("import-blocks-writers" in caplog.text) == (mode != "wal")


def test_poll_keys_rows_by_their_primary_key_and_keeps_its_column(cluster, url, caplog):
    run(
        url,
        "CREATE TABLE u (a INT, b INT, version INT, PRIMARY KEY (a, b))",
        "INSERT INTO u VALUES (1, 2, 1)",
    )
    load(cluster, url, table="u", poll="version", settle_ms=0)
    run(url, "UPDATE u SET version = 2")
    load(cluster, url, table="u", poll="version", settle_ms=0)
    assert keys(cluster) == [b'{"a":1,"b":2}'] * 2 and not caplog.text
    with pytest.raises(ConnectorError, match="filled by polling 'version'"):
        load(cluster, url, table="u", poll="a")
