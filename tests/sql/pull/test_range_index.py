"""Joins on inequalities agree with DuckDB, and examine few more pairs than they return."""

import json
import random

import pytest

from streamlog.sql.pull import hash_join, range_index
from tests.sql.pull.oracle import databases, random_rows
from tests.sql.typed_records import memory_cluster, rows

CONDITIONS = [
    "b.n BETWEEN a.n AND a.n + 3", "a.n BETWEEN b.n AND b.n + b.id", "a.n < b.n", "a.n >= b.n AND a.x > b.x",
    "a.n < b.n + b.k AND b.n < a.n + a.k", "b.n - a.n BETWEEN -1 AND 2", "ABS(a.n - b.n) < 2", "3 > a.n - b.n",
    "ABS(a.x - b.x) <= 0.3", "a.x - b.x > 0.1 AND a.x - b.x < 0.7", "a.d - b.d BETWEEN 0.1 AND 0.3",
    "a.d <= b.x AND a.d > b.x - 1", "a.d BETWEEN b.k AND b.k + 0.3", "a.s > b.s AND a.s <= b.s || 'z'",
    "b.t > a.t AND b.t <= a.t + INTERVAL 6 HOURS", "b.t - a.t BETWEEN INTERVAL 0 HOURS AND INTERVAL 6 HOURS",
    "a.day BETWEEN b.t AND b.t + INTERVAL 1 DAY", "a.day - b.day BETWEEN 1 AND 2",
    "DATE_DIFF('day', a.t, b.t) BETWEEN 0 AND 1", "a.id < b.id AND b.n BETWEEN a.n - 1 AND a.n + 1 AND a.s <> b.s",
    "a.n NOT BETWEEN b.n AND b.n + 20",
]  # fmt: skip


@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(3, 30))]
)
def test_range_joins_agree_with_duckdb(seed, monkeypatch):
    monkeypatch.setattr(hash_join, "SMALL_ROWS", 0)
    monkeypatch.setattr(range_index, "FEW_ROWS", 1)
    rng = random.Random(seed)
    left, right = [(40, 70), (70, 40), (rng.choice([0, 3]), 20)][seed % 3]
    with databases(a=random_rows(rng, left), b=random_rows(rng, right)) as compare:
        for condition in CONDITIONS:
            on = rng.choice(["", "a.k = b.k AND "]) + condition
            join = rng.choice(
                ["JOIN b ON", "LEFT JOIN b ON", "RIGHT JOIN b ON", "FULL JOIN b ON", ", b WHERE"]
            )
            compare(f"SELECT a.id, b.id FROM a {join} {on}")


def fill(cluster, **topics):
    with cluster.producer() as producer:
        for topic, records in topics.items():
            cluster.create_topic(topic, partitions=2)
            producer.send_columns(topic, [json.dumps(record).encode() for record in records])


@pytest.mark.parametrize(
    "condition",
    [
        "b.v BETWEEN a.v AND a.w",
        "a.v < b.v",
        "ABS(a.v - b.v) <= 1",
        "a.v - b.v < INTERVAL 1 DAY",
        "CAST(a.v AS TIMESTAMP) > b.v",
        "b.v - CAST(a.v AS TIMESTAMP) < INTERVAL 1 DAY",
        "CAST(a.v AS DOUBLE) - CAST(b.v AS DOUBLE) <= 0",
        "TIMESTAMPDIFF(DAY, a.v, b.v) <= 0",
    ],
)
def test_index_loses_no_pair_of_mixed_types(condition, monkeypatch):
    rng = random.Random(1)
    values = [
        None,
        1,
        2,
        2.5,
        10**20,
        True,
        "2",
        "x",
        "2026-01-02",
        "2026-01-01 12:00:00",
        [1],
        "Infinity",
        "NaN",
    ]
    topics = {
        name: [{"id": n, "v": rng.choice(values), "w": rng.choice(values)} for n in range(40)]
        for name in "ab"
    }
    query = f"SELECT a.id, b.id FROM a JOIN b ON {condition}"
    with memory_cluster() as cluster:
        fill(cluster, **topics)
        for name in topics:  # In ksqlDB's dialect, values that cannot be compared are no error.
            cluster.sql(f"CREATE STREAM {name} WITH (kafka_topic='{name}', value_format='JSON')")
        searched = sorted(rows(cluster, query))
        monkeypatch.setattr(range_index, "FEW_ROWS", 100)
        assert searched == sorted(rows(cluster, query))


@pytest.mark.parametrize("holds_left", [False, True])
@pytest.mark.parametrize(
    "join",
    [
        "JOIN b ON a.k = b.k AND b.at BETWEEN a.at AND a.at + 3000",
        "LEFT JOIN b ON a.at >= b.at AND a.at < b.until",
        "JOIN b ON a.at < b.until AND b.at < a.until",
        "JOIN b ON a.id <= b.id AND ABS(a.at - b.at) < 2500.5",
        "JOIN b ON a.k < b.k - 1",
        ", b WHERE b.at - a.at BETWEEN 0 AND 3000",
        "JOIN b ON TIMESTAMPDIFF(SECOND, a.at, b.at) BETWEEN 0 AND 2",
        "JOIN b ON FROM_UNIXTIME(b.at) BETWEEN FROM_UNIXTIME(a.at) AND FROM_UNIXTIME(a.at) + INTERVAL 2 SECONDS",
    ],
)
def test_examined_pairs_are_proportional_to_the_result(join, holds_left, monkeypatch):
    examined, expanded = [], hash_join._expanded

    def counted(*arguments):
        for chunk in expanded(*arguments):
            examined.append(len(chunk[1]))
            yield chunk

    monkeypatch.setattr(hash_join, "_expanded", counted)
    monkeypatch.setattr(hash_join, "SMALL_ROWS", 0)
    records = [
        {"id": n, "k": n % 2, "at": at, "until": at + ((n % 3 + 1) * 900 if n else 10**9)}
        for n, at in enumerate(range(10**12, 10**12 + 2_500_000, 1000))
    ]
    with memory_cluster() as cluster:
        fill(cluster, a=records[:400] if holds_left else records, b=records if holds_left else records[:400])
        ((count,),) = rows(cluster, f"SELECT COUNT(*) FROM a {join}")
    assert examined and sum(examined) <= 2 * count
