"""Table imports on database servers, and polling while a transaction is open."""

from contextlib import closing

import psycopg
import pytest

from streamlog import connectors
from streamlog.connectors.databases import query_source
from tests.connectors.conftest import cluster
from tests.connectors.databases import test_table_source
from tests.connectors.databases.helpers import run
from tests.integration.connectors.sql_servers import only_postgresql, postgresql, url

__all__ = ["cluster", "postgresql", "url"]

small_batches = test_table_source.small_batches
globals().update({name: test for name, test in vars(test_table_source).items() if name.startswith("test_")})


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
