"""GROUP BY in nested continuous queries gives the results of the same pull query."""

import random

import pytest

import streamlog
from streamlog.streams.running.engine import Engine

COLUMNS = "name STRING, n BIGINT, x DOUBLE, price DECIMAL(4, 2), tags ARRAY<STRING>, data BYTES, day DATE, ts BIGINT"
CHOICES = {
    "name": ["", "a", "b@1"],
    "n": [0, 1, 5],
    "x": [0.0, -0.0, 2.5],
    "price": ["1.50", "10.00"],
    "tags": [[], ["a"], ["a", "b"]],
    "data": ["", "/w=="],
    "day": ["2026-01-01", "2026-01-02"],
}
AGGREGATES = "COUNT(*) AS c, SUM(n) AS s, MAX(price) AS p, MIN(day) AS d, COUNT(DISTINCT name) AS u"
HOPS = "TABLE(HOP(TABLE events, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '3' SECOND))"
PER_WINDOW = (
    "SELECT window_end, MAX(c) AS most, COUNT(*) AS names FROM "
    f"(SELECT name, window_end, COUNT(*) AS c FROM {HOPS} GROUP BY name, window_start, window_end) GROUP BY window_end"
)
QUERIES = [
    *(
        f"SELECT {keys}, {AGGREGATES} FROM (SELECT * FROM {source}) GROUP BY {keys}"
        for source, some in (
            ("items", ["name", "x", "tags", "day, tags, price"]),
            ("events", ["data", "day, n"]),
        )
        for keys in some
    ),
    "SELECT c, COUNT(*) AS names, MIN(name) AS first "
    "FROM (SELECT name, COUNT(*) AS c FROM items GROUP BY name) GROUP BY c",
    "SELECT MAX(s) AS s, SUM(c) AS c FROM (SELECT SUM(x) AS s, COUNT(*) AS c FROM events GROUP BY n)",
    PER_WINDOW,
]


def declare(cluster, partitions):
    options = f"WITH (partitions={partitions})"
    cluster.sql(f"CREATE TABLE items (id STRING PRIMARY KEY, {COLUMNS}) {options}")
    cluster.sql(f"CREATE STREAM events ({COLUMNS}, WATERMARK FOR ts AS ts - 4000) {options}")


def send(cluster, rng, times):
    with cluster.producer(key_serializer="str", value_serializer="json") as producer:
        for time in times:
            row = {name: rng.choice([None, *some]) for name, some in CHOICES.items()}
            row["ts"], key = time - rng.randrange(2_000), f"k{rng.randrange(12)}"
            producer.send("events", row, key=key)
            producer.send("items", row if rng.random() < 0.6 else None, key=key)


def rows_of(cluster, query):
    return sorted(repr([0.0 if one == 0 else one for one in row]) for row in cluster.sql(query))


@pytest.mark.parametrize("partitions", [1, 4])
def test_nested_aggregations_match_pull_queries(tmp_path, partitions):
    rng = random.Random(partitions)
    queries = QUERIES if partitions == 1 else QUERIES[3::2] + QUERIES[-1:]
    for start in (10_000, 20_000):
        with streamlog.open(tmp_path, sync="off") as cluster:
            if start == 10_000:
                declare(cluster, partitions)
            send(cluster, rng, range(start, start + 10_000, 250))
            for number, query in enumerate(queries):
                cluster.sql(f"CREATE TABLE IF NOT EXISTS q{number} AS {query}")
                assert rows_of(cluster, f"SELECT * FROM q{number}") == rows_of(cluster, query), query


@pytest.mark.parametrize("form", ["TABLE q AS {}", "STREAM q AS {} EMIT FINAL"])
def test_state_of_closed_windows_is_dropped(monkeypatch, form):
    sizes, close = [], Engine.close

    def measure(engine):
        sizes.extend(len(store) for task in engine.tasks.values() for store in task.stores.values())
        close(engine)

    monkeypatch.setattr(Engine, "close", measure)
    with streamlog.open(":memory:") as cluster:
        declare(cluster, 1)
        send(cluster, random.Random(1), range(10_000, 310_000, 500))
        cluster.sql("CREATE " + form.format(PER_WINDOW))
        assert len(rows_of(cluster, "SELECT * FROM q")) > 280
    assert sizes and max(sizes) < 50
