"""Top-N queries, subqueries and joins hold a bounded number of rows, and give the same results as without that."""

import math
import random

import pytest

import streamlog
from streamlog.sql import syntax
from streamlog.sql.columns import scan
from streamlog.sql.columns.sort import ordered
from streamlog.sql.pull import group_by, hash_join
from streamlog.sql.pull.top_rows import TopRows

RECORDS = 20_000


@pytest.fixture(scope="module")
def cluster():
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.sql(
            "CREATE STREAM pings (n INT, host STRING, ms INT); CREATE STREAM hosts (host STRING, rack INT)"
        )
        with cluster.producer() as producer:
            rows = [(n, n % 10, n * 7919 % RECORDS) for n in range(RECORDS)]
            producer.send_columns("pings", [b'{"n":%d,"host":"h%d","ms":%d}' % row for row in rows])
            producer.send_columns("hosts", [b'{"host":"h%d","rack":%d}' % (n, n % 2) for n in range(10)])
        yield cluster


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(scan, "BLOCK_RECORDS", 500)
    monkeypatch.setattr(group_by, "_BUFFERED_BLOCKS", 2)
    monkeypatch.setattr(hash_join, "SMALL_ROWS", 500)


class Tracked:
    """A value that counts how many of its kind are in memory."""

    alive = peak = 0

    def __init__(self):
        Tracked.alive += 1
        Tracked.peak = max(Tracked.peak, Tracked.alive)

    def __del__(self):
        Tracked.alive -= 1


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        (
            "SELECT ms, t IS NULL FROM p ORDER BY ms DESC, n LIMIT 2 OFFSET 1",
            [(19_998, False), (19_997, False)],
        ),
        ("SELECT n, t IS NULL FROM p ORDER BY n DESC, ms LIMIT 1", [(19_999, False)]),
        ("SELECT MAX(a), COUNT(t) FROM (SELECT n + 1 AS a, t FROM p)", [(20_000, 20_000)]),
        ("SELECT COUNT(t) FROM (SELECT t FROM p UNION ALL SELECT tracked_value(n) FROM pings)", [(40_000,)]),
        ("SELECT MAX(n), COUNT(t) FROM hosts h JOIN p ON h.host = p.host WHERE rack = 0", [(19_998, 10_000)]),
        ("SELECT MAX(n), COUNT(t) FROM p JOIN hosts h ON h.host = p.host WHERE rack = 0", [(19_998, 10_000)]),
    ],
)
def test_query_holds_only_a_few_blocks(cluster, query, expected):
    cluster.sql.function(lambda n: Tracked(), name="tracked_value")
    before = Tracked.peak = Tracked.alive
    assert list(cluster.sql(f"WITH p AS (SELECT *, tracked_value(n) AS t FROM pings) {query}")) == expected
    assert 0 < Tracked.peak - before <= 8 * scan.BLOCK_RECORDS


def test_top_rows_of_a_filtered_topic(cluster):
    query = "SELECT n, host FROM pings WHERE n % 2 = 0 ORDER BY ms DESC LIMIT 2"
    expected = sorted(range(0, RECORDS, 2), key=lambda n: -(n * 7919 % RECORDS))[:2]
    assert list(cluster.sql(query)) == [(n, f"h{n % 10}") for n in expected]


def test_order_dependent_aggregate_sees_rows_in_the_order_of_the_first_source(cluster):
    query = "SELECT EARLIEST_BY_OFFSET(n, 3) FROM hosts h JOIN pings p ON h.host = p.host"
    assert cluster.sql(query)[0] == ([0, 10, 20],)


def test_growing_aggregates_keep_their_order_across_blocks(cluster):
    (row,) = cluster.sql("SELECT COLLECT_LIST(n), COUNT(DISTINCT ms), MEDIAN(ms), MODE(host) FROM pings")
    assert row == (list(range(RECORDS)), RECORDS, 9_999.5, "h0")


@pytest.mark.parametrize(
    "query",
    [
        "SELECT COUNT(PARSE_DATE(p.host, 'yyyy')) FROM hosts h JOIN ksql p ON h.host = p.host",
        "SELECT COUNT(n) FROM (SELECT EXPLODE(ARRAY[PARSE_DATE(host, 'yyyy')]) AS n FROM ksql)",
    ],
)
def test_failed_conversions_are_counted_in_buffered_and_split_blocks(cluster, query):
    cluster.sql(
        "CREATE STREAM IF NOT EXISTS ksql (host STRING) WITH (kafka_topic='pings', value_format='JSON')"
    )
    assert [warning.count for warning in cluster.sql(query).warnings] == [RECORDS]


def test_in_subquery_with_many_values(cluster):
    query = "SELECT COUNT(*) FROM pings WHERE n IN (SELECT ms * 2 FROM pings)"
    assert cluster.sql(query)[0] == (RECORDS // 2,)


def test_limit_stops_reading_a_subquery(cluster):
    calls = []
    cluster.sql.function(lambda n: calls.append(n) or n, name="counted_call")
    assert len(cluster.sql("SELECT * FROM (SELECT counted_call(n) AS n FROM pings) WHERE n > 5 LIMIT 3")) == 3
    assert len(calls) <= scan.BLOCK_RECORDS


@pytest.mark.parametrize("seed", range(40))
def test_top_rows_equal_a_stable_sort(seed):
    rng = random.Random(seed)
    values = [
        *range(rng.choice([2, 30])),
        *rng.sample([None, math.nan, 2.5, "a", "b", True], rng.randrange(4)),
    ]
    order = [syntax.Order(syntax.Literal(None), rng.random() < 0.5, rng.random() < 0.5) for _ in range(2)]
    order, limit = order[: rng.choice([1, 2])], rng.choice([1, 3, 25])
    columns = [list(range(200)), *([rng.choice(values) for _ in range(200)] for _ in order)]
    top = TopRows(len(columns), order, limit)
    for start in range(0, 200, 20):
        block = [column[start : start + 20] for column in columns]
        rows = top.candidates(block[1])
        top.add([[column[row] for row in rows] for column in block])
    assert top.columns()[0] == ordered(columns[1:], order)[:limit]
