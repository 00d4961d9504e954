"""A list of constants on the right of IN is compiled once and searched by hash."""

import random
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from uuid import UUID

import pytest

import streamlog
from streamlog.sql.columns import in_values
from streamlog.sql.columns.compiler import Compiler
from streamlog.sql.functions.operators import is_in

MAKERS = {
    "number": int,
    "ratio": lambda number: number / 10,
    "price": lambda number: Decimal(number) / 10,
    "name": str,
    "token": lambda number: UUID(int=number),
    "due": lambda number: date.fromordinal(730_000 + number),
}


@dataclass
class Item:
    number: int
    ratio: float
    price: Decimal
    name: str
    token: UUID
    due: date


@pytest.fixture(scope="module")
def cluster():
    with streamlog.open(":memory:") as cluster:
        items = cluster.declare_topic("items", key=int, value=Item, partitions=2)
        for number in range(10):
            items.write(Item(*(make(number) for make in MAKERS.values())), key=number)
        yield cluster


def test_hash_lookup_equals_comparing_each_value():
    values = [None, 0, 1, True, 1.0, 0.1, -0.0, float("nan"), 2**53 + 1, 2.0**53, Decimal("0.10"), Decimal(1)]
    values += ["1", "2026-01-05", b"1", date(2026, 1, 5), datetime(2026, 1, 5), [1], {"a": 1}]
    rng = random.Random(0)
    for _ in range(400):
        listed = rng.choices(values, k=rng.randint(1, 4))
        members = in_values.InValues(listed)
        is_not = rng.random() < 0.5
        for value in values:
            assert members.contains(value, is_not) is is_in(value, listed, is_not), (value, listed)


@pytest.mark.parametrize("column", MAKERS)
def test_parameters_are_neither_compiled_nor_compared_one_at_a_time(cluster, monkeypatch, column):
    loop = Compiler.loop
    loops = []
    monkeypatch.setattr(Compiler, "loop", lambda *arguments: loops.append(1) or loop(*arguments))
    monkeypatch.delattr(in_values, "is_in")
    monkeypatch.delattr("streamlog.sql.columns.compiler.is_in")
    query = f"SELECT number FROM items WHERE {column} IN (NULL{', ?' * 100})"
    for first in 3, 7:
        rows = cluster.sql(query, *map(MAKERS[column], range(first, first + 100)))
        assert sorted(row.number for row in rows) == list(range(first, 10))
    assert len(loops) < 10


@pytest.mark.parametrize("source", ["prices", "totals"])
def test_repeated_statement_uses_its_new_parameters(source):
    with streamlog.open(":memory:") as cluster:
        prices = cluster.declare_topic("prices", key=int, value=Item, table=True, partitions=2)
        for number in range(4):
            prices.write(Item(*(make(number) for make in MAKERS.values())), key=number)
        cluster.sql("CREATE TABLE totals AS SELECT number, SUM(price) AS price FROM prices GROUP BY number")
        key = "rowkey" if source == "prices" else "number"
        for number in 1, 2, 3:
            by_keys = cluster.sql(f"SELECT number FROM {source} WHERE {key} IN (?, ?, NULL)", number, 9)
            assert [row.number for row in by_keys] == [number]
            query = f"SELECT number FROM {source} WHERE {key} = ? AND price IN (?, ?)"
            by_price = cluster.sql(query, number, Decimal(number) / 10, Decimal(9))
            assert [row.number for row in by_price] == [number]
