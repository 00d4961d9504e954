"""Scenarios that follow the warnings about keys and values."""

import json
from collections import Counter
from copy import copy
from dataclasses import make_dataclass

import streamlog
from streamlog import col, max_
from tests.streams.remedies.applications import start_over
from tests.streams.remedies.shop import follows, quoted, summing, totals
from tests.streams.scenes import latest, send


def highest(of):
    return lambda app, rows: rows.group_by_key().aggregate("highest", max_(of)).map(lambda top: [str(top)])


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


@follows("key is not None, with_key=True) before `to`")
def group_of_none_in_a_declared_table(shop):
    send(shop.cluster, "stock", [("a", {"shelf": None}), ("b", {"shelf": "top"})])
    out = shop.cluster.declare_topic("shelves", key=str, value=int, table=True, partitions=2)

    def counts(app):
        return app.stream("stock", key="str", value="json").group_by(col.shelf).count("counts")

    shop.error(shop.run, lambda app, _: counts(app).to(out))
    shop.run(lambda app, _: counts(app).filter(lambda key, _: key is not None, with_key=True).to(out))
    assert dict(out.items()) == {"top": 1}


@follows("a row of a table needs a key")
def table_without_keys(shop):
    send(shop.cluster, "stock", [(None, {"id": "a"})])
    shop.error(shop.run, lambda app, _: app.table("stock", key="str", value="json").to("out"))
    fixed = start_over(
        shop, lambda app, _: app.stream("stock", value="json").rekey(col.id).to_table().to("out")
    )
    assert fixed == {"a": {"id": "a"}}


@follows("which sets such records aside")
def record_that_a_pull_query_cannot_decode(shop):
    shop.sql("CREATE STREAM sales (n INT)")
    shop.cluster.topic("sales").write(b"{")
    message = shop.error(shop.sql, "SELECT SUM(n) FROM sales")
    shop.sql(quoted(message, r"CREATE STREAM readable AS SELECT \* FROM [^,]+"))
    assert shop.sql("SELECT SUM(n) FROM readable")[0][0] == sum(totals(shop.sales).values())


@follows("stop it on the source and mirror again")
def application_that_ran_during_a_mirror(shop):
    shop.run(summing)
    with streamlog.open(":memory:") as target:
        streamlog.mirror(shop.cluster, target, on_progress=lambda _: (shop.sell(), shop.run(summing)))
        moved = copy(shop)
        moved.cluster = target
        shop.error(moved.run, summing)
        streamlog.mirror(shop.cluster, target)
        moved.sell()
        moved.check(moved.app(summing), totals(moved.sales))
