"""A SELECT returns the fields of a declared class with their declared types."""

from dataclasses import dataclass
from datetime import UTC, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Generic, TypeVar
from uuid import UUID

import pytest

import streamlog
import streamlog.dbapi
from streamlog import serde

EAST = timezone(timedelta(hours=2))
VALUES = {
    "aware": [datetime(2026, 3, 2, 9, 0, 0, 500_000, EAST), datetime(2026, 3, 2, 8, tzinfo=UTC)],
    "naive": [datetime(2026, 3, 2, 7), datetime(2026, 3, 2, 8)],
    "uuid": [UUID(int=1), UUID(int=2**127)],
    "duration": [timedelta(seconds=9), timedelta(seconds=100)],
    "time": [time(9, tzinfo=EAST), time(8, tzinfo=UTC)],
}
QUERIES = {
    "column": ("SELECT x FROM items", [0, 1]),
    "star": ("SELECT * FROM items", [0, 1]),
    "by key": ("SELECT x FROM items WHERE key = 1", [1]),
    "min": ("SELECT MIN(x) AS x FROM items", [0]),
    "max": ("SELECT n, MAX(x) AS x FROM items GROUP BY n", [0, 1]),
    "group": ("SELECT x, COUNT(*) AS c FROM items GROUP BY x", [0, 1]),
    "subquery": ("SELECT y AS x FROM (SELECT COALESCE(x, NULL) AS y FROM items)", [0, 1]),
    "join": ("SELECT a.key AS k, b.x AS x FROM items a JOIN items b ON a.key = b.key", [0, 1]),
}


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


def fill(cluster, values, format=serde.json):
    @dataclass
    class Item:
        n: int
        x: type(values[0])

    items = cluster.declare_topic("items", key=int, value=format(Item), table=True, partitions=2)
    for n, value in enumerate(values):
        items.write(Item(n, value), key=n)
    return items, Item


@pytest.mark.parametrize("is_view", [False, True])
@pytest.mark.parametrize("query", QUERIES)
@pytest.mark.parametrize("kind", VALUES)
def test_field_has_its_declared_type(cluster, kind, query, is_view):
    fill(cluster, VALUES[kind])
    text, expected = QUERIES[query]
    if is_view:
        cluster.sql(f"CREATE TABLE view AS {text}")
        text = "SELECT x FROM view"
    for _ in range(3):  # Later executions reuse the plan.
        assert sorted(row.x for row in cluster.sql(text)) == [VALUES[kind][at] for at in expected]


@pytest.mark.parametrize("format", [serde.json, serde.msgpack])
@pytest.mark.parametrize("kind", VALUES)
def test_value_columns_give_the_object_that_get_returns(cluster, kind, format):
    items, model = fill(cluster, VALUES[kind], format)
    for row in cluster.sql("SELECT * FROM items").dicts():
        assert items.get(row.pop("key")) == model(**row)


@pytest.mark.parametrize("kind", ["aware", "naive", "uuid", "duration"])
def test_selected_key_finds_its_row(cluster, kind):
    keys = VALUES[kind]
    counts = cluster.declare_topic("counts", key=type(keys[0]), value=int, table=True, partitions=2)
    for number, key in enumerate(keys):
        counts.write(number, key=key)
    selected = sorted(row.key for row in cluster.sql("SELECT key FROM counts"))
    assert selected == keys
    if kind != "aware":  # A key keeps the offset that it was written with.
        assert list(map(counts.get, selected)) == [0, 1]


@pytest.mark.parametrize("query", ["SELECT x FROM items", "SELECT n, MAX(x) AS x FROM items GROUP BY n"])
@pytest.mark.parametrize("kind", VALUES)
def test_push_query_returns_declared_types(cluster, kind, query):
    fill(cluster, VALUES[kind])
    assert sorted(row.x for row in cluster.sql(f"{query} EMIT CHANGES LIMIT 2")) == VALUES[kind]


T = TypeVar("T")


@dataclass
class Box(Generic[T]):
    content: T


@dataclass
class Parcel:
    ids: list[UUID]
    waits: dict[str, timedelta]
    sent: Box[datetime]
    price: Box[Decimal]


def test_nested_values_have_their_types(cluster):
    at, wait, id = VALUES["aware"][0], timedelta(days=1), UUID(int=7)
    cluster.declare_topic("parcels", value=Parcel, partitions=2).write(
        Parcel([id], {"dock": wait}, Box(at), Box(Decimal("1.50")))
    )
    (row,) = cluster.sql("SELECT ids, waits, sent, price->content, ids[1] FROM parcels")
    assert row == ([id], {"dock": wait}, {"content": at}, Decimal("1.50"), id)


def test_computed_times_keep_their_zones(cluster):
    fill(cluster, VALUES["aware"])
    (row,) = cluster.sql("SELECT x, x + INTERVAL 1 HOUR, (SELECT MAX(x) FROM items) FROM items WHERE n = 1")
    assert row == (VALUES["aware"][1], datetime(2026, 3, 2, 9, tzinfo=UTC), VALUES["aware"][1])
    assert not row[1].fold


def test_exports_accept_declared_types(cluster):
    pyarrow = pytest.importorskip("pyarrow")
    fill(cluster, VALUES["uuid"])
    rows = cluster.sql("SELECT x FROM items ORDER BY x")
    assert pyarrow.table(rows)["x"].to_pylist() == list(map(str, VALUES["uuid"]))
    cursor = streamlog.dbapi.connect(cluster).cursor().execute("SELECT x FROM items ORDER BY x")
    assert cursor.fetchone() == (VALUES["uuid"][0],) and cursor.description[0][1] == "STRING"


def test_command_prints_the_offset():
    from streamlog.cli.commands.sql_output import cell

    assert cell(VALUES["aware"][0].astimezone(UTC)) == "2026-03-02 07:00:00.5+00:00"
