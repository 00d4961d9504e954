"""Importing whole tables, and importing them again."""

import json
import sqlite3
from contextlib import closing
from datetime import date, datetime
from decimal import Decimal

import pytest

from streamlog import connectors
from streamlog.connectors.databases import imported_rows, source_dialects, table_source
from streamlog.connectors.settings import endpoints
from streamlog.errors import ConnectorError
from streamlog.files.column_types import types_of
from tests.connectors.databases.helpers import dialect_of, run


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(table_source, "ROWS_MAX", 2)
    monkeypatch.setattr(table_source, "SETTLE_MS", 0)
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
    assert record.key == (b'{"id":1}' if options else b"1")
    assert types_of(record.headers).digits == {"price": (10, 2)}
    assert cluster.topic("t").config["retention.ms"] == "-1"
    assert [*map(tuple, cluster.sql("SELECT price, at, day, logo, note FROM t"))] == [
        (Decimal("0.10"), datetime(2026, 1, 2, 3, 4, 5), date(2026, 1, 2), b"\0\1", "2026-01-02")
    ]


def test_all_tables_get_topics_and_a_deleted_one_is_refilled(cluster, url):
    run(url, 'CREATE TABLE "Order Details" ("No" INT PRIMARY KEY)', "CREATE TABLE unused (n INT)")
    run(url, 'INSERT INTO "Order Details" VALUES (1)')
    assert load(cluster, url, table="*") == 1
    cluster.delete_topic("t.Order_Details")
    assert [load(cluster, url, table="*"), load(cluster, url, table="*")] == [1, 0]
    assert (keys(cluster, "t.Order_Details"), keys(cluster, "t.unused")) == ([b'{"No":1}'], [])


def test_equal_rows_without_a_key_are_counted(cluster, url, caplog):
    run(url, "CREATE TABLE t (n INT)", "INSERT INTO t VALUES (1), (1), (2)")
    assert load(cluster, url) == 3
    run(url, "INSERT INTO t VALUES (1)")
    assert load(cluster, url) == 1 and not caplog.text
    run(url, "DELETE FROM t WHERE n = 2")
    assert load(cluster, url) == 0 and "import-keeps-old-rows" in caplog.text


def test_text_id_keeps_plain_keys_and_need_not_increase(cluster, url):
    run(url, "CREATE TABLE t (id VARCHAR(9) PRIMARY KEY)", "INSERT INTO t VALUES ('m')")
    load(cluster, url)
    run(url, "DELETE FROM t", "INSERT INTO t VALUES ('a')")
    load(cluster, url)
    assert keys(cluster) == [b"m", b"a"]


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


@pytest.mark.parametrize("config", [{}, {"retention_ms": 10**9}, {"cleanup_policy": "compact"}])
def test_only_default_retention_is_reported(cluster, url, caplog, config):
    cluster.alter_config({"log.retention.ms": "7d"})
    cluster.create_topic("t", **config)
    run(url, "CREATE TABLE t (n INT PRIMARY KEY)")
    load(cluster, url)
    assert ("imported-rows-expire" in caplog.text) == (not config)


def test_reused_ids_are_reported_but_deleted_rows_are_not(cluster, url, caplog):
    column = "INTEGER PRIMARY KEY AUTOINCREMENT" if dialect_of(url) == "sqlite" else "SERIAL PRIMARY KEY"
    create, insert = f"CREATE TABLE t (id {column}, n INT)", "INSERT INTO t (n) VALUES (0)"
    run(url, create, insert, insert)
    load(cluster, url)
    run(url, "DELETE FROM t WHERE id = 2")
    load(cluster, url)
    assert all("import-misses-changes" in message for message in caplog.messages)
    run(url, "DROP TABLE t", create, insert)
    load(cluster, url)
    assert "query-ids-reused" in caplog.text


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
