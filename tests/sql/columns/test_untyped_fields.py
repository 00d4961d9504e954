"""A query that orders a field which SQL reads as text gets a warning, and its advice works."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Generic, TypeVar

import msgspec
import pytest

import streamlog
from streamlog import pitfalls

T = TypeVar("T")


@dataclass
class Box(Generic[T]):
    item: T


@dataclass
class Trip:
    name: str
    wait: timedelta
    fare: Box[Decimal]


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        trips = cluster.declare_topic("trips", key=int, value=Trip, table=True, partitions=2)
        for minutes in (5, 45, 3000):
            trips.write(Trip("a", timedelta(minutes=minutes), Box(Decimal(minutes))), minutes)
        pitfalls.take()
        yield cluster


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT MAX(wait) FROM trips",
        "SELECT key FROM trips ORDER BY wait",
        "SELECT key FROM trips ORDER BY wait LIMIT 1",
        "SELECT key FROM trips t WHERE t.WAIT > 'PT600S'",
        "SELECT ARG_MAX(key, wait) FROM trips",
        "SELECT key FROM trips WHERE fare->item > 10",
        "CREATE TABLE t AS SELECT name, MAX(wait) AS wait FROM trips GROUP BY name",
        "CREATE TABLE t AS SELECT key FROM trips ORDER BY wait LIMIT 1",
    ],
)
def test_order_of_text_is_reported(cluster, statement):
    cluster.sql(statement)
    assert "numbers-ordered-as-text" in str(pitfalls.take())


def test_converted_fields_are_ordered_without_a_warning(cluster):
    @cluster.sql.function
    def duration_seconds(text: str) -> float:
        return msgspec.convert(text, timedelta).total_seconds()

    cluster.sql("""
        CREATE TABLE t AS SELECT duration_seconds(wait) AS wait FROM trips
        WHERE name >= 'a' AND CAST(fare->item AS DECIMAL(18, 2)) > 10 ORDER BY wait LIMIT 1
    """)
    assert [row.wait for row in cluster.sql("SELECT * FROM t")] == [2700]
    assert pitfalls.take() == []
