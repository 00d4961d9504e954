"""Seeded random tables that exist both as streams with two partitions and in DuckDB."""

from contextlib import contextmanager
from datetime import date, datetime, timedelta
from decimal import Decimal

import pytest

from tests.sql.typed_records import memory_cluster

COLUMNS = "id INT, k INT, n BIGINT, x DOUBLE, d DECIMAL(6, 1), s VARCHAR, t TIMESTAMP, day DATE"


def random_rows(rng, count):
    def row(number):
        values = (
            rng.randrange(4),
            rng.randrange(-5, 25),
            rng.randrange(-10, 40) / 10,
            Decimal(rng.randrange(-10, 40)) / 10,
            rng.choice("abcdefgh"),
            datetime(2026, 1, 1)
            + timedelta(hours=rng.randrange(20) * 6, milliseconds=rng.choice([0, 0, 500])),
            date(2026, 1, 1) + timedelta(days=rng.randrange(8)),
        )
        return number, *(None if rng.random() < 0.12 else value for value in values)

    return [row(number) for number in range(count)]


def normalized(rows):
    def value(given):
        return round(float(given), 7) + 0.0 if isinstance(given, (float, Decimal)) else given

    return [tuple(map(value, row)) for row in rows]


@contextmanager
def databases(**tables):
    """Yield a function that asserts that a query has the same rows in both, in any order."""
    duckdb = pytest.importorskip("duckdb")
    with memory_cluster() as cluster, duckdb.connect(config={"threads": 1}) as duck:
        for name, rows in tables.items():
            cluster.sql(f"CREATE STREAM {name} ({COLUMNS}) WITH (partitions=2)")
            duck.execute(f"CREATE TABLE {name} ({COLUMNS})")
            if rows:
                insert = f"INSERT INTO {name} VALUES " + ", ".join(["(?, ?, ?, ?, ?, ?, ?, ?)"] * len(rows))
                values = [value for row in rows for value in row]
                cluster.sql(insert, *values)
                duck.execute(insert, values)

        def compare(query, in_duckdb=None):
            actual, expected = cluster.sql(query), duck.execute(in_duckdb or query).fetchall()
            assert sorted(normalized(actual), key=_order) == sorted(normalized(expected), key=_order), query

        yield compare


def _order(row):
    return [(value is None, 0 if value is None else value) for value in row]
