"""Table imports on database servers, and polling while a transaction is open."""

from contextlib import closing
from functools import partial

import psycopg
import pytest
from sqlalchemy import make_url

from streamlog import connectors
from streamlog.connectors.databases import query_source, source_dialects
from streamlog.errors import ConnectorError
from tests.connectors.conftest import cluster
from tests.connectors.databases import test_described_imports, test_table_source
from tests.connectors.databases.helpers import run
from tests.connectors.importing import VISITS, copy, described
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
def test_missing_privilege_on_the_sequence_is_logged_until_it_is_granted(url, caplog):
    run(
        url,
        "CREATE TABLE t (id SERIAL PRIMARY KEY)",
        "INSERT INTO t VALUES (DEFAULT), (DEFAULT)",
        "DELETE FROM t WHERE id = 2",
    )
    source = connectors.query(reader_of(url), "t", settle_ms=0)
    next(source({"after": 2}))
    run(url, caplog.messages[0].partition("; run ")[2])
    next(source({"after": 2}))
    assert len(caplog.messages) == 1


@only_postgresql
def test_other_credentials_are_not_a_second_source(cluster, url):
    run(url, *VISITS)
    for name, address in (("owner", url), ("reader", reader_of(url))):
        assert described(cluster, connectors.tables(address, "t"), name).kind == "table"
        cluster.connectors.delete(name)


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
def test_reused_ids_are_noticed_despite_cached_statistics(url):
    run(
        url,
        "CREATE TABLE t (id INT AUTO_INCREMENT PRIMARY KEY)",
        "INSERT INTO t VALUES (3)",
        "SHOW TABLE STATUS",
    )
    run(url, "TRUNCATE t", "INSERT INTO t VALUES ()")
    with pytest.raises(ConnectorError, match="new rows would be skipped"):
        next(connectors.query(url, "t")({"after": 3}))


@only_mariadb
@pytest.mark.parametrize("select", [None, "t", "SELECT * FROM t"])
def test_floats_keep_all_their_digits(cluster, url, select):
    numbers = [19.99, 1234567.9, 16777216.0, 0.0, -1.1754944e-38, 3.4028233e38, None]
    rows = ", ".join(f"({at}, {'NULL' if n is None else n}, 19.99, NULL)" for at, n in enumerate(numbers))
    run(
        url,
        "CREATE TABLE t (id INT PRIMARY KEY, f FLOAT, g FLOAT(7, 2), n INT)",
        f"INSERT INTO t VALUES {rows}",
    )
    copy(cluster, connectors.query(url, select, settle_ms=0) if select else connectors.tables(url, "t"))
    assert list(map(tuple, cluster.sql("SELECT id, f, g, n FROM t ORDER BY id"))) == [
        (at, number, 19.99, None) for at, number in enumerate(numbers)
    ]


def test_poll_does_not_repeat_rows_that_it_copied_with_rounded_floats(cluster, url, monkeypatch):
    run(
        url,
        "CREATE TABLE t (id INT, v INT, f FLOAT)",
        "INSERT INTO t VALUES (1, 1, 1234567.9), (2, NULL, 1234567.9)",
    )
    source = partial(connectors.query, url, "t", column="v", key="id", settle_ms=0)
    with monkeypatch.context() as patch:
        patch.setattr(source_dialects._MySql, "rounded_columns", lambda *_: [])
        assert copy(cluster, source()).copied == 2
    assert copy(cluster, source()).copied == 0


@only_postgresql
@pytest.mark.parametrize("source", [connectors.tables, partial(connectors.query, settle_ms=0)])
def test_row_level_security_stops_the_copy_of_a_table(cluster, url, source):
    run(url, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1), (2)")
    reader = reader_of(url)
    copy(cluster, source(reader, "t"))
    run(url, "ALTER TABLE t ENABLE ROW LEVEL SECURITY", "CREATE POLICY even ON t USING (id % 2 = 0)")
    run(url, "INSERT INTO t VALUES (3), (4)")
    with pytest.raises(ConnectorError, match=r"ALTER ROLE reader BYPASSRLS, or poll .* SELECT \* FROM t "):
        copy(cluster, source(reader, "t"))
    assert copy(cluster, connectors.query(reader, "SELECT * FROM t", settle_ms=0), to="visible").copied == 2
    run(url, "ALTER ROLE reader BYPASSRLS")
    assert copy(cluster, source(reader, "t")).copied == 2
    assert sorted(row.id for row in cluster.sql("SELECT id FROM t")) == [1, 2, 3, 4]
