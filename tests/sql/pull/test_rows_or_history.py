"""The warnings of queries that take a described table's changes for its rows, or the reverse."""

import re
import sqlite3
from contextlib import closing
from dataclasses import dataclass

import pytest

import streamlog
from streamlog import connectors


@dataclass
class Patient:
    ward: str


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        table = cluster.declare_topic("t", key=int, value=Patient, table=True, partitions=2)
        for time, (key, ward) in enumerate([(1, "north"), (4, "east"), (1, "south"), (4, None)]):
            table.write(ward and Patient(ward), key=key, timestamp=time)
        yield cluster


def test_rowtime_reads_changes_and_both_remedies_work(cluster):
    rows = cluster.sql("SELECT ward FROM t ORDER BY rowtime")
    changes, (warning,) = [("north",), ("east",), ("south",), (None,)], rows.warnings
    assert list(rows) == changes
    history, current = re.findall(r"write FROM (TOPIC '\w+'|\(.*\))", warning.message)
    for source, expected in (history, changes), (current, [("south",)]):
        rows = cluster.sql(f"SELECT ward FROM {source} ORDER BY rowtime")
        assert (list(rows), rows.warnings) == (expected, ())


def test_new_table_is_warned_of_changes(cluster):
    (warning,) = cluster.sql(
        "CREATE TABLE w AS SELECT ward, MAX(rowtime) AS at FROM t GROUP BY ward"
    ).warnings
    assert "omit rowtime" in warning.message
    (stream,) = re.findall(r"CREATE STREAM .*?\)", warning.message)
    created = cluster.sql(
        f"{stream}; CREATE TABLE v AS SELECT ward, MAX(rowtime) AS at FROM changes GROUP BY ward"
    )
    assert created.warnings == ()
    assert {row.ward for row in cluster.sql("SELECT * FROM v")} == {"north", "east", "south"}


def test_temporal_join_reads_the_history_on_purpose(cluster):
    visits = cluster.declare_topic("visits", key=int, value=int, partitions=2)
    for time in (1, 2):
        visits.write(1, key=1, timestamp=time)
    created = cluster.sql(
        "CREATE TABLE w AS SELECT t.ward, COUNT(*) AS n "
        "FROM visits v JOIN t FOR SYSTEM_TIME AS OF v.rowtime ON v.key = t.key GROUP BY t.ward"
    )
    assert created.warnings == ()
    assert list(cluster.sql("SELECT * FROM w ORDER BY ward")) == [("north", 1), ("south", 1)]


@pytest.mark.parametrize(
    "text",
    [
        "SELECT key, LATEST_BY_OFFSET(ward), MAX(rowtime) FROM t GROUP BY key",
        "SELECT LAG(ward) OVER (PARTITION BY key ORDER BY rowtime) FROM t",
        "SELECT LAG(key) OVER (PARTITION BY ward ORDER BY key) FROM t",
        "SELECT * FROM t QUALIFY ROW_NUMBER() OVER (PARTITION BY key ORDER BY ward) = 1",
        "SELECT COUNT(*) OVER (PARTITION BY a.key) FROM t a JOIN t b ON a.ward = b.ward",
        "SELECT rowtime FROM unchanged",
    ],
)
def test_no_false_alarm(cluster, text):
    cluster.declare_topic("unchanged", key=int, value=int, table=True, partitions=2).write(1, key=1)
    assert cluster.sql(text).warnings == ()


@pytest.mark.parametrize("form", ["{}", "(SELECT * FROM {})"])
def test_lag_by_the_key_of_a_polled_table(cluster, tmp_path, form):
    with closing(sqlite3.connect(tmp_path / "source.db", isolation_level=None)) as database:
        database.execute("CREATE TABLE tickets (id INT PRIMARY KEY, changed INT)")
        for changed in (1, 2):
            database.execute("REPLACE INTO tickets VALUES (1, ?)", [changed])
            with connectors.Worker(cluster) as worker:
                source = connectors.query(
                    f"sqlite:///{tmp_path}/source.db", "tickets", column="changed", key="id"
                )
                worker.source("poll", source, to="tickets")
                worker.run(stop_at_end=True)
    text = f"SELECT LAG(changed) OVER (PARTITION BY id ORDER BY changed) FROM {form}"
    rows = cluster.sql(text.format("tickets"))
    assert (list(rows), rows.warnings) == ([(None,)], ())
    rows = cluster.sql(text.format("TOPIC 'tickets'"))
    assert (list(rows), rows.warnings) == ([(None,), (1,)], ())
