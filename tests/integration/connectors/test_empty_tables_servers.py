"""Empty source tables with a sink on PostgreSQL and MariaDB; see `tests/laws/test_empty_tables.py`."""

from streamlog import connectors
from tests.connectors.conftest import cluster as cluster
from tests.connectors.databases.helpers import run
from tests.integration.connectors.sql_servers import postgresql as postgresql
from tests.integration.connectors.sql_servers import url as url


def test_first_row_can_have_a_newer_column(cluster, url, tmp_path):
    source = f"sqlite:///{tmp_path / 'app.db'}"

    def copy():
        with connectors.Worker(cluster) as worker:
            worker.source("from-t", connectors.tables(source, "t"), to="t")
            worker.sink("to-t", connectors.sql(url), "t")
            worker.run(stop_at_end=True)

    run(source, "CREATE TABLE t (id INTEGER PRIMARY KEY, note TEXT)")
    copy()
    assert run(url, "SELECT id, note FROM t") == []
    run(source, "ALTER TABLE t ADD COLUMN price REAL", "INSERT INTO t VALUES (1, 'a', 2.5)")
    copy()
    assert run(url, "SELECT id, note, price FROM t") == [(1, "a", 2.5)]
