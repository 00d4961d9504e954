"""A view of an aggregate without GROUP BY has the row of its SELECT before any input."""

from dataclasses import dataclass
from threading import Event

import pytest

import streamlog
from streamlog.sql.persistent.workers.worker import QueryWorker
from streamlog.streams.running.engine import Engine
from tests.sql.persistent.helpers import bag

SOURCES = """
    CREATE STREAM orders (id STRING KEY, cents INT) WITH (partitions=3);
    CREATE TABLE users (id STRING PRIMARY KEY, age INT) WITH (partitions=5)
"""
TOTAL = "SELECT COUNT(*) AS n, SUM(cents) AS cents FROM orders"
VIEWS = [
    TOTAL,
    "SELECT MAX(cents) AS top, COUNT(DISTINCT cents) AS n FROM orders WHERE cents > 5",
    "SELECT MIN(age) AS least, AVG(age) AS mean, COUNT(age) AS n FROM users",
    "SELECT COUNT(*) AS n FROM orders HAVING COUNT(*) = 0",
    "SELECT COUNT(*) AS n FROM orders GROUP BY 'all'",
    f"SELECT COUNT(*) AS n FROM ({TOTAL}) WHERE n = 0",
    f"SELECT COUNT(*) AS n FROM ({TOTAL}) WHERE n > 0",
    "SELECT SUM(cents) AS cents FROM (SELECT cents FROM orders ORDER BY cents LIMIT 2)",
    f"SELECT t.n, u.age FROM ({TOTAL}) t CROSS JOIN (SELECT MAX(age) AS age FROM users) u",
]


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.sql(SOURCES)
        yield cluster


@pytest.mark.parametrize("query", VIEWS)
def test_view_equals_its_select_from_its_creation(cluster, query):
    cluster.sql(f"CREATE TABLE v AS {query}")
    assert bag(cluster, "SELECT * FROM v") == bag(cluster, query)
    for value in (1, 9):
        cluster.sql("INSERT INTO orders VALUES ('a', ?); INSERT INTO users VALUES ('a', ?)", value, value)
        assert bag(cluster, "SELECT * FROM v") == bag(cluster, query)


def test_select_waits_for_the_row_of_a_worker_that_it_cannot_follow(cluster, monkeypatch):
    is_asked = Event()
    find, check_requests = Engine._find_empty_totals, QueryWorker.check_requests

    def note_request(worker):
        check_requests(worker)
        if worker._requested:
            is_asked.set()
            check_requests(worker)  # which wakes it again

    monkeypatch.setattr(Engine, "_find_empty_totals", lambda engine: is_asked.is_set() and find(engine))
    monkeypatch.setattr(QueryWorker, "check_requests", note_request)
    monkeypatch.setattr(QueryWorker, "wait_until_idle", lambda _: False)  # as for one in another process
    cluster.sql(f"CREATE TABLE v AS {TOTAL}")
    assert bag(cluster, "SELECT * FROM v") == {(0, None): 1}


def test_row_is_written_once_and_survives_a_rebuild(cluster):
    cluster.sql(f"CREATE TABLE v AS {TOTAL}; SELECT * FROM v; PAUSE v; RESUME v; SELECT * FROM v")
    assert [record.value for record in cluster.topic("v").read()] == [b'{"n":0,"cents":null}']
    cluster.sql("REBUILD v")
    assert bag(cluster, "SELECT * FROM v") == {(0, None): 1}


def test_total_of_existing_records_does_not_start_at_zero(cluster):
    cluster.sql(f"INSERT INTO orders VALUES ('a', 1); CREATE TABLE v AS {TOTAL}; SELECT * FROM v")
    assert [record.value for record in cluster.topic("v").read()] == [b'{"n":1,"cents":1}']


@dataclass
class Total:
    n: int
    cents: int


def test_row_that_the_declared_class_cannot_hold_is_no_failure(cluster):
    cluster.declare_topic("v", key=str, value=Total, table=True, partitions=2)
    cluster.sql(f"CREATE TABLE v WITH (on_error='raise') AS {TOTAL}")
    assert not cluster.sql("SELECT n FROM v").warnings
    assert not list(cluster.topic("v").read())
    cluster.sql("INSERT INTO orders VALUES ('a', 4)")
    assert bag(cluster, "SELECT n, cents FROM v") == {(1, 4): 1}
