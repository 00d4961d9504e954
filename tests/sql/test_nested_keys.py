"""Decimals, times and floats within a key are compared by value in lookups, pull queries, views and compaction."""

from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import NamedTuple, TypedDict

import pydantic
import pytest

import streamlog
from streamlog.client.services.internals import admin_of
from tests.sql.typed_records import rows

PADDED, PRICE, OTHER = Decimal("9.50"), Decimal("9.5"), Decimal("9.51")
ZONED = datetime.fromisoformat("2026-01-05T14:00:00+02:00")
NOON = ZONED.astimezone(UTC)
NOW_MS = 1_600_000_000_000


@dataclass(frozen=True)
class Fare:
    price: Decimal | None
    at: datetime


class FareModel(pydantic.BaseModel, frozen=True):
    price: Decimal
    at: datetime


class FareTuple(NamedTuple):
    code: str
    price: Decimal


class FareDict(TypedDict):
    price: Decimal


@dataclass(frozen=True)
class Point:
    x: float


@dataclass(frozen=True)
class Leg:
    fare: tuple[str, Decimal]


# The type, two spellings of one key, and a different key.
TYPED = {
    "dataclass": (Fare, Fare(PADDED, ZONED), Fare(PRICE, NOON), Fare(None, NOON)),
    "typed dict": (FareDict, {"price": PADDED}, {"price": PRICE}, {"price": OTHER}),
    "list": (list[Decimal], [PADDED], [PRICE], [OTHER]),
    "float field": (Point, Point(1), Point(1.0), Point(1.5)),
    "float in a tuple": (tuple[str, float], ("a", 1), ("a", 1.0), ("a", 1.5)),
}
AS_TEXT = {
    "tuple": (tuple[str, Decimal], ("1.0", PADDED), ("1.0", PRICE), ("1", PRICE)),
    "time in a tuple": (tuple[str, datetime], ("a", ZONED), ("a", NOON), ("a", NOON.replace(tzinfo=None))),
    "float and decimal": (tuple[float, Decimal], (1, PADDED), (1.0, PRICE), (1.5, PRICE)),
    "named tuple": (FareTuple, FareTuple("a", PADDED), FareTuple("a", PRICE), FareTuple("a", OTHER)),
    "class in a tuple": (
        tuple[int, Fare],
        (1, Fare(PADDED, ZONED)),
        (1, Fare(PRICE, NOON)),
        (1, Fare(OTHER, NOON)),
    ),
    "tuple in a class": (Leg, Leg(("a", PADDED)), Leg(("a", PRICE)), Leg(("a", OTHER))),
}
"""The keys whose decimals and times are strings in SQL, because a tuple has no type for each position."""
MODELS = [FareModel(price=price, at=at) for price, at in [(PADDED, ZONED), (PRICE, NOON), (OTHER, NOON)]]
KEYS = {**TYPED, **AS_TEXT, "model": (FareModel, *MODELS)}


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as cluster:
        yield cluster


def declare(cluster, key_type, name="fares"):
    return cluster.declare_topic(name, key=key_type, value=int, table=True, partitions=4)


def declare_trips(cluster, key_type, *keys):
    trip = make_dataclass("Trip", [("fare", key_type), ("n", int)])
    trips = cluster.declare_topic("trips", key=str, value=trip, partitions=4)
    for number, key in enumerate(keys):
        trips.write(trip(key, number), key=str(number), timestamp=NOW_MS + 100)


@pytest.mark.parametrize("name", KEYS)
def test_spellings_are_one_row(cluster, name):
    key_type, first, second, other = KEYS[name]
    table = declare(cluster, key_type)
    queries = {
        "total": "SELECT SUM(value) AS n FROM fares",
        "small": "SELECT key, value AS n FROM fares WHERE value < 100",
    }
    for view, query in queries.items():
        cluster.sql(f"CREATE TABLE {view} AS {query}")
    writes = [(other, 100, None), (first, 1, 1), (second, 2, 2), (first, None, None)]
    for number, (key, value, expected) in enumerate(writes):
        table.write(value, key=key, timestamp=NOW_MS + number)
        small = [] if expected is None else [expected]
        assert table.get(first) == table.get(second) == expected
        assert sorted(value for _, value in table.items()) == [*small, 100]
        assert rows(cluster, "SELECT value FROM fares ORDER BY value") == [(n,) for n in [*small, 100]]
        assert rows(cluster, "SELECT n FROM total") == [(sum(small) + 100,)]
        if name not in AS_TEXT:
            assert rows(cluster, "SELECT n FROM small") == [(n,) for n in small]


@pytest.mark.parametrize("name", KEYS)
def test_transaction_reads_its_write_in_another_spelling(cluster, name):
    key_type, first, second, other = KEYS[name]
    table = declare(cluster, key_type)

    def request(transaction):
        transaction.write(table, 1, key=first)
        return transaction.get(table, second), transaction.get(table, other)

    assert cluster.transact(request) == (1, None)


@pytest.mark.parametrize("name", KEYS)
def test_compaction_removes_the_older_spelling(tmp_path, name):
    key_type, *keys = KEYS[name]
    with streamlog.open(tmp_path, sync="off") as cluster:
        table = declare(cluster, key_type)
        for value, key in enumerate(keys):
            table.write(value, key=key, partition=0)
        admin_of(cluster).compact("fares")
        assert [record.value for record in table.read()] == [1, 2]


@pytest.mark.parametrize("name", TYPED)
def test_views_group_and_join_by_value(cluster, name):
    key_type, first, second, other = TYPED[name]
    table = declare(cluster, key_type)
    for value, key in enumerate([first, second, other], 1):
        table.write(value, key=key, timestamp=NOW_MS + value)
    declare(cluster, key_type, "taxes").write(7, key=first, timestamp=NOW_MS)
    declare_trips(cluster, key_type, first, second)
    views = [
        ("TABLE", "SELECT fare, COUNT(*) AS n FROM trips GROUP BY fare", [2]),
        ("STREAM", "SELECT t.n + 10 * f.value AS n FROM trips t JOIN fares f ON t.fare = f.key", [20, 21]),
        ("TABLE", "SELECT f.key, f.value * t.value AS n FROM fares f JOIN taxes t ON f.key = t.key", [14]),
    ]
    for number, (kind, query, expected) in enumerate(views):
        cluster.sql(f"CREATE {kind} view{number} AS {query}")
        for source in f"view{number}", f"({query}) q":
            assert rows(cluster, f"SELECT n FROM {source} ORDER BY n") == [(n,) for n in expected]


@pytest.mark.parametrize("name", AS_TEXT)
def test_tuples_are_joined_and_compared_by_value(cluster, name):
    key_type, first, second, other = AS_TEXT[name]
    declare(cluster, key_type).write(2, key=second, timestamp=NOW_MS)
    declare(cluster, key_type, "taxes").write(7, key=first, timestamp=NOW_MS)
    declare_trips(cluster, key_type, first, second, other)
    views = [
        ("STREAM", "SELECT t.n + 10 * x.value AS n FROM trips t JOIN taxes x ON t.fare = x.key", [70, 71]),
        ("TABLE", "SELECT f.key, f.value * t.value AS n FROM fares f JOIN taxes t ON f.key = t.key", [14]),
    ]
    for number, (kind, query, expected) in enumerate(views):
        cluster.sql(f"CREATE {kind} view{number} AS {query}")
        for source in f"view{number}", f"({query}) q":
            assert rows(cluster, f"SELECT n FROM {source} ORDER BY n") == [(n,) for n in expected]
    [(key,)] = rows(cluster, "SELECT key FROM fares")
    assert rows(cluster, "SELECT value FROM taxes WHERE key = ?", key) == [(7,)]


@pytest.mark.parametrize("name", [*KEYS, "time", "decimal"])
def test_application_has_one_row_for_all_spellings(cluster, name):
    scalars = {"time": (datetime, ZONED, NOON, None), "decimal": (Decimal, PADDED, PRICE, None)}
    key_type, first, second, _ = (KEYS | scalars)[name]
    table = declare(cluster, key_type)
    events = cluster.declare_topic("events", key=key_type, value=int, partitions=4)
    for number, key in enumerate([first, second], 1):
        table.write(number, key=key, timestamp=NOW_MS + number)
        events.write(10 * number, key=key, timestamp=NOW_MS + 100)
    for _ in range(2):  # A restart finds the same stores.
        app = streamlog.Streams(cluster, "totals")
        fares = app.table(table)
        fares.group_by(lambda value: "all").aggregate("total", streamlog.sum_(lambda value: value))
        priced = app.stream(events).join(fares, lambda event, fare: event + fare)
        priced.group_by(lambda value: "all").aggregate("priced", streamlog.sum_(lambda value: value))
        app.run(stop_at_end=True)
        assert (app.store("total")["all"], app.store("priced")["all"]) == (2, 34)
        assert app.store("fares")[first] == app.store("fares")[second] == 2


@pytest.mark.parametrize("name", AS_TEXT)
@pytest.mark.parametrize(("kind", "table"), [("STREAM", "fares"), ("TABLE", "fares"), ("TABLE", "copy")])
def test_join_finds_a_tuple_in_the_spelling_of_its_writer(cluster, name, table, kind):
    key_type, first, _, other = AS_TEXT[name]
    declare(cluster, key_type).write(5, key=first, timestamp=NOW_MS)
    declare_trips(cluster, key_type, other, first)
    cluster.sql("CREATE TABLE copy AS SELECT * FROM fares")
    joined = f"trips t JOIN {table} f ON t.fare = f.key"
    if kind == "STREAM":
        cluster.sql(f"CREATE STREAM priced AS SELECT t.n, f.value AS v FROM {joined}")
    else:
        cluster.sql(f"CREATE TABLE priced AS SELECT t.n, SUM(f.value) AS v FROM {joined} GROUP BY t.n")
    assert rows(cluster, "SELECT n, v FROM priced") == [(1, 5)]
