"""The durations, UUIDs and times that JSON has as strings are computed with, grouped and ordered by value."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Generic, TypeVar
from uuid import UUID

import pytest

import streamlog
from streamlog import pitfalls
from tests.sql.typed_records import both_ways, rows, spread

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
    def duration_seconds(wait: timedelta) -> float:
        return wait.total_seconds()

    cluster.sql("""
        CREATE TABLE t AS SELECT duration_seconds(wait) AS wait FROM trips
        WHERE name >= 'a' AND CAST(fare->item AS DECIMAL(18, 2)) > 10 ORDER BY wait LIMIT 1
    """)
    assert [row.wait for row in cluster.sql("SELECT * FROM t")] == [2700]
    assert pitfalls.take() == []


@pytest.mark.parametrize("source", ["trips", "changes"])
def test_durations_are_added_and_averaged(cluster, source):
    cluster.sql("CREATE STREAM changes AS SELECT name, wait FROM trips")
    total = timedelta(minutes=3050)
    query = f"SELECT name, SUM(wait) AS total, AVG(wait) AS mean FROM {source} GROUP BY name"
    assert both_ways(cluster, query, "TABLE") == [("a", total, total / 3)]
    query = f"SELECT SUM(wait) OVER (ORDER BY wait), AVG(wait) OVER (ORDER BY wait ROWS 1 PRECEDING) FROM {source}"
    assert max(rows(cluster, query)) == (total, timedelta(minutes=3045) / 2)


def test_sum_of_durations_follows_its_table(cluster):
    cluster.sql(
        "CREATE TABLE totals AS SELECT name, SUM(wait) AS total FROM trips GROUP BY name; SELECT * FROM totals"
    )
    cluster.declare_topic("trips", key=int, value=Trip, table=True).write(None, 3000)
    assert rows(cluster, "SELECT total FROM totals") == [(timedelta(minutes=50),)]


def test_duration_can_still_be_used_as_its_text(cluster):
    query = (
        "SELECT wait || '!' AS a, LEN(wait) AS b FROM {} WHERE wait LIKE 'PT3%' AND wait IN ('PT5M', 'PT9S')"
    )
    for source in "trips", "(SELECT wait FROM trips)":
        assert both_ways(cluster, query.format(source)) == [("PT300S!", 6)]


def test_computed_interval_is_stored(cluster):
    query = "SELECT wait * 2 AS doubled, COUNT(*) AS n FROM trips WHERE wait < INTERVAL 6 MINUTES GROUP BY wait * 2"
    assert both_ways(cluster, query, "TABLE") == [(timedelta(minutes=10), 1)]


def test_spellings_of_a_uuid_form_one_group(cluster):
    cluster.sql("CREATE STREAM visits (user UUID) WITH (partitions=2)")
    user = UUID(int=2**127 + 10)
    spread(
        cluster, "visits", *(f'{{"user":"{text}"}}'.encode() for text in (user, user.hex.upper(), user.urn))
    )
    assert both_ways(cluster, "SELECT user, COUNT(*) AS n FROM visits GROUP BY user", "TABLE") == [(user, 3)]


TIMES = ["2026-10-25T02:45:00+02:00", "2026-10-25T01:00:00.5Z", "2026-10-25T02:15:00+01:00"]


def test_times_in_json_are_ordered_by_time_and_stay_strings(cluster):
    spread(cluster, "events", *(f'{{"n":{n},"g":1,"at":"{at}"}}'.encode() for n, at in enumerate(TIMES)))
    assert rows(cluster, "SELECT at FROM events ORDER BY at") == [(at,) for at in TIMES]
    query = "SELECT g, MIN(at) AS a, MAX(at) AS b, ARG_MAX(n, at) AS n FROM events GROUP BY g"
    assert both_ways(cluster, query, "TABLE") == [(1, TIMES[0], TIMES[2], 2)]
    assert both_ways(cluster, "SELECT n FROM events ORDER BY at DESC LIMIT 1", "TABLE") == [(2,)]
    cluster.sql("CREATE STREAM copies AS SELECT n, at FROM events")
    spread(cluster, "events", b'{"n":3,"g":1,"at":"not known"}')
    assert rows(cluster, "SELECT at FROM copies ORDER BY at") == [(at,) for at in ["not known", *TIMES]]
