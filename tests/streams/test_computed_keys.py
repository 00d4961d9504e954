"""Equal computed keys are one key, and a function gets a key with the type that it was computed with."""

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from uuid import UUID

import pytest

from streamlog import Streams, col, tumbling
from streamlog.streams.rows import key_quotes
from streamlog.testing import TopologyDriver
from tests.streams.scenes import START, send, warned, written

NOON = datetime(2025, 1, 1, 12, tzinfo=UTC)
OSLO = timezone(timedelta(hours=1))


class Size(Enum):
    SMALL = "s"


@dataclass(frozen=True)
class Shelf:
    row: int


KEYS = [7, 7.5, True, "7", b"\x80", UUID(int=7), date(2025, 1, 1), NOON, Size.SMALL, Decimal("7.5")]
KEYS += [(7, "7", UUID(int=7)), [7, "a"], Shelf(7), None]
FUNCTIONS = {
    "with_key": lambda keyed, seen: keyed.peek(lambda key, _: seen.append(key), with_key=True).to("out"),
    "process": lambda keyed, seen: keyed.process(lambda record, _: seen.append(record.key), store="s"),
    "batches": lambda keyed, seen: keyed.batches(lambda batch: seen.extend(batch.record_keys) or [1]).to(
        "out"
    ),
    "table": lambda keyed, seen: (
        keyed.group_by_key()
        .window(tumbling("1m"))
        .count()
        .filter(lambda key, _: seen.append(key), with_key=True)
    ),
}


def rows(app):
    return app.stream("rows", key="str", value="json")


@pytest.mark.parametrize("key", KEYS, ids=repr)
@pytest.mark.parametrize("function", FUNCTIONS)
def test_function_gets_the_type_of_a_computed_key(cluster, function, key):
    send(cluster, "rows", [("a", 1, START)])
    seen, app = [], Streams(cluster, "shop")
    FUNCTIONS[function](rows(app).rekey(lambda _: key), seen)
    app.run(stop_at_end=True)
    assert (seen, type(seen[0]), warned()) == ([key], type(key), {})


@pytest.mark.parametrize(("format", "expected"), [(None, UUID(int=7)), ("str", f'"{UUID(int=7)}"')])
def test_type_of_a_key_that_an_earlier_run_has_computed(cluster, format, expected):
    def run(function):
        app = Streams(cluster, "shop")
        counts = rows(app).group_by(lambda number: UUID(int=number), format).count("n")
        counts.to_stream().peek(function, with_key=True).to("out")
        app.run(stop_at_end=True)

    send(cluster, "rows", [("a", 7)])
    with pytest.raises(Exception, match="ZeroDivisionError"):
        run(lambda key, _: 1 / 0)
    seen = []
    run(lambda key, _: seen.append(key))
    assert seen == [expected]


@pytest.mark.parametrize("key", KEYS, ids=repr)
def test_store_lists_a_computed_key_with_its_type(cluster, key):
    send(cluster, "rows", [("a", 1)])
    for _ in range(2):  # the second run computes no key
        rows(app := Streams(cluster, "shop")).group_by(lambda _: key).count("n")
        app.run(stop_at_end=True)
        assert dict(app.store("n")) == {tuple(key) if isinstance(key, list) else key: 1}


EQUAL = {
    "integers": [10, 10.0, Decimal("10.00"), Decimal("1E+1")],
    "fractions": [7.5, Decimal("7.50"), Decimal("7.5")],
    "long decimals": [Decimal("0.12345678901234567890123"), Decimal("0.123456789012345678901230")],
    "zeros": [0, -0.0, Decimal("-0.00")],
    "instants": [NOON.astimezone(OSLO), NOON],
    "tuples": [("1.0", 1.0, NOON), ("1.0", 1, NOON.astimezone(OSLO))],
}
STEPS = {
    "group_by": lambda app, key: rows(app).group_by(key).count("n"),
    "rekey": lambda app, key: rows(app).rekey(key).group_by_key().count("n"),
    "table": lambda app, key: app.table("rows", key="str", value="json").group_by(key).count("n"),
    "top": lambda app, key: rows(app).group_by(key).top(9, store="n"),
}


@pytest.mark.parametrize("runs_each", [False, True])
@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("kind", EQUAL)
def test_equal_keys_are_one_key(cluster, kind, step, runs_each):
    keys = EQUAL[kind]
    for index in range(len(keys)):
        send(cluster, "rows", [(str(index), index)])
        if runs_each or index == len(keys) - 1:
            STEPS[step](app := Streams(cluster, "shop"), lambda index: keys[index])
            app.run(stop_at_end=True)
    store = app.store("n")
    found = [len(store[key]) if step == "top" else store[key] for key in keys]
    assert (len(store), found, warned()) == (1, [len(keys)] * len(keys), {})


def test_true_is_not_one(cluster):
    send(cluster, "rows", [("a", True), ("a", 1), ("a", 1.0)])
    STEPS["group_by"](app := Streams(cluster, "shop"), col)
    app.run(stop_at_end=True)
    assert repr(list(app.store("n").items())) == "[(1, 2), (True, 1)]"


def test_store_keeps_an_earlier_spelling_until_it_is_rebuilt(cluster, monkeypatch):
    def run():
        send(cluster, "rows", [("a", 10.0)])
        STEPS["group_by"](app := Streams(cluster, "shop"), col)
        app.run(stop_at_end=True)
        return app

    with monkeypatch.context() as patch:
        patch.setattr(key_quotes, "equalized", lambda key: key)
        run()
    app = run()
    assert dict(app.store("n")) == {10: 2} and app.store("n")["10.0"] == 2
    app.reset("n")
    send(cluster, "rows", [("a", 10.0)])
    app.run(stop_at_end=True)
    assert dict(app.store("n")) == {10: 3} and app.store("n")["10"] == 3


@pytest.mark.parametrize("stored", ["10", "10.0"])
@pytest.mark.parametrize("kind", ["table", "global_table"])
def test_float_finds_a_row_in_the_spelling_of_its_table(cluster, kind, stored):
    send(cluster, "prices", [(stored, 5, START)]), send(cluster, "rows", [("a", 10.0)])
    app = Streams(cluster, "shop")
    rows(app).rekey(col).join(getattr(app, kind)("prices", key="str", value="json")).to("out")
    app.run(stop_at_end=True)
    assert written(cluster, "out") == [(stored, [10, 5])]


@dataclass
class Sale:
    price: Decimal


def test_sql_compares_decimals_without_a_scale_by_value(cluster):
    prices = cluster.declare_topic("prices", key=Decimal, value=Shelf, table=True, partitions=2)
    prices.write(Shelf(1), key=Decimal("7.50"), timestamp=START)
    prices.write(Shelf(2), key=Decimal("10"), timestamp=START)
    sales = cluster.declare_topic("sales", value=Sale, partitions=2)
    for price in ("7.5", "7.50", "10", "10.00"):
        sales.write(Sale(Decimal(price)))
    cluster.sql("""CREATE TABLE counts AS SELECT price, COUNT(*) AS n FROM sales GROUP BY price;
        CREATE STREAM shelved AS SELECT p.row AS shelf FROM sales s JOIN prices p ON s.price = p.key""")
    assert sorted(map(tuple, cluster.sql("SELECT price, n FROM counts"))) == [(7.5, 2), (10, 2)]
    assert [row.n for row in cluster.sql("SELECT n FROM counts WHERE price = 7.50")] == [2]
    assert sorted(row.shelf for row in cluster.sql("SELECT shelf FROM shelved")) == [1, 1, 2, 2]


def test_driver_keeps_the_types_and_spellings_of_keys_in_its_own_cluster(cluster):
    app = Streams(cluster, "app")
    app.stream("in", value="json").group_by(col).count("n")
    with TopologyDriver(app, {"in": 2}) as driver:
        driver.send("in", 7, key="a"), driver.restart(), driver.send("in", 7.0, key="b")
        assert dict(driver.store("n").items()) == {7: 2}
    assert cluster.topics == []
