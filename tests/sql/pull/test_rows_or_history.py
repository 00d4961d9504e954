"""A query reads the current rows of a described table, whichever columns it names."""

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


CURRENT = {
    "SELECT key, ward, rowtime AS at FROM t": [(1, "west", 9), (2, "east", 5), (3, "east", 6)],
    "SELECT key, ward FROM t WHERE rowoffset >= 0 AND rowtime < 6": [(2, "east")],
    "SELECT key, headers['by'] AS nurse FROM t": [(1, "eve"), (2, "bob"), (3, "ann")],
    "SELECT ward, MAX(rowtime) AS at, COUNT(*) AS n FROM t GROUP BY ward": [("east", 6, 2), ("west", 9, 1)],
    "SELECT key, ward FROM t ORDER BY rowtime LIMIT 1": [(2, "east")],
    "SELECT key, LAG(key) OVER (ORDER BY rowtime) AS earlier FROM t": [(1, 3), (2, None), (3, 2)],
    "SELECT ward, LATEST_BY_OFFSET(key) AS last FROM t WHERE key > 0 GROUP BY ward": [
        ("east", 3),
        ("west", 1),
    ],
    "SELECT LATEST_BY_OFFSET(ward) AS last, COUNT(*) AS n FROM t": [("west", 3)],
}


@pytest.mark.parametrize("route", ["pull", "created before", "created after"])
@pytest.mark.parametrize("query", CURRENT)
def test_record_metadata_is_that_of_the_current_rows(cluster, query, route):
    table = cluster.declare_topic("t", key=int, value=Patient, table=True, partitions=2)
    table.write(Patient("north"), key=3, timestamp=4)
    if route == "created before":
        cluster.sql(f"CREATE TABLE v AS {query}; SELECT * FROM v")
    for key, ward, time, nurse in (2, "east", 5, "bob"), (3, "east", 6, "ann"), (1, "west", 9, "eve"):
        table.write(Patient(ward), key=key, timestamp=time, headers={"by": nurse})
    if route == "created after":
        cluster.sql(f"CREATE TABLE v AS {query}")
    rows = cluster.sql(query if route == "pull" else "SELECT * FROM v")
    assert (sorted(map(tuple, rows)), rows.warnings) == (CURRENT[query], ())


def test_topic_and_stream_have_the_history(cluster):
    cluster.sql("CREATE STREAM changes WITH (kafka_topic='t')")
    for source in "TOPIC 't'", "changes":
        rows = cluster.sql(f"SELECT ward FROM {source} WHERE ward IS NOT NULL ORDER BY rowtime")
        assert list(rows) == [("north",), ("east",), ("south",)]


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
    text = "SELECT changed, rowoffset, rowtime > 0 FROM tickets"
    assert list(cluster.sql(text)) == [(2, list(cluster.topic("tickets").read())[-1].offset, True)]
    with pytest.raises(streamlog.errors.SqlError, match="rows were updated or deleted"):
        cluster.sql("SELECT * FROM t JOIN tickets FOR SYSTEM_TIME AS OF t.rowtime AS k ON t.key = k.id")
