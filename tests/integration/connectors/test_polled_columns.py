"""A polling source reports a column that its earlier rows lack. tests/connectors has the same check for SQLite."""

import pytest

from streamlog import pitfalls
from tests.connectors.conftest import cluster
from tests.connectors.databases.helpers import run
from tests.connectors.test_source_migrations import connect, warned
from tests.integration.connectors.sql_servers import postgresql, url

__all__ = ["cluster", "postgresql", "url"]


@pytest.mark.parametrize("poll", ["id", "version"])
def test_column_that_is_added_with_a_default_is_reported(cluster, url, poll) -> None:
    options = {"table": "t", "poll": poll, "settle_ms": 0}
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, version INT)", "INSERT INTO t VALUES (1, 1), (2, 2)")
    connect(cluster, url, **options)
    run(url, "ALTER TABLE t ADD empty_column INT")
    connect(cluster, url, **options)
    assert pitfalls.take() == []
    run(url, "ALTER TABLE t ADD b INT DEFAULT 7", "INSERT INTO t (id, version) VALUES (3, 3)")
    connect(cluster, url, **options)
    assert warned() == ["query-column-changed"]
