"""Queries on declared topics from before SQL kept zones and wrote classes resume with their state and keys."""

from pathlib import Path

import pytest

from tests.promises.archives import extract, open_after
from tests.promises.declared_queries import QUERIES, declare, send
from tests.support.backend_kinds import committed


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    extract(Path(__file__).parent / "f7d9e60a" / "declared-queries.zip", tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(1, sync="off") as cluster:

        @cluster.sql.function(returns="BIGINT")
        def admitted(n):
            return n

        send(cluster, "charges", 2)
        yield cluster


def written(cluster, name):
    list(cluster.sql(f"SELECT * FROM {name}"))
    return {record.key: record.value for record in committed(cluster, name)}


def test_unread_repartition_records_regain_their_types(cluster):
    assert sorted(map(tuple, cluster.sql("SELECT n, cost FROM looked_up"))) == [(0, 19), (1, 28.5), (2, 38)]


def test_join_buffers_regain_their_types(cluster):
    send(cluster, "refunds", 1)
    assert written(cluster, "paired") == {b"1": b'{"cost":"0.00","at":"2026-01-05T11:00:00"}'}


def test_groups_keep_their_keys(cluster):
    assert written(cluster, "by_time") == {
        b"2026-01-05T10:00:00": b'{"n":2}',
        b"2026-01-05T11:00:00": b'{"n":1}',
    }
    assert {row.cost for row in cluster.sql("SELECT * FROM doubled")} == {None, 57}  # the old rows are NULL
    assert "run REBUILD doubled" in str([row.plan for row in cluster.sql("EXPLAIN doubled")])


def test_query_that_is_older_than_its_class_writes_it(cluster):
    totals = declare(cluster, "totals")
    cluster.sql(f"CREATE OR REPLACE TABLE totals AS {QUERIES['TABLE totals']}; SELECT * FROM totals")
    row = totals.get("s")
    assert (row.station, row.n, row.cost) == ("s", 3, 57)
