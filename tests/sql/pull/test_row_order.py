"""Aggregates that show the order of their rows merge the partitions by time. `tests/laws` compares the forms."""

import json

import pytest

import streamlog

# The partition, timestamp and group of the numbers 0 to 5. The last one is out of order in its partition.
RECORDS = [(2, 10, "b"), (1, 20, "b"), (0, 30, "a"), (1, 30, "b"), (0, 40, "b"), (0, 5, "b")]
ALL = [[0, 1, 2, 3, 4, 5]]


@pytest.fixture(scope="module")
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("events", partitions=3, retention_ms=-1)
        with cluster.producer() as producer:
            for n, (partition, timestamp, group) in enumerate(RECORDS):
                value = json.dumps({"n": n, "g": group}).encode()
                producer.send("events", value, partition=partition, timestamp=timestamp)
        yield cluster


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("SELECT COLLECT_LIST(n) FROM events", ALL),
        ("SELECT LAST(n) FROM events WHERE n IN (2, 3)", [3]),
        ("SELECT LAST(n) FILTER (WHERE n < 3) FROM events", [2]),
        ("SELECT COLLECT_LIST(NULLIF(n, n)) FROM events", [[]]),
        ("SELECT (SELECT FIRST(n) FROM events)", [0]),
        ("SELECT COLLECT_LIST(n) FROM (SELECT * FROM (SELECT n FROM events))", ALL),
        ("SELECT COLLECT_LIST(n) FROM (SELECT n, COUNT(*) OVER () AS total FROM events)", ALL),
        ("SELECT COLLECT_LIST(n) FROM (SELECT EXPLODE(ARRAY[n]) AS n FROM events)", ALL),
        ("SELECT COLLECT_LIST(n) FROM (SELECT n FROM events ORDER BY n DESC)", [[5, 4, 3, 2, 1, 0]]),
        ("SELECT ARRAY_LENGTH(COLLECT_LIST(g)) FROM (SELECT DISTINCT g FROM events)", [2]),
        ("SELECT STRING_AGG(CAST(n AS STRING), '' ORDER BY n DESC) FROM events", ["543210"]),
        ("SELECT COLLECT_LIST(n) FROM events WINDOW SESSION (1 HOUR)", ALL),
        ("SELECT LAST(n) FROM events WINDOW TUMBLING (SIZE 1 HOUR)", [5]),
        ("SELECT COLLECT_LIST(n) FROM TABLE(TUMBLE(TABLE events, DESCRIPTOR(rowtime), INTERVAL '1' DAY))", ALL),
        ("SELECT COLLECT_LIST(r.n) FROM events l RIGHT JOIN events r ON l.n = r.n AND l.n > 0", [[1, 2, 3, 4, 5, 0]]),
        ("WITH e AS (SELECT n, RANDOM() AS x FROM events) SELECT COLLECT_LIST(l.n) FROM e l JOIN e r ON l.n = r.n", ALL),
    ],
)  # fmt: skip
def test_rows_are_merged_by_time(cluster, query, expected):
    assert [row[0] for row in cluster.sql(query)] == expected


def test_groups_keep_their_order(cluster):
    counted, latest = (
        cluster.sql(f"SELECT g, {call}(n) FROM events GROUP BY g") for call in ("COUNT", "LAST")
    )
    assert [row.g for row in latest] == [row.g for row in counted]


def test_star_omits_the_hidden_column(cluster):
    rows = cluster.sql("SELECT * FROM (SELECT * FROM events) WHERE n = (SELECT LAST(n) FROM events)")
    assert list(map(tuple, rows)) == [(5, "b")]
