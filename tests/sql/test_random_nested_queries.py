"""Random nested queries give the same rows as persistent queries, as pull queries and in DuckDB.

The records are out of order by up to the declared watermark delay. They are written in rounds while the queries are
paused, so each query restores its state between rounds. The last round ends every partition with a record far in the
future, which the queries filter out but which closes all windows.
"""

import json
import random
from collections import Counter
from dataclasses import make_dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from enum import Enum
from uuid import UUID

import pytest

import streamlog
from tests.laws.random_values import seeds, zoned
from tests.sql.batch_sizes import use_batches_of
from tests.sql.cleaning import clean_for_most_seeds
from tests.sql.random_nested_sql import COLUMNS, LOOKUP, STREAMS, TABLE, Generator
from tests.sql.typed_records import in_sql_types

QUERIES = 6
ROUNDS = 2
ROUND_SECONDS = 15
DELAY_SECONDS = 3
PARTITIONS = [(1, 1, 1, 1), (4, 4, 4, 4), (1, 3, 2, 1), (4, 1, 1, 2)]
START = datetime(2026, 1, 1)
DECLARED = "a BIGINT, b VARCHAR, v BIGINT, t TIMESTAMP"
IDS = {"x": str(UUID(int=10)), "y": str(UUID(int=11))}
Known = Enum("Known", IDS)
TYPES_OF_B = dict(zip((*STREAMS, TABLE), (UUID, Known, UUID), strict=True))
CLASSES = {
    name: make_dataclass("Row", [("a", int | None), ("b", b | None), ("v", Decimal | None), ("t", datetime)])
    for name, b in TYPES_OF_B.items()
}


class Databases:
    """A cluster and a DuckDB database with the same streams and table."""

    def __init__(self, cluster, duck, rng, partitions):
        self.cluster = cluster
        self.duck = duck
        self._rng = rng
        self._partitions = dict(zip((*STREAMS, TABLE, LOOKUP), partitions, strict=True))
        self._topics = {name: self._create(name) for name in (*STREAMS, TABLE)}
        for name in STREAMS:
            duck.execute(f"CREATE TABLE {name} ({DECLARED})")
        duck.execute(f"CREATE TABLE {TABLE} (id VARCHAR, {DECLARED})")
        cluster.sql(
            f"CREATE TABLE {LOOKUP} (id BIGINT PRIMARY KEY, name VARCHAR) WITH (partitions={partitions[-1]})"
        )
        duck.execute(f"CREATE TABLE {LOOKUP} (id BIGINT, name VARCHAR, rowtime BIGINT)")
        for execute in (cluster.sql, duck.execute):
            execute(f"INSERT INTO {LOOKUP} (id, name, rowtime) VALUES (0, 'x', 1), (1, 'y', 1), (3, NULL, 1)")
        self._users = {}

    def _create(self, name):
        options = f"WITH (partitions={self._partitions[name]})"
        if name == TABLE:
            self.cluster.sql(f"CREATE TABLE {name} (id STRING PRIMARY KEY, {DECLARED}) {options}")
        else:
            watermark = f"WATERMARK FOR t AS t - INTERVAL '{DELAY_SECONDS}' SECOND"
            self.cluster.sql(f"CREATE STREAM {name} ({DECLARED}, {watermark}) {options}")
        return name

    def _value(self, name, row):
        return json.dumps(dict(zip("abvt", row, strict=True)), default=datetime.isoformat).encode()

    def _send(self, producer, name, row, **options):
        producer.send(self._topics[name], row and self._value(name, row), **options)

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
        values = (", ".join("NULL" if cell is None else f"'{cell}'" for cell in row) for row in rows)
        self.duck.execute(f"INSERT INTO {name} VALUES {', '.join(f'({row})' for row in values)}")

    def write(self, number):
        """Write the records of a round."""
        rng = self._rng
        with self.cluster.producer() as producer:
            for name in STREAMS:
                seconds = sorted(rng.randrange(ROUND_SECONDS) + number * ROUND_SECONDS for _ in range(25))
                rows = list(map(self._row, seconds))
                self._insert(name, rows)
                for row in rows:
                    self._send(producer, name, row, partition=rng.randrange(self._partitions[name]))
                for partition in range(self._partitions[name]) if number == ROUNDS - 1 else ():
                    self._send(producer, name, (0, "", -1, START + timedelta(days=1)), partition=partition)
            for _ in range(15):
                key = str(rng.randrange(8))
                row = None if rng.random() < 0.2 else self._row(rng.randrange(30))
                self._send(producer, TABLE, row, key=key.encode())
                self._users[key] = row
        self.duck.execute(f"DELETE FROM {TABLE}")
        if rows := [(key, *row) for key, row in self._users.items() if row]:
            self._insert(TABLE, rows)


class DatabasesWithClasses(Databases):
    """The same with declared topics, in which `b` is a UUID or an enum, `v` is a decimal and `t` has a zone."""

    def _create(self, name):
        options = {"partitions": self._partitions[name], "table": name == TABLE}
        topic = self.cluster.declare_topic(name, value=CLASSES[name], **options)
        if name != TABLE:
            self.cluster.sql(f"CREATE STREAM {name} WITH (timestamp='t')")
        return topic

    def _row(self, seconds):
        a, b, v, t = super()._row(seconds)
        return a, IDS.get(b), 10 if v == 8 else v, t  # As a string, 10 would sort before 2.

    def _value(self, name, row):
        a, b, v, t = row
        amount = None if v is None else Decimal(f"{v}.00")
        return CLASSES[name](a, TYPES_OF_B[name](b) if b else None, amount, zoned(t, self._rng))


def random_queries(rng, has_classes):
    """Yield relations, each with its persistent query."""
    grace = f" GRACE PERIOD {DELAY_SECONDS} SECONDS" * has_classes  # A class has no WATERMARK clause.
    for _ in range(QUERIES):
        is_final = rng.random() < 0.5
        generator = Generator(rng, is_final)
        relation = generator.relation(rng.choice([1, 2, 2, 3, 3]))
        emit = " EMIT FINAL" * (is_final and generator.has_windows)
        yield relation, f"SELECT * FROM ({relation.streamlog}) result{grace}{emit}"


@seeds(quick=4, total=200)
def test_nested_queries_agree_with_duckdb(seed, has_classes, monkeypatch):
    duckdb = pytest.importorskip("duckdb")
    rng = random.Random(seed)
    use_batches_of(rng.choice([7, 20, 1_000]), monkeypatch)
    queries = {f"result_{number}": query for number, query in enumerate(random_queries(rng, has_classes))}
    with (
        streamlog.open(":memory:", sync="off", config={"log.retention.ms": -1}) as cluster,
        duckdb.connect(config={"threads": 1}) as duck,
    ):
        databases = (DatabasesWithClasses if has_classes else Databases)(
            cluster, duck, rng, PARTITIONS[seed % len(PARTITIONS)]
        )
        databases.write(0)
        clean_for_most_seeds(cluster, seed)
        for name, (relation, query) in queries.items():
            cluster.sql(f"CREATE {'STREAM' if relation.is_stream else 'TABLE'} {name} AS {query}")
        for number in range(1, ROUNDS):
            cluster.sql.run(stop_at_end=True)
            cluster.sql("PAUSE ALL")
            databases.write(number)
            clean_for_most_seeds(cluster, seed)
            cluster.sql("RESUME ALL")
        clean_for_most_seeds(cluster, seed)
        for name, (relation, query) in queries.items():
            expected = Counter(duck.execute(relation.duckdb).fetchall())
            assert Counter(in_sql_types(cluster.sql(relation.streamlog))) == expected, (
                f"as a pull query: {query}"
            )
            stored = cluster.sql(f"SELECT {COLUMNS} FROM {name}")
            assert Counter(in_sql_types(stored)) == expected, query
            assert not stored.warnings, query
