"""Random queries over untidy data give DuckDB's rows with `semantics='standard'`, and differ only as documented without.

The data has an undeclared topic, tombstones in streams, numbers written with and without a fraction, and extreme
values in rows that are replaced later. The queries include self-joins and joins of INT with DOUBLE.

With classes, all three topics are declared. Their IDs are UUIDs, `tag` is an enum, `x` is a decimal and `t` has a zone.
"""

import json
import random
from collections import Counter
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from enum import Enum
from functools import partial
from math import inf
from typing import NamedTuple
from uuid import UUID

import pytest

import streamlog
from tests.laws.random_values import seeds, zoned
from tests.sql.batch_sizes import use_batches_of
from tests.sql.cleaning import clean_for_most_seeds
from tests.sql.typed_records import in_sql_types

QUERIES = 8
TABLE = "stock"
STREAM = "changes"
UNDECLARED = "raw"
NUMBERS = ["@.n", "@.x", "@.x / 2", "COALESCE(@.x, @.n) / 4", "@.n + @.x"]
CONDITIONS = ["@.id IS NOT NULL", "@.n IS NULL OR @.n < 2", "@.x >= @.n", "COALESCE(@.tag, 'red') = 'red'"]
IDS = {key: str(UUID(int=ord(key))) for key in "pqrsyz"}
Tag = Enum("Tag", {"red": "red", **IDS})


@dataclass
class Row:
    id: UUID
    tag: Tag | None
    n: int | None
    x: Decimal | None
    t: datetime


class Query(NamedTuple):
    text: str
    is_table: bool
    has_one_key: bool


def random_query(rng, has_classes):
    source = rng.choice([TABLE, STREAM, UNDECLARED])
    sources = f"{source} a"
    aliases = "a"
    is_table = source == TABLE
    if rng.random() < 0.5:
        other = source if is_table else rng.choice([source, STREAM, UNDECLARED])
        kind = rng.choice(["", "LEFT"])
        within = "WITHIN 1 DAY" if not (is_table or kind) and rng.random() < 0.5 else ""
        on = rng.choice(
            [
                "a.id = b.id",
                "a.tag = b.id",
                "a.n = b.x",
                "a.x = b.x",
                "a.n = b.n",
                *["a.t = b.t"] * has_classes,
            ]
        )
        sources = f"{sources} {kind} JOIN {other} b {within} ON {on}"
        aliases = "ab"
        is_table = is_table or bool(kind)

    def pick(templates):
        return rng.choice(templates).replace("@", rng.choice(aliases))

    rest = f"FROM {sources} WHERE {pick(CONDITIONS)}"
    key = pick(["@.id", "@.tag", "@.n", "@.x", *["@.t"] * has_classes])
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


def for_classes(records, rng):
    """Yield the records with values that fit `Row`, in the form in which DuckDB gets them."""
    for topic, key, row in records:
        if row:
            x = -1e19 if row["x"] == inf else row["x"]
            time = datetime(2026, 1, 1, rng.randrange(3))
            row = row | {"id": IDS[key], "tag": row["tag"] and Tag[row["tag"]].value, "x": x, "t": time}
        yield topic, IDS[key], row


def instance(row, rng):
    # All decimals have one scale, because a persistent query warns that 1 and 1.0 are different keys.
    x = None if row["x"] is None else Decimal(f"{row['x']:.2f}")
    return Row(UUID(row["id"]), row["tag"] and Tag(row["tag"]), row["n"], x, zoned(row["t"], rng))


def write_instances(cluster, records, rng):
    topics = {
        name: cluster.declare_topic(name, key=UUID, value=Row, table=name == TABLE, partitions=partitions)
        for name, partitions in ((TABLE, 3), (STREAM, 2), (UNDECLARED, 2))
    }
    with cluster.producer() as producer:
        for name, key, row in records:
            producer.send(topics[name], row and instance(row, rng), key=UUID(key))


def write_json(cluster, records):
    with cluster.producer() as producer:
        for topic, key, row in records:
            value = row and json.dumps(row).replace("Infinity", '"Infinity"').encode()
            producer.send(topic, value, key=key.encode())


def expected_rows(duck, query, records, rules, has_classes):
    for name in (TABLE, STREAM, UNDECLARED):
        own = [(key, row) for topic, key, row in records if topic == name]
        if name == TABLE or rules != "nested":
            own = [(key, row) for key, row in (dict(own).items() if name == TABLE else own) if row]
        has_key_column = name == STREAM and not has_classes
        filled = [row or {"id": key if has_key_column else None} for key, row in own]
        rows = [tuple(map(row.get, ("id", "tag", "n", "x", "t"))) for row in filled]
        duck.execute(
            f"CREATE OR REPLACE TABLE {name} (id VARCHAR, tag VARCHAR, n BIGINT, x DOUBLE, t TIMESTAMP)"
        )
        if rows:
            duck.execute(
                f"INSERT INTO {name} VALUES {', '.join(['(?, ?, ?, ?, ?)'] * len(rows))}", sum(rows, ())
            )
    rows = duck.execute(query.text.replace("WITHIN 1 DAY", "")).fetchall()
    return Counter(row for row in rows if not (rules == "ksqldb" and query.has_one_key and row[0] is None))


def create_sources(cluster, is_ksqldb):
    format = ", value_format='JSON'" * is_ksqldb
    cluster.sql(f"""
        CREATE TABLE {TABLE} (id STRING PRIMARY KEY, tag STRING, n INT, x DOUBLE)
            WITH (kafka_topic='{TABLE}', partitions=3{format});
        CREATE STREAM {STREAM} (id STRING KEY, tag STRING, n INT, x DOUBLE)
            WITH (kafka_topic='{STREAM}', partitions=2{format})
    """)
    cluster.create_topic(UNDECLARED, partitions=2)


@seeds(quick=2, total=60)
def test_each_set_of_rules_agrees_with_duckdb(seed, has_classes, monkeypatch, tmp_path):
    duckdb = pytest.importorskip("duckdb")
    rng = random.Random(seed)
    use_batches_of((2, 1_000, 7)[seed % 3], monkeypatch)
    queries = [random_query(rng, has_classes) for _ in range(QUERIES)]
    sample = UNDECLARED, "p", {"id": "p", "tag": "red", "n": 1, "x": 0.5}
    first = [sample, *random_records(rng, True)]
    second = list(random_records(rng, False))
    write = partial(write_instances, rng=rng) if has_classes else write_json
    if has_classes:
        first = list(for_classes(first, rng))
        second = list(for_classes(second, rng))
    with streamlog.open(tmp_path, sync="off") as cluster:
        if not has_classes:
            create_sources(cluster, is_ksqldb=seed % 2)
        write(cluster, first)
        clean_for_most_seeds(cluster, seed)
        for number, query in enumerate(queries):
            for name, options in (f"plain{number}", ""), (f"exact{number}", "WITH (semantics='standard')"):
                cluster.sql(
                    f"CREATE {'TABLE' if query.is_table else 'STREAM'} {name} {options} AS {query.text}"
                )
        cluster.sql.run(stop_at_end=True)
        clean_for_most_seeds(cluster, seed)
    with streamlog.open(tmp_path, sync="off") as cluster, duckdb.connect(config={"threads": 1}) as duck:
        write(cluster, second)
        clean_for_most_seeds(cluster, seed)
        for number, query in enumerate(queries):
            plan = [row.plan for row in cluster.sql(f"EXPLAIN plain{number}")]
            is_simple_stream = "planner: simple" in plan and not query.is_table
            default = "ksqldb" if "semantics: ksqldb" in plan else "simple" if is_simple_stream else "nested"
            for source, rules in (
                (f"({query.text})", "nested"),
                (f"exact{number}", "nested"),
                (f"plain{number}", default),
            ):
                rows = Counter(in_sql_types(cluster.sql(f"SELECT * FROM {source}")))
                assert rows == expected_rows(duck, query, first + second, rules, has_classes), (
                    f"{source}: {query.text}"
                )
