"""Random nested queries give the same rows as persistent queries, as pull queries and in DuckDB.

The records are out of order by up to the declared watermark delay. They are written in rounds while the queries are
paused, so each query restores its state between rounds. The last round ends every partition with a record far in the
future, which the queries filter out but which closes all windows.
"""

from __future__ import annotations

import json
import random
from collections import Counter
from datetime import datetime, timedelta

import pytest

import streamlog
from tests.sql.batch_sizes import use_batches_of
from tests.sql.random_nested_sql import COLUMNS, LOOKUP, STREAMS, TABLE, Generator

QUERIES = 6
ROUNDS = 2
ROUND_SECONDS = 15
DELAY_SECONDS = 3
PARTITIONS = [(1, 1, 1, 1), (4, 4, 4, 4), (1, 3, 2, 1), (4, 1, 1, 2)]
START = datetime(2026, 1, 1)
DECLARED = "a BIGINT, b VARCHAR, v BIGINT, t TIMESTAMP"


class Databases:
    """A cluster and a DuckDB database with the same streams and table."""

    def __init__(self, cluster, duck, rng, partitions):
        self.cluster, self.duck, self._rng, self._partitions = (
            cluster,
            duck,
            rng,
            dict(zip((*STREAMS, TABLE, LOOKUP), partitions, strict=True)),
        )
        options = {name: f"WITH (partitions={count})" for name, count in self._partitions.items()}
        watermark = f"WATERMARK FOR t AS t - INTERVAL '{DELAY_SECONDS}' SECOND"
        for name in STREAMS:
            cluster.sql(f"CREATE STREAM {name} ({DECLARED}, {watermark}) {options[name]}")
            duck.execute(f"CREATE TABLE {name} ({DECLARED})")
        cluster.sql(f"CREATE TABLE {TABLE} (id STRING PRIMARY KEY, {DECLARED}) {options[TABLE]}")
        duck.execute(f"CREATE TABLE {TABLE} (id VARCHAR, {DECLARED})")
        cluster.sql(f"CREATE TABLE {LOOKUP} (id BIGINT PRIMARY KEY, name VARCHAR) {options[LOOKUP]}")
        duck.execute(f"CREATE TABLE {LOOKUP} (id BIGINT, name VARCHAR, rowtime BIGINT)")
        for execute in (cluster.sql, duck.execute):
            execute(f"INSERT INTO {LOOKUP} (id, name, rowtime) VALUES (0, 'x', 1), (1, 'y', 1), (3, NULL, 1)")
        self._users = {}

    def _row(self, seconds):
        rng = self._rng
        time = START + timedelta(seconds=seconds - rng.randrange(2 * DELAY_SECONDS + 1) / 2)
        return (
            rng.choice([None, 0, 1, 1, 2, 3]),
            rng.choice([None, "x", "x", "y"]),
            rng.choice([None, *range(9)]),
            time,
        )

    def _insert(self, name, rows):
        values = (", ".join("NULL" if one is None else f"'{one}'" for one in row) for row in rows)
        self.duck.execute(f"INSERT INTO {name} VALUES {', '.join(f'({one})' for one in values)}")

    def write(self, number):
        """Write the records of a round."""
        rng = self._rng
        with self.cluster.producer() as producer:
            for name in STREAMS:
                seconds = sorted(rng.randrange(ROUND_SECONDS) + number * ROUND_SECONDS for _ in range(25))
                rows = list(map(self._row, seconds))
                self._insert(name, rows)
                for row in rows:
                    producer.send(name, encoded(row), partition=rng.randrange(self._partitions[name]))
                for partition in range(self._partitions[name]) if number == ROUNDS - 1 else ():
                    producer.send(name, encoded((0, "", -1, START + timedelta(days=1))), partition=partition)
            for _ in range(15):
                key, row = str(rng.randrange(8)), None if rng.random() < 0.2 else self._row(rng.randrange(30))
                producer.send(TABLE, row and encoded(row), key=key.encode())
                self._users[key] = row
        self.duck.execute(f"DELETE FROM {TABLE}")
        if rows := [(key, *row) for key, row in self._users.items() if row]:
            self._insert(TABLE, rows)


def encoded(row):
    return json.dumps(dict(zip("abvt", row, strict=True)), default=datetime.isoformat).encode()


def random_queries(rng):
    """Yield relations, each with its persistent query."""
    for _ in range(QUERIES):
        is_final = rng.random() < 0.5
        generator = Generator(rng, is_final)
        relation = generator.relation(rng.choice([1, 2, 2, 3, 3]))
        emit = " EMIT FINAL" * (is_final and generator.has_windows)
        yield relation, f"SELECT * FROM ({relation.streamlog}) result{emit}"


@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 200))]
)
def test_nested_queries_agree_with_duckdb(seed, monkeypatch):
    duckdb = pytest.importorskip("duckdb")
    rng = random.Random(seed)
    use_batches_of(rng.choice([7, 20, 1_000]), monkeypatch)
    queries = {f"result_{number}": one for number, one in enumerate(random_queries(rng))}
    with (
        streamlog.open(":memory:", sync="off", config={"log.retention.ms": -1}) as cluster,
        duckdb.connect(config={"threads": 1}) as duck,
    ):
        databases = Databases(cluster, duck, rng, PARTITIONS[seed % len(PARTITIONS)])
        databases.write(0)
        for name, (relation, query) in queries.items():
            cluster.sql(f"CREATE {'STREAM' if relation.is_stream else 'TABLE'} {name} AS {query}")
        for number in range(1, ROUNDS):
            cluster.sql.run(stop_at_end=True)
            cluster.sql("PAUSE ALL")
            databases.write(number)
            cluster.sql("RESUME ALL")
        for name, (relation, query) in queries.items():
            expected = Counter(duck.execute(relation.duckdb).fetchall())
            assert Counter(map(tuple, cluster.sql(relation.streamlog))) == expected, (
                f"as a pull query: {query}"
            )
            stored = cluster.sql(f"SELECT {COLUMNS} FROM {name}")
            assert Counter(map(tuple, stored)) == expected, query
            assert not stored.warnings, query
