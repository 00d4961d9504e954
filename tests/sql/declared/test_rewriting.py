"""The rewriting of a query leaves explicit conversions alone, and stays the same while the query is stored."""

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


def test_stored_query_keeps_its_order_when_its_source_is_replaced(cluster):
    cluster.sql("CREATE STREAM waits AS SELECT name, wait FROM trips")
    cluster.sql("CREATE TABLE longest AS SELECT name, MAX(wait) AS wait FROM waits GROUP BY name")
    cluster.sql.run(stop_at_end=True)
    cluster.sql("PAUSE longest")
    cluster.sql(
        "CREATE OR REPLACE STREAM waits WITH (on_change='accept') AS SELECT name, TRIM(wait) AS wait FROM trips"
    )
    cluster.sql("INSERT INTO waits (name, wait) VALUES ('a', 'P10D')")
    cluster.sql("RESUME longest")
    assert cluster.sql("SELECT wait FROM longest")[0].wait == timedelta(days=10)
