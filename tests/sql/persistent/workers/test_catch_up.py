"""A SELECT reflects all earlier writes, whatever the query's thread was doing at the time."""

import random
import sys
from functools import partial

import pytest

import streamlog
from streamlog.errors import TopologyChangedError
from streamlog.sql.persistent.workers import worker
from streamlog.sql.persistent.workers.catch_up import CatchUp
from tests.sql.persistent.helpers import bag, send


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE STREAM clicks (id STRING KEY, ms INT) WITH (partitions=2)")
        yield cluster


def recreate_with_as_many_records(cluster):
    cluster.sql("INSERT INTO clicks VALUES ('ann', 1); SELECT * FROM result")
    cluster.delete_topic("clicks")
    cluster.create_topic("clicks", partitions=2)
    cluster.sql("INSERT INTO clicks VALUES ('ann', 2)")


def test_select_sees_the_records_of_a_recreated_input(cluster):
    cluster.sql("CREATE STREAM result AS SELECT ms FROM clicks")
    recreate_with_as_many_records(cluster)
    assert bag(cluster, "SELECT ms FROM result") == {(1,): 1, (2,): 1}


def test_select_reports_that_the_state_is_from_a_deleted_input(cluster):
    cluster.sql("CREATE TABLE result AS SELECT id, SUM(ms) FROM clicks GROUP BY id")
    recreate_with_as_many_records(cluster)
    with pytest.raises(TopologyChangedError, match="deleted and recreated"):
        cluster.sql("SELECT * FROM result")


@pytest.mark.parametrize(("is_paused", "first"), [(False, 1), (True, 10)])
def test_only_a_paused_query_leaves_its_backlog_to_its_replacement(cluster, monkeypatch, is_paused, first):
    awaited, catch_up, step = [], CatchUp.__call__, worker.step

    def noting(self, entries):
        awaited.append(True)
        catch_up(self, entries)

    def lagging(engine, timeout):
        return step(engine, timeout) if awaited or not engine.tasks else engine.pause(1) or 1

    monkeypatch.setattr(CatchUp, "__call__", noting)
    monkeypatch.setattr(worker, "step", lagging)
    cluster.sql("CREATE STREAM result AS SELECT ms FROM clicks" + "; PAUSE result" * is_paused)
    cluster.sql("INSERT INTO clicks VALUES ('ann', 1)")
    cluster.sql("CREATE OR REPLACE STREAM result AS SELECT ms * 10 AS ms FROM clicks")
    cluster.sql("INSERT INTO clicks VALUES ('ann', 2)")
    assert bag(cluster, "SELECT ms FROM result") == {(first,): 1, (20,): 1}


@pytest.mark.parametrize("check_ms", [0, worker.CHECK_MS], ids=["by offsets", "by the worker"])
def test_wrapped_projection_of_a_table_is_current_after_every_write(cluster, monkeypatch, request, check_ms):
    monkeypatch.setattr(worker, "CHECK_MS", check_ms)
    request.addfinalizer(partial(sys.setswitchinterval, sys.getswitchinterval()))
    sys.setswitchinterval(1e-5)
    cluster.sql("""
        CREATE TABLE users (id STRING PRIMARY KEY, n INT) WITH (partitions=3);
        CREATE TABLE result AS SELECT * FROM (SELECT id, n + 0 AS n FROM users)
    """)
    rng, latest = random.Random(check_ms), {}
    for number in range(30):
        records = [(rng.choice("abcdef"), rng.choice([None, {"n": number}])) for _ in range(4)]
        send(cluster, "users", *records)
        latest.update(records)
        assert bag(cluster, "SELECT * FROM result") == {
            (key, row["n"]): 1 for key, row in latest.items() if row
        }


@pytest.mark.parametrize("partition_by", ["", "PARTITION BY id"])
def test_over_without_a_grace_period_does_not_wait_for_an_empty_partition(cluster, partition_by):
    cluster.sql(f"""
        CREATE STREAM sums AS SELECT SUM(ms) OVER ({partition_by} ORDER BY rowtime ROWS 1 PRECEDING) AS n FROM clicks;
        CREATE STREAM previous AS SELECT LAG(n) OVER (ORDER BY rowtime) AS n FROM sums;
        INSERT INTO clicks (id, ms, rowtime) VALUES ('ann', 1, 1000), ('ann', 2, 2000), ('ann', 4, 3000)
    """)
    assert bag(cluster, "SELECT n FROM sums") == {(1,): 1, (3,): 1, (6,): 1}
    assert bag(cluster, "SELECT n FROM previous") == {(None,): 1, (1,): 1, (3,): 1}
