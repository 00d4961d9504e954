"""Scenarios that follow the warnings about keys and values."""

from __future__ import annotations

import json
from collections import Counter
from dataclasses import make_dataclass
from datetime import datetime, timezone
from decimal import Decimal

from streamlog import col, max_
from tests.streams.remedies.applications import start_over
from tests.streams.remedies.shop import follows
from tests.streams.scenes import KEYS, latest, send, warned


def corrects(name, records, wrong, right, expected, way=""):
    """Register a scenario in which the steps `wrong` cause a warning, and `right` are those that it advises."""

    def scenario(shop):
        def build(steps):
            return lambda app, _: steps(app, app.stream("rows", key="str", value="json")).to("out")

        send(shop.cluster, "rows", records)
        app = shop.run(build(wrong))
        for store in app.program.topology.stores:
            list(app.store(store))
        shop.warning(name)
        assert start_over(shop, build(right)) == expected and name not in warned()

    scenario.__name__ = f"{name}_{way}".replace("-", "_").strip("_")
    follows(f"[{name}]")(scenario)


def highest(of):
    return lambda app, rows: rows.group_by_key().aggregate("highest", max_(of)).map(lambda top: [str(top)])


def grouped(by):
    return lambda app, rows: rows.group_by(by).count("n")


def remember(record, state):
    state[record.value["id"]] = state.get(record.value["id"], 0) + 1
    return record.value["id"], state[record.value["id"]]


corrects(
    "computed-key-as-text",
    [("a", 7)],
    lambda app, rows: rows.rekey(col).map(lambda key, _: [key], with_key=True),
    lambda app, rows: rows.rekey(col, format=int).map(lambda key, _: [key], with_key=True),
    {"7": [7]},
)
corrects("keys-with-mixed-numbers", [("a", 1), ("d", 1.0)], grouped(col), grouped(float), {"1.0": 2})
corrects(
    "keys-with-mixed-numbers",
    [("a", "-0.0"), ("d", "0.00")],
    grouped(Decimal),
    grouped(lambda text: Decimal(text).quantize(Decimal("0.01")) + 0),
    {'"0.00"': 2},
    "quantize",
)
corrects(
    "keys-with-utc-offsets",
    [("a", "2025-01-01T01:00+01:00"), ("d", "2025-01-01T02:00+02:00")],
    grouped(datetime.fromisoformat),
    lambda *given: (
        grouped(lambda text: datetime.fromisoformat(text).astimezone(timezone.utc))(*given)
        .to_stream()
        .rekey(lambda _: "n")
    ),
    {"n": 2},
)
corrects(
    "records-without-keys",
    [(None, {"id": "a"})],
    lambda app, rows: rows.group_by_key().count(),
    lambda app, rows: rows.rekey(col.id).group_by_key().count(),
    {"a": 1},
)
corrects(
    "records-without-keys",
    [("k", {"id": "a"}), ("k", {"id": None})],
    lambda app, rows: rows.group_by(col.id).count(),
    lambda app, rows: rows.group_by(col.get("id", "none")).count(),
    {"a": 1, "none": 1},
    "computed",
)
corrects(
    "table-records-without-keys",
    [(None, {"id": "a"})],
    lambda app, rows: app.table("rows"),
    lambda app, rows: rows.rekey(col.id).to_table(),
    {"a": {"id": "a"}},
)
corrects(
    "store-key-split",
    [(key, {"id": "x"}) for key in KEYS],
    lambda app, rows: rows.process(remember, store="n"),
    lambda app, rows: rows.rekey(col.id).process(remember, store="n"),
    {"x": 4},
)


@follows(ways="reset accept")
def key_class_changed(shop, way):
    def build(*more):
        key = make_dataclass("Key", [("n", int), *more], frozen=True)
        return lambda app, sales: (
            sales.group_by(lambda sale: key(sale["n"], *"x" * len(more))).count("totals").to("out")
        )

    shop.run(build()), shop.sell()
    before = latest(shop.cluster, "out")
    app = shop.app(build(("region", str, "EU") if way == "reset" else ("region", str)), dead_letters="dead")
    messages = [shop.error(app.run, stop_at_end=True) for _ in range(2)]
    assert all("without the field Key.region" in message for message in messages)
    assert latest(shop.cluster, "out") == before
    shop.call(messages[0], rf"app\.{way}\(.*?\)", app=app), app.run(stop_at_end=True)
    if way == "accept":
        assert sum(latest(shop.cluster, "out").values()) == len(shop.sales)
        return
    counts = {json.loads(key)["n"]: count for key, count in latest(shop.cluster, "out").items()}
    assert counts == Counter(row["n"] for _, row, _ in shop.remaining)


@follows("[table-records-without-keys]")
def keys_added(shop):
    def build(app, _):
        app.table("stock", key="str", value="json").to("out")

    rows = {key: {"id": key, "n": 1} for key in KEYS}
    send(shop.cluster, "stock", [(None, row) for row in rows.values()]), shop.run(build)
    shop.sql("CREATE TABLE totals AS SELECT id, LATEST_BY_OFFSET(n) AS n FROM stock GROUP BY id")
    shop.check_table(dict.fromkeys(KEYS, 1))
    send(shop.cluster, "stock", rows.items())
    shop.check(shop.app(build), rows, "stock")
