"""Random queries over untidy data give DuckDB's rows with standard semantics, and differ only as documented without.

The data has an undeclared topic, tombstones in streams, numbers written with and without a fraction, and extreme
values in rows that are replaced later. The queries include self-joins and joins of INT with DOUBLE.
"""

from __future__ import annotations

import json
import random
from collections import Counter
from math import inf
from typing import NamedTuple

import pytest

import streamlog
from tests.sql.batch_sizes import use_batches_of

QUERIES = 8
TABLE, STREAM, UNDECLARED = "stock", "changes", "raw"
NUMBERS = ["@.n", "@.x", "@.x / 2", "COALESCE(@.x, @.n) / 4", "@.n + @.x"]
CONDITIONS = ["@.id IS NOT NULL", "@.n IS NULL OR @.n < 2", "@.x >= @.n", "COALESCE(@.tag, 'red') = 'red'"]


class Query(NamedTuple):
    text: str
    is_table: bool
    has_one_key: bool


def random_query(rng):
    source = rng.choice([TABLE, STREAM, UNDECLARED])
    sources, aliases, is_table = f"{source} a", "a", source == TABLE
    if rng.random() < 0.5:
        other = source if is_table else rng.choice([source, STREAM, UNDECLARED])
        kind = rng.choice(["", "LEFT"])
        within = "WITHIN 1 DAY" if not (is_table or kind) and rng.random() < 0.5 else ""
        on = rng.choice(["a.id = b.id", "a.tag = b.id", "a.n = b.x", "a.x = b.x", "a.n = b.n"])
        sources, aliases = f"{sources} {kind} JOIN {other} b {within} ON {on}", "ab"
        is_table = is_table or bool(kind)

    def pick(templates):
        return rng.choice(templates).replace("@", rng.choice(aliases))

    rest, key = f"FROM {sources} WHERE {pick(CONDITIONS)}", pick(["@.id", "@.tag", "@.n", "@.x"])
    form = rng.choice(["rows", "distinct", "groups", "groups"])
    if form == "rows":
        return Query(f"SELECT {key} AS k, {pick(NUMBERS)} AS v {rest}", is_table, False)
    if form == "distinct":
        return Query(f"SELECT DISTINCT {key} AS k {rest}", True, False)
    # COALESCE and HAVING hide the emptied sums and groups that ksqlDB's rules keep.
    value = f"COALESCE({rng.choice(['SUM', 'SUM', 'MAX', 'COUNT'])}({pick(NUMBERS)}), 0)"
    return Query(f"SELECT {key} AS k, {value} AS v {rest} GROUP BY {key} HAVING COUNT(*) > 0", True, True)


def random_records(rng, has_extremes):
    for topic in rng.choices([TABLE, STREAM, UNDECLARED], k=36):
        key = rng.choice("pqrs")
        row = {
            "id": key,
            "tag": rng.choice([None, "red", "red", "p", "q"]),
            "n": rng.choice([None, 0, 1, 2]),
            "x": rng.choice([None, -0.5, 1, 1.0, 2, 2.25]),
        }
        yield topic, key, None if rng.random() < 0.2 else row
    for key, x in zip("yz", (1e20, inf), strict=True):
        yield TABLE, key, {"id": key, "tag": "red", "n": 1, "x": x} if has_extremes else None


def write(cluster, records):
    with cluster.producer() as producer:
        for topic, key, row in records:
            value = row and json.dumps(row).replace("Infinity", '"Infinity"').encode()
            producer.send(topic, value, key=key.encode())


def expected_rows(duck, query, records, rules):
    for name in (TABLE, STREAM, UNDECLARED):
        own = [(key, row) for topic, key, row in records if topic == name]
        if name == TABLE or rules == "ksqldb":
            own = [(key, row) for key, row in (dict(own).items() if name == TABLE else own) if row]
        rows = [
            tuple(row.values()) if row else (key if name == STREAM else None, *[None] * 3) for key, row in own
        ]
        duck.execute(f"CREATE OR REPLACE TABLE {name} (id VARCHAR, tag VARCHAR, n BIGINT, x DOUBLE)")
        if rows:
            duck.execute(
                f"INSERT INTO {name} VALUES {', '.join(['(?, ?, ?, ?)'] * len(rows))}", sum(rows, ())
            )
    rows = duck.execute(query.text.replace("WITHIN 1 DAY", "")).fetchall()
    return Counter(row for row in rows if not (rules == "ksqldb" and query.has_one_key and row[0] is None))


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 60))]
)
def test_each_set_of_rules_agrees_with_duckdb(seed, monkeypatch, tmp_path):
    duckdb = pytest.importorskip("duckdb")
    rng = random.Random(seed)
    use_batches_of((2, 1_000, 7)[seed % 3], monkeypatch)
    queries = [random_query(rng) for _ in range(QUERIES)]
    sample = UNDECLARED, "p", {"id": "p", "tag": "red", "n": 1, "x": 0.5}
    first, second = [sample, *random_records(rng, True)], list(random_records(rng, False))
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.sql(f"""
            CREATE TABLE {TABLE} (id STRING PRIMARY KEY, tag STRING, n INT, x DOUBLE) WITH (partitions=3);
            CREATE STREAM {STREAM} (id STRING KEY, tag STRING, n INT, x DOUBLE) WITH (partitions=2)
        """)
        cluster.create_topic(UNDECLARED, partitions=2)
        write(cluster, first)
        for number, query in enumerate(queries):
            for name, options in (f"plain{number}", ""), (f"exact{number}", "WITH (semantics='standard')"):
                cluster.sql(
                    f"CREATE {'TABLE' if query.is_table else 'STREAM'} {name} {options} AS {query.text}"
                )
        cluster.sql.run(stop_at_end=True)
    with streamlog.open(tmp_path, sync="off") as cluster, duckdb.connect(config={"threads": 1}) as duck:
        write(cluster, second)
        for number, query in enumerate(queries):
            plan = [row.plan for row in cluster.sql(f"EXPLAIN plain{number}")]
            default = "ksqldb" if "semantics: ksqldb" in plan else "standard"
            for source, rules in (
                (f"({query.text})", "standard"),
                (f"exact{number}", "standard"),
                (f"plain{number}", default),
            ):
                rows = Counter(map(tuple, cluster.sql(f"SELECT * FROM {source}")))
                assert rows == expected_rows(duck, query, first + second, rules), f"{source}: {query.text}"
