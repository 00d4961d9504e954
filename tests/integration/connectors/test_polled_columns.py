"""A polling source copies a column that its earlier rows lack. tests/connectors has the same check for SQLite."""

import pytest

from streamlog import connectors
from streamlog.connectors.settings import endpoints
from tests.connectors.conftest import cluster
from tests.connectors.databases.helpers import run
from tests.integration.connectors.sql_servers import postgresql, url

__all__ = ["cluster", "postgresql", "url"]


@pytest.mark.parametrize("poll", ["id", "version"])
def test_column_that_is_added_with_a_default_is_copied(cluster, url, poll) -> None:
    def connect() -> None:
        with connectors.Worker(cluster) as worker:
            endpoints.add(worker, "import", url, "t", {"table": "t", "poll": poll, "settle_ms": 0})
            worker.run(stop_at_end=True)

    run(url, "CREATE TABLE t (id INT PRIMARY KEY, version INT)", "INSERT INTO t VALUES (1, 1), (2, 2)")
    connect()
    run(url, "ALTER TABLE t ADD empty_column INT")
    connect()
    assert cluster.sql("SELECT COUNT(*) AS n FROM TOPIC 't' WHERE id = 1")[0].n == 1
    run(url, "ALTER TABLE t ADD b INT DEFAULT 7", "INSERT INTO t (id, version) VALUES (3, 3)")
    connect()
    assert [row.b for row in cluster.sql("SELECT b FROM t")] == [7, 7, 7]
