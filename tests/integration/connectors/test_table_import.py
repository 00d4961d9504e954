"""Table imports on database servers, and polling while a transaction is open."""

from contextlib import closing

import psycopg
import pytest
from sqlalchemy import make_url

from streamlog import connectors
from streamlog.connectors.databases import query_source
from tests.connectors.conftest import cluster
from tests.connectors.databases import test_described_imports, test_table_source
from tests.connectors.databases.helpers import run
from tests.connectors.importing import VISITS, described
from tests.integration.connectors.sql_servers import only_mariadb, only_postgresql, postgresql, url

__all__ = ["cluster", "postgresql", "url"]

small_batches = test_table_source.small_batches
for module in (test_table_source, test_described_imports):
    globals().update({name: test for name, test in vars(module).items() if name.startswith("test_")})


@only_postgresql
@pytest.mark.parametrize(
    ("column", "first", "last"),
    [
        ("id", "INSERT INTO t DEFAULT VALUES", "SELECT 1"),
        ("id", "SELECT nextval('t_id_seq')", "INSERT INTO t VALUES (1)"),
        ("at", "SELECT 1", "INSERT INTO t DEFAULT VALUES"),
    ],
)
def test_polling_waits_for_a_slow_transaction(url, monkeypatch, caplog, column, first, last):
    monkeypatch.setattr(query_source, "WRITER_POLLS_MAX", 1)
    run(
        url,
        "CREATE TABLE t (id SERIAL PRIMARY KEY, at TIMESTAMPTZ DEFAULT now())",
        "CREATE TABLE other (n INT)",
    )
    source = connectors.query(url, "SELECT * FROM t", column=column, settle_ms=0)
    with psycopg.connect(url) as slow, psycopg.connect(url) as unrelated, closing(source(None)) as batches:
        slow.execute(first)
        run(url, "INSERT INTO t DEFAULT VALUES")
        unrelated.execute("INSERT INTO other SELECT id FROM t")
        assert next(batches)[0] == [] and "query-waits-for-transaction" in caplog.text
        slow.execute(last)
        slow.commit()
        assert len(next(batches)[0]) == 2


def reader_of(url):
    """Return the URL of a role that may only read the table `t`."""
    run(
        url,
        "DROP ROLE IF EXISTS reader",
        "CREATE ROLE reader LOGIN PASSWORD 'secret'",
        "GRANT USAGE ON SCHEMA public TO reader",
        "GRANT SELECT ON t TO reader",
    )
    return make_url(url).set(username="reader", password="secret").render_as_string(False)


@only_postgresql
def test_read_only_role_waits_for_a_hidden_transaction(url, monkeypatch):
    monkeypatch.setattr(query_source, "WRITER_POLLS_MAX", 1)
    run(url, "CREATE TABLE t (at TIMESTAMPTZ DEFAULT now())")
    source = connectors.query(reader_of(url), "t", column="at", settle_ms=0)
    with psycopg.connect(url) as slow, closing(source(None)) as batches:
        slow.execute("SELECT 1")
        run(url, "INSERT INTO t DEFAULT VALUES")
        assert next(batches)[0] == []
        slow.execute("INSERT INTO t DEFAULT VALUES")
        slow.commit()
        assert len(next(batches)[0]) == 2


@only_postgresql
def test_missing_privileges_are_named_until_they_are_granted(url, monkeypatch):
    warnings = {}
    monkeypatch.setattr(query_source.pitfalls, "warn", lambda name, *_, **more: warnings.update({name: more}))
    run(
        url,
        "CREATE TABLE t (id SERIAL PRIMARY KEY)",
        "INSERT INTO t VALUES (DEFAULT), (DEFAULT)",
        "DELETE FROM t WHERE id = 2",
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY low ON t USING (id < 9)",
    )
    source = connectors.query(reader_of(url), "t", settle_ms=0)
    next(source({"after": 2}))
    assert warnings.pop("query-lacks-privilege")
    run(url, warnings.pop("query-ids-reused")["remedy"].removeprefix("Run "), "ALTER ROLE reader BYPASSRLS")
    next(source({"after": 2}))
    assert not warnings


@only_postgresql
def test_other_credentials_are_not_a_second_source(cluster, url):
    run(url, *VISITS)
    for name, address in (("owner", url), ("reader", reader_of(url))):
        assert described(cluster, connectors.tables(address, "t"), name).kind == "table"


@only_mariadb
@pytest.mark.parametrize(("options", "key"), [({}, b'{"n":1}'), ({"poll": "n", "settle_ms": 0}, b"1")])
def test_invisible_primary_key(cluster, url, options, key):
    run(
        url,
        "CREATE TABLE t (n INT AUTO_INCREMENT INVISIBLE PRIMARY KEY, note TEXT)",
        "INSERT INTO t VALUES ('a')",
    )
    test_table_source.load(cluster, url, **options)
    assert [(record.key, record.value) for record in cluster.topic("t").read()] == [
        (key, b'{"note":"a","n":1}')
    ]


@only_mariadb
def test_reused_ids_are_noticed_despite_cached_statistics(url, caplog):
    run(
        url,
        "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY)",
        "INSERT INTO t VALUES (3)",
        "SHOW TABLE STATUS",
    )
    run(url, "TRUNCATE t", "INSERT INTO t VALUES ()")
    next(connectors.query(url, "t")({"after": 3}))
    assert "query-ids-reused" in caplog.text


@only_postgresql
@pytest.mark.parametrize("is_restricted_first", [False, True])
def test_rows_that_a_new_policy_hides_are_not_deleted(cluster, url, caplog, is_restricted_first):
    run(url, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1), (2), (3)")
    reader = reader_of(url)

    def imported(*statements):
        run(url, *statements)
        with connectors.Worker(cluster) as worker:
            worker.source("import", connectors.tables(reader, "t"), to="t")
            worker.run(stop_at_end=True)
        return sorted(row.id for row in cluster.sql("SELECT id FROM t"))

    if not is_restricted_first:
        assert imported("SELECT 1") == [1, 2, 3] and not caplog.text
    imported("ALTER TABLE t ENABLE ROW LEVEL SECURITY", "CREATE POLICY low ON t USING (id < 3)")
    assert imported("DELETE FROM t WHERE id = 1") == ([2] if is_restricted_first else [1, 2, 3])
    assert "BYPASSRLS" in caplog.text
    assert imported("ALTER ROLE reader BYPASSRLS") == [2, 3]
