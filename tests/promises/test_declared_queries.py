"""Queries on declared topics from before SQL kept zones and wrote classes resume with their state and layout."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from streamlog import pitfalls
from tests.promises.archives import extract, open_after
from tests.promises.declared_queries import QUERIES, charge, declare, send
from tests.support.backend_kinds import committed


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    extract(Path(__file__).parent / "f7d9e60a" / "declared-queries.zip", tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(1, sync="off") as cluster:

        @cluster.sql.function(returns="BIGINT")
        def admitted(n):
            return n

        pitfalls.take()
        send(cluster, "charges", 2)
        yield cluster


def written(cluster, name):
    assert not cluster.sql(f"SELECT * FROM {name}").warnings
    return {record.key: record.value for record in committed(cluster, name)}


def test_unread_repartition_records_regain_their_types(cluster):
    assert sorted(map(tuple, cluster.sql("SELECT n, cost FROM looked_up"))) == [(0, 19), (1, 28.5), (2, 38)]
    assert pitfalls.take() == []


def test_join_buffers_regain_their_types(cluster):
    send(cluster, "refunds", 1)
    assert written(cluster, "paired") == {b"1": b'{"cost":"0.00","at":"2026-01-05T11:00:00"}'}
    assert pitfalls.take() == []


def test_groups_keep_their_keys(cluster):
    assert written(cluster, "by_time") == {
        b"2026-01-05T10:00:00": b'{"n":2}',
        b"2026-01-05T11:00:00": b'{"n":1}',
    }
    assert "grouping value is a string" in str(cluster.sql("SELECT * FROM doubled").warnings)


def test_query_that_does_not_write_its_class_continues_with_advice_that_works(cluster):
    create = f"CREATE OR REPLACE TABLE totals AS {QUERIES['TABLE totals']}"
    declare(cluster, "totals")
    cluster.sql(create)
    assert written(cluster, "totals") == {b"s": b'{"n":3,"cost":"57.00","at":"2026-01-05T11:00:00"}'}
    warnings = str(pitfalls.take())
    assert "row-may-not-fit" in warnings and "query-drops-zones" in warnings

    cluster.sql("DROP TABLE totals DELETE TOPIC")
    totals = declare(cluster, "totals")
    cluster.sql(f"{create}; SELECT * FROM totals")
    assert [record.value for record in totals.read()] == [replace(charge(2), n=1)]
