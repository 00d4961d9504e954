"""Random queries over random typed data give the same rows as pull queries, as persistent queries and in DuckDB.

`random_sql.py` adapts the queries to the documented differences from DuckDB. A persistent query joins a
stream with a table's row as of the record's time, so `places` is written before all other records.
"""

import json
import math
import random
import re
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from uuid import NAMESPACE_URL, UUID, uuid5

import pytest

import streamlog
from streamlog.sql.columns import scan
from streamlog.sql.pull import group_by, hash_join
from tests.laws.random_values import seeds, zoned
from tests.sql.cleaning import clean_for_most_seeds
from tests.sql.random_sql import COLUMNS, FIRST_MS, KEYS, STREAMS, TABLES, Generator, random_row
from tests.sql.typed_records import in_sql_types

QUERIES = 30
POSITIONS = "rowtime BIGINT, rowoffset BIGINT, rowpartition INT"
DECLARED = ", ".join(f"{name} {type}" for name, (type, _) in COLUMNS.items())
UNDECLARED = """WITH events AS (
    SELECT key AS k, id, i, n, x, CAST(m AS DECIMAL(8, 2)) AS m, s, u, b, CAST(d AS DATE) AS d,
        CAST(t AS TIMESTAMP) AS t, rowtime, rowoffset, rowpartition
    FROM raw_events
) """
"""A prefix that makes a query read the same records with inferred columns."""
Code = Enum("Code", {code: code for code in COLUMNS["u"][1]})


@dataclass
class Row:
    """The columns as the class of a declared topic."""

    id: int
    i: int | None
    n: int | None
    x: float | None
    m: Decimal | None
    s: UUID | None
    u: Code | None
    b: bool | None
    d: date | None
    t: datetime | None


def literal(value):
    """Write a value as a DuckDB literal."""
    return "NULL" if value is None else "'" + str(value).replace("'", "''") + "'"


def encoded(row, rng):
    """Encode a row as JSON, in which a NULL is either null or omitted."""
    fields = [
        f'"{name}":{value if isinstance(value, Decimal) else json.dumps(value, default=str)}'
        for name, value in row.items()
        if value is not None or rng.random() < 0.5
    ]
    return ("{" + ",".join(fields) + "}").encode()


class Databases:
    """A cluster and a DuckDB database with the same streams and tables."""

    def __init__(self, cluster, duck, rng):
        self.cluster = cluster
        self.duck = duck
        self._rng = rng
        self._rows = 0
        self._topics = {}
        for name in STREAMS + TABLES:
            self._topics[name] = self._create(name)
            duck.execute(f"CREATE TABLE {name} (k VARCHAR, id BIGINT, {DECLARED}, {POSITIONS})")

    def _create(self, name):
        kind, key = ("STREAM", "KEY") if name in STREAMS else ("TABLE", "PRIMARY KEY")
        options = f"kafka_topic='raw_{name}', partitions=2"
        self.cluster.sql(f"CREATE {kind} {name} (k STRING {key}, id BIGINT, {DECLARED}) WITH ({options})")
        return f"raw_{name}"

    def _row(self):
        return {"id": self._rows, **random_row(self._rng)}

    def _record(self, key, row):
        return {"key": key.encode(), "value": row and encoded(row, self._rng)}

    def write(self, name, times_ms):
        """Write a random record for each timestamp. In a table, some are tombstones."""
        rng = self._rng
        sent = []
        with self.cluster.producer() as producer:
            for time_ms in times_ms:
                self._rows += 1
                key = rng.choice(KEYS)
                row = self._row()
                row = None if name in TABLES and rng.random() < 0.15 else row
                future = producer.send(self._topics[name], **self._record(key, row), timestamp=time_ms)
                sent.append((key, row, time_ms, future))
        if name in TABLES:
            sent = list({record[0]: record for record in sent}.values())
            self.duck.execute(
                f"DELETE FROM {name} WHERE k IN ({', '.join(literal(key) for key, *_ in sent)})"
            )
        rows = [
            (key, *row.values(), time_ms, future.result().offset, future.result().partition)
            for key, row, time_ms, future in sent
            if row
        ]
        if rows:
            values = ", ".join(f"({', '.join(map(literal, row))})" for row in rows)
            self.duck.execute(f"INSERT INTO {name} VALUES {values}")

    def write_half_minute(self, start_ms):
        """Write records to the streams, out of order, and change rows of `users`."""
        for name in STREAMS:
            self.write(name, [start_ms + self._rng.randrange(60) * 500 for _ in range(20)])
        self.write("users", range(start_ms, start_ms + 8))


class DatabasesWithClasses(Databases):
    """The same with declared topics, in which `s` is a UUID, `u` is an enum and `t` has a zone."""

    def _create(self, name):
        return self.cluster.declare_topic(name, key=str, value=Row, partitions=2, table=name in TABLES)

    def _row(self):
        row = super()._row()
        return row | {"s": None if row["s"] is None else uuid5(NAMESPACE_URL, row["s"])}

    def _record(self, key, row):
        value = row and Row(**row | {"u": row["u"] and Code(row["u"]), "t": zoned(row["t"], self._rng)})
        return {"key": key, "value": value}


def for_classes(query):
    """Adapt a query to declared topics. Their key is `key`, and a position would read a table as its changes."""
    text = re.sub(r"\.k\b", ".key", query.streamlog)
    if re.search("row(time|offset|partition)", text):
        tables = "|".join(TABLES)
        return query._replace(
            streamlog=re.sub(tables, "views", text), duckdb=re.sub(tables, "views", query.duckdb)
        )
    return query._replace(streamlog=text)


def normalized(value):
    """Return a sort key that is equal for equal values, such as 7 and 7.00, or a date and its midnight."""
    if isinstance(value, date) and not isinstance(value, datetime):
        value = datetime(value.year, value.month, value.day)
    if isinstance(value, (int, float, Decimal)) and not isinstance(value, bool):
        return "number", float(f"{round(float(value), 12):.11g}")
    return type(value).__name__, 0 if value is None else value


def is_same(value, expected):
    """Compare exactly, unless DuckDB's result is a DOUBLE."""
    if isinstance(expected, float) and type(value) in (int, float, Decimal):
        return math.isclose(value, expected, rel_tol=1e-9, abs_tol=1e-6)
    if isinstance(expected, Decimal) and isinstance(value, float):
        return False
    return isinstance(value, bool) == isinstance(expected, bool) and value == expected


def assert_same_rows(rows, expected, query, how):
    rows = in_sql_types(rows)
    if not query.is_ordered:
        rows, expected = (
            sorted(some, key=lambda row: list(map(normalized, row))) for some in (rows, expected)
        )
    context = f"as a {how} query: {query.streamlog}"
    assert len(rows) == len(expected), context
    for row, other in zip(rows, expected, strict=True):
        assert len(row) == len(other) and all(map(is_same, row, other)), f"{row} != {other} {context}"


def check(databases, query, name):
    """Compare DuckDB's result with that of the pull query, and with the persistent query `name` if there is one."""
    expected = databases.duck.execute(query.duckdb).fetchall()
    pulled = databases.cluster.sql(query.streamlog)
    assert_same_rows(pulled, expected, query, "pull")
    has_raw_events = not isinstance(databases, DatabasesWithClasses)
    if has_raw_events and "events" in query.streamlog and "SELECT *" not in query.streamlog:
        assert_same_rows(databases.cluster.sql(UNDECLARED + query.streamlog), expected, query, "schemaless")
    if query.creates:
        stored = databases.cluster.sql(f"SELECT {', '.join(pulled.columns)} FROM {name}")
        assert_same_rows(stored, expected, query, "persistent")


@seeds(quick=3, total=60)
def test_pull_and_persistent_queries_agree_with_duckdb(seed, has_classes, monkeypatch):
    duckdb = pytest.importorskip("duckdb")
    if seed % 2:  # Small blocks make these few records take the paths of large topics.
        monkeypatch.setattr(scan, "BLOCK_RECORDS", 7)
        monkeypatch.setattr(scan, "_SEEK_GAP", 1)
        monkeypatch.setattr(group_by, "_BUFFERED_BLOCKS", 2)
        monkeypatch.setattr(hash_join, "SMALL_ROWS", 3)
        monkeypatch.setattr(hash_join, "PAIRS_MAX", 10)
    rng = random.Random(seed)
    generator = Generator(rng)
    queries = {f"result_{number}": generator.query() for number in range(QUERIES)}
    if has_classes:
        queries = {name: for_classes(query) for name, query in queries.items()}
    with (
        streamlog.open(":memory:", sync="off", config={"log.retention.ms": -1}) as cluster,
        duckdb.connect(config={"threads": 1}) as duck,
    ):
        databases = (DatabasesWithClasses if has_classes else Databases)(cluster, duck, rng)
        databases.write("places", range(1, 9))
        databases.write_half_minute(FIRST_MS)
        clean_for_most_seeds(cluster, seed)
        for name, query in queries.items():
            if query.creates:
                cluster.sql(f"CREATE {query.creates} {name} AS {query.streamlog}")
            check(databases, query, name)
        databases.write_half_minute(FIRST_MS + 25_000)
        clean_for_most_seeds(cluster, seed)
        for name, query in queries.items():
            check(databases, query, name)


def test_negative_zero_is_in_the_group_of_zero():
    with streamlog.open(":memory:") as cluster:
        cluster.sql("CREATE STREAM s (x DOUBLE); INSERT INTO s VALUES (0e0), (-1e0)")
        query = "SELECT x * 0 AS zero, COUNT(*) AS n FROM s GROUP BY x * 0"
        cluster.sql(f"CREATE TABLE t AS {query}")
        assert list(cluster.sql("SELECT * FROM t")) == list(cluster.sql(query)) == [(0, 2)]
